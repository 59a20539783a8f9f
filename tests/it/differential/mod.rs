//! Random steps of several clients, here and at `redis-server`: the same replies.
//!
//! A step is what one client sends: a command, several at once, a transaction. The next one begins
//! when everybody who can answer has answered, so that both servers meet the same order. That is
//! known without any pause: all clients that are still owed a reply must be blocked, and `INFO` says
//! how many are.
//!
//! What draws at random, and what has no order, is not asked for. Each case comes from a seed:
//! `ALIKE_SEED` names the first, `ALIKE_CASES` how many there are.

mod dumps;
mod grammar;
mod lua;
mod server;
mod users;

use crate::kit::{CORES, Redis, SeededRng, Server};

use grammar::{BLOCKING, CHANNELS, EVENTUAL, GROUPS, GROUPS_BLOCKING, Step, WRITING};
use server::{ComparedServer, StepBarrier};

/// Clients of a case.
const CLIENTS: usize = 5;

/// Steps of a case.
const STEPS: usize = 60;

/// Cases: some seconds' worth.
const CASES: u64 = 20;

/// Those of the tests that take long.
const CASES_LONG: u64 = 1000;

/// Cases that are shown when they fail.
const FAILURES_MAX: usize = 5;

fn env_number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok()
}

/// What is there, in an order that both have.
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

/// Plays the steps that `next` draws to both servers.
///
/// # Errors
/// What they answer differently.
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
            "{history}\n  left here   {our_data:?}\n  left there  {their_data:?}"
        )),
    }
}

/// Draws the next step; it may look who waits.
type StepGenerator = dyn Fn(&mut SeededRng, &ComparedServer) -> Step;

/// Plays `count` cases with one shard, and with four.
fn compare(count: u64, barrier: StepBarrier, next: &StepGenerator) {
    compare_with(&Redis::start(), &[], count, barrier, next);
}

/// The same against this Redis, of servers with these settings.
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
    // Redis against itself: what differs then is the test's own fault.
    match std::env::var_os("ALIKE_REDIS") {
        Some(_) => run_all(Redis::start().port()),
        None => { CORES.iter() }.for_each(|cores| run_all(Server::start(*cores, args).port())),
    }
}

/// Against Redis 7.2, whose blocked commands run again when they are woken, as ours do. In 7.0 a client is served
/// from the key that was written first, and a stream entry that is added and deleted wakes it with an empty reply.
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

fn compare_waiting(count: u64) {
    compare_blocking(count, &[WRITING, BLOCKING]);
}

fn compare_groups(count: u64) {
    compare_blocking(count, &[GROUPS, GROUPS_BLOCKING]);
}

fn compare_messages(count: u64) {
    compare(count, StepBarrier::Pinged, &|rng, server| {
        Step::random(rng, server, &[CHANNELS])
    });
}

fn compare_scripts(count: u64) {
    compare(count, StepBarrier::Blocked, &|rng, _| lua::script(rng));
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
    compare_waiting(CASES);
}

#[test]
fn consumer_groups_match_redis() {
    compare_groups(CASES);
}

#[test]
fn pubsub_matches_redis() {
    compare_messages(CASES);
}

#[test]
fn scripts_match_redis() {
    compare_scripts(CASES);
}

#[test]
#[ignore = "takes minutes"]
fn eventual_databases_match_at_length() {
    compare_eventual(CASES_LONG);
}

#[test]
#[ignore = "takes minutes"]
fn blocking_commands_match_at_length() {
    compare_waiting(CASES_LONG);
}

#[test]
#[ignore = "takes minutes"]
fn consumer_groups_match_at_length() {
    compare_groups(CASES_LONG);
}

#[test]
#[ignore = "takes minutes"]
fn pubsub_matches_at_length() {
    compare_messages(CASES_LONG);
}

#[test]
#[ignore = "takes minutes"]
fn scripts_match_at_length() {
    compare_scripts(CASES_LONG);
}
