//! A *call*: one command that an application thread sends in-process to a core (an event-loop thread). Defines the
//! application's future, and the state that it shares with the core.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use crate::base::config::{Consistency, Durability};
use crate::base::error::ErrorCode;
use crate::base::sync::{Mutex, block_on};
use crate::command::resolve_by_original_name;

use super::call_queue::CallQueue;
use super::error::Error;
use super::pop_tickets::PopTicket;
use super::request::Request;
use super::{Reply, parse};

/// A pending command, from [`Node::execute`](crate::api::embed::Node::execute) or
/// [`Session::execute`](crate::api::embed::Session::execute). Await it on any executor, or block with
/// [`wait`](Call::wait).
///
/// Nothing is sent until the call is first polled. It then stays queued until the event-loop thread that will run it
/// has capacity.
///
/// # Errors
/// The [`Error`] says whether the command failed, was not executed, or may have been executed. A node without a leader
/// or quorum returns an error after `no-quorum-timeout`, by default within 4 seconds.
///
/// # Cancel safety
/// A call that is dropped while still queued is not executed. If it is dropped later, it may or may not be executed.
/// Other calls are unaffected. A dropped `BLPOP` or `WAIT` stops waiting, and its session goes on. The elements of a
/// dropped pop, such as `LPOP` or `BLPOP`, go back to their key.
#[must_use = "nothing happens until it is awaited, or waited for"]
pub struct Call {
    pub(crate) stage: CallStage,
}

/// How far a call's future has progressed.
pub(crate) enum CallStage {
    /// Not polled yet, and so not enqueued.
    New(CallOrigin, Request),
    /// Rejected without being enqueued. The first poll returns this error.
    Refused(Error),
    Sent(CallOrigin, Arc<PendingCall>),
    Done,
}

/// Whether a call belongs to a session, and which core's queue it goes to.
pub(crate) enum CallOrigin {
    /// A call outside any session.
    Standalone(Arc<CallQueue>),
    Session(Arc<SessionKey>),
}

/// Identifies a session, and ends it when dropped. The session's handle and all its calls share one such value.
pub(crate) struct SessionKey {
    pub queue: Arc<CallQueue>,
    pub id: u64,
}

impl Drop for SessionKey {
    fn drop(&mut self) {
        self.queue.end_session(self.id);
    }
}

impl CallOrigin {
    pub fn queue(&self) -> &Arc<CallQueue> {
        match self {
            CallOrigin::Standalone(queue) => queue,
            CallOrigin::Session(key) => &key.queue,
        }
    }

    pub fn session(&self) -> Option<u64> {
        match self {
            CallOrigin::Standalone(_) => None,
            CallOrigin::Session(key) => Some(key.id),
        }
    }
}

impl Call {
    pub(crate) fn new(origin: CallOrigin, request: Request) -> Call {
        Call {
            stage: CallStage::New(origin, request),
        }
    }

    pub(crate) fn refused(error: Error) -> Call {
        Call {
            stage: CallStage::Refused(error),
        }
    }

    /// Overrides the session's or node's consistency level for this call.
    pub fn at(mut self, consistency: Consistency) -> Call {
        if let CallStage::New(_, request) = &mut self.stage {
            request.consistency = Some(consistency);
        }
        self
    }

    /// Overrides the session's or node's durability level for this call.
    pub fn with(mut self, durability: Durability) -> Call {
        if let CallStage::New(_, request) = &mut self.stage {
            request.durability = Some(durability);
        }
        self
    }

    /// Runs the command even if `rename-command` has renamed or disabled it. The arguments are not checked.
    pub(crate) fn ignoring_renames(mut self) -> Call {
        if let CallStage::New(_, request) = &mut self.stage {
            request.resolved_spec = resolve_by_original_name(request.args());
        }
        self
    }

    /// The reply will be sent on. A crash returns the elements of its pop until [`PopTicket::poll_clearance`] is ready.
    pub(crate) fn for_remote_client(mut self) -> Call {
        if let CallStage::New(_, request) = &mut self.stage {
            request.is_for_remote_client = true;
        }
        self
    }

    /// Sends the call and blocks until the reply arrives. Do not call it from async code.
    ///
    /// # Errors
    /// See [`Call`].
    pub fn wait(self) -> Result<Reply, Error> {
        block_on(self)
    }

    /// Like [`Future::poll`], but a pop's elements still go back unless the caller accepts the ticket.
    pub(crate) fn poll_with_ticket(&mut self, context: &Context<'_>) -> Poll<Ticketed<Reply>> {
        match std::mem::replace(&mut self.stage, CallStage::Done) {
            CallStage::New(origin, request) => self.send(origin, request, context.waker()),
            CallStage::Refused(error) => Poll::Ready(Err(error)),
            CallStage::Sent(origin, pending) => match pending.poll(context.waker()) {
                Some(result) => Poll::Ready(
                    result.and_then(|(bytes, ticket)| Ok((parse_reply(bytes)?, ticket))),
                ),
                None => {
                    self.stage = CallStage::Sent(origin, pending);
                    Poll::Pending
                }
            },
            CallStage::Done => unreachable!("a call was polled after it resolved"),
        }
    }

