//! quorate imports the RDB and AOF files of `redis-server`, and `redis-server` loads the files that quorate exports.

use std::io::{self, Read};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;

use crate::clients::run_program;
use crate::kit::{
    Connection, Node, Redis, SeededRng, Server, TEST_TIMEOUT, encode, for_each_core_count, ok,
};

use super::data::fill_randomly;
use super::{path_str, run_quorate};

const KEY_COUNT: usize = 1200;

fn address(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

/// Asserts that `quorate compare` finds no difference between two servers.
fn expect_same_data(one: u16, other: u16) {
    let compared = run_quorate(&["compare", &address(one), &address(other)]).expect_success();
    assert!(compared.contains("all the same"), "{compared}");
}

/// Starts a `redis-server` with random data, saved to `dump.rdb` in `directory`.
fn start_populated_redis(directory: &Path, seed: u64) -> (Redis, Connection) {
    let redis = Redis::start_in_directory(directory, &[]);
    let mut redis_client = redis.connect();
    fill_randomly(&mut redis_client, &mut SeededRng::new(seed), KEY_COUNT);
    assert_eq!(redis_client.run("SAVE"), ok());
    (redis, redis_client)
}

#[test]
fn an_rdb_file_round_trips() {
    let temp_dir = tempfile::tempdir().unwrap();
    let (redis, mut redis_client) = start_populated_redis(temp_dir.path(), 1);
    let (file, digest) = (
        temp_dir.path().join("dump.rdb"),
        redis_client.run("DEBUG DIGEST"),
    );
    for_each_core_count(|server| {
        let ours = address(server.port());
        let output = run_quorate(&["import", path_str(&file), "--to", &ours]).expect_success();
        assert!(output.contains("keys"), "{output}");
        expect_same_data(redis.port(), server.port());

        let export_dir = tempfile::tempdir().unwrap();
        let exported = export_dir.path().join("dump.rdb");
        run_quorate(&["export", "--from", &ours, path_str(&exported)]).expect_success();
        run_quorate(&["verify", path_str(&exported)]).expect_success();
        let fetched = export_dir.path().join("fetched.rdb");
        let port = server.port().to_string();
        let args = ["-p", &port, "--rdb", path_str(&fetched)].map(String::from);
        run_program(Path::new("redis-cli"), &args, None);
        run_quorate(&["verify", path_str(&fetched)]).expect_success();
        let reloaded = Redis::start_in_directory(export_dir.path(), &[]);
        assert_eq!(reloaded.connect().run("DEBUG DIGEST"), digest);
        expect_same_data(redis.port(), reloaded.port());
    });
}

#[test]
fn import_filters_by_database_and_pattern() {
    let temp_dir = tempfile::tempdir().unwrap();
    let (_redis, mut redis_client) = start_populated_redis(temp_dir.path(), 4);
    redis_client.run("SELECT 5");
    let wanted = redis_client.run("KEYS key:1*").elements().len() as i64;
    let server = Server::start(&[]);
    let (file, ours) = (temp_dir.path().join("dump.rdb"), address(server.port()));
    let only = ["--db", "5", "--match", "key:1*"];
    run_quorate(&[&["import", path_str(&file), "--to", &ours][..], &only].concat())
        .expect_success();
    let mut ours = Connection::open(server.port(), TEST_TIMEOUT).unwrap();
    assert_eq!(ours.run("DBSIZE").int(), 0);
    ours.run("SELECT 5");
    assert_eq!(ours.run("DBSIZE").int(), wanted);
}

/// Starts a TCP proxy to `port` that serves two connections, and closes the first once its client has sent `bytes`
/// bytes. Returns the proxy's port.
fn start_flaky_proxy(port: u16, bytes: u64) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let proxy_port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        for limit in [bytes, u64::MAX] {
            let (client, _) = listener.accept().unwrap();
            let server = TcpStream::connect(("127.0.0.1", port)).unwrap();
            let reply_streams = (server.try_clone().unwrap(), client.try_clone().unwrap());
            std::thread::spawn(move || {
                let (mut from, mut to) = reply_streams;
                let _ = io::copy(&mut from, &mut to);
            });
            let _ = io::copy(&mut (&client).take(limit), &mut &server);
            let _ = (
                client.shutdown(Shutdown::Both),
                server.shutdown(Shutdown::Both),
            );
        }
    });
    proxy_port
}

