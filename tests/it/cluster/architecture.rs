//! All nodes that run Lua scripts must have the same CPU architecture. A witness, which votes but holds no data, may
//! have another.

use crate::kit::{Cluster, eventually, ok};

const OTHER_ARCHITECTURE_ENV: (&str, &str) = ("QUORATE_ARCHITECTURE", "vax");

#[test]
fn a_node_of_another_cpu_architecture_can_join_only_as_a_witness() {
    let mut cluster = Cluster::on_loopback(3, &[]);
    let peers = cluster.peers(2);
    let args = ["--cluster-peers", &peers, "--expect", "2"];
    cluster.start(0, &args);
    cluster.start_with_env_var(
        1,
        &[&args[..], &["--witness", "yes"]].concat(),
        Some(OTHER_ARCHITECTURE_ENV),
    );
    eventually("a write is acknowledged", || {
        cluster.try_run(0, "SET a 1") == Some(ok())
    });

    let address = cluster.address(0);
    cluster.start_with_env_var(2, &["--join", &address], Some(OTHER_ARCHITECTURE_ENV));
    for node in [0, 2] {
        cluster.poll_until_some("the refusal is logged", |cluster| {
            let output = cluster.output(node);
            let is_logged = output.contains("a node on vax cannot connect to one on ")
                && output.contains("only within one CPU architecture");
            is_logged.then_some(())
        });
    }
    let members = cluster.connect(0).run("RAFT PEERS");
    assert_eq!(members.elements().len(), 2);
}
