//! The Raft groups of a cluster as one node sees them, and the replies that list them. A *split* creates a new group, which
//! takes over the upper part of an existing group's slots.

use crate::base::metrics::Fields;
use crate::base::slot::SlotRange;
use crate::base::slot_set::SlotSet;
use crate::net::resp::Reply;

use super::move_report::MoveReport;
use super::reply::{bulk_string, map_reply};
use super::view::{ClusterView, MemberView};

/// The state of one Raft group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GroupView {
    /// See `base/slot_owners.rs`.
    pub home_range: SlotRange,
    /// Not part of a report: the map derives it from the home range and the owners of moved slots.
    pub slots: SlotSet,
    /// The group's outgoing move.
    pub outgoing: Option<MoveReport>,
    /// A generation number that tells apart successive groups with the same id. It increases with each split attempt
    /// and each forced recovery from a lost quorum (`raft/lineage.rs`).
    pub epoch: u32,
    /// The split that creates this group may still be aborted. Only nodes that have seen the split know the group.
    pub is_undecided: bool,
    pub term: u64,
    /// `None` while the group has no quorum, or no recent gossip about it has arrived.
    pub leader_id: Option<u64>,
    pub members: Vec<MemberView>,
    /// Number of keys, in all databases.
    pub key_count: u64,
    /// Size of the group's data.
    pub bytes: u64,
    /// Revision of the group's copy of the shared catalog (the settings, users and scripts that all groups have in
    /// common).
    pub revision: u64,
    /// Time since the group was last known to have a leader; `None` if it never was.
    pub age_ms: Option<u64>,
}

/// A node's view of how the slots are partitioned over the groups, which complements its [`ClusterView`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Topology {
    /// This node's group. Its members and leader come from the [`ClusterView`].
    pub local: GroupView,
    pub others: Vec<GroupView>,
    /// Members of this node's group that a split has moved to another group.
    pub moved_member_ids: Vec<u64>,
    /// A new cluster still has to be split into its initial groups.
    pub is_bootstrapping: bool,
    /// After a split, this node still stores keys whose slots belong to another group.
    pub has_unowned_keys: bool,
    pub locked_slot_count: usize,
    /// The decisions on transactions over several groups that the local group still keeps.
    pub decision_count: usize,
    /// The slots that the local log assigns to this group, regardless of what other groups report; `None` if the group
    /// has no slots yet.
    pub owned_slots: Option<SlotSet>,
    /// A split that involves this group is neither completed nor aborted yet.
    pub is_split_undecided: bool,
    /// The group that a split has just added. Set only for as long as that group's first election may take.
    pub newly_split_group: Option<u16>,
    /// Checksum of the shared catalog (the settings, users and scripts that all groups have in common).
    pub catalog_digest: u64,
    /// `keyspace-scope` is `cluster`.
    pub is_cluster_scope: bool,
}

impl GroupView {
    pub fn id(&self) -> u16 {
        self.home_range.start
    }

    /// The first and the last slot of each range.
    pub fn slot_bounds(&self) -> Vec<Reply<'static>> {
        let bounds = self
            .slots
            .ranges()
            .flat_map(|range| [range.start, range.last()]);
        bounds.map(|slot| Reply::Int(slot.into())).collect()
    }

    pub fn leader(&self) -> Option<&MemberView> {
        let mut members = self.members.iter();
        members.find(|member| Some(member.id) == self.leader_id)
    }

    pub fn members_with_data(&self) -> impl Iterator<Item = &MemberView> {
        self.members.iter().filter(|member| !member.is_witness)
    }

    fn state(&self) -> &'static str {
        if self.leader_id.is_some() {
            "ok"
        } else {
            "fail"
        }
    }
}

impl Topology {
    /// All groups, in the order of their ids.
    pub fn groups(&self, view: &ClusterView) -> Vec<GroupView> {
        let members = view.members.iter();
        let members = members.filter(|member| !self.moved_member_ids.contains(&member.id));
        let local = GroupView {
            term: view.term,
            leader_id: view
                .leader()
                .map(|leader| leader.id)
                .filter(|_| view.has_quorum),
            members: members.cloned().collect(),
            ..self.local.clone()
        };
        let mut groups = self.others.clone();
        groups.push(local);
        groups.sort_by_key(|group| group.id());
        groups
    }

