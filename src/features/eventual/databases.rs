//! One core's state for the eventually consistent ("eventual") databases.
//!
//! Writes to these databases bypass Raft: nodes sync them directly with each other. That sync runs on the *Raft core*,
//! the core that runs the node's Raft group.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use crate::base::clock;
use crate::base::config::Config;
use crate::base::error::ErrorCode;
use crate::base::layout::Layout;
use crate::base::limits::EVENTUAL_FINAL_SYNC_STALL_MS;
use crate::base::metrics::Fields;
use crate::catalog::{Catalog, CatalogChange, Feature};
use crate::client::DirectCommands;
use crate::command::{Flags, Spec, eventual_db_error};
use crate::data::keyspace::Keyspace;
use crate::net::resp::{Args, Error, Failure, Reply};
use crate::rt::mesh::Outbox;
use crate::rt::per_core::PerCore;
use crate::shard::{Caller, Shard};

use super::deleted_keys::DeletedKeys;
use super::host::Message;
use super::model::Stamp;
use super::order::{CommandOrder, Ticket};
use super::pacing::Pacer;
use super::replica::{Replica, ReplicaStats};
use super::sync::{PeerSync, SyncStatus};

const LOADING_MESSAGE: &str =
    "this node is waiting for the initial sync of its eventual databases from another node";

/// What the cores of a node share.
pub struct Shared {
    deleted_keys: Arc<DeletedKeys>,
    /// Its commands are encoded like those in the Raft log (`command::mutation`).
    pub(super) order: CommandOrder<(Vec<u8>, Caller)>,
    /// The sum of the cores' `backlog_bytes`.
    backlog_bytes: AtomicUsize,
    pub(super) pacer: Pacer,
}

impl Shared {
    pub fn new(cores: usize) -> Shared {
        Shared {
            deleted_keys: Arc::default(),
            order: CommandOrder::new(cores),
            backlog_bytes: AtomicUsize::new(0),
            pacer: Pacer::default(),
        }
    }
}

/// One core's replica of the eventual databases, its sync status, and its queues to and from other cores.
pub struct EventualState {
    pub(super) core: usize,
    pub(super) layout: Layout,
    /// Seed of the replica's hash tables.
    seed: u64,
    /// Bit n is set if database n is eventual.
    database_mask: u16,
    /// This core's keys. `None` if the core has no shard, or no database is eventual.
    pub(super) replica: Option<Box<Replica>>,
    /// The sync with other nodes. `None` except on the Raft core of a cluster.
    pub(super) sync: Option<Rc<PeerSync>>,
    pub(super) shared: Arc<Shared>,
    pub(super) status: SyncStatus,
    /// When the status last arrived, on the monotonic clock.
    status_received_ms: u64,
    /// Commands for other cores' replicas, indexed by core.
    pub(super) outbox: PerCore<DirectCommands>,
    /// Commands received from other cores that have not run yet.
    pub(super) inbox: VecDeque<DirectCommands>,
    /// The replies to the parts of multi-shard commands that have run, until their requests arrive.
    pub(super) part_replies: BTreeMap<Ticket, Reply<'static>>,
    /// The monotonic time at which changes are next pushed to peers.
    pub(super) next_push_ms: u64,
    /// When the last round of pushes started.
    pub(super) round_start: Stamp,
    /// Memory use is above the limit, and this core can evict nothing.
    pub(super) is_memory_full: bool,
    /// This core's share of the node's backlog of tombstones.
    backlog_bytes: usize,
    /// Writes add tombstones faster than this node can collect them.
    pub(super) is_overrun: bool,
    /// The memory by which the backlog and the pace of writes are measured.
    pub(super) smallest_memory_bytes: u64,
    /// The lowest `maxmemory` that a member has published.
    lowest_published_limit: Option<u64>,
}

/// An [`EventualState`] together with what it needs to run commands or change keys: its core (`host`), the catalog
/// (replicated state other than keys), the configuration and the time.
pub struct EventualRunner<'r, H> {
    pub state: &'r mut EventualState,
    pub host: H,
    pub catalog: &'r Catalog,
    pub config: &'r Config,
    /// The Unix time of this event-loop iteration, in ms.
    pub now_ms: u64,
}

