//! The runtime: executors, timers, each core's I/O queue (its *ring*), cross-core queues, wakeups, and the host's
//! limits.
//!
//! A *core* is one of a node's event-loop threads. Each core runs one [`Runtime`]: an executor for its tasks, and a
//! [`ring`] for sockets and files. With io_uring the executor is glommio's, but the ring is quorate's own, because
//! glommio's lacks COOP_TASKRUN, and its TCP streams cost a poll and two system calls per request. With epoll, both the
//! executor and the ring are quorate's own ([`backend`]).
//!
//! The core's main task runs its event loop, and ends each iteration with [`Ring::submit_and_wait`]. That call lets the
//! other tasks run and fires the timers ([`timer`]). If no work is left, the thread sleeps until the kernel or its
//! doorbell, an eventfd ([`park`]), wakes it. glommio's reactor never runs: it takes about fifteen system calls to
//! sleep and wake.
//!
//! Invariants
//! - Only this module uses `glommio::`.
//! - All cores of a node have the same backend, and nothing outside this module depends on which backend that is.
//! - Every thread is started by [`spawn_thread`], or by a library under [`cpus::unpin`], so none inherits a core's CPU.
//! - Only the thread that created a ring submits to it (SINGLE_ISSUER).
//! - A buffer that the kernel may write to or read from is owned by the ring until its completion.
//! - A core marks itself as parked before its final check of its queues, so any later push to one of them wakes it.
//! - Futures that other threads wake are awaited through [`cross_thread`]. Every task is spawned through this module,
//!   which counts the ready ones (`ready.rs`): a core sleeps if there are none.
//!
//! Out of scope: protocols and file formats (`net/resp/`, `storage/log/`).

pub mod allocator;
pub mod backend;
mod background;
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
pub mod per_core;
pub mod preempt;
mod ready;
pub mod ring;
mod rlimits;
#[cfg(not(feature = "sim"))]
pub mod scratch;
#[cfg(not(feature = "sim"))]
mod send_window;
pub mod signals;
#[cfg(feature = "sim")]
pub mod sim;
#[cfg(test)]
pub mod skip;
pub mod socket;
#[cfg(test)]
pub mod test_rng;
mod threads;
pub mod timer;
pub mod topology;
pub mod waste;

pub use allocator::{AllocatorHooks, CountingAllocator};
pub use backend::{Backend, Runtime};
pub use background::{spawn_scoped_thread, spawn_thread};
pub use core_instant::CoreInstant;
pub use cross::{WakeRegistration, cross_thread};
pub use detached::cancel_spawned;
pub use discard::{defer_to_cores, discard, is_discarding, lower_priority};
pub use executor::{sleep, spawn, spawn_uncancellable, yield_now};
pub use failpoint::{failpoint, lowered_limit, stall_point};
pub use park::{Doorbell, Parker};
pub use ring::{Completion, Ring};
pub use rlimits::{descriptor_budget, raise_descriptor_limit, raise_soft_limits};
#[cfg(feature = "sim")]
pub use sim::{net, park, scratch};
pub use threads::CoreThread;
