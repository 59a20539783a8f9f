//! Differential tests of Redis 8.8's stream commands: replies, `DUMP` payloads in both directions, and the state after
//! replaying Redis' AOF.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::base::clock::now_ms;
use crate::catalog::CatalogChange;
use crate::command::Rng;
use crate::net::resp::{Args, Decoded, Decoder};

use super::fuzz::round_count;
use super::grammar::{generate, generate_with_placeholders, pick, with_args};
use super::redis::Redis;
use super::{Fixture, render};

/// Command templates for trimming with `KEEPREF`, `DELREF` and `ACKED`, and for entries released by `XNACK`.
pub const REFERENCE_POLICY_TEMPLATES: &[&str] = &[
    "XADD a 99-* x y",
    "XADD a 99-* x y",
    "XADD a 99-* x y",
    "XADD a [KEEPREF] [DELREF] [ACKED] MAXLEN [~] 6 99-* x y",
    "XADD a ACKED MAXLEN [~] 2 99-* x y",
    "XADD a ACKED MINID 99-12 99-* x y",
    "XADD a DELREF MAXLEN ~ 4 [LIMIT 3] 99-* x y",
    "XTRIM a MAXLEN [~] n [LIMIT n] ACKED",
    "XTRIM a ACKED MAXLEN ~ 1 [LIMIT 3]",
    "XTRIM a ACKED MINID [~] id",
    "XTRIM a MINID [~] id DELREF [ACKED]",
    "XTRIM a MAXLEN n [KEEPREF] [DELREF]",
    "XDEL a id",
    "XGROUP CREATE a g 0 MKSTREAM",
    "XGROUP CREATE a group id [ENTRIESREAD n]",
    "XGROUP SETID a group id [ENTRIESREAD n]",
    "XGROUP DESTROY a h",
    "XGROUP DELCONSUMER a g consumer",
    "XREADGROUP GROUP g consumer [COUNT 2] STREAMS a >",
    "XREADGROUP GROUP group consumer [COUNT 2] [NOACK] STREAMS a >",
    "XACK a g id id id id id id",
    "XNACK a g SILENT IDS 3 id id id [FORCE]",
    "XNACK a g FATAL [FORCE] IDS 2 99-1 99-3",
    "XNACK a group FAIL IDS 3 99-4 99-2 id [RETRYCOUNT i] [FORCE]",
    "XCLAIM a g consumer 1000000 99-1 99-2 id [RETRYCOUNT i] [JUSTID]",
    "XAUTOCLAIM a g consumer 1000000 - [COUNT 1] [JUSTID]",
    "XPENDING a g",
    "XPENDING a g [IDLE 1000000] - + 20",
    "XINFO GROUPS a",
    "XINFO GROUPS a",
    "XRANGE a - +",
];

/// Templates for idempotent-producer writes whose effect does not depend on the clock.
pub const IDEMPOTENCY_TEMPLATES: &[&str] = &[
    "XCFGSET a IDMP-MAXSIZE n [IDMP-DURATION t]",
    "XIDMPRECORD a consumer i 99-1",
    "COPY a ab REPLACE",
];

/// Templates that test the order in which entries released by `XNACK` are claimed. They never leave a deleted entry
/// pending, because quorate's `XREADGROUP` would drop it from the pending list and Redis' would not.
const CLAIM_ORDER_TEMPLATES: &[&str] = &[
    "XADD a 99-* x y",
    "XGROUP CREATE a g 0 MKSTREAM",
    "XREADGROUP GROUP g consumer [COUNT n] [NOACK] CLAIM 1000000 STREAMS a >",
    "XREADGROUP GROUP g consumer COUNT 1 CLAIM 1000000 STREAMS a >",
    "XREADGROUP GROUP g consumer STREAMS a 0",
    "XNACK a g SILENT IDS 3 id id 99-2 [FORCE]",
    "XNACK a g FAIL IDS 4 99-3 99-0 id 99-1 [RETRYCOUNT i]",
    "XNACK a g FATAL IDS n id id",
    "XACKDEL a g DELREF IDS 1 id",
    "XPENDING a g - + 20",
];

