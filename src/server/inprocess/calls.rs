//! A batch of calls (in-process commands) that are enqueued together.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use crate::base::config::{Consistency, Durability};
use crate::base::sync::block_on;

use super::Reply;
use super::call::{Call, CallStage, PendingCall, Ticketed, accept};
use super::error::Error;

/// A batch of calls, from [`Node::execute_all`](crate::api::embed::Node::execute_all) or
/// [`Session::execute_all`](crate::api::embed::Session::execute_all). For many small commands it is much cheaper than
/// separate calls. It resolves to all results, in command order. Await it on any executor, or block with
/// [`wait`](Calls::wait).
///
/// # Errors
/// Each command has a separate result, as for a [`Call`]: some may succeed while others fail.
///
/// # Cancel safety
/// As for a [`Call`]: commands that are still queued are not executed, and the elements of all its pops go back.
#[must_use = "nothing is sent until it is awaited"]
pub struct Calls {
    calls: Vec<Call>,
    /// The results so far, in reverse order.
    results: Vec<Ticketed<Reply>>,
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

    fn map_calls(self, change: impl FnMut(Call) -> Call) -> Calls {
        Calls::new(self.calls.into_iter().map(change).collect())
    }

    /// Applies [`Call::at`] to every call.
    pub fn at(self, consistency: Consistency) -> Calls {
        self.map_calls(|call| call.at(consistency))
    }

    /// Applies [`Call::with`] to every call.
    pub fn with(self, durability: Durability) -> Calls {
        self.map_calls(|call| call.with(durability))
    }

    /// Sends the calls and blocks until all have completed. Do not call it from async code.
    pub fn wait(self) -> Vec<Result<Reply, Error>> {
        block_on(self)
    }

    /// Enqueues the calls, in one batch per event-loop thread.
    fn send(&mut self) {
        let is_new = |call: &&mut Call| matches!(call.stage, CallStage::New(..));
        let mut remaining: Vec<&mut Call> = self.calls.iter_mut().filter(is_new).collect();
        while let Some(CallStage::New(first, _)) = remaining.first().map(|call| &call.stage) {
            let (queue, session) = (first.queue().clone(), first.session());
            let is_same = |call: &&mut Call| match &call.stage {
                CallStage::New(origin, _) => Arc::ptr_eq(origin.queue(), &queue),
                _ => false,
            };
            let (batch, others): (Vec<_>, Vec<_>) = remaining.into_iter().partition(is_same);
            remaining = others;
            let mut pending = Vec::with_capacity(batch.len());
            for call in batch {
                call.stage = match std::mem::replace(&mut call.stage, CallStage::Done) {
                    CallStage::New(origin, request) => {
                        // Only the call that is being polled gets a real waker.
                        let shared = Arc::new(PendingCall::new(request, Waker::noop().clone()));
                        pending.push(shared.clone());
                        CallStage::Sent(origin, shared)
                    }
                    other => other,
                };
            }
            // `push_all` returns the calls if the event-loop thread has stopped; fail them.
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
        // Poll the last call first: once it completes, the others usually have too.
        while let Some(last) = self.calls.last_mut() {
            let result = ready!(last.poll_with_ticket(context));
            self.results.push(result);
            self.calls.pop();
        }
        Poll::Ready(self.results.drain(..).rev().map(accept).collect())
    }
}

impl fmt::Debug for Calls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Calls")
            .field("calls", &self.calls)
            .finish_non_exhaustive()
    }
}
