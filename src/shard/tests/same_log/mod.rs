//! One log, drawn from the whole command table, must give the same replies and the same state on one shard and on
//! several under random scheduling; also after loading any of its checkpoints and replaying the rest.

mod log;
mod renewals;
mod requests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use crate::base::slot::{shard_of, slot_of};
use crate::base::sync::block_on;
use crate::catalog::{Catalog, version};
use crate::data::keyspace::{Keyspace, LoanBug, PLANTED_LOAN_BUG};
use crate::shard::{DeliveredBatch, Delivery, Shard};
use crate::storage::checkpoint::{CheckpointPosition, Store};

use super::node::Node;
use super::snapshot::snapshot_delivery;
use super::{Scenario, run_seeds};
use log::RandomLog;

const CHECKPOINTS: usize = 6;
const ENTRIES_PER_CHECKPOINT: usize = 6;

/// Everything that a later command can observe, by a description of each part.
type State = BTreeMap<String, Vec<u8>>;

/// A node's keyspaces, by shard, and its catalog.
type Data<'d> = (Vec<&'d Keyspace>, &'d Catalog);

/// Loads the chunks of a checkpoint into a number of shards, and applies the entries after it.
pub type Restore = fn(&[Vec<u8>], &[Arc<Delivery>], usize) -> (Vec<Keyspace>, Arc<Catalog>);

fn data_of(shards: &[Shard]) -> Data<'_> {
    let catalog = shards[0].catalog();
    assert!(shards.iter().all(|shard| shard.catalog() == catalog));
    (shards.iter().map(Shard::keyspace).collect(), catalog)
}

fn state_of((keyspaces, catalog): Data<'_>) -> State {
    let mut state = State::from([("catalog".into(), catalog.as_bytes().to_vec())]);
    let mut counts = BTreeMap::<usize, [u128; 3]>::new();
    for (shard, keyspace) in keyspaces.iter().enumerate() {
        let is_owner = |key: &[u8]| shard_of(slot_of(key), keyspaces.len()) == shard;
        for (db, database) in keyspace.databases().enumerate() {
            for entry in database.table().iter() {
                let name = format!("key {db} {}", entry.key().escape_ascii());
                assert!(is_owner(entry.key()), "{name} is on another shard");
                let mut bytes =
                    format!("{} {} ", entry.version(), entry.expires_at_ms()).into_bytes();
                entry.value().serialize(&mut bytes);
                assert!(state.insert(name, bytes).is_none());
            }
            for tag in requests::TAGS.iter().filter(|tag| is_owner(tag.as_bytes())) {
                let version = database.tombstone_version(tag.as_bytes());
                state.insert(format!("tombstone {db} {tag}"), version.to_string().into());
                let deleted = database.describe_deleted_keys(tag.as_bytes());
                state.insert(format!("deleted keys {db} {tag}"), deleted.into());
            }
            let sums = counts.entry(db).or_default();
            sums[0] += database.volatile_keys() as u128;
            sums[1] += database.volatile_hashes() as u128;
            sums[2] += database.ttl_ms_sum(0);
        }
        for pop in keyspace.unconfirmed_pops.iter() {
            let name = format!("pop {:?}", pop.info);
            assert!(
                state
                    .insert(name, [pop.key, pop.elements].concat())
                    .is_none()
            );
        }
        let mut cancelled = Vec::new();
        keyspace
            .unconfirmed_pops
            .write_cancellations(&mut cancelled);
        assert_eq!(
            *state
                .entry("cancelled pops".into())
                .or_insert(cancelled.clone()),
            cancelled
        );
    }
    state.insert("volatile counts".into(), format!("{counts:?}").into());
    state
}

fn check_state(data: Data<'_>, expected: &State, when: &str) {
    let actual = state_of(data);
    for name in expected.keys().chain(actual.keys()) {
        let show = |state: &State| {
            state
                .get(name)
                .map_or("nothing".into(), |bytes| bytes.escape_ascii().to_string())
        };
        assert!(
            actual.get(name) == expected.get(name),
            "the states differ {when}: {name} is {:.400} instead of {:.400}",
            show(&actual),
            show(expected)
        );
    }
}

/// Copies log entries without their plans, which depend on the number of shards.
fn copy_entries(entries: &[Arc<Delivery>], has_clients: bool) -> Vec<Arc<Delivery>> {
    let copy_batch = |batch: &DeliveredBatch| {
        DeliveredBatch::new(
            batch.commands.clone(),
            batch.local.clone().filter(|_| has_clients),
        )
    };
    let copy = |entry: &Arc<Delivery>| Delivery {
        payload: entry.payload.clone(),
        batches: entry.batches.iter().map(copy_batch).collect(),
        snapshot_sink: None,
        snapshot_to_install: None,
        ..**entry
    };
    entries.iter().map(copy).map(Arc::new).collect()
}

fn load_node(store: &Store, seed: u64, shards: usize) -> Node {
    let mut node = Node::new(seed, shards);
    let locked = Vec::from_iter(node.shards.iter_mut().map(Mutex::new));
    let sink = |shard: usize| {
        let shard = &locked[shard];
        move |chunk: Vec<u8>| {
            shard.lock().unwrap().install_chunk(&chunk).unwrap();
            Ok(())
        }
    };
    store.load(shards, sink, |_, _| {}).unwrap();
    node
}

