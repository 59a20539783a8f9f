//! Blocking sorted set commands. Each handler makes one non-blocking attempt; `command/blocking.rs` describes how a
//! client is blocked and its command retried.

use crate::command::blocking::{BlockingSpec, parse_timeout_s};
use crate::command::context::Context;
use crate::command::floats::FloatSyntax;
use crate::command::spec::{Handler, Outcome};
use crate::data::value::ValueRef;
use crate::net::resp::{Args, Reply};

use super::pop::{self, PopEnd};

/// How `BZPOPMIN` and `BZPOPMAX` block. Their timeout is the last argument.
pub(super) const BZPOP_BLOCKING_SPEC: BlockingSpec = BlockingSpec {
    timeout_ms: |args| parse_timeout_s(args.get(args.len() - 1), 0, FloatSyntax::NEWEST).ok(),
    validate: |args, now_ms| {
        parse_timeout_s(args.get(args.len() - 1), now_ms, FloatSyntax::NEWEST).map(drop)
    },
    key_count: usize::MAX,
    max_waiters_to_unblock: |value, _| match value {
        Some(ValueRef::SortedSet(set)) => set.len(),
        _ => 0,
    },
    queue_name: |_| Vec::new(),
    writes_when_empty: false,
    retry_args: None,
    consumer_group_wakeups: None,
};

/// How `BZMPOP` blocks. Its timeout is the first argument.
pub(super) const BZMPOP_BLOCKING_SPEC: BlockingSpec = BlockingSpec {
    timeout_ms: |args| parse_timeout_s(args.get(1), 0, FloatSyntax::NEWEST).ok(),
    validate: |args, now_ms| {
        parse_timeout_s(args.get(1), now_ms, FloatSyntax::NEWEST)?;
        pop::parse_zmpop(args.skip(1)).map(drop)
    },
    ..BZPOP_BLOCKING_SPEC
};

pub(super) const BZPOPMIN: Handler =
    |context, args| pop_from_first_nonempty(context, args, PopEnd::Min);
pub(super) const BZPOPMAX: Handler =
    |context, args| pop_from_first_nonempty(context, args, PopEnd::Max);

/// Pops one member from the first existing sorted set.
fn pop_from_first_nonempty<'k>(
    context: &'k mut Context<'_>,
    args: Args<'_>,
    end: PopEnd,
) -> Outcome<'k> {
    let last = args.len() - 1;
    parse_timeout_s(args.get(last), context.now_ms, context.floats())?;
    for key in args.iter_from(1).take(last - 1) {
        let taken = pop::pop_members(context, key, end, 1)?;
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
    parse_timeout_s(args.get(1), context.now_ms, context.floats())?;
    pop::zmpop(context, args.skip(1))
}
