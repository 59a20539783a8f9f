//! Values of all sizes, their versions, and replies as JSON.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use serde_json::json;

use super::auth::with_basic_auth;
use super::{
    HttpResponse, start_cluster_with_http_follower, start_http_server, start_http_server_with_cores,
};
use crate::kit::{CORE_COUNTS, field, ok};

#[test]
fn values_around_the_size_of_the_first_read_are_returned_whole() {
    let (_cluster, client) = start_cluster_with_http_follower(4, &[]);
    for length in [0, 1, 16383, 16384, 16385, 1 << 20] {
        let value = Vec::from_iter((0..length).map(|index| (index % 251) as u8));
        let written = client.request_with_body("PUT /v1/keys/k?ttl=1000", &value);
        let etag = written.header("etag");
        assert!(client.request("GET /v1/keys/k").body == value, "{length}");
        for line in ["GET /v1/keys/k", "HEAD /v1/keys/k"] {
            let read = client.request(line);
            assert_eq!((read.status, read.header("etag")), (200, etag));
            assert_eq!(read.header("content-length"), length.to_string());
            assert_ne!(read.header("quorate-ttl"), "");
            let status = |name, tag| client.with_header(name, tag).request(line).status;
            assert_eq!(status("If-None-Match", etag), 304);
            assert_eq!(status("If-None-Match", "\"1\""), 200);
            assert_eq!(status("If-Match", etag), 200);
            assert_eq!(status("If-Match", "\"1\""), 412);
        }
    }
}

#[test]
fn a_read_needs_get_for_its_key_and_no_other_command() {
    let disabled =
        ["getrange", "strlen", "pttl", "object"].map(|name| ["--rename-command", name, ""]);
    let (server, client) = start_http_server(disabled.as_flattened());
    let mut admin = server.client();
    assert_eq!(admin.run("MSET own 1 secret 1"), ok());
    admin.run("RPUSH list 1");
    assert_eq!(admin.run("ACL SETUSER app on >token ~own ~list +get"), ok());
    assert_eq!(admin.run("ACL SETUSER other on >other ~* +@all -get"), ok());
    assert_eq!(admin.run("CONFIG SET requirepass password"), ok());
    let [app, other] =
        ["Bearer token", "Bearer other"].map(|one| client.with_header("Authorization", one));
    for method in ["GET", "HEAD"] {
        for (client, key, status) in [
            (&app, "own", 200),
            (&app, "list", 409),
            (&app, "secret", 403),
            (&app, "absent", 403),
            (&other, "own", 403),
            (&client, "own", 401),
        ] {
            let response = client.request(&format!("{method} /v1/keys/{key}"));
            assert_eq!(response.status, status, "{method} {key}");
        }
    }
}

