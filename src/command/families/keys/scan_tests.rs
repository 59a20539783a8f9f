use std::collections::{BTreeMap, BTreeSet};

use crate::catalog::version;
use crate::command::golden::Fixture;
use crate::net::resp::parse;

const CALL: &str = "EVAL 'return redis.call(unpack(ARGV))' 0";

fn with_keys(mut fixture: Fixture, count: usize) -> Fixture {
    for n in 0..count {
        fixture.run_line(&format!("SET stay:{n} v"));
    }
    fixture
}

fn strings(reply: &[u8]) -> Vec<String> {
    let lines = str::from_utf8(reply).unwrap().split_terminator("\r\n");
    let bulks = lines.filter(|line| !line.starts_with(['*', '$']));
    bulks.map(str::to_string).collect()
}

/// Scans while other keys come and go. Each call goes to the next of `nodes`. Returns the number of calls.
fn check_scan(nodes: &mut [Fixture], prefix: &str, count: usize) -> usize {
    let (mut seen, mut cursor) = (BTreeMap::<String, usize>::new(), "0".to_string());
    for call in 1..10_000 {
        let line = format!("{prefix} SCAN {cursor} COUNT {count} MATCH stay:*");
        let mut keys = strings(&nodes[call % nodes.len()].run_line(&line));
        cursor = keys.remove(0);
        for key in keys {
            *seen.entry(key).or_default() += 1;
        }
        if cursor == "0" {
            assert_eq!(seen.len(), 3000);
            assert!(seen.values().all(|times| *times == 1));
            return call;
        }
        assert!(cursor.parse::<u64>().unwrap() < 1 << 52);
        for node in &mut *nodes {
            node.run_line(&format!("SET new:{call} v"));
            node.run_line(&format!("DEL new:{}", call.saturating_sub(500)));
        }
    }
    panic!("the scan does not end");
}

#[test]
fn a_scan_returns_each_key_once_across_nodes_with_different_shard_counts() {
    for prefix in ["", CALL] {
        for count in [1, 10, 100, 1_000_000] {
            let fixtures = [
                Fixture::new(),
                Fixture::with_shards(3),
                Fixture::with_shards(8),
            ];
            let calls = check_scan(&mut fixtures.map(|one| with_keys(one, 3000)), prefix, count);
            assert!(calls >= 3000 / count.max(8) / 4, "{calls} calls of {count}");
        }
    }
}

#[test]
fn before_version_4_a_scan_visits_one_shard_after_another() {
    for prefix in ["", CALL] {
        let mut fixture = Fixture::with_shards(3);
        fixture.catalog = Fixture::at_version(version::THIRD).catalog;
        let nodes = &mut [with_keys(fixture, 3000)];
        assert_eq!(check_scan(nodes, prefix, 1_000_000), 3);
        check_scan(nodes, prefix, 10);
    }
}

#[test]
fn a_cursor_of_one_shard_restarts_the_scan() {
    let mut fixture = with_keys(Fixture::with_shards(3), 100);
    let cursor = 1 << 40 | 2 << 7 | 2_u64;
    let reply = fixture.run_line(&format!("SCAN {cursor} COUNT 1000"));
    assert_eq!(strings(&reply).len(), 101);
}

#[test]
fn a_script_finds_the_same_keys_in_the_same_order_on_any_node() {
    let mut nodes = [2, 3, 7].map(|shards| with_keys(Fixture::with_shards(shards), 2500));
    // Grow and shrink one node's tables, and keep the others' log positions in step.
    for command in ["SET extra:{} v", "DEL extra:{}"] {
        for n in 0..3000 {
            nodes[0].run_line(&command.replace("{}", &n.to_string()));
            nodes[1..]
                .iter_mut()
                .for_each(|node| _ = node.run_line("DEL none"));
        }
    }
    for call in [
        "KEYS *1*",
        "SCAN 0",
        "SCAN 0 COUNT 700 MATCH *7",
        "RANDOMKEY",
        "DBSIZE",
    ] {
        let line = format!("{CALL} {call}");
        let replies = nodes.each_mut().map(|node| node.run_line(&line));
        assert!(
            replies[0][0] != b'-' && replies.iter().all(|reply| *reply == replies[0]),
            "{call}"
        );
    }
}

#[test]
fn a_scripts_randomkey_reaches_every_unexpired_key() {
    let mut fixture = Fixture::with_shards(3);
    for n in 0..200 {
        fixture.run_line(&format!("SET expired:{n} v PX 1"));
    }
    fixture.now_ms += 10;
    let line = format!("{CALL} RANDOMKEY");
    assert_eq!(fixture.run_line(&line), b"$-1\r\n");
    for count in [1, 40] {
        fixture = with_keys(fixture, count);
        let mut pick = |_| {
            parse(&fixture.run_line(&line))
                .unwrap()
                .as_str()
                .unwrap()
                .to_string()
        };
        let picked = BTreeSet::from_iter((0..20 * count).map(&mut pick));
        assert_eq!(picked, (0..count).map(|n| format!("stay:{n}")).collect());
    }
}
