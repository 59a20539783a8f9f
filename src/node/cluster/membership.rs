//! How a node becomes a member of a cluster: who it is, where it is reached, whom it asks.
//!
//! Several nodes may start a cluster together. The one whose address sorts first, witnesses left out, begins the
//! group, once it has heard of as many nodes as are expected. The others hear of it when they are sent its log. Every other
//! node asks to be admitted, again and again, until it is told that it was, or sees itself among the voters:
//! whatever fails in between, the next attempt finishes it.
//!
//! A node asks for a vote only until its first join has finished, which the meta store records. After that its role is
//! the operator's decision: a restart updates at most its address and zone.

use std::cell::{Cell, OnceCell, RefCell};
use std::io;
use std::rc::{Rc, Weak};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use futures::future::LocalBoxFuture;

use crate::address::NodeAddress;
use crate::catalog::version;
use crate::config::Config;
use crate::discovery::Finder;
use crate::error::{Fatal, Unavailable};
use crate::log::meta::Meta;
use crate::raft::{CallError, ChangeError, Member, MemberState, Role, refuse_witnesses};
use crate::resp::Error;
use crate::rt;

use super::bootstrap::Promise;
use super::cluster_id::{self, ClusterId};
use super::founding::Founding;
use super::group_map::GroupMap;
use super::membership_rpc::{CHANGE, HELLO, Introduction, MembershipRpc, candidacy};
use super::rpc::Rpc;
use super::{membership_rpc, removal, rpc, withheld_vote};

/// Key of the node's id in the meta store.
pub const NODE_ID: &str = "node-id";

/// Key of whether this node's first join is unfinished: one byte, 1 if so.
const JOINING: &str = "joining";

/// Key of whether this node is a witness: one byte, 1 if so.
const WITNESS: &str = "witness";

/// Ids fit into a double, so that every client can read them.
const ID_BITS: u32 = 53;

/// How often a node that is not where it wants to be asks again.
pub(super) const ASK_EVERY: Duration = Duration::from_millis(200);

/// After how many tries it says in the log that it still waits, and how often from then on.
const TELL_FIRST: u32 = 10;
const TELL_EVERY: u32 = 50;

/// How often a change of the cluster is asked of whoever leads, and the pause between: a new leader
/// is known within an election or two.
const CHANGE_TRIES_MAX: usize = 50;
const CHANGE_AGAIN: Duration = Duration::from_millis(100);

/// How many of those tries wait for a leader to be known. Even after a transfer has succeeded, a follower may not
/// have heard from the new one.
const NO_LEADER_TRIES_MAX: usize = 20;

/// Why a change of the cluster was not made.
pub enum NotChanged {
    /// Another node leads by now, or another change is under way: it may be asked for again.
    NotNow,
    /// For whoever asked.
    Refused(Error),
}

/// How a node begins that has no log yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Beginning {
    /// A cluster of its own.
    Alone,
    /// With these, itself among them, so many of them at first.
    With(Vec<NodeAddress>, usize),
    /// In the cluster that one of these belongs to.
    Joining(Vec<NodeAddress>),
    /// With whom `discover` finds, so many of them at first.
    Found(usize),
}

impl Beginning {
    pub fn of(config: &Config) -> Beginning {
        let (peers, join) = (config.cluster_peers(), config.join());
        if !config.discover().is_empty() {
            Beginning::Found(config.expected_peers())
        } else if !peers.is_empty() {
            Beginning::With(peers, config.expected_peers())
        } else if !join.is_empty() {
            Beginning::Joining(join)
        } else {
            Beginning::Alone
        }
    }
}

/// The id of this node, drawn at its first start.
///
/// # Errors
/// Where it cannot be kept, or what is kept is no id.
pub async fn identity(meta: &Meta) -> Result<u64, Fatal> {
    if let Some(bytes) = meta.get(NODE_ID) {
        let id = bytes.try_into().map(u64::from_le_bytes);
        return id.map_err(|_| Fatal::Corrupt {
            what: format!("invalid id in the meta store row `{NODE_ID}`"),
        });
    }
    let id = draw_id();
    let kept = meta.put(NODE_ID, id.to_le_bytes().to_vec()).await;
    kept.map_err(|error| Fatal::Setup(format!("cannot persist the node id: {error}")))?;
    Ok(id)
}

