//! Maps each [`PeerCall`], a request from another node outside Raft's own protocol, to its handler on the core that
//! runs Raft.
//!
//! Calls are dispatched in arrival order. A handler that depends on that order queues its work before it returns its
//! future.

use std::cell::OnceCell;
use std::rc::{Rc, Weak};

use bytes::Bytes;
use futures::future::LocalBoxFuture;

use crate::node::cluster::membership::{BootstrapMode, Cluster};
use crate::node::cluster::rpc::ready_response as ready;
use crate::node::groups::Groups;
use crate::raft::PeerCall::{
    AdmitLearner, AdmitMember, ChangeMembership, CompareDigests, DiffKeys, FenceWrites,
    ForwardWrites, KeyDigests, KeyspaceDigests,
};
use crate::raft::response::{error, unsupported};
use crate::raft::{PeerCall, PeerHandler};

type Response = LocalBoxFuture<'static, Bytes>;

/// Serves RPCs from other nodes.
pub struct PeerDispatcher {
    cluster: Rc<Cluster>,
    /// The reference is weak, because [`Groups`] holds the dispatcher.
    groups: OnceCell<Weak<Groups>>,
}

impl PeerDispatcher {
    /// Starts `cluster` with a new dispatcher as its RPC handler.
    pub fn start(cluster: Rc<Cluster>, mode: BootstrapMode, withholds_vote: bool) -> Rc<Self> {
        let dispatcher = Rc::new(PeerDispatcher {
            cluster: cluster.clone(),
            groups: OnceCell::new(),
        });
        cluster.start(dispatcher.clone(), mode, withholds_vote);
        dispatcher
    }

    pub fn cluster(&self) -> Rc<Cluster> {
        self.cluster.clone()
    }

    /// Starts the service that coordinates this Raft group with the other groups. RPCs between groups are served only
    /// while the returned value is alive.
    pub fn start_groups(self: Rc<Self>) -> Rc<Groups> {
        let groups = Groups::start(self.cluster.clone(), self.clone());
        self.groups.get_or_init(|| Rc::downgrade(&groups));
        groups
    }

    fn dispatch(&self, call: PeerCall, from: u64, request: Bytes) -> Response {
        let (cluster, rpc) = (&self.cluster, &self.cluster.rpc);
        let body = || request.slice(1..);
        match call {
            ForwardWrites | FenceWrites => rpc.handle_forward(from, body(), None),
            PeerCall::ForwardWritesPipelined => rpc.handle_pipelined_forward(from, request),
            PeerCall::ReadIndex | PeerCall::ReadIndexWithVoters => {
                Box::pin(rpc.clone().handle_read_index(call, from, request))
            }
            PeerCall::VoterClock => ready(rpc.group_time.handle_clock_query()),
            KeyspaceDigests | CompareDigests | KeyDigests | DiffKeys => {
                rpc.digest_peers.clone().handle(call, from, request)
            }
            PeerCall::ReplicationProgress => {
                Box::pin(rpc.acks.clone().handle_progress_query(request))
            }
            PeerCall::SyncLog => Box::pin(rpc.acks.clone().handle_sync_request(request)),
            PeerCall::IsBusyWithScript => ready(rpc.handle_busy_query()),
            PeerCall::KillScripts => ready(rpc.handle_kill_scripts(&request[1..])),
            PeerCall::RunOnLeader => rpc.handle_proxy(body(), None),
            PeerCall::RunOnLeaderWithId => {
                rpc.with_call_id(body(), |rest, id| rpc.handle_proxy(rest, id))
            }
            PeerCall::CallOutcome => ready(rpc.handle_outcome_query(&request[1..])),

            PeerCall::Hello => ready(cluster.handle_hello()),
            AdmitMember | AdmitLearner => Box::pin(cluster.clone().handle_admit(request)),
            ChangeMembership => Box::pin(cluster.clone().handle_change_membership(body())),
            PeerCall::KeepRole => Box::pin(cluster.clone().handle_keep_role()),
            PeerCall::InitialSettings => Box::pin(cluster.clone().handle_initial_settings(body())),
            PeerCall::ClusterUsers => ready(cluster.handle_users_query(&request[1..])),
            PeerCall::IsRival => ready(cluster.handle_is_rival(&request[1..])),
            PeerCall::LogEnd => ready(cluster.handle_log_end(&request)),
            PeerCall::ReachableMembers => ready(rpc.handle_reachability_query()),
            PeerCall::AccessReport => ready(rpc.handle_access_report(body())),
            PeerCall::CheckpointTurn => ready(rpc.handle_checkpoint_turn(from, &request[1..])),
            PeerCall::IsMember => ready(cluster.handle_is_member(&request)),
            PeerCall::BootstrapPromise => Box::pin(cluster.clone().handle_promise(request)),
            PeerCall::NodeInfo => rpc.info_requests.enqueue(),
            PeerCall::CheckpointSize => ready(rpc.transport.on_checkpoint_size(&request[1..])),
            PeerCall::HandoffOffer => Box::pin(cluster.clone().handle_handoff_offer()),
            PeerCall::SentinelReferral => ready(cluster.handle_sentinel_referral()),

            PeerCall::PubSubMessages => rpc.relay.handle_published_messages(body()),
            PeerCall::ChannelCounts => {
                or_truncated_request_error(rpc.relay.handle_query(&request[1..]))
            }
            PeerCall::PubSubMessagesDropped => {
                or_truncated_request_error(rpc.relay.handle_gap(&request[1..]).map(ready))
            }
            PeerCall::WaitForScriptMessages => {
                or_truncated_request_error(rpc.relay.handle_after_script(&request[1..]))
            }
            PeerCall::WaitForQueuedMessages => {
                Box::pin(rpc.relay.clone().handle_wait_for_queue(from))
            }
            PeerCall::EventualConsistencySync => rpc.eventual.clone().serve(from, body()),

            PeerCall::GroupReports
            | PeerCall::RunForwardedCommands
            | PeerCall::RunForwardedCommandsWithId
            | PeerCall::WaitForForwardedWriteAcks
            | PeerCall::CatalogDifference
            | PeerCall::SmallCatalogDifference
            | PeerCall::UpdateSharedCatalog
            | PeerCall::SplitObjections
            | PeerCall::SlotsIfNoUnownedKeys
            | PeerCall::DecideSplit
            | PeerCall::SharedCatalog
            | PeerCall::MoveSlots
            | PeerCall::PollKeyEvents
            | PeerCall::BackupCut
            | PeerCall::GroupReserved => self.dispatch_group_call(call, &request),
            PeerCall::RenewUserLease
            | PeerCall::SettleUsers
            | PeerCall::QueryClients
            | PeerCall::AttachRedirect
            | PeerCall::PollRedirects => self.dispatch_node_call(call, from, &request),
        }
    }

