//! Reads a document's packed encoding from bytes that arrive in order, cut anywhere. It buffers one small value or one
//! string at most.

use std::borrow::Cow;

use crate::base::limits::{JSON_DEPTH_MAX, JSON_DOCUMENT_BYTES_MAX, JSON_PACKED_BYTES_MAX};
use crate::data::value::DeserializeError;
use crate::data::value::varint::take_string;

use super::packed::{self, Header};
use super::{Edit, Items, Json, Node, print};

pub(super) const MALFORMED: DeserializeError = DeserializeError("a malformed JSON document");

/// A step towards the whole document.
pub(super) enum Piece<'p> {
    /// Complete items of the innermost open container, or the whole document.
    Items(Place<'p>, Items<'p>),
    /// The next item, with an empty array or object in place of its large one. That container is now open.
    Open(Place<'p>, Items<'p>),
    /// The innermost open container is complete.
    Close { is_object: bool },
}

/// Where items belong.
#[derive(Clone, Copy)]
pub(super) enum Place<'p> {
    Root,
    Within {
        location: &'p [u32],
        is_object: bool,
        position: usize,
    },
}

impl<'p> Piece<'p> {
    /// The edit that extends a document by this piece, with its location.
    pub fn into_edit(self) -> Option<(&'p [u32], Edit<'p>)> {
        let (Piece::Items(place, items) | Piece::Open(place, items)) = self else {
            return None;
        };
        Some(match place {
            Place::Root => (&[], Edit::Replace(items.bytes)),
            Place::Within {
                location, position, ..
            } => (location, Edit::Splice(position..position, items)),
        })
    }
}

struct OpenContainer {
    header: Header,
    /// The number of items so far.
    count: usize,
    /// The offset in the document at which it must end.
    end: usize,
}

#[derive(Default)]
pub(super) struct Decoder {
    buffer: Vec<u8>,
    /// The offset in the document of the first byte that is not decoded.
    offset: usize,
    open: Vec<OpenContainer>,
    /// The location of the innermost open container.
    location: Vec<u32>,
}

impl Decoder {
    /// Whether the whole document has arrived, and nothing else.
    pub fn is_done(&self) -> bool {
        self.offset > 0 && self.open.is_empty() && self.buffer.is_empty()
    }

