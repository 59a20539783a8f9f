//! Broken and slow links between groups.

use std::time::{Duration, Instant};

use super::moves::{await_phase, move_slots, start_move, two_groups};
use super::{HIGH_SLOT_TAG, LOW_SLOT_TAG, await_reply, expect_exit, group_nodes, run_tool};
use crate::cluster::broken_links::{
    ACCESS_ARGS, await_newest_version, await_status, await_verdict, expect_disconnect, is_ready,
};
use crate::kit::{Cluster, LinkFaults, eventually, format_reply, integer, ok, program};

/// Two groups of `size` nodes, and their leaders.
fn start(size: usize) -> Option<(Cluster, [usize; 2])> {
    let mut cluster = Cluster::with_network(
        2 * size,
        &[&ACCESS_ARGS[..], &["--keyspace-scope", "cluster"]].concat(),
    )?;
    two_groups(&mut cluster);
    await_newest_version(&cluster);
    let leaders = [0, 8192].map(|group| {
        cluster.poll_until_some("a leader", |cluster| {
            let members = group_nodes(cluster, group);
            assert_eq!(members.len(), size);
            members
                .into_iter()
                .find(|node| cluster.raft_field(*node, "raft_role") == "leader")
        })
    });
    Some((cluster, leaders))
}

fn fill_low_slot(cluster: &Cluster, node: usize, count: usize, bytes: usize) {
    let (mut connection, value) = (cluster.connect(node), "v".repeat(bytes));
    for number in 0..count {
        assert_eq!(
            connection.run(&format!("SET {LOW_SLOT_TAG}{number} {value}")),
            ok()
        );
    }
}

fn throttle(cluster: &Cluster, bytes_per_s: u64) {
    cluster.network().set_all_links(LinkFaults {
        bytes_per_s: Some(bytes_per_s),
        ..LinkFaults::default()
    });
}

/// Runs `transfer` with a text that takes six seconds to reach the second group. The text must be sent only once.
fn expect_one_slow_transfer(transfer: impl FnOnce(&Cluster, [usize; 2], &str)) {
    const BYTES: usize = 1_500_000;
    let Some((cluster, leaders)) = start(1) else {
        return;
    };
    throttle(&cluster, BYTES as u64 / 6);
    let before = cluster.network().delivered_bytes(leaders[0]);
    transfer(&cluster, leaders, &"x".repeat(BYTES));
    await_reply(&cluster, leaders[1], &format!("SET {LOW_SLOT_TAG} 1"), "OK");
    let sent = cluster.network().delivered_bytes(leaders[0]) - before;
    assert!((BYTES..BYTES * 3 / 2).contains(&sent), "{sent} bytes");
}

#[test]
fn transactions_users_and_moves_pass_a_broken_link_between_leaders() {
    let Some((cluster, [first, second])) = start(3) else {
        return;
    };
    fill_low_slot(&cluster, first, 3, 100_000);
    await_reply(&cluster, first, "ACL SETUSER gone on >secret", "OK");
    await_reply(&cluster, second, "ACL USERS", "[default gone]");
    cluster.network().partition(first, second);
    await_reply(
        &cluster,
        first,
        &format!("MSET {LOW_SLOT_TAG} 1 {HIGH_SLOT_TAG} 1"),
        "OK",
    );
    await_reply(
        &cluster,
        second,
        &format!("MGET {LOW_SLOT_TAG} {HIGH_SLOT_TAG}"),
        "[1 1]",
    );
    assert_eq!(cluster.connect(first).run("ACL DELUSER gone"), integer(1));
    await_reply(&cluster, second, "ACL USERS", "[default]");
    await_phase(
        &cluster,
        first,
        start_move(&cluster, first, "3000 4000 TO 8192"),
        "done",
    );
    await_status(&cluster, "its calls pass through");
    cluster.network().heal();
    await_verdict(&cluster, first, "healthy");
}

#[test]
fn groups_that_are_apart_stay_ready_and_advise_no_recovery() {
    let Some((cluster, [first, second])) = start(1) else {
        return;
    };
    let mut subscriber = cluster.connect(second);
    subscriber.run("SUBSCRIBE news");
    cluster.network().partition(first, second);
    expect_disconnect(subscriber);
    await_status(&cluster, "no member answers");
    let status = run_tool(&cluster, program(), &["status", &cluster.address(0)]);
    assert!(
        !status.output.contains("--cluster-recover"),
        "{}",
        status.output
    );
    assert!(is_ready(&cluster, first) && is_ready(&cluster, second));
    // Now the tool reaches both groups, which still do not reach each other.
    cluster.network().heal();
    for (from, to) in [(first, second), (second, first)] {
        cluster
            .network()
            .block_port(from, to, cluster.peer_port(to));
    }
    await_status(&cluster, "cannot reach group 8192");
}

