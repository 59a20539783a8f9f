//! ACL users are replicated to the whole cluster.

use std::time::Duration;

use crate::kit::{Cluster, Value, bulk, error, integer, ok};

#[test]
fn setuser_and_deluser_apply_on_every_node() {
    let mut cluster = Cluster::start_three_nodes(&[]);
    let rules = "ACL SETUSER alice on >foo ~a:* &* +@all";
    assert_eq!(cluster.connect(0).run(rules), ok());
    let mut connections: Vec<_> = (0..3)
        .map(|node| {
            cluster.poll_until_some("the user is known", |cluster| {
                let mut connection = cluster.connect(node);
                (connection.run("AUTH alice foo") == ok()).then_some(connection)
            })
        })
        .collect();
    for connection in &mut connections {
        assert_eq!(connection.run("SET a:1 x"), ok());
        let refused = error("NOPERM No permissions to access a key");
        assert_eq!(connection.run("SET b:1 x"), refused);
        // A script runs on every node with the permissions of the user who sent it.
        let script = ["EVAL", "return redis.pcall('set', 'b:1', 'x')", "0"];
        let reply = connection.call(&script).expect("a reply");
        assert_eq!(
            reply,
            error("ERR ACL failure in script: No permissions to access a key")
        );
    }
    cluster.expect_equal_digests();
    // The user survives a failover.
    let leader = cluster.leader();
    cluster.kill(leader);
    let other = cluster.leader();
    assert_eq!(cluster.connect(other).run("AUTH alice foo"), ok());
    cluster.start(leader, &[]);
    cluster.await_writable_voters(3);
    assert_eq!(cluster.connect(leader).run("AUTH alice foo"), ok());
    connections.remove(leader);
    assert_eq!(cluster.connect(leader).run("ACL DELUSER alice"), integer(1));
    for mut connection in connections {
        assert_eq!(
            connection.read_to_end().expect("the connection is closed"),
            b""
        );
    }
}

#[test]
fn requirepass_is_enforced_throughout_bootstrap() {
    let mut cluster = Cluster::on_loopback(4, &["--requirepass", "foo"]);
    let peers = cluster.peers(3);
    for node in 0..3 {
        cluster.start(node, &["--cluster-peers", &peers, "--expect", "3"]);
    }
    for node in 0..3 {
        cluster.poll_until_some("the node has loaded its users", |cluster| {
            let mut connection = cluster.endpoint(node).open(Duration::from_secs(10)).ok()?;
            let reply = connection.call(&["SET", "a", "1"]).ok()?;
            let is_loading = matches!(&reply, Value::Error(text) if text.starts_with("LOADING"));
            assert!(
                is_loading || reply == error("NOAUTH Authentication required."),
                "{reply:?}"
            );
            (!is_loading).then_some(())
        });
        let mut connection = cluster
            .endpoint(node)
            .open(Duration::from_secs(10))
            .unwrap();
        assert_eq!(connection.run("AUTH foo"), ok());
        assert_eq!(connection.run("SET a 1"), ok());
        assert_eq!(connection.run("ACL WHOAMI"), bulk("default"));
    }
}

#[test]
fn a_node_that_has_not_joined_rejects_commands_with_loading() {
    let mut cluster = Cluster::on_loopback(2, &["--requirepass", "foo"]);
    let unreachable = cluster.address(1);
    cluster.start(0, &["--join", &unreachable]);
    let mut connection = cluster.connect(0);
    // The node may delay each reply for a while, in case it reaches its cluster in the meantime.
    for request in [
        "SET a 1",
        "AUTH foo",
        "AUTH default foo",
        "HELLO 3 AUTH default foo",
        "CONFIG SET requirepass other",
        "ACL SETUSER alice on nopass",
        "CLIENT KILL TYPE normal",
        "CLIENT TRACKING on BCAST",
        "SUBSCRIBE a",
        "RAFT SNAPSHOT",
        "SHUTDOWN",
    ] {
        let reply = connection.run(request);
        assert!(reply.is_error("LOADING "), "{request}: {reply:?}");
    }
    assert_eq!(connection.run("PING"), Value::Simple("PONG".into()));
    assert!(connection.run("INFO").text().contains("raft_node_id"));
}
