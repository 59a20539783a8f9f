//! At the default settings, any deployment gives the replies of one sequential server.
//!
//! Several connections send seeded pipelines of reads, writes, transactions, scripts, blocking pops, messages and
//! flushes. The history must have one serial order that keeps real time and each connection's order. `QUORATE_SEED`
//! selects the pipelines; how they interleave is up to the machine.

mod model;
mod workload;

use crate::groups::split_off;
use crate::kit::{Cluster, Connection, Server, TEST_TIMEOUT, seed_from_env};

const CONNECTIONS: usize = 4;

/// `connect` takes the number of a connection.
fn check(pipeline_count: usize, connect: impl Fn(usize) -> Connection) {
    let seed = seed_from_env("QUORATE_SEED");
    let connections = (0..CONNECTIONS).map(&connect).collect();
    let history = workload::record(seed, connections, connect(CONNECTIONS), pipeline_count);
    if let Err(reason) = history.check() {
        panic!("seed {seed}: {reason}");
    }
}

#[test]
fn a_node_with_several_shards() {
    let server = Server::with_cores(5, &[]);
    check(400, |_| {
        Connection::open(server.port(), TEST_TIMEOUT).unwrap()
    });
}

#[test]
fn a_leader_and_its_followers() {
    let mut cluster = Cluster::on_loopback(3, &[]).with_cores(&[4, 2, 3]);
    cluster.bootstrap(3);
    check(100, |number| cluster.connect(number % 3));
}

#[test]
fn two_groups() {
    let mut cluster = Cluster::on_loopback(2, &[]).with_cores(&[4, 3]);
    cluster.bootstrap(1);
    split_off(&mut cluster, 1..2, 8192);
    check(100, |number| cluster.connect(number % 2));
}
