//! A member whose disk is full cannot apply the Raft log, so it proxies commands: the leader executes and answers them.

use std::time::{Duration, Instant};

use crate::failure::{MountedFs, is_root_or_skip};
use crate::kit::{Cluster, SMALL_LOG_ARGS, Value, bulk, eventually, format_reply, ok};

/// The longest time that a reply may take, allowing for a busy machine.
const REPLY_TIMEOUT: Duration = Duration::from_secs(20);

/// Asserts that the reply is `expected` or a disk-full error. Returns whether it was `expected`.
fn expect_reply_or_misconf(cluster: &Cluster, node: usize, line: &str, expected: &str) -> bool {
    let sent_at = Instant::now();
    let reply = cluster.try_run(node, line).expect("a reply");
    assert!(sent_at.elapsed() < REPLY_TIMEOUT, "{line}: {reply:?}");
    match reply {
        Value::Error(text) => {
            let is_misconf = text.starts_with("MISCONF ") && text.contains("full");
            // A write that was in flight to the leader may be in the leader's log, so its outcome may be unknown.
            let uncertain = line.starts_with("SET") && text.starts_with("UNCERTAIN");
            assert!(is_misconf || uncertain, "{line}: {text}");
            false
        }
        reply => {
            assert_eq!(reply.text(), expected, "{line}");
            true
        }
    }
}

/// Checks which kinds of commands work through a node with a full disk.
fn check_proxied_commands(cluster: &Cluster, node: usize) {
    let mut connection = cluster.connect(node);
    for (line, expected) in [
        ("DEL list", Value::Int(0)),
        ("RPUSH list a b", Value::Int(2)),
        ("WATCH list", ok()),
        ("MULTI", ok()),
        ("LLEN list", Value::Simple("QUEUED".into())),
        ("RPOP list", Value::Simple("QUEUED".into())),
        ("EXEC", Value::Array(vec![Value::Int(2), bulk("b")])),
        (
            "MGET before list nothing",
            Value::Array(vec![bulk("1"), Value::Nil, Value::Nil]),
        ),
        (
            "EVAL return{redis.call('llen',KEYS[1])} 1 list",
            Value::Array(vec![Value::Int(1)]),
        ),
        ("WITH DURABILITY high SET before 1", ok()),
    ] {
        assert_eq!(connection.run(line), expected, "{line}");
    }
    // The leader's slow log names the client.
    let mut leader = cluster.connect(cluster.leader());
    assert_eq!(leader.run("CONFIG SET slowlog-log-slower-than 0"), ok());
    assert_eq!(connection.run("LLEN list"), Value::Int(1));
    let entry = format!("[LLEN list] {}", connection.stream().local_addr().unwrap());
    eventually(&entry, || {
        format_reply(&leader.run("SLOWLOG GET -1")).contains(&entry)
    });
    // Blocking commands cannot be proxied, because a blocked client is registered on the node that it is connected to.
    let refused = connection.run("BLPOP list 1");
    assert!(refused.is_error("MISCONF "), "{refused:?}");
    // A write to the watched key through another node aborts the transaction.
    connection.run("WATCH list");
    assert_eq!(
        cluster.try_run((node + 1) % 3, "RPUSH list c"),
        Some(Value::Int(2))
    );
    connection.run("MULTI");
    connection.run("DEL list");
    assert_eq!(connection.run("EXEC"), Value::Nil);
}

/// Fills the leader's disk. Another node becomes the leader, and the node with the full disk resumes applying the log
/// once space is freed.
#[test]
fn a_member_with_a_full_disk_proxies_and_recovers() {
    if !is_root_or_skip("a_member_with_a_full_disk_proxies_and_recovers") {
        return;
    }
    let Some(disk) = MountedFs::tmpfs(48 * 1024) else {
        return;
    };
    let mut cluster = Cluster::on_loopback(3, &SMALL_LOG_ARGS[2..]);
    cluster.set_directory(0, &disk.data_dir());
    cluster.bootstrap(3);
    let node_id = cluster.raft_field(0, "raft_node_id");
    let made_leader = || {
        let led = cluster.leader() == 0;
        if !led {
            cluster.try_run(cluster.leader(), &format!("RAFT TRANSFER {node_id}"));
        }
        led.then_some(())
    };
    cluster.poll_until_some("node 0 to become the leader", |_| made_leader());
    assert_eq!(cluster.try_run(0, "SET before 1"), Some(ok()));

    // Fill the disk, so that the log can write only into space that it has preallocated.
    let junk = disk.mount_point().join("junk");
    drop(std::fs::write(&junk, vec![1; 48 << 20]));
    let value = "x".repeat(100_000);
    let started = Instant::now();
    let mut number = 0;
    while !cluster.output(0).contains("No space left") {
        // Writes go through another node, and must be acknowledged whichever node leads.
        let line = format!("SET load:{} {value}", number % 10);
        assert_eq!(
            cluster.try_run(1, &line),
            Some(ok()),
            "after {number} writes"
        );
        number += 1;
        assert!(
            started.elapsed() < Duration::from_secs(60),
            "the disk did not fill up"
        );
    }
    cluster.poll_until_some("a new leader", |cluster| {
        (cluster.leader() != 0).then_some(())
    });
    let expect_served = || {
        cluster.poll_until_some("proxied replies", |cluster| {
            let served = (0..5).all(|_| {
                expect_reply_or_misconf(cluster, 0, "GET before", "1")
                    && expect_reply_or_misconf(cluster, 0, "SET through:full 1", "OK")
            });
            served.then_some(())
        });
    };
    expect_served();
    // Write more log entries than the node with the full disk can buffer in memory.
    for number in 0..100 {
        let line = format!("SET load:{} {value}", number % 10);
        assert_eq!(
            cluster.try_run(1, &line),
            Some(ok()),
            "the other nodes still have disk space"
        );
    }
    expect_served();
    check_proxied_commands(&cluster, 0);
    let stale = cluster.try_run(0, "WITH CONSISTENCY stale GET before");
    assert_eq!(stale.expect("a reply").text(), "1");

    std::fs::remove_file(&junk).expect("the filler is removed");
    cluster.poll_until_some("the node to resume", |cluster| {
        (cluster.try_run(0, "SET after 1") == Some(ok())).then_some(())
    });
    assert_eq!(
        cluster.try_run(0, "GET after").expect("a reply").text(),
        "1"
    );
    cluster.expect_equal_digests();
    assert!(cluster.is_running(0));
}
