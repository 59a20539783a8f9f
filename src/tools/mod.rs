//! Moving in and out: what `quorate import`, `export` and their like do. Each is a program of its own beside the
//! server, and asks servers as any client does.
//!
//! | word | what it does | file |
//! |---|---|---|
//! | `import` | files or a live server into a running cluster, or into a new directory | `import.rs` |
//! | `restore` | the same for a backup, into a new directory | `restore.rs` |
//! | `export` | a running node's data into an RDB file, or as JSON | `export.rs` |
//! | `backup` | the same into a folder or a bucket, of which the newest stay | `backup.rs` |
//! | `verify` | reads a file to its end | `verify.rs` |
//! | `compare` | what two servers hold | `compare.rs` |
//! | `cutover` | from a Redis that is followed to who follows it | `cutover/` |
//!
//! ```text
//! input.rs, manifest.rs -> pieces.rs (aof.rs, json_read.rs) -> survey.rs, then replay.rs -> loader.rs -> pipeline.rs
//! servers.rs, dump.rs -> scan.rs -> loader.rs, or -> compare.rs with difference.rs
//! ```
//!
//! Invariants
//! - A file is read to its end before anything of it is written anywhere: what is wrong with it is said first.
//! - What cannot be taken is counted and named, and does not stop the rest. The status is then not 0
//!   (`status.rs`).
//!
//! Not done here: following a running Redis (`follow/`), the format (`rdb/`).

mod aof;
mod arguments;
mod backup;
mod bookmark;
mod compare;
mod cutover;
mod difference;
mod dump;
mod export;
mod filter;
mod import;
mod input;
mod json;
mod json_read;
mod link;
mod loader;
mod manifest;
mod pieces;
mod pipeline;
mod progress;
mod replay;
mod restore;
mod scan;
mod servers;
mod snapshot;
mod status;
mod survey;
mod verify;

use std::process::ExitCode;

use crate::value::custom::carry_others;

use status::Failure;

/// What one of these programs does. Its error is one line for people.
type Program = fn(&[String]) -> Result<(), Failure>;

const PROGRAMS: &[(&str, Program)] = &[
    ("import", import::run),
    ("restore", restore::run),
    ("export", export::run),
    ("backup", backup::run),
    ("verify", verify::run),
    ("compare", compare::run),
    ("cutover", cutover::run),
];

/// Runs the program that the first argument names. `None`: it names none, and is the server's.
pub fn run(args: &[String]) -> Option<ExitCode> {
    let (word, rest) = args.split_first()?;
    let (_, program) = PROGRAMS.iter().find(|(name, _)| name == word)?;
    carry_others();
    Some(match program(rest) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("quorate {word}: {}", failure.message());
            failure.status()
        }
    })
}
