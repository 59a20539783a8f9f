//! Tests of the checkpoint store against an in-memory model of the data.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::SystemTime;

use fjall::{Database, KeyspaceCreateOptions, PersistMode};
use futures::{FutureExt, StreamExt};

use crate::base::error::Fatal;
use crate::base::slot::{shard_of, slot_of, slots_of};
use crate::base::sync::block_on;
use crate::data::value::chunk::{
    ChunkReader, InheritedRange, Record, put_database, put_entry, put_inherited_range,
    put_removed_key, put_tombstones, start_chunk,
};
use crate::data::value::{Text, Value};

use super::*;

/// Maps a database and key to the serialized value, the expiry time and the key version.
pub(super) type Model = BTreeMap<(u8, Vec<u8>), (Vec<u8>, u64, u64)>;

pub(super) fn position_at(index: u64) -> CheckpointPosition {
    CheckpointPosition {
        term: 2,
        leader: 1,
        index,
        membership: b"one voter".to_vec(),
        seed: 11,
    }
}

fn encode_value(value: &[u8]) -> Vec<u8> {
    let mut encoded = Vec::new();
    Value::String(Text::from_bytes_detect_int(value)).serialize(&mut encoded);
    encoded
}

/// Builds keys and values of all sizes, including values that span several storage rows, keys too long for a row key,
/// and an empty key with an empty value.
pub(super) fn generate_model(seed: u64, entries: u64) -> Model {
    let mut model = Model::new();
    for n in 0..entries {
        let value = format!("value {n} of {seed}").repeat((n % 7) as usize);
        let content = (encode_value(value.as_bytes()), n % 3 * 1000, n << 24);
        model.insert(((n % 2) as u8, format!("key:{n}").into_bytes()), content);
    }
    let mut add = |key: Vec<u8>, length: usize| {
        let value: Vec<u8> = (0..length).map(|n| (n as u64 * seed / 7) as u8).collect();
        model.insert((9, key), (encode_value(&value), 0, 1));
    };
    add(b"".to_vec(), 0);
    add(b"large".to_vec(), 3_500_000);
    add(b"at the edge".to_vec(), 1024 * 1024);
    for n in 0..3 {
        add([&vec![b'k'; 70_000][..], &[n]].concat(), 10);
    }
    add(vec![0xff; 2_000_000], 2_000_000);
    model
}

/// The base of an incremental checkpoint: the previous checkpoint's data, and a bitmask of the databases that are
/// written as a delta against it.
#[derive(Clone, Copy)]
pub(super) struct PreviousCheckpoint<'m> {
    pub model: &'m Model,
    pub databases: u16,
}

impl PreviousCheckpoint<'_> {
    fn is_inherited(&self, db: u8) -> bool {
        self.databases >> db & 1 == 1
    }
}

/// Writes `model` from one thread per shard: all of it, or only its differences from `previous`.
pub(super) fn write_model(
    writer: &Writer,
    model: &Model,
    previous: Option<PreviousCheckpoint<'_>>,
    shards: usize,
) {
    std::thread::scope(|scope| {
        for shard in 0..shards {
            let sink = writer.sink();
            scope.spawn(move || {
                let mut chunk = Vec::new();
                start_chunk(&mut chunk);
                let owned = |key: &[u8]| shard_of(slot_of(key), shards) == shard;
                for db in 0..16 {
                    let of_db = model.keys().filter(|(at, key)| *at == db && owned(key));
                    put_database(&mut chunk, db, of_db.count() as u64, 7);
                }
                let tombstones: Vec<u64> = (0..256)
                    .map(|slot| (shard_of(slot, shards) == shard) as u64 * slot as u64)
                    .collect();
                put_tombstones(&mut chunk, 3, 0, &tombstones);
                if let Some(previous) = previous {
                    put_inherited_ranges_and_removals(&mut chunk, previous, model, (shard, shards));
                }
                let is_unchanged = |db: u8, key: &Vec<u8>, content: &(Vec<u8>, u64, u64)| {
                    let previous = previous.filter(|previous| previous.is_inherited(db));
                    let before =
                        previous.and_then(|previous| previous.model.get(&(db, key.clone())));
                    before == Some(content)
                };
                for ((db, key), content) in model {
                    if !owned(key) || is_unchanged(*db, key, content) {
                        continue;
                    }
                    let (serialized, expires_at_ms, version) = content;
                    start_chunk(&mut chunk);
                    let value =
                        Value::deserialize(&mut crate::data::value::ByteReader::new(serialized))
                            .unwrap();
                    put_entry(&mut chunk, *db, key, *expires_at_ms, *version, value.view());
                    if chunk.len() > 3000 {
                        block_on(sink.put(std::mem::take(&mut chunk))).unwrap();
                    }
                }
                if !chunk.is_empty() {
                    block_on(sink.put(chunk)).unwrap();
                }
            });
        }
    });
}

