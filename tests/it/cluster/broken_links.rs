//! Networks that fail in part: links that lose large packets, a blocked port, and distance. The simulator checks the
//! bounds in time, and `perf/failover` measures them.

use std::io::{ErrorKind, Read, Write};
use std::time::Duration;

use crate::groups::run_tool;
use crate::kit::{
    Certificates, Cluster, Connection, LinkFaults, Value, bulk, eventually, format_reply, integer,
    ok, program,
};

/// For `/readyz`, and for tools that connect from another node.
pub const ACCESS_ARGS: [&str; 4] = ["--http-port", "8379", "--protected-mode", "no"];

/// Longer timeouts than the defaults, in the same proportion, so that a busy machine causes no election.
const LONG_TIMEOUT_ARGS: [&str; 4] = [
    "--cluster-heartbeat-ms",
    "150",
    "--cluster-election-ms",
    "900",
];

/// Needs two full-size packets.
pub fn large_value() -> String {
    "x".repeat(3000)
}

pub fn is_ready(cluster: &Cluster, node: usize) -> bool {
    let endpoint = cluster
        .endpoint(node)
        .with_address(([127, 0, 0, 1], 8379).into());
    let (mut stream, mut response) = (endpoint.stream().unwrap(), String::new());
    stream
        .write_all(b"GET /readyz HTTP/1.0\r\nHost: localhost\r\n\r\n")
        .unwrap();
    stream.read_to_string(&mut response).unwrap();
    response.split(' ').nth(1) == Some("200")
}

/// Whether the verdict that `node` computes is `verdict`.
fn has_verdict(cluster: &Cluster, node: usize, verdict: &str) -> bool {
    let report = cluster.connect(node).run("INFO health").text();
    serde_json::from_str::<serde_json::Value>(&report).unwrap()["health"] == verdict
}

pub fn await_verdict(cluster: &Cluster, node: usize, verdict: &str) {
    eventually(verdict, || has_verdict(cluster, node, verdict));
}

/// Waits until `quorate status` through node 0 prints `text`.
pub fn await_status(cluster: &Cluster, text: &str) {
    eventually(text, || {
        run_tool(cluster, program(), &["status", &cluster.address(0)])
            .output
            .contains(text)
    });
}

/// Three nodes at the newest cluster version, the leader first.
fn start(args: &[&str]) -> Option<(Cluster, [usize; 3])> {
    let mut cluster = Cluster::with_network(3, &[args, &ACCESS_ARGS].concat())?;
    cluster.bootstrap(3);
    await_newest_version(&cluster);
    let leader = cluster.leader();
    Some((cluster, [leader, (leader + 1) % 3, (leader + 2) % 3]))
}

pub fn await_newest_version(cluster: &Cluster) {
    for node in 0..cluster.node_count() {
        eventually("the newest cluster version", || {
            let version = cluster.raft_number(node, "raft_cluster_version");
            version > 0 && version == cluster.raft_number(node, "raft_spoken_version")
        });
    }
}

/// Followers open their connections for a failover within a second of the bootstrap.
fn await_preconnects() {
    std::thread::sleep(Duration::from_secs(2));
}

pub fn expect_disconnect(mut connection: Connection) {
    let error = connection.reply().unwrap_err();
    assert!(
        !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut),
        "{error}"
    );
}

fn expect_followers_to_take_over(cluster: &Cluster, [leader, followers @ ..]: [usize; 3]) {
    let write = format!("SET key {}", large_value());
    for follower in followers {
        eventually("a large write through a follower", || {
            cluster.try_run(follower, &write) == Some(ok())
        });
    }
    eventually("another leader", || cluster.leader() != leader);
    eventually("the old leader is not ready", || !is_ready(cluster, leader));
    let transfer = cluster.try_run(
        followers[0],
        &format!("RAFT TRANSFER {}", cluster.address(leader)),
    );
    assert!(
        transfer.as_ref().is_some_and(|reply| reply.is_error("")),
        "{transfer:?}"
    );
    await_verdict(cluster, followers[0], "degraded");
    cluster.network().heal();
    await_verdict(cluster, leader, "healthy");
    assert_eq!(cluster.connect(leader).run("STRLEN key"), integer(3000));
    cluster.expect_equal_digests();
}

