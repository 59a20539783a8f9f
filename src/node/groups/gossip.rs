//! Gossip between Raft groups, which keeps each node's group map current. A *report* holds one group's slots, leader
//! and members.
//!
//! Once a second a leader asks one member of every other group for that group's report, and a follower asks its leader
//! for the whole map. A node without a leader asks the other groups itself. The member lists are persisted, so that the
//! groups find each other after a restart.
//!
//! All members of a group without a leader are probed on every tick. If a node at one of those addresses has lost its
//! state, the probe also tells it that the address belongs to this cluster (`cluster/bootstrap_guard.rs`, `survey.rs`).
//! A node that is queried by an unknown group, by a group in a newer epoch, or by an unknown member of a group that it
//! has lost, queries the caller in return. A forced recovery starts a new *epoch* of a group, which replaces the
//! members that took no part in it.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use futures::future::join_all;

use crate::base::address::NodeAddress;
use crate::base::clock;
use crate::base::limits::{GOSSIP_INTERVAL_MS, GOSSIP_TIMEOUT_MS};
use crate::base::slot_set::SlotSet;
use crate::catalog::SplitDecision;
use crate::node::cluster::group_map::{self, GroupMap, LocalPause};
use crate::node::cluster::rpc;
use crate::node::cluster::topology::{GroupView, Topology};
use crate::node::cluster::view::{MemberView, address_of};
use crate::raft::{CallError, MemberState, PeerCall, display_term};
use crate::rt::{self, net};
use crate::storage::log::meta::MetaStore;

use super::caller::GossipCaller;
use super::fence::Fence;
use super::local_node::{LocalNode, ok_response};
use super::move_status::MoveStatus;
use super::task_lock::TaskLock;

/// The key under which the node's metadata store holds the group map.
pub const GROUP_MAP_KEY: &str = "groups";

pub struct Gossip {
    node: Rc<LocalNode>,
    fence: Rc<Fence>,
    move_status: Rc<MoveStatus>,
    next_round_ms: Cell<u64>,
    round_lock: TaskLock,
    /// The groups that had no leader when they were last polled.
    leaderless_groups: RefCell<BTreeSet<u16>>,
    probe_lock: TaskLock,
    /// For each group, a round-robin counter that selects the next member to poll.
    member_cursors: RefCell<BTreeMap<u16, usize>>,
    /// Set on a witness until a leader has told it whether there are other groups. A witness cannot learn that from the
    /// log, because it only votes and stores no entry payloads.
    awaits_first_report: Cell<bool>,
    /// The encoded group map as it is on disk.
    stored_map: RefCell<Vec<u8>>,
    /// The group map's version when the pub/sub relay, which sends published messages to other nodes, was last updated.
    pubsub_relay_map_version: Cell<u64>,
    store_lock: TaskLock,
    routes: RefCell<Routes>,
}

/// The first slot of each range, in ascending order, with its group and the client address of that group's leader. Every
/// core has a copy, for `MOVED`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Routes(Arc<[(u16, u16, Option<String>)]>);

impl Routes {
    fn range_of(&self, slot: u16) -> Option<&(u16, u16, Option<String>)> {
        let after = self.0.partition_point(|(start, ..)| *start <= slot);
        self.0.get(after.checked_sub(1)?)
    }

    /// The group that `slot` is routed to, and its leader.
    pub fn lookup(&self, slot: u16) -> Option<(u16, Option<&str>)> {
        self.range_of(slot)
            .map(|(_, id, leader)| (*id, leader.as_deref()))
    }

    /// The first slot of the range that contains `slot`.
    pub fn range_start(&self, slot: u16) -> Option<u16> {
        self.range_of(slot).map(|(start, ..)| *start)
    }
}

/// Loads the persisted group map at startup.
pub fn load_stored_map(meta: &MetaStore) -> GroupMap {
    let mut map = GroupMap::default();
    if meta
        .get(GROUP_MAP_KEY)
        .is_some_and(|encoded_map| !map.merge_encoded(&encoded_map))
    {
        tracing::warn!("cannot read the stored map of the groups; asking the leader for it");
    }
    map
}

