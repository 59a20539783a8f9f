//! Ten points in a cluster's life each restore to their export, after all directories are lost.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use crate::groups::moves::move_slots;
use crate::groups::{await_reply, kill_and_wipe, split_off};
use crate::kit::{Cluster, NodeEndpoint, S3Server, SeededRng, eventually, ok};

use super::{Archive, Export, export, quiet_point};

const SCRIPT: &str = "redis.call('hset',KEYS[1],math.random(50),redis.call('time')[2])\
    return(redis.call('rpush',KEYS[2],redis.call('spop',KEYS[3])or'none'))";

/// Writes whose results depend on the entry's time and seed, on key versions, and on each other.
fn write_until(is_done: &AtomicBool, rounds: &AtomicU64, endpoint: &NodeEndpoint, seed: u64) {
    let mut rng = SeededRng::new(seed);
    while !is_done.load(Ordering::Relaxed) {
        let (tag, n) = (
            format!("{{{}}}", rng.pick(&["a", "b", "c", "d"])),
            rng.below(1000u64),
        );
        let lines = format!(
            "SELECT {};WATCH {tag}watched {tag}brief;SADD {tag}set {n} a{n} b{n};SPOP {tag}set;\
             EVAL {SCRIPT} 3 {tag}hash {tag}list {tag}set;MULTI;INCR {tag}watched;SPOP {tag}set;EXEC;\
             SET {tag}brief {n} PX 20 NX;COPY {tag}brief {tag}copy{n};EXPIRE {tag}copy{n} 9000;XADD stream * n {n};\
             LPOP {tag}list;RPUSH {tag}list {n};MSET {n}x 1 {n}y 2;RENAME {n}x renamed",
            n % 2
        );
        let connection = endpoint.open(Duration::from_secs(30));
        let replies =
            connection.and_then(|mut one| one.pipeline(&Vec::from_iter(lines.split(';'))));
        rounds.fetch_add(
            replies.is_ok_and(|replies| !replies[4].is_error("")).into(),
            Ordering::Relaxed,
        );
        std::thread::sleep(Duration::from_millis(15));
    }
}

/// Runs `event` while clients write through three nodes.
fn under_load(cluster: &mut Cluster, seed: u64, event: impl FnOnce(&mut Cluster)) {
    let (is_done, rounds) = (&AtomicBool::new(false), &AtomicU64::new(0));
    let await_rounds = || {
        rounds.store(0, Ordering::Relaxed);
        eventually("writes", || rounds.load(Ordering::Relaxed) >= 6);
    };
    std::thread::scope(|scope| {
        for node in 0..3 {
            let endpoint = cluster.endpoint(node);
            scope.spawn(move || write_until(is_done, rounds, &endpoint, 3 * seed + node as u64));
        }
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            await_rounds();
            event(cluster);
            await_rounds();
        }));
        is_done.store(true, Ordering::Relaxed);
        result.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    });
}

fn ten_points_restore(
    archive: &Archive,
    mut cluster: Cluster,
    mut at_point: impl FnMut(&mut Cluster, u64),
) {
    cluster.bootstrap(3);
    archive.catch_up(1);
    let mut points: Vec<(u64, Export)> = Vec::new();
    for point in 0..10 {
        under_load(&mut cluster, point, |cluster| {
            at_point(cluster, point);
            if point % 3 == 1 {
                (0..3).for_each(|node| assert_eq!(cluster.connect(node).run("SAVE"), ok()));
                let leader = (0..3)
                    .find(|node| cluster.raft_field(*node, "raft_role") == "leader")
                    .unwrap_or(0);
                cluster.kill(leader);
                await_reply(cluster, (leader + 1) % 3, "SET {b}elected 1", "OK");
                cluster.start(leader, &[]);
                await_reply(cluster, leader, "GET {b}elected", "1");
            }
        });
        // Pops whose reply was lost are returned or confirmed in the background.
        let exported = || {
            export(&cluster.address(0), |command| {
                cluster.set_namespace(0, command)
            })
        };
        eventually("a quiet point", || {
            let (before, time_ms) = (exported(), quiet_point());
            // An entry that is stamped before the point may not have committed yet, as when an fsync is slow.
            for tag in ["a", "b", "c", "d"] {
                await_reply(&cluster, 0, &format!("DEL {{{tag}}}missing"), ":0");
            }
            (before == exported())
                .then(|| points.push((time_ms, before)))
                .is_some()
        });
    }
    let nodes = Vec::from_iter(0..cluster.node_count());
    nodes
        .iter()
        .for_each(|node| await_reply(&cluster, *node, "FLUSHALL", "OK"));
    archive.catch_up(nodes.len() - 2);
    assert!(
        archive.log("").iter().all(|range| range["timeline"] == 1),
        "{:?}",
        archive.log("")
    );
    assert!((0..3).all(|node| cluster.raft_number(node, "raft_purged_index") > 0));
    kill_and_wipe(&mut cluster, &nodes);
    for (point, (time_ms, expected)) in points.iter().enumerate() {
        let restored = archive.restore(
            &format!("--until {time_ms} --cores {}", 1 + point % 4),
            2 + point % 3,
        );
        assert!(expected.len() > 10, "point {point}");
        let found = restored.export();
        let mut keys = expected.keys().chain(found.keys());
        if let Some(key) = keys.find(|key| expected.get(*key) != found.get(*key)) {
            let (expected, found) = (expected.get(key), found.get(key));
            panic!(
                "point {point} at {time_ms}, key {key}:\nexpected {expected:?}\nfound {found:?}"
            );
        }
    }
    assert_eq!(
        archive
            .restore("--until latest", 1)
            .connection
            .run("DBSIZE")
            .int(),
        0
    );
}

#[test]
fn ten_points_restore_across_leader_changes_a_split_and_a_move() {
    let archive = Archive::new();
    ten_points_restore(
        &archive,
        Cluster::on_loopback(4, &archive.args()),
        |cluster, point| match point {
            5 => split_off(cluster, 3..4, 8192),
            8 => move_slots(cluster, 0, "3000 4000 TO 8192"),
            _ => {}
        },
    );
}

#[test]
fn ten_points_restore_from_an_s3_server_across_an_outage() {
    let mut archive = Archive {
        location: "s3://bucket/größe 1".into(),
        ..Archive::new()
    };
    let mut cluster = Cluster::on_loopback(3, &archive.args());
    let Some(server) = S3Server::start(&mut cluster) else {
        return;
    };
    archive.prepare = Box::new(cluster.command_hook(0));
    ten_points_restore(&archive, cluster, |cluster, point| {
        let await_status = |status| {
            let has_it =
                |node| cluster.info_field(node, "persistence", "archive_last_status") == status;
            eventually(status, || (0..3).all(has_it));
        };
        // Point 4 kills the leader during the outage.
        match point {
            4 => server.set_reachable(false),
            5 => {
                await_status("err");
                server.set_reachable(true);
                await_status("ok");
            }
            _ => {}
        }
    });
}
