//! Custom types, custom commands and the change feed (the stream of key changes) of an embedded node. The test process
//! is the embedding application.

use std::path::Path;

use quorate::{ChangeSet, Event, Gone, Node, Reply};

use crate::api::embedded::register_custom_commands;
use crate::kit::{
    Server, TestClient, Value, bulk, eventually, free_port, integer, ok, run_to_exit,
};

fn start_node(folder: &Path, cores: usize, port: u16) -> Node {
    let builder = Node::builder().dir(folder).cores(cores).port(port);
    let builder = builder.setting("enable-debug-command", "yes");
    let node = builder.setting("change-feed-size", "1mb").start().unwrap();
    node.ready().wait().unwrap();
    node
}

fn element_texts(reply: &Value) -> Vec<String> {
    reply.elements().iter().map(Value::text).collect()
}

#[test]
fn custom_values_behave_like_built_in_types() {
    register_custom_commands();
    for cores in [1, 3] {
        let folder = tempfile::tempdir().unwrap();
        let port = free_port();
        let node = start_node(folder.path(), cores, port);
        let mut client = TestClient::connect(port);
        assert_eq!(client.run("NOTE a one"), integer(1));
        assert_eq!(client.run("NOTE a two"), integer(2));
        assert_eq!(client.run("TYPE a").text(), "notes");
        assert_eq!(client.run("OBJECT ENCODING a"), bulk("raw"));
        assert!(client.run("MEMORY USAGE a").int() > 6);
        let found = client.run("SCAN 0 TYPE notes COUNT 100");
        let others = client.run("SCAN 0 TYPE list COUNT 100");
        // With several shards, the key may only appear on a later page.
        assert!(cores > 1 || element_texts(&found.elements()[1]) == ["a"]);
        assert!(others.elements()[1].elements().is_empty());
        assert!(client.run("GET a").is_error("WRONGTYPE"));
        client.run("SET s text");
        assert!(client.run("NOTE s one").is_error("WRONGTYPE"));
        assert_eq!(client.run("GET s"), bulk("text"));
        let refused = client.run("NOTEREADING a");
        assert!(refused.is_error("ERR Write commands are not allowed"));
        assert!(client.run("NOTES none").elements().is_empty());

        // Custom values can be combined across shards, copied and renamed, and used in transactions and scripts.
        for key in 0..8 {
            client.run(&format!("NOTE from{key} {key}"));
            assert_eq!(
                client.run(&format!("GATHER all from{key}")),
                integer(key + 1)
            );
            assert_eq!(client.run(&format!("EXISTS from{key}")), integer(0));
        }
        let all = ["0", "1", "2", "3", "4", "5", "6", "7"];
        assert_eq!(element_texts(&client.run("NOTES all")), all);
        assert_eq!(client.run("COPY a b"), integer(1));
        assert_eq!(client.run("RENAME b c"), ok());
        client.run("MULTI");
        client.run("NOTE c three");
        client.run("PEXPIRE a 1");
        assert_eq!(client.run("EXEC").elements(), [integer(3), integer(1)]);
        eventually("the key expires", || client.run("EXISTS a") == integer(0));
        let script = "EVAL return(redis.call('note',KEYS[1],'four')) 1 c";
        assert_eq!(client.run(script), integer(4));
        assert_eq!(client.run("NOTEANY x y z"), integer(3));

        // Custom commands obey ACL key patterns.
        client.run("ACL SETUSER ada on nopass ~c +note +noteany +select");
        let mut ada = TestClient::connect(port);
        assert_eq!(ada.run("AUTH ada x"), ok());
        assert!(ada.run("NOTE d five").is_error("NOPERM"));
        assert!(ada.run("NOTEANY d").is_error("NOPERM"));
        assert_eq!(ada.run("NOTEANY c"), integer(1));
        // An ACL selector's key pattern applies only to that selector's commands.
        client.run("ACL SETUSER ada (+get ~d)");
        assert!(ada.run("NOTEANY d").is_error("NOPERM"));

        // A `DUMP` payload of a custom type is rejected by a server that lacks the type. It is restored on this node
        // below.
        let dump = client.run("DUMP c").bytes().to_vec();
        let restore = |client: &mut TestClient| {
            client.call(&[b"RESTORE", &b"c"[..], b"0", &dump, b"REPLACE"])
        };
        let refused = restore(&mut Server::start(&[]).client());
        assert!(refused.is_error("ERR a value of the type 'notes' of an application"));

        // The values survive recovery from the log, from a checkpoint, and from both.
        let digest = client.run("DEBUG DIGEST");
        let mut running = node;
        for save in [true, false, false] {
            running.stop().wait().unwrap();
            running = start_node(folder.path(), cores, port);
            let mut client = TestClient::connect(port);
            assert_eq!(client.run("DEBUG DIGEST"), digest);
            assert_eq!(client.run("NOTE c lost"), integer(6));
            assert_eq!(restore(&mut client), ok());
            assert_eq!(
                element_texts(&client.run("NOTES c")),
                ["one", "two", "three", "four", "c"]
            );
            if save {
                assert_eq!(client.run("SAVE"), ok());
            }
        }
        running.stop().wait().unwrap();
    }
}

