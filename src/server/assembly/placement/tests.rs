//! Placement on machines whose sysfs is written to a temporary directory.

use std::fs;

use tempfile::TempDir;

use super::*;
use crate::base::config::Startup;
use crate::base::limits::CORES_MAX;
use crate::rt::cpus::format_list;

/// A stand-in for `/sys/devices`.
struct Sysfs(TempDir);

impl Sysfs {
    fn empty() -> Sysfs {
        Sysfs(tempfile::tempdir().unwrap())
    }

    /// A machine with `nodes` NUMA nodes of equal size. `siblings` gives the CPUs of each physical core.
    fn new(nodes: usize, physical_cores: usize, siblings: impl Fn(usize) -> Vec<usize>) -> Sysfs {
        let sysfs = Sysfs::empty();
        let physical_cores: Vec<Vec<usize>> = (0..physical_cores).map(siblings).collect();
        for siblings in &physical_cores {
            for cpu in siblings {
                let file = format!("system/cpu/cpu{cpu}/topology/thread_siblings_list");
                sysfs.write(&file, &format_list(siblings));
            }
        }
        sysfs.write(
            "system/node/online",
            &format_list(&Vec::from_iter(0..nodes)),
        );
        for (node, cores) in physical_cores
            .chunks(physical_cores.len() / nodes)
            .enumerate()
        {
            let file = format!("system/node/node{node}/cpulist");
            sysfs.write(&file, &format_list(&cores.concat()));
        }
        sysfs
    }

    fn write(&self, name: &str, text: &str) {
        let file = self.0.path().join(name);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, format!("{text}\n")).unwrap();
    }

    /// The host of a process with the affinity `allowed`, in a cpuset of CPUs 0 to 255.
    fn host(&self, allowed: impl IntoIterator<Item = usize>) -> Host {
        Host {
            cpus: topology::read(self.0.path(), &Vec::from_iter(allowed)),
            quota: None,
            memory_bytes: 256 << 30,
            can_pin_to: |cpus| cpus.iter().all(|cpu| *cpu < 256),
        }
    }
}

fn placement(args: &str, host: &Host) -> Placement {
    let args: Vec<String> = args.split_whitespace().map(String::from).collect();
    let Ok(Startup::Run(config)) = Config::from_args_and_rename(&args, crate::command::rename)
    else {
        panic!("valid settings");
    };
    place(&config, host)
}

/// The cores' CPUs, and those of the background threads beside a dedicated Raft core.
fn cpu_lists(args: &str, host: &Host) -> [String; 2] {
    let pinned = placement(args, host).cpus;
    let raft = host.cpus.iter().find(|cpu| cpu.id == pinned[0]).unwrap();
    [&pinned, &avoid(raft, &host.cpus, &pinned)].map(|cpus| format_list(cpus))
}

/// The number of cores, and how many of them are pinned.
fn core_counts(args: &str, cpus: usize, quota: Option<f64>) -> (usize, usize) {
    let host = Sysfs::empty().host(0..cpus);
    let placement = placement(args, &Host { quota, ..host });
    (placement.layout.cores, placement.cpus.len())
}

#[test]
fn the_default_core_count_leaves_spare_cpus_and_stops_at_what_raft_can_feed() {
    let counts = [1, 2, 3, 4, 8, 16, 32, 64, 384].map(|cpus| core_counts("", cpus, None));
    assert_eq!(
        counts.map(|(cores, _)| cores),
        [1, 1, 2, 3, 7, 14, 28, 33, 33]
    );
    assert_eq!(
        counts.map(|(_, pinned)| pinned),
        [0, 0, 2, 3, 7, 14, 28, 33, 33]
    );
    assert_eq!(core_counts("--raft-core shared", 64, None), (32, 32));
}

#[test]
fn a_cpu_quota_limits_the_default_core_count_and_prevents_pinning() {
    assert_eq!(core_counts("", 64, Some(4.9)), (4, 0));
    assert_eq!(core_counts("", 64, Some(2.0)), (1, 0));
    assert_eq!(core_counts("", 64, Some(0.25)), (1, 0));
    assert_eq!(core_counts("", 384, Some(200.0)), (33, 0));
    assert_eq!(core_counts("", 8, Some(8.0)), (7, 7));
}

#[test]
fn the_memory_limit_bounds_the_default_core_count() {
    assert_eq!(core_counts("--maxmemory 1mb", 64, None), (1, 0));
    assert_eq!(core_counts("--maxmemory 100mb", 64, None), (1, 0));
    assert_eq!(core_counts("--maxmemory 256mb", 64, None), (5, 0));
    assert_eq!(core_counts("--maxmemory 2gb", 64, None), (33, 33));
    assert_eq!(core_counts("--maxmemory 1gb", 8, None), (7, 7));
    let mut host = Sysfs::empty().host(0..64);
    host.memory_bytes = 600 << 20;
    assert_eq!(placement("", &host).layout.shards, 9);
    assert_eq!(placement("--maxmemory 50%", &host).layout.shards, 4);
    host.memory_bytes = 0;
    assert_eq!(placement("", &host).layout.shards, AUTO_SHARDS_MAX);
}

