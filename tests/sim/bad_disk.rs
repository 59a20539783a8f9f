//! With one full or stalled disk, the cluster must still elect a leader and serve clients, even on the affected node.

use std::rc::Rc;
use std::time::{Duration, Instant};

use quorate::rt::sim;
use quorate::rt::sim::storage::{Device, Health};

use crate::cluster::{Cluster, Cores};
use crate::nemesis::{Fault, all_nodes_are_voters, sleep_random_ms, transfer_leadership};
use crate::outages;
use crate::run::Plan;
use crate::workload::Worker;

/// Simulated time within which every node has to serve a write and a read again.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(12);

/// Stalls or fills all stores (log, votes and checkpoints) of one machine, then restarts the leader while that disk is
/// still degraded. `client` creates a client for a machine. Returns `None` if the cluster's state does not allow the
/// scenario.
pub async fn scenario(cluster: &Rc<Cluster>, client: &impl Fn(u64) -> Worker) -> Option<()> {
    let leader = || cluster.machines.iter().find(|machine| machine.is_leader());
    let victim = [leader()?, cluster.random_machine()][sim::below(2) as usize];
    if !all_nodes_are_voters(cluster) {
        return None;
    }
    let health = [Health::Stalled, Health::Full][sim::below(2) as usize];
    if sim::below(2) == 0 {
        // The transfer may pick the victim, which accepts it and then cannot persist its vote.
        Device::Votes.set_health(victim.number, health);
        transfer_leadership(cluster);
        sleep_random_ms(200, 300).await;
    }
    for device in Device::ALL {
        device.set_health(victim.number, health);
    }
    let condition = format!("disk {} is {health:?}", victim.number);
    expect_all_nodes_serve(cluster, client, &condition).await;
    sleep_random_ms(5000, 5500).await;
    expect_all_nodes_serve(cluster, client, &condition).await;
    match leader().filter(|leader| leader.number != victim.number) {
        Some(leader) => {
            cluster.kill(leader);
            cluster.start(leader);
            expect_all_nodes_serve(cluster, client, &condition).await;
        }
        None => cluster.report_violation(format!("{condition} and no other node leads")),
    }
    if sim::below(3) == 0 {
        // The backlog that builds up during a long disk outage must not prevent the node's recovery.
        sleep_random_ms(60_000, 90_000).await;
    }
    outages::end_outages(victim);
    Some(())
}

/// Reports a violation unless every data node serves a write and a read within [`RECOVERY_TIMEOUT`].
async fn expect_all_nodes_serve(
    cluster: &Rc<Cluster>,
    client: &impl Fn(u64) -> Worker,
    condition: &str,
) {
    let started = Instant::now();
    for machine in cluster.data_machines() {
        loop {
            let (client, session) = (client(machine.number), machine.connect().unwrap());
            let served = async {
                client.final_write(&session).await?;
                client.read_register(&session, 0).await
            };
            let Err(error) = served.await else { break };
            if started.elapsed() > RECOVERY_TIMEOUT {
                let (node, reason) = (machine.number, error.reason);
                return cluster.report_violation(format!(
                    "{condition} and node {node} does not serve: {reason}"
                ));
            }
            sleep_random_ms(50, 100).await;
        }
    }
}

#[test]
fn a_cluster_with_one_full_or_stalled_disk_elects_a_leader_and_serves_clients() {
    for seed in 0..crate::seeds::seed_count(60) {
        let mut plan = Plan::three_nodes(seed, &[Fault::BadDisk]);
        plan.setup.has_witness = seed % 3 == 1;
        plan.setup.has_zones = seed % 3 == 2;
        plan.setup.cores = [Cores::One, Cores::Mixed][seed as usize % 2];
        plan.duration = Duration::from_secs(3);
        crate::seeds::expect_scenario_passes(&plan);
    }
}
