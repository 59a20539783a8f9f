//! `CONFIG`, `INFO`, `COMMAND`, `WAIT` and other server-level commands.

use std::time::{Duration, Instant};

use crate::kit::for_each_core_count;
use crate::kit::{
    Server, TEST_TIMEOUT, Value, bulk, command, error, eventually, field, integer, ok,
};

#[test]
fn config_set_applies_at_runtime() {
    for_each_core_count(|server| {
        let mut client = server.client();
        let mut other = server.client();
        assert_eq!(client.run("CONFIG SET timeout 100 maxclients 500"), ok());
        let all = other.run("CONFIG GET timeout maxclients");
        assert_eq!(all.elements().len(), 4);
        assert!(all.elements().contains(&bulk("100")) && all.elements().contains(&bulk("500")));
        // If one value is invalid, none is applied.
        let refused = client.run("CONFIG SET timeout 7 maxclients nonsense");
        assert!(matches!(refused, Value::Error(_)));
        assert_eq!(
            client.run("CONFIG GET timeout"),
            Value::Array(vec![bulk("timeout"), bulk("100")])
        );
        assert!(matches!(client.run("CONFIG SET nosuch 1"), Value::Error(_)));
        assert_eq!(client.run("CONFIG GET nosuch"), Value::Array(vec![]));
        let many = client.run("CONFIG GET *");
        assert!(many.elements().len() > 40);
        assert_eq!(client.run("CONFIG SET durability medium"), ok());
        let setting = other.run("CONFIG GET durability");
        assert_eq!(setting.elements()[1], bulk("medium"));
        assert_eq!(client.run("CONFIG RESETSTAT"), ok());
    });
}

#[test]
fn durability_and_consistency_are_set_per_connection_or_command() {
    for_each_core_count(|server| {
        let mut client = server.client();
        assert_eq!(client.run("CLIENT DURABILITY high"), ok());
        assert_eq!(client.run("SET a 1"), ok());
        assert_eq!(client.run("WITH DURABILITY all SET b 2"), ok());
        assert_eq!(client.run("WITH CONSISTENCY stale GET b"), bulk("2"));
        assert_eq!(
            client.run("WITH DURABILITY medium CONSISTENCY leader INCR b"),
            integer(3)
        );
        assert!(matches!(
            client.run("WITH DURABILITY tall SET a 1"),
            Value::Error(_)
        ));
        assert!(matches!(
            client.run("CLIENT DURABILITY tall"),
            Value::Error(_)
        ));
        assert!(matches!(
            client.run("WITH DURABILITY high"),
            Value::Error(_)
        ));
        assert_eq!(client.run("WITH DURABILITY low GET a"), bulk("1"));
    });
}

#[test]
fn wait_and_waitaof_work_on_a_single_node() {
    for_each_core_count(|server| {
        let mut client = server.client();
        client.run("SET a 1");
        assert_eq!(client.run("WAIT 0 100"), integer(0));
        // There are no replicas, so this times out.
        assert_eq!(client.run("WAIT 1 150"), integer(0));
        assert_eq!(
            client.run("WAITAOF 1 0 5000"),
            Value::Array(vec![integer(1), integer(0)])
        );
        assert!(matches!(client.run("WAIT x 1"), Value::Error(_)));
    });
}

