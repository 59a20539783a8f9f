//! Tests of keyspace snapshots, which are serialized chunk by chunk while writes continue.

use std::collections::{BTreeMap, BTreeSet};

use crate::data::value::chunk::{ChunkReader, Record};
use crate::data::value::{Digest, Text, Value};
use crate::rt::test_rng::{TestRng, scaled_rounds};

use super::*;

/// Maps a database number and key to the serialized value, expiry time and version.
type EntriesByKey = BTreeMap<(u8, Vec<u8>), (Vec<u8>, u64, u64)>;

/// The records of a snapshot, in a form that can be compared.
#[derive(Default, Debug, PartialEq)]
struct DecodedSnapshot {
    entries: EntriesByKey,
    /// The version of the last key deletion, by database and hash slot.
    tombstones: BTreeMap<(u8, u16), u64>,
    /// Each database's key count and the version of its last flush.
    database_headers: BTreeMap<u8, (u64, u64)>,
    digest: Digest,
    /// The removed keys. Only an incremental snapshot has any.
    removed_keys: BTreeSet<(u8, Vec<u8>)>,
}

impl DecodedSnapshot {
    /// The current state, read directly from the tables.
    fn from_keyspace(keyspace: &Keyspace) -> DecodedSnapshot {
        let mut snapshot = DecodedSnapshot::default();
        for (db, database) in keyspace.databases.iter().enumerate() {
            let db = db as u8;
            for entry in database.table().iter() {
                let mut value = Vec::new();
                entry.value().serialize(&mut value);
                let key = (db, entry.key().to_vec());
                let content = (value, entry.expires_at_ms(), entry.version());
                assert!(snapshot.entries.insert(key, content).is_none());
            }
            for (slot, block) in database.tombstones().blocks() {
                for (slot, &version) in (slot..).zip(block.iter()) {
                    if version != 0 {
                        snapshot.tombstones.insert((db, slot), version);
                    }
                }
            }
            let header = (
                database.len() as u64,
                database.tombstones().last_flush_version(),
            );
            snapshot.database_headers.insert(db, header);
        }
        snapshot.digest = keyspace.digest();
        snapshot
    }

    /// Adds a chunk's records. Panics on a duplicate record.
    fn add_chunk(&mut self, chunk: &[u8]) {
        let mut reader = ChunkReader::new(chunk).unwrap();
        while let Some((record, _)) = reader.next_record().unwrap() {
            match record {
                Record::Entry(entry) => {
                    let content = (entry.value.to_vec(), entry.expires_at_ms, entry.version);
                    let before = self.entries.insert((entry.db, entry.key.to_vec()), content);
                    assert!(before.is_none(), "{} twice", entry.key.escape_ascii());
                    self.digest += entry.digest();
                }
                Record::Tombstones(tombs) => {
                    for (slot, version) in tombs.iter() {
                        let before = self.tombstones.insert((tombs.db, slot), version);
                        assert!(before.is_none());
                    }
                }
                Record::Database {
                    db,
                    entries,
                    last_flush_version,
                } => {
                    let before = self
                        .database_headers
                        .insert(db, (entries, last_flush_version));
                    assert!(before.is_none());
                }
                Record::RemovedKey { db, key } => {
                    self.removed_keys.insert((db, key.to_vec()));
                }
                Record::Catalog(_)
                | Record::InheritedRange(_)
                | Record::Patch(..)
                | Record::UnconfirmedPop(_)
                | Record::CancelledPop(_)
                | Record::DeletedKeys(_)
                | Record::ValueStart(_)
                | Record::ValuePart(_)
                | Record::ValueEnd { .. } => {
                    panic!("unexpected record {record:?}")
                }
            }
        }
    }

    /// Merges this incremental snapshot with the previous snapshot, for the databases in the bit mask `databases`.
    fn merge_with_previous(&mut self, previous: &EntriesByKey, databases: u16) {
        for (key, content) in previous {
            let is_inherited = databases >> key.0 & 1 == 1 && !self.removed_keys.contains(key);
            if is_inherited && !self.entries.contains_key(key) {
                self.entries.insert(key.clone(), content.clone());
            }
        }
        self.removed_keys.clear();
    }
}

