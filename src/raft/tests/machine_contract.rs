//! Tests the requirements of openraft's `RaftStateMachine` for large proposals, whose payload is divided into *parts*
//! of one log entry each.

use std::rc::Rc;

use bytes::Bytes;
use futures::{StreamExt, stream};
use openraft::storage::{RaftStateMachine, SnapshotMeta};
use openraft::{AsyncRuntime, EntryPayload, RaftSnapshotBuilder};

use super::storage_contract::id;
use super::{MemoryLog, MemoryVotes, TestApplier};
use crate::raft::proposals::Proposals;
use crate::raft::runtime::Glommio;
use crate::raft::state_machine::StateMachine;
use crate::raft::store::LogStore;
use crate::raft::types::PayloadPart::{self, First, Last, Middle, Whole};
use crate::raft::types::{Entry, Proposal};

async fn open_state_machine(applier: &Rc<TestApplier>) -> StateMachine {
    let proposals = Proposals::new(applier.clone());
    let log = LogStore::open(
        MemoryLog::new(),
        MemoryVotes::new(),
        proposals.clone(),
        false,
    );
    StateMachine::open(applier.clone(), proposals, log.await.unwrap()).unwrap()
}

async fn apply_parts(
    machine: &mut StateMachine,
    start: u64,
    parts: &[(PayloadPart, &'static str)],
) {
    let entries = parts.iter().zip(start..).map(|(&(kind, text), index)| {
        let (payload, sync) = (Bytes::from(text), true);
        let payload = EntryPayload::Normal(Proposal {
            payload,
            sync,
            part: kind,
        });
        let log_id = id(1, index);
        Ok((Entry { log_id, payload }, None))
    });
    machine.apply(stream::iter(entries)).await.unwrap();
}

#[test]
fn every_part_of_a_proposal_advances_the_applied_index_but_only_the_last_changes_the_state() {
    Glommio::run(async {
        let applier = TestApplier::new();
        let mut machine = open_state_machine(&applier).await;
        apply_parts(&mut machine, 0, &[(First, "a"), (Middle, "b")]).await;
        assert_eq!(machine.applied_state().await.unwrap().0, Some(id(1, 1)));
        assert!(applier.state().is_empty());
        apply_parts(&mut machine, 2, &[(Last, "c")]).await;
        assert_eq!(applier.state(), ["abc"]);
    });
}

#[test]
fn an_incomplete_multi_part_proposal_is_discarded() {
    Glommio::run(async {
        let applier = TestApplier::new();
        let parts = [
            (First, "x"),
            (Whole, "a"),
            (First, "y"),
            (First, "b"),
            (Last, "c"),
        ];
        apply_parts(&mut open_state_machine(&applier).await, 0, &parts).await;
        assert_eq!(applier.state(), ["a", "bc"]);
    });
}

#[test]
fn a_snapshot_forced_in_the_middle_of_a_proposal_ends_before_its_first_part() {
    Glommio::run(async {
        let applier = TestApplier::new();
        let mut machine = open_state_machine(&applier).await;
        apply_parts(&mut machine, 0, &[(Whole, "a"), (First, "b")]).await;
        let mut builder = machine.try_create_snapshot_builder(true).await.unwrap();
        let snapshot = builder.build_snapshot().await.unwrap();
        assert_eq!(snapshot.meta.last_log_id, Some(id(1, 0)));

        let restarted = applier.restart();
        apply_parts(
            &mut open_state_machine(&restarted).await,
            1,
            &[(First, "b"), (Last, "c")],
        )
        .await;
        assert_eq!(restarted.state(), ["a", "bc"]);
    });
}

#[test]
fn installing_a_snapshot_sets_the_applied_state_and_the_current_snapshot() {
    Glommio::run(async {
        let applier = TestApplier::new();
        let mut machine = open_state_machine(&applier).await;
        apply_parts(&mut machine, 0, &[(First, "x")]).await;
        let meta = SnapshotMeta {
            last_log_id: Some(id(1, 9)),
            ..SnapshotMeta::default()
        };
        let chunks = stream::iter([Ok(Bytes::from("a"))]).boxed_local();
        machine.install_snapshot(&meta, chunks).await.unwrap();
        assert_eq!(machine.applied_state().await.unwrap().0, meta.last_log_id);
        assert_eq!(
            machine.get_current_snapshot().await.unwrap().unwrap().meta,
            meta
        );
        apply_parts(&mut machine, 10, &[(First, "b"), (Last, "c")]).await;
        assert_eq!(applier.state(), ["a", "bc"]);
    });
}
