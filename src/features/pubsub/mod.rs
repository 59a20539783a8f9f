//! Pub/sub and keyspace notifications. Each core has one [`PubSub`]. The core that runs Raft (the *Raft core*) also has
//! the [`Relay`], which exchanges messages with the other nodes.
//!
//! A message goes from the publishing core to every core that may have a subscriber, in one batch per event-loop
//! iteration, and through the Raft core to the other nodes. Each core encodes it once for its own connections. Messages
//! are not written to the Raft log. Scripts are, so every node delivers a script's messages to its own subscribers when
//! it applies the entry.
//!
//! Invariants
//! - The messages of one publisher reach each subscriber in order, because every route between them is a single FIFO
//!   queue.
//! - The subscribers of one node get the messages of `PUBLISH` commands in one order. A core sends its batches to all
//!   cores as one step, also to itself.
//! - A confirmed subscription gets every later message, published on any core. It gets no earlier one, as far as a
//!   leader and the other nodes respond (`node/request/subscribe.rs`).
//! - No message follows the confirmation of `UNSUBSCRIBE`.
//! - Nothing waits for a subscriber. A slow subscriber is disconnected, even in the middle of a message.
//! - Publishers are throttled when a responsive core or node falls behind. If a message is dropped nevertheless, its
//!   subscribers are disconnected (`gap.rs`).
//! - Publishing examines only the channel's subscribers, and the patterns whose literal prefix matches the channel.
//!
//! Output buffer limits are enforced in `server`. Nodes do not exchange subscriptions: every message goes to every
//! node, which is still cheaper than a replicated write. Skipping nodes would make each `SUBSCRIBE` depend on all
//! other nodes.

mod channel_counts;
mod commands;
mod delivery;
mod exchange;
mod gap;
mod late_starts;
mod notifications;
mod patterns;
mod peer_queue;
mod pending;
mod progress;
mod publish_batch;
mod pushes;
mod relay;
mod script_counts;
mod subkeys;
mod subscriber_filter;
mod subscriptions;

pub use channel_counts::{ChannelCounts, CountsQuery, SubscriptionStats};
pub use delivery::Message;
pub use exchange::{PubSub, Shared};
pub use notifications::{NotificationSettings, for_each_change_feed_record};
pub use relay::{PeerResponder, Relay};
pub use script_counts::Scripts;
pub use subscriptions::{SubscriptionKind, may_match_keyspace_notifications};
