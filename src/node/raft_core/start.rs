//! Starts and stops a node's Raft core (the CPU core that runs Raft): its storage, its Raft group and its cluster
//! membership.
//!
//! The *meta store* is a small durable key-value store for the node id, the Raft vote and similar values.

use std::cell::{Cell, OnceCell, RefCell};
use std::path::Path;
use std::pin::pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::{Either, LocalBoxFuture, select};

use crate::base::address::NodeAddress;
use crate::base::config::{Config, LogBackend};
use crate::base::error::{Fatal, Unavailable};
use crate::base::layout::Layout;
use crate::base::limits::WITNESS_SEGMENT_BYTES;
use crate::catalog::standalone::Standalone;
use crate::catalog::version;
use crate::features::eventual::PeerSync;
use crate::features::pubsub::Relay;
use crate::net::discovery::PeerDiscovery;
use crate::net::tls::Credentials;
use crate::node::archive::ArchiveSource;
use crate::node::cluster::access_reports::AccessReports;
use crate::node::cluster::acks::AckWaiters;
use crate::node::cluster::bootstrap::BootstrapPromise;
use crate::node::cluster::bootstrap_guard::BootstrapGuard;
use crate::node::cluster::checkpoint_turn::CheckpointTurn;
use crate::node::cluster::cluster_id::ClusterId;
use crate::node::cluster::digests::{DigestChecker, DigestPeers};
use crate::node::cluster::group_time::GroupTime;
use crate::node::cluster::info_requests::InfoRequests;
use crate::node::cluster::membership::{self, BootstrapMode, Cluster, JoinOptions};
use crate::node::cluster::referral::Referrals;
use crate::node::cluster::rpc::Rpc;
use crate::node::cluster::standalone::StandaloneState;
use crate::node::cluster::subscribe_rounds::SubscribeRounds;
use crate::node::cluster::withheld_vote;
use crate::node::groups::fence;
use crate::node::health::SurveyCollector;
use crate::node::order::forwarded::AcceptedCalls;
use crate::node::order::sequencer::Sequencer;
use crate::node::peer_dispatch::PeerDispatcher;
use crate::raft::{
    Architecture, Group, GroupOptions, Member, Transport, TransportOptions, VoteStore,
};
use crate::rt::{self, Parker};
use crate::storage::checkpoint::Store;
use crate::storage::log::meta::MetaStore;
use crate::storage::log::{self, Log};

use super::catalog::CatalogProposer;
use super::degraded::NodeHealth;
use super::disk_space::DiskSpace;
use super::memory::MemoryLimits;
use super::migration::migrate;
use super::peer_access::{client_access_at_startup, peer_auth_settings};
use super::quarantine::Quarantine;
use super::reports::OperatorWarnings;
use super::script_memory::ScriptMemory;
use super::state_machine::StateMachine;
use super::step_down::StepDown;
use super::timed_log::{StageTimers, TimedLog};
use super::{RaftCore, degraded};

/// Hash seed, which determines the scan order of the keys. It is the same on all nodes, so that `SCAN` cursors, and the
/// key hash ranges whose checksums replicas compare, mean the same on every node.
pub const KEY_HASH_SEED: u64 = 0x5EED_0F9A_7E5C_A95E;

/// Checks that the log and the checkpoint leave no gap: the log must start at or before the checkpoint's index, and
/// reach it. With `may_be_shorter`, the log may end before the checkpoint, as it does between the install of a received
/// checkpoint and the next purge.
fn check_log_and_checkpoint_contiguous(
    log: &dyn Log,
    checkpoint_index: u64,
    may_be_shorter: bool,
    directory: &Path,
) -> Result<(), Fatal> {
    let purged_index = log.last_purged().map_or(0, |purged| purged.index);
    let log_index = log.last().map_or(0, |last| last.index);
    let directory = directory.display();
    let what = if purged_index > checkpoint_index {
        format!(
            "the log starts after index {purged_index}, but the newest checkpoint ends at {checkpoint_index}: \
             the entries between are missing; restore {directory} from a backup"
        )
    } else if log_index < checkpoint_index && !may_be_shorter {
        format!(
            "the newest checkpoint ends at index {checkpoint_index}, but the log at {log_index}: log files are \
             missing; put them back, or restore {directory} from a backup"
        )
    } else {
        return Ok(());
    };
    Err(Fatal::Corrupt { what })
}

