//! The frontend that dispatches *calls* (in-process commands) on one core (event-loop thread). A call either belongs to
//! a session or is *standalone*. Each session, and each standalone call in flight, occupies a *slot*: a table entry
//! (not a hash slot) that holds the same [`Client`] state as a connection.

use std::collections::VecDeque;
use std::sync::Arc;

use foldhash::HashMap;

use crate::base::clock::now_ms;
use crate::base::config::{Config, Name};
use crate::base::error::Unavailable;
use crate::base::limits::{
    CLIENT_INDEX_BITS, INPROCESS_CALLS_IN_FLIGHT_MAX, INPROCESS_CALLS_PER_ITERATION_MAX,
    INPROCESS_SESSIONS_MAX, OUTPUT_PAUSE_BYTES, SESSION_CALLS_DEQUEUED_MAX,
    SESSION_OUTPUT_BYTES_RETAINED,
};
use crate::client::{
    AnsweredPop, Backlog, CALL_ID_BIT, Client, ClientView, Clients, Takeover, WaitHandle,
};
use crate::command::session::{Login, Session};
use crate::net::resp::Protocol;
use crate::node::{Engine, Frontend, ResolvedCommand};
use crate::rt::Ring;
use crate::server::socket::SharedClients;

use super::answers::Answers;
use super::call::{DequeuedCall, PendingCall};
use super::call_queue::{CallQueue, CallSink};
use super::call_slot::{CallSlot, Progress};
use super::error::Error;
use super::pop_tickets::{PopTicket, TicketEvent};
use super::session_state::SessionState;

/// The largest reply buffer that an ended session leaves to the next one. There may be a million slots.
const FREE_SLOT_OUTPUT_BYTES_MAX: usize = 1024;

/// One core's table of call slots.
pub(crate) struct CallSlots {
    queue: Arc<CallQueue>,
    shared: SharedClients,
    slots: Vec<CallSlot>,
    free_indexes: Vec<u32>,
    /// Maps session ids to client ids.
    sessions: HashMap<u64, u64>,
    /// Standalone calls with one command that are not dispatched yet. One with several takes its turn like a session.
    standalone_calls: VecDeque<DequeuedCall>,
    /// The client id of the slot that is kept for the first call in `standalone_calls`, while that call waits for
    /// Pub/Sub subscriber counts or the revocation lock.
    standalone_slot: Option<u64>,
    /// The number of standalone calls in flight.
    standalone_in_flight: usize,
    /// The client ids of sessions that have undispatched calls.
    waiting_sessions: Vec<u64>,
    /// Scratch space for the commands that are looked up ahead.
    resolved: Vec<ResolvedCommand>,
    /// The client ids of slots that may have new replies to deliver.
    dirty_slots: Vec<u64>,
    /// Handles of blocked commands (such as `BLPOP`) that the engine must cancel, because their futures were dropped or
    /// the node is stopping.
    cancelled_waits: Vec<WaitHandle>,
    /// The number of [`PopTicket`]s whose end the engine has not been told.
    open_ticket_count: usize,
    /// Some calls are still in `queue`, because the last drain had no capacity for them.
    has_backlog: bool,
    /// A session may have calls to dispatch, because its cancellation has ended or it has not had its turn.
    has_resumable_session: bool,
    is_open: bool,
    is_closing: bool,
    /// Shutdown no longer waits for calls in flight.
    is_shutdown_forced: bool,
}

impl CallSlots {
    /// Creates one core's slots. `shared` holds the client counters of all cores.
    pub fn new(queue: Arc<CallQueue>, shared: SharedClients) -> CallSlots {
        CallSlots {
            queue,
            shared,
            slots: Vec::new(),
            free_indexes: Vec::new(),
            sessions: HashMap::default(),
            standalone_calls: VecDeque::new(),
            standalone_slot: None,
            standalone_in_flight: 0,
            waiting_sessions: Vec::new(),
            resolved: Vec::new(),
            dirty_slots: Vec::new(),
            cancelled_waits: Vec::new(),
            open_ticket_count: 0,
            has_backlog: false,
            has_resumable_session: false,
            is_open: false,
            is_closing: false,
            is_shutdown_forced: false,
        }
    }

    #[inline]
    fn get(&mut self, id: u64) -> Option<&mut CallSlot> {
        let slot = self.slots.get_mut(slot_index_of(id))?;
        (slot.is_used && id == client_id_of(slot_index_of(id), slot.generation)).then_some(slot)
    }

