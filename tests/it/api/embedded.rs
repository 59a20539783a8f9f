//! Embedded nodes that form a cluster with a `quorate` server process, or serve Redis clients on a port. The test
//! process is the embedding application.

use std::process::Command;
use std::sync::Once;

use futures::FutureExt;
use quorate::{Consistency, Node, Reply, State};
use serde::{Deserialize, Serialize};

use crate::groups::serves_all_slots;
use crate::kit::{
    Server, TestClient, Value, bulk, eventually, field, format_reply, free_port, integer, ok,
};

/// A custom type for the tests: a list of strings.
#[derive(Debug, Default, Clone, Serialize, Deserialize)]
struct Notes(Vec<String>);

impl State for Notes {
    const NAME: &'static str = "notes";

    fn memory(&self) -> usize {
        size_of::<Self>() + self.0.iter().map(String::capacity).sum::<usize>()
    }
}

impl Notes {
    fn add(&mut self, text: &[u8]) -> Reply {
        self.0.push(String::from_utf8_lossy(text).into_owned());
        Reply::Int(self.0.len() as i64)
    }
}

/// Registers the `Notes` type and its commands.
fn register_notes() {
    Notes::register().unwrap();
    assert!(Notes::register().is_err());
    let note = quorate::Command::write("note", |replica, args| {
        replica.change(args[1], |notes: &mut Notes| notes.add(args[2]))
    });
    note.args(2).keys(1, 1).register().unwrap();
    let notes = quorate::Command::read("notes", |replica, args| {
        let texts = replica.look(args[1], |notes: Option<&Notes>| {
            notes.map_or(Vec::new(), |notes| notes.0.clone())
        })?;
        let texts = texts.into_iter().map(|text| Reply::Bytes(text.into()));
        Ok(Reply::Array(texts.collect()))
    });
    notes.args(1).keys(1, 1).register().unwrap();
    let gather = quorate::Command::write("gather", |replica, args| {
        let found = replica.change(args[2], |notes: &mut Notes| std::mem::take(&mut notes.0))?;
        replica.execute([&b"DEL"[..], args[2]])?;
        replica.change(args[1], |notes: &mut Notes| {
            notes.0.extend(found);
            Reply::Int(notes.0.len() as i64)
        })
    });
    gather.args(2).keys(1, 2).register().unwrap();
    let reading = quorate::Command::read("notereading", |replica, args| {
        replica.change(args[1], |notes: &mut Notes| notes.add(b"not allowed"))
    });
    reading.args(1).keys(1, 1).register().unwrap();
    let any = quorate::Command::write("noteany", |replica, args| {
        for key in &args[1..] {
            replica.change(key, |notes: &mut Notes| notes.add(key))?;
        }
        Ok(Reply::Int(args.len() as i64 - 1))
    });
    any.at_least(1).register().unwrap();
}

/// A faulty custom type, whose value changes whenever it is loaded.
#[derive(Debug, Default, Clone, Serialize, Deserialize)]
#[serde(from = "u64")]
struct Drifting(u64);

impl From<u64> for Drifting {
    fn from(stored: u64) -> Drifting {
        Drifting(stored + 1)
    }
}

impl State for Drifting {
    // A name that became a built-in type's after the first release stays available.
    const NAME: &'static str = "ReJSON-RL";

    fn memory(&self) -> usize {
        size_of::<Self>()
    }
}

/// Registers the custom commands. Must be called before the process starts its first node.
pub fn register_custom_commands() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        register_notes();
        super::custom_commands::register();
        super::library::register();
        Drifting::register().unwrap();
        super::eventual_commands::register();
        let drift = quorate::Command::write("drift", |replica, args| {
            replica.change(args[1], |value: &mut Drifting| Reply::Int(value.0 as i64))
        });
        drift.args(1).keys(1, 1).register().unwrap();
        let take = quorate::Command::write("take", |replica, args| {
            let [_, from, to] = args else {
                unreachable!("the command is registered with two arguments")
            };
            replica.execute([&b"DECR"[..], from])?;
            replica.execute([&b"INCR"[..], to])
        });
        let registered = take.args(2).keys(1, 2).summary("Takes one.").register();
        registered.unwrap();
        let fail = quorate::Command::write("fail", |replica, args| match args.get(1) {
            Some(_) => replica.execute(["FAIL"]),
            None => panic!("deliberate panic for the test"),
        });
        fail.register().unwrap();
        let twice = quorate::Command::read("take", |_, _| Ok(Reply::Nil));
        assert!(twice.register().is_err());
        let known = quorate::Command::read("get", |_, _| Ok(Reply::Nil));
        assert!(known.register().is_err());
        for name in ["digest", "json.get"] {
            let later = quorate::Command::read(name, |_, _| Ok(Reply::Nil));
            later.register().unwrap();
        }
    });
}

