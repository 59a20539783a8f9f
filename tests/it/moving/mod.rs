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
    said: String,
}

impl Outcome {
    /// What it said.
    ///
    /// # Panics
    /// When it failed.
    fn expect_done(self) -> String {
        assert!(self.status.success(), "{}", self.said);
        self.said
    }

    /// What it said.
    ///
    /// # Panics
    /// When it did not fail.
    fn expect_refusal(self) -> String {
        assert_eq!(self.status.code(), Some(1), "{}", self.said);
        self.said
    }

    /// Its output.
    ///
    /// # Panics
    /// Unless it finished and left something out.
    fn expect_incomplete(self) -> String {
        assert_eq!(self.status.code(), Some(3), "{}", self.said);
        self.said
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
    let said = [output.stdout, output.stderr].concat();
    Outcome {
        status: output.status,
        said: String::from_utf8(said).expect("UTF-8"),
    }
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a path in UTF-8")
}