impl Gossip {
    pub fn new(
        node: &Rc<LocalNode>,
        fence: &Rc<Fence>,
        move_status: &Rc<MoveStatus>,
    ) -> Rc<Gossip> {
        let cluster = &node.cluster;
        Rc::new(Gossip {
            node: node.clone(),
            fence: fence.clone(),
            move_status: move_status.clone(),
            next_round_ms: Cell::new(0),
            round_lock: TaskLock::default(),
            leaderless_groups: RefCell::default(),
            probe_lock: TaskLock::default(),
            member_cursors: RefCell::default(),
            awaits_first_report: Cell::new(cluster.local.is_witness),
            stored_map: cluster.group_map.borrow().encode_for_storage().into(),
            pubsub_relay_map_version: Cell::new(0),
            store_lock: TaskLock::default(),
            routes: RefCell::default(),
        })
    }
}

impl Gossip {
    /// Builds this node's view of all groups.
    pub fn topology(&self) -> Topology {
        let (map, catalog) = (self.node.map(), self.node.catalog());
        let mut local = self.local_group_view();
        local.home_range.end = local
            .home_range
            .end
            .min(map.home_range_around(local.id()).end);
        local.slots = map.owners().slots_of(local.home_range);
        let mut others = map.reports();
        others.retain(|group| group.id() != local.id());
        let is_listed = |peer: &&MemberState| {
            peer.destination_group
                .is_some_and(|id| map.ids().any(|known| known == id))
        };
        let members = self.node.group().state().members;
        Topology {
            moved_member_ids: members
                .iter()
                .filter(is_listed)
                .map(|peer| peer.member.id)
                .collect(),
            is_bootstrapping: self.node.is_bootstrapping(),
            has_unowned_keys: catalog.has_unowned_keys(),
            locked_slot_count: catalog.locked_slots().map_or(0, SlotSet::count),
            decision_count: catalog.decisions().count(),
            owned_slots: Some(catalog.owned_slots().clone()),
            is_split_undecided: catalog.undecided_split().is_some()
                || catalog.awaited_split().is_some(),
            newly_split_group: map.newly_split_group(),
            catalog_digest: self.node.shared_catalog_digest(),
            is_cluster_scope: catalog.is_cluster_scope_on_node(self.node.usage().redirects()),
            local,
            others,
        }
    }

    /// Updates the group map for the splits and moves in this node's log.
    pub fn apply_split_decisions(&self) {
        let (mut map, catalog) = (self.node.map_mut(), self.node.catalog());
        let changes = map.version();
        match self.node.cluster.local.is_witness {
            // A witness stores no payloads, so it cannot read how a split ended. It assumes an abort: if the new group
            // did get its slots, the leader's gossip reports that group.
            true => map.resolve_undecided_splits(|_| {
                self.node
                    .group()
                    .split_in_progress()
                    .is_none()
                    .then_some(SplitDecision::Aborted)
            }),
            false => map.resolve_undecided_splits(|handover| catalog.split_decision(handover)),
        }
        map.merge_owners(catalog.slot_owners());
        let paused = catalog.owned_slots().difference(catalog.active_slots());
        map.set_local_pause(LocalPause {
            group: catalog.group_id(),
            slots: paused.union(&catalog.slots_promised_to_split()),
            count: catalog.pause_count(),
        });
        if !catalog.is_partitioned() && (catalog.split_epoch() > 0 || catalog.has_seen_moves()) {
            map.clear_if_single_group();
        }
        if map.version() != changes {
            self.node.on_map_change();
        }
    }

    /// The routes, if they have changed since the last call.
    pub fn take_changed_routes(&self) -> Option<Routes> {
        let map = self.node.map();
        let mut routes = Vec::new();
        for id in map.ids() {
            let leader = map.leader(id).map(|leader| leader.address.client());
            routes.extend(
                map.routed_slots(id)
                    .ranges()
                    .map(|range| (range.start, id, leader.clone())),
            );
        }
        routes.sort();
        let routes = Routes(routes.into());
        (self.routes.replace(routes.clone()) != routes).then_some(routes)
    }

