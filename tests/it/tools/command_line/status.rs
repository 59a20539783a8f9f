//! Tests of `quorate status`. Where a reply is expected, `--timeout` is long enough for a busy machine.

use std::net::TcpListener;
use std::path::Path;

use serde_json::{Value, json};

use super::{ToolOutput, quorate_command, run_quorate, run_to_completion};
use crate::clients::split::await_groups;
use crate::groups::add_learners;
use crate::kit::{Certificates, Cluster, Redis, Server, eventually, free_port, ok};

fn parse_json(outcome: &ToolOutput) -> Value {
    serde_json::from_str(&outcome.stdout).unwrap_or_else(|_| panic!("{outcome:?}"))
}

fn run_status_on_node(cluster: &Cluster, node: usize, options: &str) -> ToolOutput {
    let line = format!("status {} --timeout 30 {options}", cluster.address(node));
    let mut command = quorate_command(Path::new("/"), &line);
    cluster.set_namespace(node, &mut command);
    run_to_completion(&mut command)
}

/// Runs `quorate status --json` against `node` until it exits with `code` and `is_awaited` accepts its report. Returns
/// that report.
fn await_status_report(
    cluster: &Cluster,
    node: usize,
    code: i32,
    is_awaited: impl Fn(&Value) -> bool,
) -> Value {
    cluster.poll_until_some(&format!("status exits with {code}"), |cluster| {
        let outcome = run_status_on_node(cluster, node, "--json");
        Some(parse_json(&outcome)).filter(|report| outcome.code == code && is_awaited(report))
    })
}

/// Waits until `quorate status`, the console's `INFO health` and the metrics of `node` all show this verdict, for these
/// reasons: each a kind, and the node concerned.
pub fn await_verdict(
    cluster: &Cluster,
    node: usize,
    health: &str,
    reasons: &[(&str, Option<usize>)],
) -> Value {
    let mut expected = Vec::from_iter(
        reasons
            .iter()
            .map(|(kind, node)| (*kind, node.map(|node| cluster.address(node)))),
    );
    expected.sort_by(|one, other| one.1.cmp(&other.1));
    cluster.poll_until_some(
        &format!("the verdict is {health}: {expected:?}"),
        |cluster| {
            let status = parse_json(&run_status_on_node(cluster, node, "--json"));
            let console: Value =
                serde_json::from_str(&cluster.try_run(node, "INFO health")?.text()).unwrap();
            let metrics = cluster.try_run(node, "INFO prometheus")?.text();
            let found = Value::from_iter(
                status["reasons"]
                    .as_array()?
                    .iter()
                    .map(|one| json!([one["kind"], one["member"]])),
            );
            let samples = Vec::from_iter(
                metrics
                    .lines()
                    .filter(|line| line.starts_with("quorate_cluster_problems")),
            );
            let has_sample = |(kind, member): &(&str, Option<String>)| {
                let member = format!("member=\"{}\"", member.as_deref().unwrap_or_default());
                samples
                    .iter()
                    .any(|line| line.contains(kind) && line.contains(&member))
            };
            let is_in_metrics = metrics
                .contains(&format!("quorate_cluster_health{{health=\"{health}\"}} 1"))
                && samples.len() == expected.len()
                && expected.iter().all(has_sample);
            let is_in_console = ["health", "reasons"]
                .iter()
                .all(|name| console[name] == status[name]);
            (status["health"] == health
                && found == json!(expected)
                && is_in_console
                && is_in_metrics)
                .then_some(status)
        },
    )
}

/// The entry for `node` in the report's member list, or `Null` if there is none.
fn member<'r>(report: &'r Value, cluster: &Cluster, node: usize) -> &'r Value {
    let mut members = report["members"].as_array().unwrap().iter();
    let found = members.find(|member| member["address"] == cluster.address(node));
    found.unwrap_or(&Value::Null)
}