/// Writes the records that only an incremental checkpoint has: the slots and databases that it inherits, and the
/// removed keys. Some of the removed keys are written again later in the same checkpoint.
fn put_inherited_ranges_and_removals(
    chunk: &mut Vec<u8>,
    previous: PreviousCheckpoint<'_>,
    model: &Model,
    sharding: (usize, usize),
) {
    for slots in slots_of(sharding.0, sharding.1) {
        let range = InheritedRange {
            database_mask: previous.databases,
            slot_first: slots.start,
            slot_end: slots.end,
        };
        put_inherited_range(chunk, range);
    }
    for (number, ((db, key), before)) in previous.model.iter().enumerate() {
        let now = model.get(&(*db, key.clone()));
        let recreated = now.is_some_and(|now| now != before) && number % 2 == 0;
        if shard_of(slot_of(key), sharding.1) == sharding.0
            && previous.is_inherited(*db)
            && (now.is_none() || recreated)
        {
            put_removed_key(chunk, *db, key);
        }
    }
}

/// Starts a checkpoint once the previous one is cleaned up.
pub(super) fn start_checkpoint(store: &Store, index: u64) -> Writer {
    loop {
        match store.start(position_at(index)) {
            Ok(writer) => return writer,
            Err(error) => assert_eq!(error.kind(), std::io::ErrorKind::WouldBlock),
        }
        std::thread::yield_now();
    }
}

pub(super) fn write_checkpoint(
    store: &Store,
    index: u64,
    model: &Model,
    shards: usize,
) -> CheckpointMeta {
    let writer = start_checkpoint(store, index);
    write_model(&writer, model, None, shards);
    block_on(writer.finish()).unwrap()
}

/// Loads the checkpoint for `shards` shards, and checks that each key is delivered exactly once, to the shard that owns
/// it.
pub(super) fn load(store: &Store, shards: usize) -> Result<Option<(CheckpointMeta, Model)>, Fatal> {
    let all = Mutex::new(Model::new());
    let tombstones = Mutex::new(BTreeMap::new());
    let last = Mutex::new((0, 0));
    let loaded = store.load(
        shards,
        |shard| {
            let (all, tombstones) = (&all, &tombstones);
            let mut joiner = crate::data::value::PartJoiner::default();
            move |chunk: Vec<u8>| {
                let chunk = joiner.join(&chunk);
                let mut reader = ChunkReader::new(&chunk).unwrap();
                while let Some((record, _)) = reader.next_record().unwrap() {
                    match record {
                        Record::Entry(entry) => {
                            assert_eq!(shard_of(slot_of(entry.key), shards), shard);
                            let content =
                                (entry.value.to_vec(), entry.expires_at_ms, entry.version);
                            let key = (entry.db, entry.key.to_vec());
                            let before = all.lock().unwrap().insert(key, content);
                            assert!(before.is_none());
                        }
                        Record::Tombstones(tombs) => {
                            assert_eq!(tombs.db, 3);
                            let owned = tombs
                                .iter()
                                .filter(|(slot, _)| shard_of(*slot, shards) == shard);
                            tombstones.lock().unwrap().extend(owned);
                        }
                        Record::Database {
                            last_flush_version, ..
                        } => assert_eq!(last_flush_version, 7),
                        _ => panic!("unexpected record type"),
                    }
                }
                Ok(())
            }
        },
        |entries, of| *last.lock().unwrap() = (entries, of),
    )?;
    let Some(loaded) = loaded else {
        return Ok(None);
    };
    let all = all.into_inner().unwrap();
    let expected: BTreeMap<u16, u64> = (1..256).map(|slot| (slot, slot as u64)).collect();
    assert_eq!(tombstones.into_inner().unwrap(), expected);
    assert_eq!(loaded.entry_count, all.len() as u64);
    let (entries, of) = *last.lock().unwrap();
    assert_eq!((entries, of), (all.len() as u64, all.len() as u64));
    Ok(Some((loaded, all)))
}

