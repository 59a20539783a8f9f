//! Opens connections to the other voters before they are needed.
//!
//! When a leader dies, the other voters must elect a new one and resume replication immediately. Connecting only then
//! would take time, and would compete for the limited number of concurrent handshakes with anyone else who connects to
//! the peer port.

use std::rc::Rc;
use std::time::Duration;

use super::connection_class::ConnectionClass;
use super::dial::LinkTarget;
use super::transport::TransportState;
use crate::base::address::NodeAddress;
use crate::base::limits::PEER_PRECONNECT_MS;
use crate::rt::{self, CoreInstant};

/// The connection classes (kinds of traffic, each with its own TCP connection) that a failover needs.
const FAILOVER_CONNECTION_CLASSES: [ConnectionClass; 3] = [
    ConnectionClass::Votes,
    ConnectionClass::Entries,
    ConnectionClass::NodeRpc,
];

/// Keeps connections to the other voters open until the transport stops.
pub(super) async fn keep_connected(shared: Rc<TransportState>) {
    while !shared.is_stopping() {
        for (id, address) in voter_peers(&shared) {
            let Ok(address) = address.parse::<NodeAddress>() else {
                continue;
            };
            for class in FAILOVER_CONNECTION_CLASSES {
                // Non-Raft RPCs address a peer without its node id, so their connection is keyed with id 0.
                let id = if class == ConnectionClass::NodeRpc {
                    0
                } else {
                    id
                };
                let target = LinkTarget {
                    id,
                    address: address.clone(),
                    class,
                };
                shared.link(target).preconnect(CoreInstant::now());
            }
        }
        rt::sleep(Duration::from_millis(PEER_PRECONNECT_MS)).await;
    }
}

fn voter_peers(shared: &TransportState) -> Vec<(u64, String)> {
    let serving = shared.handlers.borrow();
    let group = serving.as_ref().map(|serving| &serving.group);
    group.map(|group| group.voter_peers()).unwrap_or_default()
}
