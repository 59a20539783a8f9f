//! Exports and replicas get RDB types that the target can load, and anything it cannot store is reported.

use std::io::Read;
use std::path::Path;
use std::process::Command;

use crate::kit::{
    Cluster, Connection, Redis, SeededRng, Server, TEST_TIMEOUT, Value, bulk, eventually, field,
    format_reply, ok, program,
};

use super::{ToolOutput, path_str, run_quorate};

const EXPIRES_AT_MS: i64 = 4_000_000_000_000;

const HASH_FIELD_COUNT: i64 = 1200;

/// Field size in 16-byte words, large enough that the hash is read in several parts.
const LARGE_FIELD_WORDS: usize = 64;

const LIBRARY: &str = "#!lua name=answers\nredis.register_function('one', function() return 1 end)";

/// Creates a stream with counters that cannot be derived from its entries, and a consumer that was never active.
const STREAM_SETUP: &[&str] = &[
    "XADD stream 1-1 a 1",
    "XADD stream 2-1 a 2",
    "XADD stream 3-1 a 3",
    "XGROUP CREATE stream group 0",
    "XREADGROUP GROUP group reader COUNT 1 STREAMS stream >",
    "XDEL stream 2-1",
    "XGROUP CREATECONSUMER stream group idle",
];

pub(super) fn connect(port: u16) -> Connection {
    Connection::open(port, TEST_TIMEOUT).expect("the server accepts")
}

pub(super) fn run_all(connection: &mut Connection, lines: &[&str]) {
    for line in lines {
        let reply = connection.run(line);
        assert!(!reply.is_error(""), "{line}: {reply:?}");
    }
}

/// Writes a value for each capability that differs between server versions.
fn fill(connection: &mut Connection, words: usize) {
    let mut rng = SeededRng::new(1);
    run_all(connection, STREAM_SETUP);
    let mut hash = vec!["HSET".to_string(), "hash".to_string()];
    for number in 0..HASH_FIELD_COUNT {
        let value = (0..words).map(|_| format!("{:016x}", rng.next()));
        hash.extend([format!("f{number}"), value.collect()]);
    }
    assert_eq!(
        connection.call(&hash).unwrap(),
        Value::Int(HASH_FIELD_COUNT)
    );
    let expire = format!("HPEXPIREAT hash {EXPIRES_AT_MS} FIELDS 1 f7");
    run_all(connection, &[&expire, "SADD set a b", "XADD plain 1-1 a 1"]);
    let loaded = connection.call(&["FUNCTION", "LOAD", LIBRARY]).unwrap();
    assert_eq!(loaded, bulk("answers"));
}

/// The value that follows `name` in a flat map.
fn map_value(map: &Value, name: &str) -> Value {
    let mut pairs = map.elements().chunks(2);
    let found = pairs.find(|pair| pair[0] == bulk(name));
    found.unwrap_or_else(|| panic!("no {name} in {map:?}"))[1].clone()
}

/// The metadata that a server can store. Each level includes those before it.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Fidelity {
    Values,
    Counters,
    ActiveTime,
    FieldExpiry,
}

fn expect_data(server: &mut Connection, [stream, hash]: [&str; 2], fidelity: Fidelity) {
    assert_eq!(
        server.run(&format!("HLEN {hash}")),
        Value::Int(HASH_FIELD_COUNT)
    );
    assert_eq!(server.run(&format!("XLEN {stream}")), Value::Int(2));
    assert_eq!(server.run("SCARD set"), Value::Int(2));
    if fidelity >= Fidelity::Counters {
        assert!(format_reply(&server.run("FUNCTION LIST")).contains("answers"));
        let info = server.run(&format!("XINFO STREAM {stream}"));
        assert_eq!(map_value(&info, "entries-added"), Value::Int(3));
        assert_eq!(map_value(&info, "max-deleted-entry-id"), bulk("2-1"));
        let groups = server.run(&format!("XINFO GROUPS {stream}"));
        assert_eq!(
            map_value(&groups.elements()[0], "entries-read"),
            Value::Int(1)
        );
    }
    if fidelity >= Fidelity::ActiveTime {
        let consumers = server.run(&format!("XINFO CONSUMERS {stream} group"));
        assert_eq!(
            map_value(&consumers.elements()[0], "inactive"),
            Value::Int(-1)
        );
    }
    if fidelity >= Fidelity::FieldExpiry {
        let times = server.run(&format!("HPEXPIRETIME {hash} FIELDS 2 f7 f8"));
        let expected = [Value::Int(EXPIRES_AT_MS), Value::Int(-1)];
        assert_eq!(times.elements(), expected);
    }
}