/// Lists `dir`. Empty if the store has just removed it, as happens to the files of a superseded checkpoint.
fn list_dir(dir: &Path) -> Vec<std::fs::DirEntry> {
    match std::fs::read_dir(dir) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
        entries => entries.unwrap().flatten().collect(),
    }
}

pub(super) fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in list_dir(from) {
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_dir(&entry.path(), &target);
        } else {
            // A file deleted meanwhile stays missing, as it would after a crash.
            let _ = std::fs::copy(entry.path(), target);
        }
    }
}

/// Every file below `dir`, with its length and modification time.
pub(super) fn file_stats(dir: &Path) -> Vec<(PathBuf, u64, SystemTime)> {
    let mut found = Vec::new();
    for entry in list_dir(dir) {
        match entry.metadata() {
            Ok(meta) if meta.is_dir() => found.extend(file_stats(&entry.path())),
            Ok(meta) => found.push((entry.path(), meta.len(), meta.modified().unwrap())),
            // Deleted since it was listed, so the next listing will differ.
            Err(_) => {}
        }
    }
    found.sort();
    found
}

/// Makes a crash-consistent copy of `from`. Returns `None` if it changed during the copy.
pub(crate) fn crash_copy(from: &Path, to: &Path) -> Option<PathBuf> {
    // Remove the leftovers of an earlier attempt.
    let _ = std::fs::remove_dir_all(to);
    let before = file_stats(from);
    copy_dir(from, to);
    (file_stats(from) == before).then(|| to.to_path_buf())
}

/// The names of the layer keyspaces that have rows.
pub(super) fn layer_keyspace_names(dir: &Path) -> Vec<String> {
    let database = Database::builder(dir).open().unwrap();
    let names = database.list_keyspace_names();
    let mut names: Vec<String> = names
        .iter()
        .map(|name| name.to_string())
        .filter(|name| name.starts_with("image"))
        .filter(|name| {
            let rows = database.keyspace(name, KeyspaceCreateOptions::default);
            !rows.unwrap().is_empty().unwrap()
        })
        .collect();
    names.sort();
    names
}

#[test]
fn a_checkpoint_loads_with_any_number_of_shards() {
    let dir = tempfile::tempdir().unwrap();
    let (first, second) = (generate_model(1, 2000), generate_model(2, 3000));
    {
        let store = Store::open(dir.path()).unwrap();
        assert!(store.newest().is_none());
        assert!(load(&store, 2).unwrap().is_none());
        write_checkpoint(&store, 5, &first, 1);
        let meta = write_checkpoint(&store, 77, &second, 3);
        assert_eq!(meta.origin, position_at(77));
        assert_eq!(store.newest(), Some(meta));
    }
    assert_eq!(layer_keyspace_names(dir.path()), ["image-2"]);
    let store = Store::open(dir.path()).unwrap();
    assert_eq!(store.newest().unwrap().origin, position_at(77));
    for shards in [1, 2, 3, 5, 128] {
        let (loaded, all) = load(&store, shards).unwrap().unwrap();
        assert!(all == second, "{shards} shards");
        assert_eq!(Some(loaded), store.newest());
    }
}

#[test]
fn an_unfinished_checkpoint_keeps_the_previous_one() {
    let dir = tempfile::tempdir().unwrap();
    let (first, second) = (generate_model(1, 500), generate_model(2, 2000));
    let store = Store::open(dir.path()).unwrap();
    write_checkpoint(&store, 5, &first, 2);
    let writer = start_checkpoint(&store, 6);
    assert!(
        store.start(position_at(7)).is_err(),
        "only one checkpoint at a time"
    );
    write_model(&writer, &second, None, 2);
    let sink = writer.sink();
    drop(writer);
    assert!(block_on(sink.put(vec![1])).is_err());
    assert_eq!(store.newest().unwrap().origin.index, 5);
    assert!(load(&store, 2).unwrap().unwrap().1 == first);

    // The same holds if the store is dropped during the write.
    let writer = start_checkpoint(&store, 8);
    write_model(&writer, &second, None, 2);
    drop(store);
    assert!(block_on(writer.finish()).is_err());
    let store = Store::open(dir.path()).unwrap();
    assert!(load(&store, 3).unwrap().unwrap().1 == first);
    drop(store);
    assert_eq!(layer_keyspace_names(dir.path()), ["image-1"]);
}