/// Templates for idempotent producers. The ids are in the future, so that `*` generates the same id on both servers and
/// no idempotent id expires.
const PRODUCER_TEMPLATES: &[&str] = &[
    "XADD key 9999999999999-* x y",
    "XADD key NOMKSTREAM IDMP name name * x name",
    "XADD key NOMKSTREAM IDMP name name [MAXLEN ~ count LIMIT 3] * x name",
    "XADD key NOMKSTREAM IDMPAUTO name [MAXLEN count] * name name [name name]",
    "XADD key NOMKSTREAM [IDMPAUTO name] IDMP name name 9999999999999-* x y",
    "XTRIM key MAXLEN ~ count LIMIT 3",
    "XCFGSET key [IDMP-DURATION count] [IDMP-MAXSIZE count] [IDMP-MAXSIZE]",
    "XIDMPRECORD key name name entry",
    "XINFO STREAM key",
    "COPY key key REPLACE",
];

fn random_producer_command(rng: &mut Rng) -> Vec<String> {
    generate_with_placeholders(rng, PRODUCER_TEMPLATES, |rng, kind| match kind {
        "key" => pick(rng, &["a", "a", "a", "ab"]).into(),
        "name" => pick(rng, &["p", "p", "p", "q", "q", "7", ""]).into(),
        "count" => rng.below(5).to_string(),
        "entry" => format!("9999999999999-{}", rng.below(8)),
        word => word.into(),
    })
}

type CommandGenerator = fn(&mut Rng) -> Vec<String>;

const GENERATORS: [CommandGenerator; 3] = [
    random_producer_command,
    |rng| generate(rng, REFERENCE_POLICY_TEMPLATES),
    |rng| generate(rng, CLAIM_ORDER_TEMPLATES),
];

/// Renders a reply without timestamps, radix tree sizes, and the fields that quorate omits while they have their
/// default values.
fn normalize_reply(command: &str, reply: &[u8]) -> String {
    const DEFAULTS: [&str; 2] = [
        ", \"idmp-duration\", :100, \"idmp-maxsize\", :100, \"pids-tracked\", :0, \"iids-tracked\", :0, \
         \"iids-added\", :0, \"iids-duplicates\", :0",
        ", \"nacked-count\", :0",
    ];
    let text = DEFAULTS.iter();
    let text = text.fold(render::reply(reply), |text, default| {
        text.replace(default, "")
    });
    let items: Vec<&str> = text.split(", ").collect();
    let normalized = items.iter().enumerate().map(|(index, item)| {
        let number = item
            .strip_prefix(':')
            .map(|item| item.trim_end_matches(']'));
        let Some(number) = number.and_then(|number| number.parse::<i64>().ok()) else {
            return item.to_string();
        };
        let name = items[index.saturating_sub(1)];
        let is_idle = command == "XPENDING" && index % 4 == 2 && number >= 0;
        let is_time = number.abs_diff(now_ms() as i64) < 3_600_000 || name.ends_with("-time\"");
        match is_idle || is_time || name.contains("radix-tree") {
            true => "*".into(),
            // Redis reports a negative lag for a group whose read count is ahead of its stream.
            false if name == "\"lag\"" => number.max(0).to_string(),
            false => item.to_string(),
        }
    });
    normalized.collect::<Vec<_>>().join(", ")
}

const XINFO_FULL_QUERY: &str = "XINFO STREAM a FULL COUNT 0";

fn normalize_xinfo(reply: Vec<u8>) -> String {
    normalize_reply("XINFO", &reply)
}

/// Empties the Redis server, and returns a new fixture. Both get the same `stream-node-max-entries`, chosen by `seed`.
fn start_round(redis: &mut Redis, seed: u64) -> Fixture {
    let (name, entries) = ("stream-node-max-entries", ["3", "100"][seed as usize % 2]);
    redis.reset();
    redis.run_line(&format!("CONFIG SET {name} {entries}"));
    let mut fixture = Fixture::new();
    let change = CatalogChange::from_settings(&[(name.into(), entries.into())]);
    Arc::make_mut(&mut fixture.catalog)
        .apply(&change.to_bytes())
        .unwrap();
    fixture.now_ms = now_ms();
    fixture
}

