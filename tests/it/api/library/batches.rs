//! Batches, whose plain commands share a call.

use std::iter::repeat_n;

use quorate::{Error, Node, Reply};

use super::{builder, poll_once, run, start, start_pair, stop_all};
use crate::kit::eventually;

fn words(line: &str) -> Vec<String> {
    line.split(' ').map(String::from).collect()
}

fn check_results_by_position(node: &Node) {
    run(node, "FLUSHALL");
    let large = "x".repeat(100_000);
    let value = |n: usize| format!("{n}{}", if n.is_multiple_of(50) { &large } else { "" });
    let sets = (0..5000).map(|n| ["SET".into(), format!("k{n}"), value(n)]);
    let replies = node.execute_all(sets).wait();
    assert!(replies.iter().all(|one| one.as_ref().unwrap().is_ok()));
    let line = |n: usize| match n % 7 {
        1 => words(&format!("LLEN k{n}")),
        2 => words(&format!("EXISTS k{n} k{} absent", n - 1)),
        3 if n.is_multiple_of(5) => words(&format!("ECHO {}", value(n))),
        4 if n.is_multiple_of(5) => words("NOSUCH command"),
        5 if n.is_multiple_of(5) => Vec::new(),
        _ => words(&format!("GET k{n}")),
    };
    let lines = || (0..5000).map(line);
    for batch in [
        node.execute_all(lines()),
        node.session().execute_all(lines()),
    ] {
        let replies = batch.wait();
        assert_eq!(replies.len(), 5000);
        for (n, reply) in replies.into_iter().enumerate() {
            let code = reply.map_err(|error| words(error.text()).remove(0));
            let expected = match line(n).first().map(String::as_str) {
                Some("LLEN") => Err("WRONGTYPE".into()),
                Some("EXISTS") => Ok(Reply::Int(2)),
                Some("NOSUCH") | None => Err("ERR".into()),
                _ => Ok(Reply::Bytes(value(n).into())),
            };
            assert!(code == expected, "{n}: {:.80}", format!("{code:?}"));
        }
    }
}

#[test]
fn every_command_of_a_large_mixed_batch_gets_its_own_result() {
    let folder = tempfile::tempdir().unwrap();
    let nodes = start_pair(folder.path(), |builder| builder);
    nodes.iter().for_each(check_results_by_position);
    stop_all(nodes);
}

#[test]
fn a_batch_of_a_session_runs_in_order() {
    let folder = tempfile::tempdir().unwrap();
    let nodes = start_pair(folder.path(), |builder| builder);
    for node in &nodes {
        run(node, "FLUSHALL");
        let round = [
            "INCR a", "GET a", "SELECT 1", "INCR a", "INCR b", "SELECT 0",
        ];
        let lines = repeat_n(round, 300).flatten().map(words);
        let replies = node.session().execute_all(lines).wait();
        for (count, replies) in (1..).zip(replies.chunks(round.len())) {
            let numbers = replies
                .iter()
                .filter_map(|one| one.as_ref().unwrap().as_int());
            assert_eq!(Vec::from_iter(numbers), [count; 4]);
        }
    }
    stop_all(nodes);
}

#[test]
fn a_blocked_command_holds_up_no_other_of_its_batch() {
    let folder = tempfile::tempdir().unwrap();
    let node = start(builder(folder.path(), 1));
    let lines = ["SET a 1", "BLPOP jobs 0", "RPUSH jobs one", "SET b 1"];
    let replies = node.execute_all(lines.map(words)).wait();
    assert_eq!(
        replies[1].as_ref().unwrap().items()[1].as_str(),
        Some("one")
    );
    stop_all([node]);
}

#[test]
fn the_pops_of_a_dropped_batch_go_back_and_those_of_an_awaited_one_do_not() {
    let folder = tempfile::tempdir().unwrap();
    let node = start(builder(folder.path(), 3));
    node.execute_all(repeat_n(["RPUSH", "jobs", "job"], 100))
        .wait();
    let pops = || node.execute_all(repeat_n(["LPOP", "jobs"], 100));
    let has_length = |length| run(&node, "LLEN jobs") == Reply::Int(length);
    let mut batch = pops();
    assert!(poll_once(&mut batch).is_pending());
    eventually("the elements are popped", || has_length(0));
    drop(batch);
    eventually("the elements are back", || has_length(100));
    let popped = pops().wait();
    assert!(
        popped
            .iter()
            .all(|one| one.as_ref().unwrap().as_str() == Some("job"))
    );
    stop_all([node]);
    let node = start(builder(folder.path(), 3));
    assert_eq!(run(&node, "LLEN jobs"), Reply::Int(0));
    stop_all([node]);
}

#[test]
fn a_batch_that_a_stop_interrupts_tells_which_commands_have_run() {
    let folder = tempfile::tempdir().unwrap();
    let node = start(builder(folder.path(), 1));
    run(&node, "CLIENT PAUSE 600000 WRITE");
    let mut batch = node.execute_all(["GET a", "EXISTS a", "SET a 1", "GET a"].map(words));
    assert!(poll_once(&mut batch).is_pending());
    run(&node, "PING");
    stop_all([node]);
    let replies = batch.wait();
    assert_eq!(replies[..2], [Ok(Reply::Nil), Ok(Reply::Int(0))]);
    assert!(
        matches!(
            replies[2..],
            [Err(Error::Stopped(_)), Err(Error::Stopped(_))]
        ),
        "{replies:?}"
    );
}
