//! Surveys a cluster from outside, within a deadline. The node on the command line (the *seed*) relays what the other
//! nodes report to it. The tool asks the rest itself, such as nodes of an earlier release.

use std::collections::BTreeMap;
use std::io;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use crate::base::limits::SURVEY_ROUNDS;
use crate::net::resp_client::{Endpoint, Info, Reply, RespClient};
use crate::node::health::{NOT_JOINED_MESSAGE, NodeInfo, ProbeError, Survey, client_address};
use crate::rt;
use crate::tools::output::redacted;

/// Bounds the threads, however many members a server reports.
const CONCURRENT_PROBES_MAX: usize = 256;

/// Each step waits for at most `timeout`.
///
/// # Errors
/// If `server` cannot be probed.
pub fn survey_cluster(server: &Endpoint, timeout: Duration) -> Result<Survey, ProbeError> {
    let (started, mut unreachable) = (Instant::now(), BTreeMap::new());
    let survey = survey_once(server, timeout, &mut unreachable)?;
    // After waiting for a hung node, the other answers are out of date.
    match started.elapsed() > timeout && !unreachable.is_empty() {
        true => survey_once(server, timeout, &mut unreachable),
        false => Ok(survey),
    }
}

/// Adds the nodes that do not answer to `unreachable`, and does not probe those that it already has.
fn survey_once(
    server: &Endpoint,
    timeout: Duration,
    unreachable: &mut BTreeMap<String, ProbeError>,
) -> Result<Survey, ProbeError> {
    let (mut survey, mut client) = Probe::start(server, timeout, move |server| {
        let (seed, mut client) = probe(server, timeout, false)?;
        let groups = match seed.is_partitioned() {
            true => client
                .call(&["RAFT", "GROUPS"])
                .map_err(|error| connection_error(server, &error))?
                .items()
                .iter()
                .filter_map(parse_group_members)
                .collect(),
            false => BTreeMap::new(),
        };
        Ok((Survey::new(seed, groups), client))
    })
    .finish()?;
    let relay = move |server: &Endpoint| {
        client
            .call(&["INFO", "members"])
            .map_err(|error| connection_error(server, &error))
    };
    if let Ok(relayed) = Probe::start(server, timeout, relay).finish() {
        survey.record_text(&relayed.text());
    }
    for _ in 0..SURVEY_ROUNDS {
        for addresses in survey.missing_addresses().chunks(CONCURRENT_PROBES_MAX) {
            let start = |address: &String| {
                unreachable.get(address).cloned().map_or(Ok(()), Err)?;
                let member = member_endpoint(server, address).map_err(ProbeError::Unreachable)?;
                Ok(Probe::start(&member, timeout, move |member| {
                    Ok(probe(member, timeout, true)?.0)
                }))
            };
            let probes = Vec::from_iter(addresses.iter().map(start));
            for (address, probe) in addresses.iter().zip(probes) {
                let result = probe.and_then(Probe::finish);
                if let Err(error @ ProbeError::Unreachable(_)) = &result {
                    unreachable.insert(address.clone(), error.clone());
                }
                survey.record(address, result);
            }
        }
    }
    Ok(survey)
}

/// The member at `address`, with the credentials and TLS settings of `server`.
pub fn member_endpoint(server: &Endpoint, address: &str) -> Result<Endpoint, String> {
    let Endpoint { host, port, .. } = Endpoint::parse(client_address(address))?;
    Ok(Endpoint {
        host,
        port,
        ..server.clone()
    })
}

/// A query on its own thread, which is abandoned at the deadline. Socket timeouts would not be enough: name resolution
/// has no timeout, and a socket's timeout restarts with every byte.
struct Probe<T> {
    result: io::Result<mpsc::Receiver<Result<T, ProbeError>>>,
    deadline: Instant,
    timeout_message: String,
}

impl<T: Send + 'static> Probe<T> {
    fn start(
        endpoint: &Endpoint,
        timeout: Duration,
        query: impl FnOnce(&Endpoint) -> Result<T, ProbeError> + Send + 'static,
    ) -> Self {
        let ((sender, receiver), target) = (mpsc::channel(), endpoint.clone());
        // A plaintext port takes a TLS handshake for an incomplete request.
        let hint = if endpoint.tls.is_some() {
            "; it may be down, or this port may not use TLS"
        } else {
            ""
        };
        let thread = rt::spawn_thread("probe", move || drop(sender.send(query(&target))));
        Probe {
            result: thread.map(|_| receiver),
            deadline: Instant::now() + timeout,
            timeout_message: redacted(&format!("{endpoint}: no answer within {timeout:?}{hint}")),
        }
    }

    fn finish(self) -> Result<T, ProbeError> {
        let result = self
            .result
            .map_err(|error| ProbeError::Refused(format!("cannot start a thread: {error}")))?;
        let remaining = self.deadline.saturating_duration_since(Instant::now());
        result
            .recv_timeout(remaining)
            .unwrap_or(Err(ProbeError::Unreachable(self.timeout_message)))
    }
}

fn connection_error(endpoint: &Endpoint, error: &io::Error) -> ProbeError {
    ProbeError::Unreachable(redacted(&format!("{endpoint}: {error}")))
}

/// `is_member` is false only for the seed.
fn probe(
    endpoint: &Endpoint,
    timeout: Duration,
    is_member: bool,
) -> Result<(NodeInfo, RespClient), ProbeError> {
    let with_endpoint = |reason: &dyn std::fmt::Display| redacted(&format!("{endpoint}: {reason}"));
    let broken = |error: io::Error| connection_error(endpoint, &error);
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
    let more = remote.call(&["INFO", "node"]).map_err(broken)?;
    let mut node = NodeInfo::parse(&(info.0 + &more.text()));
    if !node.is_leader() && node.is_set("raft_has_quorum") {
        let peers = remote
            .call(&["RAFT", "PEERS"])
            .map_err(broken)?
            .into_result();
        node.unreachable_ids = peers.ok().map(|peers| unreachable_ids(&peers));
    }
    Ok((node, remote))
}

fn parse_group_members(group: &Reply) -> Option<(u16, Vec<String>)> {
    let Reply::Int(id) = group.field("id")? else {
        return None;
    };
    let members = group.field("members")?.items().iter();
    let address = |member: &Reply| member.as_str().map(String::from);
    Some((
        u16::try_from(*id).ok()?,
        members.filter_map(address).collect(),
    ))
}

fn unreachable_ids(peers: &Reply) -> Vec<String> {
    let id = |peer: &Reply| match (peer.field("id")?, peer.field("reachable")?) {
        (Reply::Int(id), Reply::Int(0)) => Some(id.to_string()),
        _ => None,
    };
    peers.items().iter().filter_map(id).collect()
}
