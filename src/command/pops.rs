//! Returning popped elements that reached no client.
//!
//! The client's node logs each pop with an id ([`Trailer::PopId`]), and every replica keeps the elements
//! (`data/keyspace/unconfirmed_pops.rs`) until one of three commands settles the pop:
//!
//! | command | logged by | effect |
//! |---|---|---|
//! | `__confirm` | the client's node, once it has the reply | drops the elements |
//! | `__return` | the client's node, if no client gets the reply | puts them back; cancels a pop that has not run |
//! | `__redeliver` | the leader, after a timeout | puts them back with `pop-redelivery`; otherwise drops them |
//!
//! All three are idempotent, so they are repeated after an unknown outcome. Elements go back through an ordinary
//! `LPUSH`, `RPUSH` or `ZADD NX`, which blocked clients, notifications, the change feed and Redis replicas see. A push
//! that creates its key again also restores the expiry that the key had at the pop. A command that deletes or replaces
//! the key drops its pops ([`Context::purge_pops`]), as it would have removed their elements.
//!
//! Only top-level commands with [`Flags::POP`] are covered. A transaction or script may already have acted on an
//! element. The exception is the transaction that a node makes of a blocking pop over several slots (`wait_parts.rs`).

use std::ops::RangeInclusive;

use crate::base::error::ErrorCode;
use crate::base::limits::POP_RETURN_BYTES_MAX;
use crate::base::slot::{SlotRange, slot_of};
use crate::base::slot_set::SlotSet;
use crate::catalog::version;
use crate::data::keyspace::{Database, UnconfirmedPops};
use crate::data::value::chunk::{CancelledPop, PopInfo, PopRecord, PopSource};
use crate::net::resp::{
    Args, Error, Failure, OwnedArgs, Protocol, Reply, Token, encode, parse_int,
};

use super::context::Context;
use super::mutation::{self, MutationHeader, NO_SINGLE_SLOT, Trailer};
use super::resolve::built_in_command;
use super::script_calls::RunNested;
use super::spec::{Combine, Flags, Group, KeyScope, Keys, Outcome, Route, Spec};
use super::transaction::RunQueued;

/// Id of `__return slots ids`. `slots` holds the first and the last slot of the pops' keys, of 2 bytes each. `ids` holds
/// sorted ranges: a first and a last id of 8 bytes each.
pub const RETURN_ID: u16 = 147;

/// Id of `__confirm slots ids`, with the arguments of `__return`.
pub const CONFIRM_ID: u16 = 148;

/// Id of `__redeliver redeliver-ms drop-ms`; see [`PopCutoffs`].
pub const REDELIVER_ID: u16 = 149;

/// The reply to a pop that reaches the log after its `__return`.
pub fn cancelled_reply() -> Reply<'static> {
    Failure::from(ErrorCode::TryAgain.with("the pop was cancelled")).into_reply()
}

/// Makes the sender repeat the command in the groups that serve the slots now.
const SLOTS_MOVED_ERROR: Error =
    Error::from_static("TRYAGAIN the slots of these pops belong to another group");

/// Makes the sender repeat `__return`.
const SLOT_LOCKED_ERROR: Error =
    Error::from_static("TRYAGAIN the slot of one of these pops is locked");

const fn spec(id: u16, name: &'static str, summary: &'static str) -> Spec {
    Spec {
        keys: Keys::Custom(|_, _| KeyScope::All),
        version: version::THIRD,
        complexity: "O(N) for N unconfirmed pops",
        summary,
        ..Spec::for_single_key(Group::Generic, id, name, 3, Flags::WRITE)
    }
}

