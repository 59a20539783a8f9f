//! A write that is queued behind a refused one does not run, even if the outage ends before its own timeout.

use std::time::Duration;

use crate::kit::{Cluster, Value, eventually, integer};

pub const QUEUEING_NODE: &[&str] = &["--no-quorum-timeout", "6000"];

/// Sends two writes through `node` during an outage, which `end_outage` ends once the first has timed out.
pub fn check_write_behind_refusal(
    cluster: &mut Cluster,
    node: usize,
    end_outage: impl FnOnce(&mut Cluster),
) {
    let mut connection = cluster.connect(node);
    connection.send(b"SET {a}job data\r\n").unwrap();
    std::thread::sleep(Duration::from_secs(4));
    connection.send(b"RPUSH {a}queue job\r\n").unwrap();
    let first = connection.reply().unwrap();
    assert!(first.is_error("CLUSTERDOWN"), "{first:?}");
    end_outage(cluster);
    let second = connection.reply().unwrap();
    assert!(
        second.is_error("TRYAGAIN") || second.is_error("CLUSTERDOWN"),
        "{second:?}"
    );
    eventually("the outage to end", || {
        matches!(connection.run("GET {a}job"), Value::Nil)
    });
    assert_eq!(connection.run("RPUSH {a}queue other"), integer(1));
}

#[test]
fn no_write_in_a_later_batch_passes_a_refused_one() {
    let mut cluster = Cluster::on_loopback(3, QUEUEING_NODE).with_cores(&[4, 1, 1]);
    cluster.bootstrap(3);
    (1..3).for_each(|node| cluster.kill(node));
    eventually("the quorum to be missed", || {
        cluster.raft_field(0, "raft_has_quorum") == "0"
    });
    check_write_behind_refusal(&mut cluster, 0, |cluster| cluster.start(1, &[]));
}
