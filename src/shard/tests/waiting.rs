//! Tests blocking commands on shards that run in a random interleaving: no element is popped twice or lost, no client
//! stays blocked while it could be served, and every reply that was delayed for a woken client is eventually sent.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use crate::base::metrics::Timing;
use crate::command::golden::grammar::with_args;
use crate::command::{Listener, Rng, Spec, by_name, mutation};
use crate::data::keyspace::ScanOrderRange;
use crate::data::value::{Digest, ValueRef};
use crate::net::resp::{Args, Protocol, Reply};
use crate::shard::{
    BatchOrigin, Caller, CallerPath, DeliveredBatch, Delivery, Host, Shard, ShardMessage,
    UnblockReason, WaiterId,
};

use super::generator::{slot_for_log_header, words};
use super::{NOW_MS, run_seeds};

const KEYS: [&str; 6] = ["a", "b", "c", "{a}d", "e", "f"];

/// What the test node's shards have output: replies, blocked clients and messages to other shards.
#[derive(Default)]
struct ShardOutputs {
    replies: HashMap<u64, Vec<u8>>,
    /// The blocked clients by client id, each with the shard that manages its wait and its id there.
    blocked_clients: BTreeMap<u64, (usize, WaiterId)>,
    /// Messages in flight, indexed by sending shard and then by receiving shard.
    channels: Vec<Vec<VecDeque<ShardMessage>>>,
}

/// The [`Host`] of one shard, which records the shard's output in [`ShardOutputs`].
struct TestHost<'h> {
    outputs: &'h mut ShardOutputs,
    shard: usize,
    /// The number of commands that the shard may still run before it must yield.
    budget: usize,
}

impl Listener for TestHost<'_> {}

impl Host for TestHost<'_> {
    fn reply(&mut self, _origin: usize, caller: &Caller, write: &mut dyn FnMut(&mut Vec<u8>)) {
        assert!(
            caller.waiter().is_none(),
            "a retry must reply to the original client"
        );
        let mut bytes = Vec::new();
        write(&mut bytes);
        self.outputs.blocked_clients.remove(&caller.client);
        let before = self.outputs.replies.insert(caller.client, bytes);
        assert!(before.is_none(), "{} is answered twice", caller.client);
    }

    fn send(&mut self, shard: usize, message: ShardMessage) {
        assert_ne!(shard, self.shard, "a shard must not send to itself");
        self.outputs.channels[self.shard][shard].push_back(message);
    }

    fn report_digest(&mut self, _index: u64, _slice: ScanOrderRange, _digest: Digest, _us: u64) {}

    fn should_yield(&self) -> bool {
        self.budget == 0
    }

    fn start_timing(&mut self, _spec: &Spec, _args: Args<'_>) -> Timing {
        Timing::start(true, &mut 0)
    }

    fn record_command(
        &mut self,
        _: &Spec,
        _: Args<'_>,
        _: Option<&Caller>,
        _: Timing,
        _: &Reply<'_>,
    ) {
        self.budget = self.budget.saturating_sub(1);
    }

    fn on_blocked(&mut self, _: usize, caller: &Caller, waiter: WaiterId, _: bool) -> bool {
        let before = self
            .outputs
            .blocked_clients
            .insert(caller.client, (self.shard, waiter));
        assert!(before.is_none());
        true
    }

    fn on_waiter_served(&mut self, _origin: usize, _caller: &Caller, _index: u64) {}

    fn on_unblock_result(&mut self, _requester: (usize, u64), _was_unblocked: bool) {}
}

/// The commands that one core is about to propose.
#[derive(Default)]
struct Batch {
    commands: Vec<u8>,
    /// What is not logged of the batch: the callers of its commands, and its reads.
    local: BatchOrigin,
}

