use crate::catalog::{Attempt, Catalog, CatalogChange};
use crate::command::golden::Fixture;
use crate::command::{EXEC_ID, by_id, mutation, resolve};
use crate::net::resp::{Args, OwnedArgs, Span};

use super::*;

/// The group 0 or 8192 of two. The key `b` belongs to the first, and `a` to the second.
fn group(id: u16) -> Fixture {
    let mut fixture = Fixture::with_shards(3);
    fixture.run_line("__release 8192");
    if id > 0 {
        fixture.run_line("__acquire 8192");
    }
    assert_eq!(fixture.catalog.group_id(), id);
    fixture
}

fn attempt(number: u8, epoch: u64) -> Attempt {
    Attempt {
        id: [number; _],
        epoch,
        timeout_ms: 1000,
        is_resp3: true,
        is_only_if_absent: false,
        is_revocable: false,
        participants: vec![0],
        decider: 8192,
    }
}

/// Runs a step as the log carries it, after a round trip of the catalog through its checkpoint encoding.
fn run(fixture: &mut Fixture, id: u16, arguments: &[&[u8]]) -> String {
    fixture.catalog = Catalog::from_bytes(fixture.catalog.as_bytes())
        .unwrap()
        .into();
    let (mut bytes, mut spans) = (Vec::new(), Vec::new());
    mutation::write_slices(&mut bytes, id, mutation::NO_SINGLE_SLOT, 0, arguments);
    mutation::parse_args(&bytes, mutation::parse_header(&bytes).unwrap(), &mut spans).unwrap();
    let start = bytes.len() as u32;
    bytes.extend(by_id(id).unwrap().name.bytes());
    spans[0] = Span {
        start,
        end: bytes.len() as u32,
    };
    String::from_utf8(fixture.run(Args::new(&bytes, &spans))).unwrap()
}

fn encode(line: &str) -> Vec<u8> {
    let (words, mut command) = (OwnedArgs::new(line.split(' ')), Vec::new());
    mutation::write(
        &mut command,
        resolve(words.args()).unwrap().id,
        mutation::NO_SINGLE_SLOT,
        0,
        words.args(),
    );
    command
}

fn run_part(fixture: &mut Fixture, id: u16, attempt: &Attempt, line: &str) -> String {
    run(fixture, id, &[&attempt.to_bytes(), b"", &encode(line)])
}

#[test]
fn the_layout_of_an_attempt_is_fixed() {
    let bytes = attempt(b'i', 7).to_bytes();
    assert_eq!(
        bytes,
        b"iiiiiiiiiiiiiiii\x07\0\0\0\0\0\0\0\xE8\x03\0\0\0\0\0\0\x01\x02\0\0\0\0\x20"
    );
    assert_eq!(Attempt::take(&mut &bytes[..]), Some(attempt(b'i', 7)));
    assert!((0..bytes.len()).all(|length| Attempt::take(&mut &bytes[..length]).is_none()));
}

#[test]
fn a_part_runs_once_and_at_the_time_of_its_lock() {
    let (mut fixture, first) = (group(0), attempt(1, 0));
    fixture.run_line("SET b 5 PX 10");
    assert_eq!(
        run_part(&mut fixture, PREPARE_ID, &first, "INCR b"),
        "+OK\r\n"
    );
    assert_eq!(
        run_part(&mut fixture, PREPARE_ID, &attempt(2, 0), "INCR {b}x"),
        "L"
    );
    assert_eq!(
        run_part(&mut fixture, PREPARE_ID, &attempt(2, 0), "INCR a"),
        "M"
    );
    fixture.now_ms += 1000;
    for expected in ["*1\r\n:6\r\n", "*-1\r\n"] {
        assert_eq!(run(&mut fixture, FINISH_ID, &[&first.id, &[1]]), expected);
    }
    assert!(fixture.catalog.locked_slots().is_none());
}

