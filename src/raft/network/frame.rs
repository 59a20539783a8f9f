//! The framing of requests and responses on a peer connection.
//!
//! ```text
//! length u32 | crc32 u32 | version u8 | kind u8 | request id u64 | payload
//! ```
//!
//! Integers are little-endian. The length counts everything after the checksum, which covers the same bytes. The length
//! is the only field that is used before the checksum is verified. As it may be corrupt, the memory reserved for a
//! frame up front is capped, and the rest is allocated as bytes arrive.

use std::fmt;

use bytes::Bytes;

use crate::base::limits::{ENTRY_BYTES_SOFT, REPLICATE_BYTES_MAX};

/// The version of the entire peer protocol: handshake, frames and requests.
pub(super) const VERSION: u8 = 3;

const LENGTH_OFFSET: usize = 0;
const CHECKSUM_OFFSET: usize = 4;
const VERSION_OFFSET: usize = 8;
const KIND_OFFSET: usize = 9;
const ID_OFFSET: usize = 10;
/// The size of the frame header.
pub(super) const HEADER_BYTES: usize = 18;
/// The header bytes that the length field includes.
const HEADER_BYTES_IN_LENGTH: usize = HEADER_BYTES - VERSION_OFFSET;

/// The most memory that is reserved up front for a partly received frame. An AppendEntries request within the soft
/// limits on entry and request size fits without a reallocation.
const RESERVE_BYTES_MAX: usize = REPLICATE_BYTES_MAX + ENTRY_BYTES_SOFT;

/// A decoded frame. `id` matches a response to its request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Frame {
    pub kind: u8,
    pub id: u64,
    pub payload: Bytes,
}

/// A violation of the peer protocol. The connection must be closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FrameError {
    InvalidLength(u32),
    ChecksumMismatch,
    UnsupportedVersion(u8),
    /// A frame of a kind that is not expected here.
    UnexpectedKind(u8),
    /// A frame of this kind with a malformed payload.
    MalformedPayload(u8),
}

impl fmt::Display for FrameError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FrameError::InvalidLength(length) => {
                write!(f, "invalid frame length of {length} bytes")
            }
            FrameError::ChecksumMismatch => f.write_str("checksum mismatch"),
            FrameError::UnsupportedVersion(version) => write!(
                f,
                "protocol version {version}, not {VERSION}: run builds of one release on all nodes"
            ),
            FrameError::UnexpectedKind(kind) => write!(f, "an unexpected frame of kind {kind}"),
            FrameError::MalformedPayload(kind) => write!(f, "a malformed frame of kind {kind}"),
        }
    }
}

impl std::error::Error for FrameError {}

/// Appends a frame whose payload `write_payload` appends. Returns false, leaving `out` unchanged, if the payload is too
/// large.
pub(super) fn put_frame(
    out: &mut Vec<u8>,
    kind: u8,
    id: u64,
    write_payload: impl FnOnce(&mut Vec<u8>),
) -> bool {
    let start = out.len();
    out.extend_from_slice(&[0; VERSION_OFFSET]);
    out.extend_from_slice(&[VERSION, kind]);
    out.extend_from_slice(&id.to_le_bytes());
    write_payload(out);
    let counted = &out[start + VERSION_OFFSET..];
    let Ok(length) = u32::try_from(counted.len()) else {
        out.truncate(start);
        return false;
    };
    let checksum = crc32fast::hash(counted);
    out[start + LENGTH_OFFSET..start + CHECKSUM_OFFSET].copy_from_slice(&length.to_le_bytes());
    out[start + CHECKSUM_OFFSET..start + VERSION_OFFSET].copy_from_slice(&checksum.to_le_bytes());
    true
}

/// Splits a byte stream into frames.
pub(super) struct Deframer {
    /// The start of a partly received frame.
    partial: Vec<u8>,
    payload_bytes_max: usize,
}

impl Deframer {
    pub(super) fn new(payload_bytes_max: usize) -> Self {
        Deframer {
            partial: Vec::new(),
            payload_bytes_max,
        }
    }

    /// Sets the payload limit for subsequent frames.
    pub(super) fn set_limit(&mut self, payload_bytes_max: usize) {
        self.payload_bytes_max = payload_bytes_max;
    }

    /// Whether no partial frame is buffered.
    pub(super) fn is_empty(&self) -> bool {
        self.partial.is_empty()
    }

    /// Consumes `bytes`, and calls `on_frame` for each complete frame.
    ///
    /// # Errors
    /// If the input is malformed. The stream cannot be resynchronized.
    pub(super) fn feed(
        &mut self,
        mut bytes: &[u8],
        mut on_frame: impl FnMut(Frame),
    ) -> Result<(), FrameError> {
        while !bytes.is_empty() {
            if self.partial.is_empty()
                && let Some(frame_len) = self.frame_len(bytes)?
                && frame_len <= bytes.len()
            {
                let (frame, rest) = bytes.split_at(frame_len);
                // Copy the frame, so that keeping a small payload does not pin a large buffer.
                on_frame(parse(Bytes::copy_from_slice(frame))?);
                bytes = rest;
                continue;
            }
            let wanted = match self.frame_len(&self.partial)? {
                Some(frame_len) => frame_len,
                None => CHECKSUM_OFFSET,
            };
            let missing = (wanted - self.partial.len()).min(bytes.len());
            let (front, rest) = bytes.split_at(missing);
            if self.partial.capacity() < wanted.min(RESERVE_BYTES_MAX) {
                let frame_len = wanted.min(RESERVE_BYTES_MAX);
                self.partial.reserve_exact(frame_len - self.partial.len());
            }
            self.partial.extend_from_slice(front);
            bytes = rest;
            if self.frame_len(&self.partial)? == Some(self.partial.len()) {
                on_frame(parse(Bytes::from(std::mem::take(&mut self.partial)))?);
            }
        }
        Ok(())
    }

