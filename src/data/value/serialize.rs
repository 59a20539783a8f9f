//! The serialized form of a value, used in checkpoints, snapshots and digests.
//!
//! | bytes | meaning |
//! |---|---|
//! | 1 | kind: 0 string, 1 list, 2 set, 3 hash, 4 sorted set, 5 stream, 6 custom, 7 stream with idempotent producers |
//! | .. | content, described below; unless stated otherwise, every count and length is a 32-bit little-endian number |
//!
//! A *field* is a length-prefixed byte string. A string value is one field. Lists, sets, hashes and sorted sets start
//! with a byte for the encoding that `OBJECT ENCODING` reports, and an element count. Fields follow in order: a list's
//! elements, a set's members, a hash's fields and values, or a sorted set's members, each with its score (the 8 bytes
//! of the double).
//!
//! A stream id is two 8-byte integers. A stream consists of:
//! - its last id, its highest deleted id, and the number of entries ever added (8 bytes);
//! - a block count, then for each block its first id, its last id, and its entries as one field (see
//!   `stream/block.rs`);
//! - a group count, then for each group its name as a field, its last id, its `entries-read` (8 bytes, all ones if
//!   unknown), its consumer and pending counts, its consumers and its pending entries.
//!
//! A consumer is its name, seen time and active time (8 bytes each, all ones for never). A pending entry is its id,
//! delivery time (8 bytes), delivery count and consumer index.
//!
//! From cluster version 2 on, consumer index `0x7FFF_FFFF` marks an entry that `XNACK` has released. It stores its
//! position in the order of release instead of a delivery time. If the index's top bit is set, an 8-byte delivery count
//! follows. Kind 7 is a stream followed by its idempotency window (duration in seconds, message limit), the counts of
//! added and duplicate messages (8 bytes each), and a message count. Each message is its producer (empty to repeat the
//! previous one), its idempotent id and its entry id.
//!
//! A custom value is its type name (a field), its format version (4 bytes) and its content (a field).
//!
//! Changing this layout requires a new [`CHUNK_VERSION`](super::chunk::CHUNK_VERSION).

use super::field::{ByteReader, DeserializeError, put_field};
use super::{
    Custom, Hash, List, Set, SortedSet, Stream, StringRef, Text, Value, ValueKind, ValueRef,
};

const STRING: u8 = 0;
const LIST: u8 = 1;
const SET: u8 = 2;
const HASH: u8 = 3;
const SORTED_SET: u8 = 4;
const STREAM: u8 = 5;
const CUSTOM: u8 = 6;
const IDEMPOTENT_STREAM: u8 = 7;

impl ValueRef<'_> {
    /// Serializes the value into `out`. O(size of the value).
    pub fn serialize(self, out: &mut Vec<u8>) {
        match self {
            ValueRef::String(string) => {
                out.push(STRING);
                put_field(&string.as_bytes(), out);
            }
            ValueRef::List(list) => {
                out.push(LIST);
                list.serialize(out);
            }
            ValueRef::Set(set) => {
                out.push(SET);
                set.serialize(out);
            }
            ValueRef::Hash(hash) => {
                out.push(HASH);
                hash.serialize(out);
            }
            ValueRef::SortedSet(set) => {
                out.push(SORTED_SET);
                set.serialize(out);
            }
            ValueRef::Stream(stream) => {
                out.push(stream.idempotency().map_or(STREAM, |_| IDEMPOTENT_STREAM));
                stream.serialize(out);
            }
            ValueRef::Custom(custom) => {
                out.push(CUSTOM);
                custom.serialize(out);
            }
        }
    }
}

/// Borrows the string from a serialized value. `None` for another type.
#[inline]
pub fn string_from_serialized(serialized: &[u8]) -> Option<StringRef<'_>> {
    let mut reader = ByteReader::new(serialized);
    match reader.byte() {
        Ok(STRING) => reader.field().ok().map(StringRef::from_bytes),
        _ => None,
    }
}

impl Value {
    /// Serializes the value into `out`. O(size of the value).
    pub fn serialize(&self, out: &mut Vec<u8>) {
        self.view().serialize(out);
    }

    /// Borrows the bytes of a serialized string value. `None` for another type or trailing bytes.
    #[inline]
    pub fn string_from_serialized(serialized: &[u8]) -> Option<&[u8]> {
        let mut reader = ByteReader::new(serialized.strip_prefix(&[STRING])?);
        reader.field().ok().filter(|_| reader.rest().is_empty())
    }

    /// Reads one value, leaving any following bytes in `reader`.
    ///
    /// # Errors
    /// The serialized value is malformed.
    pub fn deserialize(reader: &mut ByteReader<'_>) -> Result<Value, DeserializeError> {
        match reader.byte()? {
            STRING => Ok(Value::String(Text::from_value(reader.field()?))),
            LIST => List::deserialize(reader).map(ValueKind::into_value),
            SET => Set::deserialize(reader).map(ValueKind::into_value),
            HASH => Hash::deserialize(reader).map(ValueKind::into_value),
            SORTED_SET => SortedSet::deserialize(reader).map(ValueKind::into_value),
            STREAM => Stream::deserialize(reader).map(ValueKind::into_value),
            IDEMPOTENT_STREAM => {
                Stream::deserialize_with_idempotency(reader).map(ValueKind::into_value)
            }
            CUSTOM => Custom::deserialize(reader).map(ValueKind::into_value),
            _ => Err(DeserializeError("unknown kind")),
        }
    }
}
