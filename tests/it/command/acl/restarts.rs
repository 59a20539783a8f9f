//! A member that restarts without its peers still rejects revoked credentials.

use quorate::catalog::version::NEWEST;

use crate::kit::{Cluster, Connection, TEST_TIMEOUT, Value, bulk, eventually, integer, ok};

fn await_connection(cluster: &Cluster, node: usize) -> Connection {
    cluster.poll_until_some("the node accepts connections", |cluster| {
        cluster.endpoint(node).open(TEST_TIMEOUT).ok()
    })
}

fn log_in(cluster: &Cluster, node: usize, password: &str) -> Connection {
    cluster.poll_until_some("the password works", |cluster| {
        let mut connection = await_connection(cluster, node);
        (connection.run(&format!("AUTH {password}")) == ok()).then_some(connection)
    })
}

#[test]
fn revoked_credentials_stay_revoked_on_a_lone_survivor() {
    let mut cluster = Cluster::on_loopback(3, &[]).with_cores(&[3, 1, 1]);
    cluster.bootstrap(3);
    let mut admin = cluster.connect(0);
    for request in [
        "SET k v",
        "CONFIG SET requirepass old",
        "ACL SETUSER gone on >pw ~* +@all",
        "ACL SETUSER narrowed on >pw ~* +@all",
        "SAVE",
        "CONFIG SET requirepass new",
        "ACL SETUSER narrowed resetkeys ~other",
    ] {
        assert_eq!(admin.run(request), ok(), "{request}");
    }
    // Only node 0 ran SAVE, so node 1 has no checkpoint.
    let mut other = log_in(&cluster, 1, "new");
    assert_eq!(admin.run("ACL DELUSER gone"), integer(1));
    cluster.kill(0);
    eventually("node 1 has applied the deletion", || {
        other.run("ACL GETUSER gone") == Value::Nil
    });
    cluster.kill(1);
    cluster.kill(2);

    for node in [0, 1] {
        cluster.start(node, &[]);
        for request in ["AUTH old", "AUTH gone pw"] {
            let reply = await_connection(&cluster, node).run(request);
            assert!(reply.is_error("WRONGPASS"), "{request}: {reply:?}");
        }
        let mut operator = log_in(&cluster, node, "new");
        assert_eq!(operator.run("CONFIG SET maxclients 99"), ok());
        let stale = operator.run("WITH CONSISTENCY stale GET k");
        match node {
            0 => assert_eq!(stale, bulk("v")),
            _ => assert!(stale.is_error("LOADING"), "{stale:?}"),
        }
        let mut narrowed = log_in(&cluster, node, "narrowed pw");
        let script = "WITH CONSISTENCY stale EVAL_RO return(redis.call('get','k')) 0";
        assert!(narrowed.run(script).is_error("LOADING"));
        assert!(narrowed.run("GET k").is_error("NOPERM"));
        if node == 0 {
            assert_eq!(narrowed.run("MULTI"), ok());
            narrowed.run("EVAL_RO return(redis.call('get','k')) 0");
            assert_eq!(operator.run("CONFIG SET consistency stale"), ok());
            assert!(narrowed.run("EXEC").elements()[0].is_error("LOADING"));
        }
        cluster.kill(node);
    }

    // With a quorum, user changes are replicated through the log again.
    (0..2).for_each(|node| cluster.start(node, &[]));
    let mut operator = log_in(&cluster, 0, "new");
    eventually("there is a leader", || {
        operator.run("CONFIG SET requirepass newest") == ok()
    });
    (0..2).for_each(|node| drop(log_in(&cluster, node, "newest")));
}

#[test]
fn a_restarted_member_with_a_password_never_replies_with_the_protected_mode_error() {
    let Some(mut cluster) = Cluster::with_network(2, &[]) else {
        return;
    };
    cluster.bootstrap(2);
    assert_eq!(cluster.connect(0).run("CONFIG SET requirepass pw"), ok());
    assert_eq!(log_in(&cluster, 0, "pw").run("SAVE"), ok());
    (0..2).for_each(|node| cluster.kill(node));
    let remote = cluster
        .endpoint(1)
        .with_address(cluster.address(0).parse().unwrap());
    let auth = |cluster: &Cluster| {
        cluster.poll_until_some("a reply", |_| {
            remote.open(TEST_TIMEOUT).ok()?.call(&["AUTH", "pw"]).ok()
        })
    };
    cluster.start(0, &[]);
    assert_eq!(auth(&cluster), ok());
    cluster.kill(0);

    std::fs::write(cluster.directory(0).join("users"), "damaged").unwrap();
    cluster.start(0, &[]);
    assert!(auth(&cluster).is_error("LOADING"));
    assert!(
        await_connection(&cluster, 0)
            .run("INFO")
            .is_error("LOADING")
    );
    cluster.start(1, &[]);
    eventually("the node has loaded its users", || auth(&cluster) == ok());
}

/// The checkpoint has the old cluster version (the feature level that all nodes share), and only the Raft log records
/// the upgrade.
#[test]
fn an_upgraded_member_keeps_its_users_over_two_restarts_without_a_quorum() {
    let mut cluster = Cluster::on_loopback(2, &[]);
    let peers = cluster.peers(2);
    cluster.start(0, &["--cluster-peers", &peers]);
    cluster.start_with_env_var(
        1,
        &["--cluster-peers", &peers],
        Some(("QUORATE_SPEAKS", "2")),
    );
    cluster.await_writable_voters(2);
    let mut admin = cluster.connect(0);
    eventually("cluster version 2", || {
        cluster.raft_number(0, "raft_cluster_version") == 2
    });
    assert_eq!(admin.run("SAVE"), ok());
    cluster.stop(1);
    cluster.start(1, &[]);
    let file = cluster.directory(0).join("version");
    let stored = || std::fs::read_to_string(&file).unwrap();
    let newest = format!("{NEWEST}\n");
    eventually("the newest cluster version to be stored", || {
        stored() == newest
    });
    assert_eq!(admin.run("CONFIG SET requirepass new"), ok());
    cluster.kill(1);
    for _ in 0..2 {
        cluster.stop(0);
        cluster.start(0, &[]);
        log_in(&cluster, 0, "new");
    }
    assert_eq!(stored(), newest);
}
