//! Geospatial commands. Points are stored as members of a sorted set.
//!
//! A member's score is its cell in a 2^26 by 2^26 grid, with row and column bits interleaved (`grid.rs`), so nearby
//! points have close scores. A search reads the score ranges of the few larger cells that cover its area (`area.rs`),
//! and tests each point in them.
//!
//! Invariants
//! - Scores, distances and their formatting match Redis.
//! - Trigonometry uses a software library, so `GEOSEARCHSTORE` stores the same result on every replica.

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

/// A base spec for a command whose key is argument 1.
const fn spec(id: u16, name: &'static str, arity: i32, flags: Flags) -> Spec {
    Spec {
        since: "3.2.0",
        ..Spec::on_key(Group::Geo, id, name, arity, flags)
    }
}

const STORING: Flags = Flags::GROW.or(Flags::MOVABLE_KEYS);

const RADIUS_COMPLEXITY: &str = "O(N+log(M)) where N is the number of elements inside the bounding box of the circular area delimited by center and radius and M is the number of items inside the index.";
const SEARCH_COMPLEXITY: &str = "O(N+log(M)) where N is the number of elements in the grid-aligned bounding box area around the shape provided as the filter and M is the number of items inside the shape";

pub(in crate::command) const SPECS: &[Spec] = &[
    Spec {
        handler: Some(points::geoadd),
        complexity: "O(log(N)) for each item added, where N is the number of elements in the sorted set.",
        summary: "Adds one or more members to a geospatial index. The key is created if it doesn't exist.",
        ..spec(660, "geoadd", -5, Flags::GROW)
    },
    Spec {
        handler: Some(points::geodist),
        summary: "Returns the distance between two members of a geospatial index.",
        ..spec(661, "geodist", -4, Flags::READ)
    },
    Spec {
        handler: Some(points::geohash),
        complexity: "O(1) for each member requested.",
        summary: "Returns members from a geospatial index as geohash strings.",
        ..spec(662, "geohash", -2, Flags::READ)
    },
    Spec {
        handler: Some(points::GEOPOS),
        complexity: "O(1) for each member requested.",
        summary: "Returns the longitude and latitude of members from a geospatial index.",
        ..spec(663, "geopos", -2, Flags::READ)
    },
    Spec {
        handler: Some(search::georadius),
        keys: Keys::Custom(request::keys_of_radius),
        complexity: RADIUS_COMPLEXITY,
        summary: "Queries a geospatial index for members within a distance from a coordinate, optionally stores the result.",
        ..spec(664, "georadius", -6, STORING)
    },
    Spec {
        handler: Some(search::georadius_ro),
        since: "3.2.10",
        complexity: RADIUS_COMPLEXITY,
        summary: "Returns members from a geospatial index that are within a distance from a coordinate.",
        ..spec(665, "georadius_ro", -6, Flags::READ)
    },
    Spec {
        handler: Some(search::georadiusbymember),
        keys: Keys::Custom(request::keys_of_radius_by_member),
        complexity: RADIUS_COMPLEXITY,
        summary: "Queries a geospatial index for members within a distance from a member, optionally stores the result.",
        ..spec(666, "georadiusbymember", -5, STORING)
    },
    Spec {
        handler: Some(search::georadiusbymember_ro),
        since: "3.2.10",
        complexity: RADIUS_COMPLEXITY,
        summary: "Returns members from a geospatial index that are within a distance from a member.",
        ..spec(667, "georadiusbymember_ro", -5, Flags::READ)
    },
    Spec {
        handler: Some(search::GEOSEARCH),
        since: "6.2.0",
        complexity: SEARCH_COMPLEXITY,
        summary: "Queries a geospatial index for members inside an area of a box or a circle.",
        ..spec(668, "geosearch", -7, Flags::READ)
    },
    Spec {
        handler: Some(search::GEOSEARCHSTORE),
        keys: Keys::from_first(2, 1),
        since: "6.2.0",
        complexity: SEARCH_COMPLEXITY,
        summary: "Queries a geospatial index for members inside an area of a box or a circle, optionally stores the result.",
        ..spec(669, "geosearchstore", -8, Flags::GROW)
    },
];
