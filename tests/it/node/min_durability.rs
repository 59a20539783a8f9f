//! Tests of the `min-durability` setting, a lower bound on the durability of every write. They set it to `all` (every
//! voter must persist the write) and stop a voter, so that a write succeeds only if it wrongly bypasses the minimum.

use crate::api::http::HttpClient;
use crate::kit::{
    Cluster, Connection, Redis, Server, TEST_TIMEOUT, bulk, eventually, free_port, integer, ok,
};

/// A long election timeout, to avoid elections: a new leader does not know at once which voters are down.
const LONG_ELECTION_TIMEOUT_ARGS: [&str; 2] = ["--cluster-election-ms", "2000"];

/// Retries a write at durability `all` until it succeeds. On a busy machine, it can be rejected while a voter is
/// starved of CPU.
fn write_at_durability_all(connection: &mut Connection, line: &str) {
    eventually("all voters acknowledge the write", || {
        let reply = connection.run(line);
        assert!(reply == ok() || reply.is_error("NOREPLICAS"), "{reply:?}");
        reply == ok()
    });
}

fn set_min_durability(connection: &mut Connection, level: &str) {
    let line = format!("CONFIG SET min-durability {level}");
    assert_eq!(connection.run(&line), ok());
}

/// Waits until the missing voter is detected, then checks that every way to write `key` at durability `low` is
/// rejected.
fn expect_all_writes_rejected(connection: &mut Connection, key: &str) {
    eventually("the dead voter to be detected", || {
        connection.run(&format!("DEL {key}")).is_error("NOREPLICAS")
    });
    for lines in [
        "CONFIG SET appendfsync no; SET % v",
        "CLIENT DURABILITY low; SET % v",
        "WITH DURABILITY low SET % v",
        "MULTI; SET % v; EXEC",
        "EVAL redis.call('SET',KEYS[1],1) 1 %",
        "MSET % v {%}:2 v",
    ] {
        let lines = lines.replace('%', key);
        let replies = lines.split("; ").map(|line| connection.run(line));
        let reply = replies.reduce(|_, last| last).unwrap();
        assert!(reply.is_error("NOREPLICAS"), "{lines}: {reply:?}");
    }
    assert_eq!(connection.run("CLIENT DURABILITY"), bulk("all"));
    assert_eq!(connection.run(&format!("EXISTS {key}")), integer(0));
}

#[test]
fn min_durability_applies_to_every_write_path_on_every_node() {
    let args = ["--durability", "low", "--eventual-databases", "15"];
    let args = [&args[..], &LONG_ELECTION_TIMEOUT_ARGS].concat();
    let mut cluster = Cluster::on_loopback(3, &args).with_cores(&[3, 2, 1]);
    let (peers, ports) = (cluster.peers(3), [(); 3].map(|()| free_port()));
    for (node, port) in ports.iter().enumerate() {
        cluster.start(
            node,
            &["--cluster-peers", &peers, "--http-port", &port.to_string()],
        );
    }
    cluster.await_writable_voters(3);
    let mut admin = cluster.connect(0);
    assert_eq!(admin.run("RPUSH list a"), integer(1));
    set_min_durability(&mut admin, "all");
    write_at_durability_all(&mut admin, "WITH DURABILITY low SET accepted v");
    cluster.kill(2);
    for (node, port) in ports[..2].iter().enumerate() {
        let mut connection = cluster.connect(node);
        expect_all_writes_rejected(&mut connection, "k");
        assert!(connection.run("BLPOP list 1").is_error("NOREPLICAS"));
        assert_eq!(cluster.info_field(node, "server", "durability"), "all");
        // The HTTP server is built on the embedding API, so this request also covers that API.
        let http = HttpClient::in_namespace_of(&cluster.endpoint(node), *port);
        let refused = http.request_with_body("PUT /v1/keys/k?durability=low", b"v");
        assert_eq!(refused.json()["code"], "NOREPLICAS");
        assert_eq!(connection.run("SELECT 15"), ok());
        eventually("a write to the eventually consistent database", || {
            connection.run("SET k v") == ok()
        });
    }
    assert_eq!(admin.run("ACL SETUSER app off"), ok());
    set_min_durability(&mut admin, "high");
    assert_eq!(admin.run("SET k v"), ok());
    assert_eq!(admin.run("CLIENT DURABILITY"), bulk("high"));
}

