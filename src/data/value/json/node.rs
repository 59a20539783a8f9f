//! A borrowed value within a document.

use std::collections::HashMap;

use super::Number;
use super::container::Container;
use super::packed::{self, Header};
use super::pages::Leaf;

/// A value in a document, however it is stored.
#[derive(Clone, Copy)]
pub struct Node<'d>(Storage<'d>);

#[derive(Clone, Copy)]
enum Storage<'d> {
    Packed(&'d [u8]),
    Paged(&'d Container),
}

/// A value's type, with a scalar's content or the number of children.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Content<'d> {
    Null,
    Bool(bool),
    Number(Number),
    String(&'d [u8]),
    Array(usize),
    Object(usize),
}

impl Content<'_> {
    /// The name that `JSON.TYPE` reports.
    pub fn type_name(self) -> &'static str {
        match self {
            Content::Null => "null",
            Content::Bool(_) => "boolean",
            Content::Number(Number::Float(_)) => "number",
            Content::Number(_) => "integer",
            Content::String(_) => "string",
            Content::Array(_) => "array",
            Content::Object(_) => "object",
        }
    }
}

impl<'d> Node<'d> {
    /// `value` must be one value in the packed encoding.
    #[inline]
    pub fn from_packed(value: &'d [u8]) -> Node<'d> {
        Node(Storage::Packed(value))
    }

    #[inline]
    pub(super) fn from_container(container: &'d Container) -> Node<'d> {
        Node(Storage::Paged(container))
    }

    #[inline]
    pub fn content(self) -> Content<'d> {
        match self.0 {
            Storage::Packed(value) => packed::content(value),
            Storage::Paged(container) if container.is_object() => Content::Object(container.len()),
            Storage::Paged(container) => Content::Array(container.len()),
        }
    }

    /// The size of the packed encoding. O(1).
    #[inline]
    pub fn packed_len(self) -> usize {
        match self.0 {
            Storage::Packed(value) => value.len(),
            Storage::Paged(container) => container.packed_len(),
        }
    }

    pub fn to_packed(self) -> Vec<u8> {
        match self.0 {
            Storage::Packed(value) => value.to_vec(),
            Storage::Paged(container) => {
                let mut out = Vec::with_capacity(container.packed_len());
                container.header().write(&mut out);
                container.write_content(0..container.content_bytes(), &mut out);
                out
            }
        }
    }

    /// The elements or members with their names, which are empty for elements. A scalar has none.
    #[inline]
    pub fn children(self) -> Children<'d> {
        self.children_from(0)
    }

    /// Like [`Node::children`], from `position` on.
    #[inline]
    pub fn children_from(self, position: usize) -> Children<'d> {
        let mut children = Children {
            items: &[],
            is_object: false,
            following: None,
        };
        match self.0 {
            Storage::Packed(value) => {
                if let Some((header, items)) = Header::read(value)
                    && position < header.count
                {
                    children.is_object = header.is_object;
                    children.items = &items[packed::items_len(items, position, header.is_object)..];
                }
            }
            Storage::Paged(container) => {
                children.is_object = container.is_object();
                children.following = Some((container, position));
            }
        }
        children
    }

    #[inline]
    pub fn child(self, position: usize) -> Option<Node<'d>> {
        Some(self.children_from(position).next()?.1)
    }

    /// The value at a location below this one.
    pub fn descendant(self, location: &[u32]) -> Option<Node<'d>> {
        let mut positions = location.iter();
        positions.try_fold(self, |node, position| node.child(*position as usize))
    }

    /// The position and the value of an object's member.
    #[inline]
    pub fn member(self, name: &[u8]) -> Option<(usize, Node<'d>)> {
        match self.0 {
            Storage::Packed(value) => {
                let (_, members) = Header::read(value).filter(|(header, _)| header.is_object)?;
                let (position, value) = packed::find_member(members, name)?;
                Some((position, Node::from_packed(value)))
            }
            Storage::Paged(container) => container.member(name),
        }
    }

    /// Whether the values are the same but for the order of members. An integer differs from every float.
    pub fn equals(self, other: Node<'_>) -> bool {
        self.equals_by(other, |one, other| one == other)
    }

    /// Like [`Node::equals`], with a comparison for numbers. O(size of the smaller value).
    pub(super) fn equals_by(self, other: Node<'_>, are_equal: fn(Number, Number) -> bool) -> bool {
        match (self.content(), other.content()) {
            (Content::Number(one), Content::Number(other)) => are_equal(one, other),
            (one, other) if one != other => false,
            (Content::Array(_) | Content::Object(_), _) => {
                let (smaller, larger) = match self.packed_len() <= other.packed_len() {
                    true => (self, other),
                    false => (other, self),
                };
                let mut by_name: Option<HashMap<&[u8], Node<'_>>> = None;
                let mut pairs = larger.children().zip(smaller.children());
                pairs.all(|((name, child), (other_name, other_child))| {
                    let other_child = match name == other_name {
                        true => Some(&other_child),
                        false if name.len() > smaller.packed_len() => None,
                        false => by_name
                            .get_or_insert_with(|| smaller.children().collect())
                            .get(name),
                    };
                    other_child.is_some_and(|other| child.equals_by(*other, are_equal))
                })
            }
            _ => true,
        }
    }
}

/// The iterator of [`Node::children`].
pub struct Children<'d> {
    /// The rest of the packed value, or of the current page.
    items: &'d [u8],
    is_object: bool,
    /// The position after `items` in a paged container.
    following: Option<(&'d Container, usize)>,
}

impl<'d> Iterator for Children<'d> {
    type Item = (&'d [u8], Node<'d>);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        if self.items.is_empty() {
            let (container, position) = self.following.as_mut()?;
            let (leaf, count, skipped) = container.leaf_at(*position)?;
            *position += count - skipped;
            match leaf {
                Leaf::Nested(name, nested) => return Some((name, Node::from_container(nested))),
                Leaf::Items(items) => {
                    self.items = &items[packed::items_len(items, skipped, self.is_object)..];
                }
            }
        }
        let (name, value) = packed::take_item(&mut self.items, self.is_object)?;
        Some((name, Node::from_packed(value)))
    }
}
