//! The commands that describe values: `JSON.TYPE`, `STRLEN`, `ARRLEN`, `ARRINDEX`, `OBJLEN`, `OBJKEYS` and `DEBUG`.

use crate::command::context::Context;
use crate::command::families::argument::parse_integer;
use crate::command::spec::Outcome;
use crate::data::value::json::{Budget, Content, Node, Path};
use crate::net::resp::{Args, Error, Reply};

use super::arrays::clamp_index;
use super::document::{
    Lookup, NO_SUCH_KEY, NO_SUCH_PATH, optional_path, parse_operand, with_document, wrong_type,
};

/// What a command accepts, and how it answers a legacy path that selects nothing.
struct Inspection {
    type_name: &'static str,
    if_no_value: Result<Reply<'static>, Error>,
}

impl Inspection {
    const fn of(type_name: &'static str) -> Inspection {
        Inspection {
            type_name,
            if_no_value: Err(NO_SUCH_PATH),
        }
    }

    const fn null_if_no_value(type_name: &'static str) -> Inspection {
        Inspection {
            type_name,
            if_no_value: Ok(Reply::Null),
        }
    }

    /// `describe` returns `None` for a value of another type. The result is `None` if the key is missing.
    fn run(
        self,
        context: &mut Context<'_>,
        (key, path): (&[u8], &Path<'_>),
        describe: impl Fn(Node<'_>, &mut Budget) -> Result<Option<Reply<'static>>, Error>,
    ) -> Result<Option<Reply<'static>>, Error> {
        with_document(context, key, Lookup::Read, |json, budget| {
            let nodes = path.select(json.root(), budget)?;
            if !path.is_legacy() {
                let replies = { nodes.into_iter() }
                    .map(|node| Ok(describe(node, budget)?.unwrap_or(Reply::Null)));
                return replies.collect::<Result<_, Error>>().map(Reply::Array);
            }
            let Some(first) = nodes.first() else {
                return self.if_no_value;
            };
            describe(*first, budget)?.ok_or_else(|| wrong_type(self.type_name, first.content()))
        })
    }

    /// Runs a command of the form `NAME key [path]`. A missing key is an error only with a JSONPath.
    fn run_command(
        self,
        context: &mut Context<'_>,
        (name, args): (&str, Args<'_>),
        describe: impl Fn(Node<'_>, &mut Budget) -> Result<Option<Reply<'static>>, Error>,
    ) -> Outcome<'static> {
        let path = optional_path(args, 2, name)?;
        let reply = self.run(context, (args.get(1), &path), describe)?;
        let if_no_key = path.is_legacy().then_some(Reply::Null);
        reply.or(if_no_key).ok_or(NO_SUCH_KEY)
    }
}

pub(super) fn type_name<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let path = optional_path(args, 2, "json.type")?;
    let describe = |node: Node<'_>, _: &mut Budget| {
        Ok(Some(Reply::bulk(node.content().type_name().as_bytes())))
    };
    let inspection = Inspection::null_if_no_value("a value");
    let reply = inspection.run(context, (args.get(1), &path), describe)?;
    let reply = reply.unwrap_or(Reply::Null);
    Ok(match context.resp3 {
        true => Reply::Array(vec![reply]),
        false => reply,
    })
}

pub(super) fn strlen<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    Inspection::of("string").run_command(context, ("json.strlen", args), |node, _| {
        Ok(match node.content() {
            Content::String(string) => Some(Reply::count(string.len())),
            _ => None,
        })
    })
}

pub(super) fn arrlen<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    Inspection::of("array").run_command(context, ("json.arrlen", args), |node, _| {
        Ok(match node.content() {
            Content::Array(len) => Some(Reply::count(len)),
            _ => None,
        })
    })
}

pub(super) fn objlen<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let inspection = Inspection::null_if_no_value("object");
    inspection.run_command(context, ("json.objlen", args), |node, _| {
        Ok(match node.content() {
            Content::Object(len) => Some(Reply::count(len)),
            _ => None,
        })
    })
}

pub(super) fn objkeys<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let inspection = Inspection::null_if_no_value("object");
    inspection.run_command(context, ("json.objkeys", args), |node, budget| {
        if !matches!(node.content(), Content::Object(_)) {
            return Ok(None);
        }
        let names = node.children().map(|(name, _)| {
            budget.charge(4 + name.len() / 16)?;
            Ok(Reply::bulk_owned(name))
        });
        Ok(Some(Reply::Array(names.collect::<Result<_, Error>>()?)))
    })
}

/// `JSON.ARRINDEX key path value [start [stop]]`. `stop` is exclusive, and 0 stands for the end.
pub(super) fn arrindex<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    if args.len() > 6 {
        return Err(Error::arity("json.arrindex"));
    }
    let (path, wanted) = (Path::parse(args.get(2))?, parse_operand(args.get(3))?);
    let bound = |index: usize| args.try_get(index).map_or(Ok(0), parse_integer);
    let (start, stop) = (bound(4)?, bound(5)?);
    let search = |node: Node<'_>, budget: &mut Budget| {
        let Content::Array(len) = node.content() else {
            return Ok(None);
        };
        let end = match stop {
            0 => len,
            1.. => len.min(stop as usize),
            ..0 => clamp_index(stop, len),
        };
        let start = clamp_index(start, len);
        budget.charge_lookup(start)?;
        for (position, (_, element)) in (start..end).zip(node.children_from(start)) {
            budget.charge_comparison(element, wanted.root())?;
            if element.equals(wanted.root()) {
                return Ok(Some(Reply::count(position)));
            }
        }
        Ok(Some(Reply::Int(-1)))
    };
    let reply = Inspection::of("array").run(context, (args.get(1), &path), search)?;
    reply.ok_or(NO_SUCH_PATH)
}

/// `JSON.DEBUG MEMORY key [path]`. It reports packed sizes, which are the same on every replica.
pub(super) fn debug_memory<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let path = optional_path(args, 3, "json.debug|memory")?;
    let size = |node: Node<'_>, _: &mut Budget| Ok(Some(Reply::count(node.packed_len())));
    let reply = Inspection::of("a value").run(context, (args.get(2), &path), size)?;
    Ok(reply.unwrap_or(match path.is_legacy() {
        true => Reply::Int(0),
        false => Reply::Array(Vec::new()),
    }))
}
