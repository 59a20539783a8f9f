//! A scalable Bloom filter (Almeida et al., 2007) that equals Redis' bit for bit.
//!
//! A filter is a series of *layers*, each a plain Bloom filter. New items go to the last layer. A full one gets a
//! successor with half its error rate, so that the rates add up to less than the requested one. The *outline* is all of
//! a filter but its bitmaps. A *position* is a byte offset in the concatenation of the bitmaps.
//!
//! Invariants
//! - A filter in the keyspace has a layer, and each layer a bitmap of the size that the outline gives.
//! - Layers are only appended, so a position keeps its meaning. Checkpoints and moves track changes by position.
//! - Hashing and sizing never change: a filter would forget its items.

mod outline;
mod patch;
mod reversal;
#[cfg(test)]
mod tests;

use std::ops::Range;

use crate::base::limits::{
    BLOOM_CHUNK_BYTES, BLOOM_INLINE_FREE_BYTES_MAX, BLOOM_PART_BYTES, DIGEST_SAMPLE_BYTES,
};
use crate::base::murmur::murmur_hash64;
use crate::rt::discard;
use crate::rt::memory::round_up_to_size_class;

use super::field::{DeserializeError, put_count, put_field};
use super::parts::{Indivisible, Sequence, ValueSnapshot};
use super::recording::{self, is_recorded};
use super::type_tag::TYPE_BLOOM;
use super::{Relocator, Value, ValueVariant};

pub use outline::{BloomLayer, BloomOutline, BloomParameters, GrowthError};
pub use reversal::BloomEdit;

const HASH_SEED: u64 = 0xC6A4_A793_5BD1_E995;

/// The two hashes from which all of an item's probes follow (Kirsch and Mitzenmacher, 2006).
#[derive(Debug, Clone, Copy)]
pub struct BloomHash(u64, u64);

impl BloomHash {
    #[inline]
    pub fn of(item: &[u8]) -> BloomHash {
        let first = murmur_hash64(item, HASH_SEED);
        BloomHash(first, murmur_hash64(item, first))
    }

    /// The byte offset and the mask of each of the item's bits in `layer`.
    #[inline]
    fn probes(self, layer: &BloomLayer) -> impl Iterator<Item = (usize, u8)> + use<> {
        let bit_count = layer.bit_count;
        (0..u64::from(layer.hash_count)).map(move |probe| {
            let bit = self.0.wrapping_add(probe.wrapping_mul(self.1)) % bit_count;
            ((bit / 8) as usize, 1 << (bit % 8))
        })
    }
}

/// One allocation for each layer, so that growth copies nothing.
type Bitmaps = Vec<Vec<u8>>;

/// The default value has no layer; it is only what the first patch of a move applies to.
#[derive(Debug, Clone, Default)]
pub struct Bloom {
    outline: BloomOutline,
    bitmaps: Sequence<Bitmaps>,
    /// The total length of the bitmaps, and the memory of all layers.
    bitmap_bytes: usize,
    layer_heap_bytes: usize,
}

impl Bloom {
    /// The reply of `TYPE`: the name of the module type in Redis.
    pub const TYPE_NAME: &'static str = "MBbloom--";

    /// A filter whose bits are all 0. `outline` must be valid.
    pub fn from_outline(outline: BloomOutline) -> Bloom {
        let mut filter = Bloom::default();
        filter.extend_to(outline);
        filter
    }

    /// # Errors
    /// The outline is invalid, or the bitmaps do not have its sizes.
    pub fn from_bitmaps(
        outline: BloomOutline,
        bitmaps: Bitmaps,
    ) -> Result<Bloom, DeserializeError> {
        outline.validate()?;
        let sizes = outline.layers.iter().map(BloomLayer::bytes);
        if !sizes.eq(bitmaps.iter().map(Vec::len)) {
            return Err(DeserializeError(
                "a Bloom filter's bitmap has the wrong length",
            ));
        }
        let mut filter = Bloom::default();
        filter.outline = outline;
        bitmaps
            .into_iter()
            .for_each(|bitmap| filter.push_bitmap(bitmap));
        Ok(filter)
    }

