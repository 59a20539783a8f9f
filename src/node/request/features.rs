//! Connects requests to pub/sub, client tracking, eventually consistent databases and `PSYNC`. Each feature owns its
//! state. This file supplies the node services that they need: error statistics, the Raft log, and scatter-gather
//! requests to other cores.

use crate::client::{Client, Flow, Request, reply_now};
use crate::features::pubsub::{CountsQuery, SubscriptionKind, may_match_keyspace_notifications};
use crate::features::tracking::set_caching_override;
use crate::net::resp::Reply;
use crate::node::core::engine::Engine;
use crate::node::core::scatter_gather::{Continuation, CoreRequest, to_each_core};
use crate::node::groups::clients::NodeQuery;
use crate::node::groups::events::EventKind;
use crate::node::groups::usage::SplitImpact;
use crate::psync::{self, SyncRequest};

use super::handlers::{SessionHandler, SessionHandlers};
use super::peer_clients::requests_for_all;
use super::scope::{must_wait_for_events, single_group_error};
use super::subscribe::{end_catch_up, must_catch_up};

pub(super) const HANDLERS: SessionHandlers = &[
    ("subscribe", |engine, client, request| {
        subscribe(engine, client, request, SubscriptionKind::Channel)
    }),
    ("psubscribe", |engine, client, request| {
        subscribe(engine, client, request, SubscriptionKind::Pattern)
    }),
    ("ssubscribe", |engine, client, request| {
        subscribe(engine, client, request, SubscriptionKind::ShardChannel)
    }),
    ("unsubscribe", |engine, client, request| {
        unsubscribe(engine, client, request, SubscriptionKind::Channel)
    }),
    ("punsubscribe", |engine, client, request| {
        unsubscribe(engine, client, request, SubscriptionKind::Pattern)
    }),
    ("sunsubscribe", |engine, client, request| {
        unsubscribe(engine, client, request, SubscriptionKind::ShardChannel)
    }),
    ("publish", PUBLISH),
    ("spublish", PUBLISH),
    ("pubsub|channels", pubsub),
    ("pubsub|shardchannels", pubsub),
    ("pubsub|numsub", pubsub),
    ("pubsub|shardnumsub", pubsub),
    ("pubsub|numpat", pubsub),
    ("client|tracking", tracking),
    ("client|caching", |_, client, request| {
        let result = set_caching_override(&mut client.session.tracking, request.args);
        reply_now(client, result.map(|()| Reply::Ok))
    }),
    ("client|getredir", |_, client, _| {
        let session = client.session.tracking.redirect_client_id();
        reply_now(client, Ok(Reply::Int(session)))
    }),
    ("client|trackinginfo", |engine, client, request| {
        let info = engine
            .outbox
            .tracking
            .tracking_info_reply(client, request.id);
        reply_now(client, Ok(info))
    }),
    ("replconf", |engine, client, request| {
        let (replica, node) = (client.replica.as_ref(), (&*engine.catalog, engine.now_ms));
        let reply = psync::replconf(&mut client.session, replica, request.args, node);
        reply.map_or(Flow::Continue, |reply| reply_now(client, reply))
    }),
    ("psync", sync),
    ("sync", sync),
];

const PUBLISH: SessionHandler =
    |engine, client, request| engine.outbox.pubsub.handle_publish_command(client, request);

fn subscribe(
    engine: &mut Engine,
    client: &mut Client,
    request: Request<'_>,
    kind: SubscriptionKind,
) -> Flow {
    if let Some(refusal) = engine.waiting_refusal() {
        return engine.refuse(client, refusal);
    }
    let mut names = request.args.iter_from(1);
    if client.is_idle()
        && names.any(|name| may_match_keyspace_notifications(kind, name))
        && must_wait_for_events(engine, EventKind::Notification)
    {
        return Flow::Retry;
    }
    // A node that is starting has its own wait for a leader.
    if engine.outbox.pubsub.knows_replay_end() && must_catch_up(engine, client, request) {
        return Flow::Retry;
    }
    let flow = engine.outbox.pubsub.subscribe(client, request, kind);
    if !matches!(flow, Ok(Flow::Retry)) {
        end_catch_up(client);
    }
    flow.unwrap_or_else(|error| engine.refuse(client, error))
}

