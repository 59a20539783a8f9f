//! A simulated node: the real engine, Raft group and cluster code on a virtual disk. It runs the server's event loop
//! (`iteration`) without io_uring or epoll. [`SimulatedClients`] replaces the client connections of one core.

use std::cell::{Cell, OnceCell, RefCell};
use std::ops::DerefMut;
use std::rc::Rc;
use std::sync::Arc;

use crossbeam::channel::{Receiver, unbounded};
use futures::future::select;

use crate::base::config::{Config, RecoveryOptions};
use crate::base::error::Fatal;
use crate::base::layout::Layout;
use crate::base::slot::slot_of;
use crate::base::slot_set::SlotSet;
pub use crate::catalog::{
    AttemptId, Catalog, Import, Move, MovePhase, SplitAttempt, SplitDecision,
};
use crate::client::Clients;
use crate::command::handover::{ABORT_SPLIT_ID, COMMIT_SPLIT_ID};
use crate::command::mutation;
use crate::data::value::Digest;
use crate::data::value::Value;
use crate::data::value::chunk::{ChunkReader, Record};
use crate::net::resp::parse_int;
use crate::node::cluster::membership::Cluster;
use crate::node::core::engine::Engine;
use crate::node::core::event::Event;
use crate::node::core::message::Message;
use crate::node::core::shared::SharedState;
use crate::node::groups::Groups;
use crate::node::groups::moves::MoveCommand;
use crate::node::health::{NodeInfo, ProbeError, Report, Survey};
use crate::node::order::entry;
use crate::node::raft_core::{PersistentState, recover_with_storage, start_raft_with_storage};
use crate::psync::{CutCallback, CutCheckpoint, CutTicket};
use crate::raft::{Group, GroupState, MembershipChangeError};
use crate::rt::mesh::create_mesh;
use crate::rt::{self, Doorbell, Parker};
use crate::shard::Shard;
use crate::storage::checkpoint::{CheckpointDb, Store};
use crate::storage::log::Log;
use crate::storage::log::meta::{MetaDisk, MetaStore};

use super::boot::load_shard;
use super::iteration::{CoreIo, EventLoop};

/// The storage that survives a node's restarts.
pub struct Disks {
    pub log: Rc<dyn Log>,
    /// A crash before this start may have lost acknowledged entries from the log.
    pub may_have_lost_entries: bool,
    pub meta: Rc<MetaDisk>,
    pub checkpoint_db: Arc<CheckpointDb>,
    pub log_write_done: Rc<LogWriteSignal>,
}

/// Tells the Raft core that a write of the log has completed, as its ring would.
#[derive(Default)]
pub struct LogWriteSignal {
    is_set: Cell<bool>,
    parker: OnceCell<Parker>,
}

impl LogWriteSignal {
    pub fn raise(&self) {
        self.is_set.set(true);
        if let Some(parker) = self.parker.get() {
            parker.notify();
        }
    }
}

/// The simulated client connections of one core.
pub trait SimulatedClients: Clients {
    /// Starts accepting clients. Called once the node is ready to serve.
    fn open(&mut self);

    /// Dispatches pending requests. Returns whether there were any.
    fn resume(&mut self, engine: &mut Engine) -> bool;

    /// Collects the replies that this event loop iteration has produced.
    fn flush(&mut self);
}

struct SimulatedCore<W> {
    engine: Rc<RefCell<Engine>>,
    clients: Rc<RefCell<W>>,
    /// Requests have arrived since the iteration started. Replaces the I/O completion of a socket read.
    has_input: Rc<Cell<bool>>,
    /// Run another iteration instead of parking: clients may still have pending requests, and no wakeup will come for
    /// them.
    must_resume: bool,
    parker: Parker,
    log_write_done: Rc<LogWriteSignal>,
    fatal_error: Rc<RefCell<Option<String>>>,
}

