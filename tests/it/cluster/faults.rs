//! Records client histories under injected faults, and checks them for linearizability, strict serializability and lost
//! writes.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use adya::Workload;

use super::appends::{self, AppendHistory};
use super::client::WorkloadRun;
use super::nemesis::{Fault, NETWORK_FAULTS, Nemesis, PROCESS_FAULTS};
use super::queues::{self, QueueHistory};
use super::{registers, transactions};
use crate::failure::MountedFs;
use crate::kit::{Cluster, SMALL_LOG_ARGS, SeededRng, seed_from_env};
use crate::node::order::key::KeyModel;
use crate::node::order::transaction::{Recorder, expect_valid};

/// The environment variable that sets the random seed, to repeat a test run as far as timing allows.
const SEED_VARIABLE: &str = "QUORATE_FAULTS_SEED";

/// The longest time for which a cluster with a quorum may be without a leader. Far above the usual time, to allow for a
/// loaded machine.
const LEADERLESS_MS_MAX: i64 = 20_000;

/// The size of the tmpfs that [`Fault::FullDisk`] fills.
const DISK_KIB: usize = 64 * 1024;

/// The histories that the clients recorded.
struct Histories {
    /// Single-key operations, to be checked for linearizability.
    registers: Vec<porcupine_rs::Operation<KeyModel>>,
    /// Transactions that append to lists and read them.
    appends: Recorder,
    /// Transactions that write and read string keys.
    strings: Recorder,
    /// For each client of the `appends` workload, the appends to its own list.
    append_histories: Vec<AppendHistory>,
    /// The pushes and pops of each job queue client.
    queues: Vec<QueueHistory>,
    /// The times at which writes were acknowledged.
    ack_times_us: Vec<i64>,
}

/// Runs clients on every node while `plan` injects faults.
fn record_histories<'run>(
    nemesis: &mut Nemesis<'run>,
    run: &'run WorkloadRun,
    seed: u64,
    plan: impl FnOnce(&mut Nemesis<'run>),
) -> Histories {
    let count = nemesis.cluster.node_count();
    let mut histories = Histories {
        registers: Vec::new(),
        appends: Recorder::default(),
        strings: Recorder::default(),
        append_histories: Vec::new(),
        queues: Vec::new(),
        ack_times_us: Vec::new(),
    };
    let Histories {
        appends, strings, ..
    } = &histories;
    let (registers, append_histories, queues) = std::thread::scope(|scope| {
        let (mut keys, mut lists, mut workers) = (Vec::new(), Vec::new(), Vec::new());
        for node in 0..count {
            let endpoint = nemesis.cluster.endpoint(node);
            let client = move |number: usize| (endpoint.clone(), (node + number * count) as u64);
            for number in 1..3 {
                let (endpoint, number) = client(number);
                keys.push(scope.spawn(move || registers::run_client(endpoint, number, seed, run)));
            }
            let (endpoint, number) = client(3);
            scope.spawn(move || {
                transactions::run_client(
                    endpoint,
                    number,
                    Workload::ListAppend,
                    seed,
                    appends,
                    run,
                );
            });
            let (endpoint, number) = client(4);
            scope.spawn(move || {
                transactions::run_client(
                    endpoint,
                    number,
                    Workload::RwRegister,
                    seed,
                    strings,
                    run,
                );
            });
            let (endpoint, _) = client(5);
            let pause = Duration::from_millis(8);
            lists.push(scope.spawn(move || appends::run_client(endpoint, node, 3000, pause, run)));
            let (endpoint, number) = client(6);
            workers.push(scope.spawn(move || queues::run_producer(endpoint, number, pause, run)));
            let (endpoint, number) = client(7);
            workers.push(scope.spawn(move || queues::run_consumer(endpoint, number, run)));
        }
        // Stop the clients even if the plan panics.
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| plan(nemesis)));
        run.stopping.store(true, Ordering::SeqCst);
        let keys: Vec<_> = keys.into_iter().map(|one| one.join()).collect();
        let lists: Vec<_> = lists.into_iter().map(|one| one.join()).collect();
        let workers: Vec<_> = workers.into_iter().map(|one| one.join()).collect();
        if let Err(failure) = result {
            std::panic::resume_unwind(failure);
        }
        let keys: Vec<_> = keys
            .into_iter()
            .map(|one| one.expect("a history"))
            .collect();
        let lists: Vec<_> = lists
            .into_iter()
            .map(|one| one.expect("an append history"))
            .collect();
        let workers: Vec<_> = workers
            .into_iter()
            .map(|one| one.expect("a queue history"))
            .collect();
        (keys, lists, workers)
    });
    for (operations, acknowledged_us) in registers {
        histories.registers.extend(operations);
        histories.ack_times_us.extend(acknowledged_us);
    }
    for history in append_histories {
        histories.ack_times_us.extend(&history.ack_times_us);
        histories.append_histories.push(history);
    }
    histories.queues = queues;
    histories
}

