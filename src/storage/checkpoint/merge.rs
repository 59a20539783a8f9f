//! Merges the rows (fjall key-value pairs, see `row.rs`) of a checkpoint's *layers*: its full base and the incremental
//! checkpoints on top of it. The newest row of each key wins. A *removal row* is a tombstone for a deleted key.

use std::cmp::Ordering;
use std::collections::binary_heap::PeekMut;
use std::collections::{BinaryHeap, HashSet};
use std::ops::{Bound, Range};

use fjall::{Keyspace, UserKey, UserValue};

use crate::base::disk;
use crate::base::error::find_os_error;
use crate::base::limits::DATABASES;
use crate::base::slot::SLOTS;
use crate::data::value::DeserializeError;
use crate::storage::lsm::to_io_error;

use super::layer_pool::LayerKeyspace;
use super::meta::Layer;
use super::row::{
    LayerChecksum, META_SLOT, REMOVAL_ROW_PREFIX_BYTES, SLOT_DB_PREFIX_BYTES, entry_name, is_pack,
    removal_rows, verify_row,
};

/// For each slot and database, the oldest layer whose rows are still live. Each layer lists the slots and databases
/// that it inherits from older layers; everywhere else, the rows of older layers are obsolete.
pub(super) struct OldestLiveLayers(Vec<[u8; DATABASES]>);

impl OldestLiveLayers {
    /// Takes O(slots × databases × layers) time.
    pub fn new(layers: &[Layer]) -> OldestLiveLayers {
        let mut oldest_live_layers = vec![[0; DATABASES]; SLOTS];
        for (number, layer) in (0u8..).zip(layers).skip(1) {
            let inherited = layer.inherited_databases_by_slot();
            for (oldest_live_layers, inherited) in oldest_live_layers.iter_mut().zip(inherited) {
                for (db, min_layer) in oldest_live_layers.iter_mut().enumerate() {
                    if inherited >> db & 1 == 0 {
                        *min_layer = number;
                    }
                }
            }
        }
        OldestLiveLayers(oldest_live_layers)
    }

    /// Whether the rows of `layer` are still live in the slot and database of the row key `key`.
    fn is_live(&self, layer: usize, key: &[u8]) -> bool {
        let Some(([high, low, db], _)) = key.split_first_chunk() else {
            return true;
        };
        let slot = u16::from_be_bytes([*high, *low]) as usize;
        let min_layer = self.0.get(slot).and_then(|slot| slot.get(*db as usize));
        min_layer.is_none_or(|min_layer| layer >= *min_layer as usize)
    }
}

/// A verified row, with the index of its layer.
pub(super) struct Row {
    pub key: UserKey,
    pub value: UserValue,
    pub layer: usize,
}

/// A read error, with the layer and the row key at which it occurred.
pub(super) struct RowError {
    pub layer: usize,
    pub row: UserKey,
    pub kind: RowErrorKind,
}

pub(super) enum RowErrorKind {
    /// The storage engine failed to read the row that follows [`RowError::row`].
    Unreadable(fjall::Error),
    /// The row failed verification.
    Corrupt(DeserializeError),
}

/// An iterator over one sorted key range of one layer.
struct RowCursor {
    rows: fjall::Iter,
    /// The keyspace and key range that `rows` iterates over.
    range: Box<(Keyspace, Range<UserKey>)>,
    /// The key and value of the row that the merge takes next from this cursor.
    key: UserKey,
    value: UserValue,
    /// The length of the row key prefix that is skipped when keys are compared. Nonzero only for removal rows.
    prefix_bytes: usize,
    layer: usize,
}

