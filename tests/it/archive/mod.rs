//! The archive, `quorate log`, and restores to a point in time.

mod groups;
mod objects;
mod outages;
mod points;
mod tools;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use quorate::base::clock::now_ms;
use serde_json::Value as Json;
use tempfile::TempDir;

use crate::groups::expect_exit;
use crate::kit::{Connection, Node, NodeExit, eventually, program};

/// An archive's location, and a scratch folder for what is restored from it.
struct Archive {
    location: String,
    scratch: TempDir,
    /// Gives a tool the namespace and the environment in which it reaches the location.
    prepare: Box<dyn Fn(&mut Command)>,
}

impl Archive {
    fn new() -> Archive {
        let scratch = tempfile::tempdir().unwrap();
        Archive {
            location: format!("{}/größe 1", scratch.path().display()),
            scratch,
            prepare: Box::new(|_| {}),
        }
    }

    fn args(&self) -> Vec<&str> {
        vec![
            "--archive-dir",
            &self.location,
            "--archive-every",
            "300ms",
            "--log-segment-size",
            "1mb",
        ]
    }

    fn start_node(&self, directory: &str, args: &[&str]) -> (Node, Connection) {
        let mut node = Node::start(
            &self.scratch.path().join(directory),
            &[&self.args(), args].concat(),
        );
        let connection = node.connect();
        (node, connection)
    }

    fn run(&self, tool: &str, options: &str) -> NodeExit {
        let mut command = Command::new(program());
        (self.prepare)(
            command
                .args([tool, &self.location])
                .args(options.split_whitespace()),
        );
        let exit = command.output().unwrap();
        NodeExit {
            status: exit.status,
            output: String::from_utf8([exit.stdout, exit.stderr].concat()).unwrap(),
        }
    }

    /// The lines of `quorate log --json`.
    fn log(&self, options: &str) -> Vec<Json> {
        let output = self.run("log", &format!("--json {options}")).output;
        output
            .lines()
            .filter(|line| line.starts_with('{'))
            .map(|line| serde_json::from_str(line).unwrap())
            .collect()
    }

    /// Waits until `groups` groups can be restored to the present.
    fn catch_up(&self, groups: usize) {
        let time_ms = quiet_point();
        eventually("the archive to catch up", || {
            self.log("")
                .iter()
                .filter(|range| range["until_ms"].as_u64() > Some(time_ms))
                .count()
                == groups
        });
    }

    fn restore_into(&self, directory: &Path, options: &str) -> NodeExit {
        self.run(
            "restore",
            &format!("--dir {} {options}", directory.display()),
        )
    }

    /// Restores, and starts a node on the result.
    #[track_caller]
    fn restore(&self, options: &str, cores: usize) -> Restored {
        let directory = tempfile::tempdir().unwrap();
        expect_exit(
            &self.restore_into(directory.path(), options),
            0,
            &["keys restored"],
        );
        let mut node = Node::start(
            directory.path(),
            &["--cores", &cores.to_string(), "--log-segment-size", "1mb"],
        );
        Restored {
            connection: node.connect(),
            _node: node,
            _directory: directory,
        }
    }

    #[track_caller]
    fn expect_refusal(&self, options: &str, parts: &[&str]) -> String {
        let directory = self.scratch.path().join("refused");
        let exit = self.restore_into(&directory, options);
        expect_exit(&exit, 1, parts);
        assert!(!directory.exists());
        exit.output
    }

    /// The objects of group 0 of the only cluster, sorted.
    fn objects(&self, suffix: &str) -> Vec<PathBuf> {
        let list = |folder: &Path| {
            std::fs::read_dir(folder)
                .unwrap()
                .map(|item| item.unwrap().path())
        };
        let group = list(self.location.as_ref()).next().unwrap().join("group-0");
        let mut objects =
            Vec::from_iter(list(&group).filter(|path| path.to_str().unwrap().ends_with(suffix)));
        objects.sort();
        objects
    }
}

struct Restored {
    connection: Connection,
    _node: Node,
    _directory: TempDir,
}

impl Restored {
    fn export(&self) -> Export {
        export(
            &self.connection.stream().peer_addr().unwrap().to_string(),
            |_| {},
        )
    }
}

/// The lines of a JSON export, by database and key.
type Export = BTreeMap<String, Json>;

fn export(address: &str, prepare: impl FnOnce(&mut Command)) -> Export {
    let mut command = Command::new(program());
    prepare(command.args(["export", "--from", address, "--format", "jsonl", "-"]));
    let exit = command.output().unwrap();
    assert!(
        exit.status.success(),
        "{}",
        String::from_utf8_lossy(&exit.stderr)
    );
    let parse = |line: &str| {
        let mut line: Json = serde_json::from_str(line).unwrap();
        line.as_object_mut()
            .unwrap()
            .retain(|name, _| name != "format" && name != "end");
        (format!("{} {}", line["db"], line["key"]), line)
    };
    String::from_utf8(exit.stdout)
        .unwrap()
        .lines()
        .map(parse)
        .collect()
}

/// A time after all earlier writes, and before all later ones.
fn quiet_point() -> u64 {
    std::thread::sleep(Duration::from_millis(50));
    let time_ms = now_ms();
    std::thread::sleep(Duration::from_millis(50));
    time_ms
}
