//! A leader's part: it grants leases on the users, and waits for their holders when the users have changed.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use futures::channel::oneshot;

use crate::base::clock;
use crate::base::limits::{USER_LEASE_MS_AT_GRANTOR, USER_LEASE_POLL_MS};
use crate::base::payload::Payload;
use crate::catalog::Catalog;
use crate::catalog::saved_users::SavedUsers;
use crate::command::group_split::CATALOG_REVISION_ID;
use crate::command::users;
use crate::net::resp::Failure;
use crate::node::groups::events::Output;
use crate::node::groups::local_node::{LocalNode, ok_response};
use crate::node::groups::mirror::CatalogMirror;
use crate::raft::response::error;
use crate::rt::net;

use super::{Refresh, RefreshedCores, UsersPosition, lease_clock_ms, serving_groups};

const NOT_GRANTING: &str = "this node is not a leader that knows the users";

/// One state of the users in this node's catalog.
#[derive(Default)]
struct Edition {
    /// Counts the changes since this node started.
    number: u64,
    position: UsersPosition,
    catalog: Arc<Catalog>,
    /// The rows and their digest. A follower never needs them.
    encoded: OnceCell<(Vec<u8>, u64)>,
}

impl Edition {
    fn encoded(&self) -> &(Vec<u8>, u64) {
        self.encoded.get_or_init(|| {
            let saved = SavedUsers::from_catalog(&self.catalog, self.position.index);
            let digest = saved.digest();
            (saved.encoded_rows, digest)
        })
    }

    fn digest(&self) -> u64 {
        self.encoded().1
    }
}

/// The last lease that this node has granted to another, or to itself.
#[derive(Default, Clone, Copy)]
struct Grant {
    end_ms: u64,
    /// The digest and the number of the edition that it covers.
    sent: (u64, u64),
    /// The number of the last edition that the holder has adopted.
    adopted: u64,
}

pub struct Grantor {
    node: Rc<LocalNode>,
    mirror: Rc<CatalogMirror>,
    output: Rc<Output>,
    edition: RefCell<Edition>,
    /// The polls that wait for the next edition.
    polls: RefCell<Vec<oneshot::Sender<()>>>,
    /// By node id.
    grants: RefCell<BTreeMap<u64, Grant>>,
    /// The last term in which this node has led and caught up, and when it first had. No earlier leader has granted a
    /// lease since.
    caught_up: Cell<Option<(u64, u64)>>,
}

impl Grantor {
    pub fn new(
        node: &Rc<LocalNode>,
        mirror: &Rc<CatalogMirror>,
        output: &Rc<Output>,
    ) -> Rc<Grantor> {
        Rc::new(Grantor {
            node: node.clone(),
            mirror: mirror.clone(),
            output: output.clone(),
            edition: RefCell::default(),
            polls: RefCell::default(),
            grants: RefCell::default(),
            caught_up: Cell::new(None),
        })
    }

    /// `index` is the log index of the change, or a later one that the shard has reached.
    pub fn on_catalog_change(&self, catalog: &Arc<Catalog>, index: u64) {
        let mut edition = self.edition.borrow_mut();
        if Arc::ptr_eq(users(&edition.catalog), users(catalog)) {
            return;
        }
        *edition = Edition {
            number: edition.number + 1,
            position: UsersPosition {
                revision: catalog.revision(),
                index,
            },
            catalog: catalog.clone(),
            encoded: OnceCell::new(),
        };
        // Dropping a sender ends its poll.
        self.polls.take();
    }

    /// The term in which this node leads a group that all changes of the users wait for.
    fn term(&self) -> Option<u64> {
        let (node, status) = (&self.node, self.node.group().status());
        let is_awaited = node.awaited_split().is_none() && !node.is_retired(node.group().id());
        (status.is_leader && is_awaited && !node.cluster.local.is_witness).then_some(status.term)
    }

    /// Waits until `edition` has every change that is committed now. Returns when that was first so in this term.
    async fn catch_up(&self) -> Option<u64> {
        let term = self.term()?;
        // A read without keys runs on shard 0. Its reply does not matter.
        let read = self.node.run_internal_command(CATALOG_REVISION_ID, &[]);
        if let Err(Failure::Unavailable(_)) = read.await {
            return None;
        }
        let mut refresh = Refresh::start(&self.output, RefreshedCores::FirstShard);
        self.node.unless_stopped(refresh.wait()).await?;
        if self.term() != Some(term) || !self.node.catalog().is_initialized() {
            return None;
        }
        let since_ms = self.caught_up_since_ms().unwrap_or_else(lease_clock_ms);
        self.caught_up.set(Some((term, since_ms)));
        Some(since_ms)
    }

    fn caught_up_since_ms(&self) -> Option<u64> {
        let (term, since_ms) = self.caught_up.get()?;
        (self.term() == Some(term)).then_some(since_ms)
    }

