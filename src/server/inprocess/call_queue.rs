//! The queue of *calls* (in-process commands) from application threads to one core (event-loop thread). There is one
//! FIFO for each session, and one for *standalone* calls, which belong to no session.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use foldhash::HashMap;

use crate::base::sync::Mutex;
use crate::client::AnsweredPop;
use crate::rt::Doorbell;

use super::answers::Answers;
use super::call::{DequeuedCall, PendingCall};
use super::error::Error;
use super::pop_tickets::TicketEvent;

/// Abandoned calls (whose futures were dropped) are purged from a FIFO only once it holds at least this many of them.
const PURGE_ABANDONED_MIN: usize = 64;

/// The call queues of one core.
#[derive(Default)]
pub(crate) struct CallQueue {
    queues: Mutex<Queues>,
    ticket_events: Mutex<Vec<(AnsweredPop, TicketEvent)>>,
    /// Set when work is enqueued, and cleared when the core drains the queue.
    has_work: AtomicBool,
    doorbell: OnceLock<Doorbell>,
}

#[derive(Default)]
struct Queues {
    closed: bool,
    standalone: Fifo,
    sessions: HashMap<u64, SessionFifo>,
    /// Sessions with pending work, without duplicates.
    ready_sessions: VecDeque<u64>,
    next_session_id: u64,
}

#[derive(Default)]
struct Fifo {
    calls: VecDeque<Arc<PendingCall>>,
    /// The number of queued calls whose futures were dropped.
    abandoned_count: usize,
}

#[derive(Default)]
struct SessionFifo {
    fifo: Fifo,
    /// The session is listed in `ready_sessions`.
    is_ready: bool,
    /// The session was dropped, so it enqueues no more calls.
    has_ended: bool,
}

/// Receives the calls that the core dequeues.
pub(crate) trait CallSink {
    /// How many more commands the core accepts from `session`, though it takes a call whole. `None` stands for the
    /// standalone calls.
    fn capacity(&self, session: Option<u64>) -> usize;

    fn accept(&mut self, session: Option<u64>, dequeued: DequeuedCall);

    /// Called when a session has been dropped and all its calls are dequeued.
    fn end_session(&mut self, session: u64);
}

impl CallQueue {
    /// Sets the handle that wakes the core from other threads. Must be called once, before anything is enqueued.
    pub fn set_doorbell(&self, doorbell: Doorbell) {
        // Cannot fail: the queue belongs to one core, which sets its doorbell once.
        let _ = self.doorbell.set(doorbell);
    }

    /// Wakes the core, unless it has already seen all that was enqueued.
    pub fn wake_core(&self) {
        if self.has_work()
            && let Some(doorbell) = self.doorbell.get()
        {
            doorbell.ring();
        }
    }

    /// Opens a session and returns its id.
    pub fn open_session(&self) -> u64 {
        let mut queues = self.queues.lock();
        let session_id = queues.next_session_id;
        queues.next_session_id += 1;
        queues.sessions.insert(session_id, SessionFifo::default());
        session_id
    }

    /// Marks a session as dropped, without waking the core.
    pub fn end_session(&self, session_id: u64) {
        let mut queues = self.queues.lock();
        if let Some(session) = queues.sessions.get_mut(&session_id) {
            session.has_ended = true;
            queues.mark_session_ready(session_id);
        }
        drop(queues);
        self.has_work.store(true, Ordering::Release);
    }

    /// Enqueues a call, without waking the core.
    ///
    /// # Errors
    /// The core has stopped.
    pub fn push(&self, session: Option<u64>, call: Arc<PendingCall>) -> Result<(), Error> {
        match self.push_all(session, [call]) {
            None => Ok(()),
            Some(_) => Err(Error::stopped()),
        }
    }

    /// Enqueues calls in order. If the core has stopped, enqueues nothing and returns the calls to the caller.
    pub fn push_all<C>(&self, session: Option<u64>, calls: C) -> Option<C>
    where
        C: IntoIterator<Item = Arc<PendingCall>>,
    {
        let mut queues = self.queues.lock();
        if queues.closed {
            return Some(calls);
        }
        match session {
            None => queues.standalone.calls.extend(calls),
            Some(session_id) => {
                let fifo = queues.sessions.entry(session_id).or_default();
                fifo.fifo.calls.extend(calls);
                queues.mark_session_ready(session_id);
            }
        }
        drop(queues);
        self.has_work.store(true, Ordering::Release);
        None
    }

