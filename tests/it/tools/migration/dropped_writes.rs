//! While quorate replicates from a source (a Redis master) with `REPLICAOF`, it drops the writes that it cannot apply.
//! It counts them in Raft-replicated state (`quorate_source_left_out` in `INFO`), and never acknowledges them to the
//! source.

use std::net::TcpListener;

use crate::kit::{
    Cluster, Redis, Server, TEST_TIMEOUT, TestClient, bulk, command, eventually, free_port, ok,
};

use super::cutover::start_replica_of;
use super::mock_source::MockSource;
use super::run_quorate_with;

fn replicate_from_mock_source(server: &Server) -> (TcpListener, MockSource) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    server
        .client()
        .expect(&[(&format!("REPLICAOF 127.0.0.1 {port}"), "OK")]);
    let source = MockSource::accept(&listener);
    (listener, source)
}

fn reconnect(source: MockSource, listener: &TcpListener) -> MockSource {
    let offset = source.offset;
    drop(source);
    MockSource::accept_at(listener, offset)
}

/// Has the source set the key `marker`, and waits until the replica has applied it. Returns the number of bytes sent.
fn replicate_marker_key(
    source: &mut MockSource,
    quorate_client: &mut TestClient,
    marker: &str,
) -> usize {
    let bytes = source.send_commands(&["SELECT 0", &format!("SET marker {marker}")]);
    eventually("the marker key is replicated", || {
        quorate_client.run("GET marker") == bulk(marker)
    });
    // `INFO` reports what the connection's core has applied, and the key may be on another one.
    eventually("the connection's core has caught up", || {
        let applied = quorate_client.info_field("quorate_source_offset");
        applied.parse::<usize>().unwrap() >= source.offset
    });
    bytes
}

#[test]
fn dropped_writes_are_counted_by_reason_and_survive_a_restart() {
    let http = free_port();
    let mut server = Server::with_cores(
        3,
        &[
            "--eventual-databases",
            "14",
            "--http-port",
            &http.to_string(),
        ],
    );
    let (listener, mut source) = replicate_from_mock_source(&server);
    let mut quorate_client = server.client();
    source.full_sync("one", 100, b"");
    // None of these counts as a dropped write, although database 20 does not exist.
    let mut complete = 100
        + source.send_commands(&[
            "SET gone 1",
            "SELECT 20",
            "FLUSHDB",
            "FLUSHALL",
            "PUBLISH c m",
        ]);
    complete += replicate_marker_key(&mut source, &mut quorate_client, "a");
    quorate_client.expect(&[("EXISTS gone", ":0")]);
    assert_eq!(quorate_client.info_field("quorate_source_left_out"), "0");

    source.send_commands(&["RPUSH marker x"]);
    replicate_marker_key(&mut source, &mut quorate_client, "b");
    source.send_commands(&[
        "TS.ADD k 1 1",
        "SELECT 14",
        "SET k v",
        "SELECT 20",
        "SET k v",
        "DEL k",
    ]);
    replicate_marker_key(&mut source, &mut quorate_client, "c");
    let expect_counted = |quorate_client: &mut TestClient| {
        assert_eq!(quorate_client.info_field("quorate_source_left_out"), "5");
        let info = quorate_client.run("INFO replication").text();
        for text in [
            "count=1,reason='rpush' failed with WRONGTYPE",
            "count=1,reason=unsupported command 'ts.add'",
            "count=1,reason=database 14 is eventual",
            "count=2,reason=database 20 does not exist",
        ] {
            assert!(info.contains(text), "{text}: {info}");
        }
    };
    expect_counted(&mut quorate_client);
    assert_eq!(source.highest_acknowledged_offset(), complete);
    let metrics = || {
        crate::api::http::HttpClient::on_port(http)
            .request("GET /metrics")
            .text()
    };
    let port = listener.local_addr().unwrap().port();
    let labels = format!("{{master_host=\"127.0.0.1\",master_port=\"{port}\"}}");
    let link = format!("redis_master_link_up{labels}");
    let applied = format!("redis_slave_repl_offset{labels} {}\n", source.offset);
    let mut text = String::new();
    eventually("the scraped core has caught up", || {
        text = metrics();
        text.contains(&applied)
    });
    for line in [
        &format!("{link} 1"),
        "quorate_source_link_up 1",
        "quorate_source_dropped_writes 5",
    ] {
        assert!(text.lines().any(|found| found == line), "{line}: {text}");
    }

    // The first restart replays the Raft log. The second loads the checkpoint that `SAVE` wrote.
    for (cores, marker) in [(1, "d"), (2, "e")] {
        server.kill();
        server.launch_with_cores(cores);
        (source, quorate_client) = (
            MockSource::accept_at(&listener, source.offset),
            server.client(),
        );
        eventually("the link is reported as down", || {
            metrics().contains(&format!("{link} 0"))
        });
        source.send(b"+CONTINUE\r\n");
        replicate_marker_key(&mut source, &mut quorate_client, marker);
        expect_counted(&mut quorate_client);
        assert_eq!(source.highest_acknowledged_offset(), complete);
        quorate_client.expect(&[("SAVE", "OK")]);
    }

    // A full sync resets the count. This one drops two keys: one in database 20, and one in the eventually consistent
    // database 14.
    let mut source = reconnect(source, &listener);
    source.full_sync("two", 5000, b"\xFE\x14\x00\x01k\x01v\xFE\x0E\x00\x01k\x01v");
    replicate_marker_key(&mut source, &mut quorate_client, "f");
    assert_eq!(quorate_client.info_field("quorate_source_left_out"), "2");
    assert_eq!(source.highest_acknowledged_offset(), 0);
    let mut source = reconnect(source, &listener);
    source.full_sync("three", 9000, b"");
    let sent = replicate_marker_key(&mut source, &mut quorate_client, "g");
    assert_eq!(quorate_client.info_field("quorate_source_left_out"), "0");
    assert_eq!(source.highest_acknowledged_offset(), 9000 + sent);

    // Switching to another source also resets the count.
    source.send_commands(&["NOSUCH"]);
    replicate_marker_key(&mut source, &mut quorate_client, "h");
    let other = format!("REPLICAOF 127.0.0.1 {}", free_port());
    assert!(quorate_client.run(&other).is_error("ERR"));
    assert_eq!(quorate_client.run(&other), ok());
    eventually("the dropped write count is reset", || {
        quorate_client.info_field("quorate_source_left_out") == "0"
    });
}

