//! The change feed (the stream of key changes) over HTTP.

use std::io::{BufRead, BufReader, Read};
use std::net::TcpStream;

use serde_json::{Value, json};

use super::{
    HttpClient, HttpResponse, start_cluster_with_http_follower, start_http_server,
    start_http_server_with_cores,
};
use crate::kit::{
    CORE_COUNTS, Volume, command, eventually, format_reply, integer, ok, write_beside_a_slow_shard,
};

/// A stream of server-sent events. Each has a name, an id and JSON data.
pub struct EventStream(BufReader<TcpStream>);

impl EventStream {
    pub fn open(client: &HttpClient, path: &str) -> EventStream {
        let mut stream = client.send(&format!("GET {path}"), b"");
        let head = HttpResponse::read_headers(&mut stream).unwrap();
        let kind = head.header("content-type").to_string();
        assert_eq!((head.status, &kind[..]), (200, "text/event-stream"));
        EventStream(stream)
    }

    pub fn next(&mut self) -> (String, u64, Value) {
        let (mut name, mut id) = (String::new(), 0);
        loop {
            let mut line = String::new();
            assert!(
                self.0.read_line(&mut line).unwrap() > 0,
                "the event stream has ended"
            );
            match line.trim_end().split_once(": ") {
                Some(("event", text)) => name = text.into(),
                Some(("id", text)) => id = text.parse().unwrap(),
                Some(("data", text)) => return (name, id, serde_json::from_str(text).unwrap()),
                _ => {}
            }
        }
    }

    /// Reads up to the next id, which may have no event.
    fn next_id(&mut self) -> String {
        let mut lines = self.0.by_ref().lines().map(Result::unwrap);
        let id = lines.find_map(|line| Some(line.strip_prefix("id: ")?.to_string()));
        id.expect("the event stream has an id")
    }

    pub fn expect_end(mut self) {
        let mut rest = String::new();
        self.0.read_to_string(&mut rest).unwrap();
        assert!(!rest.contains("event:"), "{rest}");
    }

