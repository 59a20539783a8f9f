//! What a node says and takes over HTTP: a control plane for people, monitors and programs without a Redis client.
//!
//! It has a thread of its own and makes calls as an application does that embeds the node ([`crate::embed`]).
//! Nothing of it lies on the way of a request in RESP.
//!
//! | file | what it does |
//! |---|---|
//! | `server.rs` | the thread, its sockets, and how long anybody may take |
//! | `connections.rs` | who is connected, and who goes where too many are |
//! | `auth.rs` | whose requests are looked at: no page of another origin, nobody else without a password |
//! | `session.rs` | who makes a request, as the engine knows him: one of the ACL's users |
//! | `routes.rs` | which path is answered by what |
//! | `api/` | keys, commands, messages |
//! | `console/` | a page for people |
//! | `health.rs` | whether the node lives, and serves |
//!
//! Invariants
//! - Whatever touches the data or tells of it is carried out by the engine for a user of the ACL. Only the two
//!   paths of `health.rs` answer anybody.
//! - A user who may do a command may do it here. What HTTP adds to it (a version, a time to live) takes no more
//!   rights.
//! - What a client sends, and what it leaves unread, is bounded in bytes and in time.
//! - The thread may stop at any moment: the engine does not wait for it.
//!
//! Not done here: HTTP/2, which a proxy in front can speak.

mod api;
mod auth;
mod body;
mod connections;
mod console;
mod health;
mod json;
mod limits;
mod listening;
mod query;
mod response;
mod routes;
mod server;
mod session;
mod state;

pub use server::Server;
