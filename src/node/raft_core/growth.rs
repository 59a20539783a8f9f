//! The trigger for automatic checkpoints. One is due when, since the last one started, the log has grown by more than
//! both a threshold and the estimated cost of the next checkpoint in bytes. So checkpoints never write more than the
//! log did. In a cluster, a due checkpoint waits for its turn (`node/cluster/checkpoint_turn.rs`), but only until the
//! log has grown twice as much. A checkpoint is also due if the last one turns out to be corrupt, or lacks an entry
//! that a restart needs.
//!
//! If a checkpoint fails, the log growth that it would have covered is added back to the counter, and the checkpoint is
//! retried a second later.

use crate::node::cluster::checkpoint_turn::CheckpointPhase;

use super::state_machine::StateMachine;

/// The minimum time between two checkpoint attempts.
pub(super) const CHECKPOINT_RETRY_DELAY_MS: u64 = 1000;

/// Tracks the log's growth and the earliest time for the next checkpoint attempt.
#[derive(Debug, Clone, Copy, Default)]
pub struct LogGrowth {
    /// The log's size at the last sample. Growth is accumulated in `grown_bytes` rather than derived from this size,
    /// because entries may stay in the log for a while after a checkpoint covers them.
    log_bytes: u64,
    grown_bytes: u64,
    next_attempt_ms: u64,
    /// See [`StateMachine::require_checkpoint`].
    required_index: u64,
}

impl LogGrowth {
    fn sample(&mut self, log_bytes: u64) {
        self.grown_bytes += log_bytes.saturating_sub(self.log_bytes);
        self.log_bytes = log_bytes;
    }

    /// Resets the growth counter when a checkpoint starts. Returns its previous value, for [`LogGrowth::restore`].
    pub fn take(&mut self) -> u64 {
        std::mem::take(&mut self.grown_bytes)
    }

    /// Adds the log growth that a failed checkpoint would have covered back to the counter, and delays the retry.
    pub fn restore(&mut self, covered_bytes: u64, now_ms: u64) {
        self.grown_bytes += covered_bytes;
        self.next_attempt_ms = now_ms + CHECKPOINT_RETRY_DELAY_MS;
    }

    /// By how much the log has grown since the last checkpoint started.
    pub fn grown_bytes(&self) -> u64 {
        self.grown_bytes
    }

    /// Called when an installed checkpoint covers the whole log.
    pub fn reset(&mut self) {
        self.grown_bytes = 0;
    }
}

impl StateMachine {
    /// Makes a checkpoint due until one covers the entry at `index`.
    pub fn require_checkpoint(&self, index: u64) {
        self.status.borrow_mut().growth.required_index = index;
    }

    /// Whether to start a checkpoint, given the log's size. Returning true also delays the next attempt. Call it about
    /// ten times a second. `poll_turn` returns whether it is this node's turn.
    pub fn should_start_checkpoint(
        &self,
        log_bytes: u64,
        log_bytes_max: u64,
        now_ms: u64,
        poll_turn: impl FnOnce(CheckpointPhase) -> bool,
    ) -> bool {
        let next_bytes = self
            .store
            .newest()
            .map_or(0, |meta| meta.next_checkpoint_cost_bytes());
        let mut status = self.status.borrow_mut();
        status.growth.sample(log_bytes);
        let (grown_bytes, due_bytes) = (status.growth.grown_bytes, log_bytes_max.max(next_bytes));
        let has_grown = (grown_bytes > due_bytes
            || status.growth.required_index > status.last_index)
            && self.sequencer.position().index > status.last_index;
        let is_due = (has_grown || self.store.is_newest_corrupt())
            && !self.incoming.is_in_progress()
            && !self.is_splitting()
            && now_ms >= status.growth.next_attempt_ms;
        let phase = match self.is_writing_checkpoint() {
            true => CheckpointPhase::Writing,
            false if is_due => CheckpointPhase::Due,
            false => CheckpointPhase::Idle,
        };
        let has_turn = poll_turn(phase);
        let starts = phase == CheckpointPhase::Due && (has_turn || grown_bytes / 2 > due_bytes);
        if starts {
            status.growth.next_attempt_ms = now_ms + CHECKPOINT_RETRY_DELAY_MS;
        }
        starts
    }
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;
    use std::sync::Arc;
    use std::time::Duration;

