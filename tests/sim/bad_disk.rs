//! One full or stalled disk: the cluster elects and serves, also through the node that has it.

use std::rc::Rc;
use std::time::{Duration, Instant};

use quorate::rt::sim;
use quorate::rt::sim::storage::{Device, Health};

use crate::cluster::Cluster;
use crate::nemesis::{Fault, all_are_voters, pause, transfer};
use crate::outages;
use crate::run::Plan;
use crate::workload::Worker;

/// Simulated time within which every node has to serve again.
const RECOVERY: Duration = Duration::from_secs(12);

/// Degrades all stores of one machine, then restarts whoever leads, while the disk stays as it is.
pub async fn scenario(cluster: &Rc<Cluster>, client: &impl Fn(u64) -> Worker) -> Option<()> {
    let leader = || cluster.machines.iter().find(|one| one.is_leader());
    let victim = [leader()?, cluster.any()][sim::below(2) as usize];
    if !all_are_voters(cluster) {
        return None;
    }
    let health = [Health::Stalled, Health::Full][sim::below(2) as usize];
    if sim::below(2) == 0 {
        // The successor may be the victim, which accepts and then cannot save its vote.
        Device::Votes.set(victim.number, health);
        transfer(cluster);
        pause(200, 300).await;
    }
    for device in Device::ALL {
        device.set(victim.number, health);
    }
    let what = format!("disk {} is {health:?}", victim.number);
    expect_service(cluster, client, &what).await;
    pause(5000, 5500).await;
    expect_service(cluster, client, &what).await;
    match leader().filter(|leader| leader.number != victim.number) {
        Some(leader) => {
            cluster.kill(leader);
            cluster.start(leader);
            expect_service(cluster, client, &what).await;
        }
        None => cluster.alarm(format!("{what} and no other node leads")),
    }
    if sim::below(3) == 0 {
        // Whatever queues up at a blocked core must not keep it from recovering.
        pause(60_000, 90_000).await;
    }
    outages::end(victim);
    Some(())
}

async fn expect_service(cluster: &Rc<Cluster>, client: &impl Fn(u64) -> Worker, what: &str) {
    let started = Instant::now();
    for machine in cluster.with_data() {
        loop {
            let (client, session) = (client(machine.number), machine.connect().unwrap());
            let served = async {
                client.write_last(&session).await?;
                client.read_register(&session, 0).await
            };
            let Err(refusal) = served.await else { break };
            if started.elapsed() > RECOVERY {
                let (node, reason) = (machine.number, refusal.reason);
                return cluster.alarm(format!("{what} and node {node} does not serve: {reason}"));
            }
            pause(50, 100).await;
        }
    }
}

#[test]
fn a_cluster_with_one_bad_disk_elects_and_serves() {
    for seed in 0..60 {
        let mut plan = Plan::three_nodes(seed, &[Fault::BadDisk]);
        plan.setup.has_witness = seed % 3 == 1;
        plan.setup.has_zones = seed % 3 == 2;
        plan.setup.cores = [1, 3][seed as usize % 2];
        plan.duration = Duration::from_secs(3);
        crate::seeds::expect_scenario_passes(&plan);
    }
}
