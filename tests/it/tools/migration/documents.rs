//! JSON documents and Bloom filters in the migration tools and in `REPLICAOF`.

use std::net::TcpListener;
use std::path::Path;

use quorate::data::rdb::{BASE_VERSION, append_footer, put_string};
use quorate::data::value::Json;
use quorate::features::replicaof::emit_document;

use crate::kit::{Node, Redis, Server, TestClient, Value, bulk, eventually, ok};

use super::cutover::start_replica_of;
use super::imports::{ImportTarget, address, encode_aof};
use super::mock_source::MockSource;
use super::{ToolOutput, path_str, run_quorate};

/// Has the documents `doc` and `number`, and the string `plain`.
const VALKEY_FILE: &[u8] = include_bytes!("../../../samples/json-v3.rdb");

/// `{"z":1,"a":[1.0,-2.5]}` in CBOR, with a typed array of half floats.
const CBOR: &[u8] = b"\xa2\x61z\x01\x61a\xd8\x54\x44\x00\x3c\x00\xc1";
const CBOR_TEXT: &str = r#"{"z":1,"a":[1.0,-2.5]}"#;

/// An RDB value of the type `ReJSON-RL`, without its type byte.
fn module_value(version: u8, content: &[u8]) -> Vec<u8> {
    let mut value = [b"\x81\x45\xe2\x52\x38\xdf\x91\x2c", &[version, 5][..]].concat();
    put_string(content, &mut value);
    value.push(0);
    value
}

fn rdb_record(key: &str, version: u8, content: &[u8]) -> Vec<u8> {
    let mut record = vec![7];
    put_string(key.as_bytes(), &mut record);
    [record, module_value(version, content)].concat()
}

fn dump_payload(version: u8, content: &[u8]) -> Vec<u8> {
    let mut payload = [vec![7], module_value(version, content)].concat();
    append_footer(&mut payload, BASE_VERSION);
    payload
}

fn nested_arrays(depth: usize) -> String {
    "[".repeat(depth) + &"]".repeat(depth)
}

