//! Random JSON commands, and the limits that need values too large for a golden script.

use crate::base::limits::JSON_DEPTH_MAX;
use crate::catalog::version;
use crate::command::Rng;
use crate::command::families::keys::dump_payload_as;
use crate::data::rdb::RdbFormat;
use crate::data::value::{Json, ValueRef};

use super::grammar::{JSON_TEMPLATES, generate, with_args};
use super::replica::Replica;
use super::{Fixture, render};

fn run(fixture: &mut Fixture, words: &[&str]) -> String {
    let words = Vec::from_iter(words.iter().map(|word| word.as_bytes()));
    render::reply(&with_args(&words, |args| fixture.run(args)))
}

fn documents(fixture: &mut Fixture) -> String {
    run(fixture, &["JSON.MGET", "a", "b", "c", "ab", "abc", "$"])
}

#[test]
fn a_failed_command_changes_nothing_and_a_replica_follows_the_others() {
    let mut failures = 0;
    for seed in 0..60 {
        let (mut rng, mut replica) = (Rng::new(seed), Replica::new());
        let mut fixture = Fixture::with_shards(1 + seed as usize % 3);
        for _ in 0..150 {
            let before = documents(&mut fixture);
            let words = generate(&mut rng, JSON_TEMPLATES);
            let reply = run(
                &mut fixture,
                &Vec::from_iter(words.iter().map(String::as_str)),
            );
            replica.replay(
                &fixture,
                &Vec::from_iter(words.iter().cloned().map(Vec::from)),
            );
            if reply.starts_with('-') {
                failures += 1;
                assert!(fixture.changes.is_empty(), "{words:?}");
                assert_eq!(documents(&mut fixture), before, "{words:?}");
            }
        }
    }
    assert!((500..6000).contains(&failures), "{failures}");
}

