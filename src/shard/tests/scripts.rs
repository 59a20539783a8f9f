//! The routing of scripts and transfers: by their keys, or on a loan of all keyspaces.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::base::layout::Layout;
use crate::base::slot::{shard_of, slot_of};
use crate::catalog::CatalogChange;
use crate::command::{CATALOG_CHANGE_ID, mutation};
use crate::data::value::Digest;
use crate::shard::plan::WorkKind;
use crate::shard::{Plan, PlanOptions, Router, RouterLinks, Shard};

use super::generator::{Generator, words};
use super::{Replies, ReplyCheck, TestHost, run_and_compare};

const ONE_KEY: &str = "EVAL return{redis.pcall('sadd',KEYS[1],math.random(9))} 1";
const TWO_KEYS: &str = "EVAL return{redis.pcall('smove',KEYS[1],KEYS[2],math.random(9))} 2";
/// Its key has the slot of the declared one.
const BUILT_KEY: &str = "EVAL return{redis.pcall('incr','{'..KEYS[1]..'}n')} 1";
const ANY_KEY: &str = "EVAL return{redis.pcall('sadd',ARGV[1],math.random(9))} 0";

fn options(shards: usize) -> PlanOptions {
    PlanOptions::without_change_order(Layout::new(shards, false))
}

impl Generator {
    fn key(&mut self) -> &'static str {
        ["a", "b", "c", "ab", "abc", "d", "e", "f"][self.rng.below(8)]
    }

    fn script_or_transfer(&mut self, kind: usize) -> Vec<String> {
        let (one, other) = (self.key(), self.key());
        words(&match kind {
            0..=2 => format!("{ONE_KEY} {one}"),
            3 | 4 => format!("{TWO_KEYS} {one} {other}"),
            5 => format!("{BUILT_KEY} {one}"),
            6 => format!("{ANY_KEY} {one}"),
            7 => format!("SMOVE {one} {other} {}", self.rng.below(9)),
            8 => format!("RENAME {one} {other}"),
            _ => format!("SCARD {one}"),
        })
    }

    fn random_script_or_transfer(&mut self) -> Vec<String> {
        let kind = self.rng.below(10);
        self.script_or_transfer(kind)
    }

    fn set_undeclared_keys(&mut self, value: &str) {
        let settings = [("script-undeclared-keys".into(), value.into())];
        let change = CatalogChange::from_settings(&settings).to_bytes();
        let slot = mutation::NO_SINGLE_SLOT;
        mutation::write_slices(&mut self.payload, CATALOG_CHANGE_ID, slot, 0, &[&change]);
        let number = self.next_command_number();
        self.register_caller_and_check(number, false, ReplyCheck::SameBytes);
    }

    fn add_script_commands(&mut self, usual_kind: usize) {
        match self.rng.below(40) {
            0 => drop(self.push(0, &words("SCRIPT FLUSH"))),
            1 => {
                let value = ["yes", "slot", "no"][self.rng.below(3)];
                self.set_undeclared_keys(value);
            }
            2 => self.watch(),
            3 => self.write_atomic_keys(),
            4..=6 => self.transaction(Self::random_script_or_transfer),
            10 => self.transaction(|_| words("DBSIZE")),
            11 => self.transaction(|_| words("SCRIPT FLUSH")),
            7..=9 => {
                let command = self.random_script_or_transfer();
                self.push(0, &command);
            }
            _ => {
                for _ in 0..[1, 1, 2, 8][self.rng.below(4)] {
                    let command = self.script_or_transfer(usual_kind);
                    self.push(0, &command);
                }
            }
        }
    }

    /// A digest involves every shard.
    fn drop_last_digest_request(&mut self) {
        let delivery = self.scenario.deliveries.last_mut().unwrap();
        Arc::get_mut(delivery).unwrap().digest = None;
    }

    /// Ends a batch that its core has planned on the assumption that every script is confined.
    fn end_optimistic_batch(&mut self, start: usize) {
        let (commands, routing) = (&self.payload[start..], options(self.scenario.shards));
        let plan = Plan::new(commands, Some(&self.batch_origin), routing, &mut |_| true);
        self.batch_origin.plan = Some(Box::new(plan));
        self.end_batch(start..self.payload.len());
    }
}

