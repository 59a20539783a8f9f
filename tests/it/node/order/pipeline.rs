//! Compares the replies to deep random pipelines on one connection with a sequential model.

use super::for_each_core_layout;
use super::model::Model;
use crate::kit::{SeededRng, Server, Value, command, long_run_count};

/// Request templates: `k` is a key, `j` a destination key, `v` a value. There are few keys, so requests conflict.
const REQUEST_TEMPLATES: &[&str] = &[
    "GET k",
    "GET k",
    "GET k",
    "GET k",
    "SET k v",
    "SET k v",
    "SET k v",
    "STRLEN k",
    "APPEND k v",
    "INCR k",
    "INCR k",
    "INCR k",
    "MGET k k",
    "MGET k k k k k",
    "MSET k v k v",
    "MSET k v k v k v k v",
    "MSETNX k v k v",
    "RPUSH k v v",
    "RPUSH k v",
    "LPOP k",
    "LLEN k",
    "LRANGE k 0 -1",
    "DEL k",
    "DEL k k k",
    "EXISTS k",
    "EXISTS k k k",
    "TYPE k",
    "RENAME k j",
    "COPY k j REPLACE",
    "DBSIZE",
    "DBSIZE",
    "FLUSHDB",
    "PING",
    "ECHO v",
];

fn random_request(rng: &mut SeededRng) -> Vec<String> {
    let key = |rng: &mut SeededRng, bound: usize| format!("key:{}", rng.below(bound));
    let template = *rng.pick(REQUEST_TEMPLATES);
    template
        .split(' ')
        .map(|word| match word {
            "k" => key(rng, 9),
            // The destination is never the source key: the model does not cover `RENAME` or `COPY` of a key onto
            // itself.
            "j" => format!("other:{}", rng.below(3)),
            "v" => match rng.below(3) {
                0 => rng.below(100).to_string(),
                1 => "x".repeat(rng.below(40)),
                _ => format!("v{}", rng.below(1000)),
            },
            word => word.to_string(),
        })
        .collect()
}

/// Generates the next request. Unlike [`random_request`], it may also be a transaction command or `SELECT`.
fn next_request(rng: &mut SeededRng, model: &Model) -> Vec<String> {
    let one = |word: &str| vec![word.to_string()];
    if model.is_in_multi() {
        return match rng.below(8) {
            0 | 1 => one("EXEC"),
            2 if rng.below(4) == 0 => one("DISCARD"),
            _ => random_request(rng),
        };
    }
    match rng.below(24) {
        0 | 1 => one("MULTI"),
        2 => {
            let mut words = one("WATCH");
            words.extend((0..1 + rng.below(3)).map(|_| format!("key:{}", rng.below(9))));
            words
        }
        3 if rng.below(3) == 0 => one("UNWATCH"),
        4 => vec!["SELECT".to_string(), rng.below(3).to_string()],
        _ => {
            let words = random_request(rng);
            // Never flush while keys are watched: unlike in Redis, a flush also invalidates watches on missing keys.
            if words[0] == "FLUSHDB" && (model.is_watching() || rng.below(4) > 0) {
                one("MULTI")
            } else {
                words
            }
        }
    }
}

fn check_pipelines_with_seed(server: &Server, number: u64) {
    let mut rng = SeededRng::new(number);
    let mut client = server.client();
    client.run("FLUSHALL");
    let mut model = Model::default();
    let (mut requests, mut expected) = (Vec::new(), Vec::new());
    for _ in 0..3 {
        let depth = [1, 5, 50, 500, 3000][rng.below(5)];
        let mut bytes = Vec::new();
        for _ in 0..depth {
            let mut words = next_request(&mut rng, &model);
            // Do not queue a flush either, since it could also invalidate watches on missing keys.
            if model.is_in_multi() && words[0] == "FLUSHDB" {
                words = vec!["DBSIZE".to_string()];
            }
            expected.push(model.run(&words));
            bytes.extend(command(&words));
            requests.push(words);
        }
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            let length = (1 + rng.below(20_000)).min(rest.len());
            client.send(&rest[..length]);
            rest = &rest[length..];
        }
        for index in expected.len() - depth..expected.len() {
            let actual = client.reply();
            if actual != expected[index] {
                report_mismatch(number, index, &requests, &expected, &actual);
            }
        }
    }
}

fn report_mismatch(
    number: u64,
    index: usize,
    requests: &[Vec<String>],
    expected: &[Value],
    actual: &Value,
) -> ! {
    for before in index.saturating_sub(15)..index {
        eprintln!("{} -> {:?}", requests[before].join(" "), expected[before]);
    }
    panic!(
        "seed {number}, request {index}, {}: {actual:?}, not {:?}",
        requests[index].join(" "),
        expected[index]
    );
}

#[test]
fn pipelines_match_the_model() {
    for_each_core_layout(&[], |server| {
        (0..40).for_each(|seed| check_pipelines_with_seed(server, seed))
    });
}

#[test]
fn pipelines_match_the_model_with_high_durability() {
    for_each_core_layout(&["--durability", "high"], |server| {
        (100..110).for_each(|seed| check_pipelines_with_seed(server, seed));
    });
}

#[test]
#[ignore = "takes minutes"]
fn pipelines_match_the_model_over_many_seeds() {
    for_each_core_layout(&[], |server| {
        (1000..1000 + long_run_count(2000)).for_each(|seed| check_pipelines_with_seed(server, seed))
    });
}