    /// Reads changes, each with its log index, up to and including a change of the key `last`.
    fn read_until_key(&mut self, last: &str) -> Vec<(u64, Value)> {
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
fn the_change_feed_has_the_changes_of_a_script_unless_it_was_undone() {
    let (server, client) = start_http_server(&["--change-feed-size", "1mb"]);
    let mut events = EventStream::open(&client, "/v1/changes");
    let eval = |script: &str| server.client().call(&["EVAL", script, "0"]);
    assert!(eval("redis.call('set', 'undone', 1) redis.call('info')").is_error("ERR"));
    eval(
        "for i = 1, 3000 do redis.call('zadd', 'z', 'incr', i, 'm') end redis.call('set', 'last', 1)",
    );
    let received = events.read_until_key("last");
    let increment = json!({ "db": 0, "key": "z", "event": "zincr" });
    assert_eq!(received.len(), 3001);
    assert!(
        received[..3000]
            .iter()
            .all(|(_, change)| *change == increment)
    );
}

#[test]
fn the_change_feed_streams_changes_and_resumes_after_a_server_crash() {
    let (mut server, client) = start_http_server(&["--change-feed-size", "1mb"]);
    let mut resp_client = server.client();
    let mut events = EventStream::open(&client, "/v1/changes");
    assert_eq!(resp_client.run("SET a 1"), ok());
    assert_eq!(resp_client.run("SELECT 3"), ok());
    resp_client.call(&[&b"HSET"[..], b"\xff", b"f", b"v"]);
    assert_eq!(resp_client.run("FLUSHDB"), ok());
    assert_eq!(resp_client.run("SET last 1"), ok());
    let received = events.read_until_key("last");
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
    let mut events = EventStream::open(
        &client.with_header("Last-Event-ID", &seen),
        "/v1/changes?from=1",
    );
    assert_eq!(events.read_until_key("last"), received[2..]);
    let from = format!("/v1/changes?from={}", received[0].0);
    assert_eq!(
        EventStream::open(&client, &from).read_until_key("last"),
        received
    );
}

#[test]
fn neither_a_slow_shard_nor_a_long_replay_causes_a_gap() {
    let (mut server, client) =
        start_http_server(&["--change-feed-size", "1gb", "--maxmemory", "128mb"]);
    server.kill();
    server.launch_with_cores(4);
    write_beside_a_slow_shard(&server);
    for restarts in [false, true] {
        if restarts {
            server.kill();
            server.launch();
        }
        let mut events = EventStream::open(&client, "/v1/changes");
        assert_eq!(server.client().run("SET last 1"), ok());
        events.read_until_key("last");
        let mut oldest = EventStream::open(&client, "/v1/changes?from=1");
        assert_eq!(oldest.read_until_key("{a}").len(), 1);
    }
}

#[test]
fn a_stalled_full_or_failed_feed_volume_costs_no_keys_and_the_feed_recovers() {
    let args = "--change-feed-size 1gb --maxmemory 64mb --maxmemory-policy allkeys-lru";
    let (mut server, client) = start_http_server(&Vec::from_iter(args.split(' ')));
    let Some(volume) = Volume::mount(16) else {
        return;
    };
    server.kill();
    let (folder, target) = (
        server.directory().join("data/changes"),
        volume.path().join("feed"),
    );
    std::fs::remove_dir_all(&folder).unwrap();
    std::fs::create_dir(&target).unwrap();
    let link = || std::os::unix::fs::symlink(&target, &folder).unwrap();
    link();
    server.launch();
    let mut writer = server.client();
    assert_eq!(writer.run("SET kept 1"), ok());
    // 80 MB of changes, from a small log.
    let mut overflow = || {
        let script = "return redis.call('SET', string.rep('k', 100000), 1)";
        for _ in 0..80 {
            writer.send(command(&["EVAL", script, "0"]).repeat(10));
            assert_eq!(writer.replies(10), vec![ok(); 10]);
        }
        assert_eq!(writer.run("EXISTS kept"), integer(1));
    };
    let expect_recovery = || {
        // A consumer that connects before the reset is told of the gap.
        eventually("a change in the feed", || {
            let mut stream = client.send("GET /v1/changes", b"");
            let status = HttpResponse::read_headers(&mut stream).unwrap().status;
            assert_eq!(server.client().run("SET last 1"), ok());
            status == 200 && EventStream(stream).next().0 == "changes"
        });
        assert_eq!(client.request("GET /v1/changes?from=1").status, 410);
    };

    // The feed fills the volume, and can continue only if deleting its files frees it.
    overflow();
    expect_recovery();

    volume.freeze();
    overflow();
    volume.thaw();
    expect_recovery();

    std::fs::remove_file(&folder).unwrap();
    overflow();
    link();
    expect_recovery();
}

#[test]
fn a_consumer_that_reconnects_before_its_first_change_misses_none() {
    for (cores, restarts) in CORE_COUNTS.into_iter().zip([false, true]) {
        let args = ["--change-feed-size", "1mb", "--durability", "high"];
        let (mut server, client) = start_http_server_with_cores(cores, &args);
        for round in 0..2 {
            let id = EventStream::open(&client, "/v1/changes").next_id();
            if restarts {
                server.kill();
                server.launch();
            }
            let key = format!("price{round}");
            assert_eq!(server.client().run(&format!("SET {key} 5")), ok());
            let resumed = client.with_header("Last-Event-ID", &id);
            let received = EventStream::open(&resumed, "/v1/changes").read_until_key(&key);
            assert_eq!(received.len(), 1, "{received:?}");
        }
    }
}

#[test]
fn the_permission_for_the_feed_lists_no_keys() {
    let (server, client) = start_http_server(&["--change-feed-size", "1mb"]);
    let mut admin = server.client();
    assert_eq!(
        admin.run("ACL SETUSER app on >token ~own:* +scan|changes"),
        ok()
    );
    assert_eq!(
        admin.run("ACL SETUSER other on >other ~* +@all -scan"),
        ok()
    );
    let [app, other] =
        ["Bearer token", "Bearer other"].map(|one| client.with_header("Authorization", one));
    let mut events = EventStream::open(&app, "/v1/changes");
    admin.run("SET secret 1");
    admin.run("SET own:a 1");
    assert_eq!(events.read_until_key("own:a").len(), 1);
    assert_eq!(app.request("GET /v1/keys").status, 403);
    assert_eq!(app.post_command("", r#"["SCAN",0]"#).status, 403);
    let listed = app.post_command("", r#"["SCAN","changes"]"#);
    assert_eq!(listed.json()["error"], "ERR invalid cursor");

    assert_eq!(admin.run("ACL LOG RESET"), ok());
    assert_eq!(other.request("GET /v1/changes").status, 403);
    assert!(format_reply(&admin.run("ACL LOG")).contains("username other"));
    assert_eq!(admin.run("ACL SETUSER app -scan"), ok());
    assert_eq!(app.request("GET /v1/changes").status, 403);
    eventually("the stream is closed", || {
        admin.run("SET own:b 1");
        (events.0.read_line(&mut String::new())).is_ok_and(|bytes| bytes == 0)
    });
    assert_eq!(admin.run("CONFIG SET requirepass password"), ok());
    assert_eq!(client.request("GET /v1/changes").status, 401);
}

#[test]
fn a_removed_member_ends_its_feeds_subscriptions_and_waits_until_it_is_added_again() {
    const REMOVED: &str = "this node was removed";
    for cores in [1, 4] {
        let (cluster, http) =
            start_cluster_with_http_follower(cores, &["--change-feed-size", "1mb"]);
        let subscribers = ["SUBSCRIBE a", "PSUBSCRIBE __key*", "SSUBSCRIBE a"].map(|line| {
            let mut subscriber = cluster.connect(2);
            assert!(format_reply(&subscriber.run(line)).contains("subscribe"));
            subscriber
        });
        let blocked = ["BLPOP queue 0\r\n", "XREAD BLOCK 0 STREAMS log $\r\n"].map(|line| {
            let mut client = cluster.connect(2);
            client.send(line.as_bytes()).unwrap();
            client
        });
        eventually("the commands block", || {
            cluster.info_field(2, "clients", "blocked_clients") == "2"
        });
        let mut replica = cluster.connect(2);
        assert_eq!(replica.run("REPLCONF capa eof capa psync2"), ok());
        replica.send(b"PSYNC ? -1\r\n").unwrap();
        assert!(replica.read_line().unwrap().contains("+FULLRESYNC"));
        let messages = EventStream::open(&http, "/v1/subscribe?channel=a");
        let mut feed = EventStream::open(&http, "/v1/changes");
        assert_eq!(cluster.connect(0).run("SET before 1"), ok());
        let (index, _) = feed.read_until_key("before")[0].clone();

        let change = |verb: &str| {
            let line = format!("RAFT {verb} {}", cluster.address(2));
            eventually(verb, || cluster.try_run(0, &line) == Some(ok()));
        };
        change("REMOVEPEER");
        assert_eq!(cluster.connect(0).run("SET missed 1"), ok());
        feed.expect_end();
        messages.expect_end();
        for mut subscriber in subscribers {
            assert_eq!(subscriber.read_to_end().unwrap(), b"");
        }
        for mut client in blocked {
            assert!(format_reply(&client.reply().unwrap()).contains(REMOVED));
        }
        replica.read_to_end().unwrap();
        let mut client = cluster.connect(2);
        assert!(client.run("SUBSCRIBE a").text().contains(REMOVED));
        assert_eq!(client.run("REPLCONF capa eof capa psync2"), ok());
        client.send(b"PSYNC ? -1\r\n").unwrap();
        assert!(client.read_line().unwrap().contains(REMOVED));
        for path in ["GET /v1/changes", "GET /v1/subscribe?channel=a"] {
            let response = http.request(path);
            assert_eq!(response.status, 503, "{path}");
            assert!(response.text().contains(REMOVED), "{}", response.text());
        }

        change("ADDPEER");
        let resumed = format!("GET /v1/changes?from={}", index + 1);
        eventually("the feed continues", || {
            let mut stream = http.send(&resumed, b"");
            HttpResponse::read_headers(&mut stream).unwrap().status == 200
                && EventStream(stream).read_until_key("missed").len() == 1
        });
    }
}

/// The feed is included in `+scan`, shows only keys that the user may access, and ends when the user is disabled.
#[test]
fn the_change_feed_enforces_acls() {
    let (server, client) = start_http_server(&["--change-feed-size", "1mb"]);
    let mut resp_client = server.client();
    resp_client.run("ACL SETUSER ada on >x ~own:* +scan");
    resp_client.run("ACL SETUSER bob on >x ~* +get");
    // The credentials are `ada:x` and `bob:x` in base64.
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
    let mut events = EventStream::open(&ada, "/v1/changes");
    resp_client.run("SET secret 1");
    resp_client.run("MSET own:a 1 other 2");
    resp_client.run("SET own:b 1");
    let received = events.read_until_key("own:b");
    let keys: Vec<&Value> = received.iter().map(|(_, change)| &change["key"]).collect();
    assert_eq!(keys, ["own:a", "own:b"]);
    resp_client.run("ACL SETUSER ada off");
    // The HTTP thread sees the ACL change asynchronously.
    crate::kit::eventually("the stream is closed", || {
        resp_client.run("SET own:c 1");
        let mut line = String::new();
        events.0.read_line(&mut line).is_ok_and(|bytes| bytes == 0)
    });
}

#[test]
fn the_change_feed_returns_410_for_a_trimmed_index_and_400_if_disabled() {
    let (server, client) = start_http_server(&["--change-feed-size", "1"]);
    let mut resp_client = server.client();
    let key = "k".repeat(30_000);
    let mut gone = None;
    crate::kit::eventually("the oldest changes are trimmed", || {
        assert_eq!(resp_client.run(&format!("SET {key} 1")), ok());
        let response = client.send("GET /v1/changes?from=1", b"");
        gone =
            HttpResponse::read_headers(&mut { response }).filter(|response| response.status == 410);
        gone.is_some()
    });
    let first = gone.unwrap().header("quorate-first").to_string();
    let mut events = EventStream::open(&client, &format!("/v1/changes?from={first}"));
    assert_eq!(resp_client.run("SET last 1"), ok());
    assert!(events.read_until_key("last")[0].0 >= first.parse().unwrap());
    let (_server, client) = start_http_server(&[]);
    let none = client.request("GET /v1/changes");
    assert_eq!(none.status, 400);
    assert!(none.text().contains("change-feed-size"), "{}", none.text());
}