    /// The current view of this node's group.
    fn local_group_view(&self) -> GroupView {
        let (state, catalog) = (self.node.group().state(), self.node.catalog());
        let leads = state.leader == Some(state.node_id);
        let member = |peer: &MemberState| MemberView {
            id: peer.member.id,
            address: address_of(&peer.member),
            zone: peer.member.zone.clone(),
            voter: peer.is_voter,
            is_witness: peer.member.is_witness,
            reachable: !leads || self.node.rpc().is_reachable(peer),
            last_contact_ms: None,
            matched_index: peer.matched_index,
        };
        let staying = state
            .members
            .iter()
            .filter(|peer| peer.destination_group.is_none());
        let (key_count, bytes) = self.node.usage().size();
        let mut slots = catalog.home_range();
        if slots.start != self.node.group().id() || slots.count() == 0 {
            slots = self.node.map().home_range_around(self.node.group().id());
            slots.start = self.node.group().id();
        }
        let leader_id = state.leader.filter(|_| state.has_quorum);
        GroupView {
            home_range: slots,
            slots: SlotSet::all(),
            outgoing: self.move_status.report(&catalog),
            epoch: self.node.group().epoch(),
            is_undecided: false,
            term: display_term(state.term),
            leader_id,
            members: staying.map(member).collect(),
            key_count,
            bytes,
            revision: catalog.revision(),
            age_ms: leader_id.and(self.node.group().last_contact_ms()),
        }
    }

    /// The local group's report for other nodes. `None` until the shards have applied the entry that gave the group its
    /// slots.
    fn local_report(&self) -> Option<GroupView> {
        self.has_local_report().then(|| self.local_group_view())
    }

    fn has_local_report(&self) -> bool {
        let slots = self.node.catalog().home_range();
        (1..crate::base::slot::SLOTS).contains(&slots.count())
            && slots.start == self.node.group().id()
    }

    pub fn serve_gossip(self: Rc<Self>, request: &[u8], body: &[u8]) -> Bytes {
        self.serve_reports(
            body.first() == Some(&1),
            GossipCaller::from_request(request),
        )
    }

    /// Serves a request for reports. A caller whose group may have continued in a later epoch, or that may have missed
    /// a split, gets the whole group map instead of this group's report alone.
    fn serve_reports(self: Rc<Self>, full_map: bool, caller: Option<GossipCaller>) -> Bytes {
        let Some(caller) = caller else {
            return ok_response(&self.encode_reports(full_map));
        };
        let known = self.node.map().epoch(caller.group);
        let may_be_outdated = known != Some(caller.epoch)
            || self.node.map().may_claim_next_groups_slots(caller.group);
        let response = ok_response(&self.encode_reports(full_map || may_be_outdated));
        if known < Some(caller.epoch) || self.has_lost_track_of(&caller) {
            rt::spawn(async move {
                // Query the caller in return. Omit this node's identity, or two nodes that do not know each other would
                // query each other endlessly.
                let mut request = self.node.request_header(PeerCall::GroupReports);
                request.put_u8(true.into());
                self.receive_reports(
                    self.node
                        .rpc()
                        .transport
                        .call(&caller.address, request.freeze()),
                )
                .await;
            });
        }
        response
    }

    /// Whether the caller's group has no known leader, and may have none of the members that this node polls.
    fn has_lost_track_of(&self, caller: &GossipCaller) -> bool {
        let map = self.node.map();
        let mut members = map.members().filter(|(group, _)| *group == caller.group);
        caller.group != self.node.group().id()
            && map.leader(caller.group).is_none()
            && members.all(|(_, member)| member.address != caller.address)
    }

    /// Encodes the report of this node's group and, with `full_map`, those of all others.
    pub fn encode_reports(&self, full_map: bool) -> Vec<u8> {
        let mut reports: Vec<GroupView> = self.local_report().into_iter().collect();
        if full_map {
            let mut known = self.node.map().reports();
            known.retain(|group| reports.iter().all(|local| local.id() != group.id()));
            reports.extend(known);
        }
        group_map::encode(&reports, self.node.map().owners())
    }

    /// Merges another node's encoded reports into the map.
    pub fn merge_reports(self: &Rc<Self>, reports: &[u8]) {
        self.node.map_mut().merge_encoded(reports);
        self.fence.fence_if_superseded();
        self.node.on_map_change();
    }

    /// Updates the pub/sub relay if the set of groups has changed, so that a new group receives published messages at
    /// once. Cheap if the set is unchanged.
    pub fn add_new_groups_to_pubsub_relay(&self) {
        if self.pubsub_relay_map_version.get() != self.node.map().version() {
            self.update_pubsub_relay();
        }
    }

    fn update_pubsub_relay(&self) {
        let map = self.node.map();
        self.pubsub_relay_map_version.set(map.version());
        let members = map
            .members()
            .map(|(group, peer)| (group, peer.id, peer.address.clone()));
        self.node.rpc().relay.set_group_nodes(members.collect());
        let nodes = map
            .members()
            .map(|(_, peer)| (peer.id, peer.address.clone()));
        self.node.rpc().transport.set_group_nodes(nodes.collect());
    }

