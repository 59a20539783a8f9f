//! What replicas of Redis are told of, in a turn: from the shards to the Raft core, and on to their connections.

use crate::node::core::engine::Engine;
use crate::node::core::message::Message;
use crate::psync::{Part, Waiting};

impl Engine {
    /// Hands on what this core's shard has changed, while anybody follows.
    pub(super) fn pass_on(&mut self) {
        let Some(shard) = &mut self.shard else {
            return;
        };
        if !self.out.followed.is() {
            if self.out.passed_upto.take().is_some() {
                drop(shard.take_propagated());
            }
            return;
        }
        let (upto, passed) = (shard.applied(), shard.take_propagated());
        if passed.is_empty() && self.out.passed_upto == Some(upto) {
            return;
        }
        self.out.passed_upto = Some(upto);
        let part = Part {
            shard: shard.id(),
            upto,
            passed,
        };
        let raft_core = self.layout.raft_core;
        self.out.send(raft_core, Message::Propagated(part.into()));
    }

    /// Raft core: takes what a shard has changed.
    pub(super) fn join_passed(&mut self, part: Part) {
        let waiting = self
            .raft
            .as_ref()
            .map(|raft| raft.state_machine.replicas.take(part));
        self.wake(waiting.unwrap_or_default());
    }

    /// Raft core: looks after those who follow. About ten times a second.
    pub(super) fn look_after_replicas(&mut self) {
        if let Some(raft) = &self.raft {
            let (goes_on, waiting) = raft.state_machine.replicas.tick(&self.config, self.now_ms);
            self.out.followed.set(goes_on);
            self.wake(waiting);
        }
    }

    fn wake(&mut self, waiting: Vec<Waiting>) {
        for (core, client) in waiting {
            self.out.send(core, Message::HasMore(client));
        }
    }
}
