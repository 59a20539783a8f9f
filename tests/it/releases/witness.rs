//! An upgraded witness under the leader of an earlier release.

use super::release_binary;
use crate::groups::await_reply;
use crate::kit::{Cluster, eventually, ok, program};

/// Nodes 0 and 1 run `release`, and node 2 is a witness without a password. `admin` has the same password on all.
fn start_mixed_cluster(release: &str) -> Cluster {
    let mut cluster = Cluster::on_loopback(3, &["--user", "admin", "on", ">pw", "&*", "+@all"]);
    cluster.set_program(release_binary(release));
    cluster.bootstrap(2);
    cluster.set_program(program().into());
    cluster.start(2, &["--join", &cluster.address(0), "--witness", "yes"]);
    cluster.await_loaded(2);
    cluster
}

#[test]
#[ignore = "long: builds release 826ef0a"]
fn a_witness_checks_the_users_of_a_leader_of_826ef0a() {
    let cluster = start_mixed_cluster("826ef0a");
    await_reply(&cluster, 2, "PUBLISH c m", ":0");
    await_reply(&cluster, 0, "CONFIG SET requirepass secret", "OK");
    await_reply(&cluster, 2, "PUBLISH c m", "-NOPERM");
    let mut connection = cluster.connect(2);
    let reply = connection.run(&format!("RAFT REMOVEPEER {}", cluster.address(1)));
    assert!(reply.is_error("NOPERM"), "{reply:?}");
    assert_eq!(connection.run("AUTH admin pw"), ok());
    let promote = format!("RAFT PROMOTE {}", cluster.address(1));
    eventually(&promote, || connection.run(&promote) == ok());
}

#[test]
#[ignore = "long: builds release d9f6588"]
fn a_witness_refuses_cluster_commands_under_a_leader_of_d9f6588() {
    let cluster = start_mixed_cluster("d9f6588");
    let line = format!("RAFT REMOVEPEER {}", cluster.address(1));
    await_reply(&cluster, 2, &line, "-NOPERM this witness cannot check");
}
