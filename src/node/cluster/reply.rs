//! Builds the replies to `CLUSTER` and `ROLE` in Redis' formats. All are pure functions of a [`ClusterView`].
//!
//! To a Redis Cluster client, each Raft group is a shard: its leader owns its slots, and the other members are
//! replicas. While a group has no known leader, some member is listed as the owner of its slots, so that clients still
//! have a node to talk to. If the leaderless group is the queried node's own, that node lists itself. It then forwards,
//! redirects or rejects requests, and `CLUSTER INFO` reports `fail`.
//!
//! A witness votes but stores no keys, so no client is sent to it. It appears only in `CLUSTER NODES`, as a master
//! without slots.

use crate::base::slot::{SLOTS, SlotRange};
use crate::net::resp::{Error, Reply};
use crate::node::raft_status::NodeStatus;

use super::topology::{GroupView, Topology};
use super::view::{ClusterView, MemberView};

/// A command whose reply is built from a [`ClusterView`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClusterQuery {
    /// `is_master`: the node reports itself as a master even if it does not lead.
    Role {
        is_master: bool,
    },
    ClusterInfo,
    ClusterSlots,
    ClusterShards,
    ClusterNodes,
    ClusterMyId,
    ClusterMyShardId,
    ClusterLinks,
    /// The replicas of the member with this id; `None` for an invalid id.
    ClusterReplicas(Option<u64>),
    RaftLeader,
    RaftState,
    RaftStats,
    RaftPeers,
    RaftDigest,
    RaftGroups,
}

impl ClusterQuery {
    /// Builds the reply. `now_ms` is Unix time.
    pub fn reply(
        self,
        view: &ClusterView,
        topology: &Topology,
        status: &NodeStatus,
        now_ms: u64,
    ) -> Reply<'static> {
        let shards = || ClusterShard::all(view, topology);
        match self {
            ClusterQuery::Role { is_master } => role_reply(view, is_master),
            ClusterQuery::ClusterInfo => Reply::Verbatim(info(view, topology)),
            ClusterQuery::ClusterSlots => slots_reply(&shards()),
            ClusterQuery::ClusterShards => Reply::Array(
                shards()
                    .iter()
                    .filter_map(ClusterShard::shards_entry)
                    .collect(),
            ),
            ClusterQuery::ClusterNodes => {
                Reply::Verbatim(shards().iter().map(|one| one.node_lines(now_ms)).collect())
            }
            ClusterQuery::ClusterMyId => bulk_string(format_node_id(view.node_id)),
            ClusterQuery::ClusterMyShardId => bulk_string(format!(
                "{:024x}{:016x}",
                topology.local.id(),
                view.cluster_id
            )),
            ClusterQuery::ClusterLinks => links_reply(view, now_ms),
            ClusterQuery::ClusterReplicas(id) => replicas_of(&shards(), id, now_ms),
            ClusterQuery::RaftLeader => super::raft_reply::leader(view),
            ClusterQuery::RaftState => bulk_string(super::raft_reply::local_role(view)),
            ClusterQuery::RaftStats => super::raft_reply::stats(view, status),
            ClusterQuery::RaftPeers => super::raft_reply::peers(view),
            ClusterQuery::RaftDigest => super::raft_reply::digest(view),
            ClusterQuery::RaftGroups => topology.groups_reply(view),
        }
    }
}

pub fn bulk_string(text: impl Into<String>) -> Reply<'static> {
    Reply::bulk_owned(text.into())
}