#[test]
fn min_durability_applies_to_writes_forwarded_to_another_raft_group() {
    let args = [["--durability", "low"], LONG_ELECTION_TIMEOUT_ARGS].concat();
    let mut cluster = Cluster::on_loopback(4, &args);
    cluster.bootstrap(1);
    let first = cluster.address(0);
    for node in 1..4 {
        cluster.start(node, &["--join", &first, "--join-as", "learner"]);
    }
    let learners = [1, 2, 3].map(|node| cluster.address(node)).join(" ");
    let split = format!("RAFT SPLIT {learners} SLOT 8192");
    let mut connection = cluster.connect(0);
    eventually("the split succeeds", || connection.run(&split) == ok());
    // The slot of `a` is in the new group.
    eventually("the new group accepts writes", || {
        connection.run("DEL a") == integer(0)
    });
    set_min_durability(&mut connection, "all");
    eventually("the new group to have the setting", || {
        (1..4).all(|node| cluster.info_field(node, "server", "durability") == "all")
    });
    cluster.kill(3);
    expect_all_writes_rejected(&mut connection, "a");
    assert_eq!(connection.run("SET b v"), ok());
    set_min_durability(&mut cluster.connect(1), "low");
    eventually("a write at durability low succeeds", || {
        connection.run("SET a v") == ok()
    });
}

#[test]
fn min_durability_applies_to_writes_replicated_from_a_redis_primary() {
    let mut cluster = Cluster::start_three_nodes(&LONG_ELECTION_TIMEOUT_ARGS);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let temp_dir = tempfile::tempdir().unwrap();
    let in_namespace = |command: &mut std::process::Command| cluster.set_namespace(0, command);
    let (redis, endpoint) =
        Redis::start_in_namespace(&cluster.endpoint(0), temp_dir.path(), in_namespace);
    let (mut source, mut admin) = (
        endpoint.open(TEST_TIMEOUT).unwrap(),
        cluster.connect(leader),
    );
    set_min_durability(&mut admin, "all");
    write_at_durability_all(&mut admin, "FLUSHALL");
    assert_eq!(
        admin.run(&format!("REPLICAOF 127.0.0.1 {}", redis.port())),
        ok()
    );
    assert_eq!(source.run("INCR count"), integer(1));
    eventually("the first write is replicated from Redis", || {
        admin.run("GET count") == bulk("1")
    });
    cluster.kill(follower);
    eventually("the dead voter to be detected", || {
        admin.run("SCRIPT LOAD return(1)").is_error("NOREPLICAS")
    });
    assert_eq!(source.run("INCR count"), integer(2));
    eventually("replication fails", || {
        (0..3).any(|node| cluster.output(node).contains("NOREPLICAS"))
    });
    assert_eq!(admin.run("GET count"), bulk("1"));
    set_min_durability(&mut admin, "high");
    eventually("the second write is replicated from Redis", || {
        admin.run("GET count") == bulk("2")
    });
}

#[test]
fn min_durability_survives_a_restart() {
    let mut server = Server::with_cores(2, &["--durability", "low"]);
    assert_eq!(server.client().run("CONFIG SET min-durability all"), ok());
    server.kill();
    server.launch();
    let mut client = server.client();
    assert_eq!(client.run("CLIENT DURABILITY"), bulk("all"));
    assert_eq!(
        client.run("CONFIG GET durability").elements()[1],
        bulk("low")
    );
    assert_eq!(client.run("SET k v"), ok());
}

/// A node of release `d9f6588`, which supports only cluster version 2, would fail on a log entry that changes a setting
/// unknown to it.
#[test]
fn min_durability_needs_cluster_version_3() {
    let mut cluster = Cluster::on_loopback(2, &[]);
    let peers = cluster.peers(2);
    let args = ["--cluster-peers", &peers];
    cluster.start(0, &args);
    cluster.start_with_env_var(1, &args, Some(("QUORATE_SPEAKS", "2")));
    cluster.await_writable_voters(2);
    let mut connection = cluster.connect(0);
    let refused = format!("{:?}", connection.run("CONFIG SET min-durability all"));
    assert!(refused.contains("needs cluster version 3"), "{refused}");
    assert_eq!(connection.run("CLIENT DURABILITY"), bulk("high"));
    cluster.stop(1);
    cluster.start(1, &[]);
    eventually("the setting is accepted at cluster version 3", || {
        connection.run("CONFIG SET min-durability all") == ok()
    });
    assert_eq!(connection.run("CLIENT DURABILITY"), bulk("all"));
}
