//! Writes checkpoints of a real keyspace with false removals, and compares their repair with that keyspace.

use std::collections::BTreeSet;

use crate::base::slot::slot_of;
use crate::data::keyspace::{Keyspace, SnapshotProgress};
use crate::data::value::{Text, Value};
use crate::rt::test_rng::TestRng;
use crate::storage::checkpoint::run_writer::SortedRunWriter;
use crate::storage::checkpoint::tests::{position_at, start_checkpoint};

use super::*;

const NOW_MS: u64 = 1000;

/// A node of a release that does not verify its checkpoints.
struct OldNode {
    store: Option<Store>,
    keyspace: Keyspace,
    version: u64,
    dir: tempfile::TempDir,
}

impl OldNode {
    fn with_keys(keys: &[&str]) -> OldNode {
        let dir = tempfile::tempdir().unwrap();
        let store = Some(Store::open(dir.path()).unwrap());
        let mut node = OldNode {
            store,
            keyspace: Keyspace::new(1),
            version: 0,
            dir,
        };
        node.set("never deleted", b"value", 0);
        keys.iter().for_each(|key| node.set(key, b"value", 0));
        node
    }

    fn store(&self) -> &Store {
        self.store.as_ref().unwrap()
    }

    fn set(&mut self, key: &str, value: &[u8], expires_at_ms: u64) {
        self.version += 1;
        let value = Value::String(Text::from_bytes(value));
        self.keyspace
            .db_mut(0)
            .set(key.as_bytes(), value, expires_at_ms, self.version);
    }

    fn delete(&mut self, key: &str) {
        self.version += 1;
        self.keyspace
            .db_mut(0)
            .remove(key.as_bytes(), NOW_MS, self.version);
    }

    fn save(&mut self, false_removals: &[&str]) {
        let checkpoint_db = self.store().checkpoint_db().clone();
        let previous = checkpoint_db.newest();
        let since = previous.as_ref().map(|meta| meta.origin.index);
        let (number, rows) = checkpoint_db.start_layer().unwrap();
        let mut writer = SortedRunWriter::new(&rows, number, since.is_none());
        let mut out = Vec::new();
        chunk::start_chunk(&mut out);
        let database_mask = self.keyspace.start_snapshot(since, self.version);
        if database_mask != 0 {
            let range = InheritedRange {
                database_mask,
                slot_first: 0,
                slot_end: META_SLOT,
            };
            chunk::put_inherited_range(&mut out, range);
        }
        for key in false_removals {
            chunk::put_removed_key(&mut out, 0, key.as_bytes());
        }
        while self.keyspace.next_snapshot_chunk(usize::MAX, &mut out) == SnapshotProgress::More {}
        self.keyspace.end_snapshot();
        writer.add_chunk(out).unwrap();
        let origin = (position_at(self.version), true);
        let assembled = checkpoint_db.assemble(&rows, origin, since, writer.complete().unwrap());
        let (mut meta, keyspaces) = assembled.unwrap();
        meta.is_verified = false;
        checkpoint_db.publish((meta, keyspaces)).unwrap();
    }

    fn restart(&mut self) -> Option<Damage> {
        self.store = None;
        self.store = Some(Store::open(self.dir.path()).unwrap());
        self.store()
            .find_false_removals(|_, _| LayerSlots::default())
            .unwrap()
    }

    fn load(&self) -> Keyspace {
        let mut loaded = Keyspace::new(1);
        let reader = self.store().newest_checkpoint_reader().unwrap();
        let install = |chunk: Vec<u8>| {
            loaded.install_chunk(&chunk).unwrap();
            Ok(())
        };
        reader.read(install).unwrap();
        loaded
    }

    fn assert_repaired_whole(&mut self) {
        let damage = self.restart().unwrap();
        assert_eq!(names(&damage.doubtful_keys), [""; 0]);
        self.store().repair(&damage, None).unwrap();
        assert!(self.restart().is_none());
        let meta = self.store().newest().unwrap();
        assert_eq!(
            (meta.origin, meta.is_ahead_of_log),
            (position_at(self.version), true)
        );
        assert_eq!(self.load().digest(), self.keyspace.digest());
    }
}

fn names(keys: &[HiddenKey]) -> Vec<&str> {
    keys.iter()
        .map(|key| str::from_utf8(&key.key).unwrap())
        .collect()
}

fn keys_of(keyspace: &Keyspace) -> BTreeSet<&str> {
    let entries = keyspace.db(0).table().iter();
    entries
        .map(|entry| str::from_utf8(entry.key()).unwrap())
        .collect()
}

