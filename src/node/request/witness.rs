//! Checks a witness's commands that reach other nodes against the cluster's users. The witness's own users decide only
//! what a client may do to the witness.

use std::sync::Arc;

use crate::client::{Client, Clients};
use crate::command::{Flags, Spec, check_permission};
use crate::data::acl::{User, Users};
use crate::features::pubsub::PubSub;
use crate::net::resp::{Args, Error};
use crate::node::cluster::witness_users::{ClusterUsers, SharedClusterUsers};
use crate::node::core::admission::AdmissionState;

/// Besides pub/sub. A witness refuses all other commands that other nodes would run.
const CLUSTER_COMMANDS: [&str; 10] = [
    "raft|addpeer",
    "raftaddpeer",
    "raft|removepeer",
    "raftremovepeer",
    "raft|promote",
    "raft|demote",
    "raft|transfer",
    "raft|split",
    "script|kill",
    "function|kill",
];

const NOT_A_CLUSTER_USER: Error = Error::from_static(
    "NOPERM this command needs a user of the cluster, and this witness has its own: send it to another node",
);

const CLUSTER_USERS_WITHHELD: Error = Error::from_static(
    "NOPERM this witness cannot check the cluster's users until the leader is upgraded: send the command to another node",
);

pub(super) const CLUSTER_USERS_UNKNOWN: &str =
    "this witness has not heard from a leader yet and does not know the cluster's users";

pub(super) enum WitnessAccess {
    Granted,
    Unknown,
    Denied(Error),
}

fn reaches_other_nodes(spec: &Spec) -> bool {
    let is_pubsub = spec.flags.has(Flags::PUBSUB) || spec.name.starts_with("pubsub|");
    is_pubsub && !spec.name.ends_with("unsubscribe") || CLUSTER_COMMANDS.contains(&spec.name)
}

/// Whether whoever has logged in as `own` could log in as `of_cluster`.
fn implies_login(own: &User, of_cluster: &User) -> bool {
    let passwords = own.passwords();
    let has_its_password = !own.accepts_any_password()
        && !passwords.is_empty()
        && passwords
            .iter()
            .all(|password| of_cluster.accepts_password(password));
    of_cluster.is_open() || has_its_password
}

/// The connections with subscriptions that the cluster's users no longer permit, if those differ from
/// `checked_users`.
#[cold]
pub(in crate::node) fn subscribers_refused_by_cluster(
    cluster_users: &SharedClusterUsers,
    checked_users: &mut Option<Arc<Users>>,
    pubsub: &PubSub,
    clients: &mut impl Clients,
) -> Vec<u64> {
    let users = match cluster_users.lock().clone() {
        ClusterUsers::Known(users) => Some(users),
        ClusterUsers::Unknown | ClusterUsers::Withheld => None,
    };
    let checked = std::mem::replace(checked_users, users.clone());
    let (nobody, mut refused) = (User::new(b"", 0, false), Vec::new());
    if checked.as_ref().map(Arc::as_ptr) != users.as_ref().map(Arc::as_ptr) {
        clients.for_each(&mut |view| {
            let Some(own) = view.session.login.user() else {
                return;
            };
            let user = users
                .as_ref()
                .and_then(|users| users.get(own.name()))
                .filter(|user| implies_login(own, user));
            if !pubsub.are_subscriptions_permitted(view.id, user.map_or(&nobody, |user| user)) {
                refused.push(view.id);
            }
        });
    }
    refused
}

pub(super) fn witness_access(
    admission: &AdmissionState,
    cluster_users: &SharedClusterUsers,
    client: &Client,
    spec: &'static Spec,
    args: Args<'_>,
) -> WitnessAccess {
    let own = client.session.login.user();
    let Some(own) = own.filter(|_| admission.is_witness() && reaches_other_nodes(spec)) else {
        return WitnessAccess::Granted;
    };
    let users = match cluster_users.lock().clone() {
        ClusterUsers::Unknown => return WitnessAccess::Unknown,
        ClusterUsers::Withheld => return WitnessAccess::Denied(CLUSTER_USERS_WITHHELD),
        ClusterUsers::Known(users) => users,
    };
    let Some(user) = users
        .get(own.name())
        .filter(|user| implies_login(own, user))
    else {
        return WitnessAccess::Denied(NOT_A_CLUSTER_USER);
    };
    match check_permission(user, spec, args) {
        Ok(()) => WitnessAccess::Granted,
        Err(denied) => WitnessAccess::Denied(denied.error(user, spec)),
    }
}
