//! `WITH ONCE`: a write runs once, and a retry gets the first reply. This file has the tests on a single node.

mod cluster;
mod interfaces;

use crate::kit::{
    Redis, Server, TestClient, Value, bulk, eventually, for_each_core_count, format_reply, integer,
    ok,
};

/// Runs each request, and asserts that its formatted reply starts with the expected text.
#[track_caller]
fn expect_prefixes(client: &mut TestClient, exchanges: &[(&str, &str)]) {
    for (request, prefix) in exchanges {
        let reply = format_reply(&client.run(request));
        assert!(reply.starts_with(prefix), "{request}: {reply}");
    }
}

/// Queues the commands of a transaction, and returns the formatted reply to `exec`.
#[track_caller]
fn transaction(client: &mut TestClient, commands: &[&str], exec: &str) -> String {
    assert_eq!(client.run("MULTI"), ok());
    for command in commands {
        client.expect(&[(command, "QUEUED")]);
    }
    format_reply(&client.run(exec))
}

fn check_single_commands(client: &mut TestClient) {
    client.expect(&[
        ("WITH ONCE r1 60000 INCR n", ":1"),
        (
            "with durability high once r1 5 consistency leader incr n",
            ":1",
        ),
        ("WITH ONCE r2 60000 INCR n", ":2"),
        ("WITH ONCE r3 60000 MSET a 1 b 2 c 3 d 4", "OK"),
        ("WITH ONCE r4 60000 DEL a b c d", ":4"),
        ("WITH ONCE r4 60000 DEL a b c d", ":4"),
        ("SELECT 1", "OK"),
        ("WITH ONCE r1 60000 INCRBY n 7", ":7"),
        ("FLUSHDB", "OK"),
        ("WITH ONCE r1 60000 INCRBY n 8", ":8"),
        ("SELECT 0", "OK"),
        ("COMMAND GETKEYS WITH ONCE r 1 MSET a 1 b 2", "[r a b]"),
    ]);
    assert!(client.run("PTTL r1").int() > 5);
    expect_prefixes(
        client,
        &[
            ("WITH ONCE r1 60000 DECR n", "-MISMATCH"),
            ("WITH ONCE n 60000 INCR other", "-WRONGTYPE the key of ONCE"),
            // An error is a reply like any other.
            ("WITH ONCE r5 60000 RPUSH n x", "-WRONGTYPE Operation"),
            ("GETDEL n", "2"),
            ("WITH ONCE r5 60000 RPUSH n x", "-WRONGTYPE Operation"),
            ("EXISTS n other", ":0"),
        ],
    );
}

fn check_scripts(client: &mut TestClient) {
    let script = "return(redis.call('incr',KEYS[1]))";
    let sha = client.call(&["SCRIPT", "LOAD", script]).text();
    let by_sha = format!("WITH ONCE s1 60000 EVALSHA {sha} 1 s");
    let failing = "WITH ONCE s2 60000 EVAL redis.call('incr','s');return{err='NOSCRIPT'} 0";
    let library = "#!lua name=l\nredis.register_function('f', function(k) return redis.call('incr', k[1]) end)";
    assert_eq!(client.call(&["FUNCTION", "LOAD", library]), bulk("l"));
    expect_prefixes(
        client,
        &[
            ("SCRIPT FLUSH", "OK"),
            (&by_sha, "-NOSCRIPT"),
            (&format!("SCRIPT LOAD {script}"), &sha),
            (&by_sha, ":1"),
            ("SCRIPT FLUSH", "OK"),
            (&by_sha, ":1"),
            (failing, "-"),
            (failing, "-"),
            ("WITH ONCE s3 60000 FCALL f 1 s", ":3"),
            ("WITH ONCE s3 60000 FCALL f 1 s", ":3"),
            (
                "WITH ONCE s4 60000 EVAL return(redis.call('randomkey')) 0",
                "-ERR RANDOMKEY is not allowed with ONCE",
            ),
        ],
    );
}

