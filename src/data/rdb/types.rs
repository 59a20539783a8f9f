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
    pub fn of(version: u16) -> Option<Dialect> {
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
    /// A score as it was written until Redis 4.
    OldScore,
    /// A count, then that many repetitions of these shapes.
    Repeated(&'static [Shape]),
    /// Module fields, each preceded by an opcode, up to the end opcode.
    Module,
    /// An array of Redis 8.8: count, insert position, elements.
    Array,
}

use Shape::{Array, Bytes, Length, Module, OldScore, Repeated, String};

/// How the file reader handles a value type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadMode {
    /// Read in one piece.
    Whole,
    /// The last shape repeats, so a large value is split into parts, each a valid value.
    Parts,
    /// The field names come from a template earlier in the file.
    Templated,
    /// Unsupported.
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

const fn kind(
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
const SHARED: &[RdbType] = &[
    kind(0, "string", Whole, &[String]),
    kind(1, "list", Parts, &[Repeated(&[String])]),
    kind(2, "set", Parts, &[Repeated(&[String])]),
    kind(3, "sorted set", Parts, &[Repeated(&[String, OldScore])]),
    kind(4, "hash", Parts, &[Repeated(&[String, String])]),
    kind(5, "sorted set", Parts, &[Repeated(&[String, Bytes(8)])]),
    kind(7, "module's value", Skip, &[Length, Module]),
    kind(9, "hash", Whole, &[String]),
    kind(10, "list", Whole, &[String]),
    kind(11, "set", Whole, &[String]),
    kind(12, "sorted set", Whole, &[String]),
    kind(13, "hash", Whole, &[String]),
    kind(14, "list", Parts, &[Repeated(&[String])]),
    kind(15, "stream", Whole, &[
        NODES, Length, Length, Length,
        Repeated(&[String, Length, Length, PENDING, CONSUMERS]),
    ]),
    kind(16, "hash", Whole, &[String]),
    kind(17, "sorted set", Whole, &[String]),
    kind(18, "list", Parts, &[Repeated(&[Length, String])]),
    kind(19, "stream", Whole, &[
        NODES, Length, Length, Length, Length, Length, Length, Length, Length,
        Repeated(&[String, Length, Length, Length, PENDING, CONSUMERS]),
    ]),
    kind(20, "set", Whole, &[String]),
    kind(21, "stream", Whole, &[
        NODES, Length, Length, Length, Length, Length, Length, Length, Length,
        Repeated(&[String, Length, Length, Length, PENDING, ACTIVE_CONSUMERS]),
    ]),
];

/// Redis-only types, from 7.4 on.
#[rustfmt::skip]
const REDIS: &[RdbType] = &[
    kind(22, "hash", Parts, &[Repeated(&[Length, String, String])]),
    kind(23, "hash", Whole, &[String]),
    kind(24, "hash", Parts, &[TIME, Repeated(&[Length, String, String])]),
    kind(25, "hash", Whole, &[TIME, String]),
    kind(26, "stream", Whole, &[
        NODES, Length, Length, Length, Length, Length, Length, Length, Length,
        Repeated(&[String, Length, Length, Length, PENDING, ACTIVE_CONSUMERS]),
        IDEMPOTENT[0], IDEMPOTENT[1], IDEMPOTENT[2], IDEMPOTENT[3], IDEMPOTENT[4],
    ]),
    kind(27, "stream", Whole, &[
        NODES, Length, Length, Length, Length, Length, Length, Length, Length,
        Repeated(&[String, Length, Length, Length, PENDING, ACTIVE_CONSUMERS, Repeated(&[ID])]),
        IDEMPOTENT[0], IDEMPOTENT[1], IDEMPOTENT[2], IDEMPOTENT[3], IDEMPOTENT[4],
    ]),
    kind(28, "array", Skip, &[Array]),
    kind(29, "hash", Whole, &[Repeated(&[String]), String]),
    kind(30, "hash", Templated, &[String]),
    kind(31, "hash", Parts, &[Repeated(&[String, String])]),
    // One string follows for each field of the template.
    kind(32, "hash", Templated, &[Length]),
    kind(33, "roaring bitmap", Skip, &[Length, String]),
    kind(34, "set with members that expire", Skip, &[TIME, String]),
    kind(35, "set with members that expire", Skip, &[TIME, Repeated(&[Length, String])]),
    kind(36, "rate limiter", Skip, &[Length]),
];

/// Valkey-only types, from 9.0 on.
#[rustfmt::skip]
const VALKEY: &[RdbType] = &[
    kind(22, "hash", Parts, &[Repeated(&[String, String, TIME])]),
    kind(23, "path hash", Skip, &[Repeated(&[String, Repeated(&[String, String])])]),
];

/// Looks up a value type by its number.
pub(super) fn find(number: u8, dialect: Dialect) -> Option<&'static RdbType> {
    let specific = match dialect {
        Dialect::Redis => REDIS,
        Dialect::Valkey => VALKEY,
    };
    SHARED
        .iter()
        .chain(specific)
        .find(|kind| kind.number == number)
}
