//! A randomized test of a connection's order on a follower. The sequencer is real, and the leader is a model. Calls are
//! refused and lose their responses, batches time out, the follower starts and stops proxying, and installs checkpoints.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::base::error::Unavailable;
use crate::base::limits::BATCH_TIMEOUT_MS;
use crate::command::{ERROR_REPLY_ID, Rng, by_name, mutation};
use crate::node::order::entry::{self, BatchId, RESERVED_HEADER_BYTES};
use crate::node::order::forward::{ForwardCall, ForwardCallResult};
use crate::node::order::read_index::{ReadIndex, ReadRounds};
use crate::node::order::remote::{Outcome, RemoteReplies, commands_of_request};
use crate::node::order::submission::{Submission, internal_caller};
use crate::node::raft_status::{Proposer, RaftRole, RaftStatus};
use crate::rt::test_rng::scaled_rounds;
use crate::shard::{BatchOrigin, Caller};
use crate::storage::log::Position;

use super::{Outgoing, SequencerState};

const LEADER: u64 = 9;

struct Follower;

impl Proposer for Follower {
    fn raft_status(&self) -> RaftStatus {
        RaftStatus {
            term: 1,
            role: RaftRole::Follower { leader: LEADER },
        }
    }

    fn last_index(&self) -> u64 {
        0
    }

    fn propose(
        &self,
        _term: u64,
        _tag: u64,
        _payload: Bytes,
        _sync: bool,
    ) -> Result<(), Unavailable> {
        unreachable!("a follower proposes nothing")
    }
}

/// A batch of one command. Its index in `Model::requests` is its id, and its caller's sequence number.
struct Request {
    caller: Caller,
    /// For a read: the writes that it saw when it last ran.
    seen: BTreeSet<usize>,
    outcome: Option<Result<(), Unavailable>>,
}

enum Message {
    Forward(ForwardCall),
    ForwardDone(u64, Outcome<ForwardCallResult>),
    Proxy(u64, Bytes),
    ProxyDone(u64, Outcome<RemoteReplies>),
    ReadIndex(u64),
}

struct Model {
    rng: Rng,
    now_ms: u64,
    state: SequencerState,
    requests: Vec<Request>,
    messages: Vec<Message>,
    log: Vec<Bytes>,
    applied_count: usize,
    /// The writes that the follower's shards have.
    applied_writes: BTreeSet<usize>,
    /// The requests that had been submitted when an earlier write of their connection was refused.
    behind_refusals: BTreeSet<usize>,
    proxied_count: usize,
}

/// `None` for a fence, and for what stands in for a dropped write.
fn id_of(command: &[u8]) -> Option<usize> {
    mutation::parse_header(command).filter(|header| header.id != ERROR_REPLY_ID)?;
    let id = mutation::first_argument(command).unwrap();
    Some(usize::from_le_bytes(id.try_into().unwrap()))
}

/// The outcome of a batch that has run with `writes`.
fn outcome_of(writes: &[u8]) -> Result<(), Unavailable> {
    match !writes.is_empty() && id_of(writes).is_none() {
        true => Err(Unavailable::behind_refused_write()),
        false => Ok(()),
    }
}

/// The ids of the writes in log entries, in order.
fn writes_in(entries: &[Bytes]) -> Vec<usize> {
    let batches = entries.iter().flat_map(|entry| {
        let batches = entry::decode_batches(entry).unwrap().into_iter();
        batches.map(|(_, range)| &entry[range])
    });
    batches.filter_map(id_of).collect()
}

impl Model {
    fn random_below(&mut self, bound: usize) -> usize {
        (self.rng.next_u64() % bound as u64) as usize
    }

    fn position(&self) -> Position {
        Position {
            term: 1,
            leader: LEADER,
            index: self.applied_count as u64,
        }
    }

    fn submit(&mut self) {
        let id = self.requests.len();
        let caller = Caller {
            client: self.random_below(2) as u64,
            seq: id as u32,
            is_read: self.random_below(2) == 0,
            ..internal_caller(0)
        };
        let local = BatchOrigin {
            callers: vec![caller],
            ..BatchOrigin::default()
        };
        let mut submission = Submission {
            local,
            ..Submission::default()
        };
        let (name, out) = match caller.is_read {
            true => (b"get", &mut submission.local.reads),
            false => {
                submission.commands.resize(RESERVED_HEADER_BYTES, 0);
                (b"del", &mut submission.commands)
            }
        };
        mutation::write_slices(out, by_name(name).unwrap().id, 0, 0, &[&id.to_le_bytes()]);
        self.requests.push(Request {
            caller,
            seen: BTreeSet::new(),
            outcome: None,
        });
        self.state.submit(submission, self.now_ms);
    }

