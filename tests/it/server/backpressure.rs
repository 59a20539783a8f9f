//! Backpressure on clients that send many requests but read the replies late or never, and connections that are closed
//! in the middle of a request.

use crate::kit::{
    Server, TestClient, Value, bulk, command, error, eventually, field, for_each_core_count, ok,
};

const MB: usize = 1024 * 1024;

fn info_counter(client: &mut TestClient, section: &str, name: &str) -> u64 {
    let info = client.run(&format!("INFO {section}")).text();
    let found = field(&info, name).unwrap_or_else(|| panic!("{name} in {info}"));
    found.parse().unwrap()
}

/// Many client libraries write a whole pipeline before they read the first reply.
#[test]
fn a_client_may_send_a_whole_large_pipeline_before_reading_any_reply() {
    for_each_core_count(|server| {
        let mut client = server.client();
        let value = "x".repeat(100_000);
        let (set, get) = (
            command(&["SET", "large", &value]),
            command(&["GET", "large"]),
        );
        for _ in 0..150 {
            client.send(&set);
            client.send(&get);
        }
        for _ in 0..150 {
            assert_eq!(client.reply(), ok());
            assert_eq!(client.reply(), bulk(value.clone()));
        }
        let small = "y".repeat(1000);
        assert_eq!(client.call(&["SET", "small", &small]), ok());
        let many = command(&["GET", "small"]).repeat(100_000);
        client.send(many);
        for _ in 0..100_000 {
            assert_eq!(client.reply(), bulk(small.clone()));
        }
    });
}

/// Requests whose replies are never read use bounded memory and do not delay other clients.
#[test]
fn a_client_that_never_reads_uses_bounded_memory() {
    for_each_core_count(|server| {
        let mut client = server.client();
        let value = "x".repeat(4 * MB);
        assert_eq!(client.call(&["SET", "huge", &value]), ok());
        let before = client.rss_bytes();
        let mut non_reading: Vec<TestClient> = (0..10).map(|_| server.client()).collect();
        for non_reading in &mut non_reading {
            non_reading.send(command(&["GET", "huge"]).repeat(500));
        }
        for _ in 0..20 {
            assert_eq!(client.run("ECHO still"), bulk("still"));
        }
        let growth = client.rss_bytes().saturating_sub(before);
        assert!(growth < 600 * MB as u64, "{growth} bytes");
    });
}

/// A client that keeps sending without reading is disconnected by the per-client buffer limit or by
/// `maxmemory-clients`, and its sends then fail promptly.
#[test]
fn a_client_over_a_buffer_limit_is_disconnected() {
    for (limit, counter) in [
        (
            "client-query-buffer-limit",
            "client_query_buffer_limit_disconnections",
        ),
        ("maxmemory-clients", "evicted_clients"),
    ] {
        let server = Server::start(&[&format!("--{limit}"), "8mb"]);
        let mut client = server.client();
        assert_eq!(client.call(&["SET", "k", &"x".repeat(MB)]), ok());
        let mut greedy = server.client();
        let many = command(&["GET", "k"]).repeat(10_000);
        let mut sent = 0;
        while greedy.try_send(&many) {
            sent += many.len();
            assert!(sent < 100 * MB, "{limit}: still open after {sent} bytes");
        }
        assert_eq!(client.run("PING"), Value::Simple("PONG".into()), "{limit}");
        eventually("the disconnection is counted", || {
            info_counter(&mut client, "stats", counter) == 1
        });
    }
}

