use std::collections::{BTreeMap, BTreeSet};

use crate::data::value::chunk::{ChunkReader, Record};
use crate::data::value::{Digest, Text, Value};
use crate::rt::test_rng::TestRng;

use super::*;

type Content = BTreeMap<(u8, Vec<u8>), (Vec<u8>, u64, u64)>;

/// A decoded image: entries, tombstones and database records.
#[derive(Default, Debug, PartialEq)]
struct Image {
    entries: Content,
    tombstones: BTreeMap<(u8, u16), u64>,
    heads: BTreeMap<u8, (u64, u64)>,
    digest: Digest,
    /// The removed keys, in an incremental layer only.
    removed: BTreeSet<(u8, Vec<u8>)>,
}

impl Image {
    /// The present state, read straight off the tables.
    fn of(keyspace: &Keyspace) -> Image {
        let mut image = Image::default();
        for (db, database) in keyspace.databases.iter().enumerate() {
            let db = db as u8;
            for entry in database.table().iter() {
                let mut value = Vec::new();
                entry.value().write_image(&mut value);
                let key = (db, entry.key().to_vec());
                let content = (value, entry.expires_at_ms(), entry.version());
                assert!(image.entries.insert(key, content).is_none());
            }
            for (slot, block) in database.tombstones().blocks() {
                for (slot, &version) in (slot..).zip(block.iter()) {
                    if version != 0 {
                        image.tombstones.insert((db, slot), version);
                    }
                }
            }
            let head = (
                database.len() as u64,
                database.tombstones().cleared_version(),
            );
            image.heads.insert(db, head);
        }
        image.digest = keyspace.digest();
        image
    }

    /// Reads a chunk; a record that comes twice is an error.
    fn read(&mut self, chunk: &[u8]) {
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
                    cleared_version,
                } => {
                    let before = self.heads.insert(db, (entries, cleared_version));
                    assert!(before.is_none());
                }
                Record::Removed { db, key } => {
                    self.removed.insert((db, key.to_vec()));
                }
                Record::Catalog(_) | Record::Inherited(_) => panic!("a keyspace has none"),
            }
        }
    }

    /// Merges this layer with the previous image, in the masked `databases`.
    fn merge_onto(&mut self, previous: &Content, databases: u16) {
        for (key, content) in previous {
            let is_inherited = databases >> key.0 & 1 == 1 && !self.removed.contains(key);
            if is_inherited && !self.entries.contains_key(key) {
                self.entries.insert(key.clone(), content.clone());
            }
        }
        self.removed.clear();
    }
}

/// Random mutations of a keyspace, with loans that span other mutations.
struct Workload {
    keyspace: Keyspace,
    dice: TestRng,
    version: u64,
    now_ms: u64,
    keys: u64,
    /// Local entries that are lent out.
    lent: Vec<(usize, Entry)>,
    /// Keys borrowed from other shards.
    borrowed: Vec<(usize, Vec<u8>)>,
    borrows: u64,
    /// The last image that was completed, and its version.
    previous: Option<(u64, Content)>,
    layers: usize,
}

impl Workload {
    fn new(seed: u64, keys: u64) -> Workload {
        Workload {
            keyspace: Keyspace::new(seed),
            dice: TestRng(seed),
            version: 1 << 24,
            now_ms: 1000,
            keys,
            lent: Vec::new(),
            borrowed: Vec::new(),
            borrows: 0,
            previous: None,
            layers: 0,
        }
    }

    fn key(&mut self) -> (usize, Vec<u8>) {
        let db = [0, 0, 0, 1, 5][self.dice.below(5) as usize];
        let key = format!("key:{}", self.dice.below(self.keys));
        (db, key.into_bytes())
    }

