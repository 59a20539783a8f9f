//! Client commands in a cluster whose hash slots are divided between two Raft groups, sent through a node of either
//! group.

use super::scope::GROUP_SCOPE;
use super::{HIGH_SLOT_TAG, LOW_SLOT_TAG, bootstrap_groups, expect_replies, group_nodes};
use crate::kit::{Cluster, Connection, Value, eventually, format_reply, ok};

/// Starts two groups of two nodes. Returns the cluster and one follower of each group.
fn start_two_groups() -> (Cluster, [usize; 2]) {
    let mut cluster = Cluster::on_loopback(4, GROUP_SCOPE).with_cores(&[1, 4, 2, 3]);
    bootstrap_groups(&mut cluster, 2, |_| "one".into());
    let follower = |slot| {
        let mut nodes = group_nodes(&cluster, slot).into_iter();
        nodes
            .find(|node| cluster.raft_field(*node, "raft_role") == "follower")
            .unwrap()
    };
    let followers = [0, 8192].map(follower);
    (cluster, followers)
}

fn call_and_format(connection: &mut Connection, words: &[&str]) -> String {
    format_reply(&connection.call(words).unwrap())
}

#[test]
fn any_node_runs_single_slot_commands_for_either_group() {
    let (cluster, followers) = start_two_groups();
    for node in 0..4 {
        let mut connection = cluster.connect(node);
        for tag in [LOW_SLOT_TAG, HIGH_SLOT_TAG] {
            let on = |line: &str| line.replace('@', &format!("{tag}{node}"));
            for (line, expected) in [
                ("MSET @1 1 @2 2", "OK"),
                ("MGET @2 @1 @3", "[2 1 nil]"),
                ("MGET @1 other", "-CROSSSLOT"),
                ("LPUSH @1 x", "-WRONGTYPE"),
                ("XADD @s 1-1 f v", "1-1"),
                ("XREAD STREAMS @s 0", "[["),
                ("WITH DURABILITY all INCR @1", ":2"),
                ("WAIT 1 0", ":1"),
                ("WAITAOF 1 1 0", "[:1 :1]"),
                ("WATCH @1", "OK"),
                ("INCR @1", ":3"),
                ("MULTI", "OK"),
                ("INCR @1", "QUEUED"),
                ("EXEC", "nil"),
                ("MULTI", "OK"),
                ("INCR @1", "QUEUED"),
                ("PING", "QUEUED"),
                ("BLPOP @l 0", "QUEUED"),
                ("EXEC", "[:4 PONG nil]"),
                ("MULTI", "OK"),
                ("INCR @1", "QUEUED"),
                ("INCR other", "QUEUED"),
                ("EXEC", "-CROSSSLOT"),
                ("SELECT 3", "OK"),
                ("GET @1", "nil"),
                ("SELECT 0", "OK"),
                ("SORT @l BY w*", "-CROSSSLOT"),
            ] {
                expect_replies(&mut connection, &[(&on(line), expected)]);
            }
            let script = "return redis.call('GET', ARGV[1])";
            assert_eq!(
                call_and_format(&mut connection, &["EVAL", script, "1", tag, &on("@1")]),
                "4"
            );
            let refused = call_and_format(&mut connection, &["EVAL", script, "1", tag, "other"]);
            assert!(refused.contains("outside the slot"), "{refused}");
        }
        expect_replies(
            &mut connection,
            &[
                ("SWAPDB 0 1", "-ERR SWAPDB is not allowed"),
                ("REPLICAOF 127.0.0.1 1", "-ERR REPLICAOF is not allowed"),
                ("CONFIG SET eventual-databases 1", "-ERR CONFIG SET failed"),
                ("DBSIZE", &format!(":{}", 3 * (node + 1))),
            ],
        );
    }

    // A long pipeline over both groups is answered in order, with large values too.
    let mut connection = cluster.connect(followers[0]);
    let lines = (0..3000).flat_map(|index| {
        [
            format!("SET key:{} {index}", index % 7),
            format!("GET key:{}", index % 7),
        ]
    });
    let replies = connection.pipeline(&lines.collect::<Vec<_>>()).unwrap();
    assert!(
        replies
            .chunks(2)
            .zip(0..)
            .all(|(pair, index)| pair[0] == ok() && pair[1].text() == index.to_string())
    );
    let large = "x".repeat(20 << 20);
    assert_eq!(
        call_and_format(&mut connection, &["SET", "a", &large]),
        "OK"
    );
    assert!(connection.run("GET a").text() == large);
    expect_replies(
        &mut connection,
        &[("HELLO 3", "["), ("HSET {a}h f v", ":1")],
    );
    assert!(matches!(connection.run("HGETALL {a}h"), Value::Map(_)));

    let leader = cluster.raft_field(followers[1], "raft_leader_address");
    let moved = format!("-MOVED 15495 {leader}");
    expect_replies(
        &mut connection,
        &[
            ("BLPOP {a}l 0", &moved),
            ("CONFIG SET follower-mode redirect", "OK"),
        ],
    );
    eventually("the node replies with MOVED", || {
        format_reply(&connection.run("STRLEN a")) == moved
    });
    expect_replies(
        &mut connection,
        &[
            ("WATCH a", &moved),
            ("MULTI", "OK"),
            ("SET a 1", &moved),
            ("EXEC", "-EXECABORT"),
        ],
    );
    let slots = |node| cluster.try_run(node, "CLUSTER SLOTS").unwrap();
    eventually("all nodes have the same slot map", || {
        (1..4).all(|node| slots(node) == slots(0))
    });
    assert!(
        format_reply(&slots(0)).starts_with("[[:0 :8191 ")
            && format_reply(&slots(0)).contains("[:8192 :16383 ")
    );
    let groups = format_reply(&connection.run("RAFT GROUPS"));
    assert!(
        groups.contains(&format!(
            "id :8192 slots [:8192 :16383] state ok leader {leader}"
        )),
        "{groups}"
    );
}

