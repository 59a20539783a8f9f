//! Tests how a Raft follower responds while its log appends wait for a stalled disk. Each test plays the leader.

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures::{StreamExt, poll, stream};
use openraft::AsyncRuntime;
use openraft::raft::AppendEntriesRequest;
use openraft::storage::{Snapshot, SnapshotMeta};

use super::nodes::wait_until;
use super::storage_contract::{entry, id};
use super::{MemoryLog, MemoryVotes, TestApplier};
use crate::raft::runtime::Glommio;
use crate::raft::types::{AppendResponse, TypeConfig, Vote};
use crate::raft::{Group, GroupOptions};

fn heartbeat(term: u64, leader: u64) -> AppendEntriesRequest<TypeConfig> {
    AppendEntriesRequest {
        vote: Vote::new_committed(term, leader),
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    }
}

/// Starts a member that has applied entries 0 and 1 from node 1 but has not persisted them. Also returns its log, and a
/// future that tells whether its pending response to that append is a success.
async fn start_stalled_member(
    is_witness: bool,
) -> (Group, Rc<MemoryLog>, impl Future<Output = bool>) {
    let options = GroupOptions {
        is_witness,
        ..GroupOptions::member(9, Vec::new())
    };
    let log = MemoryLog::new();
    let group = Group::start(
        options,
        log.clone(),
        MemoryVotes::new(),
        TestApplier::new(),
        None,
    );
    let group = group.await.unwrap();
    log.stall();
    let request = AppendEntriesRequest {
        entries: vec![entry(1, 0), entry(1, 1)],
        leader_commit: Some(id(1, 1)),
        ..heartbeat(1, 1)
    };
    let member = group.clone();
    let response = Glommio::spawn(async move { member.handle_append(request).await });
    wait_until(|| group.applied_index().filter(|index| *index == 1)).await;
    let is_success = async { matches!(response.await, Ok(Ok(AppendResponse::Success))) };
    (group, log, is_success)
}

/// Sends a heartbeat from node 2 as the new leader, and waits until the stalled member rejects further Raft requests.
async fn switch_leader(group: &Group) {
    let member = group.clone();
    drop(Glommio::spawn(async move {
        member.handle_append(heartbeat(2, 2)).await
    }));
    wait_until(|| group.reject_if_blocked_on_disk().err()).await;
    group.handle_append(heartbeat(2, 2)).await.unwrap_err();
}

#[test]
fn a_term_change_does_not_make_a_member_acknowledge_an_unpersisted_append() {
    Glommio::run(async {
        let cases = [false, true].map(async |is_witness| {
            let (group, log, response) = start_stalled_member(is_witness).await;
            let mut response = pin!(response);
            switch_leader(&group).await;
            assert!(poll!(&mut response).is_pending());
            // Clients are routed to the new leader, but the member does not yet confirm that leader for ReadIndex.
            assert_eq!(group.status().leader, Some(2));
            assert!(!group.follows_leader(Vote::new_committed(2, 2)));
            log.resume();
            assert!(response.await);
            wait_until(|| {
                group
                    .follows_leader(Vote::new_committed(2, 2))
                    .then_some(())
            })
            .await;
            group.stop().await;
        });
        futures::future::join_all(cases).await;
    });
}

#[test]
fn a_member_can_be_stopped_while_saving_its_vote_waits_for_the_disk() {
    Glommio::run(async {
        let (group, _log, response) = start_stalled_member(false).await;
        switch_leader(&group).await;
        group.stop().await;
        assert!(!response.await);
        assert_eq!(group.failure(), None);
    });
}

#[test]
fn a_member_acknowledges_a_checkpoint_only_after_it_has_persisted_the_entries_that_it_covers() {
    Glommio::run(async {
        let (group, log, _response) = start_stalled_member(false).await;
        let install = || {
            let meta = SnapshotMeta {
                last_log_id: Some(id(1, 1)),
                ..SnapshotMeta::default()
            };
            let snapshot = stream::empty().boxed_local();
            group.handle_install(Vote::new_committed(1, 1), Snapshot { meta, snapshot })
        };
        let mut installed = Box::pin(install());
        let early = Glommio::timeout(Duration::from_millis(100), &mut installed).await;
        assert!(early.is_err(), "{early:?}");
        log.resume();
        installed.await.unwrap();
        group.stop().await;
    });
}
