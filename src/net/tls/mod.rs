//! TLS for clients: certificate and key files, server and client configurations, the server side of the handshake, and
//! record encryption.
//!
//! ```text
//! settings.rs    builds the server configuration from the settings       any thread, at start and on reload
//! handshakes.rs  the thread that runs clients' handshakes
//! handshake.rs   one handshake, without I/O                              the handshake thread
//! outgoing.rs    the configuration for connecting to other servers       any thread that may block
//! session.rs     one established connection, without I/O                 the core that serves it
//! ```
//!
//! Invariants
//! - A [`Session`] is created only from a completed handshake: no handshake step runs on a core.
//! - A client's handshake is bounded in buffered bytes and in time.
//! - No message contains a key file's contents or its password.
//!
//! Not done here: TLS between nodes, which has a handshake on both sides and few connections
//! (`raft/network/channel.rs`); it uses `files.rs` to read its certificates.

mod files;
mod handshake;
mod handshakes;
mod outgoing;
mod session;
mod settings;
#[cfg(test)]
mod tests;

pub use files::{load_certificates, load_private_key, load_root_store};
pub use handshake::Handshake;
pub use handshakes::Handshakes;
pub use outgoing::{ClientIdentity, client_config, client_config_without_roots};
pub use session::Session;
pub use settings::Settings;