/// A client that is disconnected while sending receives the error, or at least sees the connection close.
#[test]
fn a_client_disconnected_while_sending_receives_the_error() {
    for_each_core_count(|server| {
        let port = server.port();
        let sending = (0..20).map(|_| {
            std::thread::spawn(move || {
                let mut client = TestClient::connect(port);
                client.send(b"*2\r\n$abc\r\n");
                for _ in 0..15 {
                    client.send(vec![b'x'; MB]);
                }
                client.read_to_end()
            })
        });
        for sent in sending.collect::<Vec<_>>() {
            let rest = sent
                .join()
                .expect("the client reads until the connection closes");
            let expected: &[u8] = b"-ERR Protocol error: invalid bulk length\r\n";
            assert_eq!(
                String::from_utf8_lossy(&rest),
                String::from_utf8_lossy(expected)
            );
        }
        // Kill a client with `CLIENT KILL` in the middle of a large request.
        let mut client = server.client();
        let mut killed = server.client();
        killed.run("CLIENT SETNAME killed");
        killed.send(format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${}\r\n", 100 * MB));
        killed.send(vec![b'x'; 5 * MB]);
        let closed = client.run("CLIENT KILL TYPE normal SKIPME yes");
        assert!(closed.int() >= 1, "{closed:?}");
        let mut sent = 0;
        while killed.try_send(vec![b'x'; MB]) {
            sent += 1;
            assert!(sent < 10_000, "sends still succeed after the kill");
        }
        assert_eq!(client.run("EXISTS k"), Value::Int(0));
    });
}

/// After a protocol error, the server keeps the socket open for a while (it *lingers*), so that the client can read the
/// error. The number of lingering sockets is limited.
#[test]
fn the_number_of_sockets_lingering_after_protocol_errors_is_bounded() {
    // The bound is per core.
    let server = Server::with_cores(1, &[]);
    let descriptors = || {
        let open = std::fs::read_dir(format!("/proc/{}/fd", server.pid()));
        open.expect("the server's descriptors").count()
    };
    let before = descriptors();
    eventually("some sockets linger, but not all", || {
        let mut clients: Vec<TestClient> = (0..300).map(|_| server.client()).collect();
        for client in &mut clients {
            client.send(b"*2\r\n$abc\r\n");
            assert!(client.read_to_end().starts_with(b"-ERR Protocol error"));
        }
        let lingering = descriptors().saturating_sub(before);
        (1..=128).contains(&lingering)
    });
}

/// A client that keeps sending is cut off after malformed input, but may finish an oversized request.
#[test]
fn only_an_oversized_request_is_drained_for_long() {
    let server = Server::start(&[]);
    let mut oversized = server.client();
    oversized.send(b"*1\r\n$600000000\r\n");
    let junk = [b'x'; 16 * 1024];
    let starts: [&[u8]; 4] = [b"\0", b"*\0", b"*1\r\n$\0", b"*1\r\n$-2\r\n"];
    let mut malformed = Vec::from(starts.map(|start| {
        let mut client = server.client();
        client.send(start);
        client
    }));
    // The oversized one began first, so it would be closed first if all had the same limit.
    eventually("the malformed connections are closed", || {
        assert!(oversized.try_send(junk));
        malformed.retain_mut(|client| client.try_send(junk));
        malformed.is_empty()
    });
    assert!(oversized.try_send(junk));
    assert!(
        oversized
            .reply()
            .is_error("ERR Protocol error: invalid bulk length")
    );
}

/// The error arrives even if the client has sent a request that the server never reads.
#[test]
fn a_client_rejected_by_maxclients_receives_the_error() {
    let server = Server::start(&["--maxclients", "1"]);
    // Another core may still count the connection with which the kit has waited for the server.
    let mut admitted = None;
    eventually("a client to be admitted", || {
        let client = admitted.insert(server.client());
        client.try_send(command(&["PING"]))
            && client.try_reply() == Some(Value::Simple("PONG".into()))
    });
    let mut client = admitted.unwrap();
    for _ in 0..50 {
        let mut refused = server.client();
        refused.try_send(command(&["SET", "k", &"x".repeat(100_000)]));
        assert_eq!(refused.reply(), error("ERR max number of clients reached"));
        refused.expect_close();
    }
    assert_eq!(client.run("EXISTS k"), Value::Int(0));
}

/// Every request sent before a half-close gets its reply.
#[test]
fn a_half_closed_client_receives_all_replies() {
    for_each_core_count(|server| {
        let mut client = server.client();
        let many = command(&["INCR", "sum"]).repeat(100_000);
        client.send(many);
        client.shutdown_write();
        for number in 1..=100_000 {
            assert_eq!(client.reply(), Value::Int(number));
        }
        client.expect_close();
    });
}

/// Guards against cross-protocol scripting: any web page can make a browser send an HTTP request to a local server.
#[test]
fn commands_inside_an_http_request_are_not_run() {
    for_each_core_count(|server| {
        let mut client = server.client();
        for head in [
            "POST / HTTP/1.1\r\nHost: x\r\n\r\n",
            "Host: x\r\n\r\n",
            "GET / HTTP/1.1\r\nhost: x\r\n\r\n",
            "PUT / HTTP/1.1\r\nHOST: x\r\n\r\n",
        ] {
            let mut page = server.client();
            page.send(format!("{head}SET a b\r\n"));
            let rest = String::from_utf8(page.read_to_end()).unwrap();
            assert!(!rest.contains("+OK"), "{head}: {rest}");
        }
        assert_eq!(client.run("EXISTS a"), Value::Int(0));
        let mut page = server.client();
        page.send("POST / HTTP/1.1\r\n");
        page.expect_close();
    });
}

#[test]
fn a_large_reply_arrives_whole_after_a_half_close() {
    let server = Server::start(&[]);
    let mut client = server.client();
    assert_eq!(client.run("SETRANGE k 19999999 x").int(), 20_000_000);
    client.send("GET k\r\n");
    client.shutdown_write();
    // Lets the socket's buffers fill up.
    std::thread::sleep(std::time::Duration::from_millis(200));
    assert_eq!(client.reply().bytes().len(), 20_000_000);
}
