//! Tests of `maxmemory` in an embedded node. The test binary acts as the host application, and uses the system
//! allocator.

use std::hint::black_box;
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};

use super::{Error, Node, Reply};
use crate::base::config::Durability;

const MAXMEMORY_BYTES: u64 = 2 << 20;
const VALUE_BYTES: u64 = 16_000;
const KEYS_AT_MAXMEMORY: u64 = MAXMEMORY_BYTES / VALUE_BYTES;

fn start_node(directory: &Path, cores: usize, settings: &[(&str, &str)]) -> Node {
    let mut builder = Node::builder()
        .dir(directory)
        .cores(cores)
        .durability(Durability::Low)
        .setting("log-segment-size", "4mb")
        .setting("maxmemory", &MAXMEMORY_BYTES.to_string());
    for (name, value) in settings {
        builder = builder.setting(name, value);
    }
    let node = builder.start().unwrap();
    node.ready().wait().unwrap();
    node
}

/// Runs `command` once for each key, with the key and a value as its last two arguments.
fn write_keys(node: &Node, command: &[&str], keys: Range<u64>) -> Result<(), Error> {
    let value = "v".repeat(VALUE_BYTES as usize);
    for key in keys {
        let key = format!("key:{key}");
        node.execute([command, &[&key, &value]].concat()).wait()?;
    }
    Ok(())
}

fn key_count(node: &Node) -> u64 {
    node.execute(["DBSIZE"]).wait().unwrap().as_int().unwrap() as u64
}

fn memory_info_field(node: &Node, field: &str) -> u64 {
    let reply = node.execute(["INFO", "memory"]).wait().unwrap();
    let mut lines = reply.as_str().unwrap().lines();
    let value = lines.find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    value.unwrap().parse().unwrap()
}

fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !holds() {
        assert!(Instant::now() < deadline, "timed out: {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

fn assert_evicted_down_to_maxmemory(node: &Node) {
    eventually("eviction brings the key count within maxmemory", || {
        key_count(node) <= KEYS_AT_MAXMEMORY
    });
    let keys = key_count(node);
    assert!(keys > KEYS_AT_MAXMEMORY / 2, "only {keys} keys are left");
}

fn is_oom(result: Result<(), Error>) -> bool {
    result.is_err_and(|error| error.to_string().contains("OOM"))
}

#[test]
fn eviction_enforces_maxmemory_even_if_no_client_runs_info() {
    for (cores, eventual_databases) in [(1, "1"), (4, "1"), (2, "0")] {
        let folder = tempfile::tempdir().unwrap();
        let settings = [
            ("maxmemory-policy", "allkeys-lru"),
            ("eventual-databases", eventual_databases),
        ];
        let node = start_node(folder.path(), cores, &settings);
        write_keys(&node, &["SET"], 0..3 * KEYS_AT_MAXMEMORY).unwrap();
        assert_evicted_down_to_maxmemory(&node);
        node.stop().wait().unwrap();
    }
}

#[test]
fn maxmemory_excludes_the_host_application_and_other_nodes_in_the_process() {
    let application = black_box(vec![1u8; 64 << 20]);
    let folder = tempfile::tempdir().unwrap();
    let large = start_node(&folder.path().join("large"), 1, &[("maxmemory", "0")]);
    let small = start_node(
        &folder.path().join("small"),
        2,
        &[("maxmemory-policy", "allkeys-lru")],
    );
    write_keys(&large, &["SET"], 0..2 * KEYS_AT_MAXMEMORY).unwrap();
    assert!(memory_info_field(&large, "used_memory") > MAXMEMORY_BYTES);
    write_keys(&small, &["SET"], 0..KEYS_AT_MAXMEMORY / 2).unwrap();
    assert_eq!(key_count(&small), KEYS_AT_MAXMEMORY / 2);
    for field in ["used_memory", "used_memory_peak"] {
        let bytes = memory_info_field(&small, field);
        assert!(
            (MAXMEMORY_BYTES / 3..MAXMEMORY_BYTES).contains(&bytes),
            "{field}: {bytes}"
        );
    }
    drop(black_box(application));
    small.stop().wait().unwrap();
    large.stop().wait().unwrap();
}

/// Also writes from a script: one without declared keys temporarily moves the data of all shards to one core, and that
/// data must still count towards `maxmemory`.
#[test]
fn noeviction_rejects_writes_at_maxmemory_before_and_after_a_restart() {
    let script = ["EVAL", "return redis.call('SET', ARGV[1], ARGV[2])", "0"];
    for (cores, command) in [(1, &["SET"][..]), (4, &script)] {
        let folder = tempfile::tempdir().unwrap();
        let node = start_node(folder.path(), cores, &[]);
        assert!(is_oom(write_keys(&node, command, 0..2 * KEYS_AT_MAXMEMORY)));
        assert!(key_count(&node) > KEYS_AT_MAXMEMORY * 3 / 4);
        node.stop().wait().unwrap();

        let node = start_node(folder.path(), cores, &[]);
        assert!(is_oom(write_keys(
            &node,
            command,
            1000..1000 + KEYS_AT_MAXMEMORY / 2
        )));
        assert!(
            node.execute(["FLUSHALL"])
                .wait()
                .as_ref()
                .is_ok_and(Reply::is_ok)
        );
        eventually("a write is accepted after FLUSHALL", || {
            write_keys(&node, command, 0..1).is_ok()
        });
        node.stop().wait().unwrap();
    }
}

#[test]
fn maxmemory_excludes_evicted_key_names_kept_for_the_next_checkpoint() {
    let folder = tempfile::tempdir().unwrap();
    let node = start_node(folder.path(), 1, &[("maxmemory-policy", "allkeys-random")]);
    node.execute(["SAVE"]).wait().unwrap();
    for number in 0..3 * KEYS_AT_MAXMEMORY {
        let key = format!("{number:0width$}", width = VALUE_BYTES as usize);
        node.execute(["SET", &key, "v"]).wait().unwrap();
    }
    assert_evicted_down_to_maxmemory(&node);
    node.stop().wait().unwrap();
}
