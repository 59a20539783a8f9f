//! A cluster grows from one group to three and shrinks back to one, while nodes are killed and clients write.

use std::path::Path;
use std::sync::atomic::Ordering;

use super::moves::{await_phase, fill, start_move};
use super::{await_groups, await_reply, expect_exit, expect_replies, run_tool, split_off};
use crate::clients::{python, repository_root, timed_command};
use crate::cluster::client::WorkloadRun;
use crate::cluster::registers;
use crate::kit::{ChildProgram, Cluster, NodeExit, eventually, program};

pub fn rebalance(cluster: &Cluster, options: &str) -> NodeExit {
    let line = format!("rebalance {} {options}", cluster.address(0));
    run_tool(
        cluster,
        program(),
        &line.split_whitespace().collect::<Vec<_>>(),
    )
}

/// Kills the leaders of two groups in the middle of the copy, and restarts them after the move.
fn move_while_leaders_die(cluster: &mut Cluster, arguments: &str) {
    let victims = [0..3, 3..6].map(|nodes| {
        cluster.poll_until_some("the group has a leader", |cluster| {
            nodes
                .clone()
                .find(|node| cluster.raft_field(*node, "raft_role") == "leader")
        })
    });
    await_reply(cluster, 6, "CONFIG SET slot-move-rate 1000", "OK");
    let id = start_move(cluster, 6, arguments);
    await_phase(cluster, 6, id, "copying");
    victims.iter().for_each(|node| cluster.kill(*node));
    await_reply(cluster, 6, "CONFIG SET slot-move-rate 0", "OK");
    await_phase(cluster, 6, id, "done");
    victims.iter().for_each(|node| cluster.start(*node, &[]));
    await_groups(cluster, 3);
}

/// Nodes 0 to 2 form group 0, and the other four have yet to start. `await_clients` runs between the steps.
fn scale_out_and_in(cluster: &mut Cluster, mut await_clients: impl FnMut()) {
    await_clients();
    split_off(cluster, 3..6, 14_000);
    split_off(cluster, 6..7, 13_000);
    expect_exit(
        &rebalance(cluster, ""),
        0,
        &["from group 0 to group 13000", "Add --yes"],
    );
    expect_exit(&rebalance(cluster, "--yes"), 0, &["Done."]);
    for arguments in ["0 2000 TO 14000", "14000 16000 TO 0"] {
        await_clients();
        move_while_leaders_die(cluster, arguments);
    }
    expect_exit(
        &rebalance(cluster, "--drain 7"),
        1,
        &["the cluster has no group 7"],
    );
    for group in [14_000, 13_000] {
        await_clients();
        let retire = format!("RAFT RETIRE {group}");
        // The second run has nothing left to do.
        for _ in 0..2 {
            expect_exit(
                &rebalance(cluster, &format!("--drain {group} --yes")),
                0,
                &[&retire],
            );
        }
        await_reply(cluster, 0, &retire, "OK");
    }
    for node in 3..7 {
        cluster.expect_failure(node, "has been retired");
    }
    cluster.kill(1);
    cluster.start(1, &[]);
    await_clients();
}

fn start_first_group(args: &[&str]) -> Cluster {
    let mut cluster = Cluster::on_loopback(7, args);
    cluster.bootstrap(3);
    fill(&mut cluster.connect(cluster.leader()), 5000);
    cluster
}

struct StopGuard<'a>(&'a WorkloadRun);

impl Drop for StopGuard<'_> {
    fn drop(&mut self) {
        self.0.stopping.store(true, Ordering::SeqCst);
    }
}

#[test]
fn history_is_linearizable_from_one_group_to_three_and_back() {
    let (mut cluster, run) = (start_first_group(&[]), &WorkloadRun::start());
    let history = std::thread::scope(|scope| {
        let stop_guard = StopGuard(run);
        let clients = [0, 1, 2, 3, 6].map(|node| {
            let endpoint = cluster.endpoint(node);
            scope.spawn(move || registers::run_client(endpoint, node as u64 + 1, 1, run).0)
        });
        scale_out_and_in(&mut cluster, || {
            let before = run.done.load(Ordering::Relaxed);
            eventually("the clients make progress", || {
                run.done.load(Ordering::Relaxed) > before + 50
            });
        });
        drop(stop_guard);
        clients.map(|client| client.join().unwrap()).concat()
    });
    registers::check_linearizability(&history);

    for node in 0..3 {
        await_reply(
            &cluster,
            node,
            &format!("MSETNX {{a}}{node} 1 {{b}}{node} 2"),
            ":1",
        );
        let mut connection = cluster.connect(node);
        assert_eq!(connection.run("KEYS key:*").elements().len(), 5000);
        expect_replies(
            &mut connection,
            &[("SELECT 3", "OK"), ("SET a 1", "OK"), ("RENAME a b", "OK")],
        );
    }
    expect_exit(&rebalance(&cluster, "--drain 0"), 1, &["the only group"]);
}

/// Each script checks every reply against its own count.
#[test]
fn cluster_clients_count_exactly_from_one_group_to_three_and_back() {
    let mut cluster = start_first_group(&["--follower-mode", "redirect"]);
    let start = |(interpreter, script): (&Path, &str)| {
        let mut command = timed_command(interpreter);
        command.arg(repository_root().join("tests/it/clients").join(script));
        cluster.set_namespace(0, command.args([&cluster.address(0), "--cluster"]));
        ChildProgram::start(command)
    };
    let mut scripts = [
        (python().as_path(), "once_counters.py"),
        (Path::new("node"), "once_counters.js"),
    ]
    .map(start);
    let mut send_to_all = |line: &str, expected: &str| {
        scripts.iter_mut().for_each(|script| script.send_line(line));
        for script in &mut scripts {
            assert_eq!(script.read_line(), expected);
        }
    };
    scale_out_and_in(&mut cluster, || send_to_all("progress", "running"));
    send_to_all("stop", "all well");
}
