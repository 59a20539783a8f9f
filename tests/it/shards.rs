//! What runs on several shards at once: commands in pieces, and confined scripts.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use crate::kit::{
    Cluster, Connection, PATIENCE, Server, Value, bulk, command, integer, ok, on_each, shown,
};

/// On at least three of four shards.
const KEYS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

/// A writer gives all keys the same rising number. Whoever reads them one after the other never sees it fall, and
/// `MGET` sees them equal.
fn expect_atomic(mut writer: Connection, readers: impl Fn() -> Connection) {
    let write = |number: usize| match number % 2 {
        0 => vec![format!(
            "MSET {}",
            KEYS.map(|key| format!("{key} {number}")).join(" ")
        )],
        _ => [
            &["MULTI".to_string()][..],
            &KEYS.map(|key| format!("SET {key} {number}")),
            &["EXEC".into()],
        ]
        .concat(),
    };
    let number = |value: &Value| value.text().parse::<usize>().expect("a number");
    writer.pipeline(&write(0)).expect("a reply");
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        for first in 0..3 {
            let (mut reader, is_done) = (readers(), &is_done);
            assert_eq!(reader.ask("EXISTS a b"), integer(2));
            scope.spawn(move || {
                let (mut seen, mut at) = (0, first);
                while !is_done.load(Relaxed) {
                    at += 1;
                    let request = match at % 7 {
                        0 => format!("MGET {}", KEYS.join(" ")),
                        key => format!("GET {}", KEYS[key - 1]),
                    };
                    let reply = reader.ask(&format!("WITH CONSISTENCY stale {request}"));
                    let found: Vec<usize> = match at % 7 {
                        0 => reply.elements().iter().map(number).collect(),
                        _ => vec![number(&reply)],
                    };
                    assert!(
                        found.iter().all(|one| *one == found[0] && *one >= seen),
                        "{found:?} after {seen}"
                    );
                    seen = found[0];
                }
            });
        }
        let failed = (0..150).find(|round| {
            let requests: Vec<String> =
                (10 * round + 1..=10 * round + 10).flat_map(write).collect();
            writer.pipeline(&requests).is_err()
        });
        is_done.store(true, Relaxed);
        assert_eq!(failed, None);
    });
    assert_eq!(writer.ask("GET f"), bulk("1500"));
}

#[test]
fn nobody_sees_half_of_a_command_that_runs_in_pieces() {
    let server = Server::start(5, &[]);
    let connect = || Connection::open(server.port(), PATIENCE).expect("a connection");
    expect_atomic(connect(), connect);
}

#[test]
fn nor_on_a_follower() {
    let mut three = Cluster::together(3, 4, &["--durability", "low"]);
    three.begin(3);
    let follower = three.follower();
    expect_atomic(three.connect(follower), || three.connect(follower));
    three.expect_equal_digests();
}

#[test]
fn a_command_in_pieces_is_one_command() {
    on_each(|server| {
        let mut wire = server.wire();
        wire.run("CONFIG SET slowlog-log-slower-than 0");
        assert_eq!(wire.run("MSET a 1 b 2 c 3 a 4"), ok());
        let log = wire.run("SLOWLOG GET 100");
        let logged = log
            .elements()
            .iter()
            .map(|entry| shown(&entry.elements()[3]));
        let logged: Vec<String> = logged.filter(|words| words.contains("MSET")).collect();
        assert!(
            logged.len() == 1
                && ["a", "b", "c", "4"]
                    .iter()
                    .all(|word| logged[0].contains(word)),
            "{logged:?}"
        );
        wire.run("LPUSH d x");
        let values = wire.run("MGET c absent a d b a");
        let (nil, found) = (wire.run("GET absent"), ["3", "4", "2", "4"].map(bulk));
        let [c, a, b, again] = found;
        assert_eq!(values.elements(), [c, nil.clone(), a, nil, b, again]);
        assert_eq!(wire.run("EXISTS a a b absent"), integer(3));
        assert!(wire.run("MSET a 1 b").is_error("ERR wrong number"));
        assert_eq!(wire.run("DEL a b a absent d"), integer(3));
        for name in ["mget", "exists", "del"] {
            assert!(
                wire.info(&format!("cmdstat_{name}"))
                    .starts_with("calls=1,"),
                "{name}"
            );
        }
    });
}

