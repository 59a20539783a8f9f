//! Node state that the Raft core (the event-loop thread that runs Raft) publishes for other threads: Raft role, cluster
//! view and ACL users.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::task::Waker;

use futures::channel::oneshot;

use crate::base::config::Config;
use crate::base::slot::SlotRange;
use crate::base::sync::Mutex;
use crate::data::acl::Users;
use crate::net::tls::Credentials;
use crate::node::{ClusterCounters, ClusterView, DigestView, Engine, Indexes};
use crate::raft::Role;
use crate::server::socket::SharedClients;

use super::backup_scheduler::BackupScheduler;
use super::replicaof_thread::ReplicaofState;

/// The Raft core's latest view of the node and the cluster.
pub(crate) struct NodeState {
    is_leader: AtomicBool,
    is_loading: AtomicBool,
    pub is_quarantined: AtomicBool,
    pub is_removed: AtomicBool,
    /// The node has a leader, but its requests make no progress.
    pub is_stalled_follower: AtomicBool,
    is_stopping: AtomicBool,
    eventual_db_mask: AtomicU16,
    /// The home range of this node's Raft group, and whether a group split is moving this node to a new group.
    slots: Mutex<(SlotRange, bool)>,
    view: Mutex<ClusterView>,
    pub replicaof: Arc<ReplicaofState>,
    pub backups: Arc<BackupScheduler>,
    /// Connection state shared by all cores.
    pub connections: SharedClients,
    pub tls: Arc<Credentials>,
    users: Mutex<Arc<Users>>,
    /// Woken when the next view is published.
    watchers: Mutex<Vec<Waker>>,
    /// Dropped when a stopping node no longer waits for its clients.
    drain_senders: Mutex<Vec<oneshot::Sender<!>>>,
}

impl NodeState {
    pub fn new(tls: Arc<Credentials>) -> Self {
        NodeState {
            tls,
            is_leader: AtomicBool::new(false),
            is_loading: AtomicBool::new(true),
            is_quarantined: AtomicBool::new(false),
            is_removed: AtomicBool::new(false),
            is_stalled_follower: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
            eventual_db_mask: AtomicU16::new(0),
            slots: Mutex::default(),
            replicaof: Arc::default(),
            backups: Arc::default(),
            connections: SharedClients::default(),
            view: Mutex::new(ClusterView {
                memory_limit: (0, 0),
                node_id: 0,
                cluster_id: 0,
                replication_id: 0,
                role: Role::Down,
                term: 0,
                version: 0,
                version_spoken: 0,
                leader_id: None,
                last_leader_id: None,
                has_quorum: false,
                members: Vec::new(),
                connections: Vec::new(),
                indexes: Indexes::default(),
                counters: ClusterCounters::default(),
                digest: DigestView::default(),
                failure: None,
            }),
            users: Mutex::default(),
            watchers: Mutex::default(),
            drain_senders: Mutex::default(),
        }
    }

    /// Publishes the Raft core's state. If the node is serving clients (`is_serving`), also starts any backup that the
    /// backup scheduler has requested.
    pub fn publish(&self, engine: &Engine, is_serving: bool) {
        let is_leader = engine.is_leader_with_quorum();
        self.users.lock().clone_from(engine.users());
        self.is_loading
            .store(engine.is_loading(), Ordering::Release);
        self.is_quarantined
            .store(engine.is_quarantined(), Ordering::Release);
        self.is_removed
            .store(engine.is_removed_member(), Ordering::Release);
        self.is_stalled_follower
            .store(engine.is_stalled_follower(), Ordering::Release);
        self.eventual_db_mask
            .store(engine.eventual_db_mask(), Ordering::Release);
        if let Some(view) = engine.cluster_view() {
            *self.view.lock() = view;
        }
        *self.slots.lock() = (engine.home_range(), engine.is_changing_group());
        self.is_leader.store(is_leader, Ordering::Release);
        self.wake_watchers();
        self.replicaof
            .update(is_leader, engine.source(), engine.cluster_version());
        let is_serving = is_serving && engine.home_range().count() > 0;
        if is_serving {
            let cluster_id = self.view.lock().cluster_id;
            if self.backups.take_run_request(engine.history(is_leader)) {
                engine.start_new_run();
            }
            engine.serve_backups(
                &self.backups,
                self.backups.update(
                    is_leader,
                    cluster_id,
                    engine.slots(),
                    engine.history(is_leader),
                ),
            );
        }
    }

    /// Passes the settings on to the background threads.
    pub fn configure(&self, config: &Config) {
        self.replicaof.configure(config);
        self.backups.configure(config);
    }

    /// Wakes `waker` when the next view is published, or the node stops.
    pub fn wake_on_publish(&self, waker: &Waker) {
        let mut watchers = self.watchers.lock();
        if !watchers.iter().any(|other| other.will_wake(waker)) {
            watchers.push(waker.clone());
        }
    }

    fn wake_watchers(&self) {
        // A waker can run arbitrary code, so call it without the lock.
        let watchers = std::mem::take(&mut *self.watchers.lock());
        watchers.into_iter().for_each(Waker::wake);
    }

    /// Marks the node as down, stops the background threads and wakes all watchers.
    pub fn mark_stopped(&self) {
        let mut view = self.view.lock();
        (view.role, view.leader_id, view.has_quorum) = (Role::Down, None, false);
        self.is_leader.store(false, Ordering::Release);
        self.replicaof.stop();
        self.backups.stop();
        drop(view);
        self.wake_watchers();
    }

    pub fn mark_stopping(&self) {
        self.is_stopping.store(true, Ordering::Release);
    }

    /// Is cancelled when a stopping node gives up on the clients that have not read their replies.
    pub fn drain_timeout(&self) -> oneshot::Receiver<!> {
        let (sender, receiver) = oneshot::channel();
        self.drain_senders.lock().push(sender);
        receiver
    }

    pub fn mark_drain_timed_out(&self) {
        // A waker can run arbitrary code, so drop them without the lock.
        let senders = std::mem::take(&mut *self.drain_senders.lock());
        drop(senders);
    }

    /// Whether the node has been asked to stop. It may still be serving while it hands off its clients.
    pub fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Acquire)
    }

    /// See [`Engine::eventual_db_mask`].
    pub fn eventual_db_mask(&self) -> u16 {
        self.eventual_db_mask.load(Ordering::Acquire)
    }

    pub fn is_leader(&self) -> bool {
        self.is_leader.load(Ordering::Acquire)
    }

    /// Whether the node is still catching up after its start; see [`Engine::is_loading`].
    pub fn is_loading(&self) -> bool {
        self.is_loading.load(Ordering::Acquire)
    }

    /// The home range of this node's Raft group.
    pub fn home_range(&self) -> SlotRange {
        self.slots.lock().0
    }

    /// Whether the Raft group with id `group` has split off from this node's group, and this node has stayed in the
    /// original group.
    pub fn is_split_off_group(&self, group: u64) -> bool {
        let (slots, is_changing) = *self.slots.lock();
        !is_changing && slots != SlotRange::ALL && group >= u64::from(slots.end)
    }

    pub fn view(&self) -> ClusterView {
        self.view.lock().clone()
    }

    pub fn users(&self) -> Arc<Users> {
        self.users.lock().clone()
    }
}
