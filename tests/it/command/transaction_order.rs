//! The messages and the node commands of a transaction keep their place among its commands on keys.

use serde_json::json;

use crate::api::http::start_http_server;
use crate::groups::split_off;
use crate::kit::{
    Cluster, Connection, Server, TEST_TIMEOUT, Value, bulk, command, for_each_core_count,
    format_reply, integer, ok,
};

fn connect(server: &Server) -> Connection {
    Connection::open(server.port(), TEST_TIMEOUT).unwrap()
}

fn exec(connection: &mut Connection, lines: &[&str]) -> Value {
    let replies = connection.pipeline(&[&["MULTI"], lines, &["EXEC"]].concat());
    replies.unwrap().pop().unwrap()
}

fn subscribed(mut connection: Connection, line: &str) -> Connection {
    assert!(matches!(connection.run(line), Value::Array(_)), "{line}");
    connection
}

fn next_payload(subscriber: &mut Connection) -> String {
    subscriber
        .reply()
        .unwrap()
        .elements()
        .last()
        .unwrap()
        .text()
}

/// Writers race to set `keys` and publish the value. Each subscriber's last message must be the value that stays.
fn expect_messages_in_order_of_writes(
    writers: &mut [Connection],
    subscribers: &mut [Connection],
    keys: &[&str],
) {
    for round in 0..15 {
        for (number, writer) in writers.iter_mut().enumerate() {
            let value = format!("{round}.{number}");
            let mut request = command(&["MULTI"]);
            keys.iter()
                .for_each(|key| request.extend(command(&["SET", key, &value])));
            request.extend(command(&["PUBLISH", "price", &value]));
            request.extend(command(&["EXEC"]));
            writer.send(&request).unwrap();
        }
        for writer in &mut *writers {
            let replies = Vec::from_iter((0..keys.len() + 3).map(|_| writer.reply().unwrap()));
            let count = replies[keys.len() + 2].elements().last();
            assert_eq!(
                count,
                Some(&integer(subscribers.len() as i64)),
                "{replies:?}"
            );
        }
        let value = writers[0].run(&format!("GET {}", keys[0])).text();
        for (number, subscriber) in subscribers.iter_mut().enumerate() {
            let messages = Vec::from_iter(writers.iter().map(|_| next_payload(subscriber)));
            assert_eq!(
                messages.last(),
                Some(&value),
                "subscriber {number}, {keys:?}"
            );
        }
    }
}

#[test]
fn messages_have_the_order_of_their_transactions_on_one_node() {
    for_each_core_count(|server| {
        let mut writers = [(); 6].map(|()| connect(&server));
        let mut subscribers = [(); 3].map(|()| subscribed(connect(&server), "SUBSCRIBE price"));
        expect_messages_in_order_of_writes(&mut writers, &mut subscribers, &["a"]);
        expect_messages_in_order_of_writes(&mut writers, &mut subscribers, &["a", "b"]);
    });
}

#[test]
fn messages_have_the_order_of_their_transactions_through_followers_and_groups() {
    let mut cluster = Cluster::on_loopback(4, &[]).with_cores(&[1, 4, 2, 1]);
    cluster.bootstrap(3);
    let mut writers = [0, 1, 2, 0, 1, 2].map(|node| cluster.connect(node));
    let subscribe = |cluster: &Cluster, node| subscribed(cluster.connect(node), "SUBSCRIBE price");
    let mut subscribers = Vec::from_iter((0..3).map(|node| subscribe(&cluster, node)));
    expect_messages_in_order_of_writes(&mut writers, &mut subscribers, &["b"]);
    // The key `b` stays in the first group, and `a` moves to the second.
    split_off(&mut cluster, 3..4, 8192);
    subscribers.push(subscribe(&cluster, 3));
    let mut writers = [0, 1, 2, 3, 3].map(|node| cluster.connect(node));
    for keys in [&["a"][..], &["a", "b"]] {
        expect_messages_in_order_of_writes(&mut writers, &mut subscribers, keys);
    }
    expect_messages_in_order_of_writes(&mut writers[3..], &mut subscribers, &["b"]);
    let mut shard = subscribed(cluster.connect(1), "SSUBSCRIBE a");
    let reply = exec(&mut writers[3], &["GET b", "SPUBLISH a other-slot"]);
    assert_eq!(reply.elements()[1], integer(1));
    assert_eq!(next_payload(&mut shard), "other-slot");
}

#[test]
fn a_message_is_published_exactly_if_its_transaction_runs() {
    let (server, http) = start_http_server(&[]);
    let mut client = connect(&server);
    let mut subscriber = subscribed(connect(&server), "PSUBSCRIBE n*");
    assert_eq!(client.run("WATCH k"), ok());
    let atomic = r#"[["PUBLISH","news","http"],["SET","k","v"],["SPUBLISH","news","x"]]"#;
    let replies = json!([{ "result": 1 }, { "result": "OK" }, { "result": 0 }]);
    assert_eq!(http.post_command("?atomic", atomic).json(), replies);
    assert_eq!(exec(&mut client, &["PUBLISH news aborted"]), Value::Nil);
    for _ in 0..2 {
        let once = [
            "MULTI",
            "INCR n",
            "PUBLISH news once",
            "WITH ONCE receipt 60000 EXEC",
        ];
        assert_eq!(format_reply(&client.pipeline(&once).unwrap()[3]), "[:1 :1]");
    }
    let mixed = [
        "PUBLISH news first",
        "PING",
        "GET k",
        "PUBLISH other x",
        "PUBLISH news last",
    ];
    assert_eq!(
        format_reply(&exec(&mut client, &mixed)),
        "[:1 PONG v :0 :1]"
    );
    assert_eq!(
        [(); 4].map(|()| next_payload(&mut subscriber)),
        ["http", "once", "first", "last"]
    );
}

