//! A node's view of its cluster: the source of the replies to `RAFT`, `CLUSTER`, `ROLE` and `INFO`.
//!
//! A view is plain data, built on request by the thread that runs Raft. It describes other nodes as of the last
//! contact.

use std::fmt;
use std::str::FromStr;

use crate::base::address::NodeAddress;
use crate::base::slot::SlotRange;
use crate::raft::{Member, PeerConnection, Role};

/// A node's view of its cluster. An index is 0 where there is no such entry yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterView {
    /// This node's id.
    pub node_id: u64,
    /// Generated at bootstrap, and the same on every member; 0 if unknown.
    pub cluster_id: u64,
    /// The id in `INFO replication`: the cluster id, unless `DEBUG CHANGE-REPL-ID` has replaced it.
    pub replication_id: u64,
    /// The smallest `maxmemory` among the voters in bytes (0 if no voter has a limit), and that voter's id.
    pub memory_limit: (u64, u64),
    pub role: Role,
    pub term: u64,
    /// The cluster version: the protocol and feature level in use, which all members support.
    pub version: u16,
    /// The newest cluster version that this node supports.
    pub version_spoken: u16,
    /// The leader, as far as this node knows.
    pub leader_id: Option<u64>,
    /// The most recent leader that this node knew.
    pub last_leader_id: Option<u64>,
    /// Whether writes can be acknowledged, as far as this node knows: within an election timeout, a follower has heard
    /// from the leader, or the leader from a quorum.
    pub has_quorum: bool,
    /// All members, ordered by id. Includes this node once it has joined.
    pub members: Vec<MemberView>,
    /// This node's outgoing and incoming peer connections.
    pub connections: Vec<PeerConnection>,
    pub indexes: Indexes,
    pub counters: ClusterCounters,
    /// The result of comparing checksums of the members' data.
    pub digest: DigestView,
    /// The error that stopped this node's participation in Raft.
    pub failure: Option<String>,
}

/// One member as another sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberView {
    pub id: u64,
    pub address: NodeAddress,
    /// Empty if not configured.
    pub zone: String,
    /// Whether the member is a voter rather than a learner.
    pub voter: bool,
    /// A witness votes but stores no keys, so no client is sent to it.
    pub is_witness: bool,
    /// Whether the member is connected and responded within an election timeout. A follower knows this only of the
    /// leader, and assumes that the others are reachable unless it fails to connect to them.
    pub reachable: bool,
    /// Time since the last contact; `None` if there was none, or this node does not track the member.
    pub last_contact_ms: Option<u64>,
    /// The last log index that the member is known to have. A follower knows only its own.
    pub matched_index: Option<u64>,
}

/// Positions in this node's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Indexes {
    pub last: u64,
    /// The last entry synced to this node's disk.
    pub synced: u64,
    pub committed: u64,
    pub applied: u64,
    /// The last entry that was purged from the log.
    pub purged: u64,
    /// The last entry that the newest checkpoint covers.
    pub checkpoint: u64,
}

/// Counters since this node started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ClusterCounters {
    /// Elections that any node has started, counted as new Raft terms.
    pub elections: u64,
    /// Leader changes that this node observed.
    pub leader_changes: u64,
    /// Proposals of this node that were rejected, or whose outcome it never learned.
    pub proposals_failed: u64,
    /// Batches of client writes that this node forwarded to a leader.
    pub batches_forwarded: u64,
    /// Connections to the peer port that were dropped because they did not come from a member.
    pub strangers_dropped: u64,
    /// Checkpoints sent to other nodes.
    pub snapshots_sent: u64,
    /// Checkpoints received from other nodes and installed.
    pub snapshots_taken: u64,
}

/// The result of comparing the members' digests: checksums of their data, which reveal diverging replicas.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DigestView {
    /// The last index at which all responding members had equal digests; `None` before the first comparison.
    pub agreed_index: Option<u64>,
    /// A description of the first mismatch, with its log index and the digests. Stays set until the repair.
    pub mismatch: Option<String>,
}

