//! A randomized test that runs the sequencers of three nodes on a model of a Raft log, with random elections, message
//! losses and delays. A sequencer puts a node's *batches* of commands into the log; a follower forwards them to the
//! leader.

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, HashSet, VecDeque};

use bytes::Bytes;
use futures::channel::oneshot;

use crate::base::error::Unavailable;
use crate::base::limits::{BATCH_TIMEOUT_MS, ENTRY_BYTES_SOFT};
use crate::command::Rng;
use crate::node::order::entry::{self, RESERVED_HEADER_BYTES};
use crate::node::order::forward::{CallPipelining, ForwardCall, ForwardCallResult};
use crate::node::order::forwarded::{AcceptedCalls, ForwardResponder, ForwardedBatch};
use crate::node::order::read_index::ReadIndex;
use crate::node::order::remote::Outcome;
use crate::node::order::submission::Submission;
use crate::node::raft_status::{Proposer, RaftRole, RaftStatus};
use crate::rt::test_rng::scaled_rounds;
use crate::shard::BatchOrigin;
use crate::storage::log::Position;

use super::{Outgoing, SequencerState};

const NODES: usize = 3;

/// One in this many seeds uses large batches.
const LARGE_BATCH_SEED_INTERVAL: u64 = 25;

/// A fake Raft group: the node's status as it sees it, and the accepted proposals.
struct FakeGroup {
    raft_status: Cell<RaftStatus>,
    accepted_proposals: RefCell<Vec<(u64, Bytes)>>,
    /// A leadership transfer is in progress, so proposals are rejected.
    is_transferring: Cell<bool>,
}

impl Proposer for FakeGroup {
    fn raft_status(&self) -> RaftStatus {
        self.raft_status.get()
    }

    fn last_index(&self) -> u64 {
        unreachable!("the model does not pipeline")
    }

    fn propose(&self, term: u64, tag: u64, payload: Bytes, _sync: bool) -> Result<(), Unavailable> {
        // An entry is logged in `term` or not at all: the sequencer's status may be stale.
        if self.is_transferring.get() || term != self.raft_status.get().term {
            return Err(Unavailable::NoLeader);
        }
        self.accepted_proposals.borrow_mut().push((tag, payload));
        Ok(())
    }
}

/// A log entry. `proposer` holds the proposing node and its local id (*tag*) for the proposal.
#[derive(Clone)]
struct LogEntry {
    term: u64,
    proposer: Option<(usize, u64)>,
    payload: Bytes,
}

struct Node {
    state: SequencerState,
    group: FakeGroup,
    /// The number of applied log entries.
    applied_count: usize,
    /// The tags of proposals that a new leader has superseded. This node has not been told of their failure yet.
    superseded_tags: Vec<u64>,
    accepted_calls: AcceptedCalls,
}

/// A message of the RPC that forwards batches: a request (follower, leader, batches) or a response (follower, call id,
/// result).
enum ForwardMessage {
    Request(usize, usize, ForwardCall),
    Response(usize, u64, oneshot::Receiver<Result<(), Unavailable>>),
}

/// A submitted batch. The test stores the batch's index in `BatchOrigin::core` to identify it.
struct SubmittedBatch {
    node: usize,
    is_read_only: bool,
    /// The length of the committed log at submission.
    committed_log_len: usize,
    /// The log index at which the batch ran, or its error.
    outcome: Option<Result<usize, Unavailable>>,
}

struct ModelCluster {
    rng: Rng,
    /// Some batches are so large that only a few fit into an entry.
    uses_large_batches: bool,
    now_ms: u64,
    log: Vec<LogEntry>,
    leader: usize,
    term: u64,
    /// Entries of the leader that are not committed.
    uncommitted_entries: VecDeque<LogEntry>,
    nodes: Vec<Node>,
    forward_messages: Vec<ForwardMessage>,
    read_rounds: Vec<(usize, u64)>,
    submitted_batches: Vec<SubmittedBatch>,
    /// The number of calls that a leader accepted while the previous one was in flight.
    pipelined_calls: usize,
}

impl ModelCluster {
    fn new(seed: u64, pipelines_calls: bool) -> Self {
        let node = |id: usize| Node {
            state: SequencerState::without_pipelining(id as u64 + 1),
            group: FakeGroup {
                raft_status: Cell::default(),
                accepted_proposals: RefCell::default(),
                is_transferring: Cell::default(),
            },
            applied_count: 0,
            superseded_tags: Vec::new(),
            accepted_calls: AcceptedCalls::default(),
        };
        let mut cluster = ModelCluster {
            rng: Rng::new(seed),
            uses_large_batches: seed.is_multiple_of(LARGE_BATCH_SEED_INTERVAL),
            now_ms: 1,
            log: Vec::new(),
            leader: 0,
            term: 0,
            uncommitted_entries: VecDeque::new(),
            nodes: (0..NODES).map(node).collect(),
            forward_messages: Vec::new(),
            read_rounds: Vec::new(),
            submitted_batches: Vec::new(),
            pipelined_calls: 0,
        };
        for node in cluster.nodes.iter_mut().filter(|_| pipelines_calls) {
            node.state.forwarder.pipelining = CallPipelining::Always;
        }
        cluster.elect();
        cluster
    }

