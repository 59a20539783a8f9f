//! The change feed over HTTP.

use std::io::{BufRead, BufReader};
use std::net::TcpStream;

use serde_json::{Value, json};

use super::{Client, HttpResponse, start};
use crate::kit::ok;

/// A stream of server-sent events. Each has a name, an id and JSON data.
pub struct Events(BufReader<TcpStream>);

impl Events {
    pub fn open(client: &Client, path: &str) -> Events {
        let mut stream = client.send(&format!("GET {path}"), b"");
        let head = HttpResponse::head(&mut stream).unwrap();
        let kind = head.header("content-type").to_string();
        assert_eq!((head.status, &kind[..]), (200, "text/event-stream"));
        Events(stream)
    }

    pub fn next(&mut self) -> (String, u64, Value) {
        let (mut name, mut id) = (String::new(), 0);
        loop {
            let mut line = String::new();
            assert!(self.0.read_line(&mut line).unwrap() > 0, "it has ended");
            match line.trim_end().split_once(": ") {
                Some(("event", text)) => name = text.into(),
                Some(("id", text)) => id = text.parse().unwrap(),
                Some(("data", text)) => return (name, id, serde_json::from_str(text).unwrap()),
                _ => {}
            }
        }
    }

    /// Reads changes, each with its log index, up to and including a change of the key `last`.
    fn read_until(&mut self, last: &str) -> Vec<(u64, Value)> {
        let mut changes = Vec::new();
        loop {
            let (name, id, data) = self.next();
            assert_eq!((&name[..], &data["index"]), ("changes", &json!(id)));
            for change in data["changes"].as_array().unwrap() {
                changes.push((id, change.clone()));
                if change["key"] == last {
                    return changes;
                }
            }
        }
    }
}

#[test]
fn the_feed_streams_changes_and_resumes_after_a_kill() {
    let (mut server, client) = start(&["--change-feed-size", "1mb"]);
    let mut wire = server.client();
    let mut events = Events::open(&client, "/v1/changes");
    assert_eq!(wire.run("SET a 1"), ok());
    assert_eq!(wire.run("SELECT 3"), ok());
    wire.call(&[&b"HSET"[..], b"\xff", b"f", b"v"]);
    assert_eq!(wire.run("FLUSHDB"), ok());
    assert_eq!(wire.run("SET last 1"), ok());
    let received = events.read_until("last");
    let changes: Vec<&Value> = received.iter().map(|(_, change)| change).collect();
    let expected = [
        json!({ "db": 0, "key": "a", "event": "set" }),
        json!({ "db": 3, "key": { "base64": "/w==" }, "event": "hset" }),
        json!({ "db": 3, "key": null, "event": "flushdb" }),
        json!({ "db": 3, "key": "last", "event": "set" }),
    ];
    assert_eq!(changes, expected.iter().collect::<Vec<_>>());

    // Reconnects as a browser does, with `Last-Event-ID`.
    server.kill();
    server.launch();
    let seen = received[1].0.to_string();
    let mut events = Events::open(
        &client.with_header("Last-Event-ID", &seen),
        "/v1/changes?from=1",
    );
    assert_eq!(events.read_until("last"), received[2..]);
    let from = format!("/v1/changes?from={}", received[0].0);
    assert_eq!(Events::open(&client, &from).read_until("last"), received);
}

/// The feed requires `SCAN` permission, shows only keys that the user may access, and ends when the user is disabled.
#[test]
fn the_feed_enforces_acls() {
    let (server, client) = start(&["--change-feed-size", "1mb"]);
    let mut wire = server.client();
    wire.run("ACL SETUSER ada on >x ~own:* +scan");
    wire.run("ACL SETUSER bob on >x ~* +get");
    // `ada:x` and `bob:x`
    let [ada, bob] =
        ["Basic YWRhOng=", "Basic Ym9iOng="].map(|one| client.with_header("Authorization", one));
    assert_eq!(bob.request("GET /v1/changes").status, 403);
    assert_eq!(
        client
            .with_header("Authorization", "Basic YWRhOnk=")
            .request("GET /v1/changes")
            .status,
        401
    );
    let mut events = Events::open(&ada, "/v1/changes");
    wire.run("SET secret 1");
    wire.run("MSET own:a 1 other 2");
    wire.run("SET own:b 1");
    let received = events.read_until("own:b");
    let keys: Vec<&Value> = received.iter().map(|(_, change)| &change["key"]).collect();
    assert_eq!(keys, ["own:a", "own:b"]);
    wire.run("ACL SETUSER ada off");
    // The HTTP thread sees the ACL change asynchronously.
    crate::kit::eventually("the stream is closed", || {
        wire.run("SET own:c 1");
        let mut line = String::new();
        events.0.read_line(&mut line).is_ok_and(|bytes| bytes == 0)
    });
}

#[test]
fn a_trimmed_position_returns_410_and_a_disabled_feed_400() {
    let (server, client) = start(&["--change-feed-size", "1"]);
    let mut wire = server.client();
    let key = "k".repeat(30_000);
    let mut gone = None;
    crate::kit::eventually("the oldest changes are trimmed", || {
        assert_eq!(wire.run(&format!("SET {key} 1")), ok());
        let response = client.send("GET /v1/changes?from=1", b"");
        gone = HttpResponse::head(&mut { response }).filter(|response| response.status == 410);
        gone.is_some()
    });
    let first = gone.unwrap().header("quorate-first").to_string();
    let mut events = Events::open(&client, &format!("/v1/changes?from={first}"));
    assert_eq!(wire.run("SET last 1"), ok());
    assert!(events.read_until("last")[0].0 >= first.parse().unwrap());
    let (_server, client) = start(&[]);
    let none = client.request("GET /v1/changes");
    assert_eq!(none.status, 400);
    assert!(none.text().contains("change-feed-size"), "{}", none.text());
}