#[test]
fn all_groups_share_functions_scripts_users_settings_and_pubsub_channels() {
    const LIBRARY: &str = "#!lua name=lib\nredis.register_function('get', function(keys) return redis.call('GET', keys[1]) end)";
    let (cluster, followers) = start_two_groups();
    for (round, node) in followers.into_iter().enumerate() {
        let (mut local, mut other) = (cluster.connect(node), cluster.connect(followers[1 - round]));
        expect_replies(&mut local, &[("SET a high", "OK"), ("SET b low", "OK")]);
        // Cluster clients send `FUNCTION LOAD` to every group.
        for connection in [&mut local, &mut other] {
            assert_eq!(
                call_and_format(connection, &["FUNCTION", "LOAD", LIBRARY]),
                "lib"
            );
            expect_replies(
                connection,
                &[("FCALL get 1 a", "high"), ("FCALL get 1 b", "low")],
            );
        }
        let changed = call_and_format(&mut local, &["FUNCTION", "LOAD", &format!("{LIBRARY} ")]);
        assert!(changed.contains("already exists"), "{changed}");
        expect_replies(
            &mut local,
            &[
                ("FUNCTION DELETE lib", "OK"),
                ("FCALL get 1 a", "-ERR Function not"),
                ("FCALL get 1 b", "-ERR Function not"),
            ],
        );

        let sha = call_and_format(&mut local, &["SCRIPT", "LOAD", "return(KEYS[1])"]);
        let (on_a, on_b) = (
            format!("EVALSHA {sha} 1 a"),
            format!("EVALSHA_RO {sha} 1 b"),
        );
        expect_replies(&mut other, &[(&on_a, "a"), (&on_b, "b")]);
        // A script cached by `EVAL` can be run in any group through the same node.
        for (first, second) in [("a", "b"), ("b", "a")] {
            expect_replies(&mut local, &[("SCRIPT FLUSH", "OK")]);
            expect_replies(&mut other, &[(&on_a, "-NOSCRIPT"), (&on_b, "-NOSCRIPT")]);
            let lines = [
                format!("EVAL return(KEYS[1]) 1 {first}"),
                format!("EVALSHA {sha} 1 {second}"),
            ];
            assert_eq!(
                local
                    .pipeline(&lines)
                    .unwrap()
                    .iter()
                    .map(format_reply)
                    .collect::<Vec<_>>(),
                [first, second]
            );
        }

        let (user, samples) = (format!("user{round}"), (7 + round).to_string());
        let lines = [
            format!("CONFIG SET maxmemory-samples {samples}"),
            format!("ACL SETUSER {user} on >secret ~a +@all"),
            format!("AUTH {user} secret"),
            "GET a".into(),
            "GET b".into(),
        ];
        let replies: Vec<String> = local
            .pipeline(&lines)
            .unwrap()
            .iter()
            .map(format_reply)
            .collect();
        assert_eq!(replies[..4], ["OK", "OK", "OK", "high"]);
        assert!(replies[4].starts_with("-NOPERM"), "{replies:?}");
        let denied = call_and_format(
            &mut local,
            &["EVAL", "return redis.call('GET', '{a}x')", "1", "a"],
        );
        assert!(denied.contains("permissions"), "{denied}");
        for node in 0..4 {
            eventually("the node has the new setting", || {
                format_reply(
                    &cluster
                        .try_run(node, "CONFIG GET maxmemory-samples")
                        .unwrap(),
                ) == format!("[maxmemory-samples {samples}]")
            });
            eventually("the node has the new user", || {
                format_reply(&cluster.try_run(node, "ACL USERS").unwrap()).contains(&user)
            });
        }
    }

    let mut listeners = [0, 1, 2, 3].map(|node| cluster.connect(node));
    listeners
        .iter_mut()
        .for_each(|one| expect_replies(one, &[("SUBSCRIBE news", "[subscribe")]));
    for node in 0..4 {
        let mut connection = cluster.connect(node);
        expect_replies(
            &mut connection,
            &[
                ("PUBLISH news plain", ":4"),
                ("PUBSUB NUMSUB news", "[news :4]"),
            ],
        );
        let mut expected = vec!["plain"];
        for key in ["a", "b"] {
            assert_eq!(
                call_and_format(
                    &mut connection,
                    &[
                        "EVAL",
                        "return redis.call('PUBLISH', ARGV[1], KEYS[1])",
                        "1",
                        key,
                        "news"
                    ]
                ),
                ":4"
            );
            expected.push(key);
        }
        expected.sort_unstable();
        for listener in &mut listeners {
            let mut received = [(); 3].map(|()| listener.reply().unwrap().elements()[2].text());
            received.sort_unstable();
            assert_eq!(received[..], expected);
        }
    }
    assert!(listeners.iter().all(Connection::is_quiet));
}
