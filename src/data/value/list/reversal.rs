//! Records and undoes the changes of a list; see `value/undo.rs`.

use crate::data::value::field::{ByteReader, put_field};
use crate::data::value::packed::View;
use crate::data::value::packed::elements::{self, ElementBuffer, End};
use crate::data::value::recording;
use crate::data::value::undo::{self, Edit};

use super::List;

/// The edit for `len` elements from `start` on that replace `removed`.
pub(super) fn splice<'e>(
    start: usize,
    len: usize,
    removed: impl IntoIterator<Item = &'e [u8]>,
) -> Edit {
    Edit::Splice {
        start,
        len,
        removed: to_fields(removed),
    }
}

fn to_fields<'e>(elements: impl IntoIterator<Item = &'e [u8]>) -> Vec<u8> {
    let mut fields = Vec::new();
    for element in elements {
        put_field(element, &mut fields);
    }
    fields
}

/// Like [`elements::remove_equal`], for the node of a recorded list that begins with its element `start`. Records the
/// range from the first removed element to the last.
pub(super) fn remove_equal(
    node: &mut impl ElementBuffer,
    start: usize,
    (bytes, limit, from): (&[u8], usize, End),
) -> usize {
    let all = elements::iter(node).enumerate();
    let equal = Vec::from_iter(all.filter_map(|(index, one)| (one == bytes).then_some(index)));
    let count = equal.len().min(limit);
    let indexes = match from {
        End::Front => &equal[..count],
        End::Back => &equal[equal.len() - count..],
    };
    if let (Some(&first), Some(&last)) = (indexes.first(), indexes.last()) {
        let range = elements::iter_from(node, first).take(last + 1 - first);
        recording::record_part(|| splice(start + first, last + 1 - first - count, range));
    }
    elements::remove_equal(node, bytes, limit, from)
}

impl List {
    /// See [`undo::header`].
    pub(in crate::data::value) fn undo_header(&self) -> Option<Edit> {
        matches!(self.0.view(), View::Large(_))
            .then(|| Edit::Flags(self.reports_quicklist().into()))
    }

    pub(in crate::data::value) fn undo(&mut self, edit: Edit) {
        match edit {
            Edit::Flags(flags) => self.set_reports_quicklist(flags != 0),
            Edit::Pushed(end) => drop(self.pop(end)),
            Edit::Popped(end, element) => self.push(end, &element.as_bytes()),
            Edit::Splice {
                start,
                len,
                removed,
            } => {
                let (large, mut reader) = (self.ensure_large_list(), ByteReader::new(&removed));
                let elements = std::iter::from_fn(|| reader.field().ok());
                let nodes = large.splice(start..start + len, elements);
                large.compact(nodes.start.saturating_sub(1)..large.nodes.len().min(nodes.end + 1));
                self.repack();
            }
            _ => undo::mismatch(),
        }
    }
}