    /// Adopts an outline that starts with layers of this filter's sizes.
    fn extend_to(&mut self, outline: BloomOutline) {
        for layer in &outline.layers[self.bitmaps.len()..] {
            self.push_bitmap(vec![0; layer.bytes()]);
        }
        self.outline = outline;
    }

    fn push_bitmap(&mut self, bitmap: Vec<u8>) {
        self.bitmap_bytes += bitmap.len();
        self.layer_heap_bytes +=
            round_up_to_size_class(bitmap.len()) + size_of::<(BloomLayer, Vec<u8>)>();
        self.bitmaps.append(|bitmaps| bitmaps.push(bitmap));
    }

    pub fn outline(&self) -> &BloomOutline {
        &self.outline
    }

    /// The layers with their bitmaps, oldest first.
    #[inline]
    pub fn layers(&self) -> impl DoubleEndedIterator<Item = (&BloomLayer, &[u8])> {
        self.outline
            .layers
            .iter()
            .zip(self.bitmaps.iter().map(Vec::as_slice))
    }

    /// The total length of the bitmaps. O(1).
    pub fn bitmap_bytes(&self) -> usize {
        self.bitmap_bytes
    }

    /// Whether the item has probably been added. O(layers x hashes).
    #[inline]
    pub fn contains(&self, hash: BloomHash) -> bool {
        // Later layers hold more items.
        self.layers().rev().any(|(layer, bitmap)| {
            hash.probes(layer)
                .all(|(offset, mask)| bitmap[offset] & mask != 0)
        })
    }

    /// The layer that a new item needs first, if the last one is full. With it, the bitmaps may take `bytes_max()`.
    ///
    /// # Errors
    /// The filter is full and cannot grow.
    #[inline]
    pub fn required_layer(
        &self,
        bytes_max: impl FnOnce() -> usize,
    ) -> Result<Option<BloomLayer>, GrowthError> {
        match self.outline.layers.last() {
            Some(last) if last.item_count >= last.capacity => {
                let room_bytes = bytes_max().saturating_sub(self.bitmap_bytes);
                self.outline.successor_of(last, room_bytes).map(Some)
            }
            _ => Ok(None),
        }
    }

    /// Adds an item that the filter does not contain. `new_layer` is the result of [`Bloom::required_layer`].
    #[inline]
    pub fn insert(&mut self, hash: BloomHash, new_layer: Option<BloomLayer>) {
        if let Some(layer) = new_layer {
            self.push_bitmap(vec![0; layer.bytes()]);
            self.outline.layers.push(layer);
        }
        let index = self.outline.layers.len() - 1;
        if is_recorded(self) {
            let layer = &self.outline.layers[index];
            let start = self.bitmap_bytes - layer.bytes();
            for (offset, _) in hash.probes(layer) {
                recording::push(BloomEdit::Byte(start + offset, self.bitmaps[index][offset]));
            }
        }
        let layer = &mut self.outline.layers[index];
        let start = self.bitmap_bytes - layer.bytes();
        for (offset, mask) in hash.probes(layer) {
            let position = start + offset;
            let changed = position..position + 1;
            self.bitmaps
                .update([changed], |bitmaps| bitmaps[index][offset] |= mask);
        }
        layer.item_count += 1;
        // A restored filter can have any count.
        self.outline.item_count = self.outline.item_count.saturating_add(1);
    }

    /// The bytes from `position` on, at most [`BLOOM_CHUNK_BYTES`] and of one layer. Empty at the end.
    pub fn chunk_at(&self, position: usize) -> &[u8] {
        let positions = position..position.saturating_add(BLOOM_CHUNK_BYTES);
        let mut spans = self.outline.spans(positions);
        spans
            .next()
            .map_or(&[], |(index, range)| &self.bitmaps[index][range])
    }

