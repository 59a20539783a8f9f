//! Tests of `quorate backup` and `quorate restore`. Backups include ACL users and cluster-wide settings; exports do
//! not.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use crate::kit::{Connection, Node, Redis, Server, Value, bulk, eventually, field, ok, program};

use super::targets::{connect, run_all};
use super::{ToolOutput, path_str, run_quorate};

const SETUP_COMMANDS: &[&str] = &[
    "SET key value",
    "XADD stream 1-1 a 1",
    "XDEL stream 1-1",
    "CONFIG SET maxmemory-policy allkeys-lfu set-max-intset-entries 7",
    "ACL SETUSER app on >apples ~app:* &news +get +set (%R~other:* +get)",
    "ACL SETUSER copier on >copies +sync +replconf",
    "CONFIG SET requirepass s3cret",
];

/// Commands whose replies must be the same before a backup and after its restore.
const STATE_QUERIES: &[&str] = &[
    "ACL LIST",
    "CONFIG GET maxmemory-policy",
    "CONFIG GET set-max-intset-entries",
    "CONFIG GET eventual-databases",
    "GET key",
    "XINFO STREAM stream",
];

fn run_state_queries(connection: &mut Connection) -> Vec<Value> {
    STATE_QUERIES
        .iter()
        .map(|line| connection.run(line))
        .collect()
}

fn backup(port: u16, folder: &Path, options: &[&str]) -> ToolOutput {
    let from = format!("127.0.0.1:{port}");
    run_quorate(&[&["backup", "--from", &from, path_str(folder)], options].concat())
}

fn newest_backup(folder: &Path) -> Option<PathBuf> {
    let files = std::fs::read_dir(folder).ok()?.flatten();
    let files = files.map(|file| file.path());
    files.filter(|path| path_str(path).ends_with(".rdb")).max()
}

fn contains_acl_users(file: &Path) -> bool {
    let bytes = std::fs::read(file).unwrap();
    bytes.windows(12).any(|window| window == b"quorate-user")
}

/// Connects to a node whose default user has the password of [`SETUP_COMMANDS`].
fn log_in(node: &Node) -> Connection {
    let mut found = None;
    eventually("the node accepts the password and serves reads", || {
        found = Connection::open(node.port, crate::kit::TEST_TIMEOUT).ok();
        found.as_mut().is_some_and(|connection| {
            connection.run("GET key").is_error("NOAUTH")
                && connection.run("AUTH s3cret") == ok()
                && !connection.run("DBSIZE").is_error("")
        })
    });
    found.unwrap()
}

/// Restores a backup, and checks the replies to `STATE_QUERIES` after the first start and after a restart.
fn expect_restored(file: &Path, expected: &[Value]) {
    let mode = file.metadata().unwrap().permissions().mode();
    assert_eq!(mode & 0o077, 0, "{mode:o}");
    let temp_dir = tempfile::tempdir().unwrap();
    run_quorate(&[
        "restore",
        path_str(file),
        "--dir",
        path_str(temp_dir.path()),
    ])
    .expect_success();
    for _ in 0..2 {
        let node = Node::start(temp_dir.path(), &[]);
        let mut restored = log_in(&node);
        assert_eq!(run_state_queries(&mut restored), expected);
        assert_eq!(restored.run("AUTH app apples"), ok());
        assert!(restored.run("GET key").is_error("NOPERM"));
        node.kill();
    }
}

#[test]
fn a_backup_restores_users_and_settings() {
    let temp_dir = tempfile::tempdir().unwrap();
    let path = |name: &str| temp_dir.path().join(name);
    let (scheduled, manual) = (path("scheduled"), path("manual"));
    let schedule = ["--backup-dir", path_str(&scheduled), "--backup-every", "1"];
    let server = Server::with_cores(3, &[&schedule[..], &["--backup-keep", "0"]].concat());
    let mut client = connect(server.port());
    run_all(&mut client, &["CONFIG SET eventual-databases 3"]);
    run_all(&mut client, SETUP_COMMANDS);
    let expected = run_state_queries(&mut client);

    backup(server.port(), &manual, &["--pass", "s3cret"]).expect_success();
    let file = newest_backup(&manual).unwrap();
    expect_restored(&file, &expected);
    std::fs::rename(file, path("dump.rdb")).unwrap();
    let redis = Redis::start_in_directory(temp_dir.path(), &[]);
    assert_eq!(redis.connect().run("GET key"), bulk("value"));

    // The next backup may have started before `SETUP_COMMANDS` ran, so wait for two.
    for _ in 0..2 {
        let before = newest_backup(&scheduled);
        eventually("a backup is made", || newest_backup(&scheduled) > before);
    }
    expect_restored(&newest_backup(&scheduled).unwrap(), &expected);
    assert!(server.output().contains("eventual databases [3]"));
}