/// Keeps that this node is another one from now on, and that it lacks nothing. A group of a partitioned cluster has
/// that cluster's id, by which the other groups know it; otherwise the cluster is a new one.
///
/// # Errors
/// As the disk.
pub async fn begin_anew(meta: &Meta, node_id: u64, cluster: Option<u64>) -> io::Result<()> {
    withheld_vote::clear(meta).await?;
    cluster_id::replace(meta, cluster.unwrap_or_else(draw_id)).await?;
    meta.put(NODE_ID, node_id.to_le_bytes().to_vec()).await
}

pub fn draw_id() -> u64 {
    let drawn: u64 = rand::random();
    (drawn >> (64 - ID_BITS)).max(1)
}

/// This node as a member. One that is not reached by others stays alone.
///
/// # Errors
/// As [`identity`].
pub async fn own_member(
    meta: &Meta,
    config: &Config,
    address: Option<&NodeAddress>,
) -> Result<Member, Fatal> {
    let nowhere = || format!("127.0.0.1:{}", config.client_port());
    Ok(Member {
        id: identity(meta).await?,
        address: address.map_or_else(nowhere, ToString::to_string),
        zone: config.zone(),
        is_witness: config.is_witness(),
    })
}

/// Keeps whether a node is a witness that has no log yet and is to begin so. That never changes.
///
/// # Errors
/// Where it is not what it was, or that cannot be kept; where a witness is to be alone.
pub async fn check_kind(
    meta: &Meta,
    config: &Config,
    beginning: Option<&Beginning>,
) -> Result<(), Fatal> {
    let is_witness = config.is_witness();
    if let Some(beginning) = beginning {
        if is_witness && *beginning == Beginning::Alone {
            let why = "a witness cannot bootstrap a cluster alone: set join or cluster-peers";
            return Err(Fatal::Setup(why.to_string()));
        }
        let kept = meta.put(WITNESS, vec![is_witness.into()]).await;
        return kept
            .map_err(|error| Fatal::Setup(format!("cannot persist the witness flag: {error}")));
    }
    if was_witness(meta) == is_witness {
        return Ok(());
    }
    let was = if is_witness {
        "a data node"
    } else {
        "a witness"
    };
    Err(Fatal::Setup(format!(
        "{} belongs to {was}: start this node as one, or give it an empty directory",
        config.dir().display()
    )))
}

/// Whether the node to which this belongs keeps no data.
pub fn was_witness(meta: &Meta) -> bool {
    meta.get(WITNESS).is_some_and(|byte| byte == [1])
}

/// Where this node is reached: as announced, else where it listens. `None` where no port is left
/// for its peers: it stays alone.
///
/// # Errors
/// Where it is to start a cluster and is not among its nodes.
pub fn own_address(config: &Config) -> Result<Option<NodeAddress>, Fatal> {
    let Some(peer_port) = config.peer_port() else {
        return Ok(None);
    };
    let own = config.announce_address().unwrap_or_else(|| NodeAddress {
        host: reachable_host(config),
        port: config.client_port(),
        peer_port,
    });
    let peers = config.cluster_peers();
    if !peers.is_empty() && !peers.contains(&own) {
        return Err(Fatal::Setup(format!(
            "this node's address {own} is not in cluster-peers: add it, or set announce-address"
        )));
    }
    Ok(Some(own))
}

/// The first address it listens at that others can use; this machine's name where it listens at
/// all of them.
fn reachable_host(config: &Config) -> String {
    let bind = config.bind();
    let host = bind
        .first()
        .map_or("127.0.0.1", |host| host.trim_start_matches('-'));
    match host {
        "*" | "0.0.0.0" | "::" | "::*" => machine_name().unwrap_or("127.0.0.1".to_string()),
        host => host.to_string(),
    }
}

