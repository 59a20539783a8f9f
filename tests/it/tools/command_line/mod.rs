//! Tests of the `quorate` command line: the choice between the server and a tool (subcommand), help, shell completions,
//! man pages, and the operator's tools.

mod cert;
mod check_config;
mod folders;
mod init;
mod member;
mod new_directories;
mod spellings;
mod status;

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Stdio};

use crate::kit::{Server, program};

const SUBCOMMANDS: [&str; 15] = [
    "init",
    "member",
    "cert",
    "status",
    "check-config",
    "import",
    "export",
    "compare",
    "cutover",
    "backup",
    "verify",
    "restore",
    "completions",
    "man",
    "help",
];

/// An RDB file without keys or checksum.
const EMPTY_RDB: &[u8] = b"REDIS0009\xff\0\0\0\0\0\0\0\0";

#[derive(Debug)]
struct ToolOutput {
    code: i32,
    stdout: String,
    stderr: String,
}

/// Builds a command that runs `quorate` in `directory`, with the words of `line` as arguments.
fn quorate_command(directory: &Path, line: &str) -> Command {
    let mut command = Command::new(program());
    command.args(line.split_whitespace()).current_dir(directory);
    command.stdin(Stdio::null()).env_remove("REDISCLI_AUTH");
    command
}

fn run_to_completion(command: &mut Command) -> ToolOutput {
    let output = command.output().unwrap();
    ToolOutput {
        code: output.status.code().expect("no signal"),
        stdout: String::from_utf8(output.stdout).unwrap(),
        stderr: String::from_utf8(output.stderr).unwrap(),
    }
}

/// Runs `quorate` in an empty directory.
fn run_quorate(line: &str) -> ToolOutput {
    run_to_completion(&mut quorate_command(
        tempfile::tempdir().unwrap().path(),
        line,
    ))
}

impl ToolOutput {
    /// Asserts that the exit status is `code`, and that `part` occurs in standard output (if `code` is 0) or in
    /// standard error (otherwise).
    #[track_caller]
    fn expect(&self, code: i32, part: &str) {
        let text = if code == 0 {
            &self.stdout
        } else {
            &self.stderr
        };
        assert!(self.code == code && text.contains(part), "{part}: {self:?}");
    }
}

#[test]
fn help_lists_every_tool_and_each_tool_has_its_own_help() {
    let help = run_quorate("--help");
    help.expect(0, "--durability");
    for line in ["help", "-h", "missing.conf --port 1 --help"] {
        assert_eq!(run_quorate(line).stdout, help.stdout);
    }
    for tool in SUBCOMMANDS {
        help.expect(0, &format!("\n  {tool} "));
        let tool_help = run_quorate(&format!("help {tool}"));
        tool_help.expect(0, &format!("Usage: quorate {tool}"));
        assert_eq!(
            run_quorate(&format!("{tool} --help")).stdout,
            tool_help.stdout
        );
    }
}

#[test]
fn usage_errors_print_a_hint_and_exit_with_status_1() {
    for (line, part) in [
        ("improt f --to h:1", "did you mean 'import'?"),
        ("checkconfig", "did you mean 'check-config'?"),
        ("stauts", "did you mean 'status'?"),
        ("help improt", "'import'"),
        ("backup f --form h:1", "'--from'"),
        ("status h:1 --jsno", "'--json'"),
        ("--durabilty low", "did you mean 'durability'?"),
        ("check-config --prot 1", "did you mean 'port'?"),
        ("import.conf", "reading the configuration file"),
        ("backup f", "--from <SERVER>"),
        ("import f", "exactly one of --to and --dir"),
        ("import f --dir d --match a --match b", "only once"),
        ("verify", "<FILE>"),
        ("member ad", "'add'"),
        ("member replace a:1", "wrong number of nodes"),
        ("member remove a:1 --learner", "does not take --learner"),
        ("verify a b", "too many arguments"),
        ("completions csh", "bash, zsh, fish"),
    ] {
        run_quorate(line).expect(1, part);
    }
}