    use super::*;
    use crate::base::clock;
    use crate::data::keyspace::{Keyspace, SnapshotProgress};
    use crate::node::Sequencer;
    use crate::node::order::sequencer::Outgoing;
    use crate::raft::Applier;
    use crate::rt::net::run_test;
    use crate::rt::{self, Doorbell, Parker};
    use crate::storage::checkpoint::Store;
    use crate::storage::log::Position;

    const LOG_BYTES_MAX: u64 = 1000;

    fn state_machine(store: Store) -> StateMachine {
        let parker = Parker::new(Doorbell::new().unwrap());
        let sequencer = Rc::new(Sequencer::new(7, parker));
        StateMachine::new(sequencer, Arc::new(store), 1, 3, Rc::default())
    }

    /// Writes or aborts an empty checkpoint at `index`. Returns whether it succeeded.
    async fn checkpoint(state_machine: &StateMachine, index: u64, aborts: bool) -> bool {
        let position = Position {
            term: 1,
            leader: 7,
            index,
        };
        state_machine.sequencer.set_initial_position(position);
        let shard = async {
            let delivery = loop {
                match state_machine.sequencer.next_outgoing() {
                    Some(Outgoing::Deliver(delivery)) => break delivery,
                    _ => rt::sleep(Duration::from_millis(1)).await,
                }
            };
            if aborts {
                state_machine.abort_shard_snapshots();
            } else {
                let (mut keyspace, mut chunk) = (Keyspace::new(3), Vec::new());
                keyspace.start_snapshot(None, 1 << 20);
                assert!(
                    keyspace.next_snapshot_chunk(1 << 20, &mut chunk) == SnapshotProgress::Done
                );
                delivery
                    .snapshot_sink
                    .as_ref()
                    .unwrap()
                    .put(chunk)
                    .await
                    .unwrap();
            }
            state_machine.on_shard_snapshot_done(Ok(()));
        };
        let (result, ()) = futures::join!(state_machine.build_checkpoint(position), shard);
        result.is_ok()
    }

    #[test]
    fn a_checkpoint_waits_for_its_turn_until_the_log_has_grown_twice_as_much() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        run_test(async move {
            let machine = state_machine(store);
            machine.sequencer.set_initial_position(Position {
                index: 1,
                ..Position::default()
            });
            let starts = |log_bytes, expected_phase| {
                machine.should_start_checkpoint(log_bytes, LOG_BYTES_MAX, 0, |phase| {
                    assert_eq!(phase, expected_phase);
                    false
                })
            };
            assert!(!starts(LOG_BYTES_MAX, CheckpointPhase::Idle));
            assert!(!starts(2 * LOG_BYTES_MAX, CheckpointPhase::Due));
            assert!(starts(2 * LOG_BYTES_MAX + 2, CheckpointPhase::Due));
        });
    }

    /// Also checks that client-requested and installed checkpoints reset the growth counter just as automatic ones do.
    #[test]
    fn failed_checkpoint_is_retried_without_further_log_growth() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        run_test(async move {
            let state_machine = state_machine(store);
            let mut log_bytes = LOG_BYTES_MAX;
            let due = |log_bytes, in_ms| {
                state_machine.should_start_checkpoint(
                    log_bytes,
                    LOG_BYTES_MAX,
                    clock::monotonic_ms() + in_ms,
                    |_| true,
                )
            };
            state_machine.sequencer.set_initial_position(Position {
                index: 1,
                ..Position::default()
            });
            assert!(!due(log_bytes, 0));
            log_bytes += 1;
            assert!(due(log_bytes, 0));
            assert!(!due(log_bytes, 0), "a checkpoint attempt has just started");
            assert!(!checkpoint(&state_machine, 2, true).await);
            assert!(!due(log_bytes, 100), "the retry delay has not passed");
            assert!(due(log_bytes, 2000));
            assert!(!checkpoint(&state_machine, 3, true).await);
            // A requested checkpoint covers the growth too.
            assert!(checkpoint(&state_machine, 4, false).await);
            state_machine.sequencer.set_initial_position(Position {
                index: 5,
                ..Position::default()
            });
            let next_bytes = state_machine
                .store
                .newest()
                .unwrap()
                .next_checkpoint_cost_bytes();
            let grown = LOG_BYTES_MAX.max(next_bytes);
            log_bytes += grown;
            assert!(!due(log_bytes, 4000));
            log_bytes += 1;
            assert!(due(log_bytes, 6000));
            state_machine.record_install(4);
            assert!(
                !due(log_bytes, 8000),
                "the installed checkpoint covers the growth"
            );
        });
    }
}
