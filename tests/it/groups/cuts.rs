//! Backups and exports hold all groups at one instant. Of three groups, the keys `b`, `c` and `a` are in the first, the
//! second and the third.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use rand::SeedableRng;
use rand::rngs::StdRng;

use super::moves::{move_slots, two_groups};
use super::scope::CLUSTER_SCOPE;
use super::scope_transactions::{
    GROUPS, PATIENT, crash_during, random_line, three_groups, under_load,
};
use super::{
    await_groups, await_log_message, await_reply, back_up, bootstrap_groups, expect_exit,
    group_nodes, run_tool,
};
use crate::kit::{
    Cluster, Connection, LinkFaults, NodeExit, TEST_TIMEOUT, build_clock_shift_library, eventually,
    program,
};

const OPEN_ACCOUNTS: &str = "MSET a 0 b 0 c 0 d 0 e 0 f 0 g 0 h 0";

/// Transfers between accounts, and writes of the keys `step:0`, `step:1`, .., each after the reply to the previous one.
#[derive(Default)]
struct Load {
    transfer_count: AtomicU64,
    acknowledged_steps: AtomicU64,
}

impl Load {
    fn step(&self, connection: &mut Connection) -> Option<()> {
        let mut rng = StdRng::seed_from_u64(self.transfer_count.fetch_add(1, Relaxed));
        let changes =
            ["DECRBY @ 3", "INCRBY @ 2", "INCR @"].map(|line| random_line(&mut rng, &[line]));
        let mut run = |lines: &[&str]| {
            connection
                .pipeline(lines)
                .ok()
                .filter(|replies| !replies.iter().any(|one| one.is_error("")))
        };
        run(&["MULTI", &changes[0], &changes[1], &changes[2], "EXEC"])?;
        let step = self.acknowledged_steps.load(Relaxed);
        run(&[&format!("SET step:{step} 1")])?;
        self.acknowledged_steps.fetch_max(step + 1, Relaxed);
        Some(())
    }
}

