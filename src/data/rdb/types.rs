//! RDB value types and their byte layouts, which let the reader find a value's end without decoding it.

use super::{REDIS_VERSION_MAX, VALKEY_VERSION_MAX, VALKEY_VERSION_MIN};

/// Selects Redis' or Valkey's type numbers where the two differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    Redis,
    Valkey,
}

impl Dialect {
    /// The dialect of an RDB version, or `None` if the version is unknown.
    pub fn from_version(version: u16) -> Option<Dialect> {
        match version {
            1..=REDIS_VERSION_MAX => Some(Dialect::Redis),
            VALKEY_VERSION_MIN..=VALKEY_VERSION_MAX => Some(Dialect::Valkey),
            _ => None,
        }
    }
}

/// One component of a value's byte layout.
#[derive(Debug, Clone, Copy)]
pub(super) enum Shape {
    /// A length-encoded number.
    Length,
    String,
    /// A fixed number of bytes.
    Bytes(usize),
    /// A sorted set score as length-prefixed text, as written before Redis 4.
    TextScore,
    /// A count, then that many repetitions of these shapes.
    Repeated(&'static [Shape]),
    /// Module fields, each preceded by an opcode, up to the end opcode.
    Module,
    /// An array of Redis 8.8: count, insert position, elements.
    Array,
}

use Shape::{Array, Bytes, Length, Module, Repeated, String, TextScore};

/// How the file reader handles a value type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadMode {
    /// The value is read in full, as one item.
    Whole,
    /// The last shape repeats, so a large value is split into parts, each a valid value.
    Parts,
    /// The field names come from a template earlier in the file.
    Templated,
    /// The type is unsupported, so the value is skipped.
    Skip,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct RdbType {
    pub number: u8,
    pub name: &'static str,
    pub shapes: &'static [Shape],
    pub read_mode: ReadMode,
}

const ID: Shape = Bytes(16);
const TIME: Shape = Bytes(8);

const NODES: Shape = Repeated(&[String, String]);
/// Pending entries: id, delivery time, delivery count.
const PENDING: Shape = Repeated(&[ID, TIME, Length]);
/// Consumers: name, seen time, pending ids.
const CONSUMERS: Shape = Repeated(&[String, TIME, Repeated(&[ID])]);
/// Consumers: name, seen time, active time, pending ids.
const ACTIVE_CONSUMERS: Shape = Repeated(&[String, TIME, TIME, Repeated(&[ID])]);
/// Idempotency state: retention time, size limit, each producer's messages, two counters.
const IDEMPOTENT: [Shape; 5] = [
    Length,
    Length,
    Repeated(&[String, Repeated(&[String, Length, Length])]),
    Length,
    Length,
];

const fn rdb_type(
    number: u8,
    name: &'static str,
    read_mode: ReadMode,
    shapes: &'static [Shape],
) -> RdbType {
    RdbType {
        number,
        name,
        shapes,
        read_mode,
    }
}

use ReadMode::{Parts, Skip, Templated, Whole};

/// Types that Redis and Valkey share.
#[rustfmt::skip]
const SHARED_TYPES: &[RdbType] = &[
    rdb_type(0, "string", Whole, &[String]),
    rdb_type(1, "list", Parts, &[Repeated(&[String])]),
    rdb_type(2, "set", Parts, &[Repeated(&[String])]),
    rdb_type(3, "sorted set", Parts, &[Repeated(&[String, TextScore])]),
    rdb_type(4, "hash", Parts, &[Repeated(&[String, String])]),
    rdb_type(5, "sorted set", Parts, &[Repeated(&[String, Bytes(8)])]),
    rdb_type(7, "module's value", Skip, &[Length, Module]),
    rdb_type(9, "hash", Whole, &[String]),
    rdb_type(10, "list", Whole, &[String]),
    rdb_type(11, "set", Whole, &[String]),
    rdb_type(12, "sorted set", Whole, &[String]),
    rdb_type(13, "hash", Whole, &[String]),
    rdb_type(14, "list", Parts, &[Repeated(&[String])]),
    rdb_type(15, "stream", Whole, &[
        NODES, Length, Length, Length,
        Repeated(&[String, Length, Length, PENDING, CONSUMERS]),
    ]),
    rdb_type(16, "hash", Whole, &[String]),
    rdb_type(17, "sorted set", Whole, &[String]),
    rdb_type(18, "list", Parts, &[Repeated(&[Length, String])]),
    rdb_type(19, "stream", Whole, &[
        NODES, Length, Length, Length, Length, Length, Length, Length, Length,
        Repeated(&[String, Length, Length, Length, PENDING, CONSUMERS]),
    ]),
    rdb_type(20, "set", Whole, &[String]),
    rdb_type(21, "stream", Whole, &[
        NODES, Length, Length, Length, Length, Length, Length, Length, Length,
        Repeated(&[String, Length, Length, Length, PENDING, ACTIVE_CONSUMERS]),
    ]),
];

/// Redis-only types, from 7.4 on.
#[rustfmt::skip]
const REDIS_TYPES: &[RdbType] = &[
    rdb_type(22, "hash", Parts, &[Repeated(&[Length, String, String])]),
    rdb_type(23, "hash", Whole, &[String]),
    rdb_type(24, "hash", Parts, &[TIME, Repeated(&[Length, String, String])]),
    rdb_type(25, "hash", Whole, &[TIME, String]),
    rdb_type(26, "stream", Whole, &[
        NODES, Length, Length, Length, Length, Length, Length, Length, Length,
        Repeated(&[String, Length, Length, Length, PENDING, ACTIVE_CONSUMERS]),
        IDEMPOTENT[0], IDEMPOTENT[1], IDEMPOTENT[2], IDEMPOTENT[3], IDEMPOTENT[4],
    ]),
    rdb_type(27, "stream", Whole, &[
        NODES, Length, Length, Length, Length, Length, Length, Length, Length,
        Repeated(&[String, Length, Length, Length, PENDING, ACTIVE_CONSUMERS, Repeated(&[ID])]),
        IDEMPOTENT[0], IDEMPOTENT[1], IDEMPOTENT[2], IDEMPOTENT[3], IDEMPOTENT[4],
    ]),
    rdb_type(28, "array", Skip, &[Array]),
    rdb_type(29, "hash", Whole, &[Repeated(&[String]), String]),
    rdb_type(30, "hash", Templated, &[String]),
    rdb_type(31, "hash", Parts, &[Repeated(&[String, String])]),
    // One string follows for each field of the template.
    rdb_type(32, "hash", Templated, &[Length]),
    rdb_type(33, "roaring bitmap", Skip, &[Length, String]),
    rdb_type(34, "set with members that expire", Skip, &[TIME, String]),
    rdb_type(35, "set with members that expire", Skip, &[TIME, Repeated(&[Length, String])]),
    rdb_type(36, "rate limiter", Skip, &[Length]),
];

/// Valkey-only types, from 9.0 on.
#[rustfmt::skip]
const VALKEY_TYPES: &[RdbType] = &[
    rdb_type(22, "hash", Parts, &[Repeated(&[String, String, TIME])]),
    rdb_type(23, "path hash", Skip, &[Repeated(&[String, Repeated(&[String, String])])]),
];

/// Looks up a value type by its number.
pub(super) fn find(number: u8, dialect: Dialect) -> Option<&'static RdbType> {
    let specific = match dialect {
        Dialect::Redis => REDIS_TYPES,
        Dialect::Valkey => VALKEY_TYPES,
    };
    SHARED_TYPES
        .iter()
        .chain(specific)
        .find(|kind| kind.number == number)
}
