//! What operators measure with: `INFO` counters, the command logs and `HOTKEYS`.

use crate::kit::{
    Cluster, Server, TestClient, Value, eventually, for_each_core_count, format_reply, integer, ok,
};

/// The size and the command name of each entry of a command log, newest first. Waits for `count` entries, which another
/// core may still have to add.
fn command_log(client: &mut TestClient, log: &str, count: i64) -> Vec<String> {
    eventually(log, || {
        client.run(&format!("COMMANDLOG LEN {log}")) == integer(count)
    });
    let entries = client.run(&format!("COMMANDLOG GET -1 {log}"));
    let describe = |entry: &Value| {
        let [_, _, size, words, address, _] = entry.elements() else {
            panic!("{entry:?}");
        };
        assert!(address.text().starts_with("127.0.0.1:"), "{entry:?}");
        format!("{} {}", size.int(), words.elements()[0].text())
    };
    entries.elements().iter().map(describe).collect()
}

#[test]
fn the_command_log_has_large_requests_and_replies_with_their_sizes() {
    for_each_core_count(|server| {
        let (mut client, value) = (server.client(), "x".repeat(1 << 20));
        client.call(&["SET", "a", &value]);
        client.run("SET b small");
        for line in ["GET a", "GET b", "MGET a b", "GETDEL a"] {
            client.run(line);
        }
        assert_eq!(
            command_log(&mut client, "large-request", 1),
            ["1048608 SET"]
        );
        let mut replies = command_log(&mut client, "large-reply", 3);
        replies.sort();
        assert_eq!(replies, ["1048588 GET", "1048588 GETDEL", "1048603 MGET"]);
        client.expect(&[
            ("COMMANDLOG RESET large-request", "OK"),
            ("COMMANDLOG LEN large-reply", ":3"),
            (
                "EVAL return(redis.pcall('commandlog','len','slow')) 0",
                "-ERR This Redis command is not allowed from script",
            ),
            (
                "CONFIG SET commandlog-request-larger-than 70 commandlog-reply-larger-than -1",
                "OK",
            ),
            ("COMMANDLOG RESET large-request", "OK"),
            ("MSET a 1 b 2 c 3 d 4 e 5", "OK"),
        ]);
        eventually("the request is logged", || {
            format_reply(&client.run("COMMANDLOG GET 9 large-request")).contains(":85 [MSET a")
        });
        assert!(
            client
                .run("COMMANDLOG LEN other")
                .is_error("ERR type should be")
        );
    });
}

#[test]
fn the_slow_log_is_a_command_log_and_names_a_blocked_client() {
    for_each_core_count(|server| {
        let (mut client, mut waiter) = (server.client(), server.client());
        assert_eq!(
            client.run("CONFIG SET commandlog-execution-slower-than 0"),
            ok()
        );
        waiter.run("CLIENT SETNAME waiter");
        waiter.send("BLPOP q 0\r\n");
        eventually("the client blocks", || {
            client.info_field("blocked_clients") == "1"
        });
        client.run("RPUSH q job");
        waiter.reply();
        for line in ["SLOWLOG GET 20", "COMMANDLOG GET 20 slow"] {
            let is_pop = |entry: &Value| {
                format_reply(entry).contains("[BLPOP q 0]")
                    && format_reply(entry).ends_with("waiter]")
            };
            eventually(line, || client.run(line).elements().iter().any(is_pop));
        }
    });
}

/// A field of the reply to `HOTKEYS GET`.
fn hot_keys_field(report: &Value, name: &str) -> String {
    let mut pairs = report.elements()[0].elements().chunks(2);
    format_reply(&pairs.find(|pair| pair[0].text() == name).expect(name)[1])
}

