//! Typed maps: as caches, under contention, and in each layout.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use futures::future::join_all;
use quorate::{Builder, Consistency, Map, Node, Reply, args};

use super::{block_on, builder, poll_once, run, start, start_pair, stop_all};
use crate::kit::eventually;

const HOUR: Duration = Duration::from_secs(3600);

fn as_cache(builder: Builder, policy: &str) -> Builder {
    builder
        .setting("maxmemory", "4mb")
        .setting("maxmemory-policy", policy)
}

/// Inserts 12 MB, and checks that the map stays near `maxmemory` once it has reached that.
fn fill_cache(node: &Node, first_key: u32, write: impl Fn(&Map<u32, String>, u32, String)) {
    let (pages, mut most) = (node.map::<u32, String>("pages"), 0);
    for number in first_key..first_key + 600 {
        write(&pages, number, "x".repeat(20_000));
        let count = pages.len().wait().unwrap();
        most = most.max(count);
        assert!(count >= most / 2, "from {most} entries to {count}");
    }
    eventually("the map fits", || pages.len().wait().unwrap() <= 210);
    assert!(pages.len().wait().unwrap() > 100);
}

#[test]
fn at_maxmemory_a_map_loses_entries_however_it_was_written() {
    let folder = tempfile::tempdir().unwrap();
    let node = start(as_cache(builder(folder.path(), 3), "allkeys-lru"));
    fill_cache(&node, 0, |map, key, page| {
        map.insert_for(&key, &page, HOUR).wait().unwrap()
    });
    run(&node, "FLUSHALL");
    fill_cache(&node, 0, |map, key, page| {
        let insert = map.insert(&key, &page).once(format!("receipt:{key}"), HOUR);
        assert!(insert.wait().unwrap());
    });
    run(&node, "FLUSHALL");
    run(&node, "CONFIG SET maxmemory-policy allkeys-lfu");
    fill_cache(&node, 0, |map, key, page| {
        drop(map.entry(&key).or_insert(page).wait().unwrap())
    });
    run(&node, "FLUSHALL");
    run(&node, "CONFIG SET maxmemory-policy allkeys-random");
    fill_cache(&node, 0, |map, key, page| {
        map.insert_many([(key, page)]).wait().unwrap()
    });

    // The hash is still a map when it comes from a checkpoint, and only plain commands write it.
    run(&node, "SAVE");
    stop_all([node]);
    let node = start(as_cache(builder(folder.path(), 1), "allkeys-lru"));
    fill_cache(&node, 1000, |_, key, page| {
        drop(
            node.execute(args!["HSET", "pages", key, page])
                .wait()
                .unwrap(),
        )
    });
    stop_all([node]);
}

#[test]
fn a_map_of_small_entries_is_evicted_alike_on_every_member() {
    let folder = tempfile::tempdir().unwrap();
    let nodes = start_pair(folder.path(), |builder| {
        as_cache(builder, "allkeys-lru").setting("enable-debug-command", "yes")
    });
    let map = nodes[1].map::<u32, String>("small");
    for batch in 0..100 {
        let entries = (0..1000).map(|number| (batch * 1000 + number, "x".repeat(60)));
        map.insert_many(entries).wait().unwrap();
    }
    eventually("the map fits", || map.len().wait().unwrap() < 60_000);
    assert!(map.len().wait().unwrap() > 15_000);
    eventually("the members agree", || {
        run(&nodes[0], "DEBUG DIGEST") == run(&nodes[1], "DEBUG DIGEST")
    });
    drop(map);
    stop_all(nodes);
}

#[test]
fn an_unused_map_gives_way_to_used_keys_and_a_plain_hash_is_evicted_whole() {
    let folder = tempfile::tempdir().unwrap();
    let node = start(
        as_cache(builder(folder.path(), 1), "allkeys-lfu").setting("maxmemory-samples", "64"),
    );
    let (map, page) = (node.map::<u32, String>("map"), "x".repeat(20_000));
    map.insert_many((0..100).map(|key| (key, &page)))
        .wait()
        .unwrap();
    node.execute(args!["HSET", "plain", "a", page, "b", page, "c", page])
        .wait()
        .unwrap();
    let frequency = run(&node, "OBJECT FREQ map").as_int();
    for key in 0..150 {
        let reads = std::iter::repeat_n(args!["STRLEN", key], 10);
        node.session()
            .execute_all([args!["SET", key, page]].into_iter().chain(reads))
            .wait();
        assert!(matches!(run(&node, "HLEN plain"), Reply::Int(0 | 3)));
    }
    assert!(run(&node, "OBJECT FREQ map").as_int() <= frequency);
    eventually("the map has made room", || map.len().wait().unwrap() < 70);
    stop_all([node]);
}