    fn random_below(&mut self, bound: usize) -> usize {
        (self.rng.next_u64() % bound as u64) as usize
    }

    /// Elects a random leader, which keeps a random prefix of the uncommitted entries.
    fn elect(&mut self) {
        let survivors = self.random_below(self.uncommitted_entries.len() + 1);
        for (position, entry) in std::mem::take(&mut self.uncommitted_entries)
            .into_iter()
            .enumerate()
        {
            if let Some((node, tag)) = entry.proposer {
                self.nodes[node].superseded_tags.push(tag);
            }
            if position < survivors {
                self.log.push(LogEntry {
                    proposer: None,
                    ..entry
                });
            }
        }
        self.leader = self.random_below(NODES);
        self.term += 1;
        for node in &self.nodes {
            node.group.is_transferring.set(false);
        }
        self.log.push(LogEntry {
            term: self.term,
            proposer: None,
            payload: Bytes::new(),
        });
        for node in 0..NODES {
            // The followers learn of the election now or later.
            if node == self.leader || self.random_below(2) == 0 {
                self.learn_leader(node);
            }
        }
    }

    fn learn_leader(&mut self, node: usize) {
        let role = if node == self.leader {
            RaftRole::Leader { has_quorum: true }
        } else {
            RaftRole::Follower {
                leader: self.leader as u64 + 1,
            }
        };
        let term = self.term;
        self.nodes[node]
            .group
            .raft_status
            .set(RaftStatus { term, role });
        for tag in std::mem::take(&mut self.nodes[node].superseded_tags) {
            self.nodes[node]
                .state
                .on_proposal_failed(tag, &Unavailable::Uncertain);
        }
    }

    fn submit(&mut self) {
        let (node, is_read_only) = (self.random_below(NODES), self.random_below(3) == 0);
        let mut commands = Vec::new();
        if !is_read_only {
            commands.resize(RESERVED_HEADER_BYTES, 0);
            commands.extend((self.submitted_batches.len() as u64).to_le_bytes());
            if self.uses_large_batches && self.random_below(6) == 0 {
                commands.resize(ENTRY_BYTES_SOFT / 3, 0);
            }
        }
        let local = BatchOrigin {
            core: self.submitted_batches.len(),
            ..BatchOrigin::default()
        };
        self.submitted_batches.push(SubmittedBatch {
            node,
            is_read_only,
            committed_log_len: self.log.len(),
            outcome: None,
        });
        let submission = Submission {
            commands,
            local,
            ..Submission::default()
        };
        self.nodes[node].state.submit(submission, self.now_ms);
    }

    /// Polls one node's sequencer, and queues the proposals and requests that it makes.
    fn poll(&mut self, node_index: usize) {
        let node = &mut self.nodes[node_index];
        node.state.poll(&node.group, self.now_ms);
        for (tag, payload) in node.group.accepted_proposals.take() {
            let raft_status = node.group.raft_status.get();
            if node_index == self.leader && raft_status.term == self.term {
                self.uncommitted_entries.push_back(LogEntry {
                    term: self.term,
                    proposer: Some((node_index, tag)),
                    payload,
                });
            } else {
                // The node is no longer the leader, so its proposal will be superseded.
                node.superseded_tags.push(tag);
            }
        }
        if let Some(forward) = node.state.take_forward_call() {
            let leader = forward.leader as usize - 1;
            self.forward_messages
                .push(ForwardMessage::Request(node_index, leader, forward));
        }
        if let Some(round) = node.state.start_read_round(|| self.now_ms) {
            self.read_rounds.push((node_index, round));
        }
        self.collect_outcomes(node_index);
    }

