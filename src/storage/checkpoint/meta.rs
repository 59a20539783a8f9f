//! Checkpoint metadata, and its encoding as the *manifest* row, which identifies the newest checkpoint.
//!
//! A checkpoint consists of *layers*: a full base and any incremental ones. A layer's *rows* are fjall key-value pairs
//! (`row.rs`), written in sorted runs. A *removal row* is a tombstone for a deleted key.
//!
//! | bytes | meaning |
//! |---|---|
//! | 1 | version of this layout (currently 3) |
//! | 1 | version of the chunk format ([`CHUNK_VERSION`]) |
//! | 8 | generation: the sequence number of the checkpoint |
//! | 8, 8, 8 | term, leader and index of the last included log entry |
//! | 8 | hash table seed |
//! | 8 | number of entries (keys) |
//! | 1 | 1 if the log may end before the checkpoint's index, as after receiving it from another node; else 0 |
//! | 4, .. | length of the serialized membership, then its bytes |
//! | 2 | number of layers, including the base |
//! | .. | the layers, base first, each as in the next table |
//! | 8 | XXH3-64 of all preceding bytes |
//!
//! | bytes | meaning, for each layer |
//! |---|---|
//! | 8, 8, 8, 8 | number of its keyspace, number of rows, sum of the rows' checksums, size of the rows in bytes |
//! | 2 | number of sorted runs that hold removal rows |
//! | 2 | number of inherited ranges: slots and databases in which the rows of older layers remain valid |
//! | 2, 2, 2 | per inherited range: bitmask of databases, first slot, exclusive end slot |

use std::io;

use xxhash_rust::xxh3::xxh3_64;

use crate::base::error::Fatal;
use crate::base::limits::{CHECKPOINT_LAYER_BYTES_DIVISOR, CHECKPOINT_LAYERS_MAX};
use crate::base::slot::SLOTS;
use crate::data::value::chunk::{CHUNK_VERSION, InheritedRange};
use crate::data::value::{ByteReader, DeserializeError};

use super::row::LayerChecksum;

const MANIFEST_VERSION: u8 = 3;

/// The kind of error for a new checkpoint that would not load. It is discarded, and the next one is a full one.
pub const VERIFICATION_FAILED: io::ErrorKind = io::ErrorKind::InvalidData;

/// The cost of writing one key to a checkpoint, measured in keys scanned for changes.
const KEY_SCANS_PER_KEY_WRITE: u64 = 8;

/// A checkpoint's log position, with the membership and hash seed at that position.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CheckpointPosition {
    pub term: u64,
    pub leader: u64,
    /// The index of the last log entry that the checkpoint includes.
    pub index: u64,
    /// The serialized Raft membership at that entry. This module does not parse it.
    pub membership: Vec<u8>,
    /// The hash table seed, persisted so that `SCAN` cursors survive a restart.
    pub seed: u64,
}

/// The metadata of a complete checkpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckpointMeta {
    pub origin: CheckpointPosition,
    /// The checkpoint's sequence number, which is higher than that of every earlier complete checkpoint in this
    /// directory. It is at least the number of each layer, because releases up to 0.3.0 write their next layer to the
    /// keyspace of the next generation.
    pub generation: u64,
    /// The number of entries (keys), including expired ones not yet removed.
    pub entry_count: u64,
    /// Whether this node's log may end before the checkpoint, because the checkpoint came from another node or was
    /// written while the log waited for disk space.
    pub is_ahead_of_log: bool,
    /// Whether the checkpoint was verified after each of its layers. Not part of the manifest row, which earlier
    /// releases must read after a rollback.
    pub(super) is_verified: bool,
    /// The base, then the incremental layers, oldest first.
    pub(super) layers: Vec<Layer>,
}

/// The base or incremental layer that one checkpoint wrote.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Layer {
    /// The number of the keyspace that holds the rows. It says nothing about the layer's age.
    pub number: u64,
    pub checksum: LayerChecksum,
    /// The size of all rows, excluding storage engine overhead.
    pub bytes: u64,
    /// The number of sorted runs that hold removal rows.
    pub removal_run_count: u16,
    /// The slots and databases in which the rows of older layers remain valid. Empty for a base.
    pub inherited_ranges: Vec<InheritedRange>,
}

