//! TLS for clients: certificate and key files, server and client configurations, the server side of the handshake, and
//! record encryption.
//!
//! ```text
//! File           Purpose                                                 Runs on
//! settings.rs    builds the server configuration from the settings       any thread, at startup and on reload
//! handshakes.rs  does the socket I/O of all clients' handshakes          the dedicated handshake thread
//! handshake.rs   the state of one handshake, without I/O                 the dedicated handshake thread
//! outgoing.rs    builds the configuration for connecting to servers      any thread that may block
//! session.rs     encrypts and decrypts one connection, without I/O       the core that serves the connection
//! ```
//!
//! Invariants
//! - A [`Session`] is created only from a completed handshake, so handshakes never run on a core's event loop.
//! - A client's handshake is bounded in buffered bytes and in time.
//! - No error message or log line contains a key file's contents or its password.
//!
//! TLS between nodes is in `raft/network/channel.rs`, because it needs both sides of the handshake and has few
//! connections. It uses `files.rs` to read its certificates.

mod cipher_list;
mod files;
mod handshake;
mod handshakes;
mod outgoing;
mod session;
mod settings;
#[cfg(test)]
mod tests;

pub use files::{is_certificate_valid_for, load_certificates, load_private_key, load_root_store};
pub use handshake::Handshake;
pub use handshakes::HandshakeThreadHandle;
pub use outgoing::{ClientIdentity, client_config, client_config_without_roots};
pub use session::Session;
pub use settings::Settings;
