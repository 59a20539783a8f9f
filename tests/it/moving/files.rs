//! Files of `redis-server` are taken, and those that are written here are taken there.

use std::io::{self, Read};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;

use crate::clients::run;
use crate::kit::{Connection, Node, PATIENCE, Redis, Seed, Server, encode, ok, on_each};

use super::data::fill;
use super::{quorate, text};

const KEYS: usize = 1200;

fn address(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

/// That both servers hold the same, as the program says.
fn expect_same(one: u16, other: u16) {
    let compared = quorate(&["compare", &address(one), &address(other)]).expect_done();
    assert!(compared.contains("all the same"), "{compared}");
}

/// A `redis-server` with much in it, and the file that it saved.
fn filled(directory: &Path, seed: u64) -> (Redis, Connection) {
    let redis = Redis::start_on(directory, &[]);
    let mut theirs = redis.connect();
    fill(&mut theirs, &mut Seed::new(seed), KEYS);
    assert_eq!(theirs.ask("SAVE"), ok());
    (redis, theirs)
}

#[test]
fn data_goes_there_and_back() {
    let home = tempfile::tempdir().unwrap();
    let (redis, mut theirs) = filled(home.path(), 1);
    let (file, digest) = (home.path().join("dump.rdb"), theirs.ask("DEBUG DIGEST"));
    on_each(|server| {
        let ours = address(server.port());
        let said = quorate(&["import", text(&file), "--to", &ours]).expect_done();
        assert!(said.contains("keys"), "{said}");
        expect_same(redis.port(), server.port());

        let back = tempfile::tempdir().unwrap();
        let exported = back.path().join("dump.rdb");
        quorate(&["export", "--from", &ours, text(&exported)]).expect_done();
        quorate(&["verify", text(&exported)]).expect_done();
        let fetched = back.path().join("fetched.rdb");
        let port = server.port().to_string();
        let args = ["-p", &port, "--rdb", text(&fetched)].map(String::from);
        run(Path::new("redis-cli"), &args, None);
        quorate(&["verify", text(&fetched)]).expect_done();
        let again = Redis::start_on(back.path(), &[]);
        assert_eq!(again.connect().ask("DEBUG DIGEST"), digest);
        expect_same(redis.port(), again.port());
    });
}

#[test]
fn only_what_is_asked_for_is_taken() {
    let home = tempfile::tempdir().unwrap();
    let (_redis, mut theirs) = filled(home.path(), 4);
    theirs.ask("SELECT 5");
    let wanted = theirs.ask("KEYS key:1*").elements().len() as i64;
    let server = Server::start(1, &[]);
    let (file, ours) = (home.path().join("dump.rdb"), address(server.port()));
    let only = ["--db", "5", "--match", "key:1*"];
    quorate(&[&["import", text(&file), "--to", &ours][..], &only].concat()).expect_done();
    let mut ours = Connection::open(server.port(), PATIENCE).unwrap();
    assert_eq!(ours.ask("DBSIZE").int(), 0);
    ours.ask("SELECT 5");
    assert_eq!(ours.ask("DBSIZE").int(), wanted);
}

/// Carries connections to a server, and breaks the first of two behind so many bytes.
fn break_once(port: u16, bytes: u64) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let own = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        for limit in [bytes, u64::MAX] {
            let (client, _) = listener.accept().unwrap();
            let server = TcpStream::connect(("127.0.0.1", port)).unwrap();
            let answers = (server.try_clone().unwrap(), client.try_clone().unwrap());
            std::thread::spawn(move || {
                let (mut from, mut to) = answers;
                let _ = io::copy(&mut from, &mut to);
            });
            let _ = io::copy(&mut (&client).take(limit), &mut &server);
            let _ = (
                client.shutdown(Shutdown::Both),
                server.shutdown(Shutdown::Both),
            );
        }
    });
    own
}

#[test]
fn an_import_that_broke_off_goes_on() {
    assert!(import_after_a_break("PING").contains("resuming at byte"));
}

#[test]
fn an_import_starts_over_if_the_target_has_changed_since_the_break() {
    let overwrite = "EVAL for\tn=0,79\tdo\tredis.call('set','text:'..n,1)end 0";
    assert!(import_after_a_break(overwrite).contains("starting over"));
}

