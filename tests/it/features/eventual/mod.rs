//! Tests of eventually consistent ("eventual") databases, whose writes bypass the Raft log, against real server
//! processes: rejected commands, single-node behaviour, and convergence after crashes and partitions. Includes
//! scenarios in which KeyDB's multi-master replication diverged.

mod load;
mod nodes;
mod partitions;
mod stops;

use std::path::{Path, PathBuf};

use crate::clients::{python, timed_command};
use crate::kit::{
    ChildProgram, Cluster, Connection, Server, Value, bulk, eventually, for_each_core_count,
    integer, ok,
};

/// Makes databases 14 and 15 eventually consistent.
pub const EVENTUAL_ARGS: [&str; 2] = ["--eventual-databases", "14 15"];

/// Selects an eventual database and waits until it has loaded.
fn select_eventual_database(mut connection: Connection) -> Connection {
    assert_eq!(connection.run("SELECT 14"), ok());
    eventually("the node has its data", || {
        !connection.run("GET nothing").is_error("LOADING")
    });
    connection
}

fn connect_to_eventual_database(server: &Server) -> Connection {
    select_eventual_database(
        Connection::open(server.port(), crate::kit::TEST_TIMEOUT).expect("the server accepts"),
    )
}

#[test]
fn flushall_empties_eventually_consistent_databases_when_flushdb_is_disabled() {
    for_each_core_count(|mut server| {
        server.stop(libc::SIGTERM);
        server.add_arguments(&EVENTUAL_ARGS);
        server.add_arguments(&["--rename-command", "flushdb", ""]);
        server.launch();
        let mut connection = connect_to_eventual_database(&server);
        assert_eq!(connection.run("SET k v"), ok());
        assert_eq!(connection.run("FLUSHALL"), ok());
        assert_eq!(connection.run("EXISTS k"), integer(0));
    });
}

#[test]
fn a_refused_flushall_deletes_nothing() {
    let mut cluster = Cluster::on_loopback(3, &EVENTUAL_ARGS).with_cores(&[4, 1, 1]);
    cluster.bootstrap(3);
    let mut connection = select_eventual_database(cluster.connect(0));
    let lines = [
        "SET a 1",
        "SET b 1",
        "FLUSHALL",
        "SET c 1",
        "FLUSHALL 14",
        "KEYS *",
    ];
    let replies = connection.pipeline(&lines).unwrap();
    assert_eq!(replies[..4], [ok(), ok(), ok(), ok()]);
    assert!(replies[4].is_error("ERR syntax"));
    assert_eq!(replies[5], Value::Array(vec![bulk("c")]));
    cluster.kill(1);
    cluster.kill(2);
    let reply = connection.run("FLUSHALL");
    assert!(
        reply.is_error("CLUSTERDOWN") || reply.is_error("UNCERTAIN"),
        "{reply:?}"
    );
    assert_eq!(connection.run("GET c"), bulk("1"));
}

#[test]
fn flushall_is_refused_where_it_would_skip_the_eventual_databases() {
    let server = Server::with_cores(2, &[]);
    let (mut connection, mut other) = (server.client(), server.client());
    connection.expect(&[
        ("SET kept 1", "OK"),
        ("MULTI", "OK"),
        ("FLUSHALL", "QUEUED"),
    ]);
    other.expect(&[("CONFIG SET eventual-databases 14", "OK")]);
    let mut eventual = connect_to_eventual_database(&server);
    assert_eq!(eventual.run("SET kept 1"), ok());
    let is_refusal =
        |reply: Value| reply.is_error("") && reply.text().contains("FLUSHALL is refused");
    assert!(is_refusal(connection.run("EXEC")));
    for db in [0, 14] {
        connection.expect(&[(&format!("SELECT {db}"), "OK"), ("MULTI", "OK")]);
        assert!(is_refusal(connection.run("FLUSHALL")));
        assert!(connection.run("EXEC").is_error("EXECABORT"));
        assert!(is_refusal(
            connection.run("EVAL return(redis.call('flushall')) 0")
        ));
        connection.expect(&[("EXISTS kept", ":1")]);
    }
}

