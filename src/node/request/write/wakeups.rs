//! Keeps a pipeline from removing what it has pushed before the blocked clients get it.
//!
//! Redis serves a blocked client right after the push. Here its retry follows the push's whole batch, and the push's reply
//! waits for that retry (`shard/waiting/`). So a write that may remove data from a key with a waiter is held until its
//! connection's earlier pushes are answered. Other writes pass, because the waiter may still be ordered after them.
//!
//! Two rules keep a pipeline from being served one command at a time:
//! - Only the waiters count that had blocked when the request arrived.
//! - A script does not wait for a script. What either does is unknown, and queue libraries pipeline them.

use crate::base::limits::WAKEUP_MS_MAX;
use crate::client::{Client, PushesInFlight};
use crate::command::{
    Flags, Group, Route, Spec, decode_queued_command, for_each_db_key_without_catalog,
};
use crate::net::resp::{Args, parse_int};
use crate::shard::WaitedKeys;

/// What a write may do to the keys that clients are blocked on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Effect {
    /// An upper bound on the elements that it adds.
    added: u32,
    /// It removes nothing while the key has got at most this many new elements.
    spared: u32,
    is_script: bool,
}

const NO_EFFECT: Effect = Effect {
    added: 0,
    spared: u32::MAX,
    is_script: false,
};

