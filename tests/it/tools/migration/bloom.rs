//! Bloom filters in imports, exports and replication, in both directions.

use crate::kit::{Redis, Server, TestClient, eventually, ok};

use super::{path_str, run_quorate};

const RECORDED_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/samples/bloom.rdb");

fn address(server: &Server) -> String {
    format!("127.0.0.1:{}", server.port())
}

/// A server with the recorded filters, and `large`, which has two layers and takes several chunks.
fn server_with_filters() -> Server {
    let server = Server::with_cores(4, &[]);
    run_quorate(&["import", RECORDED_FILE, "--to", &address(&server)]).expect_success();
    let items = Vec::from_iter((0..200).map(|item| item.to_string())).join(" ");
    let mut client = server.client();
    client.run(&format!(
        "BF.INSERT large CAPACITY 50 EXPANSION 32768 ITEMS {items}"
    ));
    client.expect(&[
        ("BF.INFO large FILTERS", "[:2]"),
        ("PEXPIREAT large 9999999999999", ":1"),
        ("DBSIZE", ":29"),
    ]);
    server
}

fn expect_same_data(one: &Server, other: &Server) {
    let compared = run_quorate(&["compare", &address(one), &address(other)]).expect_success();
    assert!(compared.contains("all the same"), "{compared}");
    assert!(one.client().run("DUMP large") == other.client().run("DUMP large"));
}

#[test]
fn an_export_has_the_filters_unless_its_target_lacks_the_module() {
    let (source, directory) = (server_with_filters(), tempfile::tempdir().unwrap());
    for (target, key_count) in [
        ("", 29),
        ("redis-8+bloom", 29),
        ("redis-8", 1),
        ("valkey+bloom", 1),
    ] {
        let (file, from) = (
            directory.path().join(format!("for-{target}.rdb")),
            address(&source),
        );
        let mut args = vec!["export", path_str(&file), "--from", &from];
        args.extend(
            ["--target", target]
                .into_iter()
                .filter(|_| !target.is_empty()),
        );
        let exported = run_quorate(&args);
        let copy = Server::with_cores(2, &[]);
        run_quorate(&["import", path_str(&file), "--to", &address(&copy)]).expect_success();
        assert_eq!(copy.client().run("DBSIZE").int(), key_count, "{target}");
        if key_count == 1 {
            assert!(exported.expect_incomplete().contains("Bloom filter"));
        } else {
            exported.expect_success();
            expect_same_data(&source, &copy);
        }
    }
}

#[test]
fn replicaof_follows_the_filters_of_its_source() {
    let (source, replica) = (
        server_with_filters(),
        Server::with_cores(2, &["--bf-initial-size", "7"]),
    );
    let mut client = replica.client();
    assert_eq!(
        client.run(&format!("REPLICAOF 127.0.0.1 {}", source.port())),
        ok()
    );
    eventually("the node replicates the source", || {
        client.info_field("quorate_source_phase") == "following"
    });
    source.client().expect(&[
        ("BF.MADD large 1 new", "[:0 :1]"),
        ("BF.ADD created a", ":1"),
        ("COPY created copy", ":1"),
        ("RENAME copy plain", "OK"),
        ("SET last 1", "OK"),
    ]);
    eventually("the last write arrives", || {
        client.run("EXISTS last").int() == 1
    });
    assert_eq!(client.info_field("quorate_source_left_out"), "0");
    expect_same_data(&source, &replica);
}

#[test]
fn a_redis_replica_without_the_module_gets_the_other_keys() {
    let directory = tempfile::tempdir().unwrap();
    let Some(redis) = Redis::start_pinned(
        "redis-8",
        directory.path(),
        &["--propagation-error-behavior", "panic"],
    ) else {
        return;
    };
    let (source, mut replica) = (server_with_filters(), TestClient::connect(redis.port()));
    replica.run(&format!("REPLICAOF 127.0.0.1 {}", source.port()));
    eventually("the replica has synced", || {
        replica.info_field("master_link_status") == "up"
    });
    source.client().expect(&[
        ("BF.ADD created a", ":1"),
        ("COPY created copy", ":1"),
        ("RENAME copy plain", "OK"),
        ("SET last 1", "OK"),
    ]);
    eventually("the last write arrives", || {
        replica.run("EXISTS last").int() == 1
    });
    replica.expect(&[("KEYS *", "[last]")]);
    assert!(source.client().info_field("slave0").contains("omitted="));
}

#[test]
fn items_that_a_filter_cannot_take_are_reported_unless_the_source_refused_them_too() {
    let directory = tempfile::tempdir().unwrap();
    let items = Vec::from_iter((0..30_000).map(|item| item.to_string())).join(" ");
    for (options, is_complete) in [("NONSCALING", true), ("EXPANSION 32768", false)] {
        let mut commands = String::new();
        for line in [
            format!("BF.RESERVE k 0.01 20000 {options}"),
            format!("BF.MADD k {items}"),
        ] {
            commands += &format!("*{}\r\n", line.split(' ').count());
            commands.extend(
                line.split(' ')
                    .map(|word| format!("${}\r\n{word}\r\n", word.len())),
            );
        }
        let (file, server) = (directory.path().join("filter.aof"), Server::start(&[]));
        std::fs::write(&file, commands).unwrap();
        let imported = run_quorate(&["import", path_str(&file), "--to", &address(&server)]);
        match is_complete {
            true => drop(imported.expect_success()),
            false => assert!(imported.expect_incomplete().contains("larger than 512 MB")),
        }
    }
}

#[test]
fn a_target_that_rejects_a_large_filter_keeps_its_own_key() {
    let source = Server::start(&[]);
    let items = Vec::from_iter((0..300_000).map(|item| item.to_string())).join(" ");
    let line = format!("BF.INSERT large CAPACITY 1500000 ITEMS {items}");
    assert!(!source.client().run(&line).is_error(""));
    let target = Server::start(&["--cluster-version-max", "3"]);
    target.client().expect(&[("SET large mine", "OK")]);
    let from = format!("redis://{}", address(&source));
    let args = ["import", &from, "--to", &address(&target)];
    let output = run_quorate(&args).expect_incomplete();
    assert!(output.contains("0 keys imported"), "{output}");
    target.client().expect(&[("GET large", "mine")]);
}
