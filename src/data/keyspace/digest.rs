//! Digests (checksums) of a shard's keyspace or a range of it, for `DEBUG DIGEST`, tests and the checks that replicas
//! have not diverged.
//!
//! Computing a digest blocks the shard, so a large keyspace is digested one range at a time, each at its own log
//! position. A [`ScanOrderRange`] is a range of *scan positions*. A key's scan position is derived from its hash, and
//! is the same on every node with any number of shards.

use crate::base::slot::slot_of;
use crate::base::slot_set::SlotSet;
use crate::data::value::chunk::{self, Record};
use crate::data::value::{Digest, SampleRound};

use super::Keyspace;
use super::entry::EntryRef;

/// The most leading bits of a scan position that can identify a range.
const PREFIX_BITS_MAX: u8 = 32;

/// A range of the keyspace: the keys at the scan positions whose top `prefix_bits` bits equal `prefix`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScanOrderRange {
    prefix_bits: u8,
    prefix: u32,
}

impl ScanOrderRange {
    /// The range of all scan positions.
    pub const ALL: ScanOrderRange = ScanOrderRange {
        prefix_bits: 0,
        prefix: 0,
    };

    /// The largest range that starts at `start` and has a prefix of at least `prefix_bits` bits. `start` is the top 32
    /// bits of a scan position: 0, or the end of another range.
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

    /// The start of the next range, or `None` if this range is the last.
    pub fn end(self) -> Option<u32> {
        let end = (u64::from(self.prefix) + 1) << (PREFIX_BITS_MAX - self.prefix_bits);
        u32::try_from(end).ok()
    }

    pub fn prefix_bits(self) -> u8 {
        self.prefix_bits
    }

    /// Encodes the range as one integer.
    pub fn to_u64(self) -> u64 {
        u64::from(self.prefix_bits) << 32 | u64::from(self.prefix)
    }

    /// Decodes [`ScanOrderRange::to_u64`]. `None` if the integer encodes no valid range.
    pub fn from_u64(code: u64) -> Option<ScanOrderRange> {
        let (prefix_bits, prefix) = (u8::try_from(code >> 32).ok()?, code as u32);
        let is_valid = prefix_bits <= PREFIX_BITS_MAX && u64::from(prefix) < 1 << prefix_bits;
        is_valid.then_some(ScanOrderRange {
            prefix_bits,
            prefix,
        })
    }

    /// The range's first and last scan position.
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

/// What a log entry asks every replica to compute.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DigestRequest {
    /// [`Keyspace::sampled_digest`]
    Sum(ScanOrderRange),
    /// [`Keyspace::key_digests`]. From cluster version 4 on.
    EachKey(ScanOrderRange),
}

impl DigestRequest {
    const EACH_KEY_BIT: u64 = 1 << 40;

    pub fn to_u64(self) -> u64 {
        match self {
            DigestRequest::Sum(range) => range.to_u64(),
            DigestRequest::EachKey(range) => range.to_u64() | Self::EACH_KEY_BIT,
        }
    }

    /// Decodes [`DigestRequest::to_u64`]. `None` if the integer encodes no request.
    pub fn from_u64(code: u64) -> Option<DigestRequest> {
        let range = ScanOrderRange::from_u64(code & !Self::EACH_KEY_BIT)?;
        Some(match code & Self::EACH_KEY_BIT {
            0 => DigestRequest::Sum(range),
            _ => DigestRequest::EachKey(range),
        })
    }
}

/// The checksum of one key's expiry and whole value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyDigest {
    pub db: u8,
    pub key: Vec<u8>,
    pub checksum: u64,
}

impl Keyspace {
    /// The digest of each entry that is in both the range and `slots`. O(bytes in the range).
    pub fn key_digests(&mut self, range: ScanOrderRange, slots: &SlotSet) -> Vec<KeyDigest> {
        let (mut digests, mut bytes) = (Vec::new(), Vec::new());
        let is_in_slots = slot_filter(slots);
        self.for_each_in_range(range, |db, entry| {
            if is_in_slots(entry) {
                let checksum = digest_of_entry(db, entry, &mut bytes).short_sum();
                let key = entry.key().to_vec();
                digests.push(KeyDigest { db, key, checksum });
            }
        });
        digests
    }

    /// The digest of all entries. It includes expired entries that are not yet removed, so it depends only on the log,
    /// not on the time. Shard digests sum to the node's digest. O(bytes of the keyspace).
    pub fn digest(&self) -> Digest {
        self.digest_of_slots(&SlotSet::all())
    }

    /// Like [`Keyspace::digest`], but only of the keys in `slots`.
    pub fn digest_of_slots(&self, slots: &SlotSet) -> Digest {
        let (mut digest, mut bytes) = (Digest::default(), Vec::new());
        let is_in_slots = slot_filter(slots);
        for (db, database) in self.databases.iter().enumerate() {
            let entries = database.table().iter();
            for entry in entries.filter(|entry| is_in_slots(*entry)) {
                digest += digest_of_entry(db as u8, entry, &mut bytes);
            }
        }
        digest
    }

    /// The shortest prefix with which any range covers at most four hash table segments of a database. O(databases).
    ///
    /// The size of one range says nothing about the next if keys arrive or leave in scan order, as in a slot move.
    pub fn range_prefix_bits_min(&self) -> u8 {
        let depths = self.databases().map(|database| database.table().depth());
        depths.max().unwrap_or(0).saturating_sub(2)
    }

