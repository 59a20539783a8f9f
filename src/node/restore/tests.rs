use std::sync::Arc;

use crate::catalog::Catalog;
use crate::data::keyspace::Keyspace;
use crate::node::order::entry::{BatchId, EntryWriter};
use crate::shard::Delivery;
use crate::shard::tests::run_seeds;
use crate::shard::tests::same_log::run_seed_with_restore;

use super::entries::ArchivedEntry;
use super::replay::Replay;

fn restore(
    base: &[Vec<u8>],
    entries: &[Arc<Delivery>],
    shards: usize,
) -> (Vec<Keyspace>, Arc<Catalog>) {
    let mut replay = Replay::start(shards, 1).unwrap();
    base.iter()
        .for_each(|chunk| replay.load_chunk(chunk).unwrap());
    for entry in entries {
        let mut writer = EntryWriter::new(entry.payload.len(), entry.batches.len());
        for batch in &entry.batches {
            writer.push(
                BatchId {
                    node: 1,
                    number: entry.index,
                },
                &entry.payload[batch.commands.clone()],
            );
        }
        let payload = writer.finish(entry.now_ms, entry.seed);
        replay
            .apply(ArchivedEntry::decode(entry.index, payload).unwrap())
            .unwrap();
    }
    let state = replay.finish().unwrap();
    (state.keyspaces, state.catalog)
}

#[test]
fn a_restore_gives_the_state_of_the_log_on_any_number_of_shards() {
    run_seeds(500..520, [2, 3, 4], |seed, shards| {
        run_seed_with_restore(seed, shards, restore)
    });
}
