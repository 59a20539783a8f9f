//! Tests of one sequencer, with a fake Raft group. The sequencer puts *batches* of commands into the log. A follower
//! *forwards* a batch for the leader to log, or *proxies* it for the leader to run and answer.

use std::cell::RefCell;

use bytes::Bytes;
use futures::channel::oneshot;

use crate::base::error::Unavailable;
use crate::base::limits::{
    BATCH_TIMEOUT_MS, DEGRADED_TIMEOUT_MS, DEPOSED_LEADER_TIMEOUT_MS, ENTRY_BATCHES_MAX,
    ENTRY_BYTES_SOFT, INTERNAL_ENTRY_NO_FSYNC_MS,
};
use crate::command::{by_name, mutation};
use crate::data::keyspace::DigestRequest;
use crate::net::resp::Protocol;
use crate::node::order::entry::{self, BatchId, RESERVED_HEADER_BYTES};
use crate::node::order::forwarded::{ForwardResponder, ForwardedBatch};
use crate::node::order::proxy::ProxyReplies;
use crate::node::order::queue::{BatchQueue, SendTarget};
use crate::node::order::read_index::{ReadIndex, ReadRounds};
use crate::node::order::remote::{Outcome, REQUEST_FLAG_FSYNC, decode_replies};
use crate::node::order::submission::{Submission, internal_caller};
use crate::node::raft_status::{Proposer, RaftRole, RaftStatus};
use crate::rt::{Doorbell, Parker};
use crate::shard::REMOTE_ORIGIN_CORE;
use crate::shard::{BatchOrigin, Caller, CallerPath, INTERNAL_CLIENT};
use crate::storage::log::Position;

use super::{Outgoing, Sequencer, SequencerState};

/// A group that accepts and records every proposal.
#[derive(Default)]
struct FakeGroup(RefCell<Vec<(u64, Bytes)>>);

impl Proposer for FakeGroup {
    fn raft_status(&self) -> RaftStatus {
        RaftStatus {
            term: 1,
            role: RaftRole::Standalone,
        }
    }

    fn last_index(&self) -> u64 {
        self.0.borrow().len() as u64
    }

    fn propose(
        &self,
        _term: u64,
        tag: u64,
        payload: Bytes,
        _sync: bool,
    ) -> Result<(), Unavailable> {
        self.0.borrow_mut().push((tag, payload));
        Ok(())
    }
}

/// The commands of batch `number`. One batch in eight writes; the others only read.
fn commands_of_batch(number: usize) -> Vec<u8> {
    if number.is_multiple_of(8) {
        vec![number as u8]
    } else {
        Vec::new()
    }
}

fn numbered_batch(number: usize) -> Submission {
    let mut commands = Vec::new();
    if number.is_multiple_of(8) {
        commands.resize(RESERVED_HEADER_BYTES, 0);
        commands.extend(commands_of_batch(number));
    }
    Submission {
        commands,
        local: BatchOrigin {
            core: number,
            ..BatchOrigin::default()
        },
        ..Submission::default()
    }
}

/// However many batches queue up during a disk stall, the entries decode to what was submitted, and each batch is
/// delivered once: the writes in order, and no read after a later write.
#[test]
fn any_number_of_queued_batches_is_logged_and_delivered_in_order() {
    for batches in [1, 2, 3, ENTRY_BATCHES_MAX, 70_000] {
        let (mut state, group) = (SequencerState::without_pipelining(7), FakeGroup::default());
        for number in 0..batches {
            state.submit(numbered_batch(number), 1);
        }
        state.set_raft_status(group.raft_status());
        let (mut read, mut answered, mut index) = (Vec::new(), Vec::new(), 0);
        while state.propose(&group) {
            for (tag, payload) in group.0.take() {
                let entry_batches = entry::decode_batches(&payload).unwrap();
                assert!(entry_batches.len() <= ENTRY_BATCHES_MAX);
                read.extend(
                    entry_batches
                        .iter()
                        .map(|(_, range)| payload[range.clone()].to_vec()),
                );
                index += 1;
                let position = Position {
                    term: 1,
                    leader: 7,
                    index,
                };
                state.on_committed(position, Some(tag), payload);
            }
            for outgoing in state.output.queued().drain(..) {
                if let Outgoing::Deliver(delivery) = outgoing {
                    let locals = delivery.batches.iter().flat_map(|part| &part.local);
                    answered.extend(locals.map(|local| local.core));
                }
            }
        }
        let submitted: Vec<Vec<u8>> = (0..batches).step_by(8).map(commands_of_batch).collect();
        assert!(read == submitted, "{batches} batches");
        let mut last_write = 0;
        for number in &answered {
            assert!(*number >= last_write, "{number} follows {last_write}");
            if number.is_multiple_of(8) {
                last_write = *number;
            }
        }
        answered.sort_unstable();
        assert!(answered.iter().copied().eq(0..batches), "{batches} batches");
    }
}