pub(super) const SPECS: &[Spec] = &[
    spec(
        RETURN_ID,
        "__return",
        "Puts back the elements of pops whose replies reached no client. Internal.",
    ),
    Spec {
        keys: Keys::None,
        route: Route::WriteAll(Combine::Unsynchronized),
        handler: Some(confirm),
        ..spec(
            CONFIRM_ID,
            "__confirm",
            "Records that popped elements were sent to their clients. Internal.",
        )
    },
    spec(
        REDELIVER_ID,
        "__redeliver",
        "Settles the pops that have stayed unconfirmed; proposed by the leader.",
    ),
];

/// The latest times of the pops that `__redeliver` settles.
#[derive(Debug, Clone, Copy)]
pub struct PopCutoffs {
    /// For the pops that ran under `pop-redelivery`, whose elements go back.
    pub redeliver_ms: u64,
    /// For all other pops, and for cancellations, which are dropped.
    pub drop_ms: u64,
}

impl PopCutoffs {
    /// Whether `__redeliver` has anything to settle in the group that serves `slots`. O(pops).
    pub fn is_any_overdue(self, pops: &UnconfirmedPops, slots: &SlotSet) -> bool {
        let oldest_cancellation_ms = pops.oldest_cancellation_ms();
        oldest_cancellation_ms.is_some_and(|at_ms| at_ms <= self.drop_ms)
            || pops
                .iter()
                .any(|pop| self.is_overdue(&pop.info) && slots.contains(slot_of(pop.key)))
    }

    /// Appends the `__redeliver` command to `out`.
    pub fn write_command(self, out: &mut Vec<u8>) {
        let [redeliver, drop] = [self.redeliver_ms, self.drop_ms].map(|ms| ms.to_string());
        let args = [redeliver.as_bytes(), drop.as_bytes()];
        mutation::write_slices(out, REDELIVER_ID, NO_SINGLE_SLOT, 0, &args);
    }

    fn is_overdue(self, pop: &PopInfo) -> bool {
        match pop.is_redelivered {
            true => pop.popped_ms <= self.redeliver_ms,
            false => pop.popped_ms <= self.drop_ms,
        }
    }
}

/// Encodes `__confirm` or `__return` for the sorted `ids` of pops whose keys are in `slots`.
pub fn encode_settlement(
    command_id: u16,
    slots: RangeInclusive<u16>,
    ids: impl Iterator<Item = u64>,
) -> Vec<u8> {
    let mut ranges: Vec<[u64; 2]> = Vec::new();
    for id in ids {
        match ranges.last_mut() {
            Some([_, last]) if id - *last <= 1 => *last = id,
            _ => ranges.push([id, id]),
        }
    }
    let ranges = Vec::from_iter(ranges.iter().flatten().flat_map(|id| id.to_le_bytes()));
    let slots = [slots.start().to_le_bytes(), slots.end().to_le_bytes()];
    let (mut command, args) = (Vec::new(), [slots.as_flattened(), &ranges]);
    mutation::write_slices(&mut command, command_id, NO_SINGLE_SLOT, 0, &args);
    command
}

/// The id under which the pop at the start of `bytes` awaits confirmation, if it has one.
#[inline]
pub fn pop_id(bytes: &[u8], header: MutationHeader) -> Option<u64> {
    let id = mutation::trailer(bytes, header, Trailer::PopId)?;
    Some(u64::from_le_bytes(id.try_into().ok()?))
}

/// Replaces the id of the pop in `command`, which must have one.
pub fn replace_pop_id(command: &mut [u8], id: u64) {
    let header = mutation::parse_header(command).expect("an encoded command");
    let old = mutation::trailer(command, header, Trailer::PopId).expect("a pop with an id");
    let start = old.as_ptr().addr() - command.as_ptr().addr();
    command[start..start + size_of::<u64>()].copy_from_slice(&id.to_le_bytes());
}

/// The expiries of a pop's keys before it runs, since it may delete the one that it takes from.
#[derive(Default)]
pub struct KeyExpiries<'a>(Vec<(&'a [u8], u64)>);

