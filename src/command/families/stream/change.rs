//! `XDEL` and `XSETID`.

use crate::command::context::Context;
use crate::command::families::argument::parse_integer;
use crate::command::spec::Outcome;
use crate::data::value::{Stream, StreamId};
use crate::net::resp::{Args, Error, Reply};

use super::ids;

pub(super) fn xdel<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let Some(entry) = context.entry_mut(args.get(1)) else {
        return Ok(Reply::Int(0));
    };
    let stream = entry.read::<Stream>().ok_or(Error::WRONG_TYPE)?;
    let ids = args.iter_from(2).map(|id| ids::parse(id, 0));
    let ids = ids.collect::<Result<Vec<StreamId>, Error>>()?;
    if !ids.iter().any(|id| stream.contains(*id)) {
        return Ok(Reply::Int(0));
    }
    let mut stream = entry.change_value::<Stream>().ok_or(Error::WRONG_TYPE)?;
    let deleted = ids.into_iter().filter(|id| stream.delete(*id));
    Ok(Reply::count(deleted.count()))
}

/// `XSETID key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]`
pub(super) fn xsetid<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let last_id = ids::parse(args.get(2), 0)?;
    let (mut added, mut deleted) = (None, None);
    for arg_index in (3..args.len()).step_by(2) {
        let value = args.try_get(arg_index + 1).ok_or(Error::SYNTAX)?;
        if args.is(arg_index, "entriesadded") {
            let count = u64::try_from(parse_integer(value)?);
            added =
                Some(count.map_err(|_| Error::from_static("ERR entries_added must be positive"))?);
        } else if args.is(arg_index, "maxdeletedid") {
            let id = ids::parse(value, 0)?;
            if last_id < id {
                return Err(Error::from_static(
                    "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
                ));
            }
            // A `MAXDELETEDID` of `0-0` leaves the stream's value unchanged.
            deleted = Some(id).filter(|id| *id != StreamId::MIN);
        } else {
            return Err(Error::SYNTAX);
        }
    }
    let entry = context.entry_mut(args.get(1)).ok_or(Error::NO_SUCH_KEY)?;
    let stream = entry.read::<Stream>().ok_or(Error::WRONG_TYPE)?;
    let newest = stream.last().map(|newest| newest.id);
    let error_message = if last_id < stream.max_deleted_id() {
        "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id"
    } else if newest.is_some_and(|newest| last_id < newest) {
        "ERR The ID specified in XSETID is smaller than the target stream top item"
    } else if added.is_some_and(|added| added < stream.len() as u64) {
        "ERR The entries_added specified in XSETID is smaller than the target stream length"
    } else {
        ""
    };
    if !error_message.is_empty() {
        return Err(Error::from_static(error_message));
    }
    let mut stream = entry.change_value::<Stream>().ok_or(Error::WRONG_TYPE)?;
    stream.set_id_metadata(last_id, deleted, added);
    Ok(Reply::Ok)
}