/// An installed checkpoint may contain a batch in flight, so that batch is neither resent nor rejected. Unsent batches
/// proceed.
#[test]
fn checkpoint_install_makes_batches_in_flight_uncertain() {
    let (mut state, group) = (SequencerState::without_pipelining(7), FakeGroup::default());
    let role = RaftRole::Leader { has_quorum: true };
    let raft_status = RaftStatus { term: 1, role };
    for number in [0, 8, 1] {
        state.submit(numbered_batch(number), 1);
    }
    state.set_raft_status(raft_status);
    assert!(state.propose(&group));
    // The node loses leadership, and never learns the outcome of the first two batches.
    let (tag, _) = group.0.take()[0];
    for number in [16, 3] {
        state.submit(numbered_batch(number), 1);
    }
    state.skip_to_position(Position {
        term: 5,
        leader: 9,
        index: 1000,
    });
    let refused = state
        .output
        .queued()
        .drain(..)
        .map(|outgoing| match outgoing {
            Outgoing::FailBatch(local, reason) => (local.core, reason),
            _ => panic!("expected only rejections"),
        });
    let refused: Vec<(usize, Unavailable)> = refused.collect();
    let uncertain = |number| (number, Unavailable::Uncertain);
    assert_eq!(refused, [uncertain(0), uncertain(8)]);
    state.on_proposal_failed(tag, &Unavailable::Uncertain);
    assert!(state.propose(&group), "the unsent batch is proposed");
    let sent = group.0.take();
    let [(_, payload)] = &sent[..] else {
        panic!("expected exactly one entry");
    };
    let entry_batches = entry::decode_batches(payload).unwrap();
    assert!(
        entry_batches
            .iter()
            .map(|(_, range)| payload[range.clone()].to_vec())
            .eq([commands_of_batch(16)])
    );
}

/// Reads go to the new leader at once. A write batch waits for the new leader's first entry, which shows whether the
/// hung leader logged the batch.
#[test]
fn new_term_abandons_calls_to_a_hung_leader() {
    let mut state = SequencerState::without_pipelining(7);
    let follower = |term, leader| RaftStatus {
        term,
        role: RaftRole::Follower { leader },
    };
    state.set_raft_status(follower(1, 8));
    state.submit(numbered_batch(8), 1);
    state.prepare_call_to_leader(1);
    let hung = state.take_forward_call().unwrap();
    state.submit(numbered_batch(1), 1);
    let old_round = state.start_read_round(|| 1).unwrap();
    state.set_raft_status(follower(2, 9));
    // The batch is not resent yet: it may be in the log.
    state.prepare_call_to_leader(2);
    assert!(state.take_forward_call().is_none());
    assert!(
        state
            .start_read_round(|| 2)
            .is_some_and(|round| round != old_round)
    );
    state.on_empty_entry(Position {
        term: 2,
        leader: 9,
        index: 1,
    });
    state.prepare_call_to_leader(3);
    let resent = state.take_forward_call().unwrap();
    assert_eq!((resent.leader, resent.term), (9, 2));
    assert_eq!(entry::decode_batches(&resent.batches).unwrap().len(), 1);
    // Late responses from the hung leader are ignored.
    state.on_forward_done(hung.call_id, Outcome::Unknown, 4);
    state.on_read_round_done(old_round, Some(ReadIndex::local(1)), 4);
    state.prepare_call_to_leader(100);
    assert!(state.take_forward_call().is_none());
    assert!(state.output.queued().is_empty());
}