impl<'a> KeyExpiries<'a> {
    #[inline]
    pub fn read(database: &Database, spec: &Spec, args: Args<'a>) -> Self {
        let mut expiries = Vec::new();
        if database.volatile_keys() > 0 {
            spec.for_each_key(args, |index| {
                let at_ms = database
                    .peek(args.get(index), 0)
                    .map_or(0, |entry| entry.expires_at_ms());
                expiries.extend((at_ms != 0).then(|| (args.get(index), at_ms)));
            });
        }
        KeyExpiries(expiries)
    }

    /// 0 if the key has no expiry.
    pub fn of(&self, key: &[u8]) -> u64 {
        let found = self.0.iter().find(|(name, _)| *name == key);
        found.map_or(0, |(_, at_ms)| *at_ms)
    }
}

/// Keeps the elements in a pop's reply, unless there are none, or too many to put back. O(bytes).
#[inline]
pub fn keep_elements(
    pops: &mut UnconfirmedPops,
    info: impl FnOnce(&[u8]) -> PopInfo,
    (spec, args): (&Spec, Args<'_>),
    reply: &Reply<'_>,
) {
    let (key, items) = match reply {
        _ if spec.is_single_key() => (args.get(1), std::slice::from_ref(reply)),
        Reply::Array(items) => match items.split_first() {
            Some((Reply::Bulk(key), items)) => (&key[..], items),
            _ => return,
        },
        _ => return,
    };
    if (1..=POP_RETURN_BYTES_MAX).contains(&encoded_bytes_max(items)) {
        pops.push(info(key), key, |out| append_strings(items, out));
    }
}

/// Runs the pop `id`, which has one key and is queued in a transaction. A cancelled one finds nothing.
#[cold]
pub(super) fn run_queued_pop(
    context: &mut Context<'_>,
    id: u64,
    (spec, db, args): (&'static Spec, u8, Args<'_>),
    run: &mut impl RunQueued,
) -> Reply<'static> {
    if context.dataset.unconfirmed_pops().is_cancelled(id) {
        return Reply::NullArray;
    }
    let mut key = &[][..];
    spec.for_each_key(args, |index| key = args.get(index));
    let entry = context.dataset.peek(db.into(), key, context.now_ms);
    let info = PopInfo {
        id,
        expires_at_ms: entry.map_or(0, |entry| entry.expires_at_ms()),
        version: context.version,
        popped_ms: context.now_ms,
        db,
        source: source(spec, args),
        is_redelivered: context.catalog.redelivers_pops(),
    };
    let reply = run(context, spec, db, args);
    context.on_shard_of(key, |owner| {
        keep_elements(
            owner.dataset.unconfirmed_pops(),
            |_| info,
            (spec, args),
            &reply,
        );
    });
    reply
}

/// The first string in a pop's encoded reply, if it took any elements. For a pop with several keys, that is the key.
#[inline]
pub fn first_string(reply: &[u8]) -> Option<&[u8]> {
    strings(reply).next()
}

/// Where a pop with valid arguments takes its elements.
#[inline]
pub fn source(spec: &Spec, args: Args<'_>) -> PopSource {
    let is_left_after_keys = |numkeys_index: usize| {
        let keys = parse_int(args.get(numkeys_index)).unwrap_or(0);
        args.is(numkeys_index + 1 + keys as usize, "left")
    };
    match spec.name {
        _ if spec.group == Group::SortedSet => PopSource::SortedSet,
        "lpop" | "blpop" => PopSource::ListHead,
        "lmpop" if is_left_after_keys(1) => PopSource::ListHead,
        "blmpop" if is_left_after_keys(2) => PopSource::ListHead,
        _ => PopSource::ListTail,
    }
}

/// Whether the command puts elements back. It needs all keyspaces of its Raft group, and nothing of other groups.
pub fn puts_elements_back(spec: &Spec) -> bool {
    matches!(spec.id, RETURN_ID | REDELIVER_ID)
}

