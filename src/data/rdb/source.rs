//! Buffered, single-pass RDB input from a file or a socket.

use std::fmt;
use std::io::{self, Read};

use crc::{Digest, Table};

use crate::base::limits::RDB_PART_BYTES;

use super::CHECKSUM;
use super::types::LayoutItem;

const BUFFER_BYTES: usize = 256 * 1024;

/// Special string encodings: 0 to 2 are integers of 1, 2 and 4 bytes; 3 is LZF.
const INTEGER_ENCODING_COUNT: u8 = 3;
const LZF_ENCODING: u8 = 3;

/// An error in reading RDB input.
#[derive(Debug)]
pub enum RdbError {
    /// The underlying reader failed.
    Io(io::Error),
    /// The input is malformed or truncated at this byte offset.
    Corrupt(u64, String),
    /// The type or version at this byte offset is unknown to this build.
    Unsupported(u64, String),
}

impl fmt::Display for RdbError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RdbError::Io(error) => write!(f, "cannot be read: {error}"),
            RdbError::Corrupt(offset, message) => write!(f, "corrupt at byte {offset}: {message}"),
            RdbError::Unsupported(offset, message) => write!(f, "at byte {offset}: {message}"),
        }
    }
}

impl std::error::Error for RdbError {}

/// A size-limited buffer for copied input. On overflow, it discards its content and all further bytes.
#[derive(Default)]
pub(super) struct CopyBuffer {
    pub bytes: Vec<u8>,
    pub limit: usize,
    pub overflowed: bool,
}

impl CopyBuffer {
    /// Clears the buffer and sets its limit in bytes.
    pub fn reset(&mut self, limit: usize) {
        self.bytes.clear();
        // Release the capacity that a large value left.
        self.bytes.shrink_to(RDB_PART_BYTES * 2);
        self.limit = limit;
        self.overflowed = false;
    }

    #[inline]
    fn put(&mut self, bytes: &[u8]) {
        if self.bytes.len() + bytes.len() <= self.limit {
            self.bytes.extend_from_slice(bytes);
        } else {
            self.overflowed = true;
            self.bytes = Vec::new();
            self.limit = 0;
        }
    }
}

/// A buffered reader that tracks its offset and checksum.
pub(super) struct RdbInput<R> {
    reader: R,
    buffer: Box<[u8]>,
    /// `buffer[start..end]` holds the bytes that were read but not yet consumed.
    start: usize,
    end: usize,
    /// The input offset of the buffer's first byte.
    buffer_offset: u64,
    digest: Option<Digest<'static, u64, Table<16>>>,
    /// The buffer is checksummed up to this index.
    checksummed_end: usize,
}

impl<R: Read> RdbInput<R> {
    pub fn new(reader: R) -> Self {
        static CRC: crc::Crc<u64, Table<16>> = CHECKSUM;
        RdbInput {
            reader,
            buffer: vec![0; BUFFER_BYTES].into(),
            start: 0,
            end: 0,
            buffer_offset: 0,
            digest: Some(CRC.digest()),
            checksummed_end: 0,
        }
    }

    /// The number of bytes consumed.
    pub fn position(&self) -> u64 {
        self.buffer_offset + self.start as u64
    }

    /// The checksum of all consumed bytes. Later calls return 0.
    pub fn take_checksum(&mut self) -> u64 {
        self.checksum_consumed_bytes();
        self.digest.take().map_or(0, |digest| digest.finalize())
    }

    /// Returns the unconsumed buffered bytes and the underlying reader.
    pub fn into_rest(self) -> (Vec<u8>, R) {
        (self.buffer[self.start..self.end].to_vec(), self.reader)
    }

    fn checksum_consumed_bytes(&mut self) {
        if let Some(digest) = &mut self.digest {
            digest.update(&self.buffer[self.checksummed_end..self.start]);
        }
        self.checksummed_end = self.start;
    }

