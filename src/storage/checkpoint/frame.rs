//! The frames in which a checkpoint's chunks (batches of serialized keys) are sent to another node.
//!
//! | bytes | meaning |
//! |---|---|
//! | 8 | XXH3-64 of the rest of the frame, seeded with the previous frame's checksum (0 for the first frame) |
//! | 1 | frame kind, which determines the content that follows the frame number |
//! | 8 | frame number, from 0 |
//! | .. | kind 1 (start): `FRAME_VERSION` (1 byte), then `CHUNK_VERSION` (1 byte) |
//! | .. | kind 2 (chunk part): a part of a chunk that continues in the next frame |
//! | .. | kind 3 (chunk end): the last part of a chunk, which is usually the entire chunk |
//! | .. | kind 4 (end): the 24-byte digest of all keys and of the catalog (the replicated state other than keys) |
//!
//! Integers are little-endian. Checksums are chained, so a frame that is corrupt, out of sequence or from another
//! checkpoint is rejected.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::base::limits::CHECKPOINT_MESSAGE_BYTES;
use crate::data::value::chunk::{CHUNK_VERSION, ChunkReader, Record};
use crate::data::value::{ByteReader, DeserializeError, Digest};

const FRAME_VERSION: u8 = 2;

const KIND_START: u8 = 1;
const KIND_CHUNK_PART: u8 = 2;
const KIND_CHUNK_END: u8 = 3;
const KIND_END: u8 = 4;

const CHECKSUM_BYTES: usize = 8;
const HEADER_BYTES: usize = CHECKSUM_BYTES + 1 + 8;

/// Splits chunks into frames and computes their digest.
#[derive(Default)]
pub(super) struct FrameEncoder {
    chain: ChecksumChain,
    digest: Digest,
}

/// The last frame's checksum and the next frame's sequence number.
#[derive(Default, Clone, Copy)]
struct ChecksumChain {
    checksum: u64,
    sequence: u64,
}

impl FrameEncoder {
    pub fn encode_start(&mut self) -> Vec<u8> {
        self.encode_frame(KIND_START, &[FRAME_VERSION, CHUNK_VERSION])
    }

    /// Encodes a chunk as frames, in order.
    ///
    /// # Errors
    /// The chunk is malformed.
    pub fn encode_chunk<'c>(
        &'c mut self,
        chunk: &'c [u8],
    ) -> Result<impl Iterator<Item = Vec<u8>> + 'c, DeserializeError> {
        self.digest += digest_of(chunk)?;
        let parts = chunk.chunks(CHECKPOINT_MESSAGE_BYTES);
        let last = parts.len().saturating_sub(1);
        let kind = move |part| {
            if part == last {
                KIND_CHUNK_END
            } else {
                KIND_CHUNK_PART
            }
        };
        Ok(parts
            .enumerate()
            .map(move |(part, content)| self.encode_frame(kind(part), content)))
    }

    pub fn encode_end(&mut self) -> Vec<u8> {
        let digest = self.digest.to_bytes();
        self.encode_frame(KIND_END, &digest)
    }

    fn encode_frame(&mut self, kind: u8, content: &[u8]) -> Vec<u8> {
        let mut frame = Vec::with_capacity(HEADER_BYTES + content.len());
        frame.extend_from_slice(&[0; CHECKSUM_BYTES]);
        frame.push(kind);
        frame.extend_from_slice(&self.chain.sequence.to_le_bytes());
        frame.extend_from_slice(content);
        self.chain.checksum = xxh3_64_with_seed(&frame[CHECKSUM_BYTES..], self.chain.checksum);
        frame[..CHECKSUM_BYTES].copy_from_slice(&self.chain.checksum.to_le_bytes());
        self.chain.sequence += 1;
        frame
    }
}

fn digest_of(chunk: &[u8]) -> Result<Digest, DeserializeError> {
    let (mut reader, mut digest) = (ChunkReader::new(chunk)?, Digest::default());
    while let Some((record, _)) = reader.next_record()? {
        match record {
            Record::Entry(entry) => digest += entry.digest(),
            Record::Catalog(catalog) => digest += Digest::of_catalog(catalog),
            _ => {}
        }
    }
    Ok(digest)
}

/// Reassembles chunks from frames.
#[derive(Default)]
pub(super) struct FrameDecoder {
    chain: ChecksumChain,
    /// The partially received chunk.
    chunk: Vec<u8>,
}

/// The result of decoding one frame.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum DecodedFrame {
    Start,
    PartialChunk,
    /// This chunk is complete.
    Chunk(Vec<u8>),
    /// The end of the checkpoint, with its digest.
    End(Digest),
}

impl FrameDecoder {
    /// The number of frames decoded so far.
    pub fn frame_count(&self) -> u64 {
        self.chain.sequence
    }

    /// The size of the partially received chunk.
    pub fn buffered_bytes(&self) -> usize {
        self.chunk.len()
    }

