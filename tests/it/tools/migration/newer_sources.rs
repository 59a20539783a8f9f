//! Commands that only Redis 8 and Valkey 9 send, in a replication stream and in an AOF.

use std::path::Path;

use crate::kit::{Redis, Server, TestClient, eventually, ok};

use super::{path_str, run_quorate};

const COMMON_COMMANDS: &[&str] = &[
    "MSETEX 3 a 1 b 2 ex 3 NX EX 1000",
    "MSETEX 2 a 4 b 5 XX KEEPTTL",
    "MSETEX 1 latest 1 PXAT 9223372036854775807",
    // These keys and fields would have expired by the time of the import, if later commands did not change their TTLs.
    "MULTI",
    "MSETEX 1 kept 1 PX 300",
    "PERSIST kept",
    "HSETEX fields PX 300 FIELDS 2 kept 1 renewed 2",
    "HPERSIST fields FIELDS 1 kept",
    "HEXPIRE fields 1000 FIELDS 1 renewed",
    "EXEC",
    "ZADD z 1 x 2 y",
];

const REDIS_COMMANDS: &[&str] = &[
    "SET a 6 IFNE 0",
    "SET a 7 IFEQ 6 XX",
    "SET b 8 IFDNE 0000000000000000 KEEPTTL",
    "DELEX ex IFEQ 3",
    "INCREX count BYINT 20 UBOUND 9 SATURATE EX 1000",
    "INCREX share BYFLOAT 0.5",
    "BITOP ONE one a b count",
    "BITOP DIFF diff a b",
    "ZUNIONSTORE counted 2 z z AGGREGATE COUNT",
];

const VALKEY_COMMANDS: &[&str] = &[
    "HSETEX h NX FIELDS 1 f v",
    "HSETEX h XX FNX EX 1000 FIELDS 1 g v",
    "GEOADD g 1 1 in 9 9 out",
    "GEOSEARCHSTORE inside g BYPOLYGON 3 0 0 5 0 0 5",
];

fn expect_same_data(redis: &Redis, server: &Server) {
    let [source, target] = [redis.port(), server.port()].map(|port| format!("127.0.0.1:{port}"));
    let compared = run_quorate(&["compare", &source, &target]).expect_success();
    assert!(compared.contains("all the same"), "{compared}");
}

/// Runs `commands` on the server version `name`, and checks that quorate gets the same data both by replicating from it
/// and by importing its AOF.
fn replicate_and_import(name: &str, commands: &[&str], dir: &Path) {
    let Some(redis) = Redis::start_pinned(name, dir, &["--appendonly", "yes"]) else {
        return;
    };
    let (replica, mut redis_client) = (
        Server::with_cores(5, &[]),
        TestClient::connect(redis.port()),
    );
    let mut quorate_client = replica.client();
    assert_eq!(
        quorate_client.run(&format!("REPLICAOF 127.0.0.1 {}", redis.port())),
        ok()
    );
    eventually("the node replicates the source", || {
        quorate_client.info_field("quorate_source_phase") == "following"
    });
    for line in COMMON_COMMANDS.iter().chain(commands) {
        assert!(!redis_client.run(line).is_error(""), "{line}");
    }
    assert_eq!(redis_client.run("WAIT 1 60000").int(), 1);
    assert_eq!(quorate_client.info_field("quorate_source_left_out"), "0");
    expect_same_data(&redis, &replica);

    assert_eq!(redis_client.run("WAITAOF 1 0 0").elements()[0].int(), 1);
    std::thread::sleep(std::time::Duration::from_millis(300));
    let (importer, files) = (Server::with_cores(5, &[]), dir.join("appendonlydir"));
    let to = format!("127.0.0.1:{}", importer.port());
    run_quorate(&["import", path_str(&files), "--to", &to]).expect_success();
    expect_same_data(&redis, &importer);
}

#[test]
fn redis_8_commands_are_replicated_and_imported_from_an_aof() {
    replicate_and_import(
        "redis-8",
        REDIS_COMMANDS,
        tempfile::tempdir().unwrap().path(),
    );
}

