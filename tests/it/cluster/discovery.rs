//! Clusters that bootstrap through peer discovery.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use crate::kit::{Cluster, bulk, eventually, ok};

/// A helper server (DNS or NATS) in the nodes' network namespace; killed when dropped.
struct Sidecar(Child);

impl Sidecar {
    fn start(cluster: &Cluster, program: &str, args: &[String]) -> Sidecar {
        let mut command = Command::new(program);
        command
            .args(args)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        // SAFETY: prctl is async-signal-safe and touches nothing of this process.
        unsafe {
            command.pre_exec(|| {
                libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
                Ok(())
            });
        }
        cluster.set_namespace(0, &mut command);
        let child = command.spawn();
        Sidecar(
            child.unwrap_or_else(|error| panic!("{program}: {error}: scripts/install installs it")),
        )
    }
}

impl Drop for Sidecar {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn start_with_discovery(
    cluster: &mut Cluster,
    nodes: std::ops::Range<usize>,
    source: &str,
    expected: &str,
) {
    for node in nodes {
        cluster.start(node, &["--discover", source, "--expect", expected]);
    }
}

/// Asserts that the first `count` nodes are voters of one cluster.
fn expect_one_cluster(cluster: &Cluster, count: usize) {
    cluster.await_writable_voters(count);
    let id = |node: usize| cluster.raft_field(node, "raft_cluster_id");
    eventually("node 0 to know the cluster id", || {
        !id(0).trim_matches('0').is_empty()
    });
    for node in 0..count {
        eventually("the same cluster id on every node", || id(node) == id(0));
        let voters = || cluster.raft_field(node, "raft_voters").split(',').count();
        eventually("all nodes to be voters", || voters() == count);
    }
    assert_eq!(cluster.try_run(count - 1, "SET a 1"), Some(ok()));
}

/// Writes a script that prints the nodes' current addresses. Returns the `--discover` value that runs the script.
fn write_discovery_script(cluster: &Cluster, path: &Path) -> String {
    let lines = cluster.peers(cluster.node_count()).replace(',', "\n");
    std::fs::write(path, format!("#!/bin/sh\ncat <<END\n{lines}\nEND\n")).unwrap();
    std::fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
    format!("exec:{}", path.display())
}

/// More nodes start at once than `--expect` asks for, and one of them is killed during the bootstrap.
#[test]
fn concurrent_starts_bootstrap_exactly_one_cluster() {
    let mut cluster = Cluster::on_loopback(5, &[]);
    let folder = tempfile::tempdir().unwrap();
    let source = write_discovery_script(&cluster, &folder.path().join("nodes"));
    start_with_discovery(&mut cluster, 0..5, &source, "3");
    cluster.poll_until_some("node 2 to reply to PING", |cluster| {
        cluster.try_run(2, "PING")
    });
    cluster.kill(2);
    start_with_discovery(&mut cluster, 2..3, &source, "3");
    expect_one_cluster(&cluster, 5);
}

/// All nodes restart at new addresses; two of them swap addresses with each other.
#[test]
fn a_cluster_survives_a_change_of_all_addresses() {
    let mut cluster = Cluster::on_loopback(3, &[]);
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("nodes");
    let source = write_discovery_script(&cluster, &path);
    start_with_discovery(&mut cluster, 0..3, &source, "3");
    expect_one_cluster(&cluster, 3);
    (0..3).for_each(|node| cluster.kill(node));
    cluster.swap_ports(0, 1);
    cluster.change_port(2);
    write_discovery_script(&cluster, &path);
    start_with_discovery(&mut cluster, 0..3, &source, "3");
    expect_one_cluster(&cluster, 3);
}

/// The last leader is lost. Of the two followers, which both remember it, only one has the last write and can be elected.
#[test]
fn former_followers_find_each_other_at_new_addresses() {
    for has_electable_node_moved in [true, false] {
        let mut cluster = Cluster::on_loopback(3, &[]);
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("nodes");
        let source = write_discovery_script(&cluster, &path);
        start_with_discovery(&mut cluster, 0..3, &source, "3");
        expect_one_cluster(&cluster, 3);
        let stale = cluster.follower();
        cluster.kill(stale);
        let leader = cluster.leader();
        let electable = 3 - stale - leader;
        assert_eq!(cluster.try_run(leader, "SET a 2"), Some(ok()));
        cluster.kill(electable);
        cluster.kill(leader);
        cluster.change_port(stale);
        if has_electable_node_moved {
            cluster.change_port(electable);
        }
        write_discovery_script(&cluster, &path);
        for node in [electable, stale] {
            start_with_discovery(&mut cluster, node..node + 1, &source, "3");
        }
        eventually("the last write on the stale node", || {
            cluster.try_run(stale, "GET a") == Some(bulk("2"))
        });
    }
}

#[test]
fn nodes_find_each_other_by_dns() {
    let mut cluster = Cluster::on_loopback(3, &[]);
    let port = crate::kit::free_port();
    let names = |count: usize| {
        let mut args: Vec<String> = [
            "--keep-in-foreground",
            "--no-resolv",
            "--no-hosts",
            "--bind-interfaces",
            "--listen-address=127.0.0.1",
            "--conf-file=/dev/null",
            "--pid-file=",
            "--local=/test/",
        ]
        .map(String::from)
        .into();
        args.push(format!("--port={port}"));
        for node in 0..count {
            let address = cluster.address(node);
            let port = address.rsplit(':').next().unwrap();
            args.push(format!(
                "--srv-host=_quorate._tcp.test,node{node}.test,{port}"
            ));
            args.push(format!("--host-record=node{node}.test,127.0.0.1"));
        }
        args
    };
    let (one, all) = (names(1), names(3));
    let server = Sidecar::start(&cluster, "dnsmasq", &one);
    let source = format!("dns:_quorate._tcp.test@127.0.0.1:{port}");
    start_with_discovery(&mut cluster, 0..3, &source, "3");
    eventually("the first DNS result", || {
        cluster.output(2).contains(" found 127.0.0.1")
    });
    assert_eq!(cluster.raft_field(0, "raft_voters"), "");
    // DNS records that are added later are picked up.
    drop(server);
    let _server = Sidecar::start(&cluster, "dnsmasq", &all);
    expect_one_cluster(&cluster, 3);
}

#[test]
fn nodes_find_each_other_by_nats() {
    let mut cluster = Cluster::on_loopback(3, &[]);
    let port = crate::kit::free_port();
    let args = ["-a", "127.0.0.1", "-p", &port.to_string()].map(String::from);
    // The nodes start before the NATS server.
    start_with_discovery(
        &mut cluster,
        0..3,
        &format!("nats://127.0.0.1:{port}/test.nodes"),
        "3",
    );
    let _server = Sidecar::start(&cluster, "nats-server", &args);
    expect_one_cluster(&cluster, 3);
}
