//! The calls of this process' own threads, as they stand in front of a core: a seat for each one
//! under way and for each session, as a connection would have.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use crate::acl::Users;
use crate::client::{Client, ClientView, Clients, FollowReport, Wait};
use crate::config::{Config, Name};
use crate::limits::{
    CALLS_TAKEN_PER_TURN_MAX, CALLS_UNDER_WAY_MAX, SESSION_CALLS_TAKEN_MAX, SESSIONS_MAX,
};
use crate::metrics::{BackupInfo, Counters};
use crate::node::{Engine, Flow, Front, Resolved};
use crate::resp::{Protocol, reply_bytes};
use crate::rt::Ring;
use crate::server::Everywhere;
use crate::session::{Login, Session};

use super::call::{Pending, Taken};
use super::ending::Progress;
use super::error::Error;
use super::fronts::CALL;
use super::lane::{Lane, Taker};
use super::published::Published;

/// Bits of a seat's place in the id that the engine knows it by; the rest counts how often the
/// place was given to somebody.
const PLACE_BITS: u32 = 24;

/// One core's seats.
pub(super) struct CallSlots {
    lane: Arc<Lane>,
    /// On the Raft core: where the application looks at the cluster.
    published: Option<Arc<Published>>,
    progress: Arc<Progress>,
    everywhere: Everywhere,
    seats: Vec<CallSlot>,
    free: Vec<u32>,
    /// Seats of sessions, by the sessions' numbers.
    sessions: HashMap<u64, u64>,
    /// Calls that stand by themselves and were not dispatched yet.
    line: VecDeque<Taken>,
    /// The seat of the first of them, while an answer from other cores or nodes is on its way there.
    line_seat: Option<u64>,
    /// Such calls under way.
    under_way: usize,
    /// Sessions with calls that were not dispatched yet.
    waiting: Vec<u64>,
    /// Seats that were written to.
    dirty: Vec<u64>,
    /// What calls waited for that nobody wants any more.
    gone: Vec<Wait>,
    /// Something was left in the lane for want of room.
    left: bool,
    leads: bool,
    users: Arc<Users>,
    begun: bool,
    open: bool,
    closing: bool,
    /// Nobody is waited for any more.
    abandoned: bool,
}

#[derive(Default)]
struct CallSlot {
    client: Client,
    generation: u32,
    is_taken: bool,
    /// The session that has it; `None`: a call that stands by itself.
    session: Option<u64>,
    /// Its calls that were not dispatched yet, and those that await their replies.
    waiting: VecDeque<Taken>,
    in_flight: VecDeque<Arc<Pending>>,
    /// Nobody has its session any more.
    ended: bool,
    /// It was closed by `CLIENT KILL`.
    killed: bool,
    /// Its call waits for a key, and is to be given up.
    gives_up: bool,
    dirty: bool,
}

impl CallSlot {
    /// Whether a core that stops need not wait for it.
    fn is_through(&self) -> bool {
        self.in_flight.is_empty() || self.client.is_pausing
    }
}

impl CallSlots {
    /// Those of one core. `published` on the Raft core; `everywhere` is what all cores count together.
    pub fn new(
        lane: Arc<Lane>,
        published: Option<Arc<Published>>,
        progress: Arc<Progress>,
        everywhere: Everywhere,
    ) -> CallSlots {
        CallSlots {
            lane,
            published,
            progress,
            everywhere,
            seats: Vec::new(),
            free: Vec::new(),
            sessions: HashMap::new(),
            line: VecDeque::new(),
            line_seat: None,
            under_way: 0,
            waiting: Vec::new(),
            dirty: Vec::new(),
            gone: Vec::new(),
            left: false,
            leads: false,
            users: Arc::default(),
            begun: false,
            open: false,
            closing: false,
            abandoned: false,
        }
    }

    #[inline]
    fn get(&mut self, id: u64) -> Option<&mut CallSlot> {
        let seat = self.seats.get_mut(place_of(id))?;
        (seat.is_taken && id == id_of(place_of(id), seat.generation)).then_some(seat)
    }

