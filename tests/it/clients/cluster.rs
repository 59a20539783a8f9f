//! Runs Redis Cluster clients against a single node, which reports itself as a cluster that has all slots.

use std::path::Path;

use crate::kit::{Server, for_each_core_count};

use super::{python, run_program, run_script, timed_command};

#[test]
fn redis_py_cluster_client_works_with_a_single_node() {
    for_each_core_count(|server| run_script(&python(), "redis_py_cluster.py", &server));
}

#[test]
fn ioredis_cluster_client_works_with_a_single_node() {
    for_each_core_count(|server| run_script(Path::new("node"), "ioredis_cluster.js", &server));
}

#[test]
fn node_redis_cluster_client_works_with_a_single_node() {
    for_each_core_count(|server| run_script(Path::new("node"), "node_redis_cluster.js", &server));
}

#[test]
fn redis_cli_cluster_commands_work() {
    for_each_core_count(|server| {
        // `redis-cli --cluster` needs a server that reports cluster mode.
        server.client().run("CONFIG SET follower-mode redirect");
        let port = server.port().to_string();
        let cli = |words: &[&str]| {
            let mut all = ["-c", "-p", &port].map(String::from).to_vec();
            all.extend(words.iter().map(ToString::to_string));
            run_program(Path::new("redis-cli"), &all, None)
        };
        assert_eq!(cli(&["SET", "foo", "1"]), "OK\n");
        assert_eq!(cli(&["MGET", "foo", "bar"]), "1\n\n");
        let address = format!("127.0.0.1:{port}");
        let info = cli(&["--cluster", "info", &address]);
        assert!(info.contains("[OK] 1 keys in 1 masters."), "{info}");
        let checked = cli(&["--cluster", "check", &address]);
        assert!(
            checked.contains("[OK] All 16384 slots covered."),
            "{checked}"
        );
        let called = cli(&["--cluster", "call", &address, "DBSIZE"]);
        assert!(called.contains(&format!("{address}: 1")), "{called}");
    });
}

/// Up to Redis 8, redis-benchmark refuses any cluster with one master (redis/redis#13129). Those versions must at least
/// parse the topology.
#[test]
fn redis_benchmark_parses_the_cluster_topology() {
    let server = Server::start(&[]);
    let port = server.port().to_string();
    let output = timed_command(Path::new("redis-benchmark"))
        .args(["--cluster", "-p", &port])
        .args(["-n", "1000", "-c", "10", "-q", "-t", "set,get"])
        .output()
        .expect("coreutils' timeout runs");
    let text =
        [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    let text = text.concat();
    let refused = text.contains("Invalid cluster: 1 node(s).");
    let ran = text.contains("Cluster has 1 ") && text.contains("requests per second");
    assert!(refused || ran, "{text}");
}
