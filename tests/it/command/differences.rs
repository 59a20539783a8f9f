//! Tests of the documented differences from Redis that no other test covers. Where possible, they also check the
//! behaviour of `redis-server`.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;

use crate::kit::{
    Certificates, Cluster, Redis, SERVER_CORES, Server, TEST_TIMEOUT, TestClient, Value, bulk,
    eventually, format_reply, free_port, integer, ok,
};

/// Runs requests on quorate and on Redis. Each tuple has a request, a prefix of quorate's expected reply, and a prefix
/// of Redis' expected reply.
fn expect_quorate_and_redis_replies(exchanges: &[(&str, &str, &str)]) {
    let (server, redis) = (Server::with_cores(2, &[]), Redis::start());
    let (mut quorate_client, mut redis_client) =
        (server.client(), TestClient::connect(redis.port()));
    for (request, our_reply, their_reply) in exchanges {
        for (client, expected) in [
            (&mut quorate_client, our_reply),
            (&mut redis_client, their_reply),
        ] {
            let reply = format_reply(&client.run(request));
            assert!(reply.starts_with(expected), "{request}: {reply}");
        }
    }
}

#[test]
fn hello_and_info_report_redis_7_4_and_the_server_name() {
    let server = Server::start(&[]);
    let mut client = server.client();
    assert!(format_reply(&client.run("HELLO")).starts_with("[server redis version 7.4.0 "));
    assert_eq!(client.info_field("redis_version"), "7.4.0");
    assert_eq!(client.info_field("server_name"), "quorate");
    assert_eq!(
        client.info_field("quorate_version"),
        env!("CARGO_PKG_VERSION")
    );
    assert_eq!(
        client.info_field("quorate_commit"),
        quorate::base::build_info::COMMIT
    );
    assert!(client.run("INFO prometheus").text().contains("# TYPE "));
}

#[test]
fn unsupported_commands_reply_not_supported() {
    let server = Server::start(&[]);
    let mut client = server.client();
    for request in [
        "MODULE LOAD x",
        "FAILOVER",
        "CLUSTER FORGET x",
        "CLUSTER ADDSLOTS 1",
        "CLUSTER SETSLOT 1 STABLE",
        "MIGRATE",
        "FT.SEARCH index word",
        "VCARD k",
        "ARGET k 0",
        "TS.GET k",
        "CF.ADD k v",
    ] {
        let reply = client.run(request).text();
        assert!(reply.contains("is not supported by quorate"), "{reply}");
    }
}

#[test]
fn writes_wait_for_fsync_by_default() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("empty.conf");
    std::fs::write(&file, "").unwrap();
    let server = Server::start_with_config(&file, SERVER_CORES);
    server.client().expect(&[
        ("CLIENT DURABILITY", "high"),
        ("CONFIG GET appendfsync", "[appendfsync always]"),
    ]);
}

#[test]
fn setting_defaults_and_mutability_differ_from_redis() {
    let buffers = "[client-output-buffer-limit normal";
    expect_quorate_and_redis_replies(&[
        (
            "CONFIG GET client-output-buffer-limit",
            &format!("{buffers} 1073741824 0 0"),
            &format!("{buffers} 0 0 0"),
        ),
        (
            "CONFIG GET maxmemory-clients",
            "[maxmemory-clients 25%]",
            "[maxmemory-clients 0]",
        ),
        (
            &format!("CONFIG SET port {}", free_port()),
            "-ERR CONFIG SET failed",
            "OK",
        ),
        (
            &format!("CONFIG SET tls-port {}", free_port()),
            "-ERR CONFIG SET failed",
            "",
        ),
    ]);
}

#[test]
fn there_are_always_16_databases() {
    let server = Server::start(&["--databases", "4"]);
    let mut client = server.client();
    client.expect(&[
        ("SELECT 15", "OK"),
        ("SELECT 16", "-ERR DB index is out of range"),
    ]);
    assert!(client.run("CONFIG SET databases 32").is_error("ERR"));
}

#[test]
fn geosearch_finds_places_at_the_edges_of_the_map() {
    expect_quorate_and_redis_replies(&[
        ("GEOADD g 180 0 east 10 85.05112878 north", ":2", ":2"),
        (
            "GEOSEARCH g FROMLONLAT 179.9 0 BYRADIUS 100 km",
            "[east]",
            "[]",
        ),
        (
            "GEOSEARCH g FROMLONLAT 10 85 BYRADIUS 100 km",
            "[north]",
            "[]",
        ),
    ]);
}

