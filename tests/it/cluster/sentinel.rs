//! What Sentinel clients see when the leader changes. `clients.rs` and `clients/handoff.rs` use real libraries.

use crate::kit::{Cluster, Value, bulk, command, eventually, integer, ok};

const MASTER_ADDRESS: &str = "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster";

/// The node that `sentinel` names as the master.
fn master(cluster: &Cluster, sentinel: usize) -> usize {
    let reply = cluster.connect(sentinel).run(MASTER_ADDRESS);
    let address = Vec::from_iter(reply.elements().iter().map(Value::text)).join(":");
    let found = (0..3).find(|node| cluster.address(*node) == address);
    found.expect("a member's address")
}

/// Makes `leader` transfer its leadership, and waits until it redirects a new connection. That takes until no Sentinel
/// can have named it recently.
fn demote_and_await_redirect(cluster: &Cluster, leader: usize) {
    eventually("the former leader redirects", || {
        if cluster.leader() == leader {
            cluster.try_run(leader, "RAFT TRANSFER");
        }
        let reply = cluster.try_run(leader, "GET k");
        reply.is_some_and(|reply| reply.is_error("MOVED "))
    });
}

#[test]
fn sentinel_waits_for_an_election_but_not_for_a_lost_quorum() {
    let mut cluster = Cluster::start_three_nodes(&[]);
    let (leader, sentinel) = (cluster.leader(), cluster.follower());
    cluster.kill(leader);
    let successor = master(&cluster, sentinel);
    assert_ne!(successor, leader);

    cluster.kill(successor);
    let survivor = 3 - leader - successor;
    let reply = cluster.connect(survivor).run("SENTINEL MASTER mymaster");
    assert!(
        reply.elements().contains(&bulk("master,s_down,o_down")),
        "{reply:?}"
    );
}

#[test]
fn a_former_leader_answers_and_then_closes_connections_only_if_a_sentinel_has_named_it() {
    let cluster = Cluster::start_three_nodes(&["--follower-mode", "redirect"]);
    let leader = cluster.leader();
    let mut cluster_client = cluster.connect(leader);
    demote_and_await_redirect(&cluster, leader);
    assert!(cluster_client.run("INCR n").is_error("MOVED "));
    assert!(cluster_client.run("INCR n").is_error("MOVED "));

    let leader = master(&cluster, cluster.follower());
    let [mut writer, mut in_transaction, mut reader] = [(); 3].map(|()| cluster.connect(leader));
    assert_eq!(reader.run("READONLY"), ok());
    assert_eq!(in_transaction.run("MULTI"), ok());
    demote_and_await_redirect(&cluster, leader);
    let replies = writer.pipeline(&["INCR n", "INCR n"]).unwrap();
    assert_eq!(replies, [integer(1), integer(2)]);
    assert_eq!(writer.read_to_end().unwrap(), b"");
    assert_eq!(in_transaction.run("INCR n").text(), "QUEUED");
    assert_eq!(in_transaction.run("EXEC").elements(), [integer(3)]);
    assert_eq!(in_transaction.read_to_end().unwrap(), b"");
    for _ in 0..2 {
        assert_eq!(reader.run("GET n"), bulk("3"));
    }
}

/// go-redis closes its connections to the old master on `+switch-master`, and resends their commands.
#[test]
fn a_write_that_go_redis_abandons_on_switch_master_does_not_run() {
    let cluster = Cluster::start_three_nodes(&[]);
    // On a busy machine the message may come too late, so one transfer in which it works is enough.
    eventually("an abandoned write is dropped", || {
        let leader = master(&cluster, cluster.follower());
        let [mut abandoned, mut patient] = [(); 2].map(|()| cluster.connect(leader));
        for connection in [&mut abandoned, &mut patient] {
            assert_eq!(
                connection.run("CLIENT SETINFO LIB-NAME go-redis(,go1.24)"),
                ok()
            );
        }
        assert_eq!(patient.run("SET n 0"), ok());
        let mut subscriber = cluster.connect(leader);
        subscriber.run("SUBSCRIBE +switch-master");
        if cluster.try_run(leader, "RAFT TRANSFER") != Some(ok()) {
            return false;
        }
        subscriber.reply().unwrap();
        abandoned.send(&command(&["INCR", "n"])).unwrap();
        drop(abandoned);
        patient.run("INCRBY n 10") == integer(10) && patient.run("GET n") == bulk("10")
    });
}