fn bulk_payload(reply: &[u8]) -> Option<&[u8]> {
    let start = reply.iter().position(|byte| *byte == b'\n')? + 1;
    reply.get(start..reply.len() - 2)
}

/// Generates 100 commands, runs those that pass `is_wanted` on both servers, and compares each reply and the state
/// after it.
fn compare_round(
    redis: &mut Redis,
    fixture: &mut Fixture,
    generator: CommandGenerator,
    seed: u64,
    is_wanted: fn(&str) -> bool,
) -> Result<(), (String, String)> {
    let (mut rng, mut history) = (Rng::new(seed), Vec::new());
    for _ in 0..100 {
        let words = generator(&mut rng);
        if !is_wanted(&words.join(" ")) {
            continue;
        }
        history.push(words.join(" "));
        fixture.now_ms = now_ms();
        let replies = with_args(&words, |args| [fixture.run(args), redis.run(args)]);
        let replies = replies.map(|reply| normalize_reply(&words[0], &reply));
        let states = [
            fixture.run_line(XINFO_FULL_QUERY),
            redis.run_line(XINFO_FULL_QUERY),
        ]
        .map(normalize_xinfo);
        for [ours, theirs] in [replies, states] {
            if ours != theirs {
                let tail = history[history.len().saturating_sub(4)..].join("\n    ");
                let report = format!("seed {seed}\n    {tail}\n  ours   {ours}\n  redis  {theirs}");
                return Err((words[0].clone(), report));
            }
        }
    }
    Ok(())
}

#[test]
fn stream_replies_match_redis_8_and_each_server_restores_the_dumps_of_the_other() {
    let Some(mut redis) = Redis::start_pinned("redis-8") else {
        return;
    };
    let rounds = round_count().div_ceil(20).max(4);
    let (mut differing, mut exchanged) = (BTreeMap::new(), 0);
    for (seed, generator) in (0..rounds).flat_map(|seed| GENERATORS.map(|one| (seed, one))) {
        let mut fixture = start_round(&mut redis, seed);
        if let Err((command, report)) =
            compare_round(&mut redis, &mut fixture, generator, seed, |_| true)
        {
            differing.entry(command).or_insert(report);
            continue;
        }
        let expected = normalize_xinfo(fixture.run_line(XINFO_FULL_QUERY));
        let (ours, theirs) = (fixture.run_line("DUMP a"), redis.run_line("DUMP a"));
        let (Some(ours), Some(theirs)) = (bulk_payload(&ours), bulk_payload(&theirs)) else {
            continue;
        };
        let restore = |payload| [&b"RESTORE"[..], b"a", b"0", payload, b"REPLACE"];
        assert_eq!(
            with_args(&restore(theirs), |args| fixture.run(args)),
            b"+OK\r\n"
        );
        assert_eq!(
            with_args(&restore(ours), |args| redis.run(args)),
            b"+OK\r\n"
        );
        assert_eq!(
            normalize_xinfo(fixture.run_line(XINFO_FULL_QUERY)),
            expected,
            "seed {seed}"
        );
        // Only RDB type 27 (Redis 8.8) stores all of a stream's counters. When loading an older type, both servers
        // derive the missing counters in the same way.
        if ours[0] == 27 {
            assert_eq!(
                normalize_xinfo(redis.run_line(XINFO_FULL_QUERY)),
                expected,
                "seed {seed}"
            );
            exchanged += 1;
        }
        with_args(&restore(ours), |args| fixture.run(args));
        // Idempotent ids and the order of released entries are visible only through further commands. Skip trims that
        // depend on the boundaries of stream nodes, which differ between the two servers after `RESTORE`.
        let is_wanted = |line: &str| !line.contains('~') && !line.contains("ACKED");
        if let Err((command, report)) =
            compare_round(&mut redis, &mut fixture, generator, seed + 1, is_wanted)
        {
            differing
                .entry(command)
                .or_insert(format!("after RESTORE, {report}"));
        }
    }
    let report: Vec<String> = differing.into_values().collect();
    assert!(report.is_empty(), "{}", report.join("\n"));
    assert!(exchanged >= rounds);
}

