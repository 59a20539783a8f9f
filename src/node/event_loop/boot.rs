//! Starts a node and its cores (threads with one event loop each), and stops it.
//!
//! The threads of a node, by name:
//!
//! | thread | what it does |
//! |---|---|
//! | `core-0` .. | run the event loops, one for each core |
//! | `load` | loads the checkpoint at startup |
//! | `checkpoint-read` | reads a part of a checkpoint, to load or verify it |
//! | `checkpoint` | writes checkpoints |
//! | `checkpoint-export` | reads the local checkpoint to send it to another node |
//! | `checkpoint-supply` | reads a checkpoint received from another node, and feeds it to the shards |
//! | `log-segments` | prepares segment files for the log |
//! | `log-rows` | writes the log, if it is stored in fjall (an LSM-tree storage engine) |
//! | `log-meta` | persists the Raft vote and the node's id |
//! | `helper` | one for each core: makes system calls that may block, such as reads of uncached files |
//! | `file` | performs a core's file operations, with the epoll backend |
//! | `resolve` | resolves a host name |
//! | `heartbeat` | sends heartbeats for a leader whose core is busy |
//! | `discard` | frees large allocations in the background |
//! | `archive`, `archive-base` | write the archive |
//! | `changes` | writes the change feed (change data capture) |
//!
//! A cluster member accepts clients without waiting for its whole log to be applied, because it may need a leader to
//! learn which entries are committed. A standalone node first applies its whole log.

use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;

use crossbeam::channel::{Receiver, Sender, bounded, unbounded};

use crate::base::config::Config;
use crate::base::error::{Fatal, os_error_hint};
use crate::base::layout::Layout;
use crate::catalog;
use crate::features::changes::FeedWriter;
use crate::net::tls::Credentials;
use crate::node::core::engine::Engine;
use crate::node::core::event::Event;
use crate::node::core::message::Message;
use crate::node::core::shared::SharedState;
use crate::node::core::user_source::UserFile;
use crate::node::raft_core::{
    KEY_HASH_SEED, catalog_of_witness, configured_backend, release_store, start_raft, stop_raft,
};
use crate::node::script_watch::ScriptWatch;
use crate::rt::mesh::{Mesh, create_mesh};
use crate::rt::{self, CoreThread, Doorbell, Ring, Runtime};
use crate::shard::Shard;
use crate::storage::checkpoint::Store;
use crate::storage::log;
use crate::storage::log::directory::DirectoryLock;
use crate::storage::pop_journal::OpenedPopJournal;

use super::frontend::Frontend;
use super::handoff::{Handoff, SharedHandoff};
use super::main_task::CoreTask;

/// The maximum number of checkpoint chunks queued for each shard during loading.
const LOAD_QUEUE_CHUNKS: usize = 16;

/// A running node.
pub struct Running {
    threads: Vec<JoinHandle<()>>,
    handoff: Arc<SharedHandoff>,
    stop: Arc<AtomicBool>,
    doorbells: Vec<Doorbell>,
    events: Receiver<Event>,
    sender: Sender<Event>,
    changes: Option<FeedWriter>,
    scripts: ScriptWatch,
    _lock: DirectoryLock,
}

