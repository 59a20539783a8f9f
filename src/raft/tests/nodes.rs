//! A test fixture: several members of a Raft group on one executor, connected by an in-process network ([`Lan`]).
//!
//! A *tag* is the id that the proposer gives a proposal, by which its outcome is reported.

use std::ops::Range;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use openraft::AsyncRuntime;

use super::lan::Lan;
use super::{Event, MemoryLog, MemoryVotes, TestApplier};
use crate::base::error::Unavailable;
use crate::raft::runtime::Glommio;
use crate::raft::{Group, GroupOptions, Member};

/// The leader lease of these test nodes, which equals their longest election timeout.
pub const LEASE: Duration = Duration::from_millis(300);

/// A test node: its persistent state and its handle to the running Raft group.
pub struct Node {
    pub id: u64,
    pub log: Rc<MemoryLog>,
    pub votes: Rc<MemoryVotes>,
    pub applier: Rc<TestApplier>,
    pub group: Group,
}

impl Node {
    /// The outcome of the proposal `tag`: applied or failed. `None` if it has no outcome yet.
    pub fn proposal_outcome(&self, tag: u64) -> Option<Event> {
        self.applier.events().into_iter().find(|event| match event {
            Event::Applied(_, of, _) => *of == Some(tag),
            Event::Failed(of, _) => *of == tag,
            Event::Skipped(_) => false,
        })
    }

    /// Proposes a payload under `tag` and waits for the outcome. Returns the log index at which it was applied.
    pub async fn propose_and_wait(&self, tag: u64) -> Result<u64, Unavailable> {
        let payload = Bytes::from(format!("entry {tag}"));
        self.group.propose(tag, payload, true)?;
        match wait_until(|| self.proposal_outcome(tag)).await {
            Event::Applied(index, ..) => Ok(index),
            Event::Failed(_, reason) => Err(reason),
            Event::Skipped(_) => unreachable!("a proposal is never skipped"),
        }
    }
}

pub struct Cluster {
    pub lan: Rc<Lan>,
    pub nodes: Vec<Node>,
}

pub fn member(id: u64) -> Member {
    Member::new(id, format!("node-{id}"))
}

/// Options with short timeouts. The initial voters are 1 to `voters`.
fn options(id: u64, voters: u64) -> GroupOptions {
    GroupOptions {
        heartbeat_ms: 30,
        election_ms_min: 150,
        election_ms_max: LEASE.as_millis() as u64,
        ..GroupOptions::member(id, (1..=voters).map(member).collect())
    }
}

/// `options` with timeouts so long that they never fire in a test.
pub fn without_timeouts(options: GroupOptions) -> GroupOptions {
    GroupOptions {
        heartbeat_ms: 1_000_000,
        election_ms_min: 5_000_000,
        election_ms_max: 6_000_000,
        ..options
    }
}

impl Cluster {
    /// Starts a cluster of three voters.
    pub async fn start() -> Self {
        Self::with_voters(3).await
    }

    pub async fn with_voters(voters: u64) -> Self {
        let mut cluster = Cluster {
            lan: Lan::new(),
            nodes: Vec::new(),
        };
        for id in 1..=voters {
            cluster.start_node(options(id, voters)).await;
        }
        cluster
    }

    /// Starts three voters whose heartbeat and election timers never fire during a test, and makes node 1 campaign.
    pub async fn without_timeouts() -> Self {
        let mut cluster = Self::with_voters(0).await;
        for id in 1..=3 {
            cluster.start_node(without_timeouts(options(id, 3))).await;
        }
        let trigger = cluster.node(1).group.raft.core().trigger();
        trigger.elect(false).await.expect("the node is running");
        cluster
    }

    /// Starts a cluster with `members` as its voters. They may include witnesses (voters that store no data).
    pub async fn with_members(members: &[Member]) -> Self {
        let mut cluster = Self::with_voters(0).await;
        for member in members {
            let options = GroupOptions {
                initial_voters: members.to_vec(),
                is_witness: member.is_witness,
                ..options(member.id, 0)
            };
            cluster.start_node(options).await;
        }
        cluster
    }

