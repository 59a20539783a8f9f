use std::cell::Cell;
use std::collections::{HashMap, HashSet};

use crate::data::keyspace::EntryMeta;

use super::*;

thread_local! {
    pub static REHASHED_ENTRIES: Cell<usize> = const { Cell::new(0) };
}

fn entry(key: &str) -> Entry {
    Entry::from_string(key.as_bytes(), key.as_bytes(), EntryMeta::default())
}

fn insert(table: &mut Table, key: &str) {
    let hash = table.hash(key.as_bytes());
    table.insert_new(hash, entry(key));
}

#[test]
fn samples_smaller_than_a_bucket_reach_every_entry() {
    let mut table = Table::new(7);
    (0..1500).for_each(|number| insert(&mut table, &format!("key:{number}")));
    let seeds = (0..20_000u64).map(|number| table.hash(&number.to_le_bytes()).sort_key());
    let sampled = seeds.flat_map(|seed| table.sample(5, seed));
    let keys: HashSet<&[u8]> = sampled.map(EntryRef::key).collect();
    assert_eq!(keys.len(), table.len());
}

#[test]
fn table_matches_a_model_while_growing_and_shrinking() {
    let mut table = Table::new(7);
    let mut model = HashSet::new();
    let mut state = 1u64;
    for step in 0..130_000u64 {
        state = state
            .wrapping_mul(6364136223846793005)
            .wrapping_add(1442695040888963407);
        let key = format!("key:{}", (state >> 33) % 20_000);
        let hash = table.hash(key.as_bytes());
        // The table grows for 30,000 steps, then shrinks.
        if (state >> 20) % 10 < if step < 30_000 { 8 } else { 0 } {
            assert_eq!(
                table.get(hash, key.as_bytes()).is_some(),
                model.contains(&key)
            );
            if model.insert(key.clone()) {
                table.insert_new(hash, entry(&key));
            }
        } else {
            assert_eq!(
                table.remove(hash, key.as_bytes()).is_some(),
                model.remove(&key)
            );
        }
        assert_eq!(table.len(), model.len());
    }
    assert_eq!(table.iter().count(), model.len());
    assert!(!table.free_segments.is_empty(), "no segments were merged");
    check_memory_accounting(&table);
}

/// As in a slot move, or a client's loop of `SCAN` and `DEL`. The sizes leave segments at different loads.
#[test]
fn moving_keys_in_scan_order_rehashes_each_only_a_few_times() {
    for count in [24_000, 31_000] {
        let (mut source, mut target) = (Table::new(7), Table::new(7));
        (0..count).for_each(|n| insert(&mut source, &format!("key:{n}")));
        REHASHED_ENTRIES.set(0);
        let mut cursor = 0;
        while !source.is_empty() {
            let mut keys = Vec::new();
            cursor = source.scan(cursor, 100, |entry| keys.push(entry.key().to_vec()));
            for key in keys {
                let hash = source.hash(&key);
                target.insert_new(hash, source.remove(hash, &key).unwrap());
            }
        }
        let per_key = REHASHED_ENTRIES.get() / count;
        assert!(per_key <= 10, "{count} keys: {per_key} rehashes each");
        assert_eq!(target.iter().count(), count);
        assert!(source.bucket_bytes <= 16 * 1024, "{}", source.bucket_bytes);
        check_memory_accounting(&source);
        check_memory_accounting(&target);
    }
}

/// The last case is a table that has shrunk from a much larger size.
#[test]
fn random_entry_is_roughly_uniform_over_all_keys() {
    for (most, left) in [(300, 300), (1200, 1200), (5000, 300)] {
        let mut table = Table::new(7);
        (0..most).for_each(|n| insert(&mut table, &format!("key:{n}")));
        for n in left..most {
            let key = format!("key:{n}");
            table.remove(table.hash(key.as_bytes()), key.as_bytes());
        }
        let mut counts: HashMap<Vec<u8>, usize> = HashMap::new();
        let mut seed = 1u64;
        for _ in 0..left * 50 {
            // SplitMix64-style mixing, so that both halves of the seed are uniform.
            seed = seed.wrapping_add(0x9E37_79B9_7F4A_7C15);
            let mixed = (seed ^ seed >> 30).wrapping_mul(0xBF58_476D_1CE4_E5B9);
            let picked = table.random_entry(mixed ^ mixed >> 31).unwrap();
            *counts.entry(picked.key().to_vec()).or_default() += 1;
        }
        assert_eq!(counts.len(), left);
        let (least, most) = (counts.values().min(), counts.values().max());
        assert!(
            *least.unwrap() > 12 && *most.unwrap() < 150,
            "picks per key range from {least:?} to {most:?}"
        );
    }
}

