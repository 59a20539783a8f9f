//! Tests of the Raft state machine: back-pressure from the shards, and the order in which log entries are applied.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use futures::channel::oneshot;
use futures::stream::{self, StreamExt};
use tempfile::TempDir;

use crate::base::limits::{APPLY_BACKLOG_BYTES_MAX, APPLY_ENTRY_OVERHEAD_BYTES};
use crate::node::order::sequencer::{Outgoing, Sequencer};
use crate::raft::{Applier, CheckpointMeta};
use crate::rt::net::run_test;
use crate::rt::{self, Doorbell, Parker};
use crate::storage::checkpoint::Store;
use crate::storage::log::Position;

use super::StateMachine;

fn state_machine() -> (TempDir, Rc<StateMachine>) {
    let dir = tempfile::tempdir().unwrap();
    let store = Arc::new(Store::open(dir.path()).unwrap());
    let sequencer = Rc::new(Sequencer::new(7, Parker::new(Doorbell::new().unwrap())));
    (
        dir,
        Rc::new(StateMachine::new(sequencer, store, 1, 3, Rc::default())),
    )
}

fn position_at(index: u64) -> Position {
    Position {
        term: 1,
        leader: 7,
        index,
    }
}

/// Applies entries until back-pressure begins. Returns the messages for the shards: keeping them alive simulates a
/// stalled shard.
fn fill_backlog(state_machine: &StateMachine, entry_bytes: usize) -> Vec<Outgoing> {
    let (payload, mut held) = (Bytes::from(vec![0xFF; entry_bytes]), Vec::new());
    while state_machine.has_capacity() {
        assert!(held.len() < 100_000, "no back-pressure");
        state_machine.apply(
            position_at(state_machine.sequencer.position().index + 1),
            None,
            payload.clone(),
        );
        held.push(state_machine.sequencer.next_outgoing().unwrap());
    }
    held
}

fn install_empty_checkpoint(state_machine: &StateMachine, index: u64) {
    let meta = CheckpointMeta {
        position: position_at(index),
        membership: Bytes::new(),
    };
    drop(state_machine.install(meta, stream::empty().boxed_local()));
}

#[test]
fn backlog_of_a_stalled_shard_is_bounded_in_bytes() {
    let (_dir, state_machine) = state_machine();
    for bytes in [32, 10_000, 1 << 20] {
        let expected = APPLY_BACKLOG_BYTES_MAX.div_ceil(bytes + APPLY_ENTRY_OVERHEAD_BYTES);
        assert_eq!(fill_backlog(&state_machine, bytes).len(), expected);
    }
    assert_eq!(
        fill_backlog(&state_machine, 3 * APPLY_BACKLOG_BYTES_MAX).len(),
        2
    );
}

#[test]
fn wait_for_capacity_ends_when_a_shard_catches_up_or_the_node_stops() {
    run_test(async {
        let (_dir, state_machine) = state_machine();
        for stops in [false, true] {
            let held = fill_backlog(&state_machine, 1 << 20);
            let (waiting, (sender, mut result)) = (state_machine.clone(), oneshot::channel());
            rt::spawn(async move { sender.send(waiting.wait_for_capacity().await).unwrap() });
            for _ in 0..10 {
                rt::yield_now().await;
            }
            assert!(result.try_recv().unwrap().is_none());
            match stops {
                true => state_machine.backlog.close(),
                false => std::thread::spawn(|| drop(held)).join().unwrap(),
            }
            assert_eq!(result.await.unwrap().is_err(), stops);
        }
    });
}

#[test]
#[should_panic(expected = "log index 3 applied after 3")]
fn applying_a_log_index_twice_panics() {
    let (_dir, state_machine) = state_machine();
    state_machine.on_internal_entry(position_at(2), None);
    state_machine.on_fragment(position_at(3));
    state_machine.apply(position_at(3), None, Bytes::new());
}

#[test]
#[should_panic(expected = "log index 12 applied after 10")]
fn skipping_a_log_index_panics_unless_a_checkpoint_was_installed() {
    let (_dir, state_machine) = state_machine();
    state_machine.on_internal_entry(position_at(0), None);
    install_empty_checkpoint(&state_machine, 9);
    state_machine.on_internal_entry(position_at(10), None);
    state_machine.on_internal_entry(position_at(12), None);
}

#[test]
#[should_panic(expected = "checkpoint at log index 4 installed after 5")]
fn installing_a_checkpoint_older_than_the_applied_index_panics() {
    let (_dir, state_machine) = state_machine();
    state_machine.on_internal_entry(position_at(5), None);
    install_empty_checkpoint(&state_machine, 4);
}
