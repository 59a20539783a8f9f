//! RESP input that is fragmented, pipelined, stalled or malformed.

use std::io::Write;
use std::time::Duration;

use crate::kit::{
    Server, TestClient, Value, bulk, command, error, for_each_core_count, integer, ok,
};

#[test]
fn a_request_may_be_split_at_every_byte() {
    for_each_core_count(|server| {
        let mut bytes = command(&["SET", "split", "a value"]);
        bytes.extend(command(&["GET", "split"]));
        bytes.extend(b"ECHO \"in line\"\r\n");
        let mut client = server.client();
        for offset in 1..bytes.len() {
            client.send(&bytes[..offset]);
            // Long enough that the server usually receives the two halves in separate reads.
            std::thread::sleep(Duration::from_micros(500));
            client.send(&bytes[offset..]);
            assert_eq!(client.replies(3), [ok(), bulk("a value"), bulk("in line")]);
        }
        for byte in bytes.iter() {
            client.send([*byte]);
        }
        assert_eq!(client.replies(3), [ok(), bulk("a value"), bulk("in line")]);
    });
}

fn round_trip_values(server: &Server, sizes: &[usize]) {
    let mut client = server.client();
    for (number, &size) in sizes.iter().enumerate() {
        let period = Vec::from_iter((0..251).map(|offset| (offset * 31 + number) as u8));
        let mut value = period.repeat(size.div_ceil(period.len()));
        value.truncate(size);
        let key = format!("value:{number}");
        assert_eq!(
            client.call(&[b"SET", key.as_bytes(), &value]),
            ok(),
            "{size}"
        );
        assert_eq!(client.call(&["STRLEN", &key]), integer(size as i64));
        let Value::Bulk(read) = client.call(&["GET", &key]) else {
            panic!("no value of {size}");
        };
        assert!(read == value, "a value of {size} bytes came back changed");
        assert_eq!(client.call(&["DEL", &key]), integer(1));
    }
}

#[test]
fn values_from_0_to_64_mb_round_trip() {
    const MIB: usize = 1 << 20;
    let sizes = [
        0,
        1,
        15,
        16,
        17,
        63,
        64,
        255,
        256,
        4095,
        4096,
        4097,
        16_383,
        16_384,
        65_535,
        65_536,
        100_000,
        MIB - 1,
        MIB,
        3 * MIB,
        16 * MIB,
        17 * MIB,
        64 * MIB,
    ];
    for_each_core_count(|server| round_trip_values(&server, &sizes));
}

#[test]
#[ignore = "long: moves two gigabytes"]
fn a_512_mb_value_round_trips() {
    let mut server = Server::with_cores(4, &["--durability", "high"]);
    round_trip_values(&server, &[512 << 20]);
    server.stop(libc::SIGTERM);
}

#[test]
fn an_argument_above_512_mb_is_refused() {
    let server = Server::start(&[]);
    let mut client = server.client();
    client.send(b"*2\r\n$4\r\nECHO\r\n$536870913\r\n");
    assert_eq!(
        client.reply(),
        error("ERR Protocol error: invalid bulk length")
    );
    client.expect_close();
}

#[test]
fn a_client_that_reads_late_gets_all_replies_in_order() {
    const COUNT: usize = 100_000;
    for_each_core_count(|server| {
        let mut requests = Vec::new();
        for number in 0..COUNT {
            let key = format!("late:{}", number % 1000);
            if number % 3 == 0 {
                requests.extend(command(&["SET", &key, &number.to_string()]));
            } else {
                requests.extend(command(&["ECHO", &number.to_string()]));
            }
        }
        let mut client = server.client();
        let mut writer = client.writer();
        let sending = std::thread::spawn(move || writer.write_all(&requests).unwrap());
        // Another client is served meanwhile.
        std::thread::sleep(Duration::from_millis(300));
        assert_eq!(server.client().run("PING"), Value::Simple("PONG".into()));
        for number in 0..COUNT {
            let expected = if number % 3 == 0 {
                ok()
            } else {
                bulk(number.to_string())
            };
            assert_eq!(client.reply(), expected, "reply {number}");
        }
        sending.join().unwrap();
        let last = (0..COUNT)
            .rev()
            .find(|number| number % 3 == 0 && number % 1000 == 7);
        assert_eq!(client.run("GET late:7"), bulk(last.unwrap().to_string()));
    });
}

/// The replies exceed the socket buffers. The server must wait for the client to read, without dropping replies or
/// buffering all of them.
#[test]
fn large_replies_wait_for_a_client_that_reads_late() {
    for_each_core_count(|server| {
        let value = vec![b'v'; 1 << 20];
        let mut client = server.client();
        assert_eq!(client.call(&[&b"SET"[..], b"large", &value]), ok());
        for _ in 0..64 {
            client.send(command(&["GET", "large"]));
        }
        std::thread::sleep(Duration::from_millis(500));
        for _ in 0..64 {
            assert!(client.reply() == Value::Bulk(value.clone()));
        }
        assert_eq!(client.run("PING"), Value::Simple("PONG".into()));
    });
}