/// The simulator's handle to a running node.
pub struct SimulatedNode {
    engines: Vec<Rc<RefCell<Engine>>>,
    parkers: Vec<Parker>,
    has_input: Vec<Rc<Cell<bool>>>,
    group: Group,
    cluster: Option<Rc<Cluster>>,
    groups: Option<Rc<Groups>>,
    fatal_error: Rc<RefCell<Option<String>>>,
    _events: Receiver<Event>,
}

impl SimulatedNode {
    /// Starts a node in the current simulated process. `clients` creates the client connections of each core.
    ///
    /// # Errors
    /// The same startup errors as for a real node.
    pub async fn start<W: SimulatedClients + 'static>(
        config: Config,
        layout: Layout,
        disks: Disks,
        clients: impl Fn(usize) -> Rc<RefCell<W>>,
    ) -> Result<SimulatedNode, Fatal> {
        let setup = |error: std::io::Error| Fatal::Setup(error.to_string());
        let store = Arc::new(Store::with_database(disks.checkpoint_db));
        let mut shards = load_shards(&config, &store, layout)?;
        let doorbells: Vec<Doorbell> = (0..layout.cores)
            .map(|_| Doorbell::new())
            .collect::<Result<_, _>>()
            .map_err(setup)?;
        let parkers: Vec<Parker> = doorbells.iter().cloned().map(Parker::new).collect();
        let has_input: Vec<Rc<Cell<bool>>> = (0..layout.cores).map(|_| Rc::default()).collect();
        let log_write_done = disks.log_write_done;
        let storage = persistent_state(disks.log, disks.may_have_lost_entries, disks.meta, store);
        let parker = parkers[layout.raft_core].clone();
        log_write_done.parker.get_or_init(|| parker.clone());
        let raft =
            start_raft_with_storage(&config, layout, storage, Arc::default(), parker).await?;
        let (group, cluster) = (raft.group.clone(), raft.cluster.clone());
        let groups = raft.groups.clone();
        let (events, listener) = unbounded();
        let fatal_error = Rc::new(RefCell::new(None));
        let mut raft = Some(raft);
        let (mut engines, shared) = (Vec::new(), SharedState::new(layout.cores));
        for (mesh, parker) in create_mesh::<Message>(&doorbells).into_iter().zip(&parkers) {
            let core = mesh.core();
            let shard = layout.shard_on(core).and_then(|shard| shards[shard].take());
            let raft = raft.take_if(|_| core == layout.raft_core);
            let engine = Engine::new(
                layout,
                mesh,
                shard,
                raft,
                config.clone(),
                events.clone(),
                shared.clone(),
            );
            let engine = Rc::new(RefCell::new(engine));
            engines.push(engine.clone());
            let simulated = SimulatedCore {
                engine,
                clients: clients(core),
                has_input: has_input[core].clone(),
                must_resume: false,
                parker: parker.clone(),
                log_write_done: log_write_done.clone(),
                fatal_error: fatal_error.clone(),
            };
            rt::spawn(simulated.run());
        }
        Ok(SimulatedNode {
            engines,
            parkers,
            has_input,
            group,
            cluster,
            groups,
            fatal_error,
            _events: listener,
        })
    }

    /// Wakes a core whose clients have new requests.
    pub fn wake(&self, core: usize) {
        self.has_input[core].set(true);
        self.parkers[core].notify();
    }

    /// The applied log index and the digest of the whole dataset; `None` while a shard has entries to apply.
    pub fn digest(&self) -> Option<(u64, Digest)> {
        let mut sum = Digest::default();
        let index = self.group.applied_index()?;
        for engine in &self.engines {
            let engine = engine.borrow();
            if let Some(shard) = &engine.shard {
                if shard.backlog() > 0 || !shard.can_read_any_key() {
                    return None;
                }
                let slots = shard.catalog().digest_slots();
                sum += shard.keyspace().digest_of_slots(&slots);
            }
            if engine
                .raft
                .as_ref()
                .is_some_and(|raft| raft.sequencer.has_work())
            {
                return None;
            }
        }
        Some((index, sum))
    }

    /// The id of the node's group.
    pub fn group_id(&self) -> u16 {
        self.group.id()
    }

    /// The slots that each shard owns, or `None` for a shard on which a group split, a bootstrap or a key cleanup is
    /// pending.
    pub fn owned_slots_if_stable(&self) -> Vec<Option<SlotSet>> {
        let slots = |engine: &Rc<RefCell<Engine>>| {
            let engine = engine.borrow();
            engine.shard.as_ref().map(Shard::owned_slots_if_stable)
        };
        self.engines.iter().filter_map(slots).collect()
    }

    /// The node's Raft state.
    pub fn state(&self) -> GroupState {
        self.group.state()
    }

    pub fn declines_leadership(&self) -> bool {
        self.group.declines_leadership()
    }

    /// Writes a checkpoint and purges the log entries that it covers. Returns the checkpoint's log index.
    ///
    /// # Errors
    /// If the checkpoint fails or is aborted.
    pub async fn checkpoint(&self) -> std::io::Result<u64> {
        let group = self.group.clone();
        Ok(group.checkpoint().await?.position.index)
    }

    /// Transfers leadership to another voter.
    ///
    /// # Errors
    /// If the transfer is rejected or fails.
    pub async fn transfer_leadership(&self) -> Result<(), MembershipChangeError> {
        let group = self.group.clone();
        group.transfer_leadership(None).await.map(drop)
    }

    /// Gives up leadership, as a node does before it stops.
    pub async fn prepare_shutdown(&self) {
        let group = self.group.clone();
        group.prepare_shutdown().await;
    }

    /// Sends the eventual databases to the other nodes, as a node does last when it stops.
    pub async fn finish_eventual_sync(&self) {
        let is_done = |engine: &&Rc<RefCell<Engine>>| engine.borrow().eventual.finish_sync();
        while self.engines.iter().filter(is_done).count() < self.engines.len() {
            rt::sleep(std::time::Duration::from_millis(10)).await;
        }
    }

    /// Changes the Raft membership. `change` holds the arguments of the `RAFT` command, such as `PROMOTE 3`.
    ///
    /// # Errors
    /// The error reply of the command.
    pub async fn change_membership(&self, change: &str) -> Result<(), String> {
        let cluster = self.cluster.clone().ok_or("no cluster")?;
        let changed = cluster.request_membership_change(change).await;
        changed.map_err(|error| error.to_string())
    }

    /// Tries [`SimulatedNode::change_membership`] once, without retries. Returns whether it succeeded.
    pub async fn try_change_membership(&self, change: &str) -> bool {
        match self.cluster.clone() {
            Some(cluster) => cluster.try_change_membership(change).await.is_ok(),
            None => false,
        }
    }

    /// Starts or aborts a slot move. `arguments` are those of the `RAFT` command, such as `MOVE 0 99 TO 8192`.
    ///
    /// # Errors
    /// The error reply of the command.
    pub async fn run_move_command(&self, arguments: &str) -> Result<(), String> {
        let groups = self.groups.clone().ok_or("no cluster")?;
        let command = MoveCommand::parse(arguments).map_err(|error| error.0.to_string())?;
        let reply = groups.move_commands.clone().run_move_command(command).await;
        reply.map(drop).map_err(|error| error.to_string())
    }

    /// Takes part in a cut as a tool's connection would; see `psync/cut.rs`. The result has the strings of
    /// database 0.
    pub fn join_cut(
        &self,
        token: u64,
        group_count: u16,
    ) -> impl Future<Output = Option<CutContent>> + use<> {
        let (done, checkpoint) = futures::channel::oneshot::channel();
        let callback = CutCallback {
            is_wanted: Box::new(|| true),
            on_done: Box::new(|checkpoint| drop(done.send(checkpoint))),
        };
        if let Some(groups) = &self.groups {
            groups.cuts.join(CutTicket { token, group_count }, callback);
        }
        async { Some(CutContent::read(checkpoint.await.ok()?.ok()?)) }
    }

    /// The state of slot moves in the catalog of the node's first shard: the slots that the group owns, its outgoing
    /// move and its import.
    pub fn move_state(&self) -> Option<(SlotSet, Option<Move>, Option<Import>)> {
        let catalog = self.catalog()?;
        Some((
            catalog.owned_slots().clone(),
            catalog.outgoing_move().cloned(),
            catalog.import().cloned(),
        ))
    }

    /// The group's last moves that have ended.
    pub fn ended_moves(&self) -> Vec<Move> {
        self.catalog()
            .map(|catalog| catalog.ended_moves().to_vec())
            .unwrap_or_default()
    }

    /// The catalog of the first shard.
    pub fn catalog(&self) -> Option<std::sync::Arc<Catalog>> {
        self.engines
            .iter()
            .find_map(|engine| Some(engine.borrow().shard.as_ref()?.catalog().clone()))
    }

    /// The fatal error of one of the node's cores, if any.
    pub fn fatal_error(&self) -> Option<String> {
        self.fatal_error.borrow().clone()
    }
}

