//! The CRDT metadata of one database: timestamps, counters and tombstones.

use std::collections::{BTreeMap, HashMap, HashSet};

use foldhash::fast::FixedState;

use crate::data::keyspace::{EntryRef, Hash64};

use super::Stamp;
use super::state::{CounterPart, CrdtState, KeyStamps};

/// Extra metadata of a key that was modified after its last `SET`. The entry's version is its newest stamp.
#[derive(Debug, Clone, Default)]
pub struct KeyMeta {
    pub write_stamp: Stamp,
    pub expiry_stamp: Stamp,
    pub counter: Option<Box<Counter>>,
}

/// A counter that several nodes may increment, each in its own *part*. The keyspace entry holds the sum.
#[derive(Debug, Clone, Default)]
pub struct Counter {
    /// The value of the last `SET`; `None` if an increment created the key.
    pub base: Option<i64>,
    /// The id of the part that this replica increments, or 0 if it has none.
    pub local_id: u64,
    /// Sorted by id.
    pub parts: Vec<CounterPart>,
}

/// The record of a deleted or expired key.
#[derive(Debug, Clone, Copy)]
pub struct Tombstone {
    pub write_stamp: Stamp,
    pub expiry_stamp: Stamp,
    /// Unix ms; 0 if the key was deleted explicitly.
    pub expires_at_ms: u64,
    pub slot: u16,
    /// When this replica created the tombstone, in seconds on the monotonic clock.
    pub created_s: u32,
}

impl Tombstone {
    pub fn stamps(&self) -> KeyStamps {
        KeyStamps {
            write_stamp: self.write_stamp,
            expiry_stamp: self.expiry_stamp,
            newest_stamp: self.newest(),
            expires_at_ms: self.expires_at_ms,
        }
    }

    pub fn newest(&self) -> Stamp {
        self.write_stamp.max(self.expiry_stamp)
    }
}

/// The CRDT metadata of one database.
#[derive(Default)]
pub struct Metadata {
    pub key_meta: HashMap<Hash64, KeyMeta, FixedState>,
    /// Keyed by scan position ([`Hash64::sort_key`]).
    pub tombstones: BTreeMap<u64, Tombstone>,
    /// The stamp up to which the database was flushed or evicted. Values written, and counter parts started, at or
    /// before it count as deleted.
    pub floor: Stamp,
    /// The newest stamp seen.
    pub newest_stamp: Stamp,
    /// The scan cursor of the sweep that removes keys below the floor, while one is in progress.
    pub sweep_cursor: Option<u64>,
    /// Keys to push to the other nodes.
    pub dirty_keys: HashSet<Hash64, FixedState>,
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
    pub fn stamps_of(&self, hash: Hash64, entry: EntryRef<'_>) -> KeyStamps {
        let newest_stamp = Stamp(entry.version());
        let meta = self.key_meta(hash);
        KeyStamps {
            write_stamp: meta.map_or(newest_stamp, |meta| meta.write_stamp),
            expiry_stamp: meta.map_or(newest_stamp, |meta| meta.expiry_stamp),
            newest_stamp,
            expires_at_ms: entry.expires_at_ms(),
        }
    }

    /// The newest of a key's write stamp and its counter parts' start stamps. A floor at this stamp deletes the whole
    /// key.
    pub fn newest_start_stamp(&self, hash: Hash64, entry: EntryRef<'_>) -> Stamp {
        let meta = self.key_meta(hash);
        let counter = meta.and_then(|one| one.counter.as_deref());
        let parts = counter.iter().flat_map(|counter| &counter.parts);
        let written = meta.map_or(Stamp(entry.version()), |one| one.write_stamp);
        parts.map(|part| part.start_stamp).fold(written, Stamp::max)
    }

    /// The full CRDT state of an existing key.
    pub fn state_of(&self, hash: Hash64, entry: EntryRef<'_>) -> CrdtState {
        let counter = self.key_meta(hash).and_then(|meta| meta.counter.as_deref());
        let text = || entry.string().map(|text| text.as_bytes().into_owned());
        CrdtState {
            stamps: self.stamps_of(hash, entry),
            value: match counter {
                Some(counter) => counter.base.map(|base| base.to_string().into_bytes()),
                None => Some(text().unwrap_or_default()),
            },
            parts: counter.map_or_else(Vec::new, |counter| counter.parts.clone()),
        }
    }
}
