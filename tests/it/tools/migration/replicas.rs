//! Redis as a replica of quorate: the full sync, then the command stream, under a random workload.

use std::time::Duration;

use crate::kit::{
    Cluster, Connection, Redis, SeededRng, Server, TEST_TIMEOUT, TcpProxy, Value, bulk, eventually,
    field, for_each_core_count, format_reply, ok, write_beside_a_slow_shard,
};

use super::data::fill_randomly;
use super::run_quorate;

const CLIENT_COUNT: u64 = 3;

/// The number of commands or transactions that each client sends, both before and after the replication link is cut.
const REQUESTS_PER_CLIENT: usize = 300;

const KEY_COUNT: usize = 200;

/// Templates of commands for all data types. A single capital letter stands for one of a few keys, `m` for a member,
/// `[m` for a lexicographic bound, and `n` for a small number; other words are literal. Some commands fail, depending
/// on the keys' current contents.
const COMMAND_TEMPLATES: &[&str] = &[
    "SET S m",
    "SET S m EX 1000",
    "SET S m PX 30",
    "SETEX S 1 m",
    "GETEX S PERSIST",
    "GETDEL S",
    "MSET S m S m",
    "APPEND S m",
    "SETRANGE S n m",
    "INCR I",
    "INCRBYFLOAT I 0.1",
    "EXPIRE I 1000",
    "PEXPIRE S 20",
    "PERSIST I",
    "SETBIT B n 1",
    "BITFIELD B OVERFLOW SAT INCRBY u4 n 5",
    "BITOP XOR B B S",
    "PFADD P m m m",
    "PFMERGE P P P",
    "RPUSH L m m m",
    "LPUSH L m",
    "LPOP L n",
    "LINSERT L BEFORE m m",
    "LREM L 1 m",
    "LTRIM L 0 n",
    "LMOVE L L LEFT RIGHT",
    "LMPOP 2 L L RIGHT COUNT n",
    "BLPOP L L 0.01",
    "SORT L ALPHA STORE L",
    "PEXPIRE L 20",
    "SADD E m m m",
    "SREM E m",
    "SPOP E",
    "SPOP E n",
    "SMOVE E E m",
    "SUNIONSTORE E E E",
    "HSET H m m m m",
    "HINCRBY H count n",
    "HINCRBYFLOAT H sum 0.3",
    "HDEL H m m",
    "ZADD Z n m n m",
    "ZADD Z GT CH n m",
    "ZINCRBY Z 0.1 m",
    "ZPOPMIN Z",
    "ZREMRANGEBYRANK Z 0 n",
    "ZREMRANGEBYLEX Z [m [m",
    "ZRANGESTORE Z Z 0 n",
    "ZUNIONSTORE Z 2 Z Z",
    "GEOADD G 13.361389 38.115556 m 15.087269 37.502669 m",
    "GEOSEARCHSTORE G G FROMLONLAT 15 37 BYRADIUS 200 km",
    "XADD X * m m",
    "XADD X MAXLEN ~ 10 * m m",
    "XTRIM X MAXLEN 5",
    "XGROUP CREATE X group 0 MKSTREAM",
    "XREADGROUP GROUP group one COUNT n STREAMS X >",
    "XREADGROUP GROUP group one STREAMS X 0",
    "XAUTOCLAIM X group two 0 0 COUNT n",
    "RENAME L L",
    "COPY Z Z REPLACE",
    "MOVE S 1",
    "SWAPDB 0 1",
    "SELECT 1",
    "SELECT 0",
    "DEL S L",
    "EVAL redis.call('incr',KEYS[1])redis.call('spop',KEYS[2])return(redis.call('time')) 2 I E",
    "FCALL shuffle 2 L E m",
];

const FUNCTION_LIBRARY: &str = "#!lua name=cards
redis.register_function('shuffle', function(keys, args)
    redis.call('RPUSH', keys[1], args[1])
    return redis.call('SADD', keys[2], math.random(1000))
end)";

fn random_command(rng: &mut SeededRng) -> Vec<String> {
    let line = match rng.below(200) {
        0 => "FLUSHDB",
        _ => rng.pick(COMMAND_TEMPLATES),
    };
    let words = line.split(' ').map(|word| match word {
        "m" => format!("member {}", rng.below(20)),
        "[m" => format!("[member {}", rng.below(20)),
        "n" => rng.below(6).to_string(),
        "B" | "E" | "G" | "H" | "I" | "L" | "P" | "S" | "X" | "Z" => {
            format!("{word}:{}", rng.below(3))
        }
        word => word.into(),
    });
    words.collect()
}