#[test]
fn status_reports_a_single_node_with_a_password_tls_and_a_backup() {
    let (certificates, tls_port) = (Certificates::new(), free_port());
    let backups = tempfile::tempdir().unwrap();
    let tls = certificates.server_args(tls_port);
    let mut args: Vec<&str> = tls.iter().map(String::as_str).collect();
    args.extend(["--requirepass", "pw", "--backup-dir"]);
    args.push(backups.path().to_str().unwrap());
    let server = Server::start(&args);
    let address = format!("127.0.0.1:{}", server.port());
    let status = |line: String| run_quorate(&format!("status --timeout 30 {line}"));

    let mut report = Value::Null;
    eventually("status reports a backup", || {
        report = parse_json(&status(format!("{address} --pass pw --json")));
        report["backup"]["last_bytes"].as_u64() > Some(0)
    });
    let (backup, node) = (&report["backup"], &report["members"][0]);
    let expected = json!({
        "health": "healthy", "problems": [], "notes": [], "leader": address,
        "reasons": [], "node_id": node["id"], "cluster_version": quorate::catalog::version::NEWEST,
        "events": [{
            "time_ms": report["events"][0]["time_ms"].as_u64().unwrap(),
            "member": address, "level": "info", "message": format!("{address} started"),
        }],
        "cluster_id": report["cluster_id"].as_str().unwrap(),
        "term": report["term"].as_u64().unwrap(),
        "committed_index": report["committed_index"].as_u64().unwrap(),
        "members": [{
            "id": node["id"].as_str().unwrap(), "address": address, "role": "leader", "zone": null,
            "reachable": true, "version": env!("CARGO_PKG_VERSION"),
            "commit": Some(quorate::base::build_info::COMMIT).filter(|commit| !commit.is_empty()),
            "lag_entries": node["lag_entries"].as_u64().unwrap(),
            "applied_index": node["applied_index"].as_u64().unwrap(),
            "memory_bytes": node["memory_bytes"].as_u64().unwrap(), "memory_limit_bytes": null,
            "disk_available_bytes": node["disk_available_bytes"].as_u64().unwrap(),
            "disk_size_bytes": node["disk_size_bytes"].as_u64().unwrap(),
            "ready": true, "witness": false, "console_url": null, "incoming_checkpoint": null,
        }],
        "backup": {
            "last_time": backup["last_time"].as_u64().unwrap(),
            "last_age_seconds": backup["last_age_seconds"].as_u64().unwrap(),
            "last_bytes": backup["last_bytes"], "failing": false,
        },
    });
    assert_eq!(report, expected);

    let file = |name| certificates.path(name);
    let (ca, cert, key) = (file("ca.pem"), file("client.pem"), file("client.key"));
    let url = format!("rediss://default:pw@127.0.0.1:{tls_port}");
    let over_tls = status(format!("{url} --cacert {ca} --cert {cert} --key {key}"));
    over_tls.expect(0, &format!("health:  healthy\nleader:  {address}"));
    let mut from_environment =
        quorate_command(backups.path(), &format!("status {address} --timeout 30"));
    run_to_completion(from_environment.env("REDISCLI_AUTH", "pw")).expect(0, " ago, ");
    status(address.clone()).expect(1, "NOAUTH");
    status(format!("{address} --pass other")).expect(1, "authentication failed");
}

#[test]
fn status_tracks_a_cluster_from_healthy_to_unavailable() {
    let backups = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::on_loopback(4, &[]);
    let peers = cluster.peers(3);
    cluster.start(3, &["--join", &cluster.address(0)]);
    cluster.connect(3);
    let joining = await_status_report(&cluster, 3, 4, |_| true);
    assert!(
        joining["problems"][0].to_string().contains("not joined"),
        "{joining}"
    );

    // A joining node does not reply to `AUTH` yet.
    cluster.poll_until_some(
        "status reports on the joining node although a password is given",
        |cluster| {
            (run_status_on_node(cluster, 3, "--pass pw --timeout 0.5").code == 4).then_some(())
        },
    );

    let folder = backups.path().to_str().unwrap();
    cluster.start(0, &["--cluster-peers", &peers]);
    cluster.start(1, &["--cluster-peers", &peers]);
    cluster.start(2, &["--cluster-peers", &peers, "--witness", "yes"]);
    cluster.await_writable_voters(4);
    let learner = format!("RAFT DEMOTE {}", cluster.address(3));
    cluster.poll_until_some("node 3 is demoted to a learner", |cluster| {
        (cluster.try_run(0, &learner) == Some(ok())).then_some(())
    });
    for node in 0..4 {
        let report = await_status_report(&cluster, node, 0, |report| {
            member(report, &cluster, 3)["role"] == "learner"
                && (0..4).all(|node| member(report, &cluster, node)["lag_entries"] == 0)
        });
        assert_eq!(member(&report, &cluster, 2)["role"], "witness");
        assert_eq!(report["backup"], Value::Null);
    }

    cluster.kill(3);
    let report = await_status_report(&cluster, cluster.follower(), 3, |report| {
        report["problems"] == json!([format!("{} is unreachable", cluster.address(3))])
    });
    assert_eq!(report["health"], "degraded");
    assert_eq!(member(&report, &cluster, 3)["reachable"], false);
    // Only the learner is configured with this backup folder, so `status` has to get the backup's time from it.
    cluster.start(3, &["--backup-dir", folder, "--backup-every", "2"]);
    await_status_report(&cluster, 0, 0, |report| {
        report["backup"]["last_time"].is_u64()
    });

    cluster.kill(1);
    cluster.kill(2);
    let report = await_status_report(&cluster, 0, 4, |_| true);
    assert_eq!(
        (&report["health"], &report["leader"]),
        (&json!("unavailable"), &Value::Null)
    );
    assert_eq!(member(&report, &cluster, 1)["reachable"], false);
    // A suspended process accepts connections, but never replies.
    cluster.pause(3);
    cluster.poll_until_some(
        "status reports that the suspended learner does not reply",
        |cluster| {
            let outcome = run_status_on_node(cluster, 0, "--timeout 0.3");
            let late = format!("cannot ask {}: no answer within", cluster.address(3));
            (outcome.code == 4 && outcome.stdout.contains(&late)).then_some(())
        },
    );
}

