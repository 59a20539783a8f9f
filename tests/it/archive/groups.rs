//! Restores of a partitioned cluster: within splits, moves and transactions, and of some slots.

use serde_json::Value as Json;

use crate::groups::moves::move_slots;
use crate::groups::{
    await_groups, await_reply, expect_exit, kill_and_wipe, recover, run_tool, split_off,
};
use crate::kit::{Cluster, build_clock_shift_library, bulk, eventually, format_reply, ok, program};

use super::{Archive, quiet_point};

fn before(entry: &Json) -> String {
    format!(
        "--group {} --before-index {}",
        entry["group"], entry["index"]
    )
}

/// Node 0 will have the key `b`, and node 1 the key `a`.
fn start_with_keys(archive: &Archive) -> Cluster {
    let mut cluster = Cluster::on_loopback(2, &archive.args());
    cluster.start(0, &["--keyspace-scope", "cluster"]);
    await_reply(&cluster, 0, "MSET a 0 b 0", "OK");
    await_reply(&cluster, 0, "SAVE", "OK");
    cluster
}

#[test]
fn a_cut_within_a_split_or_a_move_has_every_key_once() {
    let archive = Archive::new();
    let mut cluster = start_with_keys(&archive);
    split_off(&mut cluster, 1..2, 8192);
    move_slots(&cluster, 1, "8192 16383 TO 0");
    archive.catch_up(2);
    let steps = archive.log("--command __give,__move,__take");
    assert!(steps.len() >= 8, "{steps:?}");
    for (number, step) in steps.iter().enumerate() {
        let exit = archive.restore_into(
            &archive.scratch.path().join(number.to_string()),
            &before(step),
        );
        expect_exit(&exit, 0, &["\n2 keys restored"]);
    }
    archive.expect_refusal("--before-index 5", &["add --group"]);

    // The archive of a retired group ends, and is not missed.
    await_reply(&cluster, 0, "RAFT RETIRE 8192", "OK");
    cluster.kill(1);
    await_reply(&cluster, 0, "SET a later", "OK");
    archive.catch_up(1);
    assert_eq!(
        archive.restore("--until latest", 1).connection.run("GET a"),
        bulk("later")
    );
}

#[test]
fn a_transaction_over_groups_is_restored_whole_or_not_at_all_despite_clock_skew() {
    for skew_s in [-1, 0, 1] {
        let archive = Archive::new();
        let mut cluster = start_with_keys(&archive);
        split_off(&mut cluster, 1..2, 8192);
        archive.catch_up(2);
        cluster.stop(1);
        std::thread::sleep(std::time::Duration::from_millis(if skew_s < 0 {
            1500
        } else {
            0
        }));
        let library = build_clock_shift_library(archive.scratch.path(), skew_s);
        cluster.start_with_env_var(1, &[], Some(("LD_PRELOAD", library.to_str().unwrap())));
        await_groups(&cluster, 2);
        assert_eq!(cluster.connect(0).run("MSET a 1 b 1"), ok());
        let end_ms = quiet_point() + 1000;
        eventually("both clocks", || {
            archive
                .log("")
                .iter()
                .all(|range| range["until_ms"].as_u64() > Some(end_ms))
        });
        let steps = [
            archive.log("--command mset").split_off(1),
            archive.log("--command __finish"),
        ]
        .concat();
        assert_eq!(steps.len(), 3, "{steps:?}");
        // Two of these include only one side's steps if the clocks differ.
        let values = Vec::from_iter(steps.iter().map(|step| {
            let reply = archive
                .restore(&format!("--until {}", step["time_ms"]), 1)
                .connection
                .run("MGET a b");
            assert_eq!(
                reply.elements()[0],
                reply.elements()[1],
                "skew {skew_s}, at {step}"
            );
            reply.elements()[0].text()
        }));
        assert_eq!(values[1], "1", "skew {skew_s}: prepared and decided");
        assert!(skew_s == 0 || values[0] == "0", "skew {skew_s}: {values:?}");
    }
}

/// Restarts `node` with its clock an hour ahead.
fn set_clock_ahead(archive: &Archive, cluster: &mut Cluster, node: usize) {
    archive.catch_up(2);
    cluster.stop(node);
    let library = build_clock_shift_library(archive.scratch.path(), 3600);
    cluster.start_with_env_var(node, &[], Some(("LD_PRELOAD", library.to_str().unwrap())));
    await_groups(cluster, 2);
}

#[test]
fn no_skew_divides_a_transaction_or_a_move() {
    for (node, is_move) in [(0, false), (1, false), (0, true), (1, true)] {
        let archive = Archive::new();
        let mut cluster = start_with_keys(&archive);
        split_off(&mut cluster, 1..2, 8192);
        set_clock_ahead(&archive, &mut cluster, node);
        if is_move {
            move_slots(&cluster, 0, "3300 3300 TO 8192");
        }
        // After the move, `f` is the only one of these keys in the first group.
        assert_eq!(cluster.connect(0).run("MSET a 1 b 1 f 1"), ok());
        let until = format!("--until {}", quiet_point());
        archive.catch_up(2);
        let reply = archive.restore(&until, 3).connection.run("MGET a b");
        assert_eq!(
            reply.elements(),
            [bulk("0"), bulk("0")],
            "node {node}, {is_move}"
        );
    }
}

