//! Holds a request back that names a script which this node does not know, until the other groups have been asked for it
//! (`groups/scripts.rs`). A script that `EVAL` has cached is only in the groups of its keys and of its client's node.

use std::collections::BTreeSet;

use crate::base::config::Durability;
use crate::base::slot::Placement;
use crate::catalog::Feature;
use crate::client::Client;
use crate::command::fan_out::SCRIPT_BODIES_ID;
use crate::command::{Group, Sha, Spec, by_id, decode_queued_command, mutation};
use crate::net::resp::Args;
use crate::node::core::engine::Engine;
use crate::node::core::routing_state::ScriptLookup;
use crate::shard::{Caller, CallerPath, ForwardedCommand};

use crate::node::request::scope::has_cluster_scope;

/// The SHA-1s of the scripts that a request needs, but that neither the catalog nor this core has.
type UnknownScripts = BTreeSet<Vec<u8>>;

/// Whether a scripting command must wait for a lookup. Starts that if necessary.
pub(in crate::node::request) fn must_look_up_script(
    engine: &mut Engine,
    client: &mut Client,
    id: u64,
    spec: &Spec,
    args: Args<'_>,
) -> bool {
    let mut unknown = UnknownScripts::new();
    if looks_up_scripts(engine, client) {
        add_unknown_scripts(engine, spec, args, &mut unknown);
    }
    must_await_lookup(engine, client, id, unknown)
}

/// The same for the client's transaction.
pub(in crate::node::request) fn must_look_up_queued_scripts(
    engine: &mut Engine,
    client: &mut Client,
    id: u64,
) -> bool {
    let (mut unknown, mut spans) = (UnknownScripts::new(), Vec::new());
    if looks_up_scripts(engine, client)
        && let Some(transaction) = &client.session.transaction
    {
        for queued in &transaction.queued_commands {
            let spec = mutation::parse_header(queued).and_then(|header| by_id(header.id));
            if spec.is_some_and(|spec| spec.group == Group::Scripting)
                && let Some((spec, _, args)) = decode_queued_command(queued, &mut spans)
            {
                add_unknown_scripts(engine, spec, args, &mut unknown);
            }
        }
    }
    must_await_lookup(engine, client, id, unknown)
}

fn looks_up_scripts(engine: &Engine, client: &Client) -> bool {
    engine.outbox.routing.slots.is_some()
        && engine.catalog.supports(Feature::ScriptLookups)
        && has_cluster_scope(engine, client)
}

fn add_unknown_scripts(engine: &Engine, spec: &Spec, args: Args<'_>, unknown: &mut UnknownScripts) {
    let indexes = match spec.name {
        "evalsha" | "evalsha_ro" => 1..2,
        "script|exists" => 2..args.len(),
        _ => return,
    };
    for sha in indexes.filter_map(|index| Sha::parse(args.try_get(index)?)) {
        if engine.catalog.script(sha.as_bytes()).is_none()
            && !engine.outbox.routing.remembers_script(sha)
        {
            unknown.insert(sha.as_bytes().to_vec());
        }
    }
}

fn must_await_lookup(
    engine: &mut Engine,
    client: &mut Client,
    id: u64,
    unknown: UnknownScripts,
) -> bool {
    let has_looked_up = engine.outbox.routing.script_lookups.contains_key(&id);
    if unknown.is_empty() && !has_looked_up {
        return false;
    }
    // That waits for the lookup, or before it for a `SCRIPT LOAD` of the same pipeline.
    if !client.is_idle() {
        return true;
    }
    if has_looked_up {
        engine.outbox.routing.script_lookups.remove(&id);
        return false;
    }
    let (shas, mut command) = (
        Vec::from_iter(unknown.iter().map(Vec::as_slice)),
        Vec::new(),
    );
    mutation::write_slices(
        &mut command,
        SCRIPT_BODIES_ID,
        mutation::NO_SINGLE_SLOT,
        0,
        &shas,
    );
    let seq = client.reserve_discarded_reply();
    let routing = &mut engine.outbox.routing;
    routing
        .script_lookups
        .insert(id, ScriptLookup::InFlight(seq));
    routing.forwards.push(ForwardedCommand {
        caller: Caller {
            is_read: false,
            path: CallerPath::Ordered,
            ..client.caller(engine.core, id, seq)
        },
        placement: Placement::AllSlots,
        command,
        durability: Durability::Low,
        returned_by_group: None,
    });
    true
}
