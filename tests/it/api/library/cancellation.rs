//! Futures that are dropped before they resolve.

use std::iter::repeat_n;
use std::task::Poll;

use quorate::{Error, Node, Reply, Session};

use super::{builder, poll_once, run, start, start_pair, stop_all};
use crate::kit::eventually;

fn on(session: &Session, line: &str) -> Result<Reply, Error> {
    session.execute(line.split(' ')).wait()
}

fn is_aborted(result: &Result<Reply, Error>) -> bool {
    matches!(result, Err(Error::Command(text)) if text.starts_with("EXECABORT"))
}

/// When a call is dropped.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Stage {
    /// Behind more calls than the core takes from the session's queue.
    Queued,
    AtOnce,
    /// After the core has dispatched it.
    Dispatched,
}

/// Sends `line`, and drops it at `stage`.
fn cancel(node: &Node, session: &Session, line: &str, stage: Stage) {
    let mut ahead = session.execute_all(repeat_n(
        ["PING"],
        if stage == Stage::Queued { 3000 } else { 0 },
    ));
    let is_done = poll_once(&mut ahead).is_ready();
    let mut call = session.execute(line.split(' '));
    assert!(poll_once(&mut call).is_pending());
    if stage == Stage::Dispatched {
        on(session, "PING").unwrap();
        run(node, "PING");
    }
    drop(call);
    if !is_done {
        ahead.wait();
    }
}

fn check_each_step_of_a_transaction(node: &Node) {
    let steps = ["WATCH w", "MULTI", "INCR a", "INCR b", "EXEC"];
    for stage in [Stage::Queued, Stage::AtOnce, Stage::Dispatched] {
        for dropped in 1..steps.len() {
            for goes_on in [false, true] {
                let (session, case) = (node.session(), format!("{stage:?} {dropped} {goes_on}"));
                run(node, "DEL a b later");
                steps[..dropped]
                    .iter()
                    .for_each(|line| drop(on(&session, line).unwrap()));
                cancel(node, &session, steps[dropped], stage);
                let rest = &steps[dropped + 1..];
                if goes_on {
                    assert!(
                        rest.iter().all(|line| is_aborted(&on(&session, line))),
                        "{case}"
                    );
                } else if !rest.is_empty() {
                    assert!(is_aborted(&on(&session, "SET later 1")), "{case}");
                    assert!(on(&session, "DISCARD").unwrap().is_ok(), "{case}");
                }
                assert_eq!(on(&session, "INCR later"), Ok(Reply::Int(1)), "{case}");
                let count = on(&session, "EXISTS a b").unwrap().as_int().unwrap();
                assert!(
                    count == 0 || count == 2 && rest.is_empty(),
                    "{case}: {count}"
                );
                // Nothing is watched any more.
                run(node, "INCR w");
                let replies = session.execute_all([&["MULTI"][..], &["INCR", "later"], &["EXEC"]]);
                assert_eq!(
                    replies.wait()[2],
                    Ok(Reply::Array(vec![Reply::Int(2)])),
                    "{case}"
                );
            }
        }
    }
}

#[test]
fn a_transaction_that_is_dropped_at_any_step_runs_whole_or_not_at_all() {
    let folder = tempfile::tempdir().unwrap();
    let nodes = start_pair(folder.path(), |builder| builder);
    nodes.iter().for_each(check_each_step_of_a_transaction);
    stop_all(nodes);
}

#[test]
fn a_cancelled_transaction_can_start_again() {
    let folder = tempfile::tempdir().unwrap();
    let node = start(builder(folder.path(), 1));
    let session = node.session();
    for (count, restart) in (1..).zip([&["MULTI"][..], &["WATCH a", "MULTI"], &["RESET", "MULTI"]])
    {
        on(&session, "MULTI").unwrap();
        on(&session, "INCRBY a 100").unwrap();
        cancel(&node, &session, "INCRBY a 100", Stage::Dispatched);
        for line in restart.iter().chain(&["INCR a"]) {
            on(&session, line).unwrap();
        }
        assert_eq!(
            on(&session, "EXEC"),
            Ok(Reply::Array(vec![Reply::Int(count)]))
        );
    }
    // A call from before the transaction is no part of it.
    let mut earlier = session.execute(["GET", "a"]);
    assert!(poll_once(&mut earlier).is_pending());
    on(&session, "MULTI").unwrap();
    drop(earlier);
    on(&session, "INCR a").unwrap();
    assert_eq!(on(&session, "EXEC"), Ok(Reply::Array(vec![Reply::Int(4)])));
    stop_all([node]);
}

#[test]
fn a_dropped_batch_leaves_no_transaction_open_and_no_database_selected() {
    let folder = tempfile::tempdir().unwrap();
    let node = start(builder(folder.path(), 3));
    for (first, last) in [("MULTI", "EXEC"), ("SELECT 1", "SELECT 0")] {
        for (length, pause) in [(10, 0), (3000, 0), (3000, 2), (30_000, 5)] {
            let session = node.session();
            run(&node, "FLUSHALL");
            let lines = [first]
                .into_iter()
                .chain(repeat_n("INCR n", length))
                .chain([last]);
            let mut batch = session.execute_all(lines.map(|line| line.split(' ')));
            let _ = poll_once(&mut batch);
            // Each round trip lets the core take more of the batch.
            (0..pause).for_each(|_| drop(run(&node, "PING")));
            drop(batch);
            assert!(on(&session, "SET later 1").unwrap().is_ok());
            assert_eq!(run(&node, "EXISTS later"), Reply::Int(1));
            let count = run(&node, "GET n").as_int();
            assert!(
                count.is_none_or(|count| count == length as i64),
                "{count:?}"
            );
        }
    }
    stop_all([node]);
}

