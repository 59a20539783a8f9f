//! Tests that every Raft request and response round-trips through its wire format, and no input makes a decoder panic.

use std::collections::{BTreeMap, BTreeSet};

use openraft::EntryPayload;
use openraft::entry::RaftEntry;
use rand::RngExt;

use super::*;
use crate::raft::Member;
use crate::raft::types::{Membership, Node, Proposal, StoredMembership};

fn leader(term: u64) -> LeaderId {
    LeaderId { term, node_id: 3 }
}

fn id(term: u64, index: u64) -> LogId {
    LogId::new(leader(term), index)
}

fn committed_vote() -> Vote {
    Vote {
        leader_id: leader(7),
        committed: true,
    }
}

fn membership() -> Membership {
    let configs = vec![BTreeSet::from([1, 2, 3])];
    let node = |id| Node::from(&Member::new(id, format!("host-{id}:7000")));
    let nodes: BTreeMap<u64, Node> = (1..=3).map(|id| (id, node(id))).collect();
    Membership::new(configs, nodes).unwrap()
}

fn append_request() -> AppendEntriesRequest<TypeConfig> {
    let payloads = [
        EntryPayload::Blank,
        EntryPayload::Normal(Proposal {
            payload: Bytes::from(vec![9; 3000]),
            sync: true,
            part: crate::raft::types::PayloadPart::Whole,
        }),
        EntryPayload::Membership(membership()),
        EntryPayload::Normal(Proposal {
            payload: Bytes::new(),
            sync: false,
            part: crate::raft::types::PayloadPart::IdOnly,
        }),
    ];
    let entries = payloads
        .into_iter()
        .zip(11..)
        .map(|(payload, index)| Entry::new(id(6, index), payload));
    AppendEntriesRequest {
        vote: committed_vote(),
        prev_log_id: Some(id(5, 10)),
        entries: entries.collect(),
        leader_commit: Some(id(5, 9)),
    }
}

fn encoded(write: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    let mut out = Vec::new();
    write(&mut out);
    Bytes::from(out)
}

/// An encoded message, and a function that tells whether given bytes decode as that message type.
type MessageCase = (Bytes, fn(&Bytes) -> bool);

fn message_cases() -> Vec<MessageCase> {
    let meta = WireCheckpointMeta {
        last_log_id: Some(id(6, 40)),
        last_membership: StoredMembership::new(Some(id(6, 2)), membership()),
    };
    vec![
        (
            encoded(|out| put_append_request(out, &append_request())),
            |bytes| decode_append_request(bytes).is_ok(),
        ),
        (
            encoded(|out| {
                let response = AppendResponse::PartialSuccess(Some(id(1, 2)));
                put_append_response(out, &response);
            }),
            |bytes| decode_append_response(bytes).is_ok(),
        ),
        (
            encoded(|out| {
                put_vote_request(out, &VoteRequest::new(committed_vote(), Some(id(1, 2))))
            }),
            |bytes| decode_vote_request(bytes).is_ok(),
        ),
        (
            encoded(|out| {
                put_vote_response(out, &VoteResponse::new(committed_vote(), None, true));
            }),
            |bytes| decode_vote_response(bytes).is_ok(),
        ),
        (
            encoded(|out| {
                let request = TransferLeaderRequest::new(committed_vote(), 2, Some(id(1, 2)));
                put_transfer_request(out, &request);
            }),
            |bytes| decode_transfer_request(bytes).is_ok(),
        ),
        (
            encoded(|out| {
                let error = TransferLeaderError::LogNotFlushed {
                    expected: Some(id(1, 2)),
                    actual: None,
                };
                put_transfer_response(out, &Err(error));
            }),
            |bytes| decode_transfer_response(bytes).is_ok(),
        ),
        (
            encoded(|out| put_checkpoint_announcement(out, &committed_vote(), &meta)),
            |bytes| decode_checkpoint_announcement(bytes).is_ok(),
        ),
        (
            encoded(|out| put_checkpoint_response(out, &SnapshotResponse::new(committed_vote()))),
            |bytes| decode_checkpoint_response(bytes).is_ok(),
        ),
    ]
}

