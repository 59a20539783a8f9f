//! Applies `keyspace-scope` to a connection. Under `cluster`, a node of a partitioned cluster answers for all slots or
//! refuses the command. quorate's own tools always get the scope `group`, because they visit each group themselves.

use crate::catalog::{Catalog, Feature};
use crate::client::Client;
use crate::command::{Spec, is_keyspace_wide, mutation};
use crate::net::resp::Error;
use crate::node::core::message::ScopeMessage;
use crate::node::core::outbox::Outboxes;
use crate::node::core::routing_state::StreamStatus;
use crate::node::core::scatter_gather::CoreResponse;
use crate::node::groups::events::EventKind;
use crate::node::groups::no_peer_port;
use crate::node::raft_core::RaftCore;
use crate::rt;

/// Whether a connection has the scope `cluster`.
#[inline]
pub(super) fn has_cluster_scope(catalog: &Catalog, client: &Client) -> bool {
    catalog.is_cluster_scope() && !client.session.is_quorate_tool()
}

/// Whether this node must answer a connection for the slots of other groups too.
pub(super) fn answers_for_other_groups(catalog: &Catalog, client: &Client) -> bool {
    catalog.is_partitioned() && has_cluster_scope(catalog, client)
}

/// Whether a client must wait until this node gets the other groups' events of `kind`. Asks for them if need be.
pub(super) fn must_wait_for_events(
    catalog: &Catalog,
    outbox: &mut Outboxes,
    kind: EventKind,
) -> bool {
    if !catalog.is_partitioned() || !catalog.is_cluster_scope() {
        return false;
    }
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
pub(super) fn multi_shard_header_slot(catalog: &Catalog, client: &Client, spec: &Spec) -> u16 {
    let is_exempt = is_keyspace_wide(spec)
        && client.session.is_quorate_tool()
        && catalog.supports(Feature::ClusterScope);
    match is_exempt {
        true => mutation::LOCAL_GROUP_SLOTS,
        false => mutation::NO_SINGLE_SLOT,
    }
}

/// The error for a command that can cover only this group, if the connection expects more.
pub(super) fn single_group_error(
    catalog: &Catalog,
    client: &Client,
    name: &str,
    alternative: &str,
) -> Option<Error> {
    answers_for_other_groups(catalog, client).then(|| {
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