/// A merging iterator over all layers' rows in a range of slots.
pub(super) struct LayerMerge<'l> {
    oldest_live_layers: &'l OldestLiveLayers,
    /// The cursor with the lowest key is on top; ties go to the newest layer.
    cursors: BinaryHeap<RowCursor>,
    /// The key of the row that was merged last, and its [`RowCursor::prefix_bytes`].
    last_row: Option<(UserKey, usize)>,
    /// The Redis keys that incremental layers set or remove in the slot and database of `last_row`. A *pack* is a row
    /// of the base that holds many Redis keys. Packs sort after the rows of single keys, and their content is filtered
    /// against this set.
    superseded_keys: HashSet<Box<[u8]>, foldhash::fast::RandomState>,
    /// The checksum of all rows read, per layer.
    pub checksums: Vec<LayerChecksum>,
}

impl<'l> LayerMerge<'l> {
    /// Starts reading `slots` from all layers. `keyspaces` has one fjall keyspace per layer.
    pub fn new(
        layers: &[Layer],
        keyspaces: &[LayerKeyspace],
        oldest_live_layers: &'l OldestLiveLayers,
        slots: Range<u16>,
    ) -> Result<Self, RowError> {
        let mut merge = LayerMerge {
            oldest_live_layers,
            cursors: BinaryHeap::new(),
            last_row: None,
            superseded_keys: HashSet::default(),
            checksums: vec![LayerChecksum::default(); layers.len()],
        };
        let [first, end] = [slots.start, slots.end].map(u16::to_be_bytes);
        for (number, (layer, keyspace)) in layers.iter().zip(keyspaces).enumerate() {
            merge.add_cursor(number, 0, keyspace, first.into()..end.into())?;
            let runs = if slots.start < META_SLOT {
                layer.removal_run_count
            } else {
                0
            };
            for run in 0..runs {
                let keys = removal_rows(run, &slots);
                merge.add_cursor(number, REMOVAL_ROW_PREFIX_BYTES, keyspace, keys)?;
            }
        }
        Ok(merge)
    }

    fn add_cursor(
        &mut self,
        layer: usize,
        prefix_bytes: usize,
        keyspace: &Keyspace,
        keys: Range<UserKey>,
    ) -> Result<(), RowError> {
        let mut cursor = RowCursor::new(layer, prefix_bytes, keyspace, keys);
        if let Some((key, value)) = cursor.read(&mut self.checksums[layer])? {
            (cursor.key, cursor.value) = (key, value);
            self.cursors.push(cursor);
        }
        Ok(())
    }

    /// Returns the next live row, or `None` at the end.
    pub fn next(&mut self) -> Result<Option<Row>, RowError> {
        while let Some(mut cursor) = self.cursors.peek_mut() {
            let (layer, prefix_bytes) = (cursor.layer, cursor.prefix_bytes);
            let (key, value) = match cursor.read(&mut self.checksums[layer])? {
                Some((key, value)) => (
                    std::mem::replace(&mut cursor.key, key),
                    std::mem::replace(&mut cursor.value, value),
                ),
                None => {
                    let ended = PeekMut::pop(cursor);
                    (ended.key, ended.value)
                }
            };
            let merged = &key[prefix_bytes..];
            let last = self.last_row.as_ref();
            if last.is_some_and(|(key, prefix_bytes)| key[*prefix_bytes..] == *merged) {
                continue;
            }
            let group = last
                .and_then(|(key, prefix_bytes)| key[*prefix_bytes..].get(..SLOT_DB_PREFIX_BYTES));
            if !self.superseded_keys.is_empty() && group != merged.get(..SLOT_DB_PREFIX_BYTES) {
                self.superseded_keys = HashSet::default();
            }
            if layer > 0 {
                self.superseded_keys
                    .extend(entry_name(merged).map(Box::from));
            }
            self.last_row = Some((key.clone(), prefix_bytes));
            if prefix_bytes == 0 && self.oldest_live_layers.is_live(layer, merged) {
                return Ok(Some(Row { key, value, layer }));
            }
        }
        Ok(None)
    }

