//! Convergence of eventually consistent databases after network partitions. In these cases KeyDB resurrected deleted
//! keys or diverged: <https://github.com/Snapchat/KeyDB/issues/83>, and its issues 247, 366 and 390.

use crate::kit::{Cluster, Connection, Value, bulk, eventually, integer, ok};

use super::nodes::await_reply_on_all;
use super::{EVENTUAL_ARGS, select_eventual_database};

fn partitionable_cluster() -> Option<(Cluster, Vec<Connection>)> {
    partitionable_cluster_with(&[])
}

fn partitionable_cluster_with(args: &[&str]) -> Option<(Cluster, Vec<Connection>)> {
    let mut cluster = Cluster::with_network(3, &[&EVENTUAL_ARGS[..], args].concat())?;
    cluster.bootstrap(3);
    let all = (0..3)
        .map(|node| select_eventual_database(cluster.connect(node)))
        .collect();
    Some((cluster, all))
}

/// In KeyDB (issues 83 and 390), a key deleted while a node was unreachable reappeared when the node rejoined.
#[test]
fn deleted_keys_stay_deleted_when_a_node_rejoins() {
    let Some((cluster, mut all)) = partitionable_cluster() else {
        return;
    };
    for n in 0..200 {
        all[0].run(&format!("SET key:{n} v"));
    }
    await_reply_on_all(&mut all, "DBSIZE", &integer(200));
    cluster.network().isolate(2);
    for n in 0..100 {
        assert_eq!(all[n % 2].run(&format!("DEL key:{n}")), integer(1));
    }
    // The isolated node still serves reads and writes.
    assert_eq!(all[2].run("GET key:7"), bulk("v"));
    assert_eq!(all[2].run("SET alone yes"), ok());
    cluster.network().heal();
    await_reply_on_all(&mut all, "GET alone", &bulk("yes"));
    await_reply_on_all(&mut all, "DBSIZE", &integer(101));
    assert_eq!(all[2].run("GET key:7"), Value::Nil);
    await_reply_on_all(&mut all, "DBSIZE", &integer(101));
}

/// In KeyDB (issues 247 and 366), two nodes that wrote the same key concurrently, or on both sides of a partition,
/// ended up with different values.
#[test]
fn nodes_converge_after_conflicting_writes() {
    let Some((cluster, mut all)) = partitionable_cluster() else {
        return;
    };
    let agree = |all: &mut [Connection], key: &str| {
        let line = format!("GET {key}");
        eventually(&format!("all agree on {key}"), || {
            let replies: Vec<Value> = all.iter_mut().map(|one| one.run(&line)).collect();
            replies
                .iter()
                .all(|reply| *reply == replies[0] && *reply != Value::Nil)
        });
    };
    for n in 0..100 {
        for (node, connection) in all.iter_mut().enumerate() {
            let line = format!("SET same:{} {node}:{n}\r\n", n % 10);
            connection.send(line.as_bytes()).unwrap();
        }
        all.iter_mut().for_each(|one| drop(one.reply().unwrap()));
    }
    (0..10).for_each(|n| agree(&mut all, &format!("same:{n}")));
    cluster.network().isolate(0);
    for n in 0..100 {
        all[0].run(&format!("SET key:{n} old"));
        all[0].run("INCRBY count 2");
        all[2].run("INCR count");
    }
    // Sleep for longer than any clock skew between the nodes, so that the next writes get later timestamps.
    std::thread::sleep(std::time::Duration::from_secs(2));
    (0..100).for_each(|n| drop(all[1].run(&format!("SET key:{n} new"))));
    cluster.network().heal();
    // The last write wins for each key.
    (0..100).for_each(|n| await_reply_on_all(&mut all, &format!("GET key:{n}"), &bulk("new")));
    await_reply_on_all(&mut all, "GET count", &bulk("300"));
}