    pub fn gossip_when_due(self: &Rc<Self>) {
        let has_groups = !self.node.map().is_empty() || self.node.catalog().is_partitioned();
        // An aborted split or a retired group may have left an outdated map on disk.
        let has_stored = !self.is_map_stored() || self.fence.is_first_round_due();
        if !has_groups && !has_stored && !self.awaits_first_report.get() {
            return;
        }
        if !self.leaderless_groups.borrow().is_empty()
            && let Some(probing) = self.probe_lock.try_lock()
        {
            let gossip = self.clone();
            rt::spawn(async move {
                gossip.probe_leaderless_groups().await;
                drop(probing);
            });
        }
        if let Some(report) = self.local_report() {
            self.node.map_mut().merge(report);
        }
        self.store_map_if_changed();
        let map = self.node.map();
        let is_complete = !map.has_unmapped_slots() && map.ids().all(|id| map.has_had_leader(id));
        drop(map);
        let now_ms = clock::monotonic_ms();
        // Gossip more often while the map is incomplete.
        let early_ms = if is_complete {
            0
        } else {
            GOSSIP_INTERVAL_MS * 3 / 4
        };
        if now_ms + early_ms < self.next_round_ms.get() {
            return;
        }
        let Some(round) = self.round_lock.try_lock() else {
            return;
        };
        self.next_round_ms.set(now_ms + GOSSIP_INTERVAL_MS);
        let gossip = self.clone();
        rt::spawn(async move {
            gossip.run_gossip_round().await;
            if gossip.fence.is_first_round_due() {
                // Any member of a leaderless group may know that this node's group was replaced.
                gossip.probe_leaderless_groups().await;
                gossip.fence.on_first_round_done();
            }
            drop(round);
        });
    }

    async fn run_gossip_round(self: &Rc<Self>) {
        let local = self.node.group().id();
        if let Some((id, leader)) = self.node.leader_of(local)
            && id != self.node.cluster.local.id
        {
            self.leaderless_groups.take();
            // Use the peer connection class of the eventually consistent databases. An RPC on the connection for
            // forwarded writes would make the leader notify this node of every commit.
            let call = self
                .node
                .rpc()
                .transport
                .call_on_eventual_consistency_connection(
                    &leader,
                    self.build_reports_request(true, None),
                );
            self.receive_reports(call).await;
            return;
        }
        // A node that started from another node's checkpoint has seen no split entry, and may know only its own group.
        if self.node.map().has_unmapped_slots() {
            self.poll_group(local, false).await;
        }
        let ids: Vec<u16> = self.node.map().ids().filter(|id| *id != local).collect();
        let poll = async |id| self.poll_group(id, true).await || self.poll_group(id, false).await;
        let polled = join_all(ids.iter().copied().map(poll)).await;
        let leaderless = ids
            .into_iter()
            .zip(polled)
            .filter(|(_, has_leader)| !has_leader);
        self.leaderless_groups
            .replace(leaderless.map(|(id, _)| id).collect());
    }

    /// Probes all members of the leaderless groups, and tells each that its address belongs to this cluster.
    async fn probe_leaderless_groups(self: &Rc<Self>) {
        let probe = async |(id, to): (u16, NodeAddress)| {
            let call = self
                .node
                .rpc()
                .transport
                .call(&to, self.build_reports_request(false, Some(id)));
            if self.receive_reports(call).await && self.node.leader_of(id).is_some() {
                self.leaderless_groups.borrow_mut().remove(&id);
            }
        };
        join_all(self.leaderless_members().into_iter().map(probe)).await;
    }

    fn leaderless_members(&self) -> Vec<(u16, NodeAddress)> {
        let (map, leaderless) = (self.node.map(), self.leaderless_groups.borrow());
        let is_probed = |id: &u16| leaderless.contains(id) && map.epoch(*id).is_some();
        let members = map
            .members()
            .filter(|(id, peer)| is_probed(id) && peer.address != self.node.cluster.address);
        members
            .map(|(id, peer)| (id, peer.address.clone()))
            .collect()
    }

    /// Requests a report from group `id`: from its leader if `prefers_leader` is set and the leader is known, otherwise
    /// from its next member in round-robin order. Returns whether the group's leader is known afterwards.
    pub async fn poll_group(self: &Rc<Self>, id: u16, prefers_leader: bool) -> bool {
        let leader = self.node.leader_of(id).filter(|_| prefers_leader);
        let Some(to) = leader
            .map(|(_, address)| address)
            .or_else(|| self.next_member_to_poll(id))
        else {
            return false;
        };
        self.poll_node(&to).await && self.node.leader_of(id).is_some()
    }

