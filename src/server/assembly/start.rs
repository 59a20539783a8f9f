//! Starts the cores (event-loop threads) with their client frontends, and the `REPLICAOF` and backup threads.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use crossbeam::channel::Sender;

use crate::base::clock::NodeClock;
use crate::base::config::Config;
use crate::base::error::Fatal;
use crate::base::layout::Layout;
use crate::command;
use crate::features::changes::FeedWriter;
use crate::node;
use crate::rt;
use crate::server::inprocess::{CallQueue, CallSlots};
use crate::server::socket::{ConnectionLimits, Connections, HandoffQueue, Listening, Service};

use super::frontends::{Frontends, StatePublisher};
use super::lifecycle::Lifecycle;
use super::node_state::NodeState;
use super::placement;
use super::replicaof_thread::ReplicaofThread;

/// The inputs for starting a node.
pub struct Parts {
    pub config: Config,
    pub layout: Layout,
    /// The CPU to pin each core to. If empty, no core is pinned.
    pub cpus: Vec<usize>,
    /// The addresses on which the node accepts clients.
    pub listening: Listening,
    /// The service manager integration, notified when the node is ready and when it stops. `None` for an embedded node.
    pub service: Option<Arc<Service>>,
}

/// A started node, held by the thread that waits for it to stop.
pub struct Running {
    running: node::Running,
    queues: Vec<Arc<CallQueue>>,
    lifecycle: Arc<Lifecycle>,
    node_state: Arc<NodeState>,
}

/// Other threads' handle to a running node.
pub(crate) struct NodeHandle {
    /// Each core's queue of calls: commands that other threads of this process send without a socket.
    pub queues: Vec<Arc<CallQueue>>,
    /// Each core's queue of new connections, through which `Node::connect` passes it a socket.
    pub handoffs: Vec<HandoffQueue>,
    pub layout: Layout,
    /// The data directory, as an absolute path without links.
    pub directory: PathBuf,
    /// The CPUs for threads other than the cores. Empty if the node is not pinned.
    pub background_cpus: Vec<usize>,
    pub lifecycle: Arc<Lifecycle>,
    pub node_state: Arc<NodeState>,
    /// The writer of the change feed, if the feed is enabled.
    pub changes: Option<FeedWriter>,
    /// A round-robin counter that picks the shard for requests that any shard can serve.
    pub next_shard: AtomicUsize,
    events: Sender<node::Event>,
}

impl NodeHandle {
    pub fn stop(&self) {
        // The send fails only if the node has already stopped.
        let _ = self.events.send(node::Event::StopRequested);
    }
}

