//! Node 0 cannot reach node 1, and its tombstones exceed their budget.

use super::*;

/// Enough for about 150 tombstones.
const BUDGET_BYTES: usize = 20_000;

struct Outage {
    cluster: TestCluster,
    /// What node 0 knows.
    progress: PeerProgress,
}

impl Outage {
    /// Both nodes get the writes `early` in good time, and `late` at the last moment. Node 0 notices the outage three
    /// seconds later.
    fn after(early: &[&str], late: &[&str]) -> Outage {
        let mut cluster = TestCluster::new(&[1, 1]);
        early.iter().for_each(|line| drop(cluster.run(0, line)));
        cluster.now_ms += 5000;
        cluster.sync_until_converged();
        let received_until = Stamp::from_unix_ms(cluster.now_ms);
        cluster.now_ms += 50;
        late.iter().for_each(|line| drop(cluster.run(0, line)));
        cluster.push_changes(|| false);
        cluster.now_ms += 50;
        let progress = PeerProgress {
            compared_until: cluster.nodes[0].compared_until(1),
            compared_with_reachable: Stamp::INFINITY,
            received_until,
            outage_start: Stamp::from_unix_ms(cluster.now_ms + 3000),
            delivered_to_reachable: Stamp::INFINITY,
            ..PeerProgress::default()
        };
        Outage { cluster, progress }
    }

    /// Runs the commands `count` times on node 0, once per ms, with a number for `#`. Then it collects. Returns how
    /// many tombstones are left.
    fn churn(&mut self, commands: &[&str], count: usize) -> usize {
        let cluster = &mut self.cluster;
        for n in 0..count {
            cluster.now_ms += 1;
            for command in commands {
                cluster.run(0, &command.replace('#', &n.to_string()));
            }
        }
        cluster.now_ms += 5000;
        let node = &mut cluster.nodes[0];
        node.replicas[0].expire(cluster.now_ms, &mut 100_000, EventSet::NONE);
        for _ in 0..60 {
            node.replicas[0].set_tombstone_budget(BUDGET_BYTES, false);
            node.collect(self.progress, cluster.now_ms);
        }
        node.replicas[0].stats().tombstones
    }

    fn watermark(&self) -> Stamp {
        self.cluster.purge_watermark(0)
    }

    /// Returns node 0.
    fn heal_and_expect(mut self, expected: &[(&str, Option<&str>)]) -> Node {
        self.cluster.nodes[0].replicas[0].set_peer_progress(PeerProgress::default());
        // What was pushed during the outage is lost.
        (0..2).for_each(|node| drop(self.cluster.take_changes(node)));
        self.cluster.sync_until_converged();
        for (key, value) in expected {
            for node in 0..2 {
                let found = self.cluster.get(node, key);
                assert_eq!(found.as_deref(), *value, "{key} on {node}");
            }
        }
        self.cluster.nodes.swap_remove(0)
    }
}

#[test]
fn expired_keys_make_room_before_deleted_ones() {
    let mut outage = Outage::after(&[], &[]);
    assert_eq!(outage.churn(&["del few#"], 50), 50);
    let left = outage.churn(&["set brief# 1 px 10"], 2000);
    assert!((50..160).contains(&left), "{left}");
    outage.cluster.run(1, "set other v");
    outage.heal_and_expect(&[("other", Some("v"))]);
}

/// The flood begins before the outage is noticed.
#[test]
fn a_flood_of_deletes_neither_loses_a_write_nor_revives_a_key() {
    for flood in [&["del x#"][..], &["set x# v", "del x#"]] {
        for count in [1000, 6000] {
            let mut outage = Outage::after(&["set early v", "incrby hits 100"], &["set late v"]);
            outage.cluster.run(1, "set first v");
            for key in ["early", "hits", "late"] {
                outage.cluster.run(0, &format!("del {key}"));
            }
            let left = outage.churn(flood, count);
            assert!(left < 160, "{flood:?}: {left}");
            for line in ["set last v", "expire early 3600", "incr hits"] {
                outage.cluster.run(1, line);
            }
            outage.heal_and_expect(&[
                ("first", Some("v")),
                ("last", Some("v")),
                ("hits", Some("1")),
                ("early", None),
                ("late", None),
            ]);
        }
    }
}