impl EventualState {
    /// Creates the state of `core`, with no eventual database yet. `sync` is `Some` only on the Raft core of a cluster.
    pub fn new(
        core: usize,
        layout: Layout,
        seed: u64,
        sync: Option<Rc<PeerSync>>,
        shared: Arc<Shared>,
    ) -> EventualState {
        if let Some(sync) = &sync {
            sync.attach(shared.deleted_keys.clone());
        }
        EventualState {
            core,
            layout,
            seed,
            database_mask: 0,
            replica: None,
            sync,
            shared,
            status: SyncStatus::default(),
            status_received_ms: 0,
            outbox: PerCore::new(layout.cores),
            inbox: VecDeque::new(),
            part_replies: BTreeMap::new(),
            next_push_ms: 0,
            round_start: Stamp::default(),
            is_memory_full: false,
            backlog_bytes: 0,
            is_overrun: false,
            smallest_memory_bytes: 0,
            lowest_published_limit: None,
        }
    }

    /// Whether a database is eventual.
    #[inline]
    pub fn is_eventually_consistent(&self, db: u8) -> bool {
        self.database_mask >> db & 1 != 0
    }

    /// Whether any database is eventual.
    #[inline]
    pub fn is_enabled(&self) -> bool {
        self.database_mask != 0
    }

    /// Whether this node has yet to copy the existing data from a peer.
    pub fn is_loading(&self) -> bool {
        self.is_enabled() && self.status.is_initial_sync_pending
    }

    /// Applies the current value of the replicated setting `eventual-databases`.
    pub fn on_catalog_change(&mut self, catalog: &Catalog, shard: Option<&Shard>) {
        let databases = catalog.eventually_consistent_db_mask();
        if databases != self.database_mask {
            self.set_databases(databases, shard);
        }
        self.lowest_published_limit = catalog.memory_limits().map(|(_, bytes)| bytes).min();
        if let Some(replica) = &mut self.replica {
            replica.peers_read_history = catalog.supports(Feature::EventualHistory);
            for db in (0..16).filter(|db| databases >> db & 1 != 0) {
                replica.raise_floor(db, Stamp::from_unix_ms(catalog.emptied_ms(db)));
            }
        }
    }

    fn set_databases(&mut self, databases: u16, shard: Option<&Shard>) {
        if !self.is_enabled() {
            // Assume that the initial sync is pending until the Raft core reports its status.
            self.status.is_initial_sync_pending = true;
        }
        self.database_mask = databases;
        if let Some(sync) = &self.sync {
            sync.set_enabled(self.is_enabled());
        }
        if !self.is_enabled() {
            self.shared.deleted_keys.clear();
            self.set_backlog(0, 0);
        }
        let Some(shard) = shard.filter(|_| self.is_enabled()) else {
            self.replica = None;
            return;
        };
        let place = (shard.id(), shard.shards());
        let new = || Replica::new(place, self.seed, self.shared.deleted_keys.clone()).into();
        let replica = self.replica.get_or_insert_with(new);
        replica.set_databases(databases);
        replica.set_sync_status(true, Stamp::default(), Stamp::default());
        let has_keys =
            |db: u8| !shard.is_keyspace_lent() && !shard.keyspace().db(db.into()).is_empty();
        for db in (0..16).filter(|db| self.is_eventually_consistent(*db) && has_keys(*db)) {
            tracing::warn!(
                "database {db} is eventual but still has replicated keys, which are hidden: remove it from \
                 eventual-databases to access them"
            );
        }
    }

    /// Handles a message from core `from`.
    pub fn receive(&mut self, from: usize, message: Message) {
        match message {
            Message::Commands(commands) => self.inbox.push_back(*commands),
            Message::ChangedKeys(changed) => {
                if let Some(sync) = &self.sync {
                    sync.on_core_changes(from, *changed);
                }
            }
            Message::SyncStatus(status) => {
                (self.status, self.status_received_ms) = (status, clock::monotonic_ms());
                if let Some(replica) = &mut self.replica {
                    replica.set_sync_status(
                        status.has_peers,
                        status.purge_watermark,
                        status.cluster_purge_watermark,
                    );
                    replica.set_peer_progress(status.progress);
                    replica.rank = status.rank;
                }
            }
        }
    }

