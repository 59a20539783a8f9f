//! Compatibility with every release: its data opens, and its programs keep working.

mod binary;
mod cluster;
mod data;
mod fixture;
mod migration;
mod partitioned;
mod paths;
mod rolling;
mod surface;

pub use binary::release_binary;

/// The released commits, oldest first.
pub const RELEASES: [&str; 3] = ["1d47c92", "1286908", "d9f6588"];
