//! Follows the pops of this core's clients from the request until the reply is sent, so that elements which reach no
//! client go back (`command/pops.rs`). It also keeps each blocking write, whose wait may have to be resumed after an
//! outage.
//!
//! Invariants
//! - Every reply to a write passes through [`PopTracker::complete`], wherever the command ran.
//! - A pop's elements are either given to the client or put back, never both. For a pop with an id, the leader decides.
//! - A write of the tracker is repeated only after a refusal, never after an unknown outcome.
//! - The limits on each connection's outstanding replies bound the state.

use foldhash::HashMap;

use crate::base::clock;
use crate::base::limits::{HALF_CLOSED_POP_MS_MAX, POP_CONFIRMATION_TIMEOUT_MS};
use crate::base::slot::slot_of;
use crate::client::{CALL_ID_BIT, Client, Clients, INTERNAL_CLIENT};
use crate::command::mutation::{self, Trailer};
use crate::command::pops::{CONFIRM_ID, Popped, popped_key, put_back_command};
use crate::command::{Flags, Spec};
use crate::data::value::Text;
use crate::net::resp::{Error, encode_error};
use crate::node::order::submission::internal_caller;
use crate::shard::{Caller, POP_TRACKER_CLIENT, ResumedWait};

/// The codes of the errors after which a write is known not to have run, and may succeed later.
const REFUSAL_CODES: [&[u8]; 5] = [
    b"-CLUSTERDOWN",
    b"-LOADING",
    b"-TRYAGAIN",
    b"-BUSY",
    b"-MISCONF",
];

const HALF_CLOSED_ERROR: Error = Error::from_static(
    "TRYAGAIN the connection was closed during the pop, so its elements go back",
);

/// A pop or blocking write that awaits its reply.
pub struct TrackedRequest {
    pub spec: &'static Spec,
    /// The command, in the encoding of the log.
    pub command: Vec<u8>,
    pub wait: ResumedWait,
    /// The id under which the pop awaits confirmation.
    pop_id: Option<u64>,
    /// The client gets an error instead of the reply.
    is_reply_replaced: bool,
}

/// A pop that has an id and has taken elements.
struct RepliedPop {
    client: u64,
    seq: u32,
    db: u8,
    key: Text,
    id: u64,
    /// When a flush first left the reply unsent.
    unsent_since_ms: Option<u64>,
}

/// One of the tracker's own writes: a confirmation, or a push that undoes a pop.
pub struct TrackerWrite {
    pub caller: Caller,
    pub slot: u16,
    pub command: Vec<u8>,
}

#[derive(Default)]
pub struct PopTracker {
    /// By client id and the sequence number of the reply.
    requests: HashMap<(u64, u32), TrackedRequest>,
    /// The last pop id. The first is random, which keeps cores, nodes and restarts apart.
    last_pop_id: Option<u64>,
    /// Pops whose replies are in their clients' output.
    unsent: Vec<RepliedPop>,
    /// Pops whose replies were sent, to be confirmed.
    sent: Vec<RepliedPop>,
    /// Pops to undo, in the order in which they ran, each with its database.
    undelivered: Vec<(u8, Popped)>,
    /// The tracker's writes in flight, by sequence number.
    writes: HashMap<u32, Vec<u8>>,
    last_write_seq: u32,
    /// Writes to submit again, in their original order.
    refused: Vec<Vec<u8>>,
}