/// The other node has them all, but node 0 cannot know that.
#[test]
fn keys_from_the_start_of_an_outage_stay_deleted_without_their_tombstones() {
    let sets = Vec::from_iter((0..1000).map(|n| format!("set late{n} v")));
    let mut lines = Vec::from_iter(sets.iter().map(String::as_str));
    lines.push("incrby hits 100");
    let mut outage = Outage::after(&[], &lines);
    outage.cluster.run(1, "set unsent v");
    outage.cluster.run(0, "del hits");
    assert_eq!(outage.churn(&["del late#"], 1000), 0);
    for line in ["expire late0 3600", "set late1 again", "incr hits"] {
        outage.cluster.run(1, line);
    }
    let gone = Vec::from_iter((2..1000).map(|n| format!("late{n}")));
    let mut expected = Vec::from_iter(gone.iter().map(|key| (key.as_str(), None)));
    expected.extend([("late0", None), ("late1", Some("again"))]);
    expected.extend([("unsent", Some("v")), ("hits", Some("1"))]);
    let mut node = outage.heal_and_expect(&expected);
    assert!(node.replicas[0].filter_bytes() > 0);
    let progress = PeerProgress {
        compared_until: node.compared_until(1),
        ..PeerProgress::default()
    };
    node.replicas[0].set_peer_progress(progress);
    assert_eq!(node.replicas[0].filter_bytes(), 0);
}

#[test]
fn a_node_that_loads_the_filter_refuses_only_the_deleted_keys() {
    let sets = Vec::from_iter((0..1000).map(|n| format!("set late{n} v")));
    let mut outage = Outage::after(&[], &Vec::from_iter(sets.iter().map(String::as_str)));
    outage.cluster.now_ms -= 60;
    outage.cluster.run(1, "set unsent v");
    outage.cluster.now_ms += 60;
    assert_eq!(outage.churn(&["del late#"], 1000), 0);
    let source = std::mem::replace(&mut outage.cluster.nodes[0], Node::new(3));
    let [loaded, source] = [&outage.cluster.nodes[0], &source].map(|node| &node.replicas[0]);
    (loaded.collector.deleted_keys).merge_all(&source.collector.deleted_keys);
    let gone = Vec::from_iter((0..1000).map(|n| format!("late{n}")));
    let mut expected = Vec::from_iter(gone.iter().map(|key| (key.as_str(), None)));
    expected.push(("unsent", Some("v")));
    outage.heal_and_expect(&expected);
}

#[test]
fn no_tombstone_is_dropped_until_all_members_can_exchange_their_stand_ins() {
    let sets = Vec::from_iter((0..1000).map(|n| format!("set late{n} v")));
    let mut outage = Outage::after(&[], &Vec::from_iter(sets.iter().map(String::as_str)));
    outage.cluster.nodes[0].replicas[0].peers_read_history = false;
    assert_eq!(outage.churn(&["del late#"], 1000), 1000);
}

#[test]
fn the_watermark_stands_in_for_the_tombstones_of_old_keys_only_with_a_quorum() {
    let sets = Vec::from_iter((0..1000).map(|n| format!("set old{n} v")));
    for (lacks_quorum, left) in [(false, 0), (true, 1000)] {
        let mut outage = Outage::after(&Vec::from_iter(sets.iter().map(String::as_str)), &[]);
        outage.progress.lacks_quorum = lacks_quorum;
        outage.cluster.run(1, "set alone v");
        outage.churn(&[], 0);
        // The tombstone must remember the old data, not this.
        outage.churn(&["set old# new"], 1000);
        assert_eq!(outage.churn(&["del old#"], 1000), left);
        assert_eq!(outage.watermark() == Stamp::default(), lacks_quorum);
        outage.cluster.run(1, "set unseen v");
        assert_eq!(outage.churn(&["del unseen"], 1), left + 1);
        outage.heal_and_expect(&[
            ("alone", Some("v")),
            ("unseen", None),
            ("old0", None),
            ("old999", None),
        ]);
    }
}

#[test]
fn a_node_that_restarted_empty_refuses_none_of_the_old_data() {
    let mut outage = Outage::after(&["set old v", "incrby hits 7"], &[]);
    outage.cluster.nodes[0] = Node::new(1);
    (
        outage.progress.compared_until,
        outage.progress.received_until,
    ) = (Stamp(0), Stamp(1));
    assert!(outage.churn(&["set x# v", "del x#"], 6000) < 160);
    outage.heal_and_expect(&[("old", Some("v")), ("hits", Some("7"))]);
}

