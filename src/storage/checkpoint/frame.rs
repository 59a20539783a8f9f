//! The frames in which a checkpoint's chunks are sent to another node.
//!
//! | bytes | meaning |
//! |---|---|
//! | 8 | XXH3-64 of the rest, seeded with the previous frame's checksum (0 for the first) |
//! | 1 | kind |
//! | 8 | frame number, from 0 |
//! | .. | kind 1, the first: version of this layout, 2; version of the chunks |
//! | .. | kind 2, a part of a chunk that continues in the next frame |
//! | .. | kind 3, the last part of a chunk, most often all of it |
//! | .. | kind 4, the last: digest of all entries and the catalog, 24 |
//!
//! Integers are little-endian. Checksums are chained, so a frame that is corrupt, out of sequence or from another
//! checkpoint is rejected.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::base::limits::CHECKPOINT_PIECE_BYTES;
use crate::data::value::chunk::{CHUNK_VERSION, ChunkReader, Record};
use crate::data::value::{Digest, ImageError, ImageReader};

const FRAME_VERSION: u8 = 2;

const HEAD: u8 = 1;
const PART: u8 = 2;
const CHUNK: u8 = 3;
const END: u8 = 4;

const SUM_BYTES: usize = 8;
/// The size of a frame's header.
const PREFIX_BYTES: usize = SUM_BYTES + 1 + 8;

/// Splits chunks into frames and computes their digest.
#[derive(Default)]
pub(super) struct FrameEncoder {
    chain: Chain,
    digest: Digest,
}

/// The last frame's checksum and the next frame's number.
#[derive(Default, Clone, Copy)]
struct Chain {
    sum: u64,
    number: u64,
}

impl FrameEncoder {
    pub fn head(&mut self) -> Vec<u8> {
        self.frame(HEAD, &[FRAME_VERSION, CHUNK_VERSION])
    }

    /// Encodes a chunk as frames, in order.
    ///
    /// # Errors
    /// The chunk is malformed.
    pub fn chunk<'c>(
        &'c mut self,
        chunk: &'c [u8],
    ) -> Result<impl Iterator<Item = Vec<u8>> + 'c, ImageError> {
        self.digest += digest_of(chunk)?;
        let parts = chunk.chunks(CHECKPOINT_PIECE_BYTES);
        let last = parts.len().saturating_sub(1);
        let kind = move |part| if part == last { CHUNK } else { PART };
        Ok(parts
            .enumerate()
            .map(move |(part, content)| self.frame(kind(part), content)))
    }

    pub fn end(&mut self) -> Vec<u8> {
        let digest = self.digest.to_bytes();
        self.frame(END, &digest)
    }

    fn frame(&mut self, kind: u8, content: &[u8]) -> Vec<u8> {
        let mut frame = Vec::with_capacity(PREFIX_BYTES + content.len());
        frame.extend_from_slice(&[0; SUM_BYTES]);
        frame.push(kind);
        frame.extend_from_slice(&self.chain.number.to_le_bytes());
        frame.extend_from_slice(content);
        self.chain.sum = xxh3_64_with_seed(&frame[SUM_BYTES..], self.chain.sum);
        frame[..SUM_BYTES].copy_from_slice(&self.chain.sum.to_le_bytes());
        self.chain.number += 1;
        frame
    }
}

fn digest_of(chunk: &[u8]) -> Result<Digest, ImageError> {
    let (mut reader, mut digest) = (ChunkReader::new(chunk)?, Digest::default());
    while let Some((record, _)) = reader.next_record()? {
        match record {
            Record::Entry(entry) => digest += entry.digest(),
            Record::Catalog(image) => digest += Digest::of_catalog(image),
            _ => {}
        }
    }
    Ok(digest)
}

/// Reassembles chunks from frames.
#[derive(Default)]
pub(super) struct FrameDecoder {
    chain: Chain,
    /// The partially received chunk.
    chunk: Vec<u8>,
}

/// The result of decoding one frame.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decoded {
    Head,
    Part,
    /// This chunk is complete.
    Chunk(Vec<u8>),
    /// The end of the checkpoint, with its digest.
    End(Digest),
}

impl FrameDecoder {
    /// The number of frames decoded so far.
    pub fn frames(&self) -> u64 {
        self.chain.number
    }

    /// The size of the partially received chunk.
    pub fn bytes(&self) -> usize {
        self.chunk.len()
    }

