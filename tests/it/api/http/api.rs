//! The HTTP API for keys, commands and pub/sub.

use std::io::BufRead;

use serde_json::json;

use super::{HttpResponse, start_http_server};
use crate::kit::{CORE_COUNTS, bulk, integer, ok};

#[test]
fn keys_support_get_head_put_and_delete() {
    let (server, client) = start_http_server(&[]);
    let mut resp_client = server.client();
    let bytes: Vec<u8> = (0..=255).collect();
    let created = client.request_with_body("PUT /v1/keys/a/b%2Fc%FF", &bytes);
    assert_eq!((created.status, created.text()), (201, String::new()));
    assert_eq!(resp_client.call(&[&b"GET"[..], b"a/b/c\xff"]), bulk(&bytes));
    let read = client.request("GET /v1/keys/a/b%2Fc%FF");
    assert_eq!((read.status, &read.body), (200, &bytes));
    assert_eq!(read.header("content-type"), "application/octet-stream");
    assert_eq!(read.header("etag"), created.header("etag"));
    assert_eq!(read.header("quorate-ttl"), "");
    let head = client.request("HEAD /v1/keys/a/b%2Fc%FF");
    assert_eq!(
        (head.status, head.body.len(), head.header("content-length")),
        (200, 0, "256")
    );
    let typed = client
        .with_header("Accept", "image/png")
        .request("GET /v1/keys/a/b%2Fc%FF");
    assert_eq!(typed.header("content-type"), "image/png");

    // `db` selects another database, and `ttl` sets an expiry.
    assert_eq!(
        client
            .request_with_body("PUT /v1/keys/t?db=3&ttl=100&durability=high", b"x")
            .status,
        201
    );
    assert_eq!(client.request("GET /v1/keys/t").status, 404);
    let ttl: f64 = client
        .request("GET /v1/keys/t?db=3")
        .header("quorate-ttl")
        .parse()
        .unwrap();
    assert!(ttl > 50.0 && ttl <= 100.0, "{ttl}");
    assert_eq!(
        client
            .request_with_body("PUT /v1/keys/t?db=3&ttl=keep", b"y")
            .status,
        204
    );
    assert_ne!(
        client.request("GET /v1/keys/t?db=3").header("quorate-ttl"),
        ""
    );

    assert_eq!(client.request("DELETE /v1/keys/t?db=3").status, 204);
    assert_eq!(client.request("DELETE /v1/keys/t?db=3").status, 404);
    resp_client.run("RPUSH list 1");
    let wrong = client.request("GET /v1/keys/list");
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
        let response = client.request(line);
        assert_eq!(response.status, status, "{line}: {}", response.text());
        assert!(
            response.json()["error"]
                .as_str()
                .unwrap()
                .starts_with("ERR ")
        );
    }
}

#[test]
fn a_precondition_that_holds_does_not_fail_beside_other_writes() {
    let (server, client) = start_http_server(&[]);
    let (absent, any) = (
        client.with_header("If-None-Match", "*"),
        client.with_header("If-Match", "*"),
    );
    let mut writer = server.client();
    writer.run("SET {ada}hot 0");
    std::thread::scope(|scope| {
        let requests = scope.spawn(|| {
            for number in 0..40 {
                let put = format!("PUT /v1/keys/%7Bada%7D{number}");
                assert_eq!(absent.request_with_body(&put, b"1").status, 201);
                let status = any
                    .request_with_body("PUT /v1/keys/%7Bada%7Dhot", b"1")
                    .status;
                assert!(matches!(status, 204 | 503), "{status}");
            }
        });
        for _ in (0..100_000).take_while(|_| !requests.is_finished()) {
            for line in [
                "SET {ada}lock 1",
                "DEL {ada}lock",
                "INCR {ada}hot",
                "SET {ada}lock 1",
                "DEL {ada}lock",
            ] {
                writer.run(line);
            }
        }
    });
}

#[test]
fn a_request_with_a_failed_etag_precondition_changes_nothing() {
    let (server, client) = start_http_server(&[]);
    let absent = client.with_header("If-None-Match", "*");
    assert_eq!(absent.request_with_body("PUT /v1/keys/a", b"1").status, 201);
    assert_eq!(absent.request_with_body("PUT /v1/keys/a", b"2").status, 412);
    let read = client.request("GET /v1/keys/a");
    assert_eq!(read.text(), "1");
    let seen = client.with_header("If-Match", read.header("etag"));
    let again = client.with_header("If-None-Match", read.header("etag"));
    assert_eq!(again.request("GET /v1/keys/a").status, 304);
    let written = seen.request_with_body("PUT /v1/keys/a", b"3");
    assert_eq!(written.status, 204);
    assert_eq!(seen.request_with_body("PUT /v1/keys/a", b"4").status, 412);
    assert_eq!(seen.request("DELETE /v1/keys/a").status, 412);
    assert_eq!(again.request("GET /v1/keys/a").text(), "3");
    // The ETag is the key version that RESP clients see.
    let version = server.client().run("OBJECT VERSION a").int();
    assert_eq!(written.header("etag"), format!("\"{version}\""));
    let latest = client.with_header("If-Match", written.header("etag"));
    assert_eq!(latest.request("DELETE /v1/keys/a").status, 204);
    let any = client.with_header("If-Match", "*");
    assert_eq!(any.request_with_body("PUT /v1/keys/a", b"5").status, 412);
}