    /// For the calls from any node. A member of this group may call before it has learned the cluster's id.
    fn dispatch_node_call(&self, call: PeerCall, from: u64, request: &Bytes) -> Response {
        let Some(groups) = self.groups.get().and_then(Weak::upgrade) else {
            return ready(error("this node is starting or stopping"));
        };
        let is_member = self.cluster.rpc.group.address_of(from).is_some();
        let body = match groups.check_cluster_id(request) {
            Ok(body) => body,
            Err(_) if is_member && request.len() >= 9 => request.slice(9..),
            Err(response) => return ready(response),
        };
        let grantor = groups.user_leases.grantor.clone();
        match call {
            PeerCall::RenewUserLease => Box::pin(grantor.serve_renewal(from, body)),
            PeerCall::QueryClients => Box::pin(groups.clients.clone().serve_query(body)),
            PeerCall::AttachRedirect => ready(groups.clients.redirects.serve_attach(&body)),
            PeerCall::PollRedirects => Box::pin(groups.clients.redirects.clone().serve_poll(body)),
            _ => Box::pin(grantor.serve_settlement(body)),
        }
    }

    /// Checks the header of an RPC between Raft groups, and passes the body to its handler.
    fn dispatch_group_call(&self, call: PeerCall, request: &Bytes) -> Response {
        let Some(groups) = self.groups.get().and_then(Weak::upgrade) else {
            return ready(unsupported());
        };
        let body = match groups.check_cluster_id(request) {
            Ok(body) => body,
            Err(response) => return ready(response),
        };
        let server = groups.server.clone();
        match call {
            PeerCall::GroupReports => ready(groups.gossip.clone().serve_gossip(request, &body)),
            PeerCall::RunForwardedCommands => server.serve_forwarded_commands(&body, None),
            PeerCall::RunForwardedCommandsWithId => {
                let rpc = &self.cluster.rpc;
                rpc.with_call_id(body, |rest, id| server.serve_forwarded_commands(&rest, id))
            }
            PeerCall::WaitForForwardedWriteAcks => Box::pin(server.serve_replica_acks(body)),
            PeerCall::CatalogDifference => ready(groups.mirror.serve_catalog_difference(&body)),
            PeerCall::SmallCatalogDifference => ready(groups.mirror.serve_small_difference(&body)),
            PeerCall::UpdateSharedCatalog => {
                Box::pin(groups.mirror.clone().serve_mirror_catalog(body))
            }
            PeerCall::SplitObjections => ready(groups.splits.serve_split_objections()),
            PeerCall::SlotsIfNoUnownedKeys => {
                ready(groups.unowned.serve_slots_if_no_unowned_keys())
            }
            PeerCall::DecideSplit => Box::pin(groups.splits.clone().serve_split_decision(body)),
            PeerCall::SharedCatalog => ready(groups.mirror.serve_shared_catalog()),
            PeerCall::MoveSlots => groups.moves.clone().serve_move_call(body),
            PeerCall::BackupCut => Box::pin(groups.cuts.clone().serve_cut_request(body)),
            PeerCall::PollKeyEvents => groups.event_source.clone().serve_event_poll(body),
            _ => ready(unsupported()),
        }
    }
}

impl PeerHandler for PeerDispatcher {
    fn call(&self, from: u64, request: Bytes) -> LocalBoxFuture<'static, Result<Bytes, String>> {
        let response = match PeerCall::from_request(&request) {
            Some(call) => self.dispatch(call, from, request),
            None => ready(unsupported()),
        };
        Box::pin(async move { Ok(response.await) })
    }
}

fn or_truncated_request_error(response: Option<Response>) -> Response {
    response.unwrap_or_else(|| ready(error("truncated request")))
}
