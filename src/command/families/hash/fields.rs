//! Hash commands that read or write the fields named in their arguments.

use crate::command::context::Context;
use crate::command::families::argument::parse_integer;
use crate::command::spec::{Handler, Outcome};
use crate::data::value::{Hash, LiveFields, ValueVariant};
use crate::net::resp::{Args, Error, Reply, parse_int};

/// Looks up the hash whose key is argument 1 for reading, and returns its unexpired fields. `None` if the key is
/// missing.
#[inline]
pub(super) fn read_fields<'c>(
    context: &'c Context<'_>,
    args: Args<'_>,
) -> Result<Option<LiveFields<'c>>, Error> {
    let hash = context.read::<Hash>(args.get(1))?;
    Ok(hash.map(|hash| hash.live_fields_at(context.now_ms)))
}

pub(super) const HSET: Handler =
    |context, args| set_fields(context, args, "hset").map(Reply::count);
pub(super) const HMSET: Handler =
    |context, args| set_fields(context, args, "hmset").map(|_| Reply::Ok);

/// Sets field-value pairs. Returns the number of new fields.
#[inline]
fn set_fields(context: &mut Context<'_>, args: Args<'_>, name: &str) -> Result<usize, Error> {
    if !args.len().is_multiple_of(2) {
        return Err(Error::arity(name));
    }
    let (limits, now_ms) = (context.catalog.encodings(), context.now_ms);
    let set = |hash: &mut Hash, arg_index: usize| {
        let field = args.get(arg_index);
        hash.remove_if_expired(field, now_ms);
        let is_new = hash.insert(field, args.get(arg_index + 1), limits);
        hash.set_expiry(field, None);
        is_new
    };
    let is_map = context.is_map_write;
    let fill = |hash: &mut Hash| {
        if is_map {
            hash.mark_as_map();
        }
        let fields = (2..args.len()).step_by(2);
        fields.filter(|arg_index| set(hash, *arg_index)).count()
    };
    let key = args.get(1);
    let added = context.change::<Hash>(key)?.map(|mut hash| fill(&mut hash));
    let added = added.unwrap_or_else(|| {
        let mut hash = Hash::default();
        let added = fill(&mut hash);
        context.set(key, hash.into_value(), 0);
        added
    });
    context
        .sink
        .record_fields(key, args.iter_from(2).step_by(2));
    Ok(added)
}

pub(super) fn hsetnx<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let (key, field) = (args.get(1), args.get(2));
    let now_ms = context.now_ms;
    if let Some(hash) = context.peek::<Hash>(key)?
        && hash.live_fields_at(now_ms).get(field).is_some()
    {
        return Ok(Reply::Int(0));
    }
    let limits = context.catalog.encodings();
    let mut hash = context.change_or_create(key, Hash::default)?;
    hash.remove_if_expired(field, now_ms);
    hash.insert(field, args.get(3), limits);
    drop(hash);
    context.sink.record_fields(key, [field]);
    Ok(Reply::Int(1))
}

pub(super) fn hget<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let fields = read_fields(context, args)?;
    let value = fields.and_then(|fields| fields.get(args.get(2)));
    Ok(value.map_or(Reply::Null, Reply::bulk))
}

pub(super) fn hmget<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let fields = read_fields(context, args)?;
    let value = |field| fields.and_then(|fields| fields.get(field));
    let values = args
        .iter_from(2)
        .map(|field| value(field).map_or(Reply::Null, Reply::bulk));
    Ok(Reply::Array(values.collect()))
}

pub(super) fn hdel<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let (key, now_ms) = (args.get(1), context.now_ms);
    let mut removed_fields = context.sink.wants_fields().then(Vec::new);
    let Some(entry) = context.entry_mut(key) else {
        return Ok(Reply::Int(0));
    };
    let hash = entry.read::<Hash>().ok_or(Error::WRONG_TYPE)?;
    let fields = hash.live_fields_at(now_ms);
    if !args.iter_from(2).any(|field| fields.get(field).is_some()) {
        return Ok(Reply::Int(0));
    }
    let mut hash = entry.change_value::<Hash>().ok_or(Error::WRONG_TYPE)?;
    let removed = args.iter_from(2).filter(|field| {
        hash.remove_if_expired(field, now_ms);
        hash.remove(field)
    });
    let removed =
        removed.inspect(|field| removed_fields.iter_mut().for_each(|all| all.push(*field)));
    let removed = removed.count();
    let is_empty = hash.is_empty();
    drop(hash);
    context
        .sink
        .record_fields(key, removed_fields.into_iter().flatten());
    if is_empty {
        context.remove(key);
    }
    Ok(Reply::count(removed))
}

/// `__hevict key field ..`: an internal command that the leader proposes to evict entries of a typed map. Unlike
/// `HDEL`, it does not count as an access, which would protect the other entries.
pub(super) fn evict_fields<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let key = args.get(1);
    if !context.peek::<Hash>(key)?.is_some_and(Hash::is_map) {
        return Ok(Reply::Int(0));
    }
    context.keeping_access_clock(key, |context| hdel(context, args).map(Reply::into_owned))
}

pub(super) fn hexists<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let fields = read_fields(context, args)?;
    let value = fields.and_then(|fields| fields.get(args.get(2)));
    Ok(Reply::int_from_bool(value.is_some()))
}

pub(super) fn hstrlen<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let fields = read_fields(context, args)?;
    let value = fields.and_then(|fields| fields.get(args.get(2)));
    Ok(Reply::count(value.map_or(0, <[u8]>::len)))
}

pub(super) fn hincrby<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let increment = parse_integer(args.get(3))?;
    let (key, field) = (args.get(1), args.get(2));
    let now_ms = context.now_ms;
    let hash = context.peek::<Hash>(key)?;
    let before = match hash.and_then(|hash| hash.live_fields_at(now_ms).get(field)) {
        Some(value) => {
            parse_int(value).ok_or(Error::from_static("ERR hash value is not an integer"))?
        }
        None => 0,
    };
    let after = before.checked_add(increment).ok_or(Error::OVERFLOW)?;
    let limits = context.catalog.encodings();
    let mut hash = context.change_or_create(key, Hash::default)?;
    hash.remove_if_expired(field, now_ms);
    hash.insert(field, after.to_string().as_bytes(), limits);
    drop(hash);
    context.sink.record_fields(key, [field]);
    Ok(Reply::Int(after))
}

pub(super) fn hincrbyfloat<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let floats = context.floats();
    let increment = floats.long_double(args.get(3)).ok_or(Error::NOT_FLOAT)?;
    if !increment.is_finite() {
        return Err(Error::from_static("ERR value is NaN or Infinity"));
    }
    let (key, field) = (args.get(1), args.get(2));
    let now_ms = context.now_ms;
    let fields = context.peek::<Hash>(key)?;
    let fields = fields.map(|hash| hash.live_fields_at(now_ms));
    let before = fields.and_then(|fields| fields.get(field)).unwrap_or(b"0");
    let after = floats
        .long_double(before)
        .ok_or(Error::from_static("ERR hash value is not a float"))?
        .checked_add(increment)
        .filter(|sum| sum.is_finite())
        .ok_or(Error::from_static(
            "ERR increment would produce NaN or Infinity",
        ))?
        .format();
    let limits = context.catalog.encodings();
    let mut hash = context.change_or_create(key, Hash::default)?;
    hash.remove_if_expired(field, now_ms);
    hash.insert(field, after.as_bytes(), limits);
    drop(hash);
    context.sink.record_fields(key, [field]);
    Ok(Reply::bulk_owned(after))
}
