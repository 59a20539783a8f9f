//! Scripted fault sequences for three nodes. Each function returns `None` if the cluster was not in a state in which
//! its sequence could run to completion.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::{Duration, Instant};

use quorate::rt::{self, sim};

use crate::cluster::{Cluster, Machine};
use crate::nemesis::{
    all_nodes_are_voters, cut_between, cut_link, heal_between, heal_link, heal_partitions, isolate,
    restart_later, sleep_random_ms, spawn_on_node,
};
use crate::workload::Worker;

/// Both other nodes' messages to a follower are dropped until the leader has written a checkpoint. The follower installs
/// that before its clients time out, so it never sees the entries of the writes that it has forwarded.
pub async fn missed_entries(cluster: &Rc<Cluster>, client: &impl Fn(u64) -> Worker) -> Option<()> {
    let leader = leader(cluster)?;
    let victim = 1 + (leader.number + sim::below(2)) % 3;
    let (session, client) = (cluster.machine(victim).connect()?, client(victim));
    (1..=3)
        .filter(|from| *from != victim)
        .for_each(|from| cut_link(from, victim));
    let purge_and_heal = async {
        sleep_random_ms(50, 100).await;
        // The entries in transit would otherwise arrive when the link heals.
        sim::net::reset_connections_between(leader.number, victim);
        // Until then the leader retains its log for the follower.
        sleep_random_ms(1900, 2600).await;
        spawn_on_node(&leader, |running| async move {
            drop(running.checkpoint().await)
        });
        sleep_random_ms(100, 300).await;
        heal_partitions(cluster);
    };
    futures::join!(client.send_read_then_write(&session), purge_and_heal);
    sleep_random_ms(300, 600).await;
    Some(())
}

/// Node A votes for node B, which is then isolated. A loses power at once, and after its restart can reach only node C.
/// Finally B is reconnected. If A had forgotten its vote, it could elect C as a second leader in the same term.
pub async fn forgotten_vote(cluster: &Rc<Cluster>) -> Option<()> {
    let leader = leader(cluster)?;
    let voter = cluster.machine(1 + leader.number % 3).clone();
    let next = cluster.machine(1 + voter.number % 3).clone();
    // Isolates the leader, so that the other two hold an election.
    cut_between(leader.number, voter.number);
    cut_between(leader.number, next.number);
    let mut completed = None;
    for _ in 0..4000 {
        sleep_random_ms(0, 2).await;
        let elected = [&voter, &next]
            .into_iter()
            .find(|one| one.is_leader())
            .cloned();
        let Some(elected) = elected else { continue };
        let granter = if elected.number == voter.number {
            &next
        } else {
            &voter
        };
        isolate(cluster, elected.number);
        cluster.crash(granter);
        sleep_random_ms(50, 300).await;
        cluster.power_up(granter);
        if !granter.is_up() {
            cluster.start(granter);
        }
        // The old leader took no part in the election, so its term is older.
        heal_between(leader.number, granter.number);
        sleep_random_ms(1500, 4000).await;
        completed = Some(());
        break;
    }
    heal_partitions(cluster);
    sleep_random_ms(500, 2000).await;
    completed
}

/// The leader and one follower acknowledge entries that the third node lacks. That follower loses power and restarts
/// three times while the leader is isolated. The follower must not help elect the third node.
pub async fn lost_log_tail(cluster: &Rc<Cluster>) -> Option<()> {
    let leader = leader(cluster)?;
    let holder = cluster.machine(1 + leader.number % 3).clone();
    let third = cluster.machine(1 + holder.number % 3).clone();
    if !all_nodes_are_voters(cluster) {
        return None;
    }
    isolate(cluster, third.number);
    sleep_random_ms(300, 900).await;
    isolate(cluster, leader.number);
    cluster.crash(&holder);
    let completed = holder.disk.may_have_lost_acked_entries().then_some(());
    heal_between(holder.number, third.number);
    for _ in 0..3 {
        // After a very short delay, the `kill` below can hit the node that was just restarted while it is still
        // recording that it may have lost entries.
        match sim::below(2) {
            0 => rt::sleep(Duration::from_micros(sim::below(3000))).await,
            _ => sleep_random_ms(20, 100).await,
        }
        cluster.power_up(&holder);
        if holder.is_up() {
            cluster.kill(&holder);
        }
        cluster.start(&holder);
    }
    sleep_random_ms(2000, 4000).await;
    heal_partitions(cluster);
    sleep_random_ms(500, 1500).await;
    completed
}

