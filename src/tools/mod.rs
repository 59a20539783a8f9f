//! The migration and backup tools: subcommands of the binary that talk to servers as ordinary clients.
//!
//! | subcommand | what it does | file |
//! |---|---|---|
//! | `import` | loads files or a live server into a running cluster, or into a new directory | `import.rs` |
//! | `restore` | loads a backup into a new directory | `restore.rs` |
//! | `export` | writes a running server's data as an RDB file, or as JSON | `export.rs` |
//! | `backup` | writes a backup to a folder or bucket, and prunes old ones | `backup.rs` |
//! | `verify` | validates a file | `verify.rs` |
//! | `compare` | compares the data of two servers | `compare.rs` |
//! | `cutover` | switches from a Redis master to the cluster that replicates it | `cutover/` |
//!
//! ```text
//! input.rs, manifest.rs -> pieces.rs (aof.rs, json_read.rs) -> survey.rs, then replay.rs -> loader.rs -> pipeline.rs
//! servers.rs, dump.rs -> scan.rs -> loader.rs, or -> compare.rs with difference.rs
//! ```
//!
//! Invariants
//! - A file is validated to its end before any of it is written to the target.
//! - What cannot be transferred is counted and named, and does not stop the rest. The exit status is then not 0
//!   (`status.rs`).
//!
//! Not done here: continuous replication (`replicaof/`), and the file format (`rdb/`).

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
