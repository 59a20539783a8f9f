//! Checks that several shards, randomly interleaved, give the same results as a single shard.
//!
//! A seed generates a sequence of *deliveries* (log entries, with reads between their writes) of random commands and
//! transactions. One shard runs it as the reference. Then several shards get the same deliveries, each at its own pace,
//! while readers send direct reads, which bypass the log. Messages between shards arrive in random order, but FIFO for
//! each pair. Replies and digests must match, all work must finish, and the direct reads must be linearizable.

mod compare;
mod generator;
mod install;
mod node;
mod pause;
pub mod same_log;
mod scripts;
mod snapshot;
mod unowned;
mod waiting;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use crate::base::metrics::Timing;
use crate::command::{Listener, Spec};
use crate::data::keyspace::ScanOrderRange;
use crate::data::value::Digest;
use crate::net::resp::{Args, Reply};
use crate::rt::test_rng::scaled_rounds;

use super::{Caller, Delivery, Host, ShardMessage, WaiterId};
use compare::{check_key_listings, replies_match};
use generator::{Generator, words};
use node::Node;

const NOW_MS: u64 = 1_700_000_000_000;

/// Direct reads are numbered upwards from this value; the commands in deliveries have lower numbers.
const FIRST_DIRECT_READ: u64 = 1 << 40;

/// The number of *atomic keys*: keys on many shards that are always written together, in their own database.
const ATOMIC_KEY_COUNT: usize = 8;
const ATOMIC_KEYS_DB: u8 = 5;

/// The database of the *sequence keys*, which are created in order, one per command, to check that `DBSIZE` is
/// linearizable.
const SEQUENCE_DB: u8 = 6;

/// How a command's reply is compared with the reference.
#[derive(Clone, Debug, PartialEq)]
enum ReplyCheck {
    /// The same bytes on any number of shards.
    SameBytes,
    /// The same elements in any order.
    SameElements,
    /// A transaction, with the checks of its commands.
    Transaction(Vec<ReplyCheck>),
    /// The same number of elements. Used for reads such as `SRANDMEMBER`, whose random picks differ between nodes.
    SameCount,
    /// A `SCAN` reply: a subset of the keys that the next [`ReplyCheck::AllKeys`] returns.
    Scan,
    /// One of the keys that the next [`ReplyCheck::AllKeys`] returns.
    RandomKey,
    /// A `KEYS *` reply: the same keys in any order.
    AllKeys,
    /// A `DBSIZE` reply: the number of sequence keys created so far.
    SequenceKeyCount,
}

#[derive(Default)]
struct Scenario {
    shards: usize,
    deliveries: Vec<Arc<Delivery>>,
    /// How to check each reply, by command number.
    checks: BTreeMap<u64, ReplyCheck>,
    /// The number of the command that created each sequence key.
    sequence: Vec<u64>,
}

impl Scenario {
    /// A scenario whose replies the caller checks.
    fn of(deliveries: Vec<Arc<Delivery>>) -> Scenario {
        Scenario {
            deliveries,
            ..Scenario::default()
        }
    }
}

/// The replies by command number, each with its arrival time, and the digests that the shards reported.
#[derive(Default)]
struct Replies(
    HashMap<u64, (usize, Vec<u8>)>,
    /// Sums of the shards' digests by log index.
    BTreeMap<u64, Digest>,
);

/// A shard's host in the test, which records its replies and queues its messages.
struct TestHost<'d> {
    shard: usize,
    time: usize,
    replies: &'d mut Replies,
    /// Messages in flight, by sender and receiver.
    channels: &'d mut [Vec<VecDeque<ShardMessage>>],
    /// The number of commands that the shard may still run before it must yield.
    budget: usize,
}

impl<'d> TestHost<'d> {
    /// The host of a single shard that never yields.
    fn unlimited(replies: &'d mut Replies) -> Self {
        TestHost {
            shard: 0,
            time: 0,
            replies,
            channels: &mut [],
            budget: usize::MAX,
        }
    }
}

impl Listener for TestHost<'_> {}

