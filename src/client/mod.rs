//! The transport-independent state of a client, whether it is connected by a socket or uses the in-process API: its
//! session, and its replies in request order.
//!
//! Invariants
//! - Replies leave in the order of the requests, whichever core or node produces them.
//! - A client's outstanding replies are bounded. At the limit, no more of its requests are read.
//!
//! Sockets are handled in `server`, the in-process API in `server/inprocess/`, and commands run in `node`.

mod backlog;
mod blocking;
mod busy_clients;
mod connection;
mod direct_reads;
mod filter;
mod forwarding;
mod read_window;
mod reply_marks;
mod request;
mod revocation;
mod script_attempt;
mod source_link;
mod splices;
mod subscribe_start;
mod view;

pub use backlog::Backlog;
pub use blocking::{PushesInFlight, WaitHandle};
pub use busy_clients::BusyClients;
pub use connection::{Client, Clients, PendingSubscriberCounts};
pub use filter::ClientFilter;
pub use reply_marks::{AnsweredPop, OutputProgress, ReplyMarks, Takeover};
pub use request::{
    CALL_ID_BIT, DirectCommands, Flow, INTERNAL_CLIENT, Request, encode_client_command, fail_now,
    is_seq_before, reply_now,
};
pub use revocation::{LockToken, ScriptHold, lock_token};
pub use script_attempt::{ProvisionalScript, RerunQueue};
pub use source_link::{
    SourceLinkStatus, replica_info_fields, replica_role_reply, source_info_fields,
};
pub use splices::ZeroCopyValues;
pub use subscribe_start::SubscribeStart;
pub use view::ClientView;
