//! Runs a keyspace-wide command in all groups, under `keyspace-scope cluster`. Each group gets a *part*
//! (`command/fan_out.rs`) through the forwarder, and `commands.rs` combines the results, which `instant.rs` makes those
//! of one instant. Under either scope, it also reads the keys of one slot from their leader.
//!
//! Invariant: every slot is covered exactly once, or the command fails. The parts in flight name disjoint slots, each
//! reply says which of them it has covered, and only the others are requested again. So an outdated map of the groups
//! costs a round trip, and never a key.

mod commands;
mod instant;

pub use commands::count_keys;

use std::rc::Rc;

use bytes::Bytes;
use futures::future::join_all;

use crate::base::clock;
use crate::base::config::Durability;
use crate::base::error::ErrorCode;
use crate::base::limits::{FORWARD_BACKOFF_MS_MAX, FORWARD_BACKOFF_MS_MIN};
use crate::base::retry::{Backoff, Deadline};
use crate::base::slot_set::SlotSet;
use crate::command::fan_out::FLUSH_ID;
use crate::command::mutation;
use crate::net::resp::{Error, Failure, Protocol, Token, parse_int};
use crate::node::cluster::group_map::GroupMap;
use crate::node::groups::ForwardedCommandReply;
use crate::node::groups::calls::Forwarding;
use crate::node::groups::transactions::Transactions;
use crate::node::order::submission::internal_caller;
use crate::rt;
use crate::shard::{Caller, ForwardedCommand};

/// One group's reply to a part.
struct Part {
    covered: SlotSet,
    /// The number and the string of each shard.
    shards: Vec<(u64, Bytes)>,
}

impl Part {
    fn parse(reply: &Bytes) -> Result<Part, Error> {
        let mut rest = &reply[..];
        let elements = match Token::take(&mut rest) {
            Some(Token::Error(text)) => return Err(Error::new(String::from_utf8_lossy(text))),
            Some(Token::Array(elements)) => elements,
            _ => 0,
        };
        let (mut covered, mut shards) = (None, Vec::new());
        let mut take = || Token::take(&mut rest);
        while let (Some(Token::Bulk(slots)), Some(Token::Int(number)), Some(Token::Bulk(string))) =
            (take(), take(), take())
            && *covered.get_or_insert(slots) == slots
            && let Some(number) = parse_int(number)
        {
            shards.push((number as u64, reply.slice_ref(string)));
        }
        match covered.and_then(parse_slots) {
            Some(covered) if shards.len() * 3 == elements => Ok(Part { covered, shards }),
            _ => Err(Error::from_static(
                "ERR cannot parse the reply of another group",
            )),
        }
    }
}

fn parse_slots(text: &[u8]) -> Option<SlotSet> {
    str::from_utf8(text).ok()?.parse().ok()
}

/// The state of one client command.
struct FanOut {
    forwarding: Rc<Forwarding>,
    /// Whom the command logs name. Its protocol is that of the parts, RESP2.
    client: Caller,
    db: u8,
    durability: Durability,
    /// See [`Forwarder::push`](super::forwarder::Forwarder::push).
    is_overdue: bool,
    /// A part has failed after waiting for its group's quorum.
    has_timed_out: bool,
    /// The slots that the last [`FanOut::cover`] has not covered.
    remaining: SlotSet,
    write_positions: Vec<(u16, u64)>,
}

impl FanOut {
    fn new(forwarding: &Rc<Forwarding>) -> FanOut {
        FanOut {
            forwarding: forwarding.clone(),
            client: internal_caller(0),
            db: 0,
            durability: Durability::Low,
            is_overdue: false,
            has_timed_out: false,
            remaining: SlotSet::all(),
            write_positions: Vec::new(),
        }
    }

