//! Leases on the ACL users, by which an acknowledged change of the users holds on every node.
//!
//! A node checks permissions against its own copy of the users, which may lag behind the log. So it holds a *lease* on
//! that copy, and renews it by a long poll of a leader, which sends the users whenever they differ (`holder`). The reply
//! to a change of the users waits until each group's leader has *settled* it: every node with a lease has adopted the
//! change and run the requests that it had admitted before, or its lease has ended (`grantor`, `settle`). Without a
//! lease, a node holds back the requests that need a quorum (`request/user_lease.rs`).
//!
//! Invariants
//! - A leader grants a lease only after a quorum has confirmed it, and after it has applied all that earlier leaders
//!   committed.
//! - A lease ends earlier on its holder's clock than on its grantor's, unless one runs over 2 % faster than the other.
//! - A core extends its lease only together with the users that the lease covers.
//!
//! RPC formats, after the header of `groups`:
//!
//! - `RenewUserLease` (95): the digest of the users that the caller last received (u64; 0 for none), whether all its
//!   cores have adopted them, and whether the response may wait for a change. The response has the time in ms for which
//!   it has waited (u64). If the users differ, their [`UsersPosition`] (two u64) and their rows follow.
//! - `SettleUsers` (96): the group (u16), and a revision of the shared catalog that it must reach first (u64). The
//!   response has the group's revision (u64), and the ids of the groups that it knows (u16 each).

mod grantor;
mod holder;
mod settle;

use std::rc::Rc;
use std::sync::Arc;

use futures::StreamExt;
use futures::channel::mpsc::{UnboundedReceiver, unbounded};

use crate::base::clock;
use crate::base::error::Unavailable;
use crate::base::limits::NO_QUORUM_TIMEOUT_MS;
use crate::base::sync::Mutex;
use crate::catalog::Feature;
use crate::catalog::saved_users::SavedUsers;
use crate::data::acl::Users;
use crate::raft::response::unsupported;

use super::GroupOutput;
use super::events::{Output, RefreshedCores};
use super::gossip::Gossip;
use super::local_node::LocalNode;
use super::mirror::CatalogMirror;

pub use grantor::Grantor;
pub use holder::Holder;
pub use settle::Settler;

/// A catalog at this position or a later one has these users, or newer ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct UsersPosition {
    /// The revision of the shared catalog.
    pub revision: u64,
    /// An index in the log of this node's group; `u64::MAX` if the users are from another group.
    pub index: u64,
}

impl UsersPosition {
    pub const LAST: UsersPosition = UsersPosition {
        revision: u64::MAX,
        index: u64::MAX,
    };
}

/// The users that a leader has sent.
pub struct LeasedUsers {
    pub position: UsersPosition,
    pub users: Arc<Users>,
    pub saved: SavedUsers,
}

/// A node's lease.
#[derive(Clone)]
pub struct UserLease {
    pub users: Option<Arc<LeasedUsers>>,
    /// When the lease was last renewed, on [`lease_clock_ms`].
    pub start_ms: Option<u64>,
    /// For how many milliseconds a request waits for the next renewal, and the error that it then gets.
    pub terms: (u64, Unavailable),
}

impl Default for UserLease {
    fn default() -> UserLease {
        UserLease {
            users: None,
            start_ms: None,
            terms: (NO_QUORUM_TIMEOUT_MS, Unavailable::NoLeader),
        }
    }
}

/// The Raft core writes it, and all cores read it.
pub type SharedUserLease = Arc<Mutex<UserLease>>;

/// The clock of leases. It keeps running while the machine is suspended.
#[inline]
pub fn lease_clock_ms() -> u64 {
    clock::boot_ns() / 1_000_000
}

/// The completion of a [`GroupOutput::RefreshUsers`].
struct Refresh(UnboundedReceiver<()>);

impl Refresh {
    fn start(output: &Output, cores: RefreshedCores) -> Refresh {
        let (done, receiver) = unbounded();
        output.push_output(GroupOutput::RefreshUsers(cores, done));
        Refresh(receiver)
    }

    /// Returns at once if the refresh is complete.
    async fn wait(&mut self) {
        self.0.next().await;
    }
}

/// This node's three parts in the protocol.
pub struct UserLeases {
    pub holder: Rc<Holder>,
    pub grantor: Rc<Grantor>,
    pub settler: Rc<Settler>,
}

impl UserLeases {
    pub fn new(
        node: &Rc<LocalNode>,
        gossip: &Rc<Gossip>,
        mirror: &Rc<CatalogMirror>,
        output: &Rc<Output>,
    ) -> UserLeases {
        UserLeases {
            holder: Holder::new(node, output),
            grantor: Grantor::new(node, mirror, output),
            settler: Settler::new(node, gossip),
        }
    }
}

/// The groups that may grant leases, as far as `node` knows.
fn serving_groups(node: &LocalNode) -> Vec<u16> {
    let map = node.map();
    let ids = map.groups_with_final_split().map(|split| split.group);
    ids.filter(|id| !node.is_retired(*id)).collect()
}

/// Whether `response` is from a leader that has no leases. A node without a group responds alike.
fn is_from_earlier_release(node: &LocalNode, response: &[u8]) -> bool {
    let version = node.rpc().transport.cluster_version();
    *response == *unsupported() && !Feature::UserLeases.is_in(version)
}