#[test]
fn custom_commands_behave_like_built_in_ones() {
    register_custom_commands();
    for cores in [1, 3] {
        let folder = tempfile::tempdir().unwrap();
        let port = free_port();
        let build = || Node::builder().dir(folder.path()).cores(cores).port(port);
        let node = build().start().unwrap();
        node.ready().wait().unwrap();
        let mut client = TestClient::connect(port);
        assert_eq!(client.run("Take a b"), integer(1));
        // A custom command may use a name that became a built-in command only after cluster version 1.
        assert_eq!(client.run("DIGEST a"), crate::kit::Value::Nil);
        assert_eq!(client.run("JSON.GET a"), crate::kit::Value::Nil);
        let wrong = client.run("TAKE a");
        assert!(wrong.is_error("ERR wrong number of arguments for 'take'"));
        let script = "EVAL return(redis.call('take',KEYS[1],KEYS[2])) 2 a b";
        assert_eq!(client.run(script), integer(2));
        client.run("MULTI");
        client.run("TAKE a b");
        client.run("GET a");
        assert_eq!(client.run("EXEC").elements(), [integer(3), bulk("-3")]);
        assert_eq!(client.run("COMMAND GETKEYS take x y").elements().len(), 2);
        assert_eq!(
            client.run("COMMAND INFO take").elements()[0].elements()[1],
            integer(3)
        );
        // A panic or a recursive call in a custom command is only an error reply.
        assert!(
            client
                .run("FAIL")
                .is_error("ERR the command 'fail' panicked")
        );
        assert!(
            client
                .run("FAIL again")
                .is_error("ERR a command of the application cannot")
        );

        // ACLs apply to the command, its keys and the commands that it calls.
        let rules = "ACL SETUSER ada on nopass ~a ~b +take +decr +incr +select";
        assert_eq!(client.run(rules), ok());
        let mut ada = TestClient::connect(port);
        assert_eq!(ada.run("AUTH ada x"), ok());
        assert_eq!(ada.run("TAKE a b"), integer(4));
        assert!(ada.run("TAKE a c").is_error("NOPERM"));
        assert!(ada.run("FAIL").is_error("NOPERM"));
        assert_eq!(client.run("ACL SETUSER ada -incr"), ok());
        let denied = "ERR ACL failure in script: ";
        assert!(ada.run("TAKE a b").is_error(denied));

        assert_eq!(node.stop().wait(), Ok(()));
        let again = build().start().unwrap();
        again.ready().wait().unwrap();
        assert_eq!(
            TestClient::connect(port).run("MGET a b").elements(),
            [bulk("-5"), bulk("4")]
        );
        assert_eq!(again.stop().wait(), Ok(()));
    }
}

#[test]
fn an_embedded_node_and_a_server_form_one_cluster() {
    register_custom_commands();
    let folder = tempfile::tempdir().unwrap();
    let address = format!("127.0.0.1:{}@{}", free_port(), free_port());
    let node = Node::builder()
        .dir(folder.path())
        .address(&address)
        .peers([&address])
        .secret("s3")
        .start()
        .unwrap();
    node.ready().wait().unwrap();
    assert!(node.execute(["SET", "a", "1"]).wait().unwrap().is_ok());
    let server = Server::with_cores(2, &["--join", &address, "--cluster-secret", "s3"]);
    let voters = || {
        let members = node.cluster().members;
        members.iter().filter(|member| member.voter).count()
    };
    eventually("the server becomes a voter", || voters() == 2);
    let mut client = server.client();
    assert_eq!(client.run("GET a"), bulk("1"));
    assert_eq!(client.run("SET a 2"), ok());
    let read = node.execute(["GET", "a"]).at(Consistency::Linearizable);
    assert_eq!(read.wait(), Ok(Reply::Bytes("2".into())));
    // After a leadership transfer to the server, the embedded node forwards its writes.
    let members = node.cluster();
    let other = members.members.iter().find(|one| one.id != members.node_id);
    let other = other.unwrap().id.to_string();
    let moved = node.execute(["RAFT", "TRANSFER", &other]).wait();
    assert!(moved.is_ok(), "{moved:?}");
    eventually("the server becomes the leader", || !node.is_leader());
    assert!(node.execute(["SET", "a", "3"]).wait().unwrap().is_ok());
    assert_eq!(client.run("GET a"), bulk("3"));
}

