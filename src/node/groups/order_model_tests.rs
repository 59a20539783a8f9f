//! A randomized test of a connection's order on a node of a partitioned cluster. The clients' state, the rules of
//! `shard/connection_order.rs` and the forwarder are real; the two groups' logs are a model. Slots are paused, resumed,
//! locked and handed over, and calls are refused, find no room, lose their responses and time out.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;

use crate::base::config::Durability;
use crate::base::slot::Placement;
use crate::base::slot_owners::{Claim, SlotOwners};
use crate::base::slot_set::SlotSet;
use crate::client::Client;
use crate::command::cross_group::LOCKED_REPLY;
use crate::command::{Rng, by_name, mutation};
use crate::node::cluster::group_map::tests::group_led_by;
use crate::node::cluster::group_map::{GroupMap, LocalPause};
use crate::node::order::remote::{Outcome, RemoteReplies, commands_of_request};
use crate::node::order::submission::internal_caller;
use crate::rt::test_rng::scaled_rounds;
use crate::shard::connection_order::ConnectionOrder;
use crate::shard::{Caller, ForwardedCommand, Handback, OnLock};

use super::forwarder::{ForwardedCommandReply, Forwarder};

const LOCAL: u16 = 0;
const REMOTE: u16 = 100;
/// The slot that the local group pauses, and may hand over.
const MOVING_SLOT: u16 = 5;
const SLOTS: [u16; 4] = [MOVING_SLOT, MOVING_SLOT, 6, 200];

