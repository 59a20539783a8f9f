//! Command templates, from which the differential tests generate random steps (actions of one client).

use std::fmt;

use crate::kit::SeededRng;

use super::server::ComparedServer;

/// The keys in use: two for lists, two for sorted sets. They are separate because Redis up to 7.0 does not check
/// blocked clients when a key is overwritten with another type.
pub const KEYS: [&str; 4] = ["a", "b", "c", "d"];

/// Templates of write commands. The placeholders in all templates are: `k` any key, `l` a list key, `z` a sorted set
/// key, `t` a stream key, `m` a member, `n` a small number, `e` a list end, `c` a consumer, `p` a channel pattern, `x`
/// a script that pushes to two keys, `C` a counter script. A word in brackets is omitted at random; any other word is
/// literal.
pub const WRITE_TEMPLATES: &[&str] = &[
    "RPUSH l m [m] [m]",
    "LPUSH l m [m] [m]",
    "RPUSH l m m m m",
    "RPUSHX l m",
    "LPOP l",
    "RPOP l n",
    "LREM l 0 m",
    "LMOVE l l e e",
    "RPOPLPUSH l l",
    "LTRIM l 1 -1",
    "DEL k",
    "DEL k k",
    "RENAME l l",
    "RENAME z z",
    "RENAMENX l l",
    "COPY l l REPLACE",
    "COPY z z",
    "SORT k ALPHA STORE l",
    "ZADD z n m",
    "ZADD z n m n m n m",
    "ZINCRBY z n m",
    "ZPOPMIN z",
    "ZREM z m",
    "ZUNIONSTORE z 2 z z",
    "ZRANGESTORE z z 0 n",
    "EXPIRE k 0",
    "MOVE k 1",
    "SWAPDB 0 1",
    "FLUSHALL",
    "EVAL x 2 l z m",
];

pub const BLOCKING_TEMPLATES: &[&str] = &[
    "BLPOP l 0",
    "BLPOP l l l 0",
    "BRPOP l l 0",
    "BLMOVE l l e e 0",
    "BRPOPLPUSH l l 0",
    "BLMPOP 0 2 l l e",
    "BLMPOP 0 1 l e COUNT n",
    "BZPOPMIN z z 0",
    "BZPOPMAX z 0",
    "BZMPOP 0 2 z z MIN COUNT n",
    "XREAD BLOCK 0 STREAMS k $",
    "XREAD COUNT 1 BLOCK 0 STREAMS k k 0 $",
    "BLPOP l -1",
    "BLPOP l",
];

/// Commands on streams with a consumer group. No stream is deleted, because Redis' reply to a blocked client then
/// differs by version: 7.2 uses a different error, and replies with all requested streams.
pub const CONSUMER_GROUP_TEMPLATES: &[&str] = &[
    "XADD t 1-* n m",
    "XADD t 1-* n m",
    "XADD t 1-* n m",
    "XGROUP CREATE t g 0 MKSTREAM",
    "XGROUP CREATE t g $ MKSTREAM",
    "XGROUP SETID t g 0",
    "XGROUP DELCONSUMER t g c",
    "XREADGROUP GROUP g c COUNT 1 STREAMS t >",
    "XREADGROUP GROUP g c STREAMS t 0",
    "XACK t g 1-0 1-1 1-2 1-3",
    "XPENDING t g",
    "XCLAIM t g c 0 1-0 1-1",
    "XAUTOCLAIM t g c 0 0 COUNT 2",
    "XRANGE t - +",
    "XDEL t 1-1",
    "XTRIM t MAXLEN 1",
];

pub const BLOCKING_CONSUMER_GROUP_TEMPLATES: &[&str] = &[
    "XREADGROUP GROUP g c BLOCK 0 STREAMS t >",
    "XREADGROUP GROUP g c COUNT 1 BLOCK 0 STREAMS t >",
    "XREAD BLOCK 0 STREAMS t $",
];

/// Commands that eventually consistent databases support. They are compared on a single node.
pub const EVENTUALLY_CONSISTENT_TEMPLATES: &[&str] = &[
    "SET k m",
    "SET k n",
    "SET k n",
    "SET k m NX",
    "SET k n XX GET",
    "SET k m EX 100",
    "SET k n KEEPTTL",
    "SETEX k 100 n",
    "PSETEX k 100000 m",
    "SETNX k n",
    "GETSET k m",
    "GETDEL k",
    "GETEX k EX 100",
    "GETEX k PERSIST",
    "GET k",
    "MSET k m k n",
    "MGET k k k",
    "INCR k",
    "INCR k",
    "DECR k",
    "INCRBY k n",
    "DECRBY k n",
    "STRLEN k",
    "GETRANGE k 0 0",
    "DEL k",
    "DEL k k",
    "UNLINK k k",
    "EXISTS k k",
    "TOUCH k k",
    "TYPE k",
    "EXPIRE k 100",
    "EXPIRE k 100 NX",
    "PEXPIRE k 200000 XX",
    // An absolute time: whether a repeated relative one is greater depends on a tick of each server's clock.
    "PEXPIREAT k 4102444800000 GT",
    "EXPIREAT k 1",
    "PERSIST k",
    "DBSIZE",
    "FLUSHDB",
    "EVAL C 1 k",
];

/// Counter scripts, like those of rate limiters.
const COUNTER_SCRIPTS: [&str; 3] = [
    "return redis.call('INCRBY', KEYS[1], 2)",
    "local n = redis.call('INCR', KEYS[1]) if n == 1 then redis.call('EXPIRE', KEYS[1], 100) end return n",
    "redis.call('SET', KEYS[1], 0, 'EX', 100, 'NX') return redis.call('INCR', KEYS[1])",
];

