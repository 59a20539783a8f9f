//! Client-side caching (`CLIENT TRACKING`). Each core has one [`Tracking`].
//!
//! Every node applies every change and invalidates for its own connections, so nodes exchange nothing. The core of a
//! key's shard records the key's readers; a change invalidates each of them once and removes them. In `BCAST` mode a
//! connection gets an invalidation for every changed key with one of its prefixes. As in Redis, a key name covers all
//! databases.
//!
//! Invariants
//! - No client keeps a stale value: a read is recorded on the key's shard in the step in which it runs, and an
//!   invalidation is sent only after the replies that were pending on its connection when it arrived.
//! - A multi-shard command borrows keys from other cores. Its reads and changes reach those cores before the keys are
//!   returned.
//! - A key that is evicted from the tracking table is invalidated.
//! - A node without a leader learns of no changes, so it invalidates everything.
//!
//! Invalidations are sent between cores once per iteration. Their backlog is bounded by the backpressure on committed
//! writes: a core that stops receiving messages stops all cores from applying the log.
//!
//! With `REDIRECT`, the order of a reply and an invalidation on two connections is undefined. As with Redis, the client
//! must not cache a reply whose key was invalidated while it waited.

mod commands;
mod delivery;
mod exchange;
mod flags;
mod message;
mod observer;
mod prefixes;
mod table;

pub use commands::{clear_caching_override, set_caching_override};
pub use exchange::{Tracking, TrackingStats};
pub use flags::TrackingFlags;
pub use message::{ClientRef, TrackingMessage};
pub use observer::INVALIDATING_EVENTS;