    /// Allocates a slot and returns its client id. `proxied` is the address of the remote client that the application
    /// acts for, if any.
    fn allocate(&mut self, session: Option<u64>, proxied: Option<&str>, now_ms: u64) -> u64 {
        let index = self.free_indexes.pop().unwrap_or_else(|| {
            self.slots.push(CallSlot::default());
            self.slots.len() as u32 - 1
        });
        let slot = &mut self.slots[index as usize];
        (slot.is_used, slot.session, slot.client.last_write_batch) = (true, session, 0);
        slot.client.forwarding.write_positions.clear();
        slot.client.backlog = Backlog::default();
        slot.client.paced_until_us = None;
        slot.client.keeps_error_tags = true;
        slot.client.has_strict_levels = proxied.is_some();
        slot.client.session = Session {
            // A standalone call gets no `CLIENT ID`, because no command can refer to it.
            id: session.map_or(0, |_| self.shared.next_client_id()),
            login: match proxied {
                Some(_) => Login::default(),
                None => Login::internal(),
            },
            protocol: Protocol::Resp3,
            address: proxied.unwrap_or_default().to_string(),
            connected_at_ms: now_ms,
            last_active_ms: now_ms,
            ..Session::default()
        };
        client_id_of(index as usize, slot.generation)
    }

    /// Frees a slot. Late replies to it are discarded.
    fn release(&mut self, id: u64) {
        let Some(slot) = self.get(id) else {
            return;
        };
        let generation = slot.generation.wrapping_add(1);
        // Reuse the buffers of a completed standalone call. Reset a slot that has session state or pending replies.
        let is_clean = slot.session.is_none() && slot.client.is_idle() && !slot.dirty;
        if is_clean {
            slot.client.out.clear();
            slot.client.has_peer_closed = false;
            slot.is_used = false;
            slot.generation = generation;
        } else {
            let mut out = std::mem::take(&mut slot.client.out);
            *slot = CallSlot {
                generation,
                ..CallSlot::default()
            };
            if out.capacity() <= FREE_SLOT_OUTPUT_BYTES_MAX {
                out.clear();
                slot.client.out = out;
            }
        }
        self.free_indexes.push(slot_index_of(id) as u32);
    }

    #[inline]
    fn mark_dirty(&mut self, id: u64) {
        if let Some(slot) = self.get(id)
            && !slot.dirty
        {
            slot.dirty = true;
            self.dirty_slots.push(id);
        }
    }

    /// Dispatches as much of a call as the engine takes.
    fn dispatch(&mut self, id: u64, dequeued: &mut DequeuedCall, engine: &mut Engine) -> Progress {
        let dispatched_count = dequeued.dispatched_count;
        let progress = self.dispatch_or_refuse(id, dequeued, engine);
        if progress != Progress::Waiting || dequeued.dispatched_count > dispatched_count {
            self.mark_dirty(id);
        }
        progress
    }

    fn dispatch_or_refuse(
        &mut self,
        id: u64,
        dequeued: &mut DequeuedCall,
        engine: &mut Engine,
    ) -> Progress {
        let slot = &mut self.slots[slot_index_of(id)];
        slot.report_if_abandoned(id, engine);
        if let Some(progress) = slot.apply_cancellations(dequeued) {
            return progress;
        }
        if slot.killed {
            return slot.refuse_rest(dequeued, Error::killed());
        }
        if slot.client.blocking.is_in_flight() || slot.is_cancelling {
            self.cancelled_waits.extend(slot.cancel_if_dropped());
            return Progress::Waiting;
        }
        let request = &dequeued.request;
        if request.is_state_query {
            let state = SessionState::encode(&slot.client.session, engine);
            dequeued.call.complete(Answers::of_reply(state));
            return Progress::Done;
        }
        if let Some(error) = &request.refusal {
            slot.client.session.fail_transaction();
            return slot.refuse_rest(dequeued, error.clone());
        }
        slot.dispatch(id, dequeued, engine, &mut self.resolved)
    }

