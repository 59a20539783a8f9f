//! Tests of transferring a checkpoint between stores, and of loading it into running shards.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures::StreamExt;
use futures::stream;

use crate::base::limits::CHECKPOINT_MESSAGE_BYTES;
use crate::base::sync::block_on;
use crate::data::keyspace::Keyspace;
use crate::data::value::Digest;

use super::tests::{crash_copy, generate_model, load, write_checkpoint};
use super::*;

/// Writes a checkpoint to a temporary store, and returns its metadata and frames.
fn export_frames(seed: u64, index: u64, entries: u64) -> (CheckpointMeta, Vec<Bytes>) {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    write_checkpoint(&store, index, &generate_model(seed, entries), 3);
    let (meta, export) = store.export().unwrap();
    let frames = block_on(export.map(|frame| frame.unwrap()).collect::<Vec<Bytes>>());
    (meta, frames)
}

fn receive_all(import: &mut Import, frames: &[Bytes]) -> std::io::Result<()> {
    block_on(import.receive_all(stream::iter(frames.iter().cloned().map(Ok))))
}

/// Starts an import once the previous checkpoint is cleaned up.
fn start_import(store: &Store, meta: &CheckpointMeta) -> Import {
    block_on(store.wait_idle());
    store.import(meta.origin.clone()).unwrap()
}

#[test]
fn a_corrupt_frame_fails_the_import_and_keeps_the_previous_checkpoint() {
    let (meta, frames) = export_frames(2, 9, 2000);
    assert!(frames.len() > 10, "large entries are split across frames");
    assert!(
        frames
            .iter()
            .all(|frame| frame.len() < 2 * CHECKPOINT_MESSAGE_BYTES)
    );
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    let local = generate_model(1, 300);
    write_checkpoint(&store, 5, &local, 2);
    let flipped = |index: usize| {
        let mut frames = frames.clone();
        let mut bytes = frames[index].to_vec();
        let middle = bytes.len() / 2 + 9;
        bytes[middle] ^= 1;
        frames[index] = bytes.into();
        frames
    };
    let without = |index: usize| [&frames[..index], &frames[index + 1..]].concat();
    let last = frames.len() - 1;
    for bad in [
        flipped(0),
        flipped(3),
        flipped(last - 1),
        without(0),
        without(4),
    ] {
        let mut import = start_import(&store, &meta);
        assert!(receive_all(&mut import, &bad).is_err());
        assert!(block_on(import.finish()).is_err());
        assert_eq!(store.newest().unwrap().origin.index, 5);
    }
    for broken in [0, 5, last] {
        let mut import = start_import(&store, &meta);
        let error = receive_all(&mut import, &frames[..broken]).unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::UnexpectedEof);
        assert!(block_on(import.finish()).is_err());
    }
    let mut import = start_import(&store, &meta);
    receive_all(&mut import, &frames).unwrap();
    // Fully received, but `finish` has not been called, so the previous checkpoint is still the newest.
    assert!(load(&store, 2).unwrap().unwrap().1 == local);
    let received = block_on(import.finish()).unwrap();
    assert_eq!(
        (received.entry_count, received.origin),
        (meta.entry_count, meta.origin)
    );
    assert!(load(&store, 2).unwrap().unwrap().1 == generate_model(2, 2000));
}

/// Every frame is valid, but the sender's digest does not match their content.
#[test]
fn a_digest_mismatch_fails_the_import() {
    let (meta, good) = export_frames(2, 9, 200);
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    let (mut decoder, mut encoder) = (
        frame::FrameDecoder::default(),
        frame::FrameEncoder::default(),
    );
    let mut forged: Vec<Bytes> = vec![encoder.encode_start().into()];
    for frame in &good {
        if let frame::DecodedFrame::Chunk(chunk) = decoder.decode(frame).unwrap() {
            let frames = encoder.encode_chunk(&chunk).unwrap();
            forged.extend(frames.into_iter().map(Bytes::from));
        }
    }
    encoder.digest += Digest::of_catalog(b"a catalog that is not sent");
    forged.push(encoder.encode_end().into());
    let mut import = start_import(&store, &meta);
    let error = receive_all(&mut import, &forged).unwrap_err();
    assert!(error.to_string().contains(", expected"), "{error}");
    assert!(block_on(import.finish()).is_err());
    assert!(store.newest().is_none());
}

