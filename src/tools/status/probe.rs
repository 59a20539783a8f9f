//! Asks the members of a cluster for their state, within a deadline. The *seed* is the node that is asked first, and
//! that lists the other members.

use std::collections::BTreeMap;
use std::io;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use crate::base::address::NodeAddress;
use crate::base::slot::{SLOTS, SlotRange};
use crate::net::resp_client::{Endpoint, Info, Reply};
use crate::tools::output::redacted;

/// Limits the number of probe threads, however many members a server reports. No real cluster is this large.
const MEMBERS_MAX: usize = 64;

/// The message names two possible causes, because a member that restarts without a quorum replies like a new node.
pub const NOT_JOINED_MESSAGE: &str =
    "the node has not joined a cluster, or has found no leader since it started";

/// The status that one node reports.
pub struct ProbedNode {
    pub info: Info,
    /// On a follower: the ids of the members that its leader cannot reach, from `RAFT PEERS`. `INFO` lacks them.
    pub unreachable_ids: Option<Vec<String>>,
    /// The addresses of each group's members, by group id. Filled only for the node named on the command line (the
    /// seed), and only if the user may run `RAFT GROUPS`.
    pub group_members: BTreeMap<String, Vec<String>>,
}

/// Why a node could not be probed. Each message names the node.
#[derive(Clone)]
pub enum ProbeError {
    /// No connection, or no reply in time.
    Unreachable(String),
    /// The node runs, but does not know its cluster yet.
    NotJoined(String),
    /// The server rejects the credentials, or is not quorate.
    Refused(String),
}

pub struct ProbeResults {
    /// The seed's node id.
    pub seed_id: String,
    /// Results by node id, including the seed's.
    pub nodes: BTreeMap<String, Result<ProbedNode, ProbeError>>,
}

/// The value of a `raft_memberN` or `cluster_groupN` field of `INFO`: comma-separated `name=value` pairs.
#[derive(Clone, Copy)]
pub struct InfoRecord<'a>(pub &'a str);

impl<'a> InfoRecord<'a> {
    /// The value of the pair with this name. Empty if there is none.
    pub fn get(self, name: &str) -> &'a str {
        let mut fields = self.0.split(',');
        let value = fields.find_map(|field| field.strip_prefix(name)?.strip_prefix('='));
        value.unwrap_or_default()
    }

    /// The member's client address, without the `@port` suffix for peers.
    pub fn address(self) -> &'a str {
        self.get("address").split('@').next().unwrap_or_default()
    }
}

impl ProbedNode {
    pub fn from_info(info: Info) -> ProbedNode {
        ProbedNode {
            info,
            unreachable_ids: None,
            group_members: BTreeMap::new(),
        }
    }

    pub fn is_partitioned(&self) -> bool {
        let slots = self.info.field("cluster_group_slots");
        slots.is_some_and(|slots| slots != SlotRange::ALL.to_string())
            || self.info_number("cluster_groups") > Some(1)
            || self.info.text("cluster_forming") == "1"
    }

    pub fn groups(&self) -> impl Iterator<Item = InfoRecord<'_>> {
        let line = |index| self.info.field(&format!("cluster_group{index}"));
        (0..SLOTS).map_while(line).map(InfoRecord)
    }

    pub fn id(&self) -> &str {
        self.info.text("raft_node_id")
    }

    pub fn info_number(&self, name: &str) -> Option<u64> {
        self.info.number(name).ok()
    }

    pub fn is_leader(&self) -> bool {
        self.info.text("raft_role") == "leader"
    }

    pub fn members(&self) -> impl Iterator<Item = InfoRecord<'_>> {
        let line = |index| self.info.field(&format!("raft_member{index}"));
        (0..MEMBERS_MAX).map_while(line).map(InfoRecord)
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

/// Probes `server`, then the other members that it lists. Takes at most twice the timeout.
///
/// # Errors
/// If `server` cannot be probed.
pub fn probe_cluster(server: &Endpoint, timeout: Duration) -> Result<ProbeResults, ProbeError> {
    let first = probe_all(std::slice::from_ref(server), timeout, false).remove(0)?;
    Ok(probe_members(server, first, timeout))
}

/// Probes the other members that `first` lists, with the credentials of `server`.
pub fn probe_members(server: &Endpoint, first: ProbedNode, timeout: Duration) -> ProbeResults {
    let seed_id = first.id().to_string();
    let (mut ids, mut endpoints) = (Vec::new(), Vec::new());
    for member in first.members().filter(|member| member.get("id") != seed_id) {
        if let Ok(NodeAddress { host, port, .. }) = member.get("address").parse() {
            ids.push(member.get("id").to_string());
            endpoints.push(Endpoint {
                host,
                port,
                ..server.clone()
            });
        }
    }
    let mut nodes = BTreeMap::new();
    let results = probe_all(&endpoints, timeout, true);
    for ((id, endpoint), node) in ids.into_iter().zip(&endpoints).zip(results) {
        // After address translation or a wiped directory, another node may have the member's address.
        let node = node.and_then(|node| match node.id() == id {
            true => Ok(node),
            false => Err(ProbeError::Unreachable(format!(
                "{endpoint}: another node has this address"
            ))),
        });
        nodes.insert(id, node);
    }
    nodes.insert(seed_id.clone(), Ok(first));
    ProbeResults { seed_id, nodes }
}

