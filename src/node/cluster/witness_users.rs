//! Gives a witness a copy of the cluster's users. It gets no log entries and logs clients in by its own settings, but a
//! command that reaches other nodes also needs the cluster's permission.
//!
//! The `ClusterUsers` request has the digest of the caller's copy (u64; 0 for none). The response is the byte 0, followed
//! by the users as a `CatalogChange` unless they have that digest.

use std::rc::Weak;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::base::sync::Mutex;
use crate::catalog::Catalog;
use crate::catalog::saved_users::SavedUsers;
use crate::command::users;
use crate::data::acl::Users;
use crate::raft::response::unsupported;
use crate::raft::{PeerCall, Role};
use crate::rt;

use super::membership::Cluster;
use super::rpc;

/// How long a change of the users may take to reach a witness.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Default, Clone)]
pub enum ClusterUsers {
    /// No leader has answered since this node started.
    #[default]
    Unknown,
    /// The leader runs an earlier release.
    Withheld,
    Known(Arc<Users>),
}

/// The copy, for all cores.
pub type SharedClusterUsers = Arc<Mutex<ClusterUsers>>;

/// Keeps `copy` current. The weak reference lets a stopped node be dropped.
pub async fn follow(cluster: Weak<Cluster>, copy: SharedClusterUsers) {
    let mut digest = 0;
    while let Some(cluster) = cluster.upgrade()
        && cluster.rpc.group.state().role != Role::Down
    {
        let leader = cluster
            .rpc
            .group
            .leader()
            .and_then(|leader| leader.address.parse().ok());
        let request = [
            &[PeerCall::ClusterUsers as u8][..],
            &u64::to_le_bytes(digest),
        ]
        .concat();
        let call = leader.map(|leader| cluster.rpc.transport.call(&leader, request.into()));
        drop(cluster);
        if let Some(call) = call
            && let Ok(response) = call.await
        {
            let rows = rpc::parse_ok(&response).filter(|rows| !rows.is_empty());
            if let Some(Ok(catalog)) = rows.map(Catalog::from_bytes) {
                digest = SavedUsers::from_catalog(&catalog, 0).digest();
                *copy.lock() = ClusterUsers::Known(users(&catalog).clone());
            } else if response == unsupported() && digest == 0 {
                *copy.lock() = ClusterUsers::Withheld;
            }
        }
        rt::sleep(POLL_INTERVAL).await;
    }
}

impl Cluster {
    pub fn handle_users_query(&self, request: &[u8]) -> Bytes {
        let Some(catalog) = &*self.catalog.borrow() else {
            return rpc::error("this node does not know the users yet");
        };
        let current = SavedUsers::from_catalog(catalog, 0);
        match request == current.digest().to_le_bytes() {
            true => rpc::ok(),
            false => [&rpc::ok()[..], &current.encoded_rows].concat().into(),
        }
    }
}