/// One group's part of a cut.
pub struct CutContent {
    pub slots: SlotSet,
    pub strings: Vec<(String, String)>,
}

impl CutContent {
    fn read(CutCheckpoint { reader, slots, .. }: CutCheckpoint) -> CutContent {
        let (mut strings, text) = (Vec::new(), |bytes: &[u8]| {
            String::from_utf8_lossy(bytes).into_owned()
        });
        let read = reader.read(|chunk| {
            let mut records = ChunkReader::new(&chunk).expect("a valid chunk");
            while let Some((record, _)) = records.next_record().expect("a valid record") {
                if let Record::Entry(entry) = record
                    && entry.db == 0
                    && slots.contains(slot_of(entry.key))
                    && let Some(value) = Value::string_from_serialized(entry.value)
                {
                    strings.push((text(entry.key), text(value)));
                }
            }
            Ok(())
        });
        read.expect("a checkpoint in memory");
        CutContent { slots, strings }
    }
}

fn persistent_state(
    log: Rc<dyn Log>,
    may_have_lost_entries: bool,
    meta: Rc<MetaDisk>,
    store: Arc<Store>,
) -> PersistentState {
    PersistentState {
        log,
        may_have_lost_entries,
        meta: Rc::new(MetaStore::with_disk(meta)),
        store,
        log_backend: "simulated",
    }
}