    /// Dispatches standalone calls in order. One that is postponed then takes its turn like a session, so that it holds
    /// up no others. Returns whether any was dispatched.
    fn dispatch_standalone_calls(&mut self, engine: &mut Engine) -> bool {
        let mut any = false;
        while let Some(mut dequeued) = self.standalone_calls.pop_front() {
            let reserved = self.standalone_slot.take();
            let id = reserved.unwrap_or_else(|| self.allocate(None, None, engine.now_ms()));
            let progress = self.dispatch(id, &mut dequeued, engine);
            let slot = &mut self.slots[slot_index_of(id)];
            let client = &slot.client;
            let keeps_slot = client.has_subscriber_counts() || client.awaits_revocation_lock;
            if progress == Progress::Done {
                any = true;
            } else if client.is_postponed && !keeps_slot {
                slot.undispatched_calls.push_back(dequeued);
                self.waiting_sessions.push(id);
            } else {
                match keeps_slot {
                    true => self.standalone_slot = Some(id),
                    false => self.release(id),
                }
                self.standalone_calls.push_front(dequeued);
                break;
            }
            self.standalone_in_flight += 1;
        }
        any
    }

    /// Dispatches each session's calls in order. Returns whether any was dispatched.
    fn dispatch_session_calls(&mut self, engine: &mut Engine) -> bool {
        let (mut any, mut output_bytes) = (false, 0);
        let mut sessions = std::mem::take(&mut self.waiting_sessions).into_iter();
        // Replies count against their budget only when they are delivered, so large ones must not pile up before.
        while output_bytes < OUTPUT_PAUSE_BYTES
            && let Some(id) = sessions.next()
        {
            let earlier_bytes = self.output_bytes(id);
            let is_overdue = self.get(id).is_some_and(|slot| {
                if slot.undispatched_calls.len() >= SESSION_CALLS_DEQUEUED_MAX {
                    slot.client.backlog.on_buffer_full();
                }
                slot.client.backlog.is_overdue()
            });
            if is_overdue {
                engine.set_dispatching_overdue(true);
            }
            while let Some(mut dequeued) = self
                .get(id)
                .and_then(|slot| slot.undispatched_calls.pop_front())
            {
                let dispatched_count = dequeued.dispatched_count;
                let progress = self.dispatch(id, &mut dequeued, engine);
                any |= progress == Progress::Done || dequeued.dispatched_count > dispatched_count;
                if progress != Progress::Done {
                    let slot = &mut self.slots[slot_index_of(id)];
                    slot.undispatched_calls.push_front(dequeued);
                    self.waiting_sessions.push(id);
                    self.has_resumable_session |= progress == Progress::Interrupted;
                    break;
                }
            }
            if is_overdue {
                engine.set_dispatching_overdue(false);
            }
            output_bytes += self.output_bytes(id).saturating_sub(earlier_bytes);
        }
        self.has_resumable_session |= sessions.len() > 0;
        self.waiting_sessions.splice(..0, sessions);
        any
    }

    fn output_bytes(&mut self, id: u64) -> usize {
        self.get(id).map_or(0, |slot| slot.output_bytes())
    }

    /// Delivers a slot's replies to its calls, and frees the slot if it is no longer needed.
    fn deliver_replies(&mut self, id: u64) {
        let is_queued = self.standalone_slot == Some(id);
        let Some(slot) = self.get(id) else {
            return;
        };
        slot.dirty = false;
        if slot.in_flight.deliver(&mut slot.client) > SESSION_OUTPUT_BYTES_RETAINED {
            slot.client.out.shrink_to(SESSION_OUTPUT_BYTES_RETAINED);
        }
        let mut is_resumable = false;
        if slot.client.is_idle() && (slot.is_cancelling || slot.killed) {
            let error = if slot.killed {
                Error::killed
            } else {
                Error::stopped
            };
            slot.in_flight.fail_all(error);
            (slot.is_cancelling, slot.client.has_peer_closed) = (false, false);
            is_resumable = !slot.undispatched_calls.is_empty();
        }
        match slot.session {
            Some(_) if is_resumable => self.has_resumable_session = true,
            None if slot.in_flight.is_empty()
                && slot.undispatched_calls.is_empty()
                && !is_queued =>
            {
                self.standalone_in_flight -= 1;
                self.release(id);
            }
            Some(_)
                if slot.has_session_ended
                    && slot.is_drained()
                    && slot.undispatched_calls.is_empty() =>
            {
                self.release(id);
            }
            _ => {}
        }
    }

