//! Standard output and standard error of the tools. Unlike `println!`, nothing here panics.
//!
//! If a pipe is closed (`EPIPE`), further output is discarded, but the tool keeps running:
//! `quorate cutover .. | head -1` must not stop halfway. The closed pipe does not affect the exit status.

use std::fmt;
use std::io::{ErrorKind, Write, stderr, stdout};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::base::config::redact_arguments;

/// The command line, whose passwords are redacted from standard error.
static ARGS: OnceLock<Vec<String>> = OnceLock::new();

/// The first error from writing to standard output, other than a closed pipe.
static STDOUT_ERROR: OnceLock<String> = OnceLock::new();

static IS_STDOUT_CLOSED: AtomicBool = AtomicBool::new(false);

/// `println!` for the tools.
macro_rules! outln {
    ($($part:tt)*) => {
        $crate::tools::output::write_stdout(format!("{}\n", format_args!($($part)*)).as_bytes())
    };
}

/// `eprintln!` for the tools.
macro_rules! errln {
    ($($part:tt)*) => {
        $crate::tools::output::write_stderr(format_args!("{}\n", format_args!($($part)*)))
    };
}

pub(super) use {errln, outln};

/// Remembers the command line for [`redacted`].
pub fn set_arguments_to_redact(args: &[String]) {
    ARGS.get_or_init(|| args.to_vec());
}

/// Returns `text` with the passwords given on the command line redacted.
pub fn redacted(text: &str) -> String {
    redact_arguments(text, ARGS.get().map_or(&[], Vec::as_slice))
}

pub fn write_stdout(bytes: &[u8]) {
    let mut stdout = stdout().lock();
    if let Err(error) = stdout.write_all(bytes).and_then(|()| stdout.flush()) {
        IS_STDOUT_CLOSED.store(true, Ordering::Relaxed);
        if error.kind() != ErrorKind::BrokenPipe {
            STDOUT_ERROR.get_or_init(|| format!("cannot write to standard output: {error}"));
        }
    }
}

/// Whether a write has failed, so that a tool that only prints can stop.
pub fn is_stdout_closed() -> bool {
    IS_STDOUT_CLOSED.load(Ordering::Relaxed)
}

pub fn write_stderr(text: fmt::Arguments<'_>) {
    // There is nowhere left to report this failure.
    let _ = stderr().write_all(redacted(&text.to_string()).as_bytes());
}

/// The first error, such as a full disk, that caused standard output to be lost.
pub fn stdout_error() -> Option<&'static str> {
    STDOUT_ERROR.get().map(String::as_str)
}
