//! Lagging shards install another node's checkpoint, and continue as if they had applied the whole log. Covers direct
//! reads (which bypass the log), cross-shard commands and watched keys.

use std::sync::Arc;

use crate::base::sync::block_on;
use crate::shard::Delivery;
use crate::storage::checkpoint::{CheckpointPosition, SnapshotReader, Store};

use super::generator::Generator;
use super::node::Node;
use super::{run_and_compare, run_seeds};

/// Writes `chunks` as a checkpoint, and opens it for `shards` shards. The store must outlive the reader.
pub(super) fn snapshot_reader(
    store: &Store,
    chunks: Vec<Vec<u8>>,
    shards: usize,
) -> SnapshotReader {
    let writer = store.start(CheckpointPosition::default()).unwrap();
    let sink = writer.sink();
    block_on(async {
        for chunk in chunks {
            sink.put(chunk).await.unwrap();
        }
        writer.finish().await.unwrap();
    });
    store.snapshot_reader(shards).unwrap()
}

/// A delivery (a unit of work for the shards) that replaces their state with a checkpoint at `index`.
pub(super) fn install_delivery(id: u64, index: u64, reader: SnapshotReader) -> Arc<Delivery> {
    Arc::new(Delivery {
        id,
        index,
        now_ms: 0,
        seed: 0,
        payload: Default::default(),
        batches: Vec::new(),
        snapshot_sink: None,
        digest: None,
        snapshot_to_install: Some(Arc::new(reader)),
    })
}

fn run_seed(seed: u64, shards: usize) {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    let mut generator = Generator::new(seed, shards);
    generator.generate(6);
    let missed = generator.command_count() + 1;
    generator.generate(8);
    let missed = missed..=generator.command_count();
    let chunks = generator.checkpoint_chunks();
    generator.generate(8);
    let (mut scenario, reference, digest) = generator.finish();

    // The shards get the first six and the last eight deliveries. The checkpoint replaces the eight in between.
    let (id, index) = (scenario.deliveries[13].id, scenario.deliveries[13].index);
    let installation = install_delivery(id, index, snapshot_reader(&store, chunks, shards));
    scenario.deliveries.splice(6..14, [installation]);
    scenario.checks.retain(|number, _| !missed.contains(number));

    run_and_compare(seed, shards, &scenario, &reference, digest);
}

#[test]
fn shards_match_the_reference_after_a_checkpoint_install() {
    run_seeds(0..12, [1, 2, 4], run_seed);
}

#[test]
#[ignore = "takes minutes"]
fn shards_match_the_reference_after_a_checkpoint_install_in_a_long_run() {
    run_seeds(1000..3000, [1, 2, 4], run_seed);
}

/// If one shard cannot load its part, none exposes the new state, and each reports the reason.
#[test]
fn corrupt_checkpoint_stops_every_shard() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    let mut generator = Generator::new(3, 4);
    generator.generate(5);
    let chunks = generator.checkpoint_chunks();
    let (mut scenario, ..) = generator.finish();
    let reader = snapshot_reader(&store, chunks, 4);
    reader.fail("row 7 is damaged".to_string());
    scenario.deliveries = vec![install_delivery(1, 9, reader)];
    let mut node = Node::new(1, 4);
    for shard in 0..4 {
        node.deliver(shard, scenario.deliveries[0].clone());
        assert_eq!(node.shards[shard].fatal_error(), Some("row 7 is damaged"));
        assert_eq!(node.shards[shard].applied_index(), 0);
        assert!(
            !node.shards[shard].can_read_any_key(),
            "the shard must serve no reads"
        );
    }
}
