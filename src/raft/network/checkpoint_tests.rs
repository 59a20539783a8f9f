//! Tests of checkpoint (Raft snapshot) transfer between two transports.

use futures::stream::StreamExt;
use openraft::storage::Snapshot;

use super::*;
use crate::raft::Member;
use crate::raft::types::Node;

/// A checkpoint at entry `index` of term 5, with the given chunks.
fn checkpoint(index: u64, chunks: Vec<std::io::Result<Bytes>>) -> Checkpoint {
    let nodes = [1, 2].map(|id| (id, Node::from(&Member::new(id, "127.0.0.1:1"))));
    let membership = Membership::new(vec![[1].into()], std::collections::BTreeMap::from(nodes));
    let position = |index| {
        LogId::new(
            LeaderId {
                term: 5,
                node_id: 1,
            },
            index,
        )
    };
    let last_membership = StoredMembership::new(Some(position(1)), membership.unwrap());
    Snapshot {
        meta: wire::WireCheckpointMeta {
            last_log_id: Some(position(index)),
            last_membership,
        },
        snapshot: futures::stream::iter(chunks).boxed_local(),
    }
}

fn chunks(count: u8, bytes: usize) -> Vec<std::io::Result<Bytes>> {
    let chunk = |number| Ok(Bytes::from(vec![number; bytes]));
    (0..count).map(chunk).collect()
}

#[test]
fn checkpoint_transfer_resumes_only_with_identical_chunks() {
    run_test(async {
        let (leader, follower) = leader_and_member().await;
        let peer = follower.peer();
        let vote = Vote::new_committed(5, 1);
        let install = |checkpoint| leader.transport.install_checkpoint(&peer, vote, checkpoint);
        let mut broken = chunks(3, 1000);
        broken.push(Err(std::io::Error::other("injected read error")));
        assert!(install(checkpoint(9, broken)).await.is_err());
        let received = || follower.transport.counters().checkpoint_bytes_received;
        wait_until(|| received() == 3000).await;

        // Same metadata but different chunks: the partial transfer is discarded, and the next attempt starts over.
        let error = install(checkpoint(9, chunks(5, 999))).await.unwrap_err();
        assert!(error.to_string().contains("discarded a partial"), "{error}");
        let response = install(checkpoint(9, chunks(5, 999))).await.unwrap();
        assert_eq!(response.vote, vote);
        let installed: Vec<Bytes> = chunks(5, 999).into_iter().flatten().collect();
        assert_eq!(follower.applier.state(), installed);
        assert_eq!(received(), 3000 + 5 * 999);

        // An installed checkpoint is not sent again, and an empty one is valid.
        install(checkpoint(9, chunks(5, 999))).await.unwrap();
        assert_eq!(received(), 3000 + 5 * 999);
        install(checkpoint(12, Vec::new())).await.unwrap();
        assert!(follower.applier.state().is_empty());
        // A deposed leader learns of the follower's newer vote from the first response, before it sends any chunk.
        let old = Vote::new_committed(4, 1);
        let mut stale = checkpoint(20, chunks(1, 1));
        stale.meta.last_log_id = Some(LogId::new(
            LeaderId {
                term: 4,
                node_id: 1,
            },
            20,
        ));
        let response = leader
            .transport
            .install_checkpoint(&peer, old, stale)
            .await
            .unwrap();
        assert_eq!(response.vote, vote);
        assert_eq!(follower.group.failure(), None);
        stop([leader, follower]).await;
    });
}

#[test]
fn full_disk_discards_the_partial_checkpoint() {
    run_test(async {
        let (leader, follower) = leader_and_member().await;
        let peer = follower.peer();
        let install = |chunks| {
            let vote = Vote::new_committed(5, 1);
            leader
                .transport
                .install_checkpoint(&peer, vote, checkpoint(9, chunks))
        };
        let mut broken = chunks(3, 1000);
        broken.push(Err(std::io::Error::other("injected read error")));
        assert!(install(broken).await.is_err());
        let received = || follower.transport.counters().checkpoint_bytes_received;
        wait_until(|| received() == 3000).await;

        follower
            .transport
            .0
            .checkpoint_receiver
            .simulate_full_disk();
        let error = install(chunks(5, 1000)).await.unwrap_err().to_string();
        assert!(error.contains("cannot store a chunk"), "{error}");
        // The next attempt starts over, with free space.
        install(chunks(5, 1000)).await.unwrap();
        assert_eq!(received(), 3000 + 5 * 1000);
        assert_eq!(follower.group.failure(), None);
        stop([leader, follower]).await;
    });
}

#[test]
fn checkpoint_transfer_respects_the_rate_limit() {
    run_test(async {
        let (leader, follower) = leader_and_member().await;
        let peer = follower.peer();
        leader.transport.set_checkpoint_bytes_per_second(1_000_000);
        let started = Instant::now();
        let vote = Vote::new_committed(5, 1);
        let sent = checkpoint(9, chunks(30, 10_000));
        leader
            .transport
            .install_checkpoint(&peer, vote, sent)
            .await
            .unwrap();
        let elapsed = started.elapsed();
        assert!(elapsed > Duration::from_millis(280), "{elapsed:?}");
        stop([leader, follower]).await;
    });
}
