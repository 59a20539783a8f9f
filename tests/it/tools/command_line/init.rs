//! Tests of `quorate init`. The README's recipe also runs it, with the default ports and on several addresses.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use super::{ToolOutput, quorate_command, run_to_completion};
use crate::clients::{repository_root, timed_command};
use crate::kit::{ChildProgram, eventually, free_port, program};

/// A user's shell, in an empty directory and with `quorate` on the `PATH`.
struct Shell(tempfile::TempDir);

impl Shell {
    fn new() -> Shell {
        let root = tempfile::tempdir().unwrap();
        for folder in ["bin", "home"] {
            fs::create_dir(root.path().join(folder)).unwrap();
        }
        symlink(
            fs::canonicalize(program()).unwrap(),
            root.path().join("bin/quorate"),
        )
        .unwrap();
        Shell(root)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join("home").join(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    fn command(&self, script: &str) -> Command {
        let mut command = timed_command(Path::new("sh"));
        let path = format!(
            "{}/bin:{}",
            self.0.path().display(),
            std::env::var("PATH").unwrap()
        );
        command
            .args(["-c", script])
            .current_dir(self.path(""))
            .env("PATH", path);
        command
    }

    fn run(&self, script: &str) -> ToolOutput {
        run_to_completion(&mut self.command(script))
    }

    /// Starts the nodes as `init` has printed. Their own HTTP ports may belong to another test.
    fn start_nodes(&self, init: &ToolOutput) -> Vec<ChildProgram> {
        let lines = printed(init, "cd ").into_iter().zip([4, 1, 3]);
        let nodes = lines.map(|(line, cores)| {
            let line = line.replace("&& quorate", "&& exec quorate");
            let options = format!("--cores {cores} --http-port {} --logfile log", free_port());
            ChildProgram::start(self.command(&format!("{line} {options}")))
        });
        nodes.collect()
    }

    /// Runs the line that `init` has printed for `tool`, with more arguments.
    fn connect(&self, init: &ToolOutput, tool: &str, args: &str) -> ToolOutput {
        self.run(&format!(
            "{}; {} {args}",
            printed(init, "export ")[0],
            printed(init, tool)[0]
        ))
    }

    fn await_healthy(&self, init: &ToolOutput, voters: usize) {
        eventually("the cluster is healthy", || {
            let status = self.connect(init, "quorate status", "");
            status.code == 0 && status.stdout.matches(" follower ").count() == voters - 1
        });
    }

    /// The mode and content of every file and folder.
    fn files(&self) -> BTreeMap<PathBuf, (u32, Vec<u8>)> {
        let (mut files, mut folders) = (BTreeMap::new(), vec![self.path("")]);
        while let Some(folder) = folders.pop() {
            for path in fs::read_dir(folder)
                .unwrap()
                .map(|item| item.unwrap().path())
            {
                let mode = path.metadata().unwrap().permissions().mode() & 0o777;
                files.insert(path.clone(), (mode, fs::read(&path).unwrap_or_default()));
                folders.extend(path.is_dir().then_some(path));
            }
        }
        files
    }
}

/// The printed commands that start with `prefix`.
fn printed<'a>(init: &'a ToolOutput, prefix: &str) -> Vec<&'a str> {
    assert_eq!(init.code, 0, "{init:?}");
    let commands = init
        .stdout
        .lines()
        .filter_map(|line| line.strip_prefix("  "));
    commands.filter(|line| line.starts_with(prefix)).collect()
}

fn loopback_addresses(count: usize) -> String {
    Vec::from_iter((0..count).map(|_| format!("127.0.0.1:{}", free_port()))).join(" ")
}

