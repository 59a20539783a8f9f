//! JSON documents and Bloom filters as current client libraries use them, through a follower with several shards. The
//! scripts are in `current/`.

use std::path::Path;

use crate::kit::Cluster;

use super::{python, repository_root, timed_command};

/// Runs a script once for each element of `runs`, with a follower's address and these arguments.
fn run_through_a_follower(interpreter: &Path, script: &str, runs: &[&[&str]]) {
    let mut cluster = Cluster::on_loopback(3, &["--durability", "medium"]).with_cores(&[4]);
    cluster.bootstrap(3);
    let (root, follower) = (repository_root(), cluster.follower());
    assert!(cluster.shard_count(follower) > 1);
    for args in runs {
        let mut command = timed_command(interpreter);
        command.arg(root.join("tests/it/clients/current").join(script));
        command.arg(cluster.address(follower)).args(*args);
        command.env("PYTHONPATH", root.join(".cache/redis-py"));
        command.env(
            "REDIS_OM_URL",
            format!("redis://{}", cluster.address(follower)),
        );
        cluster.set_namespace(0, &mut command);
        let output = command.output().expect("the interpreter starts");
        let [stdout, stderr] =
            [&output.stdout, &output.stderr].map(|all| String::from_utf8_lossy(all));
        assert!(
            output.status.success() && stdout.ends_with("all well\n"),
            "{script} {args:?}; scripts/install installs the clients\n{stdout}\n{stderr}"
        );
    }
    cluster.expect_equal_digests();
}

#[test]
fn the_tests_of_redis_py_pass_in_both_protocols() {
    run_through_a_follower(&python(), "redis_py_suites.py", &[&["2"], &["3"]]);
}

#[test]
fn every_call_of_node_redis_works_in_both_protocols() {
    run_through_a_follower(Path::new("node"), "json_and_bloom.js", &[&["2"], &["3"]]);
}

#[test]
fn redis_om_saves_and_loads_models() {
    run_through_a_follower(&python(), "object_models.py", &[&[]]);
}