fn check_transactions(client: &mut TestClient) {
    let (commands, exec) = (["INCR t1", "INCR t2", "GET t1"], "WITH ONCE t 60000 EXEC");
    client.expect(&[("WATCH t1", "OK"), ("SET t1 10", "OK")]);
    assert_eq!(transaction(client, &commands, exec), "nil");
    client.expect(&[("EXISTS t", ":0"), ("WATCH t1", "OK")]);
    assert_eq!(transaction(client, &commands, exec), "[:11 :1 11]");
    client.expect(&[("WATCH t2", "OK"), ("SET t2 5", "OK")]);
    assert_eq!(transaction(client, &commands, exec), "[:11 :1 11]");
    assert!(transaction(client, &commands[..2], exec).starts_with("-MISMATCH"));
    let with_levels = "WITH DURABILITY high CONSISTENCY leader EXEC";
    assert_eq!(
        transaction(client, &["INCR t2", "PING"], with_levels),
        "[:6 PONG]"
    );
    assert_eq!(
        transaction(client, &["MGET t1 t2"], with_levels),
        "[[11 6]]"
    );
}

fn check_waking(client: &mut TestClient, server: &Server) {
    let mut waiter = server.client();
    waiter.send("BLPOP queue 0\r\n");
    eventually("the client blocks", || {
        client.info_field("blocked_clients") == "1"
    });
    client.expect(&[("WITH ONCE q 60000 RPUSH queue job", ":1"); 2]);
    assert_eq!(format_reply(&waiter.reply()), "[queue job]");
    client.expect(&[("LLEN queue", ":0")]);
}

#[test]
fn a_retry_gets_the_first_reply_also_after_a_restart() {
    for_each_core_count(|mut server| {
        let mut client = server.client();
        check_single_commands(&mut client);
        check_scripts(&mut client);
        check_transactions(&mut client);
        check_waking(&mut client, &server);
        client.expect(&[
            ("SAVE", "OK"),
            ("WITH ONCE last 60000 DURABILITY high INCR s", ":4"),
        ]);
        let digest = client.run("DEBUG DIGEST");
        server.kill();
        server.launch_with_cores(3);
        let mut client = server.client();
        client.expect(&[
            ("WITH ONCE r2 60000 INCR n", ":2"),
            ("WITH ONCE last 60000 INCR s", ":4"),
        ]);
        assert_eq!(client.run("DEBUG DIGEST"), digest);
    });
}

