//! A batch of calls (in-process commands) that are enqueued together.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use crate::base::config::{Consistency, Durability};
use crate::base::limits::INPROCESS_SHARED_CALL_BYTES_MAX;
use crate::base::sync::block_on;
use crate::command::{Spec, resolve};
use crate::net::resp::Args;

use super::Reply;
use super::answers::{Answers, accept};
use super::call::{Call, CallStage, PendingCall};
use super::command_list::CommandList;
use super::error::Error;
use super::request::{Request, is_plain};

/// A batch of calls, from [`Node::execute_all`](crate::api::embed::Node::execute_all) or
/// [`Session::execute_all`](crate::api::embed::Session::execute_all). For many small commands it is much cheaper than
/// separate calls. It resolves to all results, in command order. Await it on any executor, or block with
/// [`wait`](Calls::wait).
///
/// # Errors
/// Each command has a separate result, as for a [`Call`]: some may succeed while others fail.
///
/// # Cancel safety
/// As for a [`Call`]: commands that are still queued are not executed, and the elements of all its pops go back. A
/// transaction in the batch runs whole or not at all.
#[must_use = "nothing is sent until it is awaited"]
pub struct Calls {
    calls: Vec<Call>,
    /// For each command, the index of its call.
    call_indexes: Vec<u32>,
    /// The answers so far, in reverse order.
    answers: Vec<Answers>,
    is_sent: bool,
}

impl Calls {
    /// A batch of calls with one command each.
    pub(crate) fn new(calls: Vec<Call>) -> Calls {
        Calls {
            call_indexes: Vec::from_iter(0..calls.len() as u32),
            calls,
            answers: Vec::new(),
            is_sent: false,
        }
    }

    /// A batch in which the [plain](is_plain) commands of one *lane* share a call. `lane_of` returns a small number, or
    /// `None` for a command that needs its own call. A session's commands stay in order.
    pub(crate) fn of_commands(
        commands: impl IntoIterator<Item: IntoIterator<Item: AsRef<[u8]>>>,
        lane_of: impl Fn(&Spec, Args<'_>) -> Option<usize>,
        new_call: impl Fn(Result<Request, Error>) -> Call,
    ) -> Calls {
        let (commands, mut batch) = (commands.into_iter(), Calls::new(Vec::new()));
        batch.call_indexes.reserve(commands.size_hint().0);
        // The call that each lane appends to.
        let mut lanes: Vec<Option<u32>> = Vec::new();
        let mut command = CommandList::default();
        for words in commands {
            let copied = command.set(words);
            let args = command.get(0);
            let spec = copied.is_ok().then(|| resolve(args).ok()).flatten();
            let plain = spec.filter(|spec| is_plain(spec, args));
            let lane = plain.and_then(|spec| lane_of(spec, args));
            if let Some(Some(index)) = lane.and_then(|lane| lanes.get(lane).copied())
                && let CallStage::New(_, request) = &mut batch.calls[index as usize].stage
                && request.commands.bytes() + command.bytes() <= INPROCESS_SHARED_CALL_BYTES_MAX
            {
                request.commands.push(args.iter_from(0));
                batch.call_indexes.push(index);
                continue;
            }
            let call = new_call(copied.map(|()| Request::of(std::mem::take(&mut command))));
            if matches!(&call.stage, CallStage::New(origin, _) if origin.session().is_some()) {
                lanes.clear();
            }
            let index = batch.calls.len() as u32;
            if let Some(lane) = lane {
                lanes.resize(lanes.len().max(lane + 1), None);
                lanes[lane] = Some(index);
            }
            batch.calls.push(call);
            batch.call_indexes.push(index);
        }
        batch
    }

    pub(crate) fn map_calls(mut self, change: impl FnMut(Call) -> Call) -> Calls {
        self.calls = self.calls.drain(..).map(change).collect();
        self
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

    /// Like awaiting the calls, but leaves the replies encoded. Returns each call's answers, and for each command the
    /// index of its call.
    pub(crate) async fn answers(mut self) -> (Vec<Answers>, Vec<u32>) {
        let answers = std::future::poll_fn(|context| self.poll_answers(context)).await;
        (answers, std::mem::take(&mut self.call_indexes))
    }

    fn poll_answers(&mut self, context: &Context<'_>) -> Poll<Vec<Answers>> {
        if !std::mem::replace(&mut self.is_sent, true) && self.send(context.waker()) {
            return Poll::Pending;
        }
        // Poll the last call first: once it completes, the others usually have too.
        while let Some(last) = self.calls.last_mut() {
            let answers = ready!(last.poll_answers(context));
            self.answers.push(answers);
            self.calls.pop();
        }
        self.answers.reverse();
        Poll::Ready(std::mem::take(&mut self.answers))
    }

    /// Enqueues the calls, in one batch per event-loop thread. Returns whether the next poll must wait for a later turn.
    fn send(&mut self, waker: &Waker) -> bool {
        let mut must_yield = false;
        let is_new = |call: &&mut Call| matches!(call.stage, CallStage::New(..));
        let mut remaining: Vec<&mut Call> = self.calls.iter_mut().filter(is_new).collect();
        while let Some(CallStage::New(first, _)) = remaining.first().map(|call| &call.stage) {
            let first = first.clone();
            let queue = first.queue();
            let is_same = |call: &&mut Call| match &call.stage {
                CallStage::New(origin, _) => Arc::ptr_eq(origin.queue(), queue),
                _ => false,
            };
            let (batch, others): (Vec<_>, Vec<_>) = remaining.into_iter().partition(is_same);
            remaining = others;
            let mut pending = Vec::with_capacity(batch.len());
            let mut open = first.lock_transaction();
            for call in batch {
                call.stage = match std::mem::replace(&mut call.stage, CallStage::Done) {
                    CallStage::New(origin, request) => {
                        // Only the call that is being polled gets a real waker.
                        let shared =
                            PendingCall::new(request, Waker::noop().clone(), open.as_deref_mut());
                        pending.push(shared.clone());
                        CallStage::Sent(origin, shared)
                    }
                    other => other,
                };
            }
            // `push_all` returns the calls if the event-loop thread has stopped; fail them.
            for refused in queue
                .push_all(first.session(), pending)
                .into_iter()
                .flatten()
            {
                refused.complete(Answers::refused(Error::stopped()));
            }
            drop(open);
            must_yield |= first.announce_calls(waker);
        }
        must_yield
    }
}

impl Future for Calls {
    type Output = Vec<Result<Reply, Error>>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let mut answers = ready!(self.poll_answers(context));
        let results = (self.call_indexes.drain(..))
            .map(|index| accept(answers[index as usize].take_parsed()));
        Poll::Ready(results.collect())
    }
}

impl Drop for Calls {
    /// The core may be dequeuing meanwhile. From the back, so that it skips no call and then runs a later one.
    fn drop(&mut self) {
        self.calls.drain(..).rev().for_each(drop);
    }
}

impl fmt::Debug for Calls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Calls")
            .field("calls", &self.calls)
            .finish_non_exhaustive()
    }
}