/// A read index may belong to an uncommitted entry, and the next leader's log may never grow that far.
#[test]
fn a_read_index_of_an_older_term_is_requested_again() {
    let mut state = SequencerState::without_pipelining(7);
    let follower = |term, leader| RaftStatus {
        term,
        role: RaftRole::Follower { leader },
    };
    state.set_raft_status(follower(1, 8));
    state.submit(numbered_batch(1), 1);
    let first = state.start_read_round(|| 1).unwrap();
    state.on_read_round_done(first, Some(ReadIndex::local(105)), 1);
    state.set_raft_status(follower(2, 9));
    state.on_empty_entry(Position {
        term: 2,
        leader: 9,
        index: 101,
    });
    assert!(state.output.queued().is_empty());
    let second = state.start_read_round(|| 2).unwrap();
    state.on_read_round_done(second, Some(ReadIndex::local(101)), 2);
    assert!(matches!(
        state.output.queued().front(),
        Some(Outgoing::Deliver(_))
    ));
}

#[test]
fn large_writes_of_other_nodes_do_not_extend_the_timeout_of_a_batch_in_doubt() {
    let mut state = SequencerState::without_pipelining(7);
    state.set_raft_status(RaftStatus {
        term: 1,
        role: RaftRole::Follower { leader: 8 },
    });
    state.submit(numbered_batch(8), 1);
    state.prepare_call_to_leader(1);
    let lost = state.take_forward_call().unwrap();
    state.on_forward_done(lost.call_id, Outcome::Unknown, 2);
    state.submit(numbered_batch(16), 2);
    let now_ms = 2 * BATCH_TIMEOUT_MS;
    state.timeouts.on_fragment(now_ms);
    state.check_timeouts(now_ms);
    assert!(matches!(
        state.output.queued().make_contiguous(),
        [Outgoing::FailBatch(_, Unavailable::Uncertain)]
    ));
    state.prepare_call_to_leader(now_ms);
    assert!(
        state.take_forward_call().is_some(),
        "the next write is sent"
    );
}

#[test]
fn batch_in_doubt_is_sent_again_only_after_its_own_fence_is_applied() {
    let mut state = SequencerState::without_pipelining(7);
    state.set_raft_status(RaftStatus {
        term: 1,
        role: RaftRole::Follower { leader: 8 },
    });
    let mut now_ms = 0;
    let mut send = |state: &mut SequencerState| {
        now_ms += 100;
        state.prepare_call_to_leader(now_ms);
        let call = state.take_forward_call().unwrap();
        state.on_forward_done(call.call_id, Outcome::Unknown, now_ms);
        call
    };
    let commit = |state: &mut SequencerState, index, payload| {
        state.on_committed(
            Position {
                term: 1,
                leader: 8,
                index,
            },
            None,
            payload,
        )
    };
    state.submit(numbered_batch(8), 1);
    let first = send(&mut state);
    let fences = [send(&mut state), send(&mut state)];
    assert!(!first.is_fence && fences.iter().all(|call| call.is_fence));

    // A fence from before a restart may have any number.
    let mut old = entry::EntryWriter::new(0, 1);
    old.push(
        BatchId {
            node: 7,
            number: fences[1].call_id + 1000,
        },
        &[],
    );
    commit(&mut state, 1, old.finish(0, 0));
    assert!(send(&mut state).is_fence);

    commit(&mut state, 2, fences[0].batches.clone());
    assert_eq!(send(&mut state).batches, first.batches);
    // The second fence is older than the batch's second call.
    assert!(send(&mut state).is_fence);
    commit(&mut state, 3, fences[1].batches.clone());
    assert!(send(&mut state).is_fence);
}

/// Node ids of the leader and its follower.
const LEADER_ID: u64 = 7;
const FOLLOWER_ID: u64 = 8;

