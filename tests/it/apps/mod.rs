//! Runs real applications, unmodified from PyPI and npm, against the server. Each script in this folder exercises one
//! application's typical use. The scripts run in these setups:
//!
//! - On one node, once with one shard (a core that holds keys) and once with three.
//! - On three nodes, with a worker on each, while the leader is killed. If the application acknowledges jobs, every job
//!   must complete. Otherwise, only jobs that were being popped during the crash may be lost.
//! - On two Raft groups, with the hash tag that `docs/partitioning.md` gives for a job queue.
//!
//! `scripts/install` installs the applications into `.venv`, and into `node_modules` in this folder. To run a script
//! against an empty Redis instead: `.venv/bin/python tests/it/apps/celery_jobs.py HOST:PORT`.

mod outage;

use std::path::{Path, PathBuf};

use crate::clients::{python, repository_root, run_program, timed_command};
use crate::groups::moves::{move_slots, two_groups};
use crate::groups::{add_learners, await_groups, await_reply};
use crate::kit::{ChildProgram, Cluster, Server, TcpProxy};

/// The core counts at which a node has one shard and three shards.
const CORE_COUNTS: [usize; 2] = [1, 4];

fn nodejs() -> PathBuf {
    "node".into()
}

fn script_path(script: &str) -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    root.join("tests/it/apps").join(script)
}

/// Runs a script on a single node for each of [`CORE_COUNTS`], in parallel, because scripts mostly wait.
fn check_single_node(interpreter: &Path, script: &str) {
    std::thread::scope(|scope| {
        for cores in CORE_COUNTS {
            scope.spawn(move || {
                let server = Server::with_cores(cores, &[]);
                let address = format!("127.0.0.1:{}", server.port());
                let output = run_program(
                    interpreter,
                    &[script_path(script).display().to_string(), address],
                    None,
                );
                assert!(output.contains("all well"), "{output}");
            });
        }
    });
}

/// Runs a script against a follower of a three-node cluster.
fn check_through_follower(interpreter: &Path, script: &str) {
    let cluster = Cluster::start_three_nodes(&[]);
    let mut command = timed_command(interpreter);
    let follower = cluster.follower();
    command
        .arg(script_path(script))
        .arg(cluster.address(follower));
    cluster.set_namespace(follower, &mut command);
    let output = ChildProgram::start(command).read_line();
    assert!(output.contains("all well"), "{output}");
}

/// How workers find another node when theirs dies.
enum Failover {
    /// Workers are given the addresses of all nodes.
    ClientSide,
    /// Workers connect through a [`TcpProxy`].
    Proxied,
}

/// Runs one worker against each node of a three-node cluster, and kills the leader when half of the jobs are submitted.
fn check_failover(interpreter: &Path, script: &str, failover: Failover) {
    let mut cluster = Cluster::start_three_nodes(&[]);
    let forwarders: Vec<TcpProxy> = match failover {
        Failover::ClientSide => Vec::new(),
        Failover::Proxied => (0..3).map(|node| TcpProxy::start(&cluster, node)).collect(),
    };
    let addresses: Vec<String> = match failover {
        Failover::ClientSide => (0..3).map(|node| cluster.address(node)).collect(),
        Failover::Proxied => forwarders.iter().map(TcpProxy::address).collect(),
    };
    let mut command = timed_command(interpreter);
    command.arg(script_path(script)).args(addresses);
    cluster.set_namespace(0, &mut command);
    let mut script = ChildProgram::start(command);
    assert_eq!(script.read_line(), "kill");
    let leader = cluster.leader();
    cluster.kill(leader);
    script.send_line("killed");
    let output = script.read_line();
    assert!(output.contains("all well"), "{output}");
}

#[test]
fn celery_works_on_a_single_node() {
    check_single_node(&python(), "celery_jobs.py");
}

#[test]
fn rq_works_on_a_single_node() {
    check_single_node(&python(), "rq_jobs.py");
}

#[test]
fn bullmq_works_on_a_single_node() {
    check_single_node(&nodejs(), "bullmq_jobs.js");
}

#[test]
fn huey_works_on_a_single_node() {
    check_single_node(&python(), "huey_jobs.py");
}

#[test]
fn dramatiq_works_on_a_single_node() {
    check_single_node(&python(), "dramatiq_jobs.py");
}

#[test]
fn django_works_on_a_single_node() {
    check_single_node(&python(), "django_site.py");
}

#[test]
fn walrus_works_on_a_single_node() {
    check_single_node(&python(), "walrus_locks.py");
}

#[test]
fn ioredis_and_node_redis_work_together_on_a_single_node() {
    check_single_node(&nodejs(), "two_clients.js");
}

/// For applications whose Lua scripts publish messages, which must also work through a follower.
fn check_single_node_and_follower(interpreter: &Path, script: &str) {
    check_single_node(interpreter, script);
    check_through_follower(interpreter, script);
}

#[test]
fn bull_works_on_a_single_node_and_through_a_follower() {
    check_single_node_and_follower(&nodejs(), "bull_jobs.js");
}

