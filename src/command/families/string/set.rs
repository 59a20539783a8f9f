//! `SET` and its variants, `MSET` and its variants, `GETSET`, `GETDEL` and `GETEX`.

use crate::catalog::Feature;
use crate::command::context::Context;
use crate::command::expiry::{TimeUnit, parse_expiry_ms};
use crate::command::spec::{Outcome, Spec};
use crate::data::value::{StringRef, Text, Value};
use crate::net::resp::{Args, Error, Reply, parse_int};

use super::condition::Comparison;

/// The command whose options [`SetOptions::parse`] parses, since each accepts different ones.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SetCommand {
    Set,
    /// `SET` at cluster version 1, which supports only a single `IFEQ` comparison, not combined with `NX` or `XX`.
    SetV1,
    GetEx,
    MSetEx,
}

/// Options of `SET`, `GETEX` and `MSETEX`.
#[derive(Default)]
struct SetOptions<'a> {
    only_if_absent: bool,
    only_if_present: bool,
    /// `IFEQ` or a similar condition, with its operand.
    comparison: Option<(Comparison, &'a [u8])>,
    returns_old_value: bool,
    keep_ttl: bool,
    persist: bool,
    expiry: Option<(TimeUnit, &'a [u8])>,
}

impl<'a> SetOptions<'a> {
    /// Parses the options from argument `first` on. Conflicting or unknown options are a syntax error.
    fn parse(args: Args<'a>, first: usize, variant: SetCommand) -> Result<SetOptions<'a>, Error> {
        let (writes, is_set) = (
            variant != SetCommand::GetEx,
            matches!(variant, SetCommand::Set | SetCommand::SetV1),
        );
        let mut options = SetOptions::default();
        let mut arg_index = first;
        while arg_index < args.len() {
            let unit = TimeUnit::from_option(args.get(arg_index));
            // Redis accepts `NX` or `XX` after a comparison such as `IFEQ`, and replicates the command in that form.
            let accepts_nx_xx =
                writes && (variant != SetCommand::SetV1 || options.comparison.is_none());
            if accepts_nx_xx && args.is(arg_index, "nx") && !options.only_if_present {
                options.only_if_absent = true;
            } else if accepts_nx_xx && args.is(arg_index, "xx") && !options.only_if_absent {
                options.only_if_present = true;
            } else if is_set && args.is(arg_index, "get") {
                options.returns_old_value = true;
            } else if writes && args.is(arg_index, "keepttl") && options.expiry.is_none() {
                options.keep_ttl = true;
            } else if !writes && args.is(arg_index, "persist") && options.expiry.is_none() {
                options.persist = true;
            } else if let (Some(unit), Some(time)) = (unit, args.try_get(arg_index + 1))
                && !options.keep_ttl
                && !options.persist
                && options.expiry.is_none_or(|(before, _)| before == unit)
            {
                options.expiry = Some((unit, time));
                arg_index += 1;
            } else if let Some(comparison) = Comparison::from_option(args.get(arg_index))
                && let Some(operand) = args.try_get(arg_index + 1)
                && options.accepts_comparison(comparison, variant)
            {
                options.comparison = Some((comparison, operand));
                arg_index += 1;
            } else {
                return Err(Error::SYNTAX);
            }
            arg_index += 1;
        }
        Ok(options)
    }

    /// Whether `comparison` is valid after the options that have been parsed so far.
    fn accepts_comparison(&self, comparison: Comparison, variant: SetCommand) -> bool {
        let before = self.comparison.map(|(before, _)| before);
        let is_known = match variant {
            SetCommand::Set => before.is_none_or(|before| before == comparison),
            SetCommand::SetV1 => before.is_none() && comparison == Comparison::Equal,
            SetCommand::GetEx | SetCommand::MSetEx => false,
        };
        is_known && !self.only_if_absent && !self.only_if_present
    }

    /// Whether the `NX` and `XX` options allow the write, given whether the key `exists`.
    fn allows_write(&self, exists: bool) -> bool {
        match exists {
            true => !self.only_if_absent,
            false => !self.only_if_present,
        }
    }

    /// The requested expiry, in Unix ms; 0 for none.
    fn expires_at_ms(&self, now_ms: u64, command: &str) -> Result<u64, Error> {
        self.expiry.map_or(Ok(0), |(unit, time)| {
            parse_expiry_ms(time, unit, now_ms, command)
        })
    }
}

/// Whether the request is a `SET` or `MSETEX` with `KEEPTTL`.
pub fn keeps_ttl(spec: &Spec, args: Args<'_>) -> bool {
    let options = match spec.name {
        "set" => SetOptions::parse(args, 3, SetCommand::Set),
        "msetex" => {
            pairs_end_index(args).and_then(|end| SetOptions::parse(args, end, SetCommand::MSetEx))
        }
        _ => return false,
    };
    options.is_ok_and(|options| options.keep_ttl)
}

/// Whether a `SET` request has a condition on the current value, such as `IFEQ`.
pub(in crate::command) fn has_comparison(args: Args<'_>) -> bool {
    SetOptions::parse(args, 3, SetCommand::Set).is_ok_and(|options| options.comparison.is_some())
}

pub(super) fn set<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    if args.len() == 3 {
        context.write_handle().set_string(args.get(1), args.get(2));
        return Ok(Reply::Ok);
    }
    let key = args.get(1);
    let variant = match context.supports(Feature::ExtendedCommands) {
        true => SetCommand::Set,
        false => SetCommand::SetV1,
    };
    let options = SetOptions::parse(args, 3, variant)?;
    if context.is_legacy && options.comparison.is_some() {
        return Err(Error::SYNTAX);
    }
    let mut expires_at_ms = options.expires_at_ms(context.now_ms, "set")?;
    let before = if options.returns_old_value {
        Some(
            context
                .read_string(key)?
                .map(|string| string.into_reply().into_owned()),
        )
    } else {
        None
    };
    let entry = context.peek_entry(key);
    let mut is_allowed = options.allows_write(entry.is_some());
    if is_allowed && let Some((comparison, operand)) = options.comparison {
        // As in Redis, a missing key does not count as a keyspace miss here.
        let string = match entry {
            Some(_) => context.read_string(key)?,
            None => None,
        };
        is_allowed = comparison.is_met(string.map(StringRef::as_bytes).as_deref(), operand)?;
    }
    if !is_allowed {
        return Ok(before.flatten().unwrap_or(Reply::Null));
    }
    if options.keep_ttl {
        expires_at_ms = entry.map_or(0, |entry| entry.expires_at_ms());
    }
    store_string(context, key, args.get(2), expires_at_ms);
    Ok(match before {
        Some(before) => before.unwrap_or(Reply::Null),
        None => Reply::Ok,
    })
}

/// Sets `key` to a string that expires at `expires_at_ms` (0 = never). Deletes the key if that time has passed.
fn store_string(context: &mut Context<'_>, key: &[u8], bytes: &[u8], expires_at_ms: u64) {
    if expires_at_ms != 0 && expires_at_ms <= context.now_ms {
        context.remove(key);
    } else {
        context.set(
            key,
            Value::String(Text::from_bytes_detect_int(bytes)),
            expires_at_ms,
        );
    }
}

pub(super) fn setnx<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let is_absent = context.peek_entry(args.get(1)).is_none();
    if is_absent {
        store_string(context, args.get(1), args.get(2), 0);
    }
    Ok(Reply::int_from_bool(is_absent))
}

