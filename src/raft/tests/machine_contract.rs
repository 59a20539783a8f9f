//! Tests the requirements of openraft's `RaftStateMachine` for proposals that take several entries.

use std::rc::Rc;

use bytes::Bytes;
use futures::{StreamExt, stream};
use openraft::storage::{RaftStateMachine, SnapshotMeta};
use openraft::{AsyncRuntime, EntryPayload, RaftSnapshotBuilder};

use super::TestApplier;
use super::storage_contract::id;
use crate::raft::proposals::Proposals;
use crate::raft::runtime::Glommio;
use crate::raft::state_machine::StateMachine;
use crate::raft::types::PayloadPart::{self, First, Last, Middle, Unsplit};
use crate::raft::types::{Entry, Proposal};

fn open(applier: &Rc<TestApplier>) -> StateMachine {
    StateMachine::open(applier.clone(), Proposals::new(applier.clone())).unwrap()
}

async fn apply(machine: &mut StateMachine, start: u64, parts: &[(PayloadPart, &'static str)]) {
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
fn every_part_advances_the_applied_index_and_only_the_last_has_an_effect() {
    Glommio::run(async {
        let applier = TestApplier::new();
        let mut machine = open(&applier);
        apply(&mut machine, 0, &[(First, "a"), (Middle, "b")]).await;
        assert_eq!(machine.applied_state().await.unwrap().0, Some(id(1, 1)));
        assert!(applier.state().is_empty());
        apply(&mut machine, 2, &[(Last, "c")]).await;
        assert_eq!(applier.state(), ["abc"]);
    });
}

#[test]
fn an_incomplete_multi_part_proposal_is_discarded() {
    Glommio::run(async {
        let applier = TestApplier::new();
        let parts = [
            (First, "x"),
            (Unsplit, "a"),
            (First, "y"),
            (First, "b"),
            (Last, "c"),
        ];
        apply(&mut open(&applier), 0, &parts).await;
        assert_eq!(applier.state(), ["a", "bc"]);
    });
}

#[test]
fn a_forced_snapshot_between_parts_ends_before_the_first() {
    Glommio::run(async {
        let applier = TestApplier::new();
        let mut machine = open(&applier);
        apply(&mut machine, 0, &[(Unsplit, "a"), (First, "b")]).await;
        let mut builder = machine.try_create_snapshot_builder(true).await.unwrap();
        let snapshot = builder.build_snapshot().await.unwrap();
        assert_eq!(snapshot.meta.last_log_id, Some(id(1, 0)));

        let restarted = applier.restart();
        apply(&mut open(&restarted), 1, &[(First, "b"), (Last, "c")]).await;
        assert_eq!(restarted.state(), ["a", "bc"]);
    });
}

#[test]
fn an_installed_snapshot_is_the_applied_state_and_the_current_snapshot() {
    Glommio::run(async {
        let applier = TestApplier::new();
        let mut machine = open(&applier);
        apply(&mut machine, 0, &[(First, "x")]).await;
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
        apply(&mut machine, 10, &[(First, "b"), (Last, "c")]).await;
        assert_eq!(applier.state(), ["a", "bc"]);
    });
}