impl Host for TestHost<'_> {
    fn reply(&mut self, _origin: usize, caller: &Caller, write: &mut dyn FnMut(&mut Vec<u8>)) {
        let mut bytes = Vec::new();
        write(&mut bytes);
        let before = self.replies.0.insert(caller.client, (self.time, bytes));
        assert!(
            before.is_none(),
            "command {} got two replies",
            caller.client
        );
    }

    fn on_blocked(&mut self, _: usize, _: &Caller, _: WaiterId, _: bool) -> bool {
        true
    }

    fn on_waiter_served(&mut self, _origin: usize, _caller: &Caller, _index: u64) {}

    fn on_unblock_result(&mut self, _requester: (usize, u64), _was_unblocked: bool) {}

    fn send(&mut self, shard: usize, message: ShardMessage) {
        assert_ne!(shard, self.shard, "a shard must not send to itself");
        self.channels[self.shard][shard].push_back(message);
    }

    fn report_digest(&mut self, index: u64, _slice: ScanOrderRange, digest: Digest, _us: u64) {
        *self.replies.1.entry(index).or_default() += digest;
    }

    fn should_yield(&self) -> bool {
        self.budget == 0
    }

    fn start_timing(&mut self, _spec: &Spec, _args: Args<'_>) -> Timing {
        Timing::start(true, &mut 0)
    }

    fn record_command(
        &mut self,
        _spec: &Spec,
        _args: Args<'_>,
        _item: Option<&Caller>,
        _timing: Timing,
        _reply: &Reply<'_>,
    ) {
        self.budget = self.budget.saturating_sub(1);
    }
}

fn atomic_key(n: usize) -> String {
    format!("g{n}")
}

fn format_reply(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).replace("\r\n", " ")
}

/// Runs the scenario on `shards` shards, and checks their replies and digest against the reference.
fn run_and_compare(
    seed: u64,
    shards: usize,
    scenario: &Scenario,
    reference: &Replies,
    digest: Digest,
) -> Node {
    let mut node = Node::new(seed, shards);
    node.run(scenario);
    node.check_all_work_finished(scenario);
    for (number, check) in &scenario.checks {
        let (expected, actual) = (&reference.0[number].1, &node.replies.0[number].1);
        assert!(
            replies_match(check, expected, actual),
            "command {number}: expected {} as on the reference shard, got {} with {shards} shards",
            format_reply(expected),
            format_reply(actual)
        );
    }
    node.check_dbsize_is_linearizable(scenario);
    assert_eq!(
        node.digest(),
        digest,
        "the digest differs from the reference"
    );
    node
}

fn run_seed(seed: u64, shards: usize) {
    let (scenario, reference, digest) = Generator::new(seed, shards).into_random_scenario();
    let node = run_and_compare(seed, shards, &scenario, &reference, digest);
    assert!(!reference.1.is_empty(), "the scenario requested no digest");
    assert_eq!(reference.1, node.replies.1, "intermediate digests differ");
    check_key_listings(&scenario, &node.replies);
}

pub fn run_seeds(seeds: Range<u64>, shards: [usize; 3], run_seed: fn(u64, usize)) {
    for seed in seeds.start..seeds.start + scaled_rounds(seeds.end - seeds.start) {
        for shards in shards {
            let run = std::panic::AssertUnwindSafe(|| run_seed(seed, shards));
            if let Err(panic) = std::panic::catch_unwind(run) {
                eprintln!("seed {seed}, {shards} shards");
                std::panic::resume_unwind(panic);
            }
        }
    }
}

#[test]
fn interleaved_shards_match_a_single_shard() {
    run_seeds(0..40, [2, 4, 8], run_seed);
}

#[test]
#[ignore = "takes minutes"]
fn interleaved_shards_match_a_single_shard_in_a_long_run() {
    run_seeds(1000..20_000, [2, 4, 8], run_seed);
}

#[test]
#[should_panic(expected = "went back in time")]
fn without_fences_a_direct_read_sees_a_partly_applied_command() {
    for seed in 0..200 {
        let (scenario, ..) = Generator::new(seed, 4).into_random_scenario();
        let mut node = Node::new(seed, 4);
        node.disable_fences();
        node.run(&scenario);
    }
}

#[test]
fn sort_resolves_pattern_keys_on_every_shard() {
    let mut generator = Generator::new(1, 4);
    for line in [
        "MSET w1 3 w2 2 w3 1 v1 c v2 b v3 a",
        "RPUSH a 1 2 3",
        "SORT a BY w* GET v* STORE b",
        "LRANGE b 0 -1",
    ] {
        generator.push(0, &words(line));
    }
    generator.end_batch(0..generator.payload.len());
    generator.end_delivery();
    let (scenario, reference, digest) = generator.finish();
    let node = run_and_compare(1, 4, &scenario, &reference, digest);
    let stored = &node.replies.0[&4].1;
    assert_eq!(format_reply(stored), "*3 $1 a $1 b $1 c ");
}
