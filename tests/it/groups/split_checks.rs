//! The safety checks of `RAFT SPLIT`, which `FORCE` overrides: reduced redundancy, and recent commands or clients that
//! would behave differently once the slots are divided between Raft groups.

use crate::kit::{Cluster, command, eventually, format_reply, ok};

use super::scope::GROUP_SCOPE;
use super::{add_learners, await_groups, expect_replies, split_command};

/// The commands that `INFO cluster` lists as obstacles to a split. `kind` is `crossslot` (commands that span slots),
/// `pergroup` (commands that would reach only one group) or `slotmap` (commands that read the slot map).
fn commands_blocking_split(cluster: &Cluster, node: usize, kind: &str) -> String {
    cluster.info_field(node, "cluster", &format!("cluster_{kind}_commands"))
}

#[test]
fn a_rejected_split_lists_every_reason() {
    let mut cluster = Cluster::on_loopback(4, GROUP_SCOPE).with_cores(&[2]);
    cluster.bootstrap(3);
    add_learners(&mut cluster, 3..4);
    let follower = (cluster.leader() + 1) % 3;
    let mut client = cluster.connect(follower);
    for line in ["MGET a b", "SCAN 0", "DBSIZE", "CLUSTER SLOTS"] {
        assert!(!client.run(line).is_error(""), "{line}");
    }
    expect_replies(&mut cluster.connect(3), &[("FLUSHALL", "OK")]);
    let refusal = format_reply(&client.run(&split_command(&cluster, 3..4, "")));
    for part in [
        "-ERR the new group would have fewer copies (1 instead of 3); ",
        "tolerate fewer failures (0 instead of 1); ",
        &format!(
            "{} has recently run commands that a partitioned cluster refuses (mget) unless keyspace-scope is cluster, and ",
            cluster.address(follower)
        ),
        "would reach only one group (scan) unless keyspace-scope is cluster, and ",
        "(cluster|slots) unless every node has follower-mode redirect or keyspace-scope is cluster",
        &format!(
            "{} has recently served requests that would reach only one group (flushall)",
            cluster.address(3)
        ),
        ": add FORCE to split anyway",
    ] {
        assert!(refusal.contains(part), "{part}: {refusal}");
    }
    assert_eq!(client.run(&split_command(&cluster, 3..4, "FORCE")), ok());
    await_groups(&cluster, 2);
}

#[test]
fn commands_and_clients_that_block_a_split_are_reported_until_resetstat() {
    let mut cluster = Cluster::on_loopback(
        2,
        &[GROUP_SCOPE, &["--notify-keyspace-events", "KA"]].concat(),
    )
    .with_cores(&[2]);
    cluster.bootstrap(1);
    add_learners(&mut cluster, 1..2);
    let (mut admin, split) = (cluster.connect(1), split_command(&cluster, 1..2, ""));
    for (lines, expected) in [
        (
            &[
                "DBSIZE",
                "INFO",
                "XREAD STREAMS s 0",
                "MULTI",
                "BLPOP q 0",
                "EXEC",
            ][..],
            "",
        ),
        (
            &["KEYS *", "RANDOMKEY", "FLUSHDB"],
            "flushdb,randomkey,keys",
        ),
        (&["MULTI", "SCAN 0", "EXEC"], "all-keys-in-multi"),
        (&["WITH DURABILITY low FLUSHALL"], "flushall"),
        (&["RPUSH q 1", "BLPOP q 0"], "blpop"),
    ] {
        for line in ["CONFIG RESETSTAT"].iter().chain(lines) {
            assert!(!admin.run(line).is_error(""), "{line}");
        }
        assert_eq!(commands_blocking_split(&cluster, 1, "pergroup"), expected);
        assert_eq!(
            cluster.info_field(1, "cluster", "cluster_crossslot_calls"),
            "0"
        );
    }
    assert_eq!(
        cluster.info_field(1, "cluster", "cluster_pergroup_calls"),
        "1"
    );
    admin
        .call(&["EVAL", "return redis.call('KEYS', '*')", "0"])
        .unwrap();
    assert_eq!(commands_blocking_split(&cluster, 1, "crossslot"), "script");

    let mut harmless = cluster.connect(1);
    expect_replies(&mut harmless, &[("PSUBSCRIBE news*", "[psubscribe")]);
    for (words, name) in [
        (&["BLPOP", "q", "0"][..], "blocked-clients"),
        (&["CLIENT", "TRACKING", "ON", "BCAST"], "client-tracking"),
        (&["PSUBSCRIBE", "__key*"], "keyspace-notifications"),
    ] {
        let mut waiting = cluster.connect(1);
        waiting.send(&command(words)).unwrap();
        let mut await_after_reset = |expected: &str| {
            eventually("the expected list after CONFIG RESETSTAT", || {
                admin.run("CONFIG RESETSTAT") == ok()
                    && commands_blocking_split(&cluster, 1, "pergroup") == expected
            });
        };
        await_after_reset(name);
        let refusal = format_reply(&cluster.connect(0).run(&split));
        assert!(
            refusal.contains(&format!(
                "({name}) unless keyspace-scope is cluster: add FORCE"
            )),
            "{refusal}"
        );
        drop(waiting);
        await_after_reset("");
    }

    for line in ["CLUSTER SHARDS", "CLUSTER NODES"] {
        admin.run(line);
    }
    expect_replies(
        &mut admin,
        &[
            (
                &split,
                &format!("-ERR {} has cluster clients", cluster.address(1)),
            ),
            ("CONFIG SET follower-mode redirect", "OK"),
            (&split, "OK"),
        ],
    );
    assert_eq!(
        commands_blocking_split(&cluster, 1, "slotmap"),
        "cluster|nodes,cluster|shards"
    );
}
