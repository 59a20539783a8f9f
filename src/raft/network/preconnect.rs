//! Opens connections to the other voters before they are needed.
//!
//! When a leader dies, the others must vote and replicate immediately. Connecting only then would take time, and
//! compete with any other connections to the peer port.

use std::rc::Rc;
use std::time::Duration;

use super::connection_class::ConnectionClass;
use super::link::Target;
use super::transport::TransportState;
use crate::base::address::NodeAddress;
use crate::base::limits::PEER_PRECONNECT_MS;
use crate::rt::{self, CoreInstant};

/// The connection classes that a failover needs.
const FAILOVER_CONNECTION_CLASSES: [ConnectionClass; 3] = [
    ConnectionClass::Votes,
    ConnectionClass::Entries,
    ConnectionClass::Node,
];

/// Keeps the connections open until the transport stops.
pub(super) async fn keep_connected(shared: Rc<TransportState>) {
    while !shared.is_stopping() {
        for (id, address) in voter_peers(&shared) {
            let Ok(address) = address.parse::<NodeAddress>() else {
                continue;
            };
            for class in FAILOVER_CONNECTION_CLASSES {
                // Non-Raft RPCs address a peer without its node id, so their connection is keyed with id 0.
                let id = if class == ConnectionClass::Node {
                    0
                } else {
                    id
                };
                let target = Target {
                    id,
                    address: address.clone(),
                    class,
                };
                shared.link(target).keep_warm(CoreInstant::now());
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
