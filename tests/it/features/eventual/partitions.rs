//! Convergence of eventually consistent databases after network partitions. In these cases KeyDB resurrected deleted
//! keys or diverged: <https://github.com/Snapchat/KeyDB/issues/83>, and its issues 247, 366 and 390.

use crate::kit::{Cluster, Connection, Value, bulk, integer, ok};

use super::nodes::await_reply_on_all;
use super::{EVENTUAL_ARGS, select_eventual_database};

fn partitionable_cluster() -> Option<(Cluster, Vec<Connection>)> {
    let mut cluster = Cluster::with_network(3, &EVENTUAL_ARGS)?;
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
        crate::kit::eventually(&format!("all agree on {key}"), || {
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