pub(super) fn log_backend(config: &Config) -> log::Backend {
    match config.log_backend() {
        LogBackend::Segment => log::Backend::Segment,
        LogBackend::Fjall => log::Backend::Fjall,
    }
}

/// Opens the log and checks it against the checkpoint. Also returns whether acknowledged entries may be lost.
pub(super) fn open_log(config: &Config, store: &Store) -> Result<(Rc<dyn Log>, bool), Fatal> {
    let segment_bytes = match config.is_witness() {
        true => config.log_segment_bytes().min(WITNESS_SEGMENT_BYTES),
        false => config.log_segment_bytes(),
    };
    let log_options = log::Options {
        segment_bytes,
        ..log::Options::default()
    };
    let mut logged_tenth = 0;
    let mut progress = |progress: log::RecoveryProgress| {
        // Log progress every 10 %.
        let tenth = progress.bytes_done * 10 / progress.bytes_total.max(1);
        if tenth > logged_tenth {
            logged_tenth = tenth;
            tracing::info!(
                "log: {} of {} bytes read",
                progress.bytes_done,
                progress.bytes_total
            );
        }
    };
    let directory = config.dir().join("log");
    let log_is_new = !directory.exists();
    let (log, recovery) = log::open(&directory, log_backend(config), log_options, &mut progress)?;
    let newest = store.newest();
    let checkpoint_index = newest.as_ref().map_or(0, |meta| meta.origin.index);
    // Only a machine crash can lose the tail of a log.
    let received = newest.is_some_and(|meta| meta.is_ahead_of_log);
    // A witness stores no data, and installs another node's checkpoint by writing an empty local one at that log
    // position. Such a checkpoint is not marked as received.
    let is_ahead = received || config.is_witness();
    let may_be_shorter = (recovery.rebooted_or_write_failed || is_ahead) && !log_is_new;
    check_log_and_checkpoint_contiguous(&*log, checkpoint_index, may_be_shorter, config.dir())?;
    Ok((log, recovery.acked_records_may_be_lost))
}

/// Rejects a node that has data but lacks its id or its vote. That can happen because fjall treats a corrupt journal
/// row as a torn tail, and drops everything from there on.
pub(super) fn check_meta_complete(
    meta: &MetaStore,
    log: &dyn Log,
    store: &Store,
    directory: &Path,
) -> Result<(), Fatal> {
    let last_term = log.last().or(log.last_purged()).map(|last| last.term);
    let last_term = last_term.max(store.newest().map(|meta| meta.origin.term));
    let missing = match last_term {
        Some(_) if meta.get(membership::NODE_ID_KEY).is_none() => "this node's id",
        // The initial membership is logged in term 0, before the first vote.
        Some(1..) if meta.get(VOTE_KEY).is_none() => "the vote",
        _ => return Ok(()),
    };
    let what = format!("{}: {missing} is missing", directory.join("meta").display());
    Err(Fatal::Corrupt { what })
}

/// A node's opened storage.
pub struct PersistentState {
    pub log: Rc<dyn Log>,
    /// A crash before this start may have lost acknowledged entries from the log.
    pub may_have_lost_entries: bool,
    pub meta: Rc<MetaStore>,
    pub store: Arc<Store>,
    pub log_backend: &'static str,
}

