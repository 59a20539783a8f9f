//! Field expiry: the `HEXPIRE` family, `HGETEX`, `HSETEX` and `HGETDEL`.
//!
//! A field counts as missing as soon as it expires. The leader then proposes its removal through the Raft log, as it
//! does for expired keys. A command that writes to an expired field removes the field first.

use crate::base::limits::EXPIRE_SCAN_KEYS;
use crate::catalog::Feature;
use crate::command::context::Context;
use crate::command::expiry::{TimeUnit, reported_expiry_ms};
use crate::command::spec::{Handler, Outcome};
use crate::data::value::Hash;
use crate::net::resp::{Args, Error, Reply};

use super::request::{Condition, ExpiryChange, FieldsCommand, FieldsRequest, parse_expiry};

/// Reply codes for a missing field and for a field without an expiry.
const NO_SUCH_FIELD_CODE: i64 = -2;
const NO_EXPIRY_CODE: i64 = -1;

/// The fields for which a command must emit the keyspace notifications `hexpire`, `hpersist` and `hdel`.
#[derive(Default)]
struct ExpiryEvents<'f> {
    expiry_set: Vec<&'f [u8]>,
    expiry_cleared: Vec<&'f [u8]>,
    field_removed: Vec<&'f [u8]>,
}

/// Sets an existing field's expiry, or deletes the field if that time has passed.
fn expire_field<'f>(
    hash: &mut Hash,
    field: &'f [u8],
    at_ms: u64,
    now_ms: u64,
    effects: &mut ExpiryEvents<'f>,
) {
    if at_ms <= now_ms {
        effects
            .field_removed
            .extend(hash.remove(field).then_some(field));
    } else {
        hash.set_expiry(field, Some(at_ms));
        effects.expiry_set.push(field);
    }
}

/// Completes an update of a hash: records its keyspace notifications, schedules the removal of the next field to
/// expire, and deletes the key if the hash is empty.
fn finish_hash_update(context: &mut Context<'_>, key: &[u8], effects: &ExpiryEvents<'_>) {
    let events = [
        (&effects.expiry_set, "hexpire"),
        (&effects.expiry_cleared, "hpersist"),
        (&effects.field_removed, "hdel"),
    ];
    for (fields, name) in events.into_iter().filter(|(fields, _)| !fields.is_empty()) {
        context.write_handle().record_secondary_event(key, name);
        context.sink.record_fields(key, fields.iter().copied());
    }
    if !effects.expiry_set.is_empty() {
        context.write_handle().schedule_field_expiry(key, true);
    }
    context.remove_if_empty(key);
}

pub(super) fn hexpire<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    update_expiry(context, args, TimeUnit::Seconds, "hexpire")
}

pub(super) fn hpexpire<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    update_expiry(context, args, TimeUnit::Milliseconds, "hpexpire")
}

pub(super) fn hexpireat<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    update_expiry(context, args, TimeUnit::UnixSeconds, "hexpireat")
}

pub(super) fn hpexpireat<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    update_expiry(context, args, TimeUnit::UnixMilliseconds, "hpexpireat")
}