/// The longest interval without an acknowledged write while a quorum existed, and the faults that were active during
/// that interval.
fn leaderless_ms_max(
    acknowledged_us: &mut [i64],
    injected: &[(Fault, i64, i64)],
) -> (i64, Vec<Fault>) {
    acknowledged_us.sort_unstable();
    let gaps = acknowledged_us.windows(2).map(|pair| (pair[0], pair[1]));
    let during = |gap: (i64, i64)| {
        let overlaps = |one: &&(Fault, i64, i64)| gap.0 < one.2 && one.1 < gap.1;
        let faults = injected.iter().filter(overlaps).map(|one| one.0);
        ((gap.1 - gap.0) / 1000, faults.collect())
    };
    let gaps = gaps.map(during);
    let unexplained = gaps
        .filter(|(_, faults): &(i64, Vec<Fault>)| faults.iter().all(|one| one.leaves_a_quorum()));
    unexplained.max_by_key(|gap| gap.0).unwrap_or_default()
}

/// Checks the histories, and prints a summary.
fn check_histories(name: &str, nemesis: &Nemesis<'_>, mut histories: Histories) {
    let (run, cluster) = (nemesis.run, &nemesis.cluster);
    cluster.expect_equal_digests();
    let mut lost = 0;
    for node in 0..cluster.node_count() {
        lost += histories
            .append_histories
            .iter()
            .map(|one| one.missing_count(cluster, node))
            .sum::<usize>();
    }
    let (leaderless_ms, concurrent_faults) =
        leaderless_ms_max(&mut histories.ack_times_us, &nemesis.injected);
    let count = |counter: &std::sync::atomic::AtomicU64| counter.load(Ordering::Relaxed);
    eprintln!(
        "{name}: {} operations ({} refused, {} uncertain), {} faults in {} s, {} lost acknowledged \
         writes of {}, longest without an acknowledged write {leaderless_ms} ms ({concurrent_faults:?}), \
         {} checkpoints installed",
        count(&run.done),
        count(&run.refused),
        count(&run.unknown),
        nemesis.injected.len(),
        run.started.elapsed().as_secs(),
        lost,
        histories
            .append_histories
            .iter()
            .map(AppendHistory::acknowledged_count)
            .sum::<usize>(),
        nemesis.checkpoints_installed,
    );
    assert_eq!(lost, 0, "acknowledged writes are missing");
    let in_doubt = histories
        .queues
        .iter()
        .map(|one| one.pops_in_doubt)
        .sum::<usize>();
    // A job may be lost only together with its consumer's node. The last ones may still be going back.
    let is_network_fault = |(fault, ..): &(Fault, _, _)| NETWORK_FAULTS.contains(fault);
    let lost_max = match nemesis.injected.iter().all(is_network_fault) {
        true => 0,
        false => in_doubt,
    };
    let (lost, popped) = cluster.poll_until_some("missing jobs to go back", |cluster| {
        Some(queues::count_lost(&histories.queues, cluster)).filter(|(lost, _)| *lost <= lost_max)
    });
    eprintln!("{name}: {popped} jobs popped, {lost} lost in {in_doubt} pops without a reply");
    assert!(leaderless_ms < LEADERLESS_MS_MAX);
    let started = Instant::now();
    registers::check_linearizability(&histories.registers);
    let keys = started.elapsed();
    expect_valid(&histories.appends.into_events(), Workload::ListAppend);
    let lists = started.elapsed() - keys;
    expect_valid(&histories.strings.into_events(), Workload::RwRegister);
    let texts = started.elapsed() - keys - lists;
    eprintln!("{name}: 0 stale reads; checked in {keys:.1?}, {lists:.1?}, {texts:.1?}");
}