    fn poll(&mut self) {
        self.state.schedule.needs_poll = true;
        self.state.poll(&Follower, self.now_ms);
        self.messages
            .extend(self.state.take_forward_call().map(Message::Forward));
        if let Some(call) = self.state.proxy.take_call() {
            let request = self.state.proxy.request(call.call_id).to_bytes();
            self.messages.push(Message::Proxy(call.call_id, request));
        }
        self.messages.extend(
            self.state
                .start_read_round(|| self.now_ms)
                .map(Message::ReadIndex),
        );
    }

    /// Runs a proxied call on the leader.
    fn run_on_leader(&mut self, request: &[u8]) -> RemoteReplies {
        let mut replies = Vec::new();
        for command in commands_of_request(request).unwrap() {
            replies.push(Bytes::from_static(b"+OK\r\n"));
            let Some(id) = id_of(command) else {
                continue;
            };
            let request = &mut self.requests[id];
            if !request.caller.is_read {
                let id = BatchId {
                    node: LEADER,
                    number: self.log.len() as u64,
                };
                let buffer = [&[0; RESERVED_HEADER_BYTES][..], command].concat();
                self.log
                    .push(entry::build_single_batch_entry(buffer, id, 0, 0));
            } else if request.outcome.is_none() {
                request.seen = writes_in(&self.log).into_iter().collect();
            }
        }
        RemoteReplies {
            index: self.log.len() as u64,
            replies,
        }
    }

    fn deliver_message(&mut self) {
        if self.messages.is_empty() {
            return;
        }
        let index = self.random_below(self.messages.len());
        let fault = self.random_below(12);
        let response = match self.messages.swap_remove(index) {
            Message::Forward(call) if fault == 0 => {
                Message::ForwardDone(call.call_id, Outcome::Refused)
            }
            Message::Forward(call) if fault == 1 => {
                Message::ForwardDone(call.call_id, Outcome::Unknown)
            }
            Message::Forward(call) => {
                self.log.push(call.batches);
                let outcome = if fault == 2 {
                    Outcome::Unknown
                } else {
                    Outcome::Done(ForwardCallResult::Applied)
                };
                Message::ForwardDone(call.call_id, outcome)
            }
            Message::Proxy(id, _) if fault == 0 => Message::ProxyDone(id, Outcome::Refused),
            Message::Proxy(id, _) if fault == 1 => Message::ProxyDone(id, Outcome::Unknown),
            Message::Proxy(id, request) => {
                let replies = self.run_on_leader(&request);
                Message::ProxyDone(
                    id,
                    if fault == 2 {
                        Outcome::Unknown
                    } else {
                        Outcome::Done(replies)
                    },
                )
            }
            Message::ForwardDone(id, outcome) => {
                return self.state.on_forward_done(id, outcome, self.now_ms);
            }
            Message::ProxyDone(id, outcome) => {
                return self.state.on_proxy_done(id, outcome, self.now_ms);
            }
            Message::ReadIndex(round) => {
                let index = ReadIndex {
                    index: self.log.len() as u64,
                    leader_ms: (fault > 5).then_some(1),
                };
                return self.state.on_read_round_done(
                    round,
                    (fault > 0).then_some(index),
                    self.now_ms,
                );
            }
        };
        self.messages.push(response);
    }

    fn apply_entry(&mut self) {
        if let Some(entry) = self.log.get(self.applied_count).cloned() {
            self.applied_count += 1;
            self.state.on_committed(self.position(), None, entry);
        }
    }

    fn install_checkpoint(&mut self) {
        if self.applied_count < self.log.len() {
            self.applied_count = self.log.len();
            self.applied_writes.extend(writes_in(&self.log));
            self.state.skip_to_position(self.position());
        }
    }

    fn finish(&mut self, origin: &BatchOrigin, outcome: Result<(), Unavailable>) {
        let request = &mut self.requests[origin.callers[0].seq as usize];
        assert_eq!(request.outcome.replace(outcome), None);
    }

    /// Plays the shards and the clients.
    fn collect_output(&mut self) {
        while let Some(outgoing) = self.state.output.pop() {
            match outgoing {
                Outgoing::Deliver(delivery) => {
                    for batch in &delivery.batches {
                        let commands = &delivery.payload[batch.commands.clone()];
                        self.applied_writes.extend(id_of(commands));
                        if let Some(origin) = &batch.local {
                            self.requests[origin.callers[0].seq as usize].seen =
                                self.applied_writes.clone();
                            self.finish(origin, outcome_of(commands));
                        }
                    }
                }
                Outgoing::RepliesFromLeader(origin, replies) => {
                    self.proxied_count += 1;
                    self.finish(&origin, outcome_of(&replies.writes));
                }
                Outgoing::FailBatch(origin, reason) => {
                    let failed = origin.callers[0];
                    if !failed.is_read && reason.had_no_effect() {
                        let later = failed.seq as usize + 1..self.requests.len();
                        let is_own = |id: &usize| self.requests[*id].caller.client == failed.client;
                        self.behind_refusals.extend(later.filter(is_own));
                    }
                    self.finish(&origin, Err(reason));
                }
                Outgoing::ReleaseReplies(..) => panic!("the model does not use durability `all`"),
            }
        }
    }

