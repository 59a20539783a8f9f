//! One core's state: what it owns, and what cores tell each other.
//!
//! Not done here: what happens in a turn (`event_loop`), what clients ask for (`request`).

pub mod admission;
pub mod auth_throttle;
pub mod engine;
pub mod event;
pub mod eventual_host;
mod expiry;
pub mod message;
pub mod monitors;
pub mod oom;
pub mod outbox;
pub mod routing_state;
pub mod scatter_gather;
pub mod shared;
pub mod slot_scan;
pub mod user_source;
mod writes;