#[test]
fn object_idletime_and_freq_need_a_matching_eviction_policy() {
    expect_quorate_and_redis_replies(&[
        ("SET k 1", "OK", "OK"),
        ("OBJECT REFCOUNT k", ":1", ":"),
        ("OBJECT IDLETIME k", "-ERR idle time is tracked while", ":"),
        ("CONFIG SET maxmemory-policy allkeys-lru", "OK", "OK"),
        ("OBJECT IDLETIME k", ":", ":"),
        ("OBJECT FREQ k", "-ERR An LFU", "-ERR An LFU"),
        ("CONFIG SET maxmemory-policy allkeys-lfu", "OK", "OK"),
        ("OBJECT FREQ k", ":", ":"),
    ]);
}

#[test]
fn object_version_changes_on_a_write_but_not_on_a_read() {
    let server = Server::start(&[]);
    let mut client = server.client();
    let [first, read, written] = ["SET k a", "GET k", "APPEND k b"].map(|request| {
        client.run(request);
        client.run("OBJECT VERSION k").int()
    });
    assert!(first == read && read != written);
}

#[test]
fn hlen_leaves_out_expired_fields_before_they_are_removed() {
    let directory = tempfile::tempdir().unwrap();
    let Some(redis) = Redis::start_pinned("redis-8", directory.path(), &[]) else {
        return;
    };
    let server = Server::start(&[]);
    for (mut client, length) in [
        (server.client(), ":0"),
        (TestClient::connect(redis.port()), ":1"),
    ] {
        client.expect(&[
            ("DEBUG SET-ACTIVE-EXPIRE 0", "OK"),
            ("HSETEX h PX 50 FIELDS 1 f v", ":1"),
        ]);
        eventually("the field expires", || {
            format_reply(&client.run("HTTL h FIELDS 1 f")) == "[:-2]"
        });
        client.expect(&[
            ("HLEN h", length),
            ("EXISTS h", ":1"),
            ("DEBUG SET-ACTIVE-EXPIRE 1", "OK"),
        ]);
        eventually("the hash is removed", || {
            client.run("EXISTS h") == integer(0)
        });
    }
}

#[test]
fn scan_continues_when_the_number_of_cores_changes() {
    let mut server = Server::with_cores(2, &[]);
    let mut client = server.client();
    for key in 0..200 {
        client.run(&format!("SET {key} v"));
    }
    let first = client.run("SCAN 0 COUNT 50");
    let mut cursor = first.elements()[0].text();
    assert_ne!(cursor, "0");
    server.stop(libc::SIGTERM);
    server.launch_with_cores(5);
    let (mut client, mut found) = (server.client(), first.elements()[1].elements().len());
    while cursor != "0" {
        let reply = client.run(&format!("SCAN {cursor}"));
        cursor = reply.elements()[0].text();
        found += reply.elements()[1].elements().len();
    }
    assert_eq!(found, 200);
}

#[test]
fn random_member_commands_reject_counts_above_4194304() {
    let server = Server::start(&[]);
    let mut client = server.client();
    for request in ["SADD s a", "HSET h f v", "ZADD z 1 a"] {
        client.run(request);
    }
    for command in ["SRANDMEMBER s", "HRANDFIELD h", "ZRANDMEMBER z"] {
        assert_eq!(
            client.run(&format!("{command} -1000")).elements().len(),
            1000
        );
        assert!(client.run(&format!("{command} -4194305")).is_error("ERR"));
    }
}

#[test]
fn a_transaction_rejects_commands_that_change_connection_state() {
    let refused = "-ERR Command not allowed inside a transaction";
    for request in [
        "AUTH default x",
        "CLIENT REPLY OFF",
        "CLIENT TRACKING on",
        "CLIENT CACHING yes",
    ] {
        expect_quorate_and_redis_replies(&[("MULTI", "OK", "OK"), (request, refused, "QUEUED")]);
    }
}

#[test]
fn a_transaction_with_info_between_two_writes_is_discarded() {
    let (server, redis) = (Server::with_cores(2, &[]), Redis::start());
    for (mut client, is_discarded) in [
        (server.client(), true),
        (TestClient::connect(redis.port()), false),
    ] {
        client.expect(&[
            ("MULTI", "OK"),
            ("SET a v", "QUEUED"),
            ("INFO keyspace", "QUEUED"),
            ("SET b v", "QUEUED"),
        ]);
        assert_eq!(client.run("EXEC").is_error("EXECABORT"), is_discarded);
    }
}