fn confirm<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let ranges = decode_ranges(args.get(2));
    context.dataset.unconfirmed_pops().confirm(&ranges);
    check_slots(context, args.get(1))
}

/// Runs `__return`.
pub(super) fn return_pops(
    context: &mut Context<'_>,
    args: Args<'_>,
    nested: &mut impl RunNested,
) -> Outcome<'static> {
    let ids = Vec::from_iter(decode_ranges(args.get(2)).into_iter().flatten());
    let mut found = put_back(context, nested, |pop| {
        ids.binary_search(&pop.id).is_ok().then_some(true)
    });
    found.sort_unstable();
    // The other pops found nothing, were returned before, or are still on their way to the log.
    let (cancelled_ms, catalog, mut is_any_locked) = (context.now_ms, context.catalog, false);
    for_each_shard(context, |pops| {
        is_any_locked |= catalog.locked_slots().is_some_and(|locked| {
            pops.iter().any(|pop| {
                ids.binary_search(&pop.info.id).is_ok() && locked.contains(slot_of(pop.key))
            })
        });
        for &id in ids.iter().filter(|id| found.binary_search(id).is_err()) {
            pops.cancel(CancelledPop { id, cancelled_ms });
        }
    });
    match is_any_locked {
        true => Err(SLOT_LOCKED_ERROR),
        false => check_slots(context, args.get(1)),
    }
}

/// Runs `__redeliver`.
pub(super) fn redeliver(
    context: &mut Context<'_>,
    args: Args<'_>,
    nested: &mut impl RunNested,
) -> Outcome<'static> {
    let time_ms = |index| parse_int(args.get(index)).ok_or(Error::NOT_INTEGER);
    let cutoffs = PopCutoffs {
        redeliver_ms: time_ms(1)? as u64,
        drop_ms: time_ms(2)? as u64,
    };
    put_back(context, nested, |pop| {
        cutoffs.is_overdue(pop).then_some(pop.is_redelivered)
    });
    // A lock that has outlasted an outage of this group may hold a pop that must stay cancelled.
    let old_ms = cutoffs.drop_ms.midpoint(context.now_ms);
    let mut locks = context.catalog.locks();
    if !locks.any(|lock| lock.attempt.is_revocable && lock.locked_ms <= old_ms) {
        for_each_shard(context, |pops| pops.expire_cancellations(cutoffs.drop_ms));
    }
    Ok(Reply::Ok)
}

/// Removes the pops in served, unlocked slots for which `goes_back` returns a value, and returns their ids. If it is
/// true, the elements go back: those of the newest pop first, which restores the order of a list. They are dropped if
/// the key has expired or now holds another type, if its database has become eventual, or if the cluster replicates from
/// another server.
fn put_back(
    context: &mut Context<'_>,
    nested: &mut impl RunNested,
    goes_back: impl Fn(&PopInfo) -> Option<bool>,
) -> Vec<u64> {
    let catalog = context.latest_catalog();
    let (slots, is_replica) = (catalog.unlocked_slots(), catalog.has_active_source());
    let eventual_dbs = catalog.eventually_consistent_db_mask();
    let (mut ids, mut pushes) = (Vec::new(), Vec::new());
    for_each_shard(context, |pops| {
        pops.remove(|pop| {
            let verdict = goes_back(&pop.info).filter(|_| slots.contains(slot_of(pop.key)));
            ids.extend(verdict.map(|_| pop.info.id));
            if verdict == Some(true) && !is_replica && eventual_dbs >> pop.info.db & 1 == 0 {
                pushes.push((pop.info, push_command(pop)));
            }
            verdict.is_some()
        })
    });
    pushes.sort_unstable_by_key(|(pop, _)| (pop.version, pop.id));
    for (pop, (spec, args)) in pushes.into_iter().rev() {
        let (key, now_ms) = (args.args().get(1), context.now_ms);
        let needs_expiry =
            pop.expires_at_ms != 0 && context.dataset.peek(pop.db.into(), key, now_ms).is_none();
        if needs_expiry && pop.expires_at_ms <= now_ms {
            continue;
        }
        nested.run(context, spec, pop.db, args.args());
        if needs_expiry {
            let at_ms = pop.expires_at_ms.to_string();
            let expire = OwnedArgs::new([b"pexpireat", key, at_ms.as_bytes()]);
            nested.run(
                context,
                built_in_command("pexpireat"),
                pop.db,
                expire.args(),
            );
        }
    }
    ids
}