    /// Applies one mutation, which is a removal with probability `removes` / 10.
    fn mutate(&mut self, removes: u64) {
        self.version += 1 + self.dice.below(3) * (1 << 24);
        self.now_ms += self.dice.below(3);
        let (db, key) = self.key();
        // Later work on a lent key waits for it.
        if self
            .lent
            .iter()
            .any(|(at, entry)| *at == db && entry.view().key() == key)
        {
            return;
        }
        let (version, now_ms) = (self.version, self.now_ms);
        let database = self.keyspace.db_mut(db);
        if self.dice.below(10) < removes {
            database.remove(&key, 0, version);
            return;
        }
        match self.dice.below(8) {
            0..=2 => database.set_string(&key, format!("v{version}").as_bytes(), version),
            3 => {
                let value = Value::String(Text::key(&vec![b'x'; self.dice.below(300) as usize]));
                database.set(&key, value, now_ms + self.dice.below(3000), version);
            }
            4 => {
                let at = now_ms + self.dice.below(2000);
                database.set_expiry(&key, at, version);
            }
            5 => {
                database.with_handle(now_ms, version, |handle| {
                    let entry = handle.entry(&key);
                    if let Some(mut text) = entry.and_then(EntryMut::change_string) {
                        text.make_mut().push(b'+');
                    }
                });
            }
            // A lookup that changes nothing unless the key has expired.
            6 => database.lookup_for_write(&key, now_ms, version),
            _ => {
                for key in database.take_due(now_ms, &mut 3) {
                    database.remove(key.bytes().unwrap(), 0, version);
                }
            }
        }
    }

    fn lend_or_return(&mut self) {
        if self.lent.len() < 3 {
            let (db, key) = self.key();
            if let Some(entry) = self.keyspace.db_mut(db).take_entry(&key) {
                self.lent.push((db, entry));
            }
            return;
        }
        let (db, mut entry) = self.lent.remove(0);
        self.version += 1;
        match self.dice.below(3) {
            0 => self.keyspace.db_mut(db).put_entry(entry),
            1 => {
                entry.set(Value::String(Text::value(b"changed abroad")), 0);
                entry.set_version(self.version);
                self.keyspace.db_mut(db).put_entry(entry);
            }
            _ => {
                let key = entry.view().key().to_vec();
                let database = self.keyspace.db_mut(db);
                database.merge_removed_version(&key, self.version);
                database.dirty_keys.record_removal(&key);
            }
        }
    }

    fn borrow_or_return(&mut self) {
        if self.borrowed.len() < 3 {
            self.borrows += 1;
            let key = format!("abroad:{}", self.borrows).into_bytes();
            let entry = Entry::of_string(&key, b"not ours", EntryMeta::of_version(5));
            self.keyspace.db_mut(0).put_entry(entry);
            self.borrowed.push((0, key));
            return;
        }
        let (db, key) = self.borrowed.remove(0);
        self.version += 1;
        let (version, now_ms) = (self.version, self.now_ms);
        let database = self.keyspace.db_mut(db);
        match self.dice.below(3) {
            0 => {}
            1 => database.set_string(&key, b"changed here", version),
            _ => database.lookup_for_write(&key, now_ms, version),
        }
        assert!(database.take_entry(&key).is_some());
    }

    fn end_loans(&mut self) {
        while let Some((db, entry)) = self.lent.pop() {
            self.keyspace.db_mut(db).put_entry(entry);
        }
        while let Some((db, key)) = self.borrowed.pop() {
            self.keyspace.db_mut(db).take_entry(&key);
        }
    }
}