#[test]
fn watch_on_an_absent_key_is_aborted_by_the_deletion_of_many_keys_of_its_slot() {
    let keys = String::from_iter((0..129).map(|number| format!(" {{slot}}{number}")));
    expect_quorate_and_redis_replies(&[
        (
            &format!("MSET{}", keys.replace(' ', " 1 ").split_off(2) + " 1"),
            "OK",
            "OK",
        ),
        ("WATCH {slot}absent", "OK", "OK"),
        (&format!("DEL{keys}"), ":129", ":129"),
        ("MULTI", "OK", "OK"),
        ("SET k v", "QUEUED", "QUEUED"),
        ("EXEC", "nil", "[OK]"),
    ]);
}

#[test]
fn one_watch_accepts_at_most_65536_keys() {
    let server = Server::start(&[]);
    let watch = |count: usize| {
        server
            .client()
            .run(&format!("WATCH {}", "k ".repeat(count)))
    };
    assert_eq!(watch(65_536), ok());
    assert!(watch(65_537).is_error("ERR"));
}

fn list_file_paths(directory: &Path) -> Vec<String> {
    let paths = std::fs::read_dir(directory)
        .unwrap()
        .map(|item| item.unwrap().path());
    let names = paths.flat_map(|path| match path.is_dir() {
        true => list_file_paths(&path),
        false => vec![path.display().to_string()],
    });
    names.collect()
}

#[test]
fn saving_writes_checkpoints_and_neither_rdb_nor_aof_files() {
    let mut server = Server::start(&[]);
    let mut client = server.client();
    for command in ["SAVE", "BGSAVE", "BGREWRITEAOF"] {
        let before = client.info_field("rdb_saves");
        client.run(&format!("SET {command} v"));
        assert!(!client.run(command).is_error(""), "{command}");
        eventually(command, || {
            client.info_field("rdb_saves") != before
                && client.info_field("rdb_bgsave_in_progress") == "0"
        });
    }
    client.expect(&[("DEBUG RELOAD", "OK"), ("SET unsaved v", "OK")]);
    client.send("SHUTDOWN\r\n");
    server.expect_stop();
    let names = list_file_paths(server.directory());
    let is_redis_file = |name: &String| name.ends_with(".rdb") || name.ends_with(".aof");
    assert!(
        !names.is_empty() && !names.iter().any(is_redis_file),
        "{names:?}"
    );
    server.launch();
    let mut client = server.client();
    assert_eq!(client.run("DBSIZE"), integer(4));
    assert_ne!(client.info_field("rdb_changes_since_last_save"), "0");
}

#[test]
fn debug_digest_differs_from_redis() {
    let (server, redis) = (Server::start(&[]), Redis::start());
    let [quorate_client, redis_client] =
        [server.client(), TestClient::connect(redis.port())].map(|mut client| {
            client.run("SET k v");
            client.run("DEBUG DIGEST").text()
        });
    assert!(
        quorate_client.len() == redis_client.len() && quorate_client != redis_client,
        "{quorate_client}"
    );
}

#[test]
fn restore_refuses_types_that_are_not_supported() {
    let directory = tempfile::tempdir().unwrap();
    let Some(redis) = Redis::start_pinned("redis-8", directory.path(), &[]) else {
        return;
    };
    let (server, mut redis_client) = (Server::start(&[]), TestClient::connect(redis.port()));
    for (key, request) in [
        ("vectors", "VADD vectors VALUES 2 1 0 a"),
        ("array", "ARSET array 0 v"),
    ] {
        assert_eq!(redis_client.run(request), integer(1));
        let dump = redis_client.run(&format!("DUMP {key}"));
        let reply = server
            .client()
            .call(&[b"RESTORE", key.as_bytes(), b"0", dump.bytes()]);
        assert!(reply.is_error("ERR"), "{key}: {reply:?}");
    }
}

#[test]
fn a_redis_replica_is_not_sent_published_messages() {
    let (server, redis) = (Server::with_cores(2, &[]), Redis::start());
    let [mut redis_client, mut subscriber] = [(); 2].map(|()| TestClient::connect(redis.port()));
    assert_eq!(
        redis_client.run(&format!("REPLICAOF 127.0.0.1 {}", server.port())),
        ok()
    );
    eventually("the replication link to be up", || {
        redis_client.info_field("master_link_status") == "up"
    });
    subscriber.run("SUBSCRIBE channel");
    server
        .client()
        .expect(&[("PUBLISH channel lost", ":0"), ("SET after v", "OK")]);
    eventually("the write to reach the Redis replica", || {
        redis_client.run("GET after") == bulk("v")
    });
    assert_eq!(format_reply(&subscriber.run("PING")), "[pong ]");
}