#[test]
fn info_has_redis_sections_and_fields() {
    for_each_core_count(|server| {
        let mut client = server.client();
        for number in 0..100 {
            client.run(&format!("SET info:{number} x"));
            client.run(&format!("GET info:{}", number * 2));
        }
        let info = client.run("INFO").text();
        for section in [
            "Server",
            "Clients",
            "Memory",
            "Persistence",
            "Stats",
            "Replication",
            "CPU",
            "Keyspace",
        ] {
            assert!(
                info.contains(&format!("# {section}\r\n")),
                "{section} in {info}"
            );
        }
        let field = |name: &str| {
            let found = field(&info, name);
            found.unwrap_or_else(|| panic!("{name} in {info}"))
        };
        assert_eq!(field("tcp_port"), server.port().to_string());
        assert_eq!(field("process_id"), server.pid().to_string());
        assert_eq!(field("role"), "master");
        assert_eq!(field("connected_clients"), "1");
        assert_eq!(field("db0"), "keys=100,expires=0,avg_ttl=0,subexpiry=0");
        assert!(field("used_memory").parse::<u64>().unwrap() > 0);
        for name in [
            "redis_version",
            "uptime_in_seconds",
            "instantaneous_ops_per_sec",
            "loading",
            "used_cpu_sys",
        ] {
            assert!(!field(name).is_empty(), "{name}");
        }
        let two = client.run("INFO server keyspace").text();
        assert!(two.contains("# Server") && two.contains("# Keyspace") && !two.contains("# Stats"));
        let counts = client.run("INFO commandstats").text();
        assert!(counts.contains("cmdstat_set:calls=100,"), "{counts}");
    });
}

#[test]
fn info_counts_hits_and_misses() {
    for_each_core_count(|server| {
        let mut client = server.client();
        client.run("SET there x");
        client.run("GET there");
        client.run("MGET there missing");
        client.run("EXISTS missing");
        let info = client.run("INFO stats").text();
        assert!(!info.contains("total_commands_processed:0\r\n"), "{info}");
        assert!(
            info.contains("keyspace_hits:2\r\nkeyspace_misses:2"),
            "{info}"
        );
    });
}

#[test]
fn command_count_list_info_and_docs_are_consistent() {
    let server = Server::start(&[]);
    let mut client = server.client();
    let count = client.run("COMMAND COUNT").int();
    assert_eq!(client.run("COMMAND").elements().len() as i64, count);
    let listed = client.run("COMMAND LIST");
    let top_level = listed
        .elements()
        .iter()
        .filter(|name| !name.text().contains('|'));
    assert_eq!(top_level.count() as i64, count);
    let get = client.run("COMMAND INFO get nosuch");
    let get = get.elements();
    assert_eq!(get[0].elements()[0], bulk("get"));
    assert_eq!(get[0].elements()[1], integer(2));
    assert_eq!(get[1], Value::Nil);
    let keys = client.run("COMMAND GETKEYS MSET a 1 b 2");
    assert_eq!(keys, Value::Array(vec![bulk("a"), bulk("b")]));
    assert!(matches!(
        client.run("COMMAND GETKEYS PING"),
        Value::Error(_)
    ));
    let docs = client.run("COMMAND DOCS get");
    assert_eq!(docs.elements()[0], bulk("get"));
    assert!(docs.elements()[1].elements().contains(&bulk("summary")));
}