/// Builds `entries` entries on a leader under constant load, and returns the node and size of each entry's batches.
/// `own` is the (batch size, number of waiting batches) of the leader, and `other` that of the follower.
fn build_entries_under_load(
    own: (usize, usize),
    other: (usize, usize),
    entries: usize,
) -> Vec<Vec<NodeAndBatchSize>> {
    let (mut state, group) = (
        SequencerState::without_pipelining(LEADER_ID),
        FakeGroup::default(),
    );
    let role = RaftRole::Leader { has_quorum: true };
    state.set_raft_status(RaftStatus { term: 1, role });
    let (mut numbers, mut built) = (0, Vec::new());
    let (mut local_waiting, mut remote_waiting) = (0, 0);
    for index in 1..=entries as u64 {
        for _ in local_waiting..own.1 {
            state.submit(
                Submission {
                    commands: vec![0; RESERVED_HEADER_BYTES + own.0],
                    ..Submission::default()
                },
                1,
            );
        }
        for _ in remote_waiting..other.1 {
            numbers += 1;
            state.submit_forwarded_batch(ForwardedBatch {
                id: BatchId {
                    node: FOLLOWER_ID,
                    number: numbers,
                },
                commands: vec![0; other.0].into(),
                sync: false,
                term: 1,
                responder: ForwardResponder::new(oneshot::channel().0, 1),
            });
        }
        (local_waiting, remote_waiting) = (own.1, other.1);
        assert!(state.propose(&group));
        for (tag, payload) in group.0.take() {
            let entry_batches = entry::decode_batches(&payload).unwrap();
            let entry_batches: Vec<NodeAndBatchSize> = entry_batches
                .into_iter()
                .map(|(name, range)| (name.node, range.len()))
                .collect();
            local_waiting -= entry_batches
                .iter()
                .filter(|(node, _)| *node == LEADER_ID)
                .count();
            remote_waiting -= entry_batches
                .iter()
                .filter(|(node, _)| *node == FOLLOWER_ID)
                .count();
            built.push(entry_batches);
            let position = Position {
                term: 1,
                leader: LEADER_ID,
                index,
            };
            state.on_committed(position, Some(tag), payload);
        }
        state.output.queued().clear();
    }
    built
}

/// The node that submitted a batch, and the batch's size in bytes.
type NodeAndBatchSize = (u64, usize);

/// Any two consecutive entries have batches of both nodes. An entry over the size limit holds one batch.
#[test]
fn local_and_forwarded_batches_do_not_starve_each_other() {
    const ENTRY_BYTES: usize = ENTRY_BYTES_SOFT;
    const OVER_BATCH_LIMIT: usize = ENTRY_BATCHES_MAX + 1;
    for (own, other) in [
        ((8, 1), (ENTRY_BYTES + 1, 1)),
        ((ENTRY_BYTES + 1, 1), (8, 1)),
        ((600 << 10, 1), (600 << 10, 2)),
        ((ENTRY_BYTES + 1, 2), (ENTRY_BYTES + 1, 2)),
        ((100 << 10, 20), (8, 1)),
        ((8, 1), (100 << 10, 20)),
        ((100 << 10, 20), (ENTRY_BYTES, 2)),
        ((8, OVER_BATCH_LIMIT), (8, 2)),
        ((8, 2), (8, OVER_BATCH_LIMIT)),
        ((8, OVER_BATCH_LIMIT), (8, OVER_BATCH_LIMIT)),
    ] {
        let built = build_entries_under_load(own, other, 12);
        for entry_batches in &built {
            let bytes: usize = entry_batches.iter().map(|(_, bytes)| bytes).sum();
            assert!(
                bytes <= ENTRY_BYTES || entry_batches.len() == 1,
                "{own:?} {other:?}"
            );
            assert!(
                entry_batches.len() <= ENTRY_BATCHES_MAX,
                "{own:?} {other:?}"
            );
        }
        for node in [LEADER_ID, FOLLOWER_ID] {
            let has_batch = |entry_batches: &Vec<NodeAndBatchSize>| {
                entry_batches.iter().any(|(of, _)| *of == node)
            };
            let is_fair = built.windows(2).all(|two| two.iter().any(has_batch));
            assert!(
                is_fair,
                "{own:?} {other:?}: the batches of node {node} are starved"
            );
        }
    }
    // Forwarded batches may also use the space that local batches leave unused in their half of the entry.
    let built = build_entries_under_load((8, 1), (100 << 10, 20), 12);
    assert!(
        built.iter().all(|entry_batches| entry_batches.len() == 11),
        "{built:?}"
    );
}

/// A batch of one read for connection `client`.
fn read_batch(client: u64, line: &str) -> Submission {
    let mut batch = Submission::default();
    batch.local.reads = crate::node::order::renewals::tests::encode(line);
    batch.local.callers.push(Caller {
        client,
        is_read: true,
        ..internal_caller(0)
    });
    batch
}

