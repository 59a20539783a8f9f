//! The HTTP server: a control plane for operators, monitoring and programs without a Redis client.
//!
//! It runs on a dedicated thread and uses the embedding API ([`crate::api::embed`]). None of it is on the RESP request
//! path.
//!
//! | file | what it does |
//! |---|---|
//! | `server.rs` | the thread, its sockets and timeouts |
//! | `connections.rs` | the connection limit, and eviction of idle connections |
//! | `auth.rs` | origin checks and credentials |
//! | `session.rs` | a request's engine session, authenticated as an ACL user |
//! | `routes.rs` | maps paths to handlers |
//! | `api/` | keys, commands, pub/sub and the change feed |
//! | `console/` | the web console |
//! | `health.rs` | liveness and readiness probes |
//!
//! Invariants
//! - The engine performs all data access on behalf of an ACL user. Only the two probes of `health.rs` need no
//!   authentication.
//! - A user who may run a command over RESP may also run it over HTTP. The metadata that HTTP adds to a response (key
//!   version, TTL) needs no further permissions.
//! - Request data and unread response data are bounded in size and time.
//! - The thread may stop at any time: the engine does not wait for it.
//!
//! Not done here: HTTP/2, which a reverse proxy can provide.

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
