//! Digests of a keyspace or a range of it, for `DEBUG DIGEST`, tests and divergence checks.
//!
//! Computing a digest blocks the shard, so a large keyspace is digested in slices, each at its own log position. A
//! slice ([`ScanOrderRange`]) is a range of the scan order, the order of key hashes, which is the same on every node
//! with any number of shards.

use crate::base::slot::{SlotRange, slot_of};
use crate::data::value::Digest;
use crate::data::value::chunk::{self, Record};

use super::Keyspace;
use super::entry::EntryRef;

/// The most leading bits of a scan position that can identify a slice.
const PREFIX_BITS_MAX: u8 = 32;

/// A slice of the keyspace: the scan positions whose top `prefix_bits` bits equal `prefix`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScanOrderRange {
    prefix_bits: u8,
    prefix: u32,
}

impl ScanOrderRange {
    /// The entire scan order.
    pub const ALL: ScanOrderRange = ScanOrderRange {
        prefix_bits: 0,
        prefix: 0,
    };

    /// The largest slice that starts at `start` and has a prefix of at least `prefix_bits` bits. `start` is the top 32
    /// bits of a scan position: 0, or the end of another slice.
    pub fn starting_at(start: u32, prefix_bits: u8) -> ScanOrderRange {
        let prefix_bits =
            prefix_bits.max(PREFIX_BITS_MAX.saturating_sub(start.trailing_zeros() as u8));
        let prefix_bits = prefix_bits.min(PREFIX_BITS_MAX);
        let prefix = (u64::from(start) >> (PREFIX_BITS_MAX - prefix_bits)) as u32;
        ScanOrderRange {
            prefix_bits,
            prefix,
        }
    }

    /// The start of the next slice, or `None` after the last.
    pub fn end(self) -> Option<u32> {
        let end = (u64::from(self.prefix) + 1) << (PREFIX_BITS_MAX - self.prefix_bits);
        u32::try_from(end).ok()
    }

    /// Encodes the slice as one integer.
    pub fn to_code(self) -> u64 {
        u64::from(self.prefix_bits) << 32 | u64::from(self.prefix)
    }

    /// Decodes [`ScanOrderRange::to_code`]. `None` if the code is invalid.
    pub fn from_code(code: u64) -> Option<ScanOrderRange> {
        let (prefix_bits, prefix) = (u8::try_from(code >> 32).ok()?, code as u32);
        let is_valid = prefix_bits <= PREFIX_BITS_MAX && u64::from(prefix) < 1 << prefix_bits;
        is_valid.then_some(ScanOrderRange {
            prefix_bits,
            prefix,
        })
    }

    /// The slice's first and last scan position.
    pub fn bounds(self) -> (u64, u64) {
        let width = u64::MAX
            .checked_shr(u32::from(self.prefix_bits))
            .unwrap_or(0);
        let first = u64::from(self.prefix)
            .checked_shl(64 - u32::from(self.prefix_bits))
            .unwrap_or(0);
        (first, first | width)
    }
}

impl Keyspace {
    /// The digest of all entries. It includes expired entries that are not yet removed, so it depends only on the log,
    /// not on the time. Shard digests sum to the node's digest. O(bytes of the keyspace).
    pub fn digest(&self) -> Digest {
        self.digest_of_slots(SlotRange::ALL)
    }

    /// Like [`Keyspace::digest`], but only of the keys in `slots`.
    pub fn digest_of_slots(&self, slots: SlotRange) -> Digest {
        let (mut digest, mut bytes) = (Digest::default(), Vec::new());
        for (db, database) in self.databases.iter().enumerate() {
            let entries = database.table().iter();
            for entry in entries.filter(|entry| is_in_slots(*entry, slots)) {
                digest += digest_of_entry(db as u8, entry, &mut bytes);
            }
        }
        digest
    }

