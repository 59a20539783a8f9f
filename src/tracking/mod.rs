//! `CLIENT TRACKING`: connections that keep what they read are told when it changes.
//!
//! Each node does that for its own connections when it applies a change, so nodes tell each other nothing of
//! it. The core of a key's shard remembers who has read the key. When it changes, each of them is told once
//! and forgotten. Those that follow prefixes are told of every change of such a key, read or not. One name
//! stands for the keys of that name in all databases, as in Redis.
//!
//! Invariants
//! - A connection never keeps an old value: a read is remembered in the same step in which it runs, on the
//!   key's shard, before anything else changes the key; and the message leaves the connection behind every
//!   reply that it awaited when the message came, so behind the one that shows the old value.
//! - A command over several shards reads and changes keys on the core of one of them. What it did is told to
//!   the keys' own cores before the keys come home.
//! - What is forgotten for want of room is told as if it had changed.
//! - A node that hears no leader does not hear of changes either: its connections forget everything.
//!
//! Messages go from core to core once a turn. How much waits there is bounded as deliveries are: a core that
//! takes none of the one takes none of the other, and then no core applies more.
//!
//! Not done here: what `CLIENT TRACKING` and its like answer (`node/request/tracking.rs`). Where another connection
//! is told in one's stead, nobody can say which of the two gets its message first: as with Redis, its client
//! notes what it has asked for, and does not keep what was invalidated before the reply came.

mod exchange;
mod news;
mod prefixes;
mod table;
mod told;
mod trackers;

pub use exchange::{Tracked, Tracking};
pub use news::{ClientAt, News};
pub use trackers::Trackers;
