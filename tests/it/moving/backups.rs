//! Backups that a node makes by itself, and a bucket as their place.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use crate::clients::python;
use crate::kit::{Connection, Node, PATIENCE, Seed, bulk, eventually, field, free_port, ok};

use super::{Outcome, quorate, quorate_prepared, text};

fn names(folder: &Path) -> BTreeSet<String> {
    let items = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let names = items.map(|item| item.file_name().into_string().unwrap());
    names.filter(|name| name.ends_with(".rdb")).collect()
}

#[test]
fn a_node_keeps_backups() {
    let home = tempfile::tempdir().unwrap();
    let [data, backups, restored] =
        ["data", "backups", "restored"].map(|name| home.path().join(name));
    let schedule = ["--backup-every", "1", "--backup-keep", "2"];
    let args = [&["--backup-dir", text(&backups)][..], &schedule].concat();
    let mut node = Node::start(&data, &args);
    let mut ours = node.connect();
    assert_eq!(ours.ask("SET key value"), ok());
    let mut seen = BTreeSet::new();
    eventually("backups come and go", || {
        seen.append(&mut names(&backups));
        seen.len() > 3
    });
    let info = ours.ask("INFO persistence").text();
    assert_eq!(field(&info, "backup_last_status"), Some("ok"), "{info}");
    node.kill();
    // The last one may be there, with the one to go in its favour still.
    assert!(
        (2..=3).contains(&names(&backups).len()),
        "{:?}",
        names(&backups)
    );

    // Its newest holds what was acknowledged before.
    quorate(&["restore", text(&backups), "--dir", text(&restored)]).expect_done();
    let mut node = Node::start(&restored, &[]);
    assert_eq!(node.connect().ask("GET key"), bulk("value"));
}

#[test]
fn a_backup_dated_in_the_future_is_reported_and_displaces_none() {
    let home = tempfile::tempdir().unwrap();
    let [data, backups, restored] =
        ["data", "backups", "restored"].map(|name| home.path().join(name));
    let future = [
        "quorate-29990101T000000Z.rdb",
        "quorate-29990102T000000Z.rdb",
    ];
    std::fs::create_dir(&backups).unwrap();
    for name in future {
        std::fs::write(backups.join(name), "only its name matters").unwrap();
    }
    let schedule = ["--backup-every", "1", "--backup-keep", "2"];
    let args = [&["--backup-dir", text(&backups)][..], &schedule].concat();
    let mut node = Node::start(&data, &args);
    let mut ours = node.connect();
    assert_eq!(ours.ask("SET key value"), ok());
    let mut seen = BTreeSet::new();
    eventually("backups come and go", || {
        seen.append(&mut names(&backups));
        seen.len() > future.len() + 3
    });
    let info = ours.ask("INFO").text();
    let number = |name| field(&info, name).unwrap().parse::<u64>().unwrap();
    assert!(
        (1..32_000_000_000).contains(&number("backup_last_time")),
        "{info}"
    );
    assert_eq!(number("backup_future_files"), 2);
    assert!(node.stop().contains("is dated in the future"));
    let left = names(&backups);
    assert!(future.iter().all(|name| left.contains(*name)), "{left:?}");
    assert!((4..=5).contains(&left.len()), "{left:?}");

    quorate(&["restore", text(&backups), "--dir", text(&restored)]).expect_done();
    let mut node = Node::start(&restored, &[]);
    assert_eq!(node.connect().ask("GET key"), bulk("value"));
}

#[test]
fn trouble_with_backups_is_told() {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("file");
    std::fs::write(&file, "").unwrap();
    let folder = file.join("backups");
    let mut node = Node::start(&home.path().join("data"), &["--backup-dir", text(&folder)]);
    let mut ours = node.connect();
    eventually("it says so", || {
        let info = ours.ask("INFO persistence").text();
        let trouble = field(&info, "backup_trouble").unwrap_or_default();
        field(&info, "backup_last_status") == Some("err") && trouble.contains("file/backups")
    });
    let page = ours.ask("INFO prometheus").text();
    assert!(page.contains("\nquorate_backup_last_status 0\n"), "{page}");
}