/// Starts a pinned server, or for `redis-7.0` the installed one.
fn start_named_server(name: &str, directory: &Path) -> Option<Redis> {
    match name {
        "redis-7.0" => Some(Redis::start_on(directory, &[])),
        _ => Redis::start_pinned(name, directory, &[]),
    }
}

fn export(port: u16, path: &Path, options: &[&str]) -> ToolOutput {
    let from = format!("127.0.0.1:{port}");
    run_quorate(&[&["export", "--from", &from, path_str(path)], options].concat())
}

/// Exports with `--target`, checks the reported omissions, and loads the file into the server version `loader`.
fn export_and_load(port: u16, target: Option<&str>, loader: &str, fidelity: Fidelity) {
    let temp_dir = tempfile::tempdir().unwrap();
    let options = target.map_or(Vec::new(), |target| vec!["--target", target]);
    let exported = export(port, &temp_dir.path().join("dump.rdb"), &options);
    let output = match fidelity {
        Fidelity::FieldExpiry => exported.expect_success(),
        _ => exported.expect_incomplete(),
    };
    for (since, message) in [
        (Fidelity::Counters, "#!lua name=answers"),
        (Fidelity::Counters, "1 x entries-added"),
        (Fidelity::ActiveTime, "1 x active time"),
        (Fidelity::FieldExpiry, "database 0: 'hash'"),
    ] {
        assert_eq!(
            output.contains(message),
            fidelity < since,
            "{target:?}: {output}"
        );
    }
    if let Some(redis) = start_named_server(loader, temp_dir.path()) {
        expect_data(&mut redis.connect(), ["stream", "hash"], fidelity);
    }
}

#[test]
fn an_export_loads_in_the_targeted_server_version() {
    let server = Server::start(3, &[]);
    fill(&mut connect(server.port()), 1);
    for (target, loader, fidelity) in [
        (Some("redis-5"), "redis-7.0", Fidelity::Values),
        (Some("redis-7.0"), "redis-7.0", Fidelity::Counters),
        (Some("valkey-8"), "redis-7.2", Fidelity::ActiveTime),
        (Some("redis-8"), "redis-8", Fidelity::FieldExpiry),
        (Some("valkey-9"), "valkey-9", Fidelity::FieldExpiry),
    ] {
        export_and_load(server.port(), target, loader, fidelity);
    }
    let refused = export(server.port(), Path::new("-"), &["--target", "redis-4"]);
    assert!(refused.expect_failure().contains("redis-4"));
}

#[test]
fn a_backup_with_consumers_is_lossless_and_loads_in_redis_7_0() {
    let (server, copy) = (Server::start(2, &[]), Server::start(1, &[]));
    let mut quorate_client = connect(server.port());
    fill(&mut quorate_client, 1);
    run_all(&mut quorate_client, &["HPERSIST hash FIELDS 1 f7"]);
    let temp_dir = tempfile::tempdir().unwrap();
    let [from, to] = [&server, &copy].map(|one| format!("127.0.0.1:{}", one.port()));
    run_quorate(&["backup", "--from", &from, path_str(temp_dir.path())]).expect_success();
    let backup = std::fs::read_dir(temp_dir.path()).unwrap().next().unwrap();
    let file = temp_dir.path().join("dump.rdb");
    std::fs::rename(backup.unwrap().path(), &file).unwrap();
    let redis = Redis::start_on(temp_dir.path(), &[]);
    expect_data(&mut redis.connect(), ["stream", "hash"], Fidelity::Counters);
    let output = run_quorate(&["import", path_str(&file), "--to", &to]).expect_success();
    assert!(
        output.contains("only `quorate restore` applies"),
        "{output}"
    );
    let full = "XINFO STREAM stream FULL";
    assert_eq!(connect(copy.port()).run(full), quorate_client.run(full));
}