/// Calls `visit` with each command in the server's AOF files, starting with the base file.
fn for_each_aof_command(redis: &mut Redis, mut visit: impl FnMut(Args<'_>)) {
    let reply = String::from_utf8(redis.run_line("CONFIG GET dir")).unwrap();
    let folder = std::path::Path::new(reply.lines().last().unwrap()).join("appendonlydir");
    let manifest = std::fs::read_to_string(folder.join("appendonly.aof.manifest")).unwrap();
    for line in manifest.lines().filter(|line| !line.contains("type h")) {
        let bytes = std::fs::read(folder.join(line.split(' ').nth(1).unwrap())).unwrap();
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            let mut decoder = Decoder::default();
            let Ok(Decoded::Request(length)) = decoder.decode(rest) else {
                panic!("no command: {}", rest.escape_ascii());
            };
            let args = Args::new(rest, decoder.spans());
            if !["select", "multi", "exec"]
                .iter()
                .any(|name| args.is(0, name))
            {
                visit(args);
            }
            rest = &rest[length..];
        }
    }
}

/// The AOF is rewritten partway through, so it holds both the commands that a rewrite emits and those that Redis sends
/// to a replica.
#[test]
fn replaying_a_redis_8_aof_gives_the_same_stream() {
    let Some(mut redis) = Redis::start_pinned("redis-8") else {
        return;
    };
    let run = |fixture: &mut Fixture, args: Args<'_>| {
        let reply = fixture.run(args);
        let words: Vec<_> = args.iter_from(0).map(String::from_utf8_lossy).collect();
        assert!(
            !reply.starts_with(b"-"),
            "{words:?}: {}",
            reply.escape_ascii()
        );
    };
    // An AOF rewrite does not keep the `iids-added` and `iids-duplicates` counters.
    let without_counters = |reply| {
        let text = normalize_xinfo(reply);
        let Some((head, tail)) = text.split_once(", \"iids-added\"") else {
            return text;
        };
        format!("{head}{}", &tail[tail.find(", \"entries\"").unwrap()..])
    };
    redis.run_line("CONFIG SET aof-use-rdb-preamble no appendfsync always");
    for seed in 0..6 {
        let (mut rng, generator) = (Rng::new(seed), GENERATORS[seed as usize / 4 * 2]);
        let mut replica = start_round(&mut redis, 2 * seed);
        replica.is_from_source = true;
        for step in 0..150 {
            if step == 50 {
                redis.run_line("CONFIG SET appendonly no");
                redis.run_line("CONFIG SET appendonly yes");
                let is_done = |info: &str| {
                    info.contains("aof_rewrite_in_progress:0")
                        && info.contains("aof_rewrite_scheduled:0")
                };
                while !is_done(&render::reply(&redis.run_line("INFO persistence"))) {
                    std::thread::sleep(std::time::Duration::from_millis(10));
                }
            }
            let words = generator(&mut rng);
            // Skip commands whose effect the AOF loses: Redis does not log a consumer rereading its pending entries,
            // and an AOF rewrite omits the idempotent ids of trimmed entries.
            let line = words.join(" ");
            if !line.ends_with("STREAMS a 0") && (step >= 50 || !line.contains("MAXLEN")) {
                with_args(&words, |args| redis.run(args));
            }
        }
        replica.now_ms = now_ms();
        for_each_aof_command(&mut redis, |args| run(&mut replica, args));
        assert_eq!(
            without_counters(replica.run_line(XINFO_FULL_QUERY)),
            without_counters(redis.run_line(XINFO_FULL_QUERY)),
            "seed {seed}"
        );
    }
}
