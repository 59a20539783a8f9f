//! What all requests have in common.

use std::cell::Cell;
use std::rc::Rc;

use tokio::sync::Semaphore;

use crate::config::Config;
use crate::embed::Node;
use crate::http::limits::{HTTP_BYTES_MAX, HTTP_TURNS};

/// A node as its HTTP side sees it.
pub struct Site {
    pub node: Node,
    /// What this machine and this node are called: names that a request may be addressed to.
    pub names: Vec<String>,
    pub room: Room,
    /// One for each request whose commands are carried out.
    pub turns: Semaphore,
    /// A linearizable readiness probe has succeeded since the start.
    pub has_caught_up: Cell<bool>,
}

impl Site {
    pub fn new(node: Node, names: Vec<String>) -> Site {
        Site {
            node,
            names,
            room: Room::default(),
            turns: Semaphore::new(HTTP_TURNS),
            has_caught_up: Cell::new(false),
        }
    }
}

/// The names of a node by its settings, in lower case.
pub fn names_of(config: &Config) -> Vec<String> {
    let machine = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let mut names = vec!["localhost".to_string(), machine.trim().to_lowercase()];
    names.extend(config.announce_address().map(|address| address.host));
    let bound = config.bind().iter().chain(config.http_bind());
    names.extend(bound.map(|name| name.trim_start_matches('-').to_lowercase()));
    names
}

/// Memory for what clients send, and for what they have not read yet.
#[derive(Clone, Default)]
pub struct Room(Rc<Cell<usize>>);

impl Room {
    /// Takes so many bytes of it. One client always gets what it needs; `None`: there are others.
    pub fn take(&self, bytes: usize) -> Option<Share> {
        let taken = self.0.get();
        if taken > 0 && taken + bytes > HTTP_BYTES_MAX {
            return None;
        }
        self.0.set(taken + bytes);
        Some(Share {
            room: self.clone(),
            bytes,
        })
    }
}

/// A part of the [`Room`], given back when it is dropped.
pub struct Share {
    room: Room,
    bytes: usize,
}

impl Share {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Takes so many bytes more. Answers whether there were any.
    pub fn grow(&mut self, bytes: usize) -> bool {
        let taken = self.room.0.get();
        let is_alone = taken == self.bytes;
        if !is_alone && taken + bytes > HTTP_BYTES_MAX {
            return false;
        }
        self.room.0.set(taken + bytes);
        self.bytes += bytes;
        true
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.room.0.set(self.room.0.get() - self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_always_has_room_and_all_together_a_bound() {
        let room = Room::default();
        let mut large = room.take(HTTP_BYTES_MAX).unwrap();
        assert!(large.grow(7));
        assert!(room.take(1).is_none());
        drop(large);
        let mut small = room.take(1).unwrap();
        let other = room.take(1).unwrap();
        assert!(!small.grow(HTTP_BYTES_MAX));
        drop(other);
        assert!(small.grow(HTTP_BYTES_MAX));
        drop(small);
        assert_eq!(room.0.get(), 0);
    }
}
