//! `quorate compare` reports exactly the differences that a client can observe.

use crate::kit::{Redis, Server, TestClient};

use super::run_quorate;

/// Commands that run on both servers in each database, before one of `DIFFERENCES` is applied.
const SETUP_COMMANDS: &[&str] = &[
    "SET string 1 PXAT 4000000000000",
    "HSET hash a 1 b 2",
    "HPEXPIREAT hash 4000000000000 FIELDS 1 a",
    "RPUSH list a b",
    "ZADD zset 1 a",
    "PFADD hll a b",
    "XADD stream 1-1 a 1",
    "XADD stream 2-1 a 2",
    "XGROUP CREATE stream group 0",
    "XGROUP CREATECONSUMER stream group other",
    "XREADGROUP GROUP group one COUNT 1 STREAMS stream >",
];

/// Pairs of a command that runs on only one server, and the difference that `compare` must then report.
const DIFFERENCES: &[(&str, &str)] = &[
    ("PEXPIREAT string 4000000000001", "'string' differs: expiry"),
    (
        "HPERSIST hash FIELDS 1 a",
        "'hash' differs: expiry of a field",
    ),
    ("LMOVE list list LEFT RIGHT", "'list' differs: value"),
    ("ZINCRBY zset 1e-15 a", "'zset' differs: value"),
    ("PFADD hll c", "'hll' differs: value"),
    ("SET list a", "'list' differs: type"),
    ("DEL zset", "'zset' differs: only on the first server"),
    ("SET extra 1", "'extra' differs: only on the second server"),
    ("XSETID stream 9-9", "'stream' differs: last-generated-id"),
    (
        "XSETID stream 2-1 ENTRIESADDED 7",
        "'stream' differs: entries-added",
    ),
    (
        "XSETID stream 2-1 MAXDELETEDID 0-1",
        "'stream' differs: max-deleted-entry-id",
    ),
    (
        "XCLAIM stream group other 0 1-1 JUSTID",
        "'stream' differs: pending entries",
    ),
    (
        "XCLAIM stream group one 0 1-1",
        "'stream' differs: pending entries",
    ),
    (
        "XGROUP DELCONSUMER stream group other",
        "'stream' differs: consumers",
    ),
    (
        "XGROUP SETID stream group 1-1 ENTRIESREAD 0",
        "'stream' differs: entries-read",
    ),
];

fn run_all(client: &mut TestClient, lines: &[&str]) {
    for line in lines {
        assert!(!client.run(line).is_error(""), "{line}");
    }
}

#[test]
fn every_visible_difference_is_reported() {
    let temp_dir = tempfile::tempdir().unwrap();
    let Some(redis) = Redis::start_pinned("redis-8", temp_dir.path(), &["--databases", "32"])
    else {
        return;
    };
    let server = Server::with_cores(3, &[]);
    let (mut redis_client, mut quorate_client) =
        (TestClient::connect(redis.port()), server.client());
    let [first, second] = [redis.port(), server.port()].map(|port| format!("127.0.0.1:{port}"));
    // Different encodings and a cached HyperLogLog count are not differences.
    redis_client.run(
        "CONFIG SET hash-max-listpack-entries 0 zset-max-listpack-entries 0 hll-sparse-max-bytes 0",
    );
    for client in [&mut redis_client, &mut quorate_client] {
        run_all(client, SETUP_COMMANDS);
    }
    redis_client.run("PFCOUNT hll");
    run_quorate(&["compare", &first, &second]).expect_success();
    run_quorate(&["compare", &second, &first]).expect_success();
    quorate_client.run("PEXPIREAT string 4000000000500");
    run_quorate(&["compare", &first, &second, "--ttl-tolerance", "500"]).expect_success();

    let mut expected = vec!["function library 'lib' differs".to_string()];
    quorate_client.call(&[
        "FUNCTION",
        "LOAD",
        "#!lua name=lib\nredis.register_function('f', function() end)",
    ]);
    for (db, (change, difference)) in (1..).zip(DIFFERENCES) {
        for client in [&mut redis_client, &mut quorate_client] {
            client.run(&format!("SELECT {db}"));
            run_all(client, SETUP_COMMANDS);
        }
        run_all(&mut quorate_client, &[change]);
        expected.push(format!("database {db}: {difference}"));
    }
    run_all(&mut redis_client, &["SELECT 20", "SET high 1"]);
    expected.push("database 20: 'high' differs".into());
    let output = run_quorate(&["compare", &first, &second]).expect_failure();
    for part in &expected {
        assert!(output.contains(part), "{part} in {output}");
    }
    assert!(
        output.contains(&format!("{} differences", expected.len() + 1)),
        "{output}"
    );
    let output = run_quorate(&["compare", &second, &first]).expect_failure();
    assert!(
        output.contains("'high' differs: only on the second server"),
        "{output}"
    );
}

#[test]
fn unreadable_data_is_not_reported_as_equal() {
    let (one, other) = (Redis::start(), Redis::start());
    let [first, second] = [&one, &other].map(|redis| {
        let mut client = TestClient::connect(redis.port());
        run_all(
            &mut client,
            &[
                "MSET open 1 secret 1",
                "ACL SETUSER reader on >pw ~open +@all -function",
            ],
        );
        format!("redis://reader:pw@127.0.0.1:{}", redis.port())
    });
    let output = run_quorate(&["compare", &first, &second]).expect_incomplete();
    assert!(
        output.contains("'secret'") && output.contains("functions"),
        "{output}"
    );
    assert!(
        !output.contains("all the same") && !output.contains("pw"),
        "{output}"
    );
    run_quorate(&["compare", &first, &second, "--allow-partial"]).expect_success();
}