#[test]
fn wait_is_refused_after_an_eventual_write() {
    let cluster = Cluster::start_three_nodes(&EVENTUAL_ARGS);
    let mut connection = select_eventual_database(cluster.connect(0));
    for lines in [&["SET k v"][..], &["INCR n", "SELECT 0"], &["FLUSHALL"]] {
        connection.pipeline(lines).unwrap();
        for wait in ["WAIT 2 0", "WAITAOF 1 0 0"] {
            let reply = connection.run(wait);
            assert!(
                reply.is_error("ERR WAIT and WAITAOF are refused"),
                "{lines:?}: {reply:?}"
            );
        }
    }
    let lines = ["SET logged 1", "SELECT 14", "GET k", "WAIT 2 0"];
    assert_eq!(connection.pipeline(&lines).unwrap()[3], integer(2));
    let replies = connection.pipeline(&["MULTI", "SET k v", "WAIT 2 0", "EXEC"]);
    assert!(replies.unwrap()[3].elements()[1].is_error("ERR WAIT"));
}

/// Commands that could lose updates are rejected, and the error suggests an alternative.
#[test]
fn unsupported_commands_are_rejected_with_a_reason() {
    for_each_core_count(|mut server| {
        server.stop(libc::SIGTERM);
        server.add_arguments(&EVENTUAL_ARGS);
        server.launch();
        let mut connection = connect_to_eventual_database(&server);
        for line in [
            "APPEND k v",
            "INCRBYFLOAT k 1",
            "INCREX k BYFLOAT 1",
            "INCREX k UBOUND 5",
            "SETBIT k 1 1",
            "LPUSH k v",
            "HSET k f v",
            "SADD k v",
            "ZADD k 1 v",
            "XADD k * f v",
            "BLPOP k 1",
            "RENAME k l",
            "COPY k l",
            "MOVE k 0",
            "SORT k",
            "WATCH k",
            "WITH DURABILITY high SET k v",
            "WITH CONSISTENCY linearizable GET k",
        ] {
            let reply = connection.run(line);
            assert!(
                reply.is_error("ERR ") && reply.text().contains("database with a log"),
                "{line}: {reply:?}"
            );
        }
        let call = |connection: &mut Connection, words: &[&str]| connection.call(words).unwrap();
        let undeclared = "return redis.call('GET', 'other')";
        let append = "return redis.call('APPEND', KEYS[1], 'x')";
        for (script, text) in [(undeclared, "does not declare"), (append, "with a log")] {
            let reply = call(&mut connection, &["EVAL", script, "1", "k"]);
            assert!(reply.text().contains(text), "{reply:?}");
        }
        let two = call(&mut connection, &["EVAL", "return 1", "2", "a", "b"]);
        assert!(two.is_error("CROSSSLOT"), "{two:?}");
        // A rejected command aborts its transaction.
        connection.run("MULTI");
        assert!(connection.run("LPUSH k v").is_error("ERR LPUSH is refused"));
        assert!(connection.run("EXEC").is_error("EXECABORT"));
        let large = vec![b'x'; 9 << 20];
        let reply = connection.call(&[b"SET", &b"k"[..], &large]).unwrap();
        assert!(reply.text().contains("has 8 MB at most"), "{reply:?}");
        // Keys cannot move between eventually consistent and Raft-replicated databases.
        connection.run("SELECT 0");
        connection.run("SET here 1");
        for line in ["MOVE here 14", "COPY here there DB 14", "SWAPDB 0 14"] {
            let reply = connection.run(line);
            assert!(
                reply.is_error("ERR one of the two databases is eventual"),
                "{line}"
            );
        }
        let script = "redis.call('SELECT', 14) return redis.call('SET', KEYS[1], 1)";
        let reply = call(&mut connection, &["EVAL", script, "1", "k"]);
        assert!(reply.text().contains("databases of one kind"), "{reply:?}");
    });
}

/// `INCREX` without bounds is a counter: increments on different nodes add up.
#[test]
fn conditional_commands_work_and_increx_adds_up_across_nodes() {
    let cluster = Cluster::start_three_nodes(&EVENTUAL_ARGS);
    let mut connections = [0, 1, 2].map(|node| select_eventual_database(cluster.connect(node)));
    for (line, expected) in [
        ("MSETEX 2 {k}a hello {k}b 2 NX EX 1000", ":1"),
        ("DIGEST {k}a", "9555e8555c62dcfd"),
        ("SET {k}a v IFDNE 9555e8555c62dcfd", "nil"),
        ("DELEX {k}b IFNE 1", ":1"),
    ] {
        assert_eq!(
            crate::kit::format_reply(&connections[0].run(line)),
            expected,
            "{line}"
        );
    }
    assert!(connections[0].run("MSETEX 2 a 1 b 2").is_error("CROSSSLOT"));
    for _ in 0..20 {
        for connection in &mut connections {
            let reply = connection.run("INCREX hits BYINT 2 EX 1000 ENX");
            assert_eq!(reply.elements()[1], integer(2));
        }
    }
    for connection in &mut connections {
        eventually("all increments arrive", || {
            connection.run("GET hits") == bulk("120")
        });
        eventually("the keys arrive", || {
            connection.run("EXISTS {k}a {k}b") == integer(1)
        });
        assert!(connection.run("TTL hits").int() > 0);
    }
}