/// The output of the second attempt, which must complete the data.
fn import_after_a_break(between: &str) -> String {
    let home = tempfile::tempdir().unwrap();
    let redis = Redis::start_on(home.path(), &[]);
    let (mut theirs, mut seed) = (redis.connect(), Seed::new(5));
    for number in 0..80 {
        let text: Vec<u8> = (0..1 << 14)
            .flat_map(|_| seed.next().to_le_bytes())
            .collect();
        let key = format!("text:{number}");
        assert_eq!(
            theirs.call(&[&b"SET"[..], key.as_bytes(), &text]).unwrap(),
            ok()
        );
    }
    assert_eq!(theirs.ask("SAVE"), ok());
    let server = Server::start(1, &[]);
    // The fourth batch breaks: the first is answered then.
    let ours = address(break_once(server.port(), 4 << 20));
    let file = home.path().join("dump.rdb");
    let import = ["import", text(&file), "--to", &ours];
    let broken = quorate(&import).expect_refusal();
    assert!(
        broken.contains("run the same command to resume"),
        "{broken}"
    );
    let words: Vec<&str> = between.split(' ').collect();
    assert!(!server.wire().call(&words).is_error(""));
    let said = quorate(&import).expect_done();
    expect_same(redis.port(), server.port());
    said
}

#[test]
fn a_new_directory_begins_with_a_file() {
    let home = tempfile::tempdir().unwrap();
    let (redis, _theirs) = filled(home.path(), 2);
    let (file, new) = (home.path().join("dump.rdb"), home.path().join("new"));
    quorate(&["import", text(&file), "--dir", text(&new)]).expect_done();
    let twice = quorate(&["import", text(&file), "--dir", text(&new)]).expect_refusal();
    assert!(twice.contains("new"), "{twice}");
    let mut node = Node::start(&new, &["--cores", "3"]);
    node.connect();
    expect_same(redis.port(), node.port);

    // What is kept of backups, and what becomes of one.
    let (backups, restored) = (home.path().join("backups"), home.path().join("restored"));
    std::fs::create_dir(&backups).unwrap();
    std::fs::write(backups.join("quorate-20200101-000000.rdb"), "old").unwrap();
    std::fs::write(backups.join("other.rdb"), "not ours").unwrap();
    let from = address(node.port);
    quorate(&["backup", "--from", &from, text(&backups), "--keep", "1"]).expect_done();
    let names = std::fs::read_dir(&backups).unwrap();
    let names = names.map(|item| item.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<String> = names.collect();
    names.sort();
    assert!(names.len() == 2 && names[0] == "other.rdb", "{names:?}");
    let backup = backups.join(&names[1]);
    quorate(&["restore", text(&backup), "--dir", text(&restored)]).expect_done();
    let mut node = Node::start(&restored, &["--cores", "1"]);
    node.connect();
    expect_same(redis.port(), node.port);
}

#[test]
fn a_log_of_redis_is_carried_out() {
    let home = tempfile::tempdir().unwrap();
    let redis = Redis::start_on(home.path(), &["--appendonly", "yes", "--appendfsync", "no"]);
    let mut theirs = redis.connect();
    fill(&mut theirs, &mut Seed::new(3), KEYS / 4);
    // The file begins as an RDB file then, and goes on as commands.
    assert!(!theirs.ask("BGREWRITEAOF").is_error(""));
    crate::kit::eventually("the log was written anew", || {
        let info = theirs.ask("INFO persistence").text();
        info.contains("aof_rewrite_in_progress:0") && info.contains("aof_rewrite_scheduled:0")
    });
    for line in ["MULTI", "INCR counter", "RPUSH more 1 2 3", "SELECT 5"] {
        theirs.ask(line);
    }
    assert!(!theirs.ask("EXEC").is_error(""));
    theirs.ask("SPOP key:1");
    let log = home.path().join("appendonlydir");
    let server = Server::start(3, &[]);
    quorate(&["import", text(&log), "--to", &address(server.port())]).expect_done();
    expect_same(redis.port(), server.port());
}

#[test]
fn a_log_goes_on_with_keys_that_have_expired_since() {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("appendonly.aof");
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
    on_each(|server| {
        let ours = address(server.port());
        let said = quorate(&["import", text(&file), "--to", &ours]).expect_incomplete();
        assert!(said.contains("database 20"), "{said}");
        let mut ours = Connection::open(server.port(), PATIENCE).unwrap();
        assert_eq!(ours.ask("HLEN session").int(), 2);
        assert_eq!(ours.ask("PEXPIRETIME session").int(), 4_000_000_000_000);
        assert_eq!(ours.ask("EXISTS gone").int(), 0);
        ours.ask("SELECT 1");
        assert_eq!(ours.ask("GET next").text(), "1");
    });
}

#[test]
fn keys_are_shown_as_json() {
    let server = Server::start(1, &[]);
    let mut ours = Connection::open(server.port(), PATIENCE).unwrap();
    for line in ["SET text some", "RPUSH list a b", "ZADD scores 1.5 one"] {
        assert!(!ours.ask(line).is_error(""));
    }
    let from = address(server.port());
    let args = ["export", "--from", &from, "-", "--format", "jsonl"];
    let said = quorate(&args).expect_done();
    for part in ["\"text\"", "\"some\"", "[\"a\",\"b\"]", "1.5"] {
        assert!(said.contains(part), "{part} in {said}");
    }
}