#[test]
fn no_skew_divides_a_transaction_whose_decider_is_retired() {
    let archive = Archive::new();
    let mut cluster = Cluster::on_loopback(3, &archive.args());
    cluster.start(0, &["--keyspace-scope", "cluster"]);
    await_reply(&cluster, 0, "MSET a 0 b 0", "OK");
    split_off(&mut cluster, 1..2, 12000);
    split_off(&mut cluster, 2..3, 8192);
    archive.catch_up(3);
    cluster.stop(0);
    let library = build_clock_shift_library(archive.scratch.path(), 3600);
    cluster.start_with_env_var(0, &[], Some(("LD_PRELOAD", library.to_str().unwrap())));
    await_groups(&cluster, 3);
    assert_eq!(cluster.connect(0).run("MSET a 1 b 1"), ok());
    move_slots(&cluster, 0, "12000 16383 TO 8192");
    archive.catch_up(3);
    await_reply(&cluster, 0, "RAFT RETIRE 12000", "OK");
    cluster.kill(1);
    let until = format!("--until {}", quiet_point());
    archive.catch_up(2);
    archive.expect_refusal(&until, &["no archived group has slots 12000-16383"]);
}

#[test]
fn a_transaction_whose_first_part_is_not_archived_is_left_out() {
    let archive = Archive::new();
    let mut cluster = start_with_keys(&archive);
    split_off(&mut cluster, 1..2, 8192);
    archive.catch_up(2);
    cluster.stop(0);
    let library = build_clock_shift_library(archive.scratch.path(), 4);
    cluster.start_with_env_var(0, &[], Some(("LD_PRELOAD", library.to_str().unwrap())));
    await_groups(&cluster, 2);
    archive.catch_up(2);
    await_reply(&cluster, 0, "CONFIG SET archive-every 1h", "OK");
    quiet_point();
    assert_eq!(cluster.connect(0).run("MSET a 1 b 1"), ok());
    cluster.kill(0);
    cluster.stop(1);
    let reply = archive
        .restore("--until latest", 1)
        .connection
        .run("MGET a b");
    assert_eq!(reply.elements()[0], reply.elements()[1]);
}

#[test]
fn a_flush_of_all_groups_is_undone_and_a_lost_group_is_replaced() {
    let archive = Archive::new();
    let mut cluster = start_with_keys(&archive);
    split_off(&mut cluster, 1..2, 8192);
    await_reply(&cluster, 1, "FLUSHALL", "OK");
    await_reply(&cluster, 0, "MSET a 1 b 1", "OK");
    archive.catch_up(2);
    let flushes = archive.log("--command flushall");
    assert_eq!(flushes.len(), 2);
    let mut restored = archive.restore(&before(&flushes[0]), 3);
    assert_eq!(
        restored.connection.run("MGET a b").elements(),
        [bulk("0"), bulk("0")]
    );
    assert!(format_reply(&restored.connection.run("INFO cluster")).contains("cluster_groups:1"));

    kill_and_wipe(&mut cluster, &[1]);
    let down = format!("--until {}", quiet_point());
    archive.catch_up(1);
    archive.expect_refusal(
        &down,
        &["group 8192 cannot be restored", "The nearest is --until"],
    );
    let partial = archive.restore_into(
        &archive.scratch.path().join("partial"),
        &format!("{down} --allow-partial"),
    );
    expect_exit(&partial, 0, &["\n1 keys", "slots 8192-16383"]);
    expect_exit(
        &archive.restore_into(cluster.directory(1), "--until latest --slots 8192-16383"),
        0,
        &["\n1 keys"],
    );
    let flags = format!("--as-group 8192 --join {} --yes", cluster.address(0));
    expect_exit(&recover(&mut cluster, 1, &flags), 0, &[]);
    cluster.start(1, &[]);
    await_reply(&cluster, 0, "GET a", "1");
    await_reply(&cluster, 0, "SET a 2", "OK");
    archive.catch_up(2);
    archive.catch_up(2);
    archive.expect_refusal(&down, &["forced recovery", " or --until "]);
    assert_eq!(
        archive
            .restore("--until latest", 1)
            .connection
            .run("MGET a b")
            .elements(),
        [bulk("2"), bulk("1")]
    );
}

/// The recovered node's data may have been salvaged, so the old bases cannot stand for it.
#[test]
fn a_forced_recovery_starts_a_timeline_even_if_the_log_continues_the_archive() {
    let archive = Archive::new();
    let mut cluster = start_with_keys(&archive);
    split_off(&mut cluster, 1..2, 8192);
    archive.catch_up(2);
    cluster.stop(1);
    expect_exit(&recover(&mut cluster, 1, "--as-group 8192 --yes"), 0, &[]);
    cluster.start(1, &[]);
    await_reply(&cluster, 1, "SET a 1", "OK");
    eventually("a new timeline", || {
        cluster.output(1).contains("the archive has a gap")
    });
    // The other group's archive must reach past the start of that timeline.
    archive.catch_up(2);
    archive.catch_up(2);
    assert_eq!(
        archive.restore("--until latest", 3).connection.run("GET a"),
        bulk("1")
    );
}

#[test]
fn a_group_without_archive_dir_is_reported_and_fails_the_restore() {
    let (archive, mut cluster) = (Archive::new(), Cluster::on_loopback(2, &[]));
    cluster.start(0, &archive.args());
    await_reply(&cluster, 0, "SET a 1", "OK");
    split_off(&mut cluster, 1..2, 8192);
    archive.catch_up(1);
    let status = run_tool(&cluster, program(), &["status", &cluster.address(0)]);
    expect_exit(
        &status,
        3,
        &["group 8192: no node that answered has archive-dir"],
    );
    archive.expect_refusal(
        "--until latest",
        &["no archived group has slots 8192-16383"],
    );
}