#[test]
fn a_node_that_restarted_keeps_the_effect_of_the_tombstones_that_it_loaded() {
    let sets = Vec::from_iter((0..1000).map(|n| format!("set old{n} v")));
    let mut outage = Outage::after(&Vec::from_iter(sets.iter().map(String::as_str)), &[]);
    outage.cluster.now_ms += 10;
    outage.churn(&[], 0);
    (0..1000).for_each(|n| drop(outage.cluster.run(0, &format!("del old{n}"))));
    let tombstones = outage.cluster.take_changes(0);
    outage.cluster.nodes[0] = Node::new(1);
    outage.cluster.merge_into_node(1, 0, &tombstones);
    assert_eq!(outage.churn(&[], 0), 0);
    outage.heal_and_expect(&[("old0", None), ("old999", None)]);
}

/// Node 0 was away when the others got `old`. Node 2 knows that node 1 has it, and is lost.
#[test]
fn a_node_that_never_had_the_data_learns_that_its_tombstone_is_needed() {
    for (deleter, has_dropped_it) in [(2, false), (0, false), (0, true)] {
        let mut outage = Outage::after(&[], &[]);
        let cluster = &mut outage.cluster;
        cluster.nodes.push(Node::new(2));
        cluster.now_ms += 10_000;
        cluster.run(2, "set old v");
        let records = cluster.take_changes(2);
        cluster.merge_into_node(2, 1, &records);
        let progress = PeerProgress {
            outage_start: Stamp::from_unix_ms(cluster.now_ms + 3000),
            ..outage.progress
        };
        cluster.nodes[2].collect(progress, cluster.now_ms);
        cluster.now_ms += 10_000;
        cluster.run(deleter, "del old");
        let records = cluster.take_changes(deleter);
        cluster.merge_into_node(deleter, 2 - deleter, &records);
        if has_dropped_it {
            assert!(outage.churn(&["del x#"], 1000) < 160);
        }
        outage.cluster.run_anti_entropy(0, 2);
        outage.cluster.nodes.pop();
        assert!(outage.churn(&["del y#"], 1000) < 160);
        outage.heal_and_expect(&[("old", None)]);
    }
}

/// Node 0 has had only the first version. Node 2 knows that node 1 has the second, and is lost.
#[test]
fn nodes_agree_on_the_newest_data_that_an_unreachable_member_may_have() {
    let sets = Vec::from_iter((0..1000).map(|n| format!("set old{n} v")));
    let mut outage = Outage::after(&Vec::from_iter(sets.iter().map(String::as_str)), &[]);
    outage.churn(&[], 0);
    let cluster = &mut outage.cluster;
    cluster.nodes.push(Node::new(1));
    sets.iter().for_each(|line| drop(cluster.run(2, line)));
    let records = cluster.take_changes(2);
    cluster.merge_into_node(2, 1, &records);
    let progress = PeerProgress {
        outage_start: Stamp::from_unix_ms(cluster.now_ms + 3000),
        ..outage.progress
    };
    cluster.nodes[2].collect(progress, cluster.now_ms);
    cluster.now_ms += 10_000;
    (0..1000).for_each(|n| drop(cluster.run(0, &format!("del old{n}"))));
    let records = cluster.take_changes(0);
    cluster.merge_into_node(0, 2, &records);
    cluster.run_anti_entropy(0, 2);
    cluster.nodes.pop();
    assert_eq!(outage.churn(&[], 0), 0);
    outage.heal_and_expect(&[("old0", None), ("old999", None)]);
}

#[test]
fn tombstones_that_await_reachable_members_are_a_backlog() {
    for has_outage in [false, true] {
        for command in ["del x#", "set x# v px 1"] {
            let mut outage = Outage::after(&[], &[]);
            if !has_outage {
                outage.progress.outage_start = Stamp(0);
            }
            outage.progress.compared_with_reachable = outage.progress.compared_until;
            outage.progress.delivered_to_reachable = outage.progress.compared_until;
            assert_eq!(outage.churn(&[command], 6000), 6000);
            let collector = &outage.cluster.nodes[0].replicas[0].collector;
            assert!(collector.backlog_bytes() > 30 * BUDGET_BYTES, "{command}");
        }
    }
}

#[test]
fn tombstones_that_no_comparison_would_free_ask_for_none() {
    let sets = Vec::from_iter((0..1000).map(|n| format!("set old{n} v")));
    let mut outage = Outage::after(&Vec::from_iter(sets.iter().map(String::as_str)), &[]);
    outage.progress.lacks_quorum = true;
    assert_eq!(outage.churn(&["del old#"], 1000), 1000);
    let collector = &outage.cluster.nodes[0].replicas[0].collector;
    assert!(!collector.needs_comparison());
    assert_eq!(collector.backlog_bytes(), 0);
}

