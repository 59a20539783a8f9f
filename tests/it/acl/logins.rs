//! Connections and their users: who is let in, how fast, and who has to go.

use std::time::{Duration, Instant};

use crate::kit::{
    Connection, PATIENCE, Server, Value, Wire, bulk, error, eventually, field, integer, ok,
    on_each, shown,
};

const WRONG: &str = "WRONGPASS invalid username-password pair or user is disabled.";

/// The fields of the newest entry of `ACL LOG`, by name.
fn newest(wire: &mut Wire, name: &str) -> Value {
    let log = wire.run("ACL LOG 1");
    let fields = log.elements()[0].elements();
    let place = fields.iter().position(|field| *field == bulk(name));
    fields[place.expect("the field") + 1].clone()
}

#[test]
fn wrong_passwords_are_answered_late_and_hold_up_nobody() {
    on_each(|server| {
        let mut wire = server.wire();
        wire.run("ACL SETUSER alice on >right +@all ~*");
        let begun = Instant::now();
        let mut guessing: Vec<Wire> = (0..4).map(|_| server.wire()).collect();
        for wire in &mut guessing {
            // What stands behind it waits as well.
            wire.send("AUTH alice wrong\r\nAUTH alice right\r\nACL WHOAMI\r\n");
        }
        for wire in &mut guessing {
            assert_eq!(wire.replies(3), [error(WRONG), ok(), bulk("alice")]);
        }
        assert!(begun.elapsed() >= Duration::from_millis(450));
        assert_eq!(newest(&mut wire, "reason"), bulk("auth"));
        assert_eq!(newest(&mut wire, "object"), bulk("AUTH"));
        assert_eq!(newest(&mut wire, "username"), bulk("alice"));
        assert_eq!(newest(&mut wire, "count"), integer(4));
        let client = newest(&mut wire, "client-info").text();
        assert!(client.contains("addr=127.0.0.1:") && client.contains(" user=default "));
        let stats = wire.run("INFO stats").text();
        assert_eq!(field(&stats, "acl_access_denied_auth"), Some("4"));
        assert!(server.said().contains("authentication failed"));
        eventually("writes overtake a delayed refusal", || {
            writes_overtake_a_refusal(&server, &mut wire)
        });
    });
}

/// Whether writes are answered after a wrong password was counted and before it is answered.
fn writes_overtake_a_refusal(server: &Server, wire: &mut Wire) -> bool {
    assert_eq!(wire.run("ACL LOG RESET"), ok());
    let mut guessing = Connection::open(server.port(), PATIENCE).unwrap();
    guessing.send(b"AUTH alice wrong\r\n").unwrap();
    eventually("the attempt is logged", || {
        !wire.run("ACL LOG").elements().is_empty()
    });
    // Keys of every shard, so that the core which delays the refusal takes part.
    assert_eq!(wire.run("MSET a 1 b 1 c 1 d 1 e 1 f 1 g 1 h 1"), ok());
    let is_unanswered = guessing.is_quiet();
    assert_eq!(guessing.reply().unwrap(), error(WRONG));
    is_unanswered
}

#[test]
fn refusals_are_logged_with_where_they_came_from() {
    let server = Server::start(1, &[]);
    let mut wire = server.wire();
    wire.run("ACL SETUSER alice on nopass ~a -@all +get +eval +multi +exec &c +publish");
    let mut alice = server.wire();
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
        let found = ["reason", "context", "object", "username"].map(|name| newest(&mut wire, name));
        assert_eq!(
            found,
            [reason, context, object, "alice"].map(bulk),
            "{request}"
        );
    }
    alice.run("MULTI");
    alice.run("GET other");
    assert_eq!(newest(&mut wire, "context"), bulk("multi"));
    assert_eq!(wire.run("ACL LOG").elements().len(), 5);
    assert_eq!(wire.run("CONFIG SET acllog-max-len 1"), ok());
    alice.run("GET more");
    assert_eq!(wire.run("ACL LOG").elements().len(), 1);
    assert_eq!(wire.run("ACL LOG RESET"), ok());
    assert_eq!(wire.run("ACL LOG"), Value::Array(vec![]));
}