#[test]
fn a_postponed_call_holds_up_no_other() {
    let folder = tempfile::tempdir().unwrap();
    let node = start(builder(folder.path(), 1));
    run(&node, "CLIENT PAUSE 600000 WRITE");
    let mut writes = [(); 2].map(|()| node.execute(["INCR", "n"]));
    assert!(writes.iter_mut().all(|one| poll_once(one).is_pending()));
    let mut read = node.execute(["EXISTS", "n"]);
    eventually("the read is answered", || {
        poll_once(&mut read) == Poll::Ready(Ok(Reply::Int(0)))
    });
    run(&node, "CLIENT UNPAUSE");
    assert!(writes.into_iter().all(|one| one.wait().is_ok()));
    assert_eq!(run(&node, "INCR n"), Reply::Int(3));
    stop_all([node]);
}

#[test]
fn a_transaction_that_is_dropped_during_a_pause_does_not_run_afterwards() {
    let folder = tempfile::tempdir().unwrap();
    let node = start(builder(folder.path(), 1));
    let (session, operator) = (node.session(), node.session());
    on(&session, "MULTI").unwrap();
    on(&session, "INCR n").unwrap();
    on(&operator, "CLIENT PAUSE 600000 WRITE").unwrap();
    let mut exec = session.execute(["EXEC"]);
    assert!(poll_once(&mut exec).is_pending());
    on(&operator, "PING").unwrap();
    drop(exec);
    on(&operator, "CLIENT UNPAUSE").unwrap();
    assert_eq!(on(&session, "INCR n"), Ok(Reply::Int(1)));
    stop_all([node]);
}

#[test]
fn an_update_that_is_dropped_or_no_longer_polled_holds_up_no_other() {
    let folder = tempfile::tempdir().unwrap();
    let node = start(builder(folder.path(), 3));
    let map = node.map::<u32, (u32, u32)>("counts");
    for polls in 1..5 {
        for is_dropped in [false, true] {
            map.clear().wait().unwrap();
            let mut slow = map.update(&0, |found| {
                found
                    .or(Some((0, 0)))
                    .map(|(slow, other)| (slow + 1, other))
            });
            let is_done = (0..polls).any(|_| {
                run(&node, "SET round trip");
                poll_once(&mut slow).is_ready()
            });
            let slow = (!is_dropped && !is_done).then_some(slow);
            let other = map.update(&0, |found| {
                found
                    .or(Some((0, 0)))
                    .map(|(slow, other)| (slow, other + 1))
            });
            other.wait().unwrap();
            let has_run = is_done || slow.is_some_and(|slow| slow.wait().is_ok());
            let (slow, other) = map.get(&0).wait().unwrap().unwrap();
            assert!(
                other == 1 && (u32::from(has_run)..=1).contains(&slow),
                "{slow} {other}"
            );
        }
    }
    stop_all([node]);
}

#[test]
fn a_dropped_subscription_is_closed_even_before_it_is_confirmed() {
    let folder = tempfile::tempdir().unwrap();
    let node = start(builder(folder.path(), 1));
    let mut pending = node.subscribe(["news"]);
    drop((poll_once(&mut pending), pending));
    drop(node.subscribe(["news"]).wait().unwrap());
    eventually("nobody is subscribed", || {
        run(&node, "PUBLISH news hello") == Reply::Int(0)
    });
    stop_all([node]);
}

#[test]
fn a_call_that_the_library_refuses_fails_its_transaction() {
    let folder = tempfile::tempdir().unwrap();
    let node = start(builder(folder.path(), 3));
    let session = node.session();
    let lines = [
        "MULTI",
        "SET a 1",
        "SUBSCRIBE news",
        "SET b 1",
        "EXEC",
        "EXISTS a b",
    ];
    let replies = session
        .execute_all(lines.map(|line| line.split(' ')))
        .wait();
    assert!(
        replies[2].is_err() && is_aborted(&replies[4]),
        "{replies:?}"
    );
    assert_eq!(replies[5], Ok(Reply::Int(0)));
    stop_all([node]);
}

#[test]
fn a_transaction_is_discarded_if_a_call_is_dropped_unsent_or_its_exec_is_malformed() {
    let folder = tempfile::tempdir().unwrap();
    let node = start(builder(folder.path(), 3));
    let session = node.session();
    let begin = || ["MULTI", "INCR a"].map(|line| on(&session, line).unwrap());
    begin();
    drop(session.execute(["DECR", "b"]));
    assert!(is_aborted(&on(&session, "EXEC")));
    begin();
    drop(session.execute(["EXEC"]));
    assert!(is_aborted(&on(&session, "SET b 1")));
    begin();
    let exec = session
        .execute(["EXEC"])
        .once("receipt", std::time::Duration::ZERO);
    assert!(exec.wait().is_err());
    assert_eq!(on(&session, "EXISTS a b"), Ok(Reply::Int(0)));
    stop_all([node]);
}

#[test]
fn a_dropped_blocking_pop_fails_no_later_write() {
    let folder = tempfile::tempdir().unwrap();
    let node = start(builder(folder.path(), 3));
    let session = node.session();
    node.execute_all(repeat_n(["RPUSH", "jobs", "job"], 500))
        .wait();
    for count in 1..=500 {
        let mut pop = session.execute(["BLPOP", "jobs", "0"]);
        assert!(poll_once(&mut pop).is_pending());
        // The drop meets the pop at every stage.
        std::thread::sleep(std::time::Duration::from_micros(count as u64 % 100 * 5));
        drop(pop);
        assert_eq!(on(&session, "INCR n"), Ok(Reply::Int(count)));
    }
    eventually("all jobs are back", || {
        run(&node, "LLEN jobs") == Reply::Int(500)
    });
    stop_all([node]);
}