#[test]
fn keys_that_are_evicted_or_flushed_in_an_outage_leave_nothing_behind() {
    for is_flush in [false, true] {
        let mut outage = Outage::after(&[], &[]);
        outage.churn(&[], 0);
        outage.churn(&["del x#", "set x# v"], 1000);
        let cluster = &mut outage.cluster;
        let exposed = |cluster: &TestCluster| {
            cluster.nodes[0].replicas[0].metadata_by_db[0]
                .exposed_keys
                .len()
        };
        assert_eq!(exposed(cluster), 1000);
        match is_flush {
            true => cluster.flush(0),
            false => {
                cluster.nodes[0].replicas[0].raise_floor(0, Stamp::from_unix_ms(cluster.now_ms))
            }
        }
        cluster.sweep();
        assert_eq!(exposed(cluster), 0);
    }
}

#[test]
fn evicting_old_keys_frees_memory_without_a_quorum() {
    let sets = Vec::from_iter((0..1000).map(|n| format!("set old{n} v ex 1000")));
    let mut outage = Outage::after(&Vec::from_iter(sets.iter().map(String::as_str)), &[]);
    outage.progress.lacks_quorum = true;
    outage.churn(&[], 0);
    let cluster = &mut outage.cluster;
    cluster.run(0, "set old0 new ex 1000");
    cluster.run(1, "persist old1");
    cluster.nodes[0].replicas[0].evict(u64::MAX, true, cluster.now_ms, EventSet::NONE);
    assert!(outage.churn(&[], 0) < 160);
    outage.heal_and_expect(&[("old0", None), ("old1", Some("v"))]);
}

#[test]
fn keys_that_were_delivered_since_the_last_comparison_expire_without_a_trace() {
    let sets = Vec::from_iter((0..1000).map(|n| format!("set new{n} v px 4000")));
    let sets = Vec::from_iter(sets.iter().map(String::as_str));
    let mut outage = Outage::after(&["set replaced old"], &sets);
    outage.progress.lacks_quorum = true;
    outage.progress.delivered_to_all = Stamp::from_unix_ms(outage.cluster.now_ms);
    outage.cluster.run(0, "set replaced new px 1");
    assert!(outage.churn(&[], 0) < 160);
    outage.heal_and_expect(&[("new0", None), ("replaced", None)]);
}

#[test]
fn the_size_of_the_filter_does_not_depend_on_the_shard_count() {
    for shards in [1, 3] {
        let replica = &mut Node::new(shards).replicas[0];
        replica.set_tombstone_budget(1 << 20, false);
        replica.set_peer_progress(PeerProgress::default());
        let filter = &replica.collector.deleted_keys;
        filter.insert(0, replica.hasher.hash(b"key"), Stamp(1));
        assert_eq!(filter.bytes(), 1 << 18);
    }
}

#[test]
fn without_a_quorum_the_newest_deletes_of_missing_keys_have_their_effect() {
    let mut outage = Outage::after(&["set old v"], &[]);
    outage.progress.lacks_quorum = true;
    outage.cluster.run(1, "set unseen v");
    outage.cluster.run(0, "del old");
    assert!(outage.churn(&["del x#"], 1000) < 160);
    // The budget is exceeded when the delete arrives.
    for n in 0..1000 {
        outage.cluster.now_ms += 1;
        outage.cluster.run(0, &format!("del y{n}"));
    }
    outage.cluster.nodes[0].replicas[0].set_tombstone_budget(BUDGET_BYTES, false);
    assert!(outage.churn(&["del unseen"], 1) < 160);
    assert_eq!(outage.watermark(), Stamp::default());
    outage.heal_and_expect(&[("old", None), ("unseen", None)]);
}

/// Otherwise two nodes would keep handing each other what they have dropped.
#[test]
fn a_dropped_tombstone_is_not_fetched_again() {
    let mut outage = Outage::after(&[], &[]);
    (0..1000).for_each(|n| drop(outage.cluster.run(0, &format!("del x{n}"))));
    let records = outage.cluster.take_changes(0);
    assert_eq!(outage.churn(&[], 0), 0);
    outage.cluster.merge_into_node(1, 0, &records);
    assert_eq!(outage.cluster.nodes[0].replicas[0].stats().tombstones, 0);
}
