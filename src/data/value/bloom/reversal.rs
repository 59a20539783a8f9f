//! Records and undoes the changes of a Bloom filter; see `value/undo.rs`.

use crate::data::value::recording::recorded;

use super::{Bloom, BloomOutline};

#[derive(Debug)]
pub enum BloomEdit {
    /// The filter's header.
    Outline(BloomOutline),
    /// The byte at a position.
    Byte(usize, u8),
    /// The bytes from a position on.
    Bytes(usize, Vec<u8>),
}

recorded!(BloomEdit);

impl BloomEdit {
    pub fn heap_bytes(&self) -> usize {
        match self {
            BloomEdit::Bytes(_, bytes) => bytes.len(),
            BloomEdit::Outline(_) | BloomEdit::Byte(..) => 0,
        }
    }
}

impl Bloom {
    pub(in crate::data::value) fn undo(&mut self, edit: BloomEdit) {
        const IS_IN_RANGE: &str = "layers are removed last";
        match edit {
            BloomEdit::Byte(position, old) => self.write_at(position, &[old]).expect(IS_IN_RANGE),
            BloomEdit::Bytes(position, old) => self.write_at(position, &old).expect(IS_IN_RANGE),
            BloomEdit::Outline(outline) if outline.layers.len() == self.bitmaps.len() => {
                self.outline = outline
            }
            // Checkpoints and moves rely on layers only being appended, so this makes another filter.
            BloomEdit::Outline(outline) => {
                let mut filter = Bloom::default();
                for bitmap in &self.bitmaps[..outline.layers.len()] {
                    filter.push_bitmap(bitmap.clone());
                }
                filter.outline = outline;
                *self = filter;
            }
        }
    }
}
