//! TLS, without sockets of its own: certificates and keys in files, what a server says of itself, its part
//! of a handshake, and what is sent and received behind that.
//!
//! ```text
//! settings.rs    what the settings say, and the files that they name     any thread, at the start and anew
//! handshakes.rs  the thread on which clients' connections begin
//! handshake.rs   one of them, as bytes                                   that thread
//! outgoing.rs    what this process says of itself to other servers       any thread that may wait
//! session.rs     one connection behind its handshake, as bytes           the core that serves it
//! ```
//!
//! Invariants
//! - A [`Session`] comes out of a handshake that is done: no step of one runs on a core that serves.
//! - What a client may have had kept before it proved itself is bounded, in bytes and in time.
//! - No message repeats what a key's file says, nor its password.
//!
//! Not done here: TLS between nodes, which has a handshake on both sides and few connections
//! (`raft/network/channel.rs`); it reads its files by `files.rs`.

mod files;
mod handshake;
mod handshakes;
mod outgoing;
mod session;
mod settings;
#[cfg(test)]
mod tests;

pub use files::{certificates, private_key, root_store};
pub use handshake::Handshake;
pub use handshakes::Handshakes;
pub use outgoing::{ClientIdentity, client, client_without_roots};
pub use session::Session;
pub use settings::Settings;
