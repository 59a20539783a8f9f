//! openraft's asynchronous runtime on a glommio executor.
//!
//! Everything that openraft spawns runs on one executor, in the glommio task queue of the task that started the Raft
//! group. The channels are built on `Rc` and `Cell`, so a send needs no atomics, allocation or clock read.
//! `tokio::sync` would add atomics and locks to every client write, since each passes through several channels.
//!
//! - A spawned task is detached: otherwise glommio would cancel it when its handle is dropped.
//! - A panic inside a spawned task ends that task only and is reported through its join handle. glommio by itself would
//!   unwind the executor's thread, and with it every keyspace shard and client connection on that CPU core.
//! - openraft uses a clock that stops while the event loop is stalled ([`CoreInstant`]), so a node that was busy does
//!   not conclude from its overdue timers that its peers are unresponsive. Leases use real time, and are handled in
//!   `group/`.
//! - No borrow of a channel's state is held while a waker, a destructor or a caller's code runs.
//!
//! The caller (`node/`) chooses the CPU core and the task queue.

mod mpsc;
mod mutex;
mod oneshot;
#[cfg(not(feature = "sim"))]
mod sleep;
#[cfg_attr(feature = "sim", path = "simulated.rs")]
mod tasks;
mod timer;
pub(super) mod watch;

#[cfg(test)]
mod tests;

use std::any::Any;
use std::fmt;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::time::{Duration, Instant};

use futures::FutureExt;
use openraft::AsyncRuntime;

use crate::rt::CoreInstant;

pub(super) use tasks::{Glommio, JoinHandle, yield_if_needed};
pub(super) use timer::Elapsed;
use timer::{Sleep, Timeout};

/// Why a spawned task returned no value.
#[derive(Debug)]
pub(super) enum JoinError {
    /// The task panicked, with this message.
    Panicked(String),
    /// The executor stopped before the task was done.
    Cancelled,
}

impl fmt::Display for JoinError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            JoinError::Panicked(what) => write!(f, "task panicked: {what}"),
            JoinError::Cancelled => f.write_str("task cancelled"),
        }
    }
}

impl JoinError {
    pub(super) fn from_panic(payload: Box<dyn Any + Send>) -> Self {
        let text = payload
            .downcast_ref::<&str>()
            .map(|text| text.to_string())
            .or_else(|| payload.downcast_ref::<String>().cloned())
            .unwrap_or_else(|| "(no message)".to_string());
        JoinError::Panicked(text)
    }
}

impl openraft::Instant for CoreInstant {
    fn now() -> CoreInstant {
        CoreInstant::now()
    }

    fn checked_add(&self, duration: Duration) -> Option<CoreInstant> {
        CoreInstant::checked_add(self, duration)
    }

    fn checked_sub(&self, duration: Duration) -> Option<CoreInstant> {
        CoreInstant::checked_sub(self, duration)
    }
}

impl Glommio {
    /// Runs `future` with a timeout at `deadline`, which is in real time and not on openraft's pausable clock.
    pub(super) fn with_deadline<F: Future>(deadline: Instant, future: F) -> Timeout<F> {
        Timeout::new(deadline.saturating_duration_since(Instant::now()), future)
    }
}

impl AsyncRuntime for Glommio {
    type JoinError = JoinError;
    type JoinHandle<T: 'static> = JoinHandle<T>;
    type Sleep = Sleep;
    type Instant = CoreInstant;
    type TimeoutError = Elapsed;
    type Timeout<R, T: Future<Output = R>> = Timeout<T>;
    type ThreadLocalRng = rand::rngs::ThreadRng;
    type Mpsc = mpsc::Mpsc;
    type Watch = watch::Watch;
    type Oneshot = oneshot::Oneshot;
    type Mutex<T: 'static> = mutex::Mutex<T>;

    fn spawn<T>(future: T) -> JoinHandle<T::Output>
    where
        T: Future + 'static,
        T::Output: 'static,
    {
        let guarded = async move {
            let caught = AssertUnwindSafe(future).catch_unwind().await;
            caught.map_err(JoinError::from_panic)
        };
        tasks::spawn(guarded)
    }

    fn sleep(duration: Duration) -> Sleep {
        Sleep::new(duration)
    }

    fn sleep_until(deadline: CoreInstant) -> Sleep {
        Sleep::new(deadline - CoreInstant::now())
    }

    fn timeout<R, F: Future<Output = R>>(duration: Duration, future: F) -> Timeout<F> {
        Timeout::new(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R>>(deadline: CoreInstant, future: F) -> Timeout<F> {
        Timeout::new(deadline - CoreInstant::now(), future)
    }

    fn is_panic(error: &JoinError) -> bool {
        matches!(error, JoinError::Panicked(_))
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        rand::rng()
    }

    /// Creates a single-threaded executor for a test. `threads` is ignored.
    ///
    /// # Panics
    /// If an io_uring instance cannot be created.
    fn new(_threads: usize) -> Self {
        Glommio::with_own_executor()
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.run_to_completion(future)
    }
}
