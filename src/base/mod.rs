//! Types and settings that every layer uses: addresses, clocks, errors, slots, limits, configuration and metrics.

pub mod address;
pub mod build_info;
pub mod clock;
pub mod compat;
pub mod config;
pub(crate) mod disk;
pub mod duration;
pub mod error;
pub(crate) mod escape;
pub mod glob;
pub mod hint;
pub(crate) mod key_version;
pub mod layout;
pub mod legacy;
pub mod limits;
pub(crate) mod merge;
pub mod metrics;
pub(crate) mod murmur;
pub(crate) mod payload;
pub(crate) mod retry;
pub(crate) mod shrink;
pub mod slot;
pub mod slot_owners;
pub mod slot_set;
pub(crate) mod sync;
pub(crate) mod tombstones;
