//! Opens connections to the other voters before they are needed.
//!
//! When a leader dies, the others must vote and replicate immediately. Connecting only then would take time, and
//! compete with any other connections to the peer port.

use std::rc::Rc;
use std::time::Duration;

use super::lane::Lane;
use super::link::Target;
use super::transport::TransportState;
use crate::base::address::NodeAddress;
use crate::base::limits::PEER_PRECONNECT_MS;
use crate::rt::{self, CoreInstant};

/// The connections, by traffic class, that a failover needs.
const FAILOVER_LANES: [Lane; 3] = [Lane::Votes, Lane::Entries, Lane::Node];

/// Keeps the connections open until the transport stops.
pub(super) async fn keep_connected(shared: Rc<TransportState>) {
    while !shared.is_stopping() {
        for (id, address) in voter_peers(&shared) {
            let Ok(address) = address.parse::<NodeAddress>() else {
                continue;
            };
            for lane in FAILOVER_LANES {
                // Calls identify their target by address only.
                let id = if lane == Lane::Node { 0 } else { id };
                let target = Target {
                    id,
                    address: address.clone(),
                    lane,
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
