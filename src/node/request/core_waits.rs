//! The requests to a core that are answered only once it has caught up with the log, or once the requests of some of
//! its clients have run. Each has a timeout, because those may wait for a quorum.

use crate::base::clock;
use crate::base::limits::{
    CLIENT_DRAIN_MS, NODE_CATCH_UP_MS, PAUSE_DRAIN_MS, REVOCATION_LOCK_POLL_MS, SPLIT_WAIT_MS,
    USER_LEASE_MS,
};
use crate::client::{BusyClients, Clients, LockToken};
use crate::node::core::engine::Engine;
use crate::node::core::scatter_gather::{Awaited, CoreResponse, PendingWait};

pub(super) fn start_wait(engine: &mut Engine, requester: (usize, u64), awaited: Awaited) {
    engine.scatter_gather.waits.push(PendingWait {
        requester,
        awaited,
        since_ms: clock::monotonic_ms(),
    });
}

/// The requests that the clients of this core have in flight.
pub(super) fn all_busy_clients(clients: &mut impl Clients) -> BusyClients {
    let (mut ids, mut busy) = (Vec::new(), BusyClients::default());
    clients.for_each(&mut |view| ids.push(view.id));
    for id in ids {
        if let Some(client) = clients.client(id) {
            busy.add(id, client);
        }
    }
    busy
}

/// Serves `StopPipelining`. A cluster of one group does not track the slots of a connection's requests, so the split would
/// hold back some of those in flight, and let later ones pass.
pub(super) fn stop_pipelining(
    engine: &mut Engine,
    requester: (usize, u64),
    clients: &mut impl Clients,
) {
    engine.admission.unpipelined_until_ms = Some(clock::monotonic_ms() + SPLIT_WAIT_MS);
    let busy = all_busy_clients(clients);
    for (id, _) in busy.iter() {
        if let Some(client) = clients.client(id) {
            client.hold_requests_until_idle();
        }
    }
    start_wait(engine, requester, Awaited::Requests(busy));
}

/// Answers the requests of [`start_wait`] that are done. Call it after the core has adopted its shard's catalog.
#[cold]
pub(in crate::node) fn poll_waits(engine: &mut Engine, clients: &mut impl Clients) {
    for mut wait in std::mem::take(&mut engine.scatter_gather.waits) {
        let waited_ms = clock::monotonic_ms() - wait.since_ms;
        if must_wait(engine, &mut wait.awaited, waited_ms, clients) {
            engine.scatter_gather.waits.push(wait);
            continue;
        }
        let response = match wait.awaited {
            Awaited::KilledClients { count, busy } => {
                for (id, end_seq) in busy.iter() {
                    engine.abandon_requests(id, end_seq);
                }
                CoreResponse::Count(count)
            }
            Awaited::RevocationLock(token) => {
                CoreResponse::Count(try_grant_lock(engine, token).into())
            }
            _ => CoreResponse::Done(Ok(())),
        };
        let (core, id) = wait.requester;
        // A subscribe command relies on the applied entries' messages being ahead of the response.
        engine
            .outbox
            .pubsub
            .send_to_cores(&mut engine.outbox.mailbox);
        engine.outbox.respond(core, id, response);
    }
}

/// Without a quorum, the holder's change would keep the others waiting until it has timed out.
fn try_grant_lock(engine: &mut Engine, token: LockToken) -> bool {
    (engine.deferred.revocation_lock).try_grant(token, clock::monotonic_ms())
        || !engine.has_quorum()
}

fn must_wait(
    engine: &mut Engine,
    awaited: &mut Awaited,
    waited_ms: u64,
    clients: &mut impl Clients,
) -> bool {
    let is_catching_up = engine.has_apply_backlog() && waited_ms < NODE_CATCH_UP_MS;
    match awaited {
        Awaited::Catalog => is_catching_up,
        Awaited::Users => {
            // A node with peers has the users from its lease.
            let is_busy = engine.admission.former_users.busy_clients.poll(clients);
            is_catching_up && !engine.status.has_peers() || is_busy && waited_ms < USER_LEASE_MS
        }
        Awaited::KilledClients { busy, .. } | Awaited::Requests(busy) => {
            busy.poll(clients) && waited_ms < CLIENT_DRAIN_MS
        }
        Awaited::RevocationLock(token) => {
            waited_ms < REVOCATION_LOCK_POLL_MS && !try_grant_lock(engine, *token)
        }
        Awaited::Writes(busy) => {
            let has_writes = engine.writes.has_writes()
                || (engine.raft.as_ref()).is_some_and(|raft| raft.sequencer.has_queued_writes());
            let is_busy = busy.poll(clients) || has_writes || engine.has_apply_backlog();
            // A single node logs no freeze that would stop a late write.
            has_writes && !engine.has_other_nodes() || is_busy && waited_ms < PAUSE_DRAIN_MS
        }
    }
}