pub const PUBSUB_TEMPLATES: &[&str] = &[
    "SUBSCRIBE k [k] [k]",
    "PSUBSCRIBE p [p]",
    "SSUBSCRIBE k",
    "UNSUBSCRIBE k",
    "PUNSUBSCRIBE p",
    "SUNSUBSCRIBE k",
    "PUBLISH k m",
    "PUBLISH k m",
    "PUBLISH k m",
    "SPUBLISH k m",
    "PUBSUB NUMSUB k k",
    "PUBSUB SHARDNUMSUB k",
    "PUBSUB NUMPAT",
    "SET k m",
    "GET k",
    "RESET",
];

/// Scripts that push to a list, some also to a sorted set, and so may unblock clients.
const PUSH_SCRIPTS: [&str; 3] = [
    "redis.call('RPUSH', KEYS[1], ARGV[1]) return redis.call('ZADD', KEYS[2], 1, 'x', 2, 'y')",
    "redis.call('RPUSH', KEYS[1], 1) return redis.call('LPOP', KEYS[1])",
    "redis.call('DEL', KEYS[2]) redis.call('ZADD', KEYS[2], 1, ARGV[1]) \
     return redis.call('RPUSH', KEYS[1], 'x')",
];

/// One client's action.
pub enum Step {
    /// Sends requests in one socket write. A word `@n` stands for the `CLIENT ID` of client number n.
    Send {
        client: usize,
        lines: Vec<Vec<String>>,
    },
    Reconnect {
        client: usize,
    },
}

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::Send { client, lines } => {
                let lines: Vec<String> = lines.iter().map(|line| format!("{line:?}")).collect();
                write!(out, "{client}: {}", lines.join(" "))
            }
            Step::Reconnect { client } => write!(out, "{client} reconnects"),
        }
    }
}

impl Step {
    pub fn random(rng: &mut SeededRng, server: &ComparedServer, template_sets: &[&[&str]]) -> Step {
        let waiting = server.waiting_clients();
        let client = rng.below(super::CLIENTS_PER_CASE);
        if waiting.contains(&client) {
            let has_queued = waiting.iter().any(|one| server.pending_count(*one) > 1);
            return Step::for_blocked_client(
                rng,
                client,
                &waiting,
                has_queued,
                &template_sets[..1],
            );
        }
        // One client must stay unblocked, to unblock the others.
        let is_last = waiting.len() + 1 == super::CLIENTS_PER_CASE;
        let template_sets = if is_last {
            &template_sets[..1]
        } else {
            template_sets
        };
        let is_batch = rng.one_in(3);
        let count = if is_batch { 1 + rng.below(4) } else { 1 };
        let mut lines: Vec<_> = (0..count)
            .map(|_| random_command(rng, template_sets))
            .collect();
        // Redis serves blocked clients between pipelined requests, and quorate only after them. In a transaction, both
        // serve them at the end.
        if is_batch && template_sets[0] != PUBSUB_TEMPLATES {
            lines.insert(0, vec!["MULTI".into()]);
            lines.push(vec!["EXEC".into()]);
        }
        Step::Send { client, lines }
    }

    /// A step for a blocked client. At most one client has a command queued after its blocked one, because the queued
    /// commands of two clients that are unblocked together may run in either order.
    fn for_blocked_client(
        rng: &mut SeededRng,
        client: usize,
        waiting: &[usize],
        has_queued: bool,
        writing: &[&[&str]],
    ) -> Step {
        let mut others = (0..super::CLIENTS_PER_CASE).filter(|other| !waiting.contains(other));
        match rng.below(4) {
            0 => Step::Reconnect { client },
            choice if choice == 1 || has_queued => {
                let mut line = ["CLIENT", "UNBLOCK"].map(String::from).to_vec();
                line.push(format!("@{client}"));
                line.extend(rng.one_in(2).then(|| "ERROR".into()));
                let client = others.next().expect("an unblocked client");
                Step::Send {
                    client,
                    lines: vec![line],
                }
            }
            // Send a command that is queued behind the client's blocked command.
            _ => Step::Send {
                client,
                lines: vec![random_command(rng, writing)],
            },
        }
    }
}

pub fn random_command(rng: &mut SeededRng, template_sets: &[&[&str]]) -> Vec<String> {
    let templates = *rng.pick(template_sets);
    let mut words = Vec::new();
    for part in rng.pick(templates).split(' ') {
        let kind = part.trim_start_matches('[').trim_end_matches(']');
        if kind == part || rng.one_in(2) {
            words.push(random_argument(rng, kind));
        }
    }
    words
}

fn random_argument(rng: &mut SeededRng, kind: &str) -> String {
    match kind {
        "k" => (*rng.pick(&KEYS)).into(),
        "l" => (*rng.pick(&KEYS[..2])).into(),
        "z" => (*rng.pick(&KEYS[2..])).into(),
        "t" => (*rng.pick(&KEYS[..2])).into(),
        "c" => (*rng.pick(&["one", "two", "three"])).into(),
        "m" => (*rng.pick(&["x", "y", "z", "12"])).into(),
        "n" => (1 + rng.below(3u64)).to_string(),
        "e" => (*rng.pick(&["LEFT", "RIGHT"])).into(),
        "p" => (*rng.pick(&["*", "a*", "[ab]", "?", "b"])).into(),
        "x" => (*rng.pick(&PUSH_SCRIPTS)).into(),
        "C" => (*rng.pick(&COUNTER_SCRIPTS)).into(),
        other => other.into(),
    }
}