pub(super) fn setex<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let expires_at_ms = parse_expiry_ms(args.get(2), TimeUnit::Seconds, context.now_ms, "setex")?;
    store_string(context, args.get(1), args.get(3), expires_at_ms);
    Ok(Reply::Ok)
}

pub(super) fn psetex<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let expires_at_ms = parse_expiry_ms(
        args.get(2),
        TimeUnit::Milliseconds,
        context.now_ms,
        "psetex",
    )?;
    store_string(context, args.get(1), args.get(3), expires_at_ms);
    Ok(Reply::Ok)
}

pub(super) fn getset<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let before = context
        .read_string(args.get(1))?
        .map(|string| string.into_reply().into_owned());
    store_string(context, args.get(1), args.get(2), 0);
    Ok(before.unwrap_or(Reply::Null))
}

pub(super) fn getdel<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let Some(string) = context.read_string(args.get(1))? else {
        return Ok(Reply::Null);
    };
    let reply = string.into_reply().into_owned();
    context.remove(args.get(1));
    Ok(reply)
}

pub(super) fn getex<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let key = args.get(1);
    let options = SetOptions::parse(args, 2, SetCommand::GetEx)?;
    let Some(string) = context.read_string(key)? else {
        return Ok(Reply::Null);
    };
    let now_ms = context.now_ms;
    if let Some((unit, time)) = options.expiry {
        let expires_at_ms = parse_expiry_ms(time, unit, now_ms, "getex")?;
        if expires_at_ms <= now_ms {
            let reply = string.into_reply().into_owned();
            context.remove(key);
            return Ok(reply);
        }
        context.set_expiry(key, expires_at_ms);
    } else if options.persist {
        context.set_expiry(key, 0);
    }
    let string = context.peek_string(key)?;
    Ok(string.map_or(Reply::Null, StringRef::into_reply))
}