#[test]
fn the_printed_commands_start_a_cluster_and_add_a_node_to_it() {
    let shell = Shell::new();
    let addresses = loopback_addresses(3);
    let init = shell.run(&format!(
        "quorate init {addresses} --for queue --dir \"-it's é\""
    ));
    let _nodes = shell.start_nodes(&init);
    shell.await_healthy(&init, 3);
    shell
        .connect(&init, "redis-cli", "RPUSH jobs one")
        .expect(0, "1");
    let without_password = shell.run(&format!(
        "env -u REDISCLI_AUTH {} PING",
        printed(&init, "redis-cli")[0]
    ));
    without_password.expect(0, "NOAUTH");

    let address = format!("localhost:{}", free_port());
    let added = shell.run(&printed(&init, "quorate init")[0].replace("ADDRESS", &address));
    let _added_node = shell.start_nodes(&added);
    shell.await_healthy(&added, 4);
    shell
        .connect(&added, "redis-cli", "LPOP jobs")
        .expect(0, "one");
    for (name, value) in [
        ("pop-redelivery", "yes"),
        ("min-durability", "high"),
        ("no-quorum-error", "loading"),
        ("readonly-consistency", "linearizable"),
    ] {
        shell
            .connect(&added, "redis-cli", &format!("CONFIG GET {name}"))
            .expect(0, value);
    }
}

#[test]
fn a_node_joins_a_cluster_that_was_initialized_with_groups_and_client_certificates() {
    let shell = Shell::new();
    let init = shell.run(&format!(
        "quorate init {} --set 'groups 2' --set 'tls-auth-clients yes'",
        loopback_addresses(2)
    ));
    let _nodes = shell.start_nodes(&init);
    let added =
        shell.run(&printed(&init, "quorate init")[0].replace("ADDRESS", &loopback_addresses(1)));
    let _added_node = shell.start_nodes(&added);
    shell
        .run(printed(&init, "quorate cert")[0])
        .expect(0, "admin.pem");
    eventually("a write to both groups succeeds", || {
        shell.connect(&added, "redis-cli", "MSET a 1 b 2").stdout == "OK\n"
    });
    shell
        .connect(&init, "redis-cli", "MGET a b")
        .expect(0, "1\n2");
}

#[test]
fn each_purpose_gives_a_valid_configuration_in_which_every_setting_is_explained() {
    let shell = Shell::new();
    for (purpose, line) in [
        ("database", "maxmemory-policy noeviction"),
        ("queue", "pop-redelivery yes"),
        ("cache", "maxmemory-policy allkeys-lru"),
    ] {
        let init = shell.run(&format!(
            "quorate init 127.0.0.1 --for {purpose} --dir {purpose}"
        ));
        init.expect(0, "tolerates no failure");
        assert_eq!(init.stdout.contains("No backups"), purpose != "cache");
        let folder = format!("{purpose}/node-127.0.0.1");
        let checked = run_to_completion(&mut quorate_command(
            &shell.path(&folder),
            "check-config quorate.conf",
        ));
        assert_eq!((checked.code, checked.stderr.as_str()), (0, ""));
        let text = shell.read(&format!("{folder}/quorate.conf"));
        assert!(text.lines().any(|one| one == line), "{text}");
        for paragraph in text.split("\n\n").filter(|one| !one.starts_with("##")) {
            assert!(
                paragraph.starts_with("# ") && paragraph.lines().count() == 2,
                "{paragraph}"
            );
        }
    }
    assert_ne!(shell.read("queue/password"), shell.read("cache/password"));
}

#[test]
fn secrets_are_private_and_no_node_gets_a_key_other_than_its_own() {
    let shell = Shell::new();
    let init = shell.run("umask 0; quorate init 10.0.0.1,fd00::2 db3.example");
    let password = shell.read("cluster/password");
    assert!(!init.stdout.contains(password.trim()) && printed(&init, "scp").len() == 3);
    let files = shell.files();
    for (path, (mode, _)) in &files {
        let is_public = path.extension().is_some_and(|one| one == "pem");
        assert!(is_public || mode & 0o077 == 0, "{}", path.display());
    }
    let folder = shell.path("cluster/node-10.0.0.1");
    let names = files
        .keys()
        .filter_map(|path| path.strip_prefix(&folder).ok()?.to_str());
    assert_eq!(
        Vec::from_iter(names),
        [
            "",
            "quorate.conf",
            "tls",
            "tls/10.0.0.1.key",
            "tls/10.0.0.1.pem",
            "tls/ca.pem"
        ]
    );
    shell
        .run("quorate cert 10.0.0.1 --renew --dir cluster/tls")
        .expect(0, "valid until");
}

