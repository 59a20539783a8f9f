//! Joins the parts of values in memory, for the simulator's checkpoint store and for tests.

use std::collections::BTreeMap;

use super::chunk::{self, ChunkReader, Record};

/// A value's parts, by number.
type Parts = BTreeMap<u32, Vec<u8>>;

/// Rewrites chunks so that every entry is one record.
#[derive(Default)]
pub struct PartJoiner {
    /// By value id: the entry's head, and the parts so far.
    values: BTreeMap<u64, (Vec<u8>, Parts)>,
}

impl PartJoiner {
    /// Returns the chunk without its parts, and with an entry for each value that ends in it.
    ///
    /// # Panics
    /// The chunk is malformed, or a part is missing, repeated or outside its value's start and end.
    pub fn join(&mut self, chunk: &[u8]) -> Vec<u8> {
        let mut reader = ChunkReader::new(chunk).expect("a valid chunk");
        let mut out = Vec::new();
        chunk::start_chunk(&mut out);
        while let Some((record, bytes)) = reader.next_record().expect("a valid record") {
            match record {
                Record::ValueStart(start) => {
                    let value = (bytes.to_vec(), BTreeMap::new());
                    assert!(self.values.insert(start.id, value).is_none());
                }
                Record::ValuePart(part) => {
                    let (_, parts) = self.values.get_mut(&part.id).expect("a started value");
                    assert!(parts.insert(part.number, part.bytes.to_vec()).is_none());
                }
                Record::ValueEnd { id, part_count } => {
                    let (start, parts) = self.values.remove(&id).expect("a started value");
                    assert!(parts.keys().copied().eq(1..=part_count));
                    let value = parts.into_values().collect::<Vec<_>>().concat();
                    if let Ok((Record::ValueStart(start), _)) = chunk::read_record(&start) {
                        chunk::put_entry_head(&mut out, start.head, value.len() as u64);
                        out.extend(value);
                    }
                }
                _ => out.extend_from_slice(bytes),
            }
        }
        out
    }

    /// Whether every value that has started has ended.
    pub fn is_idle(&self) -> bool {
        self.values.is_empty()
    }
}
