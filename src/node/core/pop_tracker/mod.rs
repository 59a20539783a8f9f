//! Follows the pops of this core's clients from the request until the reply is sent, and decides whether each is
//! confirmed or returned (`command/pops.rs`). It also keeps each blocking command, whose wait may have to be resumed
//! after an outage.
//!
//! Invariants
//! - Every reply to a tracked request passes through [`PopTracker::complete`], wherever the command ran.
//! - An id is either confirmed or returned, never both. A blocked client's retries share an id until one of them has an
//!   unknown outcome.
//! - A pop is confirmed once its client may have the whole reply (`client/reply_marks.rs`). Until a send has the end of
//!   that reply, or the log has the pop's return, its id is in the journal (`storage/pop_journal.rs`).
//! - An in-process call's pop leaves the journal with its reply, or over HTTP before the end of the response. The call's
//!   front end settles it.
//! - The limits on each connection's outstanding replies and output bound the state.

mod settlements;

use std::collections::{BTreeMap, VecDeque};

use foldhash::HashMap;

use crate::base::clock;
use crate::base::config::Durability;
use crate::base::error::ErrorCode;
use crate::base::limits::HALF_CLOSED_POP_MS_MAX;
use crate::base::slot::slot_of;
use crate::catalog::{Catalog, Feature};
use crate::client::{
    AnsweredPop, CALL_ID_BIT, Client, Clients, INTERNAL_CLIENT, OutputProgress, Takeover,
    is_seq_before,
};
use crate::command::mutation::{self, Trailer};
use crate::command::pops::{first_string, replace_pop_id};
use crate::command::{Flags, Spec};
use crate::net::resp::{Args, Failure, Span, decode_unavailable, encode_unavailable};
use crate::shard::{Caller, POP_TRACKER_CLIENT, ResumedWait};
use crate::storage::pop_journal::PopJournal;

use settlements::PopRef;

pub use settlements::{SettlementWrite, Settlements, Verdict};

const HALF_CLOSED_MESSAGE: &str =
    "the connection was closed during the pop, so its elements go back";

/// A pop or blocking command that awaits its reply.
struct TrackedRequest {
    /// Set for a pop whose client expects a reply, from cluster version 3 on.
    pop_id: Option<u64>,
    /// When the client sent the command, on the monotonic clock.
    started_ms: u64,
    /// The slot of the first argument.
    slot: u16,
    /// The client gets an error instead of the reply.
    is_reply_replaced: bool,
    /// `None` for a pop of one key that cannot block.
    command: Option<Box<KeptCommand>>,
}

struct KeptCommand {
    spec: &'static Spec,
    /// In the encoding of the log.
    bytes: Vec<u8>,
    durability: Option<Durability>,
}

/// A pop whose reply holds elements, but has not been sent.
struct RepliedPop {
    seq: u32,
    pop: AnsweredPop,
}

#[derive(Default)]
pub struct PopTracker {
    /// By client id and the sequence number of the reply.
    requests: HashMap<(u64, u32), TrackedRequest>,
    /// The last pop id. The first is random, which keeps cores, nodes and restarts apart.
    last_pop_id: Option<u64>,
    /// By client id, in the order of the replies. No queue is empty for longer than an iteration.
    unsent: BTreeMap<u64, VecDeque<RepliedPop>>,
    journal: PopJournal,
    /// The ids and slots of the pops that the previous process left unsent.
    inherited: Vec<(u64, u16)>,
    pub settlements: Settlements,
}

impl PopTracker {
    pub fn new((journal, inherited): (PopJournal, Vec<(u64, u16)>)) -> PopTracker {
        PopTracker {
            journal,
            inherited,
            ..PopTracker::default()
        }
    }

    /// Call it once the node accepts writes.
    pub fn return_pops_of_previous_process(&mut self) {
        for (id, slot) in std::mem::take(&mut self.inherited) {
            self.settlements.add_undelivered(PopRef { id, slot });
        }
    }

    /// Call it before the commands that were tracked leave this core.
    #[inline]
    pub fn flush_journal(&self) {
        self.journal.flush();
    }

