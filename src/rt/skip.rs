//! Reports a test that cannot run on this machine. Shared by the unit tests and `tests/it`.
//!
//! Rust's test harness counts a test that returns early as passed. `scripts/test` corrects the count from a file whose
//! path it passes in `QUORATE_SKIPS`. The file has one line per skip, with the test's name and the reason.

use std::fs::OpenOptions;
use std::io::Write;

/// Marks the calling test as skipped. Call it on the test's own thread, which is named after the test.
pub fn skip(reason: &str) {
    let thread = std::thread::current();
    let test = thread.name().expect("called on the test's own thread");
    let line = format!("{test}: {}\n", reason.trim().replace('\n', " "));
    let written = match std::env::var_os("QUORATE_SKIPS") {
        Some(path) => {
            let file = OpenOptions::new().append(true).create(true).open(path);
            file.and_then(|mut file| file.write_all(line.as_bytes()))
        }
        // The harness would hide the output of `eprintln!`.
        None => write!(std::io::stderr(), "skipped: {line}"),
    };
    written.expect("the skip is recorded");
}
