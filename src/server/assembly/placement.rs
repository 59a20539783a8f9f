//! Decides how many cores (event-loop threads) a node runs, which CPUs they are pinned to, and where its other threads
//! run.
//!
//! Without `core-list`, cores are pinned only if the node appears to have its CPUs to itself; otherwise several nodes
//! on one machine would pin to the same CPUs.

use std::collections::BTreeSet;

use crate::base::config::{Config, RaftCore};
use crate::base::layout::Layout;
use crate::base::limits::{
    AUTO_SHARD_MEMORY_BYTES_MIN, AUTO_SHARDS_MAX, CPUS_PER_SPARE_CPU,
    IDLE_SIBLINGS_PHYSICAL_CORES_MIN,
};
use crate::rt::topology::{self, Cpu};
use crate::rt::{cgroup, cpus, memory};

#[cfg(test)]
mod tests;

/// The cores of the server binary.
pub struct Placement {
    pub layout: Layout,
    /// The CPU to pin each core to. If empty, no core is pinned.
    pub cpus: Vec<usize>,
    /// For the log: how the number of cores was chosen, unless a setting gave it.
    pub reason: Option<String>,
}

/// What the process may use of its machine.
struct Host {
    /// In ascending order, and never empty.
    cpus: Vec<Cpu>,
    /// The cgroup's CPU quota, in CPUs.
    quota: Option<f64>,
    /// 0 if unknown.
    memory_bytes: u64,
    can_pin_to: fn(&[usize]) -> bool,
}

/// The placement of the server binary on this machine.
pub fn of_server(config: &Config) -> Placement {
    let host = Host {
        cpus: topology::of_machine(&cpus::allowed_cpus()),
        quota: cgroup::cpu_quota(),
        memory_bytes: memory::total_bytes(),
        can_pin_to: cpus::can_pin_to,
    };
    place(config, &host)
}

/// The core layout of an embedded node, and the CPU to pin each core to. Cores are pinned only if `core-list` is set,
/// because the application's threads share the machine.
pub fn of_embedded(config: &Config) -> (Layout, Vec<usize>) {
    let cores = config.cores().unwrap_or(1).max(1);
    let mut cpus = config.core_list();
    cpus.truncate(cores);
    if cpus.len() < cores {
        cpus.clear();
    }
    (layout_for_core_count(config, cores), cpus)
}

/// The CPUs for all other threads of a node whose cores are pinned to `pinned`. Empty if that is.
pub(super) fn background_cpus(layout: Layout, pinned: &[usize]) -> Vec<usize> {
    let Some(raft_cpu) = pinned.get(layout.raft_core) else {
        return Vec::new();
    };
    let allowed = cpus::allowed_cpus();
    match topology::of_machine(&[*raft_cpu]).first() {
        Some(raft) if layout.dedicated => avoid(raft, &topology::of_machine(&allowed), pinned),
        _ => allowed,
    }
}

/// Removes the Raft core's CPU from `allowed`, unless it is the only one, and its SMT siblings, unless they are the
/// only CPUs without a core. The shards' CPUs stay: the scheduler prefers idle ones, but loading or verifying a
/// checkpoint can use them all.
fn avoid(raft: &Cpu, allowed: &[Cpu], pinned: &[usize]) -> Vec<usize> {
    let is_separate = |cpu: &Cpu| cpu.physical_core != raft.physical_core;
    let has_spare = allowed
        .iter()
        .any(|cpu| is_separate(cpu) && !pinned.contains(&cpu.id));
    let is_kept = |cpu: &&Cpu| match has_spare {
        true => is_separate(cpu),
        false => cpu.id != raft.id || allowed.len() == 1,
    };
    allowed.iter().filter(is_kept).map(|cpu| cpu.id).collect()
}

fn place(config: &Config, host: &Host) -> Placement {
    let ranking = Ranking::of(&host.cpus, config.raft_core());
    let Some(cores) = config.cores() else {
        return place_automatically(config, host, &ranking);
    };
    let mut cpus = config.core_list();
    cpus.truncate(cores);
    let available = match cpus.len() {
        0 => host.cpus.len(),
        listed => listed,
    };
    if available < cores {
        tracing::warn!(
            "{cores} cores requested, but only {available} CPUs are available: not pinning"
        );
        cpus.clear();
    } else if cpus.is_empty() {
        if cores == available {
            cpus = ranking.take(cores);
        }
    } else if !(host.can_pin_to)(&cpus) {
        tracing::warn!(
            "not pinning to CPUs {} of core-list: one is offline or outside the cpuset, or sched_setaffinity is denied",
            cpus::format_list(&cpus)
        );
        cpus.clear();
    }
    Placement {
        layout: layout_for_core_count(config, cores),
        cpus,
        reason: None,
    }
}

