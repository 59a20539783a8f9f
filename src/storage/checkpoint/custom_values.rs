//! Checks that the custom values of a new checkpoint can be decoded. Only the application's code can show that, and a
//! node could not start from a checkpoint with a value that it rejects.

use std::collections::HashMap;

use crate::data::value::Custom;
use crate::data::value::chunk::{ChunkReader, Record};

/// Consumes the chunks of a checkpoint in order.
#[derive(Default)]
pub(super) struct CustomValueCheck {
    /// The key and the bytes so far of each large value that may be a custom one, by value id.
    partial_values: HashMap<u64, (Vec<u8>, Vec<u8>)>,
}

impl CustomValueCheck {
    /// # Errors
    /// A value cannot be decoded. The message names its key.
    pub fn check_chunk(&mut self, chunk: &[u8]) -> Result<(), String> {
        let mut reader = ChunkReader::new(chunk).map_err(|error| error.0)?;
        while let Some((record, _)) = reader.next_record().map_err(|error| error.0)? {
            match record {
                Record::Entry(entry) => check_value(entry.key, entry.value)?,
                Record::ValueStart(start) => {
                    let value = (start.head.key.to_vec(), Vec::new());
                    self.partial_values.insert(start.id, value);
                }
                Record::ValuePart(part) if !part.bytes.is_empty() => {
                    let Some((_, bytes)) = self.partial_values.get_mut(&part.id) else {
                        continue;
                    };
                    bytes.extend_from_slice(part.bytes);
                    if !Custom::starts_serialized_value(bytes) {
                        self.partial_values.remove(&part.id);
                    }
                }
                Record::ValueEnd { id, .. } => {
                    if let Some((key, bytes)) = self.partial_values.remove(&id) {
                        check_value(&key, &bytes)?;
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }
}

fn check_value(key: &[u8], serialized: &[u8]) -> Result<(), String> {
    Custom::check_serialized_value(serialized).map_err(|reason| {
        let key = key.escape_ascii();
        format!("the key '{key}' holds {reason}; correct State::decode, or delete the key")
    })
}
