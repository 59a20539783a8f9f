//! Values that are sent and logged by reference.

use crate::kit::{CORES, Server, bulk, command, for_each_core_count, integer, ok};

fn value(number: usize, bytes: usize) -> Vec<u8> {
    (0..bytes).map(|at| (at * 31 + number) as u8).collect()
}

#[test]
fn replies_by_reference_stay_in_order() {
    for_each_core_count(|server| {
        let mut wire = server.client();
        let sizes = [8191, 8192, 8193, 10, 100_000, 1_000_003];
        let key = |number: usize| format!("key:{}", number % sizes.len());
        let values: Vec<Vec<u8>> = sizes
            .iter()
            .enumerate()
            .map(|(number, bytes)| value(number, *bytes))
            .collect();
        for (number, value) in values.iter().enumerate() {
            assert_eq!(wire.call(&[b"SET", key(number).as_bytes(), value]), ok());
        }
        let requests = (0..120).map(|number| {
            let between = if number < 60 {
                command(&["PING"])
            } else {
                command(&["INCR", "n"])
            };
            [command(&["GET", &key(number)]), between].concat()
        });
        wire.send(requests.collect::<Vec<_>>().concat());
        for number in 0..120 {
            assert!(
                wire.reply() == bulk(&values[number % sizes.len()]),
                "{number}"
            );
            assert!(!wire.reply().is_error(""));
        }
        assert_eq!(
            wire.run("EVAL return#redis.call('get',KEYS[1]) 1 key:4"),
            integer(100_000)
        );
    });
}

#[test]
fn a_slow_reader_gets_the_old_value_despite_later_writes() {
    // More than the sockets' buffers hold.
    const BYTES: usize = 20 << 20;
    for_each_core_count(|server| {
        let (mut wire, mut slow) = (server.client(), server.client());
        let (old, new) = (value(1, BYTES), value(2, BYTES));
        let changes: [&[&[u8]]; 3] = [
            &[b"SET", b"key", &new],
            &[b"SETRANGE", b"key", b"20000000", b"x"],
            &[b"DEL", b"key"],
        ];
        for change in changes {
            assert_eq!(wire.call(&[&b"SET"[..], b"key", &old]), ok());
            slow.send(command(&["GET", "key"]));
            crate::kit::eventually("the reply's first bytes", || {
                !slow.is_silent_for(std::time::Duration::from_millis(1))
            });
            assert!(!wire.call(change).is_error(""));
            assert!(slow.reply() == bulk(&old));
        }
    });
}

/// The writes span two log segments, and the second is not zero-filled.
#[test]
fn large_writes_survive_a_kill() {
    const COUNT: usize = 240;
    let bytes = |number: usize| 300_000 + number;
    for cores in CORES {
        let mut server = Server::start(cores, &["--durability", "medium"]);
        let (mut wire, pattern) = (server.client(), value(0, bytes(2 * COUNT)));
        let value = |number: usize| &pattern[number..][..bytes(number)];
        for number in 0..COUNT {
            wire.send(command(&[
                b"SET",
                number.to_string().as_bytes(),
                value(number),
            ]));
        }
        assert!(
            wire.replies(COUNT as i64)
                .iter()
                .all(|reply| *reply == ok())
        );
        assert_eq!(wire.run("WITH DURABILITY high SET last 1"), ok());
        server.kill();
        server.launch();
        let mut wire = server.client();
        for number in 0..COUNT {
            assert!(
                wire.run(&format!("GET {number}")) == bulk(value(number)),
                "{number}"
            );
        }
        assert_eq!(wire.run("GET last"), bulk("1"));
    }
}