#[test]
fn an_interrupted_import_resumes() {
    assert!(import_with_interruption("PING").contains("resuming at byte"));
}

#[test]
fn an_interrupted_import_starts_over_if_the_target_changed() {
    let overwrite = "EVAL for\tn=0,79\tdo\tredis.call('set','text:'..n,1)end 0";
    assert!(import_with_interruption(overwrite).contains("starting over"));
}

/// Interrupts an import, runs the command `between` on the target, and imports again. Asserts that the target then has
/// all the data, and returns the output of the second import.
fn import_with_interruption(between: &str) -> String {
    let temp_dir = tempfile::tempdir().unwrap();
    let redis = Redis::start_in_directory(temp_dir.path(), &[]);
    let (mut redis_client, mut rng) = (redis.connect(), SeededRng::new(5));
    for number in 0..80 {
        let text: Vec<u8> = (0..1 << 14)
            .flat_map(|_| rng.next().to_le_bytes())
            .collect();
        let key = format!("text:{number}");
        assert_eq!(
            redis_client
                .call(&[&b"SET"[..], key.as_bytes(), &text])
                .unwrap(),
            ok()
        );
    }
    assert_eq!(redis_client.run("SAVE"), ok());
    let server = Server::start(&[]);
    // The connection breaks in the import's fourth batch of commands, by which time the first batch is acknowledged.
    let ours = address(start_flaky_proxy(server.port(), 4 << 20));
    let file = temp_dir.path().join("dump.rdb");
    let import = ["import", path_str(&file), "--to", &ours];
    let broken = run_quorate(&import).expect_failure();
    assert!(
        broken.contains("run the same command to resume"),
        "{broken}"
    );
    let words: Vec<&str> = between.split(' ').collect();
    assert!(!server.client().call(&words).is_error(""));
    let output = run_quorate(&import).expect_success();
    expect_same_data(redis.port(), server.port());
    output
}