pub fn map_reply<const N: usize>(fields: [(&str, Reply<'static>); N]) -> Reply<'static> {
    Reply::Map(
        fields
            .into_iter()
            .flat_map(|(name, value)| [bulk_string(name), value])
            .collect(),
    )
}

/// Formats an id like a Redis node id: 40 hexadecimal digits.
pub fn format_node_id(id: u64) -> String {
    format!("{id:040x}")
}

/// The inverse of [`format_node_id`].
pub fn parse_node_id(digits: &[u8]) -> Option<u64> {
    let digits = std::str::from_utf8(digits).ok()?;
    let is_valid = digits.len() == 40 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    let id = is_valid.then(|| u128::from_str_radix(digits.trim_start_matches('0'), 16));
    u64::try_from(id?.ok()?).ok()
}

/// The last log index that a member is known to have. A follower knows only its own.
pub fn replication_offset(view: &ClusterView, member: &MemberView) -> u64 {
    match member.matched_index {
        _ if member.id == view.node_id && view.is_leader() => view.indexes.last,
        _ if member.id == view.node_id => view.indexes.applied,
        Some(matched) => matched,
        None => 0,
    }
}

/// The state of a follower's link to its leader, as `ROLE` names it.
fn link_state(view: &ClusterView) -> &'static str {
    match (view.leader(), view.leader_id) {
        (Some(_), _) => "connected",
        (None, Some(_)) => "connecting",
        (None, None) => "connect",
    }
}

/// The reply to `ROLE`. Replication offsets are Raft log indexes.
fn role_reply(view: &ClusterView, is_master: bool) -> Reply<'static> {
    let own_offset = Reply::Int(view.own().map_or(0, |own| replication_offset(view, own)) as i64);
    if !view.is_leader() && !is_master {
        let leader = view.leader_id.and_then(|id| view.member(id));
        let leader = leader.map(|leader| &leader.address);
        return Reply::Array(vec![
            bulk_string("slave"),
            bulk_string(leader.map_or("", |address| &address.host)),
            Reply::Int(leader.map_or(0, |address| i64::from(address.port))),
            bulk_string(link_state(view)),
            own_offset,
        ]);
    }
    let followers = view.members_with_data();
    let followers = followers
        .filter(|member| view.is_leader() && member.reachable && member.id != view.node_id);
    let followers = followers.map(|member| {
        Reply::bulks([
            member.address.host.clone(),
            member.address.port.to_string(),
            replication_offset(view, member).to_string(),
        ])
    });
    Reply::Array(vec![
        bulk_string("master"),
        own_offset,
        Reply::Array(followers.collect()),
    ])
}

fn info(view: &ClusterView, topology: &Topology) -> String {
    let groups = topology.groups(view);
    let count = |group: &GroupView| group.slots.count();
    let others = topology.others.iter().filter(|one| one.leader_id.is_some());
    let served = others.chain(view.has_quorum.then_some(&topology.local));
    let (served, assigned) = (
        served.map(count).sum::<usize>(),
        groups.iter().map(count).sum::<usize>(),
    );
    // Report `ok` while a Raft group is being split in two: ioredis never completes a `connect()` that sees `fail`.
    let is_ok = (served == SLOTS || topology.are_missing_leaders_due_to_split(view))
        && !topology.is_bootstrapping;
    let state = if is_ok { "ok" } else { "fail" };
    let nodes: usize = groups.iter().map(|group| group.members.len()).sum();
    let epoch = groups.iter().map(|group| group.term).max().unwrap_or(0);
    let (size, term, failed) = (
        groups.iter().filter(|group| count(group) > 0).count(),
        view.term,
        assigned - served,
    );
    let indexes = &view.indexes;
    let entries = indexes.last.saturating_sub(indexes.purged);
    let leader = view
        .leader()
        .map_or(String::new(), |leader| format_node_id(leader.id));
    format!(
        "cluster_enabled:1\r\n\
         cluster_state:{state}\r\n\
         cluster_slots_assigned:{assigned}\r\n\
         cluster_slots_ok:{served}\r\n\
         cluster_slots_pfail:0\r\n\
         cluster_slots_fail:{failed}\r\n\
         cluster_known_nodes:{nodes}\r\n\
         cluster_size:{size}\r\n\
         cluster_current_epoch:{epoch}\r\n\
         cluster_my_epoch:{term}\r\n\
         cluster_raft_role:{}\r\n\
         cluster_raft_current_term:{term}\r\n\
         cluster_raft_commit_index:{}\r\n\
         cluster_raft_last_applied:{}\r\n\
         cluster_raft_log_entries:{entries}\r\n\
         cluster_raft_leader:{leader}\r\n",
        view.role, indexes.committed, indexes.applied
    )
}

fn slots_reply(shards: &[ClusterShard<'_>]) -> Reply<'static> {
    let ranges = shards
        .iter()
        .flat_map(|shard| shard.group.slots.ranges().map(move |range| (range, shard)));
    let mut ranges = Vec::from_iter(ranges);
    ranges.sort_by_key(|(range, _)| range.start);
    Reply::Array(
        ranges
            .iter()
            .filter_map(|(range, shard)| shard.slots_entry(*range))
            .collect(),
    )
}

/// A member's client endpoint, as an entry of `CLUSTER SLOTS`.
fn endpoint_entry(member: &MemberView) -> Reply<'static> {
    Reply::Array(vec![
        bulk_string(&member.address.host),
        Reply::Int(i64::from(member.address.port)),
        bulk_string(format_node_id(member.id)),
        Reply::Map(Vec::new()),
    ])
}

/// A Raft group as Redis Cluster clients see it.
struct ClusterShard<'v> {
    view: &'v ClusterView,
    group: GroupView,
    /// The member listed as the owner of the group's slots.
    owner_id: Option<u64>,
}

impl<'v> ClusterShard<'v> {
    fn all(view: &'v ClusterView, topology: &Topology) -> Vec<ClusterShard<'v>> {
        let shard = |group: GroupView| {
            let any = group.members_with_data().next();
            let owner = match group.id() == topology.local.id() {
                true => {
                    let own = group.members_with_data().find(|one| one.id == view.node_id);
                    view.leader()
                        .or(own)
                        .or(any.filter(|_| view.own().is_some()))
                }
                false => group.leader().or(any),
            };
            let owner_id = owner.map(|owner| owner.id);
            ClusterShard {
                view,
                group,
                owner_id,
            }
        };
        topology.groups(view).into_iter().map(shard).collect()
    }

    fn owner(&self) -> Option<&MemberView> {
        let mut members = self.group.members.iter();
        members.find(|member| Some(member.id) == self.owner_id)
    }

    /// The members other than the slot owner and the witnesses, ordered by id.
    fn replicas(&self) -> impl Iterator<Item = &MemberView> {
        let members = self.group.members_with_data();
        members.filter(|member| Some(member.id) != self.owner_id)
    }

    /// The entry of `CLUSTER SLOTS` for one of the group's ranges. As in Redis, replicas that are not reachable are left out.
    fn slots_entry(&self, slots: SlotRange) -> Option<Reply<'static>> {
        let mut range = Vec::from([slots.start, slots.last()].map(|slot| Reply::Int(slot.into())));
        range.push(endpoint_entry(self.owner()?));
        range.extend(
            self.replicas()
                .filter(|one| one.reachable)
                .map(endpoint_entry),
        );
        Some(Reply::Array(range))
    }

    /// The group's entry of `CLUSTER SHARDS`.
    fn shards_entry(&self) -> Option<Reply<'static>> {
        let members = std::iter::once(self.owner()?).chain(self.replicas());
        let nodes = members.map(|member| {
            let role = if Some(member.id) == self.owner_id {
                "master"
            } else {
                "replica"
            };
            let health = if self.is_up(member) {
                "online"
            } else {
                "failed"
            };
            map_reply([
                ("id", bulk_string(format_node_id(member.id))),
                ("port", Reply::Int(i64::from(member.address.port))),
                ("ip", bulk_string(&member.address.host)),
                ("endpoint", bulk_string(&member.address.host)),
                ("role", bulk_string(role)),
                (
                    "replication-offset",
                    Reply::Int(replication_offset(self.view, member) as i64),
                ),
                ("health", bulk_string(health)),
            ])
        });
        let nodes = Reply::Array(nodes.collect());
        Some(map_reply([
            ("slots", Reply::Array(self.group.slot_bounds())),
            ("nodes", nodes),
        ]))
    }

    /// Whether `member` is reported as up. All members of another group count as down while that group has no known
    /// leader.
    fn is_up(&self, member: &MemberView) -> bool {
        let is_known = self.group.leader_id.is_some() || self.view.member(member.id).is_some();
        member.reachable && is_known
    }

    /// The group's lines of `CLUSTER NODES`.
    fn node_lines(&self, now_ms: u64) -> String {
        let members = self.group.members.iter();
        members
            .map(|member| self.node_line(member, now_ms) + "\n")
            .collect()
    }

    /// A member's line of `CLUSTER NODES`.
    fn node_line(&self, member: &MemberView, now_ms: u64) -> String {
        let (is_owner, is_myself) = (
            Some(member.id) == self.owner_id,
            member.id == self.view.node_id,
        );
        let myself = if is_myself { "myself," } else { "" };
        let role = if is_owner || member.is_witness {
            "master"
        } else {
            "slave"
        };
        let master = match self.owner_id {
            Some(id) if !is_owner && !member.is_witness => format_node_id(id),
            _ => "-".to_string(),
        };
        // As in Redis, a node's own pong time is 0.
        let pong_ms = match member.last_contact_ms {
            Some(ago_ms) if !is_myself => now_ms.saturating_sub(ago_ms),
            _ => 0,
        };
        let (failed, link) = match self.is_up(member) {
            true => ("", "connected"),
            false => (",fail", "disconnected"),
        };
        let slots = if is_owner {
            self.group
                .slots
                .ranges()
                .map(|range| format!(" {range}"))
                .collect()
        } else {
            String::new()
        };
        let address = &member.address;
        format!(
            "{} {}:{}@{} {myself}{role}{failed} {master} 0 {pong_ms} {} {link}{slots}",
            format_node_id(member.id),
            address.host,
            address.port,
            address.peer_port,
            self.group.term,
        )
    }
}

