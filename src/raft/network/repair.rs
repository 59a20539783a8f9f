//! Acts on the faults of links ([`route`](super::route)), so that a half-broken network behaves like a whole one or
//! like a clean partition.
//!
//! - Calls take a [tunnel](super::tunnel) through another node, and return to the direct path once it passes a probe.
//! - Raft's requests take no tunnel. A node that cannot replicate to a peer sends it neither heartbeats nor vote
//!   requests, so each of the two sees a partition.
//! - A follower that receives heartbeats but cannot call its leader reports that on the leader's own connection, and
//!   whether the other voters could elect it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::CallError;
use super::connection_class::{CALLS_FAIL, ConnectionClass, ELECTABLE};
use super::dial::{Cause, LinkTarget};
use super::link::Link;
use super::preconnect::voter_peers;
use super::transport::{Transport, TransportState};
use crate::base::address::NodeAddress;
use crate::base::limits::{
    CALL_FAILURE_REPORT_VALID_MS, LINK_FAULT_REPORT_MS, LINK_IN_USE_MS, RELAYS_PROBED_MAX,
};
use crate::raft::peers::{Peer, RaftTransport};
use crate::rt::{self, CoreInstant};

#[derive(Default)]
pub(super) struct RepairState {
    /// The id and address of the nodes of all Raft groups, if there are several groups.
    group_nodes: RefCell<Vec<(u64, NodeAddress)>>,
    /// This node's leader, and since when it has been in contact without a break.
    leader_contact: Cell<Option<(u64, Instant)>>,
}

impl RepairState {
    pub(super) fn address_in_any_group(&self, id: u64) -> Option<NodeAddress> {
        let nodes = self.group_nodes.borrow();
        let (_, address) = nodes.iter().find(|(node, _)| *node == id)?;
        Some(address.clone())
    }
}

/// A lasting fault of the network path to a node that is known to run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkFault {
    pub peer: NodeAddress,
    pub reason: String,
    /// The node through which calls pass instead.
    pub relay: Option<NodeAddress>,
}

impl Transport {
    /// Sets the nodes of all Raft groups, which may serve as relays and be reached through one.
    pub fn set_group_nodes(&self, nodes: Vec<(u64, NodeAddress)>) {
        self.0.repair.group_nodes.replace(nodes);
    }

    /// The lasting faults, at most one for each peer, ordered by address.
    pub fn link_faults(&self) -> Vec<LinkFault> {
        let mut faults = BTreeMap::new();
        let is_lasting =
            |since: Instant| since.elapsed() >= Duration::from_millis(LINK_FAULT_REPORT_MS);
        for link in self.0.links_in_doubt() {
            let (route, peer) = (link.route.borrow(), &link.dialer.target.address);
            if let Some(fault) = route.fault()
                && fault.peer_alive_since.is_some_and(is_lasting)
            {
                let entry = faults.entry(peer.clone()).or_insert_with(|| LinkFault {
                    peer: peer.clone(),
                    reason: fault.reason.clone(),
                    relay: None,
                });
                entry.relay = entry.relay.take().or(route.relay().cloned());
            }
        }
        for (target, link) in self.0.links.borrow().iter() {
            if target.class == ConnectionClass::NodeRpc && link.is_congested() {
                let peer = target.address.clone();
                faults.entry(peer.clone()).or_insert_with(|| LinkFault {
                    peer,
                    reason: "too slow: its calls wait behind a large request or reply".into(),
                    relay: None,
                });
            }
        }
        faults.into_values().collect()
    }

    /// The followers that receive this leader's heartbeats, but cannot call it directly. The value tells whether a
    /// follower could be elected without this node's vote.
    pub fn followers_unable_to_call(&self) -> BTreeMap<u64, bool> {
        let mut reports = self.0.local.call_failure_reports.borrow_mut();
        let valid_for = Duration::from_millis(CALL_FAILURE_REPORT_VALID_MS);
        reports.retain(|_, (at, _)| at.elapsed() < valid_for);
        reports
            .iter()
            .map(|(id, (_, is_electable))| (*id, *is_electable))
            .collect()
    }

    /// Checks that the link for log entries to `to` has no fault. If it has one, reconnects.
    ///
    /// # Errors
    /// The fault of the connection for log entries.
    pub(super) fn check_replication(&self, to: &Peer) -> Result<(), CallError> {
        #[cfg(feature = "sim")]
        if rt::sim::has_bug(rt::sim::Bug::HeartbeatsCountAsProgress) {
            return Ok(());
        }
        let target = self.target(to, ConnectionClass::Entries)?;
        let Some(reason) = self.0.replication_fault(&target) else {
            return Ok(());
        };
        let (now, class) = (CoreInstant::now(), ConnectionClass::Votes);
        self.0.link(target.clone()).preconnect(now);
        self.0.link(LinkTarget { class, ..target }).preconnect(now);
        Err(CallError::NotSent(format!(
            "cannot replicate to node {}: {reason}",
            to.id
        )))
    }
}