    /// Cancels calls that could block forever (`WAIT`, `BLPOP`) and whose futures were dropped.
    fn cancel_abandoned_calls(&mut self) {
        for index in 0..self.slots.len() {
            let slot = &mut self.slots[index];
            if slot.is_used {
                self.cancelled_waits.extend(slot.cancel_if_dropped());
            }
            let wait = slot.client.blocking.wait();
            if !slot.is_used || !(slot.client.awaits_replicas || wait.is_some()) {
                continue;
            }
            let is_abandoned = match slot.session {
                None => slot.in_flight.calls().all(PendingCall::is_abandoned),
                Some(_) => {
                    slot.has_session_ended
                        && slot
                            .undispatched_calls
                            .iter()
                            .all(|dequeued| dequeued.call.is_abandoned())
                }
            };
            if wait.is_some() && (is_abandoned || self.is_closing) {
                slot.is_cancelling = true;
                slot.client.has_peer_closed = is_abandoned;
                self.cancelled_waits.extend(slot.client.blocking.cancel());
            } else if is_abandoned {
                self.standalone_in_flight -= usize::from(slot.session.is_none());
                let id = client_id_of(index, slot.generation);
                self.release(id);
            }
        }
    }

    /// Rejects the calls that were dequeued but not dispatched.
    fn reject_undispatched_calls(&mut self) {
        for dequeued in std::mem::take(&mut self.standalone_calls) {
            dequeued.call.complete(Answers::refused(Error::stopped()));
        }
        if let Some(id) = self.standalone_slot.take() {
            self.release(id);
        }
        for slot in &mut self.slots {
            for dequeued in std::mem::take(&mut slot.undispatched_calls) {
                slot.in_flight.refuse_rest(&dequeued, Error::stopped());
            }
        }
    }
}

/// A slot's client id. The generation distinguishes it from earlier uses of the slot.
fn client_id_of(index: usize, generation: u32) -> u64 {
    CALL_ID_BIT | u64::from(generation) << CLIENT_INDEX_BITS | index as u64
}

fn slot_index_of(id: u64) -> usize {
    (id & ((1 << CLIENT_INDEX_BITS) - 1)) as usize
}

impl CallSink for CallSlots {
    fn capacity(&self, session: Option<u64>) -> usize {
        match session {
            None => INPROCESS_CALLS_IN_FLIGHT_MAX
                .saturating_sub(self.standalone_in_flight + self.standalone_calls.len())
                .min(INPROCESS_CALLS_PER_ITERATION_MAX),
            Some(session_id) => {
                let id = self.sessions.get(&session_id);
                let waiting = id.map_or(0, |id| {
                    self.slots[slot_index_of(*id)].undispatched_calls.len()
                });
                SESSION_CALLS_DEQUEUED_MAX.saturating_sub(waiting)
            }
        }
    }

    fn accept(&mut self, session: Option<u64>, dequeued: DequeuedCall) {
        let known = session.and_then(|session_id| self.sessions.get(&session_id));
        let id = match (known, session) {
            (Some(id), _) => *id,
            (None, None) if !dequeued.request.has_several_commands() => {
                return self.standalone_calls.push_back(dequeued);
            }
            (None, None) => {
                self.standalone_in_flight += 1;
                self.allocate(None, None, now_ms())
            }
            (None, Some(_)) if self.sessions.len() >= INPROCESS_SESSIONS_MAX => {
                let error = Error::from_unavailable(&Unavailable::Busy("too many sessions"));
                return dequeued.call.complete(Answers::refused(error));
            }
            (None, Some(session_id)) => {
                let proxied = dequeued.request.remote_address.as_deref();
                let id = self.allocate(session, proxied, now_ms());
                self.sessions.insert(session_id, id);
                id
            }
        };
        let Some(slot) = self.get(id) else {
            return;
        };
        slot.undispatched_calls.push_back(dequeued);
        if slot.undispatched_calls.len() == 1 {
            slot.client.backlog.on_new_request();
            self.waiting_sessions.push(id);
        }
    }

    fn end_session(&mut self, session: u64) {
        if let Some(id) = self.sessions.remove(&session) {
            if let Some(slot) = self.get(id) {
                slot.has_session_ended = true;
            }
            self.mark_dirty(id);
        }
    }
}

impl Clients for CallSlots {
    #[inline]
    fn client(&mut self, id: u64) -> Option<&mut Client> {
        self.mark_dirty(id);
        let slot = self.get(id)?;
        // A reply may arrive before the next tick finds a dropped call, and a popped element must then go back.
        if let Some(wait) = slot.cancel_if_dropped() {
            self.cancelled_waits.push(wait);
        }
        self.get(id).map(|slot| &mut slot.client)
    }