/// Runs concurrent clients that send random commands, some in transactions.
fn run_random_clients(port: u16, first_seed: u64) {
    std::thread::scope(|scope| {
        for client in 0..CLIENT_COUNT {
            scope.spawn(move || {
                let mut rng = SeededRng::new(first_seed + client);
                let mut connection =
                    Connection::open(port, TEST_TIMEOUT).expect("the server accepts");
                for _ in 0..REQUESTS_PER_CLIENT {
                    let lines: Vec<Vec<String>> = match rng.one_in(10) {
                        false => vec![random_command(&mut rng)],
                        true => {
                            let inner = (0..3).map(|_| random_command(&mut rng));
                            let begin = [vec!["MULTI".to_string()]].into_iter();
                            begin.chain(inner).chain([vec!["EXEC".into()]]).collect()
                        }
                    };
                    for line in lines {
                        connection.call(&line).expect("a reply");
                    }
                }
            });
        }
    });
}

fn replicate_from(redis: &mut Connection, port: u16) {
    assert_eq!(redis.run(&format!("REPLICAOF 127.0.0.1 {port}")), ok());
}

fn info_field(connection: &mut Connection, section: &str, name: &str) -> String {
    let info = connection.run(&format!("INFO {section}")).text();
    field(&info, name).unwrap_or_default().into()
}

/// Waits until the node reports that its only replica has caught up.
fn await_equal_offsets(primary: &mut Connection) {
    eventually("the replica has caught up", || {
        let info = primary.run("INFO replication").text();
        let offset = field(&info, "master_repl_offset").expect("an offset");
        let line = field(&info, "slave0").unwrap_or_default();
        line.contains("state=online") && line.contains(&format!("offset={offset},"))
    });
}

fn expect_same_data(primary_port: u16, replica_port: u16) {
    for (one, other) in [(primary_port, replica_port), (replica_port, primary_port)] {
        let addresses = [one, other].map(|port| format!("127.0.0.1:{port}"));
        let compared = run_quorate(&["compare", &addresses[0], &addresses[1]]).expect_success();
        assert!(compared.contains("all the same"), "{compared}");
    }
}

/// Dumps all functions, changes the payload's RDB version to that of Redis 7.2, and restores it.
fn restore_functions_with_newer_rdb_version(ours: &mut Connection) {
    let dumped = ours.run("FUNCTION DUMP");
    let (content, _) = dumped.bytes().split_last_chunk::<10>().expect("a payload");
    // A zero checksum means that none was computed.
    let payload = [content, &[11, 0], &[0; 8]].concat();
    let restore = [&b"FUNCTION"[..], b"RESTORE", &payload, b"FLUSH"];
    assert_eq!(ours.call(&restore).unwrap(), ok());
}

#[test]
fn a_redis_replica_matches_its_quorate_master_under_random_commands() {
    for_each_core_count(|server| {
        let mut primary = Connection::open(server.port(), TEST_TIMEOUT).unwrap();
        fill_randomly(&mut primary, &mut SeededRng::new(9), KEY_COUNT);
        let loaded = primary
            .call(&["FUNCTION", "LOAD", FUNCTION_LIBRARY])
            .unwrap();
        assert_eq!(loaded, bulk("cards"));
        let temp_dir = tempfile::tempdir().unwrap();
        let redis = Redis::start_in_directory(temp_dir.path(), &[]);
        let mut replica = redis.connect();
        std::thread::scope(|scope| {
            scope.spawn(|| run_random_clients(server.port(), 1));
            replicate_from(&mut replica, server.port());
        });
        await_equal_offsets(&mut primary);
        expect_same_data(server.port(), redis.port());
        let functions = replica.run("FUNCTION LIST");
        assert!(
            format_reply(&functions).contains("shuffle"),
            "{functions:?}"
        );
        restore_functions_with_newer_rdb_version(&mut primary);
        // With unequal scores, a lexicographic range is implementation-defined.
        for (line, reply) in [
            ("ZADD mixed 1 b 2 c 3 a", 3),
            ("ZREMRANGEBYLEX mixed [b [c", 2),
            ("ZADD alike 0 a 0 b 0 c", 3),
            ("ZREMRANGEBYLEX alike [b [c", 2),
        ] {
            assert_eq!(primary.run(line), Value::Int(reply), "{line}");
        }
        await_equal_offsets(&mut primary);
        expect_same_data(server.port(), redis.port());
        assert_eq!(replica.run("FUNCTION LIST"), functions);

        // After a lost link, the replica gets a partial resync.
        let saves = info_field(&mut primary, "persistence", "rdb_saves");
        assert_eq!(primary.run("CLIENT KILL TYPE replica"), Value::Int(1));
        run_random_clients(server.port(), 100);
        assert_eq!(primary.run("FUNCTION DELETE cards"), ok());
        await_equal_offsets(&mut primary);
        expect_same_data(server.port(), redis.port());
        assert_eq!(info_field(&mut primary, "persistence", "rdb_saves"), saves);
        assert_eq!(replica.run("FUNCTION LIST"), Value::Array(Vec::new()));

        let refused = info_field(&mut replica, "stats", "unexpected_error_replies");
        assert_eq!(refused, "0", "the replica rejected a command");
        let expiring = "HPEXPIRE fields 1000000 FIELDS 1 a";
        for line in ["MULTI", "HSET fields a 1", expiring, "SET beside 1", "EXEC"] {
            assert!(!primary.run(line).is_error(""), "{line}");
        }
        // The replica may not support field expiry, but must get the rest of the transaction.
        await_equal_offsets(&mut primary);
        assert_eq!(replica.run("HGET fields a"), bulk("1"));
        assert_eq!(replica.run("GET beside"), bulk("1"));

        // Promotes the replica.
        assert_eq!(replica.run("REPLICAOF NO ONE"), ok());
        assert_eq!(replica.run("SET own 1"), ok());
        eventually("the replica has disconnected", || {
            info_field(&mut primary, "replication", "connected_slaves") == "0"
        });
    });
}