    /// Starts a node outside the group, which a leader can add later.
    pub async fn start_unjoined(&mut self, id: u64) {
        self.start_node(options(id, 0)).await;
    }

    async fn start_node(&mut self, options: GroupOptions) {
        let (log, votes, applier) = (MemoryLog::new(), MemoryVotes::new(), TestApplier::new());
        let id = options.node_id;
        let group = start_member(&self.lan, options, &log, &votes, &applier).await;
        self.nodes.push(Node {
            id,
            log,
            votes,
            applier,
            group,
        });
    }

    pub async fn restart(&mut self, id: u64) {
        self.restart_with(id, |_| ()).await;
    }

    pub async fn restart_with(&mut self, id: u64, adjust: impl Fn(&mut GroupOptions)) {
        let mut options = options(id, 3);
        adjust(&mut options);
        let node = self.nodes.iter_mut().find(|node| node.id == id);
        let node = node.expect("the cluster has a node with this id");
        node.applier = node.applier.restart();
        node.group = start_member(&self.lan, options, &node.log, &node.votes, &node.applier).await;
    }

    pub fn node(&self, id: u64) -> &Node {
        let node = self.nodes.iter().find(|node| node.id == id);
        node.expect("the cluster has a node with this id")
    }

    /// All nodes but `id`.
    pub fn others(&self, id: u64) -> Vec<&Node> {
        self.nodes.iter().filter(|node| node.id != id).collect()
    }

    /// Waits for a leader among the `eligible` nodes.
    pub async fn wait_for_leader(&self, eligible: impl Fn(u64) -> bool) -> &Node {
        wait_until(|| {
            self.nodes
                .iter()
                .find(|node| eligible(node.id) && node.group.is_leader())
        })
        .await
    }

    /// Waits until every node has applied exactly the payloads in `expected`.
    pub async fn wait_converged(&self, expected: &[Bytes]) {
        wait_until(|| {
            let all = self
                .nodes
                .iter()
                .all(|node| node.applier.state() == expected);
            all.then_some(())
        })
        .await;
    }

    pub async fn stop(&self) {
        for node in &self.nodes {
            node.group.stop().await;
        }
    }
}

async fn start_member(
    lan: &Rc<Lan>,
    options: GroupOptions,
    log: &Rc<MemoryLog>,
    votes: &Rc<MemoryVotes>,
    applier: &Rc<TestApplier>,
) -> Group {
    let id = options.node_id;
    let (log, votes, applier) = (log.clone(), votes.clone(), applier.clone());
    let group = Group::start_with(options, log, votes, applier, lan.endpoint(id)).await;
    let group = group.expect("the group starts");
    lan.connect(id, member(id).address, &group);
    group
}

pub async fn wait_until<T>(mut ready: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + Duration::from_secs(10);
    loop {
        if let Some(value) = ready() {
            return value;
        }
        assert!(Instant::now() < deadline, "timed out after ten seconds");
        Glommio::sleep(Duration::from_millis(2)).await;
    }
}

pub fn payloads(numbers: Range<u64>) -> Vec<Bytes> {
    numbers
        .map(|number| Bytes::from(format!("entry {number}")))
        .collect()
}

/// Proposes one payload per number on a leader, and waits until the last is applied there. First waits until a quorum
/// has acknowledged the leader, because a new leader rejects writes until then.
pub async fn propose(node: &Node, numbers: Range<u64>) {
    wait_until(|| node.group.has_quorum().then_some(())).await;
    let last = numbers.end - 1;
    for (number, payload) in numbers.clone().zip(payloads(numbers)) {
        node.group
            .propose(number, payload, true)
            .expect("the proposal queue has room");
    }
    let applied = |event: &Event| matches!(event, Event::Applied(_, Some(tag), _) if *tag == last);
    wait_until(|| node.applier.events().iter().any(applied).then_some(())).await;
}
