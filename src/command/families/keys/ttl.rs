//! Key expiry: `EXPIRE`, `TTL`, `PERSIST` and their variants.

use crate::command::context::Context;
use crate::command::expiry::{ExpiryCondition, TimeUnit, invalid_time_error, reported_expiry_ms};
use crate::command::spec::{Handler, Outcome};
use crate::net::resp::{Args, Error, Reply, parse_int};

use super::super::hash::remove_expired_fields;

/// Parses the `NX`, `XX`, `GT` and `LT` options.
fn parse_conditions(args: Args<'_>) -> Result<Vec<ExpiryCondition>, Error> {
    let conditions = args.iter_from(3).map(|option| {
        ExpiryCondition::from_option(option).ok_or_else(|| {
            let option = String::from_utf8_lossy(option);
            Error::new(format!("ERR Unsupported option {option}"))
        })
    });
    let conditions = conditions.collect::<Result<Vec<ExpiryCondition>, Error>>()?;
    let has = |condition| conditions.contains(&condition);
    if has(ExpiryCondition::Absent) && conditions.iter().any(|one| *one != ExpiryCondition::Absent)
    {
        return Err(Error::from_static(
            "ERR NX and XX, GT or LT options at the same time are not compatible",
        ));
    }
    if has(ExpiryCondition::Later) && has(ExpiryCondition::Earlier) {
        return Err(Error::from_static(
            "ERR GT and LT options at the same time are not compatible",
        ));
    }
    Ok(conditions)
}

pub(super) fn expire<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    update_expiry(context, args, TimeUnit::Seconds, "expire")
}

pub(super) fn pexpire<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    update_expiry(context, args, TimeUnit::Milliseconds, "pexpire")
}

pub(super) fn expireat<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    update_expiry(context, args, TimeUnit::UnixSeconds, "expireat")
}

pub(super) fn pexpireat<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    update_expiry(context, args, TimeUnit::UnixMilliseconds, "pexpireat")
}

fn update_expiry<'k>(
    context: &'k mut Context<'_>,
    args: Args<'_>,
    unit: TimeUnit,
    command: &str,
) -> Outcome<'k> {
    let key = args.get(1);
    let conditions = parse_conditions(args)?;
    let time = parse_int(args.get(2)).ok_or(Error::NOT_INTEGER)?;
    let at_ms = unit
        .to_unix_ms(time, context.now_ms)
        .ok_or_else(|| invalid_time_error(command))?;
    let Some(entry) = context.peek_entry(key) else {
        return Ok(Reply::Int(0));
    };
    let before_ms = Some(reported_expiry_ms(context, entry.expires_at_ms()))
        .filter(|before_ms| *before_ms != 0);
    if !conditions
        .iter()
        .all(|option| option.allows(before_ms, at_ms))
    {
        return Ok(Reply::Int(0));
    }
    match u64::try_from(at_ms) {
        Ok(at_ms) if at_ms > context.now_ms => context.set_expiry(key, at_ms),
        _ => {
            context.purge_pops(context.db, key);
            context.remove(key);
        }
    }
    Ok(Reply::Int(1))
}

pub(super) fn persist<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let entry = context.peek_entry(args.get(1));
    let is_volatile = entry.is_some_and(|entry| entry.expires_at_ms() != 0);
    if is_volatile {
        context.set_expiry(args.get(1), 0);
    }
    Ok(Reply::int_from_bool(is_volatile))
}

pub(super) fn ttl<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let now_ms = context.now_ms;
    expiry_reply(context, args, |at_ms| round_to_seconds(at_ms - now_ms))
}

pub(super) fn pttl<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let now_ms = context.now_ms;
    expiry_reply(context, args, |at_ms| at_ms - now_ms)
}

pub(super) const EXPIRETIME: Handler =
    |context, args| expiry_reply(context, args, round_to_seconds);
pub(super) const PEXPIRETIME: Handler = |context, args| expiry_reply(context, args, |at_ms| at_ms);

/// Replies with the key's expiry mapped by `convert`, -1 if it has none, or -2 if the key is missing.
fn expiry_reply<'k>(
    context: &Context<'_>,
    args: Args<'_>,
    convert: impl Fn(u64) -> u64,
) -> Outcome<'k> {
    Ok(Reply::Int(match context.entry(args.get(1)) {
        None => -2,
        Some(entry) if entry.expires_at_ms() == 0 => -1,
        Some(entry) => convert(reported_expiry_ms(context, entry.expires_at_ms())) as i64,
    }))
}

fn round_to_seconds(time_ms: u64) -> u64 {
    (time_ms + 500) / 1000
}

/// `__evict key version`: an internal command that the leader proposes to evict a key. `version` (8 bytes,
/// little-endian) is the key's modification version at the time when the leader chose it. A key that has changed since
/// then is kept.
pub(super) fn evict<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let version = args.get(2).try_into().map(u64::from_le_bytes);
    let version = version.map_err(|_| Error::SYNTAX)?;
    let is_evicted = context.write_handle().evict(args.get(1), version);
    Ok(Reply::count(is_evicted.into()))
}

/// `__touch key ..`: an internal command that reports the keys that a follower's clients have read. The handler only
/// counts them: `command/runner.rs` records the access for LRU and LFU eviction, as it does for any read.
pub(super) fn touch<'k>(_context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    Ok(Reply::count(args.len() - 1))
}

/// `__expire key ..`: an internal command that the leader proposes for keys that it found expired. A key that has been
/// set again since then is kept.
pub(super) fn remove_expired_keys<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let mut removed = 0;
    for key in args.iter_from(1) {
        removed += match context.write_handle().remove_expired(key) {
            true => 1,
            // The key is live, but may be a hash with expired fields.
            false => remove_expired_fields(context, key).unwrap_or(0),
        };
    }
    Ok(Reply::count(removed))
}