impl PopTracker {
    /// Starts following a pop or blocking write. With `needs_confirmation`, a pop's command gets an id. Returns the
    /// command to submit.
    #[inline]
    pub fn track(
        &mut self,
        (client, caller): (&mut Client, &Caller),
        (spec, mut command): (&'static Spec, Vec<u8>),
        wait: ResumedWait,
        needs_confirmation: bool,
    ) -> &[u8] {
        let pop_id = (needs_confirmation && spec.flags.has(Flags::POP)).then(|| {
            let id = self
                .last_pop_id
                .unwrap_or_else(rand::random)
                .wrapping_add(1);
            mutation::add_trailer(&mut command, 0, Trailer::PopId, &id.to_le_bytes());
            *self.last_pop_id.insert(id)
        });
        client.tracked_requests += 1;
        let request = TrackedRequest {
            spec,
            command,
            wait,
            pop_id,
            is_reply_replaced: false,
        };
        let entry = self.requests.entry((caller.client, caller.seq));
        &entry.insert_entry(request).into_mut().command
    }

    pub fn request(&self, caller: &Caller) -> Option<&TrackedRequest> {
        self.requests.get(&(caller.client, caller.seq))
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
            self.on_write_done(caller.seq, &encoded(write));
            return 0;
        }
        let request = self.requests.remove(&(caller.client, caller.seq));
        if let (Some(client), Some(_)) = (&mut client, &request) {
            client.tracked_requests -= 1;
        }
        let Some(request) = request.filter(|request| request.spec.flags.has(Flags::POP)) else {
            return client.map_or(0, |client| client.complete_request(caller, write));
        };
        let Some(client) = client else {
            self.undo(&request, &encoded(write));
            return 0;
        };
        if has_given_up(client, &request) {
            let mut reply = encoded(write);
            if self.undo(&request, &reply) {
                reply.clear();
                if !client.blocking.is_cancelling() {
                    encode_error(&HALF_CLOSED_ERROR, &mut reply);
                }
            }
            return client.complete_request(caller, &mut |out| out.extend_from_slice(&reply));
        }
        let Some(id) = request.pop_id.filter(|_| !request.is_reply_replaced) else {
            return client.complete_request(caller, write);
        };
        let mut is_written = false;
        let mut write_and_record = |out: &mut Vec<u8>| {
            let start = out.len();
            write(out);
            self.await_send(caller, &request, id, &out[start..]);
        };
        let bytes = client.complete_request(caller, &mut |out| {
            is_written = true;
            write_and_record(out);
        });
        // A client that has turned its replies off wants the elements dropped.
        if !is_written {
            write_and_record(&mut Vec::new());
        }
        bytes
    }

    fn await_send(&mut self, caller: &Caller, request: &TrackedRequest, id: u64, reply: &[u8]) {
        let first_argument = mutation::first_argument(&request.command).unwrap_or_default();
        if let Some(key) = popped_key(request.spec, first_argument, reply)
            && let Some(header) = mutation::parse_header(&request.command)
        {
            self.unsent.push(RepliedPop {
                client: caller.client,
                seq: caller.seq,
                db: header.db,
                key: Text::from_bytes(key),
                id,
                unsent_since_ms: None,
            });
        }
    }

    /// Arranges for the elements in an undeliverable reply to go back. Returns whether there are any.
    #[cold]
    fn undo(&mut self, request: &TrackedRequest, reply: &[u8]) -> bool {
        let mut spans = Vec::new();
        let popped = mutation::parse_header(&request.command).and_then(|header| {
            let args = mutation::parse_args(&request.command, header, &mut spans)?;
            Some((
                header.db,
                Popped::from_encoded_reply(request.spec, args, reply)?,
            ))
        });
        let has_elements = popped.is_some();
        self.undelivered
            .extend(popped.filter(|_| request.pop_id.is_none()));
        has_elements
    }

    /// Records that the client gets an error instead of this reply, which therefore must not be confirmed.
    #[cold]
    pub fn on_reply_replaced(&mut self, caller: &Caller) {
        let key = (caller.client, caller.seq);
        self.unsent.retain(|pop| (pop.client, pop.seq) != key);
        if let Some(request) = self.requests.get_mut(&key) {
            request.is_reply_replaced = true;
        }
    }

    /// Finds the pops whose replies have been sent. Call it right after the clients' output is flushed.
    #[inline]
    pub fn on_flushed(&mut self, clients: &mut impl Clients) {
        if self.unsent.is_empty() {
            return;
        }
        let now_ms = clock::monotonic_ms();
        let mut replied = std::mem::take(&mut self.unsent);
        for mut pop in replied.drain(..) {
            match clients.client(pop.client) {
                Some(client) if client.has_sent_reply(pop.seq) => self.sent.push(pop),
                // An in-process call ends with the flush that delivers its reply.
                None if pop.client & CALL_ID_BIT != 0 && pop.unsent_since_ms.is_none() => {
                    self.sent.push(pop)
                }
                None => {}
                Some(_) => {
                    let since_ms = *pop.unsent_since_ms.get_or_insert(now_ms);
                    if now_ms < since_ms + POP_CONFIRMATION_TIMEOUT_MS {
                        self.unsent.push(pop);
                    }
                }
            }
        }
        if self.unsent.is_empty() {
            self.unsent = replied;
        }
    }

