//! The Prometheus alerting rules in `packaging/alerts.yml` fire as intended, and a cluster exports the metrics that
//! they read.

use std::path::Path;

use super::root;
use crate::api::http::HttpClient;
use crate::clients::run_program;
use crate::kit::{Cluster, eventually, free_port, ok};

const RULES: &str = include_str!("../../../packaging/alerts.yml");

#[test]
fn every_rule_passes_its_promtool_test() {
    let tests = root().join("tests/it/packages/alerts_test.yml");
    let args = ["test", "rules", tests.to_str().unwrap()].map(String::from);
    run_program(Path::new("promtool"), &args, None);
    let tests = std::fs::read_to_string(tests).unwrap();
    let names = RULES
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- alert: "));
    let untested = names.filter(|name| !tests.contains(&format!("alertname: {name}\n")));
    assert_eq!(Vec::from_iter(untested), [""; 0]);
}

/// The value of the first sample of the metric `name` whose labels contain `label`.
fn metric_value(client: &HttpClient, name: &str, label: &str) -> Option<f64> {
    let text = client.request("GET /metrics").text();
    let mut samples = text.lines().filter_map(|line| line.strip_prefix(name));
    let sample = samples.find(|rest| rest.starts_with([' ', '{']) && rest.contains(label))?;
    sample.rsplit(' ').next()?.parse().ok()
}

#[test]
fn a_cluster_exports_every_metric_that_the_alert_rules_use() {
    let backups = tempfile::tempdir().unwrap();
    let folder = backups.path().to_str().unwrap();
    let args = ["--backup-dir", folder, "--archive-dir", folder];
    let mut cluster = Cluster::on_loopback(3, &args);
    let (peers, ports) = (cluster.peers(3), [(); 3].map(|()| free_port()));
    for (node, port) in ports.iter().enumerate() {
        cluster.start(
            node,
            &["--cluster-peers", &peers, "--http-port", &port.to_string()],
        );
    }
    cluster.await_writable_voters(3);
    let clients =
        [0, 1, 2].map(|node| HttpClient::in_namespace_of(&cluster.endpoint(node), ports[node]));
    let leader = |cluster: &Cluster, name: &str, label: &str| {
        metric_value(&clients[cluster.leader()], name, label)
    };
    let words = RULES.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let names = Vec::from_iter(words.filter(|word| word.starts_with("quorate_")));
    assert!(names.len() > 10);
    for name in names {
        eventually(name, || leader(&cluster, name, "").is_some());
    }
    let value = |name| metric_value(&clients[0], name, "").unwrap();
    assert_eq!(value("quorate_backup_interval_seconds"), 86_400.0);
    assert_eq!(value("quorate_disk_writable"), 1.0);
    assert!(
        (1.0..value("quorate_disk_size_bytes")).contains(&value("quorate_disk_available_bytes"))
    );

    let victim = cluster.follower();
    let label = format!("member=\"{}\"", cluster.address(victim));
    let member = |cluster: &Cluster, name: &str| {
        leader(cluster, &format!("quorate_raft_member_{name}"), &label)
    };
    eventually("the member is healthy", || {
        (
            member(&cluster, "reachable"),
            member(&cluster, "lag_entries"),
        ) == (Some(1.0), Some(0.0))
    });
    cluster.kill(victim);
    eventually("the member is unreachable and lags", || {
        cluster.try_run(cluster.leader(), "SET a 1") == Some(ok())
            && member(&cluster, "reachable") == Some(0.0)
            && member(&cluster, "lag_entries") > Some(0.0)
    });
    let last = cluster.follower();
    cluster.kill(3 - victim - last);
    eventually("there is no quorum", || {
        metric_value(&clients[last], "quorate_raft_has_quorum", "") == Some(0.0)
    });
}
