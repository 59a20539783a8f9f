//! How a node sees its cluster: what `RAFT`, `CLUSTER`, `ROLE` and `INFO` are answered from.
//!
//! Plain data, made on the Raft core at the moment it was asked for; what it says of other nodes
//! is what this one last heard of them.

use std::fmt;
use std::str::FromStr;

use crate::address::NodeAddress;
use crate::raft::{Member, PeerConnection, Role};
use crate::slot::SlotRange;

/// A node's view of its cluster. An index is 0 where there is no such entry yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterView {
    /// This node.
    pub node_id: u64,
    /// Drawn where the cluster began, the same on every member; 0: not known.
    pub cluster_id: u64,
    /// The same in `INFO replication`, unless another one was asked for.
    pub replication_id: u64,
    /// The smallest `maxmemory` of all voters in bytes, and the node that has it; 0: none has one.
    pub memory_limit: (u64, u64),
    pub role: Role,
    pub term: u64,
    /// The lowest version that all members speak, and the newest that this node does.
    pub version: u16,
    pub version_spoken: u16,
    /// The leader, as far as this node knows.
    pub leader_id: Option<u64>,
    /// The last one that it knew.
    pub last_leader_id: Option<u64>,
    /// Whether a write can be acknowledged, as far as this node knows: a leader is there, and was
    /// heard of (by the leader itself: a quorum of voters was) within an election timeout.
    pub has_quorum: bool,
    /// This node among them once it is a member, in the order of their ids.
    pub members: Vec<MemberView>,
    /// Of this node, to the others and from them.
    pub connections: Vec<PeerConnection>,
    pub indexes: Indexes,
    pub counters: ClusterCounters,
    pub digest: DigestView,
    /// Why this node no longer takes part.
    pub failure: Option<String>,
}

/// One member as another sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberView {
    pub id: u64,
    pub address: NodeAddress,
    /// Empty: nobody said.
    pub zone: String,
    /// Whether it has a vote; a learner has none.
    pub voter: bool,
    /// It votes and has no keys: no client is sent there.
    pub is_witness: bool,
    /// Whether it is connected and was heard of within an election timeout. A follower knows it of
    /// its leader only, and takes the others for reachable unless the leader was asked (`presence`).
    pub reachable: bool,
    /// How long ago it was last heard of, in ms; `None`: never, or it is not this node's to know.
    pub last_contact_ms: Option<u64>,
    /// The last entry that it is known to have; known to the leader, and of a node itself.
    pub matched_index: Option<u64>,
}

/// Positions in this node's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Indexes {
    pub last: u64,
    /// On this node's disk.
    pub synced: u64,
    pub committed: u64,
    pub applied: u64,
    /// The last entry that the log no longer has.
    pub purged: u64,
    /// The end of the newest checkpoint.
    pub checkpoint: u64,
}

/// What was counted since this node started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ClusterCounters {
    /// Terms that began, by whomever's election.
    pub elections: u64,
    /// Members that came to lead, as this node saw it.
    pub leader_changes: u64,
    /// Entries that this node proposed and that were refused, or whose fate it never learned.
    pub proposals_failed: u64,
    /// Batches that this node sent to a leader.
    pub batches_forwarded: u64,
    /// Connections dropped at the peer port because who made them is no member.
    pub strangers_dropped: u64,
    /// Checkpoints sent to other nodes, and taken from them.
    pub snapshots_sent: u64,
    pub snapshots_taken: u64,
}

/// How the members' digests compare.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DigestView {
    /// The last index at which all members that answered had the same; `None`: not compared yet.
    pub agreed_index: Option<u64>,
    /// Set once digests differed, for as long as this node runs: where, and whose.
    pub mismatch: Option<String>,
}

/// A member as somebody names it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemberName {
    Id(u64),
    Address(NodeAddress),
}

/// A change of the cluster that somebody asks for. Written out and read as the words behind
/// `RAFT`, which is how one node passes it on to another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Take a running node in: as a learner that becomes a voter once it has caught up, or one
    /// that stays a learner.
    AddPeer {
        address: NodeAddress,
        learner: bool,
    },
    Remove(MemberName),
    /// Give a learner a vote.
    Promote(MemberName),
    /// Take a voter's vote.
    Demote(MemberName),
    /// Hand leadership to this voter, or to the one that has most of the log.
    Transfer(Option<MemberName>),
    Split(SplitRequest),
    /// End a split before the new group has taken its slots.
    AbortSplit,
}