    /// Records the outcome of each batch that a node has applied or failed.
    fn collect_outcomes(&mut self, node_index: usize) {
        let mut applied_now = Vec::new();
        for outgoing in self.nodes[node_index].state.output.queued().drain(..) {
            match outgoing {
                Outgoing::Deliver(delivery) => {
                    let locals = delivery.batches.iter().flat_map(|part| &part.local);
                    let index = delivery.index as usize;
                    applied_now.extend(locals.map(|local| (local.core, Ok(index))));
                }
                Outgoing::ReleaseReplies(..) => panic!("the model does not use durability `all`"),
                Outgoing::RepliesFromLeader(..) => panic!("the model does not proxy batches"),
                Outgoing::FailBatch(local, reason) => applied_now.push((local.core, Err(reason))),
            }
        }
        for (origin, outcome) in applied_now {
            let submitted = &mut self.submitted_batches[origin];
            assert_eq!(submitted.node, node_index);
            assert!(
                submitted.outcome.is_none(),
                "batch {origin} was answered twice"
            );
            submitted.outcome = Some(outcome);
        }
    }

    fn apply(&mut self, node_index: usize) {
        let node = &mut self.nodes[node_index];
        let Some(entry) = self.log.get(node.applied_count) else {
            return;
        };
        node.applied_count += 1;
        let position = Position {
            term: entry.term,
            leader: 1,
            index: node.applied_count as u64,
        };
        if entry.payload.is_empty() {
            node.state.on_empty_entry(position);
        } else {
            let own = entry
                .proposer
                .filter(|(proposer, _)| *proposer == node_index);
            let tag = own.map(|(_, tag)| tag);
            node.state
                .on_committed(position, tag, entry.payload.clone());
        }
        self.collect_outcomes(node_index);
    }

    fn deliver_random_forward_message(&mut self) {
        if self.forward_messages.is_empty() {
            return;
        }
        let position = self.random_below(self.forward_messages.len());
        let lost = self.random_below(6);
        match self.forward_messages.swap_remove(position) {
            ForwardMessage::Request(from, _, forward) if lost == 0 => {
                let result = if self.random_below(2) == 0 {
                    Outcome::Refused
                } else {
                    Outcome::Unknown
                };
                let state = &mut self.nodes[from].state;
                state.on_forward_done(forward.call_id, result, self.now_ms);
            }
            ForwardMessage::Request(from, to, forward) => {
                let leads = matches!(
                    self.nodes[to].group.raft_status.get().role,
                    RaftRole::Leader { .. }
                );
                let (accepted, sender_id) = (&self.nodes[to].accepted_calls, from as u64 + 1);
                let is_next = |call| accepted.is_next(sender_id, call);
                if !leads || !forward.sequence.is_none_or(is_next) {
                    let state = &mut self.nodes[from].state;
                    state.on_forward_done(forward.call_id, Outcome::Refused, self.now_ms);
                    return;
                }
                let parts = entry::decode_batches(&forward.batches).unwrap();
                let (sender, receiver) = oneshot::channel();
                let responder = match forward.sequence {
                    Some(call) => {
                        self.pipelined_calls += usize::from(call.previous.is_some());
                        accepted.accept(sender_id, call, sender, parts.len())
                    }
                    None => ForwardResponder::new(sender, parts.len()),
                };
                for (id, range) in parts {
                    self.nodes[to].state.submit_forwarded_batch(ForwardedBatch {
                        id,
                        commands: forward.batches.slice(range),
                        sync: false,
                        term: forward.term,
                        responder: responder.clone(),
                    });
                }
                self.forward_messages.push(ForwardMessage::Response(
                    from,
                    forward.call_id,
                    receiver,
                ));
            }
            ForwardMessage::Response(from, call, mut receiver) => {
                let result = match receiver.try_recv() {
                    _ if lost == 0 => Outcome::Unknown,
                    Ok(None) => {
                        return self
                            .forward_messages
                            .push(ForwardMessage::Response(from, call, receiver));
                    }
                    Ok(Some(Ok(()))) => Outcome::Done(ForwardCallResult::Applied),
                    Ok(Some(Err(reason))) if reason.had_no_effect() => Outcome::Refused,
                    _ => Outcome::Unknown,
                };
                let state = &mut self.nodes[from].state;
                state.on_forward_done(call, result, self.now_ms);
            }
        }
    }

    fn end_random_read_round(&mut self) {
        if self.read_rounds.is_empty() {
            return;
        }
        let position = self.random_below(self.read_rounds.len());
        let (node_index, round) = self.read_rounds.swap_remove(position);
        let index = (self.random_below(5) > 0).then_some(self.log.len() as u64);
        let leader_ms = (self.random_below(2) == 0).then_some(1);
        let index = index.map(|index| ReadIndex { index, leader_ms });
        let now_ms = self.now_ms;
        self.nodes[node_index]
            .state
            .on_read_round_done(round, index, now_ms);
        self.collect_outcomes(node_index);
    }