#[test]
fn redis_and_valkey_are_exported_for_each_other() {
    for [name, other] in [["redis-8", "valkey-9"], ["valkey-9", "redis-8"]] {
        let temp_dir = tempfile::tempdir().unwrap();
        let Some(source) = start_named_server(name, temp_dir.path()) else {
            continue;
        };
        fill(&mut source.connect(), LARGE_FIELD_WORDS);
        export_and_load(source.port(), Some(other), other, Fidelity::FieldExpiry);
        export_and_load(source.port(), None, name, Fidelity::FieldExpiry);
        export_and_load(
            source.port(),
            Some("redis-7.0"),
            "redis-7.0",
            Fidelity::Counters,
        );
    }
}

#[test]
fn idempotent_producers_are_omitted_for_targets_without_support() {
    let server = Server::start(1, &[]);
    run_all(&mut connect(server.port()), &["XADD s IDMP p m * a 1"]);
    let temp_dir = tempfile::tempdir().unwrap();
    let file = temp_dir.path().join("dump.rdb");
    let output = export(server.port(), &file, &["--target", "redis-8"]).expect_incomplete();
    assert!(output.contains("idempotent producers"), "{output}");
    export(
        server.port(),
        &file,
        &["--target", "valkey", "--allow-partial"],
    )
    .expect_success();
    export(server.port(), &file, &["--target", "redis"]).expect_success();
    if let Some(redis) = start_named_server("redis-8", temp_dir.path()) {
        let mut theirs = redis.connect();
        run_all(&mut theirs, &["XADD s IDMP p m * a 1"]);
        assert_eq!(theirs.run("XLEN s"), Value::Int(1));
    }
}

/// Waits until the replica at `port` has every write, and returns its line of `INFO`.
fn await_replica(quorate_client: &mut Connection, port: u16) -> String {
    let mut found = String::new();
    eventually("the replica has caught up", || {
        let info = quorate_client.run("INFO replication").text();
        let offset = field(&info, "master_repl_offset").expect("an offset");
        let wanted = format!("port={port},state=online,offset={offset},");
        let line = info.lines().find(|line| line.contains(&wanted));
        line.map(|line| found = line.into()).is_some()
    });
    found
}

#[test]
fn replicas_of_different_versions_sync_concurrently() {
    let server = Server::start(3, &[]);
    let mut quorate_client = connect(server.port());
    fill(&mut quorate_client, 1);
    let replicaof = format!("REPLICAOF 127.0.0.1 {}", server.port());
    let start_replica = |name: &str| {
        let temp_dir = tempfile::tempdir().unwrap();
        let redis = start_named_server(name, temp_dir.path())?;
        assert_eq!(redis.connect().run(&replicaof), ok());
        Some((redis, temp_dir))
    };
    let newer = ["valkey-9", "redis-8"].map(start_replica);
    for (redis, _) in newer.iter().flatten() {
        assert!(!await_replica(&mut quorate_client, redis.port()).contains("omitted"));
        expect_data(
            &mut redis.connect(),
            ["stream", "hash"],
            Fidelity::FieldExpiry,
        );
    }

    // Redis 7.0 cannot load a snapshot that has field expiry.
    run_all(&mut quorate_client, &["HPERSIST hash FIELDS 1 f7"]);
    let (old, _temp_dir) = start_replica("redis-7.0").unwrap();
    assert!(await_replica(&mut quorate_client, old.port()).ends_with("omitted=1"));
    expect_data(&mut old.connect(), ["stream", "hash"], Fidelity::Counters);

    let expire = format!("HPEXPIREAT hash {EXPIRES_AT_MS} FIELDS 1 f7");
    let copies = ["MULTI", "COPY stream s2", "COPY hash h2", "EXEC"];
    run_all(&mut quorate_client, &[&expire]);
    run_all(&mut quorate_client, &copies);
    for (redis, _) in newer.iter().flatten() {
        assert!(!await_replica(&mut quorate_client, redis.port()).contains("omitted"));
        expect_data(&mut redis.connect(), ["s2", "h2"], Fidelity::FieldExpiry);
    }
    assert!(await_replica(&mut quorate_client, old.port()).ends_with("omitted=2"));
    expect_data(&mut old.connect(), ["s2", "h2"], Fidelity::Counters);
    assert!(server.output().contains("active time of stream consumers"));
}

