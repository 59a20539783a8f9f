//! A node that is killed at random times loses nothing that it acknowledged.
//!
//! Several connections write to all shards and record what was acknowledged. The node is killed, also during
//! checkpoints and recovery, and then everything is read back. Each connection's keys must be the result of its
//! acknowledged commands, plus a prefix of those still in flight.

mod check;
mod commands;
mod consumer_groups;
mod corruption;
mod model;
mod writer;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::kit::{
    Connection, Node, SMALL_LOG_ARGS, SeededRng, Value, eventually, long_run_count, ok,
    seed_from_env,
};
use commands::{CommandGenerator, SHORT_TTL_MS_MAX};
use model::Model;
use writer::Writer;

/// The environment variable that sets the random seed, to repeat a test run.
const SEED_VARIABLE: &str = "QUORATE_CRASH_SEED";

/// The database of each connection. The last connection has its database to itself, so it may run `FLUSHDB`.
const CONNECTION_DATABASES: [usize; 5] = [0, 0, 0, 5, 9];

/// Where the entries of the file `pops` begin. Each starts with the id of an unsent pop, or with zeros.
const POP_JOURNAL_HEADER_BYTES: usize = 128;

// Each of the next six tests covers one durability level (`low`, `medium`, `high`) and one Raft log backend (segment
// files, or the LSM store fjall).
#[test]
fn low_durability_writes_survive_kills_with_the_segment_log() {
    run_crash_rounds("low", "segment", 5);
}

#[test]
fn medium_durability_writes_survive_kills_with_the_segment_log() {
    run_crash_rounds("medium", "segment", 5);
}

#[test]
fn high_durability_writes_survive_kills_with_the_segment_log() {
    run_crash_rounds("high", "segment", 5);
}

#[test]
fn low_durability_writes_survive_kills_with_the_fjall_log() {
    run_crash_rounds("low", "fjall", 5);
}

#[test]
fn medium_durability_writes_survive_kills_with_the_fjall_log() {
    run_crash_rounds("medium", "fjall", 5);
}

#[test]
fn high_durability_writes_survive_kills_with_the_fjall_log() {
    run_crash_rounds("high", "fjall", 5);
}

#[test]
fn a_node_killed_while_creating_its_files_starts_again() {
    let seed = seed_from_env(SEED_VARIABLE);
    eprintln!("first starts: {SEED_VARIABLE}={seed}");
    let mut rng = SeededRng::new(seed);
    for backend in ["segment", "fjall"] {
        let args = [&SMALL_LOG_ARGS[..], &["--log-backend", backend]].concat();
        for _ in 0..6 {
            let directory = KeepOnFailure(Some(tempfile::tempdir().expect("a directory")));
            for _ in 0..4 {
                let node = Node::start(directory.path(), &args);
                std::thread::sleep(Duration::from_micros(rng.below(60_000)));
                node.kill();
            }
            let mut node = Node::start(directory.path(), &args);
            assert_eq!(node.connect().run("SET a b"), ok());
            node.stop();
        }
    }
}

/// 300 rounds over all durability levels and log backends. `scripts/test --long` runs this.
#[test]
#[ignore = "takes half an hour"]
fn writes_survive_kills_in_a_long_run() {
    for backend in ["segment", "fjall"] {
        for durability in ["low", "medium", "high"] {
            run_crash_rounds(durability, backend, long_run_count(50).max(5));
        }
    }
}

/// A temporary directory that is kept if its test fails.
struct KeepOnFailure(Option<tempfile::TempDir>);

impl KeepOnFailure {
    fn path(&self) -> &Path {
        self.0
            .as_ref()
            .map_or(Path::new(""), |directory| directory.path())
    }
}

impl Drop for KeepOnFailure {
    fn drop(&mut self) {
        if std::thread::panicking()
            && let Some(directory) = self.0.take()
        {
            eprintln!("the files are kept in {}", directory.keep().display());
        }
    }
}

