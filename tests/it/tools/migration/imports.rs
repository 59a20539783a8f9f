//! Tests of `quorate import` from files. Exit status 0 must mean that all data was imported and no other key was
//! changed. Data that could not be imported is reported as an omission, with exit status 3.

use std::io::Write;
use std::path::{Path, PathBuf};

use crate::kit::{Redis, Server, TestClient, encode, eventually, ok};

use super::{ToolOutput, path_str, run_quorate, run_quorate_with};

const FUNCTION_LIBRARY: &str =
    "#!lua name=lib\nredis.register_function('f', function() return 1 end)";

pub(super) fn address(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

pub(super) fn encode_aof(lines: &[&str]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for line in lines {
        encode(&line.split(' ').collect::<Vec<_>>(), &mut bytes);
    }
    bytes
}

/// A server, and a folder for the files that are imported into it.
pub(super) struct ImportTarget {
    pub server: Server,
    pub client: TestClient,
    temp_dir: tempfile::TempDir,
}

impl ImportTarget {
    pub fn start(args: &[&str]) -> ImportTarget {
        let server = Server::with_cores(3, args);
        ImportTarget {
            client: server.client(),
            server,
            temp_dir: tempfile::tempdir().unwrap(),
        }
    }

    pub fn write(&self, name: &str, bytes: &[u8]) -> PathBuf {
        let path = self.temp_dir.path().join(name);
        std::fs::write(&path, bytes).unwrap();
        path
    }

    pub fn import_path(&self, path: &Path, options: &[&str]) -> ToolOutput {
        let to = address(self.server.port());
        run_quorate(&[&["import", path_str(path), "--to", &to], options].concat())
    }

    pub fn import(&self, bytes: &[u8], options: &[&str]) -> ToolOutput {
        self.import_path(&self.write("input", bytes), options)
    }

    pub fn export(&self, format: &str) -> Vec<u8> {
        let (from, path) = (
            address(self.server.port()),
            self.temp_dir.path().join("output"),
        );
        run_quorate(&[
            "export",
            "--from",
            &from,
            "--format",
            format,
            path_str(&path),
        ])
        .expect_success();
        std::fs::read(path).unwrap()
    }
}

#[test]
fn an_aof_import_writes_only_its_final_state() {
    let mut target = ImportTarget::start(&[]);
    target.client.run("MSET counter 100 mine 1 deleted 1");
    target.client.run("SET far 1 EXAT 253402300799");
    let log = encode_aof(&[
        "SET deleted 2",
        "FLUSHALL",
        "INCR counter",
        "RPUSH list a b",
        "RPUSH list c",
        "HSET hash renewed 1 lifted 2 expired 3",
        "HPEXPIREAT hash 1000 FIELDS 3 renewed lifted expired",
        "HPEXPIREAT hash 4000000000000 FIELDS 1 renewed",
        "HPERSIST hash FIELDS 1 lifted",
        "SETEX relative 100000 1",
        "HSETEX fields EX 100000 FIELDS 1 f 1",
        "EVAL redis.call('SET','scripted',1,'EX',100000) 0",
        "MULTI",
        "INCR counter",
        "DISCARD",
    ]);
    for _ in 0..2 {
        target.import(&log, &[]).expect_success();
        target.client.expect(&[
            ("MGET counter mine deleted relative scripted", "[1 1 1 1 1]"),
            ("LRANGE list 0 -1", "[a b c]"),
            ("HGET fields f", "1"),
            ("EXPIRETIME far", ":253402300799"),
            (
                "HPEXPIRETIME hash FIELDS 3 renewed lifted expired",
                "[:4000000000000 :-1 :-2]",
            ),
        ]);
    }
    target.import(&log, &["--flush"]).expect_success();
    target.client.expect(&[("MGET counter mine", "[1 nil]")]);
}

#[test]
fn import_filters_apply_to_the_final_state_of_an_aof_and_leave_other_keys_unchanged() {
    let mut target = ImportTarget::start(&[]);
    target.client.run("MSET other mine shop:stale 1");
    target.client.call(&["FUNCTION", "LOAD", FUNCTION_LIBRARY]);
    let mut log = encode_aof(&[
        "FLUSHALL",
        "FUNCTION FLUSH",
        "MSET shop:a 1 other 2 temporary 3 shop:gone 4",
        "RENAME temporary shop:b",
        "RENAME shop:gone elsewhere",
        "SELECT 20",
        "SET unwanted 1",
        "SELECT 2",
        "SET shop:moved 5",
        "MOVE shop:moved 0",
        "SET shop:two 6",
    ]);
    encode(
        &["FUNCTION", "LOAD", &FUNCTION_LIBRARY.replace('1', "2")],
        &mut log,
    );
    let options = ["--match", "shop:*", "--db", "0", "--flush"];
    target.import(&log, &options).expect_success();
    target.client.expect(&[
        ("MGET other shop:a shop:b shop:moved", "[mine 1 3 5]"),
        ("DBSIZE", ":4"),
        ("FCALL f 0", ":1"),
        ("SELECT 2", "OK"),
        ("DBSIZE", ":0"),
    ]);
    target
        .import(&log, &["--db", "2", "--flush"])
        .expect_success();
    target.client.expect(&[
        ("KEYS *", "[shop:two]"),
        ("SELECT 0", "OK"),
        ("DBSIZE", ":4"),
    ]);
}

#[test]
fn aof_commands_apply_on_top_of_the_rdb_preamble() {
    let mut target = ImportTarget::start(&[]);
    for db in 0..3 {
        target.client.run(&format!("SELECT {db}"));
        target.client.run(&format!(
            "MSET untouched {db} touched {db} weight_a 2 weight_b 1"
        ));
        target.client.run("RPUSH list a b");
    }
    // A list large enough that the import reads and sends it in several chunks.
    let elements: Vec<String> = (0..3000).map(|number| format!("{number:x<500}")).collect();
    let mut random = crate::kit::SeededRng::new(1);
    let noise = |_| {
        (0..60)
            .map(|_| format!("{:016x}", random.next()))
            .collect::<String>()
    };
    let noise: Vec<String> = (0..1500).map(noise).collect();
    target.client.run(&format!(
        "RPUSH large {} {}",
        elements.join(" "),
        noise.join(" ")
    ));
    target.client.call(&["FUNCTION", "LOAD", FUNCTION_LIBRARY]);
    let snapshot = target.export("rdb");
    let commands = [
        "INCR touched",
        "SWAPDB 0 2",
        "RPUSH large last",
        "SELECT 1",
        "FLUSHDB",
    ];
    for (last, sorted) in [
        ("PING", "[]"),
        ("SORT list BY weight_* STORE sorted", "[b a]"),
    ] {
        target.client.run("FLUSHALL");
        target.client.run("FUNCTION FLUSH");
        let log = [
            snapshot.clone(),
            encode_aof(&commands),
            encode_aof(&["SELECT 0", last]),
        ]
        .concat();
        target.import(&log, &[]).expect_success();
        target.client.expect(&[
            ("SELECT 0", "OK"),
            ("MGET untouched touched", "[2 2]"),
            ("LRANGE sorted 0 -1", sorted),
            ("LLEN large", ":4501"),
            ("LINDEX large 2999", &elements[2999]),
            ("FCALL f 0", ":1"),
            ("SELECT 1", "OK"),
            ("DBSIZE", ":0"),
            ("SELECT 2", "OK"),
            ("MGET untouched touched", "[0 1]"),
        ]);
    }
}

#[test]
fn data_that_cannot_be_imported_is_reported_with_exit_status_3() {
    let mut target = ImportTarget::start(&[]);
    let log = encode_aof(&[
        "SET kept 1",
        "TS.ADD über 1 1",
        "LPUSH kept 1",
        "SELECT 16",
        "SET high 1",
    ]);
    let output = target.import(&log, &[]).expect_incomplete();
    for part in ["'TS.ADD'", "'über'", "WRONGTYPE", "database 16: 'high'"] {
        assert!(output.contains(part), "{part} in {output}");
    }
    target.client.expect(&[("KEYS *", "[kept]")]);
    assert!(
        target
            .import(&log, &["--allow-partial"])
            .expect_success()
            .contains("'high'")
    );
    run_quorate(&["verify", path_str(&target.write("log", &log))]).expect_incomplete();

    // An RDB file with a module's value, a key in database 20, and a string.
    let rdb = b"REDIS0009\x07\x03mod\x81\0\0\0\0\0\0\0\x01\0\xfe\x14\0\x04high\x01v\xfe\0\0\x01k\x01v\xff\0\0\0\0\0\0\0\0";
    let output = target.import(rdb, &[]).expect_incomplete();
    assert!(
        output.contains("'mod'") && output.contains("database 20: 'high'"),
        "{output}"
    );
    target
        .client
        .expect(&[("GET k", "v"), ("EXISTS high", ":0")]);
    target.import(rdb, &["--match", "k"]).expect_success();
    let (file, new) = (
        target.write("a.rdb", rdb),
        target.temp_dir.path().join("new"),
    );
    run_quorate(&["verify", path_str(&file)]).expect_incomplete();
    run_quorate(&["restore", path_str(&file), "--dir", path_str(&new)]).expect_incomplete();
}

#[test]
fn keys_that_the_target_refuses_or_evicts_are_reported_as_not_imported() {
    let target = ImportTarget::start(&[]);
    let redis =
        Redis::start_in_directory(target.temp_dir.path(), &["--rename-command", "RESTORE", ""]);
    let (mut redis_client, to) = (TestClient::connect(redis.port()), address(redis.port()));
    let import =
        |log: &[u8]| run_quorate(&["import", path_str(&target.write("log", log)), "--to", &to]);
    let output = import(&encode_aof(&["SET a 1", "SELECT 3", "SADD set 1"])).expect_incomplete();
    assert!(
        output.contains("database 3: 'set'") && output.contains("1 keys imported"),
        "{output}"
    );

    assert_eq!(
        redis_client.run("CONFIG SET maxmemory 4mb maxmemory-policy allkeys-lru"),
        ok()
    );
    let lines: Vec<String> = (0..100)
        .map(|key| format!("SETRANGE {key} 60000 x"))
        .collect();
    let lines: Vec<&str> = lines.iter().map(String::as_str).collect();
    assert!(
        import(&encode_aof(&lines))
            .expect_incomplete()
            .contains("eviction")
    );
}

#[test]
fn import_reads_pipes_and_compressed_input() {
    let mut target = ImportTarget::start(&[]);
    target.client.run("SET a 1");
    let rdb = target.export("rdb");
    let gzip = |bytes: &[u8]| {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    };
    let zstd = |bytes: &[u8]| zstd::encode_all(bytes, 1).unwrap();
    let (head, tail) = rdb.split_at(20);
    let to = address(target.server.port());
    for (name, bytes) in [
        ("/dev/stdin", rdb.clone()),
        // With the trailing EOF mark that `redis-cli --rdb -` leaves in its output.
        ("-", [&rdb[..], &[b'f'; 40]].concat()),
        ("-", [gzip(head), gzip(tail)].concat()),
        ("-", [zstd(head), zstd(tail)].concat()),
        ("-", gzip(&encode_aof(&["SET a 1"]))),
        ("-", zstd(&target.export("jsonl"))),
        (
            "-",
            "\u{feff}{\"key\":\"a\",\"type\":\"string\",\"value\":\"1\"}\r\n\r\n".into(),
        ),
    ] {
        target.client.run("FLUSHALL");
        let (reader, mut writer) = std::io::pipe().unwrap();
        writer.write_all(&bytes).unwrap();
        drop(writer);
        run_quorate_with(&["import", name, "--to", &to], |command| {
            command.stdin(reader);
        })
        .expect_success();
        target.client.expect(&[("GET a", "1")]);
    }
    assert!(
        run_quorate(&["import", "-", "--to", &to])
            .expect_failure()
            .contains("empty")
    );
}

#[test]
fn a_truncated_aof_is_imported_only_with_allow_partial() {
    let mut target = ImportTarget::start(&[]);
    let intact = encode_aof(&["SET a 1"]);
    for rest in [
        &encode_aof(&["MULTI", "SET b 1"])[..],
        b"*2\r\n$4\r\nINCR\r\n$1\r\nb\r",
        b"#TS:1",
    ] {
        target.client.run("FLUSHALL");
        let log = [&intact[..], rest].concat();
        let output = target.import(&log, &[]).expect_failure();
        assert!(
            output.contains(&format!("truncated at byte {}", intact.len())),
            "{output}"
        );
        target.client.expect(&[("DBSIZE", ":0")]);
        target.import(&log, &["--allow-partial"]).expect_success();
        target.client.expect(&[("KEYS *", "[a]")]);
    }
}

#[test]
fn a_corrupt_file_without_a_checksum_imports_nothing() {
    let mut target = ImportTarget::start(&[]);
    let rdb = b"REDIS0009\0\x01k\x01v\x10\x01x\x03abc\xff\0\0\0\0\0\0\0\0";
    assert!(target.import(rdb, &[]).expect_failure().contains("'x'"));
    target.client.expect(&[("DBSIZE", ":0")]);
}

#[test]
fn a_multi_part_aof_is_imported_through_its_manifest_unless_that_is_truncated() {
    let mut target = ImportTarget::start(&[]);
    let options = [
        "--appendonly",
        "yes",
        "--appendfsync",
        "always",
        "--appendfilename",
        "my log",
    ];
    let redis = Redis::start_in_directory(target.temp_dir.path(), &options);
    let mut redis_client = TestClient::connect(redis.port());
    redis_client.run("RPUSH list a");
    redis_client.run("BGREWRITEAOF");
    eventually("the AOF is rewritten", || {
        redis_client.info_field("aof_rewrite_in_progress") == "0"
    });
    redis_client.run("RPUSH list b");
    // Redis 7.0 does not write a consumer group's new `entries-read` to the AOF. The imported value must still match.
    for line in [
        "XADD s 1 a 1",
        "XADD s 2 a 1",
        "XADD s 3 a 1",
        "XGROUP CREATE s g 0",
    ] {
        redis_client.run(line);
    }
    redis_client.run("XREADGROUP GROUP g c COUNT 2 STREAMS s >");
    let manifest = target.temp_dir.path().join("appendonlydir/my log.manifest");
    target.import_path(&manifest, &[]).expect_success();
    assert_eq!(
        target.client.run("XINFO GROUPS s"),
        redis_client.run("XINFO GROUPS s")
    );
    target
        .client
        .expect(&[("LRANGE list 0 -1", "[a b]"), ("FLUSHALL", "OK")]);
    let intact = std::fs::read(&manifest).unwrap();
    let first_line = intact.iter().position(|byte| *byte == b'\n').unwrap() + 1;
    for length in [0, 10, first_line, intact.len() - 1] {
        std::fs::write(&manifest, &intact[..length]).unwrap();
        let output = target
            .import_path(manifest.parent().unwrap(), &[])
            .expect_failure();
        assert!(output.contains("truncated"), "{output}");
    }
    target.client.expect(&[("DBSIZE", ":0")]);
}

#[test]
fn json_lines_round_trip_losslessly() {
    let (mut from, mut to) = (ImportTarget::start(&[]), ImportTarget::start(&[]));
    from.client.call(&[
        &b"HSET"[..],
        b"\xff",
        b"\xff\n",
        b"\xfe",
        b"\\xff\\n",
        b"text",
    ]);
    from.client.call(&[
        &b"HPEXPIREAT"[..],
        b"\xff",
        b"4000000000000",
        b"FIELDS",
        b"1",
        b"\xff\n",
    ]);
    from.client.call(&[
        &b"ZADD"[..],
        b"z",
        b"0.1234567890123456789",
        b"\xff",
        b"-inf",
        b"\\",
    ]);
    from.client.call(&["FUNCTION", "LOAD", FUNCTION_LIBRARY]);
    for line in [
        "XADD s 1-1 a 1 a 2",
        "XADD s 2-1 b 2",
        "XADD s IDMP producer message * c 3",
        "XGROUP CREATE s group 0",
        "XGROUP CREATECONSUMER s group idle",
        "XREADGROUP GROUP group busy COUNT 2 STREAMS s >",
        "XNACK s group FAIL IDS 1 2-1",
        "XDEL s 1-1",
        "XGROUP CREATE empty group $ MKSTREAM",
    ] {
        assert!(!from.client.run(line).is_error(""), "{line}");
    }
    let lines = from.export("jsonl");
    to.import(&lines, &[]).expect_success();
    let [one, other] = [&from, &to].map(|target| address(target.server.port()));
    run_quorate(&["compare", &one, &other]).expect_success();
    assert_eq!(
        from.client.run("XINFO STREAM s FULL"),
        to.client.run("XINFO STREAM s FULL")
    );

    // A line as an earlier release (commit `1286908`) exports it. Its hash fields are the byte 0xFF and the two
    // characters `\n`.
    let old = br#"{"db":0,"key":"old","type":"hash","value":{"\\xff":"1","\\n":"2"}}"#;
    assert!(
        to.import(old, &[])
            .expect_success()
            .contains("does not state its format")
    );
    let fields = to.client.call(&[&b"HMGET"[..], b"old", b"\xff", b"\\n"]);
    assert_eq!(crate::kit::format_reply(&fields), "[1 2]");

    to.client.run("FLUSHALL");
    let valid = r#"{"key":"k","type":"list","value":["a"]}"#;
    for invalid in [
        r#"{"key":"k","type":"list","value":[1]}"#,
        r#"{"key":"k","type":"list","value":[]}"#,
        r#"{"key":"k","type":"string","value":"a","ttl":5}"#,
        r#"{"key":"other","type":"list","value":["a"],"continues":true}"#,
        r#"{"key":"k","type":"stream","value":[{"id":"0-0","fields":[["a","b"]]}]}"#,
        r#"{"key":{"hex":"f"},"type":"string","value":"a"}"#,
        "[]",
    ] {
        let output = to
            .import(format!("{valid}\n{invalid}\n").as_bytes(), &[])
            .expect_failure();
        assert!(output.contains("line 2"), "{output}");
    }
    to.client.expect(&[("DBSIZE", ":0")]);
}
