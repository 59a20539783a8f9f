//! `quorate log` and `quorate restore` on the archive of one node.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use serde_json::json;

use crate::cluster::divergence::await_logged_sweep;
use crate::groups::{await_reply, expect_exit};
use crate::kit::{
    Cluster, Connection, Node, bulk, eventually, field, format_reply, free_port, ok, run_to_exit,
};

use super::{Archive, quiet_point};

#[test]
fn log_filters_commands_and_keeps_text_as_text() {
    let archive = Archive::new();
    let (node, mut connection) = archive.start_node("node", &[]);
    connection
        .call(&["SET", "größe:鍵", "two\nlines \u{1b}[0m"])
        .unwrap();
    connection
        .call(&[&b"SET"[..], b"\xff", &[b'v'; 500]])
        .unwrap();
    let middle_ms = quiet_point();
    let lines = [
        "ACL SETUSER ada on >hunter2",
        "SELECT 3",
        "MULTI",
        "MSET a 1 größe:2 2",
        "FLUSHALL",
        "EXEC",
        "SET brief 1 PX 1",
    ];
    connection.pipeline(&lines).unwrap();
    eventually("the expiry", || archive.log("--match brief").len() == 2);
    node.stop();
    let names = |options: &str| {
        Vec::from_iter(
            archive
                .log(options)
                .iter()
                .map(|line| line["command"].as_str().unwrap().to_string()),
        )
        .join(" ")
    };
    assert_eq!(names("--entries"), "set set mset flushall set");
    assert_eq!(names("--match größe:*"), "set mset");
    assert_eq!(
        names("--command FLUSHALL --command acl"),
        "__setuser flushall"
    );
    assert_eq!(names("--db 0"), "set set flushall");
    assert_eq!(names(&format!("--until {middle_ms}")), "set set");
    assert_eq!(names(&format!("--since {middle_ms} --limit 1")), "mset");
    let lines = archive.log("--entries");
    assert_eq!(
        lines[0]["arguments"],
        json!(["größe:鍵", "two\nlines \u{1b}[0m"])
    );
    assert_eq!(
        lines[1]["arguments"],
        json!([{"hex": "ff"}, "v".repeat(500)])
    );
    let text = archive.run("log", "--internal");
    let parts = [
        r#"SET größe:鍵 "two\nlines \x1b[0m""#,
        r#""\xff""#,
        "(500 bytes)",
        "db 3  FLUSHALL  (transaction)",
        "__SETUSER\n",
    ];
    expect_exit(&text, 0, &parts);
    expect_exit(
        &archive.run("log", "--command flushal"),
        1,
        &["no such command"],
    );
    expect_exit(&archive.run("log", "--since 14:03"), 1, &["ambiguous"]);
    assert!(
        archive
            .objects("")
            .iter()
            .all(|path| path.metadata().unwrap().permissions().mode() & 0o77 == 0)
    );
}

#[test]
fn a_missing_truncated_altered_or_renamed_object_fails_the_restore() {
    let archive = Archive::new();
    let (node, mut connection) = archive.start_node("node", &[]);
    for _ in 0..2 {
        archive.catch_up(1);
        connection.run("INCR n");
    }
    node.stop();
    let objects = archive.objects("");
    assert!(objects.len() >= 5, "{objects:?}");
    for (path, other) in objects.iter().zip(objects.iter().cycle().skip(1)) {
        let (name, intact) = (
            path.file_name().unwrap().to_str().unwrap(),
            fs::read(path).unwrap(),
        );
        let mut altered = intact.clone();
        altered[intact.len() - 20] ^= 1;
        for damaged in [
            &intact[..intact.len() - 12],
            &altered,
            &fs::read(other).unwrap(),
        ] {
            fs::write(path, damaged).unwrap();
            archive.expect_refusal("--until latest", &[name]);
        }
        fs::remove_file(path).unwrap();
        archive.expect_refusal("--until latest", &["group 0"]);
        fs::write(path, intact).unwrap();
    }
    assert_eq!(
        archive.restore("--until latest", 1).connection.run("GET n"),
        bulk("2")
    );
}