    /// Runs the internal command `id` on each of `slots` exactly once.
    ///
    /// # Errors
    /// A part failed, or some slots stayed uncovered for `no-quorum-timeout`. No part is in flight then.
    async fn cover(
        &mut self,
        slots: &SlotSet,
        id: u16,
        arguments: &[&[u8]],
    ) -> Result<Vec<Part>, Failure> {
        let timeout_ms = self.forwarding.node.rpc().sequencer.no_quorum_timeout().0;
        let mut backoff = Backoff::new(
            Deadline::in_ms(timeout_ms),
            FORWARD_BACKOFF_MS_MIN,
            FORWARD_BACKOFF_MS_MAX,
        );
        let (mut parts, mut owned_sets) = (Vec::new(), Vec::new());
        self.remaining = slots.clone();
        loop {
            let requested = divide(
                &self.remaining,
                std::mem::take(&mut owned_sets),
                &self.forwarding.node.map(),
            );
            let sent = join_all(
                requested
                    .iter()
                    .map(|slots| self.send_part(slots, id, arguments)),
            );
            let mut failure = None;
            for reply in sent.await {
                self.has_timed_out |= reply.has_timed_out;
                let bytes = reply.result.map_err(Failure::from);
                match bytes.and_then(|bytes| Ok(Part::parse(&bytes)?)) {
                    Ok(part) if !part.covered.is_subset(&self.remaining) => {
                        let text =
                            "ERR another group has replied for slots that it was not asked about";
                        failure.get_or_insert(Error::from_static(text).into());
                    }
                    Ok(part) if !part.covered.is_empty() => {
                        self.remaining = self.remaining.difference(&part.covered);
                        self.write_positions.extend(reply.write_position);
                        parts.push(part);
                    }
                    Ok(part) if id == FLUSH_ID => owned_sets.extend(parse_slots(&part.shards[0].1)),
                    Ok(_) => {}
                    Err(error) if failure.is_none() || error.is_uncertain() => {
                        failure = Some(error)
                    }
                    Err(_) => {}
                }
            }
            match failure {
                Some(error) => return Err(error),
                #[cfg(feature = "sim")]
                None if rt::sim::has_bug(rt::sim::Bug::SkipCoverageCheck) => return Ok(parts),
                None if self.remaining.is_empty() => return Ok(parts),
                None => {}
            }
            backoff.postpone(self.earliest_deadline());
            let Some(delay) = backoff.next_delay(clock::monotonic_ms()) else {
                let message = format!("slots {} are changing their owner", self.remaining);
                return Err(ErrorCode::TryAgain.with(message).into());
            };
            rt::sleep(delay).await;
        }
    }

    fn earliest_deadline(&self) -> Deadline {
        let map = self.forwarding.node.map();
        self.forwarding.earliest_deadline(map.ids())
    }

    fn send_part(
        &self,
        slots: &SlotSet,
        id: u16,
        arguments: &[&[u8]],
    ) -> impl Future<Output = ForwardedCommandReply> + use<> {
        let (text, mut command) = (slots.to_string(), Vec::new());
        let arguments = [&[text.as_bytes()], arguments].concat();
        mutation::write_slices(
            &mut command,
            id,
            mutation::NO_SINGLE_SLOT,
            self.db,
            &arguments,
        );
        let (slot, durability) = (
            slots.first().expect("a part has slots"),
            (id == FLUSH_ID).then_some(self.durability),
        );
        self.forwarding
            .forward_part(slot, command, durability, self.client, self.is_overdue)
    }
}

/// Divides `slots` into disjoint sets, one for each owner. The sets that groups have reported as their own come first,
/// since the map may be older.
fn divide(slots: &SlotSet, mut owned_sets: Vec<SlotSet>, map: &GroupMap) -> Vec<SlotSet> {
    let (mut rest, mut parts) = (slots.clone(), Vec::new());
    while let Some(first) = rest.first() {
        let routed =
            || Some(map.routed_slots(map.owner_of(first))).filter(|slots| slots.contains(first));
        let owned = owned_sets.pop().or_else(routed);
        let part = owned.map_or_else(|| rest.clone(), |owned| owned.intersection(&rest));
        if !part.is_empty() {
            rest = rest.difference(&part);
            parts.push(part);
        }
    }
    let count: usize = parts.iter().map(SlotSet::count).sum();
    assert_eq!(count, slots.count(), "every slot is in exactly one part");
    parts
}

/// Runs a command whose placement is `AllSlots`. Its connection has no other request in flight.
pub fn start(
    forwarding: &Rc<Forwarding>,
    transactions: &Rc<Transactions>,
    command: ForwardedCommand,
    is_overdue: bool,
) {
    let transactions = transactions.clone();
    let mut fan_out = FanOut {
        client: Caller {
            protocol: Protocol::Resp2,
            ..command.caller
        },
        durability: command.durability,
        is_overdue,
        ..FanOut::new(forwarding)
    };
    rt::spawn(async move {
        let caller = command.caller;
        let reply = match fan_out
            .run(&transactions, &command.command, caller.protocol)
            .await
        {
            Ok(reply) => ForwardedCommandReply {
                fan_out_write_positions: fan_out.write_positions,
                ..ForwardedCommandReply::new(caller, reply.into())
            },
            Err(error) => ForwardedCommandReply {
                has_timed_out: fan_out.has_timed_out,
                ..ForwardedCommandReply::failed(caller, error)
            },
        };
        fan_out.forwarding.push_reply(reply);
    });
}