    /// The total length of the frame at the start of `bytes`; `None` if its length field is incomplete.
    fn frame_len(&self, bytes: &[u8]) -> Result<Option<usize>, FrameError> {
        let Some(length) = bytes.first_chunk() else {
            return Ok(None);
        };
        let length = u32::from_le_bytes(*length);
        let bytes_max = HEADER_BYTES_IN_LENGTH.saturating_add(self.payload_bytes_max);
        match usize::try_from(length) {
            Ok(counted) if (HEADER_BYTES_IN_LENGTH..=bytes_max).contains(&counted) => {
                Ok(Some(VERSION_OFFSET + counted))
            }
            _ => Err(FrameError::InvalidLength(length)),
        }
    }
}

/// Parses a complete frame, whose length was checked.
fn parse(bytes: Bytes) -> Result<Frame, FrameError> {
    let short = FrameError::InvalidLength(bytes.len() as u32);
    let checksum = bytes.get(CHECKSUM_OFFSET..VERSION_OFFSET).ok_or(short)?;
    let counted = bytes.get(VERSION_OFFSET..).ok_or(short)?;
    if checksum != crc32fast::hash(counted).to_le_bytes() {
        return Err(FrameError::ChecksumMismatch);
    }
    let id = bytes
        .get(ID_OFFSET..)
        .and_then(|rest| rest.first_chunk())
        .ok_or(short)?;
    let (version, kind, id) = (
        bytes[VERSION_OFFSET],
        bytes[KIND_OFFSET],
        u64::from_le_bytes(*id),
    );
    if version != VERSION {
        return Err(FrameError::UnsupportedVersion(version));
    }
    Ok(Frame {
        kind,
        id,
        payload: bytes.slice(HEADER_BYTES..),
    })
}

#[cfg(test)]
mod tests {
    use rand::RngExt;

    use super::*;

    fn sample_frames() -> (Vec<Frame>, Vec<u8>) {
        let frames: Vec<Frame> = [0, 1, 5, 300, 2000]
            .iter()
            .zip(0..)
            .map(|(length, id)| Frame {
                kind: id as u8,
                id: u64::MAX - id,
                payload: (0..*length).map(|byte| byte as u8).collect(),
            })
            .collect();
        let mut bytes = Vec::new();
        for frame in &frames {
            let put = put_frame(&mut bytes, frame.kind, frame.id, |out| {
                out.extend_from_slice(&frame.payload);
            });
            assert!(put);
        }
        (frames, bytes)
    }

    #[test]
    fn frames_are_reassembled_wherever_the_input_is_cut() {
        let (frames, bytes) = sample_frames();
        for split in 0..=bytes.len() {
            let (mut deframer, mut found) = (Deframer::new(2000), Vec::new());
            for part in [&bytes[..split], &bytes[split..]] {
                deframer.feed(part, |frame| found.push(frame)).unwrap();
            }
            assert_eq!(found, frames, "split at {split}");
        }
        let (mut deframer, mut found) = (Deframer::new(2000), Vec::new());
        for byte in &bytes {
            deframer.feed(&[*byte], |frame| found.push(frame)).unwrap();
        }
        assert_eq!(found, frames, "byte by byte");
    }

    #[test]
    fn a_bit_flip_in_any_byte_is_detected() {
        let (_, bytes) = sample_frames();
        let mut rng = rand::rng();
        for offset in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[offset] ^= 1 << rng.random_range(0..8);
            let (mut deframer, mut found) = (Deframer::new(2000), 0);
            let fed = deframer.feed(&changed, |_| found += 1);
            // A corrupted length may exceed the input, in which case the deframer waits for more.
            assert!(fed.is_err() || found < 5, "byte {offset}");
        }
    }

    #[test]
    fn deframer_uses_bounded_memory_on_random_input_and_rejects_other_protocols() {
        let mut rng = rand::rng();
        for _ in 0..20_000 {
            let noise: Vec<u8> = (0..rng.random_range(1..100))
                .map(|_| rng.random())
                .collect();
            let mut deframer = Deframer::new(usize::MAX);
            let _ = deframer.feed(&noise, |_| {});
            assert!(deframer.partial.capacity() <= RESERVE_BYTES_MAX + 200);
        }
        let mut deframer = Deframer::new(1000);
        let http = deframer.feed(b"GET / HTTP/1.1\r\n", |_| {});
        assert!(matches!(http, Err(FrameError::InvalidLength(_))));
        let (_, mut bytes) = sample_frames();
        bytes[VERSION_OFFSET] = VERSION + 1;
        let checksum = crc32fast::hash(&bytes[VERSION_OFFSET..HEADER_BYTES]);
        bytes[CHECKSUM_OFFSET..VERSION_OFFSET].copy_from_slice(&checksum.to_le_bytes());
        assert_eq!(
            Deframer::new(2000).feed(&bytes, |_| {}),
            Err(FrameError::UnsupportedVersion(VERSION + 1))
        );
    }
}