#[test]
fn status_fails_if_the_server_is_unreachable_unresponsive_or_redis() {
    run_quorate("status 127.0.0.1:1").expect(2, "127.0.0.1:1: Connection refused");
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap();
    let outcome = run_quorate(&format!("status {address} --timeout 0.1 --json"));
    let expected = json!({
        "health": "unreachable", "problems": [format!("{address}: no answer within 100ms")], "notes": [],
        "cluster_id": null, "term": null, "committed_index": null, "leader": null, "members": [], "backup": null,
        "cluster_version": null, "node_id": null, "events": [],
        "reasons": [{
            "kind": "no_answer", "health": "unreachable", "group": null, "member": null,
            "message": format!("{address}: no answer within 100ms"), "next_step": "Start that node, or name another one.",
        }],
    });
    assert_eq!((outcome.code, parse_json(&outcome)), (2, expected));
    run_quorate(&format!("status {address} --timeout nan")).expect(1, "--timeout");

    let redis = Redis::start();
    let line = format!("status 127.0.0.1:{} --timeout 30", redis.port());
    run_quorate(&line).expect(1, "not a quorate server, but Redis");
}

#[test]
fn status_reports_every_raft_group_of_a_sharded_cluster() {
    let mut cluster = Cluster::on_loopback(4, &["--groups", "2"]);
    let peers = cluster.peers(4);
    for node in 0..4 {
        cluster.start(node, &["--cluster-peers", &peers, "--expect", "4"]);
    }
    await_groups(&cluster, 2);
    assert_eq!(cluster.try_run(0, "SET foo 1"), Some(ok()));
    let group_of = |node: usize| cluster.info_field(node, "cluster", "cluster_group");
    let (first, second): (Vec<usize>, _) = (0..4).partition(|node| group_of(*node) == "0");
    let report = await_status_report(&cluster, first[0], 0, |report| {
        report["groups"][1]["keys"] == 1
    });
    let groups = report["groups"].as_array().unwrap();
    let slots: Vec<&Value> = groups.iter().map(|group| &group["slots"]).collect();
    assert_eq!(json!(slots), json!([[0, 8191], [8192, 16383]]));
    assert_eq!(report["leader"], groups[0]["leader"]);
    for node in &second {
        assert_eq!(member(&groups[1], &cluster, *node)["reachable"], true);
    }
    let text = run_status_on_node(&cluster, second[0], "").stdout;
    assert!(text.contains("\nslots:   8192-16383, 1 keys, "), "{text}");
    assert_eq!(text.matches("\nADDRESS ").count(), 2, "{text}");

    // The second group first loses its quorum, then its last running member.
    let mut reasons = vec![("no_quorum", None)];
    for node in second {
        cluster.kill(node);
        reasons.push(("member_down", Some(node)));
        assert_eq!(run_status_on_node(&cluster, first[0], "").code, 4);
        let report = await_verdict(&cluster, first[0], "unavailable", &reasons);
        assert_eq!(report["groups"][0]["health"], "healthy");
        assert_eq!(
            member(&report["groups"][1], &cluster, node)["reachable"],
            false
        );
        assert!(
            report["problems"][0]
                .as_str()
                .unwrap()
                .starts_with("group 8192: ")
        );
    }
}

#[test]
fn dead_members_stay_unreachable_after_the_quorum_is_lost() {
    let mut cluster = Cluster::on_loopback(4, &[]);
    cluster.bootstrap(3);
    add_learners(&mut cluster, 3..4);
    await_verdict(&cluster, 3, "healthy", &[]);
    cluster.kill(2);
    let report = await_verdict(&cluster, 3, "degraded", &[("member_down", Some(2))]);
    assert!(
        report["events"].to_string().contains("leader elected"),
        "{report}"
    );
    let leader = cluster.leader();
    cluster.kill(leader);
    for node in [1 - leader, 3] {
        await_verdict(
            &cluster,
            node,
            "unavailable",
            &[
                ("no_quorum", None),
                ("member_down", Some(leader)),
                ("member_down", Some(2)),
            ],
        );
        eventually("RAFT PEERS and CLUSTER NODES show two dead members", || {
            let mut client = cluster.connect(node);
            let reachable = client
                .run("RAFT PEERS")
                .elements()
                .iter()
                .map(|peer| peer.elements()[7].int())
                .sum::<i64>();
            reachable == 2
                && client
                    .run("CLUSTER NODES")
                    .text()
                    .matches("disconnected")
                    .count()
                    == 2
        });
    }
    eventually("INFO shows two dead members", || {
        let info = cluster.connect(1 - leader).run("INFO raft").text();
        info.matches("reachable=0").count() == 2
    });
}

#[test]
fn a_full_memory_degrades_the_verdict_until_the_limit_is_raised() {
    let mut cluster = Cluster::on_loopback(1, &[]).with_cores(&[3]);
    cluster.start(0, &[]);
    let mut client = cluster.connect(0);
    assert_eq!(client.run("CONFIG SET maxmemory 1"), ok());
    await_verdict(&cluster, 0, "degraded", &[("memory_full", Some(0))]);
    assert_eq!(client.run("CONFIG SET maxmemory 0"), ok());
    await_verdict(&cluster, 0, "healthy", &[]);
}
