//! Makes a write wait until the memory that it may allocate is reserved: see `order/reservations.rs`.
//!
//! Each check must be the last before its request is submitted, because the reservation ends with the client's next reply.

use crate::base::clock;
use crate::client::{Client, Request};
use crate::command::Growth;
use crate::command::session::Transaction;
use crate::node::core::engine::Engine;
use crate::node::order::reservations::{Demand, Outlook, Room};

/// Returns false if the request, which runs in this node's group, must wait.
#[inline]
pub(super) fn reserve_memory(
    engine: &mut Engine,
    client: &mut Client,
    request: Request<'_>,
) -> bool {
    engine.memory_limit_bytes() == 0
        || !Growth::is_possible(request.spec)
        || reserve_for_command(engine, client, request)
}

#[inline(never)]
fn reserve_for_command(
    engine: &mut Engine,
    client: &mut Client,
    Request { id, spec, args, .. }: Request<'_>,
) -> bool {
    let mut demand = Demand::default();
    let command = (spec, client.session.db, args);
    (engine.reservations).add_command(&mut demand, command, &outlook(engine));
    reserve_demand(engine, client, id, demand)
}

/// Like [`reserve_memory`], for `EXEC`.
pub(super) fn reserve_memory_for_transaction(
    engine: &mut Engine,
    client: &mut Client,
    id: u64,
    transaction: &Transaction,
) -> bool {
    if engine.memory_limit_bytes() == 0 || !transaction.has_writes {
        return true;
    }
    let mut demand = Demand::default();
    let commands = transaction.queued_commands.iter().map(|queued| &queued[..]);
    (engine.reservations).add_transaction(&mut demand, commands, &outlook(engine));
    reserve_demand(engine, client, id, demand)
}

fn outlook(engine: &Engine) -> Outlook<'_> {
    Outlook {
        catalog: &engine.catalog,
        memory: &engine.memory,
        limit_bytes: engine.memory_limit_bytes(),
        is_memory_full: engine.is_memory_full(),
        follower_now_ms: (!engine.is_leader_with_quorum()).then_some(engine.now_ms),
    }
}

fn reserve_demand(engine: &mut Engine, client: &mut Client, id: u64, demand: Demand) -> bool {
    // An overdue request is rejected at once without a quorum.
    if demand.is_empty() || !engine.has_quorum() && client.backlog.is_overdue() {
        return true;
    }
    let room = Room {
        used_bytes: engine.memory.bytes(),
        limit_bytes: engine.memory_limit_bytes(),
        other_members: engine.status.degraded.other_data_members,
    };
    let reservations = &mut engine.reservations;
    let Some(reservation) = reservations.reserve(demand, room, clock::monotonic_ms()) else {
        mark_overdue_after_outage(engine, client);
        engine.poll_for_memory();
        return false;
    };
    reservations.hold_until_reply(reservation, id, client.next_reply_seq());
    true
}

/// Ends the wait of a request that has been without a quorum for its whole timeout. Otherwise the waiting requests
/// would time out one after the other.
fn mark_overdue_after_outage(engine: &mut Engine, client: &mut Client) {
    let now_ms = clock::monotonic_ms();
    if engine.has_quorum() {
        engine.admission.oom.last_wait_with_quorum_ms = now_ms;
        return;
    }
    let waited_ms = (client.postponed_since).map_or(0, |since| since.elapsed().as_millis() as u64);
    let outage_ms = now_ms - engine.admission.oom.last_wait_with_quorum_ms;
    if waited_ms.min(outage_ms) >= engine.config.no_quorum_timeout_ms() {
        client.backlog.mark_overdue();
    }
}
