//! What a write to a key may multiply: the size of a large value, of a JSON document, or of a Bloom filter's imminent
//! layer.
//!
//! The core that admits a request cannot look at the key, so the shards of a process publish these sizes, rounded up to
//! a power of two. A key can displace another's hint until that one is written again. Hints only delay requests, and are
//! no part of a command's result.

use std::sync::atomic::{AtomicU8, AtomicU32, Ordering::Relaxed};

use xxhash_rust::xxh3::xxh3_64;

use crate::base::limits::{LARGE_ENTRY_BYTES_MIN, SIZE_HINT_BYTES_MIN, SIZE_HINT_SLOTS};
use crate::data::value::ValueRef;

use super::table::{Hash64, KeyHasher};

/// The bits of a slot that hold the logarithm of the size. The others are a part of the key's hash.
const POWER_MASK: u32 = 0x1F;

static SLOTS: [AtomicU32; SIZE_HINT_SLOTS] = [const { AtomicU32::new(0) }; _];

fn slot_and_tag(key: &[u8]) -> (&'static AtomicU32, u32) {
    let hash = xxh3_64(key);
    (
        &SLOTS[hash as usize % SIZE_HINT_SLOTS],
        (hash >> 32) as u32 & !POWER_MASK,
    )
}

/// Publishes the hint for a value that was stored or changed at `key`.
#[inline]
pub fn record_size_hint(key: &[u8], value: ValueRef<'_>) {
    match value {
        ValueRef::Json(json) => record(key, json.packed_len()),
        ValueRef::Bloom(filter) => record(key, filter.outline().imminent_layer_bytes()),
        _ => {}
    }
}

fn record(key: &[u8], bytes: usize) {
    let (slot, tag) = slot_and_tag(key);
    let before = slot.load(Relaxed);
    let after = match bytes >= SIZE_HINT_BYTES_MIN {
        true => tag | bytes.next_power_of_two().ilog2(),
        false if before & !POWER_MASK == tag => 0,
        false => before,
    };
    // The cores share these cache lines, so an unchanged value is not written.
    if after != before {
        slot.store(after, Relaxed);
    }
}

/// The hint for `key` in any database. Without one, the size is below [`SIZE_HINT_BYTES_MIN`] or unknown.
#[inline]
pub fn size_hint(key: &[u8]) -> Option<usize> {
    let (slot, tag) = slot_and_tag(key);
    let hint = slot.load(Relaxed);
    (hint & !POWER_MASK == tag).then_some(1 << (hint & POWER_MASK))
}

/// The logarithm of the size of the largest entry so far, among the keys that share a slot.
static ENTRY_POWERS: [AtomicU8; SIZE_HINT_SLOTS] = [const { AtomicU8::new(0) }; _];

fn entry_power(hash: Hash64) -> &'static AtomicU8 {
    &ENTRY_POWERS[hash.sort_key() as usize % SIZE_HINT_SLOTS]
}

/// Records the size of an entry that was stored or changed. `largest_bytes` is the maximum of its database.
#[inline]
pub(super) fn record_entry_size(largest_bytes: &mut usize, hash: Hash64, bytes: usize) {
    *largest_bytes = bytes.max(*largest_bytes);
    if bytes >= LARGE_ENTRY_BYTES_MIN {
        let (slot, power) = (entry_power(hash), bytes.next_power_of_two().ilog2() as u8);
        if power > slot.load(Relaxed) {
            slot.fetch_max(power, Relaxed);
        }
    }
}

/// A bound on the size of `key`'s entry in any database with this hash seed. `None` if it is below
/// [`LARGE_ENTRY_BYTES_MIN`].
pub fn large_entry_bytes(seed: u64, key: &[u8]) -> Option<usize> {
    let power = entry_power(KeyHasher::new(seed).hash(key)).load(Relaxed);
    (power > 0).then(|| 1 << power)
}
