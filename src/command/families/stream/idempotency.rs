//! Idempotent producers: `XCFGSET`, `XIDMPRECORD`, and the `IDMP` and `IDMPAUTO` options of `XADD`.
//!
//! A stream remembers the idempotent ids (iids) of each producer's recent messages, so that a retried `XADD` adds no
//! second entry.

use std::borrow::Cow;

use xxhash_rust::xxh3::Xxh3Default;

use crate::base::limits::{STREAM_IDMP_DURATION_S_MAX, STREAM_IDMP_MESSAGES_MAX};
use crate::command::context::Context;
use crate::command::families::argument::parse_integer;
use crate::command::spec::Outcome;
use crate::data::value::{IdempotencyState, IdempotencyWindow, Stream, StreamId};
use crate::net::resp::{Args, Error, Reply};

use super::ids;

/// The deduplication key of an `XADD`: `IDMP pid iid` or `IDMPAUTO pid`, with a producer id (pid) and an idempotent id
/// (iid).
#[derive(Debug, Clone, Copy)]
pub(super) struct IdempotencyKey<'a> {
    pub producer: &'a [u8],
    /// `None` for `IDMPAUTO`, which derives the iid from the entry's fields.
    iid: Option<&'a [u8]>,
}

impl<'a> IdempotencyKey<'a> {
    /// Parses an `IDMP` or `IDMPAUTO` option at `arg_index`. `None` for any other argument, or if operands are missing.
    pub fn parse_at(args: Args<'a>, arg_index: usize) -> Option<IdempotencyKey<'a>> {
        let iid = match args.is(arg_index, "idmp") {
            true => Some(args.try_get(arg_index + 2)?),
            false if args.is(arg_index, "idmpauto") => None,
            false => return None,
        };
        let producer = args.try_get(arg_index + 1)?;
        Some(IdempotencyKey { producer, iid })
    }

    /// How many arguments follow the option's name.
    pub fn argument_count(self) -> usize {
        1 + usize::from(self.iid.is_some())
    }

    /// # Errors
    /// The producer id or the iid is empty.
    pub fn validate(self) -> Result<(), Error> {
        Err(Error::from_static(match (self.producer, self.iid) {
            ([], None) => "ERR syntax error, IDMPAUTO requires a non-empty producer ID",
            ([], Some(_)) => "ERR syntax error, IDMP requires a non-empty producer ID",
            (_, Some([])) => "ERR syntax error, IDMP requires a non-empty idempotent ID",
            _ => return Ok(()),
        }))
    }

    /// The iid given with `IDMP`, or for `IDMPAUTO` a hash of the entry's fields, which begin at argument
    /// `fields_start`.
    pub fn iid(self, args: Args<'_>, fields_start: usize) -> Cow<'a, [u8]> {
        match self.iid {
            Some(iid) => iid.into(),
            None => content_hash(args, fields_start).into(),
        }
    }
}

/// An order-independent hash of an entry's fields. It matches Redis 8.8, so a message that was first sent to Redis is
/// still recognized after a migration.
fn content_hash(args: Args<'_>, fields_start: usize) -> Vec<u8> {
    let (mut sums, mut xors) = ([0u64; 2], [0u64; 2]);
    for arg_index in (fields_start + 1..args.len()).step_by(2) {
        let (name, mut hasher) = (args.get(arg_index - 1), Xxh3Default::new());
        hasher.update(name);
        hasher.update(&(name.len() as u64).to_le_bytes());
        hasher.update(args.get(arg_index));
        let hash = hasher.digest128();
        for (half, bits) in [hash as u64, (hash >> 64) as u64].into_iter().enumerate() {
            sums[half] = sums[half].wrapping_add(bits);
            xors[half] ^= bits;
        }
    }
    let halves = [0, 1].map(|half| sums[half] ^ xors[1 - half].rotate_left(1));
    halves.map(u64::to_le_bytes).concat()
}

/// The id of the entry that was added for this producer and iid, if the stream still remembers it.
fn find_original_entry_id(
    stream: &Stream,
    producer: &[u8],
    iid: &[u8],
    now_ms: u64,
) -> Option<StreamId> {
    stream.idempotency()?.find(producer, iid, now_ms)
}

/// If the stream has already seen this producer and iid, increments its `iids-duplicates` counter and returns the id of
/// the original entry.
pub(super) fn find_and_count_duplicate(
    context: &mut Context<'_>,
    key: &[u8],
    producer: &[u8],
    iid: &[u8],
) -> Result<Option<StreamId>, Error> {
    let (stream, now_ms) = (context.peek::<Stream>(key)?, context.now_ms);
    let original = stream.and_then(|stream| find_original_entry_id(stream, producer, iid, now_ms));
    if original.is_some()
        && let Some(entry) = context.entry_mut(key)
        && let Some(mut stream) = entry.change_without_event::<Stream>()
    {
        let idempotency = stream.idempotency_mut();
        idempotency.duplicate_count = idempotency.duplicate_count.saturating_add(1);
        idempotency.expire(now_ms);
    }
    Ok(original)
}

/// `XCFGSET key [IDMP-DURATION seconds] [IDMP-MAXSIZE count]`
pub(super) fn xcfgset<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let key = args.get(1);
    let stream = context.peek::<Stream>(key)?.ok_or(Error::NO_SUCH_KEY)?;
    let before = stream.idempotency().map(IdempotencyState::window);
    let (mut duration_s, mut messages_max) = (None, None);
    for arg_index in (2..args.len()).step_by(2) {
        let value = args.try_get(arg_index + 1).ok_or(Error::SYNTAX)?;
        let (setting, name, max, unit) = if args.is(arg_index, "idmp-duration") {
            (
                &mut duration_s,
                "DURATION",
                STREAM_IDMP_DURATION_S_MAX,
                "seconds",
            )
        } else if args.is(arg_index, "idmp-maxsize") {
            (
                &mut messages_max,
                "MAXSIZE",
                STREAM_IDMP_MESSAGES_MAX,
                "entries",
            )
        } else {
            return Err(Error::SYNTAX);
        };
        if setting.is_some() {
            return Err(Error::new(format!(
                "ERR IDMP-{name} specified multiple times"
            )));
        }
        let value = u32::try_from(parse_integer(value)?).ok();
        *setting = value.filter(|value| (1..=max).contains(value));
        if setting.is_none() {
            return Err(Error::new(format!(
                "ERR IDMP-{name} must be between 1 and {max} {unit}"
            )));
        }
    }
    if args.len() == 2 {
        return Err(Error::from_static(
            "ERR At least one parameter must be specified",
        ));
    }
    let current = before.unwrap_or(IdempotencyWindow::DEFAULT);
    let window = IdempotencyWindow {
        duration_s: duration_s.unwrap_or(current.duration_s),
        messages_max: messages_max.unwrap_or(current.messages_max),
    };
    if before != Some(window)
        && let Some(mut stream) = context.change::<Stream>(key)?
    {
        stream.idempotency_mut().set_window(window);
    }
    Ok(Reply::Ok)
}

/// `XIDMPRECORD key pid iid id`. Redis writes this command into a rewritten AOF to restore the deduplication state.
pub(super) fn xidmprecord<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let (key, producer, iid) = (args.get(1), args.get(2), args.get(3));
    let (id, now_ms) = (ids::parse(args.get(4), 0)?, context.now_ms);
    if producer.is_empty() {
        return Err(Error::from_static("ERR producer ID must be non-empty"));
    }
    if iid.is_empty() {
        return Err(Error::from_static("ERR idempotent ID must be non-empty"));
    }
    let stream = context.peek::<Stream>(key)?.ok_or(Error::NO_SUCH_KEY)?;
    if !stream.contains(id) {
        return Err(Error::from_static("ERR No such message in stream"));
    }
    match find_original_entry_id(stream, producer, iid, now_ms) {
        Some(known) if known == id => {}
        Some(_) => {
            return Err(Error::from_static(
                "ERR IID already exists for this producer with a different stream ID",
            ));
        }
        None => {
            if let Some(mut stream) = context.change::<Stream>(key)? {
                stream.expire_idempotent_messages(now_ms);
                stream.idempotency_mut().record(producer, iid, id);
            }
        }
    }
    Ok(Reply::Ok)
}