    fn step(&mut self) {
        self.now_ms += self.random_below(3) as u64;
        let node_index = self.random_below(NODES);
        match self.random_below(40) {
            0..8 => self.submit(),
            8..18 => self.poll(node_index),
            18..26 => self.apply(node_index),
            26..32 => {
                if let Some(entry) = self.uncommitted_entries.pop_front() {
                    self.log.push(entry);
                }
            }
            32..36 => self.deliver_random_forward_message(),
            36..38 => self.end_random_read_round(),
            38 => match self.random_below(8) {
                0 => self.nodes[node_index].group.is_transferring.set(true),
                1..4 => self.nodes[node_index].group.is_transferring.set(false),
                _ => self.learn_leader(node_index),
            },
            _ if self.random_below(4) == 0 => self.elect(),
            _ => {}
        }
    }

    /// Runs with a stable leader until every batch has an outcome.
    fn run_until_settled(&mut self) {
        self.elect();
        for node in 0..NODES {
            self.learn_leader(node);
        }
        for iteration in 0..400 {
            self.now_ms += 5;
            self.log.extend(self.uncommitted_entries.drain(..));
            for node in 0..NODES {
                self.learn_leader(node);
                while self.nodes[node].applied_count < self.log.len() {
                    self.apply(node);
                }
                self.poll(node);
            }
            for _ in 0..4 {
                self.deliver_random_forward_message();
                self.end_random_read_round();
            }
            if iteration == 300 {
                self.now_ms += 2 * BATCH_TIMEOUT_MS;
                for node in 0..NODES {
                    self.nodes[node].state.check_timeouts(self.now_ms);
                    self.collect_outcomes(node);
                }
            }
        }
    }

    fn check_invariants(&self) {
        let mut log_indexes: HashMap<usize, usize> = HashMap::new();
        let mut order = vec![Vec::new(); NODES];
        let mut names = HashSet::new();
        for (index, entry) in self.log.iter().enumerate() {
            for (name, range) in entry::decode_batches(&entry.payload).unwrap_or_default() {
                assert!(
                    names.insert((name.node, name.number)),
                    "a batch was logged twice"
                );
                // A fence has no commands.
                if range.is_empty() {
                    continue;
                }
                let bytes = entry.payload[range][..8].try_into().unwrap();
                let origin = u64::from_le_bytes(bytes) as usize;
                log_indexes.insert(origin, index + 1);
                order[name.node as usize - 1].push(origin);
            }
        }
        for origins in order {
            assert!(
                origins.is_sorted(),
                "a node's batches were logged out of order: {origins:?}"
            );
        }
        let mut before = [0; NODES];
        for (origin, submitted) in self.submitted_batches.iter().enumerate() {
            let outcome = submitted
                .outcome
                .as_ref()
                .expect("every batch has an outcome");
            match outcome {
                Ok(index) => {
                    assert!(
                        submitted.is_read_only || *index >= before[submitted.node],
                        "batch {origin} ran ahead of an earlier one"
                    );
                    before[submitted.node] = before[submitted.node].max(*index);
                    if submitted.is_read_only {
                        assert!(
                            *index >= submitted.committed_log_len,
                            "batch {origin} was a stale read"
                        );
                    } else {
                        assert!(
                            *index > submitted.committed_log_len,
                            "batch {origin} ran at an index that was committed before its submission"
                        );
                        assert_eq!(log_indexes.get(&origin), Some(index), "{origin}");
                    }
                }
                Err(Unavailable::Uncertain) => assert!(!submitted.is_read_only),
                Err(reason) => {
                    assert_eq!(*reason, Unavailable::NoLeader);
                    assert_eq!(
                        log_indexes.get(&origin),
                        None,
                        "batch {origin} was logged although it was refused"
                    );
                }
            }
        }
        let served = self
            .submitted_batches
            .iter()
            .filter(|one| matches!(one.outcome, Some(Ok(_))));
        assert!(
            2 * served.count() > self.submitted_batches.len(),
            "fewer than half of the batches succeeded"
        );
    }
}

#[test]
fn every_batch_is_logged_once_in_order_or_not_at_all() {
    assert_eq!(run_seeds(false), 0);
}

#[test]
fn pipelined_calls_are_logged_once_in_order_or_not_at_all() {
    let pipelined_calls = run_seeds(true);
    assert!(
        pipelined_calls as u64 > scaled_rounds(1000),
        "{pipelined_calls}"
    );
}

/// Returns the number of pipelined calls.
fn run_seeds(pipelines_calls: bool) -> usize {
    let mut pipelined_calls = 0;
    for seed in 1..=scaled_rounds(300) {
        let mut cluster = ModelCluster::new(seed, pipelines_calls);
        for _ in 0..2000 {
            cluster.step();
        }
        cluster.run_until_settled();
        cluster.check_invariants();
        pipelined_calls += cluster.pipelined_calls;
    }
    pipelined_calls
}
