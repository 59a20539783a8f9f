//! A test node: several shards that run a scenario's deliveries (log entries and ordered reads), while clients send
//! *direct reads*, which bypass the log.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::base::layout::Layout;
use crate::base::slot::{shard_of, slot_of};
use crate::command::{Rng, by_name, mutation};
use crate::data::value::Digest;
use crate::net::resp::Protocol;
use crate::shard::router::Fences;
use crate::shard::{
    Caller, CallerPath, Delivery, PlanOptions, Recipients, Router, RouterLinks, Shard,
    ShardMessage, SnapshotStep,
};

use super::{
    ATOMIC_KEY_COUNT, ATOMIC_KEYS_DB, FIRST_DIRECT_READ, NOW_MS, Replies, ReplyCheck, SEQUENCE_DB,
    Scenario, TestHost, atomic_key,
};

/// A client that reads, one at a time, the keys in `ATOMIC_KEYS_DB`, which are always written together.
#[derive(Default)]
struct AtomicKeysReader {
    /// The request number and the key's index of the read in flight.
    in_flight: Option<(u64, usize)>,
    /// The newest state of those keys that this reader has seen: their common value, or an odd number if they were
    /// deleted. Later reads must not return an older state.
    atomic_keys_state: u64,
}

/// A direct `EXISTS` of a key in `SEQUENCE_DB`: its request number, the key's index, and when it was sent.
struct ExistsProbe {
    number: u64,
    index: usize,
    sent_at: usize,
}

pub(super) struct Node {
    rng: Rng,
    pub(super) shards: Vec<Shard>,
    channels: Vec<Vec<VecDeque<ShardMessage>>>,
    pub(super) replies: Replies,
    /// For each shard, the index of its next delivery in the scenario.
    next_delivery: Vec<usize>,
    router: Router,
    /// For each delivery that the router has routed, the shards that need it.
    shards_by_delivery: Vec<Recipients>,
    /// How often a shard was not woken for a delivery.
    pub(super) slept_deliveries: usize,
    time: usize,
    readers: Vec<AtomicKeysReader>,
    probes: Vec<ExistsProbe>,
    last_direct_read_number: u64,
}

impl Node {
    pub(super) fn new(seed: u64, shards: usize) -> Node {
        let router = Router::new(shards, RouterLinks::new(shards));
        let shard = |id| {
            let mut shard = Shard::new(id, shards, 1);
            router.connect(&mut shard);
            shard
        };
        Node {
            rng: Rng::new(!seed),
            shards: (0..shards).map(shard).collect(),
            router,
            shards_by_delivery: Vec::new(),
            channels: (0..shards)
                .map(|_| (0..shards).map(|_| VecDeque::new()).collect())
                .collect(),
            replies: Replies::default(),
            next_delivery: vec![0; shards],
            slept_deliveries: 0,
            time: 0,
            readers: (0..3).map(|_| AtomicKeysReader::default()).collect(),
            probes: Vec::new(),
            last_direct_read_number: FIRST_DIRECT_READ,
        }
    }

    /// The combined digest of all shards.
    pub(super) fn digest(&self) -> Digest {
        let mut sum = Digest::default();
        for shard in &self.shards {
            sum += shard.keyspace.digest();
        }
        sum
    }

