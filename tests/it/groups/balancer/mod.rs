//! Behind a load balancer, it does not matter which node a connection reaches. With two groups, the key `b` lies in the
//! first and `a` in the second.

mod clients;
mod notifications;
mod pause;

use super::moves::two_groups;
use crate::kit::Cluster;

/// Two groups of two nodes, with different numbers of shards.
fn four_nodes() -> Cluster {
    let mut cluster = Cluster::on_loopback(4, &[]).with_cores(&[1, 4, 2, 3]);
    two_groups(&mut cluster);
    cluster
}

fn three_nodes(args: &[&str]) -> Cluster {
    let mut cluster = Cluster::on_loopback(3, args).with_cores(&[1, 4, 3]);
    cluster.bootstrap(3);
    cluster.await_writable_voters(3);
    cluster
}
