//! Writes with a second step outside the log, which runs only if the write has succeeded, and before its reply is sent.

use crate::base::config::Durability;
use crate::client::{Client, Clients, Flow, Request};
use crate::command::check_flush_args;
use crate::node::core::engine::{AfterWrite, Engine, GatedWrite};

use super::scope::multi_shard_header_slot;
use super::user_lease::settle_change;

/// Holds back the reply to the connection's next write until `then` is done.
pub(super) fn gate_next_write(engine: &mut Engine, client: &mut Client, id: u64, then: AfterWrite) {
    let gate = client.reserve_remote_reply();
    engine
        .deferred
        .gated_writes
        .push(GatedWrite { id, gate, then });
}

/// `FLUSHALL` on a node with eventual databases. Those are emptied last, so a refused command deletes nothing.
#[cold]
pub(super) fn flush_all_databases(
    engine: &mut Engine,
    client: &mut Client,
    request: Request<'_>,
    durability: Option<Durability>,
) -> Flow {
    let Request { id, spec, args, .. } = request;
    // The outcome of a write is unknown if the client has turned its replies off.
    if let Err(error) = check_flush_args(args) {
        return engine.refuse(client, error);
    }
    if !client.is_idle() || !engine.writes.has_capacity_for_client_write() {
        return Flow::Retry;
    }
    gate_next_write(engine, client, id, AfterWrite::FlushEventual);
    let slot = multi_shard_header_slot(engine, client, spec);
    engine.push_write(client, id, spec.id, slot, args, durability);
    client.session.is_last_write_eventual = true;
    client.hold_requests_until_idle();
    Flow::Continue
}

/// Starts the second steps of the writes that have succeeded.
#[cold]
pub(in crate::node) fn follow_gated_writes(engine: &mut Engine, clients: &mut impl Clients) {
    for write in std::mem::take(&mut engine.deferred.gated_writes) {
        let GatedWrite { id, gate, then } = write;
        let Some(client) = clients.client(id) else {
            continue;
        };
        match (client.has_succeeded(gate.wrapping_add(1)), then) {
            (None, _) => engine.deferred.gated_writes.push(write),
            (Some(true), AfterWrite::SettleUsers) => settle_change(engine, (id, gate), true),
            (Some(true), AfterWrite::CatchUpNodes) => settle_change(engine, (id, gate), false),
            (Some(true), AfterWrite::FlushEventual) if engine.eventual.is_enabled() => {
                engine.eventual().flush_all((id, gate))
            }
            (Some(_), _) => client.complete(gate, false, &mut |_| {}),
        }
    }
}
