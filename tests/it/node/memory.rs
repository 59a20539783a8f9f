//! `maxmemory`: which commands are rejected, which keys are evicted, and which node's limit applies.

use crate::kit::{
    Cluster, Connection, Server, TestClient, Value, bulk, error, eventually, field,
    for_each_core_count, integer, ok,
};

const OOM_ERROR: &str = "OOM command not allowed when used memory > 'maxmemory'.";

fn info_number(client: &mut TestClient, name: &str) -> u64 {
    let info = client.run("INFO all").text();
    let found = field(&info, name).unwrap_or_else(|| panic!("no {name}"));
    found.parse().unwrap()
}

/// Sets `maxmemory` to `bytes` above the current usage, and returns the limit.
fn set_maxmemory_above_usage(client: &mut TestClient, bytes: u64, policy: &str) -> u64 {
    let limit = info_number(client, "used_memory") + bytes;
    let line = format!("CONFIG SET maxmemory {limit} maxmemory-policy {policy}");
    assert_eq!(client.run(&line), ok());
    limit
}

/// Sets `count` keys of 200 bytes each, numbered from `first`. Returns how many writes failed with OOM.
fn write_keys(client: &mut TestClient, first: usize, count: usize, options: &str) -> usize {
    let value = "v".repeat(200);
    let mut refused = 0;
    for batch in (first..first + count).collect::<Vec<_>>().chunks(500) {
        let lines = batch
            .iter()
            .map(|n| format!("SET key:{n} {value}{options}\r\n"));
        client.send(lines.collect::<String>());
        for _ in batch {
            match client.reply() {
                reply if reply == ok() => {}
                reply => {
                    assert_eq!(reply, error(OOM_ERROR));
                    refused += 1;
                }
            }
        }
    }
    refused
}

#[test]
fn allocating_commands_are_rejected_at_maxmemory() {
    for_each_core_count(|server| {
        let mut client = server.client();
        client.run("SET k old");
        let mut queued = server.client();
        queued.run("MULTI");
        queued.run("SET k transaction");
        assert_eq!(client.run("CONFIG SET maxmemory 1"), ok());
        assert_eq!(client.run("SET k new"), error(OOM_ERROR));
        assert_eq!(client.run("LPUSH list 1"), error(OOM_ERROR));
        assert_eq!(client.run("GET k"), bulk("old"));
        assert_eq!(
            queued.run("EXEC"),
            error(&format!(
                "EXECABORT Transaction discarded because of: {OOM_ERROR}"
            ))
        );
        client.run("MULTI");
        assert_eq!(client.run("SET k queued"), error(OOM_ERROR));
        let aborted = "EXECABORT Transaction discarded because of previous errors.";
        assert_eq!(client.run("EXEC"), error(aborted));
        let mut script = |calls: &str| client.call(&["EVAL", calls, "1", "k"]);
        let refused = script("return redis.call('set', KEYS[1], 'script')");
        assert!(refused.is_error("OOM command not allowed"), "{refused:?}");
        let read = script("return redis.call('get', KEYS[1])");
        assert_eq!(read, bulk("old"));
        // A script that has already written may continue to write, even above `maxmemory`.
        let after_write =
            script("redis.call('del', KEYS[1]) return redis.call('set', KEYS[1], 'x')");
        assert_eq!(after_write, ok());
        assert_eq!(client.run("DEL k"), integer(1));
        assert_eq!(client.run("CONFIG SET maxmemory 0"), ok());
        eventually("writes succeed again", || client.run("SET k new") == ok());
    });
}

#[test]
fn a_new_maxmemory_applies_on_every_core_once_config_set_replies() {
    let server = Server::with_cores(5, &[]);
    let mut clients: Vec<TestClient> = (0..8).map(|_| server.client()).collect();
    for round in 0..300 {
        for (limit, expected) in [(1, error(OOM_ERROR)), (0, ok())] {
            let line = format!("CONFIG SET maxmemory {limit}");
            assert_eq!(clients[round % 8].run(&line), ok());
            clients
                .iter_mut()
                .for_each(|client| client.send("SET k v\r\n"));
            for client in &mut clients {
                assert_eq!(client.reply(), expected, "round {round}");
            }
        }
    }
}