#[test]
fn a_redis_replica_is_not_sent_values_of_custom_types() {
    crate::api::embedded::register_custom_commands();
    let (directory, port, redis) = (tempfile::tempdir().unwrap(), free_port(), Redis::start());
    let node = quorate::Node::builder()
        .dir(directory.path())
        .cores(1)
        .port(port);
    let node = node.start().unwrap();
    node.ready().wait().unwrap();
    let (mut quorate_client, mut redis_client) =
        (TestClient::connect(port), TestClient::connect(redis.port()));
    quorate_client.expect(&[("NOTE synced one", ":1")]);
    assert_eq!(
        redis_client.run(&format!("REPLICAOF 127.0.0.1 {port}")),
        ok()
    );
    eventually("the replication link to be up", || {
        redis_client.info_field("master_link_status") == "up"
    });
    quorate_client.expect(&[("NOTE streamed one", ":1"), ("SET after v", "OK")]);
    eventually("the write to reach the Redis replica", || {
        redis_client.run("GET after") == bulk("v")
    });
    redis_client.expect(&[("KEYS *", "[after]")]);
    node.stop().wait().unwrap();
}

#[test]
fn exports_and_checkpoints_skip_eventually_consistent_databases() {
    let mut server = Server::with_cores(2, &["--eventual-databases", "14"]);
    let (mut logged, mut eventual) = (server.client(), server.client());
    eventual.run("SELECT 14");
    eventually(
        "the eventually consistent database to finish loading",
        || eventual.run("SET k v") == ok(),
    );
    logged.expect(&[("SET logged v", "OK"), ("SAVE", "OK")]);
    assert_eq!(eventual.run("GET k"), bulk("v"));
    let from = format!("127.0.0.1:{}", server.port());
    let mut export = std::process::Command::new(crate::kit::program());
    let output = export
        .args(["export", "--from", &from, "-", "--format", "jsonl"])
        .output();
    let exported = String::from_utf8(output.unwrap().stdout).unwrap();
    assert!(
        exported.contains("\"logged\"") && !exported.contains("\"k\""),
        "{exported}"
    );
    server.stop(libc::SIGTERM);
    server.launch();
    let mut eventual = server.client();
    eventual.run("SELECT 14");
    eventually(
        "the eventually consistent database to finish loading",
        || !eventual.run("GET k").is_error("LOADING"),
    );
    assert_eq!(eventual.run("GET k"), Value::Nil);
}

#[test]
fn debug_acts_on_one_node() {
    let cluster = Cluster::start_three_nodes(&[]);
    let (changed, other) = (cluster.follower(), cluster.leader());
    let ids =
        || [changed, other].map(|node| cluster.info_field(node, "replication", "master_replid"));
    let before = ids();
    assert_eq!(cluster.connect(changed).run("DEBUG CHANGE-REPL-ID"), ok());
    let after = ids();
    assert!(after[0] != before[0] && after[1] == before[1]);
}

#[test]
fn tls_1_1_is_refused_and_sentinel_advertises_the_plaintext_port() {
    const TLS_ALERT_RECORD_TYPE: u8 = 21;
    let (certificates, tls_port) = (Certificates::new(), free_port());
    let args = certificates.server_args(tls_port);
    let server = Server::start(&args.iter().map(String::as_str).collect::<Vec<_>>());
    let address = server
        .client()
        .run("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster");
    assert_eq!(address.elements()[1].text(), server.port().to_string());

    // A ClientHello of TLS 1.1 with one cipher suite, ECDHE-ECDSA-AES128-SHA.
    let head = [22, 3, 2, 0, 45, 1, 0, 0, 41, 3, 2];
    let hello = [&head[..], &[7; 32], &[0, 0, 2, 0xc0, 0x09, 1, 0]].concat();
    let mut stream = TcpStream::connect(("127.0.0.1", tls_port)).unwrap();
    stream.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    stream.write_all(&hello).unwrap();
    let mut response = Vec::new();
    stream.read_to_end(&mut response).unwrap();
    assert!(
        response
            .first()
            .is_none_or(|kind| *kind == TLS_ALERT_RECORD_TYPE),
        "{response:?}"
    );
}
