//! Finds the scripts that `EVAL` has cached in other groups, for a request that names one which its node does not know
//! (`request/routing/script_lookup.rs`).

use std::collections::BTreeSet;
use std::rc::Rc;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;

use crate::base::config::Durability;
use crate::base::limits::SCRIPT_LOOKUP_MS;
use crate::command::fan_out::{SCRIPT_BODIES_ID, script_bodies};
use crate::command::{CACHE_SCRIPT_ID, mutation};
use crate::net::resp::{encode_array_header, encode_bulk};
use crate::rt;
use crate::shard::ForwardedCommand;

use super::ForwardedCommandReply;
use super::calls::Forwarding;
use super::liveness::is_long_command_running;

pub(super) fn is_lookup(request: &ForwardedCommand) -> bool {
    mutation::parse_header(&request.command).is_some_and(|header| header.id == SCRIPT_BODIES_ID)
}

/// Runs `__bodies` in every group that has a leader, and caches what it finds in this node's group. The reply has those
/// bodies, and is never an error: a client can recover from `-NOSCRIPT`.
pub(super) fn start_lookup(forwarding: &Rc<Forwarding>, request: ForwardedCommand) {
    let forwarding = forwarding.clone();
    rt::spawn(async move {
        let (group, mut bodies) = (forwarding.node.group().id(), BTreeSet::new());
        let groups = Vec::from_iter(forwarding.node.map().ids());
        let asked = ask_groups(&forwarding, &groups, &request, &mut bodies);
        forwarding
            .unless_silent(&groups, SCRIPT_LOOKUP_MS, asked)
            .await;
        if let Some(slot) = slot_of_group(&forwarding, group) {
            let store = |body: &Vec<u8>| {
                let mut command = Vec::new();
                mutation::write_slices(
                    &mut command,
                    CACHE_SCRIPT_ID,
                    mutation::NO_SINGLE_SLOT,
                    0,
                    &[body],
                );
                forwarding.forward_part(
                    slot,
                    command,
                    Some(Durability::High),
                    request.caller,
                    false,
                )
            };
            let stored = join_all(bodies.iter().map(store));
            forwarding
                .unless_silent(&[group], SCRIPT_LOOKUP_MS, stored)
                .await;
        }
        let mut reply = Vec::new();
        encode_array_header(bodies.len(), &mut reply);
        for body in &bodies {
            encode_bulk(body, &mut reply);
        }
        forwarding.push_reply(ForwardedCommandReply::new(request.caller, reply.into()));
    });
}

/// `None` if the group has no slot, or no known leader.
fn slot_of_group(forwarding: &Forwarding, group: u16) -> Option<u16> {
    forwarding.node.leader_of(group)?;
    forwarding.node.map().routed_slots(group).first()
}

async fn ask_groups(
    forwarding: &Rc<Forwarding>,
    groups: &[u16],
    request: &ForwardedCommand,
    bodies: &mut BTreeSet<Vec<u8>>,
) {
    let header = mutation::parse_header(&request.command).expect("an encoded command");
    if is_long_command_running() {
        // It may have kept this node from gossiping, so that the leaders count as unknown.
        join_all(
            groups
                .iter()
                .map(|group| forwarding.leader_calls.find_leader(*group)),
        )
        .await;
    }
    let slots = groups
        .iter()
        .filter_map(|group| slot_of_group(forwarding, *group));
    let ask =
        |slot| forwarding.forward_part(slot, request.command.clone(), None, request.caller, false);
    let mut replies = FuturesUnordered::from_iter(slots.map(ask));
    while bodies.len() < header.argument_count as usize
        && let Some(reply) = replies.next().await
    {
        bodies.extend(script_bodies(reply.bytes()).map(<[u8]>::to_vec));
    }
}
