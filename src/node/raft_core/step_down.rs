//! Graceful shutdown: a node transfers leadership, finds other nodes for its clients, and finishes the requests that
//! other nodes have proxied to it before it stops.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use crate::base::clock;
use crate::base::config::Config;
use crate::base::limits::HANDOFF_TARGETS_REFRESH_MS;
use crate::node::cluster::referral::{ClientPorts, HandoffTargets, Listeners};
use crate::rt::{self, Parker};

use super::RaftCore;

/// How often to check for pending proxied requests.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Time allowed for the last response to reach the network.
const FLUSH_DELAY: Duration = Duration::from_millis(20);

/// The progress of stepping down.
#[derive(Default)]
pub struct StepDown {
    has_started: Cell<bool>,
    is_done: Rc<Cell<bool>>,
    target_search: Rc<TargetSearch>,
}

/// The repeated search for nodes that take this node's clients.
#[derive(Default)]
struct TargetSearch {
    /// When the next search starts, on the monotonic clock; `u64::MAX` while one is running.
    next_ms: Cell<u64>,
    result: Cell<Option<HandoffTargets>>,
}

impl RaftCore {
    /// Tells stopping nodes from now on not to send their clients here.
    pub fn decline_clients(&self) {
        if let Some(cluster) = &self.cluster {
            cluster.referrals.is_stopping.set(true);
        }
    }

    /// Searches for the nodes to which this node can hand off its clients, and returns each new result once. `parker`
    /// is woken when there is one. Leadership is transferred first, so that Sentinel clients find the new leader.
    pub fn poll_handoff_targets(&self, config: &Config, parker: &Parker) -> Option<HandoffTargets> {
        let search = &self.step_down.target_search;
        if clock::monotonic_ms() >= search.next_ms.get() {
            let is_first = search.next_ms.replace(u64::MAX) == 0;
            if is_first {
                let timeout_s = config.handoff_timeout_s();
                tracing::info!("handing clients off to other nodes, for at most {timeout_s} s");
            }
            let (group, cluster) = (self.group.clone(), self.cluster.clone());
            let (search, parker) = (search.clone(), parker.clone());
            let (configured, listeners) =
                (config.handoff_address(), Listeners::from_config(config));
            rt::spawn(async move {
                if is_first {
                    group.prepare_shutdown().await;
                }
                let targets = match (configured, cluster) {
                    (Some((host, port)), _) => {
                        HandoffTargets::configured(&listeners, host, port).await
                    }
                    (None, Some(cluster)) => cluster.fetch_handoff_targets().await,
                    (None, None) => HandoffTargets::Members {
                        others: Vec::new(),
                        local_host: String::new(),
                        local_ports: ClientPorts::default(),
                    },
                };
                search.result.set(Some(targets));
                let next_ms = clock::monotonic_ms() + HANDOFF_TARGETS_REFRESH_MS;
                search.next_ms.set(next_ms);
                parker.notify();
            });
        }
        search.result.take()
    }

    /// Prepares the node for shutdown, see [`Group::prepare_shutdown`](crate::raft::Group::prepare_shutdown). Poll it
    /// until it returns true; `parker` is woken at that point.
    pub fn prepare_shutdown(&self, parker: &Parker) -> bool {
        if !self.step_down.has_started.replace(true) {
            self.decline_clients();
            let (group, cluster, parker) =
                (self.group.clone(), self.cluster.clone(), parker.clone());
            let (is_done, sequencer) = (self.step_down.is_done.clone(), self.sequencer.clone());
            rt::spawn(async move {
                group.prepare_shutdown().await;
                if let Some(cluster) = cluster {
                    cluster.referrals.is_closing.set(true);
                }
                // Only this node can report the outcome of the requests that were proxied to it.
                while sequencer.has_proxied_calls() {
                    while sequencer.has_proxied_calls() {
                        rt::sleep(POLL_INTERVAL).await;
                    }
                    rt::sleep(FLUSH_DELAY).await;
                }
                is_done.set(true);
                parker.notify();
            });
        }
        self.step_down.is_done.get()
    }
}