    /// Requests a report from the node at `address`. Returns whether it responded.
    pub async fn poll_node(self: &Rc<Self>, address: &NodeAddress) -> bool {
        let full_map = self.node.map().has_unmapped_slots();
        let request = self.build_reports_request(full_map, None);
        self.receive_reports(self.node.rpc().transport.call(address, request))
            .await
    }

    /// Picks a group's members round-robin. The members of a group without a leader may have new addresses, so the
    /// nodes that peer discovery has found are tried too.
    pub fn next_member_to_poll(&self, id: u16) -> Option<NodeAddress> {
        let map = self.node.map();
        let leader = map.leader(id).map(|leader| leader.id);
        let members = map.members().filter(|(group, _)| *group == id);
        let others = members.filter(|(_, peer)| !peer.is_witness && Some(peer.id) != leader);
        let mut candidates: Vec<NodeAddress> =
            others.map(|(_, peer)| peer.address.clone()).collect();
        if let (Some(finder), None) = (&self.node.cluster.discovery, leader) {
            let is_new =
                |found: &NodeAddress| map.members().all(|(_, peer)| peer.address != *found);
            candidates.extend(finder.addresses().into_iter().filter(is_new));
        }
        candidates.retain(|address| *address != self.node.cluster.address);
        let mut member_cursors = self.member_cursors.borrow_mut();
        let cursor = member_cursors
            .entry(id)
            .and_modify(|cursor| *cursor += 1)
            .or_default();
        let index = cursor.checked_rem(candidates.len())?;
        Some(candidates.swap_remove(index))
    }

    fn build_reports_request(&self, full_map: bool, claimed_group: Option<u16>) -> Bytes {
        let mut request = self.node.request_header(PeerCall::GroupReports);
        // A node that has not replayed its log cannot send its epoch. It requests the whole map, to learn whether its
        // group has continued in a later epoch.
        let has_identity = self.has_local_report();
        request.put_u8((full_map || !has_identity || self.fence.is_first_round_due()).into());
        if has_identity {
            let caller = GossipCaller {
                group: self.node.group().id(),
                epoch: self.node.group().epoch(),
                claimed_group,
                address: self.node.cluster.address.clone(),
            };
            caller.encode(&mut request);
        }
        request.freeze()
    }

    async fn receive_reports(
        self: &Rc<Self>,
        call: impl Future<Output = Result<Bytes, CallError>>,
    ) -> bool {
        let response = net::with_timeout(Duration::from_millis(GOSSIP_TIMEOUT_MS), call).await;
        let response = response.and_then(Result::ok);
        let Some(reports) = response.as_deref().and_then(rpc::parse_ok) else {
            return false;
        };
        self.awaits_first_report.set(false);
        self.merge_reports(reports);
        true
    }

    /// Whether the persisted group map has the same groups and members as the one in memory.
    pub fn is_map_stored(&self) -> bool {
        *self.stored_map.borrow() == self.node.map().encode_for_storage()
    }

    /// If a group's members have changed, updates the pub/sub relay and persists the map. A node that restarts without
    /// a quorum cannot apply the splits in its log. It then needs the persisted map to find the other groups, and to
    /// ask them whether its own group was replaced.
    pub fn store_map_if_changed(self: &Rc<Self>) {
        if self.is_map_stored() || self.node.has_stopped() {
            return;
        }
        let Some(storing) = self.store_lock.try_lock() else {
            return;
        };
        self.update_pubsub_relay();
        let (gossip, encoded_map) = (self.clone(), self.node.map().encode_for_storage());
        rt::spawn(async move {
            let put = gossip
                .node
                .cluster
                .meta
                .put(GROUP_MAP_KEY, encoded_map.clone());
            match gossip.node.unless_stopped(put).await {
                Some(Ok(())) => drop(gossip.stored_map.replace(encoded_map)),
                Some(Err(error)) => {
                    tracing::warn!("cannot persist the map of the groups: {error}");
                    let backoff = rt::sleep(Duration::from_millis(GOSSIP_INTERVAL_MS));
                    gossip.node.unless_stopped(backoff).await;
                }
                None => {}
            }
            drop(storing);
        });
    }
}