impl CheckpointMeta {
    /// The size of all rows, including superseded ones and excluding storage engine overhead.
    pub fn total_bytes(&self) -> u64 {
        self.layers.iter().map(|layer| layer.bytes).sum()
    }

    /// The size of the newest layer.
    pub fn newest_layer_bytes(&self) -> u64 {
        self.layers.last().map_or(0, |layer| layer.bytes)
    }

    /// Whether the next checkpoint may be incremental, that is, another layer on top of this checkpoint.
    pub(super) fn allows_incremental(&self) -> bool {
        let base_bytes = self.layers.first().map_or(0, |base| base.bytes);
        let layer_bytes = self.total_bytes() - base_bytes;
        self.is_verified
            && self.layers.len() <= CHECKPOINT_LAYERS_MAX
            && layer_bytes <= base_bytes / CHECKPOINT_LAYER_BYTES_DIVISOR
    }

    /// Estimates the cost of the next checkpoint if no more keys change, expressed as the bytes that could be written
    /// in the same time. An incremental checkpoint only scans the keys, while a full one writes them all.
    pub fn next_checkpoint_cost_bytes(&self) -> u64 {
        match self.allows_incremental() {
            true => self.total_bytes() / KEY_SCANS_PER_KEY_WRITE,
            false => self.total_bytes(),
        }
    }

    /// The error for a read that has `found` another number of entries.
    pub(super) fn entry_count_error(&self, found: u64) -> Fatal {
        let name = self.layers.last().map(Layer::keyspace_name);
        let (name, expected) = (name.unwrap_or_default(), self.entry_count);
        let what = format!("checkpoint {name}: found {found} entries, expected {expected}");
        Fatal::Corrupt { what }
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = vec![MANIFEST_VERSION, CHUNK_VERSION];
        let origin = &self.origin;
        let numbers = [
            self.generation,
            origin.term,
            origin.leader,
            origin.index,
            origin.seed,
            self.entry_count,
        ];
        put_u64s(&mut bytes, numbers);
        bytes.push(self.is_ahead_of_log as u8);
        bytes.extend_from_slice(&(origin.membership.len() as u32).to_le_bytes());
        bytes.extend_from_slice(&origin.membership);
        put_u16s(&mut bytes, [self.layers.len() as u16]);
        for layer in &self.layers {
            let LayerChecksum { rows, sum } = layer.checksum;
            put_u64s(&mut bytes, [layer.number, rows, sum, layer.bytes]);
            put_u16s(
                &mut bytes,
                [layer.removal_run_count, layer.inherited_ranges.len() as u16],
            );
            for inherited in &layer.inherited_ranges {
                put_u16s(
                    &mut bytes,
                    [
                        inherited.database_mask,
                        inherited.slot_first,
                        inherited.slot_end,
                    ],
                );
            }
        }
        bytes.extend_from_slice(&xxh3_64(&bytes).to_le_bytes());
        bytes
    }

    pub(super) fn from_bytes(bytes: &[u8]) -> Result<Self, DeserializeError> {
        let (content, checksum) = bytes
            .split_last_chunk::<8>()
            .ok_or(DeserializeError("too short"))?;
        if xxh3_64(content) != u64::from_le_bytes(*checksum) {
            return Err(DeserializeError("checksum mismatch"));
        }
        let mut reader = ByteReader::new(content);
        if (reader.byte()?, reader.byte()?) != (MANIFEST_VERSION, CHUNK_VERSION) {
            return Err(DeserializeError("written by another version of quorate"));
        }
        let generation = reader.u64()?;
        let mut origin = CheckpointPosition {
            term: reader.u64()?,
            leader: reader.u64()?,
            index: reader.u64()?,
            seed: reader.u64()?,
            membership: Vec::new(),
        };
        let entry_count = reader.u64()?;
        let is_ahead_of_log = reader.byte()? == 1;
        origin.membership = reader.field()?.to_vec();
        let layers = reader.u16()?;
        Ok(CheckpointMeta {
            origin,
            generation,
            entry_count,
            is_ahead_of_log,
            is_verified: false,
            layers: (0..layers)
                .map(|_| read_layer(&mut reader))
                .collect::<Result<_, _>>()?,
        })
    }
}