#[test]
fn import_and_restore_create_a_data_directory() {
    let temp_dir = tempfile::tempdir().unwrap();
    let (redis, _theirs) = start_populated_redis(temp_dir.path(), 2);
    let (file, new) = (
        temp_dir.path().join("dump.rdb"),
        temp_dir.path().join("new"),
    );
    run_quorate(&["import", path_str(&file), "--dir", path_str(&new)]).expect_success();
    let twice = run_quorate(&["import", path_str(&file), "--dir", path_str(&new)]).expect_failure();
    assert!(twice.contains("new"), "{twice}");
    let mut node = Node::start(&new, &["--cores", "3"]);
    node.connect();
    expect_same_data(redis.port(), node.port);

    // `--keep` prunes only quorate's backups, and the new backup can be restored.
    let (backups, restored) = (
        temp_dir.path().join("backups"),
        temp_dir.path().join("restored"),
    );
    let from = address(node.port);
    run_quorate(&["backup", "--from", &from, path_str(&backups)]).expect_success();
    let first = std::fs::read_dir(&backups)
        .unwrap()
        .next()
        .unwrap()
        .unwrap()
        .path();
    std::fs::rename(first, backups.join("quorate-20200101-000000.rdb")).unwrap();
    std::fs::write(backups.join("other.rdb"), "not ours").unwrap();
    run_quorate(&["backup", "--from", &from, path_str(&backups), "--keep", "1"]).expect_success();
    let names = std::fs::read_dir(&backups).unwrap();
    let names = names.map(|item| item.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<String> = names.collect();
    names.sort();
    assert!(names.len() == 2 && names[0] == "other.rdb", "{names:?}");
    let backup = backups.join(&names[1]);
    run_quorate(&["restore", path_str(&backup), "--dir", path_str(&restored)]).expect_success();
    let mut node = Node::start(&restored, &["--cores", "1"]);
    node.connect();
    expect_same_data(redis.port(), node.port);
}

#[test]
fn a_redis_aof_is_imported() {
    let temp_dir = tempfile::tempdir().unwrap();
    let redis = Redis::start_in_directory(
        temp_dir.path(),
        &["--appendonly", "yes", "--appendfsync", "no"],
    );
    let mut redis_client = redis.connect();
    fill_randomly(&mut redis_client, &mut SeededRng::new(3), KEY_COUNT / 4);
    // After the rewrite, the AOF is an RDB base followed by commands.
    assert!(!redis_client.run("BGREWRITEAOF").is_error(""));
    crate::kit::eventually("the AOF is rewritten", || {
        let info = redis_client.run("INFO persistence").text();
        info.contains("aof_rewrite_in_progress:0") && info.contains("aof_rewrite_scheduled:0")
    });
    for line in ["MULTI", "INCR counter", "RPUSH more 1 2 3", "SELECT 5"] {
        redis_client.run(line);
    }
    assert!(!redis_client.run("EXEC").is_error(""));
    redis_client.run("SPOP key:1");
    let log = temp_dir.path().join("appendonlydir");
    let server = Server::with_cores(3, &[]);
    run_quorate(&["import", path_str(&log), "--to", &address(server.port())]).expect_success();
    expect_same_data(redis.port(), server.port());
}

#[test]
fn keys_do_not_expire_during_aof_replay() {
    let temp_dir = tempfile::tempdir().unwrap();
    let file = temp_dir.path().join("appendonly.aof");
    let mut log = Vec::new();
    for line in [
        "SELECT 0",
        "HSET session a 1",
        "PEXPIREAT session 1000",
        "HSET session b 2",
        "PEXPIREAT session 4000000000000",
        "SET gone 1 PXAT 2000",
        "APPEND gone 2",
        "SELECT 20",
        "SET session other",
        "SELECT 1",
        "SET next 1",
    ] {
        let words: Vec<&str> = line.split(' ').collect();
        encode(&words, &mut log);
    }
    std::fs::write(&file, log).unwrap();
    for_each_core_count(|server| {
        let ours = address(server.port());
        let output = run_quorate(&["import", path_str(&file), "--to", &ours]).expect_incomplete();
        assert!(output.contains("database 20"), "{output}");
        let mut ours = Connection::open(server.port(), TEST_TIMEOUT).unwrap();
        assert_eq!(ours.run("HLEN session").int(), 2);
        assert_eq!(ours.run("PEXPIRETIME session").int(), 4_000_000_000_000);
        assert_eq!(ours.run("EXISTS gone").int(), 0);
        ours.run("SELECT 1");
        assert_eq!(ours.run("GET next").text(), "1");
    });
}

#[test]
fn keys_are_exported_as_json_lines() {
    let server = Server::start(&[]);
    let mut ours = Connection::open(server.port(), TEST_TIMEOUT).unwrap();
    for line in ["SET text some", "RPUSH list a b", "ZADD scores 1.5 one"] {
        assert!(!ours.run(line).is_error(""));
    }
    let from = address(server.port());
    let args = ["export", "--from", &from, "-", "--format", "jsonl"];
    let output = run_quorate(&args).expect_success();
    for part in ["\"text\"", "\"some\"", "[\"a\",\"b\"]", "1.5"] {
        assert!(output.contains(part), "{part} in {output}");
    }
    let folder = tempfile::tempdir().unwrap();
    for (name, start) in [
        ("x.jsonl", "{"),
        ("X.NDJSON", "{"),
        ("x.jsonl.rdb", "REDIS"),
    ] {
        let file = folder.path().join(name);
        run_quorate(&["export", "--from", &from, path_str(&file)]).expect_success();
        assert!(
            std::fs::read(file).unwrap().starts_with(start.as_bytes()),
            "{name}"
        );
    }
}
