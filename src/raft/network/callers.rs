//! Notices the nodes whose calls no longer reach this one, although they may still run and serve clients.
//!
//! Every node keeps a connection for calls to every other ([`preconnect`](super::preconnect)). A process that exits
//! closes its connections. If the connection times out or is reset instead, and no other takes its place, then the
//! caller is cut off or its machine has failed. This node cannot distinguish the two.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::connection_class::ConnectionClass;
use super::transport::Transport;
use crate::base::address::NodeAddress;
use crate::base::limits::{CALLER_LOST_MS, PEER_EXIT_MS};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    Closed,
    Broken,
}

/// How and when each node's last connection to this node has ended, by node id, if that was recent.
#[derive(Default)]
pub(super) struct Callers(BTreeMap<u64, (End, Instant)>);

impl Callers {
    /// Records a new connection for calls.
    pub fn on_connected(&mut self, id: u64) {
        self.0.remove(&id);
    }

    /// Records that a node has closed a connection, which need not be the one for calls.
    pub fn on_closed(&mut self, id: u64, now: Instant) {
        let has_broken_earlier = self.0.get(&id).is_some_and(|(end, at)| {
            *end == End::Broken && now - *at >= Duration::from_millis(PEER_EXIT_MS)
        });
        if !has_broken_earlier {
            self.0.insert(id, (End::Closed, now));
        }
    }

    /// Records that a connection for calls has failed.
    pub fn on_broken(&mut self, id: u64, now: Instant) {
        // The exit of a process resets those of its connections that have unread data.
        let is_exiting = self.0.get(&id).is_some_and(|(end, at)| {
            *end == End::Closed && now - *at < Duration::from_millis(PEER_EXIT_MS)
        });
        if !is_exiting {
            self.0.insert(id, (End::Broken, now));
        }
    }

    /// Returns each node once whose connection has been broken for long, and when it broke.
    fn take_broken(&mut self, now: Instant) -> BTreeMap<u64, Instant> {
        let timeout = Duration::from_millis(CALLER_LOST_MS);
        let old = self.0.extract_if(.., |_, (_, at)| now - *at >= timeout);
        old.filter_map(|(id, (end, at))| (end == End::Broken).then_some((id, at)))
            .collect()
    }
}

impl Transport {
    /// The nodes of the cluster that were found to be cut off from this one since the last call.
    pub fn take_lost_callers(&self) -> Vec<NodeAddress> {
        let mut lost = self.0.callers.borrow_mut().take_broken(Instant::now());
        lost.retain(|id, _| {
            let inbound = self.0.inbound.borrow();
            let mut connections = inbound.values().filter(|one| one.peer_id == Some(*id));
            !connections.any(|one| one.class == Some(ConnectionClass::NodeRpc))
        });
        if lost.is_empty() {
            return Vec::new();
        }
        let mut nodes = self.0.other_nodes();
        nodes.retain(|address, id| {
            lost.get(id)
                .is_some_and(|at| !self.has_exited(address, *at))
        });
        nodes.into_keys().collect()
    }

    /// Whether a node has closed one of this node's standing connections at about the time `at`. Under load, its exit
    /// may reset all the connections that it has opened itself.
    fn has_exited(&self, address: &NodeAddress, at: Instant) -> bool {
        let links = self.0.links.borrow();
        let classes = [ConnectionClass::NodeRpc, ConnectionClass::Entries];
        links
            .iter()
            .filter(|(target, _)| target.address == *address && classes.contains(&target.class))
            .filter_map(|(_, link)| link.closed_by_peer_at.get())
            .any(|closed| closed.max(at) - closed.min(at) < Duration::from_millis(PEER_EXIT_MS))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_that_neither_exits_nor_reconnects_is_lost() {
        let (mut callers, start) = (Callers::default(), Instant::now());
        let at = |ms| start + Duration::from_millis(ms);
        callers.on_closed(1, at(0));
        callers.on_closed(2, at(PEER_EXIT_MS - 1));
        (1..=5).for_each(|id| callers.on_broken(id, at(PEER_EXIT_MS)));
        callers.on_closed(3, at(PEER_EXIT_MS));
        callers.on_connected(4);
        callers.on_closed(5, at(2 * PEER_EXIT_MS));
        let due = PEER_EXIT_MS + CALLER_LOST_MS;
        assert!(callers.take_broken(at(due - 1)).is_empty());
        assert!(callers.take_broken(at(due)).into_keys().eq([1, 5]));
        assert!(callers.0.is_empty());
    }
}
