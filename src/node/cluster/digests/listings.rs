//! *Listings*: the digest of each key in a slice, which `RAFT DIFF` compares. A node keeps only its newest one.

use std::cell::RefCell;

use bytes::BufMut;

use crate::base::clock;
use crate::base::limits::DIGEST_ENTRY_TIMEOUT_MS;
use crate::data::keyspace::{KeyDigest, ScanOrderRange};
use crate::data::value::ByteReader;

pub struct Listing {
    /// The log index of the request.
    pub index: u64,
    pub slice: ScanOrderRange,
    pub keys: Vec<KeyDigest>,
}

impl Listing {
    /// Equal for equal listings, in any order.
    pub(super) fn checksum(&self) -> u64 {
        let checksums = self.keys.iter().map(|key| key.checksum);
        checksums.fold(0, u64::wrapping_add)
    }

    /// Appends each key's database (u8), checksum (u64), length (u32) and name.
    pub(super) fn encode_keys(&self, out: &mut Vec<u8>) {
        for KeyDigest { db, key, checksum } in &self.keys {
            out.put_u8(*db);
            out.put_u64_le(*checksum);
            out.put_u32_le(key.len() as u32);
            out.put_slice(key);
        }
    }
}

/// The inverse of [`Listing::encode_keys`]. `None` if `bytes` is truncated.
pub(super) fn decode_keys(bytes: &[u8]) -> Option<Vec<KeyDigest>> {
    let (mut reader, mut keys) = (ByteReader::new(bytes), Vec::new());
    while !reader.rest().is_empty() {
        keys.push(KeyDigest {
            db: reader.byte().ok()?,
            checksum: reader.u64().ok()?,
            key: reader.field().ok()?.to_vec(),
        });
    }
    Some(keys)
}

pub struct Listings {
    shards: usize,
    newest: RefCell<Option<Collected>>,
}

struct Collected {
    listing: Listing,
    missing_shards: usize,
    started_ms: u64,
}

impl Listings {
    pub(super) fn new(shards: usize) -> Listings {
        Listings {
            shards,
            newest: RefCell::default(),
        }
    }

    pub fn add_shard_listing(&self, part: Listing) {
        match &mut *self.newest.borrow_mut() {
            Some(newest) if newest.listing.index > part.index => {}
            Some(newest) if newest.listing.index == part.index => {
                newest.listing.keys.extend(part.keys);
                newest.missing_shards -= 1;
            }
            newest => {
                *newest = Some(Collected {
                    listing: part,
                    missing_shards: self.shards - 1,
                    started_ms: clock::monotonic_ms(),
                });
            }
        }
    }

    /// Frees a listing that nobody can still wait for.
    pub fn expire(&self, now_ms: u64) {
        let is_old =
            |newest: &mut Collected| now_ms > newest.started_ms + 2 * DIGEST_ENTRY_TIMEOUT_MS;
        self.newest.borrow_mut().take_if(is_old);
    }

    /// Passes the newest listing to `read`, if it is complete.
    pub(super) fn read<R>(&self, read: impl FnOnce(&Listing) -> Option<R>) -> Option<R> {
        let newest = self.newest.borrow();
        read(
            &newest
                .as_ref()
                .filter(|newest| newest.missing_shards == 0)?
                .listing,
        )
    }
}
