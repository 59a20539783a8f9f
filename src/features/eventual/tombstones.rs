//! The tombstones of one database.

use std::collections::BTreeMap;
use std::ops::RangeBounds;

use super::model::{CounterContribution, CrdtState, KeyStamps, Stamp};

/// The approximate memory of a tombstone without data, in a half-full B-tree.
pub const TOMBSTONE_BYTES: usize = 2 * size_of::<(u64, Tombstone)>();

/// The record of a deleted or expired key.
#[derive(Debug)]
pub struct Tombstone {
    pub stamps: KeyStamps,
    /// When the data that is gone had last changed, or zero if this node never had any. If the key has changed since a
    /// member became unreachable, this refers to its data before that.
    pub data_stamp: Stamp,
    /// Another node has reported that a member which it cannot reach may have that data.
    pub is_shared: bool,
    pub slot: u16,
    /// When this replica created the tombstone, in seconds on the monotonic clock.
    pub created_at_s: u32,
    pub data: Option<Box<ExpiredData>>,
}

/// The data of a key that has expired before all nodes had its last change. One of them may have renewed the key.
#[derive(Debug)]
pub struct ExpiredData {
    pub key: Vec<u8>,
    pub value: Option<Vec<u8>>,
    pub contributions: Vec<CounterContribution>,
}

impl ExpiredData {
    pub fn new(key: &[u8], state: CrdtState) -> Box<ExpiredData> {
        Box::new(ExpiredData {
            key: key.to_vec(),
            value: state.value,
            contributions: state.contributions,
        })
    }

    fn bytes(&self) -> usize {
        let runs = (self.contributions.iter()).map(|one| size_of_val(&one.later_runs[..]));
        size_of::<ExpiredData>()
            + self.key.len()
            + self.value.as_ref().map_or(0, Vec::len)
            + size_of_val(&self.contributions[..])
            + runs.sum::<usize>()
    }
}

impl Tombstone {
    pub fn state(&self) -> CrdtState {
        let data = self.data.as_deref();
        CrdtState {
            stamps: self.stamps,
            value: data.and_then(|data| data.value.clone()),
            contributions: data.map_or_else(Vec::new, |data| data.contributions.clone()),
        }
    }

    /// Whether a member that has been unreachable since `outage_start` may have the data that is gone.
    pub fn is_shared_in(&self, outage_start: Stamp) -> bool {
        self.is_shared || (Stamp(1)..=outage_start).contains(&self.data_stamp)
    }

    pub fn bytes(&self) -> usize {
        TOMBSTONE_BYTES + self.data.as_ref().map_or(0, |data| data.bytes())
    }
}

/// Tombstones by their key's scan position ([`Hash64::sort_key`](crate::data::keyspace::Hash64::sort_key)).
#[derive(Default)]
pub struct Tombstones {
    by_position: BTreeMap<u64, Tombstone>,
    bytes: usize,
}

impl Tombstones {
    pub fn count(&self) -> usize {
        self.by_position.len()
    }

    /// Their approximate memory use.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    #[inline]
    pub fn get(&self, position: u64) -> Option<&Tombstone> {
        self.by_position.get(&position)
    }

    pub fn range(
        &self,
        positions: impl RangeBounds<u64>,
    ) -> impl Iterator<Item = (u64, &Tombstone)> {
        let found = self.by_position.range(positions);
        found.map(|(position, tombstone)| (*position, tombstone))
    }

    pub fn insert(&mut self, position: u64, tombstone: Tombstone) {
        self.bytes += tombstone.bytes();
        let replaced = self.by_position.insert(position, tombstone);
        self.bytes -= replaced.as_ref().map_or(0, Tombstone::bytes);
    }

    #[inline]
    pub fn remove(&mut self, position: u64) {
        let removed = self.by_position.remove(&position);
        self.bytes -= removed.as_ref().map_or(0, Tombstone::bytes);
    }

    /// Takes note that an unreachable member may have the key's data of `stamp`. This node's own copy counts too, unless it
    /// is from after `outage_start`.
    pub fn mark_shared(&mut self, position: u64, stamp: Stamp, outage_start: Stamp) {
        if let Some(tombstone) = self.by_position.get_mut(&position) {
            let counts = outage_start == Stamp(0) || tombstone.is_shared_in(outage_start);
            let own = if counts {
                tombstone.data_stamp
            } else {
                Stamp(0)
            };
            (tombstone.data_stamp, tombstone.is_shared) = (own.max(stamp), true);
        }
    }

    /// Frees the data that a tombstone has kept.
    pub fn release_data(&mut self, position: u64) {
        let tombstone = self.by_position.get_mut(&position);
        let data = tombstone.and_then(|tombstone| tombstone.data.take());
        self.bytes -= data.map_or(0, |data| data.bytes());
    }
}