#[test]
fn only_a_backup_by_a_user_who_may_list_users_contains_password_hashes() {
    let server = Server::start(&[]);
    run_all(&mut connect(server.port()), SETUP_COMMANDS);
    let temp_dir = tempfile::tempdir().unwrap();
    let (folder, file) = (
        temp_dir.path().join("backups"),
        temp_dir.path().join("dump.rdb"),
    );
    let from = format!("127.0.0.1:{}", server.port());
    run_quorate(&[
        "export",
        "--from",
        &from,
        path_str(&file),
        "--pass",
        "s3cret",
    ])
    .expect_success();
    assert!(!contains_acl_users(&file));

    let older = folder.join("quorate-20200101T000000Z.rdb");
    backup(server.port(), &folder, &["--pass", "s3cret"]).expect_success();
    std::fs::rename(newest_backup(&folder).unwrap(), &older).unwrap();
    let options = ["--user", "copier", "--pass", "copies", "--keep", "1"];
    let output = backup(server.port(), &folder, &options).expect_incomplete();
    assert!(output.contains("list of users") && output.contains("settings"));
    assert!(older.exists() && !contains_acl_users(&newest_backup(&folder).unwrap()));

    // Restores the backup that has no users. Earlier releases wrote only such backups.
    let directory = temp_dir.path().join("restored");
    let output = run_quorate(&["restore", path_str(&folder), "--dir", path_str(&directory)])
        .expect_success();
    assert!(output.contains("has no users"), "{output}");
    let mut node = Node::start(&directory, &[]);
    assert_eq!(node.connect().run("GET key"), bulk("value"));
}

#[test]
fn restore_reports_invalid_settings_and_users_and_grants_no_access() {
    let mut bytes = b"REDIS0009".to_vec();
    for (name, value) in [
        ("quorate-setting", "dir /elsewhere"),
        ("quorate-setting", "maxmemory-policy unheard-of"),
        ("quorate-user", "default on nopass +@all -unheard-of"),
    ] {
        bytes.push(250);
        for string in [name, value] {
            bytes.push(string.len() as u8);
            bytes.extend(string.as_bytes());
        }
    }
    bytes.extend(b"\xFF\0\0\0\0\0\0\0\0");
    let temp_dir = tempfile::tempdir().unwrap();
    let (file, directory) = (temp_dir.path().join("a.rdb"), temp_dir.path().join("data"));
    std::fs::write(&file, bytes).unwrap();
    let output = run_quorate(&["restore", path_str(&file), "--dir", path_str(&directory)])
        .expect_incomplete();
    assert!(output.contains("2 x setting") && output.contains("default: "));
    let node = Node::start(&directory, &[]);
    eventually("the default user is disabled", || {
        let connection = Connection::open(node.port, crate::kit::TEST_TIMEOUT);
        connection.is_ok_and(|mut connection| connection.run("GET key").is_error("NOAUTH"))
    });
}

/// A backup must not contain settings that are newer than the cluster version (the protocol and format version that all
/// nodes agree on): an older release could not restore them, and would report them as omitted. Nor may it store the
/// script memory limit, which must be derived from the restored node's `maxmemory`.
#[test]
fn a_backup_omits_settings_newer_than_the_cluster_version_and_the_script_memory_limit() {
    for (version, has_minimum) in [("2", false), ("3", true)] {
        let temp_dir = tempfile::tempdir().unwrap();
        let [data, folder, restored] =
            ["data", "backups", "restored"].map(|name| temp_dir.path().join(name));
        let mut node = Node::start_with_command_hook(program(), &data, &[], |command| {
            command.env("QUORATE_SPEAKS", version);
        });
        assert_eq!(node.connect().run("SET key value"), ok());
        let from = format!("127.0.0.1:{}", node.port);
        run_quorate(&["backup", path_str(&folder), "--from", &from]).expect_success();
        let mut files = std::fs::read_dir(&folder).unwrap();
        let file = files.next().unwrap().unwrap().path();
        let backup = String::from_utf8_lossy(&std::fs::read(&file).unwrap()).into_owned();
        assert_eq!(backup.contains("min-durability"), has_minimum);

        run_quorate(&["restore", path_str(&file), "--dir", path_str(&restored)]).expect_success();
        let mut node = Node::start(&restored, &["--maxmemory", "100mb"]);
        let info = node.connect().run("INFO memory").text();
        let limit: u64 = field(&info, "script_max_memory").unwrap().parse().unwrap();
        assert!(limit <= 256 << 20, "{limit}");
    }
}