#[test]
fn bottleneck_works_on_a_single_node_and_through_a_follower() {
    check_single_node_and_follower(&nodejs(), "bottleneck_limits.js");
}

#[test]
fn bee_queue_works_on_a_single_node_and_through_a_follower() {
    check_single_node_and_follower(&nodejs(), "bee_queue_jobs.js");
}

#[test]
fn pydocket_works_on_a_single_node_and_through_a_follower() {
    check_single_node_and_follower(&python(), "docket_tasks.py");
}

#[test]
fn celery_survives_a_leader_crash() {
    check_failover(&python(), "celery_jobs.py", Failover::ClientSide);
}

#[test]
fn bullmq_survives_a_leader_crash() {
    check_failover(&nodejs(), "bullmq_jobs.js", Failover::Proxied);
}

#[test]
#[ignore = "takes long"]
fn rq_huey_and_dramatiq_survive_a_leader_crash() {
    for script in ["rq_jobs.py", "huey_jobs.py", "dramatiq_jobs.py"] {
        check_failover(&python(), script, Failover::Proxied);
    }
}

#[test]
#[ignore = "takes long"]
fn all_applications_work_through_a_follower() {
    let job_queues = [
        "celery_jobs.py",
        "rq_jobs.py",
        "huey_jobs.py",
        "dramatiq_jobs.py",
    ];
    let others = ["django_site.py", "walrus_locks.py"];
    for script in job_queues.into_iter().chain(others) {
        check_through_follower(&python(), script);
    }
    for script in ["bullmq_jobs.js", "two_clients.js"] {
        check_through_follower(&nodejs(), script);
    }
}

/// Runs a job queue's script on two groups, through the one that does not have its keys. `variable` passes it the hash
/// tag from the manual's row for `library`.
fn check_partitioned(interpreter: &Path, script: &str, library: &str, variable: &str) {
    let manual = std::fs::read_to_string(repository_root().join("docs/partitioning.md")).unwrap();
    let mut rows = manual.lines();
    let row = rows
        .find(|line| line.starts_with(&format!("| {library} ")))
        .unwrap();
    let tag = &row[row.find('{').unwrap()..=row.find('}').unwrap()];
    let mut cluster = Cluster::on_loopback(2, &["--keyspace-scope", "cluster"]);
    let [first, second] = two_groups(&mut cluster);
    let slot = cluster
        .connect(first)
        .run(&format!("CLUSTER KEYSLOT {tag}"));
    let node = if slot.int() < 8192 { second } else { first };
    let mut command = timed_command(interpreter);
    command
        .arg(script_path(script))
        .arg(cluster.address(node))
        .env(variable, tag);
    cluster.set_namespace(node, &mut command);
    let exit = command.output().unwrap();
    let output = String::from_utf8_lossy(&[exit.stdout, exit.stderr].concat()).into_owned();
    assert!(
        exit.status.success() && output.contains("all well"),
        "{output}"
    );
    let errors = cluster.connect(node).run("INFO errorstats").text();
    assert!(!errors.contains("CROSSSLOT"), "{errors}");
}

#[test]
fn celery_works_on_two_groups_with_a_hash_tag() {
    check_partitioned(&python(), "celery_jobs.py", "Celery", "HASH_TAG");
}

#[test]
fn rq_works_on_two_groups_with_a_hash_tag() {
    check_partitioned(&python(), "rq_jobs.py", "rq", "RQ_KEY_PREFIX");
}

#[test]
fn bullmq_works_on_two_groups_with_a_hash_tag() {
    check_partitioned(&nodejs(), "bullmq_jobs.js", "BullMQ", "HASH_TAG");
}

#[test]
fn dramatiq_works_on_two_groups_with_a_hash_tag() {
    check_partitioned(&python(), "dramatiq_jobs.py", "Dramatiq", "HASH_TAG");
}

#[test]
fn django_pipelines_celery_and_rq_run_through_splits_and_a_move() {
    let mut cluster = Cluster::on_loopback(3, &["--keyspace-scope", "cluster"]);
    cluster.bootstrap(1);
    let mut command = timed_command(&python());
    command
        .arg(script_path("partitioned.py"))
        .arg(cluster.address(0));
    cluster.set_namespace(0, &mut command);
    let mut script = ChildProgram::start(command);
    let mut exchange = |line, expected| {
        script.send_line(line);
        assert_eq!(script.read_line(), expected);
    };
    exchange("check", "all well");
    for (node, slot) in [(1, 10922), (2, 5461)] {
        add_learners(&mut cluster, node..node + 1);
        await_reply(
            &cluster,
            0,
            &format!("RAFT SPLIT {} SLOT {slot}", cluster.address(node)),
            "OK",
        );
        await_groups(&cluster, node + 1);
    }
    exchange("check", "all well");
    move_slots(&cluster, 0, "2000 8000 TO 10922");
    exchange("check", "all well");
    exchange("stop", "stopped");
    let errors = cluster.connect(0).run("INFO errorstats").text();
    assert!(!errors.contains("CROSSSLOT"), "{errors}");
}
