//! A Jepsen-style nemesis: seeded fault injection on a Raft group, while writes are proposed on all nodes. The faults
//! are partitions, packet loss, restarts, lost log tails, and changes of membership and leadership.
//!
//! The test runs in real time, so a seed reproduces the sequence of faults but not their exact timing. To run more
//! seeds: `NEMESIS_SEEDS=100..200 cargo test --lib nemesis`

use std::cell::Cell;
use std::collections::HashMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::FutureExt;
use openraft::AsyncRuntime;

use super::clock;
use super::lan::LinkFaults;
use super::nodes::{Cluster, LEASE, member, wait_until};
use super::{Event, TestApplier};
use crate::base::error::Unavailable;
use crate::raft::runtime::Glommio;

/// The number of nodes that start as voters. The others start outside the group, and are added during the run.
const INITIAL_VOTER_COUNT: u64 = 3;
const NODE_COUNT: u64 = 5;
const STEPS_PER_SEED: u64 = 60;

struct Nemesis {
    cluster: Cluster,
    rng_state: Cell<u64>,
    /// The appliers (state machines) that restarts have replaced. They hold the outcomes of earlier proposals.
    past_appliers: Vec<Rc<TestApplier>>,
    /// The node that has lost log entries, if any. It must not vote until it has caught up.
    recovering_node: Option<u64>,
    /// The id (*tag*) of the next proposal.
    next_tag: u64,
    /// The tags of the proposals that were rejected at submission.
    rejected_tags: Vec<u64>,
}

impl Nemesis {
    async fn start(seed: u64) -> Self {
        let mut cluster = Cluster::with_voters(INITIAL_VOTER_COUNT).await;
        for id in INITIAL_VOTER_COUNT + 1..=NODE_COUNT {
            cluster.start_unjoined(id).await;
        }
        Nemesis {
            cluster,
            rng_state: Cell::new(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1),
            past_appliers: Vec::new(),
            recovering_node: None,
            next_tag: 0,
            rejected_tags: Vec::new(),
        }
    }

    fn random_below(&self, bound: u64) -> u64 {
        let mut state = self.rng_state.get();
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        self.rng_state.set(state);
        (state >> 16) % bound
    }

    fn random_node(&self) -> u64 {
        1 + self.random_below(NODE_COUNT)
    }

    async fn run_random_step(&mut self) {
        let id = self.random_node();
        match self.random_below(14) {
            0 => self.cluster.lan.isolate(id),
            1 => self.cluster.lan.cut_link(id, self.random_node()),
            2..=4 => self.cluster.lan.heal_all(),
            5 => self.make_random_links_lossy(),
            6 => self.restart(id, None).await,
            7 if self.recovering_node.is_none() => {
                let lost = self.random_below(8);
                self.restart(id, Some(lost)).await;
            }
            8..=11 => self.start_random_membership_or_leader_change(id).await,
            _ => {}
        }
        for _ in 0..self.random_below(10) {
            self.propose_on_random_node();
        }
        self.allow_voting_if_caught_up().await;
        Glommio::sleep(Duration::from_millis(self.random_below(40))).await;
    }

    fn make_random_links_lossy(&self) {
        for from in 1..=NODE_COUNT {
            let delay = Duration::from_millis(self.random_below(8));
            let faults = LinkFaults {
                delay,
                loss_percent: 5,
                ..LinkFaults::default()
            };
            self.cluster
                .lan
                .set_faults(from, self.random_node(), faults);
        }
    }

    /// Starts a membership change or leadership transfer on the current leader, in the background.
    async fn start_random_membership_or_leader_change(&self, id: u64) {
        let leading = |node: &&super::nodes::Node| node.group.is_leader();
        let Some(leader) = self.cluster.nodes.iter().find(leading) else {
            return;
        };
        let group = leader.group.clone();
        let kind = self.random_below(5);
        drop(Glommio::spawn(async move {
            let changed = match kind {
                0 => group.transfer_leadership(None).await.map(|_| ()),
                1 => group.demote(id).await,
                2 => group.add_learner(member(id)).await,
                _ => {
                    group.add_learner(member(id)).await.ok();
                    group.promote_with_timeout(id, LEASE * 2).await
                }
            };
            // Any result is acceptable; only safety is checked.
            changed.ok();
        }));
    }

    /// Stops a node and starts it again. If `lost` is set, up to that many entries are dropped from the end of its log,
    /// but none that was synced.
    async fn restart(&mut self, id: u64, lost: Option<u64>) {
        let node = self.cluster.node(id);
        node.group.stop().await;
        self.past_appliers.push(node.applier.clone());
        let records = node.log.records();
        if let (Some(lost), Some(last)) = (lost, records.last()) {
            let mut synced = records.iter().rev().filter(|record| record.sync);
            let synced = synced.next().map_or(0, |record| record.position.index);
            let kept = last.position.index.saturating_sub(lost).max(synced);
            node.log.lose_entries_after(kept);
            self.recovering_node = Some(id);
        }
        let may_vote = self.recovering_node != Some(id);
        let adjust = |options: &mut crate::raft::GroupOptions| {
            if id > INITIAL_VOTER_COUNT {
                options.initial_voters.clear();
            }
            options.may_vote = may_vote;
        };
        self.cluster.restart_with(id, adjust).await;
    }

    fn propose_on_random_node(&mut self) {
        let node = self.cluster.node(self.random_node());
        let tag = self.next_tag;
        self.next_tag += 1;
        let payload = Bytes::from(format!("entry {tag}"));
        if node
            .group
            .propose(tag, payload, tag.is_multiple_of(4))
            .is_err()
        {
            self.rejected_tags.push(tag);
        }
    }

