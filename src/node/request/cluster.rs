//! The `CLUSTER`, `RAFT` and `ROLE` commands, which query the core that runs Raft or the core that owns a shard.

use crate::base::error::Unavailable;
use crate::base::escape;
use crate::base::limits::{DIFF_KEYS_DEFAULT, DIFF_KEYS_MAX};
use crate::base::slot::{Placement, SLOTS, shard_of, slot_of};
use crate::catalog::Feature;
use crate::client::{Client, Flow, Request, reply_now};
use crate::net::resp::{Error, Failure, Protocol, Reply, parse_int};
use crate::node::cluster::reply::{ClusterQuery, parse_node_id};
use crate::node::cluster::view::ClusterChange;
use crate::node::core::engine::Engine;
use crate::node::core::scatter_gather::{Continuation, CoreRequest, CoreResponse};
use crate::node::groups::moves::MoveCommand;
use crate::node::groups::usage::SplitImpact;
use crate::node::raft_core::{RaftCore, SaveKind};
use crate::psync::CheckpointProvider;
use crate::rt;

use super::audit::log_change;
use super::handlers::SessionHandlers;
use super::scope::{answers_for_other_groups, has_cluster_scope};
use super::user_lease::require_user_lease;

const NO_PEER_PORT: Error = Error::from_static("ERR this node has no peer port: set peer-port");

/// Builds a handler that builds its reply from this node's view of the cluster. With `Members` as the second argument,
/// the leader is first asked which members are reachable.
macro_rules! cluster_view_handler {
    ($query:ident) => {
        cluster_view_handler!($query, Cluster)
    };
    ($query:ident, $core_request:ident) => {
        |engine, client, request| {
            let continuation = Continuation::Cluster(ClusterQuery::$query);
            engine.query_raft_core(client, request.id, CoreRequest::$core_request, continuation)
        }
    };
}

pub(super) const HANDLERS: SessionHandlers = &[
    ("asking", |_, client, _| reply_now(client, Ok(Reply::Ok))),
    ("cluster|keyslot", |_, client, request| {
        let slot = slot_of(request.args.get(2));
        reply_now(client, Ok(Reply::Int(slot.into())))
    }),
    ("cluster|countkeysinslot", keys_in_slot),
    ("cluster|getkeysinslot", keys_in_slot),
    ("role", role),
    ("cluster|info", cluster_view_handler!(ClusterInfo)),
    ("cluster|slots", |engine, client, request| {
        reply_with_slot_map(engine, client, request, ClusterQuery::ClusterSlots)
    }),
    ("cluster|shards", |engine, client, request| {
        reply_with_slot_map(engine, client, request, ClusterQuery::ClusterShards)
    }),
    ("cluster|nodes", |engine, client, request| {
        reply_with_slot_map(engine, client, request, ClusterQuery::ClusterNodes)
    }),
    ("cluster|myid", cluster_view_handler!(ClusterMyId)),
    ("cluster|myshardid", cluster_view_handler!(ClusterMyShardId)),
    ("cluster|links", cluster_view_handler!(ClusterLinks)),
    ("cluster|replicas", replicas),
    ("cluster|slaves", replicas),
    ("raft|leader", cluster_view_handler!(RaftLeader)),
    ("raftleader", cluster_view_handler!(RaftLeader)),
    ("raft|state", cluster_view_handler!(RaftState)),
    ("raftstate", cluster_view_handler!(RaftState)),
    ("raft|stats", cluster_view_handler!(RaftStats)),
    ("raftstats", cluster_view_handler!(RaftStats)),
    ("raft|peers", cluster_view_handler!(RaftPeers, Members)),
    ("raftpeers", cluster_view_handler!(RaftPeers, Members)),
    ("raft|digest", cluster_view_handler!(RaftDigest)),
    ("raft|diff", diff),
    ("raft|restore", super::restore::mark),
    ("raft|clearalarm", |engine, client, request| {
        if let Err(flow) = require_user_lease(engine, client) {
            return flow;
        }
        log_change(client, request);
        engine.query_raft_core(
            client,
            request.id,
            CoreRequest::ClearAlarm,
            Continuation::Done,
        )
    }),
    ("raft|snapshot", snapshot),
    ("raftsnapshot", snapshot),
    ("raft|addpeer", change_cluster),
    ("raftaddpeer", change_cluster),
    ("raft|removepeer", change_cluster),
    ("raftremovepeer", change_cluster),
    ("raft|promote", change_cluster),
    ("raft|demote", change_cluster),
    ("raft|transfer", change_cluster),
    ("raft|split", change_cluster),
    ("raft|move", move_slots),
    ("raft|retire", move_slots),
    ("raft|slotsizes", move_slots),
    ("raft|groups", cluster_view_handler!(RaftGroups)),
];

