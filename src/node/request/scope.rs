//! Applies `keyspace-scope` to a connection. Under `cluster`, a node of a partitioned cluster answers for all slots or
//! refuses the command. quorate's own tools always get the scope `group`, because they visit each group themselves. So do
//! cluster clients, unless the setting is explicit.

use crate::catalog::Feature;
use crate::client::Client;
use crate::command::{EXEC_ID, ONCE_SPEC, Spec, is_keyspace_wide, mutation};
use crate::net::resp::Error;
use crate::node::core::engine::Engine;
use crate::node::core::message::ScopeMessage;
use crate::node::core::routing_state::StreamStatus;
use crate::node::core::scatter_gather::CoreResponse;
use crate::node::groups::events::EventKind;
use crate::node::groups::no_peer_port;
use crate::node::raft_core::RaftCore;
use crate::rt;

/// Whether this node has the scope `cluster`.
#[inline]
pub(in crate::node) fn is_cluster_scope(engine: &Engine) -> bool {
    let redirects = engine.admission.redirects();
    engine.catalog.is_cluster_scope_on_node(redirects)
}

/// Whether a connection has the scope `cluster`.
#[inline]
pub(super) fn has_cluster_scope(engine: &Engine, client: &Client) -> bool {
    is_cluster_scope(engine) && !client.session.is_quorate_tool()
}

/// Whether this node must answer a connection for the slots of other groups too.
pub(super) fn answers_for_other_groups(engine: &Engine, client: &Client) -> bool {
    engine.catalog.is_partitioned() && has_cluster_scope(engine, client)
}

/// Called after `keyspace-scope` or `follower-mode` may have changed. Under `group`, other groups' events are dropped.
pub(in crate::node) fn follow_change(engine: &mut Engine, was_cluster_scope: bool) {
    if let Some(shard) = &mut engine.shard {
        shard.set_redirects(engine.admission.redirects());
    }
    if !engine.catalog.is_partitioned() || is_cluster_scope(engine) == was_cluster_scope {
        return;
    }
    let out = &mut engine.outbox;
    out.tracking.flush_all_cores(&mut out.mailbox);
    if let Some(raft) = engine.raft.as_ref().filter(|_| !was_cluster_scope) {
        // A Redis replica would go on with the keys of this group alone. Its next `PSYNC` is refused.
        raft.state_machine.replicas.force_full_resync();
        out.announce_notification_gap();
    }
}

/// Whether a client must wait until this node gets the other groups' events of `kind`. Asks for them if need be.
pub(super) fn must_wait_for_events(engine: &mut Engine, kind: EventKind) -> bool {
    if !engine.catalog.is_partitioned() || !is_cluster_scope(engine) {
        return false;
    }
    let outbox = &mut engine.outbox;
    let status = &mut outbox.routing.event_streams[kind as usize];
    let before = *status;
    if before == StreamStatus::Closed {
        *status = StreamStatus::Requested;
    }
    // Open streams are renewed too, or they could end before the next tick.
    if before != StreamStatus::Requested {
        outbox.send_to_raft_core(ScopeMessage::Listen(kind).into());
    }
    before != StreamStatus::Open
}

/// The slot in the header of a command that runs on several shards. Unless that exempts the command, the shards check
/// the scope again, since a split or the setting may be ahead of it in the log.
#[inline]
pub(super) fn multi_shard_header_slot(engine: &Engine, client: &Client, spec: &Spec) -> u16 {
    let (catalog, redirects) = (&engine.catalog, engine.admission.redirects());
    let is_exempt = (is_keyspace_wide(spec) || is_transaction(spec))
        && (catalog.exempts_from_cluster_scope(redirects)
            || client.session.is_quorate_tool() && !is_transaction(spec))
        && catalog.supports(Feature::ClusterScope);
    match is_exempt {
        true => mutation::LOCAL_GROUP_SLOTS,
        false => mutation::NO_SINGLE_SLOT,
    }
}

fn is_transaction(spec: &Spec) -> bool {
    spec.id == EXEC_ID || spec.id == ONCE_SPEC.id
}

/// The error for a command that can cover only this group, if the connection expects more.
pub(super) fn single_group_error(
    engine: &Engine,
    client: &Client,
    name: &str,
    alternative: &str,
) -> Option<Error> {
    answers_for_other_groups(engine, client).then(|| {
        Error::new(format!(
            "ERR {name} would cover only one group, but keyspace-scope is cluster: {alternative}"
        ))
    })
}

pub(super) fn spawn_key_count(
    raft: &RaftCore,
    may_wait: bool,
    respond: impl FnOnce(CoreResponse) + 'static,
) {
    let groups = raft.groups.clone();
    rt::spawn(async move {
        respond(CoreResponse::KeyCounts(match groups {
            Some(groups) => groups.count_keys(may_wait).await,
            None => Err(no_peer_port().into()),
        }));
    });
}