fn run_seed(seed: u64, shards: usize) {
    run_log(RandomLog::new(seed, version::NEWEST), seed, shards, None);
}

/// Runs a seed, and also restores the log from each of its checkpoints. The hash seed of the keys is 1.
pub fn run_seed_with_restore(seed: u64, shards: usize, restore: Restore) {
    run_log(
        RandomLog::new(seed, version::NEWEST),
        seed,
        shards,
        Some(restore),
    );
}

fn read_chunks(store: &Store) -> Vec<Vec<u8>> {
    let chunks = Mutex::new(Vec::new());
    let add = |chunk| {
        chunks.lock().unwrap().push(chunk);
        Ok(())
    };
    store.load(1, |_| add, |_, _| {}).unwrap();
    chunks.into_inner().unwrap()
}

fn run_log(mut log: RandomLog, seed: u64, shards: usize, restore: Option<Restore>) {
    let mut checkpoints = Vec::new();
    for _ in 0..=CHECKPOINTS {
        (0..ENTRIES_PER_CHECKPOINT).for_each(|_| log.add_entry());
        checkpoints.push((
            log.entries.len(),
            state_of(data_of(std::slice::from_ref(&log.reference))),
        ));
    }
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    store.allow_packed_rows();
    let mut node = Node::new(seed, shards);
    let mut scenario = Scenario::of(copy_entries(&log.entries[..checkpoints[0].0], true));
    let final_state = &checkpoints[CHECKPOINTS].1;
    for number in 0..CHECKPOINTS {
        let ((start, state), (end, later_state)) = (&checkpoints[number], &checkpoints[number + 1]);
        block_on(store.wait_idle());
        let position = CheckpointPosition {
            index: *start as u64,
            ..CheckpointPosition::default()
        };
        let writer = store.start(position).unwrap();
        scenario
            .deliveries
            .push(snapshot_delivery(&writer, &log.entries[start - 1]));
        scenario
            .deliveries
            .extend(copy_entries(&log.entries[*start..*end], true));
        node.run(&scenario);
        node.check_all_work_finished(&scenario);
        check_state(data_of(&node.shards), later_state, "on the running node");
        block_on(writer.finish()).unwrap();

        let mut restarted = load_node(&store, seed, 1 + (shards + number) % 5);
        check_state(data_of(&restarted.shards), state, "in a checkpoint");
        // A follower runs none of the reads.
        let has_clients = number % 2 == 0;
        let replay = Scenario::of(copy_entries(&log.entries[*start..], has_clients));
        restarted.run(&replay);
        restarted.check_all_work_finished(&replay);
        if let Some(origin) = &replay.deliveries[0].batches[0].local {
            log.check_replies(&restarted.replies, origin.callers[0].client);
        }
        check_state(data_of(&restarted.shards), final_state, "after a replay");
        if let Some(restore) = restore {
            let (keyspaces, catalog) = restore(
                &read_chunks(&store),
                &log.entries[*start..],
                1 + (shards + number) % 4,
            );
            check_state(
                (keyspaces.iter().collect(), &catalog),
                final_state,
                "after a restore",
            );
        }
    }
    log.check_replies(&node.replies, 0);
}

#[test]
fn one_log_gives_one_state_on_any_number_of_shards() {
    run_seeds(0..100, [2, 3, 7], run_seed);
}

#[test]
#[ignore = "takes minutes"]
fn one_log_gives_one_state_in_a_long_run() {
    run_seeds(1000..1200, [2, 4, 32], run_seed);
}

#[test]
fn every_drawn_command_succeeds_in_some_log() {
    let mut missing = BTreeSet::from_iter(requests::COMMANDS.iter().map(|spec| spec.name));
    for seed in 0..200 {
        if missing.is_empty() {
            break;
        }
        let mut log = RandomLog::new(seed, version::NEWEST);
        (0..CHECKPOINTS * ENTRIES_PER_CHECKPOINT).for_each(|_| log.add_entry());
        missing = &missing - &log.successful_commands();
    }
    assert!(
        missing.is_empty(),
        "give these commands valid arguments in requests.rs: {missing:?}"
    );
}

fn run_with_bug(bug: LoanBug) {
    PLANTED_LOAN_BUG.set(Some(bug));
    // With one test thread, later tests run on this thread too.
    let result = std::panic::catch_unwind(|| (0..15).for_each(|seed| run_seed(seed, 3)));
    PLANTED_LOAN_BUG.set(None);
    result.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
}

#[test]
#[should_panic(expected = " differ")]
fn waiting_only_for_lent_keys_is_detected() {
    run_with_bug(LoanBug::WaitOnlyForLentKeys);
}

#[test]
#[should_panic(expected = "failed its verification")]
fn recording_a_repeated_key_as_removed_is_detected() {
    run_with_bug(LoanBug::RemoveRepeatedKeys);
}

/// Scripts of that version see the node's layout.
#[test]
#[should_panic(expected = " differ")]
fn the_divergence_of_cluster_version_3_is_detected() {
    (0..15).for_each(|seed| run_log(RandomLog::new(seed, version::THIRD), seed, 3, None));
}

/// Scripts of that version see the node's layout through a custom read.
#[test]
#[should_panic(expected = " differ")]
fn the_divergence_of_cluster_version_4_is_detected() {
    (0..40).for_each(|seed| run_log(RandomLog::new(seed, version::FOURTH), seed, 3, None));
}
