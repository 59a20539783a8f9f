//! Test fixtures: archives of each release's data directories and expected replies, written by
//! `tests/releases/make.py`. Releases are named by commit hash.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde::Deserialize;
use serde_json::{Value as Json, json};
use tempfile::TempDir;

use super::binary::run_checked;
use crate::kit::{Connection, Node, Value, encode, field};

/// The path of the file `name` among a release's fixtures.
pub fn fixture_path(release: &str, name: &str) -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    root.join("tests/releases").join(release).join(name)
}

/// A request and the reply that the release gave. Bytes are stored as Latin-1 text.
type Query = (Vec<String>, Json);

#[derive(Deserialize)]
pub struct Member {
    /// `host:port@peerport`.
    pub address: String,
    settings: Vec<String>,
    /// In a cluster of several Raft groups, the queries whose replies depend on the node's group.
    #[serde(default)]
    queries: Vec<Query>,
}

#[derive(Deserialize)]
pub struct ExpectedState {
    pub nodes: Vec<Member>,
    pub queries: Vec<Query>,
}

/// A fixture archive, unpacked into a temporary directory.
pub struct Fixture {
    temp_dir: TempDir,
    archive: PathBuf,
    pub expected: ExpectedState,
}

impl Fixture {
    /// Unpacks an archive. Sets a different boot id in its data directories, so that a node detects a machine reboot
    /// whichever machine recorded the fixture.
    pub fn unpack(release: &str, name: &str) -> Fixture {
        let archive = fixture_path(release, &format!("{name}.tar.gz"));
        let temp_dir = tempfile::tempdir().unwrap();
        run_checked(
            Command::new("tar")
                .args(["--no-same-owner", "-xmzf"])
                .arg(&archive)
                .current_dir(&temp_dir),
        );
        let expected = std::fs::read(temp_dir.path().join("expected.json")).unwrap();
        let expected: ExpectedState = serde_json::from_slice(&expected).unwrap();
        assert!(!expected.queries.is_empty());
        let fixture = Fixture {
            temp_dir,
            archive,
            expected,
        };
        fixture.set_boot_id("an-earlier-boot");
        fixture
    }

    /// Sets the current boot id in the data directories, so that a node detects only a process crash, not a machine
    /// reboot.
    pub fn use_current_boot_id(&self) {
        let current = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap();
        self.set_boot_id(current.trim());
    }

    fn set_boot_id(&self, id: &str) {
        for node in 0..self.expected.nodes.len() {
            let path = self.directory(node).join("log/mark");
            let mark = std::fs::read_to_string(&path).unwrap();
            let recorded = mark.lines().find_map(|line| line.strip_prefix("boot "));
            std::fs::write(path, mark.replace(recorded.unwrap(), id)).unwrap();
        }
    }

    pub fn directory(&self, node: usize) -> PathBuf {
        self.temp_dir.path().join(node.to_string())
    }

    pub fn settings(&self, node: usize) -> Vec<&str> {
        self.expected.nodes[node]
            .settings
            .iter()
            .map(String::as_str)
            .collect()
    }

    /// Starts the node of a single-node fixture.
    pub fn start(&self, cores: usize) -> Node {
        let cores = cores.to_string();
        let args = [self.settings(0), vec!["--cores", &cores]].concat();
        Node::start(&self.directory(0), &args)
    }

    /// Checks that every query gets the reply that the release gave, and that the replay has matched the digests that
    /// the release logged.
    pub fn verify(&self, client: &mut Connection) {
        self.verify_replies(client);
        let info = client.run("INFO raft").text();
        let alarm = field(&info, "raft_digest_alarm");
        assert_eq!(alarm, Some("0"), "{}: {info}", self.archive.display());
    }

    /// Like [`Fixture::verify`], for a cluster whose divergence alarm may be on.
    pub fn verify_replies(&self, client: &mut Connection) {
        self.verify_queries(&self.expected.queries, client);
    }

    /// Checks that a node of a multi-group cluster holds the keys of its group, and no others.
    pub fn verify_group_keys(&self, node: usize, client: &mut Connection) {
        let queries = &self.expected.nodes[node].queries;
        assert!(!queries.is_empty());
        // A client with this name sees only its node's group.
        assert_eq!(client.run("CLIENT SETNAME quorate-tool"), crate::kit::ok());
        self.verify_queries(queries, client);
        client.run("RESET");
    }

    fn verify_queries(&self, queries: &[Query], client: &mut Connection) {
        for batch in queries.chunks(64) {
            let mut requests = Vec::new();
            for (args, _) in batch {
                let bytes = |arg: &String| arg.chars().map(|one| one as u8).collect();
                encode(
                    &args.iter().map(bytes).collect::<Vec<Vec<u8>>>(),
                    &mut requests,
                );
            }
            client.send(&requests).unwrap();
            for (args, expected) in batch {
                let found = to_json(&client.reply().unwrap());
                assert!(
                    found == *expected,
                    "{}: {:.100}\n   found {:.300}\nexpected {:.300}",
                    self.archive.display(),
                    args.join(" "),
                    found.to_string(),
                    expected.to_string()
                );
            }
        }
    }
}

fn to_json(value: &Value) -> Json {
    match value {
        Value::Nil => Json::Null,
        Value::Int(number) => json!(number),
        Value::Simple(text) => json!(text),
        Value::Bulk(bytes) => json!(bytes.iter().copied().map(char::from).collect::<String>()),
        Value::Array(items) => items.iter().map(to_json).collect(),
        other => json!({ "unexpected": format!("{other:?}") }),
    }
}

/// Sets the key `probe` to `old`, and then to `new` with `SET .. IFEQ`. Release `1d47c92` rejected that option, so the
/// key would stay `old` if the new log entry were wrongly replayed with that release's behaviour.
pub fn write_probe_key(client: &mut Connection) {
    assert_eq!(client.run("SET probe old"), crate::kit::ok());
    assert_eq!(client.run("SET probe new IFEQ old"), crate::kit::ok());
}
