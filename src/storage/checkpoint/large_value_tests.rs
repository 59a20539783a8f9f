//! Tests of large values in a checkpoint: written in parts while they change, then loaded, transferred and exported.

use std::sync::Mutex;

use bytes::Bytes;
use futures::{StreamExt, stream};

use crate::base::limits::{
    CHECKPOINT_READ_BYTES, CHECKPOINT_WHOLE_ENTRY_BYTES_MAX, SNAPSHOT_RETAINED_SHARE,
};
use crate::base::slot::SLOTS;
use crate::base::sync::block_on;
use crate::data::keyspace::{Keyspace, LoanKey, SnapshotLimits, SnapshotProgress};
use crate::data::rdb::{
    FileReader, FileWriter, Item, LargeEntry, Parts, RdbFormat, TargetServer, read_value,
    write_value,
};
use crate::data::value::chunk::{self, ChunkReader, InheritedRange, Record};
use crate::data::value::{
    ConsumerGroup, Digest, EncodingLimits, Hash, List, Set, SortedSet, Stream, StreamId,
    StreamRules, Text, Value, ValueVariant,
};

use super::tests::start_checkpoint;
use super::*;

const SLICE_BYTES: usize = 64 * 1024;

/// One value of each type. `element_bytes` of 500 makes each larger than what a reader holds at once.
fn values(element_bytes: usize) -> Vec<(Vec<u8>, Value)> {
    let limits = EncodingLimits::default();
    let (mut list, mut set, mut hash) = (List::default(), Set::default(), Hash::default());
    let (mut sorted, mut stream) = (SortedSet::default(), Stream::default());
    let (mut text, mut expiring) = (Text::from_bytes(b""), Hash::default());
    for n in 0..5000u64 {
        let (name, element) = (n.to_string(), format!("{n:element_bytes$}").into_bytes());
        text.append(&element);
        list.push_back(&element);
        set.insert(&element, &limits);
        sorted.insert(&element, n as f64 / 3.0, &limits);
        hash.insert(name.as_bytes(), &element, &limits);
        expiring.insert(name.as_bytes(), &element, &limits);
        expiring.set_expiry(name.as_bytes(), (n % 3 == 0).then_some((1 << 41) + n));
        let id = StreamId { ms: n + 1, seq: 0 };
        stream.append(id, [(&b"f"[..], &element[..])].into_iter(), &limits);
    }
    stream.delete(StreamId { ms: 2500, seq: 0 });
    stream.put_group(b"group", ConsumerGroup::default());
    stream.deliver(b"group", b"consumer", 3000, true, 5, StreamRules::V2);
    // The last key is too long for a row key.
    let named = [
        (b"string".to_vec(), text.into_value()),
        (b"list".to_vec(), list.into_value()),
        (b"set".to_vec(), set.into_value()),
        (b"sorted".to_vec(), sorted.into_value()),
        (b"expiring".to_vec(), expiring.into_value()),
        (b"stream".to_vec(), stream.into_value()),
        (vec![b'k'; 70_000], hash.into_value()),
    ];
    named.into()
}

fn keyspace_with(values: Vec<(Vec<u8>, Value)>) -> Keyspace {
    let mut keyspace = Keyspace::new(7);
    for (key, value) in values {
        keyspace.db_mut(2).set(&key, value, 1 << 42, 1);
    }
    keyspace
}

/// Writes a checkpoint of the versions up to `index`, and calls `between_slices` with the number of each slice.
fn write_checkpoint(
    store: &Store,
    keyspace: &mut Keyspace,
    index: u64,
    mut between_slices: impl FnMut(&mut Keyspace, usize),
) -> CheckpointMeta {
    let writer = start_checkpoint(store, index);
    let sink = writer.sink();
    let database_mask = keyspace.start_snapshot(sink.previous_checkpoint_index(), index);
    for slice in 0.. {
        between_slices(keyspace, slice);
        let (mut chunk, limit) = (Vec::new(), SLICE_BYTES + keyspace.pre_image_bytes());
        let progress = keyspace.next_snapshot_chunk(SLICE_BYTES, &mut chunk);
        assert!(chunk.len() < limit + 2 * SLICE_BYTES, "{}", chunk.len());
        if slice == 0 && database_mask != 0 {
            let range = InheritedRange {
                database_mask,
                slot_first: 0,
                slot_end: SLOTS as u16,
            };
            chunk::put_inherited_range(&mut chunk, range);
        }
        block_on(sink.put(chunk)).unwrap();
        if progress == SnapshotProgress::Done {
            break;
        }
    }
    keyspace.end_snapshot();
    block_on(writer.finish()).unwrap()
}