#[test]
fn custom_values_move_between_groups_and_a_copy_that_differs_is_kept() {
    register_custom_commands();
    let members = [(); 2].map(|()| (tempfile::tempdir().unwrap(), free_port(), free_port()));
    let addresses = members
        .each_ref()
        .map(|(_, port, peer_port)| format!("127.0.0.1:{port}@{peer_port}"));
    let nodes = [0, 1].map(|at| {
        let builder = Node::builder()
            .dir(members[at].0.path())
            .address(&addresses[at])
            .port(members[at].1);
        builder
            .peers(addresses.clone())
            .setting("groups", "2")
            .setting("keyspace-scope", "group")
            .start()
            .unwrap()
    });
    nodes.iter().for_each(|node| node.ready().wait().unwrap());
    let mut clients = members
        .each_ref()
        .map(|(_, port, _)| TestClient::connect(*port));
    for client in &mut clients {
        eventually("both groups serve", || {
            serves_all_slots(&format_reply(&client.run("CLUSTER INFO")))
        });
    }
    let await_phase = |client: &mut TestClient, id: i64, phase: &str| {
        eventually(phase, || {
            format_reply(&client.run(&format!("RAFT MOVE STATUS {id}")))
                .contains(&format!("phase {phase}"))
        });
    };
    let [client, other] = &mut clients;
    assert_eq!(client.run("NOTE {b}notes first"), integer(1));
    let id = client.run("RAFT MOVE 3300 3300 TO 8192").int();
    await_phase(client, id, "done");
    assert_eq!(
        client.run("NOTES {b}notes"),
        Value::Array(vec![bulk("first")])
    );

    assert_eq!(client.run("DRIFT bar"), integer(0));
    let id = client.run("RAFT MOVE 5061 5061 TO 8192").int();
    await_phase(client, id, "diverged");
    assert_eq!(client.run("DBSIZE").int() + other.run("DBSIZE").int(), 3);
    assert!(
        client
            .run("RAFT MOVE 0 0 TO 8192")
            .is_error("ERR group 0 is busy")
    );
    assert_eq!(client.run(&format!("RAFT MOVE DISCARD {id}")), ok());
    await_phase(client, id, "done");
    eventually("the source drops its copy", || {
        client.run("DBSIZE").int() + other.run("DBSIZE").int() == 2
    });
}

/// A command run through the embedding API has no client session, but must still wait while the other cores count their
/// subscribers, so that `PUBLISH` returns the total.
#[test]
fn an_embedded_eval_or_transaction_publishes_to_subscribers_on_all_cores() {
    register_custom_commands();
    let (folder, port) = (tempfile::tempdir().unwrap(), free_port());
    let builder = Node::builder().dir(folder.path()).cores(4).port(port);
    let node = builder.start().unwrap();
    node.ready().wait().unwrap();
    let mut subscribers = [(); 6].map(|()| TestClient::connect(port));
    for subscriber in &mut subscribers {
        assert_eq!(subscriber.run("SUBSCRIBE news").elements()[2], integer(1));
    }
    let publish = "return redis.call('publish', KEYS[1], 'm')";
    let receivers = node.execute(["EVAL", publish, "1", "news"]).wait();
    assert_eq!(receivers, Ok(Reply::Int(6)));
    let computed = "return redis.call('publish', KEYS[1] .. 's', 'm')";
    let receivers = node.execute(["EVAL", computed, "1", "new"]).wait();
    assert_eq!(receivers, Ok(Reply::Int(6)));
    let lines = [
        "MULTI",
        "INFO keyspace",
        "SET k v",
        "PUBLISH news m",
        "EXEC",
    ];
    let replies = node
        .session()
        .execute_all(lines.map(|line| line.split(' ')))
        .wait();
    let Ok(Reply::Array(replies)) = &replies[4] else {
        panic!("{replies:?}");
    };
    assert_eq!(replies[2], Reply::Int(6));
    for subscriber in &mut subscribers {
        for _ in 0..3 {
            assert_eq!(subscriber.reply().elements()[2], bulk("m"));
        }
    }
}

