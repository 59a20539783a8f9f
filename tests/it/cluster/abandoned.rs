//! A write that is in no log does not run after its client has given up on it.

use std::net::Shutdown;
use std::time::Duration;

use crate::api::http::HttpClient;
use crate::kit::{Cluster, Connection, bulk, eventually, format_reply, free_port, integer};

/// Longer than a client must have waited to count as having given up.
const CLIENT_TIMEOUT: Duration = Duration::from_millis(2000);

const PATIENT_NODE: [&str; 2] = ["--no-quorum-timeout", "60000"];

/// Each writes the key `{a}no` or `{b}no`.
const WRITES: [&str; 6] = [
    "INCR {a}no",
    "SET {a}no 1\r\nGET {a}no\r\nSET {b}no 2",
    "MULTI\r\nINCR {a}no\r\nEXEC",
    "EVAL redis.call('incr',KEYS[1]) 1 {a}no\r\nINCR {a}no",
    "MSET {a}no 1 {b}no 1",
    "LMOVE {a}jobs {a}no LEFT LEFT",
];

fn send(cluster: &Cluster, node: usize, lines: &str) -> Connection {
    let mut connection = cluster.connect(node);
    connection.send(format!("{lines}\r\n").as_bytes()).unwrap();
    connection
}

/// Sends writes through `node` during an outage, which `end_outage` ends. `{a}jobs` has one element.
pub fn check_abandoned_writes(
    cluster: &mut Cluster,
    node: usize,
    end_outage: impl FnOnce(&mut Cluster),
) {
    let mut patient = send(cluster, node, "INCR {a}patient");
    let impatient = WRITES.map(|lines| send(cluster, node, lines));
    let mut half_closed = send(cluster, node, "INCR {a}no");
    let muted = send(cluster, node, "CLIENT REPLY OFF\r\nINCR {a}yes");
    drop(send(cluster, node, "INCR {a}yes\r\nINCR {a}yes"));
    let mut hasty = send(cluster, node, "INCR {a}hasty");
    hasty.stream().shutdown(Shutdown::Write).unwrap();
    std::thread::sleep(CLIENT_TIMEOUT);
    drop((impatient, muted));
    half_closed.stream().shutdown(Shutdown::Write).unwrap();
    std::thread::sleep(Duration::from_millis(300));
    end_outage(cluster);

    assert_eq!(patient.reply().unwrap(), integer(1));
    assert_eq!(hasty.reply().unwrap(), integer(1));
    // A request that had not been dispatched gets no reply.
    let refusal = half_closed.reply().ok();
    assert!(refusal.is_none_or(|reply| reply.is_error("TRYAGAIN")));
    eventually("the writes of the clients that did not wait", || {
        patient.run("GET {a}yes") == bulk("3")
    });
    eventually("the connections to close", || {
        cluster.info_field(node, "clients", "connected_clients") == "2"
    });
    let counts = patient
        .pipeline(&["EXISTS {a}no", "EXISTS {b}no", "LLEN {a}jobs"])
        .unwrap();
    assert_eq!(
        Vec::from_iter(counts.iter().map(format_reply)),
        [":0", ":0", ":1"]
    );
}

#[test]
fn a_write_that_waits_for_a_quorum_ends_with_its_client() {
    for cores in [1, 4] {
        let mut cluster = Cluster::on_loopback(3, &PATIENT_NODE).with_cores(&[cores]);
        cluster.bootstrap(3);
        let port = free_port();
        cluster.kill(0);
        cluster.start(0, &["--http-port", &port.to_string()]);
        assert_eq!(cluster.run_once_loaded(0, "RPUSH {a}jobs one"), integer(1));
        (1..3).for_each(|node| cluster.kill(node));
        eventually("the quorum to be missed", || {
            cluster.raft_field(0, "raft_has_quorum") == "0"
        });
        let http = HttpClient::in_namespace_of(&cluster.endpoint(0), port);
        let request = http.send("PUT /v1/keys/%7Bb%7Dno", b"1");
        if cores == 1 {
            // Once the lease on the users has lapsed, requests wait in their connections instead of in batches.
            std::thread::sleep(CLIENT_TIMEOUT);
        }
        check_abandoned_writes(&mut cluster, 0, |cluster| {
            drop(request);
            std::thread::sleep(Duration::from_millis(300));
            cluster.start(1, &[]);
        });
        cluster.expect_equal_digests();
    }
}