fn machine_name() -> Option<String> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").ok()?;
    Some(name.trim().to_string()).filter(|name| !name.is_empty())
}

/// A node's dealings with its cluster. Lives on the Raft core.
pub struct Cluster {
    pub rpc: Rc<Rpc>,
    pub own: Member,
    pub address: NodeAddress,
    /// It has begun without any data.
    pub is_new: bool,
    pub meta: Rc<Meta>,
    pub cluster_id: Rc<ClusterId>,
    /// What finds other nodes, where `discover` says so.
    pub finder: Option<Finder>,
    pub promise: Promise,
    /// Why the last node that did not answer did not, until it was told.
    pub unheard: RefCell<Option<String>>,
    pub preference: Preference,
    pub map: Rc<RefCell<GroupMap>>,
    pub partitioner: OnceCell<Weak<dyn Partitioner>>,
    /// Until when a peer counts as withholding its vote, on the steady clock.
    pub peer_withholds_until_ms: Cell<u64>,
    /// A version that the first group is known to have reached, and that every node has therefore spoken.
    pub first_group_version: Cell<u16>,
    pub founding: Founding,
}

/// What a node that asks for a place says about it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Preference {
    /// It was told which node to ask, and so which group it is for.
    pub names_group: bool,
    /// It is not to be promoted.
    pub is_learner: bool,
    /// It has joined before, and stays a voter or a learner.
    pub keeps_role: bool,
    /// Its first join is unfinished, and it knows of no committed entry that lists it.
    pub repeats_join: bool,
}

impl Preference {
    pub fn of(config: &Config, meta: &Meta, is_new: bool) -> Preference {
        let is_joining = is_new || is_join_unfinished(meta);
        Preference {
            keeps_role: !is_joining || Beginning::of(config) == Beginning::Alone,
            names_group: !config.join().is_empty(),
            is_learner: config.joins_as_learner(),
            repeats_join: false,
        }
    }
}

fn is_join_unfinished(meta: &Meta) -> bool {
    meta.get(JOINING).is_some_and(|byte| byte == [1])
}

/// What handles partitioning (`node/groups`).
pub trait Partitioner {
    /// Answers a call of another node, as [`PeerHandler::call`](crate::raft::PeerHandler::call) does.
    fn call(self: Rc<Self>, request: Bytes) -> LocalBoxFuture<'static, Bytes>;

    /// `RAFT SPLIT`, on the leader.
    fn split(
        self: Rc<Self>,
        ids: Vec<u64>,
        slot: Option<u16>,
        force: bool,
    ) -> LocalBoxFuture<'static, Result<(), ChangeError>>;

    /// `RAFT SPLIT ABORT`, on the leader.
    fn abort_split(self: Rc<Self>) -> LocalBoxFuture<'static, Result<(), ChangeError>>;

    /// The other group that the node at `address` has left for in a split.
    fn left_for(&self, address: &str) -> Option<u16>;

    /// Whether the bootstrap has yet to divide the cluster.
    fn is_forming(&self) -> bool;

    /// Whether there are groups that this node has yet to learn of, as after it installed a checkpoint.
    fn lacks_groups(&self) -> bool;
}

impl Cluster {
    /// Answers the other nodes from now on, and brings this one to where it is to be.
    pub fn enter(self: Rc<Self>, beginning: Beginning, is_behind: bool) {
        let answering = Rc::new(MembershipRpc(self.clone()));
        self.rpc.transport.serve(&self.rpc.group, answering);
        if is_behind {
            rt::spawn(self.clone().vote_once_caught_up());
        }
        rt::spawn(cluster_id::learn(Rc::downgrade(&self)));
        rt::spawn(removal::watch(Rc::downgrade(&self)));
        rt::spawn(self.settle(beginning));
    }

    pub(super) fn partitioner(&self) -> Option<Rc<dyn Partitioner>> {
        self.partitioner.get()?.upgrade()
    }