/// Each side renews what the other sees expire.
#[test]
fn renewals_outlast_an_expiry_on_the_other_side() {
    let Some((cluster, mut all)) = partitionable_cluster() else {
        return;
    };
    let lines = ["SET a 1", "SET b 1", "INCR count"];
    all[0].pipeline(&lines).unwrap();
    await_reply_on_all(&mut all, "DBSIZE", &integer(3));
    cluster.network().isolate(2);
    let lines = [
        "SET a 2 PX 100",
        "INCR count",
        "PEXPIRE count 100",
        "SET c 1",
    ];
    all[2].pipeline(&lines).unwrap();
    all[0].run("PEXPIRE b 100");
    eventually("the keys expire", || {
        all[2].run("EXISTS a count") == integer(0) && all[0].run("EXISTS b") == integer(0)
    });
    for (node, key) in [(0, "a"), (1, "count"), (2, "b")] {
        assert_eq!(all[node].run(&format!("EXPIRE {key} 1000")), integer(1));
    }
    // It has not seen this key.
    assert_eq!(all[1].run("DEL c"), integer(0));
    cluster.network().heal();
    let expected = Value::Array(vec![bulk("2"), bulk("1"), bulk("2"), Value::Nil]);
    await_reply_on_all(&mut all, "MGET a b count c", &expected);
}

/// Kept in full, the tombstones of these keys would take more than `maxmemory`.
#[test]
fn a_rate_limiter_neither_fills_the_memory_nor_costs_a_cut_off_node_its_writes() {
    let Some((cluster, mut all)) = partitionable_cluster_with(&["--maxmemory", "16mb"]) else {
        return;
    };
    all[0].run("SET session ada");
    await_reply_on_all(&mut all, "GET session", &bulk("ada"));
    cluster.network().isolate(2);
    assert_eq!(all[2].run("SET alone yes"), ok());
    assert_eq!(all[0].run("SET session over PX 1"), ok());
    // Keys that change before the outage is noticed keep their tombstones.
    eventually("the others have missed it for a while", || {
        (0..2).all(|node| {
            let info = all[node].run("INFO eventual").text();
            let ages = info.split("heard_s=").skip(1);
            ages.filter_map(|text| text.split(',').next()?.parse().ok())
                .any(|age: i64| age > 3)
        })
    });
    for start in (0..160_000).step_by(2000) {
        let lines = Vec::from_iter((start..start + 2000).map(|n| format!("SET {n} 1 PX 1")));
        let replies = all[0].pipeline(&lines).unwrap();
        assert!(
            replies.iter().all(|reply| *reply == ok()),
            "after {start} keys"
        );
        // Paces the writes, so that a slow machine does not fill the memory with unsent ones.
        all[0].run(&format!("SET written {start}"));
        await_reply_on_all(&mut all[..2], "GET written", &bulk(start.to_string()));
    }
    assert_eq!(cluster.connect(0).run("SET order 1"), ok());
    cluster.network().heal();
    let expected = Value::Array(vec![bulk("yes"), Value::Nil]);
    await_reply_on_all(&mut all, "MGET alone session", &expected);
}

#[test]
fn a_restart_keeps_the_increments_after_a_write_that_was_cut_off() {
    let Some((mut cluster, mut all)) = partitionable_cluster() else {
        return;
    };
    all[0].run("INCRBY count 1000");
    await_reply_on_all(&mut all, "GET count", &bulk("1000"));
    cluster.network().isolate(2);
    assert_eq!(all[2].run("SET count 100"), ok());
    // Longer than any clock skew between the nodes.
    std::thread::sleep(std::time::Duration::from_secs(2));
    all[0].pipeline(&["INCR count", "INCRBY count 2"]).unwrap();
    cluster.stop(0);
    cluster.start(0, &[]);
    all[0] = select_eventual_database(cluster.connect(0));
    assert_eq!(all[0].run("GET count"), bulk("1003"));
    cluster.network().heal();
    await_reply_on_all(&mut all, "GET count", &bulk("103"));
}

