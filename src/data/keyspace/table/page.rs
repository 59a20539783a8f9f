//! Pages of a scan that depend only on which keys exist: not on how they are spread over tables, nor on the tables'
//! segments and buckets.

use super::{EntryRef, SCAN_POSITION_BITS, Table};

/// The bits of a scan position that a cursor does not hold.
const UNUSED_BITS: u64 = u64::MAX >> SCAN_POSITION_BITS;

/// Consecutive entries in scan order, including expired ones.
pub struct ScanPage<'t> {
    pub entries: Vec<EntryRef<'t>>,
    /// The scan position of the next page, or 0 after the last one.
    pub next_position: u64,
}

impl<'t> ScanPage<'t> {
    /// The first `count` entries of `tables` from `start` on, and any others that a cursor cannot tell from the last.
    /// The tables must have the same seed, and `count` must be positive. O(count log count + count * tables).
    pub fn read(tables: &[&'t Table], start: u64, count: usize) -> ScanPage<'t> {
        let share = count.div_ceil(tables.len()).saturating_add(1);
        let mut unfinished = Vec::from_iter(tables.iter().map(|table| (start, *table)));
        let mut found: Vec<(u64, EntryRef<'t>)> = Vec::new();
        // All entries before the lowest position have been found.
        while let Some(lowest) = (0..unfinished.len()).min_by_key(|index| unfinished[*index].0) {
            let (position, table) = unfinished[lowest];
            let is_before = |(other, _): &&(u64, EntryRef<'t>)| *other < position;
            if found.len() > count && found.iter().filter(is_before).count() > count {
                break;
            }
            let add = |entry: EntryRef<'t>| {
                found.push((table.hash(entry.key()).scan_position(), entry));
            };
            match table.scan(position, share, add) {
                0 => _ = unfinished.swap_remove(lowest),
                next => unfinished[lowest].0 = next,
            }
        }
        found.sort_unstable_by(|a, b| a.0.cmp(&b.0).then_with(|| a.1.key().cmp(b.1.key())));
        let last_position = match found.len() > count {
            true => found[count - 1].0 | UNUSED_BITS,
            false => u64::MAX,
        };
        found.retain(|(position, _)| *position <= last_position);
        ScanPage {
            entries: found.into_iter().map(|(_, entry)| entry).collect(),
            next_position: last_position.wrapping_add(1),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::keyspace::Database;

    const KEYS: usize = 6000;

    /// The keys and the next position of each page. `extra` keys come and go first, which changes the layout.
    fn pages(tables: usize, extra: usize, count: usize) -> Vec<(Vec<Vec<u8>>, u64)> {
        let mut databases = Vec::from_iter((0..tables).map(|_| Database::new(5)));
        for n in (0..KEYS + extra).rev() {
            // The first table gets more than half of the keys.
            let database = &mut databases[n % 2 * (n / 2 % tables)];
            database.set_string(n.to_string().as_bytes(), b"", 1);
        }
        for (database, n) in (0..tables).flat_map(|db| (0..extra).map(move |n| (db, n))) {
            databases[database].remove((KEYS + n).to_string().as_bytes(), 0, 2);
        }
        let tables = Vec::from_iter(databases.iter().map(Database::table));
        let (mut pages, mut position) = (Vec::new(), 0);
        loop {
            let page = ScanPage::read(&tables, position, count);
            position = page.next_position;
            let keys = page.entries.iter().map(|entry| entry.key().to_vec());
            pages.push((keys.collect(), position));
            if position == 0 {
                return pages;
            }
        }
    }

    #[test]
    fn pages_depend_on_neither_the_number_of_tables_nor_their_history() {
        for count in [1, 7, 1000, KEYS, usize::MAX] {
            let expected = pages(1, 0, count);
            assert_eq!(expected.len(), KEYS.div_ceil(count));
            let mut keys = Vec::from_iter(expected.iter().flat_map(|(keys, _)| keys));
            keys.sort();
            keys.dedup();
            assert_eq!(keys.len(), KEYS);
            for (tables, extra) in [(1, 9000), (3, 0), (7, 2000)] {
                assert!(pages(tables, extra, count) == expected, "{tables} {count}");
            }
        }
    }
}
