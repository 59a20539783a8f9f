//! The commands that return values: `JSON.GET`, `MGET` and `RESP`.

use std::collections::HashSet;

use crate::command::context::Context;
use crate::command::spec::Outcome;
use crate::data::value::Json;
use crate::data::value::json::{Budget, Content, Layout, Node, Number, Path, Printer};
use crate::net::resp::{Args, Error, Reply};

use super::document::{
    Lookup, NO_SUCH_PATH, NOT_A_DOCUMENT, REPLY_TOO_LARGE, optional_path, with_document,
};

/// `JSON.GET key [INDENT text] [NEWLINE text] [SPACE text] [NOESCAPE] [path ..]`
pub(super) fn get<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let (mut layout, mut paths, mut index) = (Layout::default(), Vec::new(), 2);
    while let Some(word) = args.try_get(index) {
        let whitespace = match word.first() {
            Some(b'$' | b'.') => None,
            _ if args.is(index, "indent") => Some(&mut layout.indent),
            _ if args.is(index, "newline") => Some(&mut layout.newline),
            _ if args.is(index, "space") => Some(&mut layout.space),
            _ => None,
        };
        match whitespace {
            Some(whitespace) => {
                index += 1;
                *whitespace = args.try_get(index).ok_or(Error::arity("json.get"))?;
            }
            // Text is never escaped beyond what JSON requires.
            None if args.is(index, "noescape") => {}
            None if is_format_option(args, index) => {
                return Err(Error::from_static("ERR FORMAT is not supported"));
            }
            None => paths.push((word, Path::parse(word)?)),
        }
        index += 1;
    }
    let text = with_document(
        context,
        args.get(1),
        Lookup::Read,
        |json, budget| match &paths[..] {
            [] => print_one(json, budget, &Path::LEGACY_ROOT, layout)?.ok_or(NO_SUCH_PATH),
            [(_, path)] => print_one(json, budget, path, layout)?.ok_or(NO_SUCH_PATH),
            paths => print_several(json, budget, paths, layout),
        },
    )?;
    Ok(text.map_or(Reply::Null, Reply::bulk_owned))
}

/// Whether Redis' undocumented `FORMAT` starts at `index`. It would otherwise pass for two legacy paths.
fn is_format_option(args: Args<'_>, index: usize) -> bool {
    let is_next = |name: &&str| index + 1 < args.len() && args.is(index + 1, name);
    args.is(index, "format")
        && ["string", "strings", "expand", "expand1"]
            .iter()
            .any(is_next)
}

/// The values to print for `path`, and their packed size.
#[inline]
fn select<'d>(
    json: &'d Json,
    budget: &mut Budget,
    path: &Path<'_>,
    is_legacy: bool,
) -> Result<(Vec<Node<'d>>, usize), Error> {
    let mut nodes = path.select(json.root(), budget)?;
    if is_legacy {
        nodes.truncate(1);
    }
    let bytes = nodes.iter().map(|node| node.packed_len()).sum::<usize>();
    budget.charge_reply(bytes)?;
    Ok((nodes, bytes))
}

#[inline]
fn print(printer: &mut Printer<'_>, nodes: Vec<Node<'_>>, is_legacy: bool) -> Option<()> {
    match is_legacy {
        true => printer.value(nodes[0]),
        false => printer.array(nodes),
    }
}

/// `None` if a legacy path selects nothing.
#[inline]
fn print_one(
    json: &Json,
    budget: &mut Budget,
    path: &Path<'_>,
    layout: Layout<'_>,
) -> Result<Option<Vec<u8>>, Error> {
    let (nodes, bytes) = select(json, budget, path, path.is_legacy())?;
    if path.is_legacy() && nodes.is_empty() {
        return Ok(None);
    }
    let mut text = Vec::with_capacity(32 + (bytes + bytes / 4).min(json.packed_len() * 2));
    let printed = print(
        &mut Printer::new(layout, &mut text),
        nodes,
        path.is_legacy(),
    );
    printed.map(|()| Some(text)).ok_or(REPLY_TOO_LARGE)
}

/// An object with a member for each path. One JSONPath among them makes all results arrays.
fn print_several(
    json: &Json,
    budget: &mut Budget,
    paths: &[(&[u8], Path<'_>)],
    layout: Layout<'_>,
) -> Result<Vec<u8>, Error> {
    let is_legacy = paths.iter().all(|(_, path)| path.is_legacy());
    let (mut seen, mut members) = (HashSet::new(), Vec::new());
    for (name, path) in paths.iter().filter(|(name, _)| seen.insert(*name)) {
        match select(json, budget, path, is_legacy)? {
            (nodes, _) if is_legacy && nodes.is_empty() => return Err(NO_SUCH_PATH),
            (nodes, _) => members.push((*name, nodes)),
        }
    }
    let mut text = Vec::new();
    let mut printer = Printer::new(layout, &mut text);
    let printed = printer.object(members, |printer, nodes| print(printer, nodes, is_legacy));
    printed.map(|()| text).ok_or(REPLY_TOO_LARGE)
}

/// `JSON.MGET key [key ..] path`. Shards and groups run it for their own keys, so only a malformed path fails it as a
/// whole.
pub(super) fn mget<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let path = Path::parse(args.get(args.len() - 1))?;
    let replies = args.iter_from(1).take(args.len() - 2).map(|key| {
        let text = with_document(context, key, Lookup::OneOfSeveral, |json, budget| {
            print_one(json, budget, &path, Layout::default())
        });
        match text {
            Ok(text) => text.flatten().map_or(Reply::Null, Reply::bulk_owned),
            Err(error) if error == NOT_A_DOCUMENT => Reply::Null,
            Err(error) => Reply::Error(error),
        }
    });
    Ok(Reply::Array(replies.collect()))
}

/// `JSON.RESP key [path]`
pub(super) fn resp<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let path = optional_path(args, 2, "json.resp")?;
    let reply = with_document(context, args.get(1), Lookup::Read, |json, budget| {
        let (nodes, bytes) = select(json, budget, &path, path.is_legacy())?;
        budget.charge(bytes)?;
        let mut replies = nodes.into_iter().map(to_reply);
        match path.is_legacy() {
            true => replies.next().ok_or(NO_SUCH_PATH),
            false => Ok(Reply::Array(replies.collect())),
        }
    })?;
    Ok(reply.unwrap_or(Reply::Null))
}

pub(super) fn number_reply(number: Number) -> Reply<'static> {
    match number {
        Number::Integer(number) => Reply::Int(number),
        // RESP's integers are signed, and a double would lose digits.
        Number::Large(number) => Reply::bulk_owned(number.to_string()),
        Number::Float(number) => Reply::Double(number),
    }
}

fn to_reply(node: Node<'_>) -> Reply<'static> {
    match node.content() {
        Content::Null => Reply::Null,
        Content::Bool(value) => Reply::Simple(if value { "true" } else { "false" }),
        Content::Number(number) => number_reply(number),
        Content::String(string) => Reply::bulk_owned(string),
        Content::Array(_) => {
            let elements = node.children().map(|(_, element)| to_reply(element));
            Reply::Array([Reply::Simple("[")].into_iter().chain(elements).collect())
        }
        Content::Object(_) => {
            let members = { node.children() }
                .flat_map(|(name, value)| [Reply::bulk_owned(name), to_reply(value)]);
            Reply::Array([Reply::Simple("{")].into_iter().chain(members).collect())
        }
    }
}