#[test]
fn allkeys_lru_keeps_recently_read_keys() {
    for_each_core_count(|server| {
        let mut client = server.client();
        let limit = set_maxmemory_above_usage(&mut client, 12_000_000, "allkeys-lru");
        assert_eq!(write_keys(&mut client, 0, 30_000, ""), 0);
        // The LRU clock has a resolution of one second.
        std::thread::sleep(std::time::Duration::from_millis(1100));
        let count_hot_keys = |client: &mut TestClient| {
            let keys = (0..30_000).step_by(300);
            let found = keys.filter(|n| client.run(&format!("GET key:{n}")) != Value::Nil);
            found.count()
        };
        let before = count_hot_keys(&mut client);
        let mut next = 30_000;
        while info_number(&mut client, "evicted_keys") < 10_000 {
            assert_eq!(write_keys(&mut client, next, 2500, ""), 0);
            next += 2500;
            assert!(next < 200_000, "too few keys are evicted");
        }
        // Nearly all recently read keys survive.
        let (after, evicted) = (
            count_hot_keys(&mut client),
            info_number(&mut client, "evicted_keys"),
        );
        assert!(
            before > 90 && after * 100 >= before * 95,
            "{after} of {before}, {evicted} evicted, {next} written"
        );
        eventually("memory is within its limit", || {
            // Allow some slack: each thread buffers up to 32 kB of allocations before it adds them to `used_memory`.
            let deleted_keys = info_number(&mut client, "mem_deleted_keys");
            info_number(&mut client, "used_memory") <= limit + deleted_keys + 256 * 1024
        });
    });
}

#[test]
fn eviction_follows_the_policy_when_one_shard_has_most_keys() {
    let server = Server::with_cores(4, &[]);
    let mut client = server.client();
    set_maxmemory_above_usage(&mut client, 12_000_000, "volatile-ttl");
    assert_eq!(write_keys(&mut client, 0, 300, " EX 100000"), 0);
    let value = "v".repeat(4000);
    for batch in 0..120 {
        let lines = (0..50).map(|n| format!("SET {{tag}}:{batch}:{n} {value} EX 1000\r\n"));
        client.send(lines.collect::<String>());
        assert!((0..50).all(|_| client.reply() == ok()));
    }
    assert!(info_number(&mut client, "evicted_keys") > 2000);
    let lines = (0..300).map(|n| format!("EXISTS key:{n}\r\n"));
    client.send(lines.collect::<String>());
    let kept = (0..300).filter(|_| client.reply() == integer(1)).count();
    assert!(kept >= 290, "{kept} of the 300 keys that expire last");
}

