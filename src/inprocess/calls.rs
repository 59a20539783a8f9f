//! A batch of calls that are enqueued together.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use crate::config::{Consistency, Durability};
use crate::sync::block_on;

use super::Reply;
use super::call::{Call, Pending, Stage};
use super::error::Error;

/// Calls that are sent together, from [`Node::execute_all`](crate::embed::Node::execute_all) and
/// [`Session::execute_all`](crate::embed::Session::execute_all): for many small ones, that costs a part of what each by
/// itself would. Their answers come together, in the order of the commands. A future of any executor, or
/// [waited for](Calls::wait) by a thread.
///
/// # Errors
/// Each has its own, as of a [`Call`]: some may be done, and others not.
///
/// # Cancel safety
/// As of a [`Call`]: what was not taken by its core is not done.
#[must_use = "nothing is sent until it is awaited"]
pub struct Calls {
    calls: Vec<Call>,
    /// From the last one on.
    results: Vec<Result<Reply, Error>>,
    is_sent: bool,
}

impl Calls {
    pub(crate) fn new(calls: Vec<Call>) -> Calls {
        Calls {
            results: Vec::with_capacity(calls.len()),
            calls,
            is_sent: false,
        }
    }

    fn each(self, change: impl FnMut(Call) -> Call) -> Calls {
        Calls::new(self.calls.into_iter().map(change).collect())
    }

    /// As [`Call::at`], for all of them.
    pub fn at(self, consistency: Consistency) -> Calls {
        self.each(|call| call.at(consistency))
    }

    /// As [`Call::with`], for all of them.
    pub fn with(self, durability: Durability) -> Calls {
        self.each(|call| call.with(durability))
    }

    /// Sends them and waits for all answers on this thread. Not for threads that run an executor.
    pub fn wait(self) -> Vec<Result<Reply, Error>> {
        block_on(self)
    }

    /// Puts them in line, those of one core in one piece.
    fn send(&mut self) {
        let is_new = |call: &&mut Call| matches!(call.stage, Stage::New(..));
        let mut remaining: Vec<&mut Call> = self.calls.iter_mut().filter(is_new).collect();
        while let Some(Stage::New(first, _)) = remaining.first().map(|call| &call.stage) {
            let (queue, session) = (first.queue().clone(), first.session());
            let is_same = |call: &&mut Call| match &call.stage {
                Stage::New(origin, _) => Arc::ptr_eq(origin.queue(), &queue),
                _ => false,
            };
            let (batch, others): (Vec<_>, Vec<_>) = remaining.into_iter().partition(is_same);
            remaining = others;
            let mut pending = Vec::with_capacity(batch.len());
            for call in batch {
                call.stage = match std::mem::replace(&mut call.stage, Stage::Done) {
                    Stage::New(origin, request) => {
                        // Nobody is woken by it, unless it is the one that is waited for.
                        let one = Arc::new(Pending::new(request, Waker::noop().clone()));
                        pending.push(one.clone());
                        Stage::Sent(origin, one)
                    }
                    other => other,
                };
            }
            // The core has stopped.
            for refused in queue.push_all(session, pending).into_iter().flatten() {
                refused.complete(Err(Error::stopped()));
            }
        }
    }
}

impl Future for Calls {
    type Output = Vec<Result<Reply, Error>>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if !std::mem::replace(&mut self.is_sent, true) {
            self.send();
        }
        // When the last one is answered, the others mostly are as well.
        while let Some(last) = self.calls.last_mut() {
            let result = ready!(Pin::new(last).poll(context));
            self.results.push(result);
            self.calls.pop();
        }
        let mut results = std::mem::take(&mut self.results);
        results.reverse();
        Poll::Ready(results)
    }
}

impl fmt::Debug for Calls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Calls")
            .field("calls", &self.calls)
            .finish_non_exhaustive()
    }
}