fn run(cluster: &Cluster, args: &[&str]) -> NodeExit {
    run_tool(cluster, program(), args)
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Restores a backup, and checks that it has the accounts and an unbroken series of at least `step_count` steps.
#[track_caller]
fn check_backup(backup: &Path, step_count: u64) {
    let mut restored = Cluster::on_loopback(1, &[]);
    super::restore(&restored, 0, backup, &[]);
    restored.start(0, &[]);
    await_reply(&restored, 0, "EXISTS a b c d e f g h", ":8");
    let mut connection = restored.connect(0);
    let balances = connection.run("MGET a b c d e f g h");
    let sum: i64 = balances
        .elements()
        .iter()
        .map(|one| one.text().parse::<i64>().unwrap())
        .sum();
    assert_eq!(sum, 0, "{backup:?}: {balances:?}");
    let keys = connection.run("KEYS step:*");
    let mut steps = Vec::from_iter(
        keys.elements()
            .iter()
            .map(|key| key.text()[5..].parse::<u64>().unwrap()),
    );
    steps.sort_unstable();
    assert!(
        steps
            .iter()
            .copied()
            .eq(0..step_count.max(steps.len() as u64)),
        "{backup:?}: {steps:?}, {step_count}"
    );
}

fn leader_of(cluster: &Cluster, group: u16) -> usize {
    cluster.poll_until_some("a leader", |cluster| {
        let mut nodes = group_nodes(cluster, group).into_iter();
        nodes.find(|node| cluster.raft_field(*node, "raft_role") == "leader")
    })
}

/// The names of a group's backups, oldest first.
fn backup_names(folder: &Path, slots: &str) -> Vec<String> {
    let files = std::fs::read_dir(folder.join(format!("slots-{slots}")))
        .into_iter()
        .flatten()
        .flatten();
    let mut names = Vec::from_iter(files.map(|file| file.file_name().into_string().unwrap()));
    names.retain(|name| name.ends_with(".rdb"));
    names.sort();
    names
}

fn backup_path(folder: &Path, slots: &str, name: &str) -> PathBuf {
    folder.join(format!("slots-{slots}/{name}"))
}

#[test]
fn accounts_keep_their_sum_in_30_backups_under_moves_and_kills() {
    let mut cluster = Cluster::on_loopback(9, CLUSTER_SCOPE).with_cores(&[2, 1, 1, 3]);
    three_groups(&mut cluster);
    await_reply(&cluster, 0, OPEN_ACCOUNTS, "OK");
    let (load, folder) = (Load::default(), tempfile::tempdir().unwrap());
    let mut backups = Vec::new();
    under_load(
        &mut cluster,
        &[0, 4, 8],
        |connection| load.step(connection),
        |cluster, await_progress| {
            for number in 0..30 {
                let (tool, path) = match number % 5 {
                    4 => ("export", folder.path().join(format!("{number}.rdb"))),
                    _ => ("backup", folder.path().join(number.to_string())),
                };
                let (from, step_count) = (
                    cluster.address(number % 9),
                    load.acknowledged_steps.load(Relaxed),
                );
                let mut command = Command::new(program());
                cluster.set_namespace(0, command.args([tool, "--from", &from, text(&path)]));
                let mut take = || command.output().unwrap();
                let exit = std::thread::scope(|scope| {
                    let tool = scope.spawn(&mut take);
                    std::thread::sleep(std::time::Duration::from_millis(number as u64 * 8));
                    match number % 6 {
                        1 => move_slots(cluster, 0, "3000 4000 TO 10922"),
                        3 => move_slots(cluster, 0, "3000 4000 TO 0"),
                        5 => {
                            let leader = leader_of(cluster, GROUPS[number / 6 % 3]);
                            cluster.kill(leader);
                            cluster.start(leader, &[]);
                            await_groups(cluster, 3);
                            await_progress();
                        }
                        _ => {}
                    }
                    tool.join().unwrap()
                });
                // Only a kill may fail a backup.
                let exit = if number % 6 == 5 && !exit.status.success() {
                    take()
                } else {
                    exit
                };
                assert!(
                    exit.status.success(),
                    "{number}: {}",
                    String::from_utf8_lossy(&exit.stderr)
                );
                backups.push((path, step_count));
            }
        },
    );
    assert!(backups[29].1 > backups[0].1 + 10);
    for (path, step_count) in backups {
        check_backup(&path, step_count);
    }
}

#[test]
fn scheduled_backups_share_their_instant_also_if_a_follower_writes_them() {
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::on_loopback(6, CLUSTER_SCOPE).with_cores(&[2, 1, 3]);
    two_groups(&mut cluster);
    await_reply(&cluster, 0, OPEN_ACCOUNTS, "OK");
    let writers = [0, 8192].map(|group| {
        let leader = leader_of(&cluster, group);
        group_nodes(&cluster, group)
            .into_iter()
            .find(|node| *node != leader)
            .unwrap()
    });
    for node in writers {
        cluster.stop(node);
        cluster.start(
            node,
            &[
                "--backup-dir",
                text(folder.path()),
                "--backup-every",
                "2",
                "--backup-keep",
                "0",
            ],
        );
        await_groups(&cluster, 2);
    }
    let common_names = || {
        let mut names = backup_names(folder.path(), "0-8191");
        names.retain(|name| backup_path(folder.path(), "8192-16383", name).exists());
        names
    };
    let load = Load::default();
    under_load(
        &mut cluster,
        &[0, 5],
        |connection| load.step(connection),
        |_, await_progress| {
            await_progress();
            let count = common_names().len();
            eventually("three more backups", || common_names().len() >= count + 3);
        },
    );
    for name in common_names().iter().rev().take(3) {
        let copy = tempfile::tempdir().unwrap();
        for slots in ["0-8191", "8192-16383"] {
            let target = backup_path(copy.path(), slots, name);
            std::fs::create_dir(target.parent().unwrap()).unwrap();
            std::fs::copy(backup_path(folder.path(), slots, name), target).unwrap();
        }
        check_backup(copy.path(), 0);
    }
}

#[test]
fn groups_whose_nodes_are_150_ms_apart_are_backed_up_under_load() {
    let Some(cluster) = Cluster::with_network(6, &[PATIENT, &["--protected-mode", "no"]].concat())
    else {
        return;
    };
    let (mut cluster, folder) = (cluster.with_cores(&[2, 1, 3]), tempfile::tempdir().unwrap());
    two_groups(&mut cluster);
    await_reply(&cluster, 0, OPEN_ACCOUNTS, "OK");
    cluster.network().set_all_links(LinkFaults {
        delay: std::time::Duration::from_millis(75),
        ..LinkFaults::default()
    });
    let (load, mut step_count) = (Load::default(), 0);
    under_load(
        &mut cluster,
        &[0, 5],
        |connection| load.step(connection),
        |cluster, await_progress| {
            await_progress();
            step_count = load.acknowledged_steps.load(Relaxed);
            back_up(cluster, program(), folder.path());
        },
    );
    check_backup(folder.path(), step_count);
}

#[test]
fn a_group_that_a_move_leaves_alone_replaces_its_scheduled_backup() {
    let backups = tempfile::tempdir().unwrap();
    let args = [
        "--backup-dir",
        text(backups.path()),
        "--backup-every",
        "3650d",
        "--backup-keep",
        "2",
    ];
    let mut cluster = Cluster::on_loopback(3, &[CLUSTER_SCOPE, &args].concat());
    let [first, ..] = three_groups(&mut cluster);
    await_reply(&cluster, first, OPEN_ACCOUNTS, "OK");
    for (range, slots) in [("5000 5460", "0-4999"), ("4000 4999", "0-3999")] {
        move_slots(&cluster, first, &format!("{range} TO 5461"));
        eventually(
            "all groups have the same backup, and the third no other",
            || {
                let (names, others) = (
                    backup_names(backups.path(), slots),
                    backup_names(backups.path(), "10922-16383"),
                );
                others.len() == 1 && names.last() == others.last()
            },
        );
    }
    eventually("the second group's file", || {
        !backup_names(backups.path(), "4000-10921").is_empty()
    });
    check_backup(backups.path(), 0);
}

#[test]
fn a_restore_takes_the_newest_complete_backup_and_reports_a_mixture() {
    let (folder, mut cluster) = (
        tempfile::tempdir().unwrap(),
        Cluster::on_loopback(2, CLUSTER_SCOPE),
    );
    let folder = folder.path();
    two_groups(&mut cluster);
    await_reply(&cluster, 0, OPEN_ACCOUNTS, "OK");
    back_up(&cluster, program(), folder);
    await_reply(&cluster, 0, "MSET a -1 b 1", "OK");
    back_up(&cluster, program(), folder);
    let names = backup_names(folder, "0-8191");
    assert_eq!(
        (names.len(), &names),
        (2, &backup_names(folder, "8192-16383"))
    );
    std::fs::remove_file(backup_path(folder, "8192-16383", &names[1])).unwrap();
    check_backup(folder, 0);
    expect_exit(
        &run(&cluster, &["verify", text(folder)]),
        0,
        &["skipping", &names[1], "lacks a group"],
    );

    let restore = |name: &str, args: &[&str]| {
        run(
            &cluster,
            &[&["restore", "--dir", text(&folder.join(name))], args].concat(),
        )
    };
    let mixed = [
        backup_path(folder, "0-8191", &names[1]),
        backup_path(folder, "8192-16383", &names[0]),
    ];
    expect_exit(
        &restore("named", &[text(&mixed[0]), text(&mixed[1])]),
        3,
        &["a common instant"],
    );
    expect_exit(
        &restore("newest", &[text(folder), "--allow-partial"]),
        0,
        &["a common instant", &names[1]],
    );
    std::fs::remove_file(backup_path(folder, "0-8191", &names[0])).unwrap();
    expect_exit(
        &run(&cluster, &["verify", text(folder)]),
        3,
        &["a common instant"],
    );
}

#[test]
fn a_partial_backup_does_not_wait_for_the_locks_of_a_group_that_is_down() {
    let (folder, mut cluster) = (
        tempfile::tempdir().unwrap(),
        Cluster::on_loopback(3, CLUSTER_SCOPE),
    );
    let [first, _, third] = three_groups(&mut cluster);
    await_reply(&cluster, first, OPEN_ACCOUNTS, "OK");
    crash_during(
        &mut cluster,
        third,
        "transaction-decided",
        &["INCR a", "DECR b"],
    );
    let args = [
        "backup",
        "--from",
        &cluster.address(first),
        text(folder.path()),
    ];
    let exit = run(&cluster, &[&args[..], &["--allow-partial"]].concat());
    expect_exit(
        &exit,
        0,
        &["slots 10922-16383", "slots-0-5460", "slots-5461-10921"],
    );
    assert!(!exit.output.contains("instant"), "{}", exit.output);

    // The lock is still there when the next backup starts.
    cluster.start(third, &[]);
    await_reply(&cluster, third, "GET a", "1");
    let started = std::time::Instant::now();
    while !run(&cluster, &args).status.success() {
        assert!(started.elapsed() < TEST_TIMEOUT);
    }
    check_backup(folder.path(), 0);
}

#[test]
fn a_backup_waits_for_the_locks_of_a_decider_that_has_given_its_slots_away() {
    // In the second case, one group is left with all slots.
    for (slots_to_first, target) in [("4096 8191", 8192), ("4096 12287", 0)] {
        let (folder, mut cluster) = (
            tempfile::tempdir().unwrap(),
            Cluster::on_loopback(4, CLUSTER_SCOPE),
        );
        bootstrap_groups(&mut cluster, 4, |node| format!("zone{node}"));
        let [first, coordinator, decider] =
            [0, 4096, 12288].map(|group| group_nodes(&cluster, group)[0]);
        move_slots(&cluster, first, &format!("{slots_to_first} TO 0"));
        await_reply(&cluster, first, OPEN_ACCOUNTS, "OK");
        // A large part's lock times out later.
        let padding = format!("SET {{b}}padding {}", "x".repeat(15 << 20));
        crash_during(
            &mut cluster,
            coordinator,
            "transaction-decided",
            &["INCR a", "DECR b", &padding],
        );
        move_slots(&cluster, decider, &format!("12288 16383 TO {target}"));
        let args = [
            "backup",
            "--from",
            &cluster.address(first),
            text(folder.path()),
        ];
        expect_exit(&run(&cluster, &args), 0, &[]);
        check_backup(folder.path(), 0);
    }
}

#[test]
fn retention_spares_the_last_complete_backup() {
    let (folder, mut cluster) = (
        tempfile::tempdir().unwrap(),
        Cluster::on_loopback(2, CLUSTER_SCOPE),
    );
    let [low, high] = two_groups(&mut cluster);
    await_reply(&cluster, low, OPEN_ACCOUNTS, "OK");
    let args = [
        "backup",
        "--from",
        &cluster.address(low),
        text(folder.path()),
        "--keep",
        "1",
        "--allow-partial",
    ];
    for count in [1, 1, 2, 2] {
        if count == 2 && cluster.is_running(high) {
            cluster.kill(high);
        }
        expect_exit(&run(&cluster, &args), 0, &[]);
        assert_eq!(backup_names(folder.path(), "0-8191").len(), count);
    }
    check_backup(folder.path(), 0);
}

#[test]
fn a_clock_that_is_ahead_does_not_date_the_backups_of_other_groups() {
    let (folder, scratch) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let args = [
        "--backup-dir",
        text(folder.path()),
        "--backup-every",
        "3650d",
    ];
    let mut cluster = Cluster::on_loopback(2, &[CLUSTER_SCOPE, &args].concat());
    let [low, high] = two_groups(&mut cluster);
    let names = || ["0-8191", "8192-16383"].map(|slots| backup_names(folder.path(), slots));
    eventually("a backup", || names().iter().all(|names| !names.is_empty()));
    cluster.stop(high);
    let library = build_clock_shift_library(scratch.path(), 3650 * 86_400);
    cluster.start_with_env_var(high, &[], Some(("LD_PRELOAD", text(&library))));
    await_log_message(&cluster, low, "dated in the future");
    eventually("the other group's own backup", || {
        names()[1].last() > names()[0].last()
    });
}
