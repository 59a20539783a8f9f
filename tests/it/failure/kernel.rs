//! What a kernel may refuse: privileges and descriptors.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::{ARGS, is_root};
use crate::kit::{Node, Value, program};

const NOBODY: u32 = 65534;

/// Starts a node that `prepare` restricts.
pub fn start(
    program: &Path,
    data: &Path,
    args: &[&str],
    prepare: impl FnOnce(&mut Command),
) -> Node {
    Node::start_prepared(program, data, args, prepare)
}

/// Has the child lower a limit of its own. Soft and hard alike.
pub fn limit(command: &mut Command, resource: libc::__rlimit_resource_t, value: u64) {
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

/// The binary, and a directory, that an unprivileged user can use.
pub fn for_nobody() -> (tempfile::TempDir, PathBuf, PathBuf) {
    let directory = tempfile::tempdir().expect("a directory");
    let open = |path: &Path| fs::set_permissions(path, fs::Permissions::from_mode(0o755));
    open(directory.path()).expect("an open directory");
    let binary = directory.path().join("quorate");
    // By another process: a child that a test beside this one forks meanwhile would inherit a
    // descriptor that writes to the copy, and it could not be started.
    let copied = Command::new("cp").arg(program()).arg(&binary).status();
    assert!(
        copied.is_ok_and(|status| status.success()),
        "a copy of the binary"
    );
    open(&binary).expect("an executable");
    let data = directory.path().join("data");
    fs::create_dir(&data).expect("a directory");
    std::os::unix::fs::chown(&data, Some(NOBODY), Some(NOBODY)).expect("an owner");
    (directory, binary, data)
}

pub fn nobody_with(memlock: u64) -> impl Fn(&mut Command) {
    move |command| {
        command.uid(NOBODY).gid(NOBODY);
        limit(command, libc::RLIMIT_MEMLOCK, memlock);
    }
}

#[test]
fn a_directory_that_cannot_be_written_is_named() {
    if !is_root("a_directory_that_cannot_be_written_is_named") {
        return;
    }
    let (_directory, binary, data) = for_nobody();
    std::os::unix::fs::chown(&data, Some(0), Some(0)).expect("an owner");
    for data in [data.clone(), data.join("below")] {
        let mut node = start(&binary, &data, &ARGS, nobody_with(8 << 20));
        let ended = node.wait_for_end();
        assert_eq!(ended.status.code(), Some(1), "{}", ended.output);
        let named = ended.output.contains("writable by the user");
        assert!(named, "{}", ended.output);
    }
}

#[test]
fn too_few_descriptors_to_start_are_named() {
    let directory = tempfile::tempdir().expect("a directory");
    for count in [8, 12, 16, 20, 24, 32, 96] {
        let mut node = start(program(), directory.path(), &ARGS, |command| {
            limit(command, libc::RLIMIT_NOFILE, count);
        });
        match node.serve_or_end() {
            Ok(mut connection) => {
                assert_eq!(connection.ask("PING"), Value::Simple("PONG".into()));
                node.stop();
            }
            Err(ended) => {
                assert_eq!(ended.status.code(), Some(1), "{count}: {}", ended.output);
                let named = ended.output.contains("ulimit -n");
                assert!(named, "{count}: {}", ended.output);
            }
        }
    }
}