#[test]
fn what_cannot_run_once_is_refused() {
    let server = Server::start(&["--eventual-databases", "1"]);
    let mut client = server.client();
    expect_prefixes(
        &mut client,
        &[
            ("WITH ONCE r 0 INCR n", "-ERR the time of ONCE"),
            ("WITH ONCE r -1 INCR n", "-ERR the time of ONCE"),
            ("WITH ONCE r 2592000001 INCR n", "-ERR the time of ONCE"),
            ("WITH ONCE r INCR n", "-ERR the time of ONCE"),
            ("WITH ONCE r 9", "-ERR syntax"),
            ("WITH DURABILITY low ONCE r", "-ERR syntax"),
            ("WITH ONCE r 9 ONCE r 9 INCR n", "-ERR syntax"),
            ("WITH ONCE r 9 INCR", "-ERR wrong number"),
            ("WITH ONCE r 9 NOSUCH", "-ERR unknown command"),
            ("WITH ONCE r 9 EXEC", "-ERR EXEC without MULTI"),
            ("WITH ONCE r 9 INCR r", "-ERR the key of ONCE must differ"),
            (
                "WITH ONCE r 9 GET n",
                "-ERR ONCE needs a command that writes",
            ),
            (
                "WITH ONCE r 9 BLPOP l 0",
                "-ERR BLPOP is not allowed with ONCE",
            ),
            (
                "WITH ONCE r 9 FLUSHALL",
                "-ERR FLUSHALL is not allowed with ONCE",
            ),
            (
                "WITH ONCE r 9 PUBLISH c m",
                "-ERR PUBLISH is not allowed with ONCE",
            ),
            (
                "WITH ONCE r 9 SCRIPT FLUSH",
                "-ERR SCRIPT FLUSH is not allowed with ONCE",
            ),
            ("SELECT 1", "OK"),
            (
                "WITH ONCE r 9 INCR n",
                "-ERR ONCE is not allowed in an eventual",
            ),
            ("SELECT 0", "OK"),
            ("MULTI", "OK"),
            ("WITH ONCE r 9 INCR n", "-ERR Command not allowed inside"),
            ("WITH ONCE r 9 EXEC", "-EXECABORT"),
        ],
    );
    for other in ["SELECT 2", "SCAN 0", "MEMORY USAGE n", "DEL r"] {
        let reply = transaction(&mut client, &["INCR n", other], "WITH ONCE r 60000 EXEC");
        assert!(
            reply.starts_with("-EXECABORT") && reply.contains("ONCE"),
            "{other}: {reply}"
        );
    }
    let reply = transaction(&mut client, &["GET n"], "WITH ONCE r 60000 EXEC");
    assert!(reply.contains("needs a command that writes"), "{reply}");
    client.expect(&[("DBSIZE", ":0")]);
}

#[test]
fn a_retry_in_the_other_protocol_gets_its_types() {
    let server = Server::start(&[]);
    let (mut resp2, mut resp3) = (server.client(), server.client());
    resp3.run("HELLO 3");
    let increment = "WITH ONCE r1 60000 ZINCRBY z 1.5 m";
    for _ in 0..2 {
        assert_eq!(resp3.run(increment), Value::Double("1.5".into()));
        assert_eq!(resp2.run(increment), bulk("1.5"));
    }
    for client in [&mut resp3, &mut resp2] {
        client.expect(&[("WITH ONCE r2 60000 ZPOPMIN z 1", "[[m 1.5]]")]);
    }
    for (client, null) in [(&mut resp2, "$-1"), (&mut resp3, "_")] {
        client.send("WITH ONCE r3 60000 LPOP missing\r\n");
        assert_eq!(client.try_read_line().unwrap().trim_end(), null);
    }
}

#[test]
fn a_large_reply_is_sent_once_and_its_retry_is_an_error() {
    let server = Server::start(&[]);
    let mut client = server.client();
    let (fits, large) = ("x".repeat((1 << 20) - 12), "y".repeat(1 << 20));
    assert_eq!(
        client.call(&["RPUSH", "l", &fits, &large, "last"]),
        integer(3)
    );
    for _ in 0..2 {
        assert!(client.run("WITH ONCE r1 60000 LPOP l") == bulk(&fits));
    }
    assert!(client.run("WITH ONCE r2 60000 LPOP l") == bulk(&large));
    expect_prefixes(
        &mut client,
        &[("WITH ONCE r2 60000 LPOP l", "-APPLIED"), ("LLEN l", ":1")],
    );
}

