//! A cluster that is bootstrapped with several Raft groups, and failures of whole groups.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate::base::limits::VERSION_POLL_MS;
use quorate::storage::log::meta::MetaStore;

use quorate::catalog::version::NEWEST;

use super::scope::GROUP_SCOPE;
use super::{
    await_groups, bootstrap_groups, expect_replies, group_nodes, split_command, split_off,
};
use crate::kit::{Cluster, command, eventually, format_reply, ok};

#[test]
fn nine_nodes_form_three_groups_that_fail_independently() {
    // One key in each group.
    const KEYS: [&str; 3] = ["b", "c", "a"];
    let mut cluster = Cluster::on_loopback(9, GROUP_SCOPE);
    let zone_of = |node: usize| format!("zone{}", node / 3);
    bootstrap_groups(&mut cluster, 3, zone_of);
    let groups = [0, 5461, 10922].map(|slot| group_nodes(&cluster, slot));
    for (nodes, key) in groups.iter().zip(KEYS) {
        let zones: BTreeSet<String> = nodes.iter().map(|node| zone_of(*node)).collect();
        assert_eq!((nodes.len(), zones.len()), (3, 3), "{groups:?}");
        assert_eq!(cluster.try_run(8, &format!("SET {key} 1")), Some(ok()));
        assert_eq!(
            format_reply(&cluster.try_run(nodes[0], "KEYS *").unwrap()),
            format!("[{key}]")
        );
    }

    // The first group loses its quorum. Only its slots become unavailable, along with changes to the catalog (users,
    // functions and settings), which all groups share and the first group owns.
    groups[0][1..].iter().for_each(|node| cluster.kill(*node));
    let [mut waiting, mut changing, mut serving] = [(); 3].map(|()| cluster.connect(groups[1][0]));
    eventually("CLUSTER INFO reports the failed slots", || {
        format_reply(&serving.run("CLUSTER INFO")).contains("cluster_slots_fail:5461")
    });
    waiting.send(&command(&["INCR", "b"])).unwrap();
    changing
        .send(&command(&["ACL", "SETUSER", "late"]))
        .unwrap();
    expect_replies(&mut serving, &[("INCR c", ":2"), ("INCR a", ":2")]);
    expect_replies(&mut cluster.connect(groups[0][0]), &[("INCR a", ":3")]);
    for connection in [&mut waiting, &mut changing] {
        assert_eq!(
            format_reply(&connection.reply().unwrap()),
            "-CLUSTERDOWN no leader is known for slots 0-5460"
        );
    }

    // A group that was down receives the catalog changes it missed. A wiped node rejoins its group.
    let peers = cluster.peers(9);
    let start = |cluster: &mut Cluster, node: usize| {
        cluster.start(
            node,
            &[
                "--cluster-peers",
                &peers,
                "--groups",
                "3",
                "--zone",
                &zone_of(node),
            ],
        );
    };
    groups[0][1..]
        .iter()
        .for_each(|node| start(&mut cluster, *node));
    groups[2].iter().for_each(|node| cluster.kill(*node));
    eventually("a catalog change is accepted", || {
        serving
            .run("ACL SETUSER missed")
            .is_error("UNCERTAIN the users have changed")
    });
    cluster.wipe(groups[2][0]);
    groups[2].iter().for_each(|node| start(&mut cluster, *node));
    await_groups(&cluster, 3);
    assert_eq!(group_nodes(&cluster, 10922), groups[2]);
    eventually("the restarted group has the new user", || {
        format_reply(&cluster.try_run(groups[2][0], "ACL USERS").unwrap()) == "[default missed]"
    });
    expect_replies(
        &mut cluster.connect(groups[2][0]),
        &[("GET a", "3"), ("GET b", "1"), ("GET c", "2")],
    );
    for output in (0..9).map(|node| cluster.output(node)) {
        assert!(!output.contains(r#"ignoring "groups"#), "{output}");
    }
}

#[test]
fn a_node_warns_if_its_cluster_was_initialized_without_its_groups() {
    let mut cluster = Cluster::on_loopback(2, &[]);
    cluster.start(0, &[]);
    let first = cluster.address(0);
    cluster.start(1, &["--join", &first, "--groups", "2"]);
    eventually("the node logs the ignored setting", || {
        cluster.output(1).contains(r#"ignoring "groups 2""#)
    });
}

#[test]
fn a_forced_recovery_of_one_group_does_not_affect_the_other_group() {
    let mut cluster = Cluster::on_loopback(4, &[]);
    bootstrap_groups(&mut cluster, 2, |_| "one".into());
    let (first, second) = (group_nodes(&cluster, 0)[0], group_nodes(&cluster, 8192));
    expect_replies(&mut cluster.connect(first), &[("SET a 1", "OK")]);
    second.iter().for_each(|node| cluster.kill(*node));
    let ended = cluster.run_to_exit(second[0], &["--cluster-recover", "--yes"]);
    assert!(ended.status.success(), "{}", ended.output);
    cluster.start(second[0], &[]);
    await_groups(&cluster, 2);
    expect_replies(&mut cluster.connect(first), &[("INCR a", ":2")]);
    expect_replies(&mut cluster.connect(second[0]), &[("INCR b", ":1")]);
}

/// If one group raised its cluster version early, it would reject connections with the nodes of other groups that are
/// not upgraded yet.
#[test]
fn no_group_raises_its_cluster_version_before_all_nodes_are_upgraded() {
    let old = Some(("QUORATE_SPEAKS", "2"));
    let mut cluster = Cluster::on_loopback(4, &[]);
    cluster.start_with_env_var(0, &[], old);
    let first = cluster.address(0);
    for node in 1..4 {
        cluster.start_with_env_var(node, &["--join", &first, "--join-as", "learner"], old);
    }
    let mut connection = cluster.connect(0);
    let split = split_command(&cluster, 1..4, "SLOT 8192");
    eventually("the split succeeds", || connection.run(&split) == ok());
    await_groups(&cluster, 2);
    let upgrade = |cluster: &mut Cluster, node| {
        cluster.stop(node);
        cluster.start(node, &[]);
        await_groups(cluster, 2);
    };
    let versions = |cluster: &Cluster| {
        [0, 1, 2, 3].map(|node| cluster.raft_number(node, "raft_cluster_version"))
    };

    (0..3).for_each(|node| upgrade(&mut cluster, node));
    std::thread::sleep(Duration::from_millis(2 * VERSION_POLL_MS));
    assert_eq!(versions(&cluster), [2; 4]);
    eventually("the old node reaches the upgraded group", || {
        cluster.try_run(3, "SET b 1") == Some(ok())
    });

    upgrade(&mut cluster, 3);
    eventually("the first group is at the newest cluster version", || {
        versions(&cluster)[0] == u64::from(NEWEST)
    });
    eventually("a setting of version 3 is accepted", || {
        cluster.try_run(0, "CONFIG SET min-durability all") == Some(ok())
    });
    eventually(
        "the other group to have the version and the setting",
        || {
            versions(&cluster) == [u64::from(NEWEST); 4]
                && cluster.info_field(3, "server", "durability") == "all"
        },
    );
}

#[test]
fn a_cluster_whose_id_was_lost_with_its_bootstrap_node_can_split() {
    let mut cluster = Cluster::on_loopback(4, &[]);
    cluster.bootstrap(3);
    let id_of = |cluster: &Cluster, node| cluster.raft_field(node, "raft_cluster_id");
    let is_known = |id: &String| id.bytes().any(|digit| digit != b'0');
    let await_id = |cluster: &Cluster| {
        cluster.poll_until_some("all nodes have the same cluster id", |cluster| {
            let mut ids: BTreeSet<String> = (0..3).map(|node| id_of(cluster, node)).collect();
            ids.pop_first().filter(|id| ids.is_empty() && is_known(id))
        })
    };
    let erase_id = |cluster: &mut Cluster, count: usize| {
        (0..3).for_each(|node| cluster.kill(node));
        for node in 0..count {
            let meta = MetaStore::open(&cluster.directory(node).join("meta")).unwrap();
            drop(meta.put("cluster-id", vec![0; 8]));
        }
        (0..count).for_each(|node| cluster.start(node, &[]));
        cluster.await_writable_voters(count);
    };
    let first = await_id(&cluster);

    // The member that is down may still have the cluster id, so the leader must not generate a new one. The sleep gives
    // the leader time to try to query that member.
    erase_id(&mut cluster, 2);
    std::thread::sleep(Duration::from_secs(2));
    cluster.start(2, &[]);
    assert_eq!(await_id(&cluster), first);

    erase_id(&mut cluster, 3);
    assert_ne!(await_id(&cluster), first);
    split_off(&mut cluster, 3..4, 8192);
    assert_eq!(cluster.try_run(0, "SET a 1"), Some(ok()));
}
