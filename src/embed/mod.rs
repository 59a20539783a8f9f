//! A node inside a process whose own threads and tasks ask it for things, beside clients or without
//! any: an application's, and the server's ([`start()`] puts both together).
//!
//! ```text
//! application thread                         core
//! Node, Session -> Call -> line  ----------> seats -> node::Engine
//!                   ^      (one per core)      |
//!                   +---- reply, waker <-------+
//! ```
//!
//! Each core has a line ([`lane`]) in which calls wait for it, and a front ([`seats`]) that gives
//! each the [`node::Client`](crate::client::Client) that a connection would have. It stands beside the
//! core's connections ([`fronts`]).
//!
//! Invariants
//! - A call is carried out once or not at all, and its future always resolves: with the reply, or
//!   with what is known of it when the node stops.
//! - A future that is dropped before its core has taken its call takes it back; dropped later, only
//!   the reply is lost.
//! - A call's request and its reply belong to its future: what waits is bounded by the futures that
//!   there are, and a core takes over no more than the bounds in `limits` say.
//! - A session's calls are carried out and answered in the order in which they were first polled.
//! - No core waits for an application thread: what both touch is locked for a few moves at a time.
//! - Nothing here outlives the node but futures that were answered.
//!
//! Not done here: what has more than one reply comes by a connection ([`Node::connect`]).

mod backups;
mod builder;
mod call;
mod call_slots;
mod calls;
mod changes;
mod command;
mod ending;
mod error;
mod following;
mod fronts;
mod handle;
mod lane;
pub mod map;
mod parse;
mod published;
#[cfg(feature = "redis")]
mod redis_traits;
mod reply;
mod request;
mod session;
mod start;
mod state;
mod wait;
mod watch;

#[cfg(test)]
mod maxmemory_tests;
#[cfg(test)]
mod redis_tests;
#[cfg(test)]
mod tests;

pub use builder::Builder;
pub use call::Call;
pub use calls::Calls;
pub use changes::Changes;
pub use command::{Command, Replica};
pub use ending::Ending;
pub use error::Error;
pub use handle::{Node, Ready};
#[doc(inline)]
pub use map::Map;
pub use parse::parse;
pub use reply::Reply;
pub use session::Session;
pub use start::{Parts, Running, start};
pub use state::State;
pub use watch::{Event, Watch};
