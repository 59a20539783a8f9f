//! Backward compatibility with every earlier release: the current build loads the data that the release wrote, and
//! programs written for the release keep working.

mod access;
mod archives;
mod backups;
mod binary;
mod cluster;
mod damaged;
mod data;
mod eventual;
mod fixture;
mod migration;
mod partitioned;
mod paths;
mod rolling;
mod surface;

pub use binary::release_binary;

/// The commit hashes of the releases, oldest first.
pub const RELEASES: [&str; 5] = ["1d47c92", "1286908", "d9f6588", "826ef0a", "a270b5b"];