pub(super) fn mset<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    check_pair_arity(args, "mset")?;
    set_all_pairs(context, args);
    Ok(Reply::Ok)
}

pub(super) fn msetnx<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    check_pair_arity(args, "msetnx")?;
    let mut keys = args.iter_from(1).step_by(2);
    if keys.any(|key| context.peek_entry(key).is_some()) {
        return Ok(Reply::Int(0));
    }
    set_all_pairs(context, args);
    Ok(Reply::Int(1))
}

/// `MSETEX numkeys key value .. [NX | XX] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL]`. Sets either all keys or none.
pub(super) fn msetex<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let end = pairs_end_index(args)?;
    let options = SetOptions::parse(args, end, SetCommand::MSetEx)?;
    let mut expires_at_ms = options.expires_at_ms(context.now_ms, "msetex")?;
    let key_indexes = || (2..end).step_by(2);
    if !key_indexes()
        .all(|arg_index| options.allows_write(context.peek_entry(args.get(arg_index)).is_some()))
    {
        return Ok(Reply::Int(0));
    }
    for arg_index in key_indexes() {
        if options.keep_ttl {
            let entry = context.peek_entry(args.get(arg_index));
            expires_at_ms = entry.map_or(0, |entry| entry.expires_at_ms());
        }
        store_string(
            context,
            args.get(arg_index),
            args.get(arg_index + 1),
            expires_at_ms,
        );
    }
    Ok(Reply::Int(1))
}

/// The index of the first argument after the key-value pairs of `MSETEX`.
fn pairs_end_index(args: Args<'_>) -> Result<usize, Error> {
    let count = parse_int(args.get(1)).filter(|count| (1..=i32::MAX.into()).contains(count));
    let end = 2 + 2 * count.ok_or(Error::from_static("ERR invalid numkeys value"))? as usize;
    match end <= args.len() {
        true => Ok(end),
        false => Err(Error::from_static("ERR wrong number of key-value pairs")),
    }
}

fn check_pair_arity(args: Args<'_>, command: &str) -> Result<(), Error> {
    if args.len().is_multiple_of(2) {
        return Err(Error::arity(command));
    }
    Ok(())
}

fn set_all_pairs(context: &mut Context<'_>, args: Args<'_>) {
    for arg_index in (1..args.len()).step_by(2) {
        context.prefetch(args, arg_index / 2, 2);
        context
            .write_handle()
            .set_string(args.get(arg_index), args.get(arg_index + 1));
    }
}
