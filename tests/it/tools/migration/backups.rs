//! Scheduled backups, and backups to an S3 bucket.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use crate::clients::python;
use crate::kit::{
    Connection, Node, SeededRng, TEST_TIMEOUT, bulk, eventually, field, free_port, ok,
};

use super::{ToolOutput, path_str, run_quorate, run_quorate_with};

pub(super) fn backup_names(folder: &Path) -> BTreeSet<String> {
    let items = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let names = items.map(|item| item.file_name().into_string().unwrap());
    names.filter(|name| name.ends_with(".rdb")).collect()
}

#[test]
fn scheduled_backups_are_rotated_and_restorable() {
    let temp_dir = tempfile::tempdir().unwrap();
    let [data, backups, restored] =
        ["data", "backups", "restored"].map(|name| temp_dir.path().join(name));
    let schedule = ["--backup-every", "1", "--backup-keep", "2"];
    let args = [&["--backup-dir", path_str(&backups)][..], &schedule].concat();
    let mut node = Node::start(&data, &args);
    let mut client = node.connect();
    assert_eq!(client.run("SET key value"), ok());
    let mut seen = BTreeSet::new();
    eventually("backups are rotated", || {
        seen.append(&mut backup_names(&backups));
        seen.len() > 3
    });
    let info = client.run("INFO persistence").text();
    assert_eq!(field(&info, "backup_last_status"), Some("ok"), "{info}");
    node.kill();
    // The kill may come after a new backup is written and before the oldest is pruned.
    assert!(
        (2..=3).contains(&backup_names(&backups).len()),
        "{:?}",
        backup_names(&backups)
    );

    // The newest backup has the acknowledged write.
    run_quorate(&["restore", path_str(&backups), "--dir", path_str(&restored)]).expect_success();
    let mut node = Node::start(&restored, &[]);
    assert_eq!(node.connect().run("GET key"), bulk("value"));
}

#[test]
fn a_backup_dated_in_the_future_is_reported_and_not_counted_in_rotation() {
    let temp_dir = tempfile::tempdir().unwrap();
    let [data, backups, restored] =
        ["data", "backups", "restored"].map(|name| temp_dir.path().join(name));
    let future = [
        "quorate-29990101T000000Z.rdb",
        "quorate-29990102T000000Z.rdb",
    ];
    std::fs::create_dir(&backups).unwrap();
    for name in future {
        std::fs::write(backups.join(name), "only its name matters").unwrap();
    }
    let schedule = ["--backup-every", "1", "--backup-keep", "2"];
    let args = [&["--backup-dir", path_str(&backups)][..], &schedule].concat();
    let mut node = Node::start(&data, &args);
    let mut client = node.connect();
    assert_eq!(client.run("SET key value"), ok());
    let mut seen = BTreeSet::new();
    eventually("backups are rotated", || {
        seen.append(&mut backup_names(&backups));
        seen.len() > future.len() + 3
    });
    let info = client.run("INFO").text();
    let number = |name| field(&info, name).unwrap().parse::<u64>().unwrap();
    assert!(
        (1..32_000_000_000).contains(&number("backup_last_time")),
        "{info}"
    );
    assert_eq!(number("backup_future_files"), 2);
    assert!(node.stop().contains("is dated in the future"));
    let remaining = backup_names(&backups);
    assert!(
        future.iter().all(|name| remaining.contains(*name)),
        "{remaining:?}"
    );
    assert!((4..=5).contains(&remaining.len()), "{remaining:?}");

    // Nothing shows that those files are older than the one that is restored.
    run_quorate(&["restore", path_str(&backups), "--dir", path_str(&restored)]).expect_incomplete();
    let mut node = Node::start(&restored, &[]);
    assert_eq!(node.connect().run("GET key"), bulk("value"));
}

#[test]
fn a_failed_backup_is_reported_in_info_and_metrics() {
    let temp_dir = tempfile::tempdir().unwrap();
    let file = temp_dir.path().join("file");
    std::fs::write(&file, "").unwrap();
    let folder = file.join("backups");
    let mut node = Node::start(
        &temp_dir.path().join("data"),
        &["--backup-dir", path_str(&folder)],
    );
    let mut client = node.connect();
    eventually("INFO reports the failure", || {
        let info = client.run("INFO persistence").text();
        let error = field(&info, "backup_trouble").unwrap_or_default();
        field(&info, "backup_last_status") == Some("err") && error.contains("file/backups")
    });
    let page = client.run("INFO prometheus").text();
    assert!(page.contains("\nquorate_backup_last_status 0\n"), "{page}");
}