#[test]
fn a_change_of_a_large_document_is_propagated_without_the_rest() {
    let (mut fixture, padding) = (Fixture::new(), "x".repeat(100_000));
    let document = format!(r#"{{"list":[{{"n":1}},{{"n":2}},3],"padding":"{padding}"}}"#);
    run(&mut fixture, &["JSON.SET", "a", "$", &document]);
    run(
        &mut fixture,
        &["JSON.NUMINCRBY", "a", "$..[?@.n>1].n", "0.5"],
    );
    let commands = Vec::from_iter(fixture.propagated.mutation_commands_at(0));
    let expected =
        b"*4\r\n$8\r\nJSON.SET\r\n$1\r\na\r\n$17\r\n$[\"list\"][1][\"n\"]\r\n$3\r\n2.5\r\n";
    assert_eq!(commands, [(0, &expected[..])]);
}

#[test]
fn no_update_nests_a_document_too_deeply() {
    let nested = |depth: usize| "[".repeat(depth) + &"]".repeat(depth);
    let (fits, too_deep) = (nested(JSON_DEPTH_MAX - 2), nested(JSON_DEPTH_MAX - 1));
    for command in [
        &["JSON.SET", "a", "$.list[0]"][..],
        &["JSON.SET", "a", "$.object.new"],
        &["JSON.MSET", "a", "$.list[0]"],
        &["JSON.MERGE", "a", "$.list[0]"],
        &["JSON.MERGE", "a", "$.object.new"],
        &["JSON.ARRAPPEND", "a", "$.list"],
        &["JSON.ARRINSERT", "a", "$.list", "0"],
    ] {
        let mut fixture = Fixture::new();
        run(
            &mut fixture,
            &["JSON.SET", "a", "$", r#"{"list":[0],"object":{}}"#],
        );
        let refused = run(&mut fixture, &[command, &[&too_deep]].concat());
        assert_eq!(refused, "-ERR recursion limit exceeded", "{command:?}");
        let accepted = run(&mut fixture, &[command, &[&fits]].concat());
        assert!(!accepted.starts_with('-'), "{command:?}");
    }
}

#[test]
fn a_value_for_many_places_is_refused_before_it_is_copied() {
    let mut fixture = Fixture::new();
    let lists = format!("[{}]", vec!["[]"; 6000].join(","));
    run(&mut fixture, &["JSON.SET", "a", "$", &lists]);
    let value = format!("\"{}\"", "x".repeat(100_000));
    for name in ["JSON.SET", "JSON.ARRAPPEND"] {
        let reply = run(&mut fixture, &[name, "a", "$[*]", &value]);
        assert_eq!(reply, "-ERR the document would exceed 512 MB");
    }
    run(&mut fixture, &["JSON.SET", "a", "$", &format!("[{value}]")]);
    let repeated = format!("$[{}]", vec!["0"; 20_000].join(","));
    for name in ["JSON.GET", "JSON.RESP"] {
        let reply = run(&mut fixture, &[name, "a", &repeated]);
        assert!(reply.starts_with("-ERR the path takes too many steps"));
    }
}

#[test]
fn restore_takes_a_document_from_cluster_version_4_on() {
    let document = Json::parse(b"[1]").unwrap();
    let payload = dump_payload_as(ValueRef::Json(&document), RdbFormat::Redis72);
    let replies = [version::THIRD, version::FOURTH].map(|version| {
        let mut fixture = Fixture::at_version(version);
        render::reply(&with_args(
            &[&b"RESTORE"[..], b"a", b"0", &payload],
            |args| fixture.run(args),
        ))
    });
    assert_eq!(replies, ["-ERR Bad data format", "+OK"]);
}

#[test]
fn small_requests_cannot_ask_for_huge_replies_or_growth() {
    let mut fixture = Fixture::new();
    let string = format!("\"{}\"", "x".repeat(1_000_000));
    let nested = "[".repeat(100) + &string + &"]".repeat(100);
    run(&mut fixture, &["JSON.SET", "a", "$", &nested]);
    let reply = run(&mut fixture, &["JSON.ARRPOP", "a", "$..*"]);
    assert!(reply.starts_with("-ERR the path takes too many steps"));
    assert!(fixture.changes.is_empty());
    let repeated = format!("$[{}]", ["0"; 15].join(","));
    let reply = run(&mut fixture, &["JSON.MGET", "a", &repeated]);
    assert!(reply.starts_with("[-ERR the path takes too many steps"));
    let (zeros, mut request) = (format!("[{}]", ["0"; 200].join(",")), vec!["JSON.MSET"]);
    for key in ["a", "b", "c"] {
        run(&mut fixture, &["JSON.SET", key, "$", &zeros]);
        request.extend([key, "$[*]", &string]);
    }
    let reply = run(&mut fixture, &request);
    assert_eq!(reply, "-ERR the command would add more than 512 MB");
}

#[test]
fn a_long_name_is_not_propagated_with_each_value_below_it() {
    let mut fixture = Fixture::new();
    let document = format!(
        r#"{{"{}":[{}]}}"#,
        "n".repeat(20_000),
        ["1"; 1000].join(",")
    );
    run(&mut fixture, &["JSON.SET", "a", "$", &document]);
    run(&mut fixture, &["JSON.SET", "a", "$.*[*]", "200"]);
    let commands = fixture.propagated.mutation_commands_at(0);
    assert!(commands.map(|(_, bytes)| bytes.len()).sum::<usize>() < 2 * document.len());
}

#[test]
fn every_number_of_a_dense_matrix_can_be_changed() {
    let mut fixture = Fixture::new();
    let row = format!("[{}]", ["1"; 1500].join(","));
    let matrix = format!("[{}]", [&row[..]; 80].join(","));
    run(&mut fixture, &["JSON.SET", "a", "$", &matrix]);
    assert_eq!(
        run(&mut fixture, &["JSON.MSET", "a", "$[*][*]", "2"]),
        "+OK"
    );
    assert_eq!(
        run(&mut fixture, &["JSON.GET", "a", "$[?@[-1]!=2]"]),
        "\"[]\""
    );
}
