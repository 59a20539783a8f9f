//! RESP client connections, and the process' integration with its service manager (`service.rs`).
//!
//! A connection (`connection.rs`) consists of a socket with its buffers (`transport.rs`) and a request decoder
//! (`requests.rs`). Each core (event-loop thread) has a table of connections (`connections.rs`). They are accepted in
//! `accepting.rs` or handed over by another thread (`handoff.rs`), served in `traffic.rs` and `waiting.rs`, and closed
//! in `closing.rs`.
//!
//! Invariants
//! - Requests are decoded in the buffer that the kernel wrote them to. Only an incomplete request, or the input of a
//!   connection that has to wait, is copied.
//! - A connection has at most one send in flight; replies written meanwhile go out with the next.
//! - Receiving pauses while a connection's requests wait for the node to have capacity for them. Receiving continues if
//!   they wait because the client does not read its replies, since a client may write everything before it reads. Past
//!   `client-query-buffer-limit` the connection is closed.
//! - `maxmemory-clients` bounds the memory of all connections; above that limit, the connection with the largest
//!   buffers is closed.
//! - An event-loop iteration runs commands for a millisecond or two; the remaining requests wait for the next
//!   iteration.
//! - A client soon notices that its connection was closed: it gets either a TCP reset, or the last reply and EOF, which
//!   it can read even if it is still sending.
//! - An entry of the connection table is reused only after all kernel operations of the old connection have completed.
//!
//! The TLS protocol is in `net/tls/`. HTTP clients are served through in-process calls (`server/inprocess/`).

mod accepting;
mod busy;
mod closing;
mod connection;
mod connections;
mod events;
mod frontend;
mod handoff;
mod input;
mod limits;
mod listener;
mod listening;
mod memory;
mod permits;
mod requests;
mod service;
mod shared;
mod traffic;
mod transport;
mod waiting;

pub use connections::Connections;
pub use events::{ConnectionEvent, ConnectionEvents};
pub use handoff::HandoffQueue;
pub use limits::ConnectionLimits;
pub use listener::Listener;
pub use listening::Listening;
pub(crate) use listening::resolve_bind;
pub use service::Service;
pub use shared::SharedClients;
