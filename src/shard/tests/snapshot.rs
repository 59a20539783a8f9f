//! Checks that a checkpoint holds exactly the state at its log position, even if cross-shard commands move keys or
//! whole keyspaces between shards while it is written.

use std::sync::{Arc, Mutex};

use crate::base::sync::block_on;
use crate::data::keyspace::Keyspace;
use crate::data::value::Digest;
use crate::shard::Delivery;
use crate::storage::checkpoint::{CheckpointPosition, Store, Writer};

use super::generator::Generator;
use super::node::Node;
use super::{run_and_compare, run_seeds};

/// The digest of the newest checkpoint.
pub(super) fn checkpoint_digest(store: &Store, shards: usize) -> Digest {
    let keyspaces: Vec<_> = (0..shards).map(|_| Mutex::new(Keyspace::new(1))).collect();
    let sink = |shard: usize| {
        let keyspace = &keyspaces[shard];
        move |chunk: Vec<u8>| {
            keyspace.lock().unwrap().install_chunk(&chunk).unwrap();
            Ok(())
        }
    };
    store.load(shards, sink, |_, _| {}).unwrap();
    let mut sum = Digest::default();
    for keyspace in keyspaces {
        sum += keyspace.into_inner().unwrap().digest();
    }
    sum
}

/// A delivery (a unit of work for the shards) that starts a snapshot for `writer`'s checkpoint. It reuses the id of the
/// preceding delivery, `before`, so that the ids stay in order.
pub(super) fn snapshot_delivery(writer: &Writer, before: &Delivery) -> Arc<Delivery> {
    Arc::new(Delivery {
        id: before.id,
        index: before.index,
        now_ms: 0,
        seed: 0,
        payload: Default::default(),
        batches: Vec::new(),
        snapshot_sink: Some(writer.sink()),
        digest: None,
        snapshot_to_install: None,
    })
}

fn run_seed(seed: u64, shards: usize) {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    if !seed.is_multiple_of(4) {
        store.allow_packed_rows();
    }
    let mut generator = Generator::new(seed, shards);
    generator.generate(8);
    let expected = generator.reference.keyspace().digest();
    generator.generate(12);
    let (mut scenario, reference, digest) = generator.finish();
    let writer = store.start(CheckpointPosition::default()).unwrap();
    let snapshot = snapshot_delivery(&writer, &scenario.deliveries[7]);
    scenario.deliveries.insert(8, snapshot);

    run_and_compare(seed, shards, &scenario, &reference, digest);
    block_on(writer.finish()).unwrap();
    assert_eq!(checkpoint_digest(&store, shards), expected);
}

#[test]
fn checkpoint_includes_keys_moved_to_another_shard_while_it_is_written() {
    run_seeds(0..10, [1, 2, 4], run_seed);
}

/// Writes a series of incremental checkpoints.
fn run_incremental_checkpoints(seed: u64, shards: usize) {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    if !seed.is_multiple_of(4) {
        store.allow_packed_rows();
    }
    let mut generator = Generator::new(seed, shards);
    let mut expected = Vec::new();
    for _ in 0..5 {
        generator.generate(4);
        expected.push(generator.reference.keyspace().digest());
    }
    let (mut scenario, _, _) = generator.finish();
    let mut remaining = std::mem::take(&mut scenario.deliveries).into_iter();
    let mut node = Node::new(seed, shards);
    for (number, expected) in expected.into_iter().enumerate() {
        scenario.deliveries.extend(remaining.by_ref().take(4));
        let index = scenario.deliveries.last().unwrap().index;
        block_on(store.wait_idle());
        let origin = CheckpointPosition {
            index,
            ..CheckpointPosition::default()
        };
        let writer = store.start(origin).unwrap();
        let snapshot = snapshot_delivery(&writer, scenario.deliveries.last().unwrap());
        scenario.deliveries.push(snapshot);
        node.run(&scenario);
        // After an abandoned checkpoint, the next one must also include the changes that the abandoned one would have
        // held.
        if seed.is_multiple_of(3) && number == 2 {
            drop(writer);
            continue;
        }
        block_on(writer.finish()).unwrap();
        assert_eq!(
            checkpoint_digest(&store, shards),
            expected,
            "checkpoint {number}"
        );
    }
}

#[test]
fn incremental_checkpoints_match_the_reference() {
    run_seeds(0..12, [1, 2, 4], run_incremental_checkpoints);
}
