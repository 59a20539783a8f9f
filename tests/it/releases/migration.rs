//! Crashes and corruption while a data directory of the first release, `1d47c92`, is migrated from that release's
//! on-disk formats (the *legacy* formats) to the current ones.

use std::os::unix::process::ExitStatusExt;

use quorate::catalog::version::NEWEST;

use super::fixture::Fixture;
use crate::kit::{Node, eventually, field, ok, program};

/// The migration's failpoints, in the order in which they are reached. The second one is reached only after a crash has
/// left a partial checkpoint.
const FAILPOINTS: [&str; 7] = [
    "image-created",
    "partial-image-removed",
    "image-written",
    "manifest-written",
    "log-opened",
    "log-end-saved",
    "vote-saved",
];

fn run_until_killed_at_failpoint(fixture: &Fixture, step: &str) {
    let (directory, args) = (fixture.directory(0), fixture.settings(0));
    let mut node = Node::start_with_command_hook(program(), &directory, &args, |command| {
        command.env("QUORATE_KILL_AT", step);
    });
    let ended = node.wait_for_exit();
    assert_eq!(
        ended.status.signal(),
        Some(libc::SIGKILL),
        "{step}: {}",
        ended.output
    );
}

#[test]
fn a_kill_at_any_migration_step_loses_nothing() {
    let each = [0..1, 0..2, 2..3, 3..4, 4..5, 5..6, 6..7].map(|steps| ("segment", steps));
    for (backend, steps) in each.into_iter().chain([("fjall", 0..7)]) {
        let fixture = Fixture::unpack("1d47c92", &format!("{backend}-checkpoint"));
        FAILPOINTS[steps]
            .iter()
            .for_each(|step| run_until_killed_at_failpoint(&fixture, step));
        // The second start reads what the first one migrated.
        fixture.start(1).connect();
        fixture.verify(&mut fixture.start(1).connect());
    }
}

#[test]
fn a_corrupt_legacy_checkpoint_fails_startup_and_is_not_deleted() {
    let fixture = Fixture::unpack("1d47c92", "segment-checkpoint");
    let edit = |change: &mut dyn FnMut(&fjall::Keyspace)| {
        let path = fixture.directory(0).join("checkpoint");
        let database = fjall::Database::builder(path).open().unwrap();
        let names = database.list_keyspace_names();
        let oldest = names.iter().min().unwrap();
        change(&database.keyspace(oldest, Default::default).unwrap());
        database.persist(fjall::PersistMode::SyncAll).unwrap();
    };
    let expect_refusal = |reason: &str| {
        let output = fixture.start(1).wait_for_exit().output;
        assert!(
            output.contains("data corruption") && output.contains(reason),
            "{output}"
        );
    };
    let mut row = None;
    edit(&mut |image| row = image.iter().next().unwrap().into_inner().ok());
    let (key, value) = row.unwrap();
    edit(&mut |image| image.insert(&*key, &value[1..]).unwrap());
    expect_refusal("checksum mismatch");
    edit(&mut |image| image.remove(&*key).unwrap());
    expect_refusal("does not match the manifest");
    edit(&mut |image| image.insert(&*key, &*value).unwrap());
    fixture.verify(&mut fixture.start(1).connect());
}

#[test]
fn at_cluster_version_1_the_version_file_is_written_only_after_legacy_log_entries_are_purged() {
    let fixture = Fixture::unpack("1d47c92", "segment-log");
    let file = fixture.directory(0).join("version");
    let start = || {
        let (directory, args) = (fixture.directory(0), fixture.settings(0));
        Node::start_with_command_hook(program(), &directory, &args, |command| {
            command.env("QUORATE_SPEAKS", "1");
        })
    };
    let mut node = start();
    let mut client = node.connect();
    assert!(!file.exists());
    assert_eq!(client.run("SAVE"), ok());
    eventually("the log is purged", || {
        let info = client.run("INFO raft").text();
        field(&info, "raft_purged_index").unwrap() != "0"
    });
    node.stop();
    start().connect();
    assert!(file.exists());
}

/// After a downgrade, release `1286908` would replay the legacy log entries wrongly. That release refuses to start on a
/// directory that records a later cluster version, so recording the version prevents the wrong replay.
#[test]
fn the_newest_cluster_version_is_recorded_while_legacy_log_entries_remain() {
    let fixture = Fixture::unpack("1d47c92", "segment-log");
    let mut node = fixture.start(1);
    node.connect();
    let file = fixture.directory(0).join("version");
    eventually("the version is saved", || {
        std::fs::read_to_string(&file).is_ok_and(|text| text == format!("{NEWEST}\n"))
    });
    node.kill();
    fixture.verify(&mut fixture.start(1).connect());
}

#[test]
fn a_non_legacy_directory_without_its_version_file_is_refused() {
    let fixture = Fixture::unpack("1286908", "segment-log");
    std::fs::remove_file(fixture.directory(0).join("version")).unwrap();
    let output = fixture.start(1).wait_for_exit().output;
    assert!(output.contains("version is missing"), "{output}");
}
