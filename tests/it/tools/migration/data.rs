//! Generates random keys of all data types, as test data for a Redis or quorate server.

use crate::kit::{Connection, SeededRng, encode};

/// The databases that `fill_randomly` writes to.
const DATABASES: [&str; 2] = ["0", "5"];

const PIPELINE_DEPTH: usize = 500;

/// Numbers of elements, chosen to cover both Redis's compact encodings (listpack, intset) and its general ones.
const COLLECTION_SIZES: [u64; 3] = [3, 100, 1500];

type CommandArgs = Vec<Vec<u8>>;

/// Fills a server with about `keys` random keys.
pub fn fill_randomly(connection: &mut Connection, rng: &mut SeededRng, keys: usize) {
    let mut commands = Vec::new();
    for database in DATABASES {
        commands.push(words(&["SELECT", database]));
        for number in 0..keys / DATABASES.len() {
            let key = format!("key:{number}");
            push_random_key_commands(rng, &key, &mut commands);
            if rng.one_in(4) {
                let seconds = (1000 + rng.below(1_000_000)).to_string();
                commands.push(words(&["EXPIRE", &key, &seconds]));
            }
        }
    }
    commands.push(words(&["SELECT", "0"]));
    for batch in commands.chunks(PIPELINE_DEPTH) {
        let mut bytes = Vec::new();
        for command in batch {
            encode(command, &mut bytes);
        }
        connection.send(&bytes).expect("the server reads");
        for command in batch {
            let reply = connection.reply().expect("the server answers");
            let name = String::from_utf8_lossy(&command[0]);
            assert!(!reply.is_error(""), "{name}: {reply:?}");
        }
    }
}

fn words(words: &[&str]) -> CommandArgs {
    words.iter().map(|word| word.as_bytes().to_vec()).collect()
}

/// A random number, short text, binary string or compressible string.
fn random_element(rng: &mut SeededRng) -> Vec<u8> {
    match rng.below(16) {
        0..6 => (rng.next() as i64 >> rng.below(64))
            .to_string()
            .into_bytes(),
        6..14 => format!("element {}", rng.below(100_000)).into_bytes(),
        14 => (0..rng.below(200)).map(|_| rng.next() as u8).collect(),
        _ => vec![b'x'; rng.below(3000)],
    }
}

/// Appends the commands that create one key of a random type.
fn push_random_key_commands(rng: &mut SeededRng, key: &str, commands: &mut Vec<CommandArgs>) {
    let count = match rng.below(20) {
        0 => COLLECTION_SIZES[2],
        1..4 => COLLECTION_SIZES[1],
        _ => COLLECTION_SIZES[0],
    };
    let kind = rng.below(6);
    let name = ["SET", "RPUSH", "SADD", "HSET", "ZADD", "XADD"][kind];
    let mut command = words(&[name, key]);
    match kind {
        0 => command.push(random_element(rng)),
        5 => return push_stream_commands(rng, key, count.min(COLLECTION_SIZES[1]), commands),
        _ => {
            let only_numbers = rng.one_in(4);
            for number in 0..count {
                match kind {
                    3 => command.push(random_element(rng)),
                    4 => command.push(random_score(rng)),
                    _ => {}
                }
                command.push(match only_numbers {
                    true => (number * number).to_string().into_bytes(),
                    false => random_element(rng),
                });
            }
        }
    }
    commands.push(command);
}

fn random_score(rng: &mut SeededRng) -> Vec<u8> {
    let score = (rng.next() as i64 >> (12 + rng.below(50))) as f64 / 8.0;
    score.to_string().into_bytes()
}

/// Appends the commands that create a stream. Half of the streams also get a consumer group with a consumer and pending
/// entries.
fn push_stream_commands(
    rng: &mut SeededRng,
    key: &str,
    count: u64,
    commands: &mut Vec<CommandArgs>,
) {
    for number in 1..=count {
        let id = format!("{number}-{}", rng.below(5_u64));
        let mut command = words(&["XADD", key, &id, "field"]);
        command.push(random_element(rng));
        commands.push(command);
    }
    if rng.one_in(2) {
        commands.push(words(&["XDEL", key, "1-0", "1-1", "2-2"]));
        commands.push(words(&["XGROUP", "CREATE", key, "group", "0"]));
        commands.push(words(&[
            "XREADGROUP",
            "GROUP",
            "group",
            "one",
            "COUNT",
            "2",
            "STREAMS",
            key,
            ">",
        ]));
    }
}
