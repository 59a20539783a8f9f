//! Who listens to what on a core, and what is on its way to them.
//!
//! A message goes from the core that it is published on straight to every core of the node where somebody
//! may listen, in one batch a turn, and by way of the Raft core to the other nodes. Each core writes it to
//! its own connections, encoded once. The log never sees it. What a script publishes is in the log: every
//! node delivers that to its own subscribers when it applies the entry.
//!
//! Invariants
//! - What one connection publishes comes to each listener in that order: every way has one queue.
//! - Whoever has been told that it listens gets what is published from then on, on any core.
//! - A connection that changes what it listens to waits until what was published on its core before is
//!   written: nothing comes behind the answer to its `UNSUBSCRIBE`.
//! - Nobody waits for a listener. One that reads too slowly is closed, also in the midst of a message.
//! - Publishers wait for cores and nodes that answer. Where a message is dropped all the same, its subscribers
//!   are disconnected (`gap.rs`).
//! - No message looks at connections that do not listen to it, nor at patterns that begin otherwise.
//!
//! Not done here: the sockets' side of it, limits included (`server/`), the way to other nodes
//! (`relay.rs`), what a turn does with all this (`node/event_loop/messages.rs`). Nodes do not tell each other
//! what is listened to: every message goes to all of them, and costs each less than a write. To leave one
//! out, a node would have to be certain that nobody there has begun to listen since it last heard of
//! it, and each `SUBSCRIBE` would wait for that.

mod audience;
mod awaited;
mod exchange;
mod gap;
mod listeners;
mod notifications;
mod patterns;
mod peer_queue;
mod progress;
mod published;
mod pushes;
pub mod relay;
mod subscriber_filter;

pub use audience::{Audience, Listened, Query, Which};
pub use awaited::{Asker, PeersBatch};
pub use exchange::{PubSub, Reach};
pub use gap::Gap;
pub use listeners::Kind;
pub use notifications::{Notifications, each_change};
pub use progress::Progress;
pub use published::{Heard, Published};
pub use relay::{AFTER_SCRIPT, AUDIENCE, GAP, PUBLISHED, PeerAnswer, Relay};
pub use subscriber_filter::SubscriberFilter;
