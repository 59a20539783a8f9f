//! Serialization primitives for values and checkpoint records: little-endian integers and length-prefixed byte strings
//! (fields).

/// A deserialization error, with its reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeserializeError(pub &'static str);

impl DeserializeError {
    /// The input ends early.
    pub const TOO_SHORT: DeserializeError = DeserializeError("too short");
}

/// A cursor that reads little-endian integers and length-prefixed fields from serialized bytes.
pub struct ByteReader<'a>(&'a [u8]);

impl<'a> ByteReader<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        ByteReader(bytes)
    }

    pub fn rest(&self) -> &'a [u8] {
        self.0
    }

    /// Checks that a value has used all the bytes.
    pub fn expect_end(&self) -> Result<(), DeserializeError> {
        match self.0.is_empty() {
            true => Ok(()),
            false => Err(DeserializeError("trailing bytes after a value")),
        }
    }

    pub fn take(&mut self, count: usize) -> Result<&'a [u8], DeserializeError> {
        let (head, tail) = self
            .0
            .split_at_checked(count)
            .ok_or(DeserializeError::TOO_SHORT)?;
        self.0 = tail;
        Ok(head)
    }

    pub fn byte(&mut self) -> Result<u8, DeserializeError> {
        Ok(self.take(1)?[0])
    }

    pub fn u16(&mut self) -> Result<u16, DeserializeError> {
        Ok(u16::from_le_bytes([self.byte()?, self.byte()?]))
    }

    pub fn u32(&mut self) -> Result<u32, DeserializeError> {
        let bytes = self
            .take(4)?
            .try_into()
            .map_err(|_| DeserializeError::TOO_SHORT)?;
        Ok(u32::from_le_bytes(bytes))
    }

    pub fn u64(&mut self) -> Result<u64, DeserializeError> {
        let bytes = self
            .take(8)?
            .try_into()
            .map_err(|_| DeserializeError::TOO_SHORT)?;
        Ok(u64::from_le_bytes(bytes))
    }

    pub fn f64(&mut self) -> Result<f64, DeserializeError> {
        Ok(f64::from_bits(self.u64()?))
    }

    /// Reads a byte string with a 32-bit length prefix.
    pub fn field(&mut self) -> Result<&'a [u8], DeserializeError> {
        let length = self.u32()? as usize;
        self.take(length)
    }
}

/// Appends a count as a little-endian `u32`.
pub(super) fn put_count(count: usize, out: &mut Vec<u8>) {
    out.extend_from_slice(&(count as u32).to_le_bytes());
}

/// Appends a length-prefixed field.
pub(super) fn put_field(bytes: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
    out.extend_from_slice(bytes);
}

/// Calls `serialize`, and then stores the length of what it appended in the 8 bytes at `length_offset`.
#[inline]
pub(super) fn put_with_length_at(
    out: &mut Vec<u8>,
    length_offset: usize,
    serialize: impl FnOnce(&mut Vec<u8>),
) {
    let start = out.len();
    serialize(out);
    let length = (out.len() - start) as u64;
    out[length_offset..length_offset + 8].copy_from_slice(&length.to_le_bytes());
}
