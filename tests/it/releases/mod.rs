//! Compatibility with every release: this build opens its data, and programs written for it keep working.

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

/// The commit hashes of the releases, oldest first.
pub const RELEASES: [&str; 3] = ["1d47c92", "1286908", "d9f6588"];
