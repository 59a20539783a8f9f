//! HyperLogLog: estimates the number of distinct elements in at most 12 KB (Flajolet et al., 2007).
//!
//! A HyperLogLog is a string in Redis' format (`sketch.rs`), so `GET` and `SET` can copy it between Redis and this
//! server. A client can also set arbitrary bytes, so every command validates the string.
//!
//! Invariants
//! - The same sequence of commands produces the same bytes on every replica.
//! - An invalid HyperLogLog is rejected before anything is changed.
//!
//! Unlike in Redis, `PFCOUNT` is a pure read and does not cache its result in the value. Counting takes a few
//! microseconds.

mod dense;
mod estimate;
mod read;
mod simd;
mod sketch;
mod sparse;
#[cfg(test)]
mod tests;
mod write;

use crate::command::spec::{Flags, Group, Keys, Spec};

/// Builds the default spec (command table entry) for a command whose only key is argument 1.
const fn spec(id: u16, name: &'static str, arity: i32, flags: Flags) -> Spec {
    Spec {
        since: "2.8.9",
        ..Spec::for_single_key(Group::HyperLogLog, id, name, arity, flags)
    }
}

pub(in crate::command) const SPECS: &[Spec] = &[
    Spec {
        handler: Some(write::pfadd),
        complexity: "O(N) for N elements",
        summary: "Records elements in a HyperLogLog and reports whether it changed.",
        ..spec(650, "pfadd", -2, Flags::WRITE_DENYOOM_FAST)
    },
    Spec {
        handler: Some(read::pfcount),
        keys: Keys::range_from_first_arg(-1, 1),
        complexity: "O(N) for N keys, of 16384 registers each",
        summary: "Estimates how many distinct elements the given HyperLogLogs hold together.",
        ..spec(651, "pfcount", -2, Flags::READ)
    },
    Spec {
        handler: Some(write::pfmerge),
        keys: Keys::range_from_first_arg(-1, 1),
        complexity: "O(N) for N keys, of 16384 registers each",
        summary: "Makes the destination HyperLogLog the union of itself and the sources.",
        ..spec(652, "pfmerge", -2, Flags::WRITE_DENYOOM)
    },
    Spec {
        handler: Some(write::pfdebug),
        keys: Keys::Range {
            first: 2,
            last: 2,
            step: 1,
        },
        complexity: "N/A",
        summary: "Shows a HyperLogLog's registers or encoding, or makes it dense.",
        ..spec(653, "pfdebug", 3, Flags::WRITE_DENYOOM.or(Flags::ADMIN))
    },
    Spec {
        handler: Some(read::pfselftest),
        keys: Keys::None,
        complexity: "N/A",
        summary: "Checks both HyperLogLog encodings against known counts.",
        ..spec(654, "pfselftest", 1, Flags::ADMIN)
    },
];

/// Decodes the register values of a HyperLogLog, one byte each. The result does not depend on the encoding or the
/// cached count. `None` if the string is not a valid HyperLogLog.
pub fn decode_registers(string: &[u8]) -> Option<Vec<u8>> {
    let mut registers = [0; sketch::REGISTER_COUNT];
    sketch::Sketch::parse(string)
        .ok()?
        .merge_into(&mut registers);
    Some(registers.to_vec())
}