/// The checkpoint thread is still creating the fjall keyspace when the store is dropped, so every chunk is still
/// queued.
#[test]
fn dropping_the_store_during_finish_never_leaves_a_truncated_checkpoint() {
    let dir = tempfile::tempdir().unwrap();
    let small = |seed| -> Model { generate_model(seed, 50).into_iter().take(50).collect() };
    let (first, second) = (small(1), small(2));
    for round in 0..20 {
        let store = Store::open(dir.path()).unwrap();
        write_checkpoint(&store, 2 * round + 1, &first, 1);
        let writer = start_checkpoint(&store, 2 * round + 2);
        write_model(&writer, &second, None, 1);
        let mut finishing = Box::pin(writer.finish());
        let early = (&mut finishing).now_or_never();
        drop(store);
        let expected = match early.unwrap_or_else(|| block_on(finishing)) {
            Ok(_) => &second,
            Err(_) => &first,
        };
        let store = Store::open(dir.path()).unwrap();
        assert!(load(&store, 1).unwrap().unwrap().1 == *expected);
    }
}

/// Copies the directory repeatedly while a checkpoint finishes. Each copy must load as the previous checkpoint or, from
/// some point on, as the new one.
pub(super) fn check_crash_points(
    (dir, store): (&Path, &Store),
    writer: Writer,
    (first, second): (&Model, &Model),
) {
    let copies = tempfile::tempdir().unwrap();
    let before = store.newest().unwrap().origin.index;
    let mut crashes = Vec::new();
    let finishing = std::thread::spawn(move || block_on(writer.finish()).unwrap());
    for number in 0.. {
        let done = finishing.is_finished();
        crashes.extend(crash_copy(dir, &copies.path().join(number.to_string())));
        if done && !crashes.is_empty() {
            break;
        }
    }
    let last_index = finishing.join().unwrap().origin.index;
    // Cleanup continues after `finish` returns. A copy from any point during it is valid.
    let last = copies.path().join("finished");
    while crash_copy(dir, &last).is_none() {}
    crashes.push(last);
    let mut newest = before;
    for crash in &crashes {
        let store = Store::open(crash).unwrap();
        let (loaded, all) = load(&store, 2).unwrap().unwrap();
        let index = loaded.origin.index;
        assert!(index >= newest, "the index never decreases");
        newest = index;
        let expected = if index == before { first } else { second };
        assert!(all == *expected);
    }
    assert_eq!(newest, last_index);
}

#[test]
fn a_crash_during_a_write_leaves_one_intact_checkpoint() {
    let dir = tempfile::tempdir().unwrap();
    let (first, second) = (generate_model(1, 300), generate_model(2, 3000));
    let store = Store::open(dir.path()).unwrap();
    write_checkpoint(&store, 5, &first, 2);
    let writer = start_checkpoint(&store, 6);
    write_model(&writer, &second, None, 2);
    check_crash_points((dir.path(), &store), writer, (&first, &second));
}

/// Modifies the stored rows of a checkpoint directly in the fjall keyspace `keyspace_name`.
pub(super) fn tamper_with_rows(
    dir: &Path,
    keyspace_name: &str,
    change: impl FnOnce(&fjall::Keyspace),
) {
    let database = Database::builder(dir).open().unwrap();
    let rows = database
        .keyspace(keyspace_name, KeyspaceCreateOptions::default)
        .unwrap();
    change(&rows);
    database.persist(PersistMode::SyncAll).unwrap();
}

pub(super) fn find_row(rows: &fjall::Keyspace, key: &[u8]) -> (Vec<u8>, Vec<u8>) {
    rows.iter()
        .map(|row| row.into_inner().unwrap())
        .find(|(row, _)| row.ends_with(key))
        .map(|(row, value)| (row.to_vec(), value.to_vec()))
        .unwrap()
}

pub(super) fn expect_corruption_error(dir: &Path) -> String {
    let store = Store::open(dir).unwrap();
    match load(&store, 2) {
        Err(Fatal::Corrupt { what }) => what,
        other => panic!(
            "the corrupt checkpoint was not rejected: {:?}",
            other.map(|loaded| loaded.map(|it| it.0))
        ),
    }
}