#[test]
fn a_leader_whose_links_lose_large_packets_is_replaced() {
    let Some((cluster, nodes @ [leader, followers @ ..])) = start(&[]) else {
        return;
    };
    followers
        .iter()
        .for_each(|follower| cluster.network().drop_large_packets(leader, *follower));
    expect_followers_to_take_over(&cluster, nodes);
}

#[test]
fn a_leader_whose_peer_port_is_blocked_is_replaced() {
    let Some((cluster, nodes @ [leader, followers @ ..])) = start(&["--read-lease", "yes"]) else {
        return;
    };
    for follower in followers {
        cluster
            .network()
            .block_port(follower, leader, cluster.peer_port(leader));
    }
    expect_followers_to_take_over(&cluster, nodes);
}

#[test]
fn a_leader_that_nobody_can_call_is_replaced_although_it_reaches_only_one_follower() {
    let Some((cluster, nodes @ [leader, near, far])) = start(&[]) else {
        return;
    };
    let network = cluster.network();
    network.partition(leader, far);
    network.block_port(near, leader, cluster.peer_port(leader));
    expect_followers_to_take_over(&cluster, nodes);
}

#[test]
fn a_follower_that_gets_no_entries_acts_as_under_a_full_cut() {
    let Some((cluster, [leader, follower, other])) = start(&[]) else {
        return;
    };
    let [mut reader, mut subscriber] = [follower; 2].map(|node| cluster.connect(node));
    reader.run("HELLO 3");
    assert_eq!(reader.run("CLIENT TRACKING on"), ok());
    assert_eq!(reader.run("GET price"), Value::Nil);
    subscriber.run("SUBSCRIBE news");
    for peer in [leader, other] {
        cluster.network().drop_large_packets(follower, peer);
    }
    assert_eq!(
        cluster
            .connect(leader)
            .run(&format!("SET price {}", large_value())),
        ok()
    );
    assert_eq!(reader.reply().unwrap().elements()[0], bulk("invalidate"));
    eventually("the follower is not ready", || {
        !is_ready(&cluster, follower)
    });
    expect_disconnect(subscriber);
    assert!(is_ready(&cluster, other));
}

#[test]
fn messages_pass_through_a_relay_with_and_without_tls() {
    let certificates = Certificates::new();
    let hosts = Vec::from_iter((1..=3).map(|node| format!("10.77.0.{node}")));
    certificates.issue_with("server", &rcgen::CertificateParams::new(hosts).unwrap());
    let tls = certificates.server_args(0);
    let tls = Vec::from_iter(
        tls.iter()
            .map(String::as_str)
            .chain(["--tls-cluster", "yes"]),
    );
    for args in [&[][..], &tls] {
        let Some((cluster, [_, one, other])) = start(args) else {
            return;
        };
        cluster.network().partition(one, other);
        let link = format!(
            "broken link from {} to {}",
            cluster.address(other),
            cluster.address(one)
        );
        await_status(&cluster, &link);
        let mut subscriber = cluster.connect(one);
        subscriber.run("SUBSCRIBE news");
        let mut publisher = cluster.connect(other);
        cluster.network().sniff_for("confidential");
        let mut exchange = |number: usize| {
            let text = format!("{number}confidential{}", large_value());
            publisher.run(&format!("PUBLISH news {text}"));
            assert_eq!(
                format_reply(&subscriber.reply().unwrap()),
                format!("[message news {text}]")
            );
        };
        exchange(0);
        // No message is lost or reordered while the calls return to the direct path.
        cluster.network().heal();
        let mut number = 0;
        eventually("the link is repaired", || {
            number += 1;
            exchange(number);
            cluster
                .info_field(other, "node", "node_link_fault0")
                .is_empty()
        });
        exchange(number + 1);
        assert_eq!(cluster.network().sniffed_packet_count(), 0);
        await_verdict(&cluster, one, "healthy");
    }
}

