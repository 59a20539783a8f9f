//! Describes edits as commands for Redis replicas. Their paths name one value each, so the replica's dialect of
//! JSONPath, its arithmetic and its order of members do not matter.

use std::ops::Range;

use crate::base::limits::JSON_PATH_BYTES_MAX;
use crate::data::value::Json;
use crate::data::value::json::{Content, Edit, Items, Node};

type Command = Vec<Vec<u8>>;

/// The typical size of a command for one edit.
const COMMAND_BYTES: usize = 64;

pub(super) fn set_whole(key: &[u8], json: &Json) -> Command {
    vec!["JSON.SET".into(), key.into(), "$".into(), text(json.root())]
}

/// Applies the edits, and returns commands with the same effect.
pub(super) fn apply_and_describe(
    json: &mut Json,
    key: &[u8],
    edits: &[(Vec<u32>, Edit<'_>)],
) -> Vec<Command> {
    let is_shorter = (edits.len() - 1) * COMMAND_BYTES < json.packed_len();
    let mut commands = is_shorter.then(Vec::new);
    for (location, edit) in edits {
        commands = commands.and_then(|mut commands| {
            describe(json.root(), key, (location, edit), &mut commands).map(|()| commands)
        });
        json.apply(location, edit);
    }
    commands.unwrap_or_else(|| vec![set_whole(key, json)])
}

/// `None` if a path would be too long, or need escapes, which Redis reads differently.
fn describe(
    root: Node<'_>,
    key: &[u8],
    (location, edit): (&[u32], &Edit<'_>),
    commands: &mut Vec<Command>,
) -> Option<()> {
    let (mut node, mut path) = (root, b"$".to_vec());
    for position in location {
        path = child_path(&path, node, *position as usize)?;
        node = node.child(*position as usize)?;
    }
    let mut push = |name: &str, path: Vec<u8>, rest: Vec<Vec<u8>>| {
        commands.push(
            [name.into(), key.into(), path]
                .into_iter()
                .chain(rest)
                .collect(),
        );
    };
    match edit {
        Edit::Replace(value) => push("JSON.SET", path, vec![text(Node::from_packed(value))]),
        Edit::Splice(removed, added) => {
            describe_removal(node, &path, removed.clone(), &mut push)?;
            describe_insertion(node, &path, (removed.start, added), &mut push)?;
        }
    }
    Some(())
}

fn describe_removal(
    container: Node<'_>,
    path: &[u8],
    removed: Range<usize>,
    push: &mut impl FnMut(&str, Vec<u8>, Vec<Vec<u8>>),
) -> Option<()> {
    let mut trim = |kept: [usize; 2]| push("JSON.ARRTRIM", path.into(), kept.map(number).into());
    match (container.content(), removed.start, removed.end) {
        _ if removed.is_empty() => {}
        (Content::Array(len) | Content::Object(len), 0, end) if end == len => {
            push("JSON.CLEAR", path.into(), Vec::new());
        }
        (Content::Array(len), 0, end @ 2..) => trim([end, len - 1]),
        (Content::Array(len), start, end) if end == len && removed.len() > 1 => {
            trim([0, start - 1])
        }
        _ => {
            for position in removed.rev() {
                push(
                    "JSON.DEL",
                    child_path(path, container, position)?,
                    Vec::new(),
                );
            }
        }
    }
    Some(())
}

fn describe_insertion(
    container: Node<'_>,
    path: &[u8],
    (position, added): (usize, &Items<'_>),
    push: &mut impl FnMut(&str, Vec<u8>, Vec<Vec<u8>>),
) -> Option<()> {
    if let Content::Object(_) = container.content() {
        for (name, value) in added.iter(true) {
            let value = text(Node::from_packed(value));
            push("JSON.SET", member_path(path, name)?, vec![value]);
        }
    } else if added.count > 0 {
        let values = added
            .iter(false)
            .map(|(_, value)| text(Node::from_packed(value)));
        let rest = [number(position)].into_iter().chain(values);
        push("JSON.ARRINSERT", path.into(), rest.collect());
    }
    Some(())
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
