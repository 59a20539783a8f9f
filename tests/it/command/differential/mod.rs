//! Differential tests: random steps of several clients must get the same replies from quorate and `redis-server`.
//!
//! In a step, one client sends a command, a pipeline or a transaction. The next step starts only when all available
//! replies have arrived, so that both servers see the same order. No sleep is needed: every client with a pending reply
//! must be blocked, and `INFO` reports how many are.
//!
//! Commands with random or unordered replies are not used. Each case comes from a seed: `ALIKE_SEED` sets the first,
//! `ALIKE_CASES` their number.

mod dumps;
mod grammar;
mod lua;
mod server;
mod users;

use crate::kit::{CORE_COUNTS, Redis, SeededRng, Server};

use grammar::{
    BLOCKING, CONSUMER_GROUPS, CONSUMER_GROUPS_BLOCKING, EVENTUAL, PUBSUB, Step, WRITES,
};
use server::{ComparedServer, StepBarrier};

/// Clients per case.
const CLIENTS: usize = 5;

/// Steps per case.
const STEPS: usize = 60;

/// Cases per test; they take a few seconds.
const CASES: u64 = 20;

/// Cases per long-running test.
const CASES_LONG: u64 = 1000;

/// Maximum number of failed cases to print.
const FAILURES_MAX: usize = 5;

fn env_number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok()
}

/// The server's data, in a form and order that is comparable between servers.
fn dataset(server: &mut ComparedServer) -> Vec<String> {
    let mut found = Vec::new();
    for key in grammar::KEYS {
        let read = match &server.call(&["TYPE", key]).text()[..] {
            "none" => continue,
            "string" => vec!["GET", key],
            "list" => vec!["LRANGE", key, "0", "-1"],
            "zset" => vec!["ZRANGE", key, "0", "-1", "WITHSCORES"],
            "stream" => vec!["XRANGE", key, "-", "+"],
            "hash" => vec!["HLEN", key],
            _ => vec!["SORT", key, "ALPHA"],
        };
        found.push(format!(
            "{key}: {}",
            server::format_typed(&server.call(&read))
        ));
    }
    found
}

/// Runs the steps that `next` generates on both servers.
///
/// # Errors
/// Returns the steps so far if the replies or the final data differ.
fn run_case(
    case: u64,
    ours: &mut ComparedServer,
    theirs: &mut ComparedServer,
    next: &StepGenerator,
) -> Result<(), String> {
    let mut rng = SeededRng::new(case);
    let mut history = format!("ALIKE_SEED={case}");
    for server in [&mut *ours, &mut *theirs] {
        server.start_case(CLIENTS, &mut rng.clone());
    }
    for _ in 0..STEPS {
        let step = next(&mut rng, theirs);
        history.push_str(&format!("\n{step}"));
        let expected = theirs.run_step(&step, None).expect("redis-server answers");
        let found = ours.run_step(&step, Some(&expected));
        if found.as_ref() != Ok(&expected) {
            return Err(format!(
                "{history}\n  ours   {found:?}\n  redis  {expected:?}"
            ));
        }
    }
    let (our_data, their_data) = (dataset(ours), dataset(theirs));
    match our_data == their_data {
        true => Ok(()),
        false => Err(format!(
            "{history}\n  our data    {our_data:?}\n  redis data  {their_data:?}"
        )),
    }
}

/// Generates the next step. It may check which clients are blocked.
type StepGenerator = dyn Fn(&mut SeededRng, &ComparedServer) -> Step;

/// Runs `count` cases with one shard, and with four.
fn compare(count: u64, barrier: StepBarrier, next: &StepGenerator) {
    compare_with(&Redis::start(), &[], count, barrier, next);
}

/// Like `compare`, against `redis`, and with extra server arguments.
fn compare_with(
    redis: &Redis,
    args: &[&str],
    count: u64,
    barrier: StepBarrier,
    next: &StepGenerator,
) {
    let first = env_number("ALIKE_SEED").unwrap_or(0);
    let count = env_number("ALIKE_CASES").unwrap_or(count);
    let run_all = |port: u16| {
        let (mut ours, mut theirs) = (
            ComparedServer::connect(port, barrier),
            ComparedServer::connect(redis.port(), barrier),
        );
        let cases = first..first + count;
        let failures = cases.filter_map(|case| run_case(case, &mut ours, &mut theirs, next).err());
        let failures: Vec<String> = failures.take(FAILURES_MAX).collect();
        assert!(failures.is_empty(), "{}", failures.join("\n\n"));
    };
    // With `ALIKE_REDIS` set, Redis is compared with itself: any difference is then a bug in the test.
    match std::env::var_os("ALIKE_REDIS") {
        Some(_) => run_all(Redis::start().port()),
        None => {
            { CORE_COUNTS.iter() }.for_each(|cores| run_all(Server::start(*cores, args).port()))
        }
    }
}

/// Compares against Redis 7.2, which like quorate reruns a blocked command when it is woken. Redis 7.0 serves a client
/// from the key that was written first, and wakes it with an empty reply for a stream entry that is added and deleted.
fn compare_blocking(count: u64, vocabularies: &'static [&[&str]]) {
    let directory = tempfile::tempdir().unwrap();
    let Some(redis) = Redis::start_pinned("redis-7.2", directory.path(), &[]) else {
        return;
    };
    compare_with(
        &redis,
        &[],
        count,
        StepBarrier::Blocked,
        &move |rng, server| Step::random(rng, server, vocabularies),
    );
}

fn compare_blocking_pops(count: u64) {
    compare_blocking(count, &[WRITES, BLOCKING]);
}

fn compare_consumer_groups(count: u64) {
    compare_blocking(count, &[CONSUMER_GROUPS, CONSUMER_GROUPS_BLOCKING]);
}

fn compare_pubsub(count: u64) {
    compare(count, StepBarrier::Pinged, &|rng, server| {
        Step::random(rng, server, &[PUBSUB])
    });
}

fn compare_scripts(count: u64) {
    compare(count, StepBarrier::Blocked, &|rng, _| {
        lua::random_script_step(rng)
    });
}

fn compare_eventual(count: u64) {
    let args = ["--eventual-databases", "0"];
    compare_with(
        &Redis::start(),
        &args,
        count,
        StepBarrier::Blocked,
        &|rng, server| Step::random(rng, server, &[EVENTUAL]),
    );
}

#[test]
fn eventual_databases_match_redis() {
    compare_eventual(CASES / 2);
}

#[test]
fn blocking_commands_match_redis() {
    compare_blocking_pops(CASES);
}

#[test]
fn consumer_groups_match_redis() {
    compare_consumer_groups(CASES);
}

#[test]
fn pubsub_matches_redis() {
    compare_pubsub(CASES);
}

#[test]
fn scripts_match_redis() {
    compare_scripts(CASES);
}

#[test]
#[ignore = "takes minutes"]
fn eventual_databases_match_redis_in_a_long_run() {
    compare_eventual(CASES_LONG);
}

#[test]
#[ignore = "takes minutes"]
fn blocking_commands_match_redis_in_a_long_run() {
    compare_blocking_pops(CASES_LONG);
}

#[test]
#[ignore = "takes minutes"]
fn consumer_groups_match_redis_in_a_long_run() {
    compare_consumer_groups(CASES_LONG);
}

#[test]
#[ignore = "takes minutes"]
fn pubsub_matches_redis_in_a_long_run() {
    compare_pubsub(CASES_LONG);
}

#[test]
#[ignore = "takes minutes"]
fn scripts_match_redis_in_a_long_run() {
    compare_scripts(CASES_LONG);
}
