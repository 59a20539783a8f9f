//! Notices the nodes that may have pub/sub messages for this one which it will never get or hear of.
//!
//! Every node keeps a connection for calls to every other ([`preconnect`](super::preconnect)). A process that exits
//! closes its connections. If the connection times out or is reset instead, and that process opens no other, then the
//! caller is *lost*: it is cut off, or its machine has failed. This node cannot distinguish the two.
//!
//! A node *owes* another one messages if it has stopped waiting for their delivery. Meanwhile it has its kernel reset
//! their connections instead of closing them. So it counts as lost there if it exits, even by `SIGKILL`, and a FIN
//! proves that it owed nothing. A process that lives on ends such a connection with a reset too.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::transport::Transport;
use crate::base::address::NodeAddress;
use crate::base::limits::{CALLER_LOST_MS, PEER_EXIT_MS};

/// One process of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Caller {
    pub id: u64,
    /// See [`Hello::incarnation`](super::handshake::Hello).
    pub incarnation: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum End {
    Closed,
    /// Keeps the node's address, because it may be removed from the cluster before it counts as lost.
    Broken(NodeAddress),
}

#[derive(Default)]
pub(super) struct Callers {
    /// How and when each caller's last connection to this node has ended, if that was recent.
    ends: BTreeMap<Caller, (End, Instant)>,
    /// The callers that were reported as lost. They may still run, and accept further messages.
    lost: BTreeMap<Caller, NodeAddress>,
}

impl Callers {
    /// Records a new connection for calls.
    pub fn on_connected(&mut self, caller: Caller) {
        self.ends.remove(&caller);
        self.lost.remove(&caller);
    }

    /// Records that a caller has closed a connection, which need not be the one for calls.
    pub fn on_closed(&mut self, caller: Caller, now: Instant) {
        let has_broken_earlier = self.ends.get(&caller).is_some_and(|(end, at)| {
            *end != End::Closed && now - *at >= Duration::from_millis(PEER_EXIT_MS)
        });
        if !has_broken_earlier {
            self.ends.insert(caller, (End::Closed, now));
        }
    }

    /// Records that a connection for calls has failed.
    pub fn on_broken(&mut self, caller: Caller, address: NodeAddress, now: Instant) {
        // The exit of a process resets those of its connections that have unread data.
        let is_exiting = self.ends.get(&caller).is_some_and(|(end, at)| {
            *end == End::Closed && now - *at < Duration::from_millis(PEER_EXIT_MS)
        });
        if !is_exiting {
            self.ends.insert(caller, (End::Broken(address), now));
        }
    }

    /// Returns each caller once whose connection has been broken for long, and when it broke.
    fn take_broken(&mut self, now: Instant) -> Vec<(Caller, NodeAddress, Instant)> {
        let timeout = Duration::from_millis(CALLER_LOST_MS);
        let old = self.ends.extract_if(.., |_, (_, at)| now - *at >= timeout);
        old.filter_map(|(caller, (end, at))| match end {
            End::Broken(address) => Some((caller, address, at)),
            End::Closed => None,
        })
        .collect()
    }
}

impl Transport {
    /// The nodes that were found to be lost since the last call. One is returned a second time once its process is known
    /// to have ended, since that will not report the messages that it has accepted in between.
    pub fn take_lost_callers(&self) -> Vec<NodeAddress> {
        let mut callers = self.0.callers.borrow_mut();
        let broken = callers.take_broken(Instant::now());
        if broken.is_empty() && callers.lost.is_empty() {
            return Vec::new();
        }
        let (nodes, inbound) = (self.0.other_nodes(), self.0.inbound.borrow());
        let connected = inbound.values().filter_map(|one| one.caller());
        let has_ended = |caller: &Caller| {
            !nodes.values().any(|id| *id == caller.id)
                || connected.clone().any(|one| one.id == caller.id)
        };
        let ended = callers.lost.extract_if(.., |caller, _| has_ended(caller));
        let mut found = Vec::from_iter(ended.map(|(_, address)| address));
        for (caller, address, at) in broken {
            if connected.clone().any(|one| one == caller) || self.has_exited(&address, at) {
                continue;
            }
            if !has_ended(&caller) {
                callers.lost.insert(caller, address.clone());
            }
            found.push(address);
        }
        found
    }

    /// Whether a node has closed one of this node's standing connections at about the time `at`. Under load, its exit
    /// may reset all the connections that it has opened itself.
    fn has_exited(&self, address: &NodeAddress, at: Instant) -> bool {
        let links = self.0.links.borrow();
        links
            .iter()
            .filter(|(target, _)| target.address == *address && target.class.shows_exit())
            .filter_map(|(_, link)| link.closed_by_peer_at.get())
            .any(|closed| closed.max(at) - closed.min(at) < Duration::from_millis(PEER_EXIT_MS))
    }

    /// Sets whether this node owes messages to another. It is in effect on return, so call it before those messages
    /// are acknowledged.
    pub fn set_owes_messages(&self, id: u64, address: &NodeAddress, owes: bool) {
        let local = &self.0.local;
        match owes {
            true => local.owed_nodes.borrow_mut().insert(id, address.clone()),
            false => local.owed_nodes.borrow_mut().remove(&id),
        };
        for (target, link) in self.0.links.borrow().iter() {
            if target.id == id || target.address == *address {
                link.update_reset_on_close();
            }
        }
        for connection in self.0.inbound.borrow().values() {
            if connection.peer_id == Some(id) {
                connection.update_reset_on_close(local);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_process_that_neither_exits_nor_reconnects_is_lost() {
        let (mut callers, start) = (Callers::default(), Instant::now());
        let at = |ms| start + Duration::from_millis(ms);
        let first = |id| Caller { id, incarnation: 1 };
        let address: NodeAddress = "127.0.0.1:6379".parse().unwrap();
        callers.on_closed(first(1), at(0));
        callers.on_closed(first(2), at(PEER_EXIT_MS - 1));
        (1..=6).for_each(|id| callers.on_broken(first(id), address.clone(), at(PEER_EXIT_MS)));
        callers.on_closed(first(3), at(PEER_EXIT_MS));
        callers.on_connected(first(4));
        callers.on_closed(first(5), at(2 * PEER_EXIT_MS));
        callers.on_connected(Caller {
            id: 6,
            incarnation: 2,
        });
        let due = PEER_EXIT_MS + CALLER_LOST_MS;
        assert!(callers.take_broken(at(due - 1)).is_empty());
        let lost = callers.take_broken(at(due));
        assert!(lost.iter().map(|(caller, ..)| caller.id).eq([1, 5, 6]));
        assert!(callers.ends.is_empty());
    }
}