/// `HEXPIRE key time [NX | XX | GT | LT] FIELDS count field ..`
fn update_expiry<'k>(
    context: &'k mut Context<'_>,
    args: Args<'_>,
    unit: TimeUnit,
    command: &str,
) -> Outcome<'k> {
    let (key, now_ms) = (args.get(1), context.now_ms);
    let exists = context.peek::<Hash>(key)?.is_some();
    let at_ms = parse_expiry(args.get(2), unit, now_ms, command)?;
    let request = FieldsRequest::parse(args, 3, FieldsCommand::Hexpire, now_ms)?;
    if !exists {
        return Ok(missing_key_reply(&request));
    }
    let latest_ms = reported_expiry_ms(context, u64::MAX);
    let may_change = |hash: &Hash, field: &[u8]| {
        let exists = hash.live_fields_at(now_ms).get(field).is_some();
        exists.then(|| match request.condition {
            Some(Condition::Expiry(condition)) => {
                let before_ms = hash
                    .expiry_ms(field)
                    .map(|before_ms| before_ms.min(latest_ms));
                condition.allows(before_ms, at_ms as i64)
            }
            _ => true,
        })
    };
    let hash = context.peek::<Hash>(key)?;
    let changes = hash.is_some_and(|hash| {
        let mut fields = request.fields();
        fields.any(|field| may_change(hash, field) == Some(true))
    });
    let (mut replies, mut effects) = (Vec::new(), ExpiryEvents::default());
    let mut push_code = |code: i64| replies.push(Reply::Int(code));
    if !changes {
        let codes = hash.into_iter().flat_map(|hash| {
            let fields = request.fields();
            fields.map(|field| may_change(hash, field).map_or(NO_SUCH_FIELD_CODE, |_| 0))
        });
        codes.for_each(push_code);
        return Ok(Reply::Array(replies));
    }
    if let Some(mut hash) = context.change::<Hash>(key)? {
        for field in request.fields() {
            match may_change(&hash, field) {
                None => push_code(NO_SUCH_FIELD_CODE),
                Some(false) => push_code(0),
                Some(true) => {
                    expire_field(&mut hash, field, at_ms, now_ms, &mut effects);
                    push_code(if at_ms <= now_ms { 2 } else { 1 });
                }
            }
        }
    }
    finish_hash_update(context, key, &effects);
    Ok(Reply::Array(replies))
}

/// The reply for a missing key: `NO_SUCH_FIELD_CODE` for each requested field.
fn missing_key_reply(request: &FieldsRequest<'_>) -> Reply<'static> {
    Reply::Array(vec![Reply::Int(NO_SUCH_FIELD_CODE); request.fields().len()])
}

pub(super) fn httl<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let now_ms = context.now_ms;
    expiry_reply(context, args, |at_ms| (at_ms - now_ms).div_ceil(1000))
}

pub(super) fn hpttl<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let now_ms = context.now_ms;
    expiry_reply(context, args, |at_ms| at_ms - now_ms)
}

pub(super) fn hexpiretime<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    expiry_reply(context, args, |at_ms| at_ms.div_ceil(1000))
}

pub(super) const HPEXPIRETIME: Handler = |context, args| expiry_reply(context, args, |at_ms| at_ms);

/// Replies with each field's expiry time, mapped by `convert`.
fn expiry_reply<'k>(
    context: &Context<'_>,
    args: Args<'_>,
    convert: impl Fn(u64) -> u64,
) -> Outcome<'k> {
    let hash = context.read::<Hash>(args.get(1))?;
    let request = FieldsRequest::parse_fields_only(args)?;
    let times = request.fields().map(|field| {
        let exists = |hash: &&Hash| hash.live_fields_at(context.now_ms).get(field).is_some();
        let time = hash.filter(exists).map(|hash| hash.expiry_ms(field));
        Reply::Int(match time {
            None => NO_SUCH_FIELD_CODE,
            Some(None) => NO_EXPIRY_CODE,
            Some(Some(at_ms)) => convert(reported_expiry_ms(context, at_ms)) as i64,
        })
    });
    Ok(Reply::Array(times.collect()))
}

