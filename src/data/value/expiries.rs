//! Expiry times of hash fields.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::field::{put_count, put_field};
use super::parts::{Indivisible, NameMap, ValueSnapshot};

/// The estimated overhead per field: its entries in `by_field` and `by_time`, and the `Arc` header of its name.
const FIELD_OVERHEAD_BYTES: usize = 88;

/// The expiry, in Unix ms, of each field that has one.
#[derive(Debug, Clone, Default)]
pub(super) struct FieldExpiries {
    by_field: NameMap<u64>,
    by_time: BTreeSet<(u64, Arc<[u8]>)>,
    name_bytes: usize,
    /// The time at which the keyspace's expiry index will next check this hash, or 0 if none. This field is local to
    /// the node and is not replicated.
    pub scheduled_check_ms: u64,
}

impl FieldExpiries {
    pub fn len(&self) -> usize {
        self.by_field.len()
    }

    pub fn is_empty(&self) -> bool {
        self.by_field.is_empty()
    }

    /// A field's expiry, if it has one. O(log n).
    pub fn get(&self, field: &[u8]) -> Option<u64> {
        self.by_field.get(field).copied()
    }

    /// The earliest expiry. O(log n).
    pub fn earliest_expiry_ms(&self) -> Option<u64> {
        self.by_time.first().map(|first| first.0)
    }

    pub fn latest_expiry_ms(&self) -> Option<u64> {
        self.by_time.last().map(|(at_ms, _)| *at_ms)
    }

    /// Sets or removes a field's expiry, and returns the previous one. O(log n).
    pub fn set(&mut self, field: &[u8], at_ms: Option<u64>) -> Option<u64> {
        let before = self
            .by_field
            .update(field, |expiries| expiries.remove_entry(field));
        let before_ms = before.as_ref().map(|before| before.1);
        let name = match before {
            Some((name, before_ms)) => {
                self.by_time.remove(&(before_ms, name.clone()));
                self.name_bytes -= field.len();
                name
            }
            None => field.into(),
        };
        if let Some(at_ms) = at_ms {
            self.name_bytes += field.len();
            self.by_time.insert((at_ms, name.clone()));
            self.by_field
                .update(field, |expiries| expiries.insert(name, at_ms));
        }
        before_ms
    }

    /// Fields that have expired at `now_ms`, earliest expiry first.
    pub fn expired_fields(&self, now_ms: u64) -> impl Iterator<Item = &[u8]> {
        let due = self
            .by_time
            .iter()
            .take_while(move |expiry| expiry.0 <= now_ms);
        due.map(|expiry| &*expiry.1)
    }

    /// The estimated heap size in bytes. O(1).
    pub fn heap_bytes(&self) -> usize {
        size_of::<FieldExpiries>() + self.len() * FIELD_OVERHEAD_BYTES + self.name_bytes
    }

    pub fn serialize(&self, out: &mut Vec<u8>) {
        put_count(self.len(), out);
        for (field, at_ms) in self.by_field.iter() {
            serialize_expiry(field, at_ms, out);
        }
    }

    pub fn add_to_snapshot(&mut self, snapshot: &mut ValueSnapshot) -> Result<(), Indivisible> {
        put_count(self.len(), snapshot.literal());
        let bytes = self.heap_bytes();
        self.by_field
            .add_to_snapshot(snapshot, bytes, serialize_expiry)
    }
}

fn serialize_expiry(field: &[u8], at_ms: &u64, out: &mut Vec<u8>) {
    put_field(field, out);
    out.extend_from_slice(&at_ms.to_le_bytes());
}
