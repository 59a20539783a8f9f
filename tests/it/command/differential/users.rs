//! Compares random ACL rules with `redis-server`: their syntax errors, and the permissions that they grant.

use crate::kit::{Connection, Redis, SeededRng, TEST_TIMEOUT, Value, for_each_core_count};

use super::{CASES_PER_TEST, cases_per_long_test, env_number};

/// Space-separated rules for `ACL SETUSER`; `_` stands for a space inside a rule. A few rules are invalid.
const RULES: &[&str] = &[
    "on off nopass >one >two <one resetpass reset clearselectors sanitize-payload nonsense",
    "~a* ~b %R~c* %W~c* %RW~d %R~* ~* ~a?c ~[ab]* allkeys resetkeys %~x",
    "&a* &b allchannels &* resetchannels",
    "+@all -@all allcommands nocommands +@read +@write +@slow -@slow +@dangerous -@dangerous -@keyspace",
    "+@string +@pubsub +@admin -@admin +@connection +@blocking +@scripting -@fast +@transaction +@nosuch",
    "+get -get +set -set +GET +mget +config -config +config|get -config|set +client -client|kill +nosuch",
    "+select -select +select|0 +select|1 -select|0 +object|encoding +object +config|nosuch +config|",
    "(+get_~a*) (%W~c*_+set) (~*_+@read) (&b_+publish_+subscribe) (+@all) (~d_allcommands) (nonsense)",
];

/// Requests for `ACL DRYRUN`: `k` is a key, `c` a channel.
const REQUESTS: &[&str] = &[
    "GET k",
    "SET k v",
    "SET k v GET",
    "MGET k k",
    "MSET k v k v",
    "DEL k k",
    "EXISTS k",
    "INCR k",
    "APPEND k v",
    "BITFIELD k GET u8 0",
    "BITFIELD k SET u8 0 1",
    "BITOP AND k k k",
    "COPY k k",
    "RENAME k k",
    "LMOVE k k LEFT RIGHT",
    "BLPOP k k 0",
    "HSET k f v",
    "HGET k f",
    "ZADD k 1 m",
    "ZUNIONSTORE k 2 k k",
    "ZINTER 2 k k",
    "SORT k STORE k",
    "XADD k * f v",
    "XREAD COUNT 1 STREAMS k k 0 0",
    "OBJECT ENCODING k",
    "MEMORY USAGE k",
    "EVAL s 2 k k",
    "EVAL_RO s 1 k",
    "PUBLISH c m",
    "SPUBLISH c m",
    "SUBSCRIBE c c",
    "SSUBSCRIBE c",
    "PSUBSCRIBE c*",
    "PSUBSCRIBE a*",
    "UNSUBSCRIBE c",
    "CONFIG GET port",
    "CONFIG SET timeout 0",
    "CLIENT LIST",
    "CLIENT KILL ID 1",
    "CLIENT GETNAME",
    "SELECT 0",
    "SELECT 1",
    "KEYS *",
    "FLUSHALL",
    "MULTI",
    "AUTH x",
    "PING",
    "INFO",
    "GET",
    "NOSUCH k",
];

const KEYS: [&str; 6] = ["a", "ab", "abc", "b", "cd", "d"];

/// Removes wording that changed in Redis 7.2, and the password that only Redis echoes.
fn normalize_reply(text: &str) -> String {
    let text = text.replace("This user has", "User u has");
    match text.split_once("modifier '") {
        Some((prefix, rest)) if rest.starts_with(['<', '#', '!', '>']) => {
            let reason = rest.rsplit("': ").next().unwrap_or_default();
            format!("{prefix}{reason}")
        }
        _ => text,
    }
}

fn call_normalized(connection: &mut Connection, words: &[String]) -> String {
    match connection.call(words).expect("a reply") {
        Value::Error(text) => format!("-{}", normalize_reply(&text)),
        value => normalize_reply(&value.text()),
    }
}

/// The user's key patterns, channel patterns and passwords.
fn user_patterns(connection: &mut Connection) -> String {
    let user = connection.run("ACL GETUSER u");
    let fields = user.elements().chunks(2);
    let names = ["keys", "channels", "passwords"];
    let selected = fields.filter(|pair| names.contains(&&*pair[0].text()));
    selected
        .map(|pair| crate::kit::format_reply(&pair[1]))
        .collect::<Vec<_>>()
        .join(" | ")
}

fn split_words(line: &str) -> Vec<String> {
    line.split(' ').map(String::from).collect()
}

/// Runs the random rules and requests of the seed `case` on both servers.
///
/// # Errors
/// If their replies differ.
fn run_case(case: u64, servers: &mut [Connection; 2]) -> Result<(), String> {
    let mut rng = SeededRng::new(case);
    let mut history = format!("ALIKE_SEED={case}");
    let mut compare = |request: Vec<String>, servers: &mut [Connection; 2]| {
        history.push_str(&format!("\n{}", request.join(" ")));
        let [ours, theirs] = servers
            .each_mut()
            .map(|server| call_normalized(server, &request));
        match ours == theirs {
            true => Ok(()),
            false => Err(format!("{history}\n  ours   {ours}\n  redis  {theirs}")),
        }
    };
    compare(split_words("ACL SETUSER u reset"), servers)?;
    for _ in 0..4 {
        let mut request = split_words("ACL SETUSER u");
        for _ in 0..rng.below(4) + 1 {
            let rules: Vec<&str> = rng.pick(RULES).split(' ').collect();
            request.push(rng.pick(&rules).replace('_', " "));
        }
        compare(request, servers)?;
        let [ours, theirs] = servers.each_mut().map(user_patterns);
        if ours != theirs {
            return Err(format!(
                "ALIKE_SEED={case}\n  ours   {ours}\n  redis  {theirs}"
            ));
        }
        for _ in 0..8 {
            let mut request = split_words("ACL DRYRUN u");
            for word in rng.pick(REQUESTS).split(' ') {
                let key = *rng.pick(&KEYS);
                request.push(match word {
                    "k" | "c" => key.to_string(),
                    "c*" => format!("{key}*"),
                    word => word.to_string(),
                });
            }
            compare(request, servers)?;
        }
    }
    Ok(())
}

fn compare_acl_cases(count: u64) {
    let redis = Redis::start();
    let first = env_number("ALIKE_SEED").unwrap_or(0);
    let count = env_number("ALIKE_CASES").unwrap_or(count);
    for_each_core_count(|server| {
        let mut servers = [server.port(), redis.port()]
            .map(|port| Connection::open(port, TEST_TIMEOUT).expect("the server accepts"));
        let cases = first..first + count;
        let failures = cases.filter_map(|case| run_case(case, &mut servers).err());
        let failures: Vec<String> = failures.take(super::PRINTED_FAILURES_MAX).collect();
        assert!(failures.is_empty(), "{}", failures.join("\n\n"));
    });
}

#[test]
fn acl_permissions_match_redis() {
    compare_acl_cases(5 * CASES_PER_TEST);
}

#[test]
#[ignore = "takes minutes"]
fn acl_permissions_match_redis_in_a_long_run() {
    compare_acl_cases(5 * cases_per_long_test());
}
