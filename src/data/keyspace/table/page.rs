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
