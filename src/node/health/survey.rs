//! The `INFO` fields of a cluster's nodes. The caller does the I/O: it probes [`Survey::missing_addresses`], and
//! records the results.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::limits::SURVEY_GROUP_MEMBERS_MAX;
use crate::base::slot::{SLOTS, SlotRange};

/// The message names two possible causes, because a member that restarts without a quorum replies like a new node.
pub const NOT_JOINED_MESSAGE: &str =
    "the node has not joined a cluster, or has found no leader since it started";

/// The prefixes of the fields that a report uses. Nodes exchange no others.
const FIELD_PREFIXES: [&str; 16] = [
    "archive_",
    "backup_",
    "cluster_",
    "durability",
    "loading",
    "log_failure",
    "master_sync_",
    "maxmemory",
    "node_",
    "quorate_commit",
    "quorate_sync_",
    "quorate_version",
    "raft_",
    "rdb_",
    "server_time_usec",
    "used_memory",
];

const CUT_OFF_FIELD: &str = "unreachable:1";

/// What one node reports.
#[derive(Debug, Clone)]
pub struct NodeInfo {
    fields: BTreeMap<String, String>,
    /// On a follower: the ids of the members that its leader cannot reach. `INFO` lacks them.
    pub unreachable_ids: Option<Vec<String>>,
}

/// Why a node could not be probed. Each message names the node.
#[derive(Debug, Clone)]
pub enum ProbeError {
    /// No connection, or no reply in time.
    Unreachable(String),
    /// The node runs, but does not know its cluster yet.
    NotJoined(String),
    /// The server rejects the request or the credentials, or is not quorate.
    Refused(String),
}

/// The value of a `raft_memberN` or `cluster_groupN` field of `INFO`: comma-separated `name=value` pairs.
#[derive(Clone, Copy)]
pub struct InfoRecord<'a>(pub &'a str);

#[derive(Debug)]
pub struct Survey {
    pub(super) seed: NodeInfo,
    /// The addresses of the other groups' members by group id, as far as the seed has revealed them.
    group_members: BTreeMap<u16, Vec<String>>,
    /// The results by client address.
    nodes: BTreeMap<String, Result<NodeInfo, ProbeError>>,
    /// The members that the seed could not reach on their peer ports. Unlike a tool's failure to reach a client port,
    /// which NAT may explain, that is a fault of the cluster.
    pub(super) cut_off: BTreeSet<String>,
}

/// A member's address without the `@port` suffix for peers.
pub fn client_address(address: &str) -> &str {
    address.split('@').next().unwrap_or_default()
}

impl<'a> InfoRecord<'a> {
    /// The value of the pair with this name. Empty if there is none.
    pub fn get(self, name: &str) -> &'a str {
        let mut fields = self.0.split(',');
        let value = fields.find_map(|field| field.strip_prefix(name)?.strip_prefix('='));
        value.unwrap_or_default()
    }
}

impl NodeInfo {
    pub fn parse(info: &str) -> NodeInfo {
        let lines = info
            .lines()
            .filter(|line| FIELD_PREFIXES.iter().any(|prefix| line.starts_with(prefix)));
        let fields = lines.filter_map(|line| line.split_once(':'));
        NodeInfo {
            fields: fields
                .map(|(name, value)| (name.into(), value.trim().into()))
                .collect(),
            unreachable_ids: None,
        }
    }

    /// The inverse of [`NodeInfo::parse`].
    pub fn to_text(&self) -> String {
        self.fields
            .iter()
            .flat_map(|(name, value)| [name, ":", value, "\r\n"])
            .collect()
    }

    pub(super) fn field(&self, name: &str) -> Option<&str> {
        self.fields.get(name).map(String::as_str)
    }

    /// The field's value; empty if it is missing.
    pub(super) fn text(&self, name: &str) -> &str {
        self.field(name).unwrap_or_default()
    }

    pub(super) fn non_empty(&self, name: &str) -> Option<String> {
        self.fields
            .get(name)
            .filter(|value| !value.is_empty())
            .cloned()
    }

    pub(super) fn number(&self, name: &str) -> Option<u64> {
        self.text(name).parse().ok()
    }

    pub fn is_set(&self, name: &str) -> bool {
        self.text(name) == "1"
    }

    /// The values of the fields `{prefix}0`, `{prefix}1` and so on.
    pub(super) fn list(&self, prefix: &'static str) -> impl Iterator<Item = &str> {
        (0..SLOTS).map_while(move |index| self.field(&format!("{prefix}{index}")))
    }

    pub(super) fn id(&self) -> &str {
        self.text("raft_node_id")
    }

    pub(super) fn group_id(&self) -> u16 {
        self.text("cluster_group").parse().unwrap_or(0)
    }

    pub fn is_leader(&self) -> bool {
        self.text("raft_role") == "leader"
    }

    pub fn is_partitioned(&self) -> bool {
        let slots = self.field("cluster_group_slots");
        slots.is_some_and(|slots| slots != SlotRange::ALL.to_string())
            || self.number("cluster_groups") > Some(1)
            || self.is_set("cluster_forming")
    }

    pub(super) fn groups(&self) -> impl Iterator<Item = (u16, InfoRecord<'_>)> {
        let lines = self.list("cluster_group").map(InfoRecord);
        lines.filter_map(|line| Some((line.get("id").parse().ok()?, line)))
    }

