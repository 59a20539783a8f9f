//! `maxmemory`: who is refused, which keys go, and whose limit counts.

use crate::kit::{
    Cluster, Connection, Server, Value, Wire, bulk, error, eventually, field, integer, ok, on_each,
};

const FULL: &str = "OOM command not allowed when used memory > 'maxmemory'.";

fn info(wire: &mut Wire, name: &str) -> u64 {
    let info = wire.run("INFO all").text();
    let found = field(&info, name).unwrap_or_else(|| panic!("no {name}"));
    found.parse().unwrap()
}

/// Limits memory to so many bytes more than are in use.
fn leave_room(wire: &mut Wire, bytes: u64, policy: &str) -> u64 {
    let limit = info(wire, "used_memory") + bytes;
    let line = format!("CONFIG SET maxmemory {limit} maxmemory-policy {policy}");
    assert_eq!(wire.run(&line), ok());
    limit
}

/// Sets `count` keys of 200 bytes each, from number `first` on.
fn fill(wire: &mut Wire, first: usize, count: usize, options: &str) -> usize {
    let value = "v".repeat(200);
    let mut refused = 0;
    for batch in (first..first + count).collect::<Vec<_>>().chunks(500) {
        let lines = batch
            .iter()
            .map(|n| format!("SET key:{n} {value}{options}\r\n"));
        wire.send(lines.collect::<String>());
        for _ in batch {
            match wire.reply() {
                reply if reply == ok() => {}
                reply => {
                    assert_eq!(reply, error(FULL));
                    refused += 1;
                }
            }
        }
    }
    refused
}

#[test]
fn what_needs_room_is_refused_when_there_is_none() {
    on_each(|server| {
        let mut wire = server.wire();
        wire.run("SET k old");
        let mut queued = server.wire();
        queued.run("MULTI");
        queued.run("SET k transaction");
        assert_eq!(wire.run("CONFIG SET maxmemory 1"), ok());
        assert_eq!(wire.run("SET k new"), error(FULL));
        assert_eq!(wire.run("LPUSH list 1"), error(FULL));
        assert_eq!(wire.run("GET k"), bulk("old"));
        assert_eq!(
            queued.run("EXEC"),
            error(&format!(
                "EXECABORT Transaction discarded because of: {FULL}"
            ))
        );
        wire.run("MULTI");
        assert_eq!(wire.run("SET k queued"), error(FULL));
        let aborted = "EXECABORT Transaction discarded because of previous errors.";
        assert_eq!(wire.run("EXEC"), error(aborted));
        let mut script = |calls: &str| wire.call(&["EVAL", calls, "1", "k"]);
        let refused = script("return redis.call('set', KEYS[1], 'script')");
        assert!(refused.is_error("OOM command not allowed"), "{refused:?}");
        let read = script("return redis.call('get', KEYS[1])");
        assert_eq!(read, bulk("old"));
        // One that has begun to write goes on.
        let begun = script("redis.call('del', KEYS[1]) return redis.call('set', KEYS[1], 'x')");
        assert_eq!(begun, ok());
        assert_eq!(wire.run("DEL k"), integer(1));
        assert_eq!(wire.run("CONFIG SET maxmemory 0"), ok());
        eventually("there is room", || wire.run("SET k new") == ok());
    });
}

#[test]
fn a_new_limit_holds_on_every_core_once_it_is_acknowledged() {
    let server = Server::start(5, &[]);
    let mut wires: Vec<Wire> = (0..8).map(|_| server.wire()).collect();
    for round in 0..300 {
        for (limit, expected) in [(1, error(FULL)), (0, ok())] {
            let line = format!("CONFIG SET maxmemory {limit}");
            assert_eq!(wires[round % 8].run(&line), ok());
            wires.iter_mut().for_each(|wire| wire.send("SET k v\r\n"));
            for wire in &mut wires {
                assert_eq!(wire.reply(), expected, "round {round}");
            }
        }
    }
}

#[test]
fn keys_that_are_not_used_make_room() {
    on_each(|server| {
        let mut wire = server.wire();
        let limit = leave_room(&mut wire, 12_000_000, "allkeys-lru");
        assert_eq!(fill(&mut wire, 0, 30_000, ""), 0);
        // The clock has seconds.
        std::thread::sleep(std::time::Duration::from_millis(1100));
        let busy = |wire: &mut Wire| {
            let keys = (0..30_000).step_by(300);
            let found = keys.filter(|n| wire.run(&format!("GET key:{n}")) != Value::Nil);
            found.count()
        };
        let before = busy(&mut wire);
        let mut next = 30_000;
        while info(&mut wire, "evicted_keys") < 10_000 {
            assert_eq!(fill(&mut wire, next, 2500, ""), 0);
            next += 2500;
            assert!(next < 200_000, "nothing makes room");
        }
        // All but a few of those that went were older.
        let (after, evicted) = (busy(&mut wire), info(&mut wire, "evicted_keys"));
        assert!(
            before > 90 && after * 100 >= before * 95,
            "{after} of {before}, {evicted} evicted, {next} written"
        );
        eventually("memory is within its limit", || {
            // Each thread counts 32 kB by itself.
            info(&mut wire, "used_memory") <= limit + 256 * 1024
        });
    });
}