#[test]
fn backups_are_rejected_during_a_full_sync() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let server = Server::with_cores(2, &[]);
    let mut client = connect(server.port());
    let port = listener.local_addr().unwrap().port();
    assert_eq!(client.run(&format!("REPLICAOF 127.0.0.1 {port}")), ok());
    let (mut source, _) = listener.accept().unwrap();
    let mut request = [0; 1024];
    loop {
        let count = source.read(&mut request).unwrap();
        match String::from_utf8_lossy(&request[..count]) {
            text if text.contains("PSYNC\r") => break,
            text if text.contains("PING") => source.write_all(b"+PONG\r\n").unwrap(),
            _ => source.write_all(b"+OK\r\n").unwrap(),
        }
    }
    let (start, end) = (b"REDIS0009\0\x03key\x05value", b"\xFF\0\0\0\0\0\0\0\0");
    let head = format!("+FULLRESYNC one 1\r\n${}\r\n", start.len() + end.len());
    source
        .write_all(&[head.as_bytes(), start].concat())
        .unwrap();
    let temp_dir = tempfile::tempdir().unwrap();
    let folder = temp_dir.path().join("backups");
    eventually("a backup is refused", || {
        let outcome = backup(server.port(), &folder, &[]);
        outcome.status.code() == Some(1) && outcome.output.contains("full sync")
    });
    source.write_all(end).unwrap();
    eventually("a backup is made", || {
        backup(server.port(), &folder, &[]).status.success()
    });

    // The restored node is not a replica.
    let directory = temp_dir.path().join("restored");
    run_quorate(&["restore", path_str(&folder), "--dir", path_str(&directory)]).expect_success();
    let mut node = Node::start(&directory, &[]);
    assert_eq!(node.connect().run("SET key other GET"), bulk("value"));
}

fn backup_metric(connection: &mut Connection, name: &str) -> u64 {
    let page = connection.run("INFO prometheus").text();
    let prefix = format!("quorate_backup_{name} ");
    let value = page.lines().find_map(|line| line.strip_prefix(&prefix));
    value.expect("the metric").parse().unwrap()
}

#[test]
fn metrics_report_a_backup_made_before_the_server_started() {
    let temp_dir = tempfile::tempdir().unwrap();
    // Backup intervals are aligned to the Unix epoch. The current one spans 1970 to 2038 and already has a backup, so
    // no new one is due.
    let schedule = [
        "--backup-dir",
        path_str(temp_dir.path()),
        "--backup-every",
        "2147483647",
    ];
    let mut server = Server::start(&[]);
    let file = temp_dir.path().join("quorate-20200101T000000Z.rdb");
    backup(server.port(), temp_dir.path(), &[]).expect_success();
    std::fs::rename(newest_backup(temp_dir.path()).unwrap(), &file).unwrap();
    server.stop(libc::SIGTERM);
    server.add_arguments(&schedule);
    server.launch();
    let mut client = connect(server.port());
    eventually("the backup is found", || {
        backup_metric(&mut client, "last_timestamp_seconds") == 1_577_836_800
    });
    let now_s = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
    let age_s = backup_metric(&mut client, "last_age_seconds");
    assert!(age_s.abs_diff(now_s - 1_577_836_800) < 3600, "{age_s}");
    assert_eq!(
        backup_metric(&mut client, "last_size_bytes"),
        file.metadata().unwrap().len()
    );
    assert_eq!(backup_metric(&mut client, "last_status"), 1);
    let info = client.run("INFO persistence").text();
    assert_eq!(field(&info, "backup_last_time"), Some("1577836800"));
}