/// Probes each endpoint on its own thread, which is abandoned at the deadline. Socket timeouts would not be enough:
/// name resolution has no timeout, and a socket's timeout restarts with every byte. `are_members` is false only for the
/// node named on the command line.
pub fn probe_all(
    endpoints: &[Endpoint],
    timeout: Duration,
    are_members: bool,
) -> Vec<Result<ProbedNode, ProbeError>> {
    let deadline = Instant::now() + timeout;
    let start = |endpoint: &Endpoint| {
        let ((sender, receiver), endpoint) = (mpsc::channel(), endpoint.clone());
        let work = move || drop(sender.send(probe(&endpoint, timeout, are_members)));
        std::thread::Builder::new().spawn(work).map(|_| receiver)
    };
    let pending: Vec<_> = endpoints.iter().map(start).collect();
    let finish = |(receiver, endpoint): (io::Result<mpsc::Receiver<_>>, &Endpoint)| {
        let receiver = receiver
            .map_err(|error| ProbeError::Refused(format!("cannot start a thread: {error}")))?;
        let timed_out = format!("{endpoint}: no answer within {timeout:?}");
        receiver
            .recv_timeout(deadline.saturating_duration_since(Instant::now()))
            .unwrap_or_else(|_| Err(ProbeError::Unreachable(redacted(&timed_out))))
    };
    pending.into_iter().zip(endpoints).map(finish).collect()
}

fn probe(
    endpoint: &Endpoint,
    timeout: Duration,
    is_member: bool,
) -> Result<ProbedNode, ProbeError> {
    let with_endpoint = |reason: &dyn std::fmt::Display| redacted(&format!("{endpoint}: {reason}"));
    let broken = |error: io::Error| ProbeError::Unreachable(with_endpoint(&error));
    let refused = |what: &str, reason: String| match reason.starts_with("LOADING this node") {
        true => ProbeError::NotJoined(with_endpoint(&NOT_JOINED_MESSAGE)),
        false => ProbeError::Refused(with_endpoint(&format!("{what}: {reason}"))),
    };
    // The socket timeout exceeds the caller's deadline, so an unresponsive node always yields the same message.
    let open = || endpoint.open(2 * timeout).map_err(broken);
    let mut remote = open()?;
    remote.set_timeout(Some(timeout / 2)).map_err(broken)?;
    let login = match endpoint.authenticate(&mut remote) {
        // A node without a local password delays `AUTH` until it knows the cluster's users, but replies to `INFO`.
        Err(error) if error.kind() == io::ErrorKind::TimedOut => {
            remote = open()?;
            Err(ProbeError::Unreachable(with_endpoint(&"no answer to AUTH")))
        }
        login => {
            remote.set_timeout(Some(2 * timeout)).map_err(broken)?;
            let login = login.map_err(broken)?;
            login.map_err(|reason| refused("authentication failed", reason))
        }
    };
    // A failed login is fatal only for the node named on the command line. Another member may be a witness (a voter
    // without data), which has its own users and may need no password.
    if !is_member && matches!(login, Err(ProbeError::Refused(_))) {
        login.clone()?;
    }
    let info = match remote.call(&["INFO"]).map_err(broken)?.into_result() {
        Ok(reply) => Info::from_reply(&reply),
        Err(reason) => return Err(login.err().unwrap_or_else(|| refused("INFO", reason))),
    };
    if info.field("raft_node_id").is_none() {
        let product = match (info.field("valkey_version"), info.field("redis_version")) {
            (Some(version), _) => format!(", but Valkey {version}"),
            (None, Some(version)) => format!(", but Redis {version}"),
            (None, None) => String::new(),
        };
        let reason = format!("not a quorate server{product}");
        return Err(ProbeError::Refused(with_endpoint(&reason)));
    }
    let mut node = ProbedNode::from_info(info);
    if !node.is_leader() && node.info.text("raft_has_quorum") == "1" {
        let peers = remote
            .call(&["RAFT", "PEERS"])
            .map_err(broken)?
            .into_result();
        node.unreachable_ids = peers.ok().map(|peers| unreachable_ids(&peers));
    }
    if !is_member && node.is_partitioned() {
        let groups = remote
            .call(&["RAFT", "GROUPS"])
            .map_err(broken)?
            .into_result();
        let groups = groups.iter().flat_map(Reply::items);
        node.group_members = groups.filter_map(parse_group_members).collect();
    }
    Ok(node)
}

fn parse_group_members(group: &Reply) -> Option<(String, Vec<String>)> {
    let Reply::Int(id) = group.field("id")? else {
        return None;
    };
    let members = group.field("members")?.items().iter().take(MEMBERS_MAX);
    let address = |member: &Reply| member.as_str().map(String::from);
    Some((id.to_string(), members.filter_map(address).collect()))
}

fn unreachable_ids(peers: &Reply) -> Vec<String> {
    let id = |peer: &Reply| match (peer.field("id")?, peer.field("reachable")?) {
        (Reply::Int(id), Reply::Int(0)) => Some(id.to_string()),
        _ => None,
    };
    peers.items().iter().filter_map(id).collect()
}
