//! Valkey GLIDE, whose standalone client wants exactly one primary among its addresses.

use crate::kit::{Cluster, ok};

use super::handoff::start_script;

pub(super) const SCRIPT: &str = "glide_client.py";

fn start_cluster(args: &[&str]) -> Cluster {
    let mut cluster = Cluster::on_loopback(3, args).with_cores(&[4, 1, 2]);
    cluster.bootstrap(3);
    cluster
}

fn run(cluster: &Cluster, mode: &str, nodes: &[usize]) {
    let addresses = Vec::from_iter(nodes.iter().map(|node| cluster.address(*node)));
    assert_eq!(
        start_script(cluster, SCRIPT, mode, &addresses).read_line(),
        "all well"
    );
}

#[test]
fn the_standalone_client_takes_all_addresses_or_any_node_that_reports_as_master() {
    let cluster = start_cluster(&[]);
    run(&cluster, "commands", &[0, 1, 2]);
    run(&cluster, "refused", &[cluster.follower()]);
    for node in 0..3 {
        assert_eq!(
            cluster.connect(node).run("CONFIG SET reported-role master"),
            ok()
        );
        run(&cluster, "commands", &[node]);
    }
}

#[test]
fn the_cluster_client_works_from_a_follower() {
    let cluster = start_cluster(&["--follower-mode", "redirect"]);
    run(&cluster, "cluster", &[cluster.follower()]);
}