/// Starts the cores of `layout`, pinned to `cpus` unless that is empty. `frontend` creates each core's client front end
/// on that core's thread.
///
/// # Errors
/// If the directory is unusable, or the process is out of descriptors or threads. Any later error stops its core and is
/// returned by [`Running::wait`].
pub fn start<F, M>(
    config: Config,
    layout: Layout,
    cpus: &[usize],
    tls: Arc<Credentials>,
    frontend: M,
) -> Result<Running, Fatal>
where
    F: Frontend,
    M: Fn(usize) -> Result<F, Fatal> + Send + Sync + 'static,
{
    let directory = config.dir().to_path_buf();
    crate::node::raft_core::check_new_node_has_no_redis_data(&config)?;
    log::directory::create(&directory)?;
    let lock = DirectoryLock::acquire(&directory)?;
    #[cfg(not(feature = "sim"))]
    crate::node::raft_core::check_unused_node_has_no_redis_data(&config)?;
    #[cfg(not(feature = "sim"))]
    crate::node::raft_core::discard_if_never_written(&config)?;
    catalog::directory::check_or_init(&directory)?;
    let setup = |error: std::io::Error| {
        Fatal::Setup(format!("cannot start: {error}{}", os_error_hint(&error)))
    };
    let doorbells = (0..layout.cores)
        .map(|_| Doorbell::new())
        .collect::<Result<Vec<_>, _>>();
    let doorbells = doorbells.map_err(setup)?;
    let cores = CoreThread::start_all(configured_backend(&config), &doorbells, cpus);
    let (backend, cores) = cores.map_err(Fatal::Setup)?;
    let (sender, events) = unbounded();
    let handoff = Arc::new(SharedHandoff::new(layout.cores));
    let stop = Arc::new(AtomicBool::new(false));
    let undrained = Arc::new(AtomicUsize::new(layout.cores));
    let (frontend, mut shared) = (Arc::new(frontend), SharedState::new(layout.cores));
    (shared.backend, shared.tls) = (backend, tls);
    shared.user_file = Some(UserFile::open(&directory));
    shared.pop_journal = OpenedPopJournal::open(&directory, layout.cores, layout.core_of(0));
    let feed_bytes = config.change_feed_bytes();
    if feed_bytes > 0 {
        let folder = directory.join("changes");
        shared.change_feed =
            Some(FeedWriter::start(&folder, feed_bytes, layout.shards).map_err(setup)?);
    }
    let loaded_checkpoint_index = Arc::<OnceLock<u64>>::default();
    let (mut loads, store) =
        spawn_checkpoint_loader(config.clone(), layout, loaded_checkpoint_index.clone())?;
    let mut store = Some(store);
    let mut threads = Vec::new();
    let meshes = create_mesh::<Message>(&doorbells).into_iter();
    for (core, (mesh, thread)) in meshes.zip(cores).enumerate() {
        let start = CoreStartParams {
            core,
            layout,
            config: config.clone(),
            chunks: loads[core].take(),
            loaded_checkpoint_index: loaded_checkpoint_index.clone(),
            store: store.take_if(|_| core == layout.raft_core),
            handoff: Handoff::new(handoff.clone()),
            stop: stop.clone(),
            cores_with_connections: undrained.clone(),
            events: sender.clone(),
            shared: shared.clone(),
        };
        let (frontend, sender) = (frontend.clone(), sender.clone());
        threads.push(thread.run(move |runtime| {
            let run = std::panic::AssertUnwindSafe(|| start.run(runtime, mesh, &*frontend));
            let result = std::panic::catch_unwind(run).unwrap_or_else(|panic| {
                Err(match panic.downcast::<Fatal>() {
                    Ok(fatal) => *fatal,
                    Err(_) => Fatal::Setup(format!("core {core} panicked: stopping the node")),
                })
            });
            // Sending fails only if the node has been dropped.
            let _ = sender.send(Event::CoreEnded(core, result));
        }));
    }
    Ok(Running {
        threads,
        handoff,
        stop,
        doorbells,
        events,
        sender,
        changes: shared.change_feed,
        scripts: shared.scripts,
        _lock: lock,
    })
}

/// Each core's channel of checkpoint chunks, and the channel that yields the opened store or the load error.
type CheckpointLoadChannels = (
    Vec<Option<Receiver<Vec<u8>>>>,
    Receiver<Result<Store, Fatal>>,
);