/// The digest of the newest checkpoint, loaded into a keyspace.
fn loaded_digest(store: &Store) -> Digest {
    let keyspace = Mutex::new(Keyspace::new(9));
    let sink = |_| {
        |chunk: Vec<u8>| {
            assert!(chunk.len() < CHECKPOINT_READ_BYTES + CHECKPOINT_WHOLE_ENTRY_BYTES_MAX);
            keyspace.lock().unwrap().install_chunk(&chunk).unwrap();
            Ok(())
        }
    };
    store.load(1, sink, |_, _| {}).unwrap().unwrap();
    keyspace.into_inner().unwrap().digest()
}

#[test]
fn a_value_is_stored_as_it_was_whatever_happens_to_its_key() {
    let fates: [fn(&mut Keyspace, &[u8]); 4] = [
        |keyspace, key| drop(keyspace.db_mut(2).remove(key, 0, 11)),
        |keyspace, key| keyspace.db_mut(2).set_string(key, b"replaced", 11),
        |keyspace, key| {
            let loan = keyspace.lend(vec![LoanKey::new(2, key)], 1);
            keyspace.take_back(loan);
        },
        |keyspace, key| {
            if let Some(entry) = keyspace.db_mut(2).remove(key, 0, 11) {
                keyspace.db_mut(3).set(key, entry.into_value().0, 0, 11);
            }
        },
    ];
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    let values = values(60);
    for (index, fate) in (2..).zip(fates) {
        let mut keyspace = keyspace_with(values.clone());
        let expected = keyspace.digest();
        // Some keys change before the scan reaches them, some while they are written, and some after.
        write_checkpoint(&store, &mut keyspace, index, |keyspace, slice| {
            if let (Some((key, _)), 0) = (values.get(slice / 4), slice % 4) {
                fate(keyspace, key);
            }
        });
        assert_eq!(loaded_digest(&store), expected, "fate {index}");
    }
}

#[test]
fn large_values_are_layered_and_transferred_in_parts() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [store, follower] = dirs.each_ref().map(|dir| Store::open(dir.path()).unwrap());
    let mut keyspace = keyspace_with(values(500));
    write_checkpoint(&store, &mut keyspace, 5, |_, _| {});
    let database = keyspace.db_mut(2);
    let (list, _) = database.remove(b"list", 0, 6).unwrap().into_value();
    database.set(b"set", list, 0, 6);
    database.set_string(b"sorted", b"small", 6);
    let meta = write_checkpoint(&store, &mut keyspace, 7, |_, _| {});
    assert_eq!(meta.layers.len(), 2);
    assert_eq!(loaded_digest(&store), keyspace.digest());

    let (meta, export) = store.export().unwrap();
    let frames = block_on(export.map(Result::unwrap).collect::<Vec<Bytes>>());
    let mut decoder = super::frame::FrameDecoder::default();
    for frame in &frames {
        let bytes_max = decoder.chunk_bytes_max(frame);
        assert!(bytes_max < CHECKPOINT_WHOLE_ENTRY_BYTES_MAX / 2);
        if let super::frame::DecodedFrame::Chunk(chunk) = decoder.decode(frame).unwrap() {
            assert!(chunk.len() <= bytes_max);
        }
    }
    let mut import = follower.import(meta.origin).unwrap();
    block_on(import.receive_all(stream::iter(frames.into_iter().map(Ok)))).unwrap();
    block_on(import.finish()).unwrap();
    assert_eq!(loaded_digest(&follower), keyspace.digest());
}

