//! Finds members at new addresses, by peer discovery, while there is no quorum.
//!
//! A member normally reports its new address to the leader. If a majority has moved at once, there is none. Then every
//! member must search, whether or not it has moved itself, since it may be the only one whose log can win an election.

use std::rc::Weak;

use futures::future::join_all;

use crate::base::address::NodeAddress;
use crate::rt;

use super::membership::{Cluster, RETRY_INTERVAL};

/// Runs until the node stops.
pub async fn locate_while_without_quorum(cluster: Weak<Cluster>) {
    while let Some(cluster) = cluster.upgrade() {
        let status = cluster.rpc.group.status();
        let Some(discovery) = cluster.discovery.as_ref().filter(|_| !status.has_failed) else {
            return;
        };
        // A known leader proves nothing: a follower remembers it until the next term, even across a restart.
        if !status.has_quorum {
            cluster.locate_members(&discovery.addresses()).await;
        }
        drop(cluster);
        rt::sleep(RETRY_INTERVAL).await;
    }
}

impl Cluster {
    /// Tells the transport which member responds at each of the `discovered` addresses.
    async fn locate_members(&self, discovered: &[NodeAddress]) {
        let group = &self.rpc.group;
        if group.address_of(self.local.id).is_none() {
            return;
        }
        let hellos = join_all(discovered.iter().map(|address| self.identify(address))).await;
        let located = discovered
            .iter()
            .zip(hellos)
            .filter_map(|(address, hello)| {
                let id = hello?.node_id;
                Some(((id, group.address_of(id)?), address.clone()))
            });
        self.rpc
            .transport
            .set_alternate_addresses(located.collect());
    }
}
