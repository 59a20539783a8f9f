//! Features of Redis 7.4, Redis 8 and Valkey 9 that need a running node to test. The scripts in `tests/golden` check
//! the replies of the new commands.

use crate::kit::{Server, Value, eventually, for_each_core_count, integer, ok};

#[test]
fn info_has_the_fields_of_redis_7_4() {
    for_each_core_count(|server| {
        let mut client = server.client();
        let mut watchers = [server.client(), server.client(), server.client()];
        for (watcher, keys) in watchers.iter_mut().zip(["a b", "b c", "a"]) {
            assert_eq!(watcher.run(&format!("WATCH {keys}")), ok());
        }
        assert_eq!(client.info_field("watching_clients"), "3");
        assert_eq!(client.info_field("total_watched_keys"), "3");
        assert!(watchers[0].run("CLIENT INFO").text().contains(" watch=2 "));
        watchers[1].run("UNWATCH");
        assert_eq!(client.info_field("watching_clients"), "2");
        assert_eq!(client.info_field("total_watched_keys"), "2");

        for key in ["a", "b", "c", "d"] {
            client.run(&format!("HSETEX {key} EX 1000 FIELDS 2 f 1 g 2"));
        }
        assert_eq!(
            client.info_field("db0"),
            "keys=4,expires=0,avg_ttl=0,subexpiry=4"
        );
        client.run("SET a text");
        client.run("HPERSIST b FIELDS 2 f g");
        client.run("HPEXPIRE c 1 FIELDS 2 f g");
        eventually("the fields expire", || {
            client.info_field("expired_subkeys") == "2"
        });
        assert_eq!(
            client.info_field("db0"),
            "keys=3,expires=0,avg_ttl=0,subexpiry=1"
        );
        let scripts: String = (0..503)
            .map(|n| format!("EVAL return({n}) 0\r\n"))
            .collect();
        client.send(scripts);
        assert_eq!(client.replies(503).pop(), Some(integer(502)));
        assert_eq!(client.info_field("evicted_scripts"), "3");
        client.run("CONFIG RESETSTAT");
        assert_eq!(client.info_field("evicted_scripts"), "0");
        assert_eq!(client.info_field("expired_subkeys"), "0");
    });
}

#[test]
fn client_kill_maxage_closes_older_connections() {
    let server = Server::with_cores(2, &[]);
    let (mut old, mut client) = (server.client(), server.client());
    old.run("PING");
    client.expect(&[
        ("CLIENT KILL MAXAGE 1000", ":0"),
        (
            "CLIENT KILL MAXAGE 0",
            "-ERR maxage should be greater than 0",
        ),
        (
            "CLIENT KILL MAXAGE x",
            "-ERR maxage is not an integer or out of range",
        ),
    ]);
    eventually("the older client is killed", || {
        client.run("CLIENT KILL MAXAGE 1") == integer(1)
    });
    old.expect_close();
}

/// Two writers race to set the same keys with `NX`. A reader never sees values from both writers, or only some of the
/// keys.
#[test]
fn multi_shard_msetex_is_atomic() {
    let server = Server::with_cores(5, &[]);
    let keys = |round: usize| (0..8).map(move |key| format!("{round}:{key}"));
    let wins: i64 = std::thread::scope(|scope| {
        let writers = ["one", "two"].map(|value| {
            let mut client = server.client();
            scope.spawn(move || {
                let write = |round| {
                    let mut pairs: Vec<_> =
                        keys(round).map(|key| format!("{key} {value}")).collect();
                    pairs.rotate_left(usize::from(value == "two") * 3);
                    client
                        .run(&format!("MSETEX 8 {} NX EX 1000", pairs.join(" ")))
                        .int()
                };
                (0..100).map(write).sum::<i64>()
            })
        });
        let mut reader = server.client();
        for round in 0..100 {
            let read = format!("MGET {}", keys(round).collect::<Vec<_>>().join(" "));
            eventually("this round's keys to be set", || {
                let values = reader.run(&read);
                let values = values.elements();
                assert!(values.iter().all(|one| *one == values[0]), "{values:?}");
                values[0] != Value::Nil
            });
        }
        writers.map(|writer| writer.join().unwrap()).iter().sum()
    });
    assert_eq!(wins, 100);
    assert!(
        server
            .client()
            .info_field("db0")
            .starts_with("keys=800,expires=800,")
    );
}

#[test]
fn acl_key_permissions_apply_to_redis_8_string_commands() {
    let server = Server::start(&[]);
    let mut client = server.client();
    assert_eq!(
        client.run("ACL SETUSER u on nopass +@string %R~r* %W~w* ~all*"),
        ok()
    );
    for (request, is_allowed) in [
        ("MSETEX 2 w1 secret w2 secret EX 1", true),
        ("MSETEX 2 w1 v r1 v", false),
        ("DELEX w IFEQ v", true),
        ("DELEX r", false),
        ("DIGEST r", true),
        ("DIGEST w", false),
        ("INCREX all", true),
        ("INCREX w", false),
        ("INCREX r", false),
        ("SET w v IFNE x", true),
        ("SET w v IFNE x GET", false),
    ] {
        let verdict = client.run(&format!("ACL DRYRUN u {request}"));
        assert_eq!(verdict == ok(), is_allowed, "{request}: {verdict:?}");
    }
}
