//! Truncations and bit flips in a stopped node's files. Recovery truncates a torn last write, and refuses any other
//! corruption with an error that gives its location.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use memchr::memmem::{find, rfind};

use super::SEED_VARIABLE;
use crate::kit::{
    Node, NodeExit, SeededRng, Value, bulk, free_port, ok, run_to_exit, seed_from_env,
};

const ARGS: [&str; 6] = [
    "--cores",
    "1",
    "--log-segment-size",
    "1mb",
    "--durability",
    "high",
];

/// How the node that wrote the files was stopped.
#[derive(Clone, Copy, PartialEq)]
enum StopMode {
    Kill,
    CleanShutdown,
}

/// Creates a data directory in which keys `0..count` were set one by one. If `saved` is not 0, a checkpoint was taken
/// after the first `saved` keys.
fn populated_directory(saved: usize, count: usize, mode: StopMode) -> tempfile::TempDir {
    populate(&ARGS, saved, count, mode)
}

fn populate(args: &[&str], saved: usize, count: usize, mode: StopMode) -> tempfile::TempDir {
    let directory = tempfile::tempdir().expect("a directory");
    let mut node = Node::start(directory.path(), args);
    let mut connection = node.connect();
    for number in 0..count {
        if number == saved && saved > 0 {
            assert_eq!(connection.run("SAVE"), ok());
        }
        let reply = connection.run(&format!("SET key:{number} value:{number}:"));
        assert_eq!(reply, ok());
    }
    match mode {
        StopMode::Kill => node.kill(),
        StopMode::CleanShutdown => drop(node.stop()),
    }
    directory
}

fn copy_directory(directory: &Path) -> tempfile::TempDir {
    let copy = tempfile::tempdir().expect("a directory");
    let status = Command::new("cp")
        .args(["-a", "--sparse=always"])
        .arg(directory.join("."))
        .arg(copy.path())
        .status();
    assert!(status.is_ok_and(|status| status.success()), "a copy");
    copy
}

fn expect_startup_failure(directory: &Path) -> NodeExit {
    let exit = run_to_exit(directory, free_port(), &ARGS);
    assert_eq!(exit.status.code(), Some(1), "{}", exit.output);
    exit
}

/// Starts a node, and checks that its keys are a prefix of those written. Returns the key count and the node's output.
fn recover_and_check_keys(directory: &Path) -> (usize, String) {
    let mut node = Node::start(directory, &ARGS);
    let mut connection = node.connect();
    let size = connection.run("DBSIZE");
    let Value::Int(count) = size else {
        panic!("DBSIZE is {size:?}:\n{}", node.output());
    };
    for number in 0..count {
        let value = connection.run(&format!("GET key:{number}"));
        assert_eq!(value, bulk(format!("value:{number}:")));
    }
    (count as usize, node.stop())
}

fn first_segment_path(directory: &Path) -> PathBuf {
    directory.join("log/0000000000000001.segment")
}

/// The offset of the value of key `number` in the segment file at `path`.
fn value_offset(path: &Path, number: usize) -> u64 {
    let bytes = fs::read(path).expect("a segment");
    let value = format!("value:{number}:");
    rfind(&bytes, value.as_bytes()).expect("the record") as u64
}

fn flip_bit(path: &Path, offset: u64) {
    let file = File::options().read(true).write(true).open(path);
    let file = file.expect("a file to damage");
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).expect("a byte");
    file.write_all_at(&[byte[0] ^ 0x10], offset)
        .expect("a flipped byte");
}

#[test]
fn a_truncated_log_tail_is_recovered_with_a_notice() {
    let original = populated_directory(0, 50, StopMode::Kill);
    let tail = value_offset(&first_segment_path(original.path()), 49);
    for length in [tail - 60, tail, tail + 3] {
        let copy = copy_directory(original.path());
        let path = first_segment_path(copy.path());
        let file = File::options().write(true).open(&path).expect("a segment");
        file.set_len(length).expect("the truncation");
        let (count, output) = recover_and_check_keys(copy.path());
        assert_eq!(count, 49, "{output}");
        assert!(output.contains("truncated the log's tail"), "{output}");
        assert!(output.contains("0000000000000001.segment"), "{output}");
        assert!(output.contains("offset="), "{output}");
        // Writes after the truncation persist.
        let mut node = Node::start(copy.path(), &ARGS);
        let reply = node.connect().run("SET key:49 value:49:");
        assert_eq!(reply, ok());
        node.kill();
        assert_eq!(recover_and_check_keys(copy.path()).0, 50);
    }
}

#[test]
fn a_torn_last_write_is_truncated() {
    // From cluster version 4 on, a single node logs digests, and one could follow the last write.
    let args = [&ARGS[..], &["--cluster-version-max", "3"]].concat();
    let original = populate(&args, 0, 50, StopMode::Kill);
    let path = first_segment_path(original.path());
    flip_bit(&path, value_offset(&path, 49));
    let (count, output) = recover_and_check_keys(original.path());
    assert_eq!(count, 49, "{output}");
    assert!(output.contains("truncated the log's tail"), "{output}");
}

#[test]
fn a_bit_flip_inside_the_log_is_refused_with_its_location() {
    let original = populated_directory(0, 50, StopMode::Kill);
    for number in [0, 1, 20, 48] {
        let copy = copy_directory(original.path());
        let path = first_segment_path(copy.path());
        flip_bit(&path, value_offset(&path, number));
        let output = expect_startup_failure(copy.path()).output;
        for part in [
            "data corruption",
            "0000000000000001.segment",
            "byte",
            "index",
        ] {
            assert!(output.contains(part), "record {number}, {part}: {output}");
        }
        // A failed start changes no files, so the next start reports the same error.
        let again = expect_startup_failure(copy.path()).output;
        let last = |output: &str| output.lines().last().map(String::from);
        assert_eq!(last(&output), last(&again));
    }
}