    /// Whether an incremental layer has overwritten or removed `key`, which is one of the Redis keys packed into `row`.
    /// `row` must be the row that [`LayerMerge::next`] returned last.
    #[inline]
    pub fn is_packed_key_superseded(&self, row: &Row, key: &[u8]) -> bool {
        !self.superseded_keys.is_empty() && is_pack(&row.key) && self.superseded_keys.contains(key)
    }
}

/// One layer's verified rows in the range `keys`.
pub(super) fn read_rows(
    layer: usize,
    keyspace: &Keyspace,
    keys: Range<UserKey>,
) -> impl Iterator<Item = Result<Row, RowError>> + use<> {
    let mut cursor = RowCursor::new(layer, 0, keyspace, keys);
    std::iter::from_fn(move || {
        let row = cursor.read(&mut LayerChecksum::default()).transpose()?;
        Some(row.map(|(key, value)| {
            cursor.key = key.clone();
            Row { key, value, layer }
        }))
    })
}

impl RowCursor {
    fn new(layer: usize, prefix_bytes: usize, keyspace: &Keyspace, keys: Range<UserKey>) -> Self {
        RowCursor {
            rows: keyspace.range(keys.clone()),
            range: Box::new((keyspace.clone(), keys)),
            key: UserKey::new(&[]),
            value: UserValue::new(&[]),
            prefix_bytes,
            layer,
        }
    }

    /// Reads and verifies the row after `self.key`.
    fn read(
        &mut self,
        checksum: &mut LayerChecksum,
    ) -> Result<Option<(UserKey, UserValue)>, RowError> {
        let row = match self.rows.next().map(fjall::Guard::into_inner) {
            Some(Err(error)) if is_out_of_file_descriptors(&error) => self.read_with_new_iterator(),
            row => row,
        };
        let Some(row) = row else {
            return Ok(None);
        };
        let fault = |row: &UserKey, kind| RowError {
            layer: self.layer,
            row: row.clone(),
            kind,
        };
        let (key, value) =
            row.map_err(|error| fault(&self.key, RowErrorKind::Unreadable(error)))?;
        *checksum += verify_row(&key, &value)
            .map_err(|reason| fault(&key, RowErrorKind::Corrupt(reason)))?;
        Ok(Some((key, value)))
    }

    /// Reads the row after `self.key` with a new iterator, retrying until a file descriptor is free for the table file.
    #[cold]
    fn read_with_new_iterator(&mut self) -> Option<fjall::Result<(UserKey, UserValue)>> {
        let (keyspace, keys) = &*self.range;
        let start = match self.key.is_empty() {
            true => Bound::Included(keys.start.clone()),
            false => Bound::Excluded(self.key.clone()),
        };
        let row = disk::retry_open(keyspace.path(), || {
            self.rows = keyspace.range((start.clone(), Bound::Excluded(keys.end.clone())));
            match self.rows.next().map(fjall::Guard::into_inner) {
                Some(Err(error)) if is_out_of_file_descriptors(&error) => Err(to_io_error(error)),
                row => Ok(row),
            }
        });
        row.unwrap_or_else(|error| Some(Err(error.into())))
    }

    fn comparison_key(&self) -> &[u8] {
        self.key.get(self.prefix_bytes..).unwrap_or_default()
    }

    fn is_removal(&self) -> bool {
        self.prefix_bytes > 0
    }
}

fn is_out_of_file_descriptors(error: &fjall::Error) -> bool {
    find_os_error(error).is_some_and(|error| disk::is_out_of_descriptors(&error))
}

impl Ord for RowCursor {
    fn cmp(&self, other: &Self) -> Ordering {
        let lower_key = || other.comparison_key().cmp(self.comparison_key());
        lower_key()
            .then(self.layer.cmp(&other.layer))
            // Within a layer, a key's own row wins over its removal row: the key was recreated.
            .then(other.is_removal().cmp(&self.is_removal()))
    }
}

impl PartialOrd for RowCursor {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for RowCursor {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for RowCursor {}
