//! Current releases of redis-py, ioredis and node-redis, at their defaults, see no error and count exactly while the
//! connections between nodes are reset and the leaders of both groups are killed.

use crate::groups::{await_groups, group_nodes};
use crate::kit::{Cluster, TcpProxy};

use super::handoff::Writers;

const NODE_COUNT: usize = 6;

fn check_failovers(rounds: usize) {
    let mut cluster = Cluster::on_loopback(NODE_COUNT, &[]).with_cores(&[2, 1, 1, 2]);
    let proxies =
        Vec::from_iter((0..NODE_COUNT).map(|node| TcpProxy::to_peer_port(&cluster, node)));
    let announced = |node: usize| format!("{}@{}", cluster.address(node), proxies[node].port());
    let addresses = Vec::from_iter((0..NODE_COUNT).map(announced));
    let peers = addresses.join(",");
    let start = |cluster: &mut Cluster, node: usize| {
        let peer_port = cluster.peer_port(node).to_string();
        let own = [
            "--announce-address",
            &addresses[node],
            "--peer-port",
            &peer_port,
        ];
        cluster.start(
            node,
            &[&own[..], &["--cluster-peers", &peers, "--groups", "2"]].concat(),
        );
    };
    (0..NODE_COUNT).for_each(|node| start(&mut cluster, node));
    await_groups(&cluster, 2);
    let groups = [0, 8192].map(|slot| group_nodes(&cluster, slot));
    // The clients' nodes are never killed.
    let homes = groups.each_ref().map(|group| group[0]);
    let mut writers = Writers::start_on(&cluster, "plain", &homes);
    for group in groups.iter().cycle().take(rounds) {
        for _ in 0..3 {
            proxies.iter().for_each(TcpProxy::reset_connections);
            writers.await_progress();
        }
        let leader = cluster.poll_until_some("a leader without clients", |cluster| {
            let leader = *group
                .iter()
                .find(|node| cluster.raft_field(**node, "raft_role") == "leader")?;
            if leader == group[0] {
                cluster.try_run(leader, "RAFT TRANSFER");
            }
            (leader != group[0]).then_some(leader)
        });
        cluster.kill(leader);
        writers.await_progress();
        start(&mut cluster, leader);
        await_groups(&cluster, 2);
        cluster.await_loaded(leader);
    }
    writers.finish();
}

#[test]
fn plain_clients_see_no_error_through_resets_and_leader_kills() {
    check_failovers(2);
}

#[test]
#[ignore = "takes minutes"]
fn plain_clients_see_no_error_through_thirty_leader_kills() {
    check_failovers(30);
}