#[test]
fn a_quorate_replica_matches_its_quorate_master_under_random_commands() {
    let [source, copy] = [3, 2].map(|cores| Server::with_cores(cores, &[]));
    let [mut primary, mut replica] = [&source, &copy].map(|server| {
        let connection = Connection::open(server.port(), TEST_TIMEOUT);
        connection.expect("the server accepts")
    });
    fill_randomly(&mut primary, &mut SeededRng::new(10), KEY_COUNT);
    replicate_from(&mut replica, source.port());
    run_random_clients(source.port(), 200);
    await_equal_offsets(&mut primary);
    expect_same_data(source.port(), copy.port());
}

/// Connects as a replica that stops reading once the snapshot starts to arrive.
fn connect_stalled_replica(port: u16) -> Connection {
    let mut replica = Connection::open(port, TEST_TIMEOUT).unwrap();
    for line in ["REPLCONF listening-port 1", "REPLCONF capa eof capa psync2"] {
        assert_eq!(replica.run(line), ok());
    }
    replica.send(b"PSYNC ? -1\r\n").unwrap();
    let mut mark = None;
    while mark.is_none() {
        let line = replica.read_line().expect("a line");
        mark = line.strip_prefix("$EOF:").map(String::from);
    }
    replica
}

#[test]
fn a_slow_replica_is_disconnected() {
    let limit = "replica 4mb 0 0";
    let server = Server::with_cores(2, &["--client-output-buffer-limit", limit]);
    let mut primary = Connection::open(server.port(), TEST_TIMEOUT).unwrap();
    let replicas =
        |primary: &mut Connection| info_field(primary, "replication", "connected_slaves");
    let mut stalled = connect_stalled_replica(server.port());
    assert_eq!(replicas(&mut primary), "1");
    // Writes more than the output buffer limit.
    let value = "x".repeat(100_000);
    for _ in 0..60 {
        assert_eq!(primary.call(&["SET", "key", &value]).unwrap(), ok());
    }
    eventually("the slow replica is dropped", || {
        replicas(&mut primary) == "0"
    });
    eventually("the slow replica's connection is closed", || {
        stalled
            .stream()
            .set_read_timeout(Some(Duration::from_millis(10)))
            .unwrap();
        stalled.read_to_end().is_ok() || stalled.send(b"\n").is_err()
    });
}

#[test]
fn the_stream_for_replicas_takes_bounded_memory_behind_a_slow_shard() {
    let limit = "replica 4mb 0 0";
    let args = [
        "--client-output-buffer-limit",
        limit,
        "--maxmemory",
        "128mb",
    ];
    let server = Server::with_cores(4, &args);
    // The stream outlasts the replica, for a partial resync.
    let _stalled = connect_stalled_replica(server.port());
    write_beside_a_slow_shard(&server);
    let peak: u64 = server
        .client()
        .info_field("used_memory_peak")
        .parse()
        .unwrap();
    assert!(peak < 64 << 20, "{peak}");
}

#[test]
fn a_redis_replicates_from_any_node_of_a_cluster() {
    let mut cluster = Cluster::start_three_nodes(&[]);
    let temp_dir = tempfile::tempdir().unwrap();
    let node = cluster.follower();
    // Redis replicates through a proxy with a fixed address, which switches to another node once `node` is killed.
    let forwarder = TcpProxy::start(&cluster, node);
    let (redis, theirs) =
        Redis::start_in_namespace(&cluster.endpoint(node), temp_dir.path(), |command| {
            cluster.set_namespace(node, command);
        });
    let mut theirs = theirs.open(TEST_TIMEOUT).unwrap();
    let (host, port) = forwarder
        .address()
        .rsplit_once(':')
        .map(|(host, port)| (host.to_string(), port.to_string()))
        .unwrap();
    assert_eq!(theirs.run(&format!("REPLICAOF {host} {port}")), ok());
    let mut written = 0;
    let mut write = |cluster: &Cluster, node: usize| {
        for _ in 0..50 {
            written += 1;
            let reply = cluster.connect(node).run(&format!("RPUSH list {written}"));
            assert_eq!(reply.int(), written);
        }
        written
    };
    let count = write(&cluster, cluster.leader());
    eventually("Redis has caught up", || {
        theirs.run("LLEN list") == Value::Int(count)
    });
    cluster.kill(node);
    let count = write(&cluster, cluster.leader());
    eventually("Redis catches up through another node", || {
        theirs.run("LLEN list") == Value::Int(count)
    });
    drop(redis);
}