fn for_each_shard(context: &mut Context<'_>, mut visit: impl FnMut(&mut UnconfirmedPops)) {
    context.for_each_shard(|one| visit(one.dataset.unconfirmed_pops()));
}

/// The command that undoes a pop. A member that was added again meanwhile keeps its new score.
fn push_command(pop: PopRecord<'_>) -> (&'static Spec, OwnedArgs) {
    let (name, option) = match pop.info.source {
        PopSource::ListHead => ("lpush", None),
        PopSource::ListTail => ("rpush", None),
        PopSource::SortedSet => ("zadd", Some(&b"NX"[..])),
    };
    // Reversing restores the order of a list, and puts each score before its member.
    let strings: Vec<&[u8]> = strings(pop.elements).collect();
    let head = [name.as_bytes(), pop.key].into_iter().chain(option);
    (
        built_in_command(name),
        OwnedArgs::new(head.chain(strings.into_iter().rev())),
    )
}

fn decode_ranges(bytes: &[u8]) -> Vec<RangeInclusive<u64>> {
    let (ids, _) = bytes.as_chunks();
    let range =
        |[first, last]: &[[u8; 8]; 2]| u64::from_le_bytes(*first)..=u64::from_le_bytes(*last);
    ids.as_chunks().0.iter().map(range).collect()
}

fn check_slots(context: &Context<'_>, encoded_slots: &[u8]) -> Outcome<'static> {
    let served = context.latest_catalog().active_slots();
    let slots = Vec::from_iter(
        encoded_slots
            .as_chunks()
            .0
            .iter()
            .map(|slot| u16::from_le_bytes(*slot)),
    );
    let span = |(first, last): (&u16, &u16)| {
        SlotSet::from(SlotRange {
            start: *first,
            end: last.saturating_add(1),
        })
    };
    let is_served =
        |bounds| !context.latest_catalog().is_partitioned() || span(bounds).is_subset(served);
    match slots.first().zip(slots.last()).is_none_or(is_served) {
        true => Ok(Reply::Ok),
        false => Err(SLOTS_MOVED_ERROR),
    }
}

/// An upper bound on what [`append_strings`] appends; 0 if there are no strings.
fn encoded_bytes_max(items: &[Reply<'_>]) -> usize {
    /// Covers the framing of a bulk string, and the digits of a score.
    const OVERHEAD_BYTES: usize = 40;
    let bytes = |item: &Reply<'_>| match item {
        Reply::Array(items) => encoded_bytes_max(items),
        Reply::Bulk(string) => string.len() + OVERHEAD_BYTES,
        Reply::Double(_) => OVERHEAD_BYTES,
        _ => 0,
    };
    items.iter().map(bytes).sum()
}

/// Appends the strings and scores in `items` as bulk strings, however they are nested.
fn append_strings(items: &[Reply<'_>], out: &mut Vec<u8>) {
    for item in items {
        match item {
            Reply::Array(items) => append_strings(items, out),
            Reply::Bulk(_) | Reply::Double(_) => encode(item, Protocol::Resp2, out),
            _ => {}
        }
    }
}

/// The strings and scores in encoded replies, however they are nested.
fn strings(mut encoded: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || Token::take(&mut encoded)).filter_map(|token| match token {
        Token::Bulk(string) | Token::Double(string) => Some(string),
        _ => None,
    })
}
