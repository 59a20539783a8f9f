//! The CRDT metadata of one database: timestamps, counters and tombstones.

use std::collections::{BTreeMap, HashMap, HashSet};

use foldhash::fast::FixedState;

use crate::data::keyspace::{EntryRef, Hash64};

use super::Stamp;
use super::state::{Part, State, Times};

/// Extra metadata of a key that was modified after its last `SET`. The entry's version is its newest stamp.
#[derive(Debug, Clone, Default)]
pub struct KeyMeta {
    pub written: Stamp,
    pub touched: Stamp,
    pub counter: Option<Box<Counter>>,
}

/// A number that several nodes may add to. The entry has the sum.
#[derive(Debug, Clone, Default)]
pub struct Counter {
    /// The value of the last `SET`; `None` if an increment created the key.
    pub base: Option<i64>,
    /// The id of the part that this replica increments, or 0 if it has none.
    pub local_id: u64,
    /// Sorted by id.
    pub parts: Vec<Part>,
}

/// The record of a deleted or expired key.
#[derive(Debug, Clone, Copy)]
pub struct Tombstone {
    pub written: Stamp,
    pub touched: Stamp,
    /// Unix ms; 0 if the key was deleted explicitly.
    pub expires_at_ms: u64,
    pub slot: u16,
    /// When this replica created the tombstone, in seconds of the steady clock.
    pub since_s: u32,
}

impl Tombstone {
    pub fn times(&self) -> Times {
        Times {
            written: self.written,
            expiry_changed: self.touched,
            newest: self.newest(),
            expires_at_ms: self.expires_at_ms,
        }
    }

    pub fn newest(&self) -> Stamp {
        self.written.max(self.touched)
    }
}

/// The CRDT metadata of one database.
#[derive(Default)]
pub struct Metadata {
    pub key_meta: HashMap<Hash64, KeyMeta, FixedState>,
    /// Keyed by scan position ([`Hash64::sort_key`]).
    pub tombstones: BTreeMap<u64, Tombstone>,
    /// Values and counter parts that started at or before this stamp are deleted.
    pub floor: Stamp,
    /// The newest stamp seen.
    pub newest: Stamp,
    /// The scan cursor of the sweep that removes keys below the floor, while one is in progress.
    pub sweep: Option<u64>,
    /// Keys to push to the other nodes.
    pub changed: HashSet<Hash64, FixedState>,
}

impl Metadata {
    #[inline]
    pub fn key_meta(&self, hash: Hash64) -> Option<&KeyMeta> {
        match self.key_meta.is_empty() {
            true => None,
            false => self.key_meta.get(&hash),
        }
    }

    #[inline]
    pub fn tombstone(&self, hash: Hash64) -> Option<&Tombstone> {
        match self.tombstones.is_empty() {
            true => None,
            false => self.tombstones.get(&hash.sort_key()),
        }
    }

    /// The stamps and expiry of an existing key.
    #[inline]
    pub fn times_of(&self, hash: Hash64, entry: EntryRef<'_>) -> Times {
        let newest = Stamp(entry.version());
        let meta = self.key_meta(hash);
        Times {
            written: meta.map_or(newest, |meta| meta.written),
            expiry_changed: meta.map_or(newest, |meta| meta.touched),
            newest,
            expires_at_ms: entry.expires_at_ms(),
        }
    }

    /// The newest start stamp of a key's value and counter parts. A floor at this stamp deletes the whole key.
    pub fn latest_start(&self, hash: Hash64, entry: EntryRef<'_>) -> Stamp {
        let meta = self.key_meta(hash);
        let counter = meta.and_then(|one| one.counter.as_deref());
        let parts = counter.iter().flat_map(|counter| &counter.parts);
        let written = meta.map_or(Stamp(entry.version()), |one| one.written);
        parts.map(|part| part.started).fold(written, Stamp::max)
    }

    /// The full CRDT state of an existing key.
    pub fn state_of(&self, hash: Hash64, entry: EntryRef<'_>) -> State {
        let counter = self.key_meta(hash).and_then(|one| one.counter.as_deref());
        let text = || entry.string().map(|text| text.as_bytes().into_owned());
        State {
            times: self.times_of(hash, entry),
            value: match counter {
                Some(counter) => counter.base.map(|base| base.to_string().into_bytes()),
                None => Some(text().unwrap_or_default()),
            },
            parts: counter.map_or_else(Vec::new, |counter| counter.parts.clone()),
        }
    }
}
