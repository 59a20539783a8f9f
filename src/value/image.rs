//! Values to bytes and back: what a checkpoint and a snapshot hold, and what a digest is taken
//! over.
//!
//! | bytes | meaning |
//! |---|---|
//! | 1 | kind: 0 string, 1 list, 2 set, 3 hash, 4 sorted set, 5 stream, 6 an application's, 7 stream with idempotent producers |
//! | .. | content of the kind; every count and length is a 32-bit little-endian number |
//!
//! A string is a length-prefixed field. Lists, sets, hashes and sorted sets begin with a byte that says
//! which representation Redis would have, and a count; then come fields: elements of a list in order,
//! members of a set in order, field and value of a hash, member of a sorted set and its score (8 bytes,
//! the bits of the double).
//!
//! An id of a stream is two numbers of 8 bytes. A stream is its last id, the highest deleted one, how many
//! entries were added (8 bytes), and a count of blocks; each block is its first id, its last id, and its
//! entries as one field, whose bytes `stream/block.rs` describes. Then comes a count of groups, each with its
//! name as a field: last id, entries read (8 bytes, all ones where that is unknown), counts of consumers and of
//! pending entries; of a consumer its name, when it was seen and when it was active (8 bytes, all ones for
//! never); of a pending entry its id, when it was delivered (8 bytes), how often, and the place of its consumer.
//!
//! From cluster version 2 on, the place `0x7FFF_FFFF` marks a released entry, which has its number in the order of
//! release instead of a time; and where the top bit of a place is set, the delivery count follows in 8 bytes. Kind 7
//! is a stream followed by its idempotency window (seconds, messages), the counts of added and of duplicate messages
//! (8 bytes each), and a count of messages. Each is its producer (empty: as before), its iid, and its entry's id.
//!
//! An application's value is its type's name and its content, each a field, with the version of 4 bytes between.
//!
//! A change of this layout bumps the version byte of the checkpoint.

use super::field::{ImageError, ImageReader, put_field};
use super::{Custom, Hash, Kind, List, Set, SortedSet, Stream, StringRef, Text, Value, ValueRef};

const STRING: u8 = 0;
const LIST: u8 = 1;
const SET: u8 = 2;
const HASH: u8 = 3;
const SORTED_SET: u8 = 4;
const STREAM: u8 = 5;
const CUSTOM: u8 = 6;
const IDEMPOTENT_STREAM: u8 = 7;

impl ValueRef<'_> {
    /// Appends the value's image to `out`. O(size of the value).
    pub fn write_image(self, out: &mut Vec<u8>) {
        match self {
            ValueRef::String(string) => {
                out.push(STRING);
                put_field(&string.as_bytes(), out);
            }
            ValueRef::List(list) => {
                out.push(LIST);
                list.write_image(out);
            }
            ValueRef::Set(set) => {
                out.push(SET);
                set.write_image(out);
            }
            ValueRef::Hash(hash) => {
                out.push(HASH);
                hash.write_image(out);
            }
            ValueRef::SortedSet(set) => {
                out.push(SORTED_SET);
                set.write_image(out);
            }
            ValueRef::Stream(stream) => {
                out.push(stream.idempotency().map_or(STREAM, |_| IDEMPOTENT_STREAM));
                stream.write_image(out);
            }
            ValueRef::Custom(custom) => {
                out.push(CUSTOM);
                custom.write_image(out);
            }
        }
    }
}

/// The string that an image is, where it is one: without a copy.
#[inline]
pub fn string_of_image(image: &[u8]) -> Option<StringRef<'_>> {
    let mut reader = ImageReader::new(image);
    match reader.byte() {
        Ok(STRING) => reader.field().ok().map(StringRef::of),
        _ => None,
    }
}

impl Value {
    /// Appends the value's image to `out`. O(size of the value).
    pub fn write_image(&self, out: &mut Vec<u8>) {
        self.view().write_image(out);
    }

    /// The bytes of a string, if `image` is exactly that of one.
    #[inline]
    pub fn string_of_image(image: &[u8]) -> Option<&[u8]> {
        let mut reader = ImageReader::new(image.strip_prefix(&[STRING])?);
        reader.field().ok().filter(|_| reader.rest().is_empty())
    }

    /// The value of an image, which may be followed by other bytes.
    ///
    /// # Errors
    /// When the bytes are no image.
    pub fn read_image(reader: &mut ImageReader<'_>) -> Result<Value, ImageError> {
        match reader.byte()? {
            STRING => Ok(Value::String(Text::value(reader.field()?))),
            LIST => List::read_image(reader).map(Kind::into_value),
            SET => Set::read_image(reader).map(Kind::into_value),
            HASH => Hash::read_image(reader).map(Kind::into_value),
            SORTED_SET => SortedSet::read_image(reader).map(Kind::into_value),
            STREAM => Stream::read_image(reader).map(Kind::into_value),
            IDEMPOTENT_STREAM => Stream::read_idempotent_image(reader).map(Kind::into_value),
            CUSTOM => Custom::read_image(reader).map(Kind::into_value),
            _ => Err(ImageError("unknown kind")),
        }
    }
}
