//! Checkpoints on checkpoints, against a model that forgets nothing.

use crate::limits::{CHECKPOINT_LAYERS_MAX, DATABASES};
use crate::rt::dice::Dice;
use crate::sync::block_on;

use super::row::{OTHER_SLOT, REMOVED_SLOT};
use super::tests::{
    Below, Model, begin, crash_at_any_moment, feed, images, load, model, refusal, row_of, tamper,
    write,
};
use super::*;

const ALL_DATABASES: u16 = u16::MAX >> (16 - DATABASES);

/// Changes, removes and adds a few keys, small ones and those of several rows.
fn change(model: &mut Model, draws: &mut Dice) {
    let values: Vec<_> = model.values().cloned().collect();
    let keys: Vec<_> = model.keys().cloned().collect();
    for number in 0..30 {
        let key = keys[draws.below(keys.len())].clone();
        // The last ones are the large ones: they shrink, grow and vanish more often than others.
        let large = keys[keys.len() - 1 - draws.below(9)].clone();
        let value = values[draws.below(values.len())].clone();
        let large_value = values[values.len() - 1 - draws.below(9)].clone();
        match number % 6 {
            0 => drop(model.remove(&key)),
            1 => drop(model.insert((key.0, [&key.1[..], b"+"].concat()), value)),
            2 if draws.below(3) == 0 => drop(model.remove(&large)),
            3 if draws.below(3) == 0 => drop(model.insert(large, value)),
            4 if draws.below(5) == 0 => drop(model.insert(key, large_value)),
            _ => drop(model.insert(key, value)),
        }
    }
}

/// Writes what changed, where the store lets; otherwise all of it.
fn write_changes(
    store: &Store,
    index: u64,
    (before, now): (&Model, &Model),
    databases: u16,
    shards: usize,
) -> CheckpointMeta {
    let writer = begin(store, index);
    let before = writer.feeder().since().map(|_| Below {
        model: before,
        databases,
    });
    feed(&writer, now, before, shards);
    block_on(writer.finish()).unwrap()
}

#[test]
fn layers_come_to_the_same_as_the_whole() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = Store::open(dir.path()).unwrap();
    let mut draws = Dice(7);
    let mut now = model(1, 3000);
    let mut newest = write(&store, 1, &now, 3);
    let (mut layers, mut bases) = (0, 0);
    for index in 2..30 {
        let before = now.clone();
        change(&mut now, &mut draws);
        if draws.below(4) == 0 {
            // One that comes to nothing is no part of any.
            let writer = begin(&store, index);
            feed(&writer, &model(index, 100), None, 2);
            drop(writer);
            block_on(store.idle());
        }
        // Emptied, or changed in a way that nobody has followed.
        let databases = match draws.below(4) {
            0 => {
                now.retain(|(db, _), _| *db != 1);
                now.insert(
                    (1, b"new".to_vec()),
                    before.values().next().unwrap().clone(),
                );
                ALL_DATABASES & !2
            }
            _ => ALL_DATABASES,
        };
        let shards = 1 + draws.below(4);
        let meta = write_changes(&store, index, (&before, &now), databases, shards);
        match newest.takes_layer() {
            true => layers += 1,
            false => bases += 1,
        }
        assert_eq!(
            meta.layers.len(),
            if newest.takes_layer() {
                newest.layers.len() + 1
            } else {
                1
            }
        );
        newest = meta;
        if draws.below(3) == 0 {
            drop(store);
            store = Store::open(dir.path()).unwrap();
        }
        let (loaded, all) = load(&store, 1 + draws.below(5)).unwrap().unwrap();
        assert!(all == now, "checkpoint {index}");
        assert_eq!(loaded, newest);
    }
    assert!(layers > 5 && bases > 1, "{layers} layers, {bases} bases");
    drop(store);
    assert_eq!(images(dir.path()).len(), newest.layers.len());
}

/// A few changed keys cost a few rows, and layers do not pile up for ever.
#[test]
fn a_layer_costs_what_changed() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    let mut now = model(1, 3000);
    let base = write(&store, 1, &now, 1);
    for number in 0..CHECKPOINT_LAYERS_MAX as u64 + 1 {
        let before = now.clone();
        let value = now[&(1, b"key:1".to_vec())].clone();
        now.insert((0, format!("key:{number}").into_bytes()), value);
        let meta = write_changes(&store, 2 + number, (&before, &now), ALL_DATABASES, 1);
        let layer = meta.layers.last().unwrap();
        if number < CHECKPOINT_LAYERS_MAX as u64 {
            assert!(layer.bytes < base.bytes() / 1000, "{} bytes", layer.bytes);
        } else {
            assert_eq!(meta.layers.len(), 1);
        }
    }
    assert!(load(&store, 2).unwrap().unwrap().1 == now);
}

#[test]
fn a_crash_at_any_moment_leaves_no_mixture() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    let mut draws = Dice(3);
    let mut now = model(1, 1000);
    write(&store, 1, &now, 2);
    // Two layers, then a base that takes the place of all.
    for (index, is_whole) in [(2, false), (3, false), (4, true)] {
        let before = now.clone();
        change(&mut now, &mut draws);
        let writer = begin(&store, index);
        let below = Below {
            model: &before,
            databases: ALL_DATABASES,
        };
        assert!(writer.feeder().since().is_some());
        feed(&writer, &now, Some(below).filter(|_| !is_whole), 2);
        crash_at_any_moment((dir.path(), &store), writer, (&before, &now));
        let layers = store.newest().unwrap().layers.len() as u64;
        assert_eq!(layers, if is_whole { 1 } else { index });
    }
}

#[test]
fn a_row_that_is_missing_in_any_layer_is_noticed() {
    let kept = tempfile::tempdir().unwrap();
    {
        let store = Store::open(kept.path()).unwrap();
        let before = model(1, 300);
        write(&store, 1, &before, 1);
        let mut now = before.clone();
        now.remove(&(0, b"key:8".to_vec()));
        now.insert(
            (0, b"key:10".to_vec()),
            before[&(1, b"key:11".to_vec())].clone(),
        );
        write_changes(&store, 2, (&before, &now), ALL_DATABASES, 1);
        assert!(load(&store, 2).unwrap().unwrap().1 == now);
    }
    let is_removed = |row: &[u8]| row.starts_with(&REMOVED_SLOT.to_be_bytes());
    for (image, key, removal) in [
        // Hidden, hiding, and what says that another is gone.
        ("image-1", &b"key:10"[..], false),
        ("image-2", b"key:10", false),
        ("image-2", b"key:8", true),
    ] {
        let dir = tempfile::tempdir().unwrap();
        super::tests::copy(kept.path(), dir.path());
        tamper(dir.path(), image, |rows| {
            let (row, _) = row_of(rows, key);
            assert_eq!(is_removed(&row), removal);
            rows.remove(row).unwrap();
        });
        let what = refusal(dir.path());
        assert!(
            what.contains("rows with checksum") && what.contains(image),
            "{what}"
        );
    }
    const { assert!(OTHER_SLOT < REMOVED_SLOT) };
}
