//! Reads a checkpoint's layers one by one, to find the entries that removal rows hide, and which of those rows the
//! tombstones contradict.

use std::collections::HashMap;
use std::ops::Range;

use crate::base::error::Fatal;
use crate::base::limits::DATABASES;
use crate::base::slot::slot_of;
use crate::base::tombstones::Tombstones;
use crate::data::value::chunk::{EntryHead, Record};
use crate::storage::checkpoint::database::CheckpointDb;
use crate::storage::checkpoint::layer_pool::LayerKeyspace;
use crate::storage::checkpoint::load::{corrupt_row, to_fatal};
use crate::storage::checkpoint::merge::{LayerMerge, OldestLiveLayers, RowError, read_rows};
use crate::storage::checkpoint::meta::CheckpointMeta;
use crate::storage::checkpoint::row::{
    META_SLOT, REMOVAL_ROW_PREFIX_BYTES, RowPrefix, RowReader, hashed_name, removal_rows,
};

use super::proof::{Counts, History, NEVER, Suspect};
use super::{HiddenKey, LayerSlots};

/// The number of slots whose key names are in memory at a time.
const SLOTS_PER_PASS: u16 = 256;

/// Reads single layers of a checkpoint.
pub(super) struct LayerReader<'c> {
    checkpoint_db: &'c CheckpointDb,
    meta: &'c CheckpointMeta,
    keyspaces: &'c [LayerKeyspace],
    all_live: OldestLiveLayers,
}

/// What a layer records of the keyspace besides its entries.
#[derive(Default)]
struct LayerState {
    /// For each slot, the mask of the databases that the layer inherits.
    inherited: Vec<u16>,
    tombstones: [Tombstones; DATABASES],
    catalog: Option<Vec<u8>>,
    slots: LayerSlots,
}

/// The newest entry of a key in the layers read so far.
struct NewestEntry {
    key: HiddenKey,
    slot: u16,
    version: u64,
    has_expiry: bool,
    /// The first later layer that has a removal row for the key.
    hidden_from: Option<usize>,
    /// See [`Suspect::possible_deletions`].
    possible_deletions: u32,
}

impl NewestEntry {
    fn new(head: EntryHead<'_>, layer: usize) -> NewestEntry {
        NewestEntry {
            key: HiddenKey {
                db: head.db,
                key: head.key.into(),
                layer,
            },
            slot: slot_of(head.key),
            version: head.version,
            has_expiry: head.expires_at_ms != 0,
            hidden_from: None,
            possible_deletions: 1 << NEVER,
        }
    }

    /// Records a removal row in `layer`. A deletion changes the slot's tombstone, unless the key had expired and the
    /// tombstone was already later than the key's last write.
    fn record_removal(&mut self, layer: usize, states: &[LayerState]) {
        let tombstones = |layer: usize| &states[layer].tombstones[usize::from(self.key.db)];
        let (before, after, slot) = (tombstones(layer - 1), tombstones(layer), self.slot);
        let is_possible = before.slot_version(slot) != after.slot_version(slot)
            || self.has_expiry && after.covers_expiry(slot, self.version)
            || !states[layer].slots.stable.contains(slot);
        self.hidden_from.get_or_insert(layer);
        self.possible_deletions |= u32::from(is_possible && self.may_be_live()) << layer;
    }

    fn may_be_live(&self) -> bool {
        self.possible_deletions >> NEVER == 1
    }

    /// `end` is the layer that supersedes the entry, or the number of layers. `None` unless the entry is hidden.
    fn into_suspect(self, end: usize) -> Option<Suspect> {
        Some(Suspect {
            hidden_in: self.hidden_from?..end,
            possible_deletions: self.possible_deletions,
            key: self.key,
        })
    }
}

