//! The serialized form of a value, used in checkpoints, in snapshots, and in the digests that compare replicas.
//!
//! | bytes | meaning |
//! |---|---|
//! | 1 | type: 0 string, 1 list, 2 set, 3 hash, 4 sorted set, 5 stream, 6 custom, 7 stream with idempotent producers, 8 JSON, 9 Bloom filter |
//! | .. | content, described below; unless stated otherwise, every count and length is a 32-bit little-endian number |
//!
//! Below, a *field* is a length-prefixed byte string, as `put_field` writes it. A string value is one such field.
//! Lists, sets, hashes and sorted sets start with a byte for the encoding that `OBJECT ENCODING` reports, and an
//! element count. Then follow, each as a field: a list's elements, a set's members, a hash's field names and values, or
//! a sorted set's members. Each sorted set member is followed by its score (the 8 bytes of the double). If bit 1
//! of a hash's encoding byte is set, a count follows its fields, and then, in any order, that many field names, each
//! with its expiry (8 bytes).
//!
//! A stream id is two 8-byte integers. A stream consists of:
//! - its last id, its highest deleted id, and the number of entries ever added (8 bytes);
//! - a block count, then for each block its first id, its last id, and its entries as one field (see
//!   `stream/block.rs`);
//! - a consumer group count, then for each group its name as a field, its last delivered id, its `entries-read` (8
//!   bytes, all ones if unknown), its numbers of consumers and of pending entries, its consumers and its pending
//!   entries.
//!
//! A consumer consists of its name, `seen-time` and `active-time` (8 bytes each, all ones for never). A pending entry
//! consists of its id, delivery time (8 bytes), delivery count and the index of its consumer.
//!
//! From cluster version 2 on, consumer index `0x7FFF_FFFF` marks a pending entry that `XNACK` has released from its
//! consumer. Such an entry stores its sequence number among the released entries instead of a delivery time. If the top
//! bit of the consumer index is set, an 8-byte delivery count follows.
//!
//! Type 7 is a stream followed by the deduplication state of `XADD .. IDMP`: the idempotency window (duration in
//! seconds, message limit), the counts of added and of duplicate messages (8 bytes each), and the number of tracked
//! messages. Each message consists of its producer's name (empty if the same as in the previous message), its
//! idempotent id and its entry id. The producers may be in any order.
//!
//! A JSON document is its packed encoding (`json/packed.rs`), as a field.
//!
//! A Bloom filter consists of the total length of its bitmaps, its outline (a field; see `bloom/outline.rs`), and the
//! bitmaps.
//!
//! A custom value (a type defined by the embedding application) consists of its type name (a field), its format version
//! (4 bytes) and its content (a field).
//!
//! Changing this layout requires a new [`CHUNK_VERSION`](super::chunk::CHUNK_VERSION).

use super::field::{ByteReader, put_field};
use super::type_tag::{
    TYPE_BLOOM, TYPE_CUSTOM, TYPE_HASH, TYPE_IDEMPOTENT_STREAM, TYPE_LIST, TYPE_SET,
    TYPE_SORTED_SET, TYPE_STRING,
};
use super::{StringRef, Value, ValueRef};

impl ValueRef<'_> {
    /// Serializes the value into `out`. O(size of the value).
    pub fn serialize(self, out: &mut Vec<u8>) {
        match self {
            ValueRef::String(string) => {
                out.push(TYPE_STRING);
                put_field(&string.as_bytes(), out);
            }
            ValueRef::List(list) => {
                out.push(TYPE_LIST);
                list.serialize(out);
            }
            ValueRef::Set(set) => {
                out.push(TYPE_SET);
                set.serialize(out);
            }
            ValueRef::Hash(hash) => {
                out.push(TYPE_HASH);
                hash.serialize(out);
            }
            ValueRef::SortedSet(set) => {
                out.push(TYPE_SORTED_SET);
                set.serialize(out);
            }
            ValueRef::Stream(stream) => {
                out.push(stream.serialized_type());
                stream.serialize(out);
            }
            ValueRef::Json(json) => json.serialize(out),
            ValueRef::Bloom(filter) => filter.serialize(out),
            ValueRef::Custom(custom) => {
                out.push(TYPE_CUSTOM);
                custom.serialize(out);
            }
        }
    }
}

/// Whether a serialized value is a JSON document or a Bloom filter, which no group below cluster version 4 may store.
pub fn is_module_type(serialized: &[u8]) -> bool {
    serialized
        .first()
        .is_some_and(|tag| (TYPE_IDEMPOTENT_STREAM + 1..=TYPE_BLOOM).contains(tag))
}

/// Borrows the string from a serialized value. `None` if the value is not a string.
#[inline]
pub fn string_from_serialized(serialized: &[u8]) -> Option<StringRef<'_>> {
    let mut reader = ByteReader::new(serialized);
    match reader.byte() {
        Ok(TYPE_STRING) => reader.field().ok().map(StringRef::from_bytes),
        _ => None,
    }
}

impl Value {
    /// Serializes the value into `out`. O(size of the value).
    pub fn serialize(&self, out: &mut Vec<u8>) {
        self.view().serialize(out);
    }

    /// Borrows the bytes of a serialized string value. `None` if the value is not a string, or if more bytes follow it.
    #[inline]
    pub fn string_from_serialized(serialized: &[u8]) -> Option<&[u8]> {
        let mut reader = ByteReader::new(serialized.strip_prefix(&[TYPE_STRING])?);
        reader.field().ok().filter(|_| reader.rest().is_empty())
    }
}
