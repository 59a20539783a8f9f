//! The id that all members of a cluster share: drawn by whoever begins it, before there is any
//! other, and told to each other from there on. A node never changes the one that it knows.
//!
//! One is drawn before the cluster begins and known once it has begun: while the node tries, another
//! cluster may take it in, and has an id of its own.
//!
//! If that node is lost before any member has learned the id, the leader assigns a new one.

use std::cell::Cell;
use std::io;
use std::rc::{Rc, Weak};
use std::time::Duration;

use crate::error::Fatal;
use crate::log::meta::Meta;
use crate::raft::{Group, Member};
use crate::rt;

use super::membership::{Cluster, generate_id};

/// Key in the meta store.
const CLUSTER_ID: &str = "cluster-id";

/// How often members are asked at first, and at most, while none of them knows it.
const QUERY_INTERVAL_MIN: Duration = Duration::from_millis(200);
const QUERY_INTERVAL_MAX: Duration = Duration::from_secs(10);

/// This node's cluster, as far as it knows.
pub struct ClusterId {
    meta: Rc<Meta>,
    known: Cell<u64>,
    /// The id that is being persisted, or 0.
    pending: Cell<u64>,
}

impl ClusterId {
    /// As the node's disk has it; drawn where this node is the only member of its group.
    ///
    /// # Errors
    /// What is kept is no id, or none can be kept.
    pub async fn load(meta: Rc<Meta>, group: &Group) -> Result<ClusterId, Fatal> {
        let stored = meta.get(CLUSTER_ID).unwrap_or(vec![0; 8]);
        let known = stored.try_into().map(u64::from_le_bytes);
        let known = known.map_err(|_| Fatal::Corrupt {
            what: format!("invalid id in the meta store row `{CLUSTER_ID}`"),
        })?;
        let state = group.state();
        // A cluster for which one was drawn and that did not begin has none.
        let known = Cell::new(if state.members.is_empty() { 0 } else { known });
        let cluster_id = ClusterId {
            meta,
            known,
            pending: Cell::default(),
        };
        if matches!(&state.members[..], [only] if only.member.id == state.node_id) {
            let generated = cluster_id.prepare().await?;
            cluster_id.commit(generated);
        }
        Ok(cluster_id)
    }

    /// 0 where it is not known.
    pub fn known(&self) -> u64 {
        self.known.get()
    }

    /// The id that peers are told. It includes one that is being persisted, so that the leader assigns no second.
    pub fn announced(&self) -> u64 {
        match self.known() {
            0 => self.pending.get(),
            known => known,
        }
    }

    /// Keeps one for a cluster that is about to begin here: a new one, unless it is known. To be
    /// followed by [`ClusterId::commit`] or [`ClusterId::roll_back`].
    ///
    /// # Errors
    /// Where it cannot be kept.
    pub async fn prepare(&self) -> Result<u64, Fatal> {
        match self.known() {
            0 => {
                let generated = generate_id();
                self.put(generated).await?;
                Ok(generated)
            }
            known => Ok(known),
        }
    }

    /// The cluster has begun for which this one was drawn.
    pub fn commit(&self, generated: u64) {
        self.known.set(generated);
    }

    /// It has not: this node belongs to another, whose id it may know by now.
    ///
    /// # Errors
    /// Where the one that was drawn stays on disk.
    pub async fn roll_back(&self) -> Result<(), Fatal> {
        self.put(self.known()).await
    }

    /// Persists the id that the members agree on.
    async fn adopt(&self, id: u64) -> Result<(), Fatal> {
        self.pending.set(id);
        self.put(id).await?;
        self.known.set(id);
        Ok(())
    }

    async fn put(&self, id: u64) -> Result<(), Fatal> {
        let stored = self.meta.put(CLUSTER_ID, id.to_le_bytes().to_vec()).await;
        stored.map_err(|error| Fatal::Setup(format!("cannot persist the cluster id: {error}")))
    }
}

/// The id on a node's disk, if it has one.
pub fn stored(meta: &Meta) -> Option<u64> {
    let id = meta.get(CLUSTER_ID)?.try_into().map(u64::from_le_bytes);
    id.ok().filter(|id| *id != 0)
}