#[test]
fn entries_of_every_size_and_layer_return_with_their_versions() {
    let long_key = "k".repeat(70_000);
    let mut node = OldNode::with_keys(&["packed", "", &long_key, "rewritten", "deleted"]);
    node.set("in parts", &vec![1; 300_000], 0);
    node.set("large", &vec![2; 3_000_000], 5000);
    node.save(&[]);
    node.set("rewritten", b"newer", 0);
    node.save(&["packed"]);
    node.delete("deleted");
    let keys = [
        "packed",
        "",
        &long_key,
        "rewritten",
        "deleted",
        "in parts",
        "large",
        "absent",
    ];
    node.save(&keys);
    node.assert_repaired_whole();
    let versions =
        |keyspace: &Keyspace| keys.map(|key| keyspace.db(0).version_of(key.as_bytes(), 0));
    assert_eq!(versions(&node.load()), versions(&node.keyspace));
}

#[test]
fn counts_prove_a_key_live_despite_deletions_in_its_slot() {
    let mut node = OldNode::with_keys(&["{a}live", "{a}earlier", "{a}later"]);
    node.save(&[]);
    node.delete("{a}earlier");
    node.save(&[]);
    node.set("{a}brief", b"value", 0);
    node.delete("{a}brief");
    node.save(&["{a}live"]);
    node.delete("{a}later");
    node.save(&[]);
    node.assert_repaired_whole();
}

#[test]
fn a_key_that_a_move_may_have_dropped_is_doubtful_unless_its_slot_is_gone() {
    let mut node = OldNode::with_keys(&["{a}live", "moved"]);
    node.save(&[]);
    node.keyspace
        .import_removal(0, b"moved", &mut Vec::new())
        .unwrap();
    node.set("{a}brief", b"value", 0);
    node.delete("{a}brief");
    node.save(&["{a}live"]);
    let find = |stored: SlotSet| {
        let slots = || LayerSlots {
            stable: SlotSet::empty(),
            stored: stored.clone(),
        };
        node.store()
            .find_false_removals(|_, _| slots())
            .unwrap()
            .unwrap()
    };
    assert_eq!(
        names(&find(SlotSet::all()).doubtful_keys),
        ["moved", "{a}live"]
    );
    let damage = find(SlotSet::from_slots([slot_of(b"a")]));
    assert!(damage.doubtful_keys.is_empty());
    assert_eq!(names(&damage.live_keys), ["{a}live"]);
}

#[test]
fn only_the_first_checkpoint_after_an_earlier_release_must_be_full() {
    let mut node = OldNode::with_keys(&[]);
    node.set("large", &vec![1; 100_000], 0);
    node.save(&[]);
    node.save(&["never deleted"]);
    node.assert_repaired_whole();
    // The second round follows a rollback.
    for _ in 0..2 {
        let writer = start_checkpoint(node.store(), node.version);
        assert_eq!(writer.sink().previous_checkpoint_index(), None);
        let mut out = Vec::new();
        node.keyspace.start_snapshot(None, node.version);
        node.keyspace.next_snapshot_chunk(usize::MAX, &mut out);
        block_on(writer.sink().put(out)).unwrap();
        block_on(writer.finish()).unwrap();
        node.restart();
        assert!(node.store().newest().unwrap().allows_incremental());
        node.save(&[]);
        node.restart();
    }
}

#[test]
fn a_repair_differs_from_the_keyspace_only_in_doubtful_keys() {
    let keys = Vec::from_iter((0..24).map(|n| format!("{{{}}}{n}", n % 6)));
    let keys = Vec::from_iter(keys.iter().map(String::as_str));
    let (mut whole, mut salvaged) = (0, 0);
    for seed in 1..=40 {
        let mut rng = TestRng(seed);
        let mut node = OldNode::with_keys(&keys);
        node.save(&[]);
        for _ in 0..1 + rng.below(5) {
            for _ in 0..rng.below(12) {
                match (rng.below(4), keys[rng.below(keys.len())]) {
                    (0, key) => node.set(key, b"changed", 0),
                    (1, key) => node.set(key, b"expired", NOW_MS),
                    (_, key) => node.delete(key),
                }
            }
            node.save(&Vec::from_iter(
                (0..rng.below(4)).map(|_| keys[rng.below(keys.len())]),
            ));
        }
        let damage = node.restart();
        let mut expected = keys_of(&node.keyspace);
        if let Some(damage) = &damage {
            let doubtful = names(&damage.doubtful_keys);
            let live = doubtful
                .iter()
                .filter(|key| expected.contains(**key))
                .count();
            assert_eq!(damage.live_doubtful_count, live as u64, "seed {seed}");
            *(if doubtful.is_empty() {
                &mut whole
            } else {
                &mut salvaged
            }) += 1;
            let salvage = [Salvage::Keep, Salvage::Drop][rng.below(2)];
            match salvage {
                Salvage::Keep => expected.extend(doubtful),
                Salvage::Drop => expected.retain(|key| !doubtful.contains(key)),
            }
            node.store().repair(damage, Some(salvage)).unwrap();
        }
        assert_eq!(keys_of(&node.load()), expected, "seed {seed}");
    }
    assert!(
        whole >= 5 && salvaged >= 5,
        "{whole} whole, {salvaged} salvaged"
    );
}
