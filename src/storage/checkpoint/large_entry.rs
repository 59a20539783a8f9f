//! Splits the record of an entry with a large value, as its bytes arrive, into the records that announce, carry and end
//! the value (`data/value/chunk.rs`). Neither a reader of rows nor the receiver of a checkpoint then holds it whole.

use crate::data::value::chunk::{self, ValueStart};
use crate::data::value::{ByteReader, DeserializeError};

/// Splits one entry record.
pub(super) struct EntrySplitter {
    value_id: u64,
    remaining_bytes: u64,
    part_count: u32,
}

impl EntrySplitter {
    /// Consumes the record's head from `reader`, and appends the value's start record to `out`.
    ///
    /// # Errors
    /// [`DeserializeError::TOO_SHORT`] if the head is incomplete.
    pub fn start(
        value_id: u64,
        reader: &mut ByteReader<'_>,
        out: &mut Vec<u8>,
    ) -> Result<EntrySplitter, DeserializeError> {
        let (head, value_len) = chunk::read_entry_head(reader)?;
        let start = ValueStart {
            id: value_id,
            head,
            value_len: Some(value_len),
        };
        chunk::put_value_start(out, start);
        Ok(EntrySplitter {
            value_id,
            remaining_bytes: value_len,
            part_count: 0,
        })
    }

    /// Consumes the value's next bytes from `bytes`, and appends them to `out` as a part. Returns whether the value is
    /// complete, in which case its end record follows.
    pub fn push(&mut self, bytes: &mut &[u8], out: &mut Vec<u8>) -> bool {
        let (part, rest) = bytes.split_at(self.remaining_bytes.min(bytes.len() as u64) as usize);
        *bytes = rest;
        self.remaining_bytes -= part.len() as u64;
        self.part_count += 1;
        chunk::put_value_part(out, self.value_id, self.part_count, |out| {
            out.extend_from_slice(part)
        });
        if self.remaining_bytes == 0 {
            chunk::put_value_end(out, self.value_id, self.part_count);
        }
        self.remaining_bytes == 0
    }
}
