//! Opens connections to other nodes before they are needed.
//!
//! When a leader dies, the other voters must elect a new one and resume replication immediately. Connecting only then
//! would take time, and would compete for the limited number of concurrent handshakes with anyone else who connects to
//! the peer port.
//!
//! The connection for calls goes to every node of every group, which notices by it when this node is cut off
//! ([`callers`](super::callers)).

use std::rc::Rc;
use std::time::Duration;

use super::connection_class::ConnectionClass;
use super::dial::LinkTarget;
use super::transport::TransportState;
use crate::base::address::NodeAddress;
use crate::base::limits::PEER_PRECONNECT_MS;
use crate::rt::{self, CoreInstant};

/// Keeps connections to the other nodes open until the transport stops.
pub(super) async fn keep_connected(shared: Rc<TransportState>) {
    while !shared.is_stopping() {
        let preconnect = |target| shared.link(target).preconnect(CoreInstant::now());
        for (id, address) in voter_peers(&shared) {
            let Ok(address) = address.parse::<NodeAddress>() else {
                continue;
            };
            for class in [ConnectionClass::Votes, ConnectionClass::Entries] {
                let address = address.clone();
                preconnect(LinkTarget { id, address, class });
            }
        }
        for address in shared.other_nodes().keys() {
            preconnect(LinkTarget::for_calls(address, ConnectionClass::NodeRpc));
        }
        rt::sleep(Duration::from_millis(PEER_PRECONNECT_MS)).await;
    }
}

pub(super) fn voter_peers(shared: &TransportState) -> Vec<(u64, String)> {
    let serving = shared.handlers.borrow();
    let group = serving.as_ref().map(|serving| &serving.group);
    group.map(|group| group.voter_peers()).unwrap_or_default()
}