#[test]
fn scan_returns_every_key_that_exists_throughout_while_hash_tables_resize() {
    for_each_core_count(|server| {
        let mut client = server.client();
        for number in 0..3000 {
            client.send(command(&["SET", &format!("stays:{number}"), "x"]));
        }
        client.replies(3000);
        let done = std::sync::atomic::AtomicBool::new(false);
        std::thread::scope(|scope| {
            let (server, done) = (&server, &done);
            let changing = scope.spawn(move || {
                let mut client = server.client();
                let mut round = 0;
                let started = Instant::now();
                while started.elapsed() < TEST_TIMEOUT
                    && !done.load(std::sync::atomic::Ordering::Relaxed)
                {
                    // Add and delete keys, so that the hash tables grow and shrink during the scan.
                    for number in 0..2000 {
                        client.send(command(&["SET", &format!("comes:{round}:{number}"), "x"]));
                    }
                    for number in 0..2000 {
                        client.send(command(&["DEL", &format!("comes:{round}:{number}")]));
                    }
                    client.replies(4000);
                    round += 1;
                }
                round
            });
            for count in ["1", "10", "100", "1000"] {
                let mut seen = std::collections::HashSet::new();
                let mut cursor = "0".to_string();
                let mut calls = 0;
                loop {
                    let reply = client.call(&["SCAN", &cursor, "MATCH", "stays:*", "COUNT", count]);
                    calls += 1;
                    assert!(calls < 100_000, "SCAN does not end");
                    seen.extend(reply.elements()[1].elements().iter().map(Value::text));
                    cursor = reply.elements()[0].text();
                    if cursor == "0" {
                        break;
                    }
                }
                let missing = (0..3000).filter(|number| !seen.contains(&format!("stays:{number}")));
                assert_eq!(missing.count(), 0, "COUNT {count}");
                assert_eq!(seen.len(), 3000);
            }
            done.store(true, std::sync::atomic::Ordering::Relaxed);
            assert!(changing.join().unwrap() > 0);
        });
        eventually("only the stable keys remain", || {
            client.run("DBSIZE") == integer(3000)
        });
        client.run("SADD types a");
        let (mut sets, mut cursor) = (Vec::new(), "0".to_string());
        loop {
            let reply = client.run(&format!("SCAN {cursor} COUNT 100000 TYPE set"));
            sets.extend_from_slice(reply.elements()[1].elements());
            cursor = reply.elements()[0].text();
            if cursor == "0" {
                break;
            }
        }
        assert_eq!(sets, [bulk("types")]);
        assert!(matches!(client.run("SCAN nonsense"), Value::Error(_)));
        assert_eq!(client.run("KEYS stays:12?").elements().len(), 10);
        let random_key = client.run("RANDOMKEY").text();
        assert!(
            random_key.starts_with("stays:") || random_key == "types",
            "{random_key}"
        );
    });
}

#[test]
fn config_set_of_an_encoding_limit_is_ordered_with_writes_and_seen_by_all_clients() {
    for_each_core_count(|server| {
        let mut client = server.client();
        let mut other = server.client();
        let setting = |limit| {
            let name = bulk("hash-max-listpack-entries");
            Value::Array(vec![name, bulk(limit)])
        };
        // Pipelined: each command sees the effects of those before it.
        for line in [
            "HSET before a 1 b 2",
            "CONFIG SET hash-max-ziplist-entries 1",
            "CONFIG GET hash-max-listpack-entries",
            "HSET behind a 1 b 2",
            "OBJECT ENCODING before",
            "OBJECT ENCODING behind",
        ] {
            client.send(command(&line.split(' ').collect::<Vec<_>>()));
        }
        let replies: Vec<Value> = (0..6).map(|_| client.reply()).collect();
        let expected = [
            integer(2),
            ok(),
            setting("1"),
            integer(2),
            bulk("listpack"),
            bulk("hashtable"),
        ];
        assert_eq!(replies, expected);
        assert_eq!(
            other.run("CONFIG GET hash-max-listpack-entries"),
            setting("1")
        );
        let both = other.run("CONFIG SET slowlog-max-len 1 set-max-intset-entries 1");
        assert_eq!(both, ok());
        let found = other.run("CONFIG GET set-max-intset-entries slowlog-max-len");
        let values: Vec<String> = found.elements().iter().map(Value::text).collect();
        assert!(
            values.iter().filter(|text| *text == "1").count() == 2,
            "{values:?}"
        );
        let refused = other.run("CONFIG SET requirepass x set-max-intset-entries 2");
        assert!(
            matches!(&refused, Value::Error(text) if text.contains("in a separate CONFIG SET"))
        );
        for line in ["MULTI", "CONFIG SET hash-max-listpack-entries 7", "SET a 1"] {
            other.run(line);
        }
        assert_eq!(other.run("EXEC"), Value::Array(vec![ok(), ok()]));
        assert_eq!(
            client.run("CONFIG GET hash-max-listpack-entries"),
            setting("7")
        );
    });
}

