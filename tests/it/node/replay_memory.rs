//! Memory use and shutdown during the replay of a Raft log that is much larger than the dataset.

use quorate::{Durability, Node};

use crate::kit::{Server, bulk, eventually, field, ok};

const LOG_MB: usize = 80;

/// Keeps all shards busy, so that the log is read faster than it is applied.
const SLOW_SCRIPT: [&str; 3] = [
    "EVAL",
    "for i = 1, 2e6 do end return redis.call('INCR', 'scripts')",
    "0",
];

/// Writes `log_mb` MB of log, as `MSET`s that overwrite the same 500 kB of data, with one slow script for each MB.
fn write_log(log_mb: usize, mut run: impl FnMut(&[&str])) {
    let keys: Vec<String> = (0..50).map(|key| format!("key:{key}")).collect();
    let value = "v".repeat(10_000);
    let mut mset = vec!["MSET"];
    mset.extend(keys.iter().flat_map(|key| [key.as_str(), &value]));
    for _ in 0..log_mb {
        run(&SLOW_SCRIPT);
        run(&mset);
        run(&mset);
    }
}

#[test]
fn log_replay_uses_bounded_memory() {
    let mut server = Server::start(&[]);
    let mut client = server.client();
    write_log(LOG_MB, |command| {
        assert!(!client.call(command).is_error(""))
    });
    for cores in [4, 1] {
        server.stop(libc::SIGTERM);
        server.launch_with_cores(cores);
        let mut client = server.client();
        assert_eq!(client.run("GET scripts"), bulk(LOG_MB.to_string()));
        assert_eq!(client.run("SET after replay"), ok());
        let info = client.run("INFO memory").text();
        let bytes = |name| field(&info, name).unwrap().parse::<u64>().unwrap();
        let extra = bytes("used_memory_peak") - bytes("used_memory");
        assert!(extra < 16 << 20, "{cores} cores: {extra} bytes");
    }
}

#[test]
fn a_node_stopped_during_a_throttled_replay_releases_its_data_directory() {
    crate::api::embedded::register_custom_commands();
    let folder = tempfile::tempdir().unwrap();
    let start = |cores| {
        let builder = Node::builder().dir(folder.path()).cores(cores);
        builder.durability(Durability::Low).start().unwrap()
    };
    let node = start(1);
    write_log(30, |command| drop(node.execute(command).wait().unwrap()));
    node.stop().wait().unwrap();
    for cores in [1, 4] {
        let node = start(cores);
        eventually("replay begins", || node.is_leader());
        node.stop().wait().unwrap();
    }
    let node = start(4);
    let scripts = node.execute(["GET", "scripts"]).wait().unwrap();
    assert_eq!(scripts.as_str(), Some("30"));
    node.stop().wait().unwrap();
}
