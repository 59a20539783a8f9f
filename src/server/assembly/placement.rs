//! Decides how many cores (event-loop threads) a node runs, and which CPUs they are pinned to.

use crate::base::config::{Config, RaftCore};
use crate::base::layout::Layout;
use crate::base::limits::CORES_MAX;
use crate::rt::{cgroup, cpus};

/// The core layout of the server binary, and the CPU to pin each core to. Cores are pinned only if `core-list` is set
/// or the node uses all allowed CPUs; otherwise several nodes on one machine would pin to the same CPUs.
pub fn of_server(config: &Config) -> (Layout, Vec<usize>) {
    layout_for_machine(config, &cpus::allowed_cpus(), cgroup::cpu_quota())
}

/// Like [`of_server`], for an embedded node. Cores are pinned only if `core-list` is set, because the application's
/// threads share the machine.
pub fn of_embedded(config: &Config) -> (Layout, Vec<usize>) {
    let cores = config.cores().unwrap_or(1).max(1);
    let mut cpus = config.core_list();
    cpus.truncate(cores);
    if cpus.len() < cores {
        cpus.clear();
    }
    (layout_for_core_count(config, cores), cpus)
}

fn layout_for_machine(
    config: &Config,
    allowed: &[usize],
    quota: Option<f64>,
) -> (Layout, Vec<usize>) {
    let listed = config.core_list();
    // Rounded down: when one core exceeds the cgroup's CPU quota, the kernel throttles all of them.
    let usable = quota.map_or(CORES_MAX, |cpus| cpus as usize);
    let cores = config.cores().unwrap_or(match usable.min(allowed.len()) {
        // With two CPUs, leave one for the kernel, the background threads and local clients.
        2 => 1,
        cpus => cpus.clamp(1, CORES_MAX),
    });
    let candidates = if listed.is_empty() { allowed } else { &listed };
    let mut cpus: Vec<usize> = candidates.iter().copied().take(cores).collect();
    if listed.is_empty() && cores < allowed.len() {
        cpus.clear();
    } else if cpus.len() < cores || cpus.iter().any(|cpu| !allowed.contains(cpu)) {
        tracing::warn!(
            "{cores} cores requested, but only {} CPUs are available: not pinning",
            candidates.len()
        );
        cpus.clear();
    }
    (layout_for_core_count(config, cores), cpus)
}

fn layout_for_core_count(config: &Config, cores: usize) -> Layout {
    let dedicated = match config.raft_core() {
        RaftCore::Auto => cores > 2,
        RaftCore::Shared => false,
        RaftCore::Dedicated => true,
    };
    Layout::new(cores, dedicated)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::config::Startup;

    /// Returns the number of cores, and how many of them are pinned.
    fn core_counts(args: &str, cpus: usize, quota: Option<f64>) -> (usize, usize) {
        let args: Vec<String> = args.split_whitespace().map(String::from).collect();
        let Ok(Startup::Run(config)) = Config::from_args_and_rename(&args, crate::command::rename)
        else {
            panic!("valid settings");
        };
        let (layout, pinned) = layout_for_machine(&config, &Vec::from_iter(0..cpus), quota);
        (layout.cores, pinned.len())
    }

    #[test]
    fn the_default_core_count_follows_the_cpu_quota_up_to_cores_max() {
        assert_eq!(core_counts("", 8, None), (8, 8));
        assert_eq!(core_counts("", 2, None), (1, 0));
        assert_eq!(core_counts("", 64, Some(4.9)), (4, 0));
        assert_eq!(core_counts("", 64, Some(2.0)), (1, 0));
        assert_eq!(core_counts("", 64, Some(0.25)), (1, 0));
        assert_eq!(core_counts("", 4, Some(16.0)), (4, 4));
        assert_eq!(core_counts("", 384, None), (CORES_MAX, 0));
        assert_eq!(core_counts("", 384, Some(200.0)), (CORES_MAX, 0));
    }

    #[test]
    fn core_settings_override_the_cpu_quota_but_not_cores_max() {
        assert_eq!(core_counts("--cores 6", 64, Some(1.0)), (6, 0));
        assert_eq!(core_counts("--core-list 2-4", 64, Some(1.0)), (3, 3));
        let pinned = core_counts("--core-list 0-199", 384, None);
        assert_eq!(pinned, (CORES_MAX, CORES_MAX));
    }
}
