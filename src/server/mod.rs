//! A running node: its socket and in-process clients, and the startup of its event-loop and background threads.

pub(crate) mod assembly;
pub(crate) mod inprocess;
pub mod socket;

// These paths are part of the released API.
pub use socket::{Listening, Service};