#[test]
fn a_read_waits_only_for_the_earlier_requests_of_its_connection() {
    let mut state = SequencerState::without_pipelining(7);
    state.read_rounds = ReadRounds::with_spacing(std::time::Duration::ZERO);
    state.set_raft_status(RaftStatus {
        term: 1,
        role: RaftRole::Follower { leader: 9 },
    });
    state.submit(set_blpop_get_batch(1), 0);
    let rounds = [1, 2, 2, 3].map(|client| {
        state.submit(read_batch(client, "GET key"), 0);
        state.start_read_round(|| 0).expect("rounds overlap")
    });
    let mut clients_served_after = |round| {
        state.on_read_round_done(round, Some(ReadIndex::local(0)), 0);
        let mut clients = Vec::new();
        while let Some(Outgoing::Deliver(delivery)) = state.output.pop() {
            let origins = delivery.batches.iter().flat_map(|batch| &batch.local);
            clients.extend(origins.map(|origin| origin.callers[0].client));
        }
        clients
    };
    assert_eq!(clients_served_after(rounds[0]), [0; 0]);
    assert_eq!(clients_served_after(rounds[2]), [0; 0]);
    assert_eq!(clients_served_after(rounds[3]), [3]);
    assert_eq!(clients_served_after(rounds[1]), [2, 2]);
}

/// A batch of `SET`, `BLPOP` and `GET` for connection `client`.
fn set_blpop_get_batch(client: u64) -> Submission {
    let caller = |seq, is_read| Caller {
        client,
        seq,
        core: 0,
        is_read,
        path: CallerPath::Ordered,
        protocol: Protocol::Resp3,
    };
    let id = |name: &str| by_name(name.as_bytes()).expect("a command").id;
    let mut batch = Submission::default();
    batch.commands.resize(RESERVED_HEADER_BYTES, 0);
    let key: &[u8] = b"key";
    mutation::write_slices(&mut batch.commands, id("set"), 1, 0, &[key, b"value"]);
    mutation::write_slices(&mut batch.commands, id("blpop"), 1, 0, &[key, b"0"]);
    mutation::write_slices(&mut batch.local.reads, id("get"), 1, 0, &[key]);
    batch.local.callers = vec![caller(0, false), caller(1, false), caller(2, true)];
    batch
}

#[test]
fn proxy_call_to_a_deposed_leader_is_abandoned_early_and_unblocks_the_queue() {
    let follower = |leader| RaftRole::Follower { leader };
    for next in [follower(8), RaftRole::Leader { has_quorum: true }] {
        let mut state = SequencerState::without_pipelining(7);
        let set_status = |state: &mut SequencerState, term, role| {
            state.set_raft_status(RaftStatus { term, role })
        };
        state.degraded_reason = Some(Unavailable::DiskFull("full".to_string()));
        set_status(&mut state, 1, follower(9));
        state.submit(set_blpop_get_batch(1), 0);
        state.prepare_call_to_leader(0);
        state.degraded_reason = None;
        state.check_timeouts(2000);
        set_status(&mut state, 2, next);
        state.submit(set_blpop_get_batch(2), 2000);
        for now_ms in [2000, 2000 + DEPOSED_LEADER_TIMEOUT_MS] {
            state.check_timeouts(now_ms);
            assert!(state.output.queued().is_empty());
        }
        state.check_timeouts(2001 + DEPOSED_LEADER_TIMEOUT_MS);
        assert!(matches!(
            state.output.queued().make_contiguous(),
            [Outgoing::FailBatch(local, Unavailable::Uncertain)] if local.callers[0].client == 1
        ));
        assert_eq!(
            state
                .queue
                .select_batches(SendTarget::LocalRaft, usize::MAX, 8)
                .batches,
            1
        );
    }
}

fn get_batch(client: u64) -> Submission {
    let mut batch = set_blpop_get_batch(client);
    batch.commands.clear();
    batch.local.callers.retain(|caller| caller.is_read);
    batch
}

#[test]
fn write_in_a_later_batch_is_dropped_with_a_refused_one_of_its_connection() {
    let mut state = SequencerState::without_pipelining(7);
    state.set_raft_status(RaftStatus {
        term: 1,
        role: RaftRole::Leaderless,
    });
    state.submit(set_blpop_get_batch(1), 0);
    state.submit(set_blpop_get_batch(1), 2000);
    state.submit(set_blpop_get_batch(2), 2000);
    state.check_timeouts(BATCH_TIMEOUT_MS + 1);
    assert_eq!(state.output.queued().len(), 1);
    let first_ids = state
        .queue
        .iter_mut()
        .map(|batch| mutation::parse_header(batch.commands()).unwrap().id);
    let expected = [crate::command::ERROR_REPLY_ID, by_name(b"set").unwrap().id];
    assert_eq!(Vec::from_iter(first_ids), expected);
}