    /// The topology as if this node's group were the only one.
    pub fn as_one_shard(&self) -> Topology {
        let mut topology = self.clone();
        topology.others.clear();
        topology.local.slots = SlotSet::all();
        topology
    }

    /// Whether every group without a known leader lacks one only because of a recent split. Commands for such groups
    /// wait instead of failing.
    pub fn are_missing_leaders_due_to_split(&self, view: &ClusterView) -> bool {
        let is_up_or_unreported =
            |group: &GroupView| group.leader_id.is_some() || group.age_ms.is_none();
        self.newly_split_group.is_some_and(|id| {
            (view.has_quorum || id == self.local.id())
                && self.others.iter().all(is_up_or_unreported)
        })
    }

    /// `RAFT GROUPS`
    pub fn groups_reply(&self, view: &ClusterView) -> Reply<'static> {
        let group = |group: GroupView| {
            let members = group.members.iter().map(|member| member.address.client());
            map_reply([
                ("id", Reply::Int(group.id().into())),
                ("slots", Reply::Array(group.slot_bounds())),
                ("state", bulk_string(group.state())),
                (
                    "leader",
                    group
                        .leader()
                        .map_or(Reply::Null, |one| bulk_string(one.address.client())),
                ),
                ("members", Reply::bulks(members)),
                ("keys", Reply::Int(group.key_count as i64)),
                ("bytes", Reply::Int(group.bytes as i64)),
            ])
        };
        Reply::Array(self.groups(view).into_iter().map(group).collect())
    }

    /// The partitioning fields of `INFO cluster`.
    pub fn info_fields(&self, view: &ClusterView) -> Fields {
        let groups = self.groups(view);
        let flag = |is_set: bool| u8::from(is_set).to_string();
        let first = self.others.iter().find(|group| group.id() == 0);
        let age_ms = first.map_or(Some(0), |first| first.age_ms);
        let mut fields: Fields = [
            ("groups", groups.len().to_string()),
            ("group", self.local.id().to_string()),
            ("group_slots", self.local.slots.to_string()),
            ("group_epoch", self.local.epoch.to_string()),
            (
                "owned_slots",
                self.owned_slots
                    .as_ref()
                    .map_or(String::new(), |slots| slots.to_string()),
            ),
            ("split_undecided", flag(self.is_split_undecided)),
            (
                "keyspace_scope",
                if self.is_cluster_scope {
                    "cluster"
                } else {
                    "group"
                }
                .into(),
            ),
            ("forming", flag(self.is_bootstrapping)),
            ("unowned_keys", flag(self.has_unowned_keys)),
            ("locked_slots", self.locked_slot_count.to_string()),
            ("transaction_decisions", self.decision_count.to_string()),
            ("catalog_revision", self.local.revision.to_string()),
            ("catalog_digest", format!("{:016x}", self.catalog_digest)),
            (
                "catalog_age_ms",
                age_ms.map_or("-1".into(), |ms| ms.to_string()),
            ),
        ]
        .map(|(name, value)| (format!("cluster_{name}"), value))
        .into();
        for (index, group) in groups.iter().enumerate() {
            let leader = group.leader().map(|leader| leader.address.client());
            let line = format!(
                "id={},slots={},state={},leader={},members={},keys={},bytes={}",
                group.id(),
                group.slots.to_info_value(),
                group.state(),
                leader.unwrap_or_default(),
                group.members.len(),
                group.key_count,
                group.bytes,
            );
            fields.push((format!("cluster_group{index}"), line));
        }
        let moves = Vec::from_iter(groups.iter().filter_map(|group| group.outgoing.as_ref()));
        fields.push(("cluster_moves".into(), moves.len().to_string()));
        for (index, report) in moves.iter().enumerate() {
            fields.push((format!("cluster_move{index}"), report.to_info_line()));
        }
        fields
    }
}