/// Random mutations of a keyspace, interleaved with keys moving to and from other shards as in multi-shard commands.
struct Workload {
    keyspace: Keyspace,
    rng: TestRng,
    version: u64,
    now_ms: u64,
    distinct_key_count: u64,
    /// Local entries that have temporarily moved to another shard.
    lent_entries: Vec<(usize, Entry)>,
    /// Keys that have temporarily moved here from other shards.
    borrowed_keys: Vec<(usize, Vec<u8>)>,
    borrow_count: u64,
    /// The version and content of the last completed snapshot.
    previous_snapshot: Option<(u64, EntriesByKey)>,
    incremental_snapshot_count: usize,
}

impl Workload {
    fn new(seed: u64, distinct_key_count: u64) -> Workload {
        Workload {
            keyspace: Keyspace::new(seed),
            rng: TestRng(seed),
            version: 1 << 24,
            now_ms: 1000,
            distinct_key_count,
            lent_entries: Vec::new(),
            borrowed_keys: Vec::new(),
            borrow_count: 0,
            previous_snapshot: None,
            incremental_snapshot_count: 0,
        }
    }

    fn random_key(&mut self) -> (usize, Vec<u8>) {
        let db = [0, 0, 0, 1, 5][self.rng.below(5) as usize];
        let key = format!("key:{}", self.rng.below(self.distinct_key_count));
        (db, key.into_bytes())
    }

    /// Applies one random write, which is a removal with probability `removals_in_ten` / 10.
    fn mutate(&mut self, removals_in_ten: u64) {
        self.version += 1 + self.rng.below(3) * (1 << 24);
        self.now_ms += self.rng.below(3);
        let (db, key) = self.random_key();
        // A real shard runs no command on a key while another shard has it.
        if self
            .lent_entries
            .iter()
            .any(|(lent_db, entry)| *lent_db == db && entry.view().key() == key)
        {
            return;
        }
        let (version, now_ms) = (self.version, self.now_ms);
        let database = self.keyspace.db_mut(db);
        if self.rng.below(10) < removals_in_ten {
            database.remove(&key, 0, version);
            return;
        }
        match self.rng.below(8) {
            0..=2 => database.set_string(&key, format!("v{version}").as_bytes(), version),
            3 => {
                let value =
                    Value::String(Text::from_bytes(&vec![b'x'; self.rng.below(300) as usize]));
                database.set(&key, value, now_ms + self.rng.below(3000), version);
            }
            4 => {
                let expires_at_ms = now_ms + self.rng.below(2000);
                database.set_expiry(&key, expires_at_ms, version);
            }
            5 => {
                database.with_write_handle(now_ms, version, |handle| {
                    let entry = handle.entry(&key);
                    if let Some(mut text) = entry.and_then(EntryMut::change_string) {
                        text.make_mut().push(b'+');
                    }
                });
            }
            // A lookup that changes nothing unless the key has expired.
            6 => database.lookup_for_write(&key, now_ms, version),
            _ => {
                for key in database.take_expired_keys(now_ms, &mut 3) {
                    database.remove(key.bytes().unwrap(), 0, version);
                }
            }
        }
    }

    fn lend_or_take_back_key(&mut self) {
        if self.lent_entries.len() < 3 {
            let (db, key) = self.random_key();
            if let Some(entry) = self.keyspace.db_mut(db).unlink(&key) {
                self.lent_entries.push((db, entry));
            }
            return;
        }
        let (db, mut entry) = self.lent_entries.remove(0);
        self.version += 1;
        match self.rng.below(3) {
            0 => self.keyspace.db_mut(db).put_entry(entry),
            1 => {
                entry.set(
                    Value::String(Text::from_bytes_detect_int(b"changed abroad")),
                    0,
                );
                entry.set_version(self.version);
                self.keyspace.db_mut(db).put_entry(entry);
            }
            _ => {
                let key = entry.view().key().to_vec();
                let database = self.keyspace.db_mut(db);
                database
                    .tombstones
                    .merge(crate::base::slot::slot_of(&key), self.version);
                database.dirty_keys.record_removal(&key);
            }
        }
    }