impl TransportState {
    /// The fault of the link for log entries to the node that `target` names, whatever its class.
    pub(super) fn replication_fault(&self, target: &LinkTarget) -> Option<String> {
        let (class, links) = (ConnectionClass::Entries, self.links.borrow());
        let link = links.get(&LinkTarget {
            class,
            ..target.clone()
        })?;
        let reason = link.route.borrow().fault()?.reason.clone();
        self.local.repairs_links().then_some(reason)
    }

    /// The ids of the cluster's other nodes, by address.
    pub(super) fn other_nodes(&self) -> BTreeMap<NodeAddress, u64> {
        let handlers = self.handlers.borrow();
        let members = handlers
            .iter()
            .flat_map(|handlers| handlers.group.state().members);
        let members =
            members.filter_map(|one| Some((one.member.id, one.member.address.parse().ok()?)));
        let nodes = self
            .repair
            .group_nodes
            .borrow()
            .clone()
            .into_iter()
            .chain(members);
        let mut nodes = BTreeMap::from_iter(nodes.map(|(id, address)| (address, id)));
        nodes.retain(|_, id| *id != self.local.node_id);
        nodes
    }

    /// The links in use on which something has failed since their last probe, ordered by target.
    fn links_in_doubt(&self) -> Vec<Rc<Link>> {
        let links = self.links.borrow();
        let is_in_doubt = |link: &&Rc<Link>| {
            link.route.borrow().is_in_doubt()
                && link.dialer.target.class.is_repaired()
                && link.was_used_within(Duration::from_millis(LINK_IN_USE_MS))
        };
        let mut links = Vec::from_iter(links.values().filter(is_in_doubt).cloned());
        links.sort_by(|one, other| one.dialer.target.cmp(&other.dialer.target));
        links
    }

    /// Starts the checks that are due. Called several times a second.
    pub(super) fn repair_links(self: &Rc<Self>, now: Instant) {
        let leader = self.update_leader_contact(now);
        let suspect = leader.and_then(|(id, _)| self.suspect_link_to_leader(id, now));
        let links = self.links_in_doubt();
        if links.is_empty() || !self.local.repairs_links() {
            return;
        }
        let nodes = self.other_nodes();
        for link in &links {
            let target = &link.dialer.target;
            // The member at an address may have been replaced.
            let Some(&id) = nodes
                .get(&target.address)
                .filter(|id| [0, **id].contains(&target.id))
            else {
                link.route.borrow_mut().observe_peer(false, now);
                continue;
            };
            let is_connected = self
                .inbound
                .borrow()
                .values()
                .any(|one| one.peer_id == Some(id));
            link.route.borrow_mut().observe_peer(is_connected, now);
            let observed_from = link.route.borrow().fault().map(|fault| fault.observed_from);
            if target.class == ConnectionClass::Entries {
                // This link probes as it connects. The next request reports an error.
                let _ = link.ensure_connected(now);
                if is_connected && self.is_leader() {
                    self.probe_other_voters(link, now);
                }
                continue;
            }
            // Evidence from a time without contact may be that of a partition which has healed.
            if target.class == ConnectionClass::NodeRpc
                && leader
                    .is_some_and(|(leader, since)| leader == id && observed_from >= Some(since))
            {
                self.report_failing_calls(id);
            }
            if link.route.borrow_mut().start_check(now) {
                let relays = match link.route.borrow().relay() {
                    // A relay that hangs closes nothing, and its kernel keeps acknowledging.
                    Some(relay) => vec![relay.clone()],
                    None if observed_from.is_some() || suspect.as_ref() == Some(target) => {
                        // A relay checks its own link to the destination, and a leader needs most voters' reports.
                        let voters = match leader {
                            Some((leader, _)) if leader == id => voter_peers(self),
                            _ => Vec::new(),
                        };
                        let is_voter = |id| voters.iter().any(|(voter, _)| *voter == id);
                        pick_relays(&nodes, &links, &target.address, is_voter)
                    }
                    None => Vec::new(),
                };
                rt::spawn(self.clone().check_paths(link.clone(), relays));
            }
        }
    }

    /// While a leader's link to a running follower loses data, its other links may too. Without large entries that
    /// would not show, and the follower would stay cut off although another leader could serve it.
    fn probe_other_voters(self: &Rc<Self>, link: &Link, now: Instant) {
        let mut route = link.route.borrow_mut();
        let loses_data = route
            .fault()
            .is_some_and(|one| one.cause == Cause::DataLost);
        if !loses_data || !route.start_check(now) {
            return;
        }
        route.end_check(now);
        drop(route);
        let transport = Transport(self.clone());
        for (id, address) in voter_peers(self) {
            let voter = Peer {
                id,
                address: address.as_str().into(),
            };
            if transport.can_replicate_to(&voter) {
                transport.queue_probe(&voter);
            }
        }
    }

