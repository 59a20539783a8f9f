//! The CPU topology from sysfs: physical cores, NUMA nodes, and the slow CPUs of a hybrid processor.
//!
//! Any file may be missing or malformed, as in some containers. A CPU then counts as a fast physical core of its own on
//! NUMA node 0.

use std::fs;
use std::path::Path;

use super::cpus::MASK_BITS;
use crate::base::limits::FAST_CPU_CAPACITY_PERCENT_MIN;

/// A logical CPU.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cpu {
    /// The kernel's number for it.
    pub id: usize,
    /// The lowest id among its SMT siblings and itself.
    pub physical_core: usize,
    pub numa_node: usize,
    /// Whether it is an efficiency core.
    pub is_slow: bool,
}

/// Describes the CPUs `ids` of this machine, in the same order.
pub fn of_machine(ids: &[usize]) -> Vec<Cpu> {
    read(Path::new("/sys/devices"), ids)
}

/// Like [`of_machine`], with `devices` in place of `/sys/devices`.
pub fn read(devices: &Path, ids: &[usize]) -> Vec<Cpu> {
    let cpu_file = |id: usize, name: &str| devices.join(format!("system/cpu/cpu{id}/{name}"));
    let capacity = |id: usize| {
        let text = fs::read_to_string(cpu_file(id, "cpu_capacity")).ok()?;
        text.trim().parse::<u32>().ok().map(u64::from)
    };
    let capacity_max = ids.iter().filter_map(|id| capacity(*id)).max().unwrap_or(0);
    let is_low = |capacity: u64| capacity * 100 < capacity_max * FAST_CPU_CAPACITY_PERCENT_MIN;
    // Intel's efficiency cores, for which most kernels report no lower capacity.
    let atoms = read_list(&devices.join("cpu_atom/cpus"));
    let nodes = read_list(&devices.join("system/node/online")).into_iter();
    let node_cpus = |node| read_list(&devices.join(format!("system/node/node{node}/cpulist")));
    let nodes: Vec<(usize, Vec<usize>)> = nodes.map(|node| (node, node_cpus(node))).collect();
    let describe = |&id: &usize| {
        let siblings = read_list(&cpu_file(id, "topology/thread_siblings_list"));
        let lowest = siblings.iter().min().filter(|_| siblings.contains(&id));
        let node = nodes.iter().find(|(_, cpus)| cpus.contains(&id));
        Cpu {
            id,
            physical_core: lowest.copied().unwrap_or(id),
            numa_node: node.map_or(0, |(node, _)| *node),
            is_slow: atoms.contains(&id) || capacity(id).is_some_and(is_low),
        }
    };
    ids.iter().map(describe).collect()
}

/// Reads a list such as `0-3,8`. Empty if the file is missing or malformed.
fn read_list(file: &Path) -> Vec<usize> {
    let parse_range = |range: &str| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let (first, last): (usize, usize) = (first.parse().ok()?, last.parse().ok()?);
        (last < MASK_BITS).then_some(first..=last)
    };
    let text = fs::read_to_string(file).unwrap_or_default();
    let ranges: Option<Vec<_>> = text.trim().split(',').map(parse_range).collect();
    ranges.into_iter().flatten().flatten().collect()
}