/// Opens the node's storage, and starts the Raft core on it.
pub async fn start_raft(
    config: &Config,
    layout: Layout,
    store: Arc<Store>,
    tls: Arc<Credentials>,
    parker: Parker,
) -> Result<RaftCore, Fatal> {
    let (log, may_have_lost_entries) = open_log(config, &store)?;
    let meta = Rc::new(MetaStore::open(&config.dir().join("meta"))?);
    let storage = PersistentState {
        log: migrate(log, &meta, config.dir()).await?,
        may_have_lost_entries,
        meta,
        store,
        log_backend: match config.log_backend() {
            LogBackend::Segment => "segment",
            LogBackend::Fjall => "fjall",
        },
    };
    start_raft_with_storage(config, layout, storage, tls, parker).await
}

impl PersistentState {
    /// Checks that a node may start from this state. Returns whether the state is empty, as on a new node.
    fn check_startable(&self, config: &Config) -> Result<bool, Fatal> {
        let (log, store) = (&*self.log, &self.store);
        check_meta_complete(&self.meta, log, store, config.dir())?;
        fence::ensure_not_fenced(&self.meta)?;
        let is_new =
            log.last().is_none() && log.last_purged().is_none() && store.newest().is_none();
        if is_new || Standalone::read(config.dir()).is_some() {
            membership::check_listed_in_peers(config)?;
        }
        Ok(is_new)
    }
}

/// Starts the Raft group on opened storage, and bootstraps or joins the cluster.
pub async fn start_raft_with_storage(
    config: &Config,
    layout: Layout,
    storage: PersistentState,
    tls: Arc<Credentials>,
    parker: Parker,
) -> Result<RaftCore, Fatal> {
    let is_new = storage.check_startable(config)?;
    let catalog_proposer = CatalogProposer::new(config, &storage.meta, is_new)?;
    let address = membership::advertised_address(config);
    let mode = BootstrapMode::from_config(config);
    membership::check_witness_flag(&storage.meta, config, is_new.then_some(&mode)).await?;
    let withholds_vote = record_log_loss(config, &storage).await?;
    let (log, meta, store) = (storage.log, storage.meta, storage.store);
    let local = membership::local_member(&meta, config, address.as_ref()).await?;
    let sequencer = Rc::new(Sequencer::new(local.id, parker.clone()));
    let timers = Rc::new(StageTimers::default());
    let log = with_timers(log, timers.clone());
    let (shards, seed, order) = (layout.shards, KEY_HASH_SEED, sequencer.clone());
    let machine = StateMachine::new(order, store, shards, seed, timers.clone());
    let state_machine = Rc::new(machine.with_log(&log, local.is_witness));
    state_machine.load_group_map(&meta);
    let options = group_options(config, &local, is_new.then_some(&mode), withholds_vote);
    let is_core_shared = raft_core_serves_clients(layout);
    let transport = listen(config, tls, local.id, address.is_some(), is_core_shared).await?;
    let (votes, network) = (Rc::new(MetaVoteStore(meta.clone())), transport.clone());
    let group = Group::start(options, log.clone(), votes, state_machine.clone(), network).await?;
    let cluster_id = Rc::new(ClusterId::load(meta.clone(), &group).await?);
    let acks: Rc<_> = AckWaiters::new(group.clone(), log.clone(), transport.clone()).into();
    let quarantine = Quarantine::load(meta.clone());
    let digests = Rc::new(DigestChecker::new(shards, quarantine.stored_mark()));
    let standalone = StandaloneState::load(config, &group, is_new)?;
    cluster_id.renew_in_copy(config.dir(), &standalone).await?;
    let mut dispatcher = None;
    if let Some((transport, address)) = transport.zip(address) {
        let cluster = Cluster {
            rpc: new_rpc(&sequencer, &group, transport, &address, &digests, &acks),
            local,
            is_new,
            join_options: JoinOptions::new(config, &meta, is_new).into(),
            standalone,
            initial_settings: catalog_proposer.initial_settings.clone(),
            catalog: RefCell::default(),
            cluster_id: cluster_id.clone(),
            discovery: start_discovery(config, &address)?,
            bootstrap_promise: BootstrapPromise::load(meta.clone())?,
            address,
            meta,
            last_join_error: RefCell::default(),
            join_refusals: RefCell::default(),
            group_map: state_machine.group_map.clone(),
            partitioner: OnceCell::new(),
            peer_withholds_until_ms: Cell::new(0),
            first_group_version: Cell::new(0),
            bootstrap_guard: BootstrapGuard::default(),
            referrals: Referrals::default(),
            is_removed: Cell::new(false),
        };
        dispatcher = Some(start_cluster(cluster.into(), mode, withholds_vote, &*log).await?);
    }
    let cluster = dispatcher.as_deref().map(PeerDispatcher::cluster);
    let raft = RaftCore {
        health: NodeHealth::start(cluster.as_ref().filter(|_| !group.is_sole_member())),
        sequencer,
        is_replay_done: watch_log_replay(&group, &parker),
        group,
        log,
        state_machine,
        groups: dispatcher.map(PeerDispatcher::start_groups),
        cluster,
        archive: None,
        cluster_id,
        digests,
        quarantine,
        catalog_proposer,
        memory_limits: MemoryLimits::default(),
        script_memory: ScriptMemory::new(layout.shards),
        operator_warnings: OperatorWarnings::new(config),
        acks,
        log_backend: storage.log_backend,
        timers,
        shards_recovering: Cell::new(layout.shards),
        disk_space: DiskSpace::default(),
        step_down: StepDown::default(),
        surveys: SurveyCollector::default(),
        last_leader: RefCell::new(None),
        leader_changes: Cell::new(0),
        replication_id: Cell::new(None),
    };
    raft.finish_startup(config)
}

