//! A *call*: a command, or a batch of them, that an application thread sends in-process to a core (an event-loop thread). Defines the
//! application's future, and the state that it shares with the core.

use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, MutexGuard};
use std::task::{Context, Poll, Waker, ready};

use crate::base::config::{Consistency, Durability};
use crate::base::sync::{Mutex, block_on};
use crate::command::resolve_by_original_name;

use super::Reply;
use super::answers::{Answers, Ticketed, accept};
use super::call_queue::CallQueue;
use super::command_list::CommandList;
use super::error::Error;
use super::memory_budget::Reservation;
use super::request::{Request, SessionEffect};
use super::transaction::{OpenTransaction, Transaction};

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
/// A dropped `BLPOP` or `WAIT` stops waiting, and its session goes on. The elements of a dropped pop, such as `LPOP` or
/// `BLPOP`, go back to their key. Other calls are unaffected, except those of the same transaction: see
/// [`Session`](crate::Session#cancel-safety).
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
#[derive(Clone)]
pub(crate) enum CallOrigin {
    /// A call outside any session.
    Standalone(Arc<CallQueue>),
    Session(Arc<SessionKey>),
}

/// Identifies a session, and ends it when dropped. The session's handle and all its calls share one such value.
pub(crate) struct SessionKey {
    pub queue: Arc<CallQueue>,
    pub id: u64,
    /// The session serves one of many short requests on a thread. Its calls wake the core only after the thread's other
    /// tasks have had a turn, so that one wake-up serves them all. Its end does not wake the core.
    shares_wake_ups: bool,
    /// Locked while a call is enqueued, so that calls are assigned to transactions in the order in which they run.
    open_transaction: Mutex<OpenTransaction>,
}

impl SessionKey {
    pub fn new(queue: Arc<CallQueue>, shares_wake_ups: bool) -> SessionKey {
        SessionKey {
            id: queue.open_session(),
            queue,
            shares_wake_ups,
            open_transaction: Mutex::default(),
        }
    }
}