/// Runs `rounds` crashes and recoveries on one directory.
fn run_crash_rounds(durability: &str, backend: &str, rounds: u64) {
    let seed = seed_from_env(SEED_VARIABLE);
    eprintln!("{durability} on {backend}: {SEED_VARIABLE}={seed}");
    let directory = KeepOnFailure(Some(tempfile::tempdir().expect("a directory")));
    let mut rng = SeededRng::new(seed);
    let mut writers: Vec<Writer> = CONNECTION_DATABASES
        .iter()
        .enumerate()
        .map(|(number, database)| Writer {
            name: format!("c{number}"),
            database: *database,
            model: Model::default(),
            generator: CommandGenerator::new(
                rng.next(),
                number,
                number == CONNECTION_DATABASES.len() - 1,
            ),
            in_flight: Vec::new(),
            sent_ms: 0,
            acknowledged_steps: 0,
        })
        .collect();
    for round in 0..rounds {
        // Alternate between one shard and four, so that the keys are redistributed across restarts.
        let cores: &[&str] = match (round % 2, rng.below(3)) {
            (0, _) => &["--cores", "1"],
            (_, 0) => &["--cores", "5"],
            (..) => &["--cores", "4", "--raft-core", "shared"],
        };
        let levels = ["--durability", durability, "--log-backend", backend];
        let args = [&levels[..], &SMALL_LOG_ARGS, cores].concat();
        let result = run_crash_round(directory.path(), &args, &mut writers, &mut rng);
        if let Err(reason) = result {
            panic!(
                "{durability} on {backend}, round {round}, {args:?}, {SEED_VARIABLE}={seed}: {reason}"
            );
        }
    }
    let acknowledged: u64 = writers.iter().map(|writer| writer.acknowledged_steps).sum();
    eprintln!("{durability} on {backend}: {acknowledged} steps acknowledged in {rounds} rounds");
    assert!(acknowledged > rounds * 20, "hardly anything was written");
}

/// Writes until the node is killed, kills it again during recovery, and then compares its data with each writer's model
/// of its keys.
fn run_crash_round(
    directory: &Path,
    args: &[&str],
    writers: &mut [Writer],
    rng: &mut SeededRng,
) -> Result<(), String> {
    let mut node = Node::start(directory, args);
    let mut control = node.connect();
    // Connect first: the kill may come before a writer's thread has started.
    let connections: Vec<Connection> = writers.iter().map(|_| node.connect()).collect();
    let stopping = &AtomicBool::new(false);
    let results: Vec<Result<(), String>> = std::thread::scope(|scope| {
        let running: Vec<_> = writers
            .iter_mut()
            .zip(connections)
            .map(|(writer, connection)| scope.spawn(move || writer.run(connection, stopping)))
            .collect();
        let phases = 1 + rng.below(3);
        for _ in 0..phases {
            std::thread::sleep(Duration::from_millis(rng.below(700)));
            if rng.one_in(2) {
                match control.run("BGSAVE SCHEDULE") {
                    Value::Simple(_) => {}
                    Value::Error(text) if text.ends_with("already in progress") => {}
                    other => panic!("BGSAVE: {other:?}"),
                }
            }
        }
        if rng.one_in(2) {
            // Wait briefly, so that the kill is likely to come while a checkpoint is being written.
            std::thread::sleep(Duration::from_micros(rng.below(60_000)));
        }
        stopping.store(true, Ordering::SeqCst);
        if rng.one_in(8) {
            node.stop();
        } else {
            node.kill();
        }
        let joined = running.into_iter().map(|writer| writer.join());
        joined
            .map(|result| result.unwrap_or(Err("a writer panicked".into())))
            .collect()
    });
    results.into_iter().collect::<Result<(), String>>()?;
    for _ in 0..rng.below(4) {
        let recovering = Node::start(directory, args);
        std::thread::sleep(Duration::from_micros(rng.below(300_000)));
        recovering.kill();
    }
    restart_and_compare_with_models(directory, args, writers, rng)
}

fn restart_and_compare_with_models(
    directory: &Path,
    args: &[&str],
    writers: &mut [Writer],
    rng: &mut SeededRng,
) -> Result<(), String> {
    std::thread::sleep(Duration::from_millis(SHORT_TTL_MS_MAX));
    let mut node = Node::start(directory, args);
    let mut connection = node.connect();
    eventually("the unsent pops are returned", || {
        let journal = std::fs::read(directory.join("pops")).unwrap_or_default();
        let entries = journal.get(POP_JOURNAL_HEADER_BYTES..).unwrap_or_default();
        entries.chunks(16).all(|entry| entry[..8] == [0; 8])
    });
    for database in BTreeSet::from(CONNECTION_DATABASES) {
        let dataset = check::read_database(&mut connection, database)?;
        let mut in_database: Vec<&mut Writer> = writers
            .iter_mut()
            .filter(|writer| writer.database == database)
            .collect();
        check::compare_with_models(&dataset, &mut in_database)
            .map_err(|reason| format!("{reason}\nThe node's output:\n{}", node.output()))?;
        check::wait_for_expiry(&mut connection, dataset.len())?;
    }
    // The recovered data must survive one more restart unchanged.
    let digest = connection.run("DEBUG DIGEST");
    if rng.one_in(2) {
        node.stop();
    } else {
        node.kill();
    }
    let mut node = Node::start(directory, args);
    let again = node.connect().run("DEBUG DIGEST");
    match digest == again {
        true => Ok(()),
        false => Err(format!("digest {digest:?} became {again:?}")),
    }
}
