//! Connections to the other voters, before they are needed.
//!
//! When a leader dies, the others have to vote and to replicate at once. Connections that had to be made then
//! would cost time, and stand behind whoever else knocks at the port.

use std::rc::Rc;
use std::time::Duration;

use super::lane::Lane;
use super::link::Target;
use super::transport::Shared;
use crate::address::NodeAddress;
use crate::limits::PEER_PRECONNECT_MS;
use crate::rt::{self, CoreInstant};

/// What is used as soon as there is another leader, with how a node is named there.
const LANES: [Lane; 3] = [Lane::Votes, Lane::Entries, Lane::Node];

/// Sees to them until the transport stops.
pub(super) async fn keep_connected(shared: Rc<Shared>) {
    while !shared.is_stopping() {
        for (id, address) in voter_peers(&shared) {
            let Ok(address) = address.parse::<NodeAddress>() else {
                continue;
            };
            for lane in LANES {
                // Whoever calls a node names its address alone.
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

fn voter_peers(shared: &Shared) -> Vec<(u64, String)> {
    let serving = shared.serving.borrow();
    let group = serving.as_ref().map(|serving| &serving.group);
    group.map(|group| group.voter_peers()).unwrap_or_default()
}
