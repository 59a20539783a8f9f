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
    silent: RefCell<BTreeMap<u64, AbortHandle>>,
    next: Cell<u64>,
}

impl ConnectionTable {
    pub fn new(count_max: usize) -> Rc<ConnectionTable> {
        Rc::new(ConnectionTable {
            count: Cell::new(0),
            count_max,
            silent: RefCell::default(),
            next: Cell::new(0),
        })
    }

    /// A place for one more, whose task `end` ends. `None`: all places are taken by requests.
    pub fn take(self: &Rc<Self>, end: AbortHandle) -> Option<Rc<Place>> {
        if self.count.get() >= self.count_max {
            let (_, longest) = self.silent.borrow_mut().pop_first()?;
            longest.abort();
        }
        self.count.update(|count| count + 1);
        let place = Place {
            connections: self.clone(),
            number: Cell::new(0),
            end,
        };
        place.fall_silent();
        Some(Rc::new(place))
    }
}

/// A connection's place, as long as this is there.
pub struct Place {
    connections: Rc<ConnectionTable>,
    /// Its number among the silent ones.
    number: Cell<u64>,
    end: AbortHandle,
}

impl Place {
    fn fall_silent(&self) {
        let number = self
            .connections
            .next
            .replace(self.connections.next.get() + 1);
        self.number.set(number);
        let mut silent = self.connections.silent.borrow_mut();
        silent.insert(number, self.end.clone());
    }

    /// Its client asks for something: it stays until that is answered.
    pub fn ask(self: &Rc<Self>) -> Asking {
        self.connections
            .silent
            .borrow_mut()
            .remove(&self.number.get());
        Asking(self.clone())
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.connections
            .silent
            .borrow_mut()
            .remove(&self.number.get());
        self.connections.count.update(|count| count - 1);
    }
}

/// A request until its response has left.
pub struct Asking(Rc<Place>);

impl Drop for Asking {
    fn drop(&mut self) {
        self.0.fall_silent();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_is_silent_for_longest_makes_room() {
        let connections = ConnectionTable::new(2);
        let ends: Vec<AbortHandle> = (0..5).map(|_| AbortHandle::new_pair().0).collect();
        let first = connections.take(ends[0].clone()).unwrap();
        let second = connections.take(ends[1].clone()).unwrap();
        drop(first.ask());
        // The first one has said something since.
        let third = connections.take(ends[2].clone()).unwrap();
        assert!(ends[1].is_aborted() && !ends[0].is_aborted());
        drop(second);
        let asking = [first.ask(), third.ask()];
        assert!(connections.take(ends[3].clone()).is_none());
        drop(asking);
        drop((first, third));
        assert_eq!(
            (connections.count.get(), connections.silent.borrow().len()),
            (0, 0)
        );
        assert!(connections.take(ends[4].clone()).is_some());
    }
}
