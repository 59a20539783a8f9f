//! Once `CLIENT KILL` or a revocation is acknowledged, the writes that the client had in flight have run or never will.

use std::thread;

use crate::groups::moves::two_groups;
use crate::kit::{Cluster, Connection, Value, bulk, eventually, integer, ok};

const USER: &str = "ACL SETUSER app on >secret ~* +@all";

const REVOCATIONS: [&str; 3] = [
    "CLIENT KILL USER app",
    "ACL DELUSER app",
    "ACL SETUSER app -@write",
];

/// Keeps increments in flight until one fails.
fn increment(mut writer: Connection, key: &str) {
    let line = format!("INCR {key}\r\n");
    let mut count = 64;
    while writer.send(line.repeat(count).as_bytes()).is_ok()
        && matches!(writer.reply(), Ok(Value::Int(_)))
    {
        count = 1;
    }
}

fn check_revocations(cluster: &Cluster, admin_node: usize, writer_node: usize, key: &str) {
    let mut admin = cluster.connect(admin_node);
    for revocation in REVOCATIONS.repeat(3) {
        assert_eq!(admin.run(USER), ok());
        assert_eq!(admin.run(&format!("SET {key} 0")), ok());
        let mut writer = cluster.connect(writer_node);
        assert_eq!(writer.run("AUTH app secret"), ok());
        let get = format!("GET {key}");
        let when_acknowledged = thread::scope(|scope| {
            scope.spawn(|| increment(writer, key));
            eventually("the client writes", || admin.run(&get) != bulk("0"));
            let reply = admin.run(revocation);
            assert!(reply == ok() || reply.int() > 0, "{revocation}");
            admin.run(&get)
        });
        // This write follows all that the writer's node has in flight.
        let last = cluster.connect(writer_node).run(&format!("GETSET {key} 0"));
        assert_eq!(last, when_acknowledged, "{revocation}");
    }
}

#[test]
fn on_a_single_node() {
    let mut cluster = Cluster::on_loopback(1, &[]).with_cores(&[4]);
    cluster.start(0, &[]);
    check_revocations(&cluster, 0, 0, "counter");
}

#[test]
fn on_a_follower() {
    let mut cluster = Cluster::on_loopback(3, &[]).with_cores(&[3, 1, 2]);
    cluster.bootstrap(3);
    cluster.await_writable_voters(3);
    check_revocations(&cluster, cluster.leader(), cluster.follower(), "counter");
}

#[test]
fn through_another_group() {
    let mut cluster = Cluster::on_loopback(4, &[]).with_cores(&[1, 2, 2, 3]);
    two_groups(&mut cluster);
    let (mut admin, mut last) = (cluster.connect(0), cluster.connect(3));
    let id = last.run("CLIENT ID").int();
    eventually("every node is known", || {
        !admin.run(&format!("CLIENT LIST ID {id}")).text().is_empty()
    });
    for key in ["a", "b"] {
        check_revocations(&cluster, 0, 3, key);
    }
}

#[test]
fn a_killed_clients_write_does_not_run_when_the_quorum_is_back() {
    let mut cluster = Cluster::start_three_nodes(&["--no-quorum-timeout", "60000"]);
    let (leader, node) = (cluster.leader(), cluster.follower());
    let others = [leader, 3 - leader - node];
    let (mut admin, mut writer) = (cluster.connect(node), cluster.connect(node));
    let id = writer.run("CLIENT ID").int();
    for other in others {
        cluster.kill(other);
    }
    writer.send(b"RPUSH jobs late\r\n").unwrap();
    eventually("the write waits", || {
        let line = admin.run(&format!("CLIENT LIST ID {id} LOCAL yes"));
        line.text().contains("cmd=rpush")
    });
    let killed = admin.run(&format!("CLIENT KILL ID {id} LOCAL yes"));
    assert_eq!(killed, integer(1));
    for other in others {
        cluster.start(other, &[]);
    }
    assert_eq!(admin.run("RPUSH jobs next"), integer(1));
}