    fn borrow_or_return_key(&mut self) {
        if self.borrowed_keys.len() < 3 {
            self.borrow_count += 1;
            let key = format!("abroad:{}", self.borrow_count).into_bytes();
            let entry = Entry::from_string(&key, b"not ours", EntryMeta::with_version(5));
            self.keyspace.db_mut(0).put_entry(entry);
            self.borrowed_keys.push((0, key));
            return;
        }
        let (db, key) = self.borrowed_keys.remove(0);
        self.version += 1;
        let (version, now_ms) = (self.version, self.now_ms);
        let database = self.keyspace.db_mut(db);
        match self.rng.below(3) {
            0 => {}
            1 => database.set_string(&key, b"changed here", version),
            _ => database.lookup_for_write(&key, now_ms, version),
        }
        assert!(database.unlink(&key).is_some());
    }

    fn return_all_keys(&mut self) {
        while let Some((db, entry)) = self.lent_entries.pop() {
            self.keyspace.db_mut(db).put_entry(entry);
        }
        while let Some((db, key)) = self.borrowed_keys.pop() {
            self.keyspace.db_mut(db).unlink(&key);
        }
    }
}

/// Takes a snapshot, calling `between_chunks` after each chunk but the last. Asserts that the snapshot equals the
/// keyspace as it was when the snapshot started.
fn assert_snapshot_equals_start_state(
    workload: &mut Workload,
    limit: usize,
    mut between_chunks: impl FnMut(&mut Workload, usize),
) {
    workload.return_all_keys();
    let expected = DecodedSnapshot::from_keyspace(&workload.keyspace);
    let (version, previous) = (workload.version, workload.previous_snapshot.take());
    let since_version = previous.as_ref().map(|previous| previous.0);
    let incremental = workload.keyspace.start_snapshot(since_version, version);
    let removed_slack = if incremental == 0 { 0 } else { 20_000 };
    let mut snapshot = DecodedSnapshot::default();
    let mut chunk_count = 0;
    loop {
        let mut chunk = Vec::new();
        let pre_image_bytes = workload.keyspace.pre_image_bytes();
        let done =
            workload.keyspace.next_snapshot_chunk(limit, &mut chunk) == SnapshotProgress::Done;
        assert!(
            chunk.len() <= limit + pre_image_bytes + 16 * 20 + 2048 + removed_slack,
            "chunk of {} bytes; limit {limit}, pre-images {pre_image_bytes}",
            chunk.len()
        );
        snapshot.add_chunk(&chunk);
        chunk_count += 1;
        if done {
            break;
        }
        between_chunks(workload, chunk_count);
    }
    workload.keyspace.end_snapshot();
    assert_eq!(
        workload
            .keyspace
            .next_snapshot_chunk(limit, &mut Vec::new()),
        SnapshotProgress::NotRunning
    );
    if let Some((_, previous)) = &previous {
        workload.incremental_snapshot_count += usize::from(incremental != 0);
        snapshot.merge_with_previous(previous, incremental);
        snapshot.digest = expected.digest;
    }
    assert_eq!(snapshot.database_headers, expected.database_headers);
    assert_eq!(snapshot.tombstones, expected.tombstones);
    assert!(snapshot.entries == expected.entries, "entries differ");
    assert_eq!(snapshot.digest, expected.digest);
    workload.previous_snapshot = match workload.rng.below(5) {
        // Simulate a checkpoint that failed to persist.
        0 => previous,
        _ => Some((version, snapshot.entries)),
    };
}

#[test]
fn a_snapshot_taken_during_writes_equals_the_state_at_its_start() {
    for seed in 0..scaled_rounds(6) {
        let mut workload = Workload::new(seed, 6000);
        (0..20_000).for_each(|_| workload.mutate(1));
        for round in 0..6 {
            let limit = [700, 4000, 60_000][(seed as usize + round) % 3];
            // The table grows, shrinks until segments merge, and grows again.
            let removals_in_ten = [1, 8, 1][round % 3];
            assert_snapshot_equals_start_state(&mut workload, limit, |workload, _| {
                for _ in 0..workload.rng.below(40 * limit as u64 / 700) {
                    match workload.rng.below(10) {
                        0 => workload.lend_or_take_back_key(),
                        1 => workload.borrow_or_return_key(),
                        _ => workload.mutate(removals_in_ten),
                    }
                }
            });
        }
        assert!(
            workload.incremental_snapshot_count > 1,
            "{} incremental snapshots",
            workload.incremental_snapshot_count
        );
    }
}

