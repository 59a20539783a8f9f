//! `WAIT` and `WAITAOF`, which count the other nodes that have a connection's last write. Also `CLIENT UNBLOCK`, which
//! ends these waits and those of blocking commands (`blocking`).
//!
//! Only the connection blocks, not its core. The connection's core long-polls the *Raft core* (the CPU core that runs
//! Raft) for the number of acks. Each poll is short, so that the Raft core does not keep waiting on behalf of a closed
//! connection.

use crate::base::clock;
use crate::base::hint::unlikely;
use crate::base::limits::WAIT_LONG_POLL_MS;
use crate::client::{Client, Clients, Flow, Request};
use crate::command::parse_timeout_ms;
use crate::features::eventual::WAIT_UNSUPPORTED;
use crate::net::resp::{Error, Reply, encode, encode_error, parse_int};
use crate::node::cluster::acks::ReplicaWait;
use crate::node::core::engine::{Engine, PendingUnblock};
use crate::node::core::scatter_gather::{Continuation, CoreRequest, CoreResponse, Gather};
use crate::node::groups::clients::NodeQuery;
use crate::shard::{DEMOTED_TO_REPLICA_ERROR, UnblockReason, wait_deadline_ms};

use super::peer_clients::query_all_nodes;

/// Upper bound for the `replicas` argument; larger than any cluster.
const REPLICAS_MAX: i64 = 254;

/// `WAIT replicas timeout`: starts once the connection's earlier commands have completed. A timeout of 0 waits forever.
pub(super) fn wait(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    let Request { id, args, .. } = request;
    let Some(replicas) = parse_int(args.get(1)) else {
        return engine.refuse(client, Error::NOT_INTEGER);
    };
    match parse_timeout_ms(args.get(2), clock::now_ms()) {
        Err(error) => client.reply_error(error),
        Ok(_) if !can_start_wait(client) => return Flow::Retry,
        Ok(timeout) => {
            return wait_for_acks(engine, client, id, replicas, timeout, false);
        }
    }
    Flow::Continue
}

/// `WAITAOF local replicas timeout`: also makes the nodes fsync their Raft logs, if the connection's writes were
/// acknowledged without an fsync.
pub(super) fn waitaof(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    let Request { id, args, .. } = request;
    let [Some(local), Some(replicas)] = [1, 2].map(|index| parse_int(args.get(index))) else {
        return engine.refuse(client, Error::NOT_INTEGER);
    };
    let text = match (local, replicas) {
        (2.., _) => "ERR value is out of range, must be between 0 and 1",
        (..0, _) | (_, ..0) => "ERR value is out of range, must be positive",
        _ => "",
    };
    if !text.is_empty() {
        return engine.refuse(client, Error::from_static(text));
    }
    match parse_timeout_ms(args.get(3), clock::now_ms()) {
        Err(error) => engine.refuse(client, error),
        Ok(_) if !can_start_wait(client) => Flow::Retry,
        Ok(timeout) => wait_for_acks(engine, client, id, replicas, timeout, true),
    }
}

fn wait_for_acks(
    engine: &mut Engine,
    client: &mut Client,
    id: u64,
    replicas: i64,
    timeout_ms: u64,
    on_disk: bool,
) -> Flow {
    if client.session.is_last_write_eventual {
        return engine.refuse(client, WAIT_UNSUPPORTED);
    }
    let deadline_ms = match client.session.is_exec_in_progress() {
        true => 0,
        false => wait_deadline_ms(clock::monotonic_ms(), timeout_ms).unwrap_or(u64::MAX),
    };
    let awaited = ReplicaWait {
        index: { engine.writes.log_index_upper_bound(client.last_write_batch) }
            .max(client.unblocking_write_index),
        replicas: replicas.clamp(0, REPLICAS_MAX) as u8,
        on_disk,
        deadline_ms,
        ack_count: 0,
        started_on_primary: !engine.catalog.has_active_source(),
    };
    client.awaits_replicas = replicas > 0 && deadline_ms > 0;
    let core_request = CoreRequest::Acks(
        awaited,
        client.forwarding.write_positions.clone(),
        poll_timeout_ms(&awaited),
    );
    engine.query_raft_core(client, id, core_request, Continuation::Acks(awaited))
}

/// `CLIENT UNBLOCK client-id [TIMEOUT|ERROR]`
pub(super) fn unblock(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    let Request { id, args, .. } = request;
    let Some(session) = parse_int(args.get(2)) else {
        return engine.refuse(client, Error::NOT_INTEGER);
    };
    let with_error = args.is(3, "error");
    if args.len() > 4 || (args.len() == 4 && !with_error && !args.is(3, "timeout")) {
        let text = "ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR";
        return engine.refuse(client, Error::from_static(text));
    }
    let for_peers = NodeQuery::Unblock {
        id: session as u64,
        with_error,
    };
    let queries = (
        CoreRequest::Unblock(session as u64, with_error),
        Some(for_peers),
    );
    query_all_nodes(engine, (client, id), queries, Continuation::ClientUnblock)
}

/// Defers a `CLIENT UNBLOCK` whose client is about to block: its blocking command is in flight, or the pause that
/// held its request back has just ended. Returns whether it did.
fn defer_unblock(engine: &mut Engine, unblock: PendingUnblock, clients: &mut impl Clients) -> bool {
    let client = find_client(unblock.session, clients).and_then(|id| clients.client(id));
    let is_undecided = client.is_some_and(|client| {
        client.is_postponed && !engine.is_paused() || client.blocking.is_undecided()
    });
    let defers = is_undecided && clock::monotonic_ms() < unblock.until_ms;
    engine.deferred.unblocks.extend(defers.then_some(unblock));
    defers
}