    /// Brings this node to where it is to be, however long that takes.
    async fn settle(self: Rc<Self>, beginning: Beginning) {
        let mut tries = 0;
        self.record_joining(!self.preference.keeps_role).await;
        self.try_to_settle(&beginning, &mut tries).await;
        if self.rpc.group.state().role != Role::Down {
            self.record_joining(false).await;
        }
        if let Some(finder) = &self.finder {
            finder.calm();
        }
    }

    async fn record_joining(&self, is_joining: bool) {
        if is_join_unfinished(&self.meta) != is_joining
            && let Err(error) = self.meta.put(JOINING, vec![is_joining.into()]).await
        {
            tracing::warn!("cannot persist the join state: {error}");
        }
    }

    async fn try_to_settle(&self, beginning: &Beginning, tries: &mut u32) {
        // The entry that lists a joining node may yet be truncated, and a node outside the membership is not told.
        let may_be_truncated = || {
            let group = &self.rpc.group;
            let is_running = group.state().role != Role::Down;
            let is_committed = group.is_committed_member(!self.preference.is_learner);
            !self.preference.keeps_role && is_running && !is_committed
        };
        while !self.is_settled() || may_be_truncated() {
            let taken_in = match beginning {
                Beginning::Found(expected) => self.begin_among_found(*expected, *tries).await,
                Beginning::Alone => self.ask_for_a_place(&[]).await,
                Beginning::With(peers, expected) => self.begin_with(peers, *expected).await,
                Beginning::Joining(members) => self.ask_for_a_place(members).await,
            };
            // Whoever takes it out again from now on means it.
            if taken_in {
                return;
            }
            *tries += 1;
            if *tries % TELL_EVERY == TELL_FIRST && !self.is_settled() {
                let why = self.unheard.take();
                let why = why.map_or_else(String::new, |why| format!(": {why}"));
                tracing::info!("still waiting to join the cluster{why}");
            }
            rt::sleep(ASK_EVERY).await;
        }
    }

    /// Whether this node is a member at its address; one that is to be a voter, a voter.
    fn is_settled(&self) -> bool {
        let state = self.rpc.group.state();
        let own = |one: &MemberState| {
            let is_voter = one.is_voter || one.leaves_for.is_some();
            let is_content = self.preference.is_learner || self.preference.keeps_role;
            one.member == self.own && (is_voter || is_content)
        };
        state.role == Role::Down || state.members.iter().any(own)
    }

    /// Begins a cluster, or asks for a place in the one that there is. Answers whether it was taken in.
    async fn begin_with(&self, peers: &[NodeAddress], expected: usize) -> bool {
        if self.rpc.group.state().members.is_empty() {
            let mut answers = Vec::new();
            for peer in peers.iter().filter(|peer| **peer != self.address) {
                if let Some(told) = self.who_is_at(peer).await {
                    answers.push((peer, told));
                }
            }
            if answers.iter().all(|(_, told)| !told.is_member) {
                // Those before this one can be none to begin: a witness cannot lead.
                let is_witness = |peer: &NodeAddress| {
                    { answers.iter() }.any(|(other, told)| *other == peer && told.is_witness)
                };
                let mut before = peers.iter().filter(|peer| **peer < self.address);
                let first = !self.own.is_witness && before.all(is_witness);
                if first && answers.len() + 1 >= expected {
                    let others = answers.iter().map(|(peer, told)| told.at(peer));
                    let mut voters: Vec<Member> = others.take(expected - 1).collect();
                    voters.push(self.own.clone());
                    *self.unheard.borrow_mut() = refuse_witnesses(&voters);
                    if let Err(error) = self.begin_cluster(&voters).await {
                        tracing::warn!("{error}");
                    }
                }
                return false;
            }
        }
        self.ask_for_a_place(peers).await
    }

