//! Linearizable reads under the leader's lease, and on the followers of five voters.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate::base::limits::LEASE_PROMISE_MS_MAX;

use crate::kit::{Cluster, Value, bulk, eventually, ok};

const LEASE: [&str; 2] = ["--read-lease", "yes"];

fn start(cores: &[usize], args: &[&str]) -> Cluster {
    let mut cluster = Cluster::on_loopback(cores.len(), args).with_cores(cores);
    cluster.bootstrap(cores.len());
    cluster
}

/// Whether most of a series of reads on the leader go directly to their shard.
fn reads_bypass_the_raft_core(cluster: &Cluster) -> bool {
    let leader = cluster.leader();
    let mut connection = cluster.connect(leader);
    let count = || {
        cluster
            .info_field(leader, "stats", "leased_reads")
            .parse::<u64>()
    };
    let before = count().expect("a number");
    for key in 0..100 {
        assert_eq!(connection.run(&format!("GET absent:{key}")), Value::Nil);
    }
    count().expect("a number") - before > 50
}

#[test]
fn a_leader_reads_directly_only_while_it_holds_a_lease() {
    for cores in [1, 4] {
        let mut cluster = start(&[cores; 3], &LEASE);
        eventually("leased reads", || reads_bypass_the_raft_core(&cluster));
        let leader = cluster.leader();
        let mut connection = cluster.connect(leader);
        let followers = [1, 2].map(|offset| (leader + offset) % 3);
        assert_eq!(connection.run("CONFIG SET no-quorum-timeout 1000"), ok());
        followers.iter().for_each(|node| cluster.pause(*node));
        std::thread::sleep(Duration::from_millis(LEASE_PROMISE_MS_MAX));
        let refused = connection.run("GET key");
        assert!(refused.is_error("CLUSTERDOWN"), "{refused:?}");
        followers.iter().for_each(|node| cluster.resume(*node));
        cluster.await_writable_voters(3);
        for node in 0..3 {
            let reply = cluster.connect(node).run("CONFIG SET read-lease no");
            assert_eq!(reply, ok());
        }
        assert!(!reads_bypass_the_raft_core(&cluster));
    }
}

#[test]
fn a_lease_waits_for_cluster_version_4() {
    let cluster = start(&[1; 3], &[LEASE, ["--cluster-version-max", "3"]].concat());
    assert!((0..3).all(|_| !reads_bypass_the_raft_core(&cluster)));
    for node in 0..3 {
        let reply = cluster
            .connect(node)
            .run("CONFIG SET cluster-version-max 0");
        assert_eq!(reply, ok());
    }
    eventually("leased reads", || reads_bypass_the_raft_core(&cluster));
}

/// Writes on `writer`, and reads each value on `reader` at once. Meanwhile a script keeps the reader's shards busy.
fn expect_reads_to_follow_writes(cluster: &Cluster, writer: usize, reader: usize) {
    let is_done = AtomicBool::new(false);
    let [mut writes, mut reads, mut busy] =
        [writer, reader, reader].map(|one| cluster.connect(one));
    let stale = std::thread::scope(|scope| {
        scope.spawn(|| {
            let script = "for i = 1, 100 do redis.call('INCR', KEYS[1]) end";
            while !is_done.load(Ordering::Relaxed) {
                busy.call(&["EVAL", script, "1", "busy"]).expect("a reply");
            }
        });
        let stale = (0..200).find_map(|number| {
            let (key, value) = (format!("key:{}", number % 8), number.to_string());
            let written = writes.call(&["SET", &key, &value]).ok();
            let read = reads.call(&["GET", &key]).ok();
            (written != Some(ok()) || read != Some(bulk(&value))).then_some((value, written, read))
        });
        is_done.store(true, Ordering::Relaxed);
        stale
    });
    assert_eq!(stale, None);
}

#[test]
fn a_leased_read_sees_what_a_follower_has_acknowledged() {
    for cores in [1, 4] {
        let cluster = start(&[cores; 3], &LEASE);
        expect_reads_to_follow_writes(&cluster, cluster.follower(), cluster.leader());
    }
}

#[test]
fn a_script_is_cached_once_a_linearizable_read_has_run_it() {
    let cluster = start(&[4; 3], &LEASE);
    eventually("leased reads", || reads_bypass_the_raft_core(&cluster));
    for node in 0..3 {
        let mut connection = cluster.connect(node);
        for number in 0..20 {
            let script = format!("return redis.sha1hex(ARGV[1]) -- {node} {number}");
            let reply = connection.call(&["EVAL_RO", &script, "1", "key", &script]);
            let sha = reply.expect("a reply").text();
            let reply = connection.call(&["EVALSHA_RO", &sha, "1", "key", &script]);
            assert_eq!(reply.expect("a reply"), bulk(&sha));
        }
    }
}

#[test]
fn a_follower_of_five_reads_while_two_other_followers_are_silent() {
    let mut cluster = start(&[1, 2, 1, 3, 1], &[]);
    let leader = cluster.leader();
    let [reader, others @ ..] = [1, 2, 3, 4].map(|offset| (leader + offset) % 5);
    expect_reads_to_follow_writes(&cluster, others[0], reader);
    others[1..].iter().for_each(|node| cluster.pause(*node));
    expect_reads_to_follow_writes(&cluster, others[0], reader);
}

#[test]
fn info_keyspace_counts_every_earlier_write() {
    let cluster = start(&[1, 3, 1], &[]);
    let mut connections = [0, 1, 2].map(|node| cluster.connect(node));
    assert_eq!(connections[0].run("FLUSHALL"), ok());
    let has_keys = |info: &Value, count: usize| info.text().contains(&format!("keys={count},"));
    for count in 1..=180 {
        assert_eq!(connections[count % 3].run(&format!("SET {count} 1")), ok());
        let info = connections[count / 3 % 3].run("INFO keyspace");
        assert!(has_keys(&info, count), "{count}: {info:?}");
    }
    for count in 181..=200 {
        let lines = [&format!("SET {count} 1"), "INFO"];
        let replies = connections[0].pipeline(&lines).unwrap();
        assert!(has_keys(&replies[1], count), "{count}");
    }
}