impl Drop for SessionKey {
    fn drop(&mut self) {
        self.queue.end_session(self.id);
        if !self.shares_wake_ups {
            self.queue.wake_core();
        }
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

    fn shares_wake_ups(&self) -> bool {
        matches!(self, CallOrigin::Session(key) if key.shares_wake_ups)
    }

    /// Called when calls have been enqueued. Returns whether the core is woken only when one of them is polled again,
    /// for which `waker` has been woken.
    pub(super) fn announce_calls(&self, waker: &Waker) -> bool {
        match self.shares_wake_ups() {
            true => waker.wake_by_ref(),
            false => self.queue().wake_core(),
        }
        self.shares_wake_ups()
    }

    /// Hold it until the calls are enqueued.
    pub(super) fn lock_transaction(&self) -> Option<MutexGuard<'_, OpenTransaction>> {
        match self {
            CallOrigin::Standalone(_) => None,
            CallOrigin::Session(key) => Some(key.open_transaction.lock()),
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
        if let CallStage::New(origin, request) = &mut self.stage {
            request.ignores_renames = true;
            if origin.session().is_some()
                && request.session_effect == SessionEffect::None
                && request.commands.len() == 1
            {
                let spec = resolve_by_original_name(request.args());
                request.session_effect = SessionEffect::of(spec);
            }
        }
        self
    }

    /// Runs a standalone call in database `db`, which must exist.
    pub(crate) fn in_database(mut self, db: u8) -> Call {
        if let CallStage::New(_, request) = &mut self.stage {
            request.db = db;
        }
        self
    }

    /// Marks the hash that a standalone call writes as a typed map, which eviction takes entry by entry.
    pub(crate) fn writing_map(mut self) -> Call {
        if let CallStage::New(_, request) = &mut self.stage {
            request.is_map_write = true;
        }
        self
    }

    /// The reply will be sent on. A crash returns the elements of its pop until its ticket has clearance.
    pub(crate) fn for_remote_client(mut self) -> Call {
        if let CallStage::New(_, request) = &mut self.stage {
            request.is_for_remote_client = true;
        }
        self
    }

    /// Runs the call only if the session's user may run `command`. Otherwise its first or its last command fails as
    /// `command` would.
    pub(crate) fn authorized_by(mut self, command: &[&[u8]]) -> Call {
        if let CallStage::New(_, request) = &mut self.stage {
            let mut list = CommandList::with_capacity(64);
            list.push(command);
            request.authorizing_command = Some(Box::new(list));
        }
        self
    }

    /// Adds the reply's size to `reservation`. If it does not fit, the core discards the reply, and the call fails.
    pub(crate) fn counted_in(mut self, reservation: &Arc<Reservation>) -> Call {
        if let CallStage::New(_, request) = &mut self.stage {
            request.reply_reservation = Some(reservation.clone());
        }
        self
    }

    /// Refuses the commands that have not started when the reservation of [`Call::counted_in`] has `bytes`.
    pub(crate) fn until_replies_reach(mut self, bytes: usize) -> Call {
        if let CallStage::New(_, request) = &mut self.stage {
            request.reserved_bytes_max = bytes;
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
        Poll::Ready(ready!(self.poll_answers(context)).take_parsed())
    }

    /// Like awaiting the call, but leaves its replies encoded.
    pub(crate) fn answers(mut self) -> impl Future<Output = Answers> {
        std::future::poll_fn(move |context| self.poll_answers(context))
    }

    pub(super) fn poll_answers(&mut self, context: &Context<'_>) -> Poll<Answers> {
        if let CallStage::Sent(origin, pending) = &self.stage {
            let Some(answers) = pending.poll(context.waker()) else {
                if origin.shares_wake_ups() {
                    origin.queue().wake_core();
                }
                return Poll::Pending;
            };
            self.stage = CallStage::Done;
            return Poll::Ready(answers);
        }
        match std::mem::replace(&mut self.stage, CallStage::Done) {
            CallStage::New(origin, request) => self.send(origin, request, context.waker()),
            CallStage::Refused(error) => Poll::Ready(Answers::refused(error)),
            CallStage::Sent(..) | CallStage::Done => {
                unreachable!("a call was polled after it resolved")
            }
        }
    }

    fn send(&mut self, origin: CallOrigin, request: Request, waker: &Waker) -> Poll<Answers> {
        let mut open = origin.lock_transaction();
        let pending = PendingCall::new(request, waker.clone(), open.as_deref_mut());
        let pushed = origin.queue().push(origin.session(), pending.clone());
        drop(open);
        if let Err(error) = pushed {
            return Poll::Ready(Answers::refused(error));
        }
        origin.announce_calls(waker);
        self.stage = CallStage::Sent(origin, pending);
        Poll::Pending
    }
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
        match &self.stage {
            CallStage::New(origin, _) => origin
                .lock_transaction()
                .iter()
                .for_each(|open| open.cancel()),
            CallStage::Sent(origin, pending) if pending.abandon() => {
                origin.queue().record_abandoned(origin.session())
            }
            _ => {}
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

/// The state that a call's future and its core share.
pub(crate) struct PendingCall {
    state: Mutex<PendingCallState>,
    pub(super) transaction: Option<Arc<Transaction>>,
}

enum PendingCallState {
    Queued(Request, Waker),
    /// The future was dropped, but the call changes its session's state, so the core must still get it.
    Detached(Request),
    /// The core has dequeued the call.
    Dequeued(Waker),
    Completed(Answers),
    /// The future was dropped, or has consumed the reply.
    Abandoned,
}

/// A call that its core has dequeued.
pub(crate) struct DequeuedCall {
    pub request: Request,
    pub call: Arc<PendingCall>,
    pub dispatched_count: usize,
    /// The engine has seen the next command, and wants it again.
    pub is_retry: bool,
}

impl DequeuedCall {
    pub fn undispatched_count(&self) -> usize {
        self.request.commands.len() - self.dispatched_count
    }
}

impl PendingCall {
    /// `open` is the transaction state of the call's session.
    pub(super) fn new(
        mut request: Request,
        waker: Waker,
        open: Option<&mut OpenTransaction>,
    ) -> Arc<PendingCall> {
        Arc::new(PendingCall {
            transaction: open.and_then(|open| open.assign(&mut request)),
            state: Mutex::new(PendingCallState::Queued(request, waker)),
        })
    }

    /// Moves the request to the core, unless the future was dropped.
    pub fn dequeue(call: Arc<PendingCall>) -> Option<DequeuedCall> {
        let request = {
            let mut state = call.state.lock();
            match std::mem::replace(&mut *state, PendingCallState::Abandoned) {
                PendingCallState::Queued(request, waker) => {
                    *state = PendingCallState::Dequeued(waker);
                    Some(request)
                }
                PendingCallState::Detached(request) => Some(request),
                other => {
                    *state = other;
                    None
                }
            }
        };
        request.map(|request| DequeuedCall {
            request,
            call,
            dispatched_count: 0,
            is_retry: false,
        })
    }

    /// Resolves the future. Does nothing if it already has a result or was dropped.
    pub fn complete(&self, answers: Answers) {
        let mut state = self.state.lock();
        if let PendingCallState::Queued(_, waker) | PendingCallState::Dequeued(waker) = &mut *state
        {
            let waker = std::mem::replace(waker, Waker::noop().clone());
            let before = std::mem::replace(&mut *state, PendingCallState::Completed(answers));
            // A waker can run arbitrary code, so release the lock first.
            drop(state);
            drop(before);
            waker.wake();
        }
    }

    /// Returns the result if it is ready; otherwise registers `waker`.
    fn poll(&self, waker: &Waker) -> Option<Answers> {
        let mut state = self.state.lock();
        match &mut *state {
            PendingCallState::Queued(_, stored) | PendingCallState::Dequeued(stored) => {
                stored.clone_from(waker);
                None
            }
            _ => match std::mem::replace(&mut *state, PendingCallState::Abandoned) {
                PendingCallState::Completed(answers) => Some(answers),
                _ => None,
            },
        }
    }

    /// Marks the future as dropped. Returns whether the call was still queued, and will be skipped.
    fn abandon(&self) -> bool {
        // First, so that a core that skips this call sees the cancellation at the transaction's next call.
        if let Some(transaction) = &self.transaction {
            transaction.cancel();
        }
        let mut state = self.state.lock();
        let before = std::mem::replace(&mut *state, PendingCallState::Abandoned);
        match before {
            PendingCallState::Queued(request, waker)
                if request.session_effect != SessionEffect::None =>
            {
                *state = PendingCallState::Detached(request);
                // Dropping a waker can run arbitrary code, so release the lock first.
                drop((state, waker));
                false
            }
            before => {
                drop(state);
                matches!(before, PendingCallState::Queued(..))
            }
        }
    }

    pub fn is_abandoned(&self) -> bool {
        matches!(*self.state.lock(), PendingCallState::Abandoned)
    }
}
