//! Lets other threads wait until a node has started or stopped.

use std::pin::Pin;
use std::sync::{Arc, Condvar};
use std::task::{Context, Poll, Waker};

use crate::base::error::Fatal;
use crate::base::sync::{Mutex, block_on, unpoisoned};
use crate::server::inprocess::Error;

/// A node's start and stop state.
#[derive(Default)]
pub(crate) struct Lifecycle {
    state: Mutex<LifecycleState>,
    state_changed: Condvar,
}

#[derive(Default)]
struct LifecycleState {
    /// The number of cores (event-loop threads) that have completed their first iteration.
    cores_started: usize,
    /// The node's result once it has stopped, with any error as text.
    exit_result: Option<Result<(), String>>,
    /// The wakers of pending [`Ending`] futures, each with its waiter id.
    waiters: Vec<(u64, Waker)>,
    last_waiter_id: u64,
    cleanups: Vec<Box<dyn FnOnce() + Send>>,
    has_cleaned_up: bool,
}

impl Lifecycle {
    /// Records that a core has completed its first event-loop iteration.
    pub fn mark_core_started(&self) {
        self.state.lock().cores_started += 1;
        self.state_changed.notify_all();
    }

    /// Waits until `cores` cores have started.
    ///
    /// # Errors
    /// The node stopped before that many cores had started.
    pub fn wait_started(&self, cores: usize) -> Result<(), Fatal> {
        let mut state = self.state.lock();
        loop {
            match &state.exit_result {
                Some(Err(error)) => return Err(Fatal::Setup(error.clone())),
                Some(Ok(())) => return Err(Fatal::Setup("the node was stopped".into())),
                None if state.cores_started == cores => return Ok(()),
                None => {
                    state = unpoisoned(self.state_changed.wait(state));
                }
            }
        }
    }

    /// Runs `cleanup` just before the node counts as stopped, or now if it already does.
    pub fn on_exit(&self, cleanup: Box<dyn FnOnce() + Send>) {
        let mut state = self.state.lock();
        if !state.has_cleaned_up {
            return state.cleanups.push(cleanup);
        }
        drop(state);
        cleanup();
    }

    /// Records that the node has stopped, and wakes all waiters.
    pub fn mark_stopped(&self, result: Result<(), String>) {
        let cleanups = {
            let mut state = self.state.lock();
            state.has_cleaned_up = true;
            std::mem::take(&mut state.cleanups)
        };
        cleanups.into_iter().for_each(|cleanup| cleanup());
        let mut state = self.state.lock();
        state.exit_result = Some(result);
        let waiting = std::mem::take(&mut state.waiters);
        drop(state);
        self.state_changed.notify_all();
        waiting.into_iter().for_each(|(_, waker)| waker.wake());
    }

    /// The node's result, if it has stopped.
    pub fn exit_result(&self) -> Option<Result<(), Error>> {
        let ended = self.state.lock().exit_result.clone();
        ended.map(|result| result.map_err(Error::Stopped))
    }
}

/// A future that resolves once the node has stopped, joined its threads and closed its files. It works with any
/// executor, or a thread can [block on it](Ending::wait).
///
/// # Errors
/// [`Error::Stopped`] with the reason, if the node failed.
///
/// # Cancel safety
/// Dropping the future does not affect the node.
pub struct Ending {
    lifecycle: Arc<Lifecycle>,
    waiter_id: Option<u64>,
}

impl Ending {
    pub(crate) fn new(lifecycle: Arc<Lifecycle>) -> Ending {
        Ending {
            lifecycle,
            waiter_id: None,
        }
    }

    /// Blocks this thread until the node has stopped.
    ///
    /// # Errors
    /// See [`Ending`].
    pub fn wait(self) -> Result<(), Error> {
        block_on(self)
    }
}

impl Future for Ending {
    type Output = Result<(), Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let lifecycle = self.lifecycle.clone();
        let mut state = lifecycle.state.lock();
        if let Some(result) = state.exit_result.clone() {
            return Poll::Ready(result.map_err(Error::Stopped));
        }
        let waiter_id = *self.waiter_id.get_or_insert_with(|| {
            state.last_waiter_id += 1;
            state.last_waiter_id
        });
        let waker = context.waker().clone();
        match state
            .waiters
            .iter_mut()
            .find(|(other, _)| *other == waiter_id)
        {
            Some((_, known)) => *known = waker,
            None => state.waiters.push((waiter_id, waker)),
        }
        Poll::Pending
    }
}

impl Drop for Ending {
    fn drop(&mut self) {
        if let Some(waiter_id) = self.waiter_id {
            let mut state = self.lifecycle.state.lock();
            state.waiters.retain(|(other, _)| *other != waiter_id);
        }
    }
}
