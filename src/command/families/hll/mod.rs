//! HyperLogLog: estimates the number of distinct elements in at most 12 KB (Flajolet et al., 2007).
//!
//! A HyperLogLog is a string in Redis' format (`sketch.rs`), so `GET` and `SET` can copy it between the two servers. A
//! client can also set arbitrary bytes, so every command validates the string.
//!
//! Invariants
//! - The same changes give the same bytes on every replica.
//! - An invalid HyperLogLog is rejected before anything is changed.
//!
//! Unlike in Redis, `PFCOUNT` is a pure read and does not cache its result in the value. Counting takes a few
//! microseconds.

mod dense;
mod estimate;
mod read;
mod sketch;
mod sparse;
#[cfg(test)]
mod tests;
mod vector;
mod write;

use crate::command::spec::{Flags, Group, Keys, Spec};

/// A base spec for a command whose key is argument 1.
const fn spec(id: u16, name: &'static str, arity: i32, flags: Flags) -> Spec {
    Spec {
        since: "2.8.9",
        ..Spec::on_key(Group::HyperLogLog, id, name, arity, flags)
    }
}

pub(in crate::command) const SPECS: &[Spec] = &[
    Spec {
        handler: Some(write::pfadd),
        complexity: "O(1) to add every element.",
        summary: "Adds elements to a HyperLogLog key. Creates the key if it doesn't exist.",
        ..spec(650, "pfadd", -2, Flags::GROW_FAST)
    },
    Spec {
        handler: Some(read::pfcount),
        keys: Keys::from_first(-1, 1),
        complexity: "O(1) with a very small average constant time when called with a single key. O(N) with N being the number of keys, and much bigger constant times, when called with multiple keys.",
        summary: "Returns the approximated cardinality of the set(s) observed by the HyperLogLog key(s).",
        ..spec(651, "pfcount", -2, Flags::READ)
    },
    Spec {
        handler: Some(write::pfmerge),
        keys: Keys::from_first(-1, 1),
        complexity: "O(N) to merge N HyperLogLogs, but with high constant times.",
        summary: "Merges one or more HyperLogLog values into a single key.",
        ..spec(652, "pfmerge", -2, Flags::GROW)
    },
    Spec {
        handler: Some(write::pfdebug),
        keys: Keys::Range {
            first: 2,
            last: 2,
            step: 1,
        },
        complexity: "N/A",
        summary: "Internal commands for debugging HyperLogLog values.",
        ..spec(653, "pfdebug", 3, Flags::GROW.or(Flags::ADMIN))
    },
    Spec {
        handler: Some(read::pfselftest),
        keys: Keys::None,
        complexity: "N/A",
        summary: "An internal command for testing HyperLogLog values.",
        ..spec(654, "pfselftest", 1, Flags::ADMIN)
    },
];

/// The registers of a HyperLogLog, whatever its encoding and cached count. `None` for any other string.
pub fn registers(string: &[u8]) -> Option<Vec<u8>> {
    let mut registers = [0; sketch::REGISTERS];
    sketch::Sketch::read(string)
        .ok()?
        .merge_into(&mut registers);
    Some(registers.to_vec())
}
