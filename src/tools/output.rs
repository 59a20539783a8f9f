//! Standard output and standard error of the tools. Unlike `println!`, nothing here panics.
//!
//! A closed pipe ends the output, not the tool: `quorate cutover .. | head -1` must not stop halfway, and the exit
//! status stays that of the work.

use std::fmt;
use std::io::{ErrorKind, Write, stderr, stdout};
use std::sync::OnceLock;

use crate::base::config::redact_arguments;

/// The command line, whose passwords are redacted from standard error.
static ARGS: OnceLock<Vec<String>> = OnceLock::new();

/// The first write to standard output that failed, other than on a closed pipe.
static FAILURE: OnceLock<String> = OnceLock::new();

/// `println!` for the tools.
macro_rules! outln {
    ($($part:tt)*) => {
        $crate::tools::output::out(format!("{}\n", format_args!($($part)*)).as_bytes())
    };
}

/// `eprintln!` for the tools.
macro_rules! errln {
    ($($part:tt)*) => {
        $crate::tools::output::err(format_args!("{}\n", format_args!($($part)*)))
    };
}

pub(super) use {errln, outln};

/// Remembers the command line for [`redacted`].
pub fn redact_passwords_of(args: &[String]) {
    ARGS.get_or_init(|| args.to_vec());
}

/// The text without the passwords of the command line.
pub fn redacted(text: &str) -> String {
    redact_arguments(text, ARGS.get().map_or(&[], Vec::as_slice))
}

pub fn out(bytes: &[u8]) {
    let mut stdout = stdout().lock();
    if let Err(error) = stdout.write_all(bytes).and_then(|()| stdout.flush())
        && error.kind() != ErrorKind::BrokenPipe
    {
        FAILURE.get_or_init(|| format!("cannot write to standard output: {error}"));
    }
}

pub fn err(text: fmt::Arguments<'_>) {
    // There is nowhere left to report this failure.
    let _ = stderr().write_all(redacted(&text.to_string()).as_bytes());
}

/// The error that lost output, such as a full disk.
pub fn failure() -> Option<&'static str> {
    FAILURE.get().map(String::as_str)
}