/// Starts to answer peers, and to bootstrap or join. Stops Raft if this node must not serve beside its peers.
async fn start_cluster(
    cluster: Rc<Cluster>,
    mode: BootstrapMode,
    withholds_vote: bool,
    log: &dyn Log,
) -> Result<Rc<PeerDispatcher>, Fatal> {
    let start = async {
        cluster.check_named_peers(false).await?;
        let dispatcher = PeerDispatcher::start(cluster.clone(), mode, withholds_vote);
        cluster.check_named_peers(true).await?;
        Ok(dispatcher)
    };
    let started = start.await;
    match started {
        Ok(_) => cluster.watch_named_peers(),
        Err(_) => stop_raft(&cluster.rpc.group, log, Some(&cluster)).await?,
    }
    started.map_err(Fatal::Setup)
}

/// Records in the meta store that a crash may have lost log entries, then clears the log's own marker of that loss.
/// Returns whether this node must refuse to vote because of it.
async fn record_log_loss(config: &Config, storage: &PersistentState) -> Result<bool, Fatal> {
    let (meta, may_have_lost) = (&storage.meta, storage.may_have_lost_entries);
    let withholds_vote = withheld_vote::decide_at_startup(meta, may_have_lost, config).await?;
    clear_loss_marker(&*storage.log)?;
    Ok(withholds_vote)
}

impl RaftCore {
    /// Applies the settings, and starts the archive and the periodic fsync of the log.
    fn finish_startup(mut self, config: &Config) -> Result<RaftCore, Fatal> {
        if let Some(groups) = &self.groups {
            groups.cuts.recorder.attach_checkpoints(self.checkpoints());
        }
        let (storage, rpc) = (
            (&self.log, &self.state_machine.store),
            self.cluster.as_ref().map(|cluster| cluster.rpc.clone()),
        );
        self.archive = ArchiveSource::start(
            config,
            &self.group,
            storage,
            &self.sequencer,
            &self.cluster_id,
            rpc,
        )?;
        self.configure(config);
        self.update_quarantine();
        self.spawn_periodic_sync();
        Ok(self)
    }
}

/// Whether the Raft core also serves clients, and so needs a heartbeat thread. The simulator has no such thread.
fn raft_core_serves_clients(layout: Layout) -> bool {
    !layout.dedicated && !cfg!(feature = "sim")
}