    #[inline]
    pub fn has_confirmations(&self) -> bool {
        !self.sent.is_empty()
    }

    /// Takes the confirmations for `core` to submit: one write for each key.
    pub fn take_confirmations(&mut self, core: usize) -> Vec<TrackerWrite> {
        let mut sent = std::mem::take(&mut self.sent);
        sent.sort_by(|one, other| (one.db, one.key.bytes()).cmp(&(other.db, other.key.bytes())));
        let mut writes = Vec::new();
        for pops in sent.chunk_by(|one, next| (one.db, &one.key) == (next.db, &next.key)) {
            let ids: Vec<u8> = pops.iter().flat_map(|pop| pop.id.to_le_bytes()).collect();
            let (key, mut command) = (pops[0].key.as_bytes(), Vec::new());
            mutation::write_slices(
                &mut command,
                CONFIRM_ID,
                slot_of(&key),
                pops[0].db,
                &[&key, &ids],
            );
            writes.push(self.start_write(core, command));
        }
        sent.clear();
        self.sent = sent;
        writes
    }

    /// Adds pops to undo, each with its database. Returns whether any pop waits to be undone.
    #[inline]
    pub fn add_undelivered(&mut self, pops: Vec<(u8, Popped)>) -> bool {
        self.undelivered.extend(pops);
        !self.undelivered.is_empty()
    }

    /// Takes the pushes for `core` to submit. They undo the newest pop first, which restores the order of a list.
    pub fn take_put_backs(&mut self, core: usize) -> Vec<TrackerWrite> {
        let undelivered = std::mem::take(&mut self.undelivered);
        let put_back = |(db, popped): (u8, Popped)| {
            let (key, mut command) = (popped.key.as_bytes(), Vec::new());
            let (spec, args) = put_back_command(&key, popped.source, &popped.elements);
            mutation::write(&mut command, spec.id, slot_of(&key), db, args.args());
            self.start_write(core, command)
        };
        undelivered.into_iter().rev().map(put_back).collect()
    }

    /// Takes the refused writes, for `core` to submit again.
    pub fn take_refused(&mut self, core: usize) -> Vec<TrackerWrite> {
        let refused = std::mem::take(&mut self.refused).into_iter();
        refused
            .map(|command| self.start_write(core, command))
            .collect()
    }

    fn start_write(&mut self, core: usize, command: Vec<u8>) -> TrackerWrite {
        self.last_write_seq = self.last_write_seq.wrapping_add(1);
        self.writes.insert(self.last_write_seq, command.clone());
        TrackerWrite {
            caller: Caller {
                client: POP_TRACKER_CLIENT,
                seq: self.last_write_seq,
                ..internal_caller(core)
            },
            slot: mutation::parse_header(&command)
                .expect("an encoded command")
                .slot,
            command,
        }
    }

    fn on_write_done(&mut self, seq: u32, reply: &[u8]) {
        let Some(command) = self.writes.remove(&seq).filter(|_| reply.starts_with(b"-")) else {
            return;
        };
        if REFUSAL_CODES.iter().any(|code| reply.starts_with(code)) {
            self.refused.push(command);
        } else if mutation::parse_header(&command).is_some_and(|header| header.id != CONFIRM_ID) {
            let error = String::from_utf8_lossy(reply[1..].trim_ascii_end());
            tracing::warn!(
                "popped elements reached no client, and may be lost: putting them back failed: {error}"
            );
        }
    }
}

/// Whether a client that has closed its side of the connection is assumed to read no more.
fn has_given_up(client: &Client, request: &TrackedRequest) -> bool {
    client.has_peer_closed
        && (client.blocking.is_cancelling()
            || clock::monotonic_ms() > request.wait.started_ms + HALF_CLOSED_POP_MS_MAX)
}

fn encoded(write: &mut dyn FnMut(&mut Vec<u8>)) -> Vec<u8> {
    let mut reply = Vec::new();
    write(&mut reply);
    reply
}