#[test]
fn who_is_deleted_or_may_not_listen_any_more_is_out() {
    on_each(|server| {
        let mut wire = server.wire();
        let rules = "on nopass ~* &* +@all";
        for user in ["alice", "bob"] {
            wire.run(&format!("ACL SETUSER {user} {rules}"));
        }
        let as_user = |user: &str| {
            let mut wire = server.wire();
            assert_eq!(wire.run(&format!("AUTH {user} x")), ok());
            wire
        };
        let (mut idle, mut listens, mut waits) =
            (as_user("alice"), as_user("alice"), as_user("alice"));
        listens.run("SUBSCRIBE news");
        waits.send("BLPOP list 0\r\n");
        let (mut bob, mut hears, mut blocked) = (as_user("bob"), as_user("bob"), as_user("bob"));
        hears.run("SUBSCRIBE news");
        blocked.send("BLPOP list 0\r\n");
        std::thread::sleep(Duration::from_millis(50));
        // Made anew at once, he is another one.
        wire.send(format!(
            "ACL DELUSER alice\r\nACL SETUSER alice {rules}\r\n"
        ));
        assert_eq!(wire.replies(2), [integer(1), ok()]);
        for wire in [&mut idle, &mut listens, &mut waits] {
            wire.expect_close();
        }
        // Others go on, as long as their rules let them.
        assert_eq!(bob.run("SET a 1"), ok());
        assert_eq!(wire.run("ACL SETUSER bob resetchannels &news"), ok());
        assert_eq!(wire.run("PUBLISH news one"), integer(1));
        assert_eq!(shown(&hears.reply()), "[message news one]");
        assert_eq!(wire.run("ACL SETUSER bob resetchannels -blpop"), ok());
        hears.expect_close();
        let refused = "NOPERM User bob has no permissions to run the 'blpop' command";
        assert_eq!(blocked.reply(), error(refused));
        assert_eq!(blocked.run("GET a"), bulk("1"));
        assert_eq!(wire.run("RPUSH list x"), integer(1));
        assert_eq!(bob.run("LLEN list"), integer(1));
        let listed = wire.run("CLIENT LIST").text();
        assert_eq!(listed.matches(" user=bob ").count(), 2, "{listed}");
        assert_eq!(wire.run("CLIENT KILL USER bob"), integer(2));
        assert!(
            wire.run("CLIENT KILL USER nobody")
                .is_error("ERR No such user")
        );
    });
}

#[test]
fn little_is_kept_for_strangers() {
    let server = Server::start(1, &["--requirepass", "s3cret"]);
    for (request, what) in [
        ("*11\r\n$4\r\nAUTH\r\n", "unauthenticated multibulk length"),
        (
            "*2\r\n$4\r\nAUTH\r\n$100000\r\nx",
            "unauthenticated bulk length",
        ),
    ] {
        let mut wire = server.wire();
        wire.send(request);
        assert_eq!(wire.reply(), error(&format!("ERR Protocol error: {what}")));
        wire.expect_close();
    }
    let mut wire = server.wire();
    assert_eq!(wire.run("AUTH s3cret"), ok());
    let long = "x".repeat(100_000);
    assert_eq!(wire.call(&["SET", "a", &long]), ok());
}

#[test]
fn who_follows_keys_may_read_them() {
    let server = Server::start(1, &[]);
    let mut wire = server.wire();
    wire.run("ACL SETUSER alice on nopass ~a:* +@all");
    let mut alice = server.wire();
    alice.run("HELLO 3 AUTH alice x");
    let refused = error("NOPERM No permissions to access a key");
    assert_eq!(alice.run("CLIENT TRACKING on BCAST"), refused);
    assert_eq!(alice.run("CLIENT TRACKING on BCAST PREFIX b:"), refused);
    assert_eq!(alice.run("CLIENT TRACKING on BCAST PREFIX a:b"), ok());
    wire.run("ACL SETUSER alice resetkeys ~b:*");
    alice.expect_close();
}