/// A follower that has queued `batches`, and forwarded their writes.
fn follower_with_forwarded(batches: impl IntoIterator<Item = Submission>) -> SequencerState {
    let mut state = SequencerState::without_pipelining(7);
    state.set_raft_status(RaftStatus {
        term: 1,
        role: RaftRole::Follower { leader: 9 },
    });
    batches.into_iter().for_each(|batch| state.submit(batch, 0));
    state.prepare_call_to_leader(0);
    assert!(state.take_forward_call().is_some());
    state
}

#[test]
fn read_is_not_proxied_after_a_later_write_of_its_connection_was_forwarded() {
    for (writer, is_proxied) in [(1, false), (2, true)] {
        let mut state = follower_with_forwarded([get_batch(1), set_blpop_get_batch(writer)]);
        state.degraded_reason = Some(Unavailable::Loading);
        state.prepare_call_to_leader(1);
        assert_eq!(state.proxy.take_call().is_some(), is_proxied);
    }
}

/// Checks that when `abandon` fails a forwarded write, it fails the earlier read of that connection and no other.
fn expect_earlier_read_fails(abandon: impl FnOnce(&mut SequencerState)) {
    let batches = [
        get_batch(1),
        get_batch(2),
        set_blpop_get_batch(1),
        get_batch(1),
    ];
    let mut state = follower_with_forwarded(batches);
    abandon(&mut state);
    let waiting = state
        .queue
        .iter_mut()
        .map(|batch| batch.origin.callers[0].client);
    assert_eq!(Vec::from_iter(waiting), [2, 1]);
    assert!(matches!(
        state.output.queued().make_contiguous(),
        [Outgoing::FailBatch(..), Outgoing::FailBatch(..)]
    ));
}

#[test]
fn read_fails_if_a_checkpoint_may_contain_a_later_write_of_its_connection() {
    expect_earlier_read_fails(|state| {
        state.skip_to_position(Position {
            term: 1,
            leader: 9,
            index: 1000,
        })
    });
}

#[test]
fn read_fails_if_a_later_write_of_its_connection_times_out_on_a_full_disk() {
    expect_earlier_read_fails(|state| {
        state.degraded_reason = Some(Unavailable::DiskFull("full".to_string()));
        state.check_timeouts(DEGRADED_TIMEOUT_MS + 1);
    });
}

/// The fragments of a large entry extend the timeout of a read, but not that of a batch in doubt.
#[test]
fn read_fails_if_a_later_write_of_its_connection_times_out_in_doubt() {
    expect_earlier_read_fails(|state| {
        state.on_new_term();
        state.timeouts.on_fragment(BATCH_TIMEOUT_MS);
        state.check_timeouts(BATCH_TIMEOUT_MS + 1);
    });
}

#[test]
fn read_after_a_proxied_write_waits_for_a_later_read_index() {
    let at = |index| Position {
        term: 1,
        leader: 9,
        index,
    };
    for round_ends_first in [true, false] {
        let mut state = SequencerState::without_pipelining(7);
        state.degraded_reason = Some(Unavailable::Loading);
        state.set_raft_status(RaftStatus {
            term: 1,
            role: RaftRole::Follower { leader: 9 },
        });
        state.submit(set_blpop_get_batch(1), 0);
        state.prepare_call_to_leader(0);
        let call = state.proxy.take_call().unwrap();

        // The node catches up to index 5 while the leader has yet to commit the write, at index 6.
        state.degraded_reason = None;
        state.on_empty_entry(at(5));
        state.submit(read_batch(1, "GET key"), 1);
        let early = state.start_read_round(|| 1).unwrap();
        if round_ends_first {
            state.on_read_round_done(early, Some(ReadIndex::local(5)), 2);
        }
        let response = [&6u64.to_le_bytes()[..], &b"\x01\0\0\0+".repeat(2)].concat();
        state.on_proxy_done(
            call.call_id,
            Outcome::Done(decode_replies(response.into()).unwrap()),
            3,
        );
        if !round_ends_first {
            state.on_read_round_done(early, Some(ReadIndex::local(5)), 4);
        }
        state.deliver_reads();
        assert!(matches!(
            state.output.queued().make_contiguous(),
            [Outgoing::RepliesFromLeader(..)]
        ));

        let late = state.start_read_round(|| 5).unwrap();
        state.on_read_round_done(late, Some(ReadIndex::local(6)), 6);
        state.on_empty_entry(at(6));
        assert!(matches!(
            state.output.queued().make_contiguous(),
            [_, Outgoing::Deliver(read)] if read.index == 6
        ));
    }
}

