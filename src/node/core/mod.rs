//! One core's state, and the messages between cores.
//!
//! Not done here: the steps of an iteration (`event_loop`), and client requests (`request`).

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
