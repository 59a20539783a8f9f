//! How long commands for another group wait while it has no quorum.

use super::{HIGH_SLOT_TAG, LOW_SLOT_TAG, bootstrap_groups, group_nodes};
use crate::cluster::outages::{ONE_TIMEOUT, OUTAGE, repeat, run_pipelines, send};
use crate::kit::{Cluster, Value, bulk, integer, ok};

/// Starts two groups of `size` nodes. Returns a node of the first, and the nodes of the second with its leader last.
fn start_groups(size: usize, args: &[&str]) -> (Cluster, usize, Vec<usize>) {
    let mut cluster = Cluster::on_loopback(2 * size, args);
    bootstrap_groups(&mut cluster, 2, |_| "one".into());
    let (near, mut far) = (group_nodes(&cluster, 0)[0], group_nodes(&cluster, 8192));
    let line = format!("SET {HIGH_SLOT_TAG}key value");
    assert_eq!(cluster.connect(near).run(&line), ok());
    far.sort_by_key(|node| cluster.raft_field(*node, "raft_role") == "leader");
    (cluster, near, far)
}

/// The first write is in the leader's log when that is killed too. The second is never sent during the outage.
#[test]
fn commands_for_another_group_wait_through_its_outage_and_run_once() {
    let (mut cluster, near, far) = start_groups(3, &["--no-quorum-timeout", "60000"]);
    let tag = HIGH_SLOT_TAG;
    far[..2].iter().for_each(|node| cluster.kill(*node));
    let mut first = send(&cluster, near, &[&format!("INCR {tag}first")]);
    std::thread::sleep(OUTAGE / 10);
    cluster.kill(far[2]);
    let mut second = send(&cluster, near, &[&format!("INCR {tag}second")]);
    let mut reader = send(&cluster, near, &[&format!("GET {tag}key")]);
    std::thread::sleep(OUTAGE);

    far[1..].iter().for_each(|node| cluster.start(*node, &[]));
    assert_eq!(first.reply().unwrap(), integer(1));
    assert_eq!(second.reply().unwrap(), integer(1));
    assert_eq!(reader.reply().unwrap(), bulk("value"));
    assert_eq!(reader.run(&format!("GET {tag}first")), bulk("1"));
}

#[test]
fn an_unordered_pipeline_fails_after_one_timeout_only_for_the_group_that_is_down() {
    for fault in [Cluster::pause, Cluster::kill] {
        let (mut cluster, near, far) = start_groups(1, &["--ordered-pipelines", "no"]);
        fault(&mut cluster, far[0]);
        let [read, write] = ["GET", "INCR"].map(|name| format!("{name} {HIGH_SLOT_TAG}"));
        let local = format!("INCR {LOW_SLOT_TAG}");
        let pipelines = [
            (near, repeat(&[&read], 100)),
            (near, repeat(&[&read, &write, &local], 30)),
        ];
        let replies = run_pipelines(&cluster, &pipelines, ONE_TIMEOUT);
        assert!(replies[0].iter().all(|reply| reply.is_error("CLUSTERDOWN")));
        for (count, replies) in (1..).zip(replies[1].chunks(3)) {
            let has_failed = |reply: &Value| {
                // Only the first read window was sent.
                reply.is_error("CLUSTERDOWN") || count <= 4 && reply.is_error("UNCERTAIN")
            };
            assert!(replies[..2].iter().all(has_failed), "{replies:?}");
            assert_eq!(replies[2], integer(count));
        }
    }
}

#[test]
fn no_write_of_a_pipeline_runs_after_one_that_a_group_without_quorum_refused() {
    for fault in [Cluster::pause, Cluster::kill] {
        let (mut cluster, near, far) = start_groups(1, &[]);
        fault(&mut cluster, far[0]);
        let [write, local] = [HIGH_SLOT_TAG, LOW_SLOT_TAG].map(|tag| format!("INCR {tag}"));
        let pipelines = [(near, repeat(&[&write, &local], 30))];
        let replies = &run_pipelines(&cluster, &pipelines, ONE_TIMEOUT)[0];
        let is_refusal = |reply: &Value| reply.is_error("CLUSTERDOWN");
        let first_refusal = replies.iter().position(is_refusal).expect("a refusal");
        assert!(
            replies[first_refusal..].iter().all(is_refusal),
            "{replies:?}"
        );
        let applied = (first_refusal / 2) as i64;
        assert_eq!(cluster.connect(near).run(&local), integer(applied + 1));
    }
}
