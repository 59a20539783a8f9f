//! The table of HTTP connections. When it is full, the longest idle connection is closed, so idle clients
//! cannot lock others out.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use futures::future::AbortHandle;

/// The connections of all listeners.
pub struct ConnectionTable {
    count: Cell<usize>,
    count_max: usize,
    /// What ends each that asks nothing at present, in the order in which they became silent.
    idle: RefCell<BTreeMap<u64, AbortHandle>>,
    next_idle_id: Cell<u64>,
}

impl ConnectionTable {
    pub fn new(count_max: usize) -> Rc<ConnectionTable> {
        Rc::new(ConnectionTable {
            count: Cell::new(0),
            count_max,
            idle: RefCell::default(),
            next_idle_id: Cell::new(0),
        })
    }

    /// A place for one more, whose task `abort` ends. `None`: all places are taken by requests.
    pub fn admit(self: &Rc<Self>, abort: AbortHandle) -> Option<Rc<ConnectionEntry>> {
        if self.count.get() >= self.count_max {
            let (_, longest) = self.idle.borrow_mut().pop_first()?;
            longest.abort();
        }
        self.count.update(|count| count + 1);
        let entry = ConnectionEntry {
            connections: self.clone(),
            idle_id: Cell::new(0),
            abort,
        };
        entry.mark_idle();
        Some(Rc::new(entry))
    }
}

/// A connection's place, as long as this is there.
pub struct ConnectionEntry {
    connections: Rc<ConnectionTable>,
    /// Its number among the silent ones.
    idle_id: Cell<u64>,
    abort: AbortHandle,
}

impl ConnectionEntry {
    fn mark_idle(&self) {
        let idle_id = self
            .connections
            .next_idle_id
            .replace(self.connections.next_idle_id.get() + 1);
        self.idle_id.set(idle_id);
        let mut idle = self.connections.idle.borrow_mut();
        idle.insert(idle_id, self.abort.clone());
    }

    /// Its client asks for something: it stays until that is answered.
    pub fn start_request(self: &Rc<Self>) -> RequestGuard {
        self.connections
            .idle
            .borrow_mut()
            .remove(&self.idle_id.get());
        RequestGuard(self.clone())
    }
}

impl Drop for ConnectionEntry {
    fn drop(&mut self) {
        self.connections
            .idle
            .borrow_mut()
            .remove(&self.idle_id.get());
        self.connections.count.update(|count| count - 1);
    }
}

/// A request until its response has left.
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
        // The first one has said something since.
        let third = connections.admit(handles[2].clone()).unwrap();
        assert!(handles[1].is_aborted() && !handles[0].is_aborted());
        drop(second);
        let requests = [first.start_request(), third.start_request()];
        assert!(connections.admit(handles[3].clone()).is_none());
        drop(requests);
        drop((first, third));
        assert_eq!(
            (connections.count.get(), connections.idle.borrow().len()),
            (0, 0)
        );
        assert!(connections.admit(handles[4].clone()).is_some());
    }
}
