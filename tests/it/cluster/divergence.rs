//! What happens to a node whose data differs from the digests in its log, and how it is repaired.

use std::time::{Duration, Instant};

use quorate::base::limits::DIGEST_SWEEP_MS_MIN;

use crate::api::http::{EventStream, HttpClient};
use crate::kit::{
    Cluster, Server, Value, bulk, command, eventually, field, format_reply, free_port, integer, ok,
};

fn start_cluster() -> Cluster {
    let mut cluster = Cluster::on_loopback(3, &[]).with_cores(&[1, 2, 4]);
    cluster.bootstrap(3);
    cluster
}

/// Waits until a field of `INFO raft` has these values on the nodes. It writes meanwhile, since only a write starts a
/// sweep.
#[track_caller]
fn await_field(cluster: &Cluster, name: &str, expected: [u64; 3]) {
    eventually(&format!("{name} to be {expected:?}"), || {
        cluster.try_run(0, "INCR writes");
        [0, 1, 2].map(|node| cluster.raft_field(node, name)) == expected.map(|one| one.to_string())
    });
}

fn only(node: usize) -> [u64; 3] {
    [0, 1, 2].map(|one| u64::from(one == node))
}

/// Runs a script that creates `key`, and returns the index of its log entry.
fn run_script(mut run: impl FnMut(&str) -> Value) -> String {
    assert_eq!(run("EVAL return(redis.call('set',KEYS[1],1)) 1 key"), ok());
    (run("OBJECT VERSION key").int() >> 24).to_string()
}

fn diff(cluster: &Cluster, node: usize, options: &str) -> String {
    let reply = cluster
        .connect(node)
        .run(format!("RAFT DIFF {options}").trim_end());
    format_reply(&reply)
}

#[test]
fn a_diverged_leader_steps_down_and_serves_the_data_of_the_majority() {
    let mut cluster = start_cluster();
    let odd = cluster.leader();
    let (other, mut client) = ((odd + 1) % 3, cluster.connect(odd));
    assert_eq!(client.run("MSET a right b right c right"), ok());
    assert!(diff(&cluster, other, "").starts_with("[keys [] more :0 catalog []"));
    assert_eq!(
        [client.run("DEBUG SPOIL a"), client.run("DEBUG SPOIL b")],
        [ok(), ok()]
    );
    await_field(&cluster, "raft_quarantined", only(odd));
    await_field(&cluster, "raft_digest_alarm", [1; 3]);
    eventually("another leader", || cluster.leader() != odd);

    let address = cluster.address(odd);
    for node in [odd, other] {
        let expected = format!("[keys [[:0 a [{address}]] [:0 b [{address}]]] more :0 catalog []");
        let found = diff(&cluster, node, "");
        assert!(found.starts_with(&expected), "{found}");
    }
    assert!(diff(&cluster, other, "COUNT 1").contains("]]] more :1"));

    let mut client = cluster.connect(odd);
    for level in ["linearizable", "stale"] {
        assert_eq!(client.run(&format!("CLIENT CONSISTENCY {level}")), ok());
        assert_eq!(client.run("GET a"), bulk("right"), "{level}");
        assert_eq!(
            client.run("EVAL_RO return(redis.call('get',KEYS[1])) 1 b"),
            bulk("right")
        );
    }
    assert_eq!(client.run("DEBUG SPOIL {a}extra"), ok());
    assert_eq!(client.run("CLUSTER COUNTKEYSINSLOT 15495"), integer(1));
    assert_eq!(client.run("APPEND a !"), integer(6));
    let mut replica = cluster.connect(odd);
    assert_eq!(replica.run("REPLCONF capa eof"), ok());
    let refusal = replica.run("SYNC");
    assert!(
        format_reply(&refusal).contains("differs from the majority"),
        "{refusal:?}"
    );

    // A checkpoint keeps the wrong values, so only the stored mark tells of them after a restart.
    assert_eq!(client.run("SAVE"), ok());
    cluster.kill(odd);
    cluster.start(odd, &[]);
    assert_eq!(cluster.connect(odd).run("GET b"), bulk("right"));
    assert_eq!(cluster.raft_field(odd, "raft_quarantined"), "1");

    cluster.stop(odd);
    cluster.wipe(odd);
    cluster.start(odd, &["--join", &cluster.address(other)]);
    await_field(&cluster, "raft_digest_alarm", [0; 3]);
    await_field(&cluster, "raft_quarantined", [0; 3]);
    cluster.expect_equal_digests();
}

