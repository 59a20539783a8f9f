//! Graceful shutdown: a node transfers leadership and finishes the requests that other nodes have proxied to it before
//! it stops.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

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
}

impl RaftCore {
    /// Prepares the node for shutdown, see [`Group::prepare_shutdown`](crate::raft::Group::prepare_shutdown). Poll it
    /// until it returns true; `parker` is woken at that point.
    pub fn prepare_shutdown(&self, parker: &Parker) -> bool {
        if !self.step_down.has_started.replace(true) {
            let (group, parker) = (self.group.clone(), parker.clone());
            let (is_done, sequencer) = (self.step_down.is_done.clone(), self.sequencer.clone());
            rt::spawn(async move {
                group.prepare_shutdown().await;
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