/// Starts a node. The handle accepts commands immediately, but they run only once the node is ready.
///
/// # Errors
/// The data directory cannot be used, or the process is out of file descriptors or threads. Any later failure stops the
/// node and is returned by [`Running::wait`].
pub(crate) fn start(parts: Parts) -> Result<(NodeHandle, Running), Fatal> {
    let Parts {
        mut config,
        layout,
        cpus,
        listening,
        service,
    } = parts;
    fit_maxclients_to_fd_limit(&mut config, layout)?;
    let background_cpus = placement::background_cpus(layout, &cpus);
    // Every thread of the node descends from this one, and so starts on these CPUs and shares this clock.
    let _confined = rt::cpus::confine(&background_cpus);
    NodeClock::replace_current(Some(NodeClock::default()));
    command::skip_scripts_in_entry(config.skip_scripts_of_entry());
    let queues: Vec<Arc<CallQueue>> = (0..layout.cores).map(|_| Arc::default()).collect();
    let lifecycle = Arc::new(Lifecycle::default());
    let tls = listening.tls();
    let node_state = Arc::new(NodeState::new(tls.clone()));
    let handoffs: Vec<HandoffQueue> = (0..layout.cores).map(|_| HandoffQueue::default()).collect();
    let make_frontends = {
        let (queues, lifecycle) = (queues.clone(), lifecycle.clone());
        let handoffs = handoffs.clone();
        let serving = (0..layout.cores).filter(|core| layout.shard_on(*core).is_some());
        let serving: Vec<usize> = serving.collect();
        let node_state = node_state.clone();
        let (limits, shared) = (
            ConnectionLimits::from_config(&config),
            node_state.connections.clone(),
        );
        move |core: usize| {
            // A core that is dedicated to Raft has no shard and accepts no connections.
            let listeners = match layout.shard_on(core) {
                Some(_) => {
                    let all = serving.iter().map(|core| handoffs[*core].clone());
                    listening.open(serving[0] == core, &all.collect::<Vec<_>>())?
                }
                None => Vec::new(),
            };
            let handoff = handoffs[core].clone();
            let (limits, service) = (limits.clone(), service.clone());
            let is_raft_core = core == layout.raft_core;
            Ok(Frontends {
                connections: Connections::new(listeners, handoff, limits, shared.clone(), service),
                calls: CallSlots::new(queues[core].clone(), shared.clone()),
                state_publisher: is_raft_core.then(|| StatePublisher::new(node_state.clone())),
                startup_notifier: Some(lifecycle.clone()),
            })
        }
    };
    node_state.configure(&config);
    let directory = config.dir().to_path_buf();
    let running = node::start(config, layout, &cpus, tls, make_frontends)?;
    for (core, doorbell) in running.doorbells().iter().enumerate() {
        queues[core].set_doorbell(doorbell.clone());
        handoffs[core].set_doorbell(doorbell.clone());
    }
    let replication = ReplicaofThread {
        replicaof: node_state.replicaof.clone(),
        queue: queues[layout.core_of(0)].clone(),
    };
    let spawned = replication.spawn();
    spawned.map_err(|error| Fatal::Setup(format!("cannot spawn the REPLICAOF thread: {error}")))?;
    let spawned = node_state.backups.spawn();
    spawned.map_err(|error| Fatal::Setup(format!("cannot spawn the backup thread: {error}")))?;
    let handle = NodeHandle {
        queues: queues.clone(),
        handoffs,
        layout,
        directory: directory.canonicalize().unwrap_or(directory),
        background_cpus,
        lifecycle: lifecycle.clone(),
        node_state: node_state.clone(),
        changes: running.changes(),
        next_shard: AtomicUsize::new(0),
        events: running.sender(),
    };
    let running = Running {
        running,
        queues,
        lifecycle,
        node_state,
    };
    Ok((handle, running))
}

/// Lowers `maxclients` to what the limit of open files allows.
fn fit_maxclients_to_fd_limit(config: &mut Config, layout: Layout) -> Result<(), Fatal> {
    let budget = rt::descriptor_budget();
    let (limit, wanted) = (budget.limit, config.clients_max());
    match config.clients_fitting(budget, layout.cores) {
        Some(0) => Err(Fatal::Setup(format!(
            "the limit of {limit} open files leaves none for clients: raise ulimit -n"
        ))),
        Some(fitting) if fitting < wanted => {
            tracing::warn!(
                "maxclients is lowered from {wanted} to {fitting} to fit the limit of {limit} open files: raise \
                 ulimit -n for more"
            );
            let lowered = config.set(&[("maxclients", &fitting.to_string())]);
            lowered
                .map(drop)
                .map_err(|error| Fatal::Setup(error.to_string()))
        }
        _ => Ok(()),
    }
}

impl Running {
    /// Returns a function that stops the node without handing off its clients, or ends a handoff in progress.
    pub fn immediate_stopper(&self) -> impl Fn() + Send + use<> {
        let events = self.running.sender();
        // The send fails only if the node has already stopped.
        move || drop(events.send(node::Event::StopNowRequested))
    }

    /// Waits until the node has stopped, on request or because a core failed. Then wakes all pending calls and
    /// [`Node::ended`](crate::Node::ended).
    ///
    /// # Errors
    /// The first fatal error that any core reported.
    pub fn wait(self) -> Result<(), Fatal> {
        let result = self.running.wait();
        self.queues.iter().for_each(|queue| queue.close());
        self.node_state.replicaof.stop();
        self.node_state.backups.stop();
        self.lifecycle.mark_stopped(match &result {
            Ok(()) => Ok(()),
            Err(error) => Err(error.to_string()),
        });
        result
    }
}