    /// Begins a cluster of `voters`, unless this node was taken into another meanwhile.
    pub(super) async fn begin_cluster(&self, voters: &[Member]) -> Result<(), Fatal> {
        if !self.founding.is_free().await {
            return Ok(());
        }
        let drawn = self.cluster_id.draw().await?;
        match self.rpc.group.initialize(voters).await {
            Ok(()) => {
                self.cluster_id.begun(drawn);
                tracing::info!("bootstrapped a cluster of {} nodes", voters.len());
            }
            Err(error) => {
                tracing::debug!("bootstrap failed on this node: {error}");
                // Whether it has begun is not known where the group failed at it.
                if matches!(error, ChangeError::Invalid(_)) {
                    self.cluster_id.not_begun().await?;
                }
            }
        }
        Ok(())
    }

    /// Asks the leader, as far as it is known here, then `others`, to make this node a member at its
    /// address. Answers whether that was done.
    pub(super) async fn ask_for_a_place(&self, others: &[NodeAddress]) -> bool {
        // The entry that added this node may have been lost in the crash that interrupted its join. Without any
        // applied state it is as good as empty: the leader replaces whatever differs in its log.
        let is_empty = self.rpc.group.state().applied_index.is_none();
        let is_new = self.is_new || (is_empty && !self.preference.keeps_role);
        let preference = Preference {
            repeats_join: !self.preference.keeps_role && !self.rpc.group.is_committed_member(false),
            ..self.preference
        };
        let request = candidacy(&self.own, is_new, preference);
        if self.rpc.group.is_leader() {
            let answer = self.admit(self.own.clone(), false, self.preference).await;
            return rpc::done(&answer).is_some();
        }
        let leader = self.rpc.group.leader();
        let leader = leader.and_then(|leader| leader.address.parse().ok());
        for to in leader
            .iter()
            .chain(others)
            .filter(|to| **to != self.address)
        {
            let Some(mut answer) = self.ask(to, request.clone()).await else {
                continue;
            };
            // A member that does not lead says who does.
            if let Some(leader) = rpc::leader_named(&answer) {
                match self.ask(&leader, request.clone()).await {
                    Some(said) => answer = said,
                    None => continue,
                }
            }
            if rpc::done(&answer).is_some() {
                return true;
            }
            if let Some(why) = rpc::text_of(&answer) {
                tracing::info!("{to} has not accepted the join request yet: {why}");
            }
        }
        false
    }

    /// Makes a node a member at its address, on the leader. Where a new one is at the address of another, that has
    /// lost its data, id and all: it goes.
    pub async fn admit(&self, node: Member, is_new: bool, preference: Preference) -> Bytes {
        let is_unknown = self.rpc.group.is_leader() && !self.rpc.group.replicates_to(node.id);
        // A leader that has just restarted learns of the other groups by replaying its log.
        if is_unknown && let Err(error) = self.rpc.group.apply_committed().await {
            return self.refusal(&error.into());
        }
        if let Some(address) = self.other_group_of(&node) {
            return rpc::not_leader(Some(&address.to_string()));
        }
        // It has applied state, which must be a prefix of this group's log.
        let is_repeating = is_unknown && preference.repeats_join && !is_new;
        if is_repeating && let Err(why) = self.check_history(&node).await {
            return rpc::text(&why);
        }
        match self
            .try_admit(node, is_new || is_repeating, preference)
            .await
        {
            Ok(()) => rpc::ok(),
            Err(error) => self.refusal(&error),
        }
    }

    /// Checks, as `RAFT ADDPEER` does, that a node with data has it from this group.
    async fn check_history(&self, node: &Member) -> Result<(), String> {
        let address: NodeAddress = node.address.parse()?;
        match super::change::introduced(self, &address).await {
            Ok(found) if found.id == node.id => Ok(()),
            Ok(found) => Err(format!("ERR {address} is the address of node {}", found.id)),
            Err(error) => Err(error.0.into_owned()),
        }
    }