/// Runs a `CLIENT UNBLOCK` on this core, now or later.
pub(super) fn run_unblock(
    engine: &mut Engine,
    unblock: PendingUnblock,
    clients: &mut impl Clients,
) {
    let PendingUnblock {
        session,
        with_error,
        requester,
        ..
    } = unblock;
    if !defer_unblock(engine, unblock, clients)
        && let Some(count) = unblock_client(engine, session, with_error, requester, clients)
    {
        engine
            .outbox
            .respond(requester.0, requester.1, CoreResponse::Count(count));
    }
}

#[inline]
pub(in crate::node) fn retry_deferred_unblocks(engine: &mut Engine, clients: &mut impl Clients) {
    if !unlikely(!engine.deferred.unblocks.is_empty()) {
        return;
    }
    for unblock in std::mem::take(&mut engine.deferred.unblocks) {
        run_unblock(engine, unblock, clients);
    }
}

/// The id in [`Clients`] of the connection with this `CLIENT ID`.
fn find_client(session: u64, clients: &mut impl Clients) -> Option<u64> {
    let mut found = None;
    clients.for_each(&mut |view| {
        if view.session.id == session {
            found = Some(view.id);
        }
    });
    found
}

/// Unblocks a client of this core. Returns the number of clients unblocked, 0 or 1; or `None` if the client is blocked
/// on a key, in which case the key's shard unblocks it and sends that number to `requester`, the core that received
/// `CLIENT UNBLOCK`.
fn unblock_client(
    engine: &mut Engine,
    session: u64,
    with_error: bool,
    requester: (usize, u64),
    clients: &mut impl Clients,
) -> Option<usize> {
    let found = find_client(session, clients);
    let client = found.and_then(|id| clients.client(id));
    if let Some(wait) = client.and_then(|client| client.blocking.wait()) {
        engine.unblock_waiter(
            wait,
            UnblockReason::Unblocked(with_error, requester),
            clients,
        );
        return None;
    }
    let waits = |one: &Gather| {
        matches!(one.continuation, Continuation::Acks(_)) && Some(one.client) == found
    };
    let ended = engine.scatter_gather.take(waits);
    for gather in &ended {
        let error = Error::from_static("UNBLOCKED client unblocked via CLIENT UNBLOCK");
        let reply = match (with_error, &gather.continuation) {
            (false, Continuation::Acks(awaited)) => awaited.reply(),
            _ => Reply::Error(error),
        };
        if let Some(client) = clients.client(gather.client) {
            let protocol = client.session.protocol;
            client.complete(gather.seq, false, &mut |out| encode(&reply, protocol, out));
        }
    }
    Some(ended.len())
}

/// The timeout for the next poll of the Raft core.
fn poll_timeout_ms(awaited: &ReplicaWait) -> u64 {
    let remaining_ms = awaited.deadline_ms.saturating_sub(clock::monotonic_ms());
    remaining_ms.min(WAIT_LONG_POLL_MS)
}

/// Handles the result of one poll. If too few nodes have the write, the timeout has not passed and the connection is
/// open, it polls again, or replies with an error if `REPLICAOF` has made the cluster a replica meanwhile. Returns true
/// in those two cases, and false if the caller is to reply.
pub(super) fn continue_replica_wait(
    engine: &mut Engine,
    gather: &mut Gather,
    clients: &mut impl Clients,
) -> bool {
    let (Continuation::Acks(awaited), Some(CoreResponse::Acks(count))) =
        (&mut gather.continuation, gather.responses.first())
    else {
        return false;
    };
    awaited.ack_count = awaited.ack_count.max(*count);
    let (awaited, enough) = (*awaited, awaited.ack_count >= usize::from(awaited.replicas));
    let timed_out = clock::monotonic_ms() >= awaited.deadline_ms;
    if enough
        || timed_out
        || clients
            .client(gather.client)
            .is_none_or(|client| client.has_dropped_wait)
    {
        return false;
    }
    if awaited.started_on_primary
        && engine.catalog.has_active_source()
        && let Some(client) = clients.client(gather.client)
    {
        client.complete(gather.seq, false, &mut |out| {
            encode_error(&DEMOTED_TO_REPLICA_ERROR, out)
        });
        client.was_unblocked_by_replicaof = true;
        return true;
    }
    let (to, continuation) = ((gather.client, gather.seq), Continuation::Acks(awaited));
    let written = clients
        .client(gather.client)
        .map(|one| one.forwarding.write_positions.clone());
    let core_request = (
        engine.layout.raft_core,
        CoreRequest::Acks(
            awaited,
            written.unwrap_or_default(),
            poll_timeout_ms(&awaited),
        ),
    );
    engine
        .scatter_gather
        .scatter(&mut engine.outbox.mailbox, to, continuation, [core_request]);
    true
}

impl ReplicaWait {
    /// The WAIT or WAITAOF reply for the acks counted so far.
    pub(in crate::node) fn reply(&self) -> Reply<'static> {
        let others = Reply::count(self.ack_count);
        match self.on_disk {
            true => Reply::Array(vec![Reply::Int(1), others]),
            false => others,
        }
    }
}

/// Whether the wait can start: all earlier replies are complete. In a transaction, as in Redis, the command does not
/// block and returns the current count.
fn can_start_wait(client: &Client) -> bool {
    client.is_idle() || client.session.is_exec_in_progress()
}