/// A rule that a run leaves out, to show that the model needs it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Omitted {
    MayRoute,
    MayJoinBatch,
    Handback,
    MayRequeue,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SlotState {
    Served,
    Paused,
    HandedOver,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Answer {
    /// Holds the position of the run in `Model::runs`.
    Ran(usize),
    Refused,
    Unknown,
}

struct Request {
    caller: Caller,
    slot: u16,
    answer: Option<Answer>,
}

struct Model {
    rng: Rng,
    omitted: Option<Omitted>,
    expects_locks: bool,
    now_ms: u64,
    clients: [Client; 2],
    /// A request's index is its id.
    requests: Vec<Request>,
    batch_number: u64,
    open_batch: Vec<usize>,
    submitted_batches: VecDeque<Vec<usize>>,
    /// What the core has yet to pass to the forwarder.
    forwards: VecDeque<ForwardedCommand>,
    forwarder: Forwarder,
    map: GroupMap,
    /// The id, the group and the request of each call that has not arrived.
    calls: Vec<(u64, u16, Bytes)>,
    responses: Vec<(u64, Outcome<RemoteReplies>)>,
    lock_backoffs: Vec<u64>,
    moving_slot: SlotState,
    pause_count: u64,
    slot_change_count: u32,
    locked_slots: BTreeSet<u16>,
    /// The ids of the requests, in the order in which they ran.
    runs: Vec<usize>,
}

impl Model {
    fn new(seed: u64, omitted: Option<Omitted>) -> Model {
        let mut map = GroupMap::default();
        map.merge(group_led_by(LOCAL..REMOTE, 1, 0));
        map.merge(group_led_by(REMOTE..16384, 2, 0));
        let mut model = Model {
            rng: Rng::new(seed),
            omitted,
            expects_locks: seed.is_multiple_of(2),
            now_ms: 0,
            clients: Default::default(),
            requests: Vec::new(),
            batch_number: 1,
            open_batch: Vec::new(),
            submitted_batches: VecDeque::new(),
            forwards: VecDeque::new(),
            forwarder: Forwarder::default(),
            map,
            calls: Vec::new(),
            responses: Vec::new(),
            lock_backoffs: Vec::new(),
            moving_slot: SlotState::Served,
            pause_count: 0,
            slot_change_count: 1,
            locked_slots: BTreeSet::new(),
            runs: Vec::new(),
        };
        model.update_map();
        model
    }

    fn random_below(&mut self, bound: usize) -> usize {
        (self.rng.next_u64() % bound as u64) as usize
    }

    fn is_served_by(&self, group: u16, slot: u16) -> bool {
        match (slot, self.moving_slot) {
            (MOVING_SLOT, SlotState::Paused) => false,
            (MOVING_SLOT, SlotState::HandedOver) | (REMOTE.., _) => group == REMOTE,
            _ => group == LOCAL,
        }
    }

    /// Dispatches a client's next request, as `request/routing.rs` does.
    fn send(&mut self) {
        let (connection, slot, is_read) = (
            self.random_below(2),
            SLOTS[self.random_below(4)],
            self.random_below(3) == 0,
        );
        let (target, is_local) = (Placement::Slot(slot), self.is_served_by(LOCAL, slot));
        let client = &mut self.clients[connection];
        let in_flight = client.in_flight();
        let may_route = client
            .order
            .may_route(target, self.slot_change_count, in_flight)
            || self.omitted == Some(Omitted::MayRoute);
        let may_send = match is_local {
            true if !self.expects_locks || self.omitted == Some(Omitted::MayJoinBatch) => true,
            true => client.order.may_join_batch(self.batch_number, in_flight),
            false => client.order.may_forward(target, in_flight),
        };
        if !may_route || !may_send || in_flight.ordered > 6 {
            return;
        }
        let (id, seq) = (self.requests.len(), client.reserve_ordered_reply());
        let caller = Caller {
            client: connection as u64,
            seq,
            is_read,
            ..internal_caller(0)
        };
        self.requests.push(Request {
            caller,
            slot,
            answer: None,
        });
        if is_local {
            client.order.on_batched(self.batch_number, seq);
            self.open_batch.push(id);
        } else {
            client.order.on_forwarded(target);
            self.forward(id, None);
        }
    }

    fn forward(&mut self, id: usize, returned_by_group: Option<Handback>) {
        let Request { caller, slot, .. } = self.requests[id];
        let mut command = Vec::new();
        let write = ["del", "copy"][id % 2];
        let name = by_name(if caller.is_read { "get" } else { write }.as_bytes()).unwrap();
        mutation::write_slices(&mut command, name.id, slot, 0, &[&id.to_le_bytes()]);
        self.forwards.push_back(ForwardedCommand {
            caller,
            placement: Placement::Slot(slot),
            command,
            durability: Durability::High,
            returned_by_group,
        });
    }

    fn run(&mut self, id: usize) -> usize {
        self.runs.push(id);
        self.runs.len() - 1
    }

    fn answer(&mut self, caller: Caller, answer: Answer) {
        let is_same = |request: &&mut Request| {
            (request.caller.client, request.caller.seq) == (caller.client, caller.seq)
        };
        let request = self.requests.iter_mut().rfind(is_same).unwrap();
        assert_eq!(request.answer.replace(answer), None);
        self.clients[caller.client as usize].complete(caller.seq, true, &mut |_| {});
    }

    /// Applies the oldest batch, and declines commands as `shard/ownership.rs` does.
    fn apply_batch(&mut self) {
        for id in self.submitted_batches.pop_front().unwrap_or_default() {
            let Request { caller, slot, .. } = self.requests[id];
            let is_served = self.is_served_by(LOCAL, slot);
            if is_served && !self.locked_slots.contains(&slot) {
                let position = self.run(id);
                self.answer(caller, Answer::Ran(position));
                continue;
            }
            let on_lock = self.expects_locks.then_some(OnLock::Retry);
            let is_needed = Handback::is_needed(Placement::Slot(slot), on_lock, true)
                && self.omitted != Some(Omitted::Handback);
            self.forward(
                id,
                is_needed.then_some(Handback {
                    group: LOCAL,
                    pause_count: self.pause_count,
                }),
            );
        }
    }

    fn poll_forwarder(&mut self) {
        for command in self.forwards.drain(..) {
            self.forwarder.push(command, false, &self.map, self.now_ms);
        }
        let leader_of = |id| {
            self.map
                .leader(id)
                .map(|leader| (leader.id, leader.address.clone()))
        };
        let (calls, leaderless) = self.forwarder.take_calls(&self.map, leader_of, self.now_ms);
        for call in calls {
            self.calls.push((
                call.id,
                call.group,
                self.forwarder.request(call.id).to_bytes(),
            ));
        }
        for (queue, _) in leaderless {
            self.forwarder.on_lookup_done(queue);
        }
    }

    /// Has a group run a call, or refuse it.
    fn serve_call(&mut self) {
        if self.calls.is_empty() {
            return;
        }
        let index = self.random_below(self.calls.len());
        let (call, group, request) = self.calls.swap_remove(index);
        // A call that has timed out may still run at any time, and its commands promise no order.
        if !self.forwarder.is_in_flight(call) {
            return;
        }
        if self.random_below(8) == 0 {
            return self.responses.push((call, Outcome::Refused));
        }
        let mut replies = Vec::new();
        for command in commands_of_request(&request).unwrap() {
            let id = usize::from_le_bytes(
                mutation::first_argument(command)
                    .unwrap()
                    .try_into()
                    .unwrap(),
            );
            let slot = self.requests[id].slot;
            replies.push(match self.is_served_by(group, slot) {
                false => Bytes::new(),
                true if self.locked_slots.contains(&slot) => LOCKED_REPLY.into(),
                true => format!(":{}", self.run(id)).into(),
            });
        }
        let outcome = match self.random_below(8) {
            0 => Outcome::Unknown,
            _ => Outcome::Done(RemoteReplies { index: 1, replies }),
        };
        self.responses.push((call, outcome));
    }

    fn deliver_response(&mut self) {
        if !self.responses.is_empty() {
            let index = self.random_below(self.responses.len());
            let (call, outcome) = self.responses.swap_remove(index);
            let backoff = match outcome {
                Outcome::Refused if call % 2 == 0 => {
                    let needs = [(); 16].map(|()| self.random_below(2) as u8);
                    self.forwarder.on_no_room(call, &needs, &self.map)
                }
                outcome => self.forwarder.on_call_done(call, outcome, &self.map),
            };
            self.lock_backoffs.extend(backoff.map(|_| call));
        }
    }

    /// Answers the clients, or sends returned commands again, as `event_loop/group_steps.rs` does.
    fn deliver_replies(&mut self) {
        let mut end_seqs = self.clients.each_ref().map(Client::seq_after_last_request);
        let mut requeued = Vec::new();
        for reply in self.forwarder.take_replies().into_iter().rev() {
            let ForwardedCommandReply {
                caller,
                result,
                returned_command,
                ..
            } = reply;
            assert!(
                returned_command.is_none() || !self.expects_locks,
                "under `keyspace-scope cluster`, a pause refuses no command"
            );
            let (client, end_seq) = (
                &mut self.clients[caller.client as usize],
                &mut end_seqs[caller.client as usize],
            );
            if let Some(command) = returned_command
                && (ConnectionOrder::may_requeue(
                    caller.seq,
                    command.placement,
                    *end_seq,
                    client.in_flight(),
                ) || self.omitted == Some(Omitted::MayRequeue))
            {
                *end_seq = caller.seq;
                client.order.on_requeued(self.slot_change_count);
                requeued.push(*command);
                continue;
            }
            let answer = match result {
                Ok(reply) => Answer::Ran(str::from_utf8(&reply[1..]).unwrap().parse().unwrap()),
                Err(reason) if reason.had_no_effect() => Answer::Refused,
                Err(_) => Answer::Unknown,
            };
            self.answer(caller, answer);
        }
        self.forwards.extend(requeued.into_iter().rev());
    }

    /// Logs the next step of a move. A locked slot is not paused.
    fn step_move(&mut self) {
        let hands_over = self.random_below(12) == 0;
        self.moving_slot = match self.moving_slot {
            SlotState::Served if !self.locked_slots.contains(&MOVING_SLOT) => {
                self.pause_count += 1;
                SlotState::Paused
            }
            SlotState::Paused if hands_over => SlotState::HandedOver,
            SlotState::Paused => SlotState::Served,
            _ => return,
        };
        self.slot_change_count += 1;
    }

    /// The map follows the log with a delay.
    fn update_map(&mut self) {
        let moving = SlotSet::from_slots([MOVING_SLOT]);
        if self.moving_slot == SlotState::HandedOver {
            self.map.merge_owners(&SlotOwners::with_claim(
                &moving,
                Claim {
                    owner: REMOTE,
                    epoch: 1,
                },
            ));
        }
        let slots =
            SlotSet::from_slots((self.moving_slot == SlotState::Paused).then_some(MOVING_SLOT));
        self.map.set_local_pause(LocalPause {
            group: LOCAL,
            slots,
            count: self.pause_count,
        });
        self.forwarder.schedule_poll();
    }

    fn step(&mut self, is_settling: bool) {
        match self.random_below(32) {
            0..8 if !is_settling => self.send(),
            8..11 if !self.open_batch.is_empty() => {
                self.submitted_batches
                    .push_back(std::mem::take(&mut self.open_batch));
                self.batch_number += 1;
            }
            11..14 => self.apply_batch(),
            14..18 => self.poll_forwarder(),
            18..21 => self.serve_call(),
            21..24 => self.deliver_response(),
            24..26 => self.deliver_replies(),
            26 => self.update_map(),
            27 if !is_settling || self.moving_slot == SlotState::Paused => self.step_move(),
            28 => {
                let slot = SLOTS[self.random_below(4)];
                let is_paused = slot == MOVING_SLOT && self.moving_slot == SlotState::Paused;
                if !self.locked_slots.remove(&slot)
                    && self.expects_locks
                    && !is_settling
                    && !is_paused
                {
                    self.locked_slots.insert(slot);
                }
            }
            29 => self
                .lock_backoffs
                .drain(..)
                .for_each(|call| self.forwarder.end_backoff(call)),
            30 => {
                self.now_ms += if self.random_below(12) == 0 {
                    20_000
                } else {
                    10
                };
                let leader_of = |id| self.map.leader(id).map(|leader| leader.id);
                self.forwarder.expire(&self.map, leader_of, self.now_ms);
            }
            _ => {}
        }
    }

    /// The first violation of a connection's order, if any.
    fn violation(&self) -> Option<String> {
        let mut write_positions = vec![None; self.requests.len()];
        for (position, id) in self.runs.iter().enumerate() {
            if !self.requests[*id].caller.is_read
                && write_positions[*id].replace(position).is_some()
            {
                return Some(format!("write {id} ran twice"));
            }
        }
        // For each connection and slot: where the last write ran, and where the last read that was answered did.
        let mut last = std::collections::BTreeMap::new();
        for (id, request) in self.requests.iter().enumerate() {
            let position = match request.answer.expect("every request is answered") {
                Answer::Refused if write_positions[id].is_some() => {
                    return Some(format!("refused write {id} ran"));
                }
                Answer::Ran(position) => Some(position),
                Answer::Refused | Answer::Unknown => write_positions[id],
            };
            let (last_write, last_read) = last
                .entry((request.caller.client, request.slot))
                .or_insert((None, None));
            if position.is_some()
                && (position < *last_write || !request.caller.is_read && position < *last_read)
            {
                return Some(format!("request {id} overtook an earlier one"));
            }
            let last = if request.caller.is_read {
                last_read
            } else {
                last_write
            };
            *last = position.max(*last);
        }
        None
    }
}

fn run_seed(seed: u64, omitted: Option<Omitted>) -> Model {
    let mut model = Model::new(seed, omitted);
    (0..1500).for_each(|_| model.step(false));
    for _ in 0..100_000 {
        if model.clients.iter().all(Client::is_idle) {
            return model;
        }
        model.step(true);
    }
    panic!("seed {seed}: a request is never answered");
}

#[test]
fn commands_on_a_slot_run_once_and_in_order_or_are_refused() {
    let mut counts = [0; 3];
    for seed in 1..=scaled_rounds(1000) {
        let model = run_seed(seed, None);
        assert_eq!(model.violation(), None, "seed {seed}");
        for request in &model.requests {
            counts[match request.answer {
                Some(Answer::Ran(_)) => 0,
                Some(Answer::Refused) => 1,
                _ => 2,
            }] += 1;
        }
    }
    let [ran, refused, unknown] = counts;
    assert!(
        refused > 0 && unknown > 0 && ran > 2 * (refused + unknown),
        "{counts:?}"
    );
}

#[test]
fn each_rule_prevents_a_violation() {
    for omitted in [
        Omitted::MayRoute,
        Omitted::MayJoinBatch,
        Omitted::Handback,
        Omitted::MayRequeue,
    ] {
        let finds_violation = |seed| run_seed(seed, Some(omitted)).violation().is_some();
        assert!((1..=1000).any(finds_violation), "{omitted:?}");
    }
}