/// Both sides drop tombstones. The majority has restarted, so it knows only from hearsay when the outage began.
#[test]
fn deletes_beyond_the_budget_cost_neither_side_its_writes() {
    const KEYS: i64 = 12_000;
    let Some((mut cluster, mut all)) = partitionable_cluster_with(&["--maxmemory", "16mb"]) else {
        return;
    };
    let run_for_each_key = |connection: &mut Connection, command: &str| {
        let lines = Vec::from_iter((0..KEYS).map(|n| command.replace('#', &n.to_string())));
        for lines in lines.chunks(1000) {
            let replies = connection.pipeline(lines).unwrap();
            assert!(!replies.iter().any(|reply| reply.is_error("")), "{command}");
        }
    };
    run_for_each_key(&mut all[0], "SET old:# v");
    await_reply_on_all(&mut all, "DBSIZE", &integer(KEYS));
    // The keys must be older than the last exchange in which no node had missed anything.
    await_complete_copies(&mut all);
    std::thread::sleep(std::time::Duration::from_secs(2));
    cluster.network().isolate(2);
    assert_eq!(all[2].run("SET alone yes"), ok());
    for node in [0, 1] {
        cluster.stop(node);
        cluster.start(node, &[]);
        all[node] = select_eventual_database(cluster.connect(node));
    }
    assert_eq!(all[0].run("SET unseen yes"), ok());
    assert_eq!(all[0].run("SET together yes"), ok());
    run_for_each_key(&mut all[0], "DEL old:#");
    run_for_each_key(&mut all[2], "DEL missing:#");
    assert_eq!(all[2].run("DEL unseen"), integer(0));
    await_reply_on_all(&mut all[..2], "DBSIZE", &integer(2));
    for node in 0..3 {
        eventually("tombstones are dropped", || {
            let count = cluster.info_field(node, "eventual", "eventual_deletes_remembered");
            count.parse::<i64>().unwrap() < 9000
        });
    }
    cluster.network().heal();
    let expected = Value::Array(vec![bulk("yes"), bulk("yes"), Value::Nil]);
    await_reply_on_all(&mut all, "MGET alone together unseen", &expected);
    await_reply_on_all(&mut all, "DBSIZE", &integer(2));
}

#[test]
fn a_database_that_is_removed_and_added_again_stays_empty() {
    let Some((mut cluster, mut all)) = partitionable_cluster() else {
        return;
    };
    all[0].run("MSET a 1 b 2");
    await_reply_on_all(&mut all, "DBSIZE", &integer(2));
    cluster.network().isolate(2);
    assert_eq!(all[0].run("FLUSHDB"), ok());
    await_reply_on_all(&mut all[..2], "DBSIZE", &integer(0));
    for databases in ["", EVENTUAL_ARGS[1]] {
        eventually("the majority changes the setting", || {
            let words = ["CONFIG", "SET", "eventual-databases", databases];
            cluster.connect(0).call(&words).unwrap() == ok()
        });
    }
    for node in [0, 1] {
        cluster.stop(node);
        cluster.start(node, &[]);
        all[node] = select_eventual_database(cluster.connect(node));
    }
    assert_eq!(all[0].run("SET c 3"), ok());
    cluster.network().heal();
    await_reply_on_all(&mut all, "KEYS *", &Value::Array(vec![bulk("c")]));
    await_complete_copies(&mut all);
    await_reply_on_all(&mut all, "DBSIZE", &integer(1));
}

fn await_complete_copies(all: &mut [Connection]) {
    eventually("no node has missed anything", || {
        (all.iter_mut()).all(|one| !one.run("INFO eventual").text().contains("complete=0"))
    });
}

#[test]
fn a_node_that_stops_as_its_links_return_hands_over_its_writes() {
    let Some((mut cluster, mut all)) = partitionable_cluster() else {
        return;
    };
    await_complete_copies(&mut all);
    assert_eq!(cluster.info_field(2, "all", "node_eventual_cut_off"), "0");
    cluster.network().isolate(2);
    assert_eq!(all[2].run("SET alone yes"), ok());
    eventually("it knows that it is cut off", || {
        cluster.info_field(2, "all", "node_eventual_cut_off") == "1"
    });
    cluster.network().heal();
    cluster.stop(2);
    await_reply_on_all(&mut all[..2], "GET alone", &bulk("yes"));
}