#[test]
fn the_first_decision_stands_even_when_an_abort_is_forgotten() {
    let (mut fixture, committed, aborted) = (group(8192), attempt(1, 0), attempt(2, 0));
    assert_eq!(
        run_part(&mut fixture, DECIDE_ID, &committed, "INCR a"),
        "*1\r\n:1\r\n"
    );
    assert_eq!(
        run(
            &mut fixture,
            RESOLVE_ID,
            &[&committed.to_bytes(), &aborted.to_bytes()]
        ),
        "$2\r\n\x01\0\r\n"
    );
    assert_eq!(
        run_part(&mut fixture, DECIDE_ID, &aborted, "INCR a"),
        ":0\r\n"
    );
    run(
        &mut fixture,
        FORGET_ID,
        &[[committed.id, aborted.id].as_flattened()],
    );
    assert_eq!(fixture.catalog.decisions().count(), 0);
    assert_eq!(
        run_part(&mut fixture, DECIDE_ID, &aborted, "INCR a"),
        ":1\r\n"
    );
    assert_eq!(
        run_part(&mut fixture, DECIDE_ID, &attempt(3, 1), "INCR a"),
        "*1\r\n:2\r\n"
    );
}

#[test]
fn a_locked_slot_does_not_pause_and_a_new_group_inherits_no_lock() {
    let mut fixture = group(0);
    run_part(&mut fixture, PREPARE_ID, &attempt(1, 0), "INCR b");
    for line in [
        "__move begin 1 8192 0-4000",
        "__move restart 1 7 first",
        "__move pause 7",
    ] {
        fixture.run_line(line);
    }
    assert!(
        fixture.catalog.outgoing_move().is_some() && fixture.catalog.active_slots().contains(3300)
    );
    fixture.run_line("__freeze 4096 1");
    assert!(fixture.catalog.is_locked(3300));
    fixture.run_line("__await 4096 1");
    assert!(fixture.catalog.locked_slots().is_none());
}

#[test]
fn only_reads_of_declared_keys_run_without_locks() {
    for (line, expected) in [
        ("MGET a b", true),
        ("DEL a b", false),
        ("EVAL_RO x 1 a", false),
        ("SORT_RO a BY {a}*", false),
    ] {
        let mut request = Vec::new();
        mutation::write_slices(
            &mut request,
            EXEC_ID,
            mutation::NO_SINGLE_SLOT,
            0,
            &[b"", &encode("GET b"), &encode(line)],
        );
        let division = Division::new(&request, &|slot| slot & 8192, 8192).unwrap();
        assert_eq!(
            (division.parts.len(), division.is_plain_read),
            (2, expected),
            "{line}"
        );
    }
}

#[test]
fn a_group_whose_functions_are_not_the_coordinators_has_the_attempt_repeated() {
    let library = |result: u8| {
        format!("#!lua name=l\nredis.register_function('f', function() return {result} end)")
    };
    let load = |fixture: &mut Fixture, result| {
        fixture.run(OwnedArgs::new(["FUNCTION", "LOAD", "REPLACE", &library(result)]).args());
    };
    let mut coordinator = group(0);
    load(&mut coordinator, 2);
    for (group_id, step, key, accepted) in [
        (0, PREPARE_ID, "b", "+OK\r\n"),
        (8192, DECIDE_ID, "a", "*1\r\n:2\r\n"),
    ] {
        let (mut fixture, call) = (group(group_id), encode(&format!("FCALL f 1 {key}")));
        let mut catalog = Catalog::clone(&fixture.catalog);
        let upgrade = CatalogChange::default().with_version(version::FOURTH);
        catalog.apply_change(upgrade).unwrap();
        fixture.catalog = catalog.into();
        let division = Division::new(&call, &|_| group_id, group_id).unwrap();
        let fingerprint = division.parts[&group_id].script_fingerprint(&coordinator.catalog);
        let head = StepHead::encode(&attempt(1, 0), fingerprint, &[]);
        for (result, expected) in [(1, "M"), (2, accepted)] {
            load(&mut fixture, result);
            assert_eq!(run(&mut fixture, step, &[&head, b"", &call]), expected);
        }
    }
}