    /// Records that the future of a queued call was dropped.
    pub fn record_abandoned(&self, session: Option<u64>) {
        let mut queues = self.queues.lock();
        let fifo = match session {
            None => Some(&mut queues.standalone),
            Some(session_id) => queues
                .sessions
                .get_mut(&session_id)
                .map(|entry| &mut entry.fifo),
        };
        if let Some(fifo) = fifo {
            fifo.record_abandoned();
        }
    }

    /// A confirmation is not urgent, so it does not wake the core.
    pub fn report_pop(&self, pop: AnsweredPop, event: TicketEvent) {
        let is_accepted = matches!(event, TicketEvent::Accepted);
        self.ticket_events.lock().push((pop, event));
        self.has_work.store(true, Ordering::Release);
        if !is_accepted {
            self.wake_core();
        }
    }

    /// Call it after [`CallQueue::drain_into`].
    pub fn take_ticket_events(&self) -> Vec<(AnsweredPop, TicketEvent)> {
        std::mem::take(&mut self.ticket_events.lock())
    }

    /// Whether work was enqueued since the last [`CallQueue::drain_into`].
    #[inline]
    pub fn has_work(&self) -> bool {
        self.has_work.load(Ordering::Acquire)
    }

    /// Dequeues as many calls as `sink` has capacity for. Returns whether any remain.
    pub fn drain_into(&self, sink: &mut impl CallSink) -> bool {
        self.has_work.store(false, Ordering::Release);
        let mut queues = self.queues.lock();
        let capacity = sink.capacity(None);
        queues.standalone.drain_into(None, capacity, sink);
        for _ in 0..queues.ready_sessions.len() {
            let Some(session_id) = queues.ready_sessions.pop_front() else {
                break;
            };
            let Some(session) = queues.sessions.get_mut(&session_id) else {
                continue;
            };
            session
                .fifo
                .drain_into(Some(session_id), sink.capacity(Some(session_id)), sink);
            session.is_ready = false;
            if !session.fifo.calls.is_empty() {
                queues.mark_session_ready(session_id);
            } else if session.has_ended {
                queues.sessions.remove(&session_id);
                sink.end_session(session_id);
            }
        }
        !queues.standalone.calls.is_empty() || !queues.ready_sessions.is_empty()
    }

    /// Rejects all queued calls, and any that are enqueued later.
    pub fn close(&self) {
        let mut queues = self.queues.lock();
        queues.closed = true;
        let mut refused = std::mem::take(&mut queues.standalone.calls);
        for session in queues.sessions.values_mut() {
            refused.append(&mut session.fifo.calls);
        }
        // A waker can run arbitrary code, so release the lock first.
        drop(queues);
        for call in refused {
            call.complete(Answers::refused(Error::stopped()));
        }
    }

    #[cfg(test)]
    pub fn queued_count(&self) -> usize {
        let queues = self.queues.lock();
        let of_sessions = queues.sessions.values().map(|entry| entry.fifo.calls.len());
        queues.standalone.calls.len() + of_sessions.sum::<usize>()
    }
}

impl Queues {
    fn mark_session_ready(&mut self, session_id: u64) {
        if let Some(session) = self.sessions.get_mut(&session_id)
            && !std::mem::replace(&mut session.is_ready, true)
        {
            self.ready_sessions.push_back(session_id);
        }
    }
}

impl Fifo {
    fn drain_into(&mut self, session: Option<u64>, capacity: usize, sink: &mut impl CallSink) {
        let mut dequeued = 0;
        while dequeued < capacity
            && let Some(call) = self.calls.pop_front()
        {
            match PendingCall::dequeue(call) {
                Some(call) => {
                    dequeued += call.request.commands.len().max(1);
                    sink.accept(session, call);
                }
                None => self.abandoned_count = self.abandoned_count.saturating_sub(1),
            }
        }
    }

    /// Purges abandoned calls once they make up half of the FIFO, which is amortized O(1) per call.
    fn record_abandoned(&mut self) {
        self.abandoned_count += 1;
        if self.abandoned_count >= PURGE_ABANDONED_MIN
            && self.abandoned_count * 2 >= self.calls.len()
        {
            self.calls.retain(|call| !call.is_abandoned());
            self.abandoned_count = 0;
        }
    }
}