/// `CLUSTER SLOTS`, `SHARDS` or `NODES`. Also records that a cluster-aware client uses this node.
fn reply_with_slot_map(
    engine: &mut Engine,
    client: &mut Client,
    request: Request<'_>,
    query: ClusterQuery,
) -> Flow {
    let routing = &mut engine.outbox.routing;
    routing.record_split_impact(SplitImpact::SlotMap, request.spec.name, &client.session);
    query_shards(engine, client, request.id, query)
}

/// Answers a query about the cluster's shards. Under `keyspace-scope cluster` there is one, or a cluster client would send
/// `SCAN` to each group and get every key from each.
fn query_shards(engine: &mut Engine, client: &mut Client, id: u64, query: ClusterQuery) -> Flow {
    let continuation = match has_cluster_scope(engine, client) {
        true => Continuation::ClusterAsOneShard(query),
        false => Continuation::Cluster(query),
    };
    engine.query_raft_core(client, id, CoreRequest::Members, continuation)
}

/// `ROLE`. While the cluster replicates from an external server, the reply needs the state of that replication link,
/// which only `CoreRequest::Report` returns.
fn role(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    let (core_request, continuation) = match engine.catalog.has_active_source() {
        true => (CoreRequest::Report, Continuation::ReplicaRole),
        false => (
            CoreRequest::Cluster,
            Continuation::Cluster(ClusterQuery::Role {
                is_master: engine.reports_as_master(),
            }),
        ),
    };
    engine.query_raft_core(client, request.id, core_request, continuation)
}

/// `CLUSTER REPLICAS node-id`
fn replicas(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    let query = ClusterQuery::ClusterReplicas(parse_node_id(request.args.get(2)));
    query_shards(engine, client, request.id, query)
}

/// `RAFT DIFF [COUNT count]`
fn diff(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    let args = request.args;
    let keys_max = match args.len() {
        2 => Ok(DIFF_KEYS_DEFAULT),
        4 if args.is(2, "count") => parse_int(args.get(3))
            .and_then(|count| u64::try_from(count).ok())
            .filter(|count| (1..=DIFF_KEYS_MAX).contains(count))
            .ok_or_else(|| Error::new(format!("ERR COUNT must be 1 to {DIFF_KEYS_MAX}"))),
        _ => Err(Error::SYNTAX),
    };
    match keys_max {
        Ok(keys_max) => {
            let core_request = CoreRequest::Diff(keys_max, client.session.protocol);
            engine.query_raft_core(client, request.id, core_request, Continuation::Status)
        }
        Err(error) => engine.refuse(client, error),
    }
}

pub(super) fn spawn_diff(
    raft: &RaftCore,
    keys_max: u64,
    protocol: Protocol,
    respond: impl FnOnce(CoreResponse) + 'static,
) {
    let rpc = raft.cluster.as_ref().map(|cluster| cluster.rpc.clone());
    rt::spawn(async move {
        let result = match rpc {
            Some(rpc) => rpc.digest_peers.clone().diff(keys_max, protocol).await,
            None => Err(NO_PEER_PORT.into()),
        };
        respond(result.map_or_else(CoreResponse::Refused, CoreResponse::Reply));
    });
}

/// `RAFT CLEARALARM`
pub(super) fn clear_alarm(raft: &RaftCore, respond: impl FnOnce(CoreResponse) + 'static) {
    raft.clear_mark();
    CheckpointProvider::save(raft, move |result| {
        let failed = |reason| {
            Error::new(format!(
                "ERR the alarm is cleared, but may return at a restart: {reason}"
            ))
        };
        respond(CoreResponse::from_result(result.map_err(failed)));
    });
}

/// `RAFT SNAPSHOT`
fn snapshot(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    let core_request = CoreRequest::Checkpoint(SaveKind::Queued);
    engine.query_raft_core(client, request.id, core_request, Continuation::Done)
}

/// `RAFT ADDPEER|REMOVEPEER|PROMOTE|DEMOTE|TRANSFER ..`: replies once the change has taken effect.
fn change_cluster(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    // `raft|addpeer` and `raftaddpeer` are aliases whose arguments start at different positions.
    let (kind, first) = match request.spec.name.split_once('|') {
        Some((_, kind)) => (kind, 2),
        None => (request.spec.name.trim_start_matches("raft"), 1),
    };
    let words = request.args.iter_from(first).map(String::from_utf8_lossy);
    let words = words.fold(kind.to_string(), |words, word| words + " " + &word);
    match words.parse::<ClusterChange>() {
        Ok(change) => {
            if let Err(flow) = require_user_lease(engine, client) {
                return flow;
            }
            log_change(client, request);
            engine.query_raft_core(
                client,
                request.id,
                CoreRequest::ChangeCluster(change),
                Continuation::Done,
            )
        }
        Err(reason) => engine.refuse(client, Error::new(format!("ERR {reason}"))),
    }
}