#[test]
fn outcome_of_a_proxied_batch_overtakes_entries_of_other_nodes_but_not_local_batches() {
    let replies = [&9u64.to_le_bytes()[..], &b"\x01\0\0\0+".repeat(4)].concat();
    for end in [
        Outcome::Done(decode_replies(replies.into()).unwrap()),
        Outcome::Unknown,
    ] {
        let mut state = SequencerState::without_pipelining(7);
        state.degraded_reason = Some(Unavailable::Loading);
        state.set_raft_status(RaftStatus {
            term: 1,
            role: RaftRole::Follower { leader: 9 },
        });
        let commit_remote_batch = |state: &mut SequencerState, index| {
            let mut writer = entry::EntryWriter::new(1, 1);
            writer.push(entry::LEADER_BATCH_ID, b"x");
            let position = Position {
                index,
                ..Position::default()
            };
            state.on_committed(position, None, writer.finish(0, 0));
        };
        commit_remote_batch(&mut state, 1);
        let mut stale_read = numbered_batch(1);
        stale_read.is_immediate = true;
        state.submit(stale_read, 0);
        commit_remote_batch(&mut state, 2);
        commit_remote_batch(&mut state, 3);
        state.submit(set_blpop_get_batch(2), 0);
        state.submit(set_blpop_get_batch(3), 0);
        state.prepare_call_to_leader(0);
        let call = state.proxy.take_call().unwrap();
        state.on_proxy_done(call.call_id, end, 1);

        let order = state.output.queued().iter().map(|outgoing| match outgoing {
            Outgoing::Deliver(read) if read.payload.is_empty() => "read".into(),
            Outgoing::Deliver(entry) => format!("entry {}", entry.index),
            Outgoing::RepliesFromLeader(local, _)
            | Outgoing::FailBatch(local, _)
            | Outgoing::ReleaseReplies(local, _) => {
                format!("client {}", local.callers[0].client)
            }
        });
        assert_eq!(
            Vec::from_iter(order).join(", "),
            "entry 1, read, client 2, client 3, entry 2, entry 3"
        );
    }
}

#[test]
fn proxy_call_requests_the_fsync_that_any_of_its_batches_needs() {
    for needs_fsync in [[false, false], [true, false], [false, true]] {
        let mut state = SequencerState::without_pipelining(7);
        state.degraded_reason = Some(Unavailable::Loading);
        state.set_raft_status(RaftStatus {
            term: 1,
            role: RaftRole::Follower { leader: 9 },
        });
        for sync in needs_fsync {
            let mut batch = set_blpop_get_batch(1);
            batch.local.sync = sync;
            state.submit(batch, 0);
        }
        state.prepare_call_to_leader(0);
        let call = state.proxy.take_call().unwrap();
        let flags = state.proxy.request(call.call_id).to_bytes()[0];
        assert_eq!(flags & REQUEST_FLAG_FSYNC != 0, needs_fsync.contains(&true));
    }
}

