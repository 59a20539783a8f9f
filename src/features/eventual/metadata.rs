//! The CRDT metadata of one eventually consistent database: timestamps ([`Stamp`]), counters and tombstones.

use std::collections::{HashMap, HashSet};

use foldhash::fast::FixedState;

use crate::data::keyspace::{EntryRef, Hash64};

use super::Stamp;
use super::model::{CounterContribution, CrdtState, KeyStamps};
use super::tombstones::{Tombstone, Tombstones};

/// Extra metadata for a key that was incremented, or whose expiry changed, after its last `SET`. The key's newest
/// timestamp is not here: it is stored as the version of the keyspace entry.
#[derive(Debug, Clone, Default)]
pub struct KeyMeta {
    pub write_stamp: Stamp,
    pub expiry_stamp: Stamp,
    pub counter: Option<Box<Counter>>,
}

/// A counter that several nodes may increment concurrently. Each node's increments form a separate contribution, and
/// the keyspace entry holds the total.
#[derive(Debug, Clone, Default)]
pub struct Counter {
    /// The value of the last `SET`; `None` if an increment created the key.
    pub base_value: Option<i64>,
    /// The id of the contribution that this node adds to, or 0 if it has none.
    pub own_id: u64,
    /// The contributions of all nodes, sorted by id.
    pub contributions: Vec<CounterContribution>,
}

/// The CRDT metadata of one database.
#[derive(Default)]
pub struct DatabaseMetadata {
    pub key_meta: HashMap<Hash64, KeyMeta, FixedState>,
    pub tombstones: Tombstones,
    /// The keys that were exposed when they changed during an outage (`collection.rs`), each with the
    /// [`Tombstone::data_stamp`] that its first such change has replaced.
    pub exposed_keys: HashMap<Hash64, Stamp, FixedState>,
    /// The timestamp up to which the database was flushed or evicted. A value that was written, or an
    /// increment that was made, at or before the floor counts as deleted.
    pub floor: Stamp,
    /// The newest timestamp of any local or merged write to this database.
    pub newest_stamp: Stamp,
    /// The cursor of the background scan that removes keys older than `floor`, or `None` if no such scan is in
    /// progress.
    pub sweep_cursor: Option<u64>,
    /// The hashes of the changed keys that have yet to be pushed to the other nodes.
    pub dirty_keys: HashSet<Hash64, FixedState>,
}

impl DatabaseMetadata {
    #[inline]
    pub fn key_meta(&self, hash: Hash64) -> Option<&KeyMeta> {
        match self.key_meta.is_empty() {
            true => None,
            false => self.key_meta.get(&hash),
        }
    }

    #[inline]
    pub fn tombstone(&self, hash: Hash64) -> Option<&Tombstone> {
        self.tombstones.get(hash.sort_key())
    }

    #[inline]
    pub fn counter(&self, hash: Hash64) -> Option<&Counter> {
        self.key_meta(hash)?.counter.as_deref()
    }

    /// The timestamps and expiry of an existing key.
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

    /// The latest time at which any of a key's current data originated: the maximum of its write timestamp and the
    /// start timestamps of its counter contributions. A floor at this timestamp leaves only later increments.
    pub fn newest_start_stamp(&self, hash: Hash64, entry: EntryRef<'_>) -> Stamp {
        let meta = self.key_meta(hash);
        let counter = meta.and_then(|one| one.counter.as_deref());
        let contributions = counter.iter().flat_map(|counter| &counter.contributions);
        let written = meta.map_or(Stamp(entry.version()), |one| one.write_stamp);
        contributions
            .map(|contribution| contribution.start_stamp)
            .fold(written, Stamp::max)
    }

    /// The full CRDT state of an existing key.
    pub fn state_of(&self, hash: Hash64, entry: EntryRef<'_>) -> CrdtState {
        let counter = self.counter(hash);
        let text = || entry.string().map(|text| text.as_bytes().into_owned());
        CrdtState {
            stamps: self.stamps_of(hash, entry),
            value: match counter {
                Some(counter) => counter
                    .base_value
                    .map(|base_value| base_value.to_string().into_bytes()),
                None => Some(text().unwrap_or_default()),
            },
            contributions: counter.map_or_else(Vec::new, |counter| counter.contributions.clone()),
        }
    }
}