#[test]
fn a_later_node_gets_the_names_and_the_edited_settings_of_its_cluster() {
    let shell = Shell::new();
    shell.run("quorate init a b c --name lb.example --set 'requirepass \"é x\"' --set 'backup-dir /b'").expect(0, "scp");
    assert_eq!(shell.read("cluster/password"), "é x\n");
    let edited = format!(
        "\u{feff}{}timeout 7",
        shell.read("cluster/shared.conf").replace('\n', "\r\n")
    );
    fs::write(shell.path("cluster/shared.conf"), edited).unwrap();
    shell
        .run("quorate init d --join a,b --set 'zone west'")
        .expect(0, "node-d");
    shell.run("quorate init e --join a").expect(0, "node-e");
    let text = shell.read("cluster/node-d/quorate.conf");
    for line in [
        "join a:6379,b:6379",
        "backup-dir /b",
        "timeout 7",
        "zone west",
    ] {
        assert!(text.lines().any(|one| one == line), "{line}: {text}");
    }
    assert!(
        !shell
            .read("cluster/node-e/quorate.conf")
            .contains("zone west")
    );
    for host in ["a", "d"] {
        let verify = "openssl verify -CAfile ca.pem -verify_hostname lb.example";
        shell
            .run(&format!(
                "cd cluster/node-{host}/tls && {verify} {host}.pem"
            ))
            .expect(0, "OK");
    }
}

#[test]
fn the_package_option_gives_the_paths_of_the_package() {
    let shell = Shell::new();
    let init = shell.run("quorate init a b c --package");
    assert!(
        printed(&init, "cp ")[0].contains(" /etc/quorate ")
            && printed(&init, "quorate init")[0].ends_with("--package")
    );
    let packaged =
        |name: &str| fs::read_to_string(repository_root().join("packaging").join(name)).unwrap();
    assert!(packaged("quorate.service").contains(" /etc/quorate/quorate.conf "));
    let (text, default) = (
        shell.read("cluster/node-a/quorate.conf"),
        packaged("quorate.conf"),
    );
    let dir = default
        .lines()
        .find(|line| line.starts_with("dir "))
        .unwrap();
    for line in [dir, "tls-key-file /etc/quorate/tls/a.key"] {
        assert!(text.lines().any(|one| one == line), "{line}: {text}");
    }
}

#[test]
fn a_run_removes_what_an_interrupted_one_has_left() {
    let shell = Shell::new();
    shell
        .run("mkdir -p cluster/.init-x/tls && quorate init a")
        .expect(0, "scp");
    assert!(!shell.path("cluster/.init-x").exists());
}

#[test]
fn a_refused_run_changes_nothing() {
    let shell = Shell::new();
    shell
        .run(
            "quorate init a b c --dir old && quorate init a --dir keyless && rm keyless/tls/ca.key",
        )
        .expect(0, "scp");
    let before = shell.files();
    for (args, part) in [
        ("", "<ADDRESS>"),
        ("a --for session", "database, queue, cache"),
        ("a A:6379", "named twice"),
        ("a a:8379", "port 8379"),
        ("a:x", "invalid node address"),
        ("a:65000@1", "too high"),
        ("a,", "host name"),
        ("../a", "host name"),
        ("'*.example'", "host name"),
        ("0.0.0.0", "host name"),
        ("ca", "full name"),
        ("localhost 10.0.0.2", "loopback"),
        ("$(seq -f n%g 32)", "more than 31"),
        ("a a:7000 --package", "one node on a machine"),
        ("a --name b:1", "without a port"),
        ("a --set 'maxmemory much'", "memory value"),
        ("a --set \"requirepass ''\"", "needs a password"),
        ("a b c --set 'witness yes'", "with --join"),
        ("a --set 'aclfile users.acl'", "aclfile"),
        ("a --set 'user default on >x'", "user default"),
        ("localhost 127.0.0.1", "port 6379"),
        ("a --dir ''", "empty"),
        ("a --dir .", "not empty"),
        ("d --dir old", "--join MEMBER"),
        ("d --join a", "needs the --dir"),
        ("d --join a --dir keyless", "ca.key"),
        ("d b --join a --dir old", "node-b: exists"),
        ("d --join d --dir old", "cannot join itself"),
        ("d --join a --dir old --for cache", "leave out --for"),
        ("d --join a --dir old --set 'prot 1'", "did you mean 'port'"),
    ] {
        shell.run(&format!("quorate init {args}")).expect(1, part);
        assert!(shell.files() == before, "{args}");
    }
}
