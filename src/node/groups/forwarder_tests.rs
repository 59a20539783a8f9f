//! Tests the ordering and retries of commands that are forwarded to other Raft groups, without a network. A *call* is
//! one RPC to a group's leader.

use bytes::Bytes;

use crate::base::config::Durability;
use crate::base::error::ErrorCode;
use crate::base::limits::{
    DEPOSED_LEADER_TIMEOUT_MS, FORWARD_REPLY_BYTES_SOFT, FORWARD_RPCS_IN_FLIGHT_MAX,
    NO_QUORUM_TIMEOUT_MS, OVERDUE_FORWARD_TIMEOUT_MS,
};
use crate::base::slot::{Placement, SlotRange};
use crate::base::slot_owners::{Claim, SlotOwners};
use crate::base::slot_set::SlotSet;
use crate::command::{by_name, mutation};
use crate::net::resp::Protocol;
use crate::node::cluster::group_map::tests::group_led_by;
use crate::node::cluster::group_map::{GroupMap, LocalPause};
use crate::node::order::remote::{Outcome, RemoteReplies};
use crate::shard::{Caller, CallerPath, ForwardedCommand, Handback};

use super::forwarder::Forwarder;

struct Harness {
    forwarder: Forwarder,
    map: GroupMap,
    now_ms: u64,
    is_overdue: bool,
    returned_by_group: Option<Handback>,
}

impl Harness {
    /// Creates two groups, with slots 0..100 and 100..16384, led by nodes 1 and 2. A group's id is its first slot.
    fn new() -> Harness {
        let mut map = GroupMap::default();
        map.merge(group_led_by(0..100, 1, 0));
        map.merge(group_led_by(100..16384, 2, 0));
        let forwarder = Forwarder::default();
        Harness {
            forwarder,
            map,
            now_ms: 0,
            is_overdue: false,
            returned_by_group: None,
        }
    }

    /// Queues a fake command. Lower-case text is a read, upper-case text a write. An empty command requests a `MOVED`
    /// reply.
    fn push(&mut self, client: u64, slot: u16, command: &str) {
        let is_read = command.starts_with(char::is_lowercase);
        self.push_encoded(client, slot, command.into(), is_read);
    }

    /// Queues a write that may allocate much, for slot 200.
    fn push_copy(&mut self, client: u64) {
        let mut command = Vec::new();
        mutation::write_slices(&mut command, by_name(b"copy").unwrap().id, 200, 0, &[]);
        self.push_encoded(client, 200, command, false);
    }

    /// Takes the next calls, each with its id and its number of commands.
    fn take_call_sizes(&mut self) -> (Vec<u64>, Vec<u8>) {
        let ids = self.take_calls().0;
        let sizes = ids
            .iter()
            .map(|id| self.forwarder.request(*id).to_bytes()[1]);
        let sizes = sizes.collect();
        (ids, sizes)
    }

    fn push_encoded(&mut self, client: u64, slot: u16, command: Vec<u8>, is_read: bool) {
        let forward = ForwardedCommand {
            caller: Caller {
                client,
                seq: 0,
                core: 0,
                is_read,
                path: CallerPath::Ordered,
                protocol: Protocol::Resp2,
            },
            placement: Placement::Slot(slot),
            command,
            durability: Durability::High,
            returned_by_group: self.returned_by_group,
        };
        self.forwarder
            .push(forward, self.is_overdue, &self.map, self.now_ms);
    }

    /// Takes the next calls. Returns their ids, and each call rendered as `group:commands`. Leader lookups complete at
    /// once.
    fn take_calls(&mut self) -> (Vec<u64>, Vec<String>) {
        let leader_of = |id| self.map.leader(id).map(|one| (one.id, one.address.clone()));
        let (mut calls, leaderless) = self.forwarder.take_calls(&self.map, leader_of, self.now_ms);
        leaderless
            .iter()
            .for_each(|(id, _)| self.forwarder.on_lookup_done(*id));
        calls.extend(
            self.forwarder
                .take_calls(&self.map, leader_of, self.now_ms)
                .0,
        );
        let rendered = calls.iter().map(|call| {
            let letters = self
                .forwarder
                .request(call.id)
                .to_bytes()
                .into_iter()
                .filter(u8::is_ascii_alphabetic);
            (
                call.id,
                format!(
                    "{}:{}",
                    call.group,
                    letters.map(char::from).collect::<String>()
                ),
            )
        });
        rendered.unzip()
    }

    /// Queues a write to slot 5 that this node's group, 0, has declined at its first pause.
    fn push_declined(&mut self) {
        self.returned_by_group = Some(Handback {
            group: 0,
            pause_count: 1,
        });
        self.push(1, 5, "A");
    }

