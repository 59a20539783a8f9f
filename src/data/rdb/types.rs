//! RDB value types and their byte layouts, which let the reader find a value's end without decoding it.

use super::{REDIS_VERSION_MAX, VALKEY_VERSION_MAX, VALKEY_VERSION_MIN};

/// Selects Redis' or Valkey's type numbers where the two differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RdbDialect {
    Redis,
    Valkey,
}

impl RdbDialect {
    /// The dialect of an RDB version, or `None` if the version is unknown.
    pub fn from_version(version: u16) -> Option<RdbDialect> {
        match version {
            1..=REDIS_VERSION_MAX => Some(RdbDialect::Redis),
            VALKEY_VERSION_MIN..=VALKEY_VERSION_MAX => Some(RdbDialect::Valkey),
            _ => None,
        }
    }
}

/// One component of a value's byte layout.
#[derive(Debug, Clone, Copy)]
pub(super) enum LayoutItem {
    /// A length-encoded number.
    Length,
    String,
    /// A fixed number of bytes.
    Bytes(usize),
    /// A sorted set score as length-prefixed text, as written before Redis 4.
    TextScore,
    /// A count, then that many repetitions of these items.
    Repeated(&'static [LayoutItem]),
    /// Module fields, each preceded by an opcode, up to the end opcode.
    Module,
    /// A value of Redis 8.8's array type: the element count, an optional insert position, and the elements.
    Array,
}

use LayoutItem::{Array, Bytes, Length, Module, Repeated, String, TextScore};

/// How the file reader handles a value type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadMode {
    /// The value is read in full, as one item.
    Whole,
    /// The layout ends in a repeated element, so a large collection is returned in several parts, each of which is a
    /// valid encoded value.
    InParts,
    /// The value is a hash whose field names come from a template (a shared list of names) earlier in the file.
    FromTemplate,
    /// The type is unsupported, so the value is skipped.
    Skip,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct RdbType {
    pub number: u8,
    pub name: &'static str,
    pub layout: &'static [LayoutItem],
    pub read_mode: ReadMode,
}

const STREAM_ID: LayoutItem = Bytes(16);
const TIMESTAMP: LayoutItem = Bytes(8);

/// A stream's nodes, each a base id and a listpack of entries.
const STREAM_NODES: LayoutItem = Repeated(&[String, String]);
/// Pending entries: id, delivery time, delivery count.
const PENDING_ENTRIES: LayoutItem = Repeated(&[STREAM_ID, TIMESTAMP, Length]);
/// Consumers: name, seen time, pending ids.
const CONSUMERS: LayoutItem = Repeated(&[String, TIMESTAMP, Repeated(&[STREAM_ID])]);
/// Consumers: name, seen time, active time, pending ids.
const CONSUMERS_WITH_ACTIVE_TIME: LayoutItem =
    Repeated(&[String, TIMESTAMP, TIMESTAMP, Repeated(&[STREAM_ID])]);
/// The deduplication state of `XADD .. IDMP`: retention time, size limit, each producer's remembered messages, and the
/// counts of added and duplicate messages.
const IDEMPOTENCY: [LayoutItem; 5] = [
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
    layout: &'static [LayoutItem],
) -> RdbType {
    RdbType {
        number,
        name,
        layout,
        read_mode,
    }
}

use ReadMode::{FromTemplate, InParts, Skip, Whole};

/// Types that Redis and Valkey share.
#[rustfmt::skip]
const SHARED_TYPES: &[RdbType] = &[
    rdb_type(0, "string", Whole, &[String]),
    rdb_type(1, "list", InParts, &[Repeated(&[String])]),
    rdb_type(2, "set", InParts, &[Repeated(&[String])]),
    rdb_type(3, "sorted set", InParts, &[Repeated(&[String, TextScore])]),
    rdb_type(4, "hash", InParts, &[Repeated(&[String, String])]),
    rdb_type(5, "sorted set", InParts, &[Repeated(&[String, Bytes(8)])]),
    rdb_type(7, "module's value", Skip, &[Length, Module]),
    rdb_type(9, "hash", Whole, &[String]),
    rdb_type(10, "list", Whole, &[String]),
    rdb_type(11, "set", Whole, &[String]),
    rdb_type(12, "sorted set", Whole, &[String]),
    rdb_type(13, "hash", Whole, &[String]),
    rdb_type(14, "list", InParts, &[Repeated(&[String])]),
    rdb_type(15, "stream", Whole, &[
        STREAM_NODES, Length, Length, Length,
        Repeated(&[String, Length, Length, PENDING_ENTRIES, CONSUMERS]),
    ]),
    rdb_type(16, "hash", Whole, &[String]),
    rdb_type(17, "sorted set", Whole, &[String]),
    rdb_type(18, "list", InParts, &[Repeated(&[Length, String])]),
    rdb_type(19, "stream", Whole, &[
        STREAM_NODES, Length, Length, Length, Length, Length, Length, Length, Length,
        Repeated(&[String, Length, Length, Length, PENDING_ENTRIES, CONSUMERS]),
    ]),
    rdb_type(20, "set", Whole, &[String]),
    rdb_type(21, "stream", Whole, &[
        STREAM_NODES, Length, Length, Length, Length, Length, Length, Length, Length,
        Repeated(&[String, Length, Length, Length, PENDING_ENTRIES, CONSUMERS_WITH_ACTIVE_TIME]),
    ]),
];

/// Redis-only types, from 7.4 on.
#[rustfmt::skip]
const REDIS_TYPES: &[RdbType] = &[
    rdb_type(22, "hash", InParts, &[Repeated(&[Length, String, String])]),
    rdb_type(23, "hash", Whole, &[String]),
    rdb_type(24, "hash", InParts, &[TIMESTAMP, Repeated(&[Length, String, String])]),
    rdb_type(25, "hash", Whole, &[TIMESTAMP, String]),
    rdb_type(26, "stream", Whole, &[
        STREAM_NODES, Length, Length, Length, Length, Length, Length, Length, Length,
        Repeated(&[String, Length, Length, Length, PENDING_ENTRIES, CONSUMERS_WITH_ACTIVE_TIME]),
        IDEMPOTENCY[0], IDEMPOTENCY[1], IDEMPOTENCY[2], IDEMPOTENCY[3], IDEMPOTENCY[4],
    ]),
    rdb_type(27, "stream", Whole, &[
        STREAM_NODES, Length, Length, Length, Length, Length, Length, Length, Length,
        Repeated(&[
            String, Length, Length, Length, PENDING_ENTRIES, CONSUMERS_WITH_ACTIVE_TIME, Repeated(&[STREAM_ID]),
        ]),
        IDEMPOTENCY[0], IDEMPOTENCY[1], IDEMPOTENCY[2], IDEMPOTENCY[3], IDEMPOTENCY[4],
    ]),
    rdb_type(28, "array", Skip, &[Array]),
    rdb_type(29, "hash", Whole, &[Repeated(&[String]), String]),
    rdb_type(30, "hash", FromTemplate, &[String]),
    rdb_type(31, "hash", InParts, &[Repeated(&[String, String])]),
    // One string follows for each field of the template.
    rdb_type(32, "hash", FromTemplate, &[Length]),
    rdb_type(33, "roaring bitmap", Skip, &[Length, String]),
    rdb_type(34, "set with members that expire", Skip, &[TIMESTAMP, String]),
    rdb_type(35, "set with members that expire", Skip, &[TIMESTAMP, Repeated(&[Length, String])]),
    rdb_type(36, "rate limiter", Skip, &[Length]),
];

/// Valkey-only types, from 9.0 on.
#[rustfmt::skip]
const VALKEY_TYPES: &[RdbType] = &[
    rdb_type(22, "hash", InParts, &[Repeated(&[String, String, TIMESTAMP])]),
    rdb_type(23, "path hash", Skip, &[Repeated(&[String, Repeated(&[String, String])])]),
];

/// Looks up a value type by its number.
pub(super) fn find(number: u8, dialect: RdbDialect) -> Option<&'static RdbType> {
    let specific = match dialect {
        RdbDialect::Redis => REDIS_TYPES,
        RdbDialect::Valkey => VALKEY_TYPES,
    };
    SHARED_TYPES
        .iter()
        .chain(specific)
        .find(|kind| kind.number == number)
}