    /// Lets the node that lost entries vote again, once it has caught up with a leader.
    async fn allow_voting_if_caught_up(&mut self) {
        let Some(lossy) = self.recovering_node else {
            return;
        };
        let leading = |node: &&super::nodes::Node| node.group.is_leader();
        let Some(leader) = self.cluster.nodes.iter().find(leading) else {
            return;
        };
        let node = self.cluster.node(lossy);
        if node.group.is_voting() {
            self.recovering_node = None;
            return;
        }
        let Ok(index) = leader.group.read_index().await else {
            return;
        };
        let soon = Instant::now() + Duration::from_millis(5);
        if node.group.wait_applied(index, soon).await.is_ok() {
            node.group.set_may_vote(true);
            self.recovering_node = None;
        }
    }

    /// Lets the node that lost entries vote for candidates whose log is at least as long as every voter's. Needed when
    /// there is no leader to catch up with.
    fn allow_voting_for_up_to_date_candidates(&self) {
        let Some(lossy) = self.recovering_node.map(|id| self.cluster.node(id)) else {
            return;
        };
        let voters = lossy.group.state().voters;
        let ends = voters
            .iter()
            .map(|voter| self.cluster.node(voter.id).group.log_end());
        if let Some(end) = ends.max() {
            lossy.group.set_vote_floor(end);
        }
    }

    /// The outcome of each proposal by tag, across all nodes and restarts.
    fn outcomes(&self) -> HashMap<u64, Event> {
        let mut outcomes = HashMap::new();
        let now = self.cluster.nodes.iter().map(|node| &node.applier);
        for event in now
            .chain(&self.past_appliers)
            .flat_map(|applier| applier.events())
        {
            let tag = match &event {
                Event::Applied(_, Some(tag), _) | Event::Failed(tag, _) => *tag,
                _ => continue,
            };
            let before = outcomes.insert(tag, event);
            assert_eq!(before, None, "proposal {tag} has two outcomes");
        }
        outcomes
    }

    /// Heals the network, waits until all members have the leader's state, and returns that state.
    async fn converge(&mut self) -> Vec<Bytes> {
        self.cluster.lan.heal_all();
        let deadline = Instant::now() + Duration::from_secs(20);
        while self.recovering_node.is_some() {
            assert!(
                Instant::now() < deadline,
                "no leader after everything is healed"
            );
            self.allow_voting_if_caught_up().await;
            self.allow_voting_for_up_to_date_candidates();
            Glommio::sleep(Duration::from_millis(5)).await;
        }
        let last = loop {
            let leader = self.cluster.wait_for_leader(|_| true).await;
            let tag = self.next_tag;
            self.next_tag += 1;
            let outcome = leader.propose_and_wait(tag).await;
            if outcome.is_ok() {
                break Bytes::from(format!("entry {tag}"));
            }
            if leader.proposal_outcome(tag).is_none() {
                self.rejected_tags.push(tag);
            }
            assert!(
                Instant::now() < deadline,
                "no proposal commits: {outcome:?}"
            );
            Glommio::sleep(Duration::from_millis(5)).await;
        };
        let leader = self.cluster.wait_for_leader(|_| true).await;
        wait_until(|| {
            let members = leader.group.state().members;
            let state = leader.applier.state();
            let same = |id: u64| self.cluster.node(id).applier.state() == state;
            let all = members.iter().all(|state| same(state.member.id));
            (all && state.contains(&last)).then_some(state)
        })
        .await
    }

    async fn check_proposal_outcomes(mut self, seed: u64) {
        let state = self.converge().await;
        let mut times: HashMap<&Bytes, u64> = HashMap::new();
        for payload in &state {
            *times.entry(payload).or_default() += 1;
        }
        let outcomes = self.outcomes();
        let mut acknowledged = 0;
        for tag in 0..self.next_tag {
            let payload = Bytes::from(format!("entry {tag}"));
            let times = times.get(&payload).copied().unwrap_or(0);
            let expected = match outcomes.get(&tag) {
                _ if self.rejected_tags.contains(&tag) => 0..=0,
                Some(Event::Applied(..)) => {
                    acknowledged += 1;
                    1..=1
                }
                Some(Event::Failed(_, Unavailable::Uncertain)) => 0..=1,
                Some(Event::Failed(..)) => 0..=0,
                other => panic!("seed {seed}: proposal {tag} has no outcome: {other:?}"),
            };
            let outcome = outcomes.get(&tag);
            assert!(
                expected.contains(&times),
                "seed {seed}: proposal {tag} was applied {times} times: {outcome:?}"
            );
        }
        assert!(acknowledged > 0, "seed {seed}: nothing was acknowledged");
        self.cluster.stop().await;
    }
}

#[test]
fn random_faults_lose_no_acknowledged_write_and_apply_no_rejected_one() {
    let seeds = std::env::var("NEMESIS_SEEDS").unwrap_or_default();
    let bounds = seeds.split_once("..");
    let bound = |text: &str| text.parse::<u64>().expect("a seed");
    let (first, end) = bounds.map_or((1, 4), |(first, end)| (bound(first), bound(end)));
    for seed in first..end {
        println!("seed {seed}");
        clock::run(
            async move {
                let mut nemesis = Nemesis::start(seed).await;
                for _ in 0..STEPS_PER_SEED {
                    nemesis.run_random_step().await;
                }
                nemesis.check_proposal_outcomes(seed).await;
            }
            .boxed_local(),
        );
    }
}
