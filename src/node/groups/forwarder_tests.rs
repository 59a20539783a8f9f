//! The forwarder's order and retries, without a network.

use bytes::Bytes;

use crate::config::Durability;
use crate::limits::{BATCH_PATIENCE_MS, FORWARD_DEPOSED_MS};
use crate::node::cluster::group_map::GroupMap;
use crate::node::cluster::group_map::tests::led;
use crate::resp::Protocol;
use crate::shard::{Caller, Forward};
use crate::slot::Placement;

use super::forwarder::{Forwarder, Outcome};

struct Bench {
    forwarder: Forwarder,
    map: GroupMap,
    now_ms: u64,
}

impl Bench {
    /// Two groups, led by nodes 1 and 2.
    fn new() -> Bench {
        let mut map = GroupMap::default();
        map.merge(led(0..100, 1, 0));
        map.merge(led(100..16384, 2, 0));
        let forwarder = Forwarder::default();
        Bench {
            forwarder,
            map,
            now_ms: 0,
        }
    }

    /// Lower-case commands are reads; an empty one asks for a redirect.
    fn push(&mut self, client: u64, slot: u16, command: &str) {
        let forward = Forward {
            caller: Caller {
                client,
                seq: 0,
                core: 0,
                read: command.starts_with(char::is_lowercase),
                ordered: true,
                protocol: Protocol::Resp2,
            },
            placement: Placement::Slot(slot),
            command: command.into(),
            level: Durability::High,
            frozen_in: None,
        };
        self.forwarder.push(forward, &self.map, self.now_ms);
    }

    /// The ids of the next calls, and each as its group and the letters of its commands. A search for a leader ends at once.
    fn calls(&mut self) -> (Vec<u64>, Vec<String>) {
        let leader_of = |id| self.map.leader(id).map(|one| (one.id, one.address.clone()));
        let (mut calls, sought) = self.forwarder.take_calls(&self.map, leader_of, self.now_ms);
        sought.iter().for_each(|(id, _)| self.forwarder.sought(*id));
        calls.extend(
            self.forwarder
                .take_calls(&self.map, leader_of, self.now_ms)
                .0,
        );
        let shown = calls.iter().map(|call| {
            let letters = call
                .request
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
        shown.unzip()
    }

    fn done(&mut self, id: u64, replies: &[&'static str]) {
        let replies = replies.iter().map(|reply| Bytes::from(*reply)).collect();
        self.forwarder
            .ended(id, Outcome::Done(7, replies), &self.map);
    }

    fn expire(&mut self, after_ms: u64) {
        self.now_ms += after_ms;
        let leader_of = |id| self.map.leader(id).map(|one| one.id);
        self.forwarder.expire(&self.map, leader_of, self.now_ms);
    }

    fn replies(&mut self) -> Vec<String> {
        let replies = self.forwarder.take_replies().into_iter();
        replies
            .map(|one| String::from_utf8_lossy(&one.reply).trim().to_string())
            .collect()
    }
}

#[test]
fn a_call_in_flight_holds_up_only_its_own_connections() {
    let mut bench = Bench::new();
    bench.push(1, 200, "A");
    let (first, _) = bench.calls();
    bench.push(1, 200, "B");
    bench.push(2, 200, "C");
    bench.push(1, 5, "D");
    assert_eq!(bench.calls().1, ["0:D", "100:C"]);
    bench
        .forwarder
        .ended(first[0], Outcome::Refused, &bench.map);
    assert_eq!(bench.calls().1, ["100:AB"]);
}

#[test]
fn commands_follow_their_slot_to_a_new_group_in_order() {
    let mut bench = Bench::new();
    bench.push(1, 9000, "A");
    bench.push(1, 200, "B");
    let (first, _) = bench.calls();
    bench.push(1, 9000, "C");
    bench.map.merge(led(8000..16384, 3, 0));
    bench.push(1, 9000, "D");
    assert!(bench.calls().1.is_empty());
    bench.done(first[0], &["", "+OK"]);
    assert_eq!(bench.calls().1, ["8000:ACD"]);
    assert_eq!(bench.replies(), ["+OK"]);
}

#[test]
fn only_reads_are_repeated_when_a_leader_falls_silent() {
    let mut bench = Bench::new();
    bench.push(1, 200, "a");
    bench.push(1, 200, "B");
    bench.push(2, 200, "c");
    let (first, _) = bench.calls();
    bench.map.merge(led(100..16384, 4, 0));
    bench.expire(1);
    assert!(bench.replies().is_empty());
    bench.expire(FORWARD_DEPOSED_MS + 1);
    assert_eq!(
        bench.replies(),
        ["-UNCERTAIN the write may or may not have been applied"; 2]
    );
    assert_eq!(bench.calls().1, ["100:c"]);
    bench.done(first[0], &["+late"; 3]);
    assert!(bench.replies().is_empty());
}

#[test]
fn a_group_without_a_leader_refuses_after_the_timeout_and_redirects_once_it_has_one() {
    let mut bench = Bench::new();
    bench.map.depose(100, 2);
    bench.push(1, 200, "A");
    bench.push(2, 5, "B");
    assert_eq!(bench.calls().1, ["0:B"]);
    bench.expire(BATCH_PATIENCE_MS);
    bench.push(3, 300, "");
    bench.expire(1);
    assert_eq!(
        bench.replies(),
        ["-CLUSTERDOWN no leader is known for slots 100-16383"]
    );
    bench.map.merge(led(100..16384, 4, 0));
    bench.forwarder.sought(100);
    assert!(bench.calls().1.is_empty());
    assert_eq!(bench.replies(), ["-MOVED 300 10.0.1.4:7000"]);
}

#[test]
fn a_command_times_out_although_every_tick_falls_between_two_attempts() {
    for has_refusing_leader in [false, true] {
        let mut bench = Bench::new();
        if !has_refusing_leader {
            bench.map.depose(100, 2);
        }
        bench.push(1, 200, "A");
        let mut calls = Vec::new();
        while bench.now_ms <= BATCH_PATIENCE_MS {
            assert!(bench.replies().is_empty());
            bench.forwarder.sought(100);
            bench.expire(100);
            for id in calls {
                bench.forwarder.ended(id, Outcome::Refused, &bench.map);
            }
            calls = bench.calls().0;
        }
        assert_eq!(
            bench.replies(),
            ["-CLUSTERDOWN no leader is known for slots 100-16383"]
        );
    }
}