#[test]
fn a_replay_that_differs_is_quarantined_and_a_correct_one_ends_the_alarm() {
    let mut cluster = start_cluster();
    let odd = cluster.follower();
    let index = run_script(|line| cluster.connect(0).run(line));
    cluster.stop(odd);
    cluster.start(odd, &["--skip-scripts-of-entry", &index]);
    await_field(&cluster, "raft_quarantined", only(odd));
    assert_eq!(cluster.connect(odd).run("GET key"), bulk("1"));
    cluster.kill(odd);
    cluster.start(odd, &[]);
    await_field(&cluster, "raft_digest_alarm", [0; 3]);
    cluster.expect_equal_digests();
}

#[test]
fn without_a_majority_the_alarm_rises_and_every_node_serves() {
    let mut cluster = start_cluster();
    assert_eq!(cluster.connect(0).run("MSET {t}a 1 {t}b 2"), ok());
    cluster.expect_equal_digests();
    // While a node is down, the other two have no majority against each other.
    let leader = cluster.leader();
    let (odd, absent) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.stop(absent);
    assert_eq!(cluster.connect(odd).run("DEBUG SPOIL {t}a"), ok());
    eventually("the alarm", || {
        cluster.try_run(leader, "INCR writes");
        cluster.raft_field(odd, "raft_digest_alarm") == "1"
    });
    for node in [leader, odd] {
        assert_eq!(cluster.raft_field(node, "raft_quarantined"), "0");
        assert_eq!(cluster.connect(node).run("SET {t}b 3"), ok());
    }
    let found = diff(&cluster, odd, "");
    assert!(
        found.ends_with(&format!("unreachable [{}]]", cluster.address(absent))),
        "{found}"
    );
    cluster.start(absent, &[]);
    await_field(&cluster, "raft_quarantined", only(odd));
}

#[test]
fn a_quarantine_ends_blocked_reads_and_a_forced_recovery_ends_the_quarantine() {
    let mut cluster = start_cluster();
    let odd = cluster.follower();
    let (mut client, mut blocked) = (cluster.connect(odd), cluster.connect(odd));
    assert_eq!(client.run("SET a right"), ok());
    blocked
        .send(&command(&["XREAD", "BLOCK", "0", "STREAMS", "s", "$"]))
        .unwrap();
    assert_eq!(client.run("DEBUG SPOIL a"), ok());
    await_field(&cluster, "raft_quarantined", only(odd));
    assert!(
        blocked
            .reply()
            .unwrap()
            .is_error("CLUSTERDOWN this node's data differs")
    );

    assert_eq!(client.run("SAVE"), ok());
    let others = [(odd + 1) % 3, (odd + 2) % 3];
    for node in [odd, others[0], others[1]] {
        cluster.kill(node);
    }
    let exit = cluster.run_to_exit(odd, &["--cluster-recover", "--yes"]);
    assert!(exit.status.success(), "{}", exit.output);
    cluster.start(odd, &[]);
    let kept = cluster.connect(odd).run("GET a");
    assert_ne!(kept, bulk("right"));
    for node in others {
        cluster.wipe(node);
        cluster.start(node, &["--join", &cluster.address(odd)]);
    }
    cluster.await_writable_voters(3);
    let index = cluster.raft_number(odd, "raft_applied_index");
    eventually("equal digests after the recovery", || {
        cluster.try_run(odd, "INCR writes");
        cluster.raft_number(odd, "raft_digest_agreed_index") > index
    });
    cluster.expect_equal_digests();
    for node in 0..3 {
        assert_eq!(cluster.raft_field(node, "raft_digest_alarm"), "0");
        assert_eq!(cluster.connect(node).run("GET a"), kept);
    }
}

