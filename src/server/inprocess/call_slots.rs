//! The frontend that dispatches *calls* (in-process commands) on one core (event-loop thread). A call either belongs to
//! a session or is *standalone*. Each session, and each standalone call in flight, occupies a *slot*: a table entry
//! (not a hash slot) that holds the same [`Client`] state as a connection.

use std::collections::{HashMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use crate::base::config::{Config, Name};
use crate::base::error::Unavailable;
use crate::base::limits::{
    CLIENT_INDEX_BITS, GIVE_UP_TICKS_MIN, INPROCESS_CALLS_IN_FLIGHT_MAX,
    INPROCESS_CALLS_PER_ITERATION_MAX, INPROCESS_SESSIONS_MAX, SESSION_CALLS_DEQUEUED_MAX,
};
use crate::client::{
    AnsweredPop, Backlog, CALL_ID_BIT, Client, ClientView, Clients, Flow, Takeover, WaitHandle,
    is_seq_before,
};
use crate::command::session::{Login, Session};
use crate::net::resp::{self, Protocol, decode_unavailable, remove_tags};
use crate::node::{Engine, Frontend, ResolvedCommand};
use crate::rt::Ring;
use crate::server::socket::SharedClients;

use super::call::{DequeuedCall, PendingCall};
use super::call_queue::{CallQueue, CallSink};
use super::error::Error;
use super::pop_tickets::{PopTicket, TicketEvent};
use super::session_state::SessionState;

/// One core's table of call slots.
pub(crate) struct CallSlots {
    queue: Arc<CallQueue>,
    shared: SharedClients,
    slots: Vec<CallSlot>,
    free_indexes: Vec<u32>,
    /// Maps session ids to client ids.
    sessions: HashMap<u64, u64>,
    /// Standalone calls that are not dispatched yet.
    standalone_calls: VecDeque<DequeuedCall>,
    /// The client id of the slot that is kept for the first call in `standalone_calls`, while that call waits for
    /// Pub/Sub subscriber counts from other cores or nodes.
    standalone_slot: Option<u64>,
    /// The number of standalone calls in flight.
    standalone_in_flight: usize,
    /// The client ids of sessions that have undispatched calls.
    waiting_sessions: Vec<u64>,
    /// The client ids of slots that may have new replies to deliver.
    dirty_slots: Vec<u64>,
    /// Handles of blocked commands (such as `BLPOP`) that the engine must cancel, because their futures were dropped or
    /// the node is stopping.
    cancelled_waits: Vec<WaitHandle>,
    /// The number of [`PopTicket`]s whose end the engine has not been told.
    open_ticket_count: usize,
    /// Some calls are still in `queue`, because the last drain had no capacity for them.
    has_backlog: bool,
    /// A cancellation has ended, so its session may have calls to dispatch.
    has_resumable_session: bool,
    is_open: bool,
    is_closing: bool,
    /// Shutdown no longer waits for calls in flight.
    is_shutdown_forced: bool,
}

#[derive(Default)]
struct CallSlot {
    client: Client,
    generation: u32,
    is_used: bool,
    /// The owning session; `None` for a standalone call.
    session: Option<u64>,
    /// Calls that are not dispatched yet.
    undispatched_calls: VecDeque<DequeuedCall>,
    /// Dispatched calls that await their replies.
    in_flight: VecDeque<CallInFlight>,
    /// The session has been dropped.
    has_session_ended: bool,
    /// The session was closed by `CLIENT KILL`.
    killed: bool,
    /// The slot's blocking call is being cancelled. It may get no reply, so the next call waits until that is done.
    is_cancelling: bool,
    /// For how many ticks the last call has been awaited.
    waited_ticks: u64,
    /// The slot is listed in `dirty_slots`.
    dirty: bool,
}

struct CallInFlight {
    pending: Arc<PendingCall>,
    /// The sequence numbers of the reply slots that it has reserved.
    seqs: Range<u32>,
    is_for_remote_client: bool,
    ticket: Option<PopTicket>,
}

impl CallInFlight {
    fn is_abandoned(&self) -> bool {
        self.pending.is_abandoned()
    }

    fn complete(self, result: Result<Vec<u8>, Error>) {
        self.pending
            .complete(result.map(|reply| (reply, self.ticket)));
    }
}

impl CallSlot {
    /// Whether shutdown can proceed without waiting for this slot.
    fn is_drained(&self) -> bool {
        self.in_flight.is_empty() || self.client.awaits_replicas
    }

    /// Tells the engine, once, if the application has waited for the calls in flight and then dropped them all.
    #[inline]
    fn report_if_abandoned(&mut self, id: u64, engine: &mut Engine) {
        let has_given_up = self.waited_ticks >= GIVE_UP_TICKS_MIN
            && !self.in_flight.is_empty()
            && self.in_flight.iter().all(|call| call.is_abandoned());
        if has_given_up {
            self.waited_ticks = 0;
            engine.abandon_requests(id, self.client.next_reply_seq());
        }
    }

    /// Starts to cancel a blocking command or a `WAIT` whose future was dropped. Returns the wait that the shard must
    /// end. An element that is popped for the call meanwhile goes back.
    #[inline]
    fn cancel_if_dropped(&mut self) -> Option<WaitHandle> {
        let is_dropped = |call: Option<&CallInFlight>| call.is_some_and(|call| call.is_abandoned());
        // `WAIT` starts only after all earlier replies, and no call is dispatched after a blocking one.
        self.client.has_dropped_wait =
            self.client.awaits_replicas && is_dropped(self.in_flight.front());
        if !self.client.blocking.is_in_flight() || !is_dropped(self.in_flight.back()) {
            return None;
        }
        (self.is_cancelling, self.client.has_peer_closed) = (true, true);
        self.client.blocking.cancel()
    }
}

impl CallSlots {
    /// Creates one core's slots. `shared` holds the client counters of all cores.
    pub fn new(queue: Arc<CallQueue>, shared: SharedClients) -> CallSlots {
        CallSlots {
            queue,
            shared,
            slots: Vec::new(),
            free_indexes: Vec::new(),
            sessions: HashMap::new(),
            standalone_calls: VecDeque::new(),
            standalone_slot: None,
            standalone_in_flight: 0,
            waiting_sessions: Vec::new(),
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
        slot.client.keeps_error_tags = true;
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
            *slot = CallSlot {
                generation,
                ..CallSlot::default()
            };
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

    /// Dispatches a call to the engine. Returns the call if it must be retried later.
    fn dispatch(
        &mut self,
        id: u64,
        dequeued: DequeuedCall,
        engine: &mut Engine,
    ) -> Option<DequeuedCall> {
        let now_ms = engine.now_ms();
        let slot = self.get(id)?;
        slot.report_if_abandoned(id, engine);
        // As on a connection, a request that waits for a pause or a lease ends with its client.
        if slot.client.is_postponed && slot.session.is_some() && dequeued.call.is_abandoned() {
            slot.client.postponed_since = None;
            self.mark_dirty(id);
            return None;
        }
        if slot.killed {
            let text = "ERR the session was ended by CLIENT KILL";
            dequeued.call.complete(Err(Error::Command(text.into())));
            return None;
        }
        if slot.client.blocking.is_in_flight() || slot.is_cancelling {
            let wait = slot.cancel_if_dropped();
            self.cancelled_waits.extend(wait);
            return Some(dequeued);
        }
        let request = &dequeued.request;
        let session = &mut slot.client.session;
        if request.is_state_query {
            dequeued
                .call
                .complete(Ok((SessionState::encode(session), None)));
            return None;
        }
        session.last_active_ms = now_ms;
        let (consistency, durability) = (session.consistency, session.durability);
        session.consistency = request.consistency.or(consistency);
        session.durability = request.durability.or(durability);
        slot.client.is_postponed = false;
        let proxied = request.bypasses_acl.then(|| {
            let login = &mut slot.client.session.login;
            // `EXEC` runs the client's queued node commands, which must not pass for the application's.
            let unchecked = match request.args().is(0, "exec") {
                true => login.without_acl_checks(),
                false => Login::internal(),
            };
            std::mem::replace(login, unchecked)
        });
        let resolved = match request.resolved_spec {
            Some(spec) => ResolvedCommand::internal(spec),
            None => engine.resolve(&slot.client, request.args()),
        };
        let first_seq = slot.client.next_reply_seq();
        let flow = engine.dispatch(&mut slot.client, id, &resolved, request.args());
        if let Some(proxied) = proxied {
            slot.client.session.login = proxied;
        }
        // Restore consistency and durability only if this call overrode them. Otherwise keep the session's current
        // value, which the command itself may have changed.
        if request.consistency.is_some() {
            slot.client.session.consistency = consistency;
        }
        if request.durability.is_some() {
            slot.client.session.durability = durability;
        }
        if flow == Flow::Retry {
            return Some(dequeued);
        }
        // A connection that sends `POST` or `Host:` is closed without a reply, but a call needs one.
        if flow == Flow::Close {
            let unknown = resp::Error::from_static("ERR unknown command");
            slot.client.reply_error(unknown);
        }
        slot.in_flight.push_back(CallInFlight {
            pending: dequeued.call,
            seqs: first_seq..slot.client.next_reply_seq(),
            is_for_remote_client: dequeued.request.is_for_remote_client,
            ticket: None,
        });
        slot.waited_ticks = 0;
        self.mark_dirty(id);
        None
    }

    /// Dispatches standalone calls in order. Returns whether any was dispatched.
    fn dispatch_standalone_calls(&mut self, engine: &mut Engine) -> bool {
        let mut any = false;
        while let Some(dequeued) = self.standalone_calls.pop_front() {
            let reserved = self.standalone_slot.take();
            let id = reserved.unwrap_or_else(|| self.allocate(None, None, engine.now_ms()));
            if let Some(dequeued) = self.dispatch(id, dequeued, engine) {
                match self
                    .get(id)
                    .is_some_and(|slot| slot.client.has_subscriber_counts())
                {
                    true => self.standalone_slot = Some(id),
                    false => self.release(id),
                }
                self.standalone_calls.push_front(dequeued);
                break;
            }
            self.standalone_in_flight += 1;
            any = true;
        }
        any
    }

    /// Dispatches each session's calls in order. Returns whether any was dispatched.
    fn dispatch_session_calls(&mut self, engine: &mut Engine) -> bool {
        let mut any = false;
        for id in std::mem::take(&mut self.waiting_sessions) {
            let is_overdue = self.get(id).is_some_and(|slot| {
                if slot.undispatched_calls.len() >= SESSION_CALLS_DEQUEUED_MAX {
                    slot.client.backlog.on_buffer_full();
                }
                slot.client.backlog.is_overdue()
            });
            if is_overdue {
                engine.set_dispatching_overdue(true);
            }
            while let Some(dequeued) = self
                .get(id)
                .and_then(|slot| slot.undispatched_calls.pop_front())
            {
                if let Some(dequeued) = self.dispatch(id, dequeued, engine) {
                    if let Some(slot) = self.get(id) {
                        slot.undispatched_calls.push_front(dequeued);
                    }
                    self.waiting_sessions.push(id);
                    break;
                }
                any = true;
            }
            if is_overdue {
                engine.set_dispatching_overdue(false);
            }
        }
        any
    }

    /// Delivers a slot's replies to its calls, and frees the slot if it is no longer needed.
    fn deliver_replies(&mut self, id: u64) {
        let is_queued = self.standalone_slot == Some(id);
        let Some(slot) = self.get(id) else {
            return;
        };
        slot.dirty = false;
        let mut out = std::mem::take(&mut slot.client.out);
        let mut offset = 0;
        while !slot.in_flight.is_empty()
            && let unavailable = decode_unavailable(&out[offset..])
            && let Some(length) = remove_tags(&mut out[offset..])
            && let Some(call) = slot.in_flight.pop_front()
        {
            if let Some(reason) = unavailable {
                call.complete(Err(Error::from_unavailable(&reason)));
                offset += length;
            } else if length == out.len() {
                call.complete(Ok(std::mem::take(&mut out)));
            } else {
                call.complete(Ok(out[offset..offset + length].to_vec()));
                offset += length;
            }
        }
        out.drain(..offset);
        slot.client.out = out;
        let mut is_resumable = false;
        if slot.client.is_idle() && (slot.is_cancelling || slot.killed) {
            for call in slot.in_flight.drain(..) {
                call.complete(Err(Error::stopped()));
            }
            (slot.is_cancelling, slot.client.has_peer_closed) = (false, false);
            is_resumable = !slot.undispatched_calls.is_empty();
        }
        match slot.session {
            Some(_) if is_resumable => self.has_resumable_session = true,
            None if slot.in_flight.is_empty() && !is_queued => {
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
                None => slot.in_flight.iter().all(|call| call.is_abandoned()),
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
        let mut refused = std::mem::take(&mut self.standalone_calls);
        if let Some(id) = self.standalone_slot.take() {
            self.release(id);
        }
        for slot in &mut self.slots {
            refused.append(&mut slot.undispatched_calls);
        }
        for dequeued in refused {
            dequeued.call.complete(Err(Error::stopped()));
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
        let Some(session_id) = session else {
            return self.standalone_calls.push_back(dequeued);
        };
        let id = match self.sessions.get(&session_id) {
            Some(id) => *id,
            None if self.sessions.len() >= INPROCESS_SESSIONS_MAX => {
                let error = Error::from_unavailable(&Unavailable::Busy("too many sessions"));
                return dequeued.call.complete(Err(error));
            }
            None => {
                let proxied = dequeued.request.remote_address.as_deref();
                let id = self.allocate(Some(session_id), proxied, crate::base::clock::now_ms());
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
        let call = self.get(id).and_then(|slot| {
            let index = slot
                .in_flight
                .partition_point(|call| !is_seq_before(seq, call.seqs.end));
            slot.in_flight.get_mut(index)
        });
        let call = call.filter(|call| !is_seq_before(seq, call.seqs.start))?;
        call.ticket = Some(PopTicket::new(pop, queue));
        let takeover = match call.is_for_remote_client {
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
            let is_awaited = slot
                .in_flight
                .back()
                .is_some_and(|call| !call.is_abandoned());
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
        for call in self
            .slots
            .iter_mut()
            .flat_map(|slot| slot.in_flight.drain(..))
        {
            call.complete(Err(Error::stopped_in_flight()));
        }
    }
}