/// Concurrent read-modify-write with `If-Match` loses no increment.
#[test]
fn conditional_puts_lose_no_concurrent_updates() {
    let (_server, client) = start_http_server(&[]);
    assert_eq!(client.request_with_body("PUT /v1/keys/n", b"0").status, 201);
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                let mut done = 0;
                while done < 10 {
                    let read = client.request("GET /v1/keys/n");
                    let next = read.text().parse::<u32>().unwrap() + 1;
                    let writer = client.with_header("If-Match", read.header("etag"));
                    let written =
                        writer.request_with_body("PUT /v1/keys/n", next.to_string().as_bytes());
                    assert!([204, 412].contains(&written.status), "{}", written.text());
                    done += u32::from(written.status == 204);
                }
            });
        }
    });
    assert_eq!(client.request("GET /v1/keys/n").text(), "40");
}

#[test]
fn the_command_route_runs_commands_pipelines_and_transactions() {
    for cores in CORE_COUNTS {
        let port = crate::kit::free_port();
        let server = crate::kit::Server::with_cores(cores, &["--http-port", &port.to_string()]);
        let client = super::HttpClient::on_port(port);
        let post = |path: &str, body: &str| {
            let response = client.post_command(path, body);
            (response.status, response.json())
        };
        assert_eq!(
            post("", r#"["ZADD","z",1.5,"a"]"#),
            (200, json!({ "result": 1 }))
        );
        assert_eq!(
            post("", r#"["ZSCORE","z","a"]"#),
            (200, json!({ "result": 1.5 }))
        );
        assert_eq!(
            post("", r#"["GET","nosuch"]"#),
            (200, json!({ "result": null }))
        );
        assert_eq!(post("", r#"["HSET","h","f",{"base64":"/w=="}]"#).0, 200);
        assert_eq!(
            post("", r#"["HGETALL","h"]"#).1,
            json!({ "result": { "f": { "base64": "/w==" } } })
        );
        let wrong = json!({ "code": "WRONGTYPE",
            "error": "WRONGTYPE Operation against a key holding the wrong kind of value" });
        assert_eq!(post("", r#"["GET","z"]"#), (409, wrong.clone()));
        let several = r#"[["SET","a","1"],["GET","z"],["INCR","a"]]"#;
        let expected = json!([{ "result": "OK" }, wrong, { "result": 2 }]);
        assert_eq!(post("", several), (200, expected.clone()));
        assert_eq!(post("?atomic=true", several), (200, expected));
        // An unknown command aborts the whole transaction.
        let broken = post("?atomic=true", r#"[["SET","a","9"],["NOSUCH"]]"#);
        assert_eq!((broken.0, broken.1["code"].clone()), (400, json!("ERR")));
        assert_eq!(server.client().run("GET a"), bulk("2"));
        // Session state does not carry over to the next request.
        assert_eq!(post("", r#"[["SELECT",5],["SET","b","1"]]"#).0, 200);
        assert_eq!(post("", r#"["GET","b"]"#).1, json!({ "result": null }));
        assert_eq!(post("?db=5", r#"["GET","b"]"#).1, json!({ "result": "1" }));
        let form = client.request_with_body("POST /v1/command", br#"["FLUSHALL"]"#);
        assert_eq!(
            (form.status, server.client().run("GET a")),
            (415, bulk("2"))
        );
        let (mut names, mut cursor) = (Vec::new(), "0".to_string());
        loop {
            let page = client.request(&format!("GET /v1/keys?match=?&count=1000&cursor={cursor}"));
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
fn subscriptions_stream_server_sent_events() {
    let (server, client) = start_http_server(&[]);
    let mut stream = client.send("GET /v1/subscribe?channel=a&channel=b&pattern=n*", b"");
    let head = HttpResponse::read_headers(&mut stream).unwrap();
    assert_eq!(
        (head.status, head.header("content-type")),
        (200, "text/event-stream")
    );
    let mut resp_client = server.client();
    assert_eq!(resp_client.run("PUBLISH a hello"), integer(1));
    assert_eq!(
        resp_client.call(&[&b"PUBLISH"[..], b"news", b"\xff"]),
        integer(1)
    );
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
    assert_eq!(client.request("GET /v1/subscribe").status, 400);
    crate::kit::eventually("the subscription ends", || {
        resp_client.run("PUBLISH a x") == integer(0)
    });
    assert_eq!(resp_client.run("SET a 1"), ok());
}
