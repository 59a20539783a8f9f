//! Nodes that are cut off and meet again. In these cases KeyDB's nodes had deleted keys back, or did not agree any
//! more: <https://github.com/Snapchat/KeyDB/issues/83>, 247, 366, 390.

use crate::kit::{Cluster, Connection, Value, bulk, integer, ok};

use super::nodes::expect;
use super::{EVENTUAL_ARGS, select_eventual};

fn partitionable_cluster() -> Option<(Cluster, Vec<Connection>)> {
    let mut cluster = Cluster::with_network(3, 1, &EVENTUAL_ARGS)?;
    cluster.bootstrap(3);
    let all = (0..3)
        .map(|node| select_eventual(cluster.connect(node)))
        .collect();
    Some((cluster, all))
}

/// Issues 83 and 390: a key that was deleted while a node was away is there again when that comes back.
#[test]
fn deleted_keys_stay_deleted_when_a_node_rejoins() {
    let Some((cluster, mut all)) = partitionable_cluster() else {
        return;
    };
    for n in 0..200 {
        all[0].run(&format!("SET key:{n} v"));
    }
    expect(&mut all, "DBSIZE", &integer(200));
    cluster.network().isolate(2);
    for n in 0..100 {
        assert_eq!(all[n % 2].run(&format!("DEL key:{n}")), integer(1));
    }
    // It is there for its own clients, who write as well.
    assert_eq!(all[2].run("GET key:7"), bulk("v"));
    assert_eq!(all[2].run("SET alone yes"), ok());
    cluster.network().heal();
    expect(&mut all, "GET alone", &bulk("yes"));
    expect(&mut all, "DBSIZE", &integer(101));
    assert_eq!(all[2].run("GET key:7"), Value::Nil);
    expect(&mut all, "DBSIZE", &integer(101));
}

/// Issues 247 and 366: two write the same keys at the same time, or on both sides of a cut, and each stays with the
/// other's value, or its own.
#[test]
fn conflicting_writes_converge() {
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
    // So much later that the nodes' shared time tells it for certain.
    std::thread::sleep(std::time::Duration::from_secs(2));
    (0..100).for_each(|n| drop(all[1].run(&format!("SET key:{n} new"))));
    cluster.network().heal();
    // The later one of the two, for each.
    (0..100).for_each(|n| expect(&mut all, &format!("GET key:{n}"), &bulk("new")));
    expect(&mut all, "GET count", &bulk("300"));
}