/// A shard that waits for a checkpoint applies its evictions late, and they must not be repeated with other keys.
#[test]
fn checkpoints_under_heavy_writes_do_not_empty_a_cache() {
    let settings = "--durability low --checkpoint-log-size 1mb --maxmemory 48mb --maxmemory-policy allkeys-lru";
    let server = Server::with_cores(4, &Vec::from_iter(settings.split(' ')));
    let value = "v".repeat(4000);
    let write = |writer: usize, mut client: TestClient| {
        for batch in 0..150 {
            let lines = (0..50).map(|n| format!("SET {writer}:{batch}:{n} {value}\r\n"));
            client.send(lines.collect::<String>());
            assert!((0..50).all(|_| client.reply() == ok()));
        }
    };
    let (mut client, mut sizes) = (server.client(), Vec::new());
    std::thread::scope(|scope| {
        let writers = Vec::from_iter((0..8).map(|writer| {
            let client = server.client();
            scope.spawn(move || write(writer, client))
        }));
        while !writers.iter().all(|writer| writer.is_finished()) {
            if info_number(&mut client, "evicted_keys") > 0 {
                sizes.push(client.run("DBSIZE").int());
            }
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
    });
    // About 11,000 keys fit, and fewer beside the buffers of a checkpoint.
    assert!(sizes.iter().min() > Some(&3500), "{sizes:?}");
}

/// Startup reads whole log segments. Their buffers stay resident for a moment, which must not count as fragmentation.
#[test]
fn writes_that_fit_evict_nothing_after_a_restart() {
    let settings = "--log-segment-size 64mb --maxmemory 128mb --maxmemory-policy allkeys-lru";
    let mut server = Server::with_cores(4, &Vec::from_iter(settings.split(' ')));
    let value = "v".repeat(16_000);
    let write = |client: &mut TestClient, batches: std::ops::Range<usize>| {
        for batch in batches {
            let lines = (0..100).map(|n| format!("SET {batch}:{n} {value}\r\n"));
            client.send(lines.collect::<String>());
            assert!((0..100).all(|_| client.reply() == ok()));
        }
    };
    let mut client = server.client();
    write(&mut client, 0..50);
    assert_eq!(client.run("SAVE"), ok());
    server.stop(libc::SIGTERM);
    server.launch();
    let mut client = server.client();
    let keys = client.run("DBSIZE").int();
    write(&mut client, 50..64);
    assert_eq!(client.run("DBSIZE").int(), keys + 1400);
}

#[test]
fn a_key_from_a_checkpoint_does_not_rank_below_a_new_key_under_lfu() {
    let args = ["--maxmemory-policy", "allkeys-lfu", "--lfu-decay-time", "0"];
    let mut server = Server::with_cores(3, &args);
    server
        .client()
        .expect(&[("SET old v", "OK"), ("SAVE", "OK")]);
    server.stop(libc::SIGTERM);
    server.launch();
    server.client().expect(&[
        ("SET new v", "OK"),
        ("OBJECT FREQ new", ":5"),
        ("OBJECT FREQ old", ":6"),
    ]);
}

#[test]
fn a_volatile_policy_never_evicts_keys_without_a_ttl() {
    let server = Server::start(&[]);
    let mut client = server.client();
    write_keys(&mut client, 0, 5000, "");
    set_maxmemory_above_usage(&mut client, 3_000_000, "volatile-ttl");
    assert_eq!(write_keys(&mut client, 10_000, 20_000, " EX 1000"), 0);
    assert!(info_number(&mut client, "evicted_keys") > 1000);
    // Once all volatile keys are evicted, writes are rejected.
    assert!(write_keys(&mut client, 50_000, 50_000, "") > 1000);
    let all: Vec<String> = (0..5000).map(|n| format!("EXISTS key:{n}\r\n")).collect();
    client.send(all.concat());
    assert!(all.iter().all(|_| client.reply() == integer(1)));
}

#[test]
fn the_lowest_maxmemory_of_any_node_drives_eviction_and_replicas_stay_equal() {
    // Every write must succeed, so a late heartbeat must not cost the leader its quorum.
    let args = ["--cluster-election-ms", "2000"];
    let mut cluster = Cluster::on_loopback(3, &args).with_cores(&[1, 2, 1]);
    cluster.bootstrap(3);
    let follower = cluster.follower();
    let mut connection: Connection = cluster.connect(follower);
    let memory = |cluster: &Cluster, node| -> u64 {
        let used = cluster.info_field(node, "memory", "used_memory");
        used.parse().expect("a number of bytes")
    };
    let used = memory(&cluster, follower).max(memory(&cluster, cluster.leader()));
    let limit = used + 8_000_000;
    let line = format!("CONFIG SET maxmemory {limit} maxmemory-policy allkeys-random");
    assert_eq!(connection.run(&line), ok());
    let node = cluster.raft_field(follower, "raft_node_id");
    cluster.poll_until_some("the leader to know the follower's limit", |cluster| {
        let leader = cluster.leader();
        let memory = |name| cluster.info_field(leader, "memory", name);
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
    let evicted = cluster.info_field(cluster.leader(), "stats", "evicted_keys");
    assert!(evicted.parse::<u64>().unwrap() > 1000, "{evicted}");
    cluster.expect_equal_digests();
}

/// A key is either evicted or has its latest value, never an older one, even if leaders are killed during eviction.
#[test]
fn eviction_resurrects_no_old_value_after_a_crash() {
    const KEYS: usize = 24_000;
    let mut cluster = Cluster::on_loopback(3, &["--maxmemory", "24mb"]);
    cluster.bootstrap(3);
    let policy = "CONFIG SET maxmemory-policy allkeys-random";
    assert_eq!(cluster.connect(0).run(policy), ok());
    let (mut acknowledged, mut tried) = (vec![0; KEYS], vec![0; KEYS]);
    let (pad, mut missing) = ("v".repeat(900), 0);
    for round in 1..=4 {
        let leader = cluster.leader();
        for batch in (0..KEYS).collect::<Vec<_>>().chunks(2000) {
            if batch[0] == KEYS / 2 {
                cluster.kill(leader);
            }
            let lines = batch.iter().map(|n| format!("SET key:{n} {round}:{pad}"));
            let mut connection = cluster.connect((leader + 1) % 3);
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
        cluster.start(leader, &[]);
        cluster.await_writable_voters(3);
        let lines: Vec<String> = (0..KEYS).map(|n| format!("GET key:{n}")).collect();
        let replies = cluster.connect(leader).pipeline(&lines).expect("replies");
        for (n, reply) in replies.iter().enumerate() {
            if *reply == Value::Nil {
                missing += 1;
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
        missing > 1000 && written > KEYS / 2,
        "{missing} evicted, {written} written"
    );
    cluster.expect_equal_digests();
}
