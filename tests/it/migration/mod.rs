//! Data that moves between `redis-server` and here: as files, and live.

mod backups;
mod buckets;
mod comparisons;
mod cutover;
mod data;
mod dropped;
mod files;
mod groups;
mod hostile;
mod imports;
mod later_sources;
mod live;
mod replicas;
mod restores;
mod roles;
mod round_trip;
mod s3_mock;
mod scans;
mod scripted;
mod targets;

use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};

use crate::kit::program;

/// How one of the programs beside the server ended.
struct Outcome {
    status: ExitStatus,
    /// What it said, on both ways.
    output: String,
}

impl Outcome {
    /// What it said.
    ///
    /// # Panics
    /// When it failed.
    fn expect_success(self) -> String {
        assert!(self.status.success(), "{}", self.output);
        self.output
    }

    /// What it said.
    ///
    /// # Panics
    /// When it did not fail.
    fn expect_failure(self) -> String {
        assert_eq!(self.status.code(), Some(1), "{}", self.output);
        self.output
    }

    /// Its output.
    ///
    /// # Panics
    /// Unless it finished and left something out.
    fn expect_incomplete(self) -> String {
        assert_eq!(self.status.code(), Some(3), "{}", self.output);
        self.output
    }
}

/// Runs `quorate` with these arguments until it ends.
fn quorate<A: AsRef<std::ffi::OsStr>>(args: &[A]) -> Outcome {
    quorate_prepared(args, |_| {})
}

fn quorate_prepared<A: AsRef<std::ffi::OsStr>>(
    args: &[A],
    prepare: impl FnOnce(&mut Command),
) -> Outcome {
    let mut command = Command::new(program());
    command.args(args).stdin(Stdio::null());
    prepare(&mut command);
    let output = command.output().expect("the binary starts");
    let combined = [output.stdout, output.stderr].concat();
    Outcome {
        status: output.status,
        output: String::from_utf8(combined).expect("UTF-8"),
    }
}

fn path_str(path: &Path) -> &str {
    path.to_str().expect("a path in UTF-8")
}