#[test]
fn only_a_quorate_replica_gets_producers_and_released_entries() {
    let [source, copy] = [3, 2].map(|cores| Server::start(cores, &[]));
    let [mut quorate_client, mut theirs] = [&source, &copy].map(|server| connect(server.port()));
    let write = |quorate_client: &mut Connection, key: &str| {
        for line in [
            "XADD KEY 1-1 a 1",
            "XCFGSET KEY IDMP-DURATION 9000",
            "XADD KEY IDMP p m * a 2",
            "XADD KEY IDMPAUTO q * a 3",
            "XGROUP CREATE KEY group 0",
            "XREADGROUP GROUP group reader STREAMS KEY >",
            "XNACK KEY group SILENT IDS 1 1-1",
        ] {
            run_all(quorate_client, &[&line.replace("KEY", key)]);
        }
    };
    write(&mut quorate_client, "before");
    let redis = Redis::start();
    let replicaof = format!("REPLICAOF 127.0.0.1 {}", source.port());
    assert_eq!(
        (theirs.run(&replicaof), redis.connect().run(&replicaof)),
        (ok(), ok())
    );
    await_replica(&mut quorate_client, redis.port());
    eventually("the snapshot is loaded", || {
        theirs.run("XLEN before") == Value::Int(3)
    });
    write(&mut quorate_client, "after");
    run_all(&mut quorate_client, &["SET last 1"]);
    eventually("the commands arrive", || {
        theirs.run("GET last") == bulk("1")
    });
    for key in ["before", "after"] {
        for line in ["XINFO STREAM KEY", "XINFO GROUPS KEY", "XPENDING KEY group"] {
            let line = line.replace("KEY", key);
            assert_eq!(theirs.run(&line), quorate_client.run(&line), "{line}");
        }
    }
    assert!(await_replica(&mut quorate_client, redis.port()).contains("omitted="));
    let mut old = redis.connect();
    assert_eq!(old.run("XLEN after"), Value::Int(3));
    let stats = old.run("INFO stats").text();
    assert_eq!(field(&stats, "unexpected_error_replies"), Some("0"));
    assert!(source.output().contains("idempotent producers"));
}

#[test]
fn a_snapshot_is_preceded_by_keep_alive_newlines() {
    let server = Server::start(2, &[]);
    for (request, head) in [("SYNC", "$EOF:"), ("PSYNC ? -1", "+FULLRESYNC")] {
        let mut client = connect(server.port());
        assert_eq!(client.run("REPLCONF capa eof"), ok());
        client.send(format!("{request}\r\n").as_bytes()).unwrap();
        let mut start = [0; 48];
        client.stream().read_exact(&mut start).unwrap();
        let start = String::from_utf8_lossy(&start);
        let is_framed = start.starts_with('\n') && start.trim_start().starts_with(head);
        assert!(is_framed, "{request}: {start:?}");
    }
}

/// The standard output of an export.
fn exported_bytes(port: u16, path: &str, format: &str) -> Vec<u8> {
    let from = format!("127.0.0.1:{port}");
    let args = ["export", "--from", &from, path, "--format", format];
    let output = Command::new(program()).args(args).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    output.stdout
}

