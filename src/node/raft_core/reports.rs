//! What the Raft core tells people in the log, as it looks around.

use std::cell::RefCell;

use crate::clock;
use crate::config::Config;
use crate::node::cluster::event_log::{EventLog, Look};
use crate::raft::Role;

use super::Raft;
use super::stall_detector::StallDetector;

/// What was told, and is not to be told again.
pub struct Reports {
    event_log: RefCell<EventLog>,
    stall_detector: RefCell<StallDetector>,
}

impl Reports {
    /// To be made on the Raft core.
    pub fn new(config: &Config) -> Reports {
        Reports {
            event_log: RefCell::new(EventLog::new(config.cluster_election_max())),
            stall_detector: RefCell::new(StallDetector::new(config.cluster_election())),
        }
    }
}

impl Raft {
    /// Tells what has happened in the cluster. About ten times a second.
    pub(super) fn report(&self) {
        let Some(cluster) = &self.cluster else {
            return;
        };
        let state = self.group.state();
        // Why it is was told.
        if state.role == Role::Down {
            return;
        }
        let transport = &cluster.rpc.transport;
        let now_ms = clock::steady_ms();
        let look = Look {
            state: &state,
            is_connected: &|id| transport.is_connected(id),
            now_ms,
        };
        let mut lines = self.reports.event_log.borrow_mut().look(&look);
        if state.members.len() > 1 {
            lines.extend(self.reports.stall_detector.borrow_mut().look(now_ms));
        }
        for line in lines {
            match line.is_warning {
                true => tracing::warn!("{}", line.text),
                false => tracing::info!("{}", line.text),
            }
        }
    }
}