#[test]
fn below_cluster_version_5_a_message_follows_the_writes_without_the_log() {
    let server = Server::start(&["--cluster-version-max", "4"]);
    let mut subscriber = subscribed(connect(&server), "SUBSCRIBE news");
    let mut client = connect(&server);
    assert_eq!(
        format_reply(&exec(&mut client, &["PUBLISH news x", "INCR n"])),
        "[:1 :1]"
    );
    assert_eq!(next_payload(&mut subscriber), "x");
    let once = [
        "MULTI",
        "INCR n",
        "PUBLISH news y",
        "WITH ONCE receipt 60000 EXEC",
    ];
    assert!(client.pipeline(&once).unwrap()[3].is_error("EXECABORT"));
}

#[test]
fn a_node_command_runs_before_the_commands_on_keys_that_depend_on_it() {
    for_each_core_count(|server| {
        let mut client = connect(&server);
        assert_eq!(client.run("SET k v"), ok());
        assert_eq!(client.run("WATCH k"), ok());
        let replies = exec(
            &mut client,
            &["GET k", "TIME", "INFO", "FLUSHALL", "INFO keyspace"],
        );
        let has_keys = |index: usize| replies.elements()[index].text().contains("db0:keys=1");
        assert_eq!(replies.elements()[0], bulk("v"));
        assert_eq!([has_keys(2), has_keys(4)], [true, false]);
        let mut subscriber = subscribed(connect(&server), "SUBSCRIBE __keyevent@2__:hset");
        let lines = [
            "SELECT 2",
            "CONFIG GET hash-max-listpack-entries",
            "CONFIG SET hash-max-listpack-entries 0 notify-keyspace-events Eh",
            "HSET h f v",
            "CLIENT SETNAME between",
            "OBJECT ENCODING h",
            "CONFIG SET hash-max-listpack-entries 9",
        ];
        assert_eq!(
            format_reply(&exec(&mut client, &lines)),
            "[OK [hash-max-listpack-entries 512] OK :1 OK hashtable OK]"
        );
        assert_eq!(next_payload(&mut subscriber), "h");
        assert_eq!(client.run("EXISTS h"), integer(1));
        // An early command that only reads leaves no trace in an aborted transaction.
        assert_eq!(
            client.pipeline(&["WATCH h", "DEL h"]).unwrap()[1],
            integer(1)
        );
        assert_eq!(
            exec(&mut client, &["SELECT 3", "INFO", "SET k v"]),
            Value::Nil
        );
        assert!(client.run("CLIENT INFO").text().contains(" db=2 "));
    });
}

#[test]
fn a_transaction_that_cannot_keep_its_order_is_discarded_whole() {
    let server = Server::start(&[]);
    let mut client = connect(&server);
    let setting = "CONFIG SET set-max-intset-entries 7";
    for (watch, lines) in [
        ("PING", &["SET a 1", "INFO keyspace", "SET b 1"][..]),
        ("PING", &["GET a", setting, "SET b 1"]),
        (
            "PING",
            &["SET a 1", "PUBLISH c x", "SUBSCRIBE c", "PUBLISH c y"],
        ),
        ("WATCH a", &[setting, "SET b 1"]),
    ] {
        client.run(watch);
        assert!(exec(&mut client, lines).is_error("EXECABORT"), "{lines:?}");
        assert_eq!(client.run("DBSIZE"), integer(0));
        assert_eq!(
            client.run("CONFIG GET set-max-intset-entries").elements()[1],
            bulk("512")
        );
    }
    for between in [
        "INFO server",
        "CONFIG SET timeout 0",
        "CLIENT LIST",
        "TIME",
        "SCRIPT LOAD return",
    ] {
        let replies = exec(&mut client, &["SET a 1", between, "SET b 1"]);
        assert_eq!(replies.elements()[2], ok(), "{between}");
    }
}

#[test]
fn commands_that_fail_after_an_early_effect_say_so_in_the_array() {
    let server = Server::start(&[]);
    let mut client = connect(&server);
    let lines = [
        "CONFIG SET maxmemory-policy noeviction maxmemory 1",
        "SET a 1",
        "PING",
    ];
    let replies = exec(&mut client, &lines);
    let is_refused = |reply: &Value| reply.is_error("EXECABORT") && reply.text().contains("OOM");
    assert_eq!(replies.elements()[0], ok());
    assert_eq!(
        Vec::from_iter(replies.elements().iter().map(is_refused)),
        [false, true, true]
    );
    assert_eq!(client.run("DBSIZE"), integer(0));
}
