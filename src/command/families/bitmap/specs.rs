//! The command table entries of the bitmap commands.

use crate::command::spec::{Flags, Group, Keys, Spec};

use super::{bitcount, bitop, bitpos, field, getbit, setbit};

const fn key_range(first: i32, last: i32) -> Keys {
    Keys::Range {
        first,
        last,
        step: 1,
    }
}

/// A base spec for a command whose key is argument 1.
const fn spec(id: u16, name: &'static str, arity: i32, flags: Flags) -> Spec {
    Spec::for_single_key(Group::Bitmap, id, name, arity, flags)
}

const READ: Flags = Flags::READ;
const WRITE: Flags = Flags::WRITE.or(Flags::DENYOOM);

pub(in crate::command) const SPECS: &[Spec] = &[
    Spec {
        handler: Some(setbit),
        since: "2.2.0",
        summary: "Writes one bit, growing the string as needed, and returns the old bit.",
        ..spec(350, "setbit", 4, WRITE.or(Flags::VARIABLE_COST))
    },
    Spec {
        handler: Some(getbit),
        since: "2.2.0",
        summary: "Reads one bit of a string; bits past the end are 0.",
        ..spec(351, "getbit", 3, READ.or(Flags::FAST))
    },
    Spec {
        handler: Some(bitcount),
        since: "2.6.0",
        complexity: "O(N)",
        summary: "Reports how many bits are 1 in a string or a range of it.",
        ..spec(352, "bitcount", -2, READ)
    },
    Spec {
        handler: Some(bitpos),
        since: "2.8.7",
        complexity: "O(N)",
        summary: "Returns the lowest offset at which a string has the given bit.",
        ..spec(353, "bitpos", -3, READ)
    },
    Spec {
        handler: Some(bitop::bitop),
        keys: key_range(2, -1),
        since: "2.6.0",
        complexity: "O(N)",
        summary: "Combines strings bit by bit into a destination key.",
        ..spec(354, "bitop", -4, WRITE)
    },
    Spec {
        handler: Some(field::bitfield),
        since: "3.2.0",
        complexity: "O(N) for N operations",
        summary: "Reads, writes and increments integers of up to 64 bits at any bit offset.",
        ..spec(355, "bitfield", -2, WRITE)
    },
    Spec {
        handler: Some(field::bitfield_ro),
        since: "6.0.0",
        complexity: "O(N) for N operations",
        summary: "Reads integers of up to 64 bits at any bit offset.",
        ..spec(356, "bitfield_ro", -2, READ.or(Flags::FAST))
    },
];
