//! `WATCH` across flushes, and of the same key twice.

use crate::kit::{Server, TestClient, Value, for_each_core_count, ok};

fn commits(client: &mut TestClient) -> bool {
    client.expect(&[("MULTI", "OK"), ("SET committed 1", "QUEUED")]);
    client.run("EXEC") != Value::Nil
}

const FLUSHES: [&[&str]; 5] = [
    &["FLUSHALL"],
    &["FLUSHDB ASYNC"],
    &["MULTI", "SET other 1", "FLUSHDB", "EXEC"],
    &["EVAL return(redis.call('flushall')) 0"],
    &["FLUSHALL", "FLUSHALL"],
];

/// The commands before `WATCH k`, those between it and the flush, and whether the transaction then commits.
const CASES: [(&[&str], &[&str], bool); 8] = [
    (&[], &[], true),
    (&["SET k 1", "DEL k"], &[], true),
    (
        &["SET k 1", "RENAME k renamed"],
        &["MSET a 1 b 1 c 1 d 1"],
        true,
    ),
    (&["SET k 1", "MOVE k 1"], &[], true),
    (&["SET k 1"], &[], false),
    (&["SET {k}old 1", "RENAME {k}old k"], &[], false),
    (&[], &["SET k 1"], false),
    (&[], &["SET a 1", "RENAME a k"], false),
];

fn check_flushes(server: &Server) {
    let (mut watcher, mut writer) = (server.client(), server.client());
    for (flush, (before, between, expected)) in FLUSHES
        .iter()
        .flat_map(|flush| CASES.map(|case| (flush, case)))
    {
        let mut run = |lines: &[&str]| {
            for line in lines {
                assert!(!writer.run(line).is_error(""), "{line}");
            }
        };
        run(&["FLUSHALL"]);
        run(before);
        assert_eq!(watcher.run("WATCH k"), ok());
        run(between);
        run(flush);
        assert_eq!(
            commits(&mut watcher),
            expected,
            "{before:?} {between:?} {flush:?}"
        );
    }
}

#[test]
fn a_flush_aborts_a_watch_only_if_the_key_existed_meanwhile() {
    for_each_core_count(|server| check_flushes(&server));
}

#[test]
fn a_flush_and_its_transactions_replay_to_the_same_results_on_other_shards() {
    for has_checkpoint in [false, true] {
        let mut server = Server::with_cores(4, &[]);
        let (mut client, mut absent, mut present) =
            (server.client(), server.client(), server.client());
        absent.expect(&[
            ("WATCH absent", "OK"),
            ("MULTI", "OK"),
            ("SET first 1", "QUEUED"),
        ]);
        present.expect(&[
            ("WATCH k", "OK"),
            ("MULTI", "OK"),
            ("SET second 1", "QUEUED"),
        ]);
        client.expect(&[("MSET k 1 a 1 b 1", "OK")]);
        if has_checkpoint {
            client.expect(&[("SAVE", "OK")]);
        }
        client.expect(&[("FLUSHALL", "OK")]);
        absent.expect(&[("EXEC", "[OK]")]);
        present.expect(&[("EXEC", "nil")]);
        server.kill();
        server.launch_with_cores(2);
        server
            .client()
            .expect(&[("EXISTS first", ":1"), ("EXISTS second k", ":0")]);
    }
}

#[test]
fn watching_a_key_again_adds_nothing_and_forgets_no_change() {
    for_each_core_count(|server| {
        let mut client = server.client();
        client.send("WATCH k k\r\nWATCH k\r\nSELECT 1\r\nWATCH k\r\nSELECT 0\r\n");
        assert_eq!(client.replies(5), vec![ok(); 5]);
        assert!(client.run("CLIENT INFO").text().contains(" watch=2 "));
        assert_eq!(server.client().run("SET k 1"), ok());
        assert_eq!(client.run("WATCH k"), ok());
        assert!(!commits(&mut client));
    });
}