    /// Asks for a check of the link for calls to `leader` at its first retransmission, and returns its target. The other
    /// followers then probe their links while this one stalls, instead of afterwards.
    fn suspect_link_to_leader(&self, leader: u64, now: Instant) -> Option<LinkTarget> {
        let links = self.links.borrow();
        let (target, link) = links.iter().find(|(target, link)| {
            target.class == ConnectionClass::NodeRpc
                && link.is_retransmitting()
                && self.other_nodes().get(&target.address) == Some(&leader)
        })?;
        link.route.borrow_mut().doubt(now);
        Some(target.clone())
    }

    fn update_leader_contact(&self, now: Instant) -> Option<(u64, Instant)> {
        let status = self.handlers.borrow().as_ref()?.group.status();
        let leader = status.leader.filter(|_| status.has_quorum);
        let known = self
            .repair
            .leader_contact
            .get()
            .filter(|(id, _)| Some(*id) == leader);
        let contact = known.or(leader.map(|id| (id, now)));
        self.repair.leader_contact.set(contact);
        contact
    }

    fn report_failing_calls(&self, leader: u64) {
        let group = self.handlers.borrow().as_ref().map(|one| one.group.clone());
        let is_electable = group.is_some_and(|group| group.poll_electable_without_leader());
        let payload = if is_electable { ELECTABLE } else { &[] };
        for connection in self.inbound.borrow().values() {
            if connection.peer_id == Some(leader)
                && connection.class == Some(ConnectionClass::Votes)
                && connection.outbox.len() == 0
            {
                connection.outbox.push(CALLS_FAIL, 0, payload.len(), |out| {
                    out.extend_from_slice(payload)
                });
            }
        }
    }

    /// Probes the direct path and `relays` at once, and routes `link` over the first that passes.
    ///
    /// The probed connections are closed, not used: a fence relies on a link's connections being accepted in the order
    /// of their use.
    async fn check_paths(self: Rc<Self>, link: Rc<Link>, relays: Vec<NodeAddress>) {
        let started = Instant::now();
        let probe = async |relay: Option<NodeAddress>| {
            let probed = link.dialer.probe(relay.as_ref()).await;
            (relay, probed)
        };
        let paths = [None].into_iter().chain(relays.into_iter().map(Some));
        let mut probes = FuturesUnordered::from_iter(paths.map(probe));
        let mut has_changed = false;
        while let Some(probed) = probes.next().await {
            let mut route = link.route.borrow_mut();
            match probed {
                (None, Ok(())) => {
                    has_changed = route.relay().is_some();
                    route.on_direct_probe_passed();
                    break;
                }
                (Some(relay), Err(failure))
                    if route.relay() == Some(&relay) && failure.cause != Cause::Inconclusive =>
                {
                    drop(route);
                    link.abandon_relay();
                    break;
                }
                (Some(_), Ok(())) if route.relay().is_some() => {}
                (Some(relay), Ok(())) => {
                    has_changed = route.on_relay_found(relay);
                    break;
                }
                (None, Err(failure)) => route.on_direct_failure(&failure, started, Instant::now()),
                (Some(_), Err(_)) => {}
            }
        }
        link.route.borrow_mut().end_check(Instant::now());
        let target = &link.dialer.target;
        let is_current = self
            .links
            .borrow()
            .get(target)
            .is_some_and(|one| Rc::ptr_eq(one, &link));
        if has_changed
            && is_current
            && let Some(successor) = link.switch_route()
        {
            self.links.borrow_mut().insert(target.clone(), successor);
        }
    }
}

/// Of the `nodes` to which none of `links` has a fault: a random few, and those whose id `is_required`.
fn pick_relays(
    nodes: &BTreeMap<NodeAddress, u64>,
    links: &[Rc<Link>],
    destination: &NodeAddress,
    is_required: impl Fn(u64) -> bool,
) -> Vec<NodeAddress> {
    #[cfg(feature = "sim")]
    if rt::sim::has_bug(rt::sim::Bug::NoTunnels) {
        return Vec::new();
    }
    let has_fault = |address: &NodeAddress| {
        let mut links = links
            .iter()
            .filter(|link| link.dialer.target.address == *address);
        links.any(|link| link.route.borrow().fault().is_some())
    };
    let is_usable = |one: &&NodeAddress| *one != destination && !has_fault(one);
    let mut relays = Vec::from_iter(nodes.keys().filter(is_usable).cloned());
    let first = rand::random::<u32>() as usize % relays.len().max(1);
    relays.rotate_left(first);
    let others = relays.split_off(RELAYS_PROBED_MAX.min(relays.len()));
    relays.extend(others.into_iter().filter(|one| is_required(nodes[one])));
    relays
}
