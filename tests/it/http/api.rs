//! Keys, commands and messages.

use std::io::BufRead;

use serde_json::json;

use super::{Answer, start};
use crate::kit::{CORES, bulk, integer, ok};

#[test]
fn a_key_is_a_resource() {
    let (server, client) = start(&[]);
    let mut wire = server.wire();
    let bytes: Vec<u8> = (0..=255).collect();
    let made = client.ask_with("PUT /v1/keys/a/b%2Fc%FF", &bytes);
    assert_eq!((made.status, made.text()), (201, String::new()));
    assert_eq!(wire.call(&[&b"GET"[..], b"a/b/c\xff"]), bulk(&bytes));
    let read = client.ask("GET /v1/keys/a/b%2Fc%FF");
    assert_eq!((read.status, &read.body), (200, &bytes));
    assert_eq!(read.header("content-type"), "application/octet-stream");
    assert_eq!(read.header("etag"), made.header("etag"));
    assert_eq!(read.header("quorate-ttl"), "");
    let head = client.ask("HEAD /v1/keys/a/b%2Fc%FF");
    assert_eq!(
        (head.status, head.body.len(), head.header("content-length")),
        (200, 0, "256")
    );
    let typed = client
        .with("Accept", "image/png")
        .ask("GET /v1/keys/a/b%2Fc%FF");
    assert_eq!(typed.header("content-type"), "image/png");

    // On another database, for a while.
    assert_eq!(
        client
            .ask_with("PUT /v1/keys/t?db=3&ttl=100&durability=high", b"x")
            .status,
        201
    );
    assert_eq!(client.ask("GET /v1/keys/t").status, 404);
    let left: f64 = client
        .ask("GET /v1/keys/t?db=3")
        .header("quorate-ttl")
        .parse()
        .unwrap();
    assert!(left > 50.0 && left <= 100.0, "{left}");
    assert_eq!(
        client.ask_with("PUT /v1/keys/t?db=3&ttl=keep", b"y").status,
        204
    );
    assert_ne!(client.ask("GET /v1/keys/t?db=3").header("quorate-ttl"), "");

    assert_eq!(client.ask("DELETE /v1/keys/t?db=3").status, 204);
    assert_eq!(client.ask("DELETE /v1/keys/t?db=3").status, 404);
    wire.run("RPUSH list 1");
    let wrong = client.ask("GET /v1/keys/list");
    assert_eq!(
        (wrong.status, wrong.json()["code"].clone()),
        (409, json!("WRONGTYPE"))
    );
    for (line, status) in [
        ("GET /v1/keys/a?ttl=1", 400),
        ("PUT /v1/keys/a?ttl=0", 400),
        ("PUT /v1/keys/a?ttl=9223372036854775807", 400),
        ("PUT /v1/keys/a?ttl=inf", 400),
        ("GET /v1/keys/a?db=16", 400),
        ("GET /v1/keys/%zz", 400),
        ("GET /v1/nothing", 404),
        ("PATCH /v1/keys/a", 405),
    ] {
        let answer = client.ask(line);
        assert_eq!(answer.status, status, "{line}: {}", answer.text());
        assert!(answer.json()["error"].as_str().unwrap().starts_with("ERR "));
    }
}

#[test]
fn who_expects_another_version_changes_nothing() {
    let (server, client) = start(&[]);
    let absent = client.with("If-None-Match", "*");
    assert_eq!(absent.ask_with("PUT /v1/keys/a", b"1").status, 201);
    assert_eq!(absent.ask_with("PUT /v1/keys/a", b"2").status, 412);
    let read = client.ask("GET /v1/keys/a");
    assert_eq!(read.text(), "1");
    let seen = client.with("If-Match", read.header("etag"));
    let again = client.with("If-None-Match", read.header("etag"));
    assert_eq!(again.ask("GET /v1/keys/a").status, 304);
    let written = seen.ask_with("PUT /v1/keys/a", b"3");
    assert_eq!(written.status, 204);
    assert_eq!(seen.ask_with("PUT /v1/keys/a", b"4").status, 412);
    assert_eq!(seen.ask("DELETE /v1/keys/a").status, 412);
    assert_eq!(again.ask("GET /v1/keys/a").text(), "3");
    // The same number, whoever asks.
    let version = server.wire().run("OBJECT VERSION a").int();
    assert_eq!(written.header("etag"), format!("\"{version}\""));
    let latest = client.with("If-Match", written.header("etag"));
    assert_eq!(latest.ask("DELETE /v1/keys/a").status, 204);
    let any = client.with("If-Match", "*");
    assert_eq!(any.ask_with("PUT /v1/keys/a", b"5").status, 412);
}