    /// Visits each entry in the range, including expired ones, with its database number. O(entries in the range + one
    /// hash table segment per database).
    pub fn for_each_in_range(
        &mut self,
        range: ScanOrderRange,
        mut visit: impl FnMut(u8, EntryRef<'_>),
    ) {
        let (first, last) = range.bounds();
        for (db, database) in self.databases.iter_mut().enumerate() {
            let table = &mut database.table;
            table.for_each_between(first, last, |entry| visit(db as u8, entry.view()));
        }
    }

    /// The digest of the entries that are in both the range and `slots`, for comparing replicas. Only a sample of a
    /// large value is hashed; `round` selects the sample. For the same `round`, the digests of all ranges add up to
    /// that of [`ScanOrderRange::ALL`]. Changes nothing. O(bytes in the range + one hash table segment per database).
    pub fn sampled_digest(
        &mut self,
        range: ScanOrderRange,
        slots: &SlotSet,
        round: SampleRound,
    ) -> Digest {
        let (mut digest, mut bytes) = (Digest::default(), Vec::new());
        let is_in_slots = slot_filter(slots);
        let (first, last) = range.bounds();
        for (db, database) in self.databases.iter_mut().enumerate() {
            database.table.for_each_between(first, last, |mut entry| {
                if !is_in_slots(entry.view()) {
                    return;
                }
                let expires_at_ms = entry.view().expires_at_ms();
                digest += entry.modify(|entry| {
                    entry.with_value(|key, value| {
                        chunk::sampled_entry_digest(
                            &mut bytes,
                            db as u8,
                            key,
                            expires_at_ms,
                            value,
                            round,
                        )
                    })
                });
            });
        }
        digest
    }
}

/// Tests whether an entry is in `slots`, without hashing its key if that has all.
fn slot_filter(slots: &SlotSet) -> impl Fn(EntryRef<'_>) -> bool {
    let is_all = slots.is_all();
    move |entry| is_all || slots.contains(slot_of(entry.key()))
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

    const ROUND: SampleRound = SampleRound {
        number: 3,
        limits_elements: true,
    };

    fn populated_keyspace(keys: u64) -> Keyspace {
        let mut keyspace = Keyspace::new(7);
        for n in 0..keys {
            let db = keyspace.db_mut((n % 3) as usize);
            db.set_string(format!("key:{n}").as_bytes(), b"value", n);
        }
        keyspace
    }

    #[test]
    fn range_digests_add_up_to_the_total_for_any_range_size() {
        for keys in [0, 1, 10, 5000] {
            let mut keyspace = populated_keyspace(keys);
            let total = keyspace.sampled_digest(ScanOrderRange::ALL, &SlotSet::all(), ROUND);
            assert_eq!(total.entry_count(), keys);
            for prefix_bits in [0, 1, 5, 11] {
                let (mut sum, mut start, mut ranges) = (Digest::default(), Some(0), 0);
                while let Some(at) = start {
                    // Mix in smaller ranges, as the comparison of replicas does after a range took too long.
                    let finer = u8::from(ranges % 3 == 1 && prefix_bits > 0);
                    let range = ScanOrderRange::starting_at(at, prefix_bits + finer);
                    assert_eq!(ScanOrderRange::from_u64(range.to_u64()), Some(range));
                    sum += keyspace.sampled_digest(range, &SlotSet::all(), ROUND);
                    start = range.end();
                    ranges += 1;
                }
                assert_eq!(sum, total, "{keys} keys in {ranges} ranges");
            }
        }
    }

    #[test]
    fn a_changed_key_changes_only_the_digest_of_its_range() {
        let (mut keyspace, prefix_bits) = (populated_keyspace(1000), 4);
        let ranges: Vec<ScanOrderRange> = (0..16)
            .map(|prefix| ScanOrderRange {
                prefix_bits,
                prefix,
            })
            .collect();
        let digests = |keyspace: &mut Keyspace| -> Vec<Digest> {
            ranges
                .iter()
                .map(|range| keyspace.sampled_digest(*range, &SlotSet::all(), ROUND))
                .collect()
        };
        let before = digests(&mut keyspace);
        keyspace.db_mut(0).set_string(b"key:3", b"other", 1);
        let after = digests(&mut keyspace);
        let changed = before
            .iter()
            .zip(&after)
            .filter(|(range, other)| range != other);
        assert_eq!(changed.count(), 1);
    }

    #[test]
    fn minimum_prefix_bounds_each_range_when_keys_crowd_into_few_scan_positions() {
        let mut keyspace = Keyspace::new(7);
        assert_eq!(keyspace.range_prefix_bits_min(), 0);
        for key in (0..200_000).map(|n| format!("key:{n}")) {
            let db = keyspace.db_mut(3);
            if db.table().hash(key.as_bytes()).scan_position() < u64::MAX / 8 {
                db.set_string(key.as_bytes(), b"value", 1);
            }
        }
        let (mut start, mut counts) = (Some(0), Vec::new());
        while let Some(at) = start {
            let range = ScanOrderRange::starting_at(at, keyspace.range_prefix_bits_min());
            let digest = keyspace.sampled_digest(range, &SlotSet::all(), ROUND);
            counts.push(digest.entry_count());
            start = range.end();
        }
        assert!(counts.iter().sum::<u64>() > 24_000 && counts.len() <= 128);
        assert!(counts.iter().all(|count| *count <= 4 * 2016), "{counts:?}");
    }

    #[test]
    fn invalid_range_encodings_are_rejected() {
        assert_eq!(ScanOrderRange::from_u64(33 << 32), None);
        assert_eq!(ScanOrderRange::from_u64(1 << 32 | 2), None);
        let last = ScanOrderRange::starting_at(u32::MAX, 0);
        assert_eq!(
            (last.end(), last.to_u64()),
            (None, 32 << 32 | u64::from(u32::MAX))
        );
    }
}
