//! Client-side caching (`CLIENT TRACKING`). Each core has one [`Tracking`].
//!
//! Every node applies every write and sends invalidations to its own connections, so tracking needs no messages between
//! the nodes of a Raft group. For other groups' keys, see `remote.rs`; for a `REDIRECT` to another node, `peers.rs`.
//!
//! The core that runs a key's shard records the connections that have read the key. When the key changes, each
//! of them gets one invalidation, and the record is removed. In `BCAST` mode a connection gets an invalidation for
//! every changed key that starts with one of its prefixes. As in Redis, keys are tracked by name, regardless of the
//! database.
//!
//! Invariants
//! - No client keeps a stale value: the key's shard records a read before it runs any other command, and an
//!   invalidation is sent only after the replies that were pending on its connection when the invalidation arrived.
//! - A multi-shard command runs on one core, which temporarily borrows the other shards' keys. The owning cores are
//!   told which of those keys it read or changed before they get the keys back.
//! - A key that is evicted from the tracking table is invalidated.
//! - A node without a leader learns of no writes, so it makes its clients drop their whole caches.
//!
//! Invalidations are sent between cores once per event loop iteration. Their backlog is bounded by the backpressure on
//! committed writes: a core that stops receiving messages stops all cores from applying the Raft log.
//!
//! With `REDIRECT`, a reply and an invalidation use different connections, so they may arrive in either order. As with
//! Redis, the client must not cache a reply if its key was invalidated while the client waited for that reply.

mod commands;
mod delivery;
mod exchange;
mod flags;
mod message;
mod observer;
mod peers;
mod prefixes;
mod remote;
mod table;

pub use commands::{clear_caching_override, set_caching_override};
pub use exchange::{Tracking, TrackingStats};
pub use flags::TrackingFlags;
pub use message::{ClientRef, TrackingMessage};
pub use observer::INVALIDATING_EVENTS;
pub use peers::PeerInvalidation;