#[test]
fn the_dropped_write_count_survives_a_failover() {
    let temp_dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start_three_nodes(&[]);
    let (redis, endpoint) =
        Redis::start_in_namespace(&cluster.endpoint(0), temp_dir.path(), |command| {
            cluster.set_namespace(0, command);
            command.args(["--databases", "32"]);
        });
    let mut source_client = endpoint.open(TEST_TIMEOUT).unwrap();
    super::live::replicate_from(&mut cluster.connect(0), redis.port());
    super::live::await_replication_phase(&cluster, "following");

    // A published message reaches every node, after the writes that precede it.
    let mut subscribers = [0, 1, 2].map(|node| cluster.connect(node));
    for subscriber in &mut subscribers {
        subscriber.run("HELLO 3");
        subscriber.run("CLIENT CONSISTENCY STALE");
        subscriber.run("SUBSCRIBE channel");
    }
    source_client
        .pipeline(&["MULTI", "SET k v", "PUBLISH channel m", "EXEC"])
        .unwrap();
    for subscriber in &mut subscribers {
        assert_eq!(subscriber.reply().unwrap().elements()[2], bulk("m"));
        assert_eq!(subscriber.run("GET k"), bulk("v"));
    }
    assert_eq!(source_client.run("WAIT 1 60000").int(), 1);

    source_client
        .pipeline(&["SELECT 20", "SET k v", "SELECT 0"])
        .unwrap();
    let count = |cluster: &Cluster, node| {
        cluster.info_field(node, "replication", "quorate_source_left_out")
    };
    eventually("every node reports the dropped write", || {
        (0..3).all(|node| count(&cluster, node) == "1")
    });
    cluster.kill(cluster.leader());
    source_client.run("SET k later");
    let leader = cluster.leader();
    eventually("replication resumes", || {
        cluster.try_run(leader, "GET k") == Some(bulk("later"))
    });
    assert_eq!(source_client.run("WAIT 1 200").int(), 0);
    let (source, target) = (
        format!("127.0.0.1:{}", redis.port()),
        cluster.address(cluster.follower()),
    );
    let refused = run_quorate_with(&["cutover", &source, &target], |command| {
        cluster.set_namespace(0, command)
    });
    let output = refused.expect_failure();
    assert!(output.contains("1 x database 20"), "{output}");
}

/// `QUORATE_SPEAKS` caps the cluster version (the protocol and format version that all nodes agree on).
#[test]
fn the_dropped_write_count_is_unknown_below_cluster_version_2() {
    let mut cluster = Cluster::on_loopback(1, &[]);
    let peers = cluster.peers(1);
    let args = ["--cluster-peers", &peers, "--expect", "1"];
    cluster.start_with_env_var(0, &args, Some(("QUORATE_SPEAKS", "1")));
    cluster.await_writable_voters(1);
    let temp_dir = tempfile::tempdir().unwrap();
    let (redis, endpoint) =
        Redis::start_in_namespace(&cluster.endpoint(0), temp_dir.path(), |command| {
            cluster.set_namespace(0, command)
        });
    let (source, target) = (format!("127.0.0.1:{}", redis.port()), cluster.address(0));
    let cutover = |cluster: &Cluster| {
        run_quorate_with(&["cutover", &source, &target], |command| {
            cluster.set_namespace(0, command)
        })
    };
    let count = |cluster: &Cluster| cluster.info_field(0, "replication", "quorate_source_left_out");
    let mut source_client = endpoint.open(TEST_TIMEOUT).unwrap();
    super::live::replicate_from(&mut cluster.connect(0), redis.port());
    super::live::await_replication_phase(&cluster, "following");
    let mut subscriber = cluster.connect(0);
    subscriber.run("SUBSCRIBE channel");
    source_client
        .pipeline(&["SET k v", "PUBLISH channel m"])
        .unwrap();
    assert_eq!(subscriber.reply().unwrap().elements()[2], bulk("m"));
    eventually("the write is replicated", || {
        cluster.try_run(0, "GET k") == Some(bulk("v"))
    });
    assert_eq!(count(&cluster), "-1");
    assert_eq!(source_client.run("WAIT 1 200").int(), 0);
    let output = cutover(&cluster).expect_failure();
    assert!(output.contains("an unknown number of writes"), "{output}");

    cluster.stop(0);
    cluster.start(0, &[]);
    assert_eq!(source_client.run("WAIT 1 50000").int(), 1);
    assert_eq!(count(&cluster), "0");
    cutover(&cluster).expect_success();
    assert_eq!(cluster.try_run(0, "GET k"), Some(bulk("v")));
}