#[test]
fn replicated_settings_survive_a_restart_but_the_command_line_overrides_them_on_a_standalone_node()
{
    for cores in crate::kit::CORE_COUNTS {
        let mut server = Server::with_cores(cores, &["--hash-max-listpack-entries", "4"]);
        let setting = |server: &Server, name: &str| {
            let reply = server.client().run(&format!("CONFIG GET {name}"));
            reply.elements()[1].text().to_string()
        };
        assert_eq!(setting(&server, "hash-max-listpack-entries"), "4");
        let mut client = server.client();
        assert_eq!(client.run("CONFIG SET set-max-intset-entries 9"), ok());
        assert_eq!(client.run("SAVE"), ok());
        assert_eq!(client.run("CONFIG SET zset-max-listpack-entries 8"), ok());
        assert_eq!(client.run("CONFIG SET hash-max-listpack-entries 5"), ok());
        server.stop(libc::SIGTERM);
        server.launch();
        // The three values come, in this order, from the checkpoint, from the log entries after it, and from the
        // command line.
        assert_eq!(setting(&server, "set-max-intset-entries"), "9");
        assert_eq!(setting(&server, "zset-max-listpack-entries"), "8");
        assert_eq!(setting(&server, "hash-max-listpack-entries"), "4");
    }
}

#[test]
fn databases_are_isolated() {
    for_each_core_count(|server| {
        let mut client = server.client();
        for db in 0..16 {
            assert_eq!(client.run(&format!("SELECT {db}")), ok());
            assert_eq!(client.run(&format!("SET mine {db}")), ok());
        }
        assert_eq!(
            client.run("SELECT 16"),
            error("ERR DB index is out of range")
        );
        assert_eq!(client.run("GET mine"), bulk("15"));
        assert_eq!(client.run("MOVE mine 3"), integer(0));
        client.run("SET moved x");
        assert_eq!(client.run("MOVE moved 3"), integer(1));
        assert_eq!(client.run("SWAPDB 3 15"), ok());
        assert_eq!(client.run("GET mine"), bulk("3"));
        assert_eq!(client.run("GET moved"), bulk("x"));
        assert_eq!(client.run("FLUSHDB"), ok());
        assert_eq!(client.run("DBSIZE"), integer(0));
        client.run("SELECT 3");
        assert_eq!(client.run("GET mine"), bulk("15"));
        assert_eq!(client.run("FLUSHALL"), ok());
        client.run("SELECT 0");
        assert_eq!(client.run("DBSIZE"), integer(0));
    });
}

#[test]
fn debug_sleep_delays_its_reply() {
    let server = Server::with_cores(5, &[]);
    let mut sleeper = server.client();
    let started = Instant::now();
    sleeper.send(command(&["DEBUG", "SLEEP", "0.3"]));
    assert_eq!(sleeper.reply(), ok());
    assert!(started.elapsed() >= Duration::from_millis(300));
}

#[test]
fn concurrent_config_sets_leave_all_cores_with_one_value() {
    let server = Server::with_cores(4, &[]);
    let mut clients: Vec<_> = (0..16).map(|_| server.client()).collect();
    for _ in 0..200 {
        for (number, client) in clients.iter_mut().enumerate() {
            client.send(format!("CONFIG SET slowlog-max-len {number}\r\n"));
        }
        clients
            .iter_mut()
            .for_each(|client| assert_eq!(client.reply(), ok()));
        let mut values: Vec<_> = clients
            .iter_mut()
            .map(|client| client.run("CONFIG GET slowlog-max-len"))
            .collect();
        values.dedup();
        assert_eq!(values.len(), 1, "{values:?}");
    }
}

#[test]
fn a_relative_aclfile_is_found_in_dir_and_a_value_is_not_taken_for_an_option() {
    let mut server = Server::start(&[]);
    let users = "user default on nopass ~* &* +@all\ruser writer on >word %W~* +@all\r";
    std::fs::write(server.directory().join("data/relative-users.acl"), users).unwrap();
    server.stop(libc::SIGTERM);
    server.add_arguments(&["--aclfile", "relative-users.acl"]);
    server.launch();
    let mut client = server.client();
    client.expect(&[
        ("AUTH writer word", "OK"),
        ("SET method GET", "OK"),
        ("SET get get", "OK"),
    ]);
    assert!(client.run("SET method POST GET").is_error("NOPERM"));
}