#[test]
fn scripts_and_transfers_match_a_single_shard_while_the_catalog_changes() {
    let mut slept_deliveries = 0;
    for (seed, shards) in (0..12).flat_map(|seed| [2, 4, 8].map(|shards| (seed, shards))) {
        eprintln!("seed {seed}, {shards} shards");
        let mut generator = Generator::new(seed, shards);
        let mut usual_kind = 0;
        for _ in 0..40 {
            if generator.rng.below(4) == 0 {
                usual_kind = generator.rng.below(9);
            }
            for _ in 0..1 + generator.rng.below(2) {
                let start = generator.payload.len();
                generator.add_script_commands(usual_kind);
                generator.end_optimistic_batch(start);
            }
            generator.end_delivery();
            if generator.rng.below(4) > 0 {
                generator.drop_last_digest_request();
            }
        }
        let (scenario, reference, digest) = generator.finish();
        let node = run_and_compare(seed, shards, &scenario, &reference, digest);
        for (index, digest) in &node.replies.1 {
            assert_eq!(reference.1[index], *digest, "at index {index}");
        }
        slept_deliveries += node.slept_deliveries;
    }
    assert!(slept_deliveries > 0);
}

const SHARDS: usize = 8;

/// Shards that apply deliveries only when told to.
struct PacedNode {
    generator: Generator,
    router: Router,
    shards: Vec<Shard>,
}

impl PacedNode {
    fn new() -> PacedNode {
        let router = Router::new(SHARDS, RouterLinks::new(SHARDS));
        let mut shards = Vec::from_iter((0..SHARDS).map(|id| Shard::new(id, SHARDS, 1)));
        shards.iter_mut().for_each(|shard| router.connect(shard));
        PacedNode {
            generator: Generator::new(0, SHARDS),
            router,
            shards,
        }
    }

    /// Queues an entry with one batch, and returns the number of shards that get it.
    fn route(&mut self, lines: &[String]) -> usize {
        for line in lines {
            self.generator.push(0, &words(line));
        }
        self.generator.end_optimistic_batch(0);
        self.route_batches()
    }

    fn route_batches(&mut self) -> usize {
        self.generator.end_delivery();
        self.generator.drop_last_digest_request();
        let delivery = self.generator.scenario.deliveries.last().unwrap();
        let shards = self.router.publish(delivery, options(SHARDS)).all();
        for shard in shards.iter() {
            self.shards[shard].deliver(delivery.clone());
        }
        shards.len()
    }

    fn wake_all(&mut self) {
        for shard in &mut self.shards {
            if let Some(message) = shard.take_parked_keyspace() {
                shard.receive(message);
            }
        }
        self.apply();
    }

    /// Applies the queued deliveries as far as that needs no parked shard, and returns the number of messages between shards.
    fn apply(&mut self) -> usize {
        let queues = |_| Vec::from_iter((0..SHARDS).map(|_| VecDeque::new()));
        let mut channels = Vec::from_iter((0..SHARDS).map(queues));
        let (mut replies, mut messages) = (Replies::default(), 0);
        let is_busy = |shard: &Shard| shard.backlog() > 0 && !shard.is_keyspace_lent();
        while self.shards.iter().any(is_busy)
            || channels.iter().flatten().any(|queue| !queue.is_empty())
        {
            for (id, shard) in self.shards.iter_mut().enumerate() {
                for message in channels.iter_mut().flat_map(|to| to[id].drain(..)) {
                    messages += 1;
                    shard.receive(message);
                }
                let mut host = TestHost {
                    shard: id,
                    channels: &mut channels,
                    ..TestHost::unlimited(&mut replies)
                };
                shard.resume(0, &mut host);
                channels[id][id].extend(shard.claim_keyspace(false));
            }
        }
        messages
    }
}

/// Shard 0 collects a batch's replies, and so always gets it.
fn key_of_shard(shard: usize) -> String {
    let mut keys = (0..).map(|number| format!("k{number}"));
    keys.find(|key| shard_of(slot_of(key.as_bytes()), SHARDS) == shard)
        .unwrap()
}