/// A command argument that identifies a member, by id or by address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemberSelector {
    Id(u64),
    Address(NodeAddress),
}

/// A requested cluster change. Its text form is the arguments of the `RAFT` command. A follower forwards it to the
/// leader in that form.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClusterChange {
    /// Add a running node as a learner. Unless `learner` is set, promote it once it has caught up.
    AddPeer {
        address: NodeAddress,
        learner: bool,
    },
    Remove(MemberSelector),
    /// Promote a learner to a voter.
    Promote(MemberSelector),
    /// Demote a voter to a learner.
    Demote(MemberSelector),
    /// Transfer leadership to the given voter or, with `None`, to the voter with the longest log.
    Transfer(Option<MemberSelector>),
    /// Split this Raft group: some of its learners become a new group, which takes over part of its slots.
    Split(SplitRequest),
    /// Abort a split before the new group has taken its slots.
    AbortSplit,
}

/// `RAFT SPLIT member .. [SLOT n] [FORCE]`
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SplitRequest {
    /// The learners that become the new group.
    pub members: Vec<MemberSelector>,
    /// The new group's first slot; `None` selects the slot that divides the data in half.
    pub slot: Option<u16>,
    /// Split even if the safety checks find risks.
    pub force: bool,
}

impl SplitRequest {
    fn parse(words: &[&str]) -> Result<SplitRequest, String> {
        let (mut request, mut words) = (SplitRequest::default(), words.iter());
        while let Some(word) = words.next() {
            if word.eq_ignore_ascii_case("force") {
                request.force = true;
            } else if word.eq_ignore_ascii_case("slot") {
                let slot = words.next().ok_or("syntax error")?.parse().ok();
                let slot = slot.filter(|slot| SlotRange::ALL.contains(*slot));
                request.slot = Some(slot.ok_or("Invalid or out of range slot")?);
            } else {
                request.members.push(word.parse()?);
            }
        }
        match request.members.is_empty() {
            true => Err("syntax error".to_string()),
            false => Ok(request),
        }
    }
}

impl fmt::Display for MemberSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            MemberSelector::Id(id) => write!(f, "{id}"),
            MemberSelector::Address(address) => write!(f, "{address}"),
        }
    }
}

impl FromStr for MemberSelector {
    type Err = String;

    /// Parses a decimal node id, a node id of 40 hexadecimal digits as `CLUSTER NODES` shows it, or an address.
    fn from_str(text: &str) -> Result<Self, String> {
        if text.len() == 40
            && let Ok(id) = u64::from_str_radix(text, 16)
        {
            return Ok(MemberSelector::Id(id));
        }
        if let Ok(id) = text.parse() {
            return Ok(MemberSelector::Id(id));
        }
        let no_member = |_| format!("invalid member '{text}': expected a node id or host:port");
        text.parse().map(MemberSelector::Address).map_err(no_member)
    }
}

impl fmt::Display for ClusterChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ClusterChange::AddPeer { address, learner } => {
                write!(
                    f,
                    "ADDPEER {address}{}",
                    if *learner { " LEARNER" } else { "" }
                )
            }
            ClusterChange::Remove(name) => write!(f, "REMOVEPEER {name}"),
            ClusterChange::Promote(name) => write!(f, "PROMOTE {name}"),
            ClusterChange::Demote(name) => write!(f, "DEMOTE {name}"),
            ClusterChange::Transfer(None) => f.write_str("TRANSFER"),
            ClusterChange::Transfer(Some(name)) => write!(f, "TRANSFER {name}"),
            ClusterChange::AbortSplit => f.write_str("SPLIT ABORT"),
            ClusterChange::Split(request) => {
                f.write_str("SPLIT")?;
                request
                    .members
                    .iter()
                    .try_for_each(|name| write!(f, " {name}"))?;
                request
                    .slot
                    .iter()
                    .try_for_each(|slot| write!(f, " SLOT {slot}"))?;
                f.write_str(if request.force { " FORCE" } else { "" })
            }
        }
    }
}