/// Counting by reading and writing loses nothing where each says what it has read.
#[test]
fn conditions_hold_while_others_write() {
    let (_server, client) = start(&[]);
    assert_eq!(client.ask_with("PUT /v1/keys/n", b"0").status, 201);
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                let mut done = 0;
                while done < 10 {
                    let read = client.ask("GET /v1/keys/n");
                    let next = read.text().parse::<u32>().unwrap() + 1;
                    let writer = client.with("If-Match", read.header("etag"));
                    let written = writer.ask_with("PUT /v1/keys/n", next.to_string().as_bytes());
                    assert!([204, 412].contains(&written.status), "{}", written.text());
                    done += u32::from(written.status == 204);
                }
            });
        }
    });
    assert_eq!(client.ask("GET /v1/keys/n").text(), "40");
}

#[test]
fn any_command_and_several() {
    for cores in CORES {
        let port = crate::kit::free_port();
        let server = crate::kit::Server::start(cores, &["--http-port", &port.to_string()]);
        let client = super::Client::at(port);
        let ask = |path: &str, body: &str| {
            let answer = client.command(path, body);
            (answer.status, answer.json())
        };
        assert_eq!(
            ask("", r#"["ZADD","z",1.5,"a"]"#),
            (200, json!({ "result": 1 }))
        );
        assert_eq!(
            ask("", r#"["ZSCORE","z","a"]"#),
            (200, json!({ "result": 1.5 }))
        );
        assert_eq!(
            ask("", r#"["GET","nosuch"]"#),
            (200, json!({ "result": null }))
        );
        assert_eq!(ask("", r#"["HSET","h","f",{"base64":"/w=="}]"#).0, 200);
        assert_eq!(
            ask("", r#"["HGETALL","h"]"#).1,
            json!({ "result": { "f": { "base64": "/w==" } } })
        );
        let wrong = json!({ "code": "WRONGTYPE",
            "error": "WRONGTYPE Operation against a key holding the wrong kind of value" });
        assert_eq!(ask("", r#"["GET","z"]"#), (409, wrong.clone()));
        let several = r#"[["SET","a","1"],["GET","z"],["INCR","a"]]"#;
        let expected = json!([{ "result": "OK" }, wrong, { "result": 2 }]);
        assert_eq!(ask("", several), (200, expected.clone()));
        assert_eq!(ask("?atomic=true", several), (200, expected));
        // All or nothing.
        let broken = ask("?atomic=true", r#"[["SET","a","9"],["NOSUCH"]]"#);
        assert_eq!((broken.0, broken.1["code"].clone()), (400, json!("ERR")));
        assert_eq!(server.wire().run("GET a"), bulk("2"));
        // Another request has nothing of this one's state.
        assert_eq!(
            ask("", r#"[["SELECT",5],["SET","b","1"],["MULTI"]]"#).0,
            200
        );
        assert_eq!(ask("", r#"["GET","b"]"#).1, json!({ "result": null }));
        assert_eq!(ask("?db=5", r#"["GET","b"]"#).1, json!({ "result": "1" }));
        let form = client.ask_with("POST /v1/command", br#"["FLUSHALL"]"#);
        assert_eq!((form.status, server.wire().run("GET a")), (415, bulk("2")));
        let (mut names, mut cursor) = (Vec::new(), "0".to_string());
        loop {
            let page = client.ask(&format!("GET /v1/keys?match=?&count=1000&cursor={cursor}"));
            let found: Vec<String> = serde_json::from_value(page.json()["keys"].clone()).unwrap();
            names.extend(found);
            cursor = page.json()["cursor"].as_str().unwrap().to_string();
            if cursor == "0" {
                break;
            }
        }
        names.sort();
        assert_eq!(names, ["a", "h", "z"]);
    }
}

#[test]
fn messages_come_as_events() {
    let (server, client) = start(&[]);
    let mut stream = client.send("GET /v1/subscribe?channel=a&channel=b&pattern=n*", b"");
    let head = Answer::head(&mut stream).unwrap();
    assert_eq!(
        (head.status, head.header("content-type")),
        (200, "text/event-stream")
    );
    let mut wire = server.wire();
    assert_eq!(wire.run("PUBLISH a hello"), integer(1));
    assert_eq!(wire.call(&[&b"PUBLISH"[..], b"news", b"\xff"]), integer(1));
    let mut events = stream
        .lines()
        .map(Result::unwrap)
        .filter(|line| line.starts_with("data: "));
    let mut next =
        || serde_json::from_str::<serde_json::Value>(&events.next().unwrap()[6..]).unwrap();
    assert_eq!(next(), json!({ "channel": "a", "message": "hello" }));
    let expected = json!({ "pattern": "n*", "channel": "news", "message": { "base64": "/w==" } });
    assert_eq!(next(), expected);
    drop(events);
    assert_eq!(client.ask("GET /v1/subscribe").status, 400);
    crate::kit::eventually("nobody listens any more", || {
        wire.run("PUBLISH a x") == integer(0)
    });
    assert_eq!(wire.run("SET a 1"), ok());
}