    /// Gives a seat.
    fn sit(&mut self, session: Option<u64>, guest: Option<&str>, now_ms: u64) -> u64 {
        let place = self.free.pop().unwrap_or_else(|| {
            self.seats.push(CallSlot::default());
            self.seats.len() as u32 - 1
        });
        let seat = &mut self.seats[place as usize];
        (seat.is_taken, seat.session, seat.client.written) = (true, session, 0);
        seat.client.session = Session {
            // A call that stands by itself is no client that anybody could name.
            id: session.map_or(0, |_| self.everywhere.next_client()),
            login: match guest {
                Some(_) => Login::default(),
                None => Login::own(),
            },
            protocol: Protocol::Resp3,
            address: match (session, guest) {
                (_, Some(address)) => address.to_string(),
                (Some(_), None) => "embedded".to_string(),
                (None, None) => String::new(),
            },
            connected_at_ms: now_ms,
            last_active_ms: now_ms,
            ..Session::default()
        };
        id_of(place as usize, seat.generation)
    }

    /// Takes a seat back. Replies that still come for it find nobody.
    fn clear(&mut self, id: u64) {
        let Some(seat) = self.get(id) else {
            return;
        };
        let generation = seat.generation.wrapping_add(1);
        // What an answered call used is used again; a session's state, and what awaits a reply, is
        // not.
        let is_clean = seat.session.is_none() && seat.client.is_idle() && !seat.dirty;
        if is_clean {
            seat.client.out.clear();
            seat.is_taken = false;
            seat.generation = generation;
        } else {
            *seat = CallSlot {
                generation,
                ..CallSlot::default()
            };
        }
        self.free.push(place_of(id) as u32);
    }

    #[inline]
    fn mark_dirty(&mut self, id: u64) {
        if let Some(seat) = self.get(id)
            && !seat.dirty
        {
            seat.dirty = true;
            self.dirty.push(id);
        }
    }

    /// Hands a call to the engine. Gives it back where it has to come again.
    fn dispatch(&mut self, id: u64, taken: Taken, engine: &mut Engine) -> Option<Taken> {
        let now_ms = engine.now_ms();
        let seat = self.get(id)?;
        if seat.killed {
            let text = "ERR the session was ended by CLIENT KILL";
            taken.call.answer(Err(Error::Command(text.into())));
            return None;
        }
        let request = &taken.request;
        let session = &mut seat.client.session;
        session.last_active_ms = now_ms;
        let (consistency, durability) = (session.consistency, session.durability);
        session.consistency = request.consistency.or(consistency);
        session.durability = request.durability.or(durability);
        seat.client.is_postponed = false;
        let guest = request
            .is_own
            .then(|| std::mem::replace(&mut seat.client.session.login, Login::own()));
        let resolved = match request.internal {
            Some(spec) => Resolved::of(spec),
            None => engine.resolve(&seat.client, request.args()),
        };
        let flow = engine.dispatch(&mut seat.client, id, &resolved, request.args());
        if let Some(guest) = guest {
            seat.client.session.login = guest;
        }
        // What the call changed itself stays where it had no level of its own.
        if request.consistency.is_some() {
            seat.client.session.consistency = consistency;
        }
        if request.durability.is_some() {
            seat.client.session.durability = durability;
        }
        if flow == Flow::Wait {
            return Some(taken);
        }
        seat.in_flight.push_back(taken.call);
        self.mark_dirty(id);
        None
    }

    /// Dispatches calls that stand by themselves, in order. Answers whether there were any.
    fn run_line(&mut self, engine: &mut Engine) -> bool {
        let mut any = false;
        while let Some(taken) = self.line.pop_front() {
            let kept = self.line_seat.take();
            let id = kept.unwrap_or_else(|| self.sit(None, None, engine.now_ms()));
            if let Some(taken) = self.dispatch(id, taken, engine) {
                match self.get(id).is_some_and(|seat| seat.client.has_census()) {
                    true => self.line_seat = Some(id),
                    false => self.clear(id),
                }
                self.line.push_front(taken);
                break;
            }
            self.under_way += 1;
            any = true;
        }
        any
    }

    /// Dispatches sessions' calls, each session's in order. Answers whether there were any.
    fn run_sessions(&mut self, engine: &mut Engine) -> bool {
        let mut any = false;
        for id in std::mem::take(&mut self.waiting) {
            while let Some(taken) = self.get(id).and_then(|seat| seat.waiting.pop_front()) {
                if let Some(taken) = self.dispatch(id, taken, engine) {
                    if let Some(seat) = self.get(id) {
                        seat.waiting.push_front(taken);
                    }
                    self.waiting.push(id);
                    break;
                }
                any = true;
            }
        }
        any
    }

