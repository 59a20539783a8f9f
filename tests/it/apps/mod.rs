//! Applications that people have, unchanged from PyPI and npm, against the real binary: each script
//! beside this file exercises what one is used for.
//!
//! - On one node, with one shard and with three, which stand for the many cores of a server.
//! - On three nodes, with a worker at each, while the leader is killed. Jobs that the application
//!   confirms are all done; of others, no more are lost than were being popped just then.
//!
//! `scripts/install` puts the applications into `.venv` and into `node_modules` here. To see a script
//! against Redis itself: `.venv/bin/python tests/it/apps/celery_jobs.py HOST:PORT`, on a server
//! without data.

use std::path::{Path, PathBuf};

use crate::clients::{program, python, run};
use crate::kit::{Cluster, Forwarder, Script, Server};

/// Numbers of cores that make one shard and three.
const CORES: [usize; 2] = [1, 4];

fn node() -> PathBuf {
    "node".into()
}

fn path(script: &str) -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    root.join("tests/it/apps").join(script)
}

/// Runs a script on one node at each of [`CORES`]: at once, as most of the time it waits.
fn works(interpreter: &Path, script: &str) {
    std::thread::scope(|scope| {
        for cores in CORES {
            scope.spawn(move || {
                let server = Server::start(cores, &[]);
                let address = format!("127.0.0.1:{}", server.port());
                let said = run(
                    interpreter,
                    &[path(script).display().to_string(), address],
                    None,
                );
                assert!(said.contains("all well"), "{said}");
            });
        }
    });
}

/// Runs a script on three nodes, through one that follows.
fn works_through_a_follower(interpreter: &Path, script: &str) {
    let cluster = Cluster::of_three(&[]);
    let mut command = program(interpreter);
    let follower = cluster.follower();
    command.arg(path(script)).arg(cluster.address(follower));
    cluster.beside(follower, &mut command);
    let said = Script::start(command).line();
    assert!(said.contains("all well"), "{said}");
}

/// Where the workers of an application find another node when theirs is gone.
enum Finding {
    /// They are told of all.
    Themselves,
    /// By a [`Forwarder`].
    Forwarded,
}

/// Runs workers at three nodes, and kills the leader when half of the jobs are under way.
fn survives(interpreter: &Path, script: &str, finding: Finding) {
    let mut cluster = Cluster::of_three(&[]);
    let forwarders: Vec<Forwarder> = match finding {
        Finding::Themselves => Vec::new(),
        Finding::Forwarded => (0..3)
            .map(|node| Forwarder::start(&cluster, node))
            .collect(),
    };
    let addresses: Vec<String> = match finding {
        Finding::Themselves => (0..3).map(|node| cluster.address(node)).collect(),
        Finding::Forwarded => forwarders.iter().map(Forwarder::address).collect(),
    };
    let mut command = program(interpreter);
    command.arg(path(script)).args(addresses);
    cluster.beside(0, &mut command);
    let mut script = Script::start(command);
    assert_eq!(script.line(), "kill");
    let leader = cluster.leader();
    cluster.kill(leader);
    script.tell("killed");
    let said = script.line();
    assert!(said.contains("all well"), "{said}");
}

#[test]
fn celery() {
    works(&python(), "celery_jobs.py");
}

#[test]
fn rq() {
    works(&python(), "rq_jobs.py");
}

#[test]
fn bullmq() {
    works(&node(), "bullmq_jobs.js");
}

#[test]
fn huey() {
    works(&python(), "huey_jobs.py");
}

#[test]
fn dramatiq() {
    works(&python(), "dramatiq_jobs.py");
}

#[test]
fn django() {
    works(&python(), "django_site.py");
}

#[test]
fn walrus() {
    works(&python(), "walrus_locks.py");
}

#[test]
fn ioredis_with_node_redis() {
    works(&node(), "two_clients.js");
}

/// For applications whose scripts publish.
fn works_everywhere(interpreter: &Path, script: &str) {
    works(interpreter, script);
    works_through_a_follower(interpreter, script);
}

#[test]
fn bull() {
    works_everywhere(&node(), "bull_jobs.js");
}

#[test]
fn bottleneck() {
    works_everywhere(&node(), "bottleneck_limits.js");
}

#[test]
fn bee_queue() {
    works_everywhere(&node(), "bee_queue_jobs.js");
}

#[test]
fn pydocket() {
    works_everywhere(&python(), "docket_tasks.py");
}

#[test]
fn celery_survives_the_leader() {
    survives(&python(), "celery_jobs.py", Finding::Themselves);
}

#[test]
fn bullmq_survives_the_leader() {
    survives(&node(), "bullmq_jobs.js", Finding::Forwarded);
}

#[test]
#[ignore = "takes long"]
fn the_others_survive_the_leader() {
    for script in ["rq_jobs.py", "huey_jobs.py", "dramatiq_jobs.py"] {
        survives(&python(), script, Finding::Forwarded);
    }
}

#[test]
#[ignore = "takes long"]
fn all_work_through_a_follower() {
    let of_python = [
        "celery_jobs.py",
        "rq_jobs.py",
        "huey_jobs.py",
        "dramatiq_jobs.py",
    ];
    let others = ["django_site.py", "walrus_locks.py"];
    for script in of_python.into_iter().chain(others) {
        works_through_a_follower(&python(), script);
    }
    for script in ["bullmq_jobs.js", "two_clients.js"] {
        works_through_a_follower(&node(), script);
    }
}
