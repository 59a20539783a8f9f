//! Patches of a list (`../patch.rs`), each splice of which carries at most one node.

use std::ops::Range;

use crate::data::value::field::{ByteReader, DeserializeError, put_field};
use crate::data::value::packed::elements::{self, ElementBuffer, End, element_bytes};
use crate::data::value::packed::{ListNode, View, ViewMut};
use crate::data::value::parts::{Changes, Splice, Trackable};
use crate::data::value::patch::{PatchBudget, Patchable, put_splice, read_splice};
use crate::data::value::type_tag::TYPE_LIST;

use super::{LargeList, List};

impl Patchable for List {
    fn type_tag(&self) -> u8 {
        TYPE_LIST
    }

    fn container(&mut self) -> Option<&mut dyn Trackable> {
        match self.0.view_mut() {
            ViewMut::Packed(_) => None,
            ViewMut::Large(large) => Some(&mut large.nodes),
        }
    }

    fn start_sweep(&self, changes: &mut Changes) {
        changes.pages.start_sweep(self.tracked().nodes.len());
    }

    fn write_patch(
        &self,
        changes: &mut Changes,
        budget: &mut PatchBudget,
        out: &mut Vec<u8>,
    ) -> bool {
        let nodes = &self.tracked().nodes;
        out.push(self.reports_quicklist().into());
        let element_count = |index: usize| nodes[index].count();
        changes
            .pages
            .take_splices(element_count, |Splice { stale, page }| {
                put_splice(stale, page.map_or(0, element_count), out);
                if let Some(index) = page {
                    elements::iter(&nodes[index]).for_each(|element| put_field(element, out));
                }
                budget.charge_item();
                !budget.is_spent(out)
            })
    }

    fn apply_patch(&mut self, reader: &mut ByteReader<'_>) -> Result<(), DeserializeError> {
        self.set_reports_quicklist(reader.byte()? != 0);
        while !reader.rest().is_empty() {
            let (stale, count) = read_splice(reader, self.len())?;
            let inserted: Vec<&[u8]> = (0..count)
                .map(|_| reader.field())
                .collect::<Result<_, _>>()?;
            self.ensure_large_list().splice(stale, inserted);
        }
        self.repack();
        Ok(())
    }
}

impl List {
    fn tracked(&self) -> &LargeList {
        match self.0.view() {
            View::Large(large) => large,
            View::Packed(_) => unreachable!("a packed list is not tracked"),
        }
    }
}

impl LargeList {
    /// The new elements start a node. So the copy has the original's nodes, and later splices split none.
    /// Returns the indexes of the new nodes.
    pub(super) fn splice<'e>(
        &mut self,
        stale: Range<usize>,
        inserted: impl IntoIterator<Item = &'e [u8]>,
    ) -> Range<usize> {
        let first = self.split_at(stale.start);
        let end = if stale.is_empty() {
            first
        } else {
            self.split_at(stale.end)
        };
        self.remove_nodes(first..end);
        let mut end = first;
        for element in inserted {
            let needed = element_bytes(element.len());
            if end == first || !self.nodes[end - 1].fits_at(End::Back, needed) {
                self.insert_node(end, ListNode::new(End::Back, needed));
                end += 1;
            }
            self.update_node(end - 1, |node| elements::push(node, End::Back, element));
        }
        first..end
    }

    /// Makes element `index` the first of its node, and returns the node's index.
    fn split_at(&mut self, index: usize) -> usize {
        match self.locate(index) {
            None => self.nodes.len(),
            Some((node_index, 0)) => node_index,
            Some((node_index, offset)) => {
                let tail = self.update_node(node_index, |node| node.split_off(offset));
                self.insert_node(node_index + 1, tail);
                node_index + 1
            }
        }
    }
}
