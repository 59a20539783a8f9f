//! Tests of `quorate check-config`, which validates a configuration without starting the server.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;

use super::{ToolOutput, quorate_command, run_quorate, run_to_completion};
use crate::kit::{Certificates, Server, free_port};

/// The capability that lets root write anywhere.
const CAP_DAC_OVERRIDE: libc::c_ulong = 1;

/// Runs `quorate` without `CAP_DAC_OVERRIDE`, so that file permissions apply even to root.
fn run_unprivileged(directory: &Path, line: &str) -> ToolOutput {
    let mut command = quorate_command(directory, line);
    // SAFETY: prctl is allowed between fork and exec. Dropping the capability fails harmlessly for a user who does not
    // have it.
    unsafe {
        command.pre_exec(|| {
            libc::prctl(libc::PR_CAPBSET_DROP, CAP_DAC_OVERRIDE);
            libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
            Ok(())
        });
    }
    run_to_completion(&mut command)
}

fn file_names(directory: &Path) -> Vec<std::ffi::OsString> {
    let items = fs::read_dir(directory).unwrap();
    let mut names: Vec<_> = items.map(|item| item.unwrap().file_name()).collect();
    names.sort();
    names
}

#[test]
fn check_config_reports_the_same_errors_as_startup() {
    let long = "s".repeat(200);
    let tls = "--tls-cert-file text --tls-key-file text --tls-ca-cert-file text";
    for options in [
        "--durability tall",
        "--include missing.conf",
        "--rename-command nothing other",
        "--expect 3",
        "--logfile missing/log",
        "--logfile readonly/log",
        // 192.0.2.1 is reserved for documentation, so no interface has it.
        "--bind 192.0.2.1",
        "--bind -192.0.2.1",
        "--bind -192.0.2.1 127.0.0.1 --cluster-secret s",
        "--http-port PORT --http-bind 192.0.2.1",
        "--http-port PORT --http-bind -192.0.2.1",
        "--http-port PORT --http-tls yes",
        &format!("--tls-port PORT {tls}"),
        &format!("--tls-cluster yes {tls}"),
        "--dir text",
        "--dir text/data",
        "--dir readonly",
        "--dir readonly/data",
        "--dir newer",
        "--unixsocket missing/socket",
        "--unixsocket text",
        &format!("--unixsocket {long}"),
        "--unixsocket socket --unixsocketgroup no-such-group",
        "--aclfile missing",
        "--aclfile text",
        "--user alice nonsense",
        "--cluster-peers 127.0.0.1:1",
        "--witness yes",
        "--discover carrier:pigeon --expect 1",
        "--discover nats://127.0.0.1:1 --expect 1",
    ] {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        fs::write(path("text"), "nonsense\n").unwrap();
        fs::create_dir(path("newer")).unwrap();
        fs::write(path("newer/version"), "999\n").unwrap();
        fs::create_dir(path("readonly")).unwrap();
        fs::set_permissions(path("readonly"), PermissionsExt::from_mode(0o555)).unwrap();
        let options = options.replace("PORT", &free_port().to_string());
        let line = format!("--port {} --cores 1 {options}", free_port());

        let before = file_names(directory.path());
        let checked = run_unprivileged(directory.path(), &format!("check-config {line}"));
        assert_eq!(
            (checked.code, file_names(directory.path())),
            (1, before),
            "{options}"
        );
        let started = run_unprivileged(directory.path(), &line);
        let last = started.stderr.lines().last().unwrap();
        let message = last.strip_prefix("quorate: ").expect(&started.stderr);
        assert!(
            checked.stderr.contains(&format!(" {message}\n")),
            "{message}: {checked:?}"
        );
    }
}

#[test]
fn check_config_reports_every_error_and_warning() {
    let checked = run_quorate("check-config --aclfile missing --backup-dir s3:// --appendfsync no");
    checked.expect(1, "2 configuration errors");
    checked.expect(1, "backup-dir: missing bucket name");
    checked.expect(1, "warning: appendfsync no means durability");
    let checked = run_quorate("check-config --backup-dir /dev/null/backups --pidfile missing/pid");
    checked.expect(0, "the configuration is valid");
    assert_eq!(
        checked.stderr.matches("warning: ").count(),
        2,
        "{checked:?}"
    );
}

#[test]
fn check_config_creates_no_files() {
    let directory = tempfile::tempdir().unwrap();
    let line = "check-config --dir a/data --unixsocket a/data/socket --pidfile a/pid --logfile log \
                --backup-dir backups --daemonize yes";
    let checked = run_to_completion(&mut quorate_command(directory.path(), line));
    assert_eq!((checked.code, &checked.stderr[..]), (0, ""));
    assert!(file_names(directory.path()).is_empty());
}

#[test]
fn check_config_accepts_ports_and_files_that_the_running_node_uses() {
    let (certificates, directory) = (Certificates::new(), tempfile::tempdir().unwrap());
    let mut args = certificates.server_args(free_port());
    let socket = directory.path().join("socket").display().to_string();
    args.extend(["--unixsocket".into(), socket]);
    args.extend(["--http-port".into(), free_port().to_string()]);
    let server = Server::start(&args.iter().map(String::as_str).collect::<Vec<_>>());
    let data = server.client().run("CONFIG GET dir").elements()[1].text();
    let file = format!("port {}\ndir {data}\n", server.port());
    fs::write(directory.path().join("node.conf"), file).unwrap();

    let line = format!("check-config node.conf {}", args.join(" "));
    run_to_completion(&mut quorate_command(directory.path(), &line))
        .expect(0, "the configuration is valid");
    let line = format!("{line} --log-backend fjall");
    run_to_completion(&mut quorate_command(directory.path(), &line))
        .expect(1, "written with log-backend segment");
    run_quorate(&format!("status {}", args[args.len() - 3])).expect(0, "healthy");
}