    /// Visits each entry of a slice, including expired ones, with its database number. O(entries of the slice + a
    /// segment of each table).
    pub fn for_each_in_range(
        &mut self,
        slice: ScanOrderRange,
        mut visit: impl FnMut(u8, EntryRef<'_>),
    ) {
        let (first, last) = slice.bounds();
        for (db, database) in self.databases.iter_mut().enumerate() {
            let table = &mut database.table;
            table.for_each_between(first, last, |entry| visit(db as u8, entry.view()));
        }
    }

    /// The digest of a slice's entries in `slots`, for divergence checks. `round` is any number, and selects which part
    /// of a large value is sampled. For the same `round`, the digests of all slices add up to that of
    /// [`ScanOrderRange::ALL`]. Read-only. O(bytes of the slice + a segment of each table).
    pub fn sampled_digest(
        &mut self,
        slice: ScanOrderRange,
        slots: SlotRange,
        round: u64,
    ) -> Digest {
        let (mut digest, mut bytes) = (Digest::default(), Vec::new());
        let (first, last) = slice.bounds();
        for (db, database) in self.databases.iter_mut().enumerate() {
            database.table.for_each_between(first, last, |mut entry| {
                if !is_in_slots(entry.view(), slots) {
                    return;
                }
                let expires_at_ms = entry.view().expires_at_ms();
                digest += entry.modify(|entry| {
                    entry.with_value(|key, value| {
                        chunk::sample_digest(&mut bytes, db as u8, key, expires_at_ms, value, round)
                    })
                });
            });
        }
        digest
    }
}

fn is_in_slots(entry: EntryRef<'_>, slots: SlotRange) -> bool {
    slots == SlotRange::ALL || slots.contains(slot_of(entry.key()))
}

fn digest_of_entry(db: u8, entry: EntryRef<'_>, bytes: &mut Vec<u8>) -> Digest {
    bytes.clear();
    let (expires_at_ms, version) = (entry.expires_at_ms(), entry.version());
    chunk::put_entry(
        bytes,
        db,
        entry.key(),
        expires_at_ms,
        version,
        entry.value(),
    );
    match chunk::read_record(bytes) {
        Ok((Record::Entry(record), _)) => record.digest(),
        _ => Digest::default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn populated_keyspace(keys: u64) -> Keyspace {
        let mut keyspace = Keyspace::new(7);
        for n in 0..keys {
            let db = keyspace.db_mut((n % 3) as usize);
            db.set_string(format!("key:{n}").as_bytes(), b"value", n);
        }
        keyspace
    }

    #[test]
    fn slice_digests_add_up_for_any_slice_size() {
        for keys in [0, 1, 10, 5000] {
            let mut keyspace = populated_keyspace(keys);
            let total = keyspace.sampled_digest(ScanOrderRange::ALL, SlotRange::ALL, 3);
            assert_eq!(total.entry_count(), keys);
            for prefix_bits in [0, 1, 5, 11] {
                let (mut sum, mut start, mut slices) = (Digest::default(), Some(0), 0);
                while let Some(at) = start {
                    // Mix in smaller slices, as the divergence check does after a slice took too long.
                    let finer = u8::from(slices % 3 == 1 && prefix_bits > 0);
                    let slice = ScanOrderRange::starting_at(at, prefix_bits + finer);
                    assert_eq!(ScanOrderRange::from_code(slice.to_code()), Some(slice));
                    sum += keyspace.sampled_digest(slice, SlotRange::ALL, 3);
                    start = slice.end();
                    slices += 1;
                }
                assert_eq!(sum, total, "{keys} keys in {slices} slices");
            }
        }
    }

    #[test]
    fn a_changed_key_changes_the_digest_of_its_slice_alone() {
        let (mut keyspace, prefix_bits) = (populated_keyspace(1000), 4);
        let slices: Vec<ScanOrderRange> = (0..16)
            .map(|prefix| ScanOrderRange {
                prefix_bits,
                prefix,
            })
            .collect();
        let digests = |keyspace: &mut Keyspace| -> Vec<Digest> {
            slices
                .iter()
                .map(|slice| keyspace.sampled_digest(*slice, SlotRange::ALL, 3))
                .collect()
        };
        let before = digests(&mut keyspace);
        keyspace.db_mut(0).set_string(b"key:3", b"other", 1);
        let after = digests(&mut keyspace);
        let changed = before
            .iter()
            .zip(&after)
            .filter(|(slice, other)| slice != other);
        assert_eq!(changed.count(), 1);
    }

    #[test]
    fn invalid_slice_codes_are_rejected() {
        assert_eq!(ScanOrderRange::from_code(33 << 32), None);
        assert_eq!(ScanOrderRange::from_code(1 << 32 | 2), None);
        let last = ScanOrderRange::starting_at(u32::MAX, 0);
        assert_eq!(
            (last.end(), last.to_code()),
            (None, 32 << 32 | u64::from(u32::MAX))
        );
    }
}
