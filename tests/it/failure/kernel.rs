//! Missing permissions and file descriptors at startup.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::{BASE_NODE_ARGS, is_root_or_skip};
use crate::kit::{Node, Value, program};

const NOBODY_ID: u32 = 65534;

/// Starts a node after `prepare` has added restrictions, such as resource limits, to its command.
pub fn start_restricted(
    program: &Path,
    data: &Path,
    args: &[&str],
    prepare: impl FnOnce(&mut Command),
) -> Node {
    Node::start_with_command_hook(program, data, args, prepare)
}

/// Sets both the soft and the hard limit of `resource` in the child.
pub fn set_rlimit(command: &mut Command, resource: libc::__rlimit_resource_t, value: u64) {
    let limit = libc::rlimit {
        rlim_cur: value,
        rlim_max: value,
    };
    // SAFETY: setrlimit is async-signal-safe and reads a local.
    unsafe {
        command.pre_exec(move || match libc::setrlimit(resource, &limit) {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        });
    }
}

/// Creates a copy of the binary and a data directory that the user `nobody` can use. Returns the temporary directory
/// that contains both, the binary's path and the data directory's path.
pub fn unprivileged_install() -> (tempfile::TempDir, PathBuf, PathBuf) {
    let directory = tempfile::tempdir().expect("a directory");
    let open = |path: &Path| fs::set_permissions(path, fs::Permissions::from_mode(0o755));
    open(directory.path()).expect("an open directory");
    let binary = directory.path().join("quorate");
    // Copied by a subprocess: otherwise a child forked by a concurrent test could inherit the write descriptor, and
    // exec would fail with `ETXTBSY`.
    let copied = Command::new("cp").arg(program()).arg(&binary).status();
    assert!(
        copied.is_ok_and(|status| status.success()),
        "a copy of the binary"
    );
    open(&binary).expect("an executable");
    let data = directory.path().join("data");
    fs::create_dir(&data).expect("a directory");
    std::os::unix::fs::chown(&data, Some(NOBODY_ID), Some(NOBODY_ID)).expect("an owner");
    (directory, binary, data)
}

pub fn unprivileged_with_memlock(memlock: u64) -> impl Fn(&mut Command) {
    move |command| {
        command.uid(NOBODY_ID).gid(NOBODY_ID);
        set_rlimit(command, libc::RLIMIT_MEMLOCK, memlock);
    }
}

#[test]
fn an_unwritable_directory_is_reported() {
    if !is_root_or_skip("an_unwritable_directory_is_reported") {
        return;
    }
    let (_directory, binary, data) = unprivileged_install();
    std::os::unix::fs::chown(&data, Some(0), Some(0)).expect("an owner");
    for data in [data.clone(), data.join("below")] {
        let mut node = start_restricted(
            &binary,
            &data,
            &BASE_NODE_ARGS,
            unprivileged_with_memlock(8 << 20),
        );
        let exit = node.wait_for_exit();
        assert_eq!(exit.status.code(), Some(1), "{}", exit.output);
        let is_reported = exit.output.contains("writable by the user");
        assert!(is_reported, "{}", exit.output);
    }
}

#[test]
fn too_few_descriptors_at_startup_are_reported() {
    let directory = tempfile::tempdir().expect("a directory");
    for count in [8, 12, 16, 20, 24, 32, 96] {
        let mut node = start_restricted(program(), directory.path(), &BASE_NODE_ARGS, |command| {
            set_rlimit(command, libc::RLIMIT_NOFILE, count);
        });
        match node.connect_or_exit() {
            Ok(mut connection) => {
                assert_eq!(connection.run("PING"), Value::Simple("PONG".into()));
                node.stop();
            }
            Err(exit) => {
                assert_eq!(exit.status.code(), Some(1), "{count}: {}", exit.output);
                let is_reported = exit.output.contains("ulimit -n");
                assert!(is_reported, "{count}: {}", exit.output);
            }
        }
    }
}
