//! The framing of an object: the bytes `quorate-archive`, the format version (1 byte), and blocks.
//!
//! | bytes | meaning, for each block |
//! |---|---|
//! | 4 | length of the content; 0 ends the object |
//! | 8 | XXH3-64 of the content, seeded with the previous block's checksum |
//! | .. | the content: one zstd frame |
//!
//! Integers are little-endian. The first seed is the XXH3-64 of `cluster-ID/group-ID/NAME`, so a renamed object is
//! rejected. The first block is a JSON object: an [`ObjectHeader`], or a [`Head`](super::Head).

use std::io::{self, Cursor, ErrorKind, Read};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_64_with_seed;

const MAGIC: &[u8] = b"quorate-archive";
const VERSION: u8 = 1;
const BLOCK_HEADER_BYTES: usize = 4 + 8;
pub(super) const ZSTD_LEVEL: i32 = 1;
/// About four times as fast, for up to 2.7 times the size.
pub(super) const FAST_ZSTD_LEVEL: i32 = -15;

/// What the results of scripts depend on, besides the log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReplaySettings {
    pub architecture: String,
    /// The writer's `rename-command` lines.
    pub renames: Vec<(String, String)>,
}

/// The first block of a base or a segment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ObjectHeader {
    pub settings: ReplaySettings,
    /// The term of the entry before the segment, or of the last one in the base.
    pub previous_term: u64,
    /// Its [`fingerprint`](super::fingerprint), if known.
    pub previous_fingerprint: Option<u64>,
    /// In a base: the stored Raft membership.
    pub membership: Vec<u8>,
}

impl ObjectHeader {
    pub(super) fn to_json(&self) -> Value {
        json!({
            "architecture": self.settings.architecture,
            "renames": self.settings.renames,
            "previous_term": self.previous_term,
            "previous_fingerprint": self.previous_fingerprint,
            "membership": BASE64_STANDARD.encode(&self.membership),
        })
    }

    pub(super) fn from_json(json: &Value) -> Option<ObjectHeader> {
        Some(ObjectHeader {
            settings: ReplaySettings {
                architecture: json["architecture"].as_str()?.into(),
                renames: serde_json::from_value(json["renames"].clone()).ok()?,
            },
            previous_term: json["previous_term"].as_u64()?,
            previous_fingerprint: json["previous_fingerprint"].as_u64(),
            membership: BASE64_STANDARD.decode(json["membership"].as_str()?).ok()?,
        })
    }
}

/// Builds an object in memory. The checksums are filled in last, because a segment's name is known only at its end.
#[derive(Default)]
pub(super) struct ObjectEncoder {
    compressor: zstd::bulk::Compressor<'static>,
    /// The caller may drain it after [`ObjectEncoder::seal`].
    pub bytes: Vec<u8>,
    /// The offsets of the blocks that lack their checksum.
    unsealed: Vec<usize>,
}

impl ObjectEncoder {
    /// Starts a new object in the same buffer.
    pub fn start(&mut self, header: &Value) {
        self.unsealed.clear();
        self.bytes.clear();
        self.bytes.extend([MAGIC, &[VERSION]].concat());
        self.push(header.to_string().as_bytes(), ZSTD_LEVEL);
    }

    pub fn push(&mut self, content: &[u8], level: i32) {
        self.push_empty_block();
        self.bytes
            .reserve(zstd::zstd_safe::compress_bound(content.len()));
        let mut target = Cursor::new(&mut self.bytes);
        target.set_position(target.get_ref().len() as u64);
        self.compressor
            .set_compression_level(level)
            .expect("a valid level");
        self.compressor
            .compress_to_buffer(content, &mut target)
            .expect("a buffer for the worst case");
    }

    /// An empty block ends the object.
    pub fn push_empty_block(&mut self) {
        self.unsealed.push(self.bytes.len());
        self.bytes.extend([0; BLOCK_HEADER_BYTES]);
    }

    /// Completes the new blocks. Takes the checksum before them, and returns the last.
    pub fn seal(&mut self, mut checksum: u64) -> u64 {
        self.unsealed.push(self.bytes.len());
        for bounds in std::mem::take(&mut self.unsealed).windows(2) {
            let (header, content) =
                self.bytes[bounds[0]..bounds[1]].split_at_mut(BLOCK_HEADER_BYTES);
            let length = u32::try_from(content.len()).expect("a block below 4 GiB");
            checksum = xxh3_64_with_seed(content, checksum);
            header[..4].copy_from_slice(&length.to_le_bytes());
            header[4..].copy_from_slice(&checksum.to_le_bytes());
        }
        checksum
    }
}

/// Reads and verifies an object's blocks. Its errors name the object.
pub struct ObjectReader {
    source: Box<dyn Read>,
    pub(super) path: String,
    checksum: u64,
    decompressor: zstd::bulk::Decompressor<'static>,
    /// The stored bytes that have been read.
    pub read_bytes: u64,
}

impl ObjectReader {
    pub(super) fn new(source: Box<dyn Read>, path: String, seed: u64) -> ObjectReader {
        ObjectReader {
            source,
            path,
            checksum: seed,
            decompressor: Default::default(),
            read_bytes: 0,
        }
    }

    pub(super) fn read_header<H>(&mut self, parse: fn(&Value) -> Option<H>) -> Result<H, String> {
        let start = self
            .read_array::<{ MAGIC.len() + 1 }>()
            .map_err(|error| self.describe(&error))?;
        let reason = match start.strip_prefix(MAGIC) {
            Some([VERSION]) => {
                let json = self
                    .next_block()?
                    .and_then(|block| serde_json::from_slice(&block).ok());
                match json.as_ref().and_then(parse) {
                    Some(header) => return Ok(header),
                    None => "invalid header",
                }
            }
            Some(_) => "unknown format version: it is corrupt, or needs a later release",
            None => "not an object of an archive",
        };
        Err(format!("{}: {reason}", self.path))
    }

    /// The next block's content; `None` at the end.
    ///
    /// # Errors
    /// The object is unreadable, truncated or altered.
    pub fn next_block(&mut self) -> Result<Option<Vec<u8>>, String> {
        self.read_block().map_err(|error| self.describe(&error))
    }

    fn describe(&self, error: &io::Error) -> String {
        match error.kind() {
            ErrorKind::UnexpectedEof => format!("{}: truncated", self.path),
            _ => format!("{}: {error}", self.path),
        }
    }

    fn read_array<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.read_bytes += N as u64;
        self.source.read_exact(&mut bytes).map(|()| bytes)
    }

    fn read_block(&mut self) -> io::Result<Option<Vec<u8>>> {
        let length = u64::from(u32::from_le_bytes(self.read_array()?));
        let expected = u64::from_le_bytes(self.read_array()?);
        // The length is not verified yet, so it must not size an allocation.
        let mut content = Vec::new();
        if self
            .source
            .by_ref()
            .take(length)
            .read_to_end(&mut content)? as u64
            != length
        {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        self.read_bytes += length;
        self.checksum = xxh3_64_with_seed(&content, self.checksum);
        if self.checksum != expected {
            return Err(io::Error::other(
                "checksum mismatch: it is corrupt, or was renamed",
            ));
        }
        if content.is_empty() {
            return match self.source.read(&mut [0])? {
                0 => Ok(None),
                _ => Err(io::Error::other("unexpected data after its end")),
            };
        }
        let size = zstd::zstd_safe::get_frame_content_size(&content)
            .ok()
            .flatten();
        let size = size.ok_or_else(|| io::Error::other("invalid block"))?;
        self.decompressor
            .decompress(&content, size as usize)
            .map(Some)
    }
}
