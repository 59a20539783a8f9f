//! `WATCH` across flushes and deletions of other keys, and of the same key twice.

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

/// Ways in which the key `%` comes and goes. `far` has another slot.
const VISITS: [&[&str]; 7] = [
    &["SET % 1", "DEL %"],
    &["RPUSH % 1", "LPOP %"],
    &["RPUSH % 1", "LMOVE % far LEFT LEFT"],
    &["RPUSH % 1", "BLPOP none % 1"],
    &["MULTI", "SADD % 1", "SREM % 1", "DEL far", "EXEC"],
    &["EVAL redis.call('set',KEYS[1],1);redis.call('rename',KEYS[1],'moved') 1 %"],
    &["SET % 1 PX 1", "(sleep)", "DEL %"],
];

fn check_neighbours(server: &Server) {
    let (mut watcher, mut writer) = (server.client(), server.client());
    let mut visit = |lines: &[&str], key: &str| {
        for line in lines {
            match *line {
                "(sleep)" => std::thread::sleep(std::time::Duration::from_millis(5)),
                _ => assert!(!writer.run(&line.replace('%', key)).is_error(""), "{line}"),
            }
        }
    };
    for (round, lines) in VISITS.into_iter().enumerate() {
        for is_own_key_visited in [false, true, false] {
            assert_eq!(watcher.run("WATCH {tag}mine"), ok());
            visit(lines, "{tag}queue");
            if is_own_key_visited {
                visit(lines, "{tag}mine");
            }
            (0..10).for_each(|number| visit(lines, &format!("{{tag}}{round}:{number}")));
            assert_eq!(commits(&mut watcher), !is_own_key_visited, "{lines:?}");
        }
        visit(&["SET % 1"], "{tag}mine");
        assert_eq!(watcher.run("WATCH {tag}mine"), ok());
        visit(&["DEL %"], "{tag}mine");
        assert!(!commits(&mut watcher));
    }
}

#[test]
fn a_watch_of_an_absent_key_ignores_its_neighbours() {
    for_each_core_count(|server| check_neighbours(&server));
}

#[test]
fn a_checkpoint_tells_a_watched_key_from_its_neighbours_with_any_number_of_shards() {
    let mut server = Server::with_cores(5, &[]);
    for (round, cores) in [1, 4, 5].into_iter().enumerate() {
        let [mut spared, mut aborted, mut writer] = [(); 3].map(|()| server.client());
        assert_eq!(spared.run("WATCH {tag}spared"), ok());
        assert_eq!(aborted.run("WATCH {tag}visited"), ok());
        writer.expect(&[
            ("RPUSH {tag}visited 1", ":1"),
            ("RPOPLPUSH {tag}visited far", "1"),
            ("SAVE", "OK"),
        ]);
        for (client, key) in [(&mut spared, "commits"), (&mut aborted, "aborts")] {
            client.expect(&[("MULTI", "OK"), (&format!("INCR {key}"), "QUEUED")]);
            client.run("EXEC");
        }
        server.kill();
        server.launch_with_cores(cores);
        let counts = server.client().run("MGET commits aborts");
        assert_eq!(
            counts.elements(),
            [crate::kit::bulk((round + 1).to_string()), Value::Nil]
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
