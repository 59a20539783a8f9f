//! Tests of the model: it must reject these histories, and accept their closest correct neighbours.

use std::time::{Duration, Instant};

use crate::model::workload::{FAILING_SCRIPT, STOPPED_SCRIPT};
use crate::model::{Coverage, History, Operation, Reply};

/// Parses a reply as it is displayed. Arrays do not nest.
fn parse_reply(text: &str) -> Reply {
    match text.split_at(1) {
        ("n", "il") => Reply::Nil,
        (":", number) => Reply::Int(number.parse().unwrap()),
        ("-", error) => Reply::Error(error.into()),
        ("[", rest) => Reply::Array(rest.split_terminator([' ', ']']).map(parse_reply).collect()),
        _ => Reply::text(text),
    }
}

/// Each connection sends one pipeline at the given second, and has its replies a second later. A pipeline reads
/// `command -> reply | MULTI; command; EXEC -> reply`.
fn history(pipelines: &[(u64, &str)]) -> History {
    let start = Instant::now();
    let record = |(second, pipeline): &(u64, &str)| {
        let sent = start + Duration::from_secs(*second);
        Vec::from_iter(pipeline.split(" | ").map(|operation| {
            let (lines, reply) = operation.split_once(" -> ").unwrap();
            Operation {
                lines: lines.split("; ").map(String::from).collect(),
                reply: parse_reply(reply),
                sent,
                answered: sent + Duration::from_secs(1),
            }
        }))
    };
    History {
        connections: pipelines.iter().map(record).collect(),
        ..History::default()
    }
}

fn passes(history: &History) -> bool {
    history.check(&mut Coverage::default()).is_ok()
}

/// After `context`, the pipeline `right` must pass and `wrong` must fail.
#[track_caller]
fn expect(context: &[(u64, &str)], right: (u64, &str), wrong: (u64, &str)) {
    let with = |last| passes(&history(&[context, &[last]].concat()));
    assert!(with(right), "rejected: {right:?}");
    assert!(!with(wrong), "accepted: {wrong:?}");
}

#[test]
fn reads_may_miss_concurrent_writes_but_not_go_back() {
    let writer = [(0, "SET data 1 -> OK | SET flag 1 -> OK")];
    let early = "GET flag -> nil | GET data -> 1";
    expect(&writer, (0, early), (2, early));
    expect(&writer, (0, early), (0, "GET flag -> 1 | GET data -> nil"));
}

#[test]
fn a_watch_sees_each_change_after_it_and_no_other() {
    let aborted = "WATCH k -> OK | GET k -> nil | MULTI; GET k; EXEC -> nil";
    let missed = "WATCH k -> OK | GET k -> nil | MULTI; GET k; EXEC -> [1]";
    expect(&[(0, "SET k 1 -> OK")], (0, aborted), (0, missed));
    let neighbour = [(0, "RPUSH {k}list 1 -> :1 | LPOP {k}list -> 1")];
    let committed = "WATCH k -> OK | MULTI; GET k; EXEC -> [nil]";
    expect(&neighbour, (0, committed), (0, aborted));
    let expired = "WATCH k -> OK | GET k -> 1 | MULTI; GET k; EXEC";
    expect(
        &[(0, "SET k 1 PX 5 -> OK")],
        (0, &format!("{expired} -> nil")),
        (0, &format!("{expired} -> [nil]")),
    );
}

#[test]
fn a_flush_is_atomic() {
    let writers = [(0, "MSET a 1 b 1 -> OK"), (0, "FLUSHALL -> OK")];
    let half = (2, "MGET a b -> [1 nil]");
    expect(&writers, (2, "MGET a b -> [1 1]"), half);
}

#[test]
fn only_a_stopped_script_is_undone() {
    let (old, new) = ((2, "GET k -> nil"), (2, "GET k -> 1"));
    let stopped = format!("EVAL {STOPPED_SCRIPT} 1 k 1 -> -ERR not allowed");
    expect(&[(0, &stopped)], old, new);
    let failed = format!("EVAL {FAILING_SCRIPT} 1 k 1 -> -OWN error");
    expect(&[(0, &failed)], new, old);
}

#[test]
fn a_key_expires_on_time_and_for_good() {
    let (alive, gone) = ("GET k -> 1", "GET k -> nil");
    let writer = [(0, "SET k 1 PX 10000 -> OK")];
    expect(&writer, (2, alive), (2, gone));
    expect(&writer, (20, gone), (20, alive));
    let back = format!("{gone} | {alive}");
    expect(&writer, (10, &format!("{alive} | {gone}")), (10, &back));
    let renewal = [writer[0], (10, "PEXPIRE k 1000000 -> :1")];
    expect(&renewal, (10, alive), (10, gone));
}

#[test]
fn an_expiry_does_not_overtake_the_writes_of_a_lock_s_owner() {
    let owner = [
        (0, "SET lock 1 PX 2000 -> OK"),
        (2, "SET data 1 -> OK | DEL lock -> :1"),
    ];
    let overtaken = (2, "MGET lock data -> [nil nil]");
    expect(&owner, (2, "MGET lock data -> [nil 1]"), overtaken);
}

#[test]
fn an_acknowledged_change_of_a_user_holds() {
    let (permitted, denied) = ("GETSET k 1 -> nil", "GETSET k 1 -> -NOPERM");
    let changes = [
        (2, "ACL SETUSER u -getset -> OK"),
        (6, "ACL SETUSER u +getset -> OK"),
    ];
    expect(&changes, (0, permitted), (0, denied));
    expect(&changes, (2, permitted), (4, permitted));
    expect(&changes, (6, denied), (8, denied));
    expect(
        &[changes[0], (6, "GET k -> 1")],
        (2, permitted),
        (2, denied),
    );
    let own = |last| format!("ACL SETUSER u -getset -> OK | {last}");
    expect(&[], (0, &own(denied)), (0, &own(permitted)));
}

#[test]
fn a_refused_write_never_runs_and_an_uncertain_one_at_most_once() {
    let (old, new) = ((4, "GET k -> nil"), (4, "GET k -> 1"));
    expect(&[(0, "SET k 1 -> -CLUSTERDOWN")], old, new);
    let uncertain = [(2, "SET k 1 -> -UNCERTAIN | RPUSH l 1 -> -UNCERTAIN")];
    expect(&uncertain, old, (0, new.1));
    let late = (4, "GET k -> nil | GET k -> 1");
    expect(&uncertain, late, (4, "GET k -> 1 | GET k -> nil"));
    let second_only = (4, "LLEN l -> :1 | GET k -> nil");
    expect(&uncertain, second_only, (4, "LLEN l -> :2"));
}

#[test]
fn messages_have_the_order_of_their_transactions() {
    let is_serial = |messages: &[&str], may_lack_messages| {
        passes(&History {
            messages: messages.iter().map(ToString::to_string).collect(),
            may_lack_messages,
            ..history(&[
                (0, "MULTI; SET k 1 GET; PUBLISH c 1; EXEC -> [nil :1]"),
                (0, "MULTI; SET k 2 GET; PUBLISH c 2; EXEC -> [1 :1]"),
            ])
        })
    };
    assert!(is_serial(&["1", "2"], false) && is_serial(&["1"], true));
    assert!(!is_serial(&["1"], false));
    for wrong in [&["2", "1"][..], &["2"], &["1", "2", "3"]] {
        assert!(!is_serial(wrong, true), "{wrong:?}");
    }
}
