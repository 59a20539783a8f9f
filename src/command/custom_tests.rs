//! Tests of custom commands that need no node. `shard/tests/same_log/` runs them on several shards.

use crate::command::golden::Fixture;
use crate::command::golden::grammar::with_line_args;
use crate::command::{EXEC_ID, by_id, encode_watched_keys, single_slot};
use crate::net::resp::OwnedArgs;

use super::*;

fn run_line(fixture: &mut Fixture, line: &str) -> String {
    let reply = with_line_args(line, |args| fixture.run(args));
    String::from_utf8_lossy(&reply).replace("\r\n", " ")
}

/// Runs a command from a script that may write.
fn run_in_script(fixture: &mut Fixture, line: &str) -> String {
    run_line(
        fixture,
        &format!("EVAL return(redis.call(unpack(ARGV))) 0 {line}"),
    )
}

#[test]
fn only_a_command_with_a_required_single_key_has_a_slot() {
    for (line, has_slot) in [
        ("write.single a", true),
        ("read.single a b", true),
        ("write.optional", false),
        ("read.optional", false),
        ("write.keyless a", false),
        ("read.keyless", false),
    ] {
        let words = OwnedArgs::new(line.split(' '));
        let spec = table::by_name(words.args().get(0)).unwrap();
        let slot = single_slot(&Default::default(), spec, words.args());
        assert_eq!(slot.is_some(), has_slot, "{line}");
    }
}

#[test]
fn a_script_can_call_every_shape_with_any_number_of_arguments() {
    for version in version::FIRST..=version::NEWEST {
        for spec in specs() {
            for count in 0..5 {
                let line = format!("{}{}", spec.name, " key".repeat(count));
                let reply = run_in_script(&mut Fixture::at_version(version), &line);
                let start = match spec.arity_matches(1 + count) {
                    true => "*",
                    false => "-ERR Wrong number of args",
                };
                assert!(reply.starts_with(start), "{version}, {line}: {reply}");
            }
        }
    }
}

#[test]
fn a_writing_script_sees_no_access_clock_through_a_custom_command_from_version_5_on() {
    for (version, expected) in [
        (version::FOURTH, ":0"),
        (version::FIFTH, "-ERR the reply depends on the node"),
    ] {
        let mut fixture = Fixture::at_version(version);
        let policy = [("maxmemory-policy".into(), "allkeys-lru".into())];
        let change = crate::catalog::CatalogChange::from_settings(&policy);
        let catalog = std::sync::Arc::make_mut(&mut fixture.catalog);
        catalog.apply_change(change).unwrap();
        run_line(&mut fixture, "SET a 1");
        for name in ["read.keyless", "write.keyless"] {
            let line = format!("{name} -- OBJECT IDLETIME a");
            let reply = run_in_script(&mut fixture, &line);
            assert!(reply.contains(expected), "{version}, {name}: {reply}");
            let reply = run_line(&mut fixture, &line);
            assert!(reply.ends_with(":0 "), "{version}, {name}: {reply}");
        }
    }
}

#[test]
fn command_info_reports_an_open_key_range_as_negative_from_version_5_on() {
    for (version, range) in [
        (version::FOURTH, " :1 :2147483647 :1 "),
        (version::FIFTH, " :1 :-1 :1 "),
    ] {
        let reply = run_in_script(&mut Fixture::at_version(version), "COMMAND INFO read.open");
        assert!(reply.contains(range), "{version}: {reply}");
    }
}

#[test]
fn a_transaction_needs_its_custom_writes_but_not_its_reads() {
    for (id, name, expected) in [
        (WRITE_PLACEHOLDER_ID, "missing", Some("missing")),
        (WRITE_PLACEHOLDER_ID, "write.keyless", None),
        (READ_PLACEHOLDER_ID, "missing", None),
    ] {
        let (mut queued, mut bytes) = (Vec::new(), Vec::new());
        let slot = mutation::NO_SINGLE_SLOT;
        mutation::write_slices(&mut queued, id, slot, 0, &[name.as_bytes()]);
        let arguments = [&encode_watched_keys(&[])[..], &queued];
        mutation::write_slices(&mut bytes, EXEC_ID, slot, 0, &arguments);
        let (spec, header) = (
            by_id(EXEC_ID).unwrap(),
            mutation::parse_header(&bytes).unwrap(),
        );
        let found = unregistered_name(&Catalog::default(), spec, header, &bytes, &mut Vec::new());
        assert_eq!(found.as_deref(), expected);
        if expected.is_none() {
            let words = OwnedArgs::new([&b"__exec"[..], arguments[0], arguments[1]]);
            let reply = Fixture::new().run(words.args());
            let has_failed = reply.starts_with(b"*1\r\n-ERR this node has not registered");
            assert_eq!(has_failed, name == "missing", "{}", reply.escape_ascii());
        }
    }
}