    fn for_each(&mut self, visit: &mut dyn FnMut(ClientView<'_>)) {
        for (index, slot) in self.slots.iter().enumerate() {
            if slot.is_used && slot.session.is_some() {
                visit(ClientView {
                    id: client_id_of(index, slot.generation),
                    session: &slot.client.session,
                    descriptor: -1,
                    input_bytes: 0,
                    output_bytes: slot.client.out.len(),
                    memory_bytes: slot.client.memory_bytes(),
                    is_sending: false,
                    is_blocked: slot.client.is_blocked(),
                });
            }
        }
    }

    fn kill(&mut self, id: u64) {
        if let Some(slot) = self.get(id) {
            slot.killed = true;
        }
    }

    fn take_cancelled_waits(&mut self) -> Vec<WaitHandle> {
        std::mem::take(&mut self.cancelled_waits)
    }

    fn take_over_pop(&mut self, id: u64, seq: u32, pop: AnsweredPop) -> Option<Takeover> {
        let queue = self.queue.clone();
        let command = self.get(id)?.in_flight.command_at(seq)?;
        command.ticket = Some(PopTicket::new(pop, queue));
        let takeover = match command.is_for_remote_client {
            true => Takeover::Unsent,
            false => Takeover::HandedOut,
        };
        self.open_ticket_count += 1;
        Some(takeover)
    }

    fn configure(&mut self, _config: &Config, _names: &[Name]) {}
}

impl Frontend for CallSlots {
    fn open(&mut self, _ring: &Ring) {
        self.is_open = true;
        self.has_backlog = true;
    }

    #[inline]
    fn resume(&mut self, _ring: &Ring, engine: &mut Engine) -> bool {
        let has_calls = self.has_backlog
            || self.has_resumable_session
            || !self.standalone_calls.is_empty()
            || !self.waiting_sessions.is_empty()
            || self.queue.has_work();
        if !has_calls || !self.is_open {
            return false;
        }
        if self.has_backlog || self.queue.has_work() {
            let queue = self.queue.clone();
            self.has_backlog = queue.drain_into(self);
        }
        if self.open_ticket_count > 0 {
            for (pop, event) in self.queue.take_ticket_events() {
                if let TicketEvent::Sending(clearance) = event {
                    engine.before_sending_pop(pop);
                    drop(clearance);
                } else {
                    self.open_ticket_count -= 1;
                    engine.settle_pop(pop, matches!(event, TicketEvent::Accepted));
                }
            }
        }
        self.has_resumable_session = false;
        let any = self.dispatch_standalone_calls(engine);
        self.dispatch_session_calls(engine) | any
    }

    fn has_work(&self) -> bool {
        !self.cancelled_waits.is_empty()
            || (self.is_open && (self.has_resumable_session || self.queue.has_work()))
    }

    #[inline]
    fn flush(&mut self, _ring: &Ring, _now_ms: u64) {
        if self.dirty_slots.is_empty() {
            return;
        }
        let mut dirty = std::mem::take(&mut self.dirty_slots);
        for id in dirty.drain(..) {
            self.deliver_replies(id);
        }
        self.dirty_slots = dirty;
    }

    fn tick(&mut self, _ring: &Ring, engine: &mut Engine) {
        for (index, slot) in self.slots.iter_mut().enumerate() {
            let last = slot.in_flight.calls().next_back();
            let is_awaited = last.is_some_and(|call| !call.is_abandoned());
            slot.waited_ticks += u64::from(is_awaited);
            slot.report_if_abandoned(client_id_of(index, slot.generation), engine);
        }
        self.cancel_abandoned_calls();
    }

    fn close(&mut self, _ring: &Ring, _is_graceful: bool) {
        self.is_closing = true;
        self.queue.close();
        self.reject_undispatched_calls();
        self.cancel_abandoned_calls();
    }

    fn abandon(&mut self) {
        self.is_shutdown_forced = true;
    }

    fn is_closed(&self) -> bool {
        let is_drained = || self.slots.iter().all(CallSlot::is_drained);
        self.is_closing && self.open_ticket_count == 0 && (self.is_shutdown_forced || is_drained())
    }
}

impl Drop for CallSlots {
    /// Resolves all remaining calls, however the core exits.
    fn drop(&mut self) {
        self.queue.close();
        self.reject_undispatched_calls();
        for slot in &mut self.slots {
            slot.in_flight.fail_all(Error::stopped_in_flight);
        }
    }
}