#[test]
fn a_receipt_needs_permission_and_serves_only_its_user() {
    let server = Server::start(&[]);
    let mut admin = server.client();
    admin.expect(&[
        (
            "ACL SETUSER ada on >pw ~app:* %R~ro:* %W~wo:* +with +incr +eval +multi +exec",
            "OK",
        ),
        ("ACL SETUSER bob on >pw ~app:* +with +incr", "OK"),
    ]);
    let (mut ada, mut bob) = (server.client(), server.client());
    expect_prefixes(
        &mut ada,
        &[
            ("AUTH ada pw", "OK"),
            ("WITH ONCE app:r 60000 INCR app:n", ":1"),
            ("WITH ONCE ro:r 60000 INCR app:n", "-NOPERM"),
            ("WITH ONCE wo:r 60000 INCR app:n", "-NOPERM"),
            ("WITH ONCE app:r2 60000 INCR other", "-NOPERM"),
            ("WITH ONCE app:r2 60000 DECR app:n", "-NOPERM"),
            (
                "WITH ONCE app:r2 60000 EVAL return(redis.call('incr','other')) 0",
                "-ERR ACL failure",
            ),
        ],
    );
    let reply = transaction(&mut ada, &["INCR app:n"], "WITH ONCE denied 60000 EXEC");
    assert!(
        reply.starts_with("-EXECABORT") && reply.contains("NOPERM"),
        "{reply}"
    );
    assert!(format_reply(&admin.run("ACL LOG 1")).contains("object denied"));
    expect_prefixes(
        &mut bob,
        &[
            ("AUTH bob pw", "OK"),
            ("WITH ONCE app:r 60000 INCR app:n", "-MISMATCH"),
        ],
    );
    admin.expect(&[
        ("MGET app:n other", "[1 nil]"),
        ("ACL SETUSER ada -incr", "OK"),
    ]);
    expect_prefixes(&mut ada, &[("WITH ONCE app:r 60000 INCR app:n", "-NOPERM")]);
}

#[test]
fn receipts_are_not_evicted_and_serve_retries_while_memory_is_full() {
    for policy in ["volatile-ttl", "allkeys-lru"] {
        let server = Server::start(&["--maxmemory-policy", policy]);
        let mut client = server.client();
        for number in 0..20 {
            client.expect(&[(
                &format!("WITH ONCE r{number} 600000 SET k{number} v EX 9000"),
                "OK",
            )]);
        }
        client.expect(&[("CONFIG SET maxmemory 100000", "OK")]);
        eventually("only receipts are left", || {
            client.run("DBSIZE") == integer(20)
        });
        // The probe adds no key, which would be evictable.
        eventually("writes are refused", || {
            client.run("SET r0 v NX").is_error("OOM")
        });
        expect_prefixes(
            &mut client,
            &[
                ("WITH ONCE r7 600000 SET k7 v EX 9000", "OK"),
                ("WITH ONCE new 600000 DEL k7", "-OOM"),
                ("EXISTS k7 new", ":0"),
            ],
        );
    }
}

#[test]
fn observers_see_the_first_attempt_only() {
    let server = Server::start(&["--notify-keyspace-events", "K$"]);
    let (mut client, mut subscriber, mut monitor) =
        (server.client(), server.client(), server.client());
    let redis = Redis::start();
    let mut replica = redis.connect();
    assert_eq!(
        replica.run(&format!("REPLICAOF 127.0.0.1 {}", server.port())),
        ok()
    );
    eventually("the replica is online", || {
        replica
            .run("INFO replication")
            .text()
            .contains("master_link_status:up")
    });
    subscriber.run("PSUBSCRIBE __keyspace@0__:*");
    monitor.expect(&[("MONITOR", "OK")]);
    client.expect(&[("WITH ONCE r 60000 APPEND a x", ":1"); 2]);
    assert_eq!(
        transaction(&mut client, &["SET end 1"], "WITH ONCE t 60000 EXEC"),
        "[OK]"
    );
    for event in ["a append", "r set", "end set", "t set"] {
        let message = format_reply(&subscriber.reply());
        assert!(message.ends_with(&format!(":{event}]")), "{message}");
    }
    for end in ["\"x\"", "\"x\"", "\"MULTI\"", "\"1\"", "\"EXEC\""] {
        let line = monitor.reply().text();
        assert!(line.ends_with(end), "{line}");
    }
    eventually("the replica has caught up", || {
        replica.run("EXISTS end") == integer(1)
    });
    assert_eq!(replica.run("MGET a r t"), client.run("MGET a r t"));
    assert_eq!(replica.run("PEXPIRETIME r"), client.run("PEXPIRETIME r"));
}