/// `RAFT SPLIT member .. [SLOT n] [FORCE]`
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SplitRequest {
    /// The learners that become the new group.
    pub members: Vec<MemberName>,
    /// Its first slot; `None`: the one that halves the bytes.
    pub slot: Option<u16>,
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

impl fmt::Display for MemberName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            MemberName::Id(id) => write!(f, "{id}"),
            MemberName::Address(address) => write!(f, "{address}"),
        }
    }
}

impl FromStr for MemberName {
    type Err = String;

    /// A number, 40 hexadecimal digits as `CLUSTER NODES` shows them, or an address.
    fn from_str(text: &str) -> Result<Self, String> {
        if text.len() == 40
            && let Ok(id) = u64::from_str_radix(text, 16)
        {
            return Ok(MemberName::Id(id));
        }
        if let Ok(id) = text.parse() {
            return Ok(MemberName::Id(id));
        }
        let no_member = |_| format!("invalid member '{text}': expected a node id or host:port");
        text.parse().map(MemberName::Address).map_err(no_member)
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Change::AddPeer { address, learner } => {
                write!(
                    f,
                    "ADDPEER {address}{}",
                    if *learner { " LEARNER" } else { "" }
                )
            }
            Change::Remove(name) => write!(f, "REMOVEPEER {name}"),
            Change::Promote(name) => write!(f, "PROMOTE {name}"),
            Change::Demote(name) => write!(f, "DEMOTE {name}"),
            Change::Transfer(None) => f.write_str("TRANSFER"),
            Change::Transfer(Some(name)) => write!(f, "TRANSFER {name}"),
            Change::AbortSplit => f.write_str("SPLIT ABORT"),
            Change::Split(request) => {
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

impl FromStr for Change {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let words: Vec<&str> = text.split(' ').collect();
        let kind = words[0].to_ascii_lowercase();
        match (kind.as_str(), &words[1..]) {
            ("addpeer", [address]) => Ok(Change::AddPeer {
                address: address.parse()?,
                learner: false,
            }),
            ("addpeer", [address, kind]) if kind.eq_ignore_ascii_case("learner") => {
                Ok(Change::AddPeer {
                    address: address.parse()?,
                    learner: true,
                })
            }
            ("removepeer", [name]) => Ok(Change::Remove(name.parse()?)),
            ("promote", [name]) => Ok(Change::Promote(name.parse()?)),
            ("demote", [name]) => Ok(Change::Demote(name.parse()?)),
            ("transfer", []) => Ok(Change::Transfer(None)),
            ("transfer", [name]) => Ok(Change::Transfer(Some(name.parse()?))),
            ("split", [word]) if word.eq_ignore_ascii_case("abort") => Ok(Change::AbortSplit),
            ("split", words) => SplitRequest::parse(words).map(Change::Split),
            _ => Err("syntax error".to_string()),
        }
    }
}

impl ClusterView {
    /// This node among the members.
    pub fn own(&self) -> Option<&MemberView> {
        self.member(self.node_id)
    }

    /// The term's leader, where it is known and was heard of lately: whom to ask.
    pub fn leader(&self) -> Option<&MemberView> {
        let leader = self.leader_id.and_then(|id| self.member(id))?;
        leader.reachable.then_some(leader)
    }

    pub fn is_leader(&self) -> bool {
        self.role == Role::Leader
    }

    /// Those that have keys, in the order of their ids.
    pub fn members_with_data(&self) -> impl Iterator<Item = &MemberView> {
        self.members.iter().filter(|member| !member.is_witness)
    }

    pub fn member(&self, id: u64) -> Option<&MemberView> {
        self.members.iter().find(|member| member.id == id)
    }
}

/// The address that a member was taken in with. Groups made before peers had ports may hold one
/// that leaves no room for a peer port: 0 then.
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
    fn change_round_trips_through_text() {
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
            assert_eq!(text.parse::<Change>().unwrap().to_string(), text);
        }
        let hex = format!("removepeer {:040x}", 255);
        assert_eq!(hex.parse(), Ok(Change::Remove(MemberName::Id(255))));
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
            assert_eq!(text.parse::<Change>(), Err(error.to_string()), "{text}");
        }
    }
}
