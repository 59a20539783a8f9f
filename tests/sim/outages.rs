//! Faults that last for a while in the background, so that they overlap with each other and with the rest.

use std::rc::Rc;

use quorate::rt::sim::storage::{Device, Health};
use quorate::rt::{self, sim};

use crate::cluster::{Cluster, Machine};
use crate::nemesis::{cut, heal, pause};

/// The leader, its followers, one machine or a random subset: faults are often correlated.
fn victims(cluster: &Cluster) -> Vec<Rc<Machine>> {
    let (kind, one) = (sim::below(5), cluster.any().number);
    let is_victim = |machine: &&Rc<Machine>| match kind {
        0 => machine.is_leader(),
        1 => !machine.is_leader(),
        2 => sim::below(2) == 0,
        _ => machine.number == one,
    };
    cluster.machines.iter().filter(is_victim).cloned().collect()
}

/// Calls `end` after less than an election timeout, after several, or after a stall is detected.
pub fn later(end: impl FnOnce() + 'static) {
    rt::spawn(async move {
        let (ms_min, ms_max) =
            [(5, 300), (300, 2000), (300, 2000), (2000, 4500)][sim::below(4) as usize];
        pause(ms_min, ms_max).await;
        end();
    });
}

/// Stalls or fills `device` on some machines. Each recovers at a time of its own.
pub fn degrade(cluster: &Cluster, device: Device, health: Health) {
    for machine in victims(cluster) {
        device.set(machine.number, health);
        later(move || device.set(machine.number, Health::Healthy));
    }
}

/// SIGSTOP and SIGCONT.
pub fn suspend(cluster: &Cluster) {
    for machine in victims(cluster) {
        if let Some(process) = machine.process() {
            machine.pauses.update(|count| count + 1);
            sim::suspend(process);
            later(move || sim::resume(process));
        }
    }
}

/// Drops what some machines send, or what they receive.
pub fn cut_one_way(cluster: &Cluster) {
    for machine in victims(cluster) {
        let (one, outbound) = (machine.number, sim::below(2) == 0);
        let others = (1..=cluster.setup.nodes).filter(|other| *other != one && sim::below(4) > 0);
        let link = |other| if outbound { (one, other) } else { (other, one) };
        let links: Vec<(u64, u64)> = others.map(link).collect();
        links.iter().for_each(|(from, to)| cut(*from, *to));
        later(move || links.iter().for_each(|(from, to)| heal(*from, *to)));
    }
}

/// Some machines can open no socket, and need some: their connections to another machine break.
pub fn exhaust_descriptors(cluster: &Cluster) {
    for machine in victims(cluster) {
        let one = machine.number;
        sim::net::set_out_of_descriptors(one, true);
        sim::net::reset_between(one, cluster.any().number);
        later(move || sim::net::set_out_of_descriptors(one, false));
    }
}

/// Ends the pause, the descriptor shortage and the disk faults of `machine`.
pub fn end(machine: &Machine) {
    sim::net::set_out_of_descriptors(machine.number, false);
    for device in Device::ALL {
        device.set(machine.number, Health::Healthy);
    }
    if let Some(process) = machine.process() {
        sim::resume(process);
    }
}
