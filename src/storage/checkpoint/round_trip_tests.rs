//! End-to-end test: snapshots shards while they are written to, stores the snapshots as a checkpoint, and loads it with
//! a different shard count.

use std::sync::Mutex;

use crate::base::limits::CHECKPOINT_SORT_BYTES_MIN;
use crate::base::slot::{shard_of, slot_of};
use crate::base::sync::block_on;
use crate::data::keyspace::{Keyspace, SnapshotProgress};
use crate::data::value::Digest;

use super::tests::start_checkpoint;
use super::*;

const SHARDS: usize = 3;

fn populated_keyspace(shard: usize) -> Keyspace {
    let mut keyspace = Keyspace::new(7);
    for n in 0..12_000u64 {
        let key = format!("key:{n}");
        if shard_of(slot_of(key.as_bytes()), SHARDS) != shard {
            continue;
        }
        let length = if n % 300 == 0 { 1_200_000 } else { n % 100 };
        let value = vec![n as u8; length as usize];
        let db = keyspace.db_mut((n % 4) as usize);
        db.set_string(key.as_bytes(), &value, n);
        if n % 5 == 0 {
            db.set_expiry(key.as_bytes(), 1 << 40, n);
        }
        if n % 7 == 0 {
            db.remove(key.as_bytes(), 0, n);
        }
    }
    keyspace
}

fn sum_digests(digests: impl Iterator<Item = Digest>) -> Digest {
    digests.fold(Digest::default(), |mut sum, digest| {
        sum += digest;
        sum
    })
}

/// Writes a copy-on-write snapshot of one shard's keyspace to a checkpoint step by step, and modifies keys between the
/// steps.
fn write_snapshot(keyspace: &mut Keyspace, sink: &ChunkSink) {
    keyspace.start_snapshot(None, 20_000);
    let mut version = 20_000;
    loop {
        let mut chunk = Vec::new();
        let slice = keyspace.next_snapshot_chunk(64 * 1024, &mut chunk);
        block_on(sink.put(chunk)).unwrap();
        if slice == SnapshotProgress::Done {
            break;
        }
        for n in 0..50 {
            version += 1;
            let key = format!("key:{}", version * 31 % 12_000);
            let db = keyspace.db_mut(n % 4);
            db.set_string(key.as_bytes(), b"later", version);
            db.remove(format!("key:{n}").as_bytes(), 0, version);
        }
    }
    keyspace.end_snapshot();
}

#[test]
fn keyspaces_round_trip_with_any_number_of_shards() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    let mut keyspaces: Vec<Keyspace> = (0..SHARDS).map(populated_keyspace).collect();
    let digest = sum_digests(keyspaces.iter().map(Keyspace::digest));
    let removed: Vec<(String, u64)> = (0..12_000)
        .step_by(7)
        .map(|n| format!("key:{n}"))
        .map(|key| {
            let shard = shard_of(slot_of(key.as_bytes()), SHARDS);
            let version = keyspaces[shard].db(0).tombstone_version(key.as_bytes());
            (key, version)
        })
        .collect();
    assert!(removed.iter().any(|(_, version)| *version != 0));

    let writer = start_checkpoint(&store, 9);
    std::thread::scope(|scope| {
        for keyspace in &mut keyspaces {
            let feeder = writer.sink();
            scope.spawn(move || write_snapshot(keyspace, &feeder));
        }
    });
    let meta = block_on(writer.finish()).unwrap();
    assert_eq!(meta.entry_count, digest.entry_count());
    assert!(
        meta.total_bytes() > CHECKPOINT_SORT_BYTES_MIN as u64,
        "the checkpoint must span several sorted runs"
    );

    for shards in [1, 5] {
        let loaded: Vec<Mutex<Keyspace>> =
            (0..shards).map(|_| Mutex::new(Keyspace::new(7))).collect();
        let sink = |shard: usize| {
            let keyspace = &loaded[shard];
            move |chunk: Vec<u8>| {
                keyspace.lock().unwrap().install_chunk(&chunk).unwrap();
                Ok(())
            }
        };
        store.load(shards, sink, |_, _| {}).unwrap().unwrap();
        let all: Vec<Keyspace> = loaded
            .into_iter()
            .map(|keyspace| keyspace.into_inner().unwrap())
            .collect();
        assert_eq!(sum_digests(all.iter().map(Keyspace::digest)), digest);
        for (key, version) in &removed {
            let shard = shard_of(slot_of(key.as_bytes()), shards);
            let key = key.as_bytes();
            assert_eq!(all[shard].db(0).tombstone_version(key), *version);
        }
    }
}