#[test]
fn a_cluster_that_commits_nothing_is_unavailable_until_its_links_are_repaired() {
    let Some((cluster, [leader, ..])) = start(&[]) else {
        return;
    };
    cluster.network().set_all_links(LinkFaults {
        drops_large_packets: true,
        ..LinkFaults::default()
    });
    // A leader works until it has to replicate a large entry.
    let write = format!("SET key {}", large_value());
    eventually("no leader is left", || {
        (0..3).any(|node| {
            assert!(cluster.connect(node).run(&write).is_error(""));
            has_verdict(&cluster, node, "unavailable")
        })
    });
    cluster.network().heal();
    cluster.await_writable_voters(3);
    await_verdict(&cluster, leader, "healthy");
}

#[test]
fn a_round_trip_above_the_heartbeat_interval_keeps_the_quorum() {
    let Some((cluster, [leader, follower, _])) = start(&LONG_TIMEOUT_ARGS) else {
        return;
    };
    let term = cluster.raft_number(leader, "raft_term");
    cluster.network().set_all_links(LinkFaults {
        delay: Duration::from_millis(100),
        ..LinkFaults::default()
    });
    std::thread::sleep(Duration::from_secs(5));
    assert_eq!(cluster.connect(follower).run("SET key value"), ok());
    assert_eq!(cluster.raft_number(follower, "raft_term"), term);
}

#[test]
fn a_large_value_on_a_slow_link_with_a_long_queue_causes_no_election() {
    const VALUE_BYTES: usize = 2_000_000;
    let Some((cluster, [leader, follower, _])) = start(&LONG_TIMEOUT_ARGS) else {
        return;
    };
    let term = cluster.raft_number(leader, "raft_term");
    cluster.network().set_all_links(LinkFaults {
        bytes_per_s: Some(250_000),
        has_unbounded_queue: true,
        ..LinkFaults::default()
    });
    // The reply may be a timeout.
    cluster.try_run(leader, &format!("SET key {}", "x".repeat(VALUE_BYTES)));
    eventually("the value is committed", || {
        assert_eq!(cluster.raft_number(follower, "raft_term"), term);
        cluster.try_run(follower, "STRLEN key") == Some(integer(VALUE_BYTES as i64))
    });
    assert_eq!(cluster.raft_number(follower, "raft_term"), term);
    let queue_delay = cluster.network().longest_queue_delay();
    assert!(queue_delay < Duration::from_millis(600), "{queue_delay:?}");
}

#[test]
fn an_isolated_publisher_disconnects_the_subscribers_of_other_nodes() {
    for is_relayed_first in [false, true] {
        let Some((cluster, [_, one, other])) = start(&[]) else {
            return;
        };
        if is_relayed_first {
            cluster.network().partition(one, other);
            let link = format!(
                "from {} to {}",
                cluster.address(other),
                cluster.address(one)
            );
            await_status(&cluster, &link);
        }
        let [mut subscriber, mut publisher] = [one, other].map(|node| cluster.connect(node));
        subscriber.run("SUBSCRIBE news");
        publisher.run("PUBLISH news first");
        assert_eq!(
            format_reply(&subscriber.reply().unwrap()),
            "[message news first]"
        );
        cluster.network().isolate(other);
        assert_eq!(publisher.run("PUBLISH news second"), integer(0));
        expect_disconnect(subscriber);
    }
}

#[test]
fn a_publisher_that_receives_no_packets_disconnects_the_subscribers_of_other_nodes() {
    let Some((cluster, [leader, followers @ ..])) = start(&[]) else {
        return;
    };
    let subscribers = followers.map(|node| {
        let mut subscriber = cluster.connect(node);
        subscriber.run("SUBSCRIBE news");
        subscriber
    });
    for follower in followers {
        cluster.network().partition_one_way(follower, leader);
    }
    subscribers.into_iter().for_each(expect_disconnect);
}

#[test]
fn dropped_messages_are_reported_although_their_channels_exceed_the_mtu() {
    let Some((cluster, [leader, one, other])) = start(&[]) else {
        return;
    };
    let mut subscriber = cluster.connect(one);
    subscriber.run("PSUBSCRIBE *");
    for node in [leader, one] {
        cluster.network().drop_large_packets(other, node);
    }
    let publish = format!("PUBLISH {} text", large_value());
    assert_eq!(cluster.connect(other).run(&publish), integer(0));
    expect_disconnect(subscriber);
}