#[test]
fn a_scan_visits_each_key_that_is_present_throughout_exactly_once() {
    for count in [1, 10, 1000, 100_000] {
        let mut table = Table::new(3);
        (0..5000).for_each(|n| insert(&mut table, &format!("stay:{n}")));
        let mut seen: HashMap<String, usize> = HashMap::new();
        let (mut cursor, mut calls) = (0, 0);
        loop {
            cursor = table.scan(cursor, count, |entry| {
                *seen
                    .entry(String::from_utf8(entry.key().to_vec()).unwrap())
                    .or_default() += 1;
            });
            // The table grows, then shrinks, during the scan.
            if calls < 300 {
                (0..40).for_each(|n| insert(&mut table, &format!("new:{calls}:{n}")));
            } else {
                for n in 0..40 {
                    let key = format!("new:{}:{n}", calls - 300);
                    let hash = table.hash(key.as_bytes());
                    table.remove(hash, key.as_bytes());
                }
            }
            calls += 1;
            if cursor == 0 {
                break;
            }
        }
        for n in 0..5000 {
            assert_eq!(seen.get(&format!("stay:{n}")), Some(&1));
        }
        assert!(calls > 5000 / count / 4, "{calls} calls at COUNT {count}");
    }
}

fn check_memory_accounting(table: &Table) {
    let counted: usize = table.segments.iter().map(Segment::allocated_bytes).sum();
    assert_eq!(table.bucket_bytes, counted);
}

/// This also holds for small tables, and removing the entries releases the memory.
#[test]
fn memory_is_proportional_to_the_entry_count() {
    let mut table = Table::new(7);
    assert_eq!(table.allocated_bytes(), 0);
    let keys: Vec<String> = (0..100_000).map(|n| format!("key:{n}")).collect();
    for (index, key) in keys.iter().enumerate() {
        insert(&mut table, key);
        if index.is_power_of_two() || index % 9999 == 0 {
            let each = table.allocated_bytes() / (index + 1);
            assert!(
                each < 30 || table.allocated_bytes() < 1000,
                "{} bytes after inserting key {index}",
                table.allocated_bytes()
            );
        }
    }
    check_memory_accounting(&table);
    for (index, key) in keys.iter().enumerate() {
        let hash = table.hash(key.as_bytes());
        assert!(table.remove(hash, key.as_bytes()).is_some());
        if index % 10_000 == 0 {
            check_memory_accounting(&table);
        }
    }
    assert!(
        table.allocated_bytes() < 10_000,
        "{}",
        table.allocated_bytes()
    );
}

/// The keys are chosen to collide, so that their segment cannot split.
#[test]
#[cfg_attr(miri, ignore)]
fn colliding_keys_cause_neither_endless_splits_nor_a_huge_directory() {
    let mut table = Table::new(7);
    let names = (0u32..).map(|n| n.to_string());
    let collides = |key: &String| table.hash(key.as_bytes()).scan_position() >> 50 == 5;
    let colliding: Vec<String> = names.filter(collides).take(500).collect();
    colliding.iter().for_each(|key| insert(&mut table, key));
    assert!(
        table.directory.len() <= 4 * DIRECTORY_OVERSIZE_FACTOR_MAX,
        "{}",
        table.directory.len()
    );
    check_memory_accounting(&table);
    let (mut seen, mut cursor) = (HashSet::new(), 0);
    loop {
        cursor = table.scan(cursor, 10, |entry| {
            assert!(seen.insert(entry.key().to_vec()))
        });
        if cursor == 0 {
            break;
        }
    }
    assert_eq!(seen.len(), colliding.len());
    for key in &colliding {
        let hash = table.hash(key.as_bytes());
        assert!(table.get(hash, key.as_bytes()).is_some());
        assert!(table.remove(hash, key.as_bytes()).is_some());
        assert!(table.get(hash, key.as_bytes()).is_none());
    }
    assert!(
        table.is_empty() && table.allocated_bytes() < 10_000,
        "{}",
        table.allocated_bytes()
    );
}

#[test]
fn a_presized_table_holds_all_keys_and_shrink_to_fit_frees_excess_capacity() {
    for (reserved, count) in [
        (10_000, 10_000),
        (15_500, 15_500),
        (5000, 30_000),
        (100_000, 3000),
        (100_000, 0),
    ] {
        let (mut table, mut grown) = (Table::new(1), Table::new(1));
        table.reserve(reserved);
        let keys: Vec<String> = (0..count).map(|number: usize| number.to_string()).collect();
        for table in [&mut table, &mut grown] {
            for key in keys.iter().map(String::as_bytes) {
                table.insert_new(
                    table.hash(key),
                    Entry::from_string(key, b"v", Default::default()),
                );
            }
        }
        table.shrink_to_fit();
        assert!(
            table.len() == count && table.bucket_bytes <= 2 * grown.bucket_bytes,
            "reserved for {reserved} keys, inserted {count}"
        );
        for key in keys.iter().map(String::as_bytes) {
            assert!(table.remove(table.hash(key), key).is_some());
        }
        assert!(table.is_empty());
    }
}
