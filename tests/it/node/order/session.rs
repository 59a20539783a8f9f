//! Connection state across commands, and what the first reads after a restart see.

use std::time::Duration;

use super::for_each_core_layout;
use crate::kit::{Server, Value, bulk, command, error, eventually, integer, ok};

/// The forbidden commands include those that set their own durability or suppress a reply.
#[test]
fn a_command_forbidden_in_multi_aborts_only_the_transaction() {
    for_each_core_layout(&[], |server| {
        let mut client = server.client();
        for line in ["WITH DURABILITY low SET k v", "CLIENT REPLY SKIP", "SAVE"] {
            assert_eq!(client.run("MULTI"), ok());
            client.run("SET other v");
            let refused = error("ERR Command not allowed inside a transaction");
            assert_eq!(client.run(line), refused, "{line}");
            let reply = client.run("EXEC");
            assert!(matches!(&reply, Value::Error(text) if text.starts_with("EXECABORT")));
            assert_eq!(client.run("SET k x"), ok());
            assert_eq!(
                client.run("MGET k other"),
                Value::Array(vec![bulk("x"), Value::Nil])
            );
        }
    });
}

#[test]
fn nested_multi_or_watch_fails_without_aborting_the_transaction() {
    for_each_core_layout(&[], |server| {
        let mut client = server.client();
        for line in ["MULTI", "WATCH k"] {
            client.run("MULTI");
            assert!(matches!(client.run(line), Value::Error(_)));
            client.run("SET k v");
            assert_eq!(client.run("EXEC"), Value::Array(vec![ok()]));
        }
    });
}

#[test]
fn a_queued_unwatch_does_not_prevent_an_abort() {
    for_each_core_layout(&[], |server| {
        let (mut client, mut other) = (server.client(), server.client());
        client.run("WATCH k");
        other.run("SET k other");
        client.run("MULTI");
        client.run("UNWATCH");
        client.run("SET k mine");
        assert_eq!(client.run("EXEC"), Value::Nil);
        assert_eq!(client.run("GET k"), bulk("other"));
    });
}

/// In a pipeline, `UNWATCH` arrives while the watched keys' versions are still being fetched.
#[test]
fn unwatch_and_discard_cancel_an_in_flight_watch() {
    for_each_core_layout(&[], |server| {
        let (mut client, mut other) = (server.client(), server.client());
        for cancel in [&["UNWATCH"][..], &["MULTI", "DISCARD"]] {
            let mut bytes = command(&["WATCH", "a", "b", "c", "k"]);
            for word in cancel {
                bytes.extend(command(&[word]));
            }
            client.send(bytes);
            client.replies(1 + cancel.len() as i64);
            other.run("SET k other");
            client.run("MULTI");
            client.run("SET k mine");
            assert_eq!(client.run("EXEC"), Value::Array(vec![ok()]));
        }
    });
}

#[test]
fn select_in_a_discarded_transaction_has_no_effect() {
    for_each_core_layout(&[], |server| {
        let mut client = server.client();
        client.run("SET k zero");
        client.run("MULTI");
        client.run("SELECT 3");
        client.run("DISCARD");
        assert_eq!(client.run("GET k"), bulk("zero"));
    });
}

/// Reads must wait until every shard has applied the whole log, not just received it. The cross-shard commands slow the
/// replay down.
#[test]
fn the_first_read_after_a_restart_sees_the_last_write() {
    for cores in [1, 4] {
        let mut server = Server::with_cores(cores, &[]);
        let mut client = server.client();
        let value = "x".repeat(2000);
        let keys: Vec<String> = (0..64).map(|n| format!("key:{n}")).collect();
        for round in 0..60 {
            let mut bytes = Vec::new();
            for (n, key) in keys.iter().enumerate() {
                let next = &keys[(n + 1) % keys.len()];
                bytes.extend(command(&["MSET", key, &value, next, &value]));
                bytes.extend(command(&["SET", key, &format!("{round}")]));
            }
            client.send(bytes);
            client.replies(2 * keys.len() as i64);
        }
        for key in &keys {
            assert_eq!(client.run(&format!("SET {key} last")), ok());
        }
        drop(client);
        server.stop(libc::SIGTERM);
        server.launch();
        let mut clients: Vec<_> = (0..4).map(|_| server.client()).collect();
        for (n, key) in keys.iter().rev().enumerate() {
            assert_eq!(clients[n % 4].run(&format!("GET {key}")), bulk("last"));
        }
    }
}

/// Keys in a checkpoint whose TTL passed while the node was down are removed by active expiry as soon as the node
/// serves.
#[test]
fn keys_that_expired_during_downtime_are_removed() {
    for cores in [1, 4] {
        let mut server = Server::with_cores(cores, &[]);
        let mut client = server.client();
        for n in 0..20 {
            client.run(&format!("SET due:{n} v PX 300"));
        }
        client.run("SET stays v");
        assert_eq!(client.run("SAVE"), ok());
        drop(client);
        server.stop(libc::SIGTERM);
        std::thread::sleep(Duration::from_millis(400));
        server.launch();
        let mut client = server.client();
        eventually("the expired keys to be removed", || {
            client.run("DBSIZE") == integer(1)
        });
    }
}
