//! `XNACK`: releases pending entries from their consumers without acknowledging them.

use crate::command::context::Context;
use crate::command::families::argument::{parse_at_least, parse_integer};
use crate::command::spec::Outcome;
use crate::data::value::{Stream, StreamId, StreamRules};
use crate::net::resp::{Args, Error, Reply};

use super::ids;

/// How `XNACK` changes the delivery count of an entry that it releases.
#[derive(Debug, Clone, Copy)]
enum DeliveryCountChange {
    /// `SILENT`: takes back the increment of the last delivery.
    Decrement,
    /// `FAIL`: leaves the count unchanged.
    Keep,
    /// `RETRYCOUNT` sets the given count; `FATAL` sets the highest possible one.
    Set(u64),
}

/// The parsed arguments of `XNACK`: `SILENT|FAIL|FATAL`, then `IDS count id ..`, `[RETRYCOUNT count]` and `[FORCE]` in
/// any order.
pub(super) struct NackRequest {
    count_change: DeliveryCountChange,
    /// `FORCE`: an entry that is not pending is made pending.
    force: bool,
    pub ids: Vec<StreamId>,
}

impl NackRequest {
    pub fn parse(args: Args<'_>) -> Result<NackRequest, Error> {
        let modes = [
            ("silent", DeliveryCountChange::Decrement),
            ("fail", DeliveryCountChange::Keep),
            (
                "fatal",
                DeliveryCountChange::Set(StreamRules::V2.clamp_delivery_count(u64::MAX)),
            ),
        ];
        let mode = modes.into_iter().find(|(word, _)| args.is(3, word));
        let (_, mut count_change) = mode.ok_or(Error::from_static(
            "ERR mode must be SILENT, FAIL, or FATAL",
        ))?;
        let (mut force, mut id_arguments, mut arg_index) = (false, None, 4);
        while arg_index < args.len() {
            let value = args.try_get(arg_index + 1);
            if let Some(count) = value.filter(|_| args.is(arg_index, "ids")) {
                let count = parse_at_least(1, count, "ERR numids must be a positive integer")?;
                if count > args.len() - arg_index - 2 {
                    return Err(Error::from_static("ERR number of IDs doesn't match numids"));
                }
                id_arguments = Some(arg_index + 2..arg_index + 2 + count);
                arg_index += 1 + count;
            } else if let Some(count) = value.filter(|_| args.is(arg_index, "retrycount")) {
                let count = u64::try_from(parse_integer(count)?);
                let message = "ERR Invalid RETRYCOUNT value, must be >= 0";
                count_change =
                    DeliveryCountChange::Set(count.map_err(|_| Error::from_static(message))?);
                arg_index += 1;
            } else if args.is(arg_index, "force") {
                force = true;
            } else {
                let option = args.get(arg_index).escape_ascii();
                return Err(Error::new(format!(
                    "ERR Unrecognized XNACK option '{option}'"
                )));
            }
            arg_index += 1;
        }
        let ids =
            id_arguments.ok_or(Error::from_static("ERR syntax error, expected IDS keyword"))?;
        let ids = ids.map(|arg_index| ids::parse(args.get(arg_index), 0));
        Ok(NackRequest {
            count_change,
            force,
            ids: ids.collect::<Result<_, _>>()?,
        })
    }
}

/// `XNACK key group SILENT|FAIL|FATAL IDS count id .. [RETRYCOUNT count] [FORCE]`
pub(super) fn xnack<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let (key, name) = (args.get(1), args.get(2));
    let stream = context.peek::<Stream>(key)?;
    let found = stream.and_then(|stream| Some((stream, stream.group(name)?)));
    let (stream, group) = found.ok_or_else(|| ids::no_key_or_group_error(key, name))?;
    let NackRequest {
        count_change,
        force,
        mut ids,
    } = NackRequest::parse(args)?;
    ids.retain(|id| group.pending_entry(*id).is_some() || (force && stream.contains(*id)));
    if !ids.is_empty()
        && let Some(mut stream) = context.change::<Stream>(key)?
    {
        stream.update_group(name, |group| {
            for id in ids.iter().copied() {
                let before = group
                    .pending_entry(id)
                    .map_or(0, |pending| pending.delivery_count);
                let count = match count_change {
                    DeliveryCountChange::Decrement => before.saturating_sub(1),
                    DeliveryCountChange::Keep => before,
                    DeliveryCountChange::Set(count) => count,
                };
                group.release(id, count);
            }
        });
    }
    Ok(Reply::count(ids.len()))
}
