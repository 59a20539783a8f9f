//! Retries across nodes, failures, splits and upgrades.

use std::path::Path;

use crate::clients::split::{join_learners, split_group};
use crate::clients::{python, timed_command};
use crate::kit::{ChildProgram, Cluster, Connection, format_reply, integer, ok};

/// Repeats a request until its outcome is known, and returns the formatted reply.
fn settle(cluster: &Cluster, node: usize, line: &str) -> String {
    cluster.poll_until_some(line, |cluster| {
        let reply = cluster.try_run(node, line)?;
        let codes = ["UNCERTAIN", "CLUSTERDOWN", "TRYAGAIN", "LOADING"];
        (!codes.iter().any(|code| reply.is_error(code))).then(|| format_reply(&reply))
    })
}

fn increment_in_transaction(connection: &mut Connection) -> String {
    let lines = ["MULTI", "INCR {foo}t", "WITH ONCE {foo}r 600000 EXEC"];
    format_reply(&connection.pipeline(&lines).unwrap()[2])
}

#[test]
fn a_retry_on_any_node_gets_the_first_reply_after_a_failover() {
    let mut cluster = Cluster::on_loopback(3, &[]).with_cores(&[1, 3, 1]);
    cluster.bootstrap(3);
    let mut follower = cluster.connect(cluster.follower());
    follower.run("HELLO 3");
    assert_eq!(follower.run("ZADD z 1 a 2 b"), integer(2));
    // This reply has another structure in RESP2, which the other replicas must not store.
    let pop = "WITH ONCE r 600000 ZPOPMIN z 1";
    assert_eq!(format_reply(&follower.run(pop)), "[[a 1]]");
    cluster.expect_equal_digests();
    let leader = cluster.leader();
    cluster.kill(leader);
    for node in (0..3).filter(|node| *node != leader) {
        assert_eq!(settle(&cluster, node, pop), "[[a 1]]");
        assert_eq!(settle(&cluster, node, "ZCARD z"), ":1");
    }
}

/// Under LRU, only followers sample their reads, which must not use up a command's random numbers.
#[test]
fn random_replies_are_stored_alike_on_all_replicas_under_lru() {
    let cluster =
        Cluster::start_three_nodes(&["--maxmemory", "1gb", "--maxmemory-policy", "allkeys-lru"]);
    let mut connection = cluster.connect(cluster.leader());
    let members = Vec::from_iter((0..100).map(|number| number.to_string())).join(" ");
    assert_eq!(connection.run(&format!("SADD s {members}")), integer(100));
    let script = "return(redis.call('srandmember',KEYS[1],10))";
    for receipt in 0..4 {
        let request = format!("WITH ONCE r{receipt} 600000 EVAL {script} 1 s");
        let first = settle(&cluster, cluster.leader(), &request);
        (0..3).for_each(|node| assert_eq!(settle(&cluster, node, &request), first));
        // Followers start sampling at a timer tick.
        std::thread::sleep(std::time::Duration::from_millis(100));
    }
    cluster.expect_equal_digests();
}

#[test]
fn a_retry_finds_its_receipt_in_another_group_after_a_split() {
    let mut cluster = Cluster::on_loopback(2, &[]);
    cluster.bootstrap(1);
    join_learners(&mut cluster, 1);
    // The slot of `foo` moves to the new group, and that of `bar` stays.
    let requests = ["foo", "bar"].map(|key| format!("WITH ONCE {{{key}}}1 600000 INCR {key}"));
    for request in &requests {
        assert_eq!(settle(&cluster, 0, request), ":1");
    }
    assert_eq!(increment_in_transaction(&mut cluster.connect(0)), "[:1]");
    split_group(&cluster, 1);
    let script = "return(redis.call('incr',KEYS[1]))";
    for node in 0..2 {
        for request in &requests {
            assert_eq!(settle(&cluster, node, request), ":1");
        }
        let mut connection = cluster.connect(node);
        assert_eq!(increment_in_transaction(&mut connection), "[:1]");
        let eval = format!("WITH ONCE {{foo}}2 600000 EVAL {script} 1 foo");
        assert_eq!(settle(&cluster, node, &eval), ":2");
        assert!(
            connection
                .run("WITH ONCE bar 600000 INCR foo")
                .is_error("CROSSSLOT")
        );
        // Tracking keeps only reads from being forwarded.
        connection.run("HELLO 3");
        assert_eq!(connection.run("CLIENT TRACKING on"), ok());
        assert_eq!(
            connection.run("WITH ONCE {foo}3 600000 INCR foo"),
            integer(3)
        );
    }
}

#[test]
fn once_waits_for_cluster_version_3() {
    let mut cluster = Cluster::on_loopback(1, &[]);
    cluster.set_env_var(Some(("QUORATE_SPEAKS", "2")));
    cluster.bootstrap(1);
    let request = "WITH ONCE r 60000 INCR n";
    assert!(settle(&cluster, 0, request).contains("requires cluster version 3"));
    assert!(
        increment_in_transaction(&mut cluster.connect(0)).contains("requires cluster version 3")
    );
    cluster.stop(0);
    cluster.start_with_env_var(0, &[], None);
    cluster.poll_until_some("the version rises", |cluster| {
        (cluster.try_run(0, request)? == integer(1)).then_some(())
    });
}

/// Each script checks every reply against its own count of acknowledgements.
fn check_clients_through_kills(kills: usize) {
    let mut cluster = Cluster::start_three_nodes(&["--durability", "all"]);
    let node = cluster.leader();
    let start = |(interpreter, script): (&Path, &str)| {
        let mut command = timed_command(interpreter);
        command.arg(
            Path::new(env!("CARGO_MANIFEST_DIR"))
                .join("tests/it/clients")
                .join(script),
        );
        cluster.set_namespace(node, command.arg(cluster.address(node)));
        ChildProgram::start(command)
    };
    let mut scripts = [
        (python().as_path(), "once_counters.py"),
        (Path::new("node"), "once_counters.js"),
    ]
    .map(start);
    let mut send_to_all = |line: &str, expected: &str| {
        scripts.iter_mut().for_each(|script| script.send_line(line));
        for script in &mut scripts {
            assert_eq!(script.read_line(), expected);
        }
    };
    for _ in 0..kills {
        send_to_all("progress", "running");
        // With one follower paused, each writer's next write commits, but its reply is held until the kill.
        let leader = cluster.leader();
        let paused = (0..3)
            .find(|other| ![node, leader].contains(other))
            .unwrap();
        cluster.pause(paused);
        std::thread::sleep(std::time::Duration::from_millis(200));
        cluster.kill(node);
        cluster.resume(paused);
        cluster.leader();
        cluster.start(node, &[]);
    }
    send_to_all("progress", "running");
    send_to_all("stop", "all well");
    cluster.expect_equal_digests();
}

#[test]
fn client_libraries_count_exactly_when_their_node_is_killed() {
    check_clients_through_kills(2);
}

#[test]
#[ignore = "for --long: it takes a minute"]
fn client_libraries_count_exactly_through_thirty_kills() {
    check_clients_through_kills(30);
}
