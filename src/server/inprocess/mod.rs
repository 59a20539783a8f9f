//! The in-process client: threads of this process send commands to the cores (event-loop threads) without a socket.
//! Each such command is a *call*.
//!
//! ```text
//! application thread                            core
//! Node, Session -> Call -> CallQueue  --------> CallSlots -> node::Engine
//!                   ^      (one per core)         |
//!                   +------ reply, waker <--------+
//! ```
//!
//! Invariants
//! - A call runs at most once, and its future always resolves: with the reply, or, if the node stops, with an error
//!   that says whether the command may have run.
//! - Dropping a future before its core has dequeued the call cancels it. After that, the command may still run, and its
//!   reply is discarded. The elements of a pop then go back.
//! - A future owns its request and reply, so the queue's memory is bounded by the futures that the application holds.
//!   `base/limits` caps how many calls a core dequeues.
//! - A session's calls run and complete in the order in which they were first polled.
//! - No core waits for an application thread: shared locks are held only briefly.
//! - Every pending future is resolved before the node exits.
//!
//! Commands with several replies, such as `SUBSCRIBE`, are not supported as calls: they need a connection
//! (`Node::connect`).

mod call;
mod call_queue;
mod call_slots;
mod calls;
mod error;
mod once;
mod pop_tickets;
mod request;
mod session_state;

pub use call::Call;
#[cfg(test)]
pub(crate) use call::CallStage;
pub(crate) use call::{CallOrigin, SessionKey};
pub(crate) use call_queue::CallQueue;
pub(crate) use call_slots::CallSlots;
pub use calls::Calls;
pub use error::Error;
pub(crate) use pop_tickets::PopTicket;
pub(crate) use request::Request;
pub(crate) use session_state::SessionState;

pub use crate::net::resp::{owned::Reply, parse};
