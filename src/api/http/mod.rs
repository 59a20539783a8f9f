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
//! | `session.rs` | the in-process session that runs a request's commands as an ACL user |
//! | `replies.rs` | the replies of a client's commands on their way into a response |
//! | `connection_commands.rs` | the commands that act only on a session, and when a request may contain them |
//! | `session_table.rs` | the sessions of the console's command line, which outlast a request |
//! | `idempotency.rs` | the `Idempotency-Key` header |
//! | `routes.rs` | maps paths to handlers |
//! | `api/` | keys, commands, pub/sub and the change feed |
//! | `console/` | the web console |
//! | `health.rs` | liveness and readiness probes |
//!
//! Invariants
//! - All data is accessed through ordinary commands, executed on behalf of an ACL user. Only the two probes of
//!   `health.rs` need no authentication.
//! - A request to the API cannot change its user, and no remote client runs commands as a user without a password.
//! - A user who may run a command over RESP may also run it over HTTP. The metadata that HTTP adds to a response (key
//!   version, TTL) needs no further permissions.
//! - Buffered requests, and responses that a client has not read yet, are limited in size and subject to timeouts.
//! - No request waits for another. Those that may wait for long cannot occupy the connections of the others, and none
//!   can occupy those of the health checks.
//! - The HTTP thread may stop at any time: a running node never waits for it.
//!
//! Not supported: HTTP/2, which a reverse proxy can provide.

mod api;
mod auth;
mod body;
mod connection_commands;
mod connections;
mod console;
mod embedded;
mod escape;
mod health;
mod idempotency;
mod json;
mod limits;
mod listening;
mod query;
mod replies;
mod response;
mod routes;
mod server;
mod session;
mod session_table;
mod state;

pub use server::Server;