    /// Gives a seat's replies to its calls, and takes it back where it is not needed any more.
    fn settle(&mut self, id: u64) {
        let is_in_line = self.line_seat == Some(id);
        let Some(seat) = self.get(id) else {
            return;
        };
        seat.dirty = false;
        let mut out = std::mem::take(&mut seat.client.out);
        let mut at = 0;
        while let Some(length) = reply_bytes(&out[at..])
            && let Some(call) = seat.in_flight.pop_front()
        {
            if length == out.len() {
                call.answer(Ok(std::mem::take(&mut out)));
            } else {
                call.answer(Ok(out[at..at + length].to_vec()));
                at += length;
            }
        }
        out.drain(..at);
        seat.client.out = out;
        if seat.client.is_idle() && (seat.gives_up || seat.killed) {
            for call in seat.in_flight.drain(..) {
                call.answer(Err(Error::stopped()));
            }
        }
        match seat.session {
            None if seat.in_flight.is_empty() && !is_in_line => {
                self.under_way -= 1;
                self.clear(id);
            }
            Some(_) if seat.ended && seat.is_through() && seat.waiting.is_empty() => {
                self.clear(id);
            }
            _ => {}
        }
    }

    /// Lets go of calls that may never be answered (`WAIT`, `BLPOP`) and that nobody waits for.
    fn forget_pausing(&mut self) {
        for place in 0..self.seats.len() {
            let seat = &mut self.seats[place];
            let wait = seat.client.blocking.wait();
            if !seat.is_taken || !(seat.client.is_pausing || wait.is_some()) {
                continue;
            }
            let gone = match seat.session {
                None => seat.in_flight.iter().all(|call| call.is_gone()),
                Some(_) => seat.ended && seat.waiting.iter().all(|taken| taken.call.is_gone()),
            };
            if wait.is_some() && (gone || self.closing) {
                seat.gives_up = true;
                self.gone.extend(seat.client.blocking.leave());
            } else if gone {
                self.under_way -= usize::from(seat.session.is_none());
                let id = id_of(place, seat.generation);
                self.clear(id);
            }
        }
    }

    /// Refuses what was taken and not dispatched.
    fn refuse_waiting(&mut self) {
        let mut refused = std::mem::take(&mut self.line);
        if let Some(id) = self.line_seat.take() {
            self.clear(id);
        }
        for seat in &mut self.seats {
            refused.append(&mut seat.waiting);
        }
        for taken in refused {
            taken.call.answer(Err(Error::stopped()));
        }
    }

    fn publish(&mut self, engine: &Engine) {
        self.leads = engine.leads();
        self.users.clone_from(engine.users());
        if let Some(published) = &self.published {
            published.publish(self.leads, engine.cluster_view(), engine.users());
            let version = engine.cluster_version();
            published
                .followed
                .tell(self.leads, engine.source(), version);
            if self.open
                && let Some(asked) = published.backups.tell(self.leads)
            {
                // Who has asked is gone where nobody takes it.
                engine.back_up(move |fed| drop(asked.send(fed)));
            }
        }
    }
}

/// What the engine knows a seat by: unlike that of whoever had it before.
fn id_of(place: usize, generation: u32) -> u64 {
    CALL | u64::from(generation) << PLACE_BITS | place as u64
}

fn place_of(id: u64) -> usize {
    (id & ((1 << PLACE_BITS) - 1)) as usize
}

impl Taker for CallSlots {
    fn room(&self, session: Option<u64>) -> usize {
        match session {
            None => CALLS_UNDER_WAY_MAX
                .saturating_sub(self.under_way + self.line.len())
                .min(CALLS_TAKEN_PER_TURN_MAX),
            Some(number) => {
                let id = self.sessions.get(&number);
                let waiting = id.map_or(0, |id| self.seats[place_of(*id)].waiting.len());
                SESSION_CALLS_TAKEN_MAX.saturating_sub(waiting)
            }
        }
    }