#[test]
fn bad_positions_and_other_architectures_are_refused() {
    let mut archive = Archive::new();
    archive.expect_refusal("--until latest", &["no archive found"]);
    archive.start_node("node", &[]).0.stop();
    for (options, reason) in [
        ("", "is an archive"),
        ("--until 2027-01-05T14:03", "ambiguous"),
        (
            "--until 2020-01-05T14:03Z",
            "starts later. The nearest is --until 20",
        ),
        (
            "--until 2999-01-05T14:03Z",
            "ends earlier. The nearest is --until 20",
        ),
        (
            "--before-index 18446744073709551615",
            "The nearest is --before-index",
        ),
        ("--before-index 2 --until latest", "exactly one"),
        ("--before-index 2 --group 7", "no group 7"),
        ("--until latest --cores 0", "--cores"),
    ] {
        archive.expect_refusal(options, &[reason]);
    }
    expect_exit(
        &archive.restore_into(archive.scratch.path(), "--until latest"),
        1,
        &["not empty"],
    );
    archive.prepare = Box::new(|command| {
        _ = command
            .env("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
            .args(["--until", "2026-10-25 02:30 local"])
    });
    archive.expect_refusal("", &["showed it twice"]);
    archive.prepare = Box::new(|command| _ = command.env("QUORATE_ARCHITECTURE", "other"));
    archive.expect_refusal("--until latest", &["was written on"]);

    archive.prepare =
        Box::new(|command| _ = command.env("QUORATE_KILL_AT", "restore-checkpoint-written"));
    let directory = archive.scratch.path().join("killed");
    assert!(
        !archive
            .restore_into(&directory, "--until latest")
            .status
            .success()
    );
    expect_exit(
        &run_to_exit(&directory, free_port(), &[]),
        1,
        &["unfinished restore"],
    );
}

#[test]
fn users_functions_settings_and_renames_are_restored_but_not_replicaof() {
    let archive = Archive::new();
    let renames = [
        "--rename-command",
        "flushall",
        "",
        "--rename-command",
        "incr",
        "bump",
    ];
    let (node, mut connection) = archive.start_node("node", &renames);
    let library = "#!lua name=l\nredis.register_function('f', function(k) redis.call('bump', k[1]) redis.pcall('flushall') end)";
    connection.call(&["FUNCTION", "LOAD", library]).unwrap();
    let replicaof = format!("REPLICAOF 127.0.0.1 {}", free_port());
    let lines = [
        "FCALL f 1 n",
        "ACL SETUSER ada on >secret ~* +get",
        "CONFIG SET maxmemory-policy allkeys-lfu",
        "DEBUG SET-ACTIVE-EXPIRE 0",
        "SET brief 1 PX 1",
        &replicaof,
        &replicaof,
    ];
    assert_eq!(lines.map(|line| connection.run(line))[6], ok());
    let queries = [
        "GET n",
        "ACL LIST",
        "FUNCTION LIST WITHCODE",
        "CONFIG GET maxmemory-policy",
    ];
    let (expected, version) = (
        connection.pipeline(&queries).unwrap(),
        connection.run("OBJECT VERSION n").int(),
    );
    node.stop();
    let exit = archive.restore_into(&archive.scratch.path().join("new"), "--until latest");
    expect_exit(
        &exit,
        0,
        &["1 more keys have expired", "was a replica", "100 %"],
    );
    let connection = &mut archive.restore("--until latest", 3).connection;
    assert_eq!(
        (connection.pipeline(&queries).unwrap(), &expected[0]),
        (expected.clone(), &bulk("1"))
    );
    assert_ne!(connection.run("OBJECT VERSION n").int(), version);
    assert_eq!(
        field(&connection.run("INFO replication").text(), "role"),
        Some("master")
    );
}

#[test]
fn a_restored_cluster_stays_apart_from_the_original_and_its_archive() {
    let mut archive = Archive::new();
    let mut cluster = Cluster::on_loopback(3, &archive.args());
    cluster.start(0, &[]);
    await_reply(&cluster, 0, "SET cluster old", "OK");
    archive.catch_up(1);
    let original = archive.log("")[0]["archive"].as_str().unwrap().to_string();
    assert!(
        cluster
            .raft_field(0, "raft_cluster_id")
            .ends_with(original.rsplit('-').next().unwrap())
    );
    expect_exit(
        &archive.restore_into(cluster.directory(1), "--until latest"),
        0,
        &[],
    );
    let [old, new] = [0, 1].map(|node| cluster.address(node));
    cluster.start(1, &["--join", &old]);
    cluster.expect_failure(1, "belongs to another cluster");
    cluster.start(1, &[]);
    await_reply(&cluster, 1, "SET cluster new GET", "old");
    for (node, other) in [(0, &new), (1, &old)] {
        let reply = cluster.connect(node).run(&format!("RAFT ADDPEER {other}"));
        assert!(reply.is_error("ERR"), "{}", format_reply(&reply));
    }
    cluster.start(2, &["--join", &new]);
    await_reply(&cluster, 2, "GET cluster", "new");
    archive.catch_up(2);
    archive.expect_refusal("--until latest", &["several clusters", &original]);
    archive.location = original + "/";
    assert_eq!(
        archive
            .restore("--until latest", 1)
            .connection
            .run("GET cluster"),
        bulk("old")
    );
}

#[test]
fn a_restore_reports_data_that_differs_from_the_logged_digests() {
    let archive = Archive::new();
    let (_node, mut connection) = archive.start_node("node", &["--cores", "3"]);
    assert_eq!(connection.run("MSET a 1 b 2"), ok());
    await_logged_sweep(|line| connection.run(line));
    archive.catch_up(1);
    archive.restore("--until latest --cores 2", 2);
    // The node now has data that its log does not produce.
    assert_eq!(connection.run("DEBUG SPOIL a"), ok());
    await_logged_sweep(|line| connection.run(line));
    archive.catch_up(1);
    let exit = archive.restore_into(
        &archive.scratch.path().join("new"),
        "--until latest --allow-partial",
    );
    expect_exit(&exit, 3, &["its replay differs at index"]);
}

#[test]
fn documents_and_filters_are_restored_to_a_point_between_their_changes() {
    let archive = Archive::new();
    let run = |connection: &mut Connection, lines: &[&str]| {
        let replies = connection.pipeline(lines).unwrap();
        assert!(!replies.iter().any(|one| one.is_error("")), "{replies:?}");
    };
    // The archive starts later, so it has these keys in its checkpoint only.
    let mut node = Node::start(&archive.scratch.path().join("node"), &[]);
    let large = json!({ "n": 0, "rows": vec!["x".repeat(1000); 2500] });
    let set = format!("JSON.SET large $ {large}");
    run(
        &mut node.connect(),
        &[
            &set,
            "JSON.SET small $ [1]",
            "BF.RESERVE seen 0.01 2000000",
            "BF.ADD seen a",
            "SAVE",
        ],
    );
    node.stop();

    let (node, mut connection) = archive.start_node("node", &[]);
    archive.catch_up(1);
    run(
        &mut connection,
        &[
            "JSON.NUMINCRBY large $.n 1",
            "JSON.ARRAPPEND small $ 2.0",
            "BF.ADD seen b",
        ],
    );
    let time_ms = quiet_point();
    run(
        &mut connection,
        &["JSON.CLEAR large", "JSON.DEL small", "BF.ADD seen c"],
    );
    node.stop();

    let changes = archive.log("--match small --command JSON.ARRAPPEND");
    assert_eq!(changes[0]["arguments"], json!(["small", "$", "2.0"]));
    let mut restored = archive.restore(&format!("--until {time_ms}"), 3);
    for (line, reply) in [
        ("JSON.GET large $.n", "[1]"),
        ("JSON.ARRLEN large .rows", ":2500"),
        ("JSON.GET small", "[1,2.0]"),
        ("BF.MEXISTS seen a b c", "[:1 :1 :0]"),
    ] {
        assert_eq!(format_reply(&restored.connection.run(line)), reply);
    }
}
