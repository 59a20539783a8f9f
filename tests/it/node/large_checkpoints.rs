//! Checkpoints of large values: exact while the values change, and without a second copy in memory.

use std::io::{BufRead, BufReader, Read, Write};

use crate::kit::{Cluster, Server, TestClient, command, eventually, ok};

/// Gives each key one more element for every number from `ARGV[1]` up to `ARGV[2]`.
const FILL: &str = "for i = ARGV[1], ARGV[2] do
    local element = i .. string.rep('x', 700)
    redis.call('append', KEYS[1], element)
    redis.call('rpush', KEYS[2], element)
    redis.call('sadd', KEYS[3], element)
    redis.call('zadd', KEYS[4], i, element)
    redis.call('hset', KEYS[5], i, element)
    redis.call('hexpire', KEYS[5], 9999, 'fields', 1, i)
    redis.call('xadd', KEYS[6], '*', 'f', element)
end";

fn fill_command(first: usize, last: usize) -> Vec<String> {
    let words = [
        "EVAL", FILL, "6", "string", "list", "set", "zset", "hash", "stream",
    ];
    let words = words.into_iter().map(String::from);
    words
        .chain([first, last].map(|number| number.to_string()))
        .collect()
}

/// Commands that are not idempotent, so that the log cannot repair a checkpoint that has some of their effects.
fn changes(round: usize) -> [String; 9] {
    let index = round * 97 % 3000;
    [
        format!("BITFIELD string INCRBY u8 {} 1", index * 5003),
        "LMOVE list other LEFT RIGHT".into(),
        "SPOP set".into(),
        "ZPOPMIN zset".into(),
        format!("HINCRBY hash counter{index} 1"),
        format!("HPERSIST hash FIELDS 1 {index}"),
        "XREADGROUP GROUP group consumer COUNT 3 STREAMS stream >".into(),
        "RENAME zset renamed".into(),
        "RENAME renamed zset".into(),
    ]
}

fn is_saving(client: &mut TestClient) -> bool {
    client.info_field("rdb_bgsave_in_progress") == "1"
}

#[test]
fn values_that_change_during_a_checkpoint_survive_a_crash() {
    let mut server = Server::with_cores(4, &["--durability", "low", "--checkpoint-slice-us", "50"]);
    let mut client = server.client();
    assert!(!client.call(&fill_command(1, 4000)).is_error(""));
    assert_eq!(client.run("XGROUP CREATE stream group 0"), ok());
    client.run("BGSAVE");
    for round in 0..1000 {
        for change in changes(round) {
            assert!(!client.run(&change).is_error(""), "{change}");
        }
        if !is_saving(&mut client) {
            assert!(round > 0, "no change overlapped the checkpoint");
            break;
        }
    }
    eventually("the checkpoint ends", || !is_saving(&mut client));
    assert_eq!(client.info_field("rdb_last_bgsave_status"), "ok");
    let digest = client.run("DEBUG DIGEST");
    server.kill();
    server.launch_with_cores(1);
    assert_eq!(server.client().run("DEBUG DIGEST"), digest);
}

#[test]
fn a_follower_installs_large_values() {
    let mut cluster = Cluster::start_three_nodes(&[]);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    cluster.stop(follower);
    let mut connection = cluster.connect(leader);
    for first in (0..4000).step_by(500) {
        let reply = connection.call(&fill_command(first, first + 499));
        assert!(!reply.expect("a reply").is_error(""));
    }
    let last_index = cluster.raft_number(leader, "raft_applied_index");
    assert_eq!(connection.call(&["SAVE"]).expect("a reply"), ok());
    eventually("the log is purged", || {
        cluster.raft_number(leader, "raft_purged_index") >= last_index
    });
    cluster.start(follower, &[]);
    cluster.await_loaded(follower);
    cluster.expect_equal_digests();
}

/// Reads the snapshot that `SYNC` sends, and returns its size.
fn read_snapshot(server: &Server) -> usize {
    let mut client = server.client();
    assert_eq!(client.run("REPLCONF capa eof"), ok());
    assert_eq!(client.run("REPLCONF rdb-only 1"), ok());
    let mut stream = client.writer();
    stream.write_all(&command(&["SYNC"])).unwrap();
    let (mut reader, mut line) = (BufReader::new(stream), String::new());
    while !line.starts_with("$EOF:") {
        assert_eq!(line.trim(), "");
        line.clear();
        assert!(reader.read_line(&mut line).unwrap() > 0);
    }
    let (mark, mut file) = (line["$EOF:".len()..].trim_end(), Vec::new());
    while !file.ends_with(mark.as_bytes()) {
        let mut buffer = [0; 1 << 16];
        let count = reader.read(&mut buffer).unwrap();
        assert!(count > 0, "the snapshot is truncated");
        file.extend_from_slice(&buffer[..count]);
    }
    file.len()
}

#[test]
fn saving_and_exporting_a_large_value_evicts_nothing() {
    const MIB: u64 = 1 << 20;
    let server = Server::start(&["--durability", "low"]);
    let mut client = server.client();
    let fill = "for i = 1, 60000 do redis.call('hset', KEYS[1], i, string.rep('v', 1000)) end";
    assert!(!client.call(&["EVAL", fill, "1", "large"]).is_error(""));
    assert_eq!(client.run("SET session 1 EX 9999"), ok());
    let used: u64 = client.info_field("used_memory").parse().unwrap();
    let limit = used + 40 * MIB;
    let settings = format!("CONFIG SET maxmemory {limit} maxmemory-policy volatile-lru");
    assert_eq!(client.run(&settings), ok());
    assert!(read_snapshot(&server) > 60_000 * 10);
    assert_eq!(client.info_field("evicted_keys"), "0");
}