#[test]
fn flush_and_swap_do_not_affect_a_running_snapshot() {
    for seed in 10..18 {
        let mut workload = Workload::new(seed, 3000);
        (0..10_000).for_each(|_| workload.mutate(1));
        for _ in 0..3 {
            check_snapshot_during_flushes_and_swaps(&mut workload);
        }
    }
}

fn check_snapshot_during_flushes_and_swaps(workload: &mut Workload) {
    assert_snapshot_equals_start_state(workload, 2000, |workload, chunk_number| {
        (0..30).for_each(|_| workload.mutate(2));
        if chunk_number % 9 == 3 {
            workload.return_all_keys();
            workload.version += 1;
            let db = [0, 1, 5][workload.rng.below(3) as usize];
            workload.keyspace.db_mut(db).clear(workload.version);
        }
        if chunk_number % 7 == 2 {
            let a = workload.rng.below(6) as usize;
            let b = workload.rng.below(6) as usize;
            workload
                .keyspace
                .swap(a, b, workload.version, &mut ChangeSink::default());
        }
        if chunk_number % 5 == 0 {
            workload.lend_or_take_back_key();
            workload.return_all_keys();
        }
    });
}

#[test]
fn an_incremental_snapshot_writes_only_changed_keys() {
    let mut workload = Workload::new(3, 40_000);
    (0..100_000).for_each(|_| workload.mutate(0));
    let mut since_version = None;
    for changes_max in [usize::MAX, 400, 0] {
        workload
            .keyspace
            .start_snapshot(since_version, workload.version);
        since_version = Some(workload.version);
        let mut snapshot = DecodedSnapshot::default();
        loop {
            let mut chunk = Vec::new();
            let progress = workload.keyspace.next_snapshot_chunk(64 * 1024, &mut chunk);
            snapshot.add_chunk(&chunk);
            if progress == SnapshotProgress::Done {
                break;
            }
        }
        let changes = snapshot.entries.len() + snapshot.removed_keys.len();
        assert!(
            changes <= changes_max,
            "{changes} keys written, expected at most {changes_max}"
        );
        if changes_max > 400 {
            (0..400).for_each(|_| workload.mutate(3));
        }
    }
}

#[test]
fn entries_that_a_snapshot_skips_count_towards_the_chunk_size_limit() {
    let mut keyspace = Keyspace::new(1);
    for n in 0..50_000 {
        let key = format!("k{n}");
        keyspace.db_mut(0).set_string(key.as_bytes(), b"v", 7);
    }
    // Every entry is too new for this snapshot, so nothing is written. Only the cost of visiting the entries counts
    // towards the chunk size limit.
    keyspace.start_snapshot(None, 6);
    let mut chunk_count = 1;
    while keyspace.next_snapshot_chunk(64 * 1024, &mut Vec::new()) == SnapshotProgress::More {
        chunk_count += 1;
    }
    assert!((8..40).contains(&chunk_count), "{chunk_count} chunks");
}

#[test]
fn old_values_of_keys_removed_during_a_snapshot_go_into_the_next_chunk() {
    let mut keyspace = Keyspace::new(1);
    for n in 0..1000 {
        let key = format!("k{n}");
        keyspace.db_mut(0).set_string(key.as_bytes(), b"v", 1);
    }
    keyspace.start_snapshot(None, 1);
    assert_eq!(keyspace.pre_image_bytes(), 0);
    for n in 0..1000 {
        let key = format!("k{n}");
        keyspace.db_mut(0).remove(key.as_bytes(), 0, 2);
    }
    let pre_image_bytes = keyspace.pre_image_bytes();
    assert!(pre_image_bytes > 30_000);
    let mut chunk = Vec::new();
    assert_eq!(
        keyspace.next_snapshot_chunk(0, &mut chunk),
        SnapshotProgress::More
    );
    assert!(chunk.len() > pre_image_bytes);
    assert_eq!(keyspace.pre_image_bytes(), 0);
    let mut snapshot = DecodedSnapshot::default();
    snapshot.add_chunk(&chunk);
    assert_eq!(snapshot.entries.len(), 1000);
}