    fn step(&mut self, is_settling: bool) {
        self.now_ms += self.random_below(3) as u64;
        match self.random_below(60) {
            0..6 if !is_settling => self.submit(),
            6..20 => self.poll(),
            20..42 => self.deliver_message(),
            42..54 => self.apply_entry(),
            54 => self.install_checkpoint(),
            55 => {
                self.state.degraded_reason =
                    (self.random_below(3) == 0).then_some(Unavailable::Loading)
            }
            56 => {
                self.now_ms += self.random_below(BATCH_TIMEOUT_MS as usize / 2) as u64;
                self.state.check_timeouts(self.now_ms);
            }
            _ => {}
        }
        self.collect_output();
    }

    fn check_invariants(&self, seed: u64) {
        let logged = writes_in(&self.log);
        let distinct = BTreeSet::from_iter(logged.iter().copied());
        assert_eq!(
            distinct.len(),
            logged.len(),
            "seed {seed}: a write ran twice"
        );
        let passed = distinct.intersection(&self.behind_refusals).next();
        assert_eq!(passed, None, "seed {seed}: a write passed a refused one");
        for client in 0..2 {
            let is_own = |id: &usize| self.requests[*id].caller.client == client;
            let is_done = |id: &usize| self.requests[*id].outcome == Some(Ok(()));
            let done = Vec::from_iter(logged.iter().copied().filter(is_own).filter(is_done));
            assert!(
                done.is_sorted(),
                "seed {seed}: writes ran in the order {done:?}"
            );
            for id in (0..self.requests.len()).filter(is_own) {
                let Request {
                    caller,
                    seen,
                    outcome,
                } = &self.requests[id];
                match outcome.as_ref().expect("every request is answered") {
                    Ok(()) if caller.is_read => {
                        let later = seen.range(id..).copied().find(is_own);
                        assert_eq!(later, None, "seed {seed}: read {id} saw a later write");
                        let is_newer = |other: &Request| !other.seen.is_subset(seen);
                        let mut earlier = (0..id).filter(is_own).filter(is_done);
                        let newer = earlier.find(|other| {
                            self.requests[*other].caller.is_read && is_newer(&self.requests[*other])
                        });
                        assert_eq!(newer, None, "seed {seed}: read {id} went back in time");
                        let missed = done
                            .iter()
                            .find(|write| **write < id && !seen.contains(write));
                        assert_eq!(
                            missed, None,
                            "seed {seed}: read {id} missed an earlier write"
                        );
                    }
                    Ok(()) => assert!(distinct.contains(&id), "seed {seed}: write {id} is lost"),
                    Err(reason) => assert!(
                        !reason.had_no_effect() || !distinct.contains(&id),
                        "seed {seed}: refused write {id} ran"
                    ),
                }
            }
        }
    }
}

#[test]
fn reads_see_exactly_the_earlier_writes_of_their_connection_or_fail() {
    let (mut total, mut done, mut uncertain, mut proxied) = (0, 0, 0, 0);
    for seed in 1..=scaled_rounds(500) {
        let mut model = Model {
            rng: Rng::new(seed),
            now_ms: 1,
            state: SequencerState::without_pipelining(7),
            requests: Vec::new(),
            messages: Vec::new(),
            log: Vec::new(),
            applied_count: 0,
            applied_writes: BTreeSet::new(),
            behind_refusals: BTreeSet::new(),
            proxied_count: 0,
        };
        if seed % 2 == 0 {
            model.state.read_rounds = ReadRounds::with_spacing(std::time::Duration::ZERO);
        }
        (0..1000).for_each(|_| model.step(false));
        for _ in 0..20_000 {
            if model.state.queue.is_empty() && model.messages.is_empty() {
                break;
            }
            model.step(true);
        }
        model.check_invariants(seed);
        let count = |outcome: Option<Result<(), Unavailable>>| {
            model
                .requests
                .iter()
                .filter(|request| request.outcome == outcome)
                .count()
        };
        done += count(Some(Ok(())));
        uncertain += count(Some(Err(Unavailable::Uncertain)));
        total += model.requests.len();
        proxied += model.proxied_count;
    }
    assert!(
        2 * done > total && uncertain > 0 && proxied > 0,
        "{total} {done} {uncertain} {proxied}"
    );
}
