//! Network protocols and clients that do not depend on the data store: RESP, TLS, HTTP requests and peer discovery.
//!
//! The transport between nodes is in `raft/network`, and client connections are in `server/socket`.

pub mod discovery;
pub(crate) mod http_client;
pub mod resp;
pub mod resp_client;
pub mod tls;