/// Loads the newest checkpoint in the background and sends each shard's part to its core. Sets
/// `loaded_checkpoint_index` before any chunk channel closes.
fn spawn_checkpoint_loader(
    config: Config,
    layout: Layout,
    loaded_checkpoint_index: Arc<OnceLock<u64>>,
) -> Result<CheckpointLoadChannels, Fatal> {
    let (mut senders, mut receivers) = (Vec::new(), Vec::new());
    receivers.resize_with(layout.cores, || None);
    for shard in 0..layout.shards {
        let (sender, receiver) = bounded::<Vec<u8>>(LOAD_QUEUE_CHUNKS);
        senders.push(sender);
        receivers[layout.core_of(shard)] = Some(receiver);
    }
    let (done, store) = unbounded();
    let load = move || -> Result<Store, Fatal> {
        let store = Store::open(&config.dir().join("checkpoint"))?;
        #[cfg(not(feature = "sim"))]
        crate::node::raft_core::repair_checkpoint(&store)?;
        #[cfg(not(feature = "sim"))]
        crate::node::raft_core::restore_checkpoint_version(&config, &store)?;
        let logged_tenth = AtomicU64::new(0);
        let progress = |entries: u64, total: u64| {
            // Log progress every 10 %.
            let tenth = entries * 10 / total.max(1);
            if logged_tenth.fetch_max(tenth, Ordering::Relaxed) < tenth {
                tracing::info!("checkpoint: {entries} of {total} keys loaded");
            }
        };
        let sink = |shard: usize| {
            let sender: Sender<Vec<u8>> = senders[shard].clone();
            move |chunk| {
                let core_exited =
                    |_| Fatal::Setup("a core exited while the checkpoint was loading".into());
                sender.send(chunk).map_err(core_exited)
            }
        };
        if let Some(meta) = store.load(layout.shards, sink, progress)? {
            // This cannot fail: only this thread sets the index, and only once.
            let _ = loaded_checkpoint_index.set(meta.origin.index);
        }
        Ok(store)
    };
    let run = move || drop(done.send(load()));
    rt::spawn_thread("load", run)
        .map_err(|error| Fatal::Setup(format!("cannot start: {error}{}", os_error_hint(&error))))?;
    Ok((receivers, store))
}

/// Builds shard `id` from its part of the checkpoint. `checkpoint_index` is called after the last chunk, and returns
/// `None` if there is no checkpoint.
pub(super) fn load_shard(
    config: &Config,
    layout: Layout,
    id: usize,
    chunks: impl IntoIterator<Item = Vec<u8>>,
    checkpoint_index: impl FnOnce() -> Option<u64>,
) -> Result<Shard, Fatal> {
    let mut shard = Shard::new(id, layout.shards, KEY_HASH_SEED);
    let installed = shard.install_all_chunks(chunks);
    installed.map_err(|reason| Fatal::Setup(format!("the checkpoint: {reason}")))?;
    if let Some(index) = checkpoint_index() {
        shard.mark_loaded(index);
    }
    if config.is_witness() {
        shard.set_catalog(catalog_of_witness(config)?);
    }
    Ok(shard)
}

impl Running {
    /// The channel on which to send [`Event::StopRequested`].
    pub fn sender(&self) -> Sender<Event> {
        self.sender.clone()
    }

    /// The writer of the change feed, if the feed is enabled.
    pub fn changes(&self) -> Option<FeedWriter> {
        self.changes.clone()
    }

    /// The handles that wake the cores when they sleep, indexed by core.
    pub fn doorbells(&self) -> &[Doorbell] {
        &self.doorbells
    }

    /// Waits until the node stops, either cleanly on request or because a core failed.
    ///
    /// # Errors
    /// The first error with which a core exited.
    pub fn wait(self) -> Result<(), Fatal> {
        let mut first = Ok(());
        let mut running = self.threads.len();
        while running > 0 {
            let Ok(event) = self.events.recv() else {
                break;
            };
            // Every event stops the node, and a core that runs a script does not see the flags below.
            self.scripts.begin_shutdown();
            match event {
                Event::StopRequested => self.handoff.request(),
                Event::StopNowRequested => self.stop.store(true, Ordering::SeqCst),
                Event::CoreEnded(_, result) => {
                    running -= 1;
                    first = first.and(result);
                    self.stop.store(true, Ordering::SeqCst);
                }
            }
            self.doorbells.iter().for_each(Doorbell::ring);
        }
        for thread in self.threads {
            // A panic was reported by the thread itself.
            let _ = thread.join();
        }
        if let Some(changes) = &self.changes {
            changes.shutdown();
        }
        first
    }
}

