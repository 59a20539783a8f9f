//! Moves of large keys of every type, which clients change meanwhile.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use super::memory::run_all;
use super::moves::{await_phase, move_slots, start_move, two_groups};
use super::scope::GROUP_SCOPE;
use super::{await_groups, await_reply, dbsize, group_nodes};
use crate::kit::{Cluster, Connection, Value, eventually, format_reply};

const ITEMS: usize = 4000;

/// The keys `{b}..` move, and their twins `{c}..` stay.
const TAGS: [&str; 2] = ["{b}", "{c}"];

fn fill_both(connection: &mut Connection) {
    let padding = "p".repeat(200);
    for tag in TAGS {
        run_all(connection, 6 * ITEMS, |step| match (step % 6, step / 6) {
            (0, n) => format!("HSET {tag}hash {n} {padding}"),
            (1, n) => format!("SADD {tag}set {n}{padding}"),
            (2, n) => format!("ZADD {tag}sorted {n} {n}{padding}"),
            (3, n) => format!("LPUSH {tag}list {n}{padding}"),
            (4, n) => format!("XADD {tag}stream 1-{n} f {padding}"),
            (_, n) => format!("APPEND {tag}text {n}{padding}"),
        });
        connection.run(&format!("XGROUP CREATE {tag}stream workers 0"));
        let items = vec![format!("\"{padding}\""); ITEMS].join(",");
        connection.run(&format!(r#"JSON.SET {tag}document $ {{"list":[{items}]}}"#));
        connection.run(&format!("BF.RESERVE {tag}filter 0.01 200000"));
    }
}

/// The `n`th change of all keys with `tag`.
fn changes(tag: &str, n: usize) -> Vec<String> {
    let (old, padding) = (n * 7919 % ITEMS, "p".repeat(200));
    vec![
        format!("HDEL {tag}hash {old}"),
        format!("HSET {tag}hash new{n} v"),
        format!("HPEXPIREAT {tag}hash 9999999999999 FIELDS 1 {}", n % ITEMS),
        format!("SREM {tag}set {old}{padding}"),
        format!("SADD {tag}set {n}"),
        format!("ZINCRBY {tag}sorted 1.5 {old}{padding}"),
        format!("ZPOPMIN {tag}sorted"),
        format!("ZADD {tag}sorted {n} {n}"),
        format!("LMOVE {tag}list {tag}list RIGHT LEFT"),
        format!("LSET {tag}list {old} {n}"),
        format!("XADD {tag}stream 2-{n} f v"),
        format!("XDEL {tag}stream 1-{old}"),
        format!("XREADGROUP GROUP workers one COUNT 1 STREAMS {tag}stream >"),
        format!("SETRANGE {tag}text {} {n}", 200 * old),
        format!("APPEND {tag}text {n}"),
        format!("JSON.SET {tag}document $.new{n} {n}"),
        format!("JSON.ARRPOP {tag}document .list {old}"),
        format!("JSON.ARRINSERT {tag}document .list 7 [{n}]"),
        format!("BF.ADD {tag}filter {n}"),
    ]
}

fn contents(connection: &mut Connection, tag: &str) -> Vec<Value> {
    let fields = Vec::from_iter((0..500).map(|n| n.to_string())).join(" ");
    let reads = [
        format!("HGETALL {tag}hash"),
        format!("HPEXPIRETIME {tag}hash FIELDS 500 {fields}"),
        format!("SMEMBERS {tag}set"),
        format!("ZRANGE {tag}sorted 0 -1 WITHSCORES"),
        format!("LRANGE {tag}list 0 -1"),
        format!("XRANGE {tag}stream - +"),
        format!("XINFO GROUPS {tag}stream"),
        format!("GET {tag}text"),
        format!("DUMP {tag}document"),
        format!("DUMP {tag}filter"),
    ];
    connection.pipeline(&reads).unwrap()
}

fn expect_equal_twins(cluster: &Cluster, node: usize) {
    let [moved, stayed] = TAGS.map(|tag| contents(&mut cluster.connect(node), tag));
    for (index, (moved, stayed)) in moved.iter().zip(&stayed).enumerate() {
        assert!(
            moved == stayed && !moved.is_error(""),
            "read {index} differs"
        );
    }
}

/// Runs `action` while a client of `node` makes the same changes to both sets of keys.
fn while_changing(cluster: &mut Cluster, node: usize, action: impl FnOnce(&mut Cluster)) {
    let (mut connection, is_done) = (cluster.connect(node), &AtomicBool::new(false));
    std::thread::scope(|scope| {
        scope.spawn(move || {
            for n in (0..20_000).take_while(|_| !is_done.load(Relaxed)) {
                for line in TAGS.into_iter().flat_map(|tag| changes(tag, n)) {
                    let reply = connection.run(&line);
                    assert!(!reply.is_error(""), "{line}: {reply:?}");
                }
            }
        });
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| action(cluster)));
        is_done.store(true, Relaxed);
        outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    });
}

