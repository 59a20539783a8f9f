//! `/metrics`, as read by Prometheus and Redis dashboards.

use std::io::Write;
use std::process::{Command, Stdio};

use super::start_http_server;
use crate::kit::ok;

/// The metrics that `redis_exporter`'s dashboard, mixin and alerts use.
const REDIS_METRICS: &str = "redis_up redis_uptime_in_seconds redis_connected_clients redis_blocked_clients \
    redis_connected_slaves redis_memory_used_bytes redis_memory_used_rss_bytes redis_memory_max_bytes \
    redis_memory_fragmentation_ratio redis_total_system_memory_bytes redis_keyspace_hits_total \
    redis_keyspace_misses_total redis_expired_keys_total redis_evicted_keys_total redis_net_input_bytes_total \
    redis_net_output_bytes_total redis_commands_total{cmd=\"set\"} \
    redis_commands_duration_seconds_total{cmd=\"set\"} redis_db_keys{db=\"db0\"} \
    redis_db_keys_expiring{db=\"db0\"} redis_cluster_state redis_cluster_slots_fail redis_cluster_slots_pfail \
    redis_instance_info{role=\"master\"";

/// Raft metrics, named after etcd's. Listed without the `quorate_raft_` prefix.
const RAFT_METRICS: &str = "has_leader leader_changes_seen_total proposals_committed_total proposals_applied_total \
    proposals_pending proposals_failed_total log_fsync_duration_seconds_bucket{le=";

#[test]
fn metrics_have_the_names_that_dashboards_use() {
    let (server, client) = start_http_server(&[]);
    let mut resp_client = server.client();
    assert_eq!(resp_client.run("SET a 1 EX 100"), ok());
    assert_eq!(resp_client.run("SET b 1"), ok());
    for line in ["MULTI", "GET a", "EXEC"] {
        resp_client.run(line);
    }
    let response = client.request("GET /metrics");
    assert!(
        response
            .header("content-type")
            .starts_with("text/plain; version=0.0.4")
    );
    let text = response.text();
    let raft = RAFT_METRICS
        .split_whitespace()
        .map(|name| format!("quorate_raft_{name}"));
    for name in REDIS_METRICS
        .split_whitespace()
        .map(String::from)
        .chain(raft)
    {
        assert!(
            text.lines().any(|line| line.starts_with(&name)),
            "{name} is missing in\n{text}"
        );
    }
    let value = |name: &str| {
        let line = text
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        line.unwrap_or_else(|| panic!("no {name}"))
            .parse::<f64>()
            .unwrap()
    };
    assert_eq!(value("redis_db_keys{db=\"db0\"}"), 2.0);
    assert_eq!(value("redis_db_keys_expiring{db=\"db0\"}"), 1.0);
    assert_eq!(value("redis_commands_total{cmd=\"set\"}"), 2.0);
    assert_eq!(value("redis_commands_total{cmd=\"exec\"}"), 1.0);
    assert!(!text.contains("\"__"), "an internal command is exported");
    assert_eq!(
        (
            value("redis_cluster_state"),
            value("quorate_raft_has_leader")
        ),
        (1.0, 1.0)
    );
    assert!(value("quorate_raft_log_fsync_duration_seconds_count") > 0.0);

    let promtool = Command::new("promtool")
        .args(["check", "metrics"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn();
    let mut promtool = promtool.expect("promtool: scripts/install installs it");
    promtool
        .stdin
        .take()
        .unwrap()
        .write_all(text.as_bytes())
        .unwrap();
    let output = promtool.wait_with_output().unwrap();
    let report = String::from_utf8_lossy(&output.stderr) + String::from_utf8_lossy(&output.stdout);
    // Some `redis_exporter` names fail promtool's lint, but dashboards depend on them.
    let complaints: Vec<&str> = report
        .lines()
        .filter(|line| !line.starts_with("redis_"))
        .collect();
    assert!(
        output.status.code().is_some_and(|code| code != 1) && complaints.is_empty(),
        "{report}"
    );
}