#[test]
fn the_exit_of_a_node_disconnects_no_subscriber() {
    let Some((mut cluster, [leader, one, other])) = start(&[]) else {
        return;
    };
    let mut subscriber = cluster.connect(one);
    subscriber.run("SUBSCRIBE news");
    cluster.kill(other);
    // Longer than it takes to notice an isolated node.
    std::thread::sleep(Duration::from_secs(8));
    cluster.connect(leader).run("PUBLISH news text");
    assert_eq!(
        format_reply(&subscriber.reply().unwrap()),
        "[message news text]"
    );
}

#[test]
fn a_leader_whose_links_lose_large_packets_one_after_the_other_is_replaced() {
    let Some((cluster, [leader, one, other])) = start(&[]) else {
        return;
    };
    let write = format!("SET key {}", large_value());
    for follower in [other, one] {
        cluster.network().drop_large_packets(leader, follower);
        eventually("a large write through a follower", || {
            cluster.try_run(one, &write) == Some(ok())
        });
        eventually("one end of the link is not ready", || {
            !is_ready(&cluster, follower) || !is_ready(&cluster, leader)
        });
    }
    assert_ne!(cluster.leader(), leader);
}

#[test]
fn a_leader_that_has_lost_one_follower_probes_its_idle_link_to_the_other() {
    let Some((cluster, [leader, one, other])) = start(&[]) else {
        return;
    };
    let write = format!("SET key {}", large_value());
    cluster.network().drop_large_packets(leader, one);
    assert_eq!(cluster.connect(leader).run(&write), ok());
    eventually("the follower is not ready", || !is_ready(&cluster, one));
    cluster.network().drop_large_packets(leader, other);
    eventually("the follower serves again", || {
        cluster.try_run(one, &write) == Some(ok())
    });
}

#[test]
fn a_leader_stays_if_no_successor_could_be_elected_without_its_vote() {
    let Some((mut cluster, [leader, follower, dead])) = start(&LONG_TIMEOUT_ARGS) else {
        return;
    };
    let term = cluster.raft_number(leader, "raft_term");
    await_preconnects();
    cluster.kill(dead);
    cluster
        .network()
        .block_port(follower, leader, cluster.peer_port(leader));
    // The follower reports its failing calls long before this one times out.
    assert_ne!(cluster.try_run(follower, "SET key value"), Some(ok()));
    assert_eq!(cluster.connect(leader).run("SET key value"), ok());
    assert_eq!(cluster.raft_number(leader, "raft_term"), term);
}

#[test]
fn a_busy_leader_sends_no_heartbeats_to_a_follower_that_gets_no_entries() {
    let Some((cluster, [leader, follower, _])) = start(&["--cores", "1"]) else {
        return;
    };
    cluster.network().drop_large_packets(leader, follower);
    let mut connection = cluster.connect(leader);
    assert_eq!(connection.run(&format!("SET key {}", large_value())), ok());
    let has_quorum = || cluster.raft_field(follower, "raft_has_quorum") == "1";
    eventually("the follower has lost its leader", || !has_quorum());
    assert_eq!(connection.run("DEBUG SLEEP 0.6"), ok());
    assert!(!has_quorum());
}

#[test]
fn a_leader_that_is_killed_with_unread_data_disconnects_no_subscriber() {
    let timeouts = [
        "--cluster-heartbeat-ms",
        "150",
        "--cluster-election-ms",
        "5000",
    ];
    let Some((mut cluster, [leader, one, other])) = start(&timeouts) else {
        return;
    };
    let [mut subscriber, mut writer] = [one; 2].map(|node| cluster.connect(node));
    subscriber.run("SUBSCRIBE news");
    await_preconnects();
    // The leader reads neither this follower's responses nor its request.
    cluster.pause(one);
    assert_eq!(cluster.connect(leader).run("SET key 1"), ok());
    cluster.connect(leader).run("PUBSUB NUMSUB other");
    cluster.pause(leader);
    cluster.resume(one);
    writer.send(b"SET key 2\r\n").unwrap();
    std::thread::sleep(Duration::from_millis(200));
    cluster.kill(leader);
    // Longer than it takes to notice a node whose connections were reset.
    std::thread::sleep(Duration::from_secs(5));
    cluster.connect(other).run("PUBLISH news text");
    assert_eq!(
        format_reply(&subscriber.reply().unwrap()),
        "[message news text]"
    );
}
