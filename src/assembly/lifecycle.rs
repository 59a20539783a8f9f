//! Lets other threads wait until a node has started or stopped.

use std::pin::Pin;
use std::sync::{Arc, Condvar};
use std::task::{Context, Poll, Waker};

use crate::error::Fatal;
use crate::inprocess::Error;
use crate::sync::{Mutex, block_on, unpoisoned};

/// How far a node has come.
#[derive(Default)]
pub(crate) struct Lifecycle {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// Cores that have made a turn.
    cores_started: usize,
    /// How it ended, or the error's text.
    ended: Option<Result<(), String>>,
    /// Who waits for the end, by a number each.
    waiting: Vec<(u64, Waker)>,
    waiting_next: u64,
}

impl Lifecycle {
    /// A core has made its first turn.
    pub fn core_started(&self) {
        self.state.lock().cores_started += 1;
        self.changed.notify_all();
    }

    /// Waits until `cores` cores have begun.
    ///
    /// # Errors
    /// The node has ended instead.
    pub fn wait_started(&self, cores: usize) -> Result<(), Fatal> {
        let mut state = self.state.lock();
        loop {
            match &state.ended {
                Some(Err(error)) => return Err(Fatal::Setup(error.clone())),
                Some(Ok(())) => return Err(Fatal::Setup("the node was stopped".into())),
                None if state.cores_started == cores => return Ok(()),
                None => {
                    state = unpoisoned(self.changed.wait(state));
                }
            }
        }
    }

    /// The node has ended.
    pub fn end(&self, result: Result<(), String>) {
        let mut state = self.state.lock();
        state.ended = Some(result);
        let waiting = std::mem::take(&mut state.waiting);
        drop(state);
        self.changed.notify_all();
        waiting.into_iter().for_each(|(_, waker)| waker.wake());
    }

    /// How the node ended, if it has.
    pub fn ended(&self) -> Option<Result<(), Error>> {
        let ended = self.state.lock().ended.clone();
        ended.map(|result| result.map_err(Error::Stopped))
    }
}

/// A node's end: resolves once it has stopped, all its threads joined and its files closed. A
/// future of any executor, or [waited for](Ending::wait) by a thread.
///
/// # Errors
/// [`Error::Stopped`] with the reason, where the node has failed.
///
/// # Cancel safety
/// Dropping it changes nothing for the node.
pub struct Ending {
    lifecycle: Arc<Lifecycle>,
    number: Option<u64>,
}

impl Ending {
    pub(crate) fn of(lifecycle: Arc<Lifecycle>) -> Ending {
        Ending {
            lifecycle,
            number: None,
        }
    }

    /// Waits for it on this thread.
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
        if let Some(result) = state.ended.clone() {
            return Poll::Ready(result.map_err(Error::Stopped));
        }
        let number = *self.number.get_or_insert_with(|| {
            state.waiting_next += 1;
            state.waiting_next
        });
        let waker = context.waker().clone();
        match state.waiting.iter_mut().find(|(other, _)| *other == number) {
            Some((_, known)) => *known = waker,
            None => state.waiting.push((number, waker)),
        }
        Poll::Pending
    }
}

impl Drop for Ending {
    fn drop(&mut self) {
        if let Some(number) = self.number {
            let mut state = self.lifecycle.state.lock();
            state.waiting.retain(|(other, _)| *other != number);
        }
    }
}