    /// # Errors
    /// The bytes are malformed.
    pub fn push(
        &mut self,
        bytes: &[u8],
        mut visit: impl FnMut(Piece<'_>),
    ) -> Result<(), DeserializeError> {
        let mut buffer = std::mem::take(&mut self.buffer);
        let is_buffered = !buffer.is_empty();
        if is_buffered {
            buffer.extend_from_slice(bytes);
        }
        let mut rest = if is_buffered { &buffer } else { bytes };
        while let Some(len) = self.decode(rest, &mut visit)? {
            (rest, self.offset) = (&rest[len..], self.offset + len);
        }
        self.buffer = match rest.len() == buffer.len() {
            true => buffer,
            false => rest.to_vec(),
        };
        Ok(())
    }

    /// Decodes the next piece, if it has arrived, and returns its length.
    fn decode(
        &mut self,
        bytes: &[u8],
        visit: &mut impl FnMut(Piece<'_>),
    ) -> Result<Option<usize>, DeserializeError> {
        let (is_object, position, remaining) = match self.open.last() {
            None if self.offset > 0 => return bytes.first().map_or(Ok(None), |_| Err(MALFORMED)),
            None => (false, 0, 1),
            Some(open) if open.count == open.header.count => {
                let is_object = open.header.is_object;
                (open.end == self.offset).then_some(()).ok_or(MALFORMED)?;
                self.open.pop();
                self.location.pop();
                visit(Piece::Close { is_object });
                return Ok(Some(0));
            }
            Some(open) => (
                open.header.is_object,
                open.count,
                open.header.count - open.count,
            ),
        };
        let place = match self.open.is_empty() {
            true => Place::Root,
            false => Place::Within {
                location: &self.location,
                is_object,
                position,
            },
        };
        let (mut rest, mut count) = (bytes, 0);
        while count < remaining
            && large_container(rest, is_object).is_none()
            && packed::take_item(&mut rest, is_object).is_some()
        {
            count += 1;
        }
        let depth = JSON_DEPTH_MAX - self.open.len();
        if count > 0 {
            let bytes = &bytes[..bytes.len() - rest.len()];
            let is_valid = packed::check_items(bytes, count, is_object, depth);
            is_valid.then_some(()).ok_or(MALFORMED)?;
            let (len, bytes) = (bytes.len(), Cow::Borrowed(bytes));
            visit(Piece::Items(place, Items { bytes, count }));
            if let Some(open) = self.open.last_mut() {
                open.count += count;
            }
            return Ok(Some(len));
        }
        let Some((name_len, header, len)) = large_container(bytes, is_object) else {
            return Ok(None);
        };
        if depth == 0 || header.content_bytes > JSON_DOCUMENT_BYTES_MAX {
            return Err(MALFORMED);
        }
        let mut item = bytes[..name_len].to_vec();
        Header::empty(header.is_object).write(&mut item);
        let (bytes, count) = (item.into(), 1);
        visit(Piece::Open(place, Items { bytes, count }));
        if let Some(open) = self.open.last_mut() {
            open.count += 1;
            self.location.push(position as u32);
        }
        self.open.push(OpenContainer {
            header,
            count: 0,
            end: self.offset + len + header.content_bytes,
        });
        Ok(Some(len))
    }
}

/// If the next item's value is a large array or object: the encoded length of its name, its header, and the length of
/// both.
fn large_container(bytes: &[u8], is_object: bool) -> Option<(usize, Header, usize)> {
    let mut value = bytes;
    if is_object {
        take_string(&mut value)?;
    }
    let (header, items) = Header::read(value)?;
    let lengths = (bytes.len() - value.len(), header, bytes.len() - items.len());
    (header.content_bytes > JSON_PACKED_BYTES_MAX).then_some(lengths)
}

/// Builds a document from the parts of its packed encoding.
#[derive(Default)]
pub struct JsonBuilder {
    decoder: Decoder,
    json: Option<Json>,
}

impl JsonBuilder {
    /// # Errors
    /// The bytes are malformed.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), DeserializeError> {
        self.decoder
            .push(bytes, |piece| match (&mut self.json, piece.into_edit()) {
                (_, None) => {}
                (Some(json), Some((location, edit))) => json.apply(location, &edit),
                (None, Some((_, root))) => self.json = Some(Json::from_packed(root.added_bytes())),
            })
    }

    /// # Errors
    /// The document is incomplete.
    pub fn finish(self) -> Result<Json, DeserializeError> {
        self.json
            .filter(|_| self.decoder.is_done())
            .ok_or(MALFORMED)
    }
}

/// Converts the parts of a document's packed encoding to compact text.
#[derive(Default)]
pub struct TextTranscoder(Decoder);

impl TextTranscoder {
    /// # Errors
    /// The bytes are malformed.
    pub fn push(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> Result<(), DeserializeError> {
        self.0.push(bytes, |piece| match piece {
            Piece::Items(place, items) => write_items(place, &items, out),
            Piece::Open(place, item) => {
                write_items(place, &item, out);
                // The closing bracket of the empty container.
                out.pop();
            }
            Piece::Close { is_object } => out.push(if is_object { b'}' } else { b']' }),
        })
    }

    /// # Errors
    /// The document is incomplete.
    pub fn finish(self) -> Result<(), DeserializeError> {
        self.0.is_done().then_some(()).ok_or(MALFORMED)
    }
}

fn write_items(place: Place<'_>, items: &Items<'_>, out: &mut Vec<u8>) {
    let (is_object, first) = match place {
        Place::Root => (false, 0),
        Place::Within {
            is_object,
            position,
            ..
        } => (is_object, position),
    };
    for (position, (name, value)) in (first..).zip(items.iter(is_object)) {
        if position > 0 {
            out.push(b',');
        }
        if is_object {
            print::write_string(name, out);
            out.push(b':');
        }
        Node::from_packed(value).write_text(out);
    }
}
