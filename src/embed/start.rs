//! Putting a node together, for the server and for applications alike: its cores, and both fronts
//! before each of them.

use std::sync::Arc;

use crate::command;
use crate::config::Config;
use crate::error::Fatal;
use crate::layout::Layout;
use crate::node;
use crate::server::{Connections, HandoffQueue, Limits, Listening, Service};

use super::call_slots::CallSlots;
use super::ending::Progress;
use super::following::Following;
use super::fronts::Fronts;
use super::handle::Node;
use super::lane::Lane;
use super::published::Published;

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
    lanes: Vec<Arc<Lane>>,
    progress: Arc<Progress>,
    published: Arc<Published>,
}

/// Starts a node. The handle takes calls at once; they are answered when the node serves.
///
/// # Errors
/// When the directory cannot be used, or the process has no descriptors or threads left.
/// Everything else ends the node, and [`Running::wait`] says so.
pub fn start(parts: Parts) -> Result<(Node, Running), Fatal> {
    let Parts {
        config,
        layout,
        cpus,
        listening,
        service,
    } = parts;
    command::skip_scripts_of(config.skip_scripts_of_entry());
    let lanes: Vec<Arc<Lane>> = (0..layout.cores).map(|_| Arc::default()).collect();
    let progress = Arc::new(Progress::default());
    let published = Arc::new(Published::default());
    let handoffs: Vec<HandoffQueue> = (0..layout.cores).map(|_| HandoffQueue::default()).collect();
    let fronts = {
        let (lanes, progress) = (lanes.clone(), progress.clone());
        let handoffs = handoffs.clone();
        let serving = (0..layout.cores).filter(|core| layout.shard_on(*core).is_some());
        let serving: Vec<usize> = serving.collect();
        let published = published.clone();
        let (limits, everywhere) = (Limits::of(&config), published.everywhere.clone());
        move |core: usize| {
            // Raft's own core leaves connections to the others.
            let listeners = match layout.shard_on(core) {
                Some(_) => {
                    let all = serving.iter().map(|core| handoffs[*core].clone());
                    listening.open(serving[0] == core, &all.collect::<Vec<_>>())?
                }
                None => Vec::new(),
            };
            let own = handoffs[core].clone();
            let (limits, service) = (limits.clone(), service.clone());
            let published = (core == layout.raft_core).then(|| published.clone());
            let (lane, progress) = (lanes[core].clone(), progress.clone());
            Ok(Fronts {
                connections: Connections::new(listeners, own, limits, everywhere.clone(), service),
                calls: CallSlots::new(lane, published, progress, everywhere.clone()),
            })
        }
    };
    published.followed.configure(&config);
    published.backups.configure(&config);
    let running = node::start(config, layout, cpus, fronts)?;
    for (core, doorbell) in running.doorbells().iter().enumerate() {
        lanes[core].connect(doorbell.clone());
        handoffs[core].connect(doorbell.clone());
    }
    let following = Following {
        followed: published.followed.clone(),
        lane: lanes[layout.core_of(0)].clone(),
    };
    let spawned = following.spawn();
    spawned.map_err(|error| Fatal::Setup(format!("no thread to follow a server: {error}")))?;
    let spawned = published.backups.spawn();
    spawned.map_err(|error| Fatal::Setup(format!("no thread to make backups: {error}")))?;
    let events = running.sender();
    let node = Node::new(
        lanes.clone(),
        handoffs,
        layout,
        events,
        progress.clone(),
        published.clone(),
        running.changes(),
    );
    let running = Running {
        running,
        lanes,
        progress,
        published,
    };
    Ok((node, running))
}

impl Running {
    /// Waits until the node has stopped: on request cleanly, or because a core failed. Whoever waits
    /// for a call, or for [`Node::ended`], is told then.
    ///
    /// # Errors
    /// The first error of a core.
    pub fn wait(self) -> Result<(), Fatal> {
        let result = self.running.wait();
        self.lanes.iter().for_each(|lane| lane.close());
        self.published.followed.end();
        self.published.backups.end();
        self.progress.end(match &result {
            Ok(()) => Ok(()),
            Err(why) => Err(why.to_string()),
        });
        result
    }
}
