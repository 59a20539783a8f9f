//! Staggers the automatic checkpoints of a group's voters, so that a quorum has quiet disks and cores.
//!
//! The log grows equally on all replicas, so their checkpoints fall due together. A voter therefore asks the leader for
//! the *turn*, which one voter holds at a time. It renews the turn on every tick, and releases it when its checkpoint
//! ends. The turn is advice: a node that gets no answer goes ahead.
//!
//! The request is the byte 18 (`PeerCall::CheckpointTurn`), then 1 to take or renew the turn, or 0 to release it. The
//! response is the byte 0, then 1 if the caller may write its checkpoint, or 0 if another voter has the turn.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;

use crate::base::clock;
use crate::base::limits::CHECKPOINT_TURN_TIMEOUT_MS;
use crate::node::raft_status::RaftRole;
use crate::raft::PeerCall;
use crate::raft::response::OK;
use crate::rt::{self, net};

use super::rpc::Rpc;

/// Where a node is with its checkpoints.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum CheckpointPhase {
    #[default]
    Idle,
    Due,
    Writing,
}

/// This node's claim to the turn and, on the leader, who holds it.
#[derive(Default)]
pub struct CheckpointTurn {
    /// The phase that this node's last request stood for.
    phase: Cell<CheckpointPhase>,
    is_granted: Cell<bool>,
    is_in_flight: Cell<bool>,
    /// The holder's id, and the monotonic time of its last request.
    holder: Cell<Option<(u64, u64)>>,
}

impl CheckpointTurn {
    /// On the leader: gives, renews or releases the turn of `node`. Returns whether `node` holds it now.
    fn decide(&self, node: u64, is_wanted: bool, now_ms: u64) -> bool {
        let is_taken = self.holder.get().is_some_and(|(holder, renewed_ms)| {
            holder != node && now_ms < renewed_ms + CHECKPOINT_TURN_TIMEOUT_MS
        });
        if !is_taken {
            self.holder.set(is_wanted.then_some((node, now_ms)));
        }
        is_wanted && !is_taken
    }
}

impl Rpc {
    /// Requests, renews or releases the turn. Returns whether a due checkpoint may start. Called on every tick.
    pub fn poll_checkpoint_turn(self: &Rc<Self>, phase: CheckpointPhase) -> bool {
        let turn = &self.checkpoint_turn;
        let phase = match (turn.phase.get(), phase) {
            (CheckpointPhase::Idle, CheckpointPhase::Idle) => return false,
            // Let the others have the turn between two checkpoints.
            (CheckpointPhase::Writing, CheckpointPhase::Due) => CheckpointPhase::Idle,
            _ => phase,
        };
        let is_wanted = phase != CheckpointPhase::Idle;
        match self.sequencer.raft_status().role {
            RaftRole::Follower { .. } if turn.is_in_flight.get() => {}
            RaftRole::Follower { leader } => {
                turn.phase.set(phase);
                self.ask_for_turn(leader, is_wanted);
            }
            role => {
                let is_leader = matches!(role, RaftRole::Leader { .. });
                let node = self.group.state().node_id;
                turn.phase.set(phase);
                turn.is_granted
                    .set(!is_leader || turn.decide(node, is_wanted, clock::monotonic_ms()));
            }
        }
        turn.is_granted.update(|is_granted| is_granted && is_wanted);
        turn.is_granted.get()
    }

    fn ask_for_turn(self: &Rc<Self>, leader: u64, is_wanted: bool) {
        let Some(address) = self.group.address_of(leader) else {
            return self.checkpoint_turn.is_granted.set(true);
        };
        self.checkpoint_turn.is_in_flight.set(true);
        let rpc = self.clone();
        rt::spawn(async move {
            let request = vec![PeerCall::CheckpointTurn as u8, is_wanted.into()];
            let call = rpc.transport.call(&address, request.into());
            let timeout = Duration::from_millis(CHECKPOINT_TURN_TIMEOUT_MS);
            let response = net::with_timeout(timeout, call).await;
            // A leader of an earlier release responds with an error.
            let is_denied = matches!(response, Some(Ok(response)) if response[..] == [OK, 0]);
            let turn = &rpc.checkpoint_turn;
            turn.is_granted.set(is_wanted && !is_denied);
            turn.is_in_flight.set(false);
        });
    }

    /// A learner or a witness never waits, and delays nobody.
    pub fn handle_checkpoint_turn(&self, from: u64, request: &[u8]) -> Bytes {
        let voters = self.group.state().voters;
        let takes_turns = voters.iter().any(|one| one.id == from && !one.is_witness);
        let (turn, is_wanted) = (&self.checkpoint_turn, request == [1]);
        let may_write = !takes_turns || turn.decide(from, is_wanted, clock::monotonic_ms());
        vec![OK, may_write.into()].into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_node_holds_the_turn_until_it_releases_it_or_goes_silent() {
        let (turn, timeout_ms) = (CheckpointTurn::default(), CHECKPOINT_TURN_TIMEOUT_MS);
        assert!(turn.decide(1, true, 0));
        assert!(!turn.decide(2, true, 1));
        assert!(!turn.decide(2, false, 1), "only the holder releases");
        assert!(turn.decide(1, true, timeout_ms - 1));
        assert!(!turn.decide(2, true, timeout_ms));
        assert!(turn.decide(2, true, 2 * timeout_ms));
        assert!(!turn.decide(2, false, 2 * timeout_ms));
        assert!(turn.decide(3, true, 2 * timeout_ms));
    }
}
