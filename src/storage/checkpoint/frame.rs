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
//!
//! A large entry is sent as one record, but neither side holds it whole: the sender joins its parts as they go out, and
//! the receiver splits it again.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::base::limits::{CHECKPOINT_MESSAGE_BYTES, CHECKPOINT_WHOLE_ENTRY_BYTES_MAX};
use crate::data::value::chunk::{self, CHUNK_VERSION, ChunkReader, EntryHasher, Record};
use crate::data::value::{ByteReader, DeserializeError, Digest};

use super::large_entry::EntrySplitter;

const FRAME_VERSION: u8 = 2;

const KIND_START: u8 = 1;
const KIND_CHUNK_PART: u8 = 2;
const KIND_CHUNK_END: u8 = 3;
const KIND_END: u8 = 4;

/// The most bytes that splitting adds to one frame's content: for the end of a large value and the start of the next.
const SPLIT_OVERHEAD_BYTES_MAX: usize = 128;

const CHECKSUM_BYTES: usize = 8;
const HEADER_BYTES: usize = CHECKSUM_BYTES + 1 + 8;

/// Splits chunks into frames and computes their digest.
#[derive(Default)]
pub(super) struct FrameEncoder {
    chain: ChecksumChain,
    pub digest: Digest,
    /// Present between the start and the end of a large value, while a chunk is sent in part.
    large_entry: Option<EntryHasher>,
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
    pub fn encode_chunk(&mut self, chunk: &[u8]) -> Result<Vec<Vec<u8>>, DeserializeError> {
        let (mut frames, mut content) = (Vec::new(), Vec::with_capacity(chunk.len()));
        let mut reader = ChunkReader::new(chunk)?;
        while let Some((record, bytes)) = reader.next_record()? {
            if self.large_entry.is_none() {
                chunk::start_chunk(&mut content);
            }
            match (record, &mut self.large_entry) {
                (Record::ValueStart(start), None) => {
                    let value_len = start.value_len.ok_or(DeserializeError("unknown length"))?;
                    chunk::put_entry_head(&mut content, start.head, value_len);
                    self.large_entry = Some(EntryHasher::new(start.head, value_len));
                }
                (Record::ValuePart(part), Some(hasher)) => {
                    hasher.update(part.bytes);
                    content.extend_from_slice(part.bytes);
                }
                // End the chunk here, since a receiver of an earlier release holds a whole chunk in memory.
                (Record::ValueEnd { .. }, Some(hasher)) => {
                    self.digest += hasher.finish();
                    self.large_entry = None;
                    self.encode_content(&std::mem::take(&mut content), &mut frames);
                }
                (Record::ValuePart(_) | Record::ValueEnd { .. }, None) | (_, Some(_)) => {
                    return Err(DeserializeError("a value's parts are out of order"));
                }
                (record, None) => {
                    match record {
                        Record::Entry(entry) => self.digest += entry.digest(),
                        Record::Catalog(catalog) => self.digest += Digest::of_catalog(catalog),
                        _ => {}
                    }
                    content.extend_from_slice(bytes);
                }
            }
        }
        if !content.is_empty() {
            self.encode_content(&content, &mut frames);
        }
        Ok(frames)
    }

    /// Appends frames with `content`. They end the chunk, unless a large entry continues.
    fn encode_content(&mut self, mut content: &[u8], frames: &mut Vec<Vec<u8>>) {
        while content.len() > CHECKPOINT_MESSAGE_BYTES {
            let (part, rest) = content.split_at(CHECKPOINT_MESSAGE_BYTES);
            frames.push(self.encode_frame(KIND_CHUNK_PART, part));
            content = rest;
        }
        let kind = match self.large_entry {
            Some(_) => KIND_CHUNK_PART,
            None => KIND_CHUNK_END,
        };
        frames.push(self.encode_frame(kind, content));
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

/// Reassembles chunks from frames.
#[derive(Default)]
pub(super) struct FrameDecoder {
    chain: ChecksumChain,
    /// Whether a chunk continues in the next frame.
    is_in_chunk: bool,
    /// The start of that chunk's next record.
    partial_record: Vec<u8>,
    large_entry: Option<EntrySplitter>,
}

/// The result of decoding one frame.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum DecodedFrame {
    Start,
    PartialChunk,
    /// A chunk with the records, or parts of a large value, that the frame has completed.
    Chunk(Vec<u8>),
    /// The end of the checkpoint, with its digest.
    End(Digest),
}

impl FrameDecoder {
    /// The number of frames decoded so far.
    pub fn frame_count(&self) -> u64 {
        self.chain.sequence
    }

    /// An upper bound on the size of the chunk that `frame` can complete.
    pub fn chunk_bytes_max(&self, frame: &Bytes) -> usize {
        self.partial_record.len() + frame.len() + SPLIT_OVERHEAD_BYTES_MAX
    }

    /// Decodes the next frame.
    ///
    /// # Errors
    /// The frame is corrupt or out of sequence, which leaves the decoder unchanged, or its records are malformed.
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
                self.decode_chunk_part(reader.rest(), kind == KIND_CHUNK_END, sequence)?
            }
            KIND_END if sequence > 0 && !self.is_in_chunk => {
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

    fn decode_chunk_part(
        &mut self,
        mut content: &[u8],
        is_last: bool,
        sequence: u64,
    ) -> Result<DecodedFrame, DeserializeError> {
        if !std::mem::replace(&mut self.is_in_chunk, !is_last) {
            if is_last {
                return Ok(DecodedFrame::Chunk(content.to_vec()));
            }
            content = &content[content.len() - ChunkReader::new(content)?.remaining_bytes()..];
        }
        let mut input = std::mem::take(&mut self.partial_record);
        input.extend_from_slice(content);
        let (mut rest, mut out) = (&input[..], Vec::new());
        chunk::start_chunk(&mut out);
        while !rest.is_empty() && self.take_record(&mut rest, sequence, &mut out)? {}
        if is_last && (!rest.is_empty() || self.large_entry.is_some()) {
            return Err(DeserializeError::TOO_SHORT);
        }
        input.drain(..input.len() - rest.len());
        self.partial_record = input;
        Ok(match out.len() {
            1 => DecodedFrame::PartialChunk,
            _ => DecodedFrame::Chunk(out),
        })
    }

    /// Moves a record, or a part of a large entry, from `rest` to `out`. Returns false if it needs more bytes.
    fn take_record(
        &mut self,
        rest: &mut &[u8],
        value_id: u64,
        out: &mut Vec<u8>,
    ) -> Result<bool, DeserializeError> {
        if let Some(splitter) = &mut self.large_entry {
            if splitter.push(rest, out) {
                self.large_entry = None;
            }
            return Ok(true);
        }
        match chunk::read_record(rest) {
            Ok((_, length)) => {
                out.extend_from_slice(&rest[..length]);
                *rest = &rest[length..];
            }
            Err(DeserializeError::TOO_SHORT) => {
                let head = chunk::read_entry_head(&mut ByteReader::new(rest));
                if !head.is_ok_and(|(_, len)| len > CHECKPOINT_WHOLE_ENTRY_BYTES_MAX as u64) {
                    return Ok(false);
                }
                let mut reader = ByteReader::new(rest);
                self.large_entry = Some(EntrySplitter::start(value_id, &mut reader, out)?);
                *rest = reader.rest();
            }
            Err(error) => return Err(error),
        }
        Ok(true)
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
