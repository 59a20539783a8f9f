//! A map from names to items, whose serialized items may be read in any order. A snapshot walks it in name order, and
//! numbers the parts as it writes them, so the map must be the last section of its value.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use crate::base::limits::SNAPSHOT_PART_BYTES;

use super::copy_on_write::{Progress, Walk};
use super::{CopyOnWrite, Indivisible, ValueSnapshot};

pub type NameMap<V> = CopyOnWrite<Items<V>, NameMapProgress<V>>;

type Items<V> = BTreeMap<Arc<[u8]>, V>;

type SerializeItem<V> = fn(&[u8], &V, &mut Vec<u8>);

/// Skipping an item counts as this many bytes towards a chunk's size limit.
const SKIP_COST_BYTES: usize = 64;

pub struct NameMapProgress<V> {
    serialize: SerializeItem<V>,
    /// The last name that the walk has visited.
    cursor: Option<Arc<[u8]>>,
    /// Names after the cursor that have changed. Their old items, if any, are serialized already.
    changed: BTreeSet<Box<[u8]>>,
    /// The serialized items for the next part.
    next_part: Vec<u8>,
    next_number: u32,
}

impl<V> NameMapProgress<V> {
    fn take_number(&mut self) -> u32 {
        self.next_number += 1;
        self.next_number - 1
    }
}

impl<V: 'static> Progress<Items<V>> for NameMapProgress<V> {
    fn write(
        walk: &mut Walk<Self>,
        items: &Items<V>,
        limit: usize,
        out: &mut Vec<u8>,
    ) -> Option<u32> {
        let Walk { progress, writer } = walk;
        let cursor = progress.cursor.clone();
        let start = cursor.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let unvisited = items.range::<[u8], _>((start, Bound::Unbounded));
        let mut budget = limit.saturating_sub(out.len());
        let mut is_done = true;
        for (name, item) in unvisited {
            match progress.changed.remove(&**name) {
                true => budget = budget.saturating_sub(SKIP_COST_BYTES),
                false => (progress.serialize)(name, item, &mut progress.next_part),
            }
            if progress.next_part.len() >= budget {
                (progress.cursor, is_done) = (Some(name.clone()), false);
                break;
            }
        }
        writer.write(progress.take_number(), out, |out| {
            out.append(&mut progress.next_part)
        });
        is_done.then_some(progress.next_number)
    }
}

impl<V: Send + Sync + 'static> NameMap<V> {
    /// Runs `change`, which may insert, alter or remove only the item `name`.
    #[inline]
    pub fn update<R>(&mut self, name: &[u8], change: impl FnOnce(&mut Items<V>) -> R) -> R {
        self.modify(|items, walk| {
            if let Some(walk) = walk {
                save(walk, items, name);
            }
            change(items)
        })
    }

    /// Appends the items, of about `content_bytes` in total, to `snapshot`.
    pub fn add_to_snapshot(
        &mut self,
        snapshot: &mut ValueSnapshot,
        content_bytes: usize,
        serialize: SerializeItem<V>,
    ) -> Result<(), Indivisible> {
        let progress = NameMapProgress {
            serialize,
            cursor: None,
            changed: BTreeSet::new(),
            next_part: Vec::new(),
            next_number: snapshot.reserve_numbers(None),
        };
        self.share(snapshot, content_bytes, progress)
    }
}

/// Serializes the item `name` if it is pending, and saves the next part if that fills it.
fn save<V>(walk: &mut Walk<NameMapProgress<V>>, items: &Items<V>, name: &[u8]) {
    let Walk { progress, writer } = walk;
    let is_visited = progress.cursor.as_deref().is_some_and(|last| name <= last);
    if is_visited || !progress.changed.insert(name.into()) {
        return;
    }
    if let Some(item) = items.get(name) {
        (progress.serialize)(name, item, &mut progress.next_part);
    }
    if progress.next_part.len() >= SNAPSHOT_PART_BYTES {
        writer.save(progress.take_number(), |out| {
            out.append(&mut progress.next_part)
        });
    }
}