    fn with_shard<R>(
        &mut self,
        shard: usize,
        act: impl FnOnce(&mut Shard, &mut TestHost<'_>) -> R,
    ) -> R {
        self.time += 1;
        let mut host = TestHost {
            shard,
            time: self.time,
            replies: &mut self.replies,
            channels: &mut self.channels,
            budget: 1 + self.rng.below(20),
        };
        let shard = &mut self.shards[shard];
        if let Some(message) = shard.take_parked_keyspace() {
            shard.receive(message);
            shard.resume(NOW_MS, &mut host);
        }
        let result = act(shard, &mut host);
        let claimed = shard.claim_keyspace(false);
        self.channels[shard.id][shard.id].extend(claimed);
        result
    }

    /// Runs random steps until no work is left.
    pub(super) fn run(&mut self, scenario: &Scenario) {
        let shards = self.shards.len();
        // Some shards are slow.
        let pace: Vec<usize> = (0..shards).map(|_| 1 + self.rng.below(6)).collect();
        loop {
            let lagging: Vec<usize> = (0..shards)
                .filter(|shard| self.next_delivery[*shard] < scenario.deliveries.len())
                .collect();
            let mail: Vec<(usize, usize)> = (0..shards)
                .flat_map(|from| (0..shards).map(move |to| (from, to)))
                .filter(|(from, to)| !self.channels[*from][*to].is_empty())
                .collect();
            let installing: Vec<usize> = (0..shards)
                .filter(|shard| self.shards[*shard].is_installing_snapshot())
                .collect();
            let interrupted: Vec<usize> = (0..shards)
                .filter(|shard| self.shards[*shard].is_interrupted())
                .collect();
            let snapshotting: Vec<usize> = (0..shards)
                .filter(|shard| self.shards[*shard].is_writing_snapshot())
                .collect();
            for shard in &snapshotting {
                if self.rng.below(4) == 0 {
                    self.with_shard(*shard, |shard, host| {
                        if let SnapshotStep::Finished(result) = shard.snapshot_step(300) {
                            result.unwrap();
                        }
                        // Deliveries may have been waiting for the snapshot to write out the old values of changed
                        // keys.
                        shard.run(host);
                    });
                }
            }
            if [&lagging, &installing, &interrupted, &snapshotting]
                .iter()
                .all(|none| none.is_empty())
                && mail.is_empty()
            {
                break;
            }
            match self.rng.below(6) {
                5 if !interrupted.is_empty() => {
                    let shard = interrupted[self.rng.below(interrupted.len())];
                    self.with_shard(shard, |shard, host| shard.run(host));
                }
                4 if !installing.is_empty() => {
                    let shard = installing[self.rng.below(installing.len())];
                    self.with_shard(shard, |shard, host| {
                        shard.install_snapshot_step(NOW_MS, host);
                    });
                }
                0 => {
                    for _ in 0..4 {
                        self.send_read(scenario);
                        self.check_reads_are_monotonic();
                    }
                }
                1 if !lagging.is_empty() => {
                    let shard = lagging[self.rng.below(lagging.len())];
                    if self.rng.below(pace[shard]) == 0 {
                        self.deliver_next(shard, scenario);
                    }
                }
                2.. if !mail.is_empty() => {
                    let (from, to) = mail[self.rng.below(mail.len())];
                    let message = self.channels[from][to].pop_front().unwrap();
                    self.with_shard(to, |shard, host| {
                        shard.receive(message);
                        shard.resume(NOW_MS, host);
                    });
                }
                _ => {}
            }
            self.check_reads_are_monotonic();
        }
        // A shard whose keyspace is parked has nothing left but to skip commands.
        let reply_count = self.replies.0.len();
        for shard in 0..shards {
            while self.shards[shard].is_keyspace_lent()
                && self.shards[0].parked_shards.contains(shard)
                || self.shards[shard].is_interrupted()
            {
                self.with_shard(shard, |shard, host| shard.run(host));
                assert!(!self.shards[shard].is_keyspace_lent());
            }
        }
        assert_eq!(self.replies.0.len(), reply_count, "a wake-up was lost");
    }

    /// Gives a shard its next delivery, if it needs it. Every shard gets the last delivery, so that all end at the same
    /// log index.
    fn deliver_next(&mut self, shard: usize, scenario: &Scenario) {
        let number = self.next_delivery[shard];
        let delivery = scenario.deliveries[number].clone();
        self.next_delivery[shard] += 1;
        if number == self.shards_by_delivery.len() {
            let routing = PlanOptions {
                layout: Layout::new(self.shards.len(), false),
                keeps_change_order: number % 4 == 3,
                orders_custom_commands: number % 32 >= 28,
            };
            self.shards_by_delivery
                .push(self.router.publish(&delivery, routing));
        }
        let recipients = self.shards_by_delivery[number];
        let is_quiet = recipients.quiet.contains(shard);
        if is_quiet && !self.router.shards_to_wake(recipients.quiet).contains(shard) {
            self.slept_deliveries += 1;
            self.shards[shard].deliver(delivery);
        } else if recipients.all().contains(shard) || number + 1 == scenario.deliveries.len() {
            self.with_shard(shard, |shard, host| {
                shard.deliver(delivery);
                shard.run(host);
            });
        }
    }

    /// Fault injection: disconnects each shard's read fences (the deliveries that a direct read must wait for) from the
    /// router, so that direct reads do not wait for multi-shard commands.
    pub(super) fn disable_fences(&mut self) {
        let shards = self.shards.len();
        self.shards
            .iter_mut()
            .for_each(|shard| shard.fences = Fences::new(shards));
    }

    /// Passes a delivery to a shard, and runs one step of snapshot installation.
    pub(super) fn deliver(&mut self, shard: usize, delivery: Arc<Delivery>) {
        self.with_shard(shard, |shard, host| {
            shard.deliver(delivery);
            shard.run(host);
            shard.install_snapshot_step(NOW_MS, host);
        });
    }

    /// Sends a direct read.
    fn send_read(&mut self, scenario: &Scenario) {
        self.last_direct_read_number += 1;
        let number = self.last_direct_read_number;
        if !scenario.sequence.is_empty() && self.rng.below(2) == 0 {
            let index = self.rng.below(scenario.sequence.len());
            let sent_at = self.time;
            self.probes.push(ExistsProbe {
                number,
                index,
                sent_at,
            });
            return self.read(number, SEQUENCE_DB, "exists", &format!("row{index}"));
        }
        let reader = self.rng.below(self.readers.len());
        if self.readers[reader].in_flight.is_none() {
            let key = self.rng.below(ATOMIC_KEY_COUNT);
            self.readers[reader].in_flight = Some((number, key));
            self.read(number, ATOMIC_KEYS_DB, "get", &atomic_key(key));
        }
    }

    fn read(&mut self, number: u64, db: u8, name: &str, key: &str) {
        let slot = slot_of(key.as_bytes());
        let mut bytes = Vec::new();
        let id = by_name(name.as_bytes()).unwrap().id;
        mutation::write_slices(&mut bytes, id, slot, db, &[key.as_bytes()]);
        let caller = Caller {
            client: number,
            seq: 0,
            core: 0,
            is_read: true,
            path: CallerPath::Direct,
            protocol: Protocol::Resp2,
        };
        let shard = shard_of(slot, self.shards.len());
        self.with_shard(shard, |shard, host| {
            shard.read(caller, &bytes, (shard.read_start(NOW_MS), NOW_MS), host)
        });
    }

    /// Checks that each reader's reads are monotonic.
    fn check_reads_are_monotonic(&mut self) {
        for reader in &mut self.readers {
            let Some((number, key)) = reader.in_flight else {
                continue;
            };
            let Some((_, bytes)) = self.replies.0.get(&number) else {
                continue;
            };
            reader.in_flight = None;
            let seen = if bytes == b"$-1\r\n" {
                // Nil: the keys were deleted. Odd states denote deletion, so assume the lowest odd state that is not
                // below the reader's state.
                reader.atomic_keys_state | 1
            } else {
                let text = String::from_utf8_lossy(bytes);
                text.split("\r\n").nth(1).unwrap().parse().unwrap()
            };
            let known = reader.atomic_keys_state;
            assert!(
                seen >= known,
                "a read of key {key} went back in time: state {seen} after {known}"
            );
            reader.atomic_keys_state = seen;
        }
    }

    /// Checks that all work has finished.
    pub(super) fn check_all_work_finished(&self, scenario: &Scenario) {
        for shard in &self.shards {
            assert_eq!(shard.fatal_error(), None);
            assert_eq!(shard.backlog(), 0, "shard {} is stuck", shard.id());
            assert!(shard.can_read_any_key() && shard.held_reads.is_empty());
            assert!(shard.loans.is_empty() && shard.partial_replies.is_empty());
            assert!(!shard.must_wait_for_fence() && shard.pending_results.is_empty());
            assert_eq!(
                shard.applied_index(),
                scenario.deliveries.last().unwrap().index
            );
            assert_eq!(shard.catalog(), self.shards[0].catalog());
        }
        for number in scenario.checks.keys() {
            assert!(
                self.replies.0.contains_key(number),
                "command {number} got no reply"
            );
        }
        for number in FIRST_DIRECT_READ + 1..=self.last_direct_read_number {
            let unused = self.probes.iter().all(|probe| probe.number != number);
            assert!(unused || self.replies.0.contains_key(&number));
        }
    }

    /// Checks that `DBSIZE` is linearizable. Suppose it counts key A of `SEQUENCE_DB` but not a later key B. Then no
    /// read that starts after B's write was acknowledged may miss A.
    pub(super) fn check_dbsize_is_linearizable(&self, scenario: &Scenario) {
        let lengths = scenario
            .checks
            .iter()
            .filter(|one| *one.1 == ReplyCheck::SequenceKeyCount);
        for (number, _) in lengths {
            let (_, bytes) = &self.replies.0[number];
            let text = String::from_utf8_lossy(bytes);
            let length: usize = text.trim_matches([':', '\r', '\n']).parse().unwrap();
            let later = scenario.sequence[length..].iter();
            let Some(acknowledged) = later
                .filter_map(|one| Some(self.replies.0.get(one)?.0))
                .min()
            else {
                continue;
            };
            for probe in &self.probes {
                let missed = self.replies.0[&probe.number].1 == b":0\r\n";
                assert!(
                    !(missed && probe.index < length && probe.sent_at > acknowledged),
                    "DBSIZE counted key {}, but a read missed it after the write of an uncounted key was acknowledged",
                    probe.index
                );
            }
        }
    }
}