struct Node {
    rng: Rng,
    shards: Vec<Shard>,
    outputs: ShardOutputs,
    batches: Vec<Batch>,
    /// The simulated Raft log: one `Delivery` per committed entry.
    deliveries: Vec<Arc<Delivery>>,
    /// For each shard, the index in `deliveries` of the next entry to give to it.
    next_delivery: Vec<usize>,
    /// The requests by client number. Each client sends one.
    requests: BTreeMap<u64, Vec<String>>,
    /// The number of list elements pushed so far.
    pushed_count: u64,
    /// The number of retries whose client got an `UNCERTAIN` error although the command was committed.
    uncertain_retry_count: usize,
}

impl Node {
    fn new(seed: u64, shards: usize) -> Node {
        let channels = || (0..shards).map(|_| VecDeque::new()).collect();
        Node {
            rng: Rng::new(seed),
            shards: (0..shards).map(|id| Shard::new(id, shards, 1)).collect(),
            outputs: ShardOutputs {
                channels: (0..shards).map(|_| channels()).collect(),
                ..ShardOutputs::default()
            },
            batches: (0..shards).map(|_| Batch::default()).collect(),
            deliveries: Vec::new(),
            next_delivery: vec![0; shards],
            requests: BTreeMap::new(),
            pushed_count: 0,
            uncertain_retry_count: 0,
        }
    }

