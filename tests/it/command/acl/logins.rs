//! Authentication, its throttling, and disconnecting clients that lose access.

use std::time::{Duration, Instant};

use crate::kit::{
    Connection, Server, TEST_TIMEOUT, TestClient, Value, bulk, error, eventually, field,
    for_each_core_count, format_reply, integer, ok,
};

const WRONGPASS: &str = "WRONGPASS invalid username-password pair or user is disabled.";

/// A field of the newest `ACL LOG` entry.
fn newest_acl_log_field(client: &mut TestClient, name: &str) -> Value {
    let log = client.run("ACL LOG 1");
    let fields = log.elements()[0].elements();
    let index = fields.iter().position(|field| *field == bulk(name));
    fields[index.expect("the field") + 1].clone()
}

#[test]
fn a_wrong_password_delays_only_its_own_connection() {
    for_each_core_count(|server| {
        let mut connection = server.client();
        connection.run("ACL SETUSER alice on >right +@all ~*");
        let started = Instant::now();
        let mut guesser: Vec<TestClient> = (0..4).map(|_| server.client()).collect();
        for connection in &mut guesser {
            // The requests pipelined after the failed AUTH wait too.
            connection.send("AUTH alice wrong\r\nAUTH alice right\r\nACL WHOAMI\r\n");
        }
        for connection in &mut guesser {
            assert_eq!(
                connection.replies(3),
                [error(WRONGPASS), ok(), bulk("alice")]
            );
        }
        assert!(started.elapsed() >= Duration::from_millis(450));
        assert_eq!(
            newest_acl_log_field(&mut connection, "reason"),
            bulk("auth")
        );
        assert_eq!(
            newest_acl_log_field(&mut connection, "object"),
            bulk("AUTH")
        );
        assert_eq!(
            newest_acl_log_field(&mut connection, "username"),
            bulk("alice")
        );
        assert_eq!(newest_acl_log_field(&mut connection, "count"), integer(4));
        let client = newest_acl_log_field(&mut connection, "client-info").text();
        assert!(client.contains("addr=127.0.0.1:") && client.contains(" user=default "));
        let stats = connection.run("INFO stats").text();
        assert_eq!(field(&stats, "acl_access_denied_auth"), Some("4"));
        assert!(server.output().contains("authentication failed"));
        eventually("a write to complete during a delayed AUTH error", || {
            write_overtakes_delayed_auth_error(&server, &mut connection)
        });
    });
}

/// Whether a write completes while the reply to a wrong password is being delayed.
fn write_overtakes_delayed_auth_error(server: &Server, client: &mut TestClient) -> bool {
    assert_eq!(client.run("ACL LOG RESET"), ok());
    let mut guesser = Connection::open(server.port(), TEST_TIMEOUT).unwrap();
    guesser.send(b"AUTH alice wrong\r\n").unwrap();
    eventually("the attempt is logged", || {
        !client.run("ACL LOG").elements().is_empty()
    });
    // Uses keys of every shard, so that the core that delays the AUTH error takes part.
    assert_eq!(client.run("MSET a 1 b 1 c 1 d 1 e 1 f 1 g 1 h 1"), ok());
    let is_unanswered = guesser.is_quiet();
    assert_eq!(guesser.reply().unwrap(), error(WRONGPASS));
    is_unanswered
}

#[test]
fn acl_log_records_reason_context_and_object_of_denials() {
    let server = Server::start(&[]);
    let mut client = server.client();
    client.run("ACL SETUSER alice on nopass ~a -@all +get +eval +multi +exec &c +publish");
    let mut alice = server.client();
    alice.run("AUTH alice x");
    for (request, reason, context, object) in [
        ("SET a 1", "command", "toplevel", "set"),
        ("GET other", "key", "toplevel", "other"),
        ("PUBLISH d x", "channel", "toplevel", "d"),
        (
            "EVAL return{redis.pcall('del','a')} 0",
            "command",
            "lua",
            "del",
        ),
    ] {
        alice.run(request);
        let found = ["reason", "context", "object", "username"]
            .map(|name| newest_acl_log_field(&mut client, name));
        assert_eq!(
            found,
            [reason, context, object, "alice"].map(bulk),
            "{request}"
        );
    }
    alice.run("MULTI");
    alice.run("GET other");
    assert_eq!(newest_acl_log_field(&mut client, "context"), bulk("multi"));
    assert_eq!(client.run("ACL LOG").elements().len(), 5);
    assert_eq!(client.run("CONFIG SET acllog-max-len 1"), ok());
    alice.run("GET more");
    assert_eq!(client.run("ACL LOG").elements().len(), 1);
    assert_eq!(client.run("ACL LOG RESET"), ok());
    assert_eq!(client.run("ACL LOG"), Value::Array(vec![]));
}