    /// Drives the sync with other nodes and broadcasts its status to the cores. Called about ten times a second; does
    /// nothing except on the Raft core. `is_removed` says that the node is no member any more.
    pub fn tick(&mut self, is_removed: bool, out: &mut impl Outbox<Message>) {
        if !self.is_enabled() || self.core != self.layout.raft_core {
            return;
        }
        let status = self
            .sync
            .as_ref()
            .map_or_else(SyncStatus::default, |sync| sync.tick(is_removed));
        if !self.delays_writes() {
            self.shared.pacer.reset();
        }
        // Also if it is unchanged: a core that applies the catalog later than this one resets its status.
        (0..self.layout.cores).for_each(|core| out.send(core, Message::SyncStatus(status)));
    }

    /// Called on each core of a stopping node once it has no clients. Returns whether the core may exit: the other nodes
    /// have this node's data, or cannot get it.
    pub fn finish_sync(&self) -> bool {
        if !self.is_enabled() || !self.status.has_peers {
            return true;
        }
        if let Some(sync) = &self.sync {
            sync.start_final_sync();
        }
        let silent_ms = clock::monotonic_ms().saturating_sub(self.status_received_ms);
        // The status stops coming if the Raft core has failed.
        self.status.is_final_sync_over || silent_ms > EVENTUAL_FINAL_SYNC_STALL_MS
    }

    /// On the Raft core: while the node is copying the existing data from a peer, how many percent it has.
    pub fn loading_percent(&self) -> Option<u8> {
        let sync = self.sync.as_ref().filter(|_| self.is_enabled());
        sync.and_then(|sync| sync.loading_percent())
    }

    /// On the Raft core: whether no other node could take this node's changes now.
    pub fn is_cut_off(&self) -> bool {
        let sync = self.sync.as_ref().filter(|_| self.is_enabled());
        sync.is_some_and(|sync| sync.is_cut_off())
    }

    /// Sends the commands that this event-loop iteration has queued for other cores.
    pub fn flush(&mut self, out: &mut impl Outbox<Message>) {
        for (core, commands) in self.outbox.drain() {
            out.send(core, Message::Commands(commands.into()));
        }
    }

    /// Whether commands from other cores are waiting for [`EventualRunner::run_forwarded_commands`].
    #[inline]
    pub fn has_commands(&self) -> bool {
        !self.inbox.is_empty()
    }

    /// Whether requests from other nodes are waiting for [`EventualRunner::serve_peer_sync_requests`].
    #[inline]
    pub fn has_peer_requests(&self) -> bool {
        self.sync.as_ref().is_some_and(|sync| sync.has_requests())
    }

    /// Milliseconds until this core next pushes its changes to peers, or `None` if it has no replica or no peers.
    pub fn ms_until_next_push(&self) -> Option<u64> {
        let sends = self.replica.is_some() && self.status.has_peers;
        sends.then(|| self.next_push_ms.saturating_sub(clock::monotonic_ms()))
    }

    /// Whether this node, or a peer that would also have to store a write, is out of memory.
    #[inline]
    pub(super) fn is_out_of_memory(&self) -> bool {
        self.is_memory_full || self.status.is_peer_memory_full
    }

    /// The error for a command that cannot currently run in an eventual database, or `None` if it can.
    #[inline]
    pub fn admission_error(&self, spec: &Spec, args: Args<'_>) -> Option<Failure> {
        if let Some(error) = eventual_db_error(spec, args) {
            return Some(error.into());
        }
        if self.status.is_initial_sync_pending {
            return Some(ErrorCode::Loading.with(LOADING_MESSAGE).into());
        }
        let is_oom = self.is_out_of_memory() && spec.flags.has(Flags::DENYOOM);
        is_oom.then(|| Error::OUT_OF_MEMORY.into())
    }

    /// The lowest `maxmemory` of any member, given this node's. Tombstones must fit in that on every node, because the
    /// leader holds its own memory use against it.
    pub(super) fn lowest_limit(&self, own_limit: u64) -> Option<u64> {
        let own = (own_limit > 0).then_some(own_limit);
        own.into_iter().chain(self.lowest_published_limit).min()
    }