#[test]
fn a_corrupt_row_fails_the_load_with_an_error_that_identifies_it() {
    let original = tempfile::tempdir().unwrap();
    write_checkpoint(
        &Store::open(original.path()).unwrap(),
        5,
        &generate_model(1, 300),
        2,
    );
    type Corruption = fn(&fjall::Keyspace);
    let changes: [(&str, Corruption); 6] = [
        ("key:123\": checksum mismatch", |rows| {
            let (row, mut value) = find_row(rows, b"key:123");
            let last = value.len() - 1;
            value[last] ^= 1;
            rows.insert(row, value).unwrap();
        }),
        ("key:124\": checksum mismatch", |rows| {
            let (row, _) = find_row(rows, b"key:124");
            let (_, value) = find_row(rows, b"key:125");
            rows.insert(row, value).unwrap();
        }),
        ("key:126\": too short", |rows| {
            let (row, _) = find_row(rows, b"key:126");
            rows.insert(row, b"").unwrap();
        }),
        ("rows with checksum", |rows| {
            let (row, _) = find_row(rows, b"key:127");
            rows.remove(row).unwrap();
        }),
        ("preceding part is missing", |rows| {
            let (row, _) = find_row(rows, &2u32.to_be_bytes());
            rows.remove(row).unwrap();
        }),
        ("preceding parts are missing", |rows| {
            let (row, _) = find_row(rows, &3u32.to_be_bytes());
            rows.remove(row).unwrap();
        }),
    ];
    for (expected, change) in changes {
        let dir = tempfile::tempdir().unwrap();
        copy_dir(original.path(), dir.path());
        tamper_with_rows(dir.path(), "image-1", change);
        let what = expect_corruption_error(dir.path());
        assert!(
            what.contains(expected) && what.contains("image-1"),
            "{what}"
        );
    }
}

#[test]
fn a_bit_flip_on_disk_never_loads_as_wrong_data() {
    let original = tempfile::tempdir().unwrap();
    let content = generate_model(1, 300);
    write_checkpoint(&Store::open(original.path()).unwrap(), 5, &content, 2);
    let mut tables = Vec::new();
    let mut folders = vec![original.path().to_path_buf()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).unwrap().flatten() {
            if entry.path().is_dir() {
                folders.push(entry.path());
            } else if entry.path().parent().unwrap().ends_with("tables") {
                tables.push(entry.path());
            }
        }
    }
    tables.sort_by_key(|path| std::fs::metadata(path).unwrap().len());
    let table = tables.pop().unwrap();
    let length = std::fs::metadata(&table).unwrap().len() as usize;
    assert!(length > 1_000_000, "the checkpoint is stored in SSTables");
    let mut rejected = 0;
    for step in 0..12 {
        let dir = tempfile::tempdir().unwrap();
        copy_dir(original.path(), dir.path());
        let path = dir
            .path()
            .join(table.strip_prefix(original.path()).unwrap());
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[length * step / 12 + 1000] ^= 4;
        std::fs::write(&path, bytes).unwrap();
        let loaded = Store::open(dir.path()).and_then(|store| load(&store, 2));
        match loaded {
            Err(_) => rejected += 1,
            // The flip may hit a byte that the load does not use.
            Ok(loaded) => assert!(loaded.unwrap().1 == content),
        }
    }
    assert!(
        rejected > 8,
        "only {rejected} of 12 corrupt copies were rejected"
    );
}

#[test]
fn a_disk_error_fails_only_the_current_checkpoint() {
    let dir = tempfile::tempdir().unwrap();
    let (first, second) = (generate_model(1, 300), generate_model(2, 300));
    let store = Store::open(dir.path()).unwrap();
    write_checkpoint(&store, 5, &first, 2);
    // Replace the keyspaces folder with a file, so that creating a keyspace fails.
    let (folder, aside) = (dir.path().join("keyspaces"), dir.path().join("aside"));
    std::fs::rename(&folder, &aside).unwrap();
    std::fs::write(&folder, b"in the way").unwrap();
    let writer = start_checkpoint(&store, 6);
    assert!(block_on(writer.finish()).is_err());
    assert_eq!(store.newest().unwrap().origin.index, 5);
    std::fs::remove_file(&folder).unwrap();
    std::fs::rename(&aside, &folder).unwrap();
    write_checkpoint(&store, 7, &second, 2);
    assert!(load(&store, 1).unwrap().unwrap().1 == second);
}

