//! Describes edits as commands for Redis replicas. Their paths name one value each, so the replica's dialect of
//! JSONPath, its arithmetic and its order of members do not matter.

use std::ops::Range;

use crate::base::limits::JSON_PATH_BYTES_MAX;
use crate::data::value::Json;
use crate::data::value::json::{Content, Edit, Items, Node};

type Command = Vec<Vec<u8>>;

/// The bytes of a command besides its key, its path and its values.
const COMMAND_OVERHEAD_BYTES: usize = 48;

pub(super) fn set_whole(key: &[u8], json: &Json) -> Command {
    vec!["JSON.SET".into(), key.into(), "$".into(), text(json.root())]
}

/// Receives a command's name, its path and its other arguments. Returns `None` if the commands have become too long.
type Push<'p> = dyn FnMut(&str, Vec<u8>, Vec<Vec<u8>>) -> Option<()> + 'p;

/// Applies the edits, and returns commands with the same effect. If all but their values would be longer than the
/// document, that is sent instead.
pub(super) fn apply_and_describe(
    json: &mut Json,
    key: &[u8],
    edits: &[(Vec<u32>, Edit<'_>)],
) -> Vec<Command> {
    let (mut commands, mut room, mut is_complete) = (Vec::new(), json.packed_len(), true);
    let push: &mut Push<'_> = &mut |name, path, rest| {
        room = room.checked_sub(COMMAND_OVERHEAD_BYTES + key.len() + path.len())?;
        commands.push(Command::from_iter(
            [name.into(), key.into(), path].into_iter().chain(rest),
        ));
        Some(())
    };
    for (location, edit) in edits {
        is_complete = is_complete && describe(json.root(), location, edit, push).is_some();
        json.apply(location, edit);
    }
    match is_complete {
        true => commands,
        false => vec![set_whole(key, json)],
    }
}

/// Also returns `None` if a path would be too long, or need escapes, which Redis reads differently.
fn describe(root: Node<'_>, location: &[u32], edit: &Edit<'_>, push: &mut Push<'_>) -> Option<()> {
    let (mut node, mut path) = (root, b"$".to_vec());
    for position in location {
        path = child_path(&path, node, *position as usize)?;
        node = node.child(*position as usize)?;
    }
    match edit {
        Edit::Replace(value) => push("JSON.SET", path, vec![text(Node::from_packed(value))]),
        Edit::Splice(removed, added) => {
            describe_removal(node, &path, removed.clone(), push)?;
            describe_insertion(node, &path, (removed.start, added), push)
        }
    }
}

fn describe_removal(
    container: Node<'_>,
    path: &[u8],
    removed: Range<usize>,
    push: &mut Push<'_>,
) -> Option<()> {
    let mut trim = |kept: [usize; 2]| push("JSON.ARRTRIM", path.into(), kept.map(number).into());
    match (container.content(), removed.start, removed.end) {
        _ if removed.is_empty() => Some(()),
        (Content::Array(len) | Content::Object(len), 0, end) if end == len => {
            push("JSON.CLEAR", path.into(), Vec::new())
        }
        (Content::Array(len), 0, end @ 2..) => trim([end, len - 1]),
        (Content::Array(len), start, end) if end == len && removed.len() > 1 => {
            trim([0, start - 1])
        }
        _ => removed.rev().try_for_each(|position| {
            push(
                "JSON.DEL",
                child_path(path, container, position)?,
                Vec::new(),
            )
        }),
    }
}

fn describe_insertion(
    container: Node<'_>,
    path: &[u8],
    (position, added): (usize, &Items<'_>),
    push: &mut Push<'_>,
) -> Option<()> {
    let text = |value| text(Node::from_packed(value));
    match container.content() {
        _ if added.count == 0 => Some(()),
        Content::Object(_) => added.iter(true).try_for_each(|(name, value)| {
            push("JSON.SET", member_path(path, name)?, vec![text(value)])
        }),
        _ => {
            let values = added.iter(false).map(|(_, value)| text(value));
            let rest = [number(position)].into_iter().chain(values);
            push("JSON.ARRINSERT", path.into(), rest.collect())
        }
    }
}

fn child_path(path: &[u8], container: Node<'_>, position: usize) -> Option<Vec<u8>> {
    match container.content() {
        Content::Object(_) => member_path(path, container.children_from(position).next()?.0),
        _ => Some([path, b"[", &number(position), b"]"].concat()),
    }
}

fn member_path(path: &[u8], name: &[u8]) -> Option<Vec<u8>> {
    let needs_escape = |byte: &u8| matches!(byte, 0..b' ' | b'"' | b'\\');
    let is_plain =
        path.len() + name.len() < JSON_PATH_BYTES_MAX / 2 && !name.iter().any(needs_escape);
    is_plain.then(|| [path, b"[\"", name, b"\"]"].concat())
}

fn number(number: usize) -> Vec<u8> {
    number.to_string().into()
}

fn text(value: Node<'_>) -> Vec<u8> {
    let mut text = Vec::new();
    value.write_text(&mut text);
    text
}
