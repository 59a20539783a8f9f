//! One core's state: what it owns, and what cores tell each other.
//!
//! Not done here: what happens in a turn (`turn`), what clients ask for (`request`).

pub mod barrier;
pub mod engine;
pub mod event;
pub mod eventual;
pub mod guesses;
pub mod message;
pub mod monitors;
mod notices;
pub mod oom;
pub mod outbox;
pub mod presence;
pub mod questions;
mod removals;
mod tracked;
mod writes;
