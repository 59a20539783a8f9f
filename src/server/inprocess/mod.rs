//! The in-process client: threads of this process send commands to the cores (event-loop threads) without a socket.
//! Each such command is a *call*. The plain commands of a batch share a call, and so its allocations and wake-ups.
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
//! - A session's state never depends on when a future was dropped: a call that changes it always reaches the core, and
//!   a transaction runs whole or not at all (`transaction.rs`).
//! - A future owns its request and reply, so the queue's memory is bounded by the futures that the application holds,
//!   apart from those few bytes of session state. `base/limits` caps how many calls a core dequeues.
//! - A session's calls run and complete in the order in which they were first polled.
//! - No core waits for an application thread: shared locks are held only briefly.
//! - Every pending future is resolved before the node exits.
//!
//! Commands with several replies, such as `SUBSCRIBE`, are not supported as calls: they need a connection
//! (`Node::connect`).

mod answers;
mod call;
mod call_queue;
mod call_slot;
mod call_slots;
mod calls;
mod command_list;
mod error;
mod in_flight;
mod memory_budget;
mod once;
mod pop_tickets;
mod request;
mod session_state;
mod transaction;

pub(crate) use answers::{Answer, Answers};
pub use call::Call;
#[cfg(test)]
pub(crate) use call::CallStage;
pub(crate) use call::{CallOrigin, SessionKey};
pub(crate) use call_queue::CallQueue;
pub(crate) use call_slots::CallSlots;
pub use calls::Calls;
pub(crate) use command_list::CommandList;
pub use error::Error;
pub(crate) use memory_budget::{MemoryBudget, Reservation};
pub(crate) use pop_tickets::PopTicket;
pub(crate) use request::{Request, is_plain};
pub(crate) use session_state::SessionState;

pub use crate::net::resp::{owned::Reply, parse};