pub(super) fn spawn_cluster_change(
    raft: &RaftCore,
    requested: &ClusterChange,
    respond: impl FnOnce(CoreResponse) + 'static,
) {
    let (cluster, change) = (raft.cluster.clone(), requested.to_string());
    rt::spawn(async move {
        let result = match cluster {
            Some(cluster) => cluster.request_membership_change(&change).await,
            None => Err(NO_PEER_PORT.into()),
        };
        if let Err(error) = &result {
            tracing::info!(
                "RAFT {} has failed: {}",
                escape::line(&change),
                escape::line(&error.to_string())
            );
        }
        respond(CoreResponse::from_result(result));
    });
}

/// `RAFT MOVE|RETIRE|SLOTSIZES ..`
fn move_slots(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    let words = Vec::from_iter(request.args.iter_from(1).map(String::from_utf8_lossy));
    let command = MoveCommand::parse(&words.join(" "));
    if command.as_ref().is_ok_and(MoveCommand::is_change) {
        if let Err(flow) = require_user_lease(engine, client) {
            return flow;
        }
        log_change(client, request);
    }
    match command {
        Ok(command) => engine.query_raft_core(
            client,
            request.id,
            CoreRequest::Move(command),
            Continuation::Status,
        ),
        Err(error) => engine.refuse(client, error),
    }
}

pub(super) fn spawn_move_command(
    raft: &RaftCore,
    command: MoveCommand,
    respond: impl FnOnce(CoreResponse) + 'static,
) {
    let groups = raft.groups.clone();
    rt::spawn(async move {
        let result = match groups {
            Some(groups) => groups.move_commands.clone().run_move_command(command).await,
            None => Err(NO_PEER_PORT.into()),
        };
        respond(result.map_or_else(CoreResponse::Refused, CoreResponse::Reply));
    });
}

/// `CLUSTER COUNTKEYSINSLOT slot`, `CLUSTER GETKEYSINSLOT slot count`: scans the selected database, once the
/// connection's pending writes have completed. The leader does that unless the connection may read this node's state.
fn keys_in_slot(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    let args = request.args;
    let numbers: Option<Vec<i64>> = args.iter_from(2).map(parse_int).collect();
    let (slot, keys_max) = match numbers.as_deref() {
        Some([slot]) => (*slot, None),
        Some([slot, keys_max]) => (*slot, Some(*keys_max)),
        _ => return engine.refuse(client, Error::NOT_INTEGER),
    };
    let is_slot = (0..SLOTS as i64).contains(&slot);
    let keys_max = match keys_max.map(usize::try_from) {
        None if is_slot => None,
        Some(Ok(keys_max)) if is_slot => Some(keys_max),
        None => return engine.refuse(client, Error::from_static("ERR Invalid slot")),
        Some(_) => {
            let text = "ERR Invalid slot or number of keys";
            return engine.refuse(client, Error::from_static(text));
        }
    };
    if client.has_ordered_request_in_flight() {
        return Flow::Retry;
    }
    if engine.admission.is_witness() && !answers_for_other_groups(engine, client) {
        return engine.refuse(client, Unavailable::Witness);
    }
    if let Some(error) = engine.catalog.incomplete_keys_error() {
        return engine.refuse(client, Failure::from_text(error));
    }
    let is_local_enough = engine.allows_local_reads(client)
        || engine
            .catalog
            .is_eventually_consistent(client.session.db.into());
    if !is_local_enough && !engine.catalog.is_initialized() {
        return engine.refuse(client, Unavailable::Loading);
    }
    // Leaders of earlier versions cannot scan a slot.
    let needs_leader = !is_local_enough
        && engine.slots().contains(slot as u16)
        && engine.catalog.supports(Feature::ClusterScope);
    if needs_leader || answers_for_other_groups(engine, client) {
        if engine.must_wait_to_forward(client, Placement::AllSlots) {
            return Flow::Retry;
        }
        engine.forward(client, request, Placement::AllSlots, (false, None));
        return Flow::Continue;
    }
    let core_request = CoreRequest::SlotKeys {
        db: client.session.db,
        slot: slot as u16,
        keys_max,
    };
    let core = engine
        .layout
        .core_of(shard_of(slot as u16, engine.layout.shards));
    engine.query_core(
        client,
        request.id,
        core,
        core_request,
        Continuation::SlotKeys,
    )
}
