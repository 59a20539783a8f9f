//! Pieces: how the chunks of an image travel to another node.
//!
//! | bytes | meaning |
//! |---|---|
//! | 8 | XXH3-64 of the rest, seeded by that of the piece before (0 for the first) |
//! | 1 | kind |
//! | 8 | number of the piece, from 0 |
//! | .. | kind 1, the first: version of this layout, 2; version of the chunks |
//! | .. | kind 2, a part of a chunk that goes on in the next piece |
//! | .. | kind 3, the last part of a chunk, most often all of it |
//! | .. | kind 4, the last: digest of all entries and the catalog, 24 |
//!
//! Numbers are little-endian. Checksums form a chain, so a piece fits only behind all those that
//! were sent before it: one that is damaged, missing, or of another image is refused.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::limits::CHECKPOINT_PIECE_BYTES;
use crate::value::chunk::{CHUNK_VERSION, ChunkReader, Record};
use crate::value::{Digest, ImageError, ImageReader};

const PIECES_VERSION: u8 = 2;

const HEAD: u8 = 1;
const PART: u8 = 2;
const CHUNK: u8 = 3;
const END: u8 = 4;

const SUM_BYTES: usize = 8;
/// Bytes before a piece's content.
const PREFIX_BYTES: usize = SUM_BYTES + 1 + 8;

/// Cuts an image into pieces, and sums it up.
#[derive(Default)]
pub(super) struct Cutter {
    chain: Chain,
    digest: Digest,
}

/// Where in the chain of checksums a stream stands.
#[derive(Default, Clone, Copy)]
struct Chain {
    sum: u64,
    number: u64,
}

impl Cutter {
    pub fn head(&mut self) -> Vec<u8> {
        self.piece(HEAD, &[PIECES_VERSION, CHUNK_VERSION])
    }

    /// The pieces of a chunk, in order.
    ///
    /// # Errors
    /// When it is none.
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
            .map(move |(part, content)| self.piece(kind(part), content)))
    }

    pub fn end(&mut self) -> Vec<u8> {
        let digest = self.digest.to_bytes();
        self.piece(END, &digest)
    }

    fn piece(&mut self, kind: u8, content: &[u8]) -> Vec<u8> {
        let mut piece = Vec::with_capacity(PREFIX_BYTES + content.len());
        piece.extend_from_slice(&[0; SUM_BYTES]);
        piece.push(kind);
        piece.extend_from_slice(&self.chain.number.to_le_bytes());
        piece.extend_from_slice(content);
        self.chain.sum = xxh3_64_with_seed(&piece[SUM_BYTES..], self.chain.sum);
        piece[..SUM_BYTES].copy_from_slice(&self.chain.sum.to_le_bytes());
        self.chain.number += 1;
        piece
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

/// Puts pieces back together.
#[derive(Default)]
pub(super) struct Joiner {
    chain: Chain,
    /// The chunk of which parts came.
    chunk: Vec<u8>,
}

/// What a piece brought.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Joined {
    Head,
    Part,
    /// This chunk is complete.
    Chunk(Vec<u8>),
    /// That was all, and this is its digest.
    End(Digest),
}

impl Joiner {
    /// Pieces taken so far.
    pub fn pieces(&self) -> u64 {
        self.chain.number
    }

    /// Bytes that wait for the rest of their chunk.
    pub fn bytes(&self) -> usize {
        self.chunk.len()
    }

    /// Takes the next piece.
    ///
    /// # Errors
    /// When it is damaged or does not fit behind the one before. It was not taken.
    pub fn take(&mut self, piece: &Bytes) -> Result<Joined, ImageError> {
        let mut reader = ImageReader::new(piece);
        let sum = reader.u64()?;
        let (kind, number) = (reader.byte()?, reader.u64()?);
        if number != self.chain.number {
            return Err(ImageError("out of sequence"));
        }
        if xxh3_64_with_seed(&piece[SUM_BYTES..], self.chain.sum) != sum {
            return Err(ImageError("checksum mismatch"));
        }
        let joined = match kind {
            HEAD if number == 0 => {
                if reader.rest() != [PIECES_VERSION, CHUNK_VERSION] {
                    return Err(ImageError("sent by another version of quorate"));
                }
                Joined::Head
            }
            PART | CHUNK if number > 0 => {
                self.chunk.extend_from_slice(reader.rest());
                if kind == PART {
                    Joined::Part
                } else {
                    Joined::Chunk(std::mem::take(&mut self.chunk))
                }
            }
            END if number > 0 && self.chunk.is_empty() => {
                let digest = reader.rest().try_into();
                let digest = digest.map_err(|_| ImageError("no digest"))?;
                Joined::End(Digest::from_bytes(digest))
            }
            _ => return Err(ImageError("unexpected kind of piece")),
        };
        self.chain = Chain {
            sum,
            number: number + 1,
        };
        Ok(joined)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::value::chunk::{begin_chunk, put_entry};
    use crate::value::{Text, Value};

    /// A chunk of about that many bytes, with one entry.
    fn chunk(length: usize) -> Vec<u8> {
        let mut chunk = Vec::new();
        begin_chunk(&mut chunk);
        let value = Value::String(Text::value(&vec![length as u8; length]));
        put_entry(&mut chunk, 0, b"key", 0, 1, value.view());
        chunk
    }

    fn stream(chunks: &[Vec<u8>]) -> Vec<Bytes> {
        let mut cutter = Cutter::default();
        let mut pieces = vec![cutter.head()];
        for chunk in chunks {
            pieces.extend(cutter.chunk(chunk).unwrap());
        }
        pieces.push(cutter.end());
        pieces.into_iter().map(Bytes::from).collect()
    }

    #[test]
    fn chunks_of_any_length_come_back() {
        let lengths = [
            1,
            9,
            CHECKPOINT_PIECE_BYTES - 100,
            3 * CHECKPOINT_PIECE_BYTES + 1,
        ];
        let chunks = lengths.map(chunk).to_vec();
        let pieces = stream(&chunks);
        assert_eq!(pieces.len(), 1 + 1 + 1 + 1 + 4 + 1);
        let mut joiner = Joiner::default();
        let mut came = Vec::new();
        for (number, piece) in pieces.iter().enumerate() {
            match joiner.take(piece).unwrap() {
                Joined::Head => assert_eq!(number, 0),
                Joined::Chunk(chunk) => came.push(chunk),
                Joined::End(digest) => {
                    assert_eq!((number, digest.entries()), (pieces.len() - 1, 4));
                }
                Joined::Part => {}
            }
            assert!(joiner.take(piece).is_err(), "each comes once");
        }
        assert!(came == chunks);
    }

    #[test]
    fn what_does_not_fit_is_refused_and_not_taken() {
        let pieces = stream(&[chunk(40), chunk(41)]);
        let other = stream(&[chunk(42), chunk(41)]);
        let mut joiner = Joiner::default();
        for (number, piece) in pieces.iter().enumerate() {
            for at in 0..piece.len() {
                let mut flipped = piece.to_vec();
                flipped[at] ^= 0x80;
                assert!(joiner.take(&flipped.into()).is_err(), "{number}, byte {at}");
                assert!(
                    joiner.take(&piece.slice(..at)).is_err(),
                    "{number}, cut {at}"
                );
            }
            if let Some(later) = pieces.get(number + 1) {
                assert!(joiner.take(later).is_err(), "a hole");
            }
            if number > 1 {
                assert!(joiner.take(&other[number]).is_err(), "of another image");
            }
            joiner.take(piece).unwrap();
        }
    }
}