#[test]
fn many_keys_keep_their_order_across_a_restart_with_other_shards() {
    let mut server = Server::start(5, &[]);
    let keys: Vec<String> = (0..20_000).map(|at| format!("key:{at}")).collect();
    let pairs = keys.iter().flat_map(|key| [key.as_str(); 2]);
    assert_eq!(
        server
            .wire()
            .call(&["MSET"].into_iter().chain(pairs).collect::<Vec<_>>()),
        ok()
    );
    for cores in [2, 1] {
        let mget: Vec<&str> = ["MGET"]
            .into_iter()
            .chain(keys.iter().map(String::as_str))
            .collect();
        assert!(
            server
                .wire()
                .call(&mget)
                .elements()
                .iter()
                .map(Value::text)
                .eq(keys.iter().cloned())
        );
        server.kill();
        server.begin_with(cores);
    }
    assert_eq!(server.wire().run("DBSIZE"), integer(20_000));
}

#[test]
fn a_transaction_in_pieces_replies_after_the_clients_that_it_unblocked() {
    on_each(|server| {
        let (mut pusher, mut other) = (server.wire(), server.wire());
        let mut waiters = ["a", "b", "c"].map(|key| {
            let mut wire = server.wire();
            wire.send(command(&["BLPOP", key, "0"]));
            wire
        });
        crate::kit::eventually("three blocked clients", || {
            other.info("blocked_clients") == "3"
        });
        for request in ["MULTI", "LPUSH a x", "LPUSH b x", "LPUSH c x"] {
            pusher.run(request);
        }
        assert_eq!(pusher.run("EXEC").elements(), [1; 3].map(integer));
        assert_eq!(other.run("EXISTS a b c"), integer(0));
        for waiter in &mut waiters {
            assert_eq!(waiter.reply().elements()[1], bulk("x"));
        }
    });
}

#[test]
fn notifications_list_the_keys_of_a_command_in_order() {
    let server = Server::start(5, &["--notify-keyspace-events", "E$"]);
    let (mut listener, mut wire) = (server.wire(), server.wire());
    listener.run("SUBSCRIBE __keyevent@0__:set");
    for _ in 0..20 {
        assert_eq!(wire.run("MSET a 1 b 1 c 1 d 1 e 1 f 1"), ok());
        for key in KEYS {
            assert_eq!(listener.reply().elements()[2], bulk(key));
        }
    }
}

/// The script on `b` ends only by its limit, seconds after the others have been answered.
#[test]
fn a_confined_script_holds_up_only_its_own_shard() {
    const SCRIPT: &str = "while ARGV[1] do end return redis.call('incr', KEYS[1])";
    let server = Server::start(3, &[]);
    // Some are on the core that the script does not occupy.
    let mut wires: Vec<_> = (0..24).map(|_| server.wire()).collect();
    for wire in &mut wires {
        assert!(wire.call(&["EVAL", SCRIPT, "1", "b"]).int() > 0);
    }
    let mut long = server.wire();
    long.send(command(&["EVAL", SCRIPT, "1", "b", "forever"]));
    assert!(long.is_silent_for(Duration::from_millis(300)));
    for wire in &mut wires {
        wire.send(command(&["EVAL", SCRIPT, "1", "a"]));
    }
    crate::kit::eventually("a script on the other shard", || {
        wires
            .iter_mut()
            .any(|wire| !wire.is_silent_for(Duration::from_millis(1)))
    });
    assert!(
        long.is_silent_for(Duration::from_millis(1)),
        "the long one still runs"
    );
}

#[test]
fn a_pipelined_evalsha_ro_finds_the_script_that_eval_ro_brought() {
    let server = Server::start(3, &[]);
    let mut wire = server.wire();
    for round in 0..50 {
        let script = format!("return {round}");
        let hashed = wire.call(&["EVAL_RO", "return redis.sha1hex(ARGV[1])", "0", &script]);
        let sha = hashed.text().to_owned();
        let pipeline = [
            command(&["EVAL_RO", &script, "1", "a"]),
            command(&["EVALSHA_RO", &sha, "1", "a"]),
        ];
        wire.send(pipeline.concat());
        assert_eq!(wire.replies(2), [integer(round), integer(round)]);
    }
}