#[test]
fn a_quarantine_ends_subscriptions_caches_and_the_change_feed() {
    // With one core, the core that runs Raft also holds the clients and the shard.
    for cores in [1, 4] {
        let mut cluster =
            Cluster::on_loopback(3, &["--change-feed-size", "1mb"]).with_cores(&[2, 3, cores]);
        cluster.bootstrap(2);
        let http = HttpClient::in_namespace_of(&cluster.endpoint(2), free_port());
        cluster.start(
            2,
            &[
                "--join",
                &cluster.address(0),
                "--http-port",
                &http.port.to_string(),
            ],
        );
        cluster.await_writable_voters(3);
        let subscribers = ["SUBSCRIBE a", "PSUBSCRIBE __key*", "SSUBSCRIBE a"].map(|line| {
            let mut subscriber = cluster.connect(2);
            assert!(format_reply(&subscriber.run(line)).contains("subscribe"));
            subscriber
        });
        let mut cache = cluster.connect(2);
        cache
            .pipeline(&["HELLO 3", "CLIENT TRACKING ON", "GET cached"])
            .unwrap();
        let mut feed = EventStream::open(&http, "/v1/changes");

        assert_eq!(cluster.connect(2).run("DEBUG SPOIL a"), ok());
        await_field(&cluster, "raft_quarantined", only(2));
        for mut subscriber in subscribers {
            assert_eq!(subscriber.read_to_end().unwrap(), b"");
        }
        assert!(
            cluster
                .connect(2)
                .run("SUBSCRIBE a")
                .is_error("CLUSTERDOWN this node's data differs")
        );
        assert_eq!(format_reply(&cache.reply().unwrap()), ">[invalidate nil]");
        while feed.next().0 != "gone" {}
        feed.expect_end();
        eventually("the refusal of the feed", || {
            http.request("GET /v1/changes").status == 503
        });

        assert_eq!(cluster.connect(0).run("SET a right"), ok());
        // A digest from before that write may mark the node again.
        let repaired = cluster.raft_number(0, "raft_applied_index");
        eventually("a digest after the write", || {
            cluster.try_run(0, "INCR writes");
            cluster.raft_number(2, "raft_digest_agreed_index") > repaired
        });
        assert_eq!(cluster.connect(2).run("RAFT CLEARALARM"), ok());
        eventually("the end of the quarantine", || {
            http.probe("/readyz").status == 200
        });
        let mut feed = EventStream::open(&http, "/v1/changes");
        assert_eq!(cluster.connect(0).run("DEL a"), integer(1));
        while feed.next().2["changes"][0]["event"] != "del" {}
    }
}

#[test]
fn a_single_node_whose_replay_differs_serves_with_an_alarm_until_that_is_cleared() {
    let mut server = Server::with_cores(4, &[]);
    let mut client = server.client();
    let index = run_script(|line| client.run(line));
    await_logged_sweep(|line| client.run(line));
    server.stop(libc::SIGTERM);
    server.add_arguments(&["--skip-scripts-of-entry", &index]);
    server.launch_with_cores(2);
    let mut client = server.client();
    eventually("the alarm", || {
        client.info_field("raft_digest_alarm") == "1"
    });
    assert_eq!(client.info_field("raft_quarantined"), "0");
    client.expect(&[
        ("GET key", "nil"),
        ("SET other 1", "OK"),
        ("RAFT CLEARALARM", "OK"),
    ]);
    eventually("the end of the alarm", || {
        client.info_field("raft_digest_alarm") == "0"
    });
    server.kill();
    server.launch();
    let mut client = server.client();
    await_logged_sweep(|line| client.run(line));
    assert_eq!(client.info_field("raft_digest_alarm"), "0");
}

/// On a single node without other clients: waits until the log has the digests of all its present data. That is when a
/// sweep that started after a write has ended, and the log stops growing.
pub fn await_logged_sweep(mut run: impl FnMut(&str) -> Value) {
    assert_eq!(run("SET swept 1"), ok());
    let (mut last, mut since) = (String::new(), Instant::now());
    eventually("the end of the sweep", || {
        let info = run("INFO raft").text();
        let index = field(&info, "raft_applied_index").unwrap();
        if index != last {
            (last, since) = (index.into(), Instant::now());
        }
        since.elapsed() > Duration::from_millis(DIGEST_SWEEP_MS_MIN + 2000)
    });
}