    /// The leader of another group that has this node as a member, or one at its address.
    fn other_group_of(&self, node: &Member) -> Option<NodeAddress> {
        let (map, own) = (self.map.borrow(), self.rpc.group.id());
        let (group, _) = map.members().find(|(group, member)| {
            *group != own && (member.id == node.id || member.address.to_string() == node.address)
        })?;
        let address = map.leader(group).map(|leader| &leader.address);
        let any = map
            .members()
            .find(|(of, member)| *of == group && member.address.to_string() != node.address);
        let is_here = self.rpc.group.replicates_to(node.id);
        address
            .or(any.map(|(_, member)| &member.address))
            .filter(|_| !is_here)
            .cloned()
    }

    async fn try_admit(
        &self,
        node: Member,
        is_new: bool,
        preference: Preference,
    ) -> Result<(), ChangeError> {
        let group = &self.rpc.group;
        let state = group.state();
        let mut members = state.members.iter().map(|one| &one.member);
        let known = members.clone().find(|member| member.id == node.id);
        let before = members.find(|member| member.address == node.address && member.id != node.id);
        if known.is_none() && !is_new {
            return Err(ChangeError::Invalid(format!(
                "{0} has data but is not a member: if it was removed, add it again with RAFT ADDPEER {0}; \
                 otherwise join with an empty directory",
                node.address
            )));
        }
        // The node may have been a member of one of them.
        let lacks_groups = self.partitioner().is_some_and(|one| one.lacks_groups());
        if lacks_groups && known.or(before).is_none() {
            return Err(ChangeError::Late(format!(
                "the leader does not know all groups yet: if this persists, use RAFT ADDPEER {}",
                node.address
            )));
        }
        // Its command line still names the group that it joined as a learner.
        let left_for = self
            .partitioner()
            .and_then(|one| one.left_for(&node.address));
        if let (Some(other), None) = (left_for, known.or(before)) {
            return Err(ChangeError::Invalid(format!(
                "{0} has left for group {other} in a split: name a member of that group with --join, or add it \
                 to this one with RAFT ADDPEER {0}",
                node.address
            )));
        }
        let is_forming = self.partitioner().is_some_and(|one| one.is_forming());
        let has_groups = is_forming || !self.map.borrow().is_empty();
        if has_groups && known.or(before).is_none() && !preference.names_group {
            let why = "the cluster has several groups: name a member of one with --join";
            return Err(ChangeError::Invalid(why.to_string()));
        }
        let is_voter = |id: u64| state.voters.iter().any(|voter| voter.id == id);
        let replaces_voter = known.is_none() && before.is_some_and(|before| is_voter(before.id));
        // A bootstrap demotes nodes before it splits them off.
        let stays_learner =
            preference.is_learner || (is_forming || preference.keeps_role) && known.is_some();
        let is_promoted = !stays_learner || replaces_voter;
        match (known, before) {
            (None, None) => group.add_learner(node.clone()).await?,
            (None, Some(before)) => {
                tracing::info!(
                    "{} restarted without its data; replacing the old member",
                    node.address
                );
                group.supersede(before.id, node.clone()).await?;
            }
            (Some(_), Some(before)) if !self.lives_there(&node).await => {
                let text = format!("{} is the address of node {}", node.address, before.id);
                return Err(ChangeError::Invalid(text));
            }
            (Some(known), _) if *known == node && is_promoted => {}
            (Some(_), _) => group.replace(node.clone()).await?,
        }
        match is_promoted {
            true => group.promote(node.id).await,
            false => Ok(()),
        }
    }

    /// Whether it is this node that answers at its address.
    async fn lives_there(&self, node: &Member) -> bool {
        let told = match node.address.parse() {
            Ok(address) if node.id != self.own.id => self.who_is_at(&address).await,
            _ => return node.id == self.own.id,
        };
        told.is_some_and(|told| told.node_id == node.id)
    }

    fn refusal(&self, error: &ChangeError) -> Bytes {
        let group = &self.rpc.group;
        match group.leader().filter(|_| !group.is_leader()) {
            Some(leader) => rpc::not_leader(Some(&leader.address)),
            None => rpc::text(&error.to_string()),
        }
    }

