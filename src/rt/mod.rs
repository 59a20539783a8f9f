//! The runtime: executors, timers, each core's ring, cross-core queues, wakes, and the host's limits.
//!
//! Each core runs one [`Runtime`]: an executor for its tasks, and a [`ring`] for sockets and files. With
//! io_uring the executor is glommio's, but the ring is our own: glommio's lacks COOP_TASKRUN, and its TCP
//! streams cost a poll and two calls a request. With epoll both are our own ([`backend`]). The core's main
//! task ends its turns in the ring ([`Ring::submit_and_wait`]): the executor's other tasks run, timers fire
//! ([`timer`]), and when nothing is left the thread sleeps there until the kernel or another core's
//! doorbell ([`park`]) wakes it. glommio's own reactor, at whose rings a sleep and a wake cost some fifteen
//! system calls, does not run at all.
//!
//! Invariants
//! - `glommio::` is named here alone.
//! - All cores of a node have the same backend, and nothing outside this module depends on which.
//! - A ring is entered by one thread only, the one that made it (SINGLE_ISSUER).
//! - A buffer that the kernel may write to or read from is owned by the ring until its completion.
//! - A core that is about to sleep has said so before it looked at its queues for the last time, so
//!   that whoever pushes after that look rings its doorbell.
//! - What other threads wake is awaited through [`cross_thread`], and every task is spawned by [`spawn`] or
//!   [`counted`]: a core sleeps when none of them ran.
//!
//! Not done here: what the bytes mean (`resp/`, `log/`).

pub mod allocator;
pub mod backend;
pub mod blocking;
pub mod cgroup;
mod core_instant;
pub mod cpus;
mod cross;
mod detached;
mod discard;
mod driver;
pub mod executor;
mod failpoint;
pub mod file;
#[cfg(test)]
pub mod free_port;
mod local;
pub mod memory;
pub mod mesh;
#[cfg(not(feature = "sim"))]
pub mod net;
#[cfg(not(feature = "sim"))]
pub mod park;
pub mod preempt;
pub mod ring;
mod rlimits;
#[cfg(not(feature = "sim"))]
pub mod scratch;
#[cfg(feature = "sim")]
pub mod sim;
#[cfg(test)]
pub mod skip;
pub mod socket;
#[cfg(test)]
pub mod test_rng;
mod threads;
pub mod timer;

pub use allocator::{AllocatorHooks, Counted};
pub use backend::{Backend, Runtime};
pub use core_instant::CoreInstant;
pub use cross::{WakeRegistration, cross_thread};
pub use detached::cancel_spawned;
pub use discard::{discard, is_discarding, lower_priority};
pub use executor::{counted, sleep, spawn, spawn_uncancellable, yield_now};
pub use failpoint::failpoint;
pub use park::{Doorbell, Parker};
pub use ring::{Completion, Ring};
pub use rlimits::{descriptor_budget, descriptors_max, raise_soft_limits};
#[cfg(feature = "sim")]
pub use sim::{net, park, scratch};
pub use threads::CoreThread;