#[test]
fn requests_round_trip() {
    let request = append_request();
    let read = decode_append_request(&encoded(|out| put_append_request(out, &request))).unwrap();
    assert_eq!(read.vote, request.vote);
    assert_eq!(read.prev_log_id, request.prev_log_id);
    assert_eq!(read.leader_commit, request.leader_commit);
    assert_eq!(read.entries, request.entries);

    let last = id(3, 4);
    let mut request = VoteRequest::<TypeConfig>::new(Vote::new(4, 9), Some(last));
    request.leadership_transfer_from = Some(Vote::new_committed(3, last.leader_id.node_id));
    assert_eq!(
        decode_vote_request(&encoded(|out| put_vote_request(out, &request))).unwrap(),
        request
    );

    let request = TransferLeaderRequest::<TypeConfig>::new(committed_vote(), 9, Some(id(3, 4)));
    let read =
        decode_transfer_request(&encoded(|out| put_transfer_request(out, &request))).unwrap();
    assert_eq!(read, request);

    let meta = WireCheckpointMeta {
        last_log_id: Some(id(7, 40)),
        last_membership: StoredMembership::new(Some(id(6, 2)), membership()),
    };
    let bytes = encoded(|out| put_checkpoint_announcement(out, &committed_vote(), &meta));
    assert_eq!(
        decode_checkpoint_announcement(&bytes).unwrap(),
        (committed_vote(), meta)
    );
}

#[test]
fn responses_round_trip() {
    for response in [
        AppendResponse::Success,
        AppendResponse::PartialSuccess(None),
        AppendResponse::PartialSuccess(Some(id(4, u64::MAX))),
        AppendResponse::Conflict,
        AppendResponse::HigherVote(committed_vote()),
    ] {
        let bytes = encoded(|out| put_append_response(out, &response));
        assert_eq!(decode_append_response(&bytes).unwrap(), response);
    }
    let response = VoteResponse::<TypeConfig>::new(committed_vote(), Some(id(1, 1)), false);
    let bytes = encoded(|out| put_vote_response(out, &response));
    assert_eq!(decode_vote_response(&bytes).unwrap(), response);
    for response in [
        Ok(()),
        Err(TransferLeaderError::VoteChanged {
            expected: committed_vote(),
            actual: Vote::new(1, 2),
        }),
        Err(TransferLeaderError::LogNotFlushed {
            expected: None,
            actual: Some(id(2, 2)),
        }),
    ] {
        let bytes = encoded(|out| put_transfer_response(out, &response));
        assert_eq!(decode_transfer_response(&bytes).unwrap(), response);
    }
    let response = SnapshotResponse::<TypeConfig>::new(committed_vote());
    let bytes = encoded(|out| put_checkpoint_response(out, &response));
    assert_eq!(decode_checkpoint_response(&bytes).unwrap(), response);
}

#[test]
fn truncated_messages_are_rejected_and_random_input_does_not_panic() {
    let mut rng = rand::rng();
    for (bytes, decodes) in message_cases() {
        assert!(decodes(&bytes));
        for cut in 0..bytes.len() {
            assert!(!decodes(&bytes.slice(..cut)), "cut at {cut}");
        }
        let mut longer = bytes.to_vec();
        longer.push(0);
        assert!(!decodes(&Bytes::from(longer)));
        for _ in 0..5000 {
            let mut changed = bytes.to_vec();
            for _ in 0..rng.random_range(1..4) {
                let offset = rng.random_range(0..changed.len());
                changed[offset] = rng.random();
            }
            decodes(&Bytes::from(changed));
            let noise: Vec<u8> = (0..rng.random_range(0..80)).map(|_| rng.random()).collect();
            decodes(&Bytes::from(noise));
        }
    }
}

#[test]
fn appends_with_inconsistent_log_ids_are_rejected() {
    let refused = |change: fn(&mut AppendEntriesRequest<TypeConfig>)| {
        let mut request = append_request();
        change(&mut request);
        decode_append_request(&encoded(|out| put_append_request(out, &request))).is_err()
    };
    assert!(refused(|request| request.entries.swap(0, 1)));
    assert!(refused(|request| request.prev_log_id = Some(id(5, 9))));
    assert!(refused(|request| request.prev_log_id = Some(id(8, 10))));
    assert!(refused(|request| request.prev_log_id = None));
    assert!(refused(|request| request.entries[3].log_id = id(8, 14)));
    assert!(refused(|request| request.entries[3].log_id = id(5, 14)));
    assert!(refused(|request| request.vote.committed = false));
}
