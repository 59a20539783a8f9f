//! The CPUs on which a node's threads may run. These tests need two CPUs.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use quorate::rt::cpus::{allowed_cpus, format_list};

use crate::kit::{Node, Server, TestClient, eventually, free_port, ok, program};

fn two_cpus() -> [usize; 2] {
    let first_two = allowed_cpus().first_chunk().copied();
    first_two.expect("this test needs two CPUs")
}

/// The name and the CPU list of each thread of a process.
fn thread_cpus(pid: u32) -> Vec<(String, String)> {
    let describe = |task: fs::DirEntry| {
        let status = fs::read_to_string(task.path().join("status")).ok()?;
        let field = |name| status.lines().find_map(|line| line.strip_prefix(name));
        let (name, cpus) = (field("Name:")?, field("Cpus_allowed_list:")?);
        Some((name.trim().to_string(), cpus.trim().to_string()))
    };
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).expect("a process");
    tasks.flatten().filter_map(describe).collect()
}

/// Waits until `expected` are the only threads that are confined to `cpu`. A new thread leaves it when it first runs.
fn expect_confined(pid: u32, cpu: usize, expected: &[&str]) {
    eventually("only the core is confined to its CPU", || {
        let mut threads = thread_cpus(pid);
        threads.retain(|(_, cpus)| *cpus == cpu.to_string());
        threads.iter().map(|(name, _)| name).eq(expected)
    });
}

/// Starts a node that inherits the affinity `cpus`.
fn start_on(cpus: &[usize], directory: &Path, args: &[&str]) -> Node {
    // SAFETY: all zeros is a valid, empty `cpu_set_t`, and `CPU_SET` checks its index.
    let set = unsafe {
        let mut set: libc::cpu_set_t = std::mem::zeroed();
        cpus.iter().for_each(|cpu| libc::CPU_SET(*cpu, &mut set));
        set
    };
    // SAFETY: the hook makes one system call, which only reads `set`.
    let prepare = |command: &mut Command| unsafe {
        command.pre_exec(
            move || match libc::sched_setaffinity(0, size_of_val(&set), &set) {
                0 => Ok(()),
                _ => Err(std::io::Error::last_os_error()),
            },
        );
    };
    let mut node = Node::start_with_command_hook(program(), directory, args, prepare);
    node.connect();
    node
}

#[test]
fn no_background_thread_inherits_the_cpu_of_a_core() {
    let [cpu, _] = two_cpus();
    for backend in ["auto", "epoll"] {
        let args = ["--core-list", &cpu.to_string(), "--io-backend", backend];
        let server = Server::with_cores(1, &[&args[..], &["--durability", "high"]].concat());
        assert_eq!(server.client().run("SET key value"), ok());
        assert_eq!(server.client().run("SAVE"), ok());
        expect_confined(server.pid(), cpu, &["core-0"]);
    }
}

#[test]
fn core_list_pins_to_a_cpu_outside_the_inherited_affinity() {
    let [shared, isolated] = two_cpus();
    let directory = tempfile::tempdir().unwrap();
    let args = ["--core-list", &isolated.to_string()];
    let node = start_on(&[shared], directory.path(), &args);
    expect_confined(node.process_id(), isolated, &["core-0"]);
}

#[test]
fn background_threads_stay_off_the_cpu_of_a_dedicated_raft_core() {
    let cpus = two_cpus();
    let directory = tempfile::tempdir().unwrap();
    let (list, http_port) = (format_list(&cpus), free_port().to_string());
    let args = [
        "--core-list",
        &list,
        "--raft-core",
        "dedicated",
        "--http-port",
        &http_port,
    ];
    let node = start_on(&cpus, directory.path(), &args);
    assert_eq!(TestClient::connect(node.port).run("SAVE"), ok());
    eventually("only idle threads share the Raft core's CPU", || {
        let mut threads = thread_cpus(node.process_id());
        let has_http = threads.iter().any(|(name, _)| name == "http");
        let main_thread = threads.remove(0);
        threads.retain(|(name, list)| *list != cpus[1].to_string() && name != "signals");
        has_http
            && main_thread.1 == list
            && threads == [("core-0".to_string(), cpus[0].to_string())]
    });
}

#[test]
fn a_small_maxmemory_gets_one_core_and_the_choice_is_logged() {
    let server = Server::with_cores(0, &["--maxmemory", "100mb"]);
    assert_eq!(server.client().info_field("cores"), "1");
    assert!(server.output().contains("chose cores 1, limited by "));
}