    /// Carries out `change`, the words behind `RAFT`, here or on the leader. A leader that is to go
    /// hands over first: then on the one that follows it.
    ///
    /// # Errors
    /// Why it was not made, for whoever asked.
    pub async fn change(&self, change: &str) -> Result<(), Error> {
        for tries in 0..CHANGE_TRIES_MAX {
            if self.rpc.group.leader().is_some() || tries >= NO_LEADER_TRIES_MAX {
                match self.try_change(change).await {
                    Ok(()) => return Ok(()),
                    Err(NotChanged::Refused(error)) => return Err(error),
                    Err(NotChanged::NotNow) => {}
                }
            }
            rt::sleep(CHANGE_AGAIN).await;
        }
        Err(Error::fixed(
            "TRYAGAIN the leader has changed, or another membership change is in progress",
        ))
    }

    pub async fn try_change(&self, change: &str) -> Result<(), NotChanged> {
        let refused = |why: String| NotChanged::Refused(Error::new(why));
        let group = &self.rpc.group;
        if group.is_leader() {
            let change = change
                .parse()
                .map_err(|why| refused(format!("ERR {why}")))?;
            return super::change::change(self, change).await;
        }
        let leader = group
            .leader()
            .and_then(|leader| leader.address.parse().ok());
        let nobody = || refused(Unavailable::NoLeader.to_string());
        let leader: NodeAddress = leader.ok_or_else(nobody)?;
        let mut request = BytesMut::new();
        request.put_u8(CHANGE);
        request.put_slice(change.as_bytes());
        let answer = self.rpc.transport.call(&leader, request.freeze()).await;
        let answer = answer.map_err(|error| match error {
            CallError::NotSent(why) => {
                refused(format!("CLUSTERDOWN the leader is unreachable: {why}"))
            }
            other => refused(format!("UNCERTAIN the leader did not answer: {other}")),
        })?;
        match (rpc::done(&answer), rpc::text_of(&answer)) {
            (Some(_), _) => Ok(()),
            (None, Some(why)) => Err(refused(why)),
            (None, None) => Err(NotChanged::NotNow),
        }
    }

    /// Who the node at an address is; `None` where none answers.
    pub async fn who_is_at(&self, address: &NodeAddress) -> Option<Introduction> {
        let answer = self.ask(address, Bytes::from_static(&[HELLO])).await?;
        membership_rpc::introduction(&answer)
    }

    /// What a node answers; where it does not, why is kept in `unheard`.
    pub(super) async fn ask(&self, node: &NodeAddress, request: Bytes) -> Option<Bytes> {
        let answer = self.rpc.transport.call(node, request).await;
        let answer =
            answer.inspect_err(|error| *self.unheard.borrow_mut() = Some(error.to_string()));
        answer.ok()
    }
}

impl Cluster {
    /// The lowest version that every member of every group speaks; `None` where one does not answer. Other groups
    /// count because a group refuses connections with nodes that do not speak its version.
    pub async fn spoken_by_all(&self, catalog_version: u16, is_partitioned: bool) -> Option<u16> {
        if self.first_group_version.get() > catalog_version {
            return Some(self.first_group_version.get());
        }
        let members = self.rpc.group.state().members.into_iter();
        let members = members.filter(|one| one.member.id != self.own.id);
        let addresses = members.map(|one| one.member.address.parse().ok());
        let mut addresses: Vec<NodeAddress> = addresses.collect::<Option<_>>()?;
        if is_partitioned {
            let (map, own_group) = (self.map.borrow(), self.rpc.group.id());
            if map.has_gap() {
                return None;
            }
            let others = map.members().filter(|(group, _)| *group != own_group);
            addresses.extend(others.map(|(_, member)| member.address.clone()));
        }
        let mut lowest = version::spoken();
        for address in addresses {
            lowest = lowest.min(self.who_is_at(&address).await?.speaks);
        }
        Some(lowest)
    }
}
