//! The table of HTTP connections. When it is full, the connection that has been idle the longest is closed, so idle
//! clients cannot lock others out.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use futures::future::AbortHandle;

/// The connections of all listeners.
pub struct ConnectionTable {
    count: Cell<usize>,
    count_max: usize,
    /// The abort handles of idle connections, in the order in which they became idle.
    idle_connections: RefCell<BTreeMap<u64, AbortHandle>>,
    next_idle_sequence_number: Cell<u64>,
}

impl ConnectionTable {
    pub fn new(count_max: usize) -> Rc<ConnectionTable> {
        Rc::new(ConnectionTable {
            count: Cell::new(0),
            count_max,
            idle_connections: RefCell::default(),
            next_idle_sequence_number: Cell::new(0),
        })
    }

    /// Adds a connection to the table, and evicts an idle one if the table is full. `abort` cancels the task of the new
    /// connection. Returns `None` if the table is full and no connection is idle.
    pub fn admit(self: &Rc<Self>, abort: AbortHandle) -> Option<Rc<ConnectionEntry>> {
        if self.count.get() >= self.count_max {
            let (_, longest) = self.idle_connections.borrow_mut().pop_first()?;
            longest.abort();
        }
        self.count.update(|count| count + 1);
        let entry = ConnectionEntry {
            table: self.clone(),
            idle_sequence_number: Cell::new(0),
            abort,
        };
        entry.mark_idle();
        Some(Rc::new(entry))
    }
}

/// A connection's entry in the table, removed on drop.
pub struct ConnectionEntry {
    table: Rc<ConnectionTable>,
    /// The connection's key in `ConnectionTable::idle_connections`.
    idle_sequence_number: Cell<u64>,
    abort: AbortHandle,
}

impl ConnectionEntry {
    fn mark_idle(&self) {
        let idle_sequence_number = self
            .table
            .next_idle_sequence_number
            .replace(self.table.next_idle_sequence_number.get() + 1);
        self.idle_sequence_number.set(idle_sequence_number);
        let mut idle = self.table.idle_connections.borrow_mut();
        idle.insert(idle_sequence_number, self.abort.clone());
    }

    /// Protects the connection from eviction until the returned guard is dropped.
    pub fn start_request(self: &Rc<Self>) -> RequestGuard {
        self.table
            .idle_connections
            .borrow_mut()
            .remove(&self.idle_sequence_number.get());
        RequestGuard(self.clone())
    }
}

impl Drop for ConnectionEntry {
    fn drop(&mut self) {
        self.table
            .idle_connections
            .borrow_mut()
            .remove(&self.idle_sequence_number.get());
        self.table.count.update(|count| count - 1);
    }
}

/// Marks a connection as active until its response has been sent.
pub struct RequestGuard(Rc<ConnectionEntry>);

impl Drop for RequestGuard {
    fn drop(&mut self) {
        self.0.mark_idle();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_table_evicts_the_longest_idle_connection() {
        let connections = ConnectionTable::new(2);
        let handles: Vec<AbortHandle> = (0..5).map(|_| AbortHandle::new_pair().0).collect();
        let first = connections.admit(handles[0].clone()).unwrap();
        let second = connections.admit(handles[1].clone()).unwrap();
        drop(first.start_request());
        // The first connection was active more recently than the second.
        let third = connections.admit(handles[2].clone()).unwrap();
        assert!(handles[1].is_aborted() && !handles[0].is_aborted());
        drop(second);
        let requests = [first.start_request(), third.start_request()];
        assert!(connections.admit(handles[3].clone()).is_none());
        drop(requests);
        drop((first, third));
        assert_eq!(
            (
                connections.count.get(),
                connections.idle_connections.borrow().len()
            ),
            (0, 0)
        );
        assert!(connections.admit(handles[4].clone()).is_some());
    }
}