#[test]
fn an_embedded_node_serves_redis_clients_on_a_port() {
    register_custom_commands();
    for cores in [1, 3] {
        let folder = tempfile::tempdir().unwrap();
        let port = free_port();
        let build = || Node::builder().dir(folder.path()).cores(cores).port(port);
        let node = build().start().unwrap();
        node.ready().wait().unwrap();
        let url = format!("redis://127.0.0.1:{port}/");
        let client = redis::Client::open(url).unwrap();
        let mut redis = client.get_connection().unwrap();
        let mut raw_client = TestClient::connect(port);
        // The application and Redis clients see each other's writes, also with transactions and WATCH.
        for number in 0..50 {
            let key = format!("k{number}");
            let write = node.execute(["SET", &key, "typed"]).wait().unwrap();
            assert!(write.is_ok());
            let read: String = redis::cmd("GET").arg(&key).query(&mut redis).unwrap();
            assert_eq!(read, "typed");
            assert_eq!(raw_client.run(&format!("APPEND {key} +wire")), integer(10));
            let read = node.execute(["GET", &key]).wait();
            assert_eq!(read, Ok(Reply::Bytes("typed+wire".into())));
        }
        assert_eq!(raw_client.run("WATCH k1"), ok());
        assert!(node.execute(["SET", "k1", "other"]).wait().is_ok());
        raw_client.run("MULTI");
        raw_client.run("SET k1 lost");
        assert_eq!(raw_client.run("EXEC"), Value::Nil);
        assert_eq!(raw_client.run("GET k1"), bulk("other"));
        // In-process sessions and network connections have distinct client ids, and CLIENT KILL ends a session too.
        let session = node.session();
        let session_id = session.execute(["CLIENT", "ID"]).wait().unwrap();
        let session_id = session_id.as_int().unwrap();
        let list = raw_client.run("CLIENT LIST").text();
        let mut ids: Vec<&str> = list
            .lines()
            .filter_map(|line| line.split(' ').next())
            .collect();
        ids.sort_unstable();
        ids.dedup();
        assert_eq!(ids.len(), 3, "{list}");
        assert!(
            list.contains(&format!("id={session_id} addr=embedded:0 ")),
            "{list}"
        );
        let info = raw_client.run("INFO clients").text();
        assert_eq!(field(&info, "connected_clients"), Some("3"));
        assert_eq!(
            raw_client.run(&format!("CLIENT KILL ID {session_id}")),
            integer(1)
        );
        assert!(session.execute(["GET", "k1"]).wait().is_err());
        // Stopping the node closes both sessions and connections.
        let other = node.session();
        let call = other.execute(["ECHO", "last"]);
        assert_eq!(call.wait(), Ok(Reply::Bytes("last".into())));
        assert_eq!(raw_client.run("SET kept 1"), ok());
        assert_eq!(node.stop().wait(), Ok(()));
        raw_client.expect_close();
        assert!(redis::cmd("PING").query::<String>(&mut redis).is_err());
        assert!(other.execute(["GET", "kept"]).wait().is_err());
        // The port is free again, and a client may shut the node down.
        let again = build().start().unwrap();
        again.ready().wait().unwrap();
        let mut raw_client = TestClient::connect(port);
        assert_eq!(raw_client.run("GET kept"), bulk("1"));
        raw_client.send("SHUTDOWN\r\n");
        assert_eq!(again.ended().wait(), Ok(()));
    }
}

/// The command that runs an example: from the folder `QUORATE_TEST_EXAMPLES`, or else through cargo.
fn example_command(name: &str) -> Command {
    if let Some(folder) = std::env::var_os("QUORATE_TEST_EXAMPLES") {
        return Command::new(std::path::Path::new(&folder).join(name));
    }
    let mut cargo = Command::new(env!("CARGO"));
    // Cargo sets these variables for tests. Dependencies' build scripts watch them, so passing them on would force a
    // rebuild.
    for (name, _) in std::env::vars() {
        let prefixes = ["CARGO_PKG_", "CARGO_MANIFEST_", "OUT_DIR"];
        if prefixes.iter().any(|prefix| name.starts_with(prefix)) {
            cargo.env_remove(name);
        }
    }
    cargo.args(["run", "--quiet", "--locked", "--features", "redis"]);
    cargo.args(["--example", name]);
    cargo
}

/// Runs an example to its end, and returns its output.
fn run_example(name: &str) -> String {
    let ran = example_command(name).output().unwrap();
    let output = String::from_utf8_lossy(&ran.stderr);
    assert!(ran.status.success(), "{output}");
    String::from_utf8_lossy(&ran.stdout).into_owned()
}