    fn take(&mut self, session: Option<u64>, taken: Taken) {
        let Some(number) = session else {
            return self.line.push_back(taken);
        };
        let id = match self.sessions.get(&number) {
            Some(id) => *id,
            None if self.sessions.len() >= SESSIONS_MAX => {
                let text = "BUSY too many sessions";
                return taken.call.answer(Err(Error::Unavailable(text.into())));
            }
            None => {
                let guest = taken.request.guest.as_deref();
                let id = self.sit(Some(number), guest, crate::clock::now_ms());
                self.sessions.insert(number, id);
                id
            }
        };
        let Some(seat) = self.get(id) else {
            return;
        };
        seat.waiting.push_back(taken);
        if seat.waiting.len() == 1 {
            self.waiting.push(id);
        }
    }

    fn end(&mut self, session: u64) {
        if let Some(id) = self.sessions.remove(&session) {
            if let Some(seat) = self.get(id) {
                seat.ended = true;
            }
            self.mark_dirty(id);
        }
    }
}

impl Clients for CallSlots {
    #[inline]
    fn client(&mut self, id: u64) -> Option<&mut Client> {
        self.mark_dirty(id);
        self.get(id).map(|seat| &mut seat.client)
    }

    fn each(&mut self, show: &mut dyn FnMut(ClientView<'_>)) {
        for (place, seat) in self.seats.iter().enumerate() {
            if seat.is_taken && seat.session.is_some() {
                show(ClientView {
                    id: id_of(place, seat.generation),
                    session: &seat.client.session,
                    descriptor: -1,
                    input_bytes: 0,
                    output_bytes: seat.client.out.len(),
                    is_blocked: seat.client.is_blocked(),
                });
            }
        }
    }

    /// There are no connections, and no traffic.
    fn count(&self, _counters: &mut Counters) {}

    fn kill(&mut self, id: u64) {
        if let Some(seat) = self.get(id) {
            seat.killed = true;
        }
    }

    fn take_left(&mut self) -> Vec<Wait> {
        std::mem::take(&mut self.gone)
    }

    fn threads(&self) -> (Option<FollowReport>, Option<BackupInfo>) {
        let Some(published) = &self.published else {
            return (None, None);
        };
        // Who does not lead does not follow either.
        let following = self.leads.then(|| published.followed.report());
        (following, published.backups.info())
    }

    fn configure(&mut self, config: &Config, _names: &[Name]) {
        if let Some(published) = &self.published {
            published.followed.configure(config);
            published.backups.configure(config);
        }
    }
}

impl Front for CallSlots {
    fn open(&mut self, _ring: &Ring) {
        self.open = true;
        self.left = true;
    }

    fn resume(&mut self, _ring: &Ring, engine: &mut Engine) -> bool {
        if !self.open {
            return false;
        }
        let is_news = self.leads != engine.leads() || !Arc::ptr_eq(&self.users, engine.users());
        if is_news {
            self.publish(engine);
        }
        if self.left || self.lane.has_work() {
            let lane = self.lane.clone();
            self.left = lane.take(self);
        }
        let any = self.run_line(engine);
        self.run_sessions(engine) | any
    }

    fn has_work(&self) -> bool {
        !self.gone.is_empty() || (self.open && self.lane.has_work())
    }

    fn flush(&mut self, _ring: &Ring, _now_ms: u64) {
        let mut dirty = std::mem::take(&mut self.dirty);
        for id in dirty.drain(..) {
            self.settle(id);
        }
        self.dirty = dirty;
    }

    fn tick(&mut self, _ring: &Ring, engine: &mut Engine) {
        self.publish(engine);
        self.forget_pausing();
        if !std::mem::replace(&mut self.begun, true) {
            self.progress.core_began();
        }
    }

    fn close(&mut self, _ring: &Ring, _is_patient: bool) {
        self.closing = true;
        self.lane.close();
        self.refuse_waiting();
        self.forget_pausing();
    }

    fn abandon(&mut self) {
        self.abandoned = true;
    }

    fn is_closed(&self) -> bool {
        self.closing && (self.abandoned || self.seats.iter().all(CallSlot::is_through))
    }
}

impl Drop for CallSlots {
    /// The core ends, in whatever way: nobody is left waiting.
    fn drop(&mut self) {
        self.lane.close();
        self.refuse_waiting();
        for call in self
            .seats
            .iter_mut()
            .flat_map(|seat| seat.in_flight.drain(..))
        {
            call.answer(Err(Error::abandoned()));
        }
        if let Some(published) = &self.published {
            published.end();
        }
    }
}
