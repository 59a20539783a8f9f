//! The commands that change arrays: `JSON.ARRAPPEND`, `ARRINSERT`, `ARRPOP` and `ARRTRIM`.

use crate::base::limits::JSON_REPLY_BYTES_MAX;
use crate::command::context::Context;
use crate::command::families::argument::parse_integer;
use crate::command::spec::Outcome;
use crate::data::value::json::{Budget, Content, Edit, Items, Layout, Node, Path, Printer};
use crate::net::resp::{Args, Error, Reply};

use super::document::{REPLY_TOO_LARGE, parse_value};
use super::plan::{Update, reply_to_update, update_each};

const NO_ARRAY: Error = Error::from_static("ERR Path does not exist or not an array");

/// The position that an index stands for, counting from the end if it is negative, or else the nearest one. 0 if there
/// is none.
pub(super) fn clamp_index(index: i64, len: usize) -> usize {
    let position = if index < 0 { index + len as i64 } else { index };
    (position.max(0) as usize).min(len.saturating_sub(1))
}

/// Updates each selected array. `decide` also gets its length.
fn update_arrays<'e>(
    context: &mut Context<'_>,
    (key, path): (&[u8], &Path<'_>),
    mut decide: impl FnMut(Node<'_>, usize, &mut Budget) -> Result<Update<'e, Reply<'static>>, Error>,
) -> Outcome<'static> {
    let results = update_each(context, key, path, |node, budget| match node.content() {
        Content::Array(len) => decide(node, len, budget).map(Some),
        _ => Ok(None),
    })?;
    reply_to_update(path, results, NO_ARRAY)
}

/// Inserts the values from argument `first` on. `position` gets an array's length.
fn insert(
    context: &mut Context<'_>,
    (args, first): (Args<'_>, usize),
    position: impl Fn(usize) -> Option<usize>,
) -> Outcome<'static> {
    let (path, mut values, mut depth) = (Path::parse(args.get(2))?, Items::default(), 0);
    for text in args.iter_from(first) {
        let value = parse_value(text)?;
        depth = depth.max(value.depth());
        values.push_element(value.bytes());
    }
    update_arrays(context, (args.get(1), &path), |_, len, _| {
        let position = position(len).ok_or(Error::from_static("ERR index out of bounds"))?;
        let edit = Edit::Splice(position..position, values.borrowed());
        Ok(Update {
            depth,
            ..Update::new(edit, Reply::count(len + values.count))
        })
    })
}

/// `JSON.ARRAPPEND key path value [value ..]`
pub(super) fn arrappend<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    insert(context, (args, 3), Some)
}

/// `JSON.ARRINSERT key path index value [value ..]`
pub(super) fn arrinsert<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let index = parse_integer(args.get(3))?;
    insert(context, (args, 4), |len| match index {
        ..0 => len.checked_sub(index.unsigned_abs() as usize),
        0.. => Some(index as usize).filter(|position| *position <= len),
    })
}

/// `JSON.ARRPOP key [path [index]]`
pub(super) fn arrpop<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    if args.len() > 4 {
        return Err(Error::arity("json.arrpop"));
    }
    let path = args.try_get(2).map_or(Ok(Path::LEGACY_ROOT), Path::parse)?;
    let index = args.try_get(3).map_or(Ok(-1), parse_integer)?;
    let mut reply_bytes = 0;
    update_arrays(context, (args.get(1), &path), |array, len, budget| {
        let position = clamp_index(index, len);
        let Some(element) = array.child(position) else {
            return Ok(Update::with_edits([None, None], Reply::Null));
        };
        budget.charge_reply(element.packed_len())?;
        let mut text = Vec::new();
        let printed = Printer::new(Layout::default(), &mut text).value(element);
        reply_bytes += text.len();
        if printed.is_none() || reply_bytes > JSON_REPLY_BYTES_MAX {
            return Err(REPLY_TOO_LARGE);
        }
        let edit = Edit::remove(position..position + 1);
        Ok(Update::new(edit, Reply::bulk_owned(text)))
    })
}

/// `JSON.ARRTRIM key path start stop`. `stop` is inclusive.
pub(super) fn arrtrim<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let path = Path::parse(args.get(2))?;
    let (start, stop) = (parse_integer(args.get(3))?, parse_integer(args.get(4))?);
    update_arrays(context, (args.get(1), &path), |_, len, _| {
        let (first, last) = (clamp_index(start, len), clamp_index(stop, len));
        let kept = match len == 0 || start >= len as i64 || first > last {
            true => 0..0,
            false => first..last + 1,
        };
        let edits = [kept.end..len, 0..kept.start]
            .map(|removed| (!removed.is_empty()).then(|| Edit::remove(removed)));
        Ok(Update::with_edits(edits, Reply::count(kept.len())))
    })
}