    /// Overwrites the bitmaps from `position` on.
    ///
    /// # Errors
    /// The bytes reach past the end. The filter is unchanged.
    pub fn write_at(&mut self, position: usize, mut bytes: &[u8]) -> Result<(), DeserializeError> {
        let positions = position..position.saturating_add(bytes.len());
        if positions.end > self.bitmap_bytes {
            return Err(DeserializeError("bytes past the end of a Bloom filter"));
        }
        if is_recorded(self) {
            let mut old = Vec::new();
            copy_bytes(&self.bitmaps, positions.clone(), &mut old);
            recording::push(BloomEdit::Bytes(position, old));
        }
        let spans = self.outline.spans(positions.clone());
        self.bitmaps.update([positions], |bitmaps| {
            for (index, range) in spans {
                let (head, rest) = bytes.split_at(range.len());
                bitmaps[index][range].copy_from_slice(head);
                bytes = rest;
            }
        });
        Ok(())
    }

    /// Appends the serialized form up to the bitmaps.
    fn serialize_head(&self, out: &mut Vec<u8>) {
        out.push(TYPE_BLOOM);
        put_count(self.bitmap_bytes, out);
        put_field(&self.outline.to_bytes(), out);
    }

    /// Appends the serialized form, including the type.
    pub(super) fn serialize(&self, out: &mut Vec<u8>) {
        self.serialize_head(out);
        copy_bytes(&self.bitmaps, 0..self.bitmap_bytes, out);
    }

    /// Appends the outline, and the range of the bitmaps that `round_number` selects.
    pub(super) fn write_sample(&self, round_number: u64, out: &mut Vec<u8>) {
        let range_count = self.bitmap_bytes.div_ceil(DIGEST_SAMPLE_BYTES).max(1);
        let start = (round_number % range_count as u64) as usize * DIGEST_SAMPLE_BYTES;
        self.serialize_head(out);
        copy_bytes(&self.bitmaps, start..start + DIGEST_SAMPLE_BYTES, out);
    }
}

/// Splits `positions` among bitmaps of these sizes. Yields each bitmap's index with the offsets in it.
fn split_positions(
    sizes: impl Iterator<Item = usize>,
    positions: Range<usize>,
) -> impl Iterator<Item = (usize, Range<usize>)> {
    let mut start = 0;
    sizes.enumerate().filter_map(move |(index, size)| {
        let offset = |position: usize| position.saturating_sub(start).min(size);
        let range = offset(positions.start)..offset(positions.end);
        start += size;
        (!range.is_empty()).then_some((index, range))
    })
}

fn copy_bytes(bitmaps: &[Vec<u8>], positions: Range<usize>, out: &mut Vec<u8>) {
    for (index, range) in split_positions(bitmaps.iter().map(Vec::len), positions) {
        out.extend_from_slice(&bitmaps[index][range]);
    }
}

impl PartialEq for Bloom {
    fn eq(&self, other: &Bloom) -> bool {
        self.outline == other.outline && *self.bitmaps == *other.bitmaps
    }
}

impl Drop for Bloom {
    fn drop(&mut self) {
        // A snapshot that still reads the bitmaps frees them itself.
        if self.bitmap_bytes > BLOOM_INLINE_FREE_BYTES_MAX
            && let Some(bitmaps) = self.bitmaps.get_mut()
        {
            discard(std::mem::take(bitmaps));
        }
    }
}

impl ValueVariant for Bloom {
    fn into_value(self) -> Value {
        Value::Bloom(Box::new(self))
    }

    #[inline]
    fn heap_bytes(&self) -> usize {
        size_of::<Bloom>() + self.layer_heap_bytes
    }

    fn defrag(&mut self, cursor: usize, relocator: &mut Relocator<'_>) -> Option<usize> {
        if cursor == 0 {
            relocator.relocate_vec(&mut self.outline.layers);
        }
        self.bitmaps.relocate(|bitmaps| {
            if cursor == 0 {
                relocator.relocate_vec(bitmaps);
            }
            relocator.step(cursor, bitmaps.len(), |relocator, index| {
                relocator.relocate_vec(&mut bitmaps[index]);
            })
        })
    }

    fn add_to_snapshot(&mut self, snapshot: &mut ValueSnapshot) -> Result<(), Indivisible> {
        self.serialize_head(snapshot.literal());
        let size = (self.bitmap_bytes, self.layer_heap_bytes);
        self.bitmaps.add_to_snapshot(
            snapshot,
            size,
            BLOOM_PART_BYTES,
            |bitmaps, positions, out| copy_bytes(bitmaps, positions, out),
        )
    }
}
