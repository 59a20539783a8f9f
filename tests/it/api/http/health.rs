//! Health, readiness and leader probes for load balancers and Kubernetes.

use serde_json::json;

use super::{HttpClient, start_http_server};
use crate::kit::{Cluster, bulk, eventually, free_port, ok};

#[test]
fn a_standalone_node_is_ready() {
    // The probe must work even if the commands it uses are disabled for clients.
    let renames = ["config", "dbsize"].map(|name| ["--rename-command", name, ""]);
    let (_server, client) = start_http_server(renames.as_flattened());
    for path in [
        "/healthz",
        "/readyz",
        "/readyz?leader",
        "/readyz?linearizable=true&leader",
    ] {
        let response = client.probe(path);
        assert_eq!(
            (response.status, response.text()),
            (200, "ok\n".into()),
            "{path}"
        );
    }
    assert_eq!(client.request("GET /readyz?x").status, 400);
    assert_eq!(client.request("POST /healthz").status, 405);
}

#[test]
fn probes_report_leadership_and_quorum_loss() {
    let mut cluster = Cluster::on_loopback(3, &["--follower-mode", "redirect"]);
    let peers = cluster.peers(3);
    let ports = [17_101, 17_102, 17_103];
    for (node, port) in ports.iter().enumerate() {
        let port = port.to_string();
        cluster.start(
            node,
            &[
                "--cluster-peers",
                &peers,
                "--expect",
                "3",
                "--http-port",
                &port,
            ],
        );
    }
    cluster.await_writable_voters(3);
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    let client = |node: usize| HttpClient::in_namespace_of(&cluster.endpoint(node), ports[node]);
    eventually("the leader probe succeeds", || {
        client(leader).request("GET /readyz?leader").status == 200
    });
    // Retry, because the probes read a copy of the cluster state that is refreshed only periodically.
    eventually("the follower is ready", || {
        client(follower).request("GET /readyz").status == 200
    });
    let refused = client(follower).request("GET /readyz?leader");
    assert_eq!(
        (refused.status, refused.text()),
        (503, "not the leader: a follower\n".into())
    );
    assert_eq!(client(follower).probe("/readyz?linearizable").status, 200);

    let moved = client(follower).request_with_body("PUT /v1/keys/a", b"1");
    assert_eq!(
        (moved.status, moved.json()["code"].clone()),
        (421, json!("MOVED"))
    );
    assert_eq!(moved.header("quorate-leader"), cluster.address(leader));
    assert_eq!(
        client(leader)
            .request_with_body("PUT /v1/keys/a", b"1")
            .status,
        201
    );

    let stale = "GET /v1/keys/a?consistency=stale";
    eventually("the write reaches the follower", || {
        client(follower).request(stale).text() == "1"
    });
    for node in (0..3).filter(|node| *node != follower) {
        cluster.kill(node);
    }
    let client = HttpClient::in_namespace_of(&cluster.endpoint(follower), ports[follower]);
    eventually("the node is not ready", || {
        client.request("GET /readyz").status == 503
    });
    assert_eq!(client.request("GET /healthz").status, 200);
    let refused = client.request_with_body("PUT /v1/keys/a", b"2");
    assert_eq!((refused.status, refused.header("retry-after")), (503, "1"));
    assert_eq!(client.request(stale).text(), "1");
}

#[test]
fn a_restarted_node_is_ready_only_once_its_eventually_consistent_databases_are_loaded() {
    let mut cluster = Cluster::start_three_nodes(&[]);
    let (mut writer, follower) = (cluster.connect(cluster.leader()), cluster.follower());
    assert_eq!(writer.run("CONFIG SET eventual-databases 15"), ok());
    assert_eq!(writer.run("SELECT 15"), ok());
    eventually("the eventually consistent database accepts writes", || {
        writer.run("SET k v") == ok()
    });
    // Write enough keys that the initial sync of this database takes longer than catching up with the Raft log.
    let fill = (0..5000).map(|key| format!("SET {key} {key:0200}"));
    writer.pipeline(&fill.collect::<Vec<_>>()).unwrap();
    cluster.kill(follower);
    let port = free_port();
    cluster.start(follower, &["--http-port", &port.to_string()]);
    let mut reader = cluster.connect(follower);
    let client = HttpClient::in_namespace_of(&cluster.endpoint(follower), port);
    eventually("the node is ready", || {
        client.request("GET /readyz").status == 200
    });
    let replies = reader.pipeline(&["SELECT 15", "GET k"]).unwrap();
    assert_eq!(replies, [ok(), bulk("v")]);
}