    /// This node's log has had `count` pauses of slot 5. The last one has ended unless `is_paused`.
    fn apply_pause(&mut self, count: u64, is_paused: bool) {
        let slots = SlotSet::from(SlotRange {
            start: 5,
            end: 5 + u16::from(is_paused),
        });
        self.map.set_local_pause(LocalPause {
            group: 0,
            slots,
            count,
        });
        self.forwarder.schedule_poll();
    }

    /// Slot 5 is known to have gone to group 100.
    fn learn_of_handover(&mut self) {
        let slots = SlotSet::from(SlotRange { start: 5, end: 6 });
        self.map.merge_owners(&SlotOwners::with_claim(
            &slots,
            Claim {
                owner: 100,
                epoch: 1,
            },
        ));
        self.forwarder.schedule_poll();
    }

    /// Asserts that nothing is sent, and that the declined command goes back to its connection's core.
    fn assert_command_is_returned(&mut self) {
        assert!(self.take_calls().1.is_empty());
        let [reply] = &self.forwarder.take_replies()[..] else {
            panic!("not one reply");
        };
        let command = reply.returned_command.as_ref().unwrap();
        assert!(command.command == b"A" && command.returned_by_group.is_none());
        assert!(matches!(&reply.result, Err(reason) if reason.code() == ErrorCode::TryAgain));
    }

    /// Ends a call for lack of room, and the backoff after it.
    fn refuse_for_memory(&mut self, id: u64, needs: &[u8]) {
        assert!(self.forwarder.on_no_room(id, needs, &self.map).is_some());
        self.forwarder.end_backoff(id);
    }