#[test]
fn a_stalled_request_blocks_no_other_client() {
    for_each_core_count(|server| {
        let stalls: [&[u8]; 6] = [
            b"*",
            b"*3\r\n$3\r\nSET",
            b"*3\r\n$3\r\nSET\r\n$5\r\nstall\r\n$10\r\n12345",
            b"*1000000\r\n$536870912\r\nabc",
            b"SET half",
            b"*2\r\n$4\r\nECHO\r\n$536870912\r\n",
        ];
        let mut stalled: Vec<TestClient> = stalls
            .iter()
            .map(|bytes| {
                let mut client = server.client();
                client.send(bytes);
                client
            })
            .collect();
        let mut client = server.client();
        for number in 0..200 {
            assert_eq!(client.call(&["SET", &format!("free:{number}"), "x"]), ok());
        }
        let bytes = client.rss_bytes();
        assert!(
            bytes < 256 << 20,
            "memory was reserved for lengths that were only declared: {bytes}"
        );
        stalled[2].send(b"67890\r\n");
        assert_eq!(stalled[2].reply(), ok());
        assert_eq!(client.run("GET stall"), bulk("1234567890"));
    });
}

#[test]
fn a_pipeline_is_answered_after_a_half_close() {
    for_each_core_count(|server| {
        for count in [1, 100, 20_000] {
            let mut requests = Vec::new();
            for number in 0..count {
                requests.extend(command(&["SET", &format!("half:{number}"), "x"]));
                requests.extend(command(&["GET", &format!("half:{number}")]));
            }
            let mut client = server.client();
            let mut writer = client.writer();
            let sending = std::thread::spawn(move || {
                writer.write_all(&requests).unwrap();
                writer.shutdown(std::net::Shutdown::Write).unwrap();
            });
            for number in 0..count {
                assert_eq!(client.replies(2), [ok(), bulk("x")], "{number} of {count}");
            }
            sending.join().unwrap();
            client.expect_close();
        }
        assert_eq!(server.client().run("DBSIZE"), integer(20_000));
    });
}

#[test]
fn replies_arrive_if_the_client_half_closes_before_reading() {
    for_each_core_count(|server| {
        let mut client = server.client();
        let mut requests = Vec::new();
        for _ in 0..3000 {
            requests.extend(command(&["ECHO", "0123456789"]));
        }
        client.send(&requests);
        client.shutdown_write();
        std::thread::sleep(Duration::from_millis(200));
        for _ in 0..3000 {
            assert_eq!(client.reply(), bulk("0123456789"));
        }
        client.expect_close();
    });
}

#[test]
fn malformed_input_gets_the_same_error_as_in_redis_and_closes_the_connection() {
    let long_line = vec![b'x'; 70 * 1024];
    let long_count = [b"*".to_vec(), vec![b'1'; 70 * 1024]].concat();
    let long_length = [b"*1\r\n$".to_vec(), vec![b'1'; 70 * 1024]].concat();
    let cases: [(&[u8], &str); 14] = [
        (b"*abc\r\n", "invalid multibulk length"),
        (b"*2147483648\r\n", "invalid multibulk length"),
        (b"*99999999999999999999\r\n", "invalid multibulk length"),
        (b"*1\r\n:5\r\n", "expected '$', got ':'"),
        (b"*2\r\n$4\r\nECHO\r\n*1\r\n", "expected '$', got '*'"),
        (b"*1\r\n$abc\r\n", "invalid bulk length"),
        (b"*1\r\n$-1\r\n", "invalid bulk length"),
        (b"*1\r\n$4294967296\r\n", "invalid bulk length"),
        (b"SET \"a\r\n", "unbalanced quotes in request"),
        (b"SET 'a'b\r\n", "unbalanced quotes in request"),
        (b"SET \"a\"b c\r\n", "unbalanced quotes in request"),
        (&long_line, "too big inline request"),
        (&long_count, "too big mbulk count string"),
        (&long_length, "too big bulk count string"),
    ];
    for_each_core_count(|server| {
        for (bytes, text) in cases {
            let mut client = server.client();
            // Requests before the malformed one get their replies.
            client.send(b"PING\r\n");
            client.send(command(&["SET", "before", "1"]));
            client.try_send(bytes);
            assert_eq!(client.replies(2), [Value::Simple("PONG".into()), ok()]);
            assert_eq!(
                client.reply(),
                error(&format!("ERR Protocol error: {text}"))
            );
            client.expect_close();
        }
        assert_eq!(server.client().run("PING"), Value::Simple("PONG".into()));
    });
}

