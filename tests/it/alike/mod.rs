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
mod side;
mod users;

use crate::kit::{CORES, Redis, Seed, Server};

use grammar::{BLOCKING, CHANNELS, EVENTUAL, GROUPS, GROUPS_BLOCKING, Step, WRITING};
use side::{End, Side};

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

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok()
}

/// What is there, in an order that both have.
fn dataset(side: &mut Side) -> Vec<String> {
    let mut found = Vec::new();
    for key in grammar::KEYS {
        let read = match &side.ask(&["TYPE", key]).text()[..] {
            "none" => continue,
            "string" => vec!["GET", key],
            "list" => vec!["LRANGE", key, "0", "-1"],
            "zset" => vec!["ZRANGE", key, "0", "-1", "WITHSCORES"],
            "stream" => vec!["XRANGE", key, "-", "+"],
            "hash" => vec!["HLEN", key],
            _ => vec!["SORT", key, "ALPHA"],
        };
        found.push(format!("{key}: {}", side::show(&side.ask(&read))));
    }
    found
}

/// Plays the steps that `next` draws to both servers.
///
/// # Errors
/// What they answer differently.
fn play(case: u64, ours: &mut Side, theirs: &mut Side, next: &Next) -> Result<(), String> {
    let mut seed = Seed::new(case);
    let mut history = format!("ALIKE_SEED={case}");
    for side in [&mut *ours, &mut *theirs] {
        side.begin(CLIENTS, &mut seed.clone());
    }
    for _ in 0..STEPS {
        let step = next(&mut seed, theirs);
        history.push_str(&format!("\n{step}"));
        let expected = theirs.play(&step, None).expect("redis-server answers");
        let found = ours.play(&step, Some(&expected));
        if found.as_ref() != Ok(&expected) {
            return Err(format!(
                "{history}\n  ours   {found:?}\n  redis  {expected:?}"
            ));
        }
    }
    let (left, there) = (dataset(ours), dataset(theirs));
    match left == there {
        true => Ok(()),
        false => Err(format!(
            "{history}\n  left here   {left:?}\n  left there  {there:?}"
        )),
    }
}

/// Draws the next step; it may look who waits.
type Next = dyn Fn(&mut Seed, &Side) -> Step;

/// Plays `count` cases with one shard, and with four.
fn compare(count: u64, end: End, next: &Next) {
    compare_with(&Redis::start(), &[], count, end, next);
}

/// The same against this Redis, of servers with these settings.
fn compare_with(redis: &Redis, args: &[&str], count: u64, end: End, next: &Next) {
    let first = number("ALIKE_SEED").unwrap_or(0);
    let count = number("ALIKE_CASES").unwrap_or(count);
    let play_all = |port: u16| {
        let (mut ours, mut theirs) = (Side::at(port, end), Side::at(redis.port(), end));
        let cases = first..first + count;
        let failures = cases.filter_map(|case| play(case, &mut ours, &mut theirs, next).err());
        let failures: Vec<String> = failures.take(FAILURES_MAX).collect();
        assert!(failures.is_empty(), "{}", failures.join("\n\n"));
    };
    // Redis against itself: what differs then is the test's own fault.
    match std::env::var_os("ALIKE_REDIS") {
        Some(_) => play_all(Redis::start().port()),
        None => { CORES.iter() }.for_each(|cores| play_all(Server::start(*cores, args).port())),
    }
}

/// Against Redis 7.2, whose blocked commands run again when they are woken, as ours do. In 7.0 a client is served
/// from the key that was written first, and a stream entry that is added and deleted wakes it with an empty reply.
fn compare_blocking(count: u64, vocabularies: &'static [&[&str]]) {
    let directory = tempfile::tempdir().unwrap();
    let Some(redis) = Redis::start_pinned("redis-7.2", directory.path(), &[]) else {
        return;
    };
    compare_with(&redis, &[], count, End::Blocked, &move |seed, side| {
        Step::draw(seed, side, vocabularies)
    });
}

fn compare_waiting(count: u64) {
    compare_blocking(count, &[WRITING, BLOCKING]);
}

fn compare_groups(count: u64) {
    compare_blocking(count, &[GROUPS, GROUPS_BLOCKING]);
}

fn compare_messages(count: u64) {
    compare(count, End::Pinged, &|seed, side| {
        Step::draw(seed, side, &[CHANNELS])
    });
}

fn compare_scripts(count: u64) {
    compare(count, End::Blocked, &|seed, _| lua::script(seed));
}

fn compare_eventual(count: u64) {
    let args = ["--eventual-databases", "0"];
    compare_with(
        &Redis::start(),
        &args,
        count,
        End::Blocked,
        &|seed, side| Step::draw(seed, side, &[EVENTUAL]),
    );
}

#[test]
fn eventual_databases_are_alike() {
    compare_eventual(CASES / 2);
}

#[test]
fn who_waits_is_served_alike() {
    compare_waiting(CASES);
}

#[test]
fn groups_of_streams_are_alike() {
    compare_groups(CASES);
}

#[test]
fn messages_are_alike() {
    compare_messages(CASES);
}

#[test]
fn scripts_are_alike() {
    compare_scripts(CASES);
}

#[test]
#[ignore = "takes minutes"]
fn eventual_databases_are_alike_at_length() {
    compare_eventual(CASES_LONG);
}

#[test]
#[ignore = "takes minutes"]
fn who_waits_is_served_alike_at_length() {
    compare_waiting(CASES_LONG);
}

#[test]
#[ignore = "takes minutes"]
fn groups_of_streams_are_alike_at_length() {
    compare_groups(CASES_LONG);
}

#[test]
#[ignore = "takes minutes"]
fn messages_are_alike_at_length() {
    compare_messages(CASES_LONG);
}

#[test]
#[ignore = "takes minutes"]
fn scripts_are_alike_at_length() {
    compare_scripts(CASES_LONG);
}