    pub(super) fn members(&self) -> impl Iterator<Item = InfoRecord<'_>> {
        self.list("raft_member")
            .take(SURVEY_GROUP_MEMBERS_MAX)
            .map(InfoRecord)
    }
}

impl ProbeError {
    pub fn message(&self) -> &str {
        match self {
            ProbeError::Unreachable(text)
            | ProbeError::NotJoined(text)
            | ProbeError::Refused(text) => text,
        }
    }
}

impl Survey {
    pub fn new(seed: NodeInfo, mut group_members: BTreeMap<u16, Vec<String>>) -> Survey {
        for (id, line) in seed.groups() {
            let leader = Some(line.get("leader")).filter(|leader| !leader.is_empty());
            let members = group_members
                .entry(id)
                .or_insert_with(|| Vec::from_iter(leader.map(String::from)));
            members.truncate(SURVEY_GROUP_MEMBERS_MAX);
        }
        group_members.remove(&seed.group_id());
        Survey {
            seed,
            group_members,
            nodes: BTreeMap::new(),
            cut_off: BTreeSet::new(),
        }
    }

    /// The addresses of the known members that have no result yet. A result can reveal more.
    pub fn missing_addresses(&self) -> Vec<String> {
        let groups = self
            .group_members
            .keys()
            .copied()
            .chain([self.seed.group_id()]);
        let known = groups.flat_map(|group| self.addresses(group));
        let missing = known.filter(|(client, _)| !self.nodes.contains_key(*client));
        BTreeMap::from_iter(missing)
            .into_values()
            .map(String::from)
            .collect()
    }

    pub fn record(&mut self, address: &str, result: Result<NodeInfo, ProbeError>) {
        self.nodes.insert(client_address(address).into(), result);
    }

    /// The reply to `INFO members`: a section for each other node that has responded or is cut off, with its address as
    /// the heading.
    pub fn to_text(&self) -> String {
        let responders = self
            .nodes
            .iter()
            .filter_map(|(address, node)| Some((address, node.as_ref().ok()?.to_text())));
        let cut_off = self
            .cut_off
            .iter()
            .map(|address| (address, format!("{CUT_OFF_FIELD}\r\n")));
        responders
            .chain(cut_off)
            .map(|(address, fields)| format!("# {address}\r\n{fields}\r\n"))
            .collect()
    }

    /// Records the nodes in a text of [`Survey::to_text`]. Those that are cut off remain missing.
    pub fn record_text(&mut self, text: &str) {
        for section in text.split("\r\n\r\n") {
            match section
                .strip_prefix("# ")
                .and_then(|rest| rest.split_once("\r\n"))
            {
                Some((address, CUT_OFF_FIELD)) => drop(self.cut_off.insert(address.into())),
                Some((address, fields)) => self.record(address, Ok(NodeInfo::parse(fields))),
                None => {}
            }
        }
    }

    /// Whether the member has answered neither the seed nor a tool.
    pub(super) fn is_silent(&self, address: &str) -> bool {
        self.cut_off.contains(address)
            && matches!(
                self.nodes.get(address),
                Some(Err(ProbeError::Unreachable(_)))
            )
    }

    /// The result for the member `id`; `None` if it was not probed.
    pub(super) fn result(
        &self,
        address: &str,
        id: Option<&str>,
    ) -> Option<Result<&NodeInfo, ProbeError>> {
        if id == Some(self.seed.id()) {
            return Some(Ok(&self.seed));
        }
        Some(match self.nodes.get(address)? {
            Ok(node) if id == Some(node.id()) => Ok(node),
            // That happens after address translation, or with a wiped directory.
            Ok(_) => Err(ProbeError::Unreachable(format!(
                "{address}: another node has this address"
            ))),
            Err(error) => Err(error.clone()),
        })
    }

    /// The nodes that have responded as members of `group`.
    pub(super) fn responders(&self, group: u16) -> Vec<&NodeInfo> {
        let others = self
            .addresses(group)
            .into_keys()
            .filter_map(|address| self.responder(address, group));
        others
            .chain((self.seed.group_id() == group).then_some(&self.seed))
            .collect()
    }

    fn responder(&self, address: &str, group: u16) -> Option<&NodeInfo> {
        let node = self.nodes.get(client_address(address))?.as_ref().ok()?;
        // A new member may not know the cluster id yet.
        let is_in_cluster = node.text("raft_cluster_id") == self.seed.text("raft_cluster_id")
            || self
                .seed
                .members()
                .any(|member| member.get("id") == node.id());
        (is_in_cluster && node.group_id() == group).then_some(node)
    }

    /// The full addresses of a group's members other than the seed, by client address: those that the seed lists, and
    /// those that they list.
    pub(super) fn addresses(&self, group: u16) -> BTreeMap<&str, &str> {
        let direct: Vec<&str> = match self.group_members.get(&group) {
            Some(members) => members.iter().map(String::as_str).collect(),
            None => self.members_except_seed(&self.seed).collect(),
        };
        let responders = direct
            .iter()
            .filter_map(|address| self.responder(address, group));
        let indirect = responders.flat_map(|node| self.members_except_seed(node));
        direct
            .iter()
            .copied()
            .chain(indirect)
            .map(|address| (client_address(address), address))
            .collect()
    }

    fn members_except_seed<'s>(&'s self, node: &'s NodeInfo) -> impl Iterator<Item = &'s str> {
        node.members()
            .filter(|member| member.get("id") != self.seed.id())
            .map(|member| member.get("address"))
    }
}
