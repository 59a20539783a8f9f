//! The state of one core (a thread with its own event loop), and the messages between cores.
//!
//! The event loop itself is in `event_loop`, and the handling of client requests is in `request`.

pub mod admission;
pub mod auth_throttle;
pub mod busy_core;
pub mod checkpoint;
pub mod command_log;
pub mod deployment;
pub mod engine;
pub mod event;
mod event_recorder;
pub mod eventual_host;
mod expiry;
mod former_users;
mod freshness;
pub mod hot_keys;
pub mod message;
pub mod monitors;
pub mod oom;
pub mod outbox;
mod overdue;
pub mod pop_tracker;
pub mod revocation_lock;
pub mod routing_state;
pub mod scatter_gather;
pub mod sentinel_clients;
mod settle_pops;
pub mod shared;
pub mod slot_scan;
pub mod user_lease;
pub mod user_source;
pub mod writes;
