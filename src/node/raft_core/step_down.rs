//! A node's last moments in its cluster: it leaves the lead to another one before it stops.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use crate::rt::{self, Parker};

use super::Raft;

/// How often a node looks whether it has answered everybody.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// How long an answer may take from there to the network.
const FLUSH_DELAY: Duration = Duration::from_millis(20);

/// How far a node has come with that.
#[derive(Default)]
pub struct StepDown {
    has_started: Cell<bool>,
    is_done: Rc<Cell<bool>>,
}

impl Raft {
    /// Readies the node for its end, see [`Group::leave`](crate::raft::Group::leave). To be called again and
    /// again: answers whether it is ready. `parker` is woken when it is.
    pub fn leave(&self, parker: &Parker) -> bool {
        if !self.step_down.has_started.replace(true) {
            let (group, parker) = (self.group.clone(), parker.clone());
            let (is_done, sequencer) = (self.step_down.is_done.clone(), self.sequencer.clone());
            rt::spawn(async move {
                group.prepare_shutdown().await;
                // Nobody else can tell other nodes' clients what became of what they asked here.
                while sequencer.has_proxied() {
                    while sequencer.has_proxied() {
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