/// Decodes the commands in a log entry that commit or abort the split of a Raft group, in order.
pub fn decode_split_decisions(payload: &[u8]) -> Vec<(SplitAttempt, SplitDecision)> {
    let (mut found, mut spans) = (Vec::new(), Vec::new());
    let batches = entry::decode_batches(payload).into_iter().flatten();
    for (_, range) in batches.filter(|(id, _)| id.node != entry::DIGEST_REQUEST_NODE_ID) {
        let mut rest = &payload[range];
        while let Some(head) = mutation::parse_header(rest) {
            if let (COMMIT_SPLIT_ID | ABORT_SPLIT_ID, Some(args)) =
                (head.id, mutation::parse_args(rest, head, &mut spans))
            {
                let [group, epoch] = [1, 2].map(|at| parse_int(args.get(at)).expect("a number"));
                let attempt = SplitAttempt {
                    group: group as u16,
                    epoch: epoch as u32,
                };
                found.push((
                    attempt,
                    if head.id == COMMIT_SPLIT_ID {
                        SplitDecision::Committed
                    } else {
                        SplitDecision::Aborted
                    },
                ));
            }
            rest = &rest[head.length..];
        }
    }
    found
}

/// Runs a forced recovery (`--cluster-recover`), which forms a new cluster from a stopped node's data. Returns the
/// report for the operator.
///
/// # Errors
/// If the recovery is rejected or fails.
pub async fn recover(
    config: &Config,
    disks: Disks,
    recovery: &RecoveryOptions,
) -> Result<String, Fatal> {
    let store = Arc::new(Store::with_database(disks.checkpoint_db));
    let storage = persistent_state(disks.log, disks.may_have_lost_entries, disks.meta, store);
    let (version, slots) = (crate::catalog::version::NEWEST, SlotSet::all());
    recover_with_storage(config, storage, recovery, version, slots).await
}