#[test]
fn replication_from_a_replica_starts_in_the_database_that_its_master_selected() {
    let (master, replica) = (Redis::start(), Redis::start());
    let (mut first, mut second) = (
        TestClient::connect(master.port()),
        TestClient::connect(replica.port()),
    );
    second.run(&format!("REPLICAOF 127.0.0.1 {}", master.port()));
    super::cutover::await_master_link_status(&mut second, "up");
    first.expect(&[
        ("SELECT 5", "OK"),
        ("SET before 1", "OK"),
        ("WAIT 1 50000", ":1"),
    ]);
    let server = start_replica_of(replica.port(), 1, &[]);
    first.expect(&[("SET after 1", "OK")]);
    // `cutover` also accepts the first master of the replication chain as its source, because all servers in the chain
    // share the same replication offsets.
    let [source, target] = [master.port(), server.port()].map(|port| format!("127.0.0.1:{port}"));
    super::run_quorate(&["cutover", &source, &target]).expect_success();
    server.client().expect(&[
        ("DBSIZE", ":0"),
        ("SELECT 5", "OK"),
        ("MGET before after", "[1 1]"),
    ]);
}

#[test]
#[ignore = "sends 2 GB"]
fn oversized_commands_from_the_source_cause_no_reconnect_loop() {
    const MB: usize = 1024 * 1024;
    let server = Server::with_cores(2, &[]);
    let (_listener, mut source) = replicate_from_mock_source(&server);
    let mut quorate_client = server.client();
    source.full_sync("one", 0, b"");
    source.send(&command(
        &[&["RPUSH", "list"][..], &vec!["x"; 2 * MB]].concat(),
    ));
    replicate_marker_key(&mut source, &mut quorate_client, "a");
    assert_eq!(quorate_client.run("LLEN list").int(), 2 * MB as i64);

    // Sends a transaction that exceeds the size limit for clients' transactions.
    source.send_commands(&["MULTI"]);
    let set = command(&["SET", "large", &"x".repeat(8 * MB)]);
    for _ in 0..70 {
        source.send(&set);
        source.send_commands(&["INCR count"]);
    }
    source.send_commands(&["EXEC"]);
    replicate_marker_key(&mut source, &mut quorate_client, "b");
    quorate_client.expect(&[("GET count", "70")]);
    assert_eq!(quorate_client.info_field("quorate_source_left_out"), "0");

    source.send(format!("*3\r\n$3\r\nSET\r\n$4\r\nhuge\r\n${}\r\n", 1400 * MB).as_bytes());
    let piece = vec![b'x'; MB];
    (0..1400).for_each(|_| source.send(&piece));
    source.send(b"\r\n");
    replicate_marker_key(&mut source, &mut quorate_client, "c");
    assert_eq!(
        quorate_client.info_field("quorate_source_left_out_0"),
        "count=1,reason='set' is too large"
    );
}

/// A quorate replica identifies itself to its master with a Valkey version number. A quorate master must still send it
/// the data that a real Valkey could not store.
#[test]
fn a_quorate_replica_gets_data_that_valkey_cannot_store() {
    let source = Server::with_cores(2, &[]);
    let mut source_client = source.client();
    let add = "XADD s IDMP producer one * a 1";
    let id = source_client.run(add);
    source_client.expect(&[("HSETEX synced EXAT 4102444800 FIELDS 1 f v", ":1")]);
    let copy = start_replica_of(source.port(), 1, &[]);
    source_client.expect(&[("HSETEX streamed EXAT 4102444800 FIELDS 1 f v", ":1")]);
    let mut quorate_client = copy.client();
    source_client.expect(&[("SET last 1", "OK")]);
    eventually("the replica has caught up", || {
        quorate_client.run("GET last") == bulk("1")
    });
    assert_eq!(quorate_client.info_field("quorate_source_left_out"), "0");
    quorate_client.expect(&[("REPLICAOF NO ONE", "OK")]);
    assert_eq!(quorate_client.run(add), id);
    for key in ["synced", "streamed"] {
        quorate_client.expect(&[(&format!("HEXPIRETIME {key} FIELDS 1 f"), "[:4102444800]")]);
    }
}
