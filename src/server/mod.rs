//! Clients' connections, which speak RESP; and the process around them, as its service manager sees it
//! (`service.rs`).
//!
//! A connection (`connection.rs`) is a socket with what is sent and received on it (`transport.rs`), and
//! the requests in that (`requests.rs`). The connections of a core (`connections.rs`) begin in
//! `accepting.rs`, some by way of other threads (`handoff.rs`), live in `traffic.rs` and `waiting.rs`, and end in `closing.rs`.
//!
//! Invariants
//! - Requests are decoded in the buffer that the kernel wrote them to; only what is left of an
//!   incomplete one, or of a connection that has to wait, is copied.
//! - A connection has one send under way at most; what is written meanwhile goes out with the next.
//! - A connection whose requests wait for the node is not received from. One whose requests wait
//!   because it does not read its replies is: it may write everything before it reads. Past
//!   `client-query-buffer-limit` it is closed.
//! - What all connections take together is bounded by `maxmemory-clients`: the largest goes.
//! - Commands of one turn take a millisecond or two; who comes later stands in line for the next.
//! - Whoever is closed learns it soon: by the last reply and the end of the stream, which a client in
//!   the midst of sending can still read, or by a reset.
//! - A slot is used again only when the kernel is through with the old connection's operations.
//!
//! Not done here: what TLS says (`tls/`); HTTP, whose threads make calls (`embed`).

mod accepting;
mod closing;
mod connection;
mod connections;
mod events;
mod front;
mod handoff;
mod input;
mod limits;
mod listener;
mod listening;
mod requests;
mod service;
mod shared;
mod traffic;
mod transport;
mod waiting;

pub use connections::Connections;
pub use events::{ConnectionEvent, ConnectionEvents};
pub use handoff::HandoffQueue;
pub use limits::Limits;
pub use listener::Listener;
pub use listening::Listening;
pub(crate) use listening::resolve_bind;
pub use service::Service;
pub use shared::SharedClients;