    /// Starts following a pop or blocking command. It is the last one in `commands`, at offset `start`; a pop gets its
    /// id there.
    #[inline]
    pub fn track(
        &mut self,
        (client, caller): (&mut Client, &Caller),
        (spec, durability): (&'static Spec, Option<Durability>),
        (commands, start): (&mut Vec<u8>, usize),
        catalog: &Catalog,
    ) {
        // A client that has turned its replies off wants the elements dropped.
        let has_id = spec.flags.has(Flags::POP)
            && catalog.supports(Feature::ConfirmedPops)
            && !client.is_reply_muted(caller.seq);
        let pop_id = has_id.then(|| self.next_pop_id());
        if let Some(id) = pop_id {
            mutation::add_trailer(commands, start, Trailer::PopId, &id.to_le_bytes());
        }
        let bytes = &commands[start..];
        let is_kept = spec.blocking.is_some() || !spec.is_single_key();
        let request = TrackedRequest {
            pop_id,
            started_ms: clock::monotonic_ms(),
            slot: slot_of(mutation::first_argument(bytes).unwrap_or_default()),
            is_reply_replaced: false,
            command: is_kept.then(|| {
                Box::new(KeptCommand {
                    spec,
                    bytes: bytes.to_vec(),
                    durability,
                })
            }),
        };
        request.record_in(&self.journal);
        client.tracked_requests += 1;
        self.requests.insert((caller.client, caller.seq), request);
    }

    #[inline]
    pub fn next_pop_id(&mut self) -> u64 {
        let last = self.last_pop_id.unwrap_or_else(rand::random);
        *self.last_pop_id.insert(last.wrapping_add(1))
    }

    /// The caller's command, if it may block and can be resumed after it failed with `error`, with the terms of its wait.
    pub fn resumable_command(
        &self,
        caller: &Caller,
        error: &Failure,
    ) -> Option<(&[u8], ResumedWait)> {
        let request = self.requests.get(&(caller.client, caller.seq))?;
        let command = request.command.as_ref()?;
        let mut spans = Vec::new();
        let args = command.args(&mut spans);
        let is_relative = command.spec.blocking?.has_relative_ids(args);
        let wait = ResumedWait {
            started_ms: request.started_ms,
            durability: command.durability,
            error: error.clone(),
        };
        (!is_relative).then_some((&command.bytes, wait))
    }

    /// Whether the caller's command is a pop that can be undone.
    pub fn has_pop_id(&self, caller: &Caller) -> bool {
        let request = self.requests.get(&(caller.client, caller.seq));
        request.is_some_and(|request| request.pop_id.is_some())
    }

    /// Returns a blocking pop's attempt whose outcome is unknown. The next attempt runs under `next_id`.
    pub fn abandon_attempt(&mut self, caller: &Caller, next_id: u64) {
        if let Some(request) = self.requests.get_mut(&(caller.client, caller.seq))
            && let Some(id) = request.pop_id.replace(next_id)
        {
            request.return_pop(id, &mut self.settlements);
            request.record_in(&self.journal);
            if let Some(command) = &mut request.command {
                replace_pop_id(&mut command.bytes, next_id);
            }
        }
    }

    /// Whether every pop is confirmed or returned in the log.
    pub fn is_settled(&self) -> bool {
        let mut in_flight = self.requests.values();
        self.unsent.is_empty()
            && self.settlements.is_empty()
            && in_flight.all(|request| request.pop_id.is_none())
    }

    /// For a pop that was taken over as [`Takeover::Unsent`].
    pub fn before_sending(&self, pop: AnsweredPop) {
        self.journal.remove(pop.id);
        self.journal.flush();
    }

    /// Settles a pop that a front end has taken over. The iteration's flush of the journal covers a return.
    pub fn settle_taken_over(&mut self, pop: AnsweredPop, has_arrived: bool) {
        match has_arrived {
            true => self.settlements.settle(pop, Verdict::Confirm),
            false => return_unsent(pop, &mut self.settlements, &self.journal),
        }
    }

    /// Whether a pop's reply is neither sent nor given up.
    pub fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Stops following the request of a client that has gone, and that will get no reply.
    pub fn forget(&mut self, caller: &Caller) {
        let request = self.requests.remove(&(caller.client, caller.seq));
        if let Some(id) = request.and_then(|request| request.pop_id) {
            self.journal.remove(id);
        }
    }

    /// Passes the reply that `write` appends to the caller's `client`, if it is still connected. Returns the reply's
    /// length.
    #[inline]
    pub fn complete(
        &mut self,
        client: Option<&mut Client>,
        caller: &Caller,
        write: &mut dyn FnMut(&mut Vec<u8>),
    ) -> usize {
        match client {
            Some(client) if client.tracked_requests == 0 => client.complete_request(caller, write),
            None if caller.client == INTERNAL_CLIENT => 0,
            client => self.complete_tracked(client, caller, write),
        }
    }

    #[inline(never)]
    fn complete_tracked(
        &mut self,
        mut client: Option<&mut Client>,
        caller: &Caller,
        write: &mut dyn FnMut(&mut Vec<u8>),
    ) -> usize {
        if caller.client == POP_TRACKER_CLIENT {
            for pop in self.settlements.on_write_done(caller.seq, &encoded(write)) {
                self.journal.remove(pop.id);
            }
            return 0;
        }
        let request = self.requests.remove(&(caller.client, caller.seq));
        if let (Some(client), Some(_)) = (&mut client, &request) {
            client.tracked_requests -= 1;
        }
        let Some((id, request)) = request.and_then(|request| Some((request.pop_id?, request)))
        else {
            return client.map_or(0, |client| client.complete_request(caller, write));
        };
        match client {
            Some(client)
                if !request.is_reply_replaced && !has_given_up(client, caller, &request) =>
            {
                self.deliver((client, caller), (id, &request), write)
            }
            client => self.withhold((client, caller), (id, &request), write),
        }
    }

    /// Gives a pop's reply to its client.
    #[inline]
    fn deliver(
        &mut self,
        (client, caller): (&mut Client, &Caller),
        (id, request): (u64, &TrackedRequest),
        write: &mut dyn FnMut(&mut Vec<u8>),
    ) -> usize {
        let buffered_bytes = client.out.len() + client.zero_copy_values.bytes();
        let mut outcome = None;
        let reply_bytes = client.complete_request(caller, &mut |out| {
            let start = out.len();
            write(out);
            outcome = Some(request.outcome(&out[start..]));
        });
        match outcome.unwrap_or_else(|| request.outcome(&encoded(write))) {
            PopOutcome::Nothing => self.journal.remove(id),
            PopOutcome::Unknown => request.return_pop(id, &mut self.settlements),
            PopOutcome::Popped { slot } => {
                let (pop, seq) = (
                    AnsweredPop {
                        id,
                        slot,
                        reply_bytes,
                    },
                    caller.seq,
                );
                if client.marks.has_socket {
                    let is_output = client.has_output_reply(seq);
                    let end = client.marks.position(buffered_bytes + reply_bytes);
                    client
                        .marks
                        .mark((seq, id), is_output.then_some(end), &self.journal);
                } else {
                    self.journal.remove(id);
                    self.journal.flush();
                }
                let unsent = self.unsent.entry(caller.client).or_default();
                let index = unsent.partition_point(|older| is_seq_before(older.seq, seq));
                unsent.insert(index, RepliedPop { seq, pop });
            }
        }
        reply_bytes
    }

    /// Returns a pop whose client has gone, or does not get the elements.
    #[cold]
    fn withhold(
        &mut self,
        (client, caller): (Option<&mut Client>, &Caller),
        (id, request): (u64, &TrackedRequest),
        write: &mut dyn FnMut(&mut Vec<u8>),
    ) -> usize {
        let mut reply = encoded(write);
        let outcome = request.outcome(&reply);
        match outcome {
            PopOutcome::Nothing => self.journal.remove(id),
            _ => request.return_pop(id, &mut self.settlements),
        }
        let Some(client) = client else {
            return 0;
        };
        if matches!(outcome, PopOutcome::Popped { .. }) {
            reply.clear();
            if !client.blocking.is_cancelling(caller.seq) {
                encode_unavailable(&ErrorCode::TryAgain.with(HALF_CLOSED_MESSAGE), &mut reply);
            }
        }
        client.complete_request(caller, &mut |out| out.extend_from_slice(&reply))
    }

    /// Records that the client gets an error instead of this reply.
    #[cold]
    pub fn on_reply_replaced(&mut self, caller: &Caller) {
        let key = (caller.client, caller.seq);
        if let Some(unsent) = self.unsent.get_mut(&caller.client)
            && let Some(index) = unsent.iter().position(|pop| pop.seq == caller.seq)
            && let Some(replied) = unsent.remove(index)
        {
            self.settlements.settle(replied.pop, Verdict::Return);
        }
        if let Some(request) = self.requests.get_mut(&key) {
            request.is_reply_replaced = true;
        }
    }

    /// Settles the pops whose replies have been sent, or never will be. Call it right before each flush of the clients'
    /// output.
    #[inline]
    pub fn before_flush(&mut self, clients: &mut impl Clients) {
        self.journal.flush();
        if self.unsent.is_empty() {
            return;
        }
        let (settlements, journal) = (&mut self.settlements, &self.journal);
        self.unsent.retain(|client, unsent| {
            let (first_unsent, is_closed) = match clients.output_progress(*client) {
                OutputProgress::Open(seq) => (seq, false),
                OutputProgress::Closed(seq) => (seq, true),
                OutputProgress::Dropped => (unsent.front().map(|pop| pop.seq), true),
            };
            let is_sent =
                |pop: &mut RepliedPop| first_unsent.is_none_or(|seq| is_seq_before(pop.seq, seq));
            while let Some(sent) = unsent.pop_front_if(is_sent) {
                match clients.take_over_pop(*client, sent.seq, sent.pop) {
                    None => settlements.settle(sent.pop, Verdict::Confirm),
                    Some(Takeover::HandedOut) => {}
                    Some(Takeover::Unsent) => list_again(sent.pop, journal),
                }
            }
            if is_closed {
                for lost in unsent.drain(..) {
                    return_unsent(lost.pop, settlements, journal);
                }
            }
            !unsent.is_empty()
        });
        journal.flush();
    }
}

/// The pop may have left the journal for a send, and the process may end before its return is logged.
#[cold]
fn return_unsent(pop: AnsweredPop, settlements: &mut Settlements, journal: &PopJournal) {
    list_again(pop, journal);
    settlements.settle(pop, Verdict::Return);
}

/// The caller flushes the journal.
fn list_again(pop: AnsweredPop, journal: &PopJournal) {
    journal.remove(pop.id);
    journal.record(pop.id, &[pop.slot]);
}

/// What a reply says about a pop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PopOutcome {
    Nothing,
    Popped { slot: u16 },
    Unknown,
}