pub(super) fn entry_head(record: Record<'_>) -> Option<EntryHead<'_>> {
    match record {
        Record::Entry(entry) => Some(entry.head()),
        Record::ValueStart(start) => Some(start.head),
        _ => None,
    }
}

impl<'c> LayerReader<'c> {
    pub fn new(
        checkpoint_db: &'c CheckpointDb,
        meta: &'c CheckpointMeta,
        keyspaces: &'c [LayerKeyspace],
    ) -> Self {
        LayerReader {
            checkpoint_db,
            meta,
            keyspaces,
            all_live: OldestLiveLayers::new(&[]),
        }
    }

    /// Visits one layer's records in `slots`, each with its bytes.
    pub fn for_each_record(
        &self,
        layer: usize,
        slots: Range<u16>,
        mut visit: impl FnMut(Record<'_>, &[u8]) -> Result<(), Fatal>,
    ) -> Result<(), Fatal> {
        let failed = |error| to_fatal(self.checkpoint_db, self.meta, RowError { layer, ..error });
        let (layers, keyspaces) = (
            &self.meta.layers[layer..=layer],
            &self.keyspaces[layer..=layer],
        );
        let mut rows = LayerMerge::new(layers, keyspaces, &self.all_live, slots).map_err(failed)?;
        let (mut reader, mut result) = (RowReader::default(), Ok(()));
        while result.is_ok()
            && let Some(row) = rows.next().map_err(failed)?
        {
            let read = reader.read(&row.key, &row.value, |record, bytes| {
                if result.is_ok() {
                    result = visit(record, bytes);
                }
            });
            read.map_err(|reason| corrupt_row(self.meta, layer, &row.key, &reason))?;
        }
        result
    }

    /// Reads all layers. See `Store::find_false_removals` for `layer_slots`.
    pub fn history(
        &self,
        layer_slots: impl Fn(Option<&[u8]>, Option<&[u8]>) -> LayerSlots,
    ) -> Result<History, Fatal> {
        let (mut history, mut states) = (History::default(), Vec::<LayerState>::new());
        for layer in 0..self.meta.layers.len() {
            let (mut state, counts) = self.read_metadata(layer)?;
            if let Some(previous) = states.last() {
                state.slots = layer_slots(previous.catalog.as_deref(), state.catalog.as_deref());
            }
            states.push(state);
            history.counts.push(counts);
        }
        for first in (0..META_SLOT).step_by(SLOTS_PER_PASS.into()) {
            self.add_slots(first..first + SLOTS_PER_PASS, &states, &mut history)?;
        }
        Ok(history)
    }

    fn read_metadata(&self, layer: usize) -> Result<(LayerState, Counts), Fatal> {
        let mut state = LayerState {
            inherited: self.meta.layers[layer].inherited_databases_by_slot(),
            ..LayerState::default()
        };
        let mut counts = Counts::default();
        self.for_each_record(layer, META_SLOT..META_SLOT + 1, |record, _| {
            match record {
                Record::Database {
                    db,
                    entries,
                    last_flush_version,
                } => {
                    counts.recorded[usize::from(db)] += entries;
                    state.tombstones[usize::from(db)].merge_flush_version(last_flush_version);
                }
                Record::Tombstones(block) => {
                    let tombstones = &mut state.tombstones[usize::from(block.db)];
                    block
                        .iter()
                        .for_each(|(slot, version)| tombstones.merge(slot, version));
                }
                Record::Catalog(catalog) => state.catalog = Some(catalog.to_vec()),
                _ => {}
            }
            Ok(())
        })?;
        Ok((state, counts))
    }

    /// Follows the keys of `slots` through the layers, oldest first.
    fn add_slots(
        &self,
        slots: Range<u16>,
        states: &[LayerState],
        history: &mut History,
    ) -> Result<(), Fatal> {
        let suspects = &mut history.suspects;
        let mut by_row_key: HashMap<Vec<u8>, NewestEntry> = HashMap::new();
        for (layer, state) in states.iter().enumerate() {
            let obsolete = by_row_key.extract_if(|_, entry| {
                state.inherited[usize::from(entry.slot)] >> entry.key.db & 1 == 0
            });
            suspects.extend(obsolete.filter_map(|(_, entry)| entry.into_suspect(layer)));
            self.for_each_record(layer, slots.clone(), |record, _| {
                let replaced = entry_head(record).and_then(|head| {
                    by_row_key.insert(row_key(head), NewestEntry::new(head, layer))
                });
                suspects.extend(replaced.and_then(|entry| entry.into_suspect(layer)));
                Ok(())
            })?;
            for run in 0..self.meta.layers[layer].removal_run_count {
                for row in read_rows(layer, &self.keyspaces[layer], removal_rows(run, &slots)) {
                    let row =
                        row.map_err(|error| to_fatal(self.checkpoint_db, self.meta, error))?;
                    if let Some(entry) = by_row_key.get_mut(&row.key[REMOVAL_ROW_PREFIX_BYTES..])
                        && entry.key.layer < layer
                    {
                        entry.record_removal(layer, states);
                    }
                }
            }
            for entry in by_row_key.values_mut() {
                if entry.hidden_from.is_none() {
                    history.counts[layer].visible[usize::from(entry.key.db)] += 1;
                } else if entry.may_be_live() && !state.slots.stored.contains(entry.slot) {
                    entry.possible_deletions =
                        entry.possible_deletions & !(1 << NEVER) | 1 << layer;
                }
            }
        }
        suspects.extend(
            by_row_key
                .into_values()
                .filter_map(|entry| entry.into_suspect(states.len())),
        );
        Ok(())
    }
}

/// The key of the row that the entry has, or would have outside a pack.
fn row_key(head: EntryHead<'_>) -> Vec<u8> {
    let (prefix, hashed) = (
        RowPrefix::for_entry(head.db, head.key),
        hashed_name(head.key),
    );
    [prefix.as_bytes(), hashed.as_deref().unwrap_or(head.key)].concat()
}