/// Creates the state for RPCs between nodes, including the services that bypass the log: the pub/sub relay and the
/// synchronization of eventually consistent databases.
fn new_rpc(
    sequencer: &Rc<Sequencer>,
    group: &Group,
    transport: Transport,
    address: &NodeAddress,
    digests: &Rc<DigestChecker>,
    acks: &Rc<AckWaiters>,
) -> Rc<Rpc> {
    let parker = || sequencer.parker().clone();
    let eventual = PeerSync::new(group.clone(), transport.clone(), parker());
    let relay = Relay::new(group.clone(), transport.clone(), address.clone(), parker());
    let digest_peers = DigestPeers::new(
        digests.clone(),
        sequencer.clone(),
        group.clone(),
        transport.clone(),
    );
    Rc::new(Rpc {
        sequencer: sequencer.clone(),
        group: group.clone(),
        transport,
        relay: Rc::new(relay),
        eventual: Rc::new(eventual),
        access_reports: AccessReports::default(),
        checkpoint_turn: CheckpointTurn::default(),
        group_time: GroupTime::start(),
        digest_peers,
        acks: acks.clone(),
        reads_by_lease: Cell::new(false),
        leaving_learners: RefCell::default(),
        accepted_calls: AcceptedCalls::default(),
        last_read_index: Cell::default(),
        plain_request_time: Cell::default(),
        misses_entries: Cell::new(false),
        info_requests: InfoRequests::default(),
        subscribe_rounds: SubscribeRounds::default(),
        version_max: Cell::new(version::FIRST),
        scripts: RefCell::default(),
    })
}

/// Starts peer discovery, if `discover` is set.
fn start_discovery(config: &Config, local: &NodeAddress) -> Result<Option<PeerDiscovery>, Fatal> {
    let local = (!config.discover().is_empty()).then_some(local);
    let discovery = local.map(|local| PeerDiscovery::start(config.discover(), local));
    discovery.transpose().map_err(Fatal::Setup)
}

fn with_timers(log: Rc<dyn Log>, timers: Rc<StageTimers>) -> Rc<dyn Log> {
    Rc::new(TimedLog { log, timers })
}

/// Clears the log's marker that a crash may have lost entries. Call it once the meta store has recorded that loss.
pub(super) fn clear_loss_marker(log: &dyn Log) -> Result<(), Fatal> {
    let marked = log.acknowledge_loss();
    marked.map_err(|error| Fatal::Setup(format!("cannot write the shutdown marker: {error}")))
}

fn group_options(
    config: &Config,
    local: &Member,
    mode: Option<&BootstrapMode>,
    withholds_vote: bool,
) -> GroupOptions {
    let is_standalone = mode == Some(&BootstrapMode::Standalone);
    let first_voters = is_standalone.then(|| local.clone()).into_iter().collect();
    GroupOptions {
        heartbeat_ms: config.cluster_heartbeat().as_millis() as u64,
        election_ms_min: config.cluster_election().as_millis() as u64,
        election_ms_max: config.cluster_election_max().as_millis() as u64,
        is_witness: config.is_witness(),
        may_vote: !withholds_vote,
        ..GroupOptions::member(local.id, first_voters)
    }
}

