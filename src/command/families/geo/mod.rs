//! Geospatial commands. Points are stored as members of a sorted set.
//!
//! A member's score is its cell in a 2^26 by 2^26 grid, with row and column bits interleaved (`grid.rs`), so nearby
//! points have close scores. A search reads the score ranges of the few larger cells that cover its area (`area.rs`),
//! and tests each point in them.
//!
//! Invariants
//! - Scores, distances and their formatting match Redis.
//! - Trigonometry uses the `libm` crate instead of the platform's math library, so `GEOSEARCHSTORE` stores the same
//!   result on every replica.

mod area;
mod distance;
mod grid;
mod points;
mod polygon;
mod request;
mod search;
#[cfg(test)]
mod tests;

use crate::command::spec::{Flags, Group, Keys, Spec};

/// Builds the default spec (command table entry) for a command whose only key is argument 1.
const fn spec(id: u16, name: &'static str, arity: i32, flags: Flags) -> Spec {
    Spec {
        since: "3.2.0",
        ..Spec::for_single_key(Group::Geo, id, name, arity, flags)
    }
}

const STORE_FLAGS: Flags = Flags::WRITE_DENYOOM.or(Flags::MOVABLE_KEYS);

const RADIUS_COMPLEXITY: &str =
    "O(log N + M) for N members, M of them in the grid cells that cover the circle";
const SEARCH_COMPLEXITY: &str =
    "O(log N + M) for N members, M of them in the grid cells that cover the area";

pub(in crate::command) const SPECS: &[Spec] = &[
    Spec {
        handler: Some(points::geoadd),
        complexity: "O(M log N) for M points given and N members",
        summary: "Stores named points in a sorted set, with their coordinates encoded as scores.",
        ..spec(660, "geoadd", -5, Flags::WRITE_DENYOOM)
    },
    Spec {
        handler: Some(points::geodist),
        summary: "Measures how far apart two stored points are.",
        ..spec(661, "geodist", -4, Flags::READ)
    },
    Spec {
        handler: Some(points::geohash),
        complexity: "O(N) for N members given",
        summary: "Encodes stored points as 11-character geohashes.",
        ..spec(662, "geohash", -2, Flags::READ)
    },
    Spec {
        handler: Some(points::GEOPOS),
        complexity: "O(N) for N members given",
        summary: "Looks up the coordinates of stored points.",
        ..spec(663, "geopos", -2, Flags::READ)
    },
    Spec {
        handler: Some(search::georadius),
        keys: Keys::Custom(request::find_georadius_keys),
        complexity: RADIUS_COMPLEXITY,
        summary: "Returns or stores the points in a circle around given coordinates.",
        ..spec(664, "georadius", -6, STORE_FLAGS)
    },
    Spec {
        handler: Some(search::georadius_ro),
        since: "3.2.10",
        complexity: RADIUS_COMPLEXITY,
        summary: "Works like GEORADIUS without the STORE options.",
        ..spec(665, "georadius_ro", -6, Flags::READ)
    },
    Spec {
        handler: Some(search::georadiusbymember),
        keys: Keys::Custom(request::find_georadiusbymember_keys),
        complexity: RADIUS_COMPLEXITY,
        summary: "Returns or stores the points in a circle around a stored point.",
        ..spec(666, "georadiusbymember", -5, STORE_FLAGS)
    },
    Spec {
        handler: Some(search::georadiusbymember_ro),
        since: "3.2.10",
        complexity: RADIUS_COMPLEXITY,
        summary: "Works like GEORADIUSBYMEMBER without the STORE options.",
        ..spec(667, "georadiusbymember_ro", -5, Flags::READ)
    },
    Spec {
        handler: Some(search::GEOSEARCH),
        since: "6.2.0",
        complexity: SEARCH_COMPLEXITY,
        summary: "Finds the stored points in a circle, rectangle or polygon.",
        ..spec(668, "geosearch", -7, Flags::READ)
    },
    Spec {
        handler: Some(search::GEOSEARCHSTORE),
        keys: Keys::range_from_first_arg(2, 1),
        since: "6.2.0",
        complexity: SEARCH_COMPLEXITY,
        summary: "Writes the points that GEOSEARCH would find to a destination key.",
        ..spec(669, "geosearchstore", -8, Flags::WRITE_DENYOOM)
    },
];
