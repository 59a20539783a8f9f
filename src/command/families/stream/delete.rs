//! `XDELEX` and `XACKDEL`: deletion that takes consumer groups into account.

use crate::command::context::Context;
use crate::command::spec::{Handler, Outcome};
use crate::data::value::{ReferencePolicy, Stream, StreamId};
use crate::net::resp::{Args, Error, Reply, parse_int};

use super::ids;

/// Parses `KEEPREF`, `DELREF` or `ACKED`. `None` for any other argument.
pub(super) fn parse_reference_policy(args: Args<'_>, arg_index: usize) -> Option<ReferencePolicy> {
    let words = [
        ("keepref", ReferencePolicy::Keep),
        ("delref", ReferencePolicy::Delete),
        ("acked", ReferencePolicy::Acked),
    ];
    let found = words.into_iter().find(|(word, _)| args.is(arg_index, word));
    found.map(|(_, references)| references)
}

/// The options of `XDELEX` and `XACKDEL`: `[KEEPREF | DELREF | ACKED]` and `IDS count id ..`, in either order.
struct DeleteRequest {
    /// How to treat an entry that a consumer group still references.
    reference_policy: ReferencePolicy,
    /// The argument index of the first id.
    ids_start: usize,
    id_count: usize,
}

impl DeleteRequest {
    fn parse(args: Args<'_>, mut arg_index: usize) -> Result<DeleteRequest, Error> {
        let mut references = None;
        let mut request = DeleteRequest {
            reference_policy: ReferencePolicy::Keep,
            ids_start: 0,
            id_count: 0,
        };
        while arg_index < args.len() {
            if let Some(policy) =
                parse_reference_policy(args, arg_index).filter(|_| references.is_none())
            {
                references = Some(policy);
            } else if let Some(count) = args
                .try_get(arg_index + 1)
                .filter(|_| args.is(arg_index, "ids"))
            {
                let count = parse_int(count).and_then(|count| usize::try_from(count).ok());
                let count = count.filter(|count| *count > 0).ok_or(Error::from_static(
                    "ERR Number of IDs must be a positive integer",
                ))?;
                if count > args.len() - arg_index - 2 {
                    return Err(Error::from_static(
                        "ERR The `numids` parameter must match the number of arguments",
                    ));
                }
                (request.ids_start, request.id_count) = (arg_index + 2, count);
                arg_index += 1 + count;
            } else {
                return Err(Error::SYNTAX);
            }
            arg_index += 1;
        }
        if request.id_count == 0 {
            return Err(Error::SYNTAX);
        }
        request.reference_policy = references.unwrap_or(ReferencePolicy::Keep);
        Ok(request)
    }

    fn parse_ids(&self, args: Args<'_>) -> Result<Vec<StreamId>, Error> {
        let ids = args.iter_from(self.ids_start).take(self.id_count);
        ids.map(|id| ids::parse(id, 0)).collect()
    }

    /// The reply when none of the ids is found.
    fn not_found_reply(&self) -> Reply<'static> {
        Reply::Array(vec![Reply::Int(NOT_FOUND); self.id_count])
    }
}

/// The status codes in the reply, which has one code per requested id.
const NOT_FOUND: i64 = -1;
const DELETED: i64 = 1;
const STILL_REFERENCED: i64 = 2;

/// `XDELEX key [KEEPREF | DELREF | ACKED] IDS count id ..`
pub(super) const XDELEX: Handler = |context, args| delete_entries(context, args, None);

/// `XACKDEL key group [KEEPREF | DELREF | ACKED] IDS count id ..`
pub(super) const XACKDEL: Handler =
    |context, args| delete_entries(context, args, Some(args.get(2)));

/// Deletes the requested entries. If `group` is given (`XACKDEL`), only entries that are pending in that consumer group
/// are deleted, after being acknowledged.
fn delete_entries<'k>(
    context: &mut Context<'_>,
    args: Args<'_>,
    group: Option<&[u8]>,
) -> Outcome<'k> {
    let key = args.get(1);
    let stream = match group {
        // As in Redis, only the key lookup of `XACKDEL` counts as a keyspace hit or miss.
        Some(_) => context.read::<Stream>(key)?,
        None => context.peek::<Stream>(key)?,
    };
    let request = DeleteRequest::parse(args, 2 + usize::from(group.is_some()))?;
    let has_group = |stream: &&Stream| group.is_none_or(|name| stream.group(name).is_some());
    let Some(stream) = stream.filter(has_group) else {
        return Ok(request.not_found_reply());
    };
    let ids = request.parse_ids(args)?;
    // Do not mark the key as changed if no id is found.
    let exists = |id: &StreamId| stream.contains(*id) || stream.is_unacknowledged(*id);
    if !ids.iter().any(exists) {
        return Ok(request.not_found_reply());
    }
    let (mut replies, mut any_deleted) = (Vec::with_capacity(ids.len()), false);
    if let Some(mut stream) = context.change::<Stream>(key)? {
        for id in ids {
            let acknowledge = |name| stream.update_group(name, |group| group.acknowledge(id));
            let is_acknowledged = group.and_then(acknowledge);
            let code = if is_acknowledged == Some(false) {
                NOT_FOUND
            } else if request.reference_policy == ReferencePolicy::Acked
                && stream.is_unacknowledged(id)
            {
                STILL_REFERENCED
            } else {
                if request.reference_policy == ReferencePolicy::Delete {
                    stream.remove_from_pending_lists(id);
                }
                let is_deleted = stream.delete(id);
                any_deleted |= is_deleted;
                match is_deleted || is_acknowledged.is_some() {
                    true => DELETED,
                    false => NOT_FOUND,
                }
            };
            replies.push(Reply::Int(code));
        }
    }
    if any_deleted {
        context.write_handle().record_secondary_event(key, "xdel");
    }
    Ok(Reply::Array(replies))
}
