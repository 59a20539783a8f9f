//! Keeps the messages from before a subscription away from it. They may be in the log, in another node's queue, or on
//! their way from another core. An unsubscribe command waits in the same way, so that it gets those from before its end.
//!
//! A subscribe command waits until the Raft core has caught up (`cluster/subscribe_rounds.rs`), and then until every
//! core has applied its deliveries and sent their messages. On a node that lags too far for that, the subscription
//! skips the messages up to the read index instead. Without a leader it starts with what the node has.
//!
//! Waiting comes first, because a stale read that follows `SUBSCRIBE` must see the writes whose messages are skipped.

use crate::base::clock;
use crate::base::limits::{NODE_CATCH_UP_MS, SUBSCRIBE_LEADER_WAIT_MS};
use crate::client::{Client, Request, SubscribeStart};
use crate::node::core::engine::Engine;
use crate::node::core::scatter_gather::{
    Continuation, CoreRequest, CoreResponse, Gather, to_each_core,
};
use crate::node::raft_core::RaftCore;

/// Whether a subscribe command has to wait. Starts catching up if necessary.
pub(super) fn must_catch_up(
    engine: &mut Engine,
    client: &mut Client,
    request: Request<'_>,
) -> bool {
    let batch_number = client.backlog.batch_number();
    (client.subscribe_start).take_if(|start| start.batch_number != batch_number);
    if let Some(start) = &client.subscribe_start {
        return start.query_id.is_some();
    }
    // A Sentinel client must hear of the leader that this would wait for.
    let awaits_leader = request
        .args
        .iter_from(1)
        .any(|name| name == b"+switch-master");
    // Those commands have brought the node up to date, and a pause after them would lose messages.
    let follows_key_commands = (client.session.transaction.as_ref())
        .is_some_and(|one| one.has_key_commands && one.early_positions.is_empty());
    let (core, request_to_core) = if awaits_leader || follows_key_commands {
        return false;
    } else if engine.has_other_nodes() {
        let core = engine.layout.raft_core;
        (core, CoreRequest::SubscribeRound)
    } else if engine.outbox.mailbox.mesh.has_messages() {
        // A message is in this core's queue before its publisher has a reply, and any core's response arrives behind it.
        let core = (engine.core + 1) % engine.layout.cores;
        (core, CoreRequest::Barrier)
    } else {
        return false;
    };
    let (mailbox, requests) = (&mut engine.outbox.mailbox, [(core, request_to_core)]);
    let query_id = (engine.scatter_gather).scatter(
        mailbox,
        (request.id, 0),
        Continuation::Subscribe,
        requests,
    );
    client.subscribe_start = Some(Box::new(SubscribeStart {
        batch_number,
        started_ms: clock::monotonic_ms(),
        group_changes: engine.outbox.pubsub.group_changes(),
        query_id: Some(query_id),
        read_index: None,
    }));
    true
}

/// Call it once the command has run. The commands that have waited behind it need not catch up again.
pub(super) fn end_catch_up(client: &mut Client) {
    if !client.backlog.is_dated() {
        client.subscribe_start = None;
    }
}

/// Serves [`CoreRequest::SubscribeRound`].
pub(super) fn start_round(raft: &RaftCore, respond: impl FnOnce(CoreResponse) + 'static) {
    let timeout_ms = SUBSCRIBE_LEADER_WAIT_MS.saturating_sub(raft.read_outage_ms());
    let respond = |index| respond(CoreResponse::ReadIndex(index));
    match raft.cluster.as_ref().filter(|_| timeout_ms > 0) {
        Some(cluster) => cluster
            .rpc
            .after_subscribe_round(timeout_ms, Box::new(respond)),
        None => respond(None),
    }
}

/// Continues after a step of [`must_catch_up`]. The command is still in the connection's input, and is dispatched again.
pub(super) fn on_step_done(
    engine: &mut Engine,
    client: &mut Client,
    query_id: u64,
    gather: &Gather,
) {
    let start = client.subscribe_start.as_mut();
    let Some(start) = start.filter(|start| start.query_id == Some(query_id)) else {
        return;
    };
    if let [CoreResponse::ReadIndex(index)] = gather.responses[..] {
        let requests = to_each_core(0..engine.layout.cores, CoreRequest::AdoptCatalog);
        let (mailbox, then) = (&mut engine.outbox.mailbox, Continuation::Subscribe);
        let next = (engine.scatter_gather).scatter(mailbox, (gather.client, 0), then, requests);
        (start.query_id, start.read_index) = (Some(next), index);
        return;
    }
    // Either step gives up after this time.
    let may_lag = clock::monotonic_ms() - start.started_ms >= NODE_CATCH_UP_MS;
    (start.query_id, start.read_index) = (None, start.read_index.filter(|_| may_lag));
}
