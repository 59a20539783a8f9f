//! Current releases of redis-py, ioredis and node-redis, at their defaults, come through rolling restarts and
//! leadership transfers without a lost or doubled write. Their scripts are in `current/`.

use std::path::Path;

use crate::kit::{ChildProgram, Cluster, ok};

use super::{python, repository_root, timed_command};

/// The scripts that increment counters.
pub(super) struct Writers(Vec<ChildProgram>);

/// Starts a script of `current/` in the cluster's network.
pub(super) fn start_script(
    cluster: &Cluster,
    script: &str,
    mode: &str,
    addresses: &[String],
) -> ChildProgram {
    let root = repository_root();
    let mut command = match script.ends_with(".py") {
        true => timed_command(&python()),
        false => timed_command(Path::new("node")),
    };
    command.arg(root.join("tests/it/clients/current").join(script));
    command.arg(mode).args(addresses);
    command.env("PYTHONPATH", root.join(".cache/redis-py"));
    cluster.set_namespace(0, &mut command);
    ChildProgram::start(command)
}

impl Writers {
    pub(super) const SCRIPTS: [&str; 2] = ["writers.py", "writers.js"];

    /// `mode` is `plain`, for one client of each library per node, or `sentinel`.
    fn start(cluster: &Cluster, mode: &str) -> Writers {
        Writers::start_on(cluster, mode, &Vec::from_iter(0..cluster.node_count()))
    }

    pub(super) fn start_on(cluster: &Cluster, mode: &str, nodes: &[usize]) -> Writers {
        let addresses = Vec::from_iter(nodes.iter().map(|node| cluster.address(*node)));
        Writers::start_scripts(cluster, &Writers::SCRIPTS, mode, &addresses)
    }

    pub(super) fn start_scripts(
        cluster: &Cluster,
        scripts: &[&str],
        mode: &str,
        addresses: &[String],
    ) -> Writers {
        let start = |script: &&str| start_script(cluster, script, mode, addresses);
        let mut writers = Writers(scripts.iter().map(start).collect());
        for script in &mut writers.0 {
            assert_eq!(script.read_line(), "running");
        }
        writers
    }

    pub(super) fn await_progress(&mut self) {
        self.send_and_await_progress("");
    }

    fn send_and_await_progress(&mut self, line: &str) {
        for script in &mut self.0 {
            script.send_line(line);
            assert_eq!(script.read_line(), "running");
        }
    }

    /// Compares the counters with the acknowledgements.
    pub(super) fn finish(mut self) {
        for script in &mut self.0 {
            script.send_line("stop");
            let line = script.read_line();
            assert!(line.starts_with("all well"), "{line}");
            eprintln!("{line}");
        }
    }
}

/// Three nodes with the same port, because redis-py changes only the host. They have long to hand off, for a busy
/// machine.
fn start_cluster(args: &[&str]) -> Cluster {
    let args = [&["--handoff-timeout", "20"], args].concat();
    let mut cluster = Cluster::on_loopback_addresses(3, &args).with_cores(&[2]);
    cluster.bootstrap(3);
    cluster
}

fn restart(cluster: &mut Cluster, node: usize, writers: &mut Writers) {
    cluster.stop(node);
    writers.await_progress();
    cluster.start(node, &[]);
    cluster.await_writable_voters(3);
    cluster.await_loaded(node);
}

fn check_rolling_restarts(count: usize) {
    let mut cluster = start_cluster(&[]);
    let mut writers = Writers::start(&cluster, "plain");
    for step in 0..count {
        restart(&mut cluster, step % 3, &mut writers);
    }
    writers.finish();
}

#[test]
fn plain_clients_see_no_error_in_a_rolling_restart() {
    check_rolling_restarts(3);
}

#[test]
#[ignore = "takes a minute"]
fn plain_clients_see_no_error_in_thirty_restarts() {
    check_rolling_restarts(30);
}

#[test]
fn sentinel_clients_follow_transfers_and_a_shutdown_in_redirect_mode() {
    // An idle connection of redis-py to a Sentinel never reads `MOVING`, so this handoff may take all of its time.
    let mut cluster = start_cluster(&["--follower-mode", "redirect", "--handoff-timeout", "4"]);
    let mut writers = Writers::start(&cluster, "sentinel");
    for _ in 0..3 {
        cluster.poll_until_some("a transfer", |cluster| {
            (cluster.try_run(cluster.leader(), "RAFT TRANSFER") == Some(ok())).then_some(())
        });
        writers.await_progress();
    }
    // When it loses its Sentinel, node-redis drops its connection to the old master and resends what was in flight.
    writers.send_and_await_progress("stop node-redis");
    let leader = cluster.leader();
    restart(&mut cluster, leader, &mut writers);
    writers.finish();
}
