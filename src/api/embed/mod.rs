//! The embedding API, which the crate root re-exports and documents.
//!
//! Its import paths and signatures are stable across releases (`tests/it/releases/paths.rs`).
//!
//! `server::assembly` starts the node's threads, and `server::inprocess` passes the application's commands to the
//! event-loop threads.

mod arguments;
mod builder;
mod changes;
mod command;
mod decode;
mod directory;
mod heap_size;
pub mod map;
mod node;
mod pending;
mod ready;
#[cfg(feature = "redis")]
mod redis_traits;
mod session;
mod state;
mod subscription;
mod watch;

#[cfg(test)]
mod maxmemory_tests;
#[cfg(test)]
mod redis_tests;
#[cfg(test)]
mod tests;

pub use arguments::ToArg;
pub use builder::Builder;
pub(super) use builder::StartService;
pub use changes::Changes;
pub use command::{Command, Replica};
pub use map::Map;
pub use node::{Node, start};
pub use pending::Pending;
pub use ready::Ready;
pub use session::Session;
pub use state::State;
pub use subscription::{Message, Subscription};
pub use watch::{Event, Watch};

pub use crate::server::assembly::{Ending, Parts, Running, placement};
pub use crate::server::inprocess::{Call, Calls, Error, Reply, parse};