/// Captures while `disturb` goes on between slices; the image must be the state at the beginning.
fn capture_exactly(
    workload: &mut Workload,
    limit: usize,
    mut disturb: impl FnMut(&mut Workload, usize),
) {
    workload.end_loans();
    let expected = Image::of(&workload.keyspace);
    let (version, previous) = (workload.version, workload.previous.take());
    let since_version = previous.as_ref().map(|previous| previous.0);
    let incremental = workload.keyspace.start_capture(since_version, version);
    let removed_slack = if incremental == 0 { 0 } else { 20_000 };
    let mut image = Image::default();
    let mut slices = 0;
    loop {
        let mut chunk = Vec::new();
        let early_bytes = workload.keyspace.capture_early_bytes();
        let done = workload.keyspace.capture_slice(limit, &mut chunk) == Slice::Last;
        assert!(
            chunk.len() <= limit + early_bytes + 16 * 20 + 2048 + removed_slack,
            "{} bytes of {limit} and {early_bytes} early",
            chunk.len()
        );
        image.read(&chunk);
        slices += 1;
        if done {
            break;
        }
        disturb(workload, slices);
    }
    workload.keyspace.end_capture();
    assert_eq!(
        workload.keyspace.capture_slice(limit, &mut Vec::new()),
        Slice::None
    );
    if let Some((_, previous)) = &previous {
        workload.layers += usize::from(incremental != 0);
        image.merge_onto(previous, incremental);
        image.digest = expected.digest;
    }
    assert_eq!(image.heads, expected.heads);
    assert_eq!(image.tombstones, expected.tombstones);
    assert!(image.entries == expected.entries, "entries differ");
    assert_eq!(image.digest, expected.digest);
    workload.previous = match workload.dice.below(5) {
        // Simulate a checkpoint that failed to persist.
        0 => previous,
        _ => Some((version, image.entries)),
    };
}

#[test]
fn a_capture_during_writes_equals_the_state_at_its_start() {
    for seed in 0..6 {
        let mut workload = Workload::new(seed, 6000);
        (0..20_000).for_each(|_| workload.mutate(1));
        for round in 0..6 {
            let limit = [700, 4000, 60_000][(seed as usize + round) % 3];
            // Grows, shrinks below the point where segments merge, grows again.
            let removes = [1, 8, 1][round % 3];
            capture_exactly(&mut workload, limit, |workload, _| {
                for _ in 0..workload.dice.below(40 * limit as u64 / 700) {
                    match workload.dice.below(10) {
                        0 => workload.lend_or_return(),
                        1 => workload.borrow_or_return(),
                        _ => workload.mutate(removes),
                    }
                }
            });
        }
        assert!(workload.layers > 1, "{} layers", workload.layers);
    }
}

#[test]
fn flush_and_swap_do_not_affect_a_running_capture() {
    for seed in 10..18 {
        let mut workload = Workload::new(seed, 3000);
        (0..10_000).for_each(|_| workload.mutate(1));
        for _ in 0..3 {
            capture_flushed_and_swapped(&mut workload);
        }
    }
}

fn capture_flushed_and_swapped(workload: &mut Workload) {
    capture_exactly(workload, 2000, |workload, slice| {
        (0..30).for_each(|_| workload.mutate(2));
        if slice % 9 == 3 {
            workload.end_loans();
            workload.version += 1;
            let db = [0, 1, 5][workload.dice.below(3) as usize];
            workload.keyspace.db_mut(db).clear(workload.version);
        }
        if slice % 7 == 2 {
            let a = workload.dice.below(6) as usize;
            let b = workload.dice.below(6) as usize;
            workload
                .keyspace
                .swap(a, b, workload.version, &mut ChangeSink::default());
        }
        if slice % 5 == 0 {
            workload.lend_or_return();
            workload.end_loans();
        }
    });
}

#[test]
fn an_incremental_capture_writes_only_changed_keys() {
    let mut workload = Workload::new(3, 40_000);
    (0..100_000).for_each(|_| workload.mutate(0));
    let mut since_version = None;
    for changes_max in [usize::MAX, 400, 0] {
        workload
            .keyspace
            .start_capture(since_version, workload.version);
        since_version = Some(workload.version);
        let mut image = Image::default();
        loop {
            let mut chunk = Vec::new();
            let slice = workload.keyspace.capture_slice(64 * 1024, &mut chunk);
            image.read(&chunk);
            if slice == Slice::Last {
                break;
            }
        }
        let changes = image.entries.len() + image.removed.len();
        assert!(changes <= changes_max, "{changes} of {changes_max}");
        if changes_max > 400 {
            (0..400).for_each(|_| workload.mutate(3));
        }
    }
}

