//! Commands that need only the connection's session: `HELLO`, `PING`, `SELECT`, `WITH` and others.

use crate::base::error::Unavailable;
use crate::client::{Client, Flow, Request, reply_now};
use crate::command::session::{HelloArgs, Role, parse_database};
use crate::command::{parse_with_prefix, resolve};
use crate::features::eventual::DURABILITY_UNSUPPORTED;
use crate::net::resp::{Args, Error, Protocol, Reply};
use crate::node::core::engine::Engine;

use super::acl;
use super::handlers::SessionHandlers;
use super::once::run_once;

pub(super) const HANDLERS: SessionHandlers = &[
    ("ping", ping),
    ("echo", |_, client, request| {
        client.reply(&Reply::bulk(request.args.get(1)));
        Flow::Continue
    }),
    ("select", select),
    ("hello", hello),
    ("quit", |_, client, _| {
        client.reply(&Reply::Ok);
        Flow::Close
    }),
    ("reset", |engine, client, request| {
        if client.awaits_watch_versions()
            || !leave_subscriber_or_monitor_mode(engine, client, request.id)
        {
            return Flow::Retry;
        }
        engine.outbox.tracking.end_tracking(client, request.id);
        client.session.reset();
        reply_now(client, Ok(Reply::Simple("RESET")))
    }),
    ("time", |_, client, _| {
        let now_us = crate::base::clock::now_us();
        let parts = [now_us / 1_000_000, now_us % 1_000_000];
        reply_now(client, Ok(Reply::bulks(parts.map(|part| part.to_string()))))
    }),
    ("with", run_with_overrides),
    ("readonly", |_, client, _| set_readonly(client, true)),
    ("readwrite", |_, client, _| set_readonly(client, false)),
];

const HELLO_NOAUTH: Error = Error::from_static(
    "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH \
     <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the \
     same time",
);

/// `HELLO [version [AUTH user password] [SETNAME name]]`
fn hello(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    if client.session.role == Role::Subscriber && !client.is_idle() {
        // In RESP2, pub/sub messages must not be interleaved with pending replies.
        return Flow::Retry;
    }
    let parsed = match HelloArgs::parse(request.args, client.session.protocol) {
        Ok(parsed) => parsed,
        Err(error) => return reply_now(client, Err(error)),
    };
    if let Some((name, password)) = parsed.login
        && let Err(flow) = acl::log_in(engine, client, request, name, password)
    {
        return flow;
    }
    if engine.is_unauthenticated(client) {
        return reply_now(client, Err(HELLO_NOAUTH));
    }
    let reply = parsed.apply(&mut client.session, engine.identity());
    reply_now(client, Ok(reply))
}

/// `WITH [DURABILITY level] [CONSISTENCY level] [ONCE key ms] command ..`
fn run_with_overrides(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    let Request { id, args, .. } = request;
    let (levels, index) = match parse_with_prefix(args) {
        Ok(split) => split,
        Err(error) => return engine.refuse(client, error),
    };
    if levels.durability.is_some() && engine.eventual.is_eventually_consistent(client.session.db) {
        return engine.refuse(client, DURABILITY_UNSUPPORTED);
    }
    let inner = args.skip(index);
    let durability = levels.durability.or(client.session.durability);
    if let Some(once) = levels.once {
        return run_once(engine, client, id, once, inner, durability);
    }
    let consistency = client.session.consistency;
    client.session.consistency = levels.consistency.or(consistency);
    let had_strict_levels = client.has_strict_levels;
    client.has_strict_levels |= levels.consistency.is_some();
    let flow = match engine.admit(client, &resolve(inner), inner) {
        Ok(spec) => engine.route(client, Request::new(id, spec, inner), durability),
        Err(flow) => flow,
    };
    (client.session.consistency, client.has_strict_levels) = (consistency, had_strict_levels);
    flow
}

/// `READONLY` and `READWRITE`. Both replace the level that `CLIENT CONSISTENCY` has set.
fn set_readonly(client: &mut Client, is_readonly: bool) -> Flow {
    (client.session.consistency, client.session.is_readonly) = (None, is_readonly);
    reply_now(client, Ok(Reply::Ok))
}

/// `PING [message]`
fn ping(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    let session = &client.session;
    // This is a load balancer's health check. Older connections may be an application's, and keep working.
    if session.is_opened_during_shutdown && session.transaction.is_none() {
        return engine.refuse(client, Unavailable::Stopping);
    }
    match request.args.try_get(1) {
        _ if request.args.len() > 2 => client.reply_error(Error::arity("ping")),
        _ if client.session.role == Role::Subscriber
            && client.session.protocol == Protocol::Resp2 =>
        {
            client.reply(&subscriber_pong(request.args));
        }
        Some(text) => client.reply(&Reply::bulk(text)),
        None => client.reply(&Reply::Simple("PONG")),
    }
    Flow::Continue
}

/// `SELECT index`
fn select(_: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    let chosen = parse_database(request.args.get(1)).map(|db| client.session.db = db);
    reply_now(client, chosen.map(|()| Reply::Ok))
}

/// Ends a connection's subscriptions or its `MONITOR` mode, for `RESET`. Returns false if `RESET` has to wait, because
/// the connection still has output to write or belongs to a replica.
fn leave_subscriber_or_monitor_mode(engine: &mut Engine, client: &Client, id: u64) -> bool {
    match client.session.role {
        Role::Normal => {}
        _ if !engine.outbox.pubsub.can_change_subscriptions(client) => return false,
        Role::Subscriber => engine.outbox.pubsub.unsubscribe_all(id),
        Role::Monitor => engine.outbox.remove_monitor(id),
        // A connection that receives the replication stream cannot be reset.
        Role::Replica => return false,
    }
    true
}

/// The `PING` reply for a subscribed RESP2 connection, which is an array, like a pub/sub message.
fn subscriber_pong(args: Args<'_>) -> Reply<'_> {
    let text = args.try_get(1).unwrap_or_default();
    Reply::Array(vec![Reply::bulk(b"pong"), Reply::bulk(text)])
}