/// `CLUSTER LINKS`
fn links_reply(view: &ClusterView, now_ms: u64) -> Reply<'static> {
    let links = view.connections.iter().map(|link| {
        let direction = if link.is_own { "to" } else { "from" };
        let created_ms = now_ms.saturating_sub(link.age_ms);
        // A link waits for writability only while it has queued bytes.
        let events = if link.queued_bytes > 0 { "rw" } else { "r" };
        map_reply([
            ("direction", bulk_string(direction)),
            ("node", bulk_string(format_node_id(link.node_id))),
            ("create-time", Reply::Int(created_ms as i64)),
            ("events", bulk_string(events)),
            ("send-buffer-allocated", Reply::count(link.room_bytes)),
            ("send-buffer-used", Reply::count(link.queued_bytes)),
        ])
    });
    Reply::Array(links.collect())
}

/// `CLUSTER REPLICAS`: one line per replica, in the format of `CLUSTER NODES`.
fn replicas_of(shards: &[ClusterShard<'_>], id: Option<u64>, now_ms: u64) -> Reply<'static> {
    let has_member =
        |shard: &&ClusterShard<'_>| shard.group.members.iter().any(|one| Some(one.id) == id);
    let Some(shard) = shards.iter().find(has_member) else {
        return Reply::Error(Error::from_static("ERR Unknown node"));
    };
    if shard.owner_id != id {
        return Reply::Error(Error::from_static("ERR The specified node is not a master"));
    }
    let lines = shard
        .replicas()
        .map(|member| bulk_string(shard.node_line(member, now_ms)));
    Reply::Array(lines.collect())
}

#[cfg(test)]
#[path = "reply_tests.rs"]
pub(super) mod tests;