#[test]
fn an_application_with_custom_commands_cannot_set_archive_dir() {
    register_custom_commands();
    let folder = tempfile::tempdir().unwrap();
    let builder = Node::builder()
        .dir(folder.path().join("data"))
        .setting("archive-dir", folder.path().to_str().unwrap());
    assert!(
        builder
            .start()
            .is_err_and(|error| error.to_string().contains("custom commands"))
    );
}

/// The `quorate` binary cannot load a data directory that uses an embedding application's commands or types.
#[test]
fn a_server_without_the_custom_type_or_command_fails_to_start() {
    register_custom_commands();
    let folder = tempfile::tempdir().unwrap();
    for (line, expected) in [
        ("NOTES a", "the log contains the custom command 'note'"),
        ("SAVE", "a value of the type 'notes' of an application"),
    ] {
        let port = free_port();
        let node = start_node(folder.path(), 1, port);
        let mut client = TestClient::connect(port);
        client.run("NOTE a one");
        client.run(line);
        node.stop().wait().unwrap();
        let exit = run_to_exit(folder.path(), free_port(), &["--cores", "1"]);
        assert!(exit.output.contains(expected), "{}", exit.output);
    }
}

/// Formats each change as `database key event`.
fn format_changes(set: &ChangeSet) -> Vec<String> {
    let changes = set.changes.iter().map(|one| {
        let key = one.key.as_deref().map(String::from_utf8_lossy);
        format!(
            "{} {} {}",
            one.database,
            key.as_deref().unwrap_or("*"),
            one.event
        )
    });
    changes.collect()
}

/// Reads change sets up to the first that contains `key`.
fn read_until_key(changes: &mut quorate::Changes, key: &str) -> Vec<ChangeSet> {
    let mut sets = Vec::new();
    let is_last = |set: &ChangeSet| {
        let mut keys = set.changes.iter().map(|one| one.key.as_deref());
        keys.any(|one| one == Some(key.as_bytes()))
    };
    while !sets.last().is_some_and(is_last) {
        sets.push(
            changes
                .next()
                .expect("the change feed is still open")
                .expect("the change feed has no gap"),
        );
    }
    sets
}

#[test]
fn the_change_feed_is_ordered_and_replays_after_a_restart() {
    register_custom_commands();
    for cores in [1, 3] {
        let folder = tempfile::tempdir().unwrap();
        let port = free_port();
        let mut node = start_node(folder.path(), cores, port);
        let mut changes = node.changes(0).unwrap();
        let mut client = TestClient::connect(port);
        let lines = [
            ("SET a 1 EX 1000", &["0 a set", "0 a expire"][..]),
            ("MSET a 2 b 2 c 2", &["0 a set", "0 b set", "0 c set"]),
            ("GET a", &[]),
            ("NOTE notes one", &["0 notes note"]),
            ("XGROUP CREATE s g $ MKSTREAM", &["0 s xgroup-create"]),
            ("XADD s 5-1 f v", &["0 s xadd"]),
            (
                "XREADGROUP GROUP g c STREAMS s >",
                &["0 s xgroup-createconsumer"],
            ),
            ("XACK s g 5-1", &["0 s xack"]),
            ("RENAME b d", &["0 b rename_from", "0 d rename_to"]),
            (
                "EVAL redis.call('DEL','a')redis.call('SET','a',1) 0",
                &["0 a del", "0 a set"],
            ),
            (
                "EVAL redis.call('SELECT',5)redis.call('FLUSHDB')redis.call('SET','x',1)redis.call('FLUSHDB') 0",
                &["5 * flushdb", "5 x set", "5 * flushdb"],
            ),
            ("SWAPDB 0 3", &["0 * swapdb", "3 * swapdb"]),
            ("SELECT 3", &[]),
            ("FLUSHDB", &["3 * flushdb"]),
            ("SET last 1", &["3 last set"]),
        ];
        let mut expected = Vec::new();
        for (line, events) in lines {
            let reply = client.run(line);
            assert!(!reply.is_error(""), "{line}: {reply:?}");
            expected.extend(events.iter().map(ToString::to_string));
        }
        let sets = read_until_key(&mut changes, "last");
        let received: Vec<String> = sets.iter().flat_map(format_changes).collect();
        assert_eq!(received, expected);
        assert!(sets.is_sorted_by_key(|set| set.index));

        // The feed replays from any index after recovery from the log, a checkpoint, or both.
        for save in [false, true, false] {
            if save {
                assert_eq!(TestClient::connect(port).run("SAVE"), ok());
            }
            node.stop().wait().unwrap();
            assert_eq!(changes.next(), None);
            node = start_node(folder.path(), cores, port);
            for from in [0, 3] {
                let mut again = node.changes(sets[from].index).unwrap();
                assert_eq!(read_until_key(&mut again, "last"), sets[from..]);
            }
            changes = node.changes(0).unwrap();
            assert_eq!(TestClient::connect(port).run("SET more 1"), ok());
            assert_eq!(
                format_changes(&read_until_key(&mut changes, "more")[0]),
                ["0 more set"]
            );
        }
        node.stop().wait().unwrap();
    }
}

