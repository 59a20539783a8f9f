//! Blocking sorted set commands. Each handler makes one non-blocking attempt; `command/blocking.rs` describes the
//! waiting.

use crate::command::blocking::{BlockingSpec, parse_timeout_s};
use crate::command::context::Context;
use crate::command::spec::{Handler, Outcome};
use crate::data::value::ValueRef;
use crate::net::resp::{Args, Reply};

use super::pop::{self, End};

/// For `BZPOPMIN` and `BZPOPMAX`, whose timeout is the last argument.
pub(super) const TIMEOUT_LAST: BlockingSpec = BlockingSpec {
    timeout_ms: |args| parse_timeout_s(args.get(args.len() - 1), 0).ok(),
    key_count: usize::MAX,
    max_unblocked: |value, _| match value {
        Some(ValueRef::SortedSet(set)) => set.len(),
        _ => 0,
    },
    queue_name: |_| Vec::new(),
    writes_when_empty: false,
    retry_args: None,
    group_reader: None,
};

/// For `BZMPOP`, whose timeout is the first argument.
pub(super) const TIMEOUT_FIRST: BlockingSpec = BlockingSpec {
    timeout_ms: |args| parse_timeout_s(args.get(1), 0).ok(),
    ..TIMEOUT_LAST
};

pub(super) const BZPOPMIN: Handler = |context, args| pop(context, args, End::Min);
pub(super) const BZPOPMAX: Handler = |context, args| pop(context, args, End::Max);

/// Pops one member from the first existing sorted set.
fn pop<'k>(context: &'k mut Context<'_>, args: Args<'_>, end: End) -> Outcome<'k> {
    let last = args.len() - 1;
    parse_timeout_s(args.get(last), context.now_ms)?;
    for key in args.iter_from(1).take(last - 1) {
        let taken = pop::pop_many(context, key, end, 1)?;
        if let Some((member, score)) = taken.into_iter().flatten().next() {
            return Ok(Reply::Array(vec![
                Reply::bulk_owned(key),
                pop::member_reply(&member),
                Reply::Double(score),
            ]));
        }
    }
    Ok(Reply::NullArray)
}

pub(super) fn bzmpop<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    parse_timeout_s(args.get(1), context.now_ms)?;
    pop::zmpop(context, args.skip(1))
}
