//! `XNACK`: releases pending entries from their consumers without acknowledging them.

use crate::command::context::Context;
use crate::command::families::argument::{at_least, integer};
use crate::command::spec::Outcome;
use crate::data::value::{Stream, StreamId, StreamRules};
use crate::net::resp::{Args, Error, Reply};

use super::ids;

/// The change to an entry's delivery count.
#[derive(Debug, Clone, Copy)]
enum Deliveries {
    /// `SILENT`: the last delivery does not count.
    Undo,
    /// `FAIL`
    Keep,
    /// `RETRYCOUNT`, or the highest count for `FATAL`.
    Set(u64),
}

/// `SILENT|FAIL|FATAL`, then `IDS count id ..`, `[RETRYCOUNT count]` and `[FORCE]` in any order.
pub(super) struct Request {
    deliveries: Deliveries,
    /// `FORCE`: an entry that is not pending is made pending.
    force: bool,
    pub ids: Vec<StreamId>,
}

impl Request {
    pub fn parse(args: Args<'_>) -> Result<Request, Error> {
        let modes = [
            ("silent", Deliveries::Undo),
            ("fail", Deliveries::Keep),
            ("fatal", Deliveries::Set(StreamRules::V2.capped(u64::MAX))),
        ];
        let mode = modes.into_iter().find(|(word, _)| args.is(3, word));
        let (_, mut deliveries) =
            mode.ok_or(Error::fixed("ERR mode must be SILENT, FAIL, or FATAL"))?;
        let (mut force, mut id_arguments, mut at) = (false, None, 4);
        while at < args.len() {
            let value = args.at(at + 1);
            if let Some(count) = value.filter(|_| args.is(at, "ids")) {
                let count = at_least(1, count, "ERR numids must be a positive integer")?;
                if count > args.len() - at - 2 {
                    return Err(Error::fixed("ERR number of IDs doesn't match numids"));
                }
                id_arguments = Some(at + 2..at + 2 + count);
                at += 1 + count;
            } else if let Some(count) = value.filter(|_| args.is(at, "retrycount")) {
                let count = u64::try_from(integer(count)?);
                let text = "ERR Invalid RETRYCOUNT value, must be >= 0";
                deliveries = Deliveries::Set(count.map_err(|_| Error::fixed(text))?);
                at += 1;
            } else if args.is(at, "force") {
                force = true;
            } else {
                let option = args.get(at).escape_ascii();
                return Err(Error::new(format!(
                    "ERR Unrecognized XNACK option '{option}'"
                )));
            }
            at += 1;
        }
        let ids = id_arguments.ok_or(Error::fixed("ERR syntax error, expected IDS keyword"))?;
        let ids = ids.map(|at| ids::parse(args.get(at), 0));
        Ok(Request {
            deliveries,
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
    let (stream, group) = found.ok_or_else(|| ids::no_group(key, name))?;
    let Request {
        deliveries,
        force,
        mut ids,
    } = Request::parse(args)?;
    ids.retain(|id| group.pending_at(*id).is_some() || (force && stream.contains(*id)));
    if !ids.is_empty()
        && let Some(mut stream) = context.change::<Stream>(key)?
    {
        stream.change_group(name, |group| {
            for id in ids.iter().copied() {
                let before = group.pending_at(id).map_or(0, |pending| pending.deliveries);
                let count = match deliveries {
                    Deliveries::Undo => before.saturating_sub(1),
                    Deliveries::Keep => before,
                    Deliveries::Set(count) => count,
                };
                group.release(id, count);
            }
        });
    }
    Ok(Reply::count(ids.len()))
}
