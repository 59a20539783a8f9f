//! What the nodes say of their memory: the limit of each, its room for a script, and whether the leader found
//! memory full.
//!
//! A limit's row has the node's id as its name, 8 bytes little-endian, and the bytes in digits as its
//! value. The row [`FULL`] is there while commands that need room are refused.
//!
//! From cluster version 3 on, a node that has less room for a script than the default of `script-max-memory` has a
//! second row of the same form, whose name begins with [`SCRIPT`].

use super::{Catalog, Change, Row, Table};

const FULL: &[u8] = b"full";
const SCRIPT: &[u8] = b"script";

/// Whether a row is one of these.
pub(super) fn is_known(name: &[u8], value: &[u8]) -> bool {
    limit_of(name, value).is_some()
        || script_limit_of(name, value).is_some()
        || (name, value) == (FULL, b"")
}

fn script_limit_of(name: &[u8], value: &[u8]) -> Option<(u64, u64)> {
    limit_of(name.strip_prefix(SCRIPT)?, value)
}

/// The row of a limit; 0 removes it.
fn limit_row(name: &[u8], bytes: u64) -> Row {
    match bytes {
        0 => Row::removed(Table::Memory, name),
        _ => Row::put(Table::Memory, name, bytes.to_string().into_bytes()),
    }
}

fn limit_of(name: &[u8], value: &[u8]) -> Option<(u64, u64)> {
    let node = u64::from_le_bytes(name.try_into().ok()?);
    Some((node, std::str::from_utf8(value).ok()?.parse().ok()?))
}

impl Catalog {
    /// `maxmemory` of the nodes that have one, in bytes, by their ids. O(nodes).
    pub fn memory_limits(&self) -> impl Iterator<Item = (u64, u64)> {
        let rows = self.rows_of(Table::Memory);
        rows.filter_map(|(name, value)| limit_of(name, value))
    }

    /// Bytes that the nodes have for a script, by their ids, where that is less than the default. O(nodes).
    pub fn script_memory_limits(&self) -> impl Iterator<Item = (u64, u64)> {
        let rows = self.rows_of(Table::Memory);
        rows.filter_map(|(name, value)| script_limit_of(name, value))
    }

    /// Whether the leader refuses what needs room.
    pub fn is_memory_full(&self) -> bool {
        self.row(Table::Memory, FULL).is_some()
    }
}

impl Change {
    /// `maxmemory` of a node is so many bytes from now on; 0: it has none.
    pub fn limit_memory(&mut self, node: u64, bytes: u64) {
        self.rows.push(limit_row(&node.to_le_bytes(), bytes));
    }

    /// A node has so many bytes for a script from now on; 0: the default fits. Needs cluster version 3.
    pub fn limit_script_memory(&mut self, node: u64, bytes: u64) {
        let name = [SCRIPT, &node.to_le_bytes()].concat();
        self.rows.push(limit_row(&name, bytes));
    }

    /// Memory is full from now on, or is not any more.
    pub fn set_memory_full(&mut self, is_full: bool) {
        self.rows.push(match is_full {
            true => Row::put(Table::Memory, FULL, Vec::new()),
            false => Row::removed(Table::Memory, FULL),
        });
    }
}