#[test]
fn a_configuration_file_named_like_a_subcommand_starts_the_server_if_the_command_is_ambiguous() {
    let directory = tempfile::tempdir().unwrap();
    let run = |line: &str| run_to_completion(&mut quorate_command(directory.path(), line));
    for name in [
        "status",
        "help",
        "man",
        "completions",
        "check-config",
        "improt",
    ] {
        // The file is an invalid configuration, so the error message shows that the server ran instead of the tool.
        fs::write(directory.path().join(name), "expect 3\n").unwrap();
        for line in [name, &format!("{name} --port 1"), &format!("{name} -")] {
            let refused = run(line);
            assert_eq!(
                refused.stderr,
                "quorate: expect requires cluster-peers or discover\n"
            );
        }
    }
    // These command lines are never valid for the server, so they run the tool.
    run("help verify").expect(0, "Usage: quorate verify");
    fs::write(directory.path().join("verify"), "expect 3\n").unwrap();
    run("verify").expect(1, "Usage: quorate verify");
    let page = File::create(directory.path().join("man")).unwrap();
    // The shell's `quorate man > man` creates a file named `man`. The tool must still run; if the server ran instead,
    // `--dir` without a value would make it fail at once.
    run_to_completion(quorate_command(directory.path(), "man --dir").stdout(page))
        .expect(1, "quorate man:");
}

#[test]
fn a_file_argument_may_begin_with_a_dash_or_name_standard_input() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("-old.rdb");
    fs::write(&path, EMPTY_RDB).unwrap();
    let line = "verify --user --help -old.rdb --tls --tls";
    run_to_completion(&mut quorate_command(directory.path(), line)).expect(0, "-old.rdb: 18 bytes");
    let mut piped = quorate_command(directory.path(), "verify -");
    run_to_completion(piped.stdin(File::open(path).unwrap())).expect(0, "standard input: 18 bytes");
}

#[test]
fn a_password_comes_from_the_option_then_the_url_then_the_environment() {
    let server = Server::start(&["--requirepass", "-pw"]);
    let address = format!("127.0.0.1:{}", server.port());
    for (line, source, target, code) in [
        (format!("{address} {address}"), "-pw", "-pw", 0),
        (format!("{address} {address}"), "other", "-pw", 1),
        (format!("{address} {address}"), "-pw", "other", 1),
        (
            format!("redis://:-pw@{address} {address}"),
            "other",
            "-pw",
            0,
        ),
        (
            format!("{address} redis://:other@{address} --pass -pw"),
            "-pw",
            "other",
            0,
        ),
    ] {
        let mut compare = quorate_command(Path::new("/"), &format!("compare {line}"));
        compare.envs([("QUORATE_SOURCE_AUTH", source), ("REDISCLI_AUTH", target)]);
        let part = ["all the same", "authentication failed"][code as usize];
        run_to_completion(&mut compare).expect(code, part);
    }
}

#[test]
fn error_messages_never_contain_a_password() {
    for line in [
        "redis://:s3cret@127.0.0.1:1",
        "improt redis://:s3cret@127.0.0.1:1",
        "other redis://:s3cret@127.0.0.1:1",
        "--port --requirepass s3cret",
        "--requirepass=s3cret",
        "--requirepass=\"s3cret",
        "--pass s3cret verify f",
        "verify f s3cret",
        "verify f -a s3cret",
        "verify f --pas s3cret",
        "verify f --password=s3cret",
        "verify f --pass:s3cret",
        "verify f --passs3cret",
        "verify f --tls=s3cret",
        "verify redis://me:s3cret@127.0.0.1:1",
        "verify redis://me:s3cret//more@127.0.0.1:1",
        "backup f --from 127.0.0.1:1 --keep --pass=s3cret",
        "export f --from rediz://:s3cret@127.0.0.1",
        "import redis://:s3cret@127.0.0.1:1 --dir d",
        "help redis://:s3cret@127.0.0.1:1",
        "status me:s3cret@127.0.0.1",
        "status redis://:s3cret@127.0.0.1:1 --json",
        "check-config --discover nats://me:s3cret@127.0.0.1:1 --expect 1",
    ] {
        let outcome = run_quorate(line);
        let output = format!("{}{}", outcome.stdout, outcome.stderr);
        assert!(outcome.code != 0 && !output.is_empty(), "{line}");
        assert!(!output.contains("s3cret"), "{line}: {output}");
    }
}