/// A process of moto, a Python mock of S3 that keeps its objects in memory.
struct MotoServer {
    process: Child,
    port: u16,
}

impl MotoServer {
    fn start() -> MotoServer {
        let port = free_port();
        let mut command = Command::new(python());
        command.args([
            "-m",
            "moto.server",
            "-H",
            "127.0.0.1",
            "-p",
            &port.to_string(),
        ]);
        command.stdout(Stdio::null()).stderr(Stdio::null());
        // SAFETY: prctl is async-signal-safe and accesses no memory of this process.
        unsafe {
            command.pre_exec(|| {
                // Kills the server if the test process dies.
                libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
                Ok(())
            });
        }
        let process = command
            .spawn()
            .expect("scripts/install --long installs moto");
        let storage = MotoServer { process, port };
        eventually("moto listens", || {
            TcpStream::connect(("127.0.0.1", port)).is_ok()
        });
        storage
    }

    /// Sends a request, asserts status 200, and returns the raw response.
    fn request(&self, method: &str, path: &str) -> String {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port)).unwrap();
        stream.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        let head = "Host: 127.0.0.1\r\nContent-Length: 0\r\nConnection: close";
        write!(stream, "{method} {path} HTTP/1.1\r\n{head}\r\n\r\n").unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        assert!(response.contains(" 200 "), "{method} {path}: {response}");
        response
    }

    /// Runs `quorate` with this server's endpoint and credentials.
    fn run_quorate(&self, args: &[&str]) -> ToolOutput {
        run_quorate_with(args, |command| {
            let endpoint = format!("http://127.0.0.1:{}", self.port);
            let credentials = [
                ("AWS_ACCESS_KEY_ID", "one"),
                ("AWS_SECRET_ACCESS_KEY", "two"),
            ];
            command.env("AWS_ENDPOINT_URL", endpoint).envs(credentials);
        })
    }
}

impl Drop for MotoServer {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Writes incompressible values that together exceed one part of a multipart upload.
fn write_large_values(client: &mut Connection) -> Vec<Vec<u8>> {
    let mut rng = SeededRng::new(11);
    let mut values = Vec::new();
    for number in 0..5 {
        let text: Vec<u8> = (0..1 << 18)
            .flat_map(|_| rng.next().to_le_bytes())
            .collect();
        let key = format!("text:{number}");
        let reply = client.call(&[&b"SET"[..], key.as_bytes(), &text]).unwrap();
        assert_eq!(reply, ok());
        values.push(text);
    }
    values
}

#[test]
#[ignore = "for --long: it needs moto"]
fn backups_in_a_bucket_are_pruned_and_restorable() {
    let temp_dir = tempfile::tempdir().unwrap();
    let storage = MotoServer::start();
    storage.request("PUT", "/bucket");
    storage.request("PUT", "/bucket/nodes/other");
    let mut node = Node::start(&temp_dir.path().join("data"), &[]);
    let mut client = node.connect();
    let from = format!("127.0.0.1:{}", node.port);
    let url = "s3://bucket/nodes";
    storage
        .run_quorate(&["backup", "--from", &from, url])
        .expect_success();
    let values = write_large_values(&mut client);
    let output = storage
        .run_quorate(&["backup", "--from", &from, url, "--keep", "1"])
        .expect_success();
    assert!(output.contains("5 keys"), "{output}");
    let listed = storage.request("GET", "/bucket?list-type=2&prefix=nodes/");
    let keys: Vec<&str> = listed.split("<Key>").skip(1).collect();
    assert!(
        keys.len() == 2 && listed.contains("nodes/other"),
        "{listed}"
    );

    let restored = temp_dir.path().join("restored");
    storage
        .run_quorate(&["restore", url, "--dir", path_str(&restored)])
        .expect_success();
    let mut node = Node::start(&restored, &[]);
    let mut client = node.connect();
    for (number, text) in values.iter().enumerate() {
        assert!(
            client.run(&format!("GET text:{number}")) == bulk(text),
            "text:{number}"
        );
    }
    let refused = storage.run_quorate(&["backup", "--from", &from, "s3://elsewhere/nodes"]);
    let refused = refused.expect_failure();
    assert!(refused.contains("elsewhere"), "{refused}");
}