#[test]
fn core_settings_override_every_limit_but_cores_max() {
    assert_eq!(
        core_counts("--cores 6 --maxmemory 1mb", 64, Some(1.0)),
        (6, 0)
    );
    assert_eq!(core_counts("--cores 64", 64, None), (64, 64));
    assert_eq!(core_counts("--cores 1", 1, None), (1, 1));
    assert_eq!(core_counts("--cores 6", 4, None), (6, 0));
    assert_eq!(core_counts("--core-list 2-4", 64, Some(1.0)), (3, 3));
    assert_eq!(core_counts("--core-list 2-4 --cores 2", 64, None), (2, 2));
    assert_eq!(core_counts("--core-list 2-4 --cores 4", 4, None), (4, 0));
    let pinned = core_counts("--core-list 0-199", 384, None);
    assert_eq!(pinned, (CORES_MAX, CORES_MAX));
}

#[test]
fn core_list_may_name_isolated_cpus_but_none_outside_the_cpuset() {
    let host = Sysfs::empty().host(0..2);
    assert_eq!(placement("--core-list 9,4-5", &host).cpus, [9, 4, 5]);
    assert!(placement("--core-list 1,256", &host).cpus.is_empty());
}

#[test]
fn the_raft_core_has_its_own_physical_core_however_siblings_are_numbered() {
    let split = Sysfs::new(1, 8, |core| vec![core, core + 8]).host(0..16);
    assert_eq!(cpu_lists("", &split), ["1-7,10-15", "0,2-8,10-15"]);
    let adjacent = Sysfs::new(1, 8, |core| vec![2 * core, 2 * core + 1]).host(0..16);
    assert_eq!(cpu_lists("", &adjacent), ["2,4-15", "0-1,4-15"]);
    assert_eq!(cpu_lists("--core-list 6,8,9", &adjacent)[1], "0-5,8-15");
    assert_eq!(placement("--raft-core shared", &adjacent).layout.cores, 14);
}

#[test]
fn a_small_machine_uses_the_sibling_of_the_raft_core() {
    let host = Sysfs::new(1, 2, |core| vec![core, core + 2]).host(0..4);
    assert_eq!(cpu_lists("", &host), ["1-3", "0,2"]);
    assert_eq!(cpu_lists("--cores 4", &host), ["1,0,2-3", "0,2-3"]);
}

#[test]
fn shards_spread_over_numa_nodes_and_physical_cores() {
    let host = Sysfs::new(2, 96, |core| vec![core, core + 96]).host(0..192);
    assert_eq!(cpu_lists("", &host)[0], "6-22,54-69");
    assert_eq!(
        placement("", &host).reason.unwrap(),
        "chose cores 33, limited by what one Raft core can feed (CPUs: 192, physical cores: 96, NUMA nodes: 2)"
    );
}

#[test]
fn a_cpuset_or_offline_cpus_restrict_the_topology() {
    let sysfs = Sysfs::new(2, 16, |core| vec![core, core + 16]);
    assert_eq!(cpu_lists("", &sysfs.host(8..16)), ["9-15", "8,10-15"]);
    let host = sysfs.host([2, 3, 5, 19, 21, 22, 30]);
    assert_eq!(cpu_lists("", &host), ["30,3,5,19,21-22", "2-3,5,19,21-22"]);
}

#[test]
fn efficiency_cores_are_the_spare_ones_and_never_run_raft() {
    let intel = Sysfs::new(1, 8, |core| match core {
        0..4 => vec![2 * core, 2 * core + 1],
        _ => vec![core + 4],
    });
    intel.write("cpu_atom/cpus", "8-11");
    assert_eq!(cpu_lists("", &intel.host(0..12))[0], "2,0-1,4-7,10-11");
    let arm = Sysfs::new(1, 8, |core| vec![core]);
    for (cpu, capacity) in [400, 400, 400, 400, 1000, 1000, 1024, 1024]
        .iter()
        .enumerate()
    {
        arm.write(
            &format!("system/cpu/cpu{cpu}/cpu_capacity"),
            &capacity.to_string(),
        );
    }
    assert_eq!(cpu_lists("", &arm.host(0..8))[0], "4,1-3,5-7");
}

#[test]
fn malformed_sysfs_files_count_as_missing() {
    for text in ["", "x", "3-1", "1,", "-1", "0-99999999999", "100"] {
        let sysfs = Sysfs::empty();
        sysfs.write("system/node/online", text);
        sysfs.write("cpu_atom/cpus", text);
        for cpu in 0..4 {
            let folder = format!("system/cpu/cpu{cpu}");
            sysfs.write(&format!("{folder}/topology/thread_siblings_list"), text);
            sysfs.write(&format!("{folder}/cpu_capacity"), text);
        }
        assert_eq!(cpu_lists("", &sysfs.host(0..4)), ["1-3", "0,2-3"], "{text}");
    }
}

#[test]
fn a_machine_that_reports_one_physical_core_still_uses_its_cpus() {
    let sysfs = Sysfs::new(1, 1, |_| Vec::from_iter(0..8));
    assert_eq!(cpu_lists("", &sysfs.host(0..8)), ["1-7", "0,2-7"]);
    assert_eq!(cpu_lists("--core-list 0", &sysfs.host(0..1)), ["0", "0"]);
}