/// A node that joins from a checkpoint has the same changes as the others after that checkpoint, and reports a gap
/// before it.
#[test]
fn every_node_has_the_same_change_feed() {
    register_custom_commands();
    let folder = tempfile::tempdir().unwrap();
    let addresses = [0, 1].map(|_| format!("127.0.0.1:{}@{}", free_port(), free_port()));
    let build = |number: usize| {
        let builder = Node::builder().dir(folder.path().join(number.to_string()));
        let builder = builder.address(&addresses[number]).secret("s3");
        builder.setting("change-feed-size", "1mb")
    };
    let first = build(0).peers([&addresses[0]]).start().unwrap();
    first.ready().wait().unwrap();
    first.execute(["NOTE", "a", "one"]).wait().unwrap();
    // Makes the second node join from a checkpoint instead of the log.
    first.execute(["SAVE"]).wait().unwrap();
    let second = build(1).join([&addresses[0]]).start().unwrap();
    second.ready().wait().unwrap();
    let Some(Err(Gone { first: from })) = second.changes(1).unwrap().next() else {
        panic!("expected a gap before the checkpoint")
    };
    let write = second.execute(["NOTE", "a", "two"]).wait();
    assert_eq!(write.unwrap().as_int(), Some(2));
    second.execute(["SET", "last", "1"]).wait().unwrap();
    let events =
        [&first, &second].map(|node| read_until_key(&mut node.changes(from).unwrap(), "last"));
    assert_eq!(events[0], events[1]);
    let events: Vec<String> = events[0].iter().flat_map(format_changes).collect();
    assert_eq!(events, ["0 a note", "0 last set"]);
    let info = first.execute(["INFO", "raft"]).wait().unwrap();
    assert!(
        info.as_str().unwrap().contains("raft_digest_alarm:0"),
        "{info:?}"
    );
    for node in [first, second] {
        node.stop().wait().unwrap();
    }
}

#[test]
fn a_watcher_receives_client_connect_and_disconnect_events() {
    register_custom_commands();
    let folder = tempfile::tempdir().unwrap();
    let port = free_port();
    let node = start_node(folder.path(), 1, port);
    let mut watch = node.watch().connections();
    let mut client = TestClient::connect(port);
    let id = client.run("CLIENT ID").int() as u64;
    let address = client.run("CLIENT INFO").text();
    let is_connection_event =
        |event: &Event| matches!(event, Event::Connected(..) | Event::Disconnected(_));
    let Some(Event::Connected(opened, from)) = watch.find(is_connection_event) else {
        panic!("no connect event")
    };
    assert_eq!(opened, id);
    assert!(address.contains(&format!("addr={from} ")), "{address}");
    drop(client);
    assert_eq!(
        watch.find(is_connection_event),
        Some(Event::Disconnected(id))
    );
    node.stop().wait().unwrap();
}

#[test]
fn execute_all_returns_replies_in_order() {
    register_custom_commands();
    for cores in [1, 3] {
        let folder = tempfile::tempdir().unwrap();
        let node = start_node(folder.path(), cores, free_port());
        let keys: Vec<String> = (0..200).map(|number| format!("key:{number}")).collect();
        let mut all: Vec<Vec<&str>> = keys.iter().map(|key| vec!["APPEND", key, key]).collect();
        all[7] = vec!["GET"];
        all[8] = vec!["HGET", "key:1", "x"];
        let replies = node.execute_all(&all).wait();
        for (index, reply) in replies.iter().enumerate() {
            match index {
                7 => assert!(reply.is_err()),
                // The reply to `HGET key:1` is not checked: it races with the `APPEND` that makes that key a string.
                8 => {}
                _ => assert_eq!(reply, &Ok(Reply::Int(keys[index].len() as i64))),
            }
        }
        assert!(node.execute_all([["GET"; 0]; 0]).wait().is_empty());
        let session = node.session();
        let count = session
            .execute_all(std::iter::repeat_n(["INCR", "count"], 1500))
            .wait();
        let expected = (1..=1500).map(|number| Ok(Reply::Int(number)));
        assert!(count.into_iter().eq(expected));
        node.stop().wait().unwrap();
        let replies = node.execute_all(&all).wait();
        assert!(replies.iter().all(Result::is_err));
    }
}

#[test]
fn calls_without_a_session_change_users_and_kill_clients() {
    register_custom_commands();
    let folder = tempfile::tempdir().unwrap();
    let port = free_port();
    let node = start_node(folder.path(), 3, port);
    let run = |line: &str| node.execute(line.split(' ')).wait().unwrap();
    let mut client = TestClient::connect(port);
    run("ACL SETUSER ada on >secret ~* +@all");
    assert_eq!(client.run("AUTH ada secret"), ok());
    run("ACL SETUSER ada -get");
    assert!(client.run("GET a").is_error("NOPERM"));
    assert_eq!(run("CLIENT KILL USER ada").as_int(), Some(1));
    assert_eq!(run("ACL DELUSER ada").as_int(), Some(1));
    node.stop().wait().unwrap();
}