/// Whether a write must wait for its connection's earlier ones. If not, it counts as one of them.
#[inline]
pub(in crate::node::request) fn must_await_waiters(
    waited: &WaitedKeys,
    client: &mut Client,
    (spec, args): (&Spec, Args<'_>),
    now_ms: u64,
) -> bool {
    if client.blocking.pushes.is_empty() && (!spec.may_unblock_clients() || waited.is_empty()) {
        return false;
    }
    let effect = effect_on_waiters(waited, client, (spec, client.session.db, args), now_ms);
    hold_or_record(client, effect)
}

/// Whether a write may wake a blocked client of this node. It must then take the path on which its reply waits for that.
pub(in crate::node::request) fn may_wake_waiter(
    waited: &WaitedKeys,
    client: &Client,
    (spec, args): (&Spec, Args<'_>),
    now_ms: u64,
) -> bool {
    spec.writes()
        && spec.may_unblock_clients()
        && effect_on_waiters(waited, client, (spec, client.session.db, args), now_ms) != NO_EFFECT
}

/// Like [`must_await_waiters`], for the client's queued transaction.
pub(in crate::node::request) fn must_transaction_await_waiters(
    waited: &WaitedKeys,
    client: &mut Client,
    now_ms: u64,
) -> bool {
    let Some(transaction) = client
        .session
        .transaction
        .as_ref()
        .filter(|_| !waited.is_empty())
    else {
        return false;
    };
    let (mut sum, mut spans) = (NO_EFFECT, Vec::new());
    for queued in &transaction.queued_commands {
        if let Some(command) =
            decode_queued_command(queued, &mut spans).filter(|(spec, ..)| spec.writes())
        {
            let effect = effect_on_waiters(waited, client, command, now_ms);
            sum = Effect {
                added: sum.added.saturating_add(effect.added),
                spared: sum.spared.min(effect.spared),
                is_script: sum.is_script || effect.is_script,
            };
        }
    }
    hold_or_record(client, sum)
}

fn hold_or_record(client: &mut Client, effect: Effect) -> bool {
    let earlier = match client.has_ordered_request_in_flight() {
        true => client.blocking.pushes,
        false => PushesInFlight::default(),
    };
    let elements = earlier.elements.saturating_add(effect.added);
    let must_wait = !earlier.is_empty() && elements.max(1) > effect.spared
        || effect.is_script && earlier.elements > 0;
    match must_wait {
        true => client.hold_requests_until_answered(),
        false => {
            let has_script = earlier.has_script || effect.is_script;
            client.blocking.pushes = PushesInFlight {
                elements,
                has_script,
            };
        }
    }
    must_wait
}

fn effect_on_waiters(
    waited: &WaitedKeys,
    client: &Client,
    (spec, db, args): (&Spec, u8, Args<'_>),
    now_ms: u64,
) -> Effect {
    let (mut has_waiter, by_ms) = (
        matches!(spec.route, Route::WriteAll(_)),
        client.backlog.arrived_by_ms(),
    );
    if waited.is_empty() {
        return NO_EFFECT;
    }
    for_each_db_key_without_catalog(spec, db, args, &mut |db, key| {
        has_waiter = has_waiter || waited.has_waiter(db, key, by_ms);
    });
    match has_waiter {
        true => effect_of(spec, args, now_ms as i64),
        false => NO_EFFECT,
    }
}

fn effect_of(spec: &Spec, args: Args<'_>, now_ms: i64) -> Effect {
    if spec.group == Group::Scripting {
        return Effect {
            is_script: true,
            ..NO_EFFECT
        };
    }
    let number = |index| args.try_get(index).and_then(parse_int).unwrap_or(0);
    let count = |number: i64| number.clamp(0, u32::MAX.into()) as u32;
    let all_if = |is_harmless: bool| if is_harmless { u32::MAX } else { 0 };
    let (added, spared) = match spec.name {
        "lpush" | "rpush" | "lpushx" | "rpushx" | "linsert" | "zadd" | "zincrby" => {
            (args.len() as u32 - 2, u32::MAX)
        }
        "xadd" => (1, entries_spared(args, now_ms)),
        "xtrim" => (0, entries_spared(args, now_ms)),
        "ltrim" => match (number(2), number(3)) {
            (0, last) => (0, count(last.saturating_add(1))),
            (first, -1) => (0, count(first.saturating_neg())),
            _ => (0, 0),
        },
        "expire" => (0, all_if(number(2).saturating_mul(1000) >= WAKEUP_MS_MAX)),
        "pexpire" => (0, all_if(number(2) >= WAKEUP_MS_MAX)),
        "expireat" => (
            0,
            all_if(number(2).saturating_mul(1000) >= now_ms + WAKEUP_MS_MAX),
        ),
        "pexpireat" => (0, all_if(number(2) >= now_ms + WAKEUP_MS_MAX)),
        "persist" | "xack" | "xclaim" | "xautoclaim" => (0, u32::MAX),
        "del" | "unlink" | "lrem" | "flushall" | "flushdb" => (0, 0),
        name if name.starts_with("zrem") || spec.flags.has(Flags::POP) => (0, 0),
        _ => (spec.may_unblock_clients().into(), 0),
    };
    Effect {
        added,
        spared,
        is_script: false,
    }
}

/// How many new entries the trimming of an `XADD` or `XTRIM` spares.
fn entries_spared(args: Args<'_>, now_ms: i64) -> u32 {
    /// The key, and `XADD`'s other options with their values, may come first.
    const STRATEGY_INDEX_MAX: usize = 7;
    let mut options =
        (2..args.len().min(STRATEGY_INDEX_MAX + 1)).take_while(|index| args.get(*index) != b"*");
    let Some(index) = options.find(|index| args.is(*index, "maxlen") || args.is(*index, "minid"))
    else {
        return u32::MAX;
    };
    let threshold = args
        .iter_from(index + 1)
        .find(|arg| !matches!(*arg, b"~" | b"="));
    let threshold = threshold.and_then(|text| parse_int(text.split(|byte| *byte == b'-').next()?));
    let has_time_id = args.iter_from(index).any(|arg| arg == b"*");
    match threshold {
        Some(length) if args.is(index, "maxlen") => length.clamp(0, u32::MAX.into()) as u32,
        Some(id_ms) if has_time_id && id_ms <= now_ms - WAKEUP_MS_MAX => u32::MAX,
        _ => 0,
    }
}
