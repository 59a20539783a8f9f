//! Starts the cores with their fronts, and the REPLICAOF and backup threads.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use crossbeam::channel::Sender;

use crate::changes::FeedWriter;
use crate::command;
use crate::config::Config;
use crate::error::Fatal;
use crate::inprocess::{CallQueue, CallSlots};
use crate::layout::Layout;
use crate::node;
use crate::rt;
use crate::server::{Connections, HandoffQueue, Limits, Listening, Service};

use super::fronts::{Fronts, Publisher};
use super::lifecycle::Lifecycle;
use super::node_state::NodeState;
use super::replicaof_thread::ReplicaofThread;

/// What a node is made of.
pub struct Parts {
    pub config: Config,
    pub layout: Layout,
    /// The CPU of each core; empty: none is pinned.
    pub cpus: Vec<usize>,
    /// Where clients connect.
    pub listening: Listening,
    /// Who is told when it serves and when it stops, where the process is there for nothing else.
    pub service: Option<Arc<Service>>,
}

/// A node that was started, for whoever sees to its end.
pub struct Running {
    running: node::Running,
    queues: Vec<Arc<CallQueue>>,
    lifecycle: Arc<Lifecycle>,
    node_state: Arc<NodeState>,
}

/// What other threads hold of a running node. Dropping it asks the node to stop.
pub(crate) struct Handle {
    /// By core.
    pub queues: Vec<Arc<CallQueue>>,
    /// Where in-process connections are handed over, by core.
    pub handoffs: Vec<HandoffQueue>,
    pub layout: Layout,
    pub lifecycle: Arc<Lifecycle>,
    pub node_state: Arc<NodeState>,
    pub changes: Option<FeedWriter>,
    /// Round robin for requests that any core can take.
    pub shard_next: AtomicUsize,
    events: Sender<node::Event>,
}

impl Handle {
    pub fn stop(&self) {
        // The send fails only if the node has already stopped.
        let _ = self.events.send(node::Event::StopRequested);
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Starts a node. The handle takes calls at once; they are answered when the node serves.
///
/// # Errors
/// When the directory cannot be used, or the process has no descriptors or threads left.
/// Everything else ends the node, and [`Running::wait`] says so.
pub(crate) fn start(parts: Parts) -> Result<(Handle, Running), Fatal> {
    let Parts {
        mut config,
        layout,
        cpus,
        listening,
        service,
    } = parts;
    fit_clients(&mut config, layout)?;
    command::skip_scripts_of(config.skip_scripts_of_entry());
    let queues: Vec<Arc<CallQueue>> = (0..layout.cores).map(|_| Arc::default()).collect();
    let lifecycle = Arc::new(Lifecycle::default());
    let node_state = Arc::new(NodeState::default());
    let handoffs: Vec<HandoffQueue> = (0..layout.cores).map(|_| HandoffQueue::default()).collect();
    let fronts = {
        let (queues, lifecycle) = (queues.clone(), lifecycle.clone());
        let handoffs = handoffs.clone();
        let serving = (0..layout.cores).filter(|core| layout.shard_on(*core).is_some());
        let serving: Vec<usize> = serving.collect();
        let node_state = node_state.clone();
        let (limits, shared) = (Limits::of(&config), node_state.connections.clone());
        move |core: usize| {
            // Raft's own core leaves connections to the others.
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
            Ok(Fronts {
                connections: Connections::new(listeners, handoff, limits, shared.clone(), service),
                calls: CallSlots::new(queues[core].clone(), shared.clone()),
                publisher: is_raft_core.then(|| Publisher::new(node_state.clone())),
                starting: Some(lifecycle.clone()),
            })
        }
    };
    node_state.configure(&config);
    let running = node::start(config, layout, cpus, fronts)?;
    for (core, doorbell) in running.doorbells().iter().enumerate() {
        queues[core].connect(doorbell.clone());
        handoffs[core].connect(doorbell.clone());
    }
    let replication = ReplicaofThread {
        replicaof: node_state.replicaof.clone(),
        queue: queues[layout.core_of(0)].clone(),
    };
    let spawned = replication.spawn();
    spawned.map_err(|error| Fatal::Setup(format!("cannot spawn the REPLICAOF thread: {error}")))?;
    let spawned = node_state.backups.spawn();
    spawned.map_err(|error| Fatal::Setup(format!("cannot spawn the backup thread: {error}")))?;
    let handle = Handle {
        queues: queues.clone(),
        handoffs,
        layout,
        lifecycle: lifecycle.clone(),
        node_state: node_state.clone(),
        changes: running.changes(),
        shard_next: AtomicUsize::new(0),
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
fn fit_clients(config: &mut Config, layout: Layout) -> Result<(), Fatal> {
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
    /// Waits until the node has stopped: on request cleanly, or because a core failed. Whoever waits
    /// for a call, or for [`Node::ended`](crate::Node::ended), is told then.
    ///
    /// # Errors
    /// The first error of a core.
    pub fn wait(self) -> Result<(), Fatal> {
        let result = self.running.wait();
        self.queues.iter().for_each(|queue| queue.close());
        self.node_state.replicaof.end();
        self.node_state.backups.end();
        self.lifecycle.end(match &result {
            Ok(()) => Ok(()),
            Err(error) => Err(error.to_string()),
        });
        result
    }
}