#[test]
fn a_malformed_or_missing_chunk_fails_the_checkpoint() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    write_checkpoint(&store, 5, &generate_model(1, 10), 1);
    let writer = start_checkpoint(&store, 6);
    writer
        .sink()
        .try_put(vec![crate::data::value::chunk::CHUNK_VERSION, 99])
        .unwrap();
    let error = block_on(writer.finish()).unwrap_err();
    assert!(error.to_string().contains("unknown record type"), "{error}");
    let writer = start_checkpoint(&store, 7);
    let mut chunk = Vec::new();
    start_chunk(&mut chunk);
    put_database(&mut chunk, 0, 3, 0);
    writer.sink().try_put(chunk).unwrap();
    let error = block_on(writer.finish()).unwrap_err();
    assert!(
        error.to_string().contains("captured 0 entries, expected 3"),
        "{error}"
    );
    assert_eq!(store.newest().unwrap().origin.index, 5);
    write_checkpoint(&store, 8, &generate_model(1, 10), 1);
}

#[test]
fn superseded_checkpoints_free_their_disk_space_also_after_a_late_export() {
    let (dir, model) = (tempfile::tempdir().unwrap(), generate_model(1, 2000));
    let store = Store::open(dir.path()).unwrap();
    let deleted_but_open = || {
        let descriptors = list_dir(Path::new("/proc/self/fd")).into_iter();
        let files = descriptors.filter_map(|fd| std::fs::read_link(fd.path()).ok());
        let is_deleted = |file: &PathBuf| file.to_string_lossy().ends_with(" (deleted)");
        files
            .filter(|file| file.starts_with(dir.path()) && is_deleted(file))
            .count()
    };
    write_checkpoint(&store, 1, &model, 2);
    let (_, mut export) = store.export().unwrap();
    (2..4).for_each(|index| drop(write_checkpoint(&store, index, &model, 2)));
    while let Some(frame) = block_on(export.next()) {
        frame.unwrap();
    }
    drop(export);
    // The export's thread may release its layer a moment later.
    let is_freed = (4..50).any(|index| {
        write_checkpoint(&store, index, &model, 2);
        // The next job starts only once the superseded layers are removed.
        let _next = start_checkpoint(&store, index + 1);
        index > 4 && deleted_but_open() == 0
    });
    assert!(is_freed, "{} deleted files are open", deleted_but_open());
}

#[test]
fn an_export_stays_importable_after_it_is_superseded() {
    let (dir, follower_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (first, second) = (generate_model(1, 2000), generate_model(2, 2000));
    let store = Store::open(dir.path()).unwrap();
    assert!(store.export().is_none());
    write_checkpoint(&store, 5, &first, 2);
    let (meta, mut export) = store.export().unwrap();
    let (_, mut late) = store.export().unwrap();
    let (_, unread) = store.export().unwrap();
    let (_, mut partly_read) = store.export().unwrap();
    assert!(block_on(partly_read.next()).unwrap().is_ok());
    drop((unread, partly_read));
    let follower = Store::open(follower_dir.path()).unwrap();
    let mut import = follower.import(meta.origin.clone()).unwrap();
    block_on(import.receive_frame(&block_on(export.next()).unwrap().unwrap())).unwrap();
    // The export continues while newer checkpoints replace the checkpoint that it reads.
    for index in 6..9 {
        write_checkpoint(&store, index, &second, 2);
    }
    block_on(import.receive_all(export)).unwrap();
    let copied = block_on(import.finish()).unwrap();
    assert_eq!(
        (copied.entry_count, &copied.origin),
        (meta.entry_count, &meta.origin)
    );
    assert!(copied.is_ahead_of_log && !meta.is_ahead_of_log);
    assert!(load(&follower, 2).unwrap().unwrap().1 == first);
    let mut bytes = 0;
    while let Some(frame) = block_on(late.next()) {
        bytes += frame.unwrap().len() as u64;
    }
    assert!(bytes > meta.total_bytes() / 2);
}

#[test]
fn a_second_open_of_a_directory_fails() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    let Err(Fatal::Setup(what)) = Store::open(dir.path()) else {
        panic!("opened twice");
    };
    assert!(what.contains("in use"));
    drop(store);
    Store::open(dir.path()).unwrap();
}