    /// Decodes the next frame.
    ///
    /// # Errors
    /// The frame is corrupt or out of sequence. The decoder is unchanged.
    pub fn decode(&mut self, frame: &Bytes) -> Result<DecodedFrame, DeserializeError> {
        let mut reader = ByteReader::new(frame);
        let checksum = reader.u64()?;
        let (kind, sequence) = (reader.byte()?, reader.u64()?);
        if sequence != self.chain.sequence {
            return Err(DeserializeError("out of sequence"));
        }
        if xxh3_64_with_seed(&frame[CHECKSUM_BYTES..], self.chain.checksum) != checksum {
            return Err(DeserializeError("checksum mismatch"));
        }
        let decoded = match kind {
            KIND_START if sequence == 0 => {
                if reader.rest() != [FRAME_VERSION, CHUNK_VERSION] {
                    return Err(DeserializeError("sent by another version of quorate"));
                }
                DecodedFrame::Start
            }
            KIND_CHUNK_PART | KIND_CHUNK_END if sequence > 0 => {
                self.chunk.extend_from_slice(reader.rest());
                if kind == KIND_CHUNK_PART {
                    DecodedFrame::PartialChunk
                } else {
                    DecodedFrame::Chunk(std::mem::take(&mut self.chunk))
                }
            }
            KIND_END if sequence > 0 && self.chunk.is_empty() => {
                let digest = reader.rest().try_into();
                let digest = digest.map_err(|_| DeserializeError("no digest"))?;
                DecodedFrame::End(Digest::from_bytes(digest))
            }
            _ => return Err(DeserializeError("unexpected frame kind")),
        };
        self.chain = ChecksumChain {
            checksum,
            sequence: sequence + 1,
        };
        Ok(decoded)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::value::chunk::{put_entry, start_chunk};
    use crate::data::value::{Text, Value};

    /// A chunk of about `length` bytes, with one key.
    fn chunk(length: usize) -> Vec<u8> {
        let mut chunk = Vec::new();
        start_chunk(&mut chunk);
        let value = Value::String(Text::from_bytes_detect_int(&vec![length as u8; length]));
        put_entry(&mut chunk, 0, b"key", 0, 1, value.view());
        chunk
    }

    fn encode_frames(chunks: &[Vec<u8>]) -> Vec<Bytes> {
        let mut encoder = FrameEncoder::default();
        let mut frames = vec![encoder.encode_start()];
        for chunk in chunks {
            frames.extend(encoder.encode_chunk(chunk).unwrap());
        }
        frames.push(encoder.encode_end());
        frames.into_iter().map(Bytes::from).collect()
    }

    #[test]
    fn chunks_of_any_length_round_trip() {
        let lengths = [
            1,
            9,
            CHECKPOINT_MESSAGE_BYTES - 100,
            3 * CHECKPOINT_MESSAGE_BYTES + 1,
        ];
        let chunks = lengths.map(chunk).to_vec();
        let frames = encode_frames(&chunks);
        assert_eq!(frames.len(), 1 + 1 + 1 + 1 + 4 + 1);
        let mut decoder = FrameDecoder::default();
        let mut received = Vec::new();
        for (sequence, frame) in frames.iter().enumerate() {
            match decoder.decode(frame).unwrap() {
                DecodedFrame::Start => assert_eq!(sequence, 0),
                DecodedFrame::Chunk(chunk) => received.push(chunk),
                DecodedFrame::End(digest) => {
                    assert_eq!((sequence, digest.entry_count()), (frames.len() - 1, 4));
                }
                DecodedFrame::PartialChunk => {}
            }
            assert!(decoder.decode(frame).is_err(), "a duplicate is rejected");
        }
        assert!(received == chunks);
    }

    #[test]
    fn an_invalid_frame_is_rejected_without_changing_the_decoder() {
        let frames = encode_frames(&[chunk(40), chunk(41)]);
        let other = encode_frames(&[chunk(42), chunk(41)]);
        let mut decoder = FrameDecoder::default();
        for (sequence, frame) in frames.iter().enumerate() {
            for offset in 0..frame.len() {
                let mut flipped = frame.to_vec();
                flipped[offset] ^= 0x80;
                assert!(
                    decoder.decode(&flipped.into()).is_err(),
                    "frame {sequence}, bit flip in byte {offset}"
                );
                assert!(
                    decoder.decode(&frame.slice(..offset)).is_err(),
                    "frame {sequence}, truncated at {offset}"
                );
            }
            if let Some(later) = frames.get(sequence + 1) {
                assert!(
                    decoder.decode(later).is_err(),
                    "a skipped frame is rejected"
                );
            }
            if sequence > 1 {
                assert!(
                    decoder.decode(&other[sequence]).is_err(),
                    "a frame of another checkpoint is rejected"
                );
            }
            decoder.decode(frame).unwrap();
        }
    }
}