/// Node 0 loses sight of node 2 long before node 1 does, which then restarts.
#[test]
fn keys_that_spread_while_a_node_was_away_stay_deleted() {
    let Some((mut cluster, mut all)) = partitionable_cluster_with(&["--maxmemory", "16mb"]) else {
        return;
    };
    let await_cut_off = |cluster: &Cluster, node| {
        eventually("it knows that it is cut off", || {
            cluster.info_field(node, "all", "node_eventual_cut_off") == "1"
        });
        // Longer than the margin of the outage's start.
        std::thread::sleep(std::time::Duration::from_secs(2));
    };
    await_complete_copies(&mut all);
    cluster.network().isolate(0);
    await_cut_off(&cluster, 0);
    assert_eq!(all[1].run("SET session ada"), ok());
    await_reply_on_all(&mut all[1..], "GET session", &bulk("ada"));
    cluster.network().partition(1, 2);
    cluster.network().heal_link(0, 1);
    await_reply_on_all(&mut all, "GET session", &bulk("ada"));
    cluster.stop(1);
    assert_eq!(all[0].run("DEL session"), integer(1));
    cluster.start(1, &[]);
    all[1] = select_eventual_database(cluster.connect(1));
    for start in (0..12_000).step_by(1000) {
        let lines = Vec::from_iter((start..start + 1000).map(|n| format!("DEL missing:{n}")));
        all[0].pipeline(&lines).unwrap();
    }
    eventually("tombstones are dropped", || {
        (0..2).all(|node| {
            let count = cluster.info_field(node, "eventual", "eventual_deletes_remembered");
            count.parse::<u64>().unwrap() < 9000
        })
    });
    cluster.network().heal();
    await_complete_copies(&mut all);
    await_reply_on_all(&mut all, "GET session", &Value::Nil);
}

/// Node 2's write reaches only node 1, after that has compared its keys with node 0. Node 0 has a later tombstone, whose
/// purge would refuse the write.
#[test]
fn a_write_that_its_restarted_node_has_left_with_one_member_spreads() {
    let Some((mut cluster, mut all)) = partitionable_cluster() else {
        return;
    };
    await_complete_copies(&mut all);
    cluster.network().isolate(2);
    assert_eq!(all[2].run("SET relayed yes"), ok());
    std::thread::sleep(std::time::Duration::from_millis(200));
    assert_eq!(all[0].run("DEL later"), integer(0));
    // Nodes 0 and 1 compare when they notice the outage, and a tombstone is kept for 10 seconds.
    std::thread::sleep(std::time::Duration::from_secs(11));
    cluster.network().heal_link(1, 2);
    await_reply_on_all(&mut all[1..], "GET relayed", &bulk("yes"));
    cluster.kill(2);
    cluster.network().isolate(1);
    cluster.network().heal_link(0, 2);
    cluster.start(2, &[]);
    all[2] = select_eventual_database(cluster.connect(2));
    // Node 0 has now compared its keys with both others since the delete, and has time to purge.
    std::thread::sleep(std::time::Duration::from_secs(3));
    cluster.network().heal();
    eventually("the tombstone is purged", || {
        cluster.info_field(0, "eventual", "eventual_deletes_remembered") == "0"
    });
    await_reply_on_all(&mut all, "GET relayed", &bulk("yes"));
}

/// Node 1 gets the purge watermark from node 0, and has not compared its keys with node 2 since it restarted.
#[test]
fn renewals_outlast_the_dropped_tombstones_of_expired_keys() {
    let Some((mut cluster, mut all)) = partitionable_cluster_with(&["--maxmemory", "16mb"]) else {
        return;
    };
    let restart_node_1 = |cluster: &mut Cluster, all: &mut [Connection]| {
        cluster.stop(1);
        cluster.start(1, &[]);
        all[1] = select_eventual_database(cluster.connect(1));
    };
    let sets = Vec::from_iter((0..100).map(|n| format!("SET session:{n} v EX 20")));
    all[0].pipeline(&sets).unwrap();
    // The comparisons after a restart then cover the sessions.
    std::thread::sleep(std::time::Duration::from_millis(1500));
    restart_node_1(&mut cluster, &mut all);
    std::thread::sleep(std::time::Duration::from_secs(3));
    cluster.network().isolate(2);
    let renewals = Vec::from_iter((0..100).map(|n| format!("EXPIRE session:{n} 1000")));
    let replies = all[2].pipeline(&renewals).unwrap();
    assert!(replies.iter().all(|reply| *reply == integer(1)));
    await_reply_on_all(&mut all[..2], "DBSIZE", &integer(0));
    for start in (0..30_000).step_by(2000) {
        let lines = Vec::from_iter((start..start + 2000).map(|n| format!("SET {n} 1 PX 1")));
        all[0].pipeline(&lines).unwrap();
        std::thread::sleep(std::time::Duration::from_millis(200));
    }
    restart_node_1(&mut cluster, &mut all);
    cluster.network().heal_link(1, 2);
    await_complete_copies(&mut all[1..2]);
    cluster.network().heal();
    await_reply_on_all(&mut all, "DBSIZE", &integer(100));
}
