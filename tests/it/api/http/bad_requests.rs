//! Malformed, slow and oversized HTTP requests.

use std::io::{Read, Write};
use std::time::Duration;

use quorate::rt::raise_descriptor_limit;

use super::{HttpResponse, start_http_server};
use crate::kit::{SeededRng, eventually, ok, seed_from_env};

/// Randomly mutated requests never get a 5xx status, and the node keeps serving.
#[test]
fn mutated_http_requests_cause_no_5xx_response() {
    let (server, client) = start_http_server(&[]);
    let seed = seed_from_env("QUORATE_HTTP_SEED");
    println!("QUORATE_HTTP_SEED={seed}");
    let mut seed = SeededRng::new(seed);
    let requests = [
        "GET /v1/keys?match=a*&count=10 HTTP/1.1\r\nHost: localhost\r\nAuthorization: Basic YTpi\r\n\r\n",
        "PUT /v1/keys/a%20b?ttl=5&db=1 HTTP/1.1\r\nHost: localhost\r\nIf-Match: \"7\"\r\nContent-Length: 3\r\n\r\nabc",
        "POST /v1/command?atomic=true HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: 25\r\n\r\n[[\"SET\",\"a\",1],[\"GET\",2]]",
        "POST /v1/command HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nTransfer-Encoding: chunked\r\n\r\n8\r\n[\"PING\"]\r\n0\r\n\r\n",
        "GET /readyz?linearizable HTTP/1.1\r\nHost: localhost\r\n\r\n",
    ];
    for round in 0..400 {
        let mut bytes = requests[round % requests.len()].as_bytes().to_vec();
        for _ in 0..1 + seed.below(4) {
            if bytes.is_empty() {
                break;
            }
            let offset = seed.below(bytes.len());
            match seed.below(4) {
                0 => bytes[offset] = seed.below(256) as u8,
                1 => drop(bytes.remove(offset)),
                2 => bytes.insert(offset, seed.below(256) as u8),
                _ => bytes.truncate(offset + 1),
            }
        }
        let mut stream = client.connect();
        stream
            .set_read_timeout(Some(Duration::from_secs(20)))
            .unwrap();
        // The server may close the connection at any byte.
        let _ = stream
            .write_all(&bytes)
            .and_then(|()| stream.shutdown(std::net::Shutdown::Write));
        let mut response = Vec::new();
        let _ = stream.read_to_end(&mut response);
        let text = String::from_utf8_lossy(&response);
        // A request whose version became 1.0 is answered in that version.
        let status = text
            .strip_prefix("HTTP/1.1 ")
            .or_else(|| text.strip_prefix("HTTP/1.0 "));
        let is_fine = response.is_empty() || status.is_some_and(|status| !status.starts_with('5'));
        assert!(is_fine, "{:?}: {text}", String::from_utf8_lossy(&bytes));
    }
    assert_eq!(server.client().run("SET a 1"), ok());
}

