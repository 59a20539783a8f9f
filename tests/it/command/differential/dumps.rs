//! `RESTORE` accepts the `DUMP` payloads of `redis-server`.

use crate::kit::{Redis, SeededRng, TestClient, Value, for_each_core_count, ok};

const VALUES_PER_ENCODING: usize = 60;

/// Values for the settings below. The first lets Redis use its compact encodings, and the second disables them.
const ENCODING_LIMIT_VALUES: [&str; 2] = ["512", "0"];

const ENCODING_LIMIT_SETTINGS: [&str; 4] = [
    "hash-max-listpack-entries",
    "zset-max-listpack-entries",
    "set-max-intset-entries",
    "list-max-listpack-size",
];

/// For each type, the commands that create and read a value.
const TYPE_COMMANDS: [(&str, &str); 5] = [
    ("SET k", "GET k"),
    ("RPUSH k", "LRANGE k 0 -1"),
    ("SADD k", "SORT k ALPHA"),
    ("HSET k", "HGETALL k"),
    ("ZADD k", "ZRANGE k 0 -1 WITHSCORES"),
];

/// A random element: a number of any magnitude, or a string that is short, of medium length, or so long that Redis
/// compresses it.
fn random_element(rng: &mut SeededRng, only_numbers: bool) -> Vec<u8> {
    let kind = if only_numbers { 0 } else { rng.below(8) };
    match kind {
        0..4 => {
            let number = rng.next() as i64 >> rng.below(64);
            number.to_string().into_bytes()
        }
        4..6 => vec![b'a' + rng.below(26) as u8; rng.below(80) as usize],
        6 => (0..rng.below(300)).map(|_| rng.next() as u8).collect(),
        _ => vec![b'x'; 5000 + rng.below(20_000) as usize],
    }
}

fn random_write_command(rng: &mut SeededRng, kind: usize) -> Vec<Vec<u8>> {
    let words = TYPE_COMMANDS[kind].0.split(' ');
    let mut command: Vec<Vec<u8>> = words.map(|word| word.as_bytes().to_vec()).collect();
    let count = if kind == 0 { 1 } else { 1 + rng.below(40) };
    let only_numbers = rng.one_in(3);
    for _ in 0..count {
        match kind {
            3 => command.push(random_element(rng, only_numbers)),
            4 => {
                let infinite = rng.one_in(20);
                // Few enough digits that Redis 7.0 prints the score as 7.2 does.
                let score = (rng.next() as i64 >> (20 + rng.below(44))) as f64 / 8.0;
                let score = if infinite { f64::INFINITY } else { score };
                command.push(score.to_string().into_bytes());
            }
            _ => {}
        }
        command.push(random_element(rng, only_numbers));
    }
    command
}

/// Reads the value, with a hash's unordered fields sorted.
fn read_value(client: &mut TestClient, kind: usize) -> Vec<Vec<Vec<u8>>> {
    let reply = client.run(TYPE_COMMANDS[kind].1);
    if kind == 0 {
        return vec![vec![reply.bytes().to_vec()]];
    }
    let bytes = |values: &[Value]| values.iter().map(|value| value.bytes().to_vec()).collect();
    let size = if kind == 3 { 2 } else { 1 };
    let mut elements: Vec<_> = reply.elements().chunks(size).map(bytes).collect();
    if kind == 3 {
        elements.sort();
    }
    elements
}

#[test]
fn redis_dumps_restore_to_equal_values() {
    let redis = Redis::start();
    for_each_core_count(|server| {
        let (mut quorate_client, mut redis_client) =
            (server.client(), TestClient::connect(redis.port()));
        let mut rng = SeededRng::new(1);
        for setting in ENCODING_LIMIT_VALUES {
            for name in ENCODING_LIMIT_SETTINGS {
                // A quicklist node holds at least one element, so the lowest limit for lists is 1.
                let value = if name.starts_with("list") && setting == "0" {
                    "1"
                } else {
                    setting
                };
                assert_eq!(
                    redis_client.run(&format!("CONFIG SET {name} {value}")),
                    ok()
                );
            }
            for kind in (0..TYPE_COMMANDS.len())
                .cycle()
                .take(TYPE_COMMANDS.len() * VALUES_PER_ENCODING)
            {
                redis_client.run("DEL k");
                redis_client.call(&random_write_command(&mut rng, kind));
                let dump = redis_client.run("DUMP k");
                let restore: [&[u8]; 5] = [b"RESTORE", b"k", b"0", dump.bytes(), b"REPLACE"];
                assert_eq!(quorate_client.call(&restore), ok(), "{dump:?}");
                assert_eq!(
                    read_value(&mut quorate_client, kind),
                    read_value(&mut redis_client, kind),
                    "{dump:?}"
                );
            }
        }
    });
}
