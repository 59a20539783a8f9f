//! Builds the crate from outside the checkout, as users do. No build sees the repository's `.cargo` folder.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::kit::{Node, bulk, field, ok};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// The `main.rs` of a minimal crate that embeds a node.
const DEPENDENT_MAIN: &str = r#"
fn main() -> Result<(), Box<dyn std::error::Error>> {
    let node = quorate::Node::builder().dir("data").start()?;
    node.execute(["SET", "greeting", "hello"]).wait()?;
    println!("{:?}", node.execute(["GET", "greeting"]).wait()?.as_str());
    let with_bucket = quorate::Node::builder().dir("other").setting("backup-dir", "s3://bucket");
    if std::env::args().any(|word| word == "without-s3") {
        assert!(with_bucket.start().unwrap_err().to_string().contains("feature `s3`"));
    }
    Ok(node.stop().wait()?)
}
"#;

/// A build directory whose `git` stub fails the test if it is run, as on a machine without git.
struct BuildDir(tempfile::TempDir);

impl BuildDir {
    fn new() -> BuildDir {
        let build_dir = BuildDir(tempfile::tempdir().unwrap());
        let git = "mkdir bin && printf '#!/bin/sh\\ntouch %s/git-was-run\\nexit 127\\n' \"$PWD\" >bin/git \
                   && chmod +x bin/git";
        build_dir.run(Command::new("sh").args(["-c", git]));
        build_dir
    }

    fn join(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Runs the command in this directory and returns its stdout.
    fn run(&self, command: &mut Command) -> String {
        let output = command.current_dir(self.0.path()).output().unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{command:?}:\n{errors}");
        assert!(!self.join("git-was-run").exists(), "{command:?} ran git");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Runs cargo without optimization. All runs share one target directory, so that the dependencies are built only
    /// once.
    fn cargo(&self, args: &[&str]) -> String {
        let path = std::env::var("PATH").unwrap();
        let mut cargo = Command::new("cargo");
        cargo.args(args).env_remove("CFLAGS");
        for setting in [
            "debug=false",
            "package.\"*\".opt-level=0",
            "package.\"*\".debug=false",
        ] {
            cargo.args(["--config", &format!("profile.dev.{setting}")]);
        }
        cargo.env("PATH", format!("{}:{path}", self.join("bin").display()));
        cargo.env("CARGO_INCREMENTAL", "0");
        self.run(cargo.env("CARGO_TARGET_DIR", self.join("target")))
    }

    /// Runs `cargo install`, and checks that the installed server runs commands and reports a plausible `used_memory`.
    fn install_and_check(&self, root: &str, args: &[&str]) {
        self.cargo(&[&["install", "--debug", "--root", root], args].concat());
        let (binary, data) = (
            self.join(root).join("bin/quorate"),
            self.join(root).join("data"),
        );
        let args = ["--maxmemory", "20mb"];
        let mut node = Node::start_with_command_hook(&binary, &data, &args, |_| {});
        let mut connection = node.connect();
        assert_eq!(connection.run("SET greeting hello"), ok());
        assert_eq!(
            connection.run("EVAL return(redis.call('GET','greeting')) 0"),
            bulk("hello")
        );
        let info = connection.run("INFO memory").text();
        let used: u64 = field(&info, "used_memory").unwrap().parse().unwrap();
        assert!(used < 20 << 20, "{used}");
        node.stop();
    }
}

/// The arguments of the README's `cargo install`.
fn readme_install_arguments(url: &str) -> Vec<String> {
    let readme = fs::read_to_string(Path::new(ROOT).join("README.md")).unwrap();
    let lines = readme.lines();
    let lines: Vec<_> = lines
        .filter_map(|line| line.strip_prefix("cargo install "))
        .collect();
    assert_eq!(lines.len(), 1);
    let words = lines[0].split_whitespace().take_while(|word| *word != "#");
    words.map(|word| word.replace("\"$URL\"", url)).collect()
}

#[test]
#[ignore = "for --long: it builds the crate four times"]
fn cargo_installs_from_git_and_from_the_package_and_a_dependent_crate_builds() {
    let build_dir = BuildDir::new();
    // This installs the last commit, not the working tree.
    let args = readme_install_arguments(&format!("file://{ROOT}"));
    build_dir.install_and_check("from-git", &Vec::from_iter(args.iter().map(String::as_str)));

    let manifest = format!("--manifest-path={ROOT}/Cargo.toml");
    build_dir.cargo(&["package", "--no-verify", "--allow-dirty", &manifest]);
    let name = format!("quorate-{}", env!("CARGO_PKG_VERSION"));
    build_dir.run(Command::new("tar").args(["-xf", &format!("target/package/{name}.crate")]));
    build_dir.install_and_check("from-package", &["--locked", "--path", &name]);

    fs::create_dir_all(build_dir.join("dependent/src")).unwrap();
    fs::write(build_dir.join("dependent/src/main.rs"), DEPENDENT_MAIN).unwrap();
    for (features, word) in [("", "whole"), (", default-features = false", "without-s3")] {
        let manifest = format!(
            "[package]\nname = 'dependent'\nedition = '2024'\n[dependencies]\n\
             quorate = {{ path = '../{name}'{features} }}\n"
        );
        fs::write(build_dir.join("dependent/Cargo.toml"), manifest).unwrap();
        let output = build_dir.cargo(&["run", "--manifest-path=dependent/Cargo.toml", word]);
        assert_eq!(output, "Some(\"hello\")\n");
    }
}