#[test]
fn keys_without_an_expiry_stay_under_a_volatile_policy() {
    let server = Server::start(1, &[]);
    let mut wire = server.wire();
    fill(&mut wire, 0, 5000, "");
    leave_room(&mut wire, 3_000_000, "volatile-ttl");
    assert_eq!(fill(&mut wire, 10_000, 20_000, " EX 1000"), 0);
    assert!(info(&mut wire, "evicted_keys") > 1000);
    // What may go has gone in the end: then nothing more comes in.
    assert!(fill(&mut wire, 50_000, 50_000, "") > 1000);
    let all: Vec<String> = (0..5000).map(|n| format!("EXISTS key:{n}\r\n")).collect();
    wire.send(all.concat());
    assert!(all.iter().all(|_| wire.reply() == integer(1)));
}

#[test]
fn the_smallest_limit_of_all_nodes_counts_and_replicas_stay_equal() {
    // Every write must succeed, so a late heartbeat must not cost the leader its quorum.
    let args = ["--cluster-election-ms", "2000"];
    let mut three = Cluster::together(3, 1, &args).with_cores(&[1, 2, 1]);
    three.begin(3);
    let follower = three.follower();
    let mut connection: Connection = three.connect(follower);
    let memory = |three: &Cluster, node| -> u64 {
        let used = three.info(node, "memory", "used_memory");
        used.parse().expect("a number of bytes")
    };
    let used = memory(&three, follower).max(memory(&three, three.leader()));
    let limit = used + 8_000_000;
    let line = format!("CONFIG SET maxmemory {limit} maxmemory-policy allkeys-random");
    assert_eq!(connection.ask(&line), ok());
    let node = three.field(follower, "raft_node_id");
    three.await_some("the leader knows of it", |three| {
        let leader = three.leader();
        let memory = |name| three.info(leader, "memory", name);
        let is_known = memory("maxmemory_smallest") == limit.to_string()
            && memory("maxmemory_smallest_node") == node;
        is_known.then_some(())
    });
    let value = "v".repeat(200);
    for batch in 0..80 {
        let lines: Vec<String> = (0..1000)
            .map(|n| format!("SET key:{batch}:{n} {value}"))
            .collect();
        let replies = connection.pipeline(&lines).expect("replies");
        assert!(replies.iter().all(|reply| *reply == ok()));
    }
    let evicted = three.info(three.leader(), "stats", "evicted_keys");
    assert!(evicted.parse::<u64>().unwrap() > 1000, "{evicted}");
    three.expect_equal_digests();
}

/// A key is gone, or as it was last written: never older. Also where leaders are killed while keys make room.
#[test]
fn what_made_room_does_not_come_back_after_a_crash() {
    const KEYS: usize = 24_000;
    let mut three = Cluster::together(3, 1, &["--maxmemory", "24mb"]);
    three.begin(3);
    let policy = "CONFIG SET maxmemory-policy allkeys-random";
    assert_eq!(three.connect(0).ask(policy), ok());
    let (mut acknowledged, mut tried) = (vec![0; KEYS], vec![0; KEYS]);
    let (pad, mut gone) = ("v".repeat(900), 0);
    for round in 1..=4 {
        let leader = three.leader();
        for batch in (0..KEYS).collect::<Vec<_>>().chunks(2000) {
            if batch[0] == KEYS / 2 {
                three.kill(leader);
            }
            let lines = batch.iter().map(|n| format!("SET key:{n} {round}:{pad}"));
            let mut connection = three.connect((leader + 1) % 3);
            let replies = connection.pipeline(&lines.collect::<Vec<_>>());
            let replies = replies
                .unwrap_or_default()
                .into_iter()
                .map(|one| one == ok());
            for (n, is_done) in batch.iter().zip(replies.chain(std::iter::repeat(false))) {
                tried[*n] = round;
                if is_done {
                    acknowledged[*n] = round;
                }
            }
        }
        three.start(leader, &[]);
        three.wait_for_all(3);
        let lines: Vec<String> = (0..KEYS).map(|n| format!("GET key:{n}")).collect();
        let replies = three.connect(leader).pipeline(&lines).expect("replies");
        for (n, reply) in replies.iter().enumerate() {
            if *reply == Value::Nil {
                gone += 1;
                continue;
            }
            let found: usize = reply.text().split(':').next().unwrap().parse().unwrap();
            assert!(
                (acknowledged[n]..=tried[n]).contains(&found),
                "{n}: {found}"
            );
        }
    }
    let written = acknowledged.iter().filter(|round| **round == 4).count();
    assert!(
        gone > 1000 && written > KEYS / 2,
        "{gone} gone, {written} written"
    );
    three.expect_equal_digests();
}