impl Layer {
    /// For each slot, the mask of the databases in which the rows of older layers remain valid.
    pub fn inherited_databases_by_slot(&self) -> Vec<u16> {
        let mut inherited = vec![0; SLOTS];
        for range in &self.inherited_ranges {
            let slots = range.slot_first as usize..(range.slot_end as usize).min(SLOTS);
            for mask in inherited.get_mut(slots).unwrap_or_default() {
                *mask |= range.database_mask;
            }
        }
        inherited
    }

    /// The name of the fjall keyspace that holds this layer's rows.
    pub fn keyspace_name(&self) -> String {
        keyspace_name(self.number)
    }
}

pub(super) fn keyspace_name(number: u64) -> String {
    format!("image-{number}")
}

/// The inverse of [`keyspace_name`].
pub(super) fn keyspace_number(name: &str) -> Option<u64> {
    name.strip_prefix("image-")?.parse().ok()
}

fn put_u64s<const N: usize>(bytes: &mut Vec<u8>, numbers: [u64; N]) {
    bytes.extend(numbers.iter().flat_map(|number| number.to_le_bytes()));
}

fn put_u16s<const N: usize>(bytes: &mut Vec<u8>, numbers: [u16; N]) {
    bytes.extend(numbers.iter().flat_map(|number| number.to_le_bytes()));
}

fn read_layer(reader: &mut ByteReader<'_>) -> Result<Layer, DeserializeError> {
    let number = reader.u64()?;
    let checksum = LayerChecksum {
        rows: reader.u64()?,
        sum: reader.u64()?,
    };
    let bytes = reader.u64()?;
    let removal_run_count = reader.u16()?;
    let inherited = (0..reader.u16()?).map(|_| {
        Ok(InheritedRange {
            database_mask: reader.u16()?,
            slot_first: reader.u16()?,
            slot_end: reader.u16()?,
        })
    });
    Ok(Layer {
        number,
        checksum,
        bytes,
        removal_run_count,
        inherited_ranges: inherited.collect::<Result<_, _>>()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_meta() -> CheckpointMeta {
        let layer = |number, bytes, inherited_ranges| Layer {
            number,
            checksum: LayerChecksum { rows: 5, sum: 99 },
            bytes,
            removal_run_count: 2,
            inherited_ranges,
        };
        let inherited_ranges = InheritedRange {
            database_mask: 3,
            slot_first: 0,
            slot_end: 99,
        };
        CheckpointMeta {
            origin: CheckpointPosition {
                term: 3,
                leader: 1,
                index: 77,
                membership: b"members".to_vec(),
                seed: 9,
            },
            generation: 12,
            entry_count: 7,
            is_ahead_of_log: true,
            is_verified: false,
            layers: vec![
                layer(10, 4096, vec![]),
                layer(12, 100, vec![inherited_ranges, inherited_ranges]),
            ],
        }
    }

    #[test]
    fn a_manifest_round_trips_and_corruption_is_rejected() {
        let meta = sample_meta();
        let bytes = meta.to_bytes();
        assert_eq!(CheckpointMeta::from_bytes(&bytes).unwrap(), meta);
        for offset in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[offset] ^= 1;
            assert!(
                CheckpointMeta::from_bytes(&flipped).is_err(),
                "byte {offset}"
            );
            assert!(
                CheckpointMeta::from_bytes(&bytes[..offset]).is_err(),
                "truncated at {offset}"
            );
        }
    }

    #[test]
    fn a_full_checkpoint_is_required_once_layers_are_too_many_or_too_large() {
        let mut meta = sample_meta();
        meta.is_verified = true;
        let layer = meta.layers[1].clone();
        assert!(meta.allows_incremental());
        assert_eq!(
            meta.next_checkpoint_cost_bytes(),
            4196 / KEY_SCANS_PER_KEY_WRITE
        );
        meta.layers[1].bytes = 4096 / CHECKPOINT_LAYER_BYTES_DIVISOR + 1;
        assert!(!meta.allows_incremental(), "too many bytes");
        assert_eq!(meta.next_checkpoint_cost_bytes(), meta.total_bytes());
        meta.layers[1].bytes = 0;
        meta.layers.resize(CHECKPOINT_LAYERS_MAX, layer.clone());
        assert!(meta.allows_incremental());
        meta.layers.push(layer);
        assert!(!meta.allows_incremental(), "too many layers");
    }
}