/// Loads the shards from the newest checkpoint on the calling thread; the real server uses a loader thread.
fn load_shards(
    config: &Config,
    store: &Store,
    layout: Layout,
) -> Result<Vec<Option<Shard>>, Fatal> {
    let queues: Vec<_> = (0..layout.shards).map(|_| unbounded::<Vec<u8>>()).collect();
    let sink = |id: usize| {
        let (sender, _) = &queues[id];
        move |chunk| {
            // Sending cannot fail, because `queues` holds the receiver.
            let _ = sender.send(chunk);
            Ok(())
        }
    };
    let meta = store.load(layout.shards, sink, |_, _| {})?;
    let index = meta.map(|meta| meta.origin.index);
    let shard = |id: usize| load_shard(config, layout, id, queues[id].1.try_iter(), || index);
    (0..layout.shards).map(|id| shard(id).map(Some)).collect()
}

impl<W: SimulatedClients> SimulatedCore<W> {
    /// Runs the event loop until the simulated process ends or the engine reports a fatal error.
    async fn run(mut self) {
        let mut event_loop = EventLoop::new(self.parker.clone());
        loop {
            let iteration = event_loop.iterate(&mut self).await;
            let iteration = iteration.expect("the simulator has no inline writes");
            if let Some(fatal_error) = self.engine.borrow().fatal_error() {
                *self.fatal_error.borrow_mut() = Some(fatal_error.to_string());
                return;
            }
            if std::mem::take(&mut self.must_resume) || iteration.is_busy {
                rt::yield_now().await;
                continue;
            }
            self.parker.arm();
            if self.has_input.get() || self.engine.borrow().has_work() {
                self.parker.disarm();
                rt::yield_now().await;
            } else {
                let sleep_max = self.engine.borrow().sleep_duration(iteration.until_tick);
                let timeout = std::pin::pin!(rt::sleep(sleep_max));
                select(std::pin::pin!(self.parker.park()), timeout).await;
            }
        }
    }
}

impl<W: SimulatedClients> CoreIo for SimulatedCore<W> {
    type Clients = W;

    fn engine(&mut self) -> impl DerefMut<Target = Engine> {
        self.engine.borrow_mut()
    }

    fn with_clients<R>(&mut self, step: impl FnOnce(&mut Engine, &mut W) -> R) -> R {
        step(
            &mut self.engine.borrow_mut(),
            &mut self.clients.borrow_mut(),
        )
    }

    fn on_completions(&mut self) {
        if self.has_input.take() {
            // The iteration's time budget may run out before all requests have run.
            self.must_resume |= self.resume_clients();
        }
    }

    fn resume_clients(&mut self) -> bool {
        self.with_clients(|engine, clients| clients.resume(engine))
    }

    fn accept_clients(&mut self) {
        self.clients.borrow_mut().open();
        self.must_resume = true;
    }

    fn tick_clients(&mut self) {}

    fn release_idle_memory(&mut self) {}

    fn take_file_io_completed(&mut self) -> bool {
        self.engine.borrow().raft.is_some() && self.log_write_done.is_set.take()
    }

    /// Always false, because simulated I/O needs no separate submission.
    fn has_unsubmitted_io(&self) -> bool {
        false
    }

    fn run_inline_writes(&mut self) -> std::io::Result<bool> {
        Ok(false)
    }

    fn flush(&mut self, _now_ms: u64) {
        self.clients.borrow_mut().flush();
    }
}

/// The problems that `quorate status` finds in a node's replies to `INFO` and `INFO members`, if it reaches no other
/// node.
pub fn health_problems(info: &str, members: &str) -> Vec<String> {
    let mut survey = Survey::new(NodeInfo::parse(info), Default::default());
    survey.record_text(members);
    for address in survey.missing_addresses() {
        survey.record(&address, Err(ProbeError::Unreachable(address.clone())));
    }
    let problems = Report::new(&survey, u64::MAX).problems.into_iter();
    problems
        .map(|problem| format!("{}: {}", problem.kind.name, problem.message))
        .collect()
}