    /// Decodes the next frame.
    ///
    /// # Errors
    /// The frame is corrupt or out of sequence. The decoder is unchanged.
    pub fn decode(&mut self, frame: &Bytes) -> Result<Decoded, ImageError> {
        let mut reader = ImageReader::new(frame);
        let sum = reader.u64()?;
        let (kind, number) = (reader.byte()?, reader.u64()?);
        if number != self.chain.number {
            return Err(ImageError("out of sequence"));
        }
        if xxh3_64_with_seed(&frame[SUM_BYTES..], self.chain.sum) != sum {
            return Err(ImageError("checksum mismatch"));
        }
        let decoded = match kind {
            HEAD if number == 0 => {
                if reader.rest() != [FRAME_VERSION, CHUNK_VERSION] {
                    return Err(ImageError("sent by another version of quorate"));
                }
                Decoded::Head
            }
            PART | CHUNK if number > 0 => {
                self.chunk.extend_from_slice(reader.rest());
                if kind == PART {
                    Decoded::Part
                } else {
                    Decoded::Chunk(std::mem::take(&mut self.chunk))
                }
            }
            END if number > 0 && self.chunk.is_empty() => {
                let digest = reader.rest().try_into();
                let digest = digest.map_err(|_| ImageError("no digest"))?;
                Decoded::End(Digest::from_bytes(digest))
            }
            _ => return Err(ImageError("unexpected kind of piece")),
        };
        self.chain = Chain {
            sum,
            number: number + 1,
        };
        Ok(decoded)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::value::chunk::{put_entry, start_chunk};
    use crate::data::value::{Text, Value};

    /// A chunk of about that many bytes, with one entry.
    fn chunk(length: usize) -> Vec<u8> {
        let mut chunk = Vec::new();
        start_chunk(&mut chunk);
        let value = Value::String(Text::value(&vec![length as u8; length]));
        put_entry(&mut chunk, 0, b"key", 0, 1, value.view());
        chunk
    }

    fn stream(chunks: &[Vec<u8>]) -> Vec<Bytes> {
        let mut encoder = FrameEncoder::default();
        let mut frames = vec![encoder.head()];
        for chunk in chunks {
            frames.extend(encoder.chunk(chunk).unwrap());
        }
        frames.push(encoder.end());
        frames.into_iter().map(Bytes::from).collect()
    }

    #[test]
    fn chunks_of_any_length_round_trip() {
        let lengths = [
            1,
            9,
            CHECKPOINT_PIECE_BYTES - 100,
            3 * CHECKPOINT_PIECE_BYTES + 1,
        ];
        let chunks = lengths.map(chunk).to_vec();
        let frames = stream(&chunks);
        assert_eq!(frames.len(), 1 + 1 + 1 + 1 + 4 + 1);
        let mut decoder = FrameDecoder::default();
        let mut received = Vec::new();
        for (number, frame) in frames.iter().enumerate() {
            match decoder.decode(frame).unwrap() {
                Decoded::Head => assert_eq!(number, 0),
                Decoded::Chunk(chunk) => received.push(chunk),
                Decoded::End(digest) => {
                    assert_eq!((number, digest.entries()), (frames.len() - 1, 4));
                }
                Decoded::Part => {}
            }
            assert!(decoder.decode(frame).is_err(), "a duplicate is rejected");
        }
        assert!(received == chunks);
    }

    #[test]
    fn an_invalid_frame_is_rejected_without_changing_the_decoder() {
        let frames = stream(&[chunk(40), chunk(41)]);
        let other = stream(&[chunk(42), chunk(41)]);
        let mut decoder = FrameDecoder::default();
        for (number, frame) in frames.iter().enumerate() {
            for at in 0..frame.len() {
                let mut flipped = frame.to_vec();
                flipped[at] ^= 0x80;
                assert!(
                    decoder.decode(&flipped.into()).is_err(),
                    "{number}, byte {at}"
                );
                assert!(
                    decoder.decode(&frame.slice(..at)).is_err(),
                    "{number}, cut {at}"
                );
            }
            if let Some(later) = frames.get(number + 1) {
                assert!(decoder.decode(later).is_err(), "a hole");
            }
            if number > 1 {
                assert!(decoder.decode(&other[number]).is_err(), "of another image");
            }
            decoder.decode(frame).unwrap();
        }
    }
}
