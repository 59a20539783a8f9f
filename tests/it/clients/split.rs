//! Cluster clients and BullMQ keep writing while a Raft group of three nodes is split into two groups of three, and
//! while slots move between those.

use std::path::Path;
use std::time::Duration;

use crate::groups::moves::move_slots;
use crate::groups::serves_all_slots;
use crate::kit::{ChildProgram, Cluster, ok};

use super::{python, repository_root, timed_command};

/// BullMQ's key prefix, a hash tag. Its slot, 12182, goes to the new group.
const BULLMQ_KEY_PREFIX: &str = "{foo}";

/// How long the clients keep writing after the split.
const WRITE_DURATION_AFTER_SPLIT: Duration = Duration::from_secs(2);

/// Starts the nodes with index `first` and above as learners of node 0's group.
pub fn join_learners(cluster: &mut Cluster, first: usize) {
    let seed = cluster.address(0);
    for node in first..cluster.node_count() {
        cluster.start(node, &["--join", &seed, "--join-as", "learner"]);
    }
}

/// Moves the upper half of the slots to a new group, formed by the learners with index `first` and above. Waits until
/// every node knows both groups.
pub fn split_group(cluster: &Cluster, first: usize) {
    let learners: Vec<String> = (first..cluster.node_count())
        .map(|node| cluster.address(node))
        .collect();
    let command = format!("RAFT SPLIT {} SLOT 8192 FORCE", learners.join(" "));
    cluster.poll_until_some("the split succeeds", |cluster| {
        let reply = cluster.try_run(cluster.leader(), &command);
        if reply != Some(ok()) {
            eprintln!("{command}: {reply:?}");
            std::thread::sleep(Duration::from_millis(250));
        }
        (reply == Some(ok()) || cluster.info_field(0, "cluster", "cluster_groups") == "2")
            .then_some(())
    });
    await_groups(cluster, 2);
}

/// Waits until every node knows `count` groups, which together serve all slots.
pub fn await_groups(cluster: &Cluster, count: usize) {
    let size = format!("cluster_size:{count}\r");
    for node in 0..cluster.node_count() {
        cluster.poll_until_some(
            "the node knows all groups and every slot is served",
            |cluster| {
                let info = cluster.try_run(node, "CLUSTER INFO")?;
                let info = (!info.is_error("")).then(|| info.text())?;
                (serves_all_slots(&info) && info.contains(&size)).then_some(())
            },
        );
    }
}

#[test]
fn cluster_clients_and_bullmq_keep_working_during_a_group_split_and_slot_moves() {
    let mut cluster = Cluster::on_loopback(6, &["--follower-mode", "redirect"]);
    cluster.bootstrap(3);
    join_learners(&mut cluster, 3);
    let address = cluster.address(0);
    let start = |(interpreter, script): (&Path, &str)| {
        let mut command = timed_command(interpreter);
        command.arg(repository_root().join("tests/it").join(script));
        cluster.set_namespace(0, command.args([&address, BULLMQ_KEY_PREFIX]));
        ChildProgram::start(command)
    };
    let mut scripts = [
        (python().as_path(), "clients/split_writers.py"),
        (Path::new("node"), "clients/split_writers.js"),
        (Path::new("node"), "apps/bullmq_split.js"),
    ]
    .map(start);
    for script in &mut scripts {
        assert_eq!(script.read_line(), "running");
    }
    split_group(&cluster, 3);
    // The ranges include BullMQ's slot.
    for arguments in ["10000 13000 TO 0", "4000 12500 TO 8192"] {
        std::thread::sleep(WRITE_DURATION_AFTER_SPLIT / 2);
        move_slots(&cluster, 0, arguments);
    }
    std::thread::sleep(WRITE_DURATION_AFTER_SPLIT);
    for script in &mut scripts {
        script.send_line("stop");
    }
    for script in &mut scripts {
        assert_eq!(script.read_line(), "all well");
    }

    let mut check = timed_command(Path::new("redis-cli"));
    cluster.set_namespace(0, check.args(["--cluster", "check", &address]));
    let output = check.output().expect("coreutils' timeout runs");
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{stdout}");
    for line in [
        "keys in 2 masters.",
        "[OK] All nodes agree about slots configuration.",
        "[OK] All 16384 slots covered.",
    ] {
        assert!(stdout.contains(line), "{stdout}");
    }
}