#[test]
fn oversized_requests_are_rejected_and_idle_connections_evicted() {
    let (server, client) = start_http_server(&[]);
    let long = format!("GET /v1/keys/{} HTTP/1.1\r\n", "a".repeat(100_000));
    let mut stream = client.connect();
    let _ = stream.write_all(long.as_bytes());
    let response = HttpResponse::read(&mut std::io::BufReader::new(stream));
    assert!(response.is_none_or(|response| (400..500).contains(&response.status)));
    // A body is rejected by its `Content-Length`, before it arrives.
    let mut stream = client.connect();
    let head = "PUT /v1/keys/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 99999999999\r\n\r\n";
    stream.write_all(head.as_bytes()).unwrap();
    assert_eq!(
        HttpResponse::read_headers(&mut std::io::BufReader::new(stream))
            .unwrap()
            .status,
        413
    );
    let deep = format!("[{}", "[".repeat(1_000_000));
    assert_eq!(client.post_command("", &deep).status, 400);
    let many = format!("[{}[\"PING\"]]", "[\"PING\"],".repeat(10_000));
    assert_eq!(client.post_command("", &many).status, 400);

    // Beyond the connection limit, idle connections are evicted.
    let count = 1024.min(raise_descriptor_limit() / 4) + 100;
    let half_open: Vec<_> = (0..count)
        .map(|_| {
            let mut stream = client.connect();
            stream.write_all(b"GET /v1/keys HTTP/1.1\r\nHo").unwrap();
            stream
        })
        .collect();
    assert_eq!(client.probe("/readyz").status, 200);
    drop(half_open);

    // Disconnecting cancels a blocked command.
    let waiting = client.with_header("Content-Type", "application/json");
    let stream = waiting.send("POST /v1/command", br#"["BLPOP","queue",0]"#);
    let mut resp_client = server.client();
    let blocked = |resp_client: &mut crate::kit::TestClient, count: &str| {
        let info = resp_client.run("INFO clients").text();
        crate::kit::field(&info, "blocked_clients") == Some(count)
    };
    eventually("the command blocks", || blocked(&mut resp_client, "1"));
    drop(stream);
    eventually("no client is blocked", || blocked(&mut resp_client, "0"));
}

/// Large responses that clients do not read stay within their memory budget.
#[test]
fn unread_responses_use_bounded_memory() {
    let (server, client) = start_http_server(&[]);
    let value = vec![b'x'; 32 << 20];
    assert_eq!(
        client.request_with_body("PUT /v1/keys/a", &value).status,
        201
    );
    let streams: Vec<_> = (0..64)
        .map(|_| client.send("GET /v1/keys/a", b""))
        .collect();
    let heads = streams.into_iter().map(|mut stream| {
        let status = HttpResponse::read_headers(&mut stream)
            .expect("the response has headers")
            .status;
        (status, stream)
    });
    let heads: Vec<_> = heads.collect();
    let served = heads.iter().filter(|(status, _)| *status == 200).count();
    let refused = heads.iter().filter(|(status, _)| *status == 503).count();
    assert!(
        served > 0 && refused > 0 && served + refused == 64,
        "{served}"
    );
    let peak = crate::kit::peak_resident_bytes(server.pid());
    assert!(peak < 1 << 30, "{peak} bytes");
}

#[test]
fn unread_errors_use_bounded_memory() {
    let (_server, client) = start_http_server(&[]);
    client.request_with_body("PUT /v1/keys/a", &vec![b'x'; 32 << 20]);
    let script = br#"["EVAL_RO","return {err='ERR '..string.rep('x',12*2^20)}",0]"#;
    let posting = client.with_header("Content-Type", "application/json");
    let mut error = posting.send("POST /v1/command", script);
    assert_eq!(HttpResponse::read_headers(&mut error).unwrap().status, 400);
    // Without that error, eight of these fit.
    let unread = (0..8).map_while(|_| {
        let mut stream = client.send("GET /v1/keys/a", b"");
        (HttpResponse::read_headers(&mut stream).unwrap().status == 200).then_some(stream)
    });
    assert_eq!(Vec::from_iter(unread).len(), 7);
}

/// A request's commands count against the budget for bodies for as long as they wait.
#[test]
fn waiting_commands_use_bounded_memory() {
    let (server, client) = start_http_server(&[]);
    let client = client.with_header("Content-Type", "application/json");
    let body = format!(
        r#"[["BLPOP","queue",0],["SET","k","{}"]]"#,
        "x".repeat(60 << 20)
    );
    let mut resp_client = server.client();
    let waiting = Vec::from_iter((1..=4).map(|count| {
        let stream = client.send("POST /v1/command", body.as_bytes());
        eventually("it blocks", || {
            resp_client.info_field("blocked_clients") == count.to_string()
        });
        stream
    }));
    let mut stream = client.connect();
    let head = "PUT /v1/keys/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 20000000\r\n\r\n";
    // The server may close the connection before all of the body is sent.
    let _ = stream.write_all(&[head.as_bytes(), &vec![b'x'; 20_000_000]].concat());
    let response = HttpResponse::read(&mut std::io::BufReader::new(stream));
    assert!(response.is_none_or(|response| response.status == 503));
    assert_eq!(resp_client.run("EXISTS a"), crate::kit::integer(0));
    drop(waiting);
}

#[test]
fn a_condition_on_commands_is_refused_and_unusual_replies_are_not() {
    let (_server, client) = start_http_server(&[]);
    let conditional = client.with_header("If-Match", "\"1\"");
    assert_eq!(conditional.post_command("", r#"["SET","k",1]"#).status, 400);
    let nan = client.post_command("", r#"["EVAL","return {double=0/0}",0]"#);
    assert_eq!(nan.json()["result"], "nan");
    let document = "[".repeat(100) + &"]".repeat(100);
    let lines = format!(r#"[["JSON.SET","k","$","{document}"],["JSON.RESP","k"]]"#);
    let replies = client.post_command("?atomic", &lines).json();
    assert!(replies[1]["result"].is_array(), "{replies}");
}
