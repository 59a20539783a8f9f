//! A client as the engine sees it, whether it is a connection or an in-process call: its session, and its replies in
//! request order.
//!
//! Invariants
//! - Replies leave in the order of the requests, whichever core or node produces them.
//! - The replies that a client may have outstanding are bounded; past the bound it is not read.
//!
//! Not done here: sockets (`server`), in-process calls (`embed`), running commands (`node`).

mod blocking;
mod connection;
mod forwarding;
mod read_window;
mod request;
mod source_link;
mod splices;
mod view;

pub use blocking::Wait;
pub use connection::{Client, Clients, PendingCounts};
pub use request::{Commands, Flow, INTERNAL_CLIENT, Request, reply_now, write_command};
pub use source_link::{SourceLinkStatus, replica_fields, replica_role, source_fields};
pub use splices::Splices;
pub use view::ClientView;