#[test]
fn head_304_and_small_requests_need_no_memory_for_a_large_value() {
    let (server, client) = start_http_server(&[]);
    let written = client.request_with_body("PUT /v1/keys/a", &vec![b'x'; 32 << 20]);
    let unread = Vec::from_iter((0..16).map_while(|_| {
        let mut stream = client.send("GET /v1/keys/a", b"");
        (HttpResponse::read_headers(&mut stream).unwrap().status == 200).then_some(stream)
    }));
    assert_eq!(unread.len(), 8);
    assert_eq!(server.client().run("CONFIG RESETSTAT"), ok());
    let head = client.request("HEAD /v1/keys/a");
    assert_eq!(
        (head.status, head.header("content-length")),
        (200, "33554432")
    );
    let cached = client.with_header("If-None-Match", written.header("etag"));
    assert_eq!(cached.request("GET /v1/keys/a").status, 304);
    let calls = server.client().run("INFO commandstats").text();
    assert_eq!(field(&calls, "cmdstat_get"), None);
    assert_eq!(client.request_with_body("PUT /v1/keys/b", b"1").status, 201);
    assert_eq!(client.request("GET /v1/keys/b").text(), "1");
    assert_eq!(
        client.post_command("", r#"["INCR","b"]"#).json()["result"],
        2
    );
}

#[test]
fn an_etag_changes_whenever_another_value_takes_the_place_of_the_key() {
    // One script gives its keys the same version.
    let fill =
        "for db = 0, 1 do redis.call('select', db) redis.call('mset', 'k', db, 'other', 2) end";
    for cores in CORE_COUNTS {
        let (mut server, client) = start_http_server_with_cores(cores, &[]);
        let etag = || client.request("GET /v1/keys/k").header("etag").to_string();
        for lines in [
            "SWAPDB 0 1",
            "SWAPDB 0 1, SWAPDB 1 0",
            "RENAME other k",
            "COPY other k REPLACE",
            "DEL k, SELECT 1, MOVE k 0",
            "SWAPDB 1 0",
        ] {
            let mut admin = server.client();
            admin.call(&["EVAL", fill, "0"]);
            let old = etag();
            for line in lines.split(", ") {
                assert!(!admin.run(line).is_error(""), "{line}");
            }
            let status = |name, line| client.with_header(name, &old).request(line).status;
            assert_eq!(status("If-None-Match", "GET /v1/keys/k"), 200, "{lines}");
            assert_eq!(status("If-Match", "PUT /v1/keys/k"), 412, "{lines}");
        }
        let swapped = etag();
        assert_eq!(server.client().run("SAVE"), ok());
        server.kill();
        server.launch_with_cores(3);
        let current = client.with_header("If-Match", &swapped);
        assert_eq!(current.request("PUT /v1/keys/k").status, 204);
    }
}

#[test]
fn replies_of_every_shape_become_json() {
    let (_server, client) = start_http_server(&[]);
    let texts = ["plain", "", "a\"b", "a\\b", "a\nb\u{0}", "gr\u{fc}n \u{7f}"];
    for text in texts
        .into_iter()
        .flat_map(|text| [text.to_string(), "x".repeat(999) + text])
    {
        let echoed = client.post_command("", &json!(["ECHO", text]).to_string());
        assert_eq!(echoed.json(), json!({ "result": text }));
    }
    let error = json!({ "code": "NO", "error": "NO way" });
    for (script, expected) in [
        ("return {}", json!({ "result": [] })),
        ("return {map={}}", json!({ "result": {} })),
        (
            "return {1,{'a',{err='NO way'}}}",
            json!({ "result": [1, ["a", { "error": "NO way" }]] }),
        ),
        (
            "return {map={a={map={b={1}}},base64=2}}",
            json!({ "result": { "a": { "b": [1] }, "base64": 2 } }),
        ),
        (
            "return {map={base64=1}}",
            json!({ "result": [["base64", 1]] }),
        ),
        ("return {map={[7]=1}}", json!({ "result": [[7, 1]] })),
        (
            "return {map={['\\255']=1}}",
            json!({ "result": [[{ "base64": "/w==" }, 1]] }),
        ),
        ("return {double=-1/0}", json!({ "result": "-inf" })),
        ("return {err='NO way'}", error),
    ] {
        let command = json!(["EVAL", script, 0]);
        assert_eq!(
            client.post_command("", &command.to_string()).json(),
            expected
        );
        for query in ["", "?atomic"] {
            let replies = client.post_command(query, &json!([command, ["PING"]]).to_string());
            assert_eq!(replies.json(), json!([expected, { "result": "PONG" }]));
        }
    }
    let list = json!(vec![json!(["INCR", "n"]); 10_000]).to_string();
    let counts = (1..=10_000).map(|count| json!({ "result": count }));
    assert!(client.post_command("", &list).json() == json!(Vec::from_iter(counts)));
}

#[test]
fn a_long_list_has_one_outcome_for_each_command_in_order() {
    let (_cluster, client) = start_cluster_with_http_follower(4, &[]);
    let texts = ["x".repeat(70_000), "\"\n".repeat(40_000), "\u{fc}".into()];
    for separator in [json!(["TYPE", "absent"]), json!(["SELECT", 0])] {
        let round = |n: usize| {
            let text = if n.is_multiple_of(100) {
                &texts[n % 3]
            } else {
                &n.to_string()
            };
            let key = format!("k{}", n % 10);
            let commands = [
                separator.clone(),
                json!(["SET", key, text]),
                json!(["LLEN", key]),
                json!(["GET", key]),
            ];
            (commands, json!({ "result": text }))
        };
        let (commands, reads): (Vec<_>, Vec<_>) = (0..600).map(round).unzip();
        let body = json!(commands.as_flattened()).to_string();
        let replies = client.post_command("", &body).json();
        let replies = replies.as_array().unwrap();
        assert_eq!(replies.len(), 2400);
        for (replies, read) in replies.chunks(4).zip(reads) {
            assert_eq!(replies[2]["code"], "WRONGTYPE");
            assert!(replies[3] == read, "{:.80}", replies[3].to_string());
        }
    }
}

#[test]
fn a_list_stops_once_its_replies_are_too_large() {
    let reads = ["GET", "GETEX"].map(|name| CORE_COUNTS.map(|cores| (name, cores)));
    for (name, cores) in reads.into_iter().flatten() {
        let (server, client) = start_http_server_with_cores(cores, &[]);
        client.request_with_body("PUT /v1/keys/large", &vec![b'x'; 16 << 20]);
        let mut commands = vec![json!([name, "large"]); 200];
        commands.push(json!(["SET", "last", 1]));
        let replies = client.post_command("", &json!(commands).to_string()).json();
        let replies = replies.as_array().unwrap();
        let is_whole =
            |reply: &serde_json::Value| reply["result"].as_str().map(str::len) == Some(16 << 20);
        assert!(replies[..4].iter().all(is_whole));
        let error = replies[200]["error"].as_str().unwrap();
        assert!(error.starts_with("ERR not executed"), "{error}");
        assert_eq!(server.client().run("EXISTS last").int(), 0);
    }
}

#[test]
fn a_read_with_a_refused_login_or_option_shows_nothing() {
    let (server, client) = start_http_server(&[]);
    let mut admin = server.client();
    assert_eq!(admin.run("SET k value"), ok());
    assert_eq!(admin.run("ACL SETUSER app on >token ~* +get"), ok());
    let [right, wrong] =
        ["token", "wrong"].map(|password| with_basic_auth(&client, "app", password));
    let before = admin.run("INFO stats").text().to_string();
    assert_eq!(wrong.request("GET /v1/keys/k").status, 401);
    let after = admin.run("INFO stats").text().to_string();
    assert_eq!(
        field(&after, "keyspace_hits").unwrap(),
        field(&before, "keyspace_hits").unwrap()
    );
    assert_eq!(right.request("GET /v1/keys/k").text(), "value");
    for query in ["db=1", "consistency=stale"] {
        let response = right.request(&format!("GET /v1/keys/k?{query}"));
        assert_eq!(
            (response.status, response.header("etag")),
            (403, ""),
            "{query}"
        );
    }
    assert_eq!(admin.run("ACL SETUSER app resetpass >other"), ok());
    assert_eq!(right.request("GET /v1/keys/k").status, 401);
}

#[test]
fn a_value_and_its_metadata_belong_together_while_the_key_changes() {
    let (cluster, client) = start_cluster_with_http_follower(4, &[]);
    let (mut writer, is_done) = (cluster.connect(0), AtomicBool::new(false));
    // Each value is its own time to live, in days.
    let sets = Vec::from_iter((1..=50).map(|days| format!("SET k {days} EX {}", days * 86400)));
    let sets = Vec::from_iter(sets.iter().map(String::as_str));
    writer.pipeline(&sets).unwrap();
    let reads = std::thread::scope(|scope| {
        scope.spawn(|| {
            for _ in (0..10_000).take_while(|_| !is_done.load(Relaxed)) {
                writer.pipeline(&sets).unwrap();
            }
        });
        let reads = Vec::from_iter((0..200).map(|_| client.request("GET /v1/keys/k")));
        is_done.store(true, Relaxed);
        reads
    });
    let mut values = BTreeMap::new();
    for read in &reads {
        let days = read.header("quorate-ttl").parse::<f64>().unwrap() / 86400.0;
        assert_eq!(read.text(), days.round().to_string());
        assert_eq!(
            *values.entry(read.header("etag")).or_insert(&read.body),
            &read.body
        );
    }
}