fn status_number(cluster: &Cluster, node: usize, id: i64, name: &str) -> i64 {
    let status = cluster.connect(node).run(&format!("RAFT MOVE STATUS {id}"));
    let fields = status.elements()[0].elements().chunks(2);
    let mut named = fields.filter(|field| format_reply(&field[0]) == name);
    named.next().unwrap()[1].int()
}

#[test]
fn busy_keys_of_every_type_arrive_intact() {
    let mut cluster = Cluster::on_loopback(2, &[]).with_cores(&[4, 3]);
    let [low, high] = two_groups(&mut cluster);
    fill_both(&mut cluster.connect(low));
    await_reply(&cluster, low, "CONFIG SET slot-move-rate 3mb", "OK");
    while_changing(&mut cluster, low, |cluster| {
        let id = start_move(cluster, low, "3300 3300 TO 8192");
        await_reply(cluster, low, "SAVE", "OK");
        await_phase(cluster, low, id, "done");
        assert_eq!(status_number(cluster, low, id, "attempts"), 1);
        move_slots(cluster, high, "3300 3300 TO 0");
    });
    expect_equal_twins(&cluster, high);
}

#[test]
fn a_half_copied_key_survives_checkpoints_and_restarts_of_the_target() {
    let mut cluster = Cluster::on_loopback(6, GROUP_SCOPE).with_cores(&[1, 2, 1, 4, 2, 1]);
    let [low, _] = two_groups(&mut cluster);
    let targets = group_nodes(&cluster, 8192);
    fill_both(&mut cluster.connect(low));
    await_reply(&cluster, low, "CONFIG SET slot-move-rate 100kb", "OK");
    let id = start_move(&cluster, low, "3300 3300 TO 8192");
    for (round, &node) in targets.iter().enumerate() {
        eventually("a key is staged", || dbsize(&cluster, node) > 0);
        await_reply(&cluster, node, "SAVE", "OK");
        cluster.kill(node);
        let lines = Vec::from_iter(TAGS.into_iter().flat_map(|tag| changes(tag, round)));
        run_all(&mut cluster.connect(low), lines.len(), |index| {
            lines[index].clone()
        });
        cluster.start(node, &[]);
        await_groups(&cluster, 2);
    }
    await_reply(&cluster, low, "CONFIG SET slot-move-rate 0", "OK");
    await_phase(&cluster, low, id, "done");
    expect_equal_twins(&cluster, low);
    eventually("the target's replicas are equal", || {
        let digests = Vec::from_iter(
            targets
                .iter()
                .map(|node| cluster.try_run(*node, "DEBUG DIGEST")),
        );
        digests.iter().all(|digest| {
            *digest == digests[0] && digest.as_ref().is_some_and(|one| !one.is_error(""))
        })
    });
}

#[test]
fn a_half_copied_key_is_sent_again_after_the_source_is_killed() {
    let mut cluster = Cluster::on_loopback(2, &[]).with_cores(&[2, 1]);
    let [low, high] = two_groups(&mut cluster);
    fill_both(&mut cluster.connect(low));
    await_reply(&cluster, low, "CONFIG SET slot-move-rate 100kb", "OK");
    let id = start_move(&cluster, low, "3300 3300 TO 8192");
    eventually("a key is staged", || dbsize(&cluster, high) > 0);
    cluster.kill(low);
    cluster.start(low, &[]);
    await_reply(&cluster, low, "CONFIG SET slot-move-rate 0", "OK");
    await_phase(&cluster, low, id, "done");
    expect_equal_twins(&cluster, low);
}

#[test]
fn large_keys_are_sent_whole_at_cluster_version_3() {
    let mut cluster = Cluster::on_loopback(2, &["--cluster-version-max", "3"]);
    let [low, _] = two_groups(&mut cluster);
    fill_both(&mut cluster.connect(low));
    await_reply(
        &cluster,
        low,
        "RAFT MOVE 3300 3300 TO 8192 EVICT",
        "-ERR EVICT and CAPACITY need",
    );
    move_slots(&cluster, low, "3300 3300 TO 8192");
    expect_equal_twins(&cluster, low);
}
