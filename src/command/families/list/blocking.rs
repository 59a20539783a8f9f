//! Blocking list commands. Each handler makes one non-blocking attempt; `command/blocking.rs` describes how a client
//! that gets no element is blocked and retried.

use crate::command::blocking::{BlockingSpec, parse_timeout_s};
use crate::command::context::Context;
use crate::command::floats::FloatSyntax;
use crate::command::spec::{Handler, Outcome};
use crate::data::value::ValueRef;
use crate::net::resp::{Args, Reply};

use super::ends::{self, End};

/// How `BLPOP` and `BRPOP` block. Their timeout is the last argument.
pub(super) const BLOCKING_POP_SPEC: BlockingSpec = BlockingSpec {
    timeout_ms: |args| parse_timeout_s(args.get(args.len() - 1), 0, FloatSyntax::NEWEST).ok(),
    validate: |args, now_ms| {
        parse_timeout_s(args.get(args.len() - 1), now_ms, FloatSyntax::NEWEST).map(drop)
    },
    key_count: usize::MAX,
    max_waiters_to_unblock: |value, _| match value {
        Some(ValueRef::List(list)) => list.len(),
        _ => 0,
    },
    queue_name: |_| Vec::new(),
    writes_when_empty: false,
    retry_args: None,
    consumer_group_wakeups: None,
};

/// How `BLMPOP` blocks. Its timeout is the first argument.
pub(super) const BLOCKING_MPOP_SPEC: BlockingSpec = BlockingSpec {
    timeout_ms: |args| parse_timeout_s(args.get(1), 0, FloatSyntax::NEWEST).ok(),
    validate: |args, now_ms| {
        parse_timeout_s(args.get(1), now_ms, FloatSyntax::NEWEST)?;
        ends::parse_lmpop(args.skip(1)).map(drop)
    },
    ..BLOCKING_POP_SPEC
};

/// How `BLMOVE` and `BRPOPLPUSH` block. They wait on the source list only.
pub(super) const BLOCKING_MOVE_SPEC: BlockingSpec = BlockingSpec {
    key_count: 1,
    ..BLOCKING_POP_SPEC
};

pub(super) const BLPOP: Handler = |context, args| pop(context, args, End::Left);
pub(super) const BRPOP: Handler = |context, args| pop(context, args, End::Right);

/// Pops one element from the first existing list.
fn pop<'k>(context: &'k mut Context<'_>, args: Args<'_>, end: End) -> Outcome<'k> {
    let last = args.len() - 1;
    parse_timeout_s(args.get(last), context.now_ms, context.floats())?;
    for key in args.iter_from(1).take(last - 1) {
        if let Some(element) = ends::pop_one(context, key, end)? {
            return Ok(Reply::Array(vec![
                Reply::bulk_owned(key),
                ends::element_reply(element),
            ]));
        }
    }
    Ok(Reply::NullArray)
}

pub(super) fn blmove<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let from = End::parse(args.get(3))?;
    let to = End::parse(args.get(4))?;
    parse_timeout_s(args.get(5), context.now_ms, context.floats())?;
    ends::move_element(context, args, from, to)
}

pub(super) fn brpoplpush<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    parse_timeout_s(args.get(3), context.now_ms, context.floats())?;
    ends::move_element(context, args, End::Right, End::Left)
}

pub(super) fn blmpop<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    parse_timeout_s(args.get(1), context.now_ms, context.floats())?;
    ends::lmpop(context, args.skip(1))
}