    /// Publishes this core's backlog of tombstones, and compares the node's with its limit.
    pub(super) fn set_backlog(&mut self, bytes: usize, node_bytes_max: usize) {
        let total = &self.shared.backlog_bytes;
        let change = bytes.wrapping_sub(std::mem::replace(&mut self.backlog_bytes, bytes));
        if change != 0 {
            total.fetch_add(change, Relaxed);
        }
        let is_overrun = total.load(Relaxed) > node_bytes_max;
        if std::mem::replace(&mut self.is_overrun, is_overrun) != is_overrun {
            // The peers learn of it with the push.
            self.next_push_ms = 0;
        }
    }

    /// The keys of a database, if it is eventual.
    pub fn keyspace_of(&self, db: usize) -> Option<&Keyspace> {
        let replica = self
            .replica
            .as_ref()
            .filter(|_| self.is_eventually_consistent(db as u8));
        replica.map(|replica| replica.keyspace())
    }

    /// The key count and memory use of this core's replica.
    pub fn stats(&self) -> ReplicaStats {
        self.replica
            .as_ref()
            .map(|replica| replica.stats())
            .unwrap_or_default()
    }

    /// The `INFO` fields of the sync between nodes. Empty except on the Raft core.
    pub fn sync_info_fields(&self) -> Fields {
        let sync = self.sync.as_ref().filter(|_| self.is_enabled());
        sync.map_or(Vec::new(), |sync| sync.info_fields(self.delays_writes()))
    }
}

/// Validates a `CONFIG SET` that includes `eventual-databases`, and returns the catalog change to replicate. `used`
/// yields the databases that have keys. If the node `is_loading`, any eventual one may have some.
///
/// # Errors
/// A setting is invalid, or a database with keys would switch between Raft-replicated and eventual.
pub fn plan_config_change(
    catalog: &Catalog,
    settings: &[(String, String)],
    mut used: impl Iterator<Item = usize>,
    is_loading: bool,
) -> Result<CatalogChange, Error> {
    let change = CatalogChange::from_settings(settings);
    let mut next = catalog.clone();
    let result = next.apply_change(change.clone());
    result.map_err(|reason| Error::new(format!("ERR {reason}")))?;
    if is_loading
        && catalog.eventually_consistent_db_mask() & !next.eventually_consistent_db_mask() != 0
    {
        return Err(Error::from_static(
            "ERR CONFIG SET failed (possibly related to argument 'eventual-databases') - this node is still \
             copying them, and cannot tell whether they are empty",
        ));
    }
    match used
        .find(|db| next.is_eventually_consistent(*db) != catalog.is_eventually_consistent(*db))
    {
        Some(db) => Err(Error::new(format!(
            "ERR CONFIG SET failed (possibly related to argument 'eventual-databases') - database {db} has \
             keys: move them or FLUSHDB first"
        ))),
        None => Ok(catalog.record_emptied(change, &next, clock::now_ms())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Delivers the messages for its own core, and drops the others.
    impl Outbox<Message> for EventualState {
        fn send(&mut self, core: usize, message: Message) {
            if core == self.core {
                self.receive(self.layout.raft_core, message);
            }
        }
    }

    #[test]
    fn a_core_that_applies_the_catalog_after_the_status_does_not_stay_loading() {
        let settings = [("eventual-databases".to_string(), "0".to_string())];
        let mut catalog = Catalog::default();
        let change = CatalogChange::from_settings(&settings);
        catalog.apply_change(change).unwrap();
        let shared = Arc::new(Shared::new(2));
        let [mut raft_core, mut late] = [0, 1]
            .map(|core| EventualState::new(core, Layout::new(2, false), 0, None, shared.clone()));
        raft_core.on_catalog_change(&catalog, None);
        raft_core.tick(false, &mut late);
        late.on_catalog_change(&catalog, None);
        assert!(late.status.is_initial_sync_pending);
        raft_core.tick(false, &mut late);
        assert!(!late.status.is_initial_sync_pending);
    }
}