#[test]
fn acl_log_is_ordered_and_bounded_across_cores() {
    let server = Server::with_cores(5, &["--acllog-max-len", "3"]);
    let mut client = server.client();
    assert_eq!(client.run("ACL SETUSER default resetkeys"), ok());
    let mut others = Vec::from_iter((0..16).map(|_| server.client()));
    for (round, other) in (0..200).zip((0..others.len()).cycle()) {
        // Repeated denials are merged, and move to the front.
        let key = format!("k{}", round % 5);
        assert!(others[other].run(&format!("GET {key}")).is_error("NOPERM"));
        assert_eq!(newest_acl_log_field(&mut client, "object"), bulk(&key));
    }
    // As in Redis, a new limit applies at the next denial.
    for limit in [3, 0, 100] {
        assert_eq!(
            client.run(&format!("CONFIG SET acllog-max-len {limit}")),
            ok()
        );
        assert_eq!(client.run("ACL LOG 100").elements().len(), 3);
    }
}

#[test]
fn deluser_or_a_revoked_channel_disconnects_the_client() {
    for_each_core_count(|server| {
        let mut client = server.client();
        let rules = "on nopass ~* &* +@all";
        for user in ["alice", "bob"] {
            client.run(&format!("ACL SETUSER {user} {rules}"));
        }
        let as_user = |user: &str| {
            let mut client = server.client();
            assert_eq!(client.run(&format!("AUTH {user} x")), ok());
            client
        };
        let (mut idle, mut subscriber, mut waiter) =
            (as_user("alice"), as_user("alice"), as_user("alice"));
        subscriber.run("SUBSCRIBE news");
        waiter.send("BLPOP list 0\r\n");
        let (mut bob, mut bob_subscriber, mut blocked) =
            (as_user("bob"), as_user("bob"), as_user("bob"));
        bob_subscriber.run("SUBSCRIBE news");
        blocked.send("BLPOP list 0\r\n");
        std::thread::sleep(Duration::from_millis(50));
        // A user that is deleted and recreated at once is a different user, so the old user's clients are disconnected.
        client.send(format!(
            "ACL DELUSER alice\r\nACL SETUSER alice {rules}\r\n"
        ));
        assert_eq!(client.replies(2), [integer(1), ok()]);
        for client in [&mut idle, &mut subscriber, &mut waiter] {
            client.expect_close();
        }
        // Other clients stay connected as long as their users' ACL rules permit their subscriptions.
        assert_eq!(bob.run("SET a 1"), ok());
        assert_eq!(client.run("ACL SETUSER bob resetchannels &news"), ok());
        assert_eq!(client.run("PUBLISH news one"), integer(1));
        assert_eq!(format_reply(&bob_subscriber.reply()), "[message news one]");
        assert_eq!(client.run("ACL SETUSER bob resetchannels -blpop"), ok());
        bob_subscriber.expect_close();
        let refused = "NOPERM User bob has no permissions to run the 'blpop' command";
        assert_eq!(blocked.reply(), error(refused));
        assert_eq!(blocked.run("GET a"), bulk("1"));
        assert_eq!(client.run("RPUSH list x"), integer(1));
        assert_eq!(bob.run("LLEN list"), integer(1));
        let listed = client.run("CLIENT LIST").text();
        assert_eq!(listed.matches(" user=bob ").count(), 2, "{listed}");
        assert_eq!(client.run("CLIENT KILL USER bob"), integer(2));
        assert!(
            client
                .run("CLIENT KILL USER nobody")
                .is_error("ERR No such user")
        );
    });
}

#[test]
fn large_requests_are_rejected_before_authentication() {
    let server = Server::start(&["--requirepass", "s3cret"]);
    for (request, message) in [
        ("*11\r\n$4\r\nAUTH\r\n", "unauthenticated multibulk length"),
        (
            "*2\r\n$4\r\nAUTH\r\n$100000\r\nx",
            "unauthenticated bulk length",
        ),
    ] {
        let mut client = server.client();
        client.send(request);
        assert_eq!(
            client.reply(),
            error(&format!("ERR Protocol error: {message}"))
        );
        client.expect_close();
    }
    let mut client = server.client();
    assert_eq!(client.run("AUTH s3cret"), ok());
    let long = "x".repeat(100_000);
    assert_eq!(client.call(&["SET", "a", &long]), ok());
}

#[test]
fn broadcast_tracking_requires_read_access_to_its_prefixes() {
    let server = Server::start(&[]);
    let mut client = server.client();
    client.run("ACL SETUSER alice on nopass ~a:* +@all");
    let mut alice = server.client();
    alice.run("HELLO 3 AUTH alice x");
    let refused = error("NOPERM No permissions to access a key");
    assert_eq!(alice.run("CLIENT TRACKING on BCAST"), refused);
    assert_eq!(alice.run("CLIENT TRACKING on BCAST PREFIX b:"), refused);
    assert_eq!(alice.run("CLIENT TRACKING on BCAST PREFIX a:b"), ok());
    client.run("ACL SETUSER alice resetkeys ~b:*");
    alice.expect_close();
}
