//! Discovers the Raft groups of a cluster, before the forced recovery of a stopped node.
//!
//! The node asks every known peer for its group map, and then asks the nodes in those maps. It also listens for gossip
//! requests, because a group that has split off without this node's knowledge will probe this node's address.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes};
use futures::future::{LocalBoxFuture, join_all, ready};

use crate::base::address::NodeAddress;
use crate::base::limits::{
    GOSSIP_INTERVAL_MS, RECOVERY_GROUP_DISCOVERY_MS_MAX, RECOVERY_GROUP_DISCOVERY_MS_MIN,
};
use crate::catalog::CatalogChange;
use crate::node::cluster::group_map::GroupMap;
use crate::node::cluster::probe::{HelloResponse, hello};
use crate::node::cluster::rpc;
use crate::node::cluster::view::MemberView;
use crate::raft::{PeerCall, PeerHandler, Transport};
use crate::rt::{self, net};

use super::caller::GossipCaller;
use super::local_node::request_header;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The groups and nodes discovered so far.
pub struct ClusterSurvey {
    pub map: GroupMap,
    /// The cluster id, or `None` until a node of a partitioned cluster has reported it.
    pub cluster_id: Option<u64>,
    /// The nodes, of any cluster, that responded in the last round.
    responders: BTreeMap<NodeAddress, HelloResponse>,
}

/// Records the addresses of the nodes that send gossip requests to this node.
#[derive(Default)]
struct GossipRequestListener(RefCell<BTreeSet<NodeAddress>>);

impl PeerHandler for GossipRequestListener {
    fn call(&self, _from: u64, request: Bytes) -> LocalBoxFuture<'static, Result<Bytes, String>> {
        self.0
            .borrow_mut()
            .extend(GossipCaller::from_request(&request).map(|caller| caller.address));
        Box::pin(ready(Err("this node is being recovered".into())))
    }
}

impl ClusterSurvey {
    /// Starts from the map and cluster id on the node's disk.
    pub fn new(map: GroupMap, cluster_id: Option<u64>) -> ClusterSurvey {
        ClusterSurvey {
            map,
            cluster_id,
            responders: BTreeMap::new(),
        }
    }

    /// Queries `contacts` and the nodes that they know, until all groups other than `group` have responded or the time
    /// is up.
    pub async fn run(
        &mut self,
        transport: &Transport,
        local: &NodeAddress,
        group: u16,
        contacts: BTreeSet<NodeAddress>,
    ) {
        let (listener, started) = (
            Rc::new(GossipRequestListener(contacts.into())),
            Instant::now(),
        );
        transport.serve_calls_without_group(listener.clone());
        let mut queried = BTreeSet::new();
        loop {
            let mut known = listener.0.borrow().clone();
            known.extend(self.map.members().map(|(_, member)| member.address.clone()));
            known.remove(local);
            let is_complete = self
                .map
                .ids()
                .all(|id| id == group || self.leader(id).is_some());
            let until_ms = if is_complete {
                RECOVERY_GROUP_DISCOVERY_MS_MIN
            } else {
                RECOVERY_GROUP_DISCOVERY_MS_MAX
            };
            if known.is_subset(&queried) && started.elapsed() > Duration::from_millis(until_ms) {
                return;
            }
            self.query_round(transport, &known).await;
            queried.extend(known);
            rt::sleep(POLL_INTERVAL).await;
        }
    }

    async fn query_round(&mut self, transport: &Transport, nodes: &BTreeSet<NodeAddress>) {
        let probe = async |address: &NodeAddress| {
            let identity = hello(transport, address).await.ok()?;
            let mut query = request_header(PeerCall::GroupReports, identity.cluster_id);
            query.put_u8(true.into());
            let response = transport.call(address, query.freeze()).await.ok()?;
            Some((address.clone(), identity, response))
        };
        let timeout = Duration::from_millis(GOSSIP_INTERVAL_MS);
        let responses = join_all(
            nodes
                .iter()
                .map(|address| net::with_timeout(timeout, probe(address))),
        )
        .await;
        self.responders.clear();
        for (address, identity, response) in responses.into_iter().flatten().flatten() {
            let reports = rpc::parse_ok(&response).filter(|reports| reports.len() > 1);
            if let Some(reports) = reports
                && *self.cluster_id.get_or_insert(identity.cluster_id) == identity.cluster_id
            {
                self.map.merge_encoded(reports);
            }
            self.responders.insert(address, identity);
        }
    }

    /// Whether any node has responded at this address.
    pub fn has_responded(&self, address: &str) -> bool {
        address
            .parse()
            .is_ok_and(|address| self.responders.contains_key(&address))
    }

    /// Whether `member` is running: a node with its id has responded at its address.
    pub fn is_running(&self, member: &MemberView) -> bool {
        self.responders
            .get(&member.address)
            .is_some_and(|identity| identity.node_id == member.id)
    }

    /// The leader of a group, if it has responded.
    pub fn leader(&self, id: u16) -> Option<&MemberView> {
        self.map.leader(id).filter(|leader| self.is_running(leader))
    }

    /// The newest cluster version that all responding nodes of this cluster support.
    pub fn common_version(&self) -> Option<u16> {
        let members = self
            .responders
            .values()
            .filter(|identity| Some(identity.cluster_id) == self.cluster_id);
        members.map(|identity| identity.supported_version).min()
    }

    /// Fetches the shared catalog (settings, users, scripts) from the leader of the group that owns slot 0, or else
    /// from the leader that has its newest revision.
    pub async fn fetch_shared_catalog(&self, transport: &Transport) -> Option<Bytes> {
        let with_leader = self
            .map
            .ids()
            .filter_map(|id| Some((self.map.report(id)?, self.leader(id)?)));
        let (_, leader) = with_leader.max_by_key(|(group, _)| (group.id() == 0, group.revision))?;
        let call = transport.call(
            &leader.address,
            request_header(PeerCall::SharedCatalog, self.cluster_id?).freeze(),
        );
        let response = call.await.ok()?;
        let copy = response.slice_ref(rpc::parse_ok(&response)?);
        CatalogChange::from_bytes(&copy).is_ok().then_some(copy)
    }
}
