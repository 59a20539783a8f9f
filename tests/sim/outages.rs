//! Faults that last for a while in the background, so that they overlap with each other and with the other faults that
//! the nemesis (fault injector) causes.

use std::rc::Rc;

use quorate::rt::sim::storage::{Device, Health};
use quorate::rt::{self, sim};

use crate::cluster::{Cluster, Machine};
use crate::nemesis::{cut_link, heal_link, sleep_random_ms};

/// No fault lasts longer than this after it was injected.
pub const FAULT_MS_MAX: u64 = 4500;

/// Picks the leader, its followers, one machine or a random subset, because real faults are often correlated.
fn pick_victims(cluster: &Cluster) -> Vec<Rc<Machine>> {
    let (kind, number) = (sim::below(5), cluster.random_machine().number);
    let is_victim = |machine: &&Rc<Machine>| match kind {
        0 => machine.is_leader(),
        1 => !machine.is_leader(),
        2 => sim::below(2) == 0,
        _ => machine.number == number,
    };
    cluster.machines.iter().filter(is_victim).cloned().collect()
}

/// Calls `end` after a random delay, which is shorter than an election timeout, several election timeouts long, or long
/// enough for a node to detect a stalled disk.
pub fn schedule_fault_end(end: impl FnOnce() + 'static) {
    rt::spawn(async move {
        let (ms_min, ms_max) =
            [(5, 300), (300, 2000), (300, 2000), (2000, FAULT_MS_MAX)][sim::below(4) as usize];
        sleep_random_ms(ms_min, ms_max).await;
        end();
    });
}

/// Stalls or fills `device` on some machines. Each recovers independently.
pub fn degrade_device(cluster: &Cluster, device: Device, health: Health) {
    for machine in pick_victims(cluster) {
        device.set_health(machine.number, health);
        schedule_fault_end(move || device.set_health(machine.number, Health::Healthy));
    }
}

/// Suspends some processes for a while, as SIGSTOP and SIGCONT do.
pub fn suspend(cluster: &Cluster) {
    for machine in pick_victims(cluster) {
        if let Some(process) = machine.process() {
            machine.pause_count.update(|count| count + 1);
            sim::suspend(process);
            schedule_fault_end(move || sim::resume(process));
        }
    }
}

/// Drops, for a while, either the outgoing or the incoming traffic of some machines on most of their links.
pub fn cut_one_way(cluster: &Cluster) {
    for machine in pick_victims(cluster) {
        let (number, outbound) = (machine.number, sim::below(2) == 0);
        let others =
            (1..=cluster.setup.nodes).filter(|other| *other != number && sim::below(4) > 0);
        let link = |other| {
            if outbound {
                (number, other)
            } else {
                (other, number)
            }
        };
        let links: Vec<(u64, u64)> = others.map(link).collect();
        links.iter().for_each(|(from, to)| cut_link(*from, *to));
        schedule_fault_end(move || links.iter().for_each(|(from, to)| heal_link(*from, *to)));
    }
}

/// Makes some machines run out of file descriptors, and resets some of their connections so that they need new sockets.
pub fn exhaust_file_descriptors(cluster: &Cluster) {
    for machine in pick_victims(cluster) {
        let number = machine.number;
        sim::net::set_out_of_descriptors(number, true);
        sim::net::reset_connections_between(number, cluster.random_machine().number);
        schedule_fault_end(move || sim::net::set_out_of_descriptors(number, false));
    }
}

/// Resumes the process of `machine`, and ends its shortage of file descriptors and its disk faults.
pub fn end_outages(machine: &Machine) {
    sim::net::set_out_of_descriptors(machine.number, false);
    for device in Device::ALL {
        device.set_health(machine.number, Health::Healthy);
    }
    if let Some(process) = machine.process() {
        sim::resume(process);
    }
}