#[test]
fn a_closed_output_pipe_does_not_change_the_exit_status() {
    let server = Server::start(&[]);
    server.client().run("SET k v");
    let (directory, address) = (
        tempfile::tempdir().unwrap(),
        format!("127.0.0.1:{}", server.port()),
    );
    for (line, code) in [
        ("--help", 0),
        ("--version", 0),
        ("help import", 0),
        ("completions zsh", 0),
        ("man", 0),
        ("check-config", 0),
        ("improt", 1),
        ("verify missing", 1),
        (&format!("status {address}"), 0),
        (&format!("export --from {address} f.rdb"), 0),
        (&format!("export --from {address} -"), 1),
        (&format!("import f.rdb --to {address}"), 0),
        (&format!("compare {address} {address}"), 0),
        (&format!("cutover {address} {address}"), 1),
        (&format!("backup --from {address} backups"), 0),
        ("restore backups --dir data", 0),
        ("verify f.rdb", 0),
    ] {
        // Uses a shut-down socket instead of a pipe: writes to it fail even if another test's child has inherited the
        // other end.
        let (closed, _peer) = std::os::unix::net::UnixStream::pair().unwrap();
        closed.shutdown(std::net::Shutdown::Write).unwrap();
        let closed = std::os::fd::OwnedFd::from(closed);
        let mut command = quorate_command(directory.path(), line);
        command.stdout(closed.try_clone().unwrap()).stderr(closed);
        assert_eq!(run_to_completion(&mut command).code, code, "{line}");
    }
    let full = File::options().write(true).open("/dev/full").unwrap();
    run_to_completion(quorate_command(directory.path(), "man").stdout(full))
        .expect(1, "cannot write to standard output");
}

#[test]
fn bash_completes_tools_options_and_directives() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(
        directory.path().join("script"),
        run_quorate("completions bash").stdout,
    )
    .unwrap();
    let complete = r#"source ./script; COMP_WORDS=(quorate "$@"); COMP_CWORD=$#
        _quorate quorate "${COMP_WORDS[-1]}" "${COMP_WORDS[-2]}"; echo "${COMPREPLY[*]}""#;
    for (line, expected) in [
        ("imp", "import"),
        ("import f --source-us", "--source-user"),
        ("export --format j", "jsonl"),
        ("a.conf --durab", "--durability"),
        ("--durability h", "high"),
        ("check-config a.conf --cluster-pe", "--cluster-peers"),
        ("help cut", "cutover"),
    ] {
        let mut bash = Command::new("bash");
        bash.args(["-c", complete, "bash"]).args(line.split(' '));
        assert_eq!(
            run_to_completion(bash.current_dir(&directory))
                .stdout
                .trim(),
            expected,
            "{line}"
        );
    }
    // quorate patches the generated zsh and fish scripts, so that they also complete the server's options. Checks that
    // the patches still apply to the generator's output.
    let (zsh, fish) = (
        run_quorate("completions zsh"),
        run_quorate("completions fish"),
    );
    for part in ["'*--durability[", "{_quorate_commands; _files}", "\n(*)\n"] {
        zsh.expect(0, part);
    }
    fish.expect(0, " man help\" -l durability");
}

#[test]
fn there_is_a_man_page_for_the_server_and_each_tool() {
    let directory = tempfile::tempdir().unwrap();
    run_to_completion(&mut quorate_command(directory.path(), "man --dir man1")).expect(0, "");
    let page = |name: &str| fs::read_to_string(directory.path().join("man1").join(name)).unwrap();
    let server = page("quorate.1");
    assert_eq!(server, run_quorate("man").stdout);
    assert!(server.contains(r"\-\-durability") && server.contains(r"quorate\-import(1)"));
    for tool in SUBCOMMANDS {
        assert!(page(&format!("quorate-{tool}.1")).contains(&format!(".TH quorate-{tool} 1")));
    }
    assert_eq!(page("quorate-status.1"), run_quorate("man status").stdout);
}