/// The example kills its processes, and fails if any money is lost.
#[test]
fn the_ledger_example_loses_no_money() {
    run_example("ledger");
}

#[test]
fn the_shared_map_example_counts_words() {
    let output = run_example("shared_map");
    let mut lines: Vec<&str> = output.lines().collect();
    lines.sort_unstable();
    assert_eq!(lines, ["a: 3", "is: 2", "rose: 3"]);
}

#[test]
fn the_change_feed_of_a_removed_embedded_node_ends_without_a_gap() {
    register_custom_commands();
    let folder = tempfile::tempdir().unwrap();
    let [address, seed] = [(); 2].map(|()| format!("127.0.0.1:{}@{}", free_port(), free_port()));
    let start = |name: &str, address: &str, builder: quorate::Builder| {
        let builder = builder.dir(folder.path().join(name)).address(address);
        let builder = builder.secret("s3").setting("change-feed-size", "1mb");
        let node = builder.start().unwrap();
        node.ready().wait().unwrap();
        node
    };
    let stays = start("stays", &seed, Node::builder().peers([&seed]));
    let leaves = start("leaves", &address, Node::builder().cores(3).join([&seed]));
    let mut changes = leaves.changes(0).unwrap();
    stays.execute(["SET", "before", "1"]).wait().unwrap();
    let set = changes.next().unwrap().unwrap();
    assert_eq!(set.changes[0].key.as_deref(), Some(&b"before"[..]));

    // A node whose join a removal interrupts tries again. Its view lags, and may not list it yet.
    eventually("the join is complete", || {
        let members = leaves.cluster().members;
        members.iter().filter(|member| member.voter).count() == 2
    });
    let id = leaves.cluster().node_id.to_string();
    eventually("the removal", || {
        stays.execute(["RAFT", "REMOVEPEER", &id]).wait().is_ok()
    });
    eventually("the end of the feed", || {
        let next = changes.next_set().now_or_never();
        next.inspect(|item| assert_eq!(*item, None)).is_some()
    });
    eventually(
        "the refusal of a new feed",
        || matches!(leaves.changes(0), Err(quorate::Error::Unavailable(text)) if text.contains("removed")),
    );
    for node in [leaves, stays] {
        node.stop().wait().unwrap();
    }
}

#[test]
fn all_calls_of_a_session_fail_after_one_no_quorum_timeout() {
    register_custom_commands();
    let folder = tempfile::tempdir().unwrap();
    let address = format!("127.0.0.1:{}@{}", free_port(), free_port());
    let builder = Node::builder()
        .dir(folder.path())
        .address(&address)
        .peers([&address])
        .secret("s3");
    let node = builder
        .setting("no-quorum-timeout", "2000")
        .start()
        .unwrap();
    node.ready().wait().unwrap();
    let server = Server::start(&["--join", &address, "--cluster-secret", "s3"]);
    eventually("the server becomes a voter", || {
        node.cluster()
            .members
            .iter()
            .filter(|one| one.voter)
            .count()
            == 2
    });
    assert_eq!(server.client().run("SET a 1"), ok());
    drop(server);

    let started = std::time::Instant::now();
    let replies = node.session().execute_all([["GET", "a"]; 3000]).wait();
    let elapsed_ms = started.elapsed().as_millis();
    assert!((2000..3900).contains(&elapsed_ms), "{elapsed_ms} ms");
    let is_refused = |reply: &_| matches!(reply, Err(quorate::Error::Unavailable(_)));
    assert_eq!(
        replies.iter().filter(|reply| is_refused(*reply)).count(),
        3000
    );
}

#[test]
fn an_embedded_node_stops_during_an_endless_read_only_script() {
    let directory = tempfile::tempdir().unwrap();
    let builder = Node::builder().dir(directory.path()).cores(1);
    let builder = builder.setting("script-max-work", "1000000000000");
    let node = builder.start().unwrap();
    node.ready().wait().unwrap();
    let script = node.execute(["EVAL_RO", "while true do end", "0"]);
    let runner = std::thread::spawn(|| script.wait());
    // The script has started once the node no longer answers.
    crate::kit::eventually("the script runs", || {
        let (ping, (done, answered)) = (node.execute(["PING"]), std::sync::mpsc::channel());
        std::thread::spawn(move || done.send(ping.wait()));
        answered
            .recv_timeout(std::time::Duration::from_secs(1))
            .is_err()
    });
    node.stop().wait().unwrap();
    assert!(runner.join().unwrap().is_err());
}
