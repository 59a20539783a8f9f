//! Tests that replicas and their checkpoints stay consistent while each replica, at its own pace, deletes (*drops*) its
//! *unowned* keys: those whose slots have moved to another Raft group.

use crate::base::slot::slot_of;
use crate::base::sync::block_on;
use crate::shard::{Shard, SnapshotStep};
use crate::storage::checkpoint::{CheckpointPosition, Store};

use super::generator::{Generator, words};
use super::install::{install_delivery, snapshot_reader};
use super::node::Node;
use super::snapshot::{checkpoint_digest, snapshot_delivery};
use super::{Scenario, run_seeds};

const KEY_COUNT: usize = 6000;

/// The log index of the internal command `__allowdrop`, which lets the shards start deleting unowned keys.
const ALLOW_DROP_INDEX: usize = 3;

fn append_entry(generator: &mut Generator, commands: impl IntoIterator<Item = (u8, String)>) {
    for (db, line) in commands {
        generator.push(db, &words(&line));
    }
    generator.end_batch(0..generator.payload.len());
    generator.end_delivery();
}

/// Builds a log that fills three databases, gives half of the slots to another Raft group, and then allows their keys
/// to be deleted.
fn build_log_through_allow_drop(seed: u64, shards: usize) -> Generator {
    let mut generator = Generator::new(seed, shards);
    let set = |n: usize| ([0, 1, 15][n % 3], format!("SET key:{n} v"));
    append_entry(&mut generator, (0..KEY_COUNT).map(set));
    append_entry(&mut generator, [(0, "__release 8192".into())]);
    append_entry(&mut generator, [(0, "__allowdrop 8192".into())]);
    generator
}

/// Runs `node` until it has applied the first `count` log entries of `scenario`.
fn run_deliveries(node: &mut Node, scenario: &Scenario, count: usize) {
    node.run(&Scenario {
        shards: scenario.shards,
        deliveries: scenario.deliveries[..count].to_vec(),
        checks: scenario.checks.clone(),
        sequence: Vec::new(),
    });
}

fn key_count(node: &Node) -> usize {
    let databases = |shard| Shard::keyspace(shard).databases();
    let all = node.shards.iter().flat_map(databases);
    all.map(|database| database.len()).sum()
}

fn owned_key_count() -> usize {
    let is_owned = |n: &usize| slot_of(format!("key:{n}").as_bytes()) < 8192;
    (0..KEY_COUNT).filter(is_owned).count()
}

fn run_drop_step_on_all_shards(node: &mut Node) {
    for shard in &mut node.shards {
        shard.run_key_drop_step();
    }
}

#[test]
fn unowned_keys_are_deleted_only_after_allowdrop_is_applied() {
    let (scenario, ..) = build_log_through_allow_drop(0, 2).finish();
    let mut node = Node::new(0, 2);
    run_deliveries(&mut node, &scenario, ALLOW_DROP_INDEX - 1);
    assert!(!node.shards.iter_mut().any(Shard::poll_unowned_key_drop));
    run_deliveries(&mut node, &scenario, ALLOW_DROP_INDEX);
    assert_eq!(
        (key_count(&node), node.shards[1].slots_if_no_unowned_keys()),
        (KEY_COUNT, None)
    );
    while node
        .shards
        .iter()
        .any(|one| one.slots_if_no_unowned_keys().is_none())
    {
        node.shards
            .iter_mut()
            .for_each(|one| _ = one.poll_unowned_key_drop());
    }
    assert_eq!(key_count(&node), owned_key_count());
}

#[test]
fn replica_digests_match_while_unowned_keys_are_partly_deleted() {
    run_seeds(0..3, [1, 2, 4], |seed, shards| {
        let mut generator = build_log_through_allow_drop(seed, shards);
        for round in 0..9 {
            let commands = (0..30).flat_map(|n| {
                let key = format!("key:{}", round * 90 + n * 3);
                let script = "return(redis.pcall('append','key:0',redis.pcall('dbsize')))";
                [format!("APPEND {key} w"), format!("EVAL {script} 1 {key}")]
            });
            append_entry(&mut generator, commands.map(|line| (0, line)));
        }
        append_entry(&mut generator, [(0, "__dropped 8192".into())]);
        let (scenario, reference, digest) = generator.finish();
        let mut node = Node::new(seed, shards);
        for count in ALLOW_DROP_INDEX..scenario.deliveries.len() {
            run_deliveries(&mut node, &scenario, count);
            if count % 3 == 0 {
                run_drop_step_on_all_shards(&mut node);
            }
        }
        assert!((owned_key_count() + 1..KEY_COUNT).contains(&key_count(&node)));
        run_deliveries(&mut node, &scenario, scenario.deliveries.len());
        assert_eq!(
            (key_count(&node), node.digest()),
            (owned_key_count(), digest)
        );
        assert_eq!(node.replies.1, reference.1, "intermediate digests differ");
    });
}

#[test]
fn a_checkpoint_keeps_unowned_keys_that_are_deleted_after_it_starts() {
    run_seeds(0..2, [1, 2, 4], |seed, shards| {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        let mut generator = build_log_through_allow_drop(seed, shards);
        for _ in 0..3 {
            append_entry(&mut generator, [(0, "INCR {b}".into())]);
        }
        let (scenario, ..) = generator.finish();
        let mut node = Node::new(seed, shards);
        for count in ALLOW_DROP_INDEX..=scenario.deliveries.len() {
            run_deliveries(&mut node, &scenario, count);
            let (last, expected) = (&scenario.deliveries[count - 1], node.digest());
            block_on(store.wait_idle());
            let origin = CheckpointPosition {
                index: last.index,
                ..CheckpointPosition::default()
            };
            let writer = store.start(origin).unwrap();
            (0..shards).for_each(|shard| node.deliver(shard, snapshot_delivery(&writer, last)));
            run_drop_step_on_all_shards(&mut node);
            assert_ne!(node.digest(), expected);
            for shard in &mut node.shards {
                while shard.is_writing_snapshot() {
                    if let SnapshotStep::Finished(result) = shard.snapshot_step(4096) {
                        result.unwrap();
                    }
                }
            }
            block_on(writer.finish()).unwrap();
            assert_eq!(checkpoint_digest(&store, shards), expected, "at {count}");
        }
    });
}

#[test]
fn installing_a_checkpoint_restarts_the_deletion_of_unowned_keys() {
    run_seeds(0..1, [1, 2, 4], |seed, shards| {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        let mut generator = build_log_through_allow_drop(seed, shards);
        append_entry(&mut generator, [(0, "INCR {b}".into())]);
        let chunks = generator.checkpoint_chunks();
        append_entry(&mut generator, [(0, "__dropped 8192".into())]);
        let (mut scenario, _, digest) = generator.finish();
        let missed = &mut scenario.deliveries[ALLOW_DROP_INDEX];
        *missed = install_delivery(
            missed.id,
            missed.index,
            snapshot_reader(&store, chunks, shards),
        );
        let mut node = Node::new(seed, shards);
        run_deliveries(&mut node, &scenario, ALLOW_DROP_INDEX);
        while key_count(&node) > owned_key_count() {
            run_drop_step_on_all_shards(&mut node);
        }
        node.run(&scenario);
        assert_eq!(
            (key_count(&node), node.digest()),
            (owned_key_count() + 1, digest)
        );
    });
}