/// Cuts the power of one node, which stays down, and reboots one or both of the others. Those two must elect a leader.
pub async fn power_loss(cluster: &Rc<Cluster>) -> Option<()> {
    if !all_nodes_are_voters(cluster) {
        return None;
    }
    let down = cluster.random_machine().clone();
    cluster.crash(&down);
    let rest = || { cluster.machines.iter() }.filter(|one| one.number != down.number);
    let rebooted = 1 + sim::below(3);
    for (_, machine) in rest().enumerate().filter(|(at, _)| rebooted >> at & 1 == 1) {
        cluster.crash(machine);
        restart_later(cluster, machine, 500);
    }
    let has_quorum = |one: &Rc<Machine>| one.running_node().is_some_and(|it| it.state().has_quorum);
    let deadline = Instant::now() + Duration::from_secs(20);
    while !(rest().all(has_quorum) && rest().any(|one| one.is_leader())) {
        if Instant::now() > deadline {
            cluster.report_violation("a majority with complete logs elects no leader".into());
            break;
        }
        sleep_random_ms(20, 100).await;
    }
    restart_later(cluster, &down, 500);
    Some(())
}

/// Stalls the leader's fsync of a log entry and delays one follower's acknowledgement of it, until a new leader has
/// accepted writes. Then the fsync completes, so the old leader commits the entry and announces the commit. Finally the
/// delayed acknowledgement arrives. Reads on the old leader must not return stale values.
pub async fn late_response(cluster: &Rc<Cluster>, reader: &impl Fn(u64) -> Worker) -> Option<()> {
    let leader = leader(cluster)?;
    if !all_nodes_are_voters(cluster) {
        return None;
    }
    let late = cluster
        .machine(1 + (leader.number + sim::below(2)) % 3)
        .clone();
    let next = cluster.machine(6 - leader.number - late.number).clone();
    cut_link(late.number, leader.number);
    leader.disk.is_stalled.set(true);
    sleep_random_ms(20, 150).await;
    isolate(cluster, leader.number);
    for _ in 0..200 {
        if next.is_leader() || late.is_leader() {
            break;
        }
        sleep_random_ms(5, 15).await;
    }
    let completed = (next.is_leader() || late.is_leader()).then_some(());
    sleep_random_ms(100, 400).await;
    read_recent_keys(&leader, reader);
    sleep_random_ms(20, 60).await;
    leader.disk.is_stalled.set(false);
    sleep_random_ms(2, 10).await;
    heal_link(late.number, leader.number);
    sleep_random_ms(5, 30).await;
    heal_partitions(cluster);
    sleep_random_ms(300, 1000).await;
    completed
}

/// Kills all nodes, and wipes the disks of all but two. A forced recovery makes the most up-to-date node the only voter
/// of a new cluster. The other survivor returns with its old data, and must not influence the new cluster.
pub async fn lost_majority(cluster: &Rc<Cluster>) -> Option<()> {
    if !all_nodes_are_voters(cluster) {
        return None;
    }
    cluster.machines.iter().for_each(|one| cluster.kill(one));
    let survivor = cluster
        .machines
        .iter()
        .max_by_key(|one| one.last_position())?;
    let others = cluster.machines.iter();
    let mut others = others.filter(|one| one.number != survivor.number);
    let old = others.next()?;
    let lost: Vec<&Rc<Machine>> = others.collect();
    lost.iter().for_each(|one| cluster.wipe(one));
    let recovered = cluster.recover(survivor, Default::default()).await;
    if !survivor.is_up() {
        cluster.start(survivor);
    }
    if !old.is_up() {
        cluster.start(old);
    }
    let restart = |one: &Rc<Machine>| restart_later(cluster, one, 1000);
    lost.into_iter().for_each(restart);
    // The forced recovery is refused if another node restarted early and formed a majority with the survivor.
    recovered.ok()?;
    sleep_random_ms(1000, 4000).await;
    if old.is_leader() {
        let reason = format!("node {} of the old cluster is a leader", old.number);
        cluster.report_violation(reason);
    }
    cluster.wipe(old);
    restart_later(cluster, old, 1000);
    sleep_random_ms(500, 2000).await;
    Some(())
}

fn leader(cluster: &Cluster) -> Option<Rc<Machine>> {
    cluster.machines.iter().find(|one| one.is_leader()).cloned()
}

/// Reads the most recently used keys, each over its own connection.
fn read_recent_keys(machine: &Rc<Machine>, reader: &impl Fn(u64) -> Worker) {
    let history = reader(machine.number).history;
    let registers = history.register_requests.borrow();
    let keys: BTreeSet<u64> = registers.iter().rev().map(|one| one.key).take(8).collect();
    for key in keys {
        let Some(session) = machine.connect() else {
            return;
        };
        let reader = reader(machine.number);
        rt::spawn(async move {
            // A deposed leader may reject the read; any value it returns is recorded in the history.
            let _ = reader.read_register(&session, key).await;
        });
    }
}