#[test]
fn an_export_goes_to_pipes_and_is_compressed() {
    let server = Server::start(1, &[]);
    let port = server.port();
    run_all(&mut connect(port), &["SET key value"]);
    let temp_dir = tempfile::tempdir().unwrap();
    let path = |name: &str| temp_dir.path().join(name);
    let fifo = path("fifo");
    assert!(
        Command::new("mkfifo")
            .arg(&fifo)
            .status()
            .unwrap()
            .success()
    );
    for format in ["rdb", "jsonl"] {
        let written = |name: &str| {
            export(port, &path(name), &["--format", format]).expect_success();
            std::fs::File::open(path(name)).unwrap()
        };
        let mut gunzipped = Vec::new();
        let mut decoder = flate2::read::GzDecoder::new(written("a.gz"));
        decoder.read_to_end(&mut gunzipped).unwrap();
        let piped = std::thread::scope(|scope| {
            let reader = scope.spawn(|| std::fs::read(&fifo).unwrap());
            export(port, &fifo, &["--format", format]).expect_success();
            reader.join().unwrap()
        });
        let length = written("plain").metadata().unwrap().len();
        for bytes in [
            gunzipped,
            piped,
            zstd::decode_all(written("a.zst")).unwrap(),
            exported_bytes(port, "-", format),
            exported_bytes(port, "/dev/stdout", format),
        ] {
            assert_eq!(bytes.len() as u64, length, "{format}");
            assert!(bytes.windows(5).any(|window| window == b"value"));
            if format == "rdb" {
                std::fs::write(path("check.rdb"), bytes).unwrap();
                run_quorate(&["verify", path_str(&path("check.rdb"))]).expect_success();
            }
        }
    }
}

#[test]
fn an_export_reports_keys_of_eventual_databases_as_omitted() {
    let server = Server::start(2, &["--eventual-databases", "3"]);
    let temp_dir = tempfile::tempdir().unwrap();
    let file = temp_dir.path().join("dump.rdb");
    export(server.port(), &file, &[]).expect_success();
    run_all(&mut connect(server.port()), &["SELECT 3", "SET key value"]);
    let output = export(server.port(), &file, &[]).expect_incomplete();
    assert!(output.contains("database 3: keys=1"), "{output}");
    export(server.port(), &file, &["--allow-partial"]).expect_success();
}

#[test]
fn exporting_one_master_of_a_redis_cluster_is_reported_as_incomplete() {
    let temp_dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let masters = temp_dirs.each_ref().map(|temp_dir| {
        let bus = crate::kit::free_port().to_string();
        let args = ["--cluster-enabled", "yes", "--cluster-port", &bus];
        (Redis::start_on(temp_dir.path(), &args), bus)
    });
    let [(first, _), (second, bus)] = &masters;
    let mut one = first.connect();
    run_all(
        &mut one,
        &["CLUSTER ADDSLOTSRANGE 0 8000", "CLUSTER BUMPEPOCH"],
    );
    run_all(&mut second.connect(), &["CLUSTER ADDSLOTSRANGE 8001 16383"]);
    let file = temp_dirs[0].path().join("export.rdb");
    export(first.port(), &file, &[]).expect_success();
    let meet = format!("CLUSTER MEET 127.0.0.1 {} {bus}", second.port());
    assert_eq!(one.run(&meet), ok());
    eventually("the masters know each other", || {
        format_reply(&one.run("CLUSTER NODES")).contains("8001-16383")
    });
    let output = export(first.port(), &file, &[]).expect_incomplete();
    let other = format!("127.0.0.1:{}", second.port());
    assert!(output.contains(&other), "{output}");
}

#[test]
fn an_export_through_a_follower_has_every_acknowledged_write() {
    let cluster = Cluster::start_three(&[]);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    run_all(&mut cluster.connect(leader), &["SET last written"]);
    let from = cluster.info_field(follower, "server", "tcp_port");
    let from = format!("127.0.0.1:{from}");
    let args = ["export", "--from", &from, "-", "--format", "jsonl"];
    let exported =
        super::run_quorate_with(&args, |command| cluster.set_namespace(follower, command));
    assert!(exported.expect_success().contains("written"));
}
