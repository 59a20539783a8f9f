//! Large values, which take the zero-copy path to the socket and the log.

use crate::kit::{CORE_COUNTS, Server, bulk, command, for_each_core_count, integer, ok};

fn patterned_value(number: usize, bytes: usize) -> Vec<u8> {
    (0..bytes)
        .map(|offset| (offset * 31 + number) as u8)
        .collect()
}

#[test]
fn zero_copy_replies_stay_in_order() {
    for_each_core_count(|server| {
        let mut client = server.client();
        let sizes = [8191, 8192, 8193, 10, 100_000, 1_000_003];
        let key = |number: usize| format!("key:{}", number % sizes.len());
        let values: Vec<Vec<u8>> = sizes
            .iter()
            .enumerate()
            .map(|(number, bytes)| patterned_value(number, *bytes))
            .collect();
        for (number, value) in values.iter().enumerate() {
            assert_eq!(client.call(&[b"SET", key(number).as_bytes(), value]), ok());
        }
        let requests = (0..120).map(|number| {
            let between = if number < 60 {
                command(&["PING"])
            } else {
                command(&["INCR", "n"])
            };
            [command(&["GET", &key(number)]), between].concat()
        });
        client.send(requests.collect::<Vec<_>>().concat());
        for number in 0..120 {
            assert!(
                client.reply() == bulk(&values[number % sizes.len()]),
                "{number}"
            );
            assert!(!client.reply().is_error(""));
        }
        assert_eq!(
            client.run("EVAL return#redis.call('get',KEYS[1]) 1 key:4"),
            integer(100_000)
        );
    });
}

#[test]
fn a_slow_reader_gets_the_old_value_despite_later_writes() {
    // The value is larger than the kernel's socket buffers, so its reply cannot be sent at once.
    const BYTES: usize = 20 << 20;
    for_each_core_count(|server| {
        let (mut client, mut slow) = (server.client(), server.client());
        let (old, new) = (patterned_value(1, BYTES), patterned_value(2, BYTES));
        let changes: [&[&[u8]]; 3] = [
            &[b"SET", b"key", &new],
            &[b"SETRANGE", b"key", b"20000000", b"x"],
            &[b"DEL", b"key"],
        ];
        for change in changes {
            assert_eq!(client.call(&[&b"SET"[..], b"key", &old]), ok());
            slow.send(command(&["GET", "key"]));
            crate::kit::eventually("the reply's first bytes", || {
                !slow.is_silent_for(std::time::Duration::from_millis(1))
            });
            assert!(!client.call(change).is_error(""));
            assert!(slow.reply() == bulk(&old));
        }
    });
}

/// The writes span two log segments, and the second segment has not been filled with zeros in advance.
#[test]
fn large_writes_survive_a_sigkill() {
    const COUNT: usize = 240;
    let bytes = |number: usize| 300_000 + number;
    for cores in CORE_COUNTS {
        let mut server = Server::with_cores(cores, &["--durability", "medium"]);
        let (mut client, pattern) = (server.client(), patterned_value(0, bytes(2 * COUNT)));
        let value = |number: usize| &pattern[number..][..bytes(number)];
        for number in 0..COUNT {
            client.send(command(&[
                b"SET",
                number.to_string().as_bytes(),
                value(number),
            ]));
        }
        assert!(
            client
                .replies(COUNT as i64)
                .iter()
                .all(|reply| *reply == ok())
        );
        assert_eq!(client.run("WITH DURABILITY high SET last 1"), ok());
        server.kill();
        server.launch();
        let mut client = server.client();
        for number in 0..COUNT {
            assert!(
                client.run(&format!("GET {number}")) == bulk(value(number)),
                "{number}"
            );
        }
        assert_eq!(client.run("GET last"), bulk("1"));
    }
}
