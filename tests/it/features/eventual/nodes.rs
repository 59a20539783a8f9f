//! Replication of eventually consistent databases among three nodes, including crashes and restarts.

use crate::kit::{Cluster, Connection, Value, bulk, eventually, integer, ok};

use super::{EVENTUAL_ARGS, select_eventual_database};

fn query_all(connections: &mut [Connection], line: &str) -> Vec<Value> {
    connections.iter_mut().map(|one| one.run(line)).collect()
}

/// Waits until every node returns `reply` for the command `line`.
pub fn await_reply_on_all(connections: &mut [Connection], line: &str, reply: &Value) {
    eventually(&format!("{line}: {reply:?}"), || {
        query_all(connections, line).iter().all(|one| one == reply)
    });
}

#[test]
fn writes_on_any_node_reach_the_others() {
    let cluster = Cluster::on_loopback(3, &EVENTUAL_ARGS).with_cores(&[1, 4, 1]);
    let mut cluster = cluster;
    cluster.bootstrap(3);
    let mut connections: Vec<Connection> = (0..3)
        .map(|node| select_eventual_database(cluster.connect(node)))
        .collect();
    assert_eq!(connections[0].run("SET from:0 a EX 1000"), ok());
    assert_eq!(connections[1].run("MSET from:1 b also:1 c"), ok());
    await_reply_on_all(
        &mut connections,
        "MGET from:0 from:1 also:1",
        &Value::Array(["a", "b", "c"].map(bulk).into()),
    );
    assert!(
        query_all(&mut connections, "TTL from:0")
            .iter()
            .all(|ttl| ttl.int() > 900)
    );
    // Concurrent increments on all nodes add up.
    for _ in 0..50 {
        query_all(&mut connections, "INCR count");
    }
    await_reply_on_all(&mut connections, "GET count", &bulk("150"));
    let script = "if redis.call('INCR', KEYS[1]) == 1 then redis.call('EXPIRE', KEYS[1], 1000) end";
    for connection in &mut connections {
        connection.call(&["EVAL", script, "1", "limit"]).unwrap();
    }
    await_reply_on_all(&mut connections, "GET limit", &bulk("3"));
    assert!(
        query_all(&mut connections, "TTL limit")
            .iter()
            .all(|ttl| ttl.int() > 900)
    );
    assert_eq!(connections[2].run("DEL count"), integer(1));
    await_reply_on_all(&mut connections, "EXISTS count", &integer(0));
    query_all(&mut connections, "INCR count");
    await_reply_on_all(&mut connections, "GET count", &bulk("3"));
    // A key with a short TTL expires on every node.
    connections[0].run("SET brief 1 PX 300");
    await_reply_on_all(&mut connections, "EXISTS brief", &integer(0));
    let subscriber = &mut cluster.connect(2);
    subscriber.run("CONFIG SET notify-keyspace-events KEA");
    subscriber.run("SUBSCRIBE __keyspace@14__:told");
    connections[0].run("SET told 1");
    assert_eq!(subscriber.reply().unwrap().elements()[2], bulk("set"));
    assert_eq!(connections[1].run("FLUSHDB"), ok());
    await_reply_on_all(&mut connections, "DBSIZE", &integer(0));
    let info = connections[0].run("INFO eventual").text();
    for field in [
        "eventual_keys:0",
        "eventual_loading:0",
        "eventual_member1:id=",
    ] {
        assert!(info.contains(field), "{info}");
    }
}

/// A single running node can accept writes. A restarted node recovers the writes that it missed, and its own earlier
/// writes if a peer has them.
#[test]
fn one_of_three_nodes_accepts_writes_and_resyncs_the_others() {
    let mut cluster = Cluster::start_three_nodes(&EVENTUAL_ARGS);
    let mut one = select_eventual_database(cluster.connect(0));
    for n in 0..3000 {
        one.run(&format!("SET key:{n} old"));
    }
    let mut connections: Vec<Connection> = (0..3)
        .map(|node| select_eventual_database(cluster.connect(node)))
        .collect();
    await_reply_on_all(&mut connections, "DBSIZE", &integer(3000));
    cluster.kill(1);
    cluster.kill(2);
    for n in 0..1000 {
        assert_eq!(one.run(&format!("SET key:{n} new")), ok());
    }
    assert_eq!(one.run("DEL key:2000"), integer(1));
    assert_eq!(one.run("INCR count"), integer(1));
    for node in [1, 2] {
        cluster.start(node, &[]);
    }
    // The restarted nodes must reply `LOADING` until they have resynced, rather than report keys as missing.
    let mut restarted: Vec<Connection> = [1, 2]
        .map(|node| select_eventual_database(cluster.connect(node)))
        .into();
    for connection in &mut restarted {
        assert_eq!(connection.run("GET key:5"), bulk("new"));
        assert_eq!(connection.run("GET key:2999"), bulk("old"));
        assert_eq!(connection.run("GET key:2000"), Value::Nil);
        connection.run("INCR count");
    }
    restarted.push(one);
    await_reply_on_all(&mut restarted, "GET count", &bulk("3"));
    await_reply_on_all(&mut restarted, "DBSIZE", &integer(3000));
}