#[test]
fn a_snapshot_loads_into_a_keyspace_with_another_hash_seed() {
    let mut workload = Workload::new(4, 4000);
    (0..20_000).for_each(|_| workload.mutate(2));
    workload.version += 1;
    let version = workload.version;
    workload.keyspace.db_mut(5).clear(version);
    (0..500).for_each(|_| workload.mutate(2));
    workload.return_all_keys();
    let expected = DecodedSnapshot::from_keyspace(&workload.keyspace);
    workload.keyspace.start_snapshot(None, workload.version);
    let mut copy = Keyspace::new(99);
    loop {
        let mut chunk = Vec::new();
        let done =
            workload.keyspace.next_snapshot_chunk(5000, &mut chunk) == SnapshotProgress::Done;
        copy.install_chunk(&chunk).unwrap();
        // A truncated chunk is rejected or ends early, but never panics.
        let mut scratch = Keyspace::new(1);
        for cut in [1, 2, chunk.len() / 2, chunk.len() - 1] {
            let _ = scratch.install_chunk(&chunk[..cut.min(chunk.len())]);
            scratch = Keyspace::new(1);
        }
        if done {
            break;
        }
    }
    assert_eq!(DecodedSnapshot::from_keyspace(&copy), expected);
    assert_eq!(copy.digest(), workload.keyspace.digest());
    for db in 0..6 {
        for key in ["key:1", "key:77", "nobody"] {
            let (a, b) = (copy.db(db), workload.keyspace.db(db));
            let (key, now_ms) = (key.as_bytes(), workload.now_ms);
            assert_eq!(a.version_of(key, now_ms), b.version_of(key, now_ms));
            assert_eq!(a.volatile_keys(), b.volatile_keys());
        }
    }
}

#[test]
fn the_digest_covers_database_key_value_and_expiry() {
    let digest_of = |db: usize, key: &[u8], value: &[u8], expires_at_ms: u64, seed: u64| {
        let mut keyspace = Keyspace::new(seed);
        let value = Value::String(Text::from_bytes_detect_int(value));
        keyspace.db_mut(db).set(key, value, expires_at_ms, 1);
        keyspace.digest()
    };
    let base = digest_of(0, b"k", b"v", 0, 1);
    assert_eq!(base, digest_of(0, b"k", b"v", 0, 2));
    for other in [
        digest_of(1, b"k", b"v", 0, 1),
        digest_of(0, b"kv", b"", 0, 1),
        digest_of(0, b"k", b"w", 0, 1),
        digest_of(0, b"k", b"v", 5, 1),
    ] {
        assert_ne!(base, other);
    }
    let mut both = base;
    both += digest_of(3, b"k", b"v", 0, 1);
    let mut together = Keyspace::new(9);
    together.db_mut(0).set_string(b"k", b"v", 4);
    together.db_mut(3).set_string(b"k", b"v", 4);
    assert_eq!(together.digest(), both);
    assert_eq!(Digest::from_bytes(&both.to_bytes()), both);
    assert_eq!(Keyspace::new(1).digest().to_string(), "0".repeat(40));
    assert_eq!(both.to_string().len(), 40);
}

#[test]
fn a_key_that_a_checkpoint_has_twice_is_loaded_once_with_its_later_write() {
    use crate::data::value::chunk;

    for versions in [[3, 5], [5, 3]] {
        let mut bytes = Vec::new();
        chunk::start_chunk(&mut bytes);
        for version in versions {
            let value = Value::String(Text::from_bytes(version.to_string().as_bytes()));
            let expires_at_ms = if version == 3 { u64::MAX >> 20 } else { 0 };
            chunk::put_entry(&mut bytes, 0, b"key", expires_at_ms, version, value.view());
        }
        let mut keyspace = Keyspace::new(1);
        keyspace.install_chunk(&bytes).unwrap();
        keyspace.mark_loaded(5);
        let database = keyspace.db(0);
        assert_eq!((database.len(), database.volatile_keys()), (1, 0));
        let entry = database.peek(b"key", 0).unwrap();
        assert_eq!(*entry.string().unwrap().as_bytes(), *b"5");
        let incremental_databases = keyspace.start_snapshot(Some(5), 6);
        assert_eq!(incremental_databases, 0);
    }
}
