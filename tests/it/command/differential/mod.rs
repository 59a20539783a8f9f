//! Differential tests: random steps of several clients must get the same replies from quorate and `redis-server`.
//!
//! In a step, one client sends a command, a pipeline or a transaction. The next step starts only when all available
//! replies have arrived, so that both servers see the same order. No sleep is needed: every client with a pending reply
//! must be blocked, and `INFO` reports how many are.
//!
//! Commands with random or unordered replies are not used. A case is a sequence of steps, generated from one seed. The
//! environment variable `ALIKE_SEED` sets the first seed, and `ALIKE_CASES` the number of cases.

mod dumps;
mod grammar;
mod lua;
mod server;
mod users;

use crate::kit::{CORE_COUNTS, Redis, SeededRng, Server, long_run_count};

use grammar::{
    BLOCKING_CONSUMER_GROUP_TEMPLATES, BLOCKING_TEMPLATES, CONSUMER_GROUP_TEMPLATES,
    EVENTUALLY_CONSISTENT_TEMPLATES, PUBSUB_TEMPLATES, Step, WRITE_TEMPLATES,
};
use server::{ComparedServer, StepBarrier};

const CLIENTS_PER_CASE: usize = 5;

const STEPS_PER_CASE: usize = 60;

/// This many cases take a few seconds.
const CASES_PER_TEST: u64 = 20;

const PRINTED_FAILURES_MAX: usize = 5;

fn env_number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok()
}

fn cases_per_long_test() -> u64 {
    long_run_count(1000)
}

/// The server's data, in a form and order that is comparable between servers.
fn read_dataset(server: &mut ComparedServer) -> Vec<String> {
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

/// Runs one case on both servers, with the steps that `next` generates.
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
        server.start_case(CLIENTS_PER_CASE, &mut rng.clone());
    }
    for _ in 0..STEPS_PER_CASE {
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
    let (our_data, their_data) = (read_dataset(ours), read_dataset(theirs));
    match our_data == their_data {
        true => Ok(()),
        false => Err(format!(
            "{history}\n  our data    {our_data:?}\n  redis data  {their_data:?}"
        )),
    }
}

/// Generates the next step. It may check which clients are blocked.
type StepGenerator = dyn Fn(&mut SeededRng, &ComparedServer) -> Step;

/// Runs `count` cases against a quorate server with one shard, and against one with four.
fn compare_cases(count: u64, barrier: StepBarrier, next: &StepGenerator) {
    compare_against_redis_instance(&Redis::start(), &[], count, barrier, next);
}

/// Like `compare_cases`, but against the given Redis instance, and with extra arguments for quorate.
fn compare_against_redis_instance(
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
        let failures: Vec<String> = failures.take(PRINTED_FAILURES_MAX).collect();
        assert!(failures.is_empty(), "{}", failures.join("\n\n"));
    };
    // With `ALIKE_REDIS` set, Redis is compared with itself: any difference is then a bug in the test.
    match std::env::var_os("ALIKE_REDIS") {
        Some(_) => run_all(Redis::start().port()),
        None => { CORE_COUNTS.iter() }
            .for_each(|cores| run_all(Server::with_cores(*cores, args).port())),
    }
}

/// Compares against Redis 7.2, which like quorate reruns a blocked command when it is woken. Redis 7.0 serves a client
/// from the key that was written first, and wakes it with an empty reply for a stream entry that is added and deleted.
fn compare_blocking(count: u64, template_sets: &'static [&[&str]]) {
    let directory = tempfile::tempdir().unwrap();
    let Some(redis) = Redis::start_pinned("redis-7.2", directory.path(), &[]) else {
        return;
    };
    compare_against_redis_instance(
        &redis,
        &[],
        count,
        StepBarrier::PendingClientsBlocked,
        &move |rng, server| Step::random(rng, server, template_sets),
    );
}

fn compare_blocking_pops(count: u64) {
    compare_blocking(count, &[WRITE_TEMPLATES, BLOCKING_TEMPLATES]);
}

fn compare_consumer_groups(count: u64) {
    compare_blocking(
        count,
        &[CONSUMER_GROUP_TEMPLATES, BLOCKING_CONSUMER_GROUP_TEMPLATES],
    );
}

fn compare_pubsub(count: u64) {
    compare_cases(count, StepBarrier::PingAnswered, &|rng, server| {
        Step::random(rng, server, &[PUBSUB_TEMPLATES])
    });
}

fn compare_scripts(count: u64) {
    compare_cases(count, StepBarrier::PendingClientsBlocked, &|rng, _| {
        lua::random_script_step(rng)
    });
}

fn compare_eventually_consistent_database(count: u64) {
    let args = ["--eventual-databases", "0"];
    compare_against_redis_instance(
        &Redis::start(),
        &args,
        count,
        StepBarrier::PendingClientsBlocked,
        &|rng, server| Step::random(rng, server, &[EVENTUALLY_CONSISTENT_TEMPLATES]),
    );
}

#[test]
fn eventually_consistent_databases_match_redis() {
    compare_eventually_consistent_database(CASES_PER_TEST / 2);
}

#[test]
fn blocking_commands_match_redis() {
    compare_blocking_pops(CASES_PER_TEST);
}

#[test]
fn consumer_groups_match_redis() {
    compare_consumer_groups(CASES_PER_TEST);
}

#[test]
fn pubsub_matches_redis() {
    compare_pubsub(CASES_PER_TEST);
}

#[test]
fn scripts_match_redis() {
    compare_scripts(CASES_PER_TEST);
}

#[test]
#[ignore = "takes minutes"]
fn eventually_consistent_databases_match_redis_in_a_long_run() {
    compare_eventually_consistent_database(cases_per_long_test());
}

#[test]
#[ignore = "takes minutes"]
fn blocking_commands_match_redis_in_a_long_run() {
    compare_blocking_pops(cases_per_long_test());
}

#[test]
#[ignore = "takes minutes"]
fn consumer_groups_match_redis_in_a_long_run() {
    compare_consumer_groups(cases_per_long_test());
}

#[test]
#[ignore = "takes minutes"]
fn pubsub_matches_redis_in_a_long_run() {
    compare_pubsub(cases_per_long_test());
}

#[test]
#[ignore = "takes minutes"]
fn scripts_match_redis_in_a_long_run() {
    compare_scripts(cases_per_long_test());
}