#[test]
fn only_empty_databases_can_change_consistency_mode() {
    for_each_core_count(|server| {
        let mut connection = Connection::open(server.port(), crate::kit::TEST_TIMEOUT).unwrap();
        connection.run("SELECT 3");
        connection.run("SET key 1");
        let mut set = |text: &str| {
            let words = ["CONFIG", "SET", "eventual-databases", text];
            connection.call(&words).expect("a reply")
        };
        assert!(set("3").text().contains("database 3 has keys"));
        assert!(set("16").text().contains("databases from 0 to 15"));
        assert!(set("x").text().contains("databases from 0 to 15"));
        assert_eq!(set("5 4 5"), ok());
        let setting = connection.run("CONFIG GET eventual-databases");
        assert_eq!(setting.elements()[1], bulk("4 5"));
        connection.run("SELECT 4");
        eventually("the database accepts writes", || {
            connection.run("SET key 1") == ok()
        });
        assert!(
            connection
                .run("LPUSH list 1")
                .is_error("ERR LPUSH is refused")
        );
        let refused = connection.call(&["CONFIG", "SET", "eventual-databases", ""]);
        assert!(refused.unwrap().text().contains("database 4 has keys"));
        assert_eq!(connection.run("FLUSHALL"), ok());
        eventually("the database is empty", || {
            connection.run("DBSIZE") == integer(0)
        });
        let emptied = connection.call(&["CONFIG", "SET", "eventual-databases", ""]);
        assert_eq!(emptied.unwrap(), ok());
        assert_eq!(connection.run("LPUSH list 1"), integer(1));
    });
}

/// Results from several cores are merged into one reply, and a client reads its own writes.
#[test]
fn multi_key_commands_span_all_cores() {
    for_each_core_count(|mut server| {
        server.stop(libc::SIGTERM);
        server.add_arguments(&EVENTUAL_ARGS);
        server.launch();
        let mut connection = connect_to_eventual_database(&server);
        let keys: Vec<String> = (0..500).map(|n| format!("key:{n}")).collect();
        let pairs = keys.iter().map(|key| format!("{key} {key}"));
        let pairs: Vec<String> = pairs.collect();
        let (set, get) = (
            format!("MSET {}", pairs.join(" ")),
            format!("MGET {}", keys.join(" ")),
        );
        let lines = [
            &set,
            &get,
            "SET key:7 new",
            "MGET key:7 none key:8",
            "DBSIZE",
        ];
        let replies = connection.pipeline(&lines).unwrap();
        let expected: Vec<Value> = keys.iter().map(bulk).collect();
        assert_eq!(replies[..2], [ok(), Value::Array(expected)]);
        let seen = vec![bulk("new"), Value::Nil, bulk("key:8")];
        assert_eq!(replies[3..], [Value::Array(seen), integer(500)]);
        // Covers pairs of keys on the same core, including the client's core.
        let pairs = (1..500).map(|n| format!("MGET key:0 key:{n}"));
        let replies = connection.pipeline(&pairs.collect::<Vec<_>>()).unwrap();
        assert!(replies.iter().all(|reply| reply.elements().len() == 2));
        let (mut cursor, mut scanned) = ("0".to_string(), Vec::new());
        loop {
            let reply = connection.run(&format!("SCAN {cursor} COUNT 50"));
            scanned.extend(reply.elements()[1].elements().iter().map(Value::text));
            cursor = reply.elements()[0].text();
            if cursor == "0" {
                break;
            }
        }
        scanned.sort();
        let mut sorted = keys.clone();
        sorted.sort();
        assert_eq!(scanned, sorted);
        assert_eq!(connection.run("KEYS key:*").elements().len(), 500);
        assert!(keys.contains(&connection.run("RANDOMKEY").text()));
        // A transaction's commands run and reply in order.
        let lines = [
            "MULTI",
            "INCR count",
            "MGET count key:9",
            "GET key:9",
            "PING",
            "EXEC",
        ];
        let replies = connection.pipeline(&lines).unwrap();
        let both = Value::Array(vec![bulk("1"), bulk("key:9")]);
        let pong = Value::Simple("PONG".into());
        let all = vec![integer(1), both, bulk("key:9"), pong];
        assert_eq!(replies[5], Value::Array(all));
        assert_eq!(connection.run("DEL key:1 key:2 none"), integer(2));
        let script = "redis.call('SET', KEYS[1], ARGV[1]) return redis.call('INCRBY', KEYS[1], 2)";
        let reply = connection.call(&["EVAL", script, "1", "count", "40"]);
        assert_eq!(reply.unwrap(), integer(42));
        assert!(connection.run("FLUSHDB NOW").is_error("ERR syntax"));
        let replies = connection.pipeline(&["SET k 1", "FLUSHDB", "INCR k", "DBSIZE"]);
        let expected = vec![ok(), ok(), integer(1), integer(1)];
        assert_eq!(replies.unwrap(), expected);
        assert_eq!(connection.run("FLUSHDB ASYNC"), ok());
        assert_eq!(connection.run("DBSIZE"), integer(0));
    });
}

