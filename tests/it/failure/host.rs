//! Limits that the host imposes: cgroups, resource limits and file systems.

use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use super::kernel::start_restricted;
use super::{BASE_NODE_ARGS, check_keys, is_root_or_skip, set_key};
use crate::kit::{Node, field, ok, program};

/// Starts a node in its own mount namespace, after running the shell commands `prepare` in that namespace.
fn start_in_mount_namespace(prepare: &str, directory: &Path, args: &[&str]) -> Node {
    let script = format!("set -e\n{prepare}\nexec \"$0\" \"$@\"");
    let wrapper = directory.join("start");
    let text = format!(
        "#!/bin/sh\nexec unshare --mount sh -c '{script}' '{}' \"$@\"\n",
        program().display()
    );
    // Write the wrapper script from a subprocess: otherwise a child forked by a concurrent test could keep the file
    // open for writing, and exec would fail with `ETXTBSY`.
    let write = "printf %s \"$1\" >\"$0\" && chmod +x \"$0\"";
    let mut shell = Command::new("sh");
    let written = shell.args(["-c", write]).arg(&wrapper).arg(text).status();
    assert!(written.unwrap().success());
    start_restricted(&wrapper, &directory.join("data"), args, |command| {
        command.current_dir(directory);
    })
}

#[test]
fn memory_size_and_core_count_come_from_the_cgroup_of_the_process() {
    if !is_root_or_skip("memory_size_and_core_count_come_from_the_cgroup_of_the_process") {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    // The node sees a fake cgroup hierarchy made of plain files. The limits are set on nested cgroups, not on the root.
    let prepare = r#"
        mkdir -p groups/db.slice/quorate.service
        echo max >groups/memory.max
        echo 1000000000 >groups/db.slice/quorate.service/memory.max
        echo 150000 100000 >groups/db.slice/cpu.max
        echo 0::/db.slice/quorate.service >cgroup
        echo "30 22 0:26 / $PWD/groups rw - cgroup2 cgroup2 rw" >mountinfo
        mount --bind cgroup /proc/$$/cgroup
        mount --bind mountinfo /proc/$$/mountinfo"#;
    let mut node = start_in_mount_namespace(
        prepare,
        directory.path(),
        &["--maxmemory", "25%", "--cores", "0"],
    );
    let info = node.connect().run("INFO").text();
    assert_eq!(field(&info, "total_system_memory"), Some("1000000000"));
    assert_eq!(field(&info, "maxmemory"), Some("250000000"));
    assert_eq!(field(&info, "cores"), Some("1"));
}

#[test]
fn a_file_system_that_reports_no_size_is_not_treated_as_full() {
    if !is_root_or_skip("a_file_system_that_reports_no_size_is_not_treated_as_full") {
        return;
    }
    for mount in ["-t ramfs", "-t tmpfs -o size=0"] {
        let directory = tempfile::tempdir().unwrap();
        let prepare = format!("mkdir data\nmount {mount} none data");
        let mut node = start_in_mount_namespace(&prepare, directory.path(), &BASE_NODE_ARGS);
        let mut connection = node.connect();
        // Write enough for several log segments, and then a value that is larger than a segment.
        let (written, refusal) = super::set_until_refused(&mut connection, 400);
        assert_eq!(refusal, None, "{mount}");
        let large = connection.call(&["SET", "large", &"x".repeat(3 << 20)]);
        assert_eq!(large.unwrap(), ok());
        assert_eq!(connection.run("SAVE"), ok());
        check_keys(&mut connection, written);
        node.stop();
    }
}

#[test]
fn soft_rlimits_are_raised_to_the_hard_limits_at_startup() {
    let directory = tempfile::tempdir().unwrap();
    let lower = || {
        for (resource, soft) in [(libc::RLIMIT_NOFILE, 16), (libc::RLIMIT_MEMLOCK, 0)] {
            // SAFETY: both calls are async-signal-safe and get a pointer to a local; all zeros is a valid `rlimit`.
            let lowered = unsafe {
                let mut limit: libc::rlimit = std::mem::zeroed();
                libc::getrlimit(resource, &mut limit);
                limit.rlim_cur = soft;
                libc::setrlimit(resource, &limit)
            };
            if lowered != 0 {
                return Err(io::Error::last_os_error());
            }
        }
        Ok(())
    };
    let mut node = start_restricted(program(), directory.path(), &BASE_NODE_ARGS, |command| {
        // SAFETY: `lower` makes only async-signal-safe calls.
        unsafe { command.pre_exec(lower) };
    });
    assert_eq!(set_key(&mut node.connect(), 0), ok());
    assert!(!node.output().contains("MEMLOCK"), "{}", node.output());
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", node.process_id())).unwrap();
    for name in ["Max open files", "Max locked memory"] {
        let line = limits.lines().find_map(|line| line.strip_prefix(name));
        let values: Vec<_> = line.unwrap().split_whitespace().collect();
        assert_eq!(values[0], values[1], "{name}");
    }
}
