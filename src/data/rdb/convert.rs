//! Rewrites an RDB file for the server that will load it (the target server). A value of a type that the target
//! supports is copied without decoding.

use crate::data::value::EncodingLimits;

use super::file::{Entry, Item};
use super::module::ModuleId;
use super::reader::put_length;
use super::receiver::{LostState, TargetServer};
use super::types::{self, RdbDialect, ReadMode};
use super::value::read_value;
use super::write::{RdbFormat, STREAM_LISTPACKS_3};
use super::writer::FileWriter;

/// The prefix of a 64-bit length. The file reader uses it for the element count when it splits a large collection into
/// parts.
const LENGTH_64_BIT_PREFIX: u8 = 0x81;

/// Converts a file item by item, with one value in memory at a time.
pub struct Converter {
    target: TargetServer,
    dialect: RdbDialect,
    writer: FileWriter,
    /// The encoded elements so far of a large collection that the file reader returns in several parts, and their
    /// count.
    elements: Vec<u8>,
    element_count: u64,
}

impl Converter {
    /// `dialect` says whether the input file uses Redis' or Valkey's type numbers.
    pub fn new(target: TargetServer, dialect: RdbDialect) -> Converter {
        Converter {
            target,
            dialect,
            writer: FileWriter::new(RdbFormat::ForServer(target), true, &[]),
            elements: Vec::new(),
            element_count: 0,
        }
    }

    /// The writer that buffers the converted output.
    pub fn writer(&mut self) -> &mut FileWriter {
        &mut self.writer
    }

    /// Ends the output file and returns the bytes that were not yet taken from the writer.
    pub fn finish(self) -> Vec<u8> {
        self.writer.finish()
    }

    /// Converts an item, and calls `on_loss` for any state that the target cannot store. An [`Item::Skipped`] is
    /// ignored.
    ///
    /// # Errors
    /// A value that has to be decoded is invalid.
    pub fn push(
        &mut self,
        item: &Item<'_>,
        on_loss: &mut dyn FnMut(LostState),
    ) -> Result<(), String> {
        match item {
            Item::Entry(entry) => return self.convert_entry(entry, on_loss),
            Item::Library(code) if self.target.supports_functions() => {
                self.writer.write_library(code)
            }
            Item::Library(_) => on_loss(LostState::Functions),
            Item::Aux(name, value) => self.writer.write_aux(name, value),
            _ => {}
        }
        Ok(())
    }

    fn convert_entry(
        &mut self,
        entry: &Entry<'_>,
        on_loss: &mut dyn FnMut(LostState),
    ) -> Result<(), String> {
        let Some((header, count, elements)) = parse_collection_part(entry.content, self.dialect)
        else {
            return self.convert_value(entry, entry.content, on_loss);
        };
        self.element_count += count;
        self.elements.extend_from_slice(elements);
        if entry.has_more {
            return Ok(());
        }
        let mut header = header.to_vec();
        put_length(std::mem::take(&mut self.element_count), &mut header);
        let mut content = std::mem::take(&mut self.elements);
        content.splice(..0, header);
        self.convert_value(entry, &content, on_loss)
    }

    fn convert_value(
        &mut self,
        entry: &Entry<'_>,
        content: &[u8],
        on_loss: &mut dyn FnMut(LostState),
    ) -> Result<(), String> {
        let invalid = || format!("invalid value of key '{}'", entry.key.escape_ascii());
        let (&number, body) = content.split_first().ok_or_else(invalid)?;
        let (db, key, expires_at_ms) = (entry.db, entry.key, entry.expires_at_ms);
        // When all state must be kept (`Lossless`), a Redis 7.2 stream is rewritten as the Redis 7.0 type, with its
        // consumers' active times in an auxiliary field.
        let has_older_form = self.target == TargetServer::Lossless && number == STREAM_LISTPACKS_3;
        if let Some(loss) = ModuleId::of_content(content).and_then(|id| self.target.module_loss(id))
        {
            on_loss(loss);
        } else if self.target.supports_rdb_type(number, self.dialect) && !has_older_form {
            self.writer
                .write_encoded_entry(db, key, expires_at_ms, number, body);
        } else {
            let value = read_value(content, self.dialect, &EncodingLimits::default());
            let value = value.ok_or_else(invalid)?;
            if self.target.report_losses(value.view(), on_loss) {
                self.writer
                    .write_entry(db, key, expires_at_ms, value.view());
            }
        }
        Ok(())
    }
}

/// Parses one part of a collection into its header, element count and encoded elements. `None` if the file reader does
/// not return values of this type in parts.
fn parse_collection_part(content: &[u8], dialect: RdbDialect) -> Option<(&[u8], u64, &[u8])> {
    let kind = types::find(*content.first()?, dialect)
        .filter(|kind| kind.read_mode == ReadMode::InParts)?;
    // Only a timestamp can come between the type and the count.
    let (header, rest) = content.split_at_checked(1 + 8 * (kind.layout.len() - 1))?;
    let (count, elements) = rest
        .strip_prefix(&[LENGTH_64_BIT_PREFIX])?
        .split_first_chunk()?;
    Some((header, u64::from_be_bytes(*count), elements))
}