/// `HPERSIST key FIELDS count field ..`
pub(super) fn hpersist<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let (key, now_ms) = (args.get(1), context.now_ms);
    let hash = context.peek::<Hash>(key)?;
    let request = FieldsRequest::parse_fields_only(args)?;
    let Some(hash) = hash else {
        return Ok(missing_key_reply(&request));
    };
    let time_of = |hash: &Hash, field: &[u8]| {
        let exists = hash.live_fields_at(now_ms).get(field).is_some();
        exists.then(|| hash.expiry_ms(field))
    };
    let mut fields = request.fields();
    let changes = fields.any(|field| matches!(time_of(hash, field), Some(Some(_))));
    let code = |time: Option<Option<u64>>| match time {
        None => NO_SUCH_FIELD_CODE,
        Some(None) => NO_EXPIRY_CODE,
        Some(Some(_)) => 1,
    };
    if !changes {
        let codes = request.fields().map(|field| code(time_of(hash, field)));
        return Ok(Reply::Array(codes.map(Reply::Int).collect()));
    }
    let (mut replies, mut effects) = (Vec::new(), ExpiryEvents::default());
    // Before cluster version 3 (the feature level that all nodes support), `HPERSIST` revived expired fields that the
    // leader had not removed yet. Log entries from those versions must replay with that bug.
    let revives = !context.supports(Feature::CorrectedCommands);
    if let Some(mut hash) = context.change::<Hash>(key)? {
        for field in request.fields() {
            let time = time_of(&hash, field);
            replies.push(Reply::Int(code(time)));
            effects.expiry_cleared.extend(time.flatten().map(|_| field));
            if time.is_some() || revives {
                hash.set_expiry(field, None);
            }
        }
    }
    finish_hash_update(context, key, &effects);
    Ok(Reply::Array(replies))
}

/// Builds a reply with a copy of each requested field's value, or null if the field is missing or expired.
fn values_reply<'k>(hash: Option<&Hash>, request: &FieldsRequest<'_>, now_ms: u64) -> Reply<'k> {
    let fields = hash.map(|hash| hash.live_fields_at(now_ms));
    let value = |field| fields.and_then(|fields| fields.get(field));
    let values = request
        .fields()
        .map(|field| value(field).map_or(Reply::Null, Reply::bulk_owned));
    Reply::Array(values.collect())
}

/// `HGETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST] FIELDS count field ..`
pub(super) fn hgetex<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let (key, now_ms) = (args.get(1), context.now_ms);
    let hash = context.peek::<Hash>(key)?;
    let request = FieldsRequest::parse(args, 2, FieldsCommand::Hgetex, now_ms)?;
    let changes = |hash: &Hash, field: &[u8]| {
        let exists = hash.live_fields_at(now_ms).get(field).is_some();
        exists
            && match request.expiry {
                ExpiryChange::ExpireAt(_) => true,
                ExpiryChange::Persist => hash.expiry_ms(field).is_some(),
                ExpiryChange::Unspecified | ExpiryChange::KeepTtl => false,
            }
    };
    let any = |hash: &Hash| request.fields().any(|field| changes(hash, field));
    if !hash.is_some_and(any) {
        return Ok(values_reply(hash, &request, now_ms));
    }
    let (mut replies, mut effects) = (Vec::new(), ExpiryEvents::default());
    if let Some(mut hash) = context.change::<Hash>(key)? {
        for field in request.fields() {
            let value = hash.live_fields_at(now_ms).get(field);
            replies.push(value.map_or(Reply::Null, Reply::bulk_owned));
            if !changes(&hash, field) {
                continue;
            }
            match request.expiry {
                ExpiryChange::ExpireAt(at_ms) => {
                    expire_field(&mut hash, field, at_ms, now_ms, &mut effects)
                }
                _ => {
                    hash.set_expiry(field, None);
                    effects.expiry_cleared.push(field);
                }
            }
        }
    }
    finish_hash_update(context, key, &effects);
    Ok(Reply::Array(replies))
}