fn logged_scripts(node: &Node) -> u64 {
    let stats = run(node, "INFO commandstats");
    let lines = stats
        .as_str()
        .unwrap()
        .lines()
        .filter(|line| line.starts_with("cmdstat_eval"));
    lines
        .map(|line| {
            line.split(['=', ','])
                .nth(1)
                .unwrap()
                .parse::<u64>()
                .unwrap()
        })
        .sum()
}

#[test]
fn contended_updates_log_writes_in_proportion_to_their_number() {
    let folder = tempfile::tempdir().unwrap();
    let nodes = start_pair(folder.path(), |builder| builder);
    let increment = |node: &Node| {
        node.map::<u8, u32>("counts")
            .update(&0, |count| Some(count.unwrap_or(0) + 1))
    };
    let mut counts: Vec<_> = std::thread::scope(|scope| {
        let count_ten =
            |node| scope.spawn(move || [(); 10].map(|()| increment(node).wait().unwrap()));
        let threads = Vec::from_iter(nodes.iter().cycle().take(50).map(count_ten));
        threads
            .into_iter()
            .flat_map(|thread| thread.join().unwrap())
            .collect()
    });
    let futures = nodes.iter().cycle().take(5000).map(increment);
    counts.extend(block_on(join_all(futures)).into_iter().map(Result::unwrap));
    counts.sort_unstable();
    assert!(counts.into_iter().eq((1..=5500).map(Some)));
    let scripts = nodes.iter().map(logged_scripts).max().unwrap();
    assert!((1..=1100).contains(&scripts), "{scripts}");
    stop_all(nodes);
}

#[test]
fn combined_updates_behave_as_if_they_ran_one_by_one() {
    let folder = tempfile::tempdir().unwrap();
    let node = start(builder(folder.path(), 1));
    let (map, operator) = (node.map::<u8, u32>("m"), node.session());
    map.insert_for(&0, &1, HOUR).wait().unwrap();
    // The others queue up behind the round of the first.
    let mut first = map.update(&0, |_| Some(2));
    let mut removal = map.update(&0, |found| found.filter(|value| *value != 2));
    let mut panicking = map.update(&0, |_| panic!("deliberate panic for the test"));
    let mut insertion = map.entry(&0).or_insert(7);
    let mut mistyped = node.map::<u8, String>("m").update(&0, |_| None);
    // The pause keeps that round from ending.
    run(&node, "CLIENT PAUSE 600000 WRITE");
    assert!(poll_once(&mut first).is_pending() && poll_once(&mut removal).is_pending());
    assert!(poll_once(&mut panicking).is_pending() && poll_once(&mut insertion).is_pending());
    assert!(poll_once(&mut mistyped).is_pending());
    operator.execute(["CLIENT", "UNPAUSE"]).wait().unwrap();
    assert_eq!(insertion.wait(), Ok(7));
    assert_eq!((first.wait(), removal.wait()), (Ok(Some(2)), Ok(None)));
    assert!(catch_unwind(AssertUnwindSafe(|| panicking.wait())).is_err());
    assert!(mistyped.wait().unwrap_err().text().starts_with("WRONGTYPE"));
    assert_eq!(
        run(&node, "HTTL m FIELDS 1 0"),
        Reply::Array(vec![Reply::Int(-1)])
    );
    stop_all([node]);
}

