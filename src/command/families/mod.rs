//! The commands, grouped into families by data type or topic. Each family has the specs (command table entries) of its
//! commands in `SPECS`, and the handlers of the commands that act on keys.
//!
//! The command table (`command/table.rs`) lists the families, and `command/runner.rs` calls their handlers; a family
//! depends on neither. To add a command, add its spec and handler to its family, with an unused id from the family's id
//! range in `command/table.rs`.

// Data types.
pub(super) mod bitmap;
pub(super) mod bloom;
pub(super) mod geo;
pub(super) mod hash;
pub(super) mod hll;
pub(super) mod json;
pub(super) mod keys;
pub(super) mod list;
pub(super) mod set;
pub(super) mod stream;
pub(super) mod string;
pub(super) mod zset;

// Commands about connections, the server and the cluster. Most have no handler and are executed by code in `node/`.
pub(super) mod acl;
pub(super) mod cluster;
pub mod configure;
pub(super) mod connection;
pub(super) mod diagnostics;
pub(super) mod hot_spots;
pub mod latency;
pub mod memory;
pub(super) mod multi;
pub(super) mod pubsub;
pub(super) mod script;
pub(super) mod scripting;
pub(super) mod sentinel;
pub(super) mod server;

// Shared by several families.
pub(super) mod argument;
mod memory_limit;
mod random;
mod scan;