    /// Serves `RenewUserLease`.
    pub async fn serve_renewal(self: Rc<Self>, from: u64, body: Bytes) -> Bytes {
        let granted = self.grant(from, body).await;
        granted.map_or_else(|| error(NOT_GRANTING), |result| ok_response(&result))
    }

    async fn grant(&self, from: u64, mut body: Bytes) -> Option<Vec<u8>> {
        let received_ms = lease_clock_ms();
        let (digest, is_adopted, may_wait) =
            (body.read_u64()?, body.read_bool()?, body.read_bool()?);
        if self.caught_up_since_ms().is_none() {
            self.catch_up().await?;
        }
        if is_adopted {
            self.on_adopted(from, digest);
        }
        if may_wait && digest == self.edition.borrow().digest() {
            let (poll, change) = oneshot::channel();
            self.polls.borrow_mut().retain(|poll| !poll.is_canceled());
            self.polls.borrow_mut().push(poll);
            net::with_timeout(Duration::from_millis(USER_LEASE_POLL_MS), change).await;
        }
        // Each of the two readings was rounded down.
        let waited_ms = (lease_clock_ms() - received_ms).saturating_sub(1);
        let term = self.caught_up_since_ms().and(self.term())?;
        self.node.rpc().read_index().await?;
        self.term().filter(|now| *now == term)?;

        let (edition, mut grants) = (self.edition.borrow(), self.grants.borrow_mut());
        let now_ms = lease_clock_ms();
        let grant = grants.entry(from).or_default();
        grant.end_ms = now_ms + USER_LEASE_MS_AT_GRANTOR;
        grant.sent = (edition.digest(), edition.number);
        grants.retain(|_, grant| grant.end_ms > now_ms);
        let mut result = waited_ms.to_le_bytes().to_vec();
        if digest != edition.digest() {
            result.put_u64_le(edition.position.revision);
            result.put_u64_le(edition.position.index);
            result.put_slice(&edition.encoded().0);
        }
        Some(result)
    }

    fn on_adopted(&self, holder: u64, digest: u64) {
        let (edition, mut grants) = (self.edition.borrow(), self.grants.borrow_mut());
        let grant = grants.entry(holder).or_default();
        if digest == edition.digest() {
            grant.adopted = edition.number;
        } else if digest == grant.sent.0 {
            grant.adopted = grant.sent.1;
        }
    }

    /// Serves `SettleUsers`.
    pub async fn serve_settlement(self: Rc<Self>, body: Bytes) -> Bytes {
        if self.settle(body).await.is_none() {
            return error(NOT_GRANTING);
        }
        let mut result = self.node.catalog().revision().to_le_bytes().to_vec();
        let groups = serving_groups(&self.node);
        groups.into_iter().for_each(|id| result.put_u16_le(id));
        ok_response(&result)
    }

    /// Waits until no node holds a lease from this group on users that are older than the committed ones. If the
    /// data is frozen, also waits for the transactions that still have a part to run.
    async fn settle(&self, mut body: Bytes) -> Option<()> {
        body.read_u16().filter(|id| *id == self.node.group().id())?;
        self.term()?;
        self.mirror.reach_revision(body.read_u64()?).await?;
        let inherited_end_ms = self.catch_up().await? + USER_LEASE_MS_AT_GRANTOR;
        // Every later lease has the change, also one from a later leader.
        let required = self.edition.borrow().number;
        let mut awaited = BTreeMap::new();
        if self.node.group().status().is_single_node {
            // It holds no lease.
            let mut refresh = Refresh::start(&self.output, RefreshedCores::All);
            self.node.unless_stopped(refresh.wait()).await?;
        } else {
            let members = self.node.rpc().members().into_iter();
            awaited.extend(members.map(|(id, _)| (id, inherited_end_ms)));
        }
        for (id, grant) in &*self.grants.borrow() {
            awaited.insert(*id, grant.end_ms.max(inherited_end_ms));
        }
        // It is unknown to which nodes of other groups an earlier leader has granted leases.
        let earliest_ms = match self.node.catalog().is_partitioned() {
            true => inherited_end_ms,
            false => 0,
        };
        let is_settled = || {
            let (grants, now_ms) = (self.grants.borrow(), lease_clock_ms());
            let has_adopted = |id| grants.get(id).is_some_and(|one| one.adopted >= required);
            let mut awaited = awaited.iter();
            let catalog = self.node.catalog();
            let may_change =
                catalog.pause().is_frozen_at(clock::now_ms()) && catalog.locked_slots().is_some();
            now_ms >= earliest_ms
                && !may_change
                && awaited.all(|(id, end_ms)| now_ms >= *end_ms || has_adopted(id))
        };
        let settled = self
            .node
            .wait_until(2 * USER_LEASE_MS_AT_GRANTOR, is_settled);
        settled.await.then_some(())
    }
}