#[test]
fn hotkeys_ranks_keys_by_traffic_and_time() {
    for_each_core_count(|server| {
        let mut client = server.client();
        client.expect(&[
            ("HOTKEYS GET", "nil"),
            ("HOTKEYS STOP", "nil"),
            (
                "HOTKEYS START METRICS 1 CPU COUNT 65",
                "-ERR COUNT must be between 1 and 64",
            ),
            (
                "HOTKEYS START METRICS 1 CPU SLOTS 2 1",
                "-ERR not enough slot numbers provided",
            ),
            ("HOTKEYS START METRICS 2 CPU NET COUNT 2", "OK"),
            (
                "HOTKEYS START METRICS 1 NET",
                "-ERR hotkey tracking session already in progress",
            ),
            (
                "HOTKEYS RESET",
                "-ERR hotkey tracking session in progress, stop tracking first",
            ),
            ("SET a 1", "OK"),
            ("MGET a b", "[1 nil]"),
            ("EVAL redis.call('get',KEYS[1]) 1 b", "nil"),
        ]);
        client.run("GET c");
        client.expect(&[("HOTKEYS STOP", "OK"), ("GET b", "nil")]);
        let report = client.run("HOTKEYS GET");
        assert_eq!(hot_keys_field(&report, "by-net-bytes"), "[a :54 b :47]");
        assert_eq!(hot_keys_field(&report, "tracking-active"), ":0");
        assert_eq!(
            hot_keys_field(&report, "by-cpu-time-us").split(' ').count(),
            4
        );

        // `a` is in slot 15495.
        client.expect(&[
            ("HOTKEYS START METRICS 1 NET SLOTS 3 15495 1 2", "OK"),
            ("MGET a b", "[1 nil]"),
        ]);
        let report = client.run("HOTKEYS GET");
        assert_eq!(hot_keys_field(&report, "by-net-bytes"), "[a :22]");
        assert_eq!(
            hot_keys_field(&report, "selected-slots"),
            "[[:1 :2] [:15495]]"
        );

        client.expect(&[
            ("HOTKEYS STOP", "OK"),
            ("HOTKEYS START METRICS 1 CPU DURATION 1", "OK"),
        ]);
        eventually("the session ends", || {
            hot_keys_field(&client.run("HOTKEYS GET"), "tracking-active") == ":0"
        });
        client.expect(&[
            ("HOTKEYS STOP", "nil"),
            ("HOTKEYS RESET", "OK"),
            ("HOTKEYS GET", "nil"),
        ]);
    });
}

#[test]
fn hotkeys_on_the_leader_sees_the_writes_of_a_followers_clients() {
    let cluster = Cluster::start_three_nodes(&[]);
    let mut leader = cluster.connect(cluster.leader());
    assert_eq!(leader.run("HOTKEYS START METRICS 1 NET"), ok());
    assert_eq!(cluster.connect(cluster.follower()).run("SET hot 1"), ok());
    eventually("the key is reported", || {
        hot_keys_field(&leader.run("HOTKEYS GET"), "by-net-bytes").starts_with("[hot ")
    });
}

#[test]
fn info_counts_refusals_errors_and_ttls() {
    for_each_core_count(|server| {
        let (mut admin, mut reader) = (server.client(), server.client());
        admin.run("ACL SETUSER reader on >word +get +multi +exec ~public:*");
        for line in [
            "AUTH reader x",
            "AUTH reader word",
            "GET private",
            "MULTI",
            "GET",
            "EXEC",
        ] {
            reader.run(line);
        }
        assert!(
            admin
                .info_field("cmdstat_get")
                .contains("rejected_calls=2,")
        );
        for code in ["WRONGPASS", "NOPERM", "ERR", "EXECABORT"] {
            assert_eq!(
                admin.info_field(&format!("errorstat_{code}")),
                "count=1",
                "{code}"
            );
        }
        let ids = admin.run("ACL LOG");
        let ids = ids.elements().iter().map(|entry| {
            format_reply(entry).contains("entry-id :0")
                || format_reply(entry).contains("entry-id :1")
        });
        assert_eq!(Vec::from_iter(ids), [true, true]);
        admin.expect(&[
            ("SET a v EX 100000", "OK"),
            ("SET b v EX 300000", "OK"),
            ("SET c v", "OK"),
        ]);
        let line = admin.info_field("db0");
        let average_ms: u64 = line
            .split("avg_ttl=")
            .nth(1)
            .unwrap()
            .split(',')
            .next()
            .unwrap()
            .parse()
            .unwrap();
        assert!((199_000_000..=200_000_000).contains(&average_ms), "{line}");
    });
}

#[test]
fn restore_and_no_touch_set_and_keep_the_access_frequency() {
    let server = Server::start(&[
        "--maxmemory-policy",
        "allkeys-lfu",
        "--lfu-log-factor",
        "0",
        "--lfu-decay-time",
        "0",
    ]);
    let mut client = server.client();
    client.run("SET a 1");
    let dump = client.run("DUMP a");
    assert_eq!(
        client.call(&[&b"RESTORE"[..], b"b", b"0", dump.bytes(), b"FREQ", b"100"]),
        ok()
    );
    client.expect(&[
        ("OBJECT FREQ b", ":100"),
        ("CLIENT NO-TOUCH on", "OK"),
        ("GET b", "1"),
        ("OBJECT FREQ b", ":100"),
        ("TOUCH b", ":1"),
        ("OBJECT FREQ b", ":101"),
    ]);
}