    /// Refills the buffer. Returns false at end of input.
    #[cold]
    fn fill(&mut self) -> Result<bool, RdbError> {
        self.checksum_consumed_bytes();
        self.buffer_offset += self.start as u64;
        self.buffer.copy_within(self.start..self.end, 0);
        self.end -= self.start;
        (self.start, self.checksummed_end) = (0, 0);
        loop {
            match self.reader.read(&mut self.buffer[self.end..]) {
                Ok(0) => return Ok(false),
                Ok(count) => {
                    self.end += count;
                    return Ok(true);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(RdbError::Io(error)),
            }
        }
    }

    pub fn corrupt_error(&self, message: impl Into<String>) -> RdbError {
        RdbError::Corrupt(self.position(), message.into())
    }

    fn unexpected_eof(&self) -> RdbError {
        RdbError::Corrupt(
            self.buffer_offset + self.end as u64,
            "unexpected end of file".into(),
        )
    }

    #[inline]
    pub fn byte(&mut self) -> Result<u8, RdbError> {
        if self.start == self.end && !self.fill()? {
            return Err(self.unexpected_eof());
        }
        self.start += 1;
        Ok(self.buffer[self.start - 1])
    }

    #[inline]
    pub fn array<const COUNT: usize>(&mut self) -> Result<[u8; COUNT], RdbError> {
        while self.end - self.start < COUNT {
            if !self.fill()? {
                return Err(self.unexpected_eof());
            }
        }
        let mut array = [0; COUNT];
        array.copy_from_slice(&self.buffer[self.start..self.start + COUNT]);
        self.start += COUNT;
        Ok(array)
    }

    /// Copies `count` bytes.
    pub fn copy(&mut self, mut count: u64, out: &mut CopyBuffer) -> Result<(), RdbError> {
        while count > 0 {
            if self.start == self.end && !self.fill()? {
                return Err(self.unexpected_eof());
            }
            let part = count.min((self.end - self.start) as u64) as usize;
            out.put(&self.buffer[self.start..self.start + part]);
            self.start += part;
            count -= part as u64;
        }
        Ok(())
    }

    /// Copies a length prefix and returns the length. If the prefix marks an integer or a compressed string instead,
    /// the inner `Err` holds that encoding's number.
    #[inline]
    fn copy_length_or_encoding(
        &mut self,
        out: &mut CopyBuffer,
    ) -> Result<Result<u64, u8>, RdbError> {
        let first = self.byte()?;
        out.put(&[first]);
        let low = first & 0x3F;
        Ok(Ok(match (first >> 6, low) {
            (0, _) => u64::from(low),
            (1, _) => {
                let second = self.byte()?;
                out.put(&[second]);
                u64::from(low) << 8 | u64::from(second)
            }
            (2, 0) => {
                let bytes = self.array()?;
                out.put(&bytes);
                u64::from(u32::from_be_bytes(bytes))
            }
            (2, 1) => {
                let bytes = self.array()?;
                out.put(&bytes);
                u64::from_be_bytes(bytes)
            }
            (3, kind) => return Ok(Err(kind)),
            _ => return Err(self.corrupt_error("invalid length encoding")),
        }))
    }

    /// Copies a length-encoded number, and returns it.
    pub fn copy_length(&mut self, out: &mut CopyBuffer) -> Result<u64, RdbError> {
        let length = self.copy_length_or_encoding(out)?;
        length.map_err(|_| self.corrupt_error("expected a number, found a string"))
    }

    /// Copies a string without decoding it.
    #[inline]
    pub fn copy_string(&mut self, out: &mut CopyBuffer) -> Result<(), RdbError> {
        match self.copy_length_or_encoding(out)? {
            Ok(count) => self.copy(count, out),
            Err(kind) if kind < INTEGER_ENCODING_COUNT => self.copy(1 << kind, out),
            Err(LZF_ENCODING) => {
                let count = self.copy_length(out)?;
                self.copy_length(out)?;
                self.copy(count, out)
            }
            Err(_) => Err(self.corrupt_error("invalid string encoding")),
        }
    }

    /// Copies the items that `layout` describes, without decoding them. The time taken is bounded by the input's
    /// length, whatever counts the input declares.
    pub fn copy_by_layout(
        &mut self,
        layout: &[LayoutItem],
        out: &mut CopyBuffer,
    ) -> Result<(), RdbError> {
        for item in layout {
            match item {
                LayoutItem::Length => drop(self.copy_length(out)?),
                LayoutItem::String => self.copy_string(out)?,
                LayoutItem::Bytes(count) => self.copy(*count as u64, out)?,
                LayoutItem::TextScore => {
                    let count = self.byte()?;
                    out.put(&[count]);
                    if count < 253 {
                        self.copy(u64::from(count), out)?;
                    }
                }
                LayoutItem::Repeated(layout) => {
                    for _ in 0..self.copy_length(out)? {
                        self.copy_by_layout(layout, out)?;
                    }
                }
                LayoutItem::Module => self.copy_module_value(out)?,
                LayoutItem::Array => self.copy_array(out)?,
            }
        }
        Ok(())
    }

    fn copy_module_value(&mut self, out: &mut CopyBuffer) -> Result<(), RdbError> {
        loop {
            match self.copy_length(out)? {
                0 => return Ok(()),
                1 | 2 => drop(self.copy_length(out)?),
                3 => self.copy(4, out)?,
                4 => self.copy(8, out)?,
                5 => self.copy_string(out)?,
                _ => return Err(self.corrupt_error("invalid module value opcode")),
            }
        }
    }

    /// Copies a value of Redis 8.8's array type.
    fn copy_array(&mut self, out: &mut CopyBuffer) -> Result<(), RdbError> {
        let count = self.copy_length(out)?;
        if self.copy_length(out)? == 1 {
            self.copy_length(out)?;
        }
        for _ in 0..count {
            self.copy_length(out)?;
            match self.copy_length(out)? {
                0 | 3 => self.copy_string(out)?,
                1 | 2 => self.copy(8, out)?,
                _ => return Err(self.corrupt_error("invalid array element encoding")),
            }
        }
        Ok(())
    }
}