/// Listens for peers, if the node has a peer address.
pub(super) async fn listen(
    config: &Config,
    tls: Arc<Credentials>,
    node_id: u64,
    has_address: bool,
    core_is_shared: bool,
) -> Result<Option<Transport>, Fatal> {
    if !has_address {
        return Ok(None);
    }
    if let Some(warning) = tls.peer_rejection() {
        tracing::warn!("{warning}");
    }
    if let Err(warning) = membership::check_certificate_name(config) {
        tracing::warn!("{warning}");
    }
    if let (Some(address), Some(_)) = (membership::advertised_address(config), tls.peers()) {
        tls.require_host(address.host);
    }
    let bind = config.bind();
    let host = bind
        .first()
        .map_or("127.0.0.1", |host| host.trim_start_matches('-'));
    let bind = match host {
        "*" => "0.0.0.0",
        "::*" => "::",
        host => host,
    };
    let transport = Transport::listen(TransportOptions {
        node_id,
        bind_host: bind.to_string(),
        is_dual_stack: config.binds_both_wildcards(),
        peer_port: config.peer_port().unwrap_or_default(),
        is_standalone: BootstrapMode::from_config(config) == BootstrapMode::Standalone,
        admission: peer_auth_settings(config),
        client_access: client_access_at_startup(config),
        architecture: match config.is_witness() {
            true => Architecture::ANY,
            false => Architecture::local(),
        },
        tls,
        shared_core_heartbeat_interval: core_is_shared.then(|| config.cluster_heartbeat()),
        scratch_dir: config.dir().to_path_buf(),
    })
    .await?;
    Ok(Some(transport))
}

/// Returns a flag that is set once the node may serve clients. A standalone node must first apply its whole log. A
/// cluster member may serve at once, because its linearizable reads wait until the log is applied up to a read index.
fn watch_log_replay(group: &Group, parker: &Parker) -> Rc<Cell<bool>> {
    let recovered = Rc::new(Cell::new(false));
    if !group.is_sole_member() {
        recovered.set(true);
        return recovered;
    }
    let (waiting, flag, waker) = (group.clone(), recovered.clone(), parker.clone());
    rt::spawn(async move {
        let replayed = pin!(waiting.wait_leader_and_recovered());
        match select(replayed, pin!(degraded::log_replay_progress(&waiting))).await {
            Either::Left((Ok(()), _)) => flag.set(true),
            Either::Left((Err(Unavailable::Stopping), _)) | Either::Right(((), _)) => {}
            Either::Left((Err(reason), _)) => {
                tracing::error!("the Raft group failed to start: {reason}")
            }
        }
        waker.notify();
    });
    recovered
}

pub async fn stop_raft(
    group: &Group,
    log: &dyn Log,
    cluster: Option<&Cluster>,
) -> Result<(), Fatal> {
    group.stop().await;
    if let Some(cluster) = cluster {
        cluster.rpc.transport.stop().await;
    }
    log.close()
        .await
        .map_err(|error| Fatal::Setup(format!("cannot close the log: {error}")))
}

/// How long tasks may keep the checkpoint store open after the group has stopped.
const STORE_RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// Cancels the node's tasks, and waits until openraft's tasks have released the checkpoint store. Another node in this
/// process can then use the directory.
pub async fn release_store(state_machine: Weak<StateMachine>) {
    let started = Instant::now();
    rt::cancel_spawned();
    while state_machine.strong_count() > 0 {
        if started.elapsed() > STORE_RELEASE_TIMEOUT {
            tracing::warn!("the checkpoint store is still in use after shutdown");
            return;
        }
        rt::sleep(Duration::from_millis(2)).await;
    }
}

/// Stores the Raft vote in the meta store, which syncs every write.
pub(super) struct MetaVoteStore(pub Rc<MetaStore>);

/// Key of the vote in the meta store.
const VOTE_KEY: &str = "vote";

impl VoteStore for MetaVoteStore {
    fn save(&self, vote: Bytes) -> LocalBoxFuture<'_, std::io::Result<()>> {
        Box::pin(self.0.put(VOTE_KEY, vote.to_vec()))
    }

    fn read(&self) -> LocalBoxFuture<'_, std::io::Result<Option<Bytes>>> {
        let vote = self.0.get(VOTE_KEY).map(Bytes::from);
        Box::pin(async move { Ok(vote) })
    }
}

/// The configured I/O backend; `None` selects the best one that the kernel supports.
pub fn configured_backend(config: &Config) -> Option<crate::rt::Backend> {
    use crate::rt::Backend::{Epoll, Uring};
    [Uring, Epoll]
        .into_iter()
        .find(|backend| backend.name() == config.io_backend())
}