/// A server that speaks S3, and forgets all when it ends.
struct Storage {
    process: Child,
    port: u16,
}

impl Storage {
    fn start() -> Storage {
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
        // SAFETY: prctl is async-signal-safe and touches nothing of this process.
        unsafe {
            command.pre_exec(|| {
                // A test that dies leaves no server behind.
                libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
                Ok(())
            });
        }
        let process = command
            .spawn()
            .expect("scripts/install --long installs moto");
        let storage = Storage { process, port };
        eventually("moto listens", || {
            TcpStream::connect(("127.0.0.1", port)).is_ok()
        });
        storage
    }

    /// Sends a request, and answers what comes.
    fn ask(&self, method: &str, path: &str) -> String {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port)).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let head = "Host: 127.0.0.1\r\nContent-Length: 0\r\nConnection: close";
        write!(stream, "{method} {path} HTTP/1.1\r\n{head}\r\n\r\n").unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        assert!(answer.contains(" 200 "), "{method} {path}: {answer}");
        answer
    }

    /// Runs `quorate` with what it needs to know of this.
    fn quorate(&self, args: &[&str]) -> Outcome {
        quorate_prepared(args, |command| {
            let endpoint = format!("http://127.0.0.1:{}", self.port);
            let asks = [
                ("AWS_ACCESS_KEY_ID", "one"),
                ("AWS_SECRET_ACCESS_KEY", "two"),
            ];
            command.env("AWS_ENDPOINT_URL", endpoint).envs(asks);
        })
    }
}

impl Drop for Storage {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Texts that do not let themselves be compressed: more than a bucket takes in one part.
fn fill(ours: &mut Connection) -> Vec<Vec<u8>> {
    let mut seed = Seed::new(11);
    let mut texts = Vec::new();
    for number in 0..5 {
        let text: Vec<u8> = (0..1 << 18)
            .flat_map(|_| seed.next().to_le_bytes())
            .collect();
        let key = format!("text:{number}");
        let reply = ours.call(&[&b"SET"[..], key.as_bytes(), &text]).unwrap();
        assert_eq!(reply, ok());
        texts.push(text);
    }
    texts
}

#[test]
#[ignore = "for --long: it needs moto"]
fn a_bucket_keeps_backups() {
    let home = tempfile::tempdir().unwrap();
    let storage = Storage::start();
    storage.ask("PUT", "/bucket");
    storage.ask("PUT", "/bucket/nodes/quorate-20200101T000000Z.rdb");
    storage.ask("PUT", "/bucket/nodes/other");
    let mut node = Node::start(&home.path().join("data"), &[]);
    let texts = fill(&mut node.connect());
    let from = format!("127.0.0.1:{}", node.port);
    let place = "s3://bucket/nodes";
    let said = storage
        .quorate(&["backup", "--from", &from, place, "--keep", "1"])
        .expect_done();
    assert!(said.contains("5 keys"), "{said}");
    let listed = storage.ask("GET", "/bucket?list-type=2&prefix=nodes/");
    let keys: Vec<&str> = listed.split("<Key>").skip(1).collect();
    assert!(
        keys.len() == 2 && !listed.contains("quorate-2020"),
        "{listed}"
    );

    let restored = home.path().join("restored");
    storage
        .quorate(&["restore", place, "--dir", text(&restored)])
        .expect_done();
    let mut node = Node::start(&restored, &[]);
    let mut ours = node.connect();
    for (number, text) in texts.iter().enumerate() {
        assert!(
            ours.ask(&format!("GET text:{number}")) == bulk(text),
            "text:{number}"
        );
    }
    let refused = storage.quorate(&["backup", "--from", &from, "s3://elsewhere/nodes"]);
    let refused = refused.expect_refusal();
    assert!(refused.contains("elsewhere"), "{refused}");
}