/// Each key of an RDB file, with its value in one canonical encoding.
fn read_rdb(file: &[u8]) -> Vec<(Vec<u8>, u64, Vec<u8>)> {
    let mut reader = FileReader::new(file).unwrap();
    let mut entries = Vec::new();
    loop {
        let dialect = reader.dialect();
        match reader.next_item().unwrap() {
            Item::End => break,
            Item::Entry(entry) => {
                let value = read_value(entry.content, dialect, &EncodingLimits::default());
                let mut encoded = Vec::new();
                write_value(value.unwrap().view(), RdbFormat::Redis72, &mut encoded);
                entries.push((entry.key.to_vec(), entry.expires_at_ms, encoded));
            }
            _ => {}
        }
    }
    entries
}

#[test]
fn a_large_value_is_exported_like_a_small_one() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    let mut keyspace = keyspace_with(values(500));
    write_checkpoint(&store, &mut keyspace, 5, |_, _| {});
    let reader = store.newest_checkpoint_reader().unwrap();
    let mut chunks = Vec::new();
    let read = reader.read(|chunk| {
        chunks.push(chunk);
        Ok(())
    });
    read.unwrap();
    for name in ["redis-6", "redis-8.8", "valkey-9"] {
        let target = TargetServer::from_name(name).unwrap();
        let new_writer = || FileWriter::new(RdbFormat::ForServer(target), false, &[]);
        let (mut in_parts, mut whole, mut file) = (new_writer(), new_writer(), Vec::new());
        let (mut losses, mut expected_losses, mut count) = (Vec::new(), Vec::new(), 0);
        for chunk in &chunks {
            let mut records = ChunkReader::new(chunk).unwrap();
            while let Some((record, _)) = records.next_record().unwrap() {
                let Record::ValueStart(start) = record else {
                    continue;
                };
                let entry = LargeEntry {
                    head: start.head,
                    read_parts: &|| -> Parts<'_> { Box::new(reader.read_value(start)) },
                    flush: &mut |writer| {
                        assert!(writer.len() < CHECKPOINT_READ_BYTES);
                        file.extend(writer.take());
                        Ok(())
                    },
                };
                let written = entry.write(&mut in_parts, target, &mut |loss| losses.push(loss));
                written.unwrap();
                let value = keyspace.db(2).peek(start.head.key, 0).unwrap().value();
                target.report_losses(value, &mut |loss| expected_losses.push(loss));
                whole.write_entry(2, start.head.key, 1 << 42, value);
                count += 1;
            }
        }
        file.extend(in_parts.finish());
        assert_eq!((count, losses), (7, expected_losses), "{name}");
        assert!(read_rdb(&file) == read_rdb(&whole.finish()), "{name}");
    }
}

#[test]
fn deleted_values_delay_writes_only_once_new_data_takes_their_place() {
    let large = vec![0; SNAPSHOT_RETAINED_SHARE.bytes_max / 2 + 1];
    let mut keyspace = Keyspace::new(1);
    for key in [b"a", b"b"] {
        keyspace.db_mut(1).set_string(key, &large, 1);
    }
    keyspace.db_mut(0).set_string(b"ahead", &large, 1);
    keyspace.start_snapshot(None, 1);
    for key in [b"a", b"b"] {
        keyspace.db_mut(1).remove(key, 0, 2);
    }
    for key in [b"a", b"b"] {
        assert!(!keyspace.is_snapshot_lagging(SnapshotLimits::new(0, 1)));
        keyspace.db_mut(1).set_string(key, &large, 3);
    }
    assert!(keyspace.is_snapshot_lagging(SnapshotLimits::new(0, 1)));
    // Writes resume after one of the deleted values, and wait for no other.
    keyspace.next_snapshot_chunk(large.len() + (1 << 20), &mut Vec::new());
    assert!(!keyspace.is_snapshot_lagging(SnapshotLimits::new(0, 1)));
}