/// `HSETEX key [NX | XX] [FNX | FXX] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL] FIELDS count field value ..`
pub(super) fn hsetex<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let (key, now_ms) = (args.get(1), context.now_ms);
    let command = match context.supports(Feature::ExtendedCommands) {
        true => FieldsCommand::Hsetex,
        false => FieldsCommand::HsetexV1,
    };
    let request = FieldsRequest::parse(args, 2, command, now_ms)?;
    let hash = context.peek::<Hash>(key)?;
    let fields = hash.map(|hash| hash.live_fields_at(now_ms));
    let exists = |field| fields.is_some_and(|fields| fields.get(field).is_some());
    let is_refused = match request.condition {
        Some(Condition::NoFieldExists) => request.fields().any(exists),
        Some(Condition::AllFieldsExist) => !request.fields().all(exists),
        _ => false,
    };
    if is_refused || request.key_must_exist == Some(hash.is_none()) {
        return Ok(Reply::Int(0));
    }
    let limits = context.catalog.encodings();
    let mut effects = ExpiryEvents::default();
    let is_map = context.is_map_write;
    let mut hash = context.change_or_create(key, Hash::default)?;
    if is_map {
        hash.mark_as_map();
    }
    for (field, value) in request.field_value_pairs() {
        hash.remove_if_expired(field, now_ms);
        hash.insert(field, value, limits);
        match request.expiry {
            ExpiryChange::ExpireAt(at_ms) => {
                expire_field(&mut hash, field, at_ms, now_ms, &mut effects)
            }
            ExpiryChange::KeepTtl => {}
            ExpiryChange::Unspecified | ExpiryChange::Persist => hash.set_expiry(field, None),
        }
    }
    drop(hash);
    context.sink.record_fields(key, request.fields());
    finish_hash_update(context, key, &effects);
    Ok(Reply::Int(1))
}

/// `HGETDEL key FIELDS count field ..`
pub(super) fn hgetdel<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let (key, now_ms) = (args.get(1), context.now_ms);
    let hash = context.peek::<Hash>(key)?;
    let request = FieldsRequest::parse_fields_only(args)?;
    // A field that is named twice gets null the second time.
    let mut replies = Vec::new();
    let exists = |hash: &Hash| {
        let fields = hash.live_fields_at(now_ms);
        request.fields().any(|field| fields.get(field).is_some())
    };
    if !hash.is_some_and(exists) {
        return Ok(values_reply(None, &request, now_ms));
    }
    if let Some(mut hash) = context.change::<Hash>(key)? {
        for field in request.fields() {
            let value = hash.live_fields_at(now_ms).get(field);
            replies.push(value.map_or(Reply::Null, Reply::bulk_owned));
            hash.remove(field);
        }
    }
    let removed = request
        .fields()
        .zip(&replies)
        .filter(|(_, reply)| **reply != Reply::Null);
    context
        .sink
        .record_fields(key, removed.map(|(field, _)| field));
    context.remove_if_empty(key);
    Ok(Reply::Array(replies))
}

/// Removes a bounded batch of expired fields, and the hash if it becomes empty. Returns the number of fields removed.
pub(in crate::command) fn remove_expired_fields(
    context: &mut Context<'_>,
    key: &[u8],
) -> Result<usize, Error> {
    let now_ms = context.now_ms;
    let expired = context.peek::<Hash>(key)?.map(|hash| {
        let expired = hash.expired_fields(now_ms).take(EXPIRE_SCAN_KEYS);
        expired.map(<[u8]>::to_vec).collect::<Vec<_>>()
    });
    let expired = expired.unwrap_or_default();
    if expired.is_empty() {
        return Ok(0);
    }
    if let Some(mut hash) = context.change::<Hash>(key)? {
        for field in &expired {
            hash.remove(field);
        }
    }
    context.count_expired_fields(expired.len());
    let mut handle = context.write_handle();
    handle.record_secondary_event(key, FIELD_EXPIRED_EVENT);
    handle.schedule_field_expiry(key, false);
    context
        .sink
        .record_fields(key, expired.iter().map(Vec::as_slice));
    context.remove_if_empty(key);
    Ok(expired.len())
}

/// Redis' keyspace event for expired fields.
const FIELD_EXPIRED_EVENT: &str = "hexpired";