/// Each key's document, as the server prints it. `large` takes several parts in a checkpoint.
fn documents() -> Vec<(&'static str, String)> {
    let row = |number| format!(r#"{{"z":{number},"a":"\"{number:>1000}"}}"#);
    let rows = Vec::from_iter((0..2500).map(row)).join(",");
    let mixed = r#"{"z":1,"y":1.0,"hex":"ü\n\u0000","w":[18446744073709551615,-9223372036854775808,1e300,null]}"#;
    vec![
        ("mixed", mixed.into()),
        ("integer", "12".into()),
        ("string", r#""12""#.into()),
        ("null", "null".into()),
        ("deep", nested_arrays(128)),
        ("large", format!(r#"{{"rows":[{rows}]}}"#)),
    ]
}

const FILTERS: [&str; 3] = ["grown", "fixed", "wide"];

fn write_keys(client: &mut TestClient) {
    for (key, text) in documents() {
        assert_eq!(client.call(&["JSON.SET", key, "$", &text]), ok());
    }
    client.expect(&[
        ("BF.RESERVE grown 0.001 2 EXPANSION 3", "OK"),
        ("BF.RESERVE fixed 0.03 10 NONSCALING", "OK"),
        ("BF.RESERVE wide 0.01 2000000", "OK"),
        ("PEXPIREAT large 4000000000000", ":1"),
        ("PEXPIREAT wide 4000000000000", ":1"),
    ]);
    for key in FILTERS {
        client.expect(&[(&format!("BF.MADD {key} a b c d"), "[:1 :1 :1 :1]")]);
    }
}

/// Asserts that `copy` has the keys that [`write_keys`] gave to `source`.
#[track_caller]
fn expect_keys(source: &mut TestClient, copy: &mut TestClient) {
    for (key, text) in documents() {
        assert!(copy.call(&["JSON.GET", key]) == bulk(text), "{key}");
    }
    for key in FILTERS {
        assert!(
            copy.call(&["DUMP", key]) == source.call(&["DUMP", key]),
            "{key}"
        );
        copy.expect(&[(&format!("BF.MEXISTS {key} a d z"), "[:1 :1 :0]")]);
    }
    for key in ["large", "wide"] {
        copy.expect(&[(&format!("PEXPIRETIME {key}"), ":4000000000000")]);
    }
}

fn run_between(tool: &str, first: &Server, second: &Server) -> ToolOutput {
    run_quorate(&[tool, &address(first.port()), &address(second.port())])
}

#[test]
fn a_file_of_valkey_imports_whole() {
    let mut target = ImportTarget::start(&[]);
    let output = target.import(VALKEY_FILE, &[]).expect_success();
    assert!(output.contains("3 keys imported"), "{output}");
    let document = r#"{"z":1,"a":[1.0,100.0,0.1,18446744073709551615]}"#;
    target.client.expect(&[
        ("JSON.GET doc", document),
        ("JSON.GET number", "12"),
        ("TYPE number", "ReJSON-RL"),
        ("GET plain", "1"),
    ]);
    let dump = target.client.run("DUMP number");
    let (value, _footer) = dump.bytes()[1..].split_last_chunk::<10>().unwrap();
    assert!(VALKEY_FILE.windows(value.len()).any(|part| part == value));
}

#[test]
fn documents_that_do_not_fit_are_left_out_with_their_reason() {
    let misfits: [(&str, u8, &[u8], &str); 6] = [
        ("old", 2, b"1", "encoding version 2"),
        ("new", 5, b"1", "encoding version 5"),
        ("tagged", 4, b"\xc1\x00", "an unknown CBOR tag"),
        ("short", 4, &CBOR[..9], "malformed CBOR"),
        (
            "deep",
            3,
            &nested_arrays(129).into_bytes(),
            "recursion limit",
        ),
        ("open", 3, b"{", "EOF"),
    ];
    let mut file = b"REDIS0014".to_vec();
    file.extend(
        misfits
            .iter()
            .flat_map(|one| rdb_record(one.0, one.1, one.2)),
    );
    file.extend(rdb_record("kept", 4, CBOR));
    file.extend(b"\xff\0\0\0\0\0\0\0\0");
    let mut target = ImportTarget::start(&[]);
    let verified = run_quorate(&["verify", path_str(&target.write("dump.rdb", &file))]);
    for output in [target.import(&file, &[]), verified].map(ToolOutput::expect_incomplete) {
        for (key, _, _, reason) in misfits {
            let is_named = output.contains(&format!("'{key}'")) && output.contains(reason);
            assert!(is_named, "{key}: {output}");
        }
    }
    let client = &mut target.client;
    client.expect(&[("KEYS *", "[kept]"), ("JSON.GET kept", CBOR_TEXT)]);

    let mut restore = |payload: &[u8]| client.call(&[b"RESTORE", &b"copy"[..], b"0", payload]);
    for (key, version, content, _) in misfits {
        assert!(
            restore(&dump_payload(version, content)).is_error("ERR"),
            "{key}"
        );
    }
    assert_eq!(restore(&dump_payload(4, CBOR)), ok());
    assert_eq!(
        client.run("DUMP copy"),
        bulk(dump_payload(3, CBOR_TEXT.as_bytes()))
    );
}

#[test]
fn exports_and_live_imports_lose_nothing() {
    let (mut source, mut target) = (ImportTarget::start(&[]), ImportTarget::start(&[]));
    write_keys(&mut source.client);
    for format in ["rdb", "jsonl"] {
        let file = target.write("exported", &source.export(format));
        let output = run_quorate(&["verify", path_str(&file)]).expect_success();
        let is_counted = output.contains("6 x ReJSON-RL") && output.contains("3 x MBbloom--");
        assert!(is_counted, "{output}");
        target.import_path(&file, &[]).expect_success();
        expect_keys(&mut source.client, &mut target.client);
        target.client.expect(&[("FLUSHALL", "OK")]);
    }
    let url = format!("redis://{}", address(source.server.port()));
    target.import_path(Path::new(&url), &[]).expect_success();
    expect_keys(&mut source.client, &mut target.client);
}

#[test]
fn a_backup_restores_both_types() {
    let (mut source, folder) = (ImportTarget::start(&[]), tempfile::tempdir().unwrap());
    write_keys(&mut source.client);
    let [backups, restored] = ["backups", "restored"].map(|name| folder.path().join(name));
    let from = address(source.server.port());
    run_quorate(&["backup", "--from", &from, path_str(&backups)]).expect_success();
    run_quorate(&["restore", path_str(&backups), "--dir", path_str(&restored)]).expect_success();
    let mut node = Node::start(&restored, &[]);
    let port = node.connect().stream().peer_addr().unwrap().port();
    expect_keys(&mut source.client, &mut TestClient::connect(port));
}

#[test]
fn an_export_for_a_server_without_the_modules_loads_there() {
    let mut source = ImportTarget::start(&[]);
    write_keys(&mut source.client);
    source.client.expect(&[("SET plain 1", "OK")]);
    let (from, folder) = (address(source.server.port()), tempfile::tempdir().unwrap());
    let file = folder.path().join("dump.rdb");
    let export = [
        "export",
        "--from",
        &from,
        "--target",
        "redis-7.0",
        path_str(&file),
    ];
    let output = run_quorate(&export).expect_incomplete();
    assert!(
        output.contains("'large'") && output.contains("'grown'"),
        "{output}"
    );
    let redis = Redis::start_in_directory(folder.path(), &[]);
    TestClient::connect(redis.port()).expect(&[("KEYS *", "[plain]")]);
}

#[test]
fn an_aof_is_replayed_on_the_documents_of_its_base() {
    let mut target = ImportTarget::start(&[]);
    let commands = encode_aof(&[
        "JSON.NUMINCRBY number $ 1",
        "JSON.DEL doc $.a",
        "JSON.MSET doc $.b [] new $ true",
        "JSON.ARRAPPEND doc $.b 1 2.0",
        "BF.MADD seen a b",
    ]);
    target
        .import(&[VALKEY_FILE, &commands].concat(), &[])
        .expect_success();
    target.client.expect(&[
        (
            "JSON.MGET doc number new .",
            r#"[{"z":1,"b":[1,2.0]} 13 true]"#,
        ),
        ("BF.MEXISTS seen a b c", "[:1 :1 :0]"),
    ]);
}

#[test]
fn json_lines_reject_invalid_documents_and_filters() {
    let mut target = ImportTarget::start(&[]);
    target.client.expect(&[("BF.ADD k a", ":1")]);
    let filter = String::from_utf8(target.export("jsonl")).unwrap();
    target.client.expect(&[("FLUSHALL", "OK")]);
    let document = |value| format!("{{\"key\":\"k\",\"type\":\"ReJSON-RL\",\"value\":{value}}}\n");
    let lengthened = filter.replace(r#""hex":""#, r#""hex":"00"#);
    for line in [document(r#""{""#), document("{}"), lengthened] {
        let output = target.import(line.as_bytes(), &[]).expect_failure();
        assert!(output.contains("line 1"), "{output}");
    }
    target.client.expect(&[("DBSIZE", ":0")]);
    target
        .import(document(r#""{ \"b\": 1, \"a\": 2 }""#).as_bytes(), &[])
        .expect_success();
    target.client.expect(&[("JSON.GET k", r#"{"b":1,"a":2}"#)]);
}

#[test]
fn compare_ignores_only_the_order_of_members() {
    let servers = [1, 3].map(|cores| Server::with_cores(cores, &[]));
    let write = |lines: [&str; 2]| {
        for (server, line) in servers.iter().zip(lines) {
            assert!(!server.client().run(line).is_error(""), "{line}");
        }
    };
    write([
        r#"JSON.SET same $ {"a":1,"b":[2]}"#,
        r#"JSON.SET same $ {"b":[2],"a":1}"#,
    ]);
    write(["BF.MADD members a b", "BF.MADD members b a"]);
    run_between("compare", &servers[0], &servers[1]).expect_success();
    write(["JSON.SET number $ [1]", "JSON.SET number $ [1.0]"]);
    write(["JSON.SET order $ [1,2]", "JSON.SET order $ [2,1]"]);
    write(["BF.ADD bits a", "BF.ADD bits b"]);
    write(["JSON.SET kind $ 1", "SET kind 1"]);
    let output = run_between("compare", &servers[0], &servers[1]).expect_failure();
    for (key, aspect) in [
        ("'number'", "value"),
        ("'order'", "value"),
        ("'bits'", "value"),
        ("'kind'", "type"),
    ] {
        let names_it = |line: &str| line.contains(key) && line.contains(aspect);
        assert!(output.lines().any(names_it), "{key}: {output}");
    }
}

#[test]
fn replicaof_applies_the_documents_and_commands_of_a_redis() {
    let (server, listener) = (
        Server::with_cores(4, &[]),
        TcpListener::bind("127.0.0.1:0").unwrap(),
    );
    let (mut client, port) = (server.client(), listener.local_addr().unwrap().port());
    client.expect(&[(&format!("REPLICAOF 127.0.0.1 {port}"), "OK")]);
    let mut source = MockSource::accept(&listener);
    let records = [rdb_record("a", 4, CBOR), rdb_record("b", 3, b"{}")];
    source.full_sync("one", 100, &records.concat());
    let sent = source.send_commands(&[
        "SELECT 0",
        "JSON.ARRPOP a $.a 0",
        "JSON.MSET a .z 2 b $.n 1 c $ []",
        r#"JSON.MERGE b $ {"m":true}"#,
        "BF.INSERT seen CAPACITY 10 ITEMS x",
        "SET last 1",
    ]);
    eventually("the last write", || client.run("GET last") == bulk("1"));
    client.expect(&[
        (
            "JSON.MGET a b c .",
            r#"[{"z":2,"a":[-2.5]} {"n":1,"m":true} []]"#,
        ),
        ("BF.EXISTS seen x", ":1"),
    ]);
    assert_eq!(client.info_field("quorate_source_left_out"), "0");
    assert_eq!(source.highest_acknowledged_offset(), 100 + sent);

    drop(source);
    let mut source = MockSource::accept(&listener);
    source.full_sync("two", 9000, &rdb_record("a", 4, b"\xc1\x00"));
    eventually("the document is counted", || {
        client.info_field("quorate_source_left_out") == "1"
    });
    let reason = client.info_field("quorate_source_left_out_0");
    assert!(reason.contains("an unknown CBOR tag"), "{reason}");
}

#[test]
fn another_quorate_replicates_both_types() {
    let source = Server::with_cores(2, &[]);
    let mut client = source.client();
    write_keys(&mut client);
    let replica = start_replica_of(source.port(), 3, &[]);
    let mut copy = replica.client();
    expect_keys(&mut client, &mut copy);
    client.expect(&[
        ("JSON.NUMINCRBY large $.rows[?(@.z<2)].z 0.5", "[0.5,1.5]"),
        ("BF.ADD wide e", ":1"),
        ("BF.ADD new e", ":1"),
    ]);
    eventually("the last write", || copy.run("EXISTS new") == Value::Int(1));
    assert_eq!(copy.info_field("quorate_source_left_out"), "0");
    run_between("compare", &source, &replica).expect_success();
}

#[test]
fn a_document_divided_into_commands_is_rebuilt_exactly() {
    let server = Server::with_cores(1, &[]);
    let mut client = server.client();
    let unnameable = format!(r#"{{"a":[1,2],"{}":{{"b":null}}}}"#, "n".repeat(70_000));
    let names =
        r#"{"":[[],{}],"'\"\\\n\u0001]":{"*":null,"a.b":"äö€\"😀\\"},"0":[1,[2,[3]],{"$":4}]}"#;
    let small = documents().into_iter().filter(|(key, _)| *key != "large");
    for text in small
        .map(|(_, text)| text)
        .chain([unnameable, names.into()])
    {
        let document = Json::parse(text.as_bytes()).unwrap();
        let mut command_counts = Vec::new();
        for piece_bytes in [1, 10, 1 << 20] {
            let mut count = 0;
            let mut run = |words: &[&[u8]]| {
                count += 1;
                match client.call(words) {
                    Value::Error(error) => Err(error),
                    _ => Ok(()),
                }
            };
            emit_document(b"k", &document, piece_bytes, &mut run).unwrap();
            assert!(
                client.run("JSON.GET k") == bulk(&text),
                "{piece_bytes}: {text:.99}"
            );
            command_counts.push(count);
        }
        assert_eq!(command_counts[2], 1);
        assert!(
            text != names || command_counts[0] > command_counts[1],
            "{command_counts:?}"
        );
    }
}

#[test]
#[ignore = "exports and imports 540 MB"]
fn a_document_whose_text_exceeds_a_request_is_exported_and_imported() {
    let (mut source, mut target) = (ImportTarget::start(&[]), ImportTarget::start(&[]));
    // Each character takes six bytes of text.
    let element = format!("\"{}\"", r"\u0001".repeat(1_000_000));
    source.client.expect(&[("JSON.SET k $ []", "OK")]);
    for count in 1..=90 {
        assert_eq!(
            source
                .client
                .call(&["JSON.ARRAPPEND", "k", ".", &element])
                .int(),
            count
        );
    }
    target.import(&source.export("rdb"), &[]).expect_success();
    target.client.expect(&[("JSON.ARRLEN k", ":90")]);
    assert!(target.client.run("JSON.GET k [89]") == bulk(element));
}
