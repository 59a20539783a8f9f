//! Celery and rq at their defaults, through kills and outages. `outage.py` describes the scenarios.

use std::path::Path;
use std::time::Duration;

use crate::clients::{python, timed_command};
use crate::kit::{ChildProgram, Cluster};

use super::script_path;

const OUTAGE: Duration = Duration::from_secs(10);

/// The search paths for redis-py 6, which has no socket timeout by default, and for redis-py 8, which has one.
const REDIS_PY_PATHS: [&str; 2] = [".venv", ".cache/redis-py"];

fn start_script(
    cluster: &Cluster,
    scenario: &str,
    redis_py: &str,
    nodes: &[usize],
) -> ChildProgram {
    let redis_py = Path::new(env!("CARGO_MANIFEST_DIR")).join(redis_py);
    assert!(redis_py.exists(), "scripts/install installs {redis_py:?}");
    let mut command = timed_command(&python());
    command
        .arg(script_path("outage.py"))
        .args(nodes.iter().map(|node| cluster.address(*node)))
        .env("SCENARIO", scenario)
        .env("PYTHONPATH", redis_py);
    cluster.set_namespace(nodes[0], &mut command);
    ChildProgram::start(command)
}

fn kill_on_request(cluster: &mut Cluster, script: &mut ChildProgram, node: usize) {
    assert_eq!(script.read_line(), "kill");
    cluster.kill(node);
    script.send_line("killed");
}

/// The workers' node stays up while the leader is killed, and then the third node.
fn check_outage(scenario: &str, settings: &[&str]) {
    for redis_py in REDIS_PY_PATHS {
        let mut cluster = Cluster::start_three_nodes(settings);
        let (leader, home) = (cluster.leader(), cluster.follower());
        let others = [leader, 3 - leader - home];
        let mut script = start_script(&cluster, scenario, redis_py, &[home]);
        for node in others {
            kill_on_request(&mut cluster, &mut script, node);
        }
        std::thread::sleep(OUTAGE);
        for node in others {
            cluster.start(node, &[]);
        }
        cluster.await_writable_voters(3);
        script.send_line("restored");
        assert_eq!(script.read_line(), "all well");
    }
}

#[test]
#[ignore = "takes long"]
fn celery_and_rq_lose_no_job_and_no_worker_through_kills_and_an_outage() {
    let timeout = ["--no-quorum-timeout", "60000"];
    check_outage("busy_without_repeats", &timeout);
    let others = ["--no-quorum-error", "loading", "--pop-redelivery", "yes"];
    check_outage("busy", &[&timeout[..], &others].concat());
}

#[test]
#[ignore = "takes long"]
fn idle_celery_and_rq_workers_survive_an_outage_that_is_reported_as_loading() {
    check_outage("idle", &["--no-quorum-error", "loading"]);
}

#[test]
#[ignore = "takes long"]
fn celery_loses_no_job_when_the_node_of_its_worker_is_killed() {
    for redis_py in REDIS_PY_PATHS {
        let settings = ["--no-quorum-timeout", "60000", "--pop-redelivery", "yes"];
        let mut cluster = Cluster::start_three_nodes(&settings);
        let leader = cluster.leader();
        let nodes = [0, 1, 2].map(|step| (leader + step) % 3);
        let mut script = start_script(&cluster, "own_node", redis_py, &nodes);
        kill_on_request(&mut cluster, &mut script, leader);
        assert_eq!(script.read_line(), "all well");
    }
}