impl FromStr for ClusterChange {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let words: Vec<&str> = text.split(' ').collect();
        let kind = words[0].to_ascii_lowercase();
        match (kind.as_str(), &words[1..]) {
            ("addpeer", [address]) => Ok(ClusterChange::AddPeer {
                address: address.parse()?,
                learner: false,
            }),
            ("addpeer", [address, kind]) if kind.eq_ignore_ascii_case("learner") => {
                Ok(ClusterChange::AddPeer {
                    address: address.parse()?,
                    learner: true,
                })
            }
            ("removepeer", [name]) => Ok(ClusterChange::Remove(name.parse()?)),
            ("promote", [name]) => Ok(ClusterChange::Promote(name.parse()?)),
            ("demote", [name]) => Ok(ClusterChange::Demote(name.parse()?)),
            ("transfer", []) => Ok(ClusterChange::Transfer(None)),
            ("transfer", [name]) => Ok(ClusterChange::Transfer(Some(name.parse()?))),
            ("split", [word]) if word.eq_ignore_ascii_case("abort") => {
                Ok(ClusterChange::AbortSplit)
            }
            ("split", words) => SplitRequest::parse(words).map(ClusterChange::Split),
            _ => Err("syntax error".to_string()),
        }
    }
}

impl ClusterView {
    /// This node's own entry in `members`; `None` if it is not a member.
    pub fn own(&self) -> Option<&MemberView> {
        self.member(self.node_id)
    }

    /// The current leader, if it is known and reachable.
    pub fn leader(&self) -> Option<&MemberView> {
        let leader = self.leader_id.and_then(|id| self.member(id))?;
        leader.reachable.then_some(leader)
    }

    pub fn is_leader(&self) -> bool {
        self.role == Role::Leader
    }

    /// The members that are not witnesses, ordered by id.
    pub fn members_with_data(&self) -> impl Iterator<Item = &MemberView> {
        self.members.iter().filter(|member| !member.is_witness)
    }

    pub fn member(&self, id: u64) -> Option<&MemberView> {
        self.members.iter().find(|member| member.id == id)
    }
}

/// Parses a member's address. In a group created before peer ports existed, the client port may be too high to add the
/// default peer port offset to it; the peer port is then 0.
pub fn address_of(member: &Member) -> NodeAddress {
    member.address.parse().unwrap_or_else(|_| {
        let (host, port) = member.address.rsplit_once(':').unwrap_or_default();
        NodeAddress {
            host: host.trim_matches(['[', ']']).to_string(),
            port: port.parse().unwrap_or(0),
            peer_port: 0,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_change_round_trips_through_its_text_form() {
        for text in [
            "ADDPEER a:1",
            "ADDPEER a:1@2 LEARNER",
            "REMOVEPEER 7",
            "REMOVEPEER [::1]:6379",
            "PROMOTE 9007199254740991",
            "DEMOTE b:2",
            "TRANSFER",
            "TRANSFER 3",
            "SPLIT ABORT",
        ] {
            assert_eq!(text.parse::<ClusterChange>().unwrap().to_string(), text);
        }
        let hex = format!("removepeer {:040x}", 255);
        assert_eq!(
            hex.parse(),
            Ok(ClusterChange::Remove(MemberSelector::Id(255)))
        );
        for (text, error) in [
            (
                "ADDPEER here",
                "invalid node address 'here': expected host:port or host:port@peerport",
            ),
            ("ADDPEER a:1 VOTER", "syntax error"),
            ("REMOVEPEER", "syntax error"),
            (
                "REMOVEPEER x",
                "invalid member 'x': expected a node id or host:port",
            ),
            ("TRANSFER 1 2", "syntax error"),
            ("", "syntax error"),
        ] {
            assert_eq!(
                text.parse::<ClusterChange>(),
                Err(error.to_string()),
                "{text}"
            );
        }
    }
}
