//! Writes values as JSON text, spelled as Redis spells it.

use crate::base::limits::JSON_REPLY_BYTES_MAX;

use super::{Content, Node};

/// The whitespace that `JSON.GET` puts into its reply. Compact by default.
#[derive(Debug, Clone, Copy, Default)]
pub struct Layout<'l> {
    /// Repeated before an item, once for each level.
    pub indent: &'l [u8],
    /// Precedes each item, and the end of a container that has any.
    pub newline: &'l [u8],
    /// Follows the colon after a name.
    pub space: &'l [u8],
}

/// Builds a reply's text, which may wrap values in containers of its own. Its methods return `None` once the text
/// exceeds [`JSON_REPLY_BYTES_MAX`].
pub struct Printer<'p> {
    out: &'p mut Vec<u8>,
    layout: Layout<'p>,
    is_compact: bool,
    depth: usize,
    bytes_max: usize,
}

impl<'p> Printer<'p> {
    #[inline]
    pub fn new(layout: Layout<'p>, out: &'p mut Vec<u8>) -> Printer<'p> {
        Printer {
            out,
            layout,
            is_compact: layout.indent.is_empty() && layout.newline.is_empty(),
            depth: 0,
            bytes_max: JSON_REPLY_BYTES_MAX,
        }
    }

    pub fn value(&mut self, node: Node<'_>) -> Option<()> {
        let print_child = |printer: &mut Self, child| printer.value(child);
        match node.content() {
            Content::Null => self.out.extend_from_slice(b"null"),
            Content::Bool(true) => self.out.extend_from_slice(b"true"),
            Content::Bool(false) => self.out.extend_from_slice(b"false"),
            Content::Number(number) => number.write_text(self.out),
            Content::String(string) => write_string(string, self.out),
            Content::Array(_) => self.array(node.children().map(|(_, child)| child))?,
            Content::Object(_) => self.object(node.children(), print_child)?,
        }
        (self.out.len() <= self.bytes_max).then_some(())
    }

    pub fn array<'d>(&mut self, elements: impl IntoIterator<Item = Node<'d>>) -> Option<()> {
        self.container(*b"[]", elements, Printer::value)
    }

    /// Writes an object, whose members' values `print` writes.
    pub fn object<'n, T>(
        &mut self,
        members: impl IntoIterator<Item = (&'n [u8], T)>,
        print: impl Fn(&mut Self, T) -> Option<()>,
    ) -> Option<()> {
        self.container(*b"{}", members, |printer, (name, value)| {
            write_string(name, printer.out);
            printer.out.push(b':');
            if !printer.layout.space.is_empty() {
                printer.put(printer.layout.space)?;
            }
            print(printer, value)
        })
    }

    fn container<T>(
        &mut self,
        [open, close]: [u8; 2],
        items: impl IntoIterator<Item = T>,
        print: impl Fn(&mut Self, T) -> Option<()>,
    ) -> Option<()> {
        self.out.push(open);
        self.depth += 1;
        let mut is_empty = true;
        for item in items {
            if !std::mem::take(&mut is_empty) {
                self.out.push(b',');
            }
            self.break_line()?;
            print(self, item)?;
        }
        self.depth -= 1;
        if !is_empty {
            self.break_line()?;
        }
        self.out.push(close);
        Some(())
    }

    #[inline]
    fn break_line(&mut self) -> Option<()> {
        if !self.is_compact {
            self.put(self.layout.newline)?;
            (0..self.depth).try_for_each(|_| self.put(self.layout.indent))?;
        }
        Some(())
    }

    fn put(&mut self, bytes: &[u8]) -> Option<()> {
        (self.out.len() + bytes.len() <= self.bytes_max).then(|| self.out.extend_from_slice(bytes))
    }
}

impl Node<'_> {
    /// Appends the value as compact text, however long that is.
    pub fn write_text(self, out: &mut Vec<u8>) {
        let mut printer = Printer::new(Layout::default(), out);
        printer.bytes_max = usize::MAX;
        printer.value(self);
    }
}

/// Whether a byte cannot stand in a JSON string as it is.
#[inline]
pub(super) fn needs_escape(byte: u8) -> bool {
    byte < 0x20 || byte == b'"' || byte == b'\\'
}

/// The length of the longest prefix without a byte that [`needs_escape`].
#[inline]
pub(super) fn plain_len(bytes: &[u8]) -> usize {
    // Without an early exit, the test of a chunk is vectorized.
    let is_plain = |chunk: &&[u8; 16]| !chunk.iter().fold(false, |any, b| any | needs_escape(*b));
    let start = 16 * bytes.as_chunks().0.iter().take_while(is_plain).count();
    let rest = bytes[start..].iter();
    start + rest.take_while(|byte| !needs_escape(**byte)).count()
}

pub(super) fn write_string(mut string: &[u8], out: &mut Vec<u8>) {
    const HEX: &[u8; 16] = b"0123456789abcdef";
    out.reserve(string.len() + 2);
    out.push(b'"');
    loop {
        let (plain, rest) = string.split_at(plain_len(string));
        out.extend_from_slice(plain);
        let Some((&byte, rest)) = rest.split_first() else {
            return out.push(b'"');
        };
        string = rest;
        out.push(b'\\');
        match byte {
            b'"' | b'\\' => out.push(byte),
            0x08 => out.push(b'b'),
            0x0C => out.push(b'f'),
            b'\n' => out.push(b'n'),
            b'\r' => out.push(b'r'),
            b'\t' => out.push(b't'),
            _ => {
                let digits = [byte >> 4, byte & 15].map(|digit| HEX[usize::from(digit)]);
                out.extend([b'u', b'0', b'0', digits[0], digits[1]]);
            }
        }
    }
}