#[test]
fn a_crash_during_an_import_leaves_one_intact_checkpoint() {
    let (meta, frames) = export_frames(2, 9, 3000);
    let (dir, copies) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let local = generate_model(1, 300);
    let store = Store::open(dir.path()).unwrap();
    write_checkpoint(&store, 5, &local, 2);
    let mut crashes = Vec::new();
    let mut crash_point = |name: &str| loop {
        // Retry until the copy is consistent: fjall's background threads may write at any time.
        if let Some(copy) = crash_copy(dir.path(), &copies.path().join(name)) {
            break crashes.push(copy);
        }
    };
    crash_point("before");
    let mut import = start_import(&store, &meta);
    crash_point("begun");
    for frame in &frames[..frames.len() / 2] {
        block_on(import.receive_frame(frame)).unwrap();
    }
    crash_point("half");
    receive_all(&mut import, &frames[frames.len() / 2..]).unwrap();
    crash_point("received");
    block_on(import.finish()).unwrap();
    block_on(store.wait_idle());
    crash_point("installed");
    let found: Vec<u64> = crashes
        .iter()
        .map(|crash| {
            let store = Store::open(crash).unwrap();
            let (newest, all) = load(&store, 2).unwrap().unwrap();
            let is_local = newest.origin.index == 5;
            assert!(
                all == if is_local {
                    local.clone()
                } else {
                    generate_model(2, 3000)
                }
            );
            assert_eq!(newest.is_ahead_of_log, !is_local);
            newest.origin.index
        })
        .collect();
    assert_eq!(found, [5, 5, 5, 5, 9]);
}

#[test]
fn imports_and_local_checkpoints_exclude_each_other() {
    let (meta, frames) = export_frames(2, 9, 10);
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    let local = store.start(meta.origin.clone()).unwrap();
    assert!(store.import(meta.origin.clone()).is_err());
    drop(local);
    let mut import = start_import(&store, &meta);
    assert!(store.start(meta.origin.clone()).is_err());
    receive_all(&mut import, &frames).unwrap();
    assert!(
        store.start(meta.origin.clone()).is_err(),
        "the store must stay busy until the import is finished or dropped"
    );
    drop(import);
    block_on(store.wait_idle());
    assert!(store.newest().is_none());
    write_checkpoint(&store, 5, &generate_model(1, 10), 1);
}

/// Loads one shard's chunks (batches of serialized keys) into `keyspace` until the reader reports completion or
/// failure.
fn load_shard(reader: &SnapshotReader, shard: usize, keyspace: &mut Keyspace) -> SnapshotPoll {
    loop {
        match reader.poll_chunk(shard) {
            SnapshotPoll::Chunk(chunk) => {
                keyspace.install_chunk(&chunk).unwrap();
            }
            SnapshotPoll::Pending => block_on(reader.ready(shard)),
            end => return end,
        }
    }
}

#[test]
fn snapshot_reader_completes_only_when_all_shards_have_loaded() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    let meta = write_checkpoint(&store, 5, &generate_model(1, 3000), 2);
    let mut first = None;
    for shards in [1, 4] {
        let reader = Arc::new(store.snapshot_reader(shards).unwrap());
        let mut keyspaces: Vec<Keyspace> = (0..shards).map(|_| Keyspace::new(1)).collect();
        let done = AtomicBool::new(false);
        // The other shards load their chunks, but must not see completion before the last one does.
        let (last, others) = keyspaces.split_last_mut().unwrap();
        std::thread::scope(|scope| {
            for (shard, keyspace) in others.iter_mut().enumerate() {
                let reader = reader.clone();
                let done = &done;
                scope.spawn(move || {
                    assert!(matches!(
                        load_shard(&reader, shard, keyspace),
                        SnapshotPoll::Complete
                    ));
                    assert!(
                        done.load(Ordering::SeqCst),
                        "completed before the last shard finished"
                    );
                });
            }
            std::thread::sleep(std::time::Duration::from_millis(100));
            block_on(reader.ready(shards - 1));
            assert!(matches!(
                reader.poll_chunk(shards - 1),
                SnapshotPoll::Chunk(chunk) if last.install_chunk(&chunk).is_ok()
            ));
            done.store(true, Ordering::SeqCst);
            assert!(matches!(
                load_shard(&reader, shards - 1, last),
                SnapshotPoll::Complete
            ));
        });
        block_on(reader.wait_complete()).unwrap();
        let mut sum = Digest::default();
        for keyspace in &keyspaces {
            sum += keyspace.digest();
        }
        assert_eq!(sum.entry_count(), meta.entry_count);
        assert_eq!(*first.get_or_insert(sum), sum, "{shards} shards");
    }
}

#[test]
fn a_snapshot_reader_failure_reaches_every_shard() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    assert!(store.snapshot_reader(1).is_err(), "no checkpoint yet");
    write_checkpoint(&store, 5, &generate_model(1, 3000), 2);
    let reader = store.snapshot_reader(2).unwrap();
    let mut keyspace = Keyspace::new(1);
    reader.fail("shard 1 failed to load".into());
    let SnapshotPoll::Failed(reason) = load_shard(&reader, 0, &mut keyspace) else {
        panic!("expected a failure");
    };
    assert_eq!(reason, "shard 1 failed to load");
    assert!(block_on(reader.wait_complete()).is_err());
    // Dropping an unconsumed reader stops its thread, so the store can be dropped.
    let unread = store.snapshot_reader(1).unwrap();
    block_on(unread.ready(0));
    drop((unread, reader));
}