#[test]
fn groups_find_each_other_after_a_member_was_replaced_meanwhile() {
    let Some(mut cluster) = Cluster::with_network(3, &ACCESS_ARGS) else {
        return;
    };
    let peers = cluster.peers(2);
    (0..2).for_each(|node| cluster.start(node, &["--cluster-peers", &peers, "--groups", "2"]));
    super::await_groups(&cluster, 2);
    // Tools run beside node 0, so its group is the one that changes.
    let tag = if group_nodes(&cluster, 0) == [0] {
        LOW_SLOT_TAG
    } else {
        HIGH_SLOT_TAG
    };
    await_reply(&cluster, 1, &format!("SET {tag} kept"), "OK");
    cluster.network().isolate(1);
    let (old, new) = (cluster.address(0), cluster.address(2));
    cluster.start(2, &["--join", &old]);
    await_reply(&cluster, 2, &format!("GET {tag}"), "kept");
    let replace = ["member", "replace", &old, &new, "--server", &old];
    expect_exit(&run_tool(&cluster, program(), &replace), 0, &[]);
    cluster.kill(0);
    cluster.network().heal();
    await_reply(&cluster, 1, &format!("GET {tag}"), "kept");
}

#[test]
fn a_move_over_a_slow_link_sends_its_keys_once_and_fails_no_command() {
    const KEY_COUNT: usize = 6;
    const VALUE_BYTES: usize = 1_000_000;
    let Some((cluster, [source, _])) = start(1) else {
        return;
    };
    fill_low_slot(&cluster, source, KEY_COUNT, VALUE_BYTES);
    throttle(&cluster, 1_000_000);
    let before = cluster.network().delivered_bytes(source);
    start_move(&cluster, source, "3000 4000 TO 8192");
    let mut connection = cluster.connect(source);
    eventually("the move is done", || {
        let reply = connection.run(&format!("INCR {HIGH_SLOT_TAG}"));
        assert!(!reply.is_error(""), "{reply:?}");
        cluster
            .info_field(source, "cluster", "cluster_move0")
            .is_empty()
    });
    let sent = cluster.network().delivered_bytes(source) - before;
    let bytes = KEY_COUNT * VALUE_BYTES;
    assert!((bytes..bytes * 3 / 2).contains(&sent), "{sent} bytes");
}

#[test]
fn a_large_cached_script_moves_over_a_slow_link() {
    expect_one_slow_transfer(|cluster, [source, _], text| {
        let eval = ["EVAL", &format!("return 1 --{text}"), "1", LOW_SLOT_TAG];
        assert_eq!(cluster.connect(source).call(&eval).unwrap(), integer(1));
        move_slots(cluster, source, "3000 4000 TO 8192");
    });
}

#[test]
fn a_user_is_deleted_in_all_groups_after_a_large_script_on_a_slow_link() {
    expect_one_slow_transfer(|cluster, [first, second], text| {
        await_reply(cluster, first, "ACL SETUSER gone on >secret", "OK");
        await_reply(cluster, second, "AUTH gone secret", "OK");
        let mut connection = cluster.connect(first);
        let load = ["SCRIPT", "LOAD", &format!("return 1 --{text}")];
        assert_eq!(connection.call(&load).unwrap().text().len(), 40);
        // A forwarded command overtakes the script.
        let mut other = cluster.connect(second);
        assert_eq!(other.run(&format!("INCR {LOW_SLOT_TAG}")), integer(1));
        assert!(cluster.network().delivered_bytes(first) < text.len());
        assert_eq!(connection.run("ACL DELUSER gone"), integer(1));
        await_reply(cluster, second, "ACL USERS", "[default]");
    });
}

#[test]
fn a_large_batch_of_notifications_passes_a_slow_link() {
    expect_one_slow_transfer(|cluster, [first, second], text| {
        await_reply(
            cluster,
            second,
            "CONFIG SET notify-keyspace-events E$",
            "OK",
        );
        let mut subscriber = cluster.connect(second);
        subscriber.run("SUBSCRIBE __keyevent@0__:set");
        let key = format!("{LOW_SLOT_TAG}{text}");
        assert_eq!(cluster.connect(first).run(&format!("SET {key} 1")), ok());
        assert!(format_reply(&subscriber.reply().unwrap()).contains(&key));
    });
}