    fn with_shard(&mut self, shard: usize, act: impl FnOnce(&mut Shard, &mut TestHost<'_>)) {
        let mut host = TestHost {
            outputs: &mut self.outputs,
            shard,
            budget: 1 + self.rng.below(6),
        };
        act(&mut self.shards[shard], &mut host);
    }

    /// Adds a random client request to a batch.
    fn send_random_request(&mut self) {
        let mut key = || KEYS[self.rng.below(KEYS.len())];
        let (one, other) = (key(), key());
        let line = match self.rng.below(12) {
            0..4 => {
                let count = 1 + self.rng.below(3) as u64;
                let values =
                    (self.pushed_count..self.pushed_count + count).map(|n| format!(" v{n};"));
                self.pushed_count += count;
                format!("RPUSH {one}{}", values.collect::<String>())
            }
            4 => format!("LMOVE {one} {other} LEFT RIGHT"),
            5 => format!("BRPOP {one} {other} 0"),
            6 => format!("BLMOVE {one} {other} LEFT RIGHT 0"),
            7 => format!("BLMPOP 0 2 {one} {other} LEFT COUNT 2"),
            8 => "SWAPDB 0 1".to_string(),
            9 => format!("BLPOP {one} 0"),
            _ => format!("BLPOP {one} {other} 0"),
        };
        let (words, number) = (words(&line), self.requests.len() as u64);
        let spec = by_name(words[0].to_lowercase().as_bytes()).unwrap();
        let core = self.rng.below(self.shards.len());
        let batch = &mut self.batches[core];
        // A blocking command may be sent as a read, which only checks whether it must block.
        let is_read = spec.blocking.is_some() && self.rng.below(2) == 0;
        let out = match is_read {
            true => &mut batch.local.reads,
            false => &mut batch.commands,
        };
        with_args(&words, |args| {
            mutation::write(out, spec.id, slot_for_log_header(spec, args), 0, args);
        });
        batch.local.callers.push(Caller {
            client: number,
            seq: 0,
            core: core as u8,
            is_read,
            path: CallerPath::Ordered,
            protocol: Protocol::Resp2,
        });
        self.requests.insert(number, words);
    }

    /// Proposes the commands of woken clients again (*retries*), and randomly rejects some of them. `is_paused`
    /// simulates `CLIENT PAUSE`.
    fn propose_retries(&mut self, is_paused: bool) {
        for shard in 0..self.shards.len() {
            while let Some(retry) = self.shards[shard].next_retry(is_paused) {
                let error = crate::base::error::Unavailable::Uncertain.into();
                match self.rng.below(8) {
                    0 => self.with_shard(shard, |one, host| {
                        one.on_retry_rejected(retry.waiter, (error, true), host)
                    }),
                    1 => {
                        self.with_shard(shard, |one, host| {
                            one.on_retry_rejected(retry.waiter, (error, false), host);
                        });
                        // The command is committed anyway, but this node no longer knows which client sent it.
                        let commands = retry.command.to_vec();
                        let local = BatchOrigin::default();
                        self.uncertain_retry_count += 1;
                        self.append_log_entry(vec![(commands, local)], false);
                    }
                    _ => {
                        let batch = &mut self.batches[shard];
                        batch.commands.extend_from_slice(&retry.command);
                        batch.local.callers.push(retry.caller.for_waiter(
                            retry.waiter,
                            shard,
                            retry.is_read,
                        ));
                    }
                }
            }
        }
    }

    /// Commits the pending batches of all cores as one log entry.
    fn commit_pending_batches(&mut self) {
        let batches = std::mem::take(&mut self.batches);
        self.batches = (0..self.shards.len()).map(|_| Batch::default()).collect();
        let parts = batches.into_iter().enumerate().map(|(core, mut batch)| {
            batch.local.core = core;
            (batch.commands, batch.local)
        });
        self.append_log_entry(parts.collect(), true);
    }

    fn append_log_entry(&mut self, batches: Vec<(Vec<u8>, BatchOrigin)>, has_local_callers: bool) {
        let (mut payload, mut parts) = (Vec::new(), Vec::new());
        for (commands, local) in batches {
            let start = payload.len();
            payload.extend(commands);
            parts.push(DeliveredBatch::new(
                start..payload.len(),
                has_local_callers.then(|| Arc::new(local)),
            ));
        }
        let id = self.deliveries.len() as u64 + 1;
        self.deliveries.push(Arc::new(Delivery {
            id,
            index: id,
            now_ms: NOW_MS,
            seed: self.rng.next_u64(),
            payload: payload.into(),
            batches: parts,
            snapshot_sink: None,
            digest: None,
            snapshot_to_install: None,
        }));
    }

    /// Unblocks a random client by disconnect, timeout or `CLIENT UNBLOCK`.
    fn unblock_random_client(&mut self) {
        let waiting: Vec<_> = self.outputs.blocked_clients.values().copied().collect();
        if !waiting.is_empty() {
            let (shard, waiter) = waiting[self.rng.below(waiting.len())];
            let reason = match self.rng.below(3) {
                0 => UnblockReason::Disconnected,
                1 => UnblockReason::TimedOut,
                _ => UnblockReason::Unblocked(true, (0, 0)),
            };
            self.with_shard(shard, |one, host| one.end_wait(waiter, reason, host));
        }
    }

    /// Lets a random shard apply its next log entry, receive a message, or resume after yielding. Returns false if no
    /// shard has such work.
    fn step(&mut self) -> bool {
        let shards = self.shards.len();
        let lagging =
            (0..shards).filter(|shard| self.next_delivery[*shard] < self.deliveries.len());
        let mut steps: Vec<(usize, Option<usize>)> = lagging.map(|shard| (shard, None)).collect();
        for (from, channels) in self.outputs.channels.iter().enumerate() {
            let mail = (0..shards).filter(|to| !channels[*to].is_empty());
            steps.extend(mail.map(|to| (to, Some(from))));
        }
        let stopped = (0..shards).filter(|shard| self.shards[*shard].is_interrupted());
        steps.extend(stopped.map(|shard| (shard, Some(shard))));
        if steps.is_empty() {
            return false;
        }
        let (shard, from) = steps[self.rng.below(steps.len())];
        match from {
            None => {
                let delivery = self.deliveries[self.next_delivery[shard]].clone();
                self.next_delivery[shard] += 1;
                self.with_shard(shard, |one, host| {
                    one.deliver(delivery);
                    one.run(host);
                });
            }
            Some(from) if from == shard => self.with_shard(shard, |one, host| one.run(host)),
            Some(from) => {
                let message = self.outputs.channels[from][shard].pop_front().unwrap();
                self.with_shard(shard, |one, host| {
                    one.receive(message);
                    one.resume(NOW_MS, host);
                });
            }
        }
        true
    }

    fn run_until_idle(&mut self) {
        loop {
            while self.step() {}
            self.propose_retries(false);
            if self
                .batches
                .iter()
                .all(|batch| batch.local.callers.is_empty())
                && self
                    .next_delivery
                    .iter()
                    .all(|next| *next == self.deliveries.len())
            {
                break;
            }
            self.commit_pending_batches();
        }
    }

    /// The list lengths in database 0 by key, and the elements in databases 0 and 1.
    fn list_lengths_and_elements(&self) -> (BTreeMap<String, usize>, BTreeSet<String>) {
        let (mut lengths, mut elements) = (BTreeMap::new(), BTreeSet::new());
        for (db, key) in [0, 1].into_iter().flat_map(|db| KEYS.map(|key| (db, key))) {
            let entries = self.shards.iter();
            let entry = entries.filter_map(|one| one.keyspace().db(db).peek(key.as_bytes(), 0));
            for entry in entry {
                let ValueRef::List(list) = entry.value() else {
                    panic!("the value is not a list");
                };
                if db == 0 {
                    lengths.insert(key.to_string(), list.len());
                }
                let texts = list.range(0, list.len());
                elements.extend(texts.map(|text| String::from_utf8_lossy(text).into_owned()));
            }
        }
        (lengths, elements)
    }

    fn check_invariants(&self) {
        let (lengths, mut seen) = self.list_lengths_and_elements();
        for (client, words) in &self.requests {
            if !self.outputs.blocked_clients.contains_key(client) {
                let reply = self.outputs.replies.get(client);
                let reply = reply.unwrap_or_else(|| panic!("{words:?} was not answered"));
                if words[0].ends_with("POP") {
                    let text = String::from_utf8_lossy(reply);
                    let popped = text.split("\r\n").filter(|word| word.starts_with('v'));
                    popped.for_each(|one| {
                        assert!(seen.insert(one.to_string()), "{one} was popped twice")
                    });
                }
                continue;
            }
            let waits = match words[0].as_str() {
                "BLMOVE" => &words[1..2],
                "BLMPOP" => &words[3..5],
                _ => &words[1..words.len() - 1],
            };
            for key in waits {
                assert!(
                    !lengths.contains_key(key),
                    "{words:?} is still blocked although {key} exists"
                );
            }
        }
        let lost = self.pushed_count as usize - seen.len();
        // Each retry that ended with `UNCERTAIN` may have popped two elements that no client received.
        assert!(
            lost <= 2 * self.uncertain_retry_count,
            "{lost} of {} pushed elements were lost",
            self.pushed_count
        );
        for shard in &self.shards {
            assert_eq!(shard.fatal_error(), None);
            assert!(shard.can_read_any_key() && shard.backlog() == 0);
            assert!(
                shard.waiting.holds.is_empty(),
                "a delayed reply was never sent"
            );
        }
        if self.outputs.blocked_clients.is_empty() {
            assert!(
                self.shards
                    .iter()
                    .all(|shard| shard.blocking_key_and_timeout_counts() == (0, 0))
            );
        }
    }
}

fn run_seed(seed: u64, shards: usize) {
    let mut node = Node::new(seed, shards);
    for round in 0..4 {
        for _ in 0..200 {
            match node.rng.below(10) {
                0..2 => node.send_random_request(),
                2 => node.propose_retries(round == 2),
                3 => node.commit_pending_batches(),
                4 if round > 0 && node.rng.below(4) == 0 => node.unblock_random_client(),
                _ => drop(node.step()),
            }
        }
        node.run_until_idle();
        node.check_invariants();
    }
    while !node.outputs.blocked_clients.is_empty() {
        node.unblock_random_client();
        node.run_until_idle();
    }
    node.check_invariants();
}

#[test]
fn blocked_clients_miss_no_wakeup() {
    run_seeds(0..60, [1, 2, 5], run_seed);
}

#[test]
#[ignore = "takes minutes"]
fn blocked_clients_miss_no_wakeup_over_many_seeds() {
    run_seeds(1000..20_000, [1, 2, 5], run_seed);
}
