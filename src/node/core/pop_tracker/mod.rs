//! Follows the pops of this core's clients from the request until the reply is sent, and decides whether each is
//! confirmed or returned (`command/pops.rs`). It also keeps each blocking command, whose wait may have to be resumed
//! after an outage.
//!
//! Invariants
//! - Every reply to a tracked request passes through [`PopTracker::complete`], wherever the command ran.
//! - An id is either confirmed or returned, never both. A blocked client's retries share an id until one of them has an
//!   unknown outcome.
//! - The limits on each connection's outstanding replies and output bound the state.

mod settlements;

use foldhash::HashMap;

use crate::base::clock;
use crate::base::config::Durability;
use crate::base::error::ErrorCode;
use crate::base::limits::HALF_CLOSED_POP_MS_MAX;
use crate::base::slot::slot_of;
use crate::catalog::{Catalog, Feature};
use crate::client::{CALL_ID_BIT, Client, Clients, INTERNAL_CLIENT, OutputState};
use crate::command::mutation::{self, Trailer};
use crate::command::pops::{first_string, replace_pop_id};
use crate::command::{Flags, Spec};
use crate::net::resp::{Args, Failure, Span, decode_unavailable, encode_unavailable};
use crate::shard::{Caller, POP_TRACKER_CLIENT, ResumedWait};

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
    /// Under `pop-redelivery`, a pop is confirmed only once the socket has its reply. Otherwise the output buffer is
    /// enough: the client of a connection that breaks later may have read the reply.
    awaits_socket: bool,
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
    client: u64,
    seq: u32,
    pop: PopRef,
    reply_bytes: usize,
    awaits_socket: bool,
    stage: ReplyStage,
}

/// Where an unsent reply is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReplyStage {
    /// It waits for earlier replies, or for all voters.
    Slot,
    /// In the client's output buffer.
    Buffer,
    /// In the send that is in flight.
    Transport,
}

#[derive(Default)]
pub struct PopTracker {
    /// By client id and the sequence number of the reply.
    requests: HashMap<(u64, u32), TrackedRequest>,
    /// The last pop id. The first is random, which keeps cores, nodes and restarts apart.
    last_pop_id: Option<u64>,
    unsent: Vec<RepliedPop>,
    pub settlements: Settlements,
}

impl PopTracker {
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
            awaits_socket: catalog.redelivers_pops(),
            is_reply_replaced: false,
            command: is_kept.then(|| {
                Box::new(KeptCommand {
                    spec,
                    bytes: bytes.to_vec(),
                    durability,
                })
            }),
        };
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

    /// Stops following the request of a client that has gone, and that will get no reply.
    pub fn forget(&mut self, caller: &Caller) {
        self.requests.remove(&(caller.client, caller.seq));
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
            self.settlements.on_write_done(caller.seq, &encoded(write));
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
        let mut outcome = None;
        let reply_bytes = client.complete_request(caller, &mut |out| {
            let start = out.len();
            write(out);
            outcome = Some(request.outcome(&out[start..]));
        });
        match outcome.unwrap_or_else(|| request.outcome(&encoded(write))) {
            PopOutcome::Nothing => {}
            PopOutcome::Unknown => request.return_pop(id, &mut self.settlements),
            PopOutcome::Popped { slot } => {
                let (pop, is_output) = (PopRef { id, slot }, client.has_output_reply(caller.seq));
                match is_output && !request.awaits_socket {
                    true => self.settlements.add_delivered(pop, reply_bytes),
                    false => self.unsent.push(RepliedPop {
                        client: caller.client,
                        seq: caller.seq,
                        pop,
                        reply_bytes,
                        awaits_socket: request.awaits_socket,
                        stage: if is_output {
                            ReplyStage::Buffer
                        } else {
                            ReplyStage::Slot
                        },
                    }),
                }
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
        if outcome != PopOutcome::Nothing {
            request.return_pop(id, &mut self.settlements);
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
        for replied in self
            .unsent
            .extract_if(.., |pop| (pop.client, pop.seq) == key)
        {
            self.settlements.add_undelivered(replied.pop);
        }
        if let Some(request) = self.requests.get_mut(&key) {
            request.is_reply_replaced = true;
        }
    }

    /// Settles the pops whose replies have been sent, or never will be. Call it right before each flush of the clients'
    /// output.
    #[inline]
    pub fn before_flush(&mut self, clients: &mut impl Clients) {
        if self.unsent.is_empty() {
            return;
        }
        let settlements = &mut self.settlements;
        self.unsent.retain_mut(|replied| {
            match replied.advance(clients) {
                Some(true) => settlements.add_delivered(replied.pop, replied.reply_bytes),
                Some(false) => settlements.add_undelivered(replied.pop),
                None => return true,
            }
            false
        });
    }
}

impl RepliedPop {
    /// Follows the reply up to the coming flush. Returns whether it counts as delivered, once that is known.
    fn advance(&mut self, clients: &mut impl Clients) -> Option<bool> {
        let output = clients.output_state(self.client);
        match output {
            OutputState::Drained => return Some(true),
            OutputState::Broken => return Some(false),
            OutputState::InProcess | OutputState::Idle | OutputState::Sending => {}
        }
        if self.stage == ReplyStage::Slot && clients.client(self.client)?.has_output_reply(self.seq)
        {
            self.stage = ReplyStage::Buffer;
        }
        match (self.stage, output) {
            (ReplyStage::Buffer, _) if !self.awaits_socket => return Some(true),
            (ReplyStage::Buffer, OutputState::InProcess) => return Some(true),
            (ReplyStage::Buffer, OutputState::Idle) => self.stage = ReplyStage::Transport,
            (ReplyStage::Transport, OutputState::Idle) => return Some(true),
            _ => {}
        }
        None
    }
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
        let mut add = |slot| settlements.add_undelivered(PopRef { id, slot });
        let Some(command) = &self.command else {
            return add(self.slot);
        };
        let mut spans = Vec::new();
        let args = command.args(&mut spans);
        command
            .spec
            .for_each_key(args, |index| add(slot_of(args.get(index))));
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