/// Starts three nodes, runs `plan` against them, and checks the histories.
fn run_with_faults(
    name: &str,
    cluster: Cluster,
    disk: Option<&MountedFs>,
    plan: impl FnOnce(&mut Nemesis<'_>),
) {
    let seed = seed_from_env(SEED_VARIABLE);
    eprintln!("{name}: {SEED_VARIABLE}={seed}");
    let mut cluster = cluster;
    if let Some(disk) = disk {
        cluster.set_directory(2, &disk.data_dir());
    }
    cluster.bootstrap(3);
    let run = WorkloadRun::start();
    let mut nemesis = Nemesis {
        cluster,
        run: &run,
        rng: SeededRng::new(seed),
        disk: disk.map(MountedFs::mount_point),
        injected: Vec::new(),
        checkpoints_installed: 0,
        last_install_counts: [0; 3],
    };
    let histories = record_histories(&mut nemesis, &run, seed, plan);
    check_histories(name, &nemesis, histories);
}

/// Repeats the `Fault` that `QUORATE_FAULT` names (default `MuteLeader`), each time for `QUORATE_FAULT_MS`
/// milliseconds.
#[test]
#[ignore = "for debugging one kind of fault"]
fn histories_are_valid_under_one_chosen_fault() {
    let wanted = std::env::var("QUORATE_FAULT").unwrap_or("MuteLeader".into());
    let mut all = [&PROCESS_FAULTS[..], &NETWORK_FAULTS].concat().into_iter();
    let fault = all.find(|fault| format!("{fault:?}") == wanted);
    let fault = fault.expect("QUORATE_FAULT names a fault");
    let Some(cluster) = Cluster::with_network(3, &SMALL_LOG_ARGS) else {
        return;
    };
    let hold_ms = std::env::var("QUORATE_FAULT_MS").ok();
    let hold_ms = hold_ms.and_then(|ms| ms.parse().ok()).unwrap_or(3000);
    run_with_faults("one chosen fault", cluster, None, |nemesis| {
        for _ in 0..6 {
            nemesis.run_fault(fault, Duration::from_millis(hold_ms));
        }
    });
}

#[test]
fn histories_are_valid_under_process_kills_and_pauses() {
    run_with_faults(
        "process faults",
        Cluster::on_loopback(3, &SMALL_LOG_ARGS),
        None,
        |nemesis| {
            for fault in PROCESS_FAULTS {
                nemesis.run_fault(fault, Duration::from_millis(2500));
            }
            let installed = nemesis.checkpoints_installed;
            assert!(installed > 0, "no node lagged enough to need a checkpoint");
        },
    );
}

#[test]
fn histories_with_a_read_lease_are_valid_on_several_shards() {
    let args = [&SMALL_LOG_ARGS[..], &["--read-lease", "yes"]].concat();
    let Some(cluster) = Cluster::with_network(3, &args) else {
        return;
    };
    let faults = [
        Fault::PauseLeader,
        Fault::TransferLeadership,
        Fault::IsolateLeader,
        Fault::KillLeader,
    ];
    run_with_faults("lease", cluster.with_cores(&[4, 2, 3]), None, |nemesis| {
        for fault in faults {
            nemesis.run_fault(fault, Duration::from_millis(1500));
        }
    });
}

#[test]
fn histories_are_valid_under_network_faults() {
    let Some(cluster) = Cluster::with_network(3, &SMALL_LOG_ARGS) else {
        return;
    };
    run_with_faults("network faults", cluster, None, |nemesis| {
        for fault in NETWORK_FAULTS {
            nemesis.run_fault(fault, Duration::from_millis(2500));
        }
    });
}

/// Each of the three nodes has a dedicated Raft core and eight shards.
#[test]
fn histories_are_valid_with_eight_shards() {
    run_with_faults(
        "nine cores",
        Cluster::on_loopback(3, &SMALL_LOG_ARGS).with_cores(&[9]),
        None,
        |nemesis| {
            for node in 0..3 {
                assert_eq!(nemesis.cluster.shard_count(node), 8, "node {node}");
            }
            for fault in [
                Fault::KillLeader,
                Fault::PauseLeader,
                Fault::KillFollower,
                Fault::KillLeader,
            ] {
                nemesis.run_fault(fault, Duration::from_millis(2000));
            }
        },
    );
}

#[test]
fn histories_are_valid_when_a_disk_fills() {
    if !crate::failure::is_root_or_skip("histories_are_valid_when_a_disk_fills") {
        return;
    }
    let Some(disk) = MountedFs::tmpfs(DISK_KIB) else {
        return;
    };
    run_with_faults(
        "a full disk",
        Cluster::on_loopback(3, &SMALL_LOG_ARGS),
        Some(&disk),
        |nemesis| {
            nemesis.run_fault(Fault::FullDisk, Duration::from_secs(5));
            // Repeat the fault with node 2, which has the small disk, as the leader.
            let id = nemesis.cluster.raft_field(2, "raft_node_id");
            let reply = nemesis
                .cluster
                .connect(0)
                .run(&format!("RAFT TRANSFER {id}"));
            eprintln!("{reply:?}");
            nemesis.run_fault(Fault::FullDisk, Duration::from_secs(5));
        },
    );
}

/// Injects random faults for ten minutes. Run by `scripts/test --long`.
#[test]
#[ignore = "takes ten minutes"]
fn histories_are_valid_under_random_faults() {
    let length = Duration::from_secs(150);
    for (has_network, cores) in [(true, 1), (false, 1), (true, 9), (false, 9)] {
        let cluster = match has_network {
            true => Cluster::with_network(3, &SMALL_LOG_ARGS)
                .map(|cluster| cluster.with_cores(&[cores])),
            false => Some(Cluster::on_loopback(3, &SMALL_LOG_ARGS).with_cores(&[cores])),
        };
        let Some(cluster) = cluster else { continue };
        let disk = MountedFs::tmpfs(4 * DISK_KIB);
        run_with_faults(
            &format!("long, {cores} cores"),
            cluster,
            disk.as_ref(),
            |nemesis| {
                let mut faults = PROCESS_FAULTS.to_vec();
                if has_network {
                    faults.extend(NETWORK_FAULTS);
                }
                if disk.is_some() {
                    faults.push(Fault::FullDisk);
                }
                let started = Instant::now();
                while started.elapsed() < length {
                    let fault = *nemesis.rng.pick(&faults);
                    let hold = Duration::from_millis(500 + nemesis.rng.below(4000));
                    nemesis.run_fault(fault, hold);
                }
            },
        );
    }
}