/// Replies keep their order, and blocking commands are rejected.
#[test]
fn a_follower_with_a_full_disk_proxies_to_the_leader() {
    let mut state = SequencerState::without_pipelining(7);
    state.degraded_reason = Some(Unavailable::DiskFull("full".to_string()));
    state.set_raft_status(RaftStatus {
        term: 1,
        role: RaftRole::Follower { leader: 9 },
    });
    let leader = Sequencer::new(9, Parker::new(Doorbell::new().unwrap()));
    state.submit(set_blpop_get_batch(1), 1);
    state.submit(set_blpop_get_batch(2), 1);
    state.prepare_call_to_leader(2);
    let call = state.proxy.take_call().unwrap();
    assert_eq!(call.leader, 9);
    let request = state.proxy.request(call.call_id).to_bytes();
    state.submit(set_blpop_get_batch(3), 3);
    state.prepare_call_to_leader(3);

    // The leader gets one batch, without the blocking commands.
    let mut response = leader
        .submit_proxied_request(request.clone(), None)
        .unwrap();
    let local = leader.state.borrow_mut().queue.pop().unwrap().origin;
    assert_eq!((local.core, local.callers.len()), (REMOTE_ORIGIN_CORE, 4));
    for caller in local.callers.iter().rev() {
        assert_eq!(response.try_recv(), Ok(None));
        leader.on_proxied_reply(caller, vec![b'0' + caller.seq as u8]);
    }
    let response = response.try_recv().unwrap().flatten().unwrap();
    state.on_proxy_done(
        call.call_id,
        Outcome::Done(decode_replies(response).unwrap()),
        4,
    );
    let answered = state
        .output
        .queued()
        .drain(..)
        .map(|outgoing| match outgoing {
            Outgoing::RepliesFromLeader(local, proxy_replies) => {
                let replies = proxy_replies.replies.iter();
                let replies = replies.map(|reply| reply.as_ref().map_or(b'-', |reply| reply[0]));
                (local.callers[0].client, replies.collect())
            }
            _ => panic!("expected replies"),
        });
    let answered: Vec<(u64, Vec<u8>)> = answered.collect();
    assert_eq!(answered, [(1, b"0-1".to_vec()), (2, b"2-3".to_vec())]);

    // A rejected call is retried; one with an unknown outcome is not.
    for end in [Outcome::Refused, Outcome::Unknown] {
        state.prepare_call_to_leader(1000);
        let call = state.proxy.take_call().unwrap();
        assert!(state.output.queued().is_empty());
        state.on_proxy_done(call.call_id, end, 4);
    }
    let Some(Outgoing::FailBatch(local, Unavailable::Uncertain)) =
        state.output.queued().pop_front()
    else {
        panic!("expected an uncertain outcome");
    };
    assert_eq!(local.callers[0].client, 3);
    assert!(state.queue.is_empty() && state.proxy.is_idle());

    // A deposed leader passes the requests that were proxied to it on to the new leader.
    let mut response = leader
        .submit_proxied_request(request.clone(), None)
        .unwrap();
    let local = leader.state.borrow_mut().queue.pop().unwrap().origin;
    let proxy_replies = ProxyReplies {
        index: 1,
        replies: vec![Some(Bytes::from_static(b"+")), None, None, None],
        reason: Unavailable::Loading,
        writes: Bytes::new(),
    };
    leader.on_proxied_batch_relayed(&local, &proxy_replies);
    let response = response.try_recv().unwrap().flatten().unwrap();
    assert_eq!(response[..8], proxy_replies.index.to_le_bytes());
    assert!(response[8..].starts_with(b"\x01\0\0\0+"));
    assert!(response.ends_with(b"in memory\r\n"));

    // Truncated requests are rejected.
    for len in 0..request.len() {
        assert!(
            leader
                .submit_proxied_request(request.slice(..len), None)
                .is_none()
        );
    }
}

#[test]
fn internal_entries_are_synced_unless_a_client_recently_wrote_without_fsync() {
    let write = |client| {
        let mut submission = numbered_batch(0);
        submission.local.callers.push(Caller {
            client,
            ..internal_caller(0)
        });
        submission
    };
    let mut state = SequencerState::without_pipelining(7);
    // Builds an entry with a write of `client`, or with only a digest request if that is `None`.
    let mut is_synced = |client: Option<u64>, now_ms| {
        state.queue = BatchQueue::new(7);
        state.schedule.polled_ms = now_ms;
        match client {
            Some(client) => state.submit(write(client), now_ms),
            None => state
                .batcher
                .request_digest(DigestRequest::from_u64(0).unwrap()),
        }
        state.build_entry(0).unwrap().sync
    };
    assert!(is_synced(Some(INTERNAL_CLIENT), 1) && is_synced(None, 1));
    assert!(!is_synced(Some(5), 10));
    let end_ms = 10 + INTERNAL_ENTRY_NO_FSYNC_MS;
    assert!(!is_synced(Some(INTERNAL_CLIENT), end_ms - 1) && !is_synced(None, end_ms - 1));
    assert!(is_synced(Some(INTERNAL_CLIENT), end_ms) && is_synced(None, end_ms));
}