impl KeptCommand {
    fn args<'a>(&'a self, spans: &'a mut Vec<Span>) -> Args<'a> {
        let header = mutation::parse_header(&self.bytes);
        let args = header.and_then(|header| mutation::parse_args(&self.bytes, header, spans));
        args.expect("an encoded command")
    }
}

impl TrackedRequest {
    #[inline]
    fn outcome(&self, reply: &[u8]) -> PopOutcome {
        match (first_string(reply), &self.command) {
            (Some(_), None) => PopOutcome::Popped { slot: self.slot },
            (Some(key), Some(_)) => PopOutcome::Popped { slot: slot_of(key) },
            (None, _) => match decode_unavailable(reply) {
                Some(reason) if !reason.had_no_effect() => PopOutcome::Unknown,
                Some(_) | None => PopOutcome::Nothing,
            },
        }
    }

    /// Returns the pop in every Raft group that has one of its keys.
    #[cold]
    fn return_pop(&self, id: u64, settlements: &mut Settlements) {
        self.with_slots(|slots| {
            slots
                .iter()
                .for_each(|&slot| settlements.add_undelivered(PopRef { id, slot }))
        });
    }

    #[inline]
    fn record_in(&self, journal: &PopJournal) {
        if let Some(id) = self.pop_id {
            self.with_slots(|slots| journal.record(id, slots));
        }
    }

    /// Calls `act` with the distinct slots of the command's keys.
    #[inline]
    fn with_slots(&self, act: impl FnOnce(&[u16])) {
        let Some(command) = &self.command else {
            return act(&[self.slot]);
        };
        let (mut spans, mut slots) = (Vec::new(), Vec::new());
        let args = command.args(&mut spans);
        command
            .spec
            .for_each_key(args, |index| slots.push(slot_of(args.get(index))));
        slots.sort_unstable();
        slots.dedup();
        act(&slots);
    }
}

/// Whether a client that has closed its side of the connection is assumed to read no more.
#[inline]
fn has_given_up(client: &Client, caller: &Caller, request: &TrackedRequest) -> bool {
    client.has_peer_closed
        && (client.blocking.is_cancelling(caller.seq)
            || (caller.client & CALL_ID_BIT != 0 && client.blocking.is_submitted(caller.seq))
            || clock::monotonic_ms() > request.started_ms + HALF_CLOSED_POP_MS_MAX)
}

fn encoded(write: &mut dyn FnMut(&mut Vec<u8>)) -> Vec<u8> {
    let mut reply = Vec::new();
    write(&mut reply);
    reply
}
