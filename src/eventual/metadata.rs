//! The CRDT metadata of one database: timestamps, counters and tombstones.

use std::collections::{BTreeMap, HashMap, HashSet};

use foldhash::fast::FixedState;

use crate::keyspace::{EntryRef, Hash64};

use super::Stamp;
use super::state::{Part, State, Times};

/// Of a key that was changed since it was set. What the entry has for a version is when that was last.
#[derive(Debug, Clone, Default)]
pub struct KeyMeta {
    pub written: Stamp,
    pub touched: Stamp,
    pub counter: Option<Box<Counter>>,
}

/// A number that several nodes may add to. The entry has the sum.
#[derive(Debug, Clone, Default)]
pub struct Counter {
    /// What it was set to; `None` where it began with nothing.
    pub base: Option<i64>,
    /// Id of the part that this replica adds to; 0: it has none.
    pub local_id: u64,
    /// By id.
    pub parts: Vec<Part>,
}

/// A key that is gone.
#[derive(Debug, Clone, Copy)]
pub struct Tombstone {
    pub written: Stamp,
    pub touched: Stamp,
    /// Unix ms; 0: it was deleted.
    pub expires_at_ms: u64,
    pub slot: u16,
    /// When this replica heard of it, in s of the steady clock.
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

/// The books of a database.
#[derive(Default)]
pub struct Metadata {
    pub key_meta: HashMap<Hash64, KeyMeta, FixedState>,
    /// In the order of scans ([`Hash64::sort_key`]).
    pub tombstones: BTreeMap<u64, Tombstone>,
    /// What began up to here is gone.
    pub floor: Stamp,
    /// The newest stamp there ever was.
    pub newest: Stamp,
    /// Where the search for keys below a floor that came from another node goes on, in the order of scans.
    pub sweep: Option<u64>,
    /// Keys that the other nodes are to hear of.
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

    /// The times of a key that is there.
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

    /// Up to where a floor has to rise to take all of a key.
    pub fn latest_start(&self, hash: Hash64, entry: EntryRef<'_>) -> Stamp {
        let meta = self.key_meta(hash);
        let counter = meta.and_then(|one| one.counter.as_deref());
        let parts = counter.iter().flat_map(|counter| &counter.parts);
        let written = meta.map_or(Stamp(entry.version()), |one| one.written);
        parts.map(|part| part.started).fold(written, Stamp::max)
    }

    /// All that is known of a key that is there.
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