    fn complete_call(&mut self, id: u64, replies: &[&'static str]) {
        let replies = replies.iter().map(|reply| Bytes::from(*reply)).collect();
        self.forwarder.on_call_done(
            id,
            Outcome::Done(RemoteReplies { index: 7, replies }),
            &self.map,
        );
    }

    fn advance_time(&mut self, after_ms: u64) {
        self.now_ms += after_ms;
        let leader_of = |id| self.map.leader(id).map(|one| one.id);
        self.forwarder.expire(&self.map, leader_of, self.now_ms);
    }

    fn take_replies(&mut self) -> Vec<String> {
        let replies = self.forwarder.take_replies().into_iter();
        replies
            .map(|one| match one.result {
                Ok(reply) => String::from_utf8_lossy(&reply).trim().to_string(),
                Err(reason) => format!("-{reason}"),
            })
            .collect()
    }
}

#[test]
fn forwarded_call_in_flight_blocks_only_the_connections_with_commands_in_it() {
    let mut harness = Harness::new();
    harness.push(1, 200, "A");
    let (first, _) = harness.take_calls();
    harness.push(1, 200, "B");
    harness.push(2, 200, "C");
    harness.push(1, 5, "D");
    assert_eq!(harness.take_calls().1, ["0:D", "100:C"]);
    harness
        .forwarder
        .on_call_done(first[0], Outcome::Refused, &harness.map);
    assert_eq!(harness.take_calls().1, ["100:AB"]);
}

#[test]
fn lack_of_room_shrinks_the_calls_and_holds_up_only_the_growing_writes() {
    let mut harness = Harness::new();
    (0..8).for_each(|_| harness.push_copy(1));
    harness.push_copy(2);
    let (refused, sizes) = harness.take_call_sizes();
    assert_eq!(sizes, [9]);
    harness.refuse_for_memory(refused[0], &[1, 1, 1, 1, 1, 1, 1, 1, 0]);
    harness.push(3, 200, "A");
    let (refused, sizes) = harness.take_call_sizes();
    assert_eq!(sizes, [2, 4]);
    harness.refuse_for_memory(refused[1], &[1; 4]);
    for count in [2, 4, 2] {
        let (ids, sizes) = harness.take_call_sizes();
        assert_eq!(sizes, [count]);
        harness.complete_call(ids[0], &vec![":1"; count.into()]);
    }
    assert_eq!(harness.take_replies().len(), 8);
}

#[test]
fn a_long_wait_for_memory_leaves_the_whole_timeout_for_an_election() {
    let mut harness = Harness::new();
    harness.push_copy(1);
    harness.push(1, 200, "A");
    for _ in 0..5 {
        let (ids, _) = harness.take_calls();
        harness.advance_time(NO_QUORUM_TIMEOUT_MS / 2);
        harness.refuse_for_memory(ids[0], &[1, 0]);
    }
    for _ in 0..2 {
        let (ids, _) = harness.take_calls();
        (harness.forwarder).on_call_done(ids[0], Outcome::Refused, &harness.map);
        harness.advance_time(100);
    }
    assert!(harness.take_replies().is_empty());
    assert_eq!(harness.take_call_sizes().1, [2]);
}

#[test]
fn queued_commands_keep_their_order_when_a_split_moves_their_slot() {
    let mut harness = Harness::new();
    harness.push(1, 9000, "A");
    harness.push(1, 200, "B");
    let (first, _) = harness.take_calls();
    harness.push(1, 9000, "C");
    harness.map.merge(group_led_by(8000..16384, 3, 0));
    harness.push(1, 9000, "D");
    assert!(harness.take_calls().1.is_empty());
    harness.complete_call(first[0], &["", "+OK"]);
    assert_eq!(harness.take_calls().1, ["8000:ACD"]);
    assert_eq!(harness.take_replies(), ["+OK"]);
}

#[test]
fn declined_command_follows_the_handover_of_its_pause() {
    let mut harness = Harness::new();
    harness.push_declined();
    assert!(harness.take_calls().1.is_empty());
    harness.apply_pause(1, true);
    harness.learn_of_handover();
    assert!(
        harness.take_calls().1.is_empty(),
        "gossip is ahead of the log"
    );
    harness.apply_pause(1, false);
    assert_eq!(harness.take_calls().1, ["100:A"]);
}

#[test]
fn declined_command_is_returned_when_its_slot_resumes() {
    let mut harness = Harness::new();
    harness.apply_pause(1, true);
    harness.push_declined();
    harness.apply_pause(1, false);
    harness.assert_command_is_returned();
}

#[test]
fn declined_command_is_returned_when_only_a_later_pause_hands_over() {
    let mut harness = Harness::new();
    harness.apply_pause(1, true);
    harness.push_declined();
    harness.apply_pause(2, false);
    harness.learn_of_handover();
    harness.assert_command_is_returned();
}

#[test]
fn only_forwarded_reads_are_retried_when_the_target_leader_changes() {
    let mut harness = Harness::new();
    harness.push(1, 200, "a");
    harness.push(1, 200, "B");
    harness.push(2, 200, "c");
    let (first, _) = harness.take_calls();
    harness.map.merge(group_led_by(100..16384, 4, 0));
    harness.advance_time(1);
    assert!(harness.take_replies().is_empty());
    harness.advance_time(DEPOSED_LEADER_TIMEOUT_MS + 1);
    assert_eq!(
        harness.take_replies(),
        ["-UNCERTAIN the write may or may not have been applied"; 2]
    );
    assert_eq!(harness.take_calls().1, ["100:c"]);
    harness.complete_call(first[0], &["+late"; 3]);
    assert!(harness.take_replies().is_empty());
}

#[test]
fn an_abandoned_read_that_has_timed_out_is_not_sent_to_the_same_leader_again() {
    for (leader, waited_ms, is_retried) in [
        (2, NO_QUORUM_TIMEOUT_MS, true),
        (2, NO_QUORUM_TIMEOUT_MS + 1, false),
        (4, NO_QUORUM_TIMEOUT_MS + 1, true),
    ] {
        let mut harness = Harness::new();
        harness.push(1, 200, "a");
        let (calls, _) = harness.take_calls();
        harness.map.merge(group_led_by(100..16384, leader, 0));
        harness.now_ms += waited_ms;
        harness
            .forwarder
            .abandon_call(calls[0], &harness.map, harness.now_ms);
        assert_eq!(harness.take_calls().0.len(), usize::from(is_retried));
        assert_eq!(harness.take_replies().len(), usize::from(!is_retried));
    }
}

#[test]
fn commands_for_a_leaderless_group_time_out_or_are_redirected_to_its_next_leader() {
    let mut harness = Harness::new();
    harness.map.invalidate_leader(100, 2);
    harness.push(1, 200, "A");
    harness.push(2, 5, "B");
    assert_eq!(harness.take_calls().1, ["0:B"]);
    harness.advance_time(NO_QUORUM_TIMEOUT_MS);
    harness.push(3, 300, "");
    harness.advance_time(1);
    assert_eq!(
        harness.take_replies(),
        ["-CLUSTERDOWN no leader is known for slots 100-16383"]
    );
    harness.map.merge(group_led_by(100..16384, 4, 0));
    harness.forwarder.on_lookup_done(100);
    assert!(harness.take_calls().1.is_empty());
    assert_eq!(harness.take_replies(), ["-MOVED 300 10.0.1.4:7000"]);
}

#[test]
fn queued_command_times_out_even_if_no_timer_tick_occurs_during_a_leader_lookup() {
    for has_refusing_leader in [false, true] {
        let mut harness = Harness::new();
        if !has_refusing_leader {
            harness.map.invalidate_leader(100, 2);
        }
        harness.push(1, 200, "A");
        let mut calls = Vec::new();
        while harness.now_ms <= NO_QUORUM_TIMEOUT_MS {
            assert!(harness.take_replies().is_empty());
            harness.forwarder.on_lookup_done(100);
            harness.advance_time(100);
            for id in calls {
                harness
                    .forwarder
                    .on_call_done(id, Outcome::Refused, &harness.map);
            }
            calls = harness.take_calls().0;
        }
        assert_eq!(
            harness.take_replies(),
            ["-CLUSTERDOWN no leader is known for slots 100-16383"]
        );
    }
}

#[test]
fn overdue_commands_fail_early_only_while_their_group_is_down() {
    const REFUSAL: &str = "-CLUSTERDOWN no leader is known for slots 100-16383";
    let mut harness = Harness::new();
    harness.map.invalidate_leader(100, 2);
    harness.push(1, 200, "A");
    harness.is_overdue = true;
    harness.push(2, 200, "B");
    harness.push(2, 5, "C");
    assert_eq!(harness.take_calls().1, ["0:C"]);
    harness.advance_time(OVERDUE_FORWARD_TIMEOUT_MS + 1);
    assert_eq!(harness.take_replies(), [REFUSAL]);
    harness.push(2, 200, "D");
    assert_eq!(harness.take_replies(), [REFUSAL]);

    harness.map.merge(group_led_by(100..16384, 4, 0));
    harness.forwarder.on_lookup_done(100);
    let (ids, calls) = harness.take_calls();
    assert_eq!(calls, ["100:A"]);
    harness.complete_call(ids[0], &["+OK"]);
    harness.push(2, 200, "E");
    assert_eq!(harness.take_calls().1, ["100:E"]);
}

#[test]
fn a_stall_restarts_the_timeouts_but_a_series_of_them_hides_no_outage() {
    let mut harness = Harness::new();
    harness.map.invalidate_leader(100, 2);
    harness.push(1, 200, "A");
    let mut stall_count = 0;
    while harness.take_replies().is_empty() {
        assert!(stall_count < 4);
        stall_count += 1;
        harness.now_ms += 2 * NO_QUORUM_TIMEOUT_MS;
        (harness.forwarder).restart_timeouts(&harness.map, harness.now_ms);
        for _ in 0..10 {
            harness.take_calls();
            harness.advance_time(100);
        }
    }
    assert!(stall_count > 1);
}

#[test]
fn a_deferred_read_is_repeated_with_the_later_reads_of_its_connection() {
    let mut harness = Harness::new();
    for (client, command) in [(1, "a"), (1, "b"), (2, "c"), (1, "d"), (3, "e")] {
        harness.push(client, 200, command);
    }
    let (ids, _) = harness.take_calls();
    harness.complete_call(ids[0], &["+a", "D", "+c", "+old", "D"]);
    assert_eq!(harness.take_replies(), ["+a", "+c"]);
    assert_eq!(harness.take_calls().1, ["100:bde"]);
}

#[test]
fn calls_carry_as_many_reads_as_the_last_replies_leave_room_for() {
    let mut harness = Harness::new();
    let large = "+".repeat(FORWARD_REPLY_BYTES_SOFT / 2).leak();
    harness.push(1, 200, "a");
    let (ids, _) = harness.take_calls();
    harness.complete_call(ids[0], &[large]);
    (0..100).for_each(|client| harness.push(client, 200, "a"));
    let (ids, sizes) = harness.take_call_sizes();
    assert_eq!(sizes, [2; FORWARD_RPCS_IN_FLIGHT_MAX]);
    harness.complete_call(ids[0], &["+a", "+a"]);
    assert_eq!(harness.take_call_sizes().1, [84]);
}

#[test]
fn waiting_behind_large_replies_does_not_count_towards_the_timeout() {
    let mut harness = Harness::new();
    let large = "+".repeat(FORWARD_REPLY_BYTES_SOFT).leak();
    (1..=2).for_each(|client| harness.push(client, 200, "a"));
    let (ids, _) = harness.take_calls();
    harness.advance_time(NO_QUORUM_TIMEOUT_MS - 1);
    harness.complete_call(ids[0], &[large, "D"]);
    let leader_of = |id| (harness.map.leader(id)).map(|one| (one.id, one.address.clone()));
    let (calls, _) = (harness.forwarder).take_calls(&harness.map, leader_of, harness.now_ms);
    assert_eq!(calls[0].since_ms, harness.now_ms);
}