#[test]
fn skipped_entries_count_against_the_slice_budget() {
    let mut keyspace = Keyspace::new(1);
    for n in 0..50_000 {
        let key = format!("k{n}");
        keyspace.db_mut(0).set_string(key.as_bytes(), b"v", 7);
    }
    // Every entry is too new for this image, so only the visits are charged.
    keyspace.start_capture(None, 6);
    let mut slices = 1;
    while keyspace.capture_slice(64 * 1024, &mut Vec::new()) == Slice::More {
        slices += 1;
    }
    assert!((8..40).contains(&slices), "{slices} slices");
}

#[test]
fn early_images_are_drained_by_the_next_slice() {
    let mut keyspace = Keyspace::new(1);
    for n in 0..1000 {
        let key = format!("k{n}");
        keyspace.db_mut(0).set_string(key.as_bytes(), b"v", 1);
    }
    keyspace.start_capture(None, 1);
    assert_eq!(keyspace.capture_early_bytes(), 0);
    for n in 0..1000 {
        let key = format!("k{n}");
        keyspace.db_mut(0).remove(key.as_bytes(), 0, 2);
    }
    let early_bytes = keyspace.capture_early_bytes();
    assert!(early_bytes > 30_000);
    let mut chunk = Vec::new();
    assert_eq!(keyspace.capture_slice(100, &mut chunk), Slice::More);
    assert!(chunk.len() > early_bytes);
    assert_eq!(keyspace.capture_early_bytes(), 0);
    let mut image = Image::default();
    image.read(&chunk);
    assert_eq!(image.entries.len(), 1000);
}

#[test]
fn an_image_installs_into_other_shards() {
    let mut workload = Workload::new(4, 4000);
    (0..20_000).for_each(|_| workload.mutate(2));
    workload.version += 1;
    let version = workload.version;
    workload.keyspace.db_mut(5).clear(version);
    (0..500).for_each(|_| workload.mutate(2));
    workload.end_loans();
    let expected = Image::of(&workload.keyspace);
    workload.keyspace.start_capture(None, workload.version);
    let mut copy = Keyspace::new(99);
    loop {
        let mut chunk = Vec::new();
        let done = workload.keyspace.capture_slice(5000, &mut chunk) == Slice::Last;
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
    assert_eq!(Image::of(&copy), expected);
    assert_eq!(copy.digest(), workload.keyspace.digest());
    for db in 0..6 {
        for key in ["key:1", "key:77", "nobody"] {
            let (a, b) = (copy.db(db), workload.keyspace.db(db));
            let (key, now_ms) = (key.as_bytes(), workload.now_ms);
            assert_eq!(a.version_of(key, now_ms), b.version_of(key, now_ms));
            assert_eq!(a.volatile(), b.volatile());
        }
    }
}

#[test]
fn the_digest_covers_database_key_value_and_expiry() {
    let one = |db: usize, key: &[u8], value: &[u8], expires_at_ms: u64, seed: u64| {
        let mut keyspace = Keyspace::new(seed);
        let value = Value::String(Text::value(value));
        keyspace.db_mut(db).set(key, value, expires_at_ms, 1);
        keyspace.digest()
    };
    let base = one(0, b"k", b"v", 0, 1);
    assert_eq!(base, one(0, b"k", b"v", 0, 2));
    for other in [
        one(1, b"k", b"v", 0, 1),
        one(0, b"kv", b"", 0, 1),
        one(0, b"k", b"w", 0, 1),
        one(0, b"k", b"v", 5, 1),
    ] {
        assert_ne!(base, other);
    }
    let mut both = base;
    both += one(3, b"k", b"v", 0, 1);
    let mut together = Keyspace::new(9);
    together.db_mut(0).set_string(b"k", b"v", 4);
    together.db_mut(3).set_string(b"k", b"v", 4);
    assert_eq!(together.digest(), both);
    assert_eq!(Digest::from_bytes(&both.to_bytes()), both);
    assert_eq!(Keyspace::new(1).digest().to_string(), "0".repeat(40));
    assert_eq!(both.to_string().len(), 40);
}
