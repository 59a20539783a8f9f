//! The current build must restore the archives that each release wrote.

use std::process::Command;

use super::binary::run_checked;
use super::fixture::Fixture;
use crate::kit::{Node, program};

/// The folders in `tests/releases/` that have archives. `0.2.0` is from a commit before release `826ef0a`.
const RELEASES: [&str; 2] = ["0.2.0", "826ef0a"];

#[test]
fn an_archive_from_each_release_restores() {
    for release in RELEASES {
        for (name, cores) in [("archive", "1"), ("archive", "4"), ("archive-groups", "3")] {
            let (fixture, restored) =
                (Fixture::unpack(release, name), tempfile::tempdir().unwrap());
            let mut restore = Command::new(program());
            restore
                .arg("restore")
                .arg(fixture.directory(0))
                .arg("--dir")
                .arg(restored.path());
            // The workload makes a database eventual. Its scripts compute the same on any architecture.
            restore.args(["--until", "latest", "--allow-partial", "--cores", cores]);
            run_checked(restore.env("QUORATE_ARCHITECTURE", "x86_64"));
            fixture.verify(&mut Node::start(restored.path(), &[]).connect());
        }
    }
}