#[test]
fn the_verdict_names_a_slow_link_that_a_large_value_blocks() {
    let Some((cluster, leaders)) = start(1) else {
        return;
    };
    throttle(&cluster, 100_000);
    let tag = if leaders[0] == 0 {
        HIGH_SLOT_TAG
    } else {
        LOW_SLOT_TAG
    };
    cluster.try_run(0, &format!("SET {tag} {}", "x".repeat(6_000_000)));
    await_status(&cluster, "its calls wait behind a large request or reply");
    cluster.network().heal();
    await_verdict(&cluster, 0, "healthy");
}

#[test]
fn a_group_that_restarts_behind_a_cut_disconnects_the_subscribers_of_others() {
    let Some((mut cluster, [first, second])) = start(1) else {
        return;
    };
    let mut subscriber = cluster.connect(second);
    subscriber.run("SUBSCRIBE news");
    cluster.kill(first);
    // Lets the FINs arrive.
    std::thread::sleep(Duration::from_millis(200));
    cluster.network().partition(first, second);
    cluster.start(first, &[]);
    await_reply(&cluster, first, "PUBLISH news text", ":0");
    expect_disconnect(subscriber);
}

#[test]
fn large_keys_move_no_faster_than_the_rate() {
    let mut cluster = Cluster::on_loopback(2, &["--slot-move-rate", "2000000"]);
    let [source, _] = two_groups(&mut cluster);
    fill_low_slot(&cluster, source, 60, 100_000);
    let started = Instant::now();
    await_phase(
        &cluster,
        source,
        start_move(&cluster, source, "3000 4000 TO 8192"),
        "done",
    );
    // The first piece is not delayed.
    assert!(
        started.elapsed() > Duration::from_secs(2),
        "{:?}",
        started.elapsed()
    );
}

#[test]
fn a_majority_that_restarts_behind_a_cut_disconnects_the_subscribers_of_other_groups() {
    let Some((mut cluster, [first, _])) = start(3) else {
        return;
    };
    let pair = &group_nodes(&cluster, 8192)[..2];
    let mut subscriber = cluster.connect(first);
    subscriber.run("SUBSCRIBE news");
    pair.iter().for_each(|node| cluster.kill(*node));
    // Lets the FINs arrive.
    std::thread::sleep(Duration::from_millis(200));
    for node in pair {
        let others = (0..6).filter(|other| !pair.contains(other));
        others.for_each(|other| cluster.network().partition(*node, other));
        cluster.start(*node, &[]);
    }
    await_reply(&cluster, pair[0], "PUBLISH news text", ":0");
    expect_disconnect(subscriber);
}

#[test]
fn a_user_is_deleted_after_a_large_script_although_no_connection_can_be_opened() {
    let Some((cluster, [first, second])) = start(1) else {
        return;
    };
    await_reply(&cluster, first, "ACL SETUSER gone on >secret", "OK");
    await_reply(&cluster, second, "AUTH gone secret", "OK");
    cluster.network().set_all_links(LinkFaults {
        drops_new_connections: true,
        ..LinkFaults::default()
    });
    let mut connection = cluster.connect(first);
    let load = [
        "SCRIPT",
        "LOAD",
        &format!("return 1 --{}", "x".repeat(100_000)),
    ];
    assert_eq!(connection.call(&load).unwrap().text().len(), 40);
    assert_eq!(connection.run("ACL DELUSER gone"), integer(1));
    await_reply(&cluster, second, "ACL USERS", "[default]");
}

#[test]
fn a_large_reply_passes_a_slow_link_only_once() {
    expect_one_slow_transfer(|cluster, [first, second], text| {
        assert_eq!(
            cluster
                .connect(first)
                .run(&format!("SET {LOW_SLOT_TAG} {text}")),
            ok()
        );
        // The reply may be a timeout.
        cluster.try_run(second, &format!("GET {LOW_SLOT_TAG}"));
    });
}

#[test]
fn a_large_reply_that_is_lost_with_its_connection_is_sent_again() {
    let Some((cluster, [first, second])) = start(1) else {
        return;
    };
    fill_low_slot(&cluster, first, 1, 100_000);
    let mut connection = cluster.connect(second);
    assert_eq!(connection.run("CONFIG SET no-quorum-timeout 60000"), ok());
    await_reply(&cluster, second, &format!("EXISTS {LOW_SLOT_TAG}0"), ":1");
    cluster.network().partition_one_way(first, second);
    let request = format!("GETDEL {LOW_SLOT_TAG}0\r\n");
    connection.send(request.as_bytes()).unwrap();
    // Longer than a connection lasts without acknowledgements.
    std::thread::sleep(Duration::from_secs(4));
    cluster.network().heal();
    assert_eq!(connection.reply().unwrap().text(), "v".repeat(100_000));
}