/// First lets the messages arrive that were published while the client was subscribed.
fn unsubscribe(
    engine: &mut Engine,
    client: &mut Client,
    request: Request<'_>,
    kind: SubscriptionKind,
) -> Flow {
    if client.session.subscriptions.has_any() && must_catch_up(engine, client, request) {
        return Flow::Retry;
    }
    let flow = engine.outbox.pubsub.unsubscribe(client, request, kind);
    if flow != Flow::Retry {
        end_catch_up(client);
    }
    flow
}

/// `PUBSUB ..`: collects the subscriptions from every core and from the other nodes.
fn pubsub(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    let query = match CountsQuery::parse(request) {
        Ok(query) => query,
        Err(error) => return engine.refuse(client, error),
    };
    let to = (request.id, client.reserve_remote_reply());
    let peers = engine.has_other_nodes().then_some(engine.layout.raft_core);
    let requests = subscription_requests(0..engine.layout.cores, peers, query.clone());
    engine.scatter_gather.scatter(
        &mut engine.outbox.mailbox,
        to,
        Continuation::Subscriptions(query),
        requests,
    );
    Flow::Continue
}

/// Builds the requests for `query`: one for each of `cores`, and one for the core `peers`, which asks the other nodes.
pub(super) fn subscription_requests(
    cores: impl IntoIterator<Item = usize>,
    peers: Option<usize>,
    query: CountsQuery,
) -> impl Iterator<Item = (usize, CoreRequest)> {
    to_each_core(cores, CoreRequest::Subscriptions(query.clone()))
        .chain(to_each_core(peers, CoreRequest::PeerSubscriptions(query)))
}

/// `CLIENT TRACKING ..`
fn tracking(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    if request.args.is(2, "on") && must_wait_for_events(engine, EventKind::Invalidation) {
        return Flow::Retry;
    }
    let (tracking, mut sought) = (&mut engine.outbox.tracking, None);
    let flow = tracking.handle_tracking_command(client, request, |id| sought = Some(id));
    if let Some(id) = sought {
        let for_peers = Some(NodeQuery::Find(id));
        let requests = requests_for_all(engine, CoreRequest::FindClient(id), for_peers);
        let (mailbox, then) = (&mut engine.outbox.mailbox, Continuation::FindClient);
        (engine.scatter_gather).scatter(mailbox, (request.id, 0), then, requests);
    }
    flow.unwrap_or_else(|error| engine.refuse(client, error))
}

/// `SYNC`, `PSYNC id offset`
fn sync(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    let Request { id, spec, args, .. } = request;
    if !client.is_idle() {
        return Flow::Retry;
    }
    let alternative = "use quorate backup or quorate export";
    if let Some(error) = single_group_error(engine, client, &spec.name.to_uppercase(), alternative)
    {
        return reply_now(client, Err(error));
    }
    match SyncRequest::parse(
        spec.name == "psync",
        args,
        &client.session,
        (engine.core, id),
        &engine.config,
    ) {
        Ok(sync) => {
            // Record `SYNC`, which `redis-cli --rdb` sends, as a command that a split would affect. `PSYNC` replicas
            // are counted separately while they are connected.
            if spec.name == "sync" {
                engine.outbox.routing.record_split_impact(
                    SplitImpact::PerGroup,
                    spec.name,
                    &client.session,
                );
            }
            engine.query_raft_core(client, id, CoreRequest::Sync(sync), Continuation::Sync)
        }
        Err(error) => reply_now(client, Err(error)),
    }
}