    fn send(
        &mut self,
        origin: CallOrigin,
        request: Request,
        waker: &Waker,
    ) -> Poll<Ticketed<Reply>> {
        let pending = Arc::new(PendingCall::new(request, waker.clone()));
        match origin.queue().push(origin.session(), pending.clone()) {
            Ok(()) => {
                self.stage = CallStage::Sent(origin, pending);
                Poll::Pending
            }
            Err(error) => Poll::Ready(Err(error)),
        }
    }
}

/// A call's result, with the ticket of the elements that it has popped.
pub(crate) type Ticketed<T> = Result<(T, Option<PopTicket>), Error>;

/// The result as the application gets it, which confirms its pop.
pub(super) fn accept(result: Ticketed<Reply>) -> Result<Reply, Error> {
    let (reply, ticket) = result?;
    if let Some(ticket) = ticket {
        ticket.accept();
    }
    Ok(reply)
}

impl Future for Call {
    type Output = Result<Reply, Error>;

    /// # Panics
    /// When it is polled again after it resolved.
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.poll_with_ticket(context).map(accept)
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        if let CallStage::Sent(origin, pending) = &self.stage
            && pending.abandon()
        {
            origin.queue().record_abandoned(origin.session());
        }
    }
}

impl fmt::Debug for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let stage = match &self.stage {
            CallStage::New(..) => "new",
            CallStage::Refused(_) => "refused",
            CallStage::Sent(..) => "sent",
            CallStage::Done => "done",
        };
        f.debug_struct("Call").field("stage", &stage).finish()
    }
}

/// Parses a command's encoded result.
fn parse_reply(bytes: Vec<u8>) -> Result<Reply, Error> {
    match parse(&bytes) {
        Some(Reply::Error(text)) => Err(Error::from_result(text)),
        Some(reply) => Ok(reply),
        None => {
            let preview = bytes[..bytes.len().min(64)].escape_ascii();
            let reason = ErrorCode::Uncertain.with(format!("an unreadable reply: {preview}"));
            Err(Error::from_unavailable(&reason))
        }
    }
}

/// The state that a call's future and its core share.
pub(crate) struct PendingCall(Mutex<PendingCallState>);

enum PendingCallState {
    Queued(Request, Waker),
    /// The core has dequeued the call.
    Dequeued(Waker),
    /// Holds the RESP-encoded reply.
    Completed(Ticketed<Vec<u8>>),
    /// The future was dropped, or has consumed the reply.
    Abandoned,
}

/// A call that its core has dequeued.
pub(crate) struct DequeuedCall {
    pub request: Request,
    pub call: Arc<PendingCall>,
}

impl PendingCall {
    pub fn new(request: Request, waker: Waker) -> PendingCall {
        PendingCall(Mutex::new(PendingCallState::Queued(request, waker)))
    }

    /// Moves the request to the core, unless the future was dropped.
    pub fn dequeue(call: Arc<PendingCall>) -> Option<DequeuedCall> {
        let request = {
            let mut state = call.0.lock();
            match std::mem::replace(&mut *state, PendingCallState::Abandoned) {
                PendingCallState::Queued(request, waker) => {
                    *state = PendingCallState::Dequeued(waker);
                    Some(request)
                }
                other => {
                    *state = other;
                    None
                }
            }
        };
        request.map(|request| DequeuedCall { request, call })
    }

    /// Resolves the future. Does nothing if it already has a result or was dropped.
    pub fn complete(&self, result: Ticketed<Vec<u8>>) {
        let mut state = self.0.lock();
        if let PendingCallState::Queued(_, waker) | PendingCallState::Dequeued(waker) = &mut *state
        {
            let waker = std::mem::replace(waker, Waker::noop().clone());
            let before = std::mem::replace(&mut *state, PendingCallState::Completed(result));
            // A waker can run arbitrary code, so release the lock first.
            drop(state);
            drop(before);
            waker.wake();
        }
    }

    /// Returns the result if it is ready; otherwise registers `waker`.
    fn poll(&self, waker: &Waker) -> Option<Ticketed<Vec<u8>>> {
        let mut state = self.0.lock();
        match &mut *state {
            PendingCallState::Queued(_, stored) | PendingCallState::Dequeued(stored) => {
                stored.clone_from(waker);
                None
            }
            PendingCallState::Completed(_) | PendingCallState::Abandoned => {
                match std::mem::replace(&mut *state, PendingCallState::Abandoned) {
                    PendingCallState::Completed(result) => Some(result),
                    _ => None,
                }
            }
        }
    }

    /// Marks the future as dropped. Returns whether the call was still queued.
    fn abandon(&self) -> bool {
        let before = std::mem::replace(&mut *self.0.lock(), PendingCallState::Abandoned);
        matches!(before, PendingCallState::Queued(..))
    }

    pub fn is_abandoned(&self) -> bool {
        matches!(*self.0.lock(), PendingCallState::Abandoned)
    }
}