#[test]
fn valkey_9_commands_are_replicated_and_imported_from_an_aof() {
    replicate_and_import(
        "valkey-9",
        VALKEY_COMMANDS,
        tempfile::tempdir().unwrap().path(),
    );
}

/// If a hash has field TTLs, Valkey refuses a full sync to a replica that does not announce its version.
#[test]
fn field_ttls_replicate_from_redis_and_valkey_and_survive_a_cutover() {
    for name in ["valkey-9", "redis-8"] {
        let dir = tempfile::tempdir().unwrap();
        let Some(redis) = Redis::start_pinned(name, dir.path(), &[]) else {
            continue;
        };
        let mut redis_client = TestClient::connect(redis.port());
        redis_client.expect(&[("HSETEX h EXAT 4102444800 FIELDS 3 synced 1 n 1 f 1.5", ":1")]);
        let server = super::cutover::start_replica_of(redis.port(), 3, &[]);
        for line in [
            "HSET h a 1 b 2 c 3 d 4 e 5",
            "HEXPIREAT h 4102444801 NX FIELDS 2 a b",
            "HGETEX h PERSIST FIELDS 1 b",
            "HGETEX h EXAT 4102444802 FIELDS 1 c",
            "HEXPIRE h 0 FIELDS 1 d",
            "HGETEX h PXAT 1 FIELDS 1 e",
            "HINCRBY h n 1",
            "HINCRBYFLOAT h f 1",
            "HSETEX h FXX KEEPTTL FIELDS 1 a 6",
        ] {
            assert!(!redis_client.run(line).is_error(""), "{line}");
        }
        let [source, target] =
            [redis.port(), server.port()].map(|port| format!("127.0.0.1:{port}"));
        run_quorate(&["cutover", &source, &target]).expect_success();
        for read in ["HMGET h", "HPEXPIRETIME h FIELDS 8"] {
            let line = format!("{read} synced n f a b c d e");
            assert_eq!(
                server.client().run(&line),
                redis_client.run(&line),
                "{name}"
            );
        }
    }
}

/// Fields in an AOF's RDB base must not expire before a later `HPERSIST` is replayed. Covers a small and a large hash.
#[test]
fn expired_hash_fields_in_an_aof_base_are_imported_if_their_ttl_is_later_removed() {
    let dir = tempfile::tempdir().unwrap();
    let Some(redis) = Redis::start_pinned("redis-8", dir.path(), &["--appendonly", "yes"]) else {
        return;
    };
    let mut redis_client = TestClient::connect(redis.port());
    let filler: Vec<String> = (0..3000)
        .map(|field| format!("{field} {field:0500}"))
        .collect();
    redis_client.run(&format!(
        "HSETEX large EXAT 4102444800 FIELDS 3000 {}",
        filler.join(" ")
    ));
    // Keeps `HDEL`s for expired fields out of the AOF.
    redis_client.run("DEBUG SET-ACTIVE-EXPIRE 0");
    for key in ["small", "large"] {
        redis_client.run(&format!("HSETEX {key} EX 5 FIELDS 2 kept 1 gone 2"));
    }
    redis_client.run("BGREWRITEAOF");
    for key in ["small", "large"] {
        redis_client.expect(&[(&format!("HPERSIST {key} FIELDS 1 kept"), "[:1]")]);
    }
    eventually("the AOF is rewritten and the fields have expired", || {
        redis_client.info_field("aof_rewrite_in_progress") == "0"
            && redis_client.run("HTTL large FIELDS 1 gone").elements()[0].int() == -2
    });
    let (server, files) = (Server::with_cores(5, &[]), dir.path().join("appendonlydir"));
    let to = format!("127.0.0.1:{}", server.port());
    run_quorate(&["import", path_str(&files), "--to", &to]).expect_success();
    let mut quorate_client = server.client();
    quorate_client.expect(&[
        ("HGETALL small", "[kept 1]"),
        ("HLEN large", ":3001"),
        ("HEXPIRETIME large FIELDS 2 kept gone", "[:-1 :-2]"),
    ]);
    for field in 0..3000 {
        quorate_client.expect(&[(
            &format!("HEXPIRETIME large FIELDS 1 {field}"),
            "[:4102444800]",
        )]);
    }
}