/// Keeps `id` in the place of the one before, in a forced recovery.
///
/// # Errors
/// As the disk.
pub async fn replace(meta: &Meta, id: u64) -> io::Result<()> {
    meta.put(CLUSTER_ID, id.to_le_bytes().to_vec()).await
}

/// Asks the members for the cluster's id until one of them knows it. A node that has stopped is not
/// kept by this.
pub async fn learn(cluster: Weak<Cluster>) {
    let mut pause = QUERY_INTERVAL_MIN;
    while let Some(cluster) = cluster.upgrade()
        && cluster.cluster_id.known() == 0
    {
        if let Some(id) = cluster.find_id().await
            && cluster.cluster_id.known() == 0
            && let Err(error) = cluster.cluster_id.adopt(id).await
        {
            tracing::warn!("{error}");
        }
        // Until it has joined, there was nobody to ask.
        let has_queried = !cluster.rpc.group.state().members.is_empty();
        drop(cluster);
        rt::sleep(pause).await;
        if has_queried {
            pause = (2 * pause).min(QUERY_INTERVAL_MAX);
        }
    }
}

impl Cluster {
    /// The id of any member that has one. On the leader, a new id if every member replies that it has none.
    async fn find_id(&self) -> Option<u64> {
        let state = self.rpc.group.state();
        let members = state.members.iter().map(|state| &state.member);
        let mut is_lost = self.rpc.group.is_leader();
        for member in members.clone().filter(|member| member.id != self.local.id) {
            match self.id_announced_by(member).await {
                Some(0) => {}
                Some(id) => return Some(id),
                None => is_lost = false,
            }
        }
        // Node ids are random too, and successive leaders choose the same one.
        members.map(|member| member.id).max().filter(|_| is_lost)
    }

    async fn id_announced_by(&self, member: &Member) -> Option<u64> {
        let reply = self.identify(&member.address.parse().ok()?).await?;
        // Another node there may belong to another cluster.
        (reply.node_id == member.id).then_some(reply.cluster_id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rt::net::run_test;

    fn persisted_id(meta: &Meta) -> u64 {
        let stored = meta.get(CLUSTER_ID).unwrap_or(vec![0; 8]);
        u64::from_le_bytes(stored.try_into().unwrap())
    }

    /// A node that another cluster takes in while it tries to begin one learns that cluster's id.
    #[test]
    fn id_of_a_failed_bootstrap_is_discarded() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().to_path_buf();
        run_test(async move {
            let meta = Rc::new(Meta::open(&dir).unwrap());
            let cluster_id = ClusterId {
                meta: meta.clone(),
                known: Cell::default(),
                pending: Cell::default(),
            };
            let generated = cluster_id.prepare().await.unwrap();
            assert_eq!((persisted_id(&meta), cluster_id.known()), (generated, 0));
            cluster_id.roll_back().await.unwrap();
            assert_eq!((persisted_id(&meta), cluster_id.known()), (0, 0));
            // Another cluster's members tell theirs, before the drawn one is on disk or after.
            for adopt_first in [true, false] {
                cluster_id.known.set(0);
                let (generated, adopted) = if adopt_first {
                    let (adopted, generated) =
                        futures::join!(cluster_id.adopt(77), cluster_id.prepare());
                    (generated, adopted)
                } else {
                    futures::join!(cluster_id.prepare(), cluster_id.adopt(77))
                };
                generated.and(adopted).unwrap();
                cluster_id.roll_back().await.unwrap();
                assert_eq!((persisted_id(&meta), cluster_id.known()), (77, 77));
            }
            assert_eq!(cluster_id.prepare().await.unwrap(), 77);
            let bootstrapping = ClusterId {
                meta: meta.clone(),
                known: Cell::default(),
                pending: Cell::default(),
            };
            let generated = bootstrapping.prepare().await.unwrap();
            bootstrapping.commit(generated);
            assert_eq!(
                (persisted_id(&meta), bootstrapping.known()),
                (generated, generated)
            );
        });
    }
}