fn place_automatically(config: &Config, host: &Host, ranking: &Ranking) -> Placement {
    let cores_for_shards = |shards: usize| {
        let with_raft_core = layout_for_core_count(config, shards + 1);
        shards + usize::from(with_raft_core.dedicated)
    };
    let by_cpus = ranking.usable_count;
    let by_raft = cores_for_shards(AUTO_SHARDS_MAX);
    // Rounded down: when one core exceeds the quota, the kernel throttles all of them. Of two CPUs, one is left to the
    // background threads.
    let quota = host.quota.map_or(usize::MAX, |cpus| cpus as usize);
    let by_quota = if quota <= 2 { 1 } else { quota };
    let (memory_bytes, memory_limit) = match config.memory_bytes_max(host.memory_bytes) {
        0 => (host.memory_bytes, "the available memory"),
        bytes => (bytes, "maxmemory"),
    };
    let by_memory = match memory_bytes {
        0 => usize::MAX,
        bytes => {
            let shards = (bytes / AUTO_SHARD_MEMORY_BYTES_MIN).clamp(1, AUTO_SHARDS_MAX as u64);
            cores_for_shards(shards as usize)
        }
    };
    let bounds = [
        (by_raft, "what one Raft core can feed"),
        (by_quota, "the CPU quota"),
        (by_memory, memory_limit),
    ];
    let lower = |a: (usize, &'static str), b: (usize, &'static str)| if b.0 < a.0 { b } else { a };
    let cpu_limit = "the CPUs, less those left to interrupts and background threads";
    let (cores, limit) = bounds.into_iter().fold((by_cpus, cpu_limit), lower);
    // A node that is given only a part of the CPU time or of the memory probably has neighbours.
    let has_machine = quota >= host.cpus.len() && cores == by_cpus.min(by_raft);
    let count = |key: fn(&Cpu) -> usize| BTreeSet::from_iter(host.cpus.iter().map(key)).len();
    Placement {
        layout: layout_for_core_count(config, cores),
        cpus: match has_machine && cores > 1 {
            true => ranking.take(cores),
            false => Vec::new(),
        },
        reason: Some(format!(
            "chose cores {cores}, limited by {limit} (CPUs: {}, physical cores: {}, NUMA nodes: {})",
            host.cpus.len(),
            count(|cpu| cpu.physical_core),
            count(|cpu| cpu.numa_node),
        )),
    }
}

fn layout_for_core_count(config: &Config, cores: usize) -> Layout {
    let dedicated = match config.raft_core() {
        RaftCore::Auto => cores > 2,
        RaftCore::Shared => false,
        RaftCore::Dedicated => true,
    };
    Layout::new(cores, dedicated)
}

/// All CPUs in the order in which they get cores: the Raft core's, those for shards, the Raft core's SMT siblings, and
/// the spare ones.
struct Ranking {
    ids: Vec<usize>,
    /// How many of them get a core by default, at most.
    usable_count: usize,
}

impl Ranking {
    fn of(cpus: &[Cpu], raft_core: RaftCore) -> Ranking {
        let physical_cores: BTreeSet<(usize, usize)> = cpus
            .iter()
            .map(|cpu| (cpu.numa_node, cpu.physical_core))
            .collect();
        // Sorting by this alternates between the NUMA nodes, so that the shards use the memory of all.
        let position = |cpu: &Cpu| {
            let earlier = (cpu.numa_node, 0)..(cpu.numa_node, cpu.physical_core);
            (physical_cores.range(earlier).count(), cpu.numa_node)
        };
        // The spare CPUs are the slow ones, or else each node's first, where the kernel does most of its own work.
        let mut rest = cpus.to_vec();
        rest.sort_by_cached_key(|cpu| (!cpu.is_slow, position(cpu)));
        let spare_count = cpus.len().div_ceil(CPUS_PER_SPARE_CPU).min(cpus.len() - 1);
        let spare: Vec<Cpu> = rest.drain(..spare_count).collect();
        // Shards get a physical core each before any two share one.
        let lower_siblings = |cpu: &Cpu| {
            let is_lower =
                |other: &&Cpu| other.physical_core == cpu.physical_core && other.id < cpu.id;
            cpus.iter().filter(is_lower).count()
        };
        rest.sort_by_cached_key(|cpu| {
            (lower_siblings(cpu), cpu.is_slow, cpu.id == 0, position(cpu))
        });
        let raft = rest.remove(0);
        let (siblings, shards): (Vec<Cpu>, Vec<Cpu>) = rest
            .into_iter()
            .partition(|cpu| cpu.physical_core == raft.physical_core);
        let are_siblings_idle = raft_core != RaftCore::Shared
            && physical_cores.len() >= IDLE_SIBLINGS_PHYSICAL_CORES_MIN;
        let usable_count = 1 + shards.len() + if are_siblings_idle { 0 } else { siblings.len() };
        let ranked = [vec![raft], shards, siblings, spare].concat();
        Ranking {
            ids: ranked.iter().map(|cpu| cpu.id).collect(),
            usable_count,
        }
    }

    /// The CPUs of `cores` cores: the Raft core's, then the others in ascending order.
    fn take(&self, cores: usize) -> Vec<usize> {
        let mut ids = self.ids[..cores].to_vec();
        ids[1..].sort_unstable();
        ids
    }
}
