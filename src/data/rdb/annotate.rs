//! Adds auxiliary fields to an RDB file as it is written.

use std::io::{self, Write};

use crc::{Digest, Table};

use super::CHECKSUM;
use super::writer::put_aux;

const HEADER_BYTES: usize = 9;
const CHECKSUM_BYTES: usize = 8;

/// The first RDB version with auxiliary fields.
pub const AUX_FIELDS_RDB_VERSION: u16 = 7;

/// A writer that passes through an RDB file of [`AUX_FIELDS_RDB_VERSION`] or later, inserts auxiliary fields after its
/// header, and replaces its checksum.
pub struct AuxFieldInserter<W> {
    out: W,
    /// The encoded fields, until they are written.
    fields: Option<Vec<u8>>,
    /// Input that is not yet passed on: an incomplete header, or the last 8 bytes, which may be the old checksum.
    held_back_bytes: Vec<u8>,
    digest: Digest<'static, u64, Table<16>>,
}

impl<W: Write> AuxFieldInserter<W> {
    pub fn new(out: W, fields: &[(&[u8], Vec<u8>)]) -> AuxFieldInserter<W> {
        static CRC: crc::Crc<u64, Table<16>> = CHECKSUM;
        let mut encoded = Vec::new();
        for (name, value) in fields {
            put_aux(name, value, &mut encoded);
        }
        AuxFieldInserter {
            out,
            fields: Some(encoded),
            held_back_bytes: Vec::new(),
            digest: CRC.digest(),
        }
    }

    /// Writes the new checksum and returns the underlying writer. Call after the whole file has been written.
    ///
    /// # Errors
    /// Writing to the output failed.
    pub fn write_checksum(&mut self) -> io::Result<&mut W> {
        let checksum = self.digest.clone().finalize();
        self.out.write_all(&checksum.to_le_bytes())?;
        Ok(&mut self.out)
    }
}

impl<W: Write> Write for AuxFieldInserter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.held_back_bytes.extend_from_slice(bytes);
        if let Some(fields) = self
            .fields
            .take_if(|_| self.held_back_bytes.len() >= HEADER_BYTES)
        {
            self.held_back_bytes
                .splice(HEADER_BYTES..HEADER_BYTES, fields);
        }
        if self.fields.is_none() {
            let ready = self.held_back_bytes.len().saturating_sub(CHECKSUM_BYTES);
            self.digest.update(&self.held_back_bytes[..ready]);
            self.out.write_all(&self.held_back_bytes[..ready])?;
            self.held_back_bytes.drain(..ready);
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::super::{FileWriter, RdbFormat};
    use super::*;

    #[test]
    fn aux_fields_are_inserted_regardless_of_write_size() {
        let file = |aux: &[(&str, &str)]| FileWriter::new(RdbFormat::Redis5, false, aux).finish();
        let input = file(&[("old", "1")]);
        for step in 1..=input.len() {
            let mut annotator = AuxFieldInserter::new(Vec::new(), &[(b"new", b"text".to_vec())]);
            for chunk in input.chunks(step) {
                annotator.write_all(chunk).unwrap();
            }
            let expected = file(&[("new", "text"), ("old", "1")]);
            assert_eq!(*annotator.write_checksum().unwrap(), expected, "{step}");
        }
    }
}
