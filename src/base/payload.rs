//! Reads the payload of a peer's request or response. Numbers are little-endian.
//!
//! Each method consumes what it returns, and returns `None` if the payload is truncated. None of them panics, whatever a
//! peer sends.

use bytes::{Buf, Bytes};

pub trait Payload: Buf + AsRef<[u8]> + Sized {
    /// Reads `length` bytes without copying them.
    fn read_bytes(&mut self, length: usize) -> Option<Self>;

    #[inline]
    fn read_u8(&mut self) -> Option<u8> {
        self.try_get_u8().ok()
    }

    #[inline]
    fn read_bool(&mut self) -> Option<bool> {
        self.read_u8().map(|byte| byte != 0)
    }

    #[inline]
    fn read_u16(&mut self) -> Option<u16> {
        self.try_get_u16_le().ok()
    }

    #[inline]
    fn read_u32(&mut self) -> Option<u32> {
        self.try_get_u32_le().ok()
    }

    #[inline]
    fn read_u64(&mut self) -> Option<u64> {
        self.try_get_u64_le().ok()
    }

    /// Reads a byte string that its length (u32) precedes.
    #[inline]
    fn read_field(&mut self) -> Option<Self> {
        let length = self.read_u32()?;
        self.read_bytes(length as usize)
    }
}

impl Payload for &[u8] {
    #[inline]
    fn read_bytes(&mut self, length: usize) -> Option<Self> {
        self.split_off(..length)
    }
}

impl Payload for Bytes {
    #[inline]
    fn read_bytes(&mut self, length: usize) -> Option<Self> {
        (length <= self.len()).then(|| self.split_to(length))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(mut payload: impl Payload) -> Option<(bool, u16, u64, Vec<u8>)> {
        Some((
            payload.read_bool()?,
            payload.read_u16()?,
            payload.read_u64()?,
            payload.read_field()?.as_ref().to_vec(),
        ))
    }

    #[test]
    fn every_truncation_of_a_payload_is_detected() {
        let whole: &[u8] = b"\x01\x02\0\x03\0\0\0\0\0\0\0\x02\0\0\0ab";
        for length in 0..=whole.len() {
            let expected = (length == whole.len()).then(|| (true, 2, 3, b"ab".to_vec()));
            assert_eq!(read(&whole[..length]), expected);
            assert_eq!(read(Bytes::from_static(&whole[..length])), expected);
        }
    }
}
