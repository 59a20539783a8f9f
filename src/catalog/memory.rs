//! The memory rows of the catalog (the replicated state other than keys): each node's `maxmemory` and script memory
//! limit, and the leader's out-of-memory flag.
//!
//! A limit row's name is the node id (8 bytes, little-endian), and its value the byte count in decimal. The row
//! [`OOM_ROW`] exists while commands that need memory are rejected.
//!
//! From cluster version 3 on, a node with less script memory than the default `script-max-memory` has a second limit
//! row for its scripts, whose name is prefixed with [`SCRIPT_LIMIT_PREFIX`].

use super::{Catalog, CatalogChange, Row, Table};

const OOM_ROW: &[u8] = b"full";
const SCRIPT_LIMIT_PREFIX: &[u8] = b"script";

/// Whether this is a valid memory row.
pub(super) fn is_known_row(name: &[u8], value: &[u8]) -> bool {
    parse_limit(name, value).is_some()
        || parse_script_limit(name, value).is_some()
        || (name, value) == (OOM_ROW, b"")
}

fn parse_script_limit(name: &[u8], value: &[u8]) -> Option<(u64, u64)> {
    parse_limit(name.strip_prefix(SCRIPT_LIMIT_PREFIX)?, value)
}

/// The row update that sets a limit to `bytes`, or removes the limit if `bytes` is 0.
fn limit_row(name: &[u8], bytes: u64) -> Row {
    match bytes {
        0 => Row::remove(Table::Memory, name),
        _ => Row::put(Table::Memory, name, bytes.to_string().into_bytes()),
    }
}

fn parse_limit(name: &[u8], value: &[u8]) -> Option<(u64, u64)> {
    let node = u64::from_le_bytes(name.try_into().ok()?);
    Some((node, std::str::from_utf8(value).ok()?.parse().ok()?))
}

impl Catalog {
    /// The node id and `maxmemory` in bytes of each node that has a limit. O(nodes).
    pub fn memory_limits(&self) -> impl Iterator<Item = (u64, u64)> {
        let rows = self.rows_of(Table::Memory);
        rows.filter_map(|(name, value)| parse_limit(name, value))
    }

    /// Script memory limits in bytes, by node id, for the nodes whose limit is below the default. O(nodes).
    pub fn script_memory_limits(&self) -> impl Iterator<Item = (u64, u64)> {
        let rows = self.rows_of(Table::Memory);
        rows.filter_map(|(name, value)| parse_script_limit(name, value))
    }

    /// Whether the leader rejects commands that need memory.
    pub fn is_memory_full(&self) -> bool {
        self.row(Table::Memory, OOM_ROW).is_some()
    }
}

impl CatalogChange {
    /// Sets a node's `maxmemory`; 0 removes the limit.
    pub fn set_node_memory_limit(&mut self, node: u64, bytes: u64) {
        self.rows.push(limit_row(&node.to_le_bytes(), bytes));
    }

    /// Sets a node's script memory limit; 0 restores the default. Needs cluster version 3.
    pub fn set_node_script_memory_limit(&mut self, node: u64, bytes: u64) {
        let name = [SCRIPT_LIMIT_PREFIX, &node.to_le_bytes()].concat();
        self.rows.push(limit_row(&name, bytes));
    }

    /// Sets or clears the out-of-memory flag.
    pub fn set_memory_full(&mut self, is_full: bool) {
        self.rows.push(match is_full {
            true => Row::put(Table::Memory, OOM_ROW, Vec::new()),
            false => Row::remove(Table::Memory, OOM_ROW),
        });
    }
}
