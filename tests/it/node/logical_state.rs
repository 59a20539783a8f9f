//! A logged command sees nothing that depends on one node: its shards, its tables, its access clocks or its settings.

use std::collections::BTreeSet;

use crate::kit::{Cluster, Server, bulk, integer, ok};

/// Scripts whose writes depend on the order of keys, on the pages of a scan, and on sizes.
const SCRIPTS: [&str; 4] = [
    "local page = redis.call('SCAN', 0, 'MATCH', 'key:*', 'COUNT', 100)
     for _, key in ipairs(page[2]) do redis.call('DEL', key) end
     return redis.call('RPUSH', 'results', page[1], #page[2])",
    "return redis.call('RPUSH', 'results', unpack(redis.call('KEYS', 'key:1*')))",
    "return redis.call('RPUSH', 'results', redis.call('RANDOMKEY'), redis.call('RANDOMKEY'))",
    "return redis.call('RPUSH', 'results', redis.call('MEMORY', 'USAGE', 'results'))",
];

fn fill() -> Vec<String> {
    Vec::from_iter((0..2000).map(|number| format!("SET key:{number} {number}")))
}

#[test]
fn scripts_that_inspect_the_keyspace_write_the_same_on_any_number_of_shards() {
    let mut cluster = Cluster::on_loopback(3, &[]).with_cores(&[1, 3, 5]);
    cluster.bootstrap(3);
    let mut client = cluster.connect(cluster.follower());
    client.pipeline(&fill()).unwrap();
    for round in 0..3 {
        for script in SCRIPTS {
            assert!(client.call(&["EVAL", script, "0"]).unwrap().int() > 0);
        }
        cluster.expect_equal_digests();
        // A node that loads a checkpoint has other tables and allocations than one that ran the commands.
        assert_eq!(cluster.connect(round).run("SAVE"), ok());
        cluster.stop(round);
        cluster.start(round, &[]);
        cluster.await_writable_voters(3);
        client = cluster.connect(round);
    }
    cluster.expect_equal_digests();
}

#[test]
fn a_scan_continues_on_any_node() {
    let mut cluster = Cluster::on_loopback(3, &[]).with_cores(&[1, 3, 5]);
    cluster.bootstrap(3);
    let mut clients = [0, 1, 2].map(|node| cluster.connect(node));
    clients[0].pipeline(&fill()).unwrap();
    let (mut cursor, mut seen) = ("0".to_string(), BTreeSet::new());
    for page in 0.. {
        assert!(page < 500, "the scan does not end");
        let reply = clients[page % 3].run(&format!("SCAN {cursor} MATCH key:* COUNT 20"));
        seen.extend(reply.elements()[1].elements().iter().map(|key| key.text()));
        cursor = reply.elements()[0].text();
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(seen.len(), 2000);
}

#[test]
fn a_script_replays_with_the_command_names_that_it_ran_with() {
    let mut server = Server::with_cores(3, &["--rename-command", "DBSIZE", "size"]);
    let script = "redis.call('KEYS', 'none') redis.call('size') return redis.call('INCR', KEYS[1])";
    assert_eq!(
        server.client().call(&["EVAL", script, "1", "n"]),
        integer(1)
    );
    server.stop(libc::SIGTERM);
    server.add_arguments(&["--rename-command", "KEYS", "other"]);
    server.launch();
    let mut client = server.client();
    assert!(client.call(&["EVAL", script, "1", "n"]).is_error("ERR"));
    assert_eq!(client.run("GET n"), bulk("1"));
}

#[test]
fn a_script_can_read_an_access_clock_or_write_but_not_both() {
    let server = Server::with_cores(3, &["--maxmemory-policy", "allkeys-lru"]);
    let mut client = server.client();
    let read = "redis.call('OBJECT', 'IDLETIME', KEYS[1])";
    assert_eq!(client.run("SET key 1"), ok());
    assert!(
        client
            .call(&["EVAL", &format!("return {read}"), "1", "key"])
            .int()
            >= 0
    );
    let refusal = client.call(&[
        "EVAL",
        &format!("return redis.call('SET', KEYS[1], {read} + 7)"),
        "1",
        "key",
    ]);
    assert!(refusal.is_error("ERR a script cannot write"), "{refusal:?}");
    assert_eq!(client.run("GET key"), bulk("1"));

    // A limit could stop the rest on only some replicas, so the read is refused, and the script undone.
    let script = format!("redis.call('SET', KEYS[1], 2) {read} while true do end");
    let refusal = client.call(&["EVAL", &script, "1", "key"]);
    assert!(refusal.is_error("ERR a script that has"), "{refusal:?}");
    assert_eq!(client.run("GET key"), bulk("1"));
    assert_eq!(client.run("CONFIG SET script-max-work 30000000"), ok());
    let caught = script.replace("call('OBJECT'", "pcall('OBJECT'");
    let stopped = client.call(&["EVAL", &caught, "1", "key"]);
    assert!(format!("{stopped:?}").contains("script-max-work"));
    assert_eq!(client.run("GET key"), bulk("1"));

    // Without the matching policy, every node returns the same error.
    for (policy, name) in [
        ("allkeys-lru", "FREQ"),
        ("allkeys-lfu", "IDLETIME"),
        ("noeviction", "IDLETIME"),
    ] {
        assert_eq!(
            client.run(&format!("CONFIG SET maxmemory-policy {policy}")),
            ok()
        );
        let script =
            "return redis.call('SET', KEYS[1], redis.pcall('OBJECT', ARGV[1], KEYS[1]).err)";
        assert_eq!(client.call(&["EVAL", script, "1", "key", name]), ok());
        assert!(client.run("GET key").text().contains("tracked"));
    }
}

/// Logged scripts replay by the scan order, so no release may change it.
#[test]
fn the_scan_order_is_fixed() {
    let server = Server::start(&[]);
    let (mut client, long) = (server.client(), "x".repeat(300));
    assert_eq!(
        client.run(&format!(
            "MSET a 1 b 1 key:12 1 a-key-of-more-than-16-bytes 1 {long} 1"
        )),
        ok()
    );
    let cursors = [1, 2, 3, 4].map(|count| {
        client.run(&format!(
            "EVAL return(redis.call('SCAN',0,'COUNT',{count})[1]) 0"
        ))
    });
    let expected = [
        "1645711523741696",
        "3820430086422528",
        "4033950462099456",
        "4439271100268544",
    ];
    assert_eq!(cursors, expected.map(bulk));
}