#[test]
fn truncation_of_a_cleanly_closed_log_is_refused() {
    let original = populated_directory(0, 20, StopMode::CleanShutdown);
    let path = first_segment_path(original.path());
    let length = value_offset(&path, 19);
    let file = File::options().write(true).open(&path).expect("a segment");
    file.set_len(length).expect("the truncation");
    let output = expect_startup_failure(original.path()).output;
    assert!(output.contains("closed cleanly"), "{output}");
}

#[test]
fn a_bit_flip_in_a_checkpoint_fails_startup_with_an_error_that_names_the_row() {
    let original = populated_directory(30, 40, StopMode::Kill);
    let mut damaged = 0;
    for file in list_files(&original.path().join("checkpoint")) {
        let bytes = fs::read(&file).expect("a file");
        let Some(offset) = find(&bytes, b"value:17:") else {
            continue;
        };
        flip_bit(&file, offset as u64);
        damaged += 1;
    }
    assert_eq!(damaged, 1, "one table has the row");
    let output = expect_startup_failure(original.path()).output;
    for part in ["data corruption", "checkpoint", "row"] {
        assert!(output.contains(part), "{part}: {output}");
    }
}

#[test]
fn a_missing_checkpoint_with_a_purged_log_is_refused() {
    let original = populated_directory(30, 40, StopMode::Kill);
    fs::remove_dir_all(original.path().join("checkpoint")).expect("the removal");
    let output = expect_startup_failure(original.path()).output;
    assert!(
        output.contains("the entries between are missing"),
        "{output}"
    );
}

#[test]
fn a_missing_log_with_a_checkpoint_is_refused() {
    let original = populated_directory(30, 40, StopMode::Kill);
    fs::remove_dir_all(original.path().join("log")).expect("the removal");
    let output = expect_startup_failure(original.path()).output;
    assert!(output.contains("log files are missing"), "{output}");
}

/// After any bit flip, the node serves all data, truncates a torn last write, or refuses to start. It never serves
/// wrong data.
#[test]
fn a_bit_flip_anywhere_is_harmless_or_refused() {
    let seed = seed_from_env(SEED_VARIABLE);
    eprintln!("bit flips: {SEED_VARIABLE}={seed}");
    let mut rng = SeededRng::new(seed);
    let original = populated_directory(30, 60, StopMode::Kill);
    let (mut refusals, mut truncations) = (0, 0);
    for _ in 0..24 {
        let copy = copy_directory(original.path());
        let (path, offset) = random_offset(copy.path(), &mut rng);
        flip_bit(&path, offset);
        let location = format!("{} at {offset}", path.display());
        let mut node = Node::start(copy.path(), &ARGS);
        if let Err(exit) = node.connect_or_exit() {
            assert_eq!(exit.status.code(), Some(1), "{location}: {}", exit.output);
            assert!(exit.output.contains("quorate: "), "{}", exit.output);
            refusals += 1;
            continue;
        }
        drop(node);
        let (count, output) = recover_and_check_keys(copy.path());
        // The first start has already truncated the log.
        truncations += usize::from(count == 59);
        assert!(
            matches!(count, 59 | 60),
            "{count} keys, {location}: {output}"
        );
    }
    eprintln!("bit flips: {refusals} refused, {truncations} truncated");
}

/// The node's id and Raft vote are rows in fjall, an LSM store. If a row's end marker is corrupt, fjall mistakes the
/// row for the torn tail of its journal, and silently drops it and all later rows.
#[test]
fn a_lost_node_id_or_vote_is_refused() {
    let original = populated_directory(3, 6, StopMode::Kill);
    for (row, missing) in [
        ("node-id", "this node's id is missing"),
        ("vote", "the vote is missing"),
    ] {
        let copy = copy_directory(original.path());
        let path = copy.path().join("meta/0.jnl");
        let bytes = fs::read(&path).expect("a journal");
        let row = find(&bytes, row.as_bytes()).expect("the row");
        let marker_offset = find(&bytes[row..], b"FJL").expect("the mark at its end");
        flip_bit(&path, (row + marker_offset) as u64);
        let expect_error = |what: &str| {
            let output = expect_startup_failure(copy.path()).output;
            let is_reported = output.contains("data corruption: ") && output.contains(what);
            assert!(is_reported, "{what}: {output}");
        };
        expect_error("writes are present");
        // `meta.count` records how many writes the metadata store should hold. Without that file, the node detects the
        // missing row itself.
        fs::remove_file(copy.path().join("meta.count")).expect("the removal");
        expect_error(missing);
    }
}

/// Picks a random file and an offset in it. Mostly avoids zero bytes, which are usually unwritten space.
fn random_offset(directory: &Path, rng: &mut SeededRng) -> (PathBuf, u64) {
    let files = list_files(directory);
    loop {
        let path = rng.pick(&files);
        let bytes = fs::read(path).expect("a file");
        let last_nonzero = bytes.iter().rposition(|byte| *byte != 0);
        let Some(last_nonzero) = last_nonzero else {
            continue;
        };
        let offset = rng.below(last_nonzero as u64 + 1);
        if bytes[offset as usize] != 0 || rng.one_in(20) {
            return (path.clone(), offset);
        }
    }
}

/// All files below a directory, sorted.
fn list_files(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("an entry").path();
        match path.is_dir() {
            true => found.extend(list_files(&path)),
            false => found.push(path),
        }
    }
    found.sort();
    found
}
