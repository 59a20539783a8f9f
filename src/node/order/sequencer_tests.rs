//! Batches through a sequencer, without a group.

use std::cell::RefCell;

use bytes::Bytes;
use futures::channel::oneshot;

use crate::command::{by_name, mutation};
use crate::error::Unavailable;
use crate::limits::{ENTRY_BYTES_SOFT, ENTRY_PARTS_MAX, FORWARD_DEPOSED_MS, UNSYNCED_GRACE_MS};
use crate::log::Position;
use crate::node::order::submission::{Submission, nobodys};
use crate::node::raft_status::{Authority, Proposer, RaftStatus};
use crate::resp::Protocol;
use crate::rt::{Doorbell, Parker};
use crate::shard::{Caller, Local, NOBODY};

use super::entry::{self, BatchName, HEAD_BYTES};
use super::forward::{Foreign, ForeignAnswer, Forwarded};
use super::proxied::ELSEWHERE;
use super::proxy::{Answers, ProxyEnd, Proxying};
use super::queue::Taker;
use super::sequencer::{Outgoing, Sequencer, State};

/// A group that takes everything, and what it took.
#[derive(Default)]
struct Taken(RefCell<Vec<(u64, Bytes)>>);

impl Proposer for Taken {
    fn standing(&self) -> RaftStatus {
        RaftStatus {
            term: 1,
            authority: Authority::Alone,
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

/// What batch `number` writes: one in eight does, the others only read.
fn written(number: usize) -> Vec<u8> {
    if number.is_multiple_of(8) {
        vec![number as u8]
    } else {
        Vec::new()
    }
}

fn batch(number: usize) -> Submission {
    let mut commands = Vec::new();
    if number.is_multiple_of(8) {
        commands.resize(HEAD_BYTES, 0);
        commands.extend(written(number));
    }
    Submission {
        commands,
        local: Local {
            origin: number,
            ..Local::default()
        },
        ..Submission::default()
    }
}

/// What a restart reads of an entry is what its proposer handed over, however many batches
/// piled up behind a disk that stood still; and each batch is answered in its place.
#[test]
fn entries_read_back_however_many_batches_wait() {
    for batches in [1, 2, 3, ENTRY_PARTS_MAX, 70_000] {
        let (mut state, group) = (State::unpipelined(7), Taken::default());
        for number in 0..batches {
            state.submit(batch(number), 1);
        }
        state.look(group.standing());
        let (mut read, mut answered, mut index) = (Vec::new(), Vec::new(), 0);
        while state.propose(&group) {
            for (tag, payload) in group.0.take() {
                let parts = entry::parts(&payload).unwrap();
                assert!(parts.len() <= ENTRY_PARTS_MAX);
                read.extend(
                    parts
                        .iter()
                        .map(|(_, range)| payload[range.clone()].to_vec()),
                );
                index += 1;
                let position = Position {
                    term: 1,
                    leader: 7,
                    index,
                };
                state.committed(position, Some(tag), payload);
            }
            for outgoing in state.outgoing.drain(..) {
                if let Outgoing::Deliver(delivery) = outgoing {
                    let locals = delivery.parts.iter().flat_map(|part| &part.local);
                    answered.extend(locals.map(|local| local.origin));
                }
            }
        }
        let handed: Vec<Vec<u8>> = (0..batches).step_by(8).map(written).collect();
        assert!(read == handed, "{batches} batches");
        assert!(answered.iter().copied().eq(0..batches), "{batches} batches");
    }
}

/// A checkpoint of another node may hold a batch that was sent: it is neither sent again nor said
/// to have failed. What was not sent goes on.
#[test]
fn what_a_checkpoint_may_hold_is_uncertain() {
    let (mut state, group) = (State::unpipelined(7), Taken::default());
    let authority = Authority::Leader { has_quorum: true };
    let standing = RaftStatus { term: 1, authority };
    for number in [0, 8, 1] {
        state.submit(batch(number), 1);
    }
    state.look(standing);
    assert!(state.propose(&group));
    // The lead was lost, and with it what was known of the first two.
    let (tag, _) = group.0.take()[0];
    for number in [16, 3] {
        state.submit(batch(number), 1);
    }
    state.pass_over(Position {
        term: 5,
        leader: 9,
        index: 1000,
    });
    let refused = state.outgoing.drain(..).map(|outgoing| match outgoing {
        Outgoing::Refuse(local, why) => (local.origin, why),
        _ => panic!("nothing was applied"),
    });
    let refused: Vec<(usize, Unavailable)> = refused.collect();
    let uncertain = |number| (number, Unavailable::Uncertain);
    assert_eq!(refused, [uncertain(0), uncertain(8)]);
    state.failed(tag, &Unavailable::Uncertain);
    assert!(state.propose(&group), "what waited is proposed");
    let sent = group.0.take();
    let [(_, payload)] = &sent[..] else {
        panic!("one entry");
    };
    let parts = entry::parts(payload).unwrap();
    assert!(
        parts
            .iter()
            .map(|(_, range)| payload[range.clone()].to_vec())
            .eq([written(16)])
    );
}

/// A leader that hangs answers no call; its successor is asked at once, and what the hung one may
/// have logged is known by its successor's first entry.
#[test]
fn nobody_waits_for_a_leader_of_an_older_term() {
    let mut state = State::unpipelined(7);
    let follower = |term, leader| RaftStatus {
        term,
        authority: Authority::Follower { leader },
    };
    state.look(follower(1, 8));
    state.submit(batch(8), 1);
    state.prepare_forward(1);
    let hung = state.take_forward().unwrap();
    state.submit(batch(1), 1);
    let asked = state.take_round(1).unwrap();
    state.look(follower(2, 9));
    // Not yet: it may be in the log.
    state.prepare_forward(2);
    assert!(state.take_forward().is_none());
    assert!(state.take_round(2).is_some_and(|round| round != asked));
    state.skipped(Position {
        term: 2,
        leader: 9,
        index: 1,
    });
    state.prepare_forward(3);
    let again = state.take_forward().unwrap();
    assert_eq!((again.leader, again.term), (9, 2));
    assert_eq!(entry::parts(&again.batches).unwrap().len(), 1);
    // What the hung one says late changes nothing.
    state.forward_ended(hung.call, &Forwarded::Unknown, 4);
    state.round_ended(asked, Some(1), 4);
    state.prepare_forward(100);
    assert!(state.take_forward().is_none());
    assert!(state.outgoing.is_empty());
}

/// A read index may be that of an uncommitted entry, which the next leader's log never reaches.
#[test]
fn a_read_index_of_an_older_term_is_requested_again() {
    let mut state = State::unpipelined(7);
    let follower = |term, leader| RaftStatus {
        term,
        authority: Authority::Follower { leader },
    };
    state.look(follower(1, 8));
    state.submit(batch(1), 1);
    let first = state.take_round(1).unwrap();
    state.round_ended(first, Some(105), 1);
    state.look(follower(2, 9));
    state.skipped(Position {
        term: 2,
        leader: 9,
        index: 101,
    });
    assert!(state.outgoing.is_empty());
    let second = state.take_round(2).unwrap();
    state.round_ended(second, Some(101), 2);
    assert!(matches!(state.outgoing.front(), Some(Outgoing::Deliver(_))));
}

#[test]
fn large_writes_of_others_do_not_extend_the_timeout_of_a_lost_batch() {
    let mut state = State::unpipelined(7);
    state.look(RaftStatus {
        term: 1,
        authority: Authority::Follower { leader: 8 },
    });
    state.submit(batch(8), 1);
    state.prepare_forward(1);
    let lost = state.take_forward().unwrap();
    state.forward_ended(lost.call, &Forwarded::Unknown, 2);
    state.submit(batch(16), 2);
    let now_ms = 2 * crate::limits::BATCH_PATIENCE_MS;
    state.large_ms = now_ms;
    state.give_up(now_ms);
    assert!(matches!(
        state.outgoing.make_contiguous(),
        [Outgoing::Refuse(_, Unavailable::Uncertain)]
    ));
    state.prepare_forward(now_ms);
    assert!(state.take_forward().is_some(), "the next write is sent");
}

/// Node 7's own batches, and those of node 8, its follower.
const OWN: u64 = 7;
const OTHER: u64 = 8;

/// A leader whose clients, and those of a follower, write batches of so many bytes, each the next as
/// soon as the last was taken: `waiting` of them at a time.
fn lead_under_load(own: (usize, usize), other: (usize, usize), entries: usize) -> Vec<Vec<Wrote>> {
    let (mut state, group) = (State::unpipelined(OWN), Taken::default());
    let authority = Authority::Leader { has_quorum: true };
    state.look(RaftStatus { term: 1, authority });
    let (mut numbers, mut made) = (0, Vec::new());
    let (mut own_wait, mut others_wait) = (0, 0);
    for index in 1..=entries as u64 {
        for _ in own_wait..own.1 {
            state.submit(
                Submission {
                    commands: vec![0; HEAD_BYTES + own.0],
                    ..Submission::default()
                },
                1,
            );
        }
        for _ in others_wait..other.1 {
            numbers += 1;
            state.submit_foreign(Foreign {
                name: BatchName {
                    node: OTHER,
                    number: numbers,
                },
                commands: vec![0; other.0].into(),
                sync: false,
                term: 1,
                answer: ForeignAnswer::new(oneshot::channel().0, 1),
            });
        }
        (own_wait, others_wait) = (own.1, other.1);
        assert!(state.propose(&group));
        for (tag, payload) in group.0.take() {
            let parts = entry::parts(&payload).unwrap();
            let parts: Vec<Wrote> = parts
                .into_iter()
                .map(|(name, range)| (name.node, range.len()))
                .collect();
            own_wait -= parts.iter().filter(|(node, _)| *node == OWN).count();
            others_wait -= parts.iter().filter(|(node, _)| *node == OTHER).count();
            made.push(parts);
            let position = Position {
                term: 1,
                leader: OWN,
                index,
            };
            state.committed(position, Some(tag), payload);
        }
        state.outgoing.clear();
    }
    made
}

/// The node of a part, and its bytes.
type Wrote = (u64, usize);

/// Clients of the leader and of its followers do not keep each other waiting, whatever they write:
/// within any two entries both come to their turn. An entry larger than its bound holds one batch.
#[test]
fn a_leaders_own_load_and_its_followers_take_turns() {
    const SOFT: usize = ENTRY_BYTES_SOFT;
    const MANY: usize = ENTRY_PARTS_MAX + 1;
    for (own, other) in [
        ((8, 1), (SOFT + 1, 1)),
        ((SOFT + 1, 1), (8, 1)),
        ((600 << 10, 1), (600 << 10, 2)),
        ((SOFT + 1, 2), (SOFT + 1, 2)),
        ((100 << 10, 20), (8, 1)),
        ((8, 1), (100 << 10, 20)),
        ((100 << 10, 20), (SOFT, 2)),
        ((8, MANY), (8, 2)),
        ((8, 2), (8, MANY)),
        ((8, MANY), (8, MANY)),
    ] {
        let made = lead_under_load(own, other, 12);
        for parts in &made {
            let bytes: usize = parts.iter().map(|(_, bytes)| bytes).sum();
            assert!(bytes <= SOFT || parts.len() == 1, "{own:?} {other:?}");
            assert!(parts.len() <= ENTRY_PARTS_MAX, "{own:?} {other:?}");
        }
        for node in [OWN, OTHER] {
            let comes = |parts: &Vec<Wrote>| parts.iter().any(|(of, _)| *of == node);
            let is_fair = made.windows(2).all(|two| two.iter().any(comes));
            assert!(is_fair, "{own:?} {other:?}: node {node} waits");
        }
    }
    // What the leader's own leave of their half is the others'.
    let made = lead_under_load((8, 1), (100 << 10, 20), 12);
    assert!(made.iter().all(|parts| parts.len() == 11), "{made:?}");
}

/// A batch of one write and one read, for connection `client`.
fn commands(client: u64) -> Submission {
    let caller = |seq, read| Caller {
        client,
        seq,
        core: 0,
        read,
        ordered: true,
        protocol: Protocol::Resp3,
    };
    let id = |name: &str| by_name(name.as_bytes()).expect("a command").id;
    let mut batch = Submission::default();
    batch.commands.resize(HEAD_BYTES, 0);
    let key: &[u8] = b"key";
    mutation::write_slices(&mut batch.commands, id("set"), 1, 0, &[key, b"value"]);
    mutation::write_slices(&mut batch.commands, id("blpop"), 1, 0, &[key, b"0"]);
    mutation::write_slices(&mut batch.local.reads, id("get"), 1, 0, &[key]);
    batch.local.callers = vec![caller(0, false), caller(1, false), caller(2, true)];
    batch
}

#[test]
fn a_call_to_a_deposed_leader_does_not_block_the_queue_until_its_timeout() {
    let follower = |leader| Authority::Follower { leader };
    for next in [follower(8), Authority::Leader { has_quorum: true }] {
        let mut state = State::unpipelined(7);
        let look = |state: &mut State, term, authority| state.look(RaftStatus { term, authority });
        state.trouble = Some(Unavailable::NoRoom("full".to_string()));
        look(&mut state, 1, follower(9));
        state.submit(commands(1), 0);
        state.prepare_forward(0);
        state.trouble = None;
        state.give_up(2000);
        look(&mut state, 2, next);
        state.submit(commands(2), 2000);
        for now_ms in [2000, 2000 + FORWARD_DEPOSED_MS] {
            state.give_up(now_ms);
            assert!(state.outgoing.is_empty());
        }
        state.give_up(2001 + FORWARD_DEPOSED_MS);
        assert!(matches!(
            state.outgoing.make_contiguous(),
            [Outgoing::Refuse(local, Unavailable::Uncertain)] if local.callers[0].client == 1
        ));
        assert_eq!(state.queue.run(Taker::Group, usize::MAX, 8).batches, 1);
    }
}

#[test]
fn a_read_behind_a_proxied_write_waits_for_a_later_read_index() {
    let at = |index| Position {
        term: 1,
        leader: 9,
        index,
    };
    for round_ends_first in [true, false] {
        let mut state = State::unpipelined(7);
        state.trouble = Some(Unavailable::Loading);
        state.look(RaftStatus {
            term: 1,
            authority: Authority::Follower { leader: 9 },
        });
        state.submit(commands(1), 0);
        state.prepare_forward(0);
        let call = state.proxying.as_mut().and_then(Proxying::take).unwrap();

        // The node catches up to index 5 while the leader has yet to commit the write, at index 6.
        state.trouble = None;
        state.skipped(at(5));
        state.submit(batch(1), 1);
        let early = state.take_round(1).unwrap();
        if round_ends_first {
            state.round_ended(early, Some(5), 2);
        }
        let answer = [&6u64.to_le_bytes()[..], &b"\x01\0\0\0+".repeat(2)].concat();
        state.proxy_ended(call.call, ProxyEnd::Done(answer.into()), 3);
        if !round_ends_first {
            state.round_ended(early, Some(5), 4);
        }
        state.deliver_reads();
        assert!(matches!(
            state.outgoing.make_contiguous(),
            [Outgoing::Answer(..)]
        ));

        let late = state.take_round(5).unwrap();
        state.round_ended(late, Some(6), 6);
        state.skipped(at(6));
        assert!(matches!(
            state.outgoing.make_contiguous(),
            [_, Outgoing::Deliver(read)] if read.index == 6
        ));
    }
}

#[test]
fn a_proxied_outcome_overtakes_the_apply_backlog_but_no_local_batch() {
    let replies = [&9u64.to_le_bytes()[..], &b"\x01\0\0\0+".repeat(4)].concat();
    for end in [ProxyEnd::Done(replies.into()), ProxyEnd::Unknown] {
        let mut state = State::unpipelined(7);
        state.trouble = Some(Unavailable::Loading);
        state.look(RaftStatus {
            term: 1,
            authority: Authority::Follower { leader: 9 },
        });
        let commit_remote_batch = |state: &mut State, index| {
            let mut writer = entry::EntryWriter::new(1, 1);
            writer.push(entry::LEADER, b"x");
            let position = Position {
                index,
                ..Position::default()
            };
            state.committed(position, None, writer.seal(0, 0));
        };
        commit_remote_batch(&mut state, 1);
        let mut stale_read = batch(1);
        stale_read.at_once = true;
        state.submit(stale_read, 0);
        commit_remote_batch(&mut state, 2);
        commit_remote_batch(&mut state, 3);
        state.submit(commands(2), 0);
        state.submit(commands(3), 0);
        state.prepare_forward(0);
        let call = state.proxying.as_mut().and_then(Proxying::take).unwrap();
        state.proxy_ended(call.call, end, 1);

        let order = state.outgoing.iter().map(|outgoing| match outgoing {
            Outgoing::Deliver(read) if read.payload.is_empty() => "read".into(),
            Outgoing::Deliver(entry) => format!("entry {}", entry.index),
            Outgoing::Answer(local, _)
            | Outgoing::Refuse(local, _)
            | Outgoing::Release(local, _) => {
                format!("client {}", local.callers[0].client)
            }
        });
        assert_eq!(
            Vec::from_iter(order).join(", "),
            "entry 1, read, client 2, client 3, entry 2, entry 3"
        );
    }
}

/// A node without room has the leader serve its clients, in their order, and refuses what only it could.
#[test]
fn a_leader_serves_for_a_node_without_room() {
    let mut state = State::unpipelined(7);
    state.trouble = Some(Unavailable::NoRoom("full".to_string()));
    state.look(RaftStatus {
        term: 1,
        authority: Authority::Follower { leader: 9 },
    });
    let leader = Sequencer::new(9, Parker::new(Doorbell::new().unwrap()));
    state.submit(commands(1), 1);
    state.submit(commands(2), 1);
    state.prepare_forward(2);
    let call = state.proxying.as_mut().and_then(Proxying::take).unwrap();
    assert_eq!(call.leader, 9);
    state.submit(commands(3), 3);
    state.prepare_forward(3);

    // There it is one batch, without the command that waits.
    let mut answer = leader.take_guests(call.request.clone()).unwrap();
    let local = leader.state.borrow_mut().queue.pop().unwrap().local;
    assert_eq!((local.origin, local.callers.len()), (ELSEWHERE, 4));
    for caller in local.callers.iter().rev() {
        assert_eq!(answer.try_recv(), Ok(None));
        leader.guest_answered(caller, vec![b'0' + caller.seq as u8]);
    }
    let answer = answer.try_recv().unwrap().flatten().unwrap();
    state.proxy_ended(call.call, ProxyEnd::Done(answer), 4);
    let answered = state.outgoing.drain(..).map(|outgoing| match outgoing {
        Outgoing::Answer(local, answers) => {
            let replies = answers.replies.iter();
            let replies = replies.map(|reply| reply.as_ref().map_or(b'-', |reply| reply[0]));
            (local.callers[0].client, replies.collect())
        }
        _ => panic!("it was answered"),
    });
    let answered: Vec<(u64, Vec<u8>)> = answered.collect();
    assert_eq!(answered, [(1, b"0-1".to_vec()), (2, b"2-3".to_vec())]);

    // What was refused goes again; what may have been done does not.
    for end in [ProxyEnd::Refused, ProxyEnd::Unknown] {
        state.prepare_forward(1000);
        let call = state.proxying.as_mut().and_then(Proxying::take).unwrap();
        assert!(state.outgoing.is_empty());
        state.proxy_ended(call.call, end, 4);
    }
    let Some(Outgoing::Refuse(local, Unavailable::Uncertain)) = state.outgoing.pop_front() else {
        panic!("nobody knows");
    };
    assert_eq!(local.callers[0].client, 3);
    assert!(state.queue.is_empty() && state.proxying.is_none());

    // One that leads no more has its own guests served by another.
    let mut answer = leader.take_guests(call.request.clone()).unwrap();
    let local = leader.state.borrow_mut().queue.pop().unwrap().local;
    let answers = Answers {
        index: 1,
        replies: vec![Some(Bytes::from_static(b"+")), None, None, None],
        why: Unavailable::Loading,
    };
    leader.guests_answered(&local, &answers);
    let answer = answer.try_recv().unwrap().flatten().unwrap();
    assert_eq!(answer[..8], answers.index.to_le_bytes());
    assert!(answer[8..].starts_with(b"\x01\0\0\0+"));
    assert!(answer.ends_with(b"in memory\r\n"));

    // What is cut, or may wait, is not taken.
    for cut in 0..call.request.len() {
        assert!(leader.take_guests(call.request.slice(..cut)).is_none());
    }
}

#[test]
fn entries_without_a_client_write_are_synced_unless_a_client_just_wrote_below_high() {
    let write = |client| {
        let mut submission = batch(0);
        submission.local.callers.push(Caller {
            client,
            ..nobodys(0)
        });
        submission
    };
    let mut state = State::unpipelined(7);
    // `None` stands for a digest.
    let mut is_synced = |client: Option<u64>, now_ms| {
        state.queue = Default::default();
        state.turned_ms = now_ms;
        match client {
            Some(client) => state.submit(write(client), now_ms),
            None => state.digest_due = crate::keyspace::OrderSlice::of_code(0),
        }
        state.form_entry(0).unwrap().1
    };
    assert!(is_synced(Some(NOBODY), 1) && is_synced(None, 1));
    assert!(!is_synced(Some(5), 10));
    let end_ms = 10 + UNSYNCED_GRACE_MS;
    assert!(!is_synced(Some(NOBODY), end_ms - 1) && !is_synced(None, end_ms - 1));
    assert!(is_synced(Some(NOBODY), end_ms) && is_synced(None, end_ms));
}
