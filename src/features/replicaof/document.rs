//! Turns a JSON document into commands that each fit in a request.
//!
//! A value larger than a *piece* is created empty, and then filled: an array by `JSON.ARRAPPEND`, an object by one
//! `JSON.SET` for each member, and a string by `JSON.STRAPPEND`.

use crate::base::limits::JSON_PATH_BYTES_MAX;
use crate::data::value::Json;
use crate::data::value::json::{Content, Node};

use super::translate::{APPEND_COMMAND_BYTES_SOFT, CommandSink};

/// The most bytes that a byte of a string takes in JSON text.
const ESCAPE_BYTES_MAX: usize = 6;

/// Room in a path for brackets with quotes or an index.
const STEP_BYTES_MAX: usize = 16;

/// Calls `each` with commands that replace the document at `key`. `piece_bytes` is a size in the packed encoding.
///
/// # Errors
/// `each` fails.
pub fn emit_document(
    key: &[u8],
    document: &Json,
    piece_bytes: usize,
    each: &mut CommandSink<'_>,
) -> Result<(), String> {
    let mut emitter = Emitter {
        key,
        piece_bytes,
        each,
    };
    emitter.set("$", document.root())
}

struct Emitter<'e, 's> {
    key: &'e [u8],
    piece_bytes: usize,
    each: &'e mut CommandSink<'s>,
}

fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

impl Emitter<'_, '_> {
    /// The text with which the value at `path` is created, and whether it must then be filled.
    fn initial_text(&self, path_len: usize, node: Node<'_>) -> (Vec<u8>, bool) {
        // A container stays whole if a path could not name one of its children.
        let has_path = |(name, _): (&[u8], _)| {
            path_len + ESCAPE_BYTES_MAX * name.len() + STEP_BYTES_MAX <= JSON_PATH_BYTES_MAX
        };
        let empty = match node.content() {
            _ if node.packed_len() <= self.piece_bytes || !node.children().all(has_path) => None,
            Content::Array(_) => Some(b"[]"),
            Content::Object(_) => Some(b"{}"),
            Content::String(_) => Some(b"\"\""),
            Content::Null | Content::Bool(_) | Content::Number(_) => None,
        };
        let mut text = Vec::new();
        match empty {
            Some(empty) => text.extend_from_slice(empty),
            None => node.write_text(&mut text),
        }
        (text, empty.is_some())
    }

    fn set(&mut self, path: &str, node: Node<'_>) -> Result<(), String> {
        let (text, needs_filling) = self.initial_text(path.len(), node);
        (self.each)(&[b"JSON.SET", self.key, path.as_bytes(), &text])?;
        match needs_filling {
            true => self.fill(path, node),
            false => Ok(()),
        }
    }

    fn fill(&mut self, path: &str, node: Node<'_>) -> Result<(), String> {
        match node.content() {
            Content::String(bytes) => self.fill_string(path, &String::from_utf8_lossy(bytes)),
            Content::Array(len) => self.fill_array(path, node, len),
            _ => node.children().try_for_each(|(name, member)| {
                let name = quoted(&String::from_utf8_lossy(name));
                self.set(&format!("{path}[{name}]"), member)
            }),
        }
    }

    fn fill_string(&mut self, path: &str, mut rest: &str) -> Result<(), String> {
        while !rest.is_empty() {
            let piece;
            (piece, rest) = rest.split_at(rest.ceil_char_boundary(self.piece_bytes));
            let piece = quoted(piece);
            (self.each)(&[
                b"JSON.STRAPPEND",
                self.key,
                path.as_bytes(),
                piece.as_bytes(),
            ])?;
        }
        Ok(())
    }

    fn fill_array(&mut self, path: &str, node: Node<'_>, len: usize) -> Result<(), String> {
        let (mut texts, mut bytes) = (Vec::new(), 0);
        for (index, (_, element)) in node.children().enumerate() {
            let (text, needs_filling) = self.initial_text(path.len() + STEP_BYTES_MAX, element);
            bytes += text.len() + 16;
            texts.push(text);
            if needs_filling || bytes > APPEND_COMMAND_BYTES_SOFT || index + 1 == len {
                let mut words = vec![&b"JSON.ARRAPPEND"[..], self.key, path.as_bytes()];
                words.extend(texts.iter().map(Vec::as_slice));
                (self.each)(&words)?;
                (texts, bytes) = (Vec::new(), 0);
            }
            if needs_filling {
                self.fill(&format!("{path}[{index}]"), element)?;
            }
        }
        Ok(())
    }
}