#[test]
fn unusual_input_is_handled_as_in_redis() {
    for_each_core_count(|server| {
        let mut client = server.client();
        client.send(b"*0\r\n*-1\r\n\r\n   \r\n\n");
        client.send(b"ping\r\nPiNg\n");
        client.send(b"ECHO \"a\\x41\\n\\\"b\" \r\nECHO 'it\\'s'\r\nECHO \"\"\r\n");
        let pong = Value::Simple("PONG".into());
        assert_eq!(client.replies(2), [pong.clone(), pong]);
        assert_eq!(client.replies(3), [bulk("aA\n\"b"), bulk("it's"), bulk("")]);
        assert_eq!(
            client.run("nosuch a b"),
            error("ERR unknown command 'nosuch', with args beginning with: 'a' 'b' ")
        );
        for line in ["GET", "GET a b"] {
            assert_eq!(
                client.run(line),
                error("ERR wrong number of arguments for 'get' command")
            );
        }
        let binary = b"\0\r\n$5\r\n\xff\xfe";
        assert_eq!(client.call(&[&b"SET"[..], binary, binary]), ok());
        assert_eq!(client.call(&[&b"GET"[..], binary]), bulk(binary));
    });
}

#[test]
fn inline_and_multibulk_commands_can_be_mixed_in_one_pipeline() {
    for_each_core_count(|server| {
        let mut requests = Vec::new();
        for number in 0..50 {
            requests.extend(format!("SET 'key {number}' {number}\r\n\r\n").into_bytes());
            requests.extend(command(&["GET", &format!("key {number}")]));
            requests.extend(format!("GET \"key {number}\"\n").into_bytes());
        }
        let mut client = server.client();
        client.send(&requests);
        for number in 0..50 {
            let value = bulk(number.to_string());
            assert_eq!(client.replies(3), [ok(), value.clone(), value]);
        }
    });
}

#[test]
fn random_bytes_do_not_crash_the_server() {
    use rand::{Rng, RngExt, SeedableRng};
    let server = Server::start(&[]);
    for seed in 0..200 {
        let mut random = rand::rngs::StdRng::seed_from_u64(seed);
        let mut bytes = vec![0; random.random_range(1..3000)];
        random.fill_bytes(&mut bytes);
        if seed % 2 == 0 {
            bytes.splice(0..0, *b"*3\r\n$3\r\nSET\r\n$");
        }
        let mut client = server.client();
        client.try_send(&bytes);
        let _ = client.try_shutdown_write();
        client.read_to_end();
        assert_eq!(
            server.client().run("PING"),
            Value::Simple("PONG".into()),
            "seed {seed}"
        );
    }
}

#[test]
fn resp3_replies_use_resp3_types() {
    for_each_core_count(|server| {
        let mut client = server.client();
        assert_eq!(
            client.run("HELLO 4"),
            error("NOPROTO unsupported protocol version")
        );
        let Value::Map(fields) = client.run("HELLO 3 SETNAME shapes") else {
            panic!("no map");
        };
        assert_eq!(fields[0], bulk("server"));
        assert_eq!(client.run("CLIENT GETNAME"), bulk("shapes"));
        assert_eq!(client.run("GET none"), Value::Nil);
        client.run("HSET h f v");
        assert_eq!(
            client.run("HGETALL h"),
            Value::Map(vec![bulk("f"), bulk("v")])
        );
        client.run("SADD s m");
        assert_eq!(client.run("SMEMBERS s"), Value::Set(vec![bulk("m")]));
        client.run("ZADD z 1.5 m");
        assert_eq!(client.run("ZSCORE z m"), Value::Double("1.5".into()));
        assert!(matches!(client.run("INFO server"), Value::Verbatim(_)));
        // Each pipelined reply uses the protocol version in effect for its request.
        client.send(command(&["SET", "a", "1"]));
        client.send(command(&["HGETALL", "h"]));
        client.send(command(&["HELLO", "2"]));
        client.send(command(&["HGETALL", "h"]));
        assert_eq!(client.reply(), ok());
        assert_eq!(client.reply(), Value::Map(vec![bulk("f"), bulk("v")]));
        assert!(matches!(client.reply(), Value::Array(_)));
        assert_eq!(client.reply(), Value::Array(vec![bulk("f"), bulk("v")]));
    });
}

#[test]
fn quit_replies_then_closes_the_connection() {
    for_each_core_count(|server| {
        let mut client = server.client();
        client.send(command(&["SET", "last", "word"]));
        client.send(command(&["QUIT"]));
        client.send(command(&["SET", "last", "never"]));
        assert_eq!(client.replies(2), [ok(), ok()]);
        client.expect_close();
        assert_eq!(server.client().run("GET last"), bulk("word"));
    });
}