fn check_operations(
    map: &Map<String, u32>,
    mistyped: &Map<String, String>,
    neighbour: &Map<String, u32>,
) {
    let key = |text: &str| text.to_string();
    neighbour.insert(&key("a"), &0).wait().unwrap();
    assert_eq!(
        (map.is_empty().wait(), map.get("a").wait()),
        (Ok(true), Ok(None))
    );
    assert_eq!(
        [1, 2].map(|value| map.insert(&key("a"), &value).wait()),
        [Ok(true), Ok(false)]
    );
    assert!(
        mistyped
            .remove("a")
            .wait()
            .unwrap_err()
            .text()
            .starts_with("WRONGTYPE")
    );
    assert_eq!(map.contains("a").wait(), Ok(true));
    assert_eq!(
        map.update("a", |found| found.map(|value| value + 1)).wait(),
        Ok(Some(3))
    );
    let swaps = [2, 3].map(|expected| map.compare_and_set("a", Some(expected), Some(4)).wait());
    assert_eq!(swaps, [Ok(false), Ok(true)]);
    assert_eq!(map.remove("a").at(Consistency::Stale).wait(), Ok(Some(4)));
    assert_eq!(map.remove("a").wait(), Ok(None));

    let all: BTreeMap<_, _> = (0..1000)
        .map(|number| (format!("b:{number}"), number))
        .collect();
    map.insert_many(&all).wait().unwrap();
    assert_eq!(map.len().wait(), Ok(1000));
    assert_eq!(map.iter().collect::<Result<BTreeMap<_, _>, _>>(), Ok(all));
    assert_eq!(
        map.get_many(["b:7", "none", "b:8"]).wait(),
        Ok(vec![Some(7), None, Some(8)])
    );
    assert_eq!(map.remove_many(["b:7", "none"]).wait(), Ok(1));
    assert_eq!(map.get_many::<str>([]).wait(), Ok(Vec::new()));

    let moment = Duration::from_millis(1);
    map.insert_for(&key("b:1"), &1, moment).wait().unwrap();
    assert_eq!(
        ["b:2", "none"].map(|key| map.expire(key, moment).wait()),
        [Ok(true), Ok(false)]
    );
    eventually("the entries expire", || {
        map.get_many(["b:1", "b:2"]).wait() == Ok(vec![None, None])
    });
    map.clear().wait().unwrap();
    assert_eq!((map.len().wait(), neighbour.len().wait()), (Ok(0), Ok(1)));
}

#[test]
fn every_operation_works_in_a_hash_with_a_key_per_entry_and_in_an_eventual_database() {
    for (eventual, database) in [("14", None), ("14", Some(3)), ("14", Some(14)), ("0", None)] {
        let folder = tempfile::tempdir().unwrap();
        let nodes = start_pair(folder.path(), |builder| {
            builder.setting("eventual-databases", eventual)
        });
        fn open<V>(node: &Node, name: &str, database: Option<usize>) -> Map<String, V>
        where
            V: serde::Serialize + serde::de::DeserializeOwned + Send + 'static,
        {
            database
                .into_iter()
                .fold(node.map(name), Map::key_per_entry)
        }
        let [leader, node] = &nodes;
        check_operations(
            &open(node, "m*", database),
            &open(node, "m*", database),
            &open(node, "m*:b", database),
        );
        eventually("the other member has the entry", || {
            open::<u32>(leader, "m*:b", database).get("a").wait() == Ok(Some(0))
        });
        stop_all(nodes);
    }
}

#[test]
fn a_write_with_once_runs_once_on_any_member() {
    let folder = tempfile::tempdir().unwrap();
    let nodes = start_pair(folder.path(), |builder| {
        builder.setting("eventual-databases", "14")
    });
    for database in [None, Some(3)] {
        let maps = (nodes.each_ref()).map(|node| {
            database
                .into_iter()
                .fold(node.map::<u8, u32>("m"), Map::key_per_entry)
        });
        let increment = |map: &Map<u8, u32>| map.update(&0, |count| count.map(|count| count + 1));
        for map in &maps {
            assert_eq!(map.insert(&0, &1).once("insert", HOUR).wait(), Ok(true));
            assert_eq!(increment(map).once("update", HOUR).wait(), Ok(Some(2)));
            assert_eq!(
                map.compare_and_set(&0, Some(2), Some(5))
                    .once("swap", HOUR)
                    .wait(),
                Ok(true)
            );
            assert_eq!(map.remove(&0).once("remove", HOUR).wait(), Ok(Some(5)));
            assert_eq!(
                map.entry(&0)
                    .and_modify(|count| *count += 1)
                    .or_insert(9)
                    .once("entry", HOUR)
                    .wait(),
                Ok(9)
            );
            assert_eq!(map.get(&0).wait(), Ok(Some(9)));
        }
        for (key, ttl, code) in [("remove", HOUR, "MISMATCH"), ("new", Duration::ZERO, "ERR")] {
            let error = increment(&maps[0]).once(key, ttl).wait().unwrap_err();
            assert!(error.text().starts_with(code), "{error}");
        }
        assert_eq!(maps[0].get(&0).wait(), Ok(Some(9)));
    }
    let eventual = nodes[0].map::<u8, u32>("m").key_per_entry(14);
    assert!(
        eventual
            .remove(&0)
            .once("remove", HOUR)
            .wait()
            .unwrap_err()
            .text()
            .contains("eventual")
    );
    stop_all(nodes);
}