#[test]
fn maxmemory_evicts_the_oldest_keys_or_rejects_writes() {
    let args = [&EVENTUAL_ARGS[..], &["--maxmemory", "60mb"]].concat();
    let server = Server::start(&args);
    let mut connection = connect_to_eventual_database(&server);
    let value = "x".repeat(1000);
    let fill = |connection: &mut Connection, name: &str, count: usize| {
        let lines: Vec<String> = (0..count)
            .map(|n| format!("SET {name}:{n} {value}"))
            .collect();
        let chunks = lines.chunks(500);
        let replies = chunks.flat_map(|lines| connection.pipeline(lines).expect("replies"));
        replies.filter(|reply| reply.is_error("OOM")).count()
    };
    assert!(fill(&mut connection, "refused", 80_000) > 0);
    eventually("writes fail with OOM", || {
        connection.run("SET one more").is_error("OOM")
    });
    assert_eq!(connection.run("GET refused:0"), bulk(&value));
    connection.run("CONFIG SET maxmemory-policy allkeys-lru");
    eventually("eviction frees memory", || {
        connection.run("SET one more") == ok()
    });
    assert_eq!(fill(&mut connection, "taken", 80_000), 0);
    assert_eq!(connection.run("GET refused:0"), Value::Nil);
    assert_eq!(connection.run("GET taken:79999"), bulk(&value));
}

fn application_path(script: &str) -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    root.join("tests/it/apps").join(script)
}

/// Runs a web application against one of three nodes, kills the other two, and checks that the application still works.
fn check_application_survives_quorum_loss(interpreter: &Path, script: &str) {
    let mut cluster = Cluster::start_three_nodes(&EVENTUAL_ARGS);
    select_eventual_database(cluster.connect(0));
    let mut command = timed_command(interpreter);
    command
        .arg(application_path(script))
        .arg(cluster.address(0));
    cluster.set_namespace(0, &mut command);
    let mut script = ChildProgram::start(command);
    assert_eq!(script.read_line(), "kill");
    cluster.kill(1);
    cluster.kill(2);
    script.send_line("killed");
    assert_eq!(script.read_line(), "site: all well");
}

#[test]
fn flask_and_django_survive_quorum_loss() {
    check_application_survives_quorum_loss(&python(), "eventual_site.py");
}

#[test]
fn express_sessions_and_rate_limits_survive_quorum_loss() {
    check_application_survives_quorum_loss(Path::new("node"), "eventual_site.js");
}

/// Other tests run the same application on a Raft-replicated database.
#[test]
fn django_redis_works_on_an_eventually_consistent_database() {
    let server = Server::with_cores(4, &["--eventual-databases", "1"]);
    let mut connection = Connection::open(server.port(), crate::kit::TEST_TIMEOUT).unwrap();
    connection.run("SELECT 1");
    eventually("the database has loaded", || {
        !connection.run("GET a").is_error("LOADING")
    });
    let script = application_path("django_site.py");
    let address = format!("127.0.0.1:{}", server.port());
    let args = [script.display().to_string(), address];
    let output = crate::clients::run_program(&python(), &args, None);
    assert!(output.contains("all well"), "{output}");
}