#[test]
fn a_confined_script_goes_only_to_the_shards_of_its_keys_while_it_is_cached() {
    let mut node = PacedNode::new();
    let one = [format!("{ONE_KEY} {}", key_of_shard(0))];
    let two = [format!(
        "{TWO_KEYS} {} {}",
        key_of_shard(0),
        key_of_shard(5)
    )];
    assert_eq!([node.route(&one), node.route(&two)], [SHARDS; 2]);
    node.apply();
    assert_eq!([node.route(&one), node.route(&two)], [1, 2]);
    assert_eq!(node.route(&["SCRIPT FLUSH".into()]), SHARDS);
    assert_eq!(node.route(&one), SHARDS);
    node.apply();
    assert_eq!([node.route(&one), node.route(&two)], [1, SHARDS]);
    // The second script is not cached yet, and may evict the first.
    assert_eq!(node.route(&one), SHARDS);
}

#[test]
fn a_loan_may_continue_from_a_confined_scripts_batch_into_one_that_uncaches_it() {
    let mut node = PacedNode::new();
    let script = format!("{ONE_KEY} {}", key_of_shard(5));
    node.route(std::slice::from_ref(&script));
    node.apply();
    let generator = &mut node.generator;
    generator.push(0, &words(&script));
    generator.transaction(|_| words("DBSIZE"));
    generator.end_optimistic_batch(0);
    let start = generator.payload.len();
    generator.transaction(|_| words("SCRIPT FLUSH"));
    generator.end_optimistic_batch(start);
    node.route_batches();
    node.apply();
    for shard in &node.shards {
        assert_eq!((shard.backlog(), shard.catalog().script_stats().0), (0, 0));
    }
}

#[test]
fn queued_cached_scripts_do_not_keep_the_catalog_unknown() {
    let mut node = PacedNode::new();
    let built = [format!("{BUILT_KEY} a")];
    let one = [format!("{ONE_KEY} {}", key_of_shard(0))];
    node.route(&[&built[..], &one[..]].concat());
    node.apply();
    assert_eq!([node.route(&built), node.route(&one)], [SHARDS, 1]);
}

#[test]
fn queued_deliveries_share_one_loan_of_all_keyspaces() {
    let mut node = PacedNode::new();
    let script = [format!("{ANY_KEY} a")];
    node.route(&script);
    node.apply();
    let transfer = |at| format!("SMOVE {} {} m", key_of_shard(at), key_of_shard(7 - at));
    let transfers = Vec::from_iter((0..SHARDS).map(transfer));
    for lines in [&script[..], &transfers, &script, &transfers] {
        node.route(lines);
    }
    assert_eq!(node.apply(), SHARDS - 1, "each shard lends once");
    node.wake_all();
    node.route(&transfers[..1]);
    assert_eq!(node.apply(), 2, "one transfer borrows only its key");
}

#[test]
fn an_idle_shard_lends_its_keyspace_once_for_many_scripts() {
    let mut node = PacedNode::new();
    let script = [format!("{ANY_KEY} {}", key_of_shard(3))];
    let mut messages_for = |lines: &[String]| {
        node.route(lines);
        node.apply()
    };
    assert_eq!(messages_for(&script), 3 * (SHARDS - 1), "all must cache it");
    assert_eq!([(); 3].map(|()| messages_for(&script)), [SHARDS - 1, 0, 0]);
    assert_eq!(messages_for(&[format!("DEL {}", key_of_shard(3))]), 1);
    assert_eq!([(); 2].map(|()| messages_for(&script)), [1, 0]);
    node.wake_all();
    let digests = node.shards.iter().map(|shard| shard.keyspace.digest());
    let mut sum = Digest::default();
    digests.for_each(|digest| sum += digest);
    assert_eq!(sum, node.generator.reference.keyspace.digest());
}

#[test]
fn a_plan_is_no_larger_with_more_shards() {
    let mut generator = Generator::new(0, 128);
    generator.push(0, &words(&format!("{ANY_KEY} a")));
    generator.push(0, &words("SET a 1"));
    let plan = Plan::new(&generator.payload, None, options(128), &mut |_| false);
    assert!(
        matches!(plan.common_items[..], [item] if matches!(item.work, WorkKind::Scripts { .. }))
    );
    assert_eq!((plan.items.len(), plan.worklist_ends.len()), (1, 1));
}
