//! A group's leader fails while it runs commands for the clients of another group.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use super::{HIGH_SLOT_TAG, LOW_SLOT_TAG, bootstrap_groups, group_nodes};
use crate::cluster::failover::await_writes;
use crate::cluster::heartbeats::StopOnDrop;
use crate::kit::{Cluster, Connection, Value, format_reply, ok};

/// Sends pipelines of writes and reads on `key` until `stopping` is set, and checks every reply.
fn count_up(
    mut connection: Connection,
    key: &str,
    acknowledged: &AtomicU64,
    stopping: &AtomicBool,
) {
    let pipeline = [
        format!("GET {key}"),
        format!("INCR {key}"),
        format!("MGET {key} {key}"),
        "MULTI".into(),
        format!("INCR {key}"),
        "EXEC".into(),
        format!("EVAL return(redis.call('incr',KEYS[1])) 1 {key}"),
        format!("GET {key}"),
    ];
    assert_eq!(connection.run(&format!("SET {key} 0")), ok());
    for before in (0..)
        .step_by(3)
        .take_while(|_| !stopping.load(Ordering::SeqCst))
    {
        let replies = connection.pipeline(&pipeline).unwrap();
        let text = Vec::from_iter(replies.iter().map(format_reply)).join(" ");
        let numbers = text
            .split(|c: char| !c.is_ascii_digit())
            .filter_map(|word| word.parse::<u64>().ok());
        let expected = [0, 1, 1, 1, 2, 3, 3].map(|step| before + step);
        assert!(numbers.eq(expected), "after {before}: {text}");
        acknowledged.fetch_add(1, Ordering::SeqCst);
    }
}

/// Changes a cluster-wide setting until `stopping` is set.
fn reconfigure(mut connection: Connection, stopping: &AtomicBool) {
    for entries in (100..).take_while(|_| !stopping.load(Ordering::SeqCst)) {
        assert_eq!(
            connection.run(&format!("CONFIG SET set-max-intset-entries {entries}")),
            ok()
        );
    }
}

#[test]
fn commands_for_another_group_run_once_and_in_order_when_its_leader_fails() {
    let mut cluster = Cluster::on_loopback(6, &[]).with_cores(&[1, 3, 1, 2, 1, 3]);
    bootstrap_groups(&mut cluster, 2, |_| "one".into());
    let groups = [0, 8192].map(|slot| group_nodes(&cluster, slot));

    // Every replica computes the reply, but the script's message is published once.
    let (mut subscriber, mut publisher) =
        (cluster.connect(groups[0][0]), cluster.connect(groups[0][1]));
    subscriber.run("SUBSCRIBE news");
    for text in ["first", "second", "third"] {
        let script = "return(redis.call('publish','news',ARGV[1]))";
        assert_eq!(
            publisher.run(&format!("EVAL {script} 1 {HIGH_SLOT_TAG} {text}")),
            Value::Int(1)
        );
        assert!(format_reply(&subscriber.reply().unwrap()).contains(text));
    }

    for (failing, tag) in [(0, LOW_SLOT_TAG), (1, HIGH_SLOT_TAG)] {
        let is_leader = |node: &usize| cluster.raft_field(*node, "raft_role") == "leader";
        let leader = cluster.poll_until_some("a leader", |_| {
            groups[failing].iter().copied().find(is_leader)
        });
        let origins = Vec::from_iter(
            groups[1 - failing]
                .iter()
                .filter(|node| cluster.is_running(**node)),
        );
        let (acknowledged, stopping) = (AtomicU64::new(0), AtomicBool::new(false));
        std::thread::scope(|scope| {
            let _stop = StopOnDrop(&stopping);
            let (acknowledged, stopping) = (&acknowledged, &stopping);
            for (number, node) in origins.iter().cycle().take(6).enumerate() {
                let connection = cluster.connect(**node);
                scope.spawn(move || {
                    count_up(
                        connection,
                        &format!("{tag}{number}"),
                        acknowledged,
                        stopping,
                    )
                });
            }
            let connection = cluster.connect(*origins[0]);
            scope.spawn(move || reconfigure(connection, stopping));
            await_writes(acknowledged);
            match failing {
                0 => cluster.kill(leader),
                _ => cluster.pause(leader),
            }
            await_writes(acknowledged);
        });
    }
}