/// Everything that a core's thread needs to start and run.
struct CoreStartParams {
    core: usize,
    layout: Layout,
    config: Config,
    /// The shard's part of the checkpoint, if the core has a shard.
    chunks: Option<Receiver<Vec<u8>>>,
    /// The log index of the checkpoint, if there is one.
    loaded_checkpoint_index: Arc<OnceLock<u64>>,
    /// On the core that runs Raft: receives the checkpoint store once the checkpoint is loaded.
    store: Option<Receiver<Result<Store, Fatal>>>,
    handoff: Handoff,
    stop: Arc<AtomicBool>,
    /// The number of cores that still have open connections, which a shutdown waits for.
    cores_with_connections: Arc<AtomicUsize>,
    events: Sender<Event>,
    shared: SharedState,
}

impl CoreStartParams {
    fn run<F: Frontend>(
        self,
        runtime: Runtime,
        mesh: Mesh<Message>,
        frontend: &dyn Fn(usize) -> Result<F, Fatal>,
    ) -> Result<(), Fatal> {
        // Bind the listeners first, so that a port conflict is reported before the checkpoint is loaded.
        let frontend = frontend(self.core)?;
        let shard = self.layout.shard_on(self.core).map(|id| {
            let chunks = self.chunks.iter().flatten();
            let index = || self.loaded_checkpoint_index.get().copied();
            load_shard(&self.config, self.layout, id, chunks, index)
        });
        let shard = shard.transpose()?;
        let store = match &self.store {
            None => None,
            Some(store) => Some(store.recv().unwrap_or_else(|_| {
                Err(Fatal::Setup(
                    "the checkpoint loader thread panicked".to_string(),
                ))
            })?),
        };
        runtime.run(async |ring| self.serve(ring, mesh, shard, store, frontend).await)
    }

    async fn serve<F: Frontend>(
        self,
        ring: Ring,
        mesh: Mesh<Message>,
        shard: Option<Shard>,
        store: Option<Store>,
        frontend: F,
    ) -> Result<(), Fatal> {
        let (parker, backend) = (ring.parker().clone(), self.shared.backend);
        let raft = match store {
            None => None,
            Some(store) => {
                let (store, tls) = (Arc::new(store), self.shared.tls.clone());
                let start = start_raft(&self.config, self.layout, store, tls, parker.clone());
                Some(ring.drive(start).await?)
            }
        };
        let raft_parts = raft
            .as_ref()
            .map(|raft| (raft.group.clone(), raft.log.clone(), raft.cluster.clone()));
        ring.set_spin_limit(self.config.spin());
        let (layout, events) = (self.layout, self.events);
        let engine = Engine::new(layout, mesh, shard, raft, self.config, events, self.shared);
        let mut running = CoreTask {
            engine,
            frontend,
            ring,
            parker,
            handoff: self.handoff,
            stop: self.stop,
            cores_with_connections: self.cores_with_connections,
        };
        let result = running.run().await;
        if let Some(archive) = running
            .engine
            .raft
            .as_ref()
            .and_then(|raft| raft.archive.clone())
        {
            running.ring.drive(archive.stop()).await;
        }
        rt::blocking::shutdown();
        let fault = running.engine.fatal_error();
        let fault = fault.map(|what| Fatal::Setup(what.to_string()));
        let mut stopped = Ok(());
        if let Some((group, log, cluster)) = raft_parts {
            let stop = stop_raft(&group, &*log, cluster.as_deref());
            stopped = running.ring.drive(stop).await;
            if let Some(raft) = &running.engine.raft {
                raft.state_machine.backlog.close();
            }
        }
        let state_machine = running.engine.raft.as_ref();
        let state_machine = state_machine.map(|raft| Rc::downgrade(&raft.state_machine));
        let ring = running.ring.clone();
        drop(running);
        if let Some(state_machine) = state_machine {
            ring.drive(release_store(state_machine)).await;
        }
        stopped?;
        result.map_err(|error| {
            Fatal::Setup(format!("{} failed: {error}", backend.kernel_api_name()))
        })?;
        fault.map_or(Ok(()), Err)
    }
}
