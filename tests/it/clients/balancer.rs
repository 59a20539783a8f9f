//! Current client libraries come through a rolling restart behind HAProxy, with each of its usual health checks.

use std::fmt::Write;
use std::path::Path;

use crate::kit::{ChildProgram, Cluster, TEST_TIMEOUT, eventually, free_port};

use super::handoff::Writers;
use super::{glide, timed_command};

/// The configuration in `docs/clients.md`, without its health check and servers.
fn common_config(address: &str) -> String {
    format!(
        "defaults
            mode tcp
            timeout connect 1s
            timeout client 1h
            timeout server 1h
            option redispatch 1
        listen quorate
            bind {address}
            default-server check inter 500ms fall 2
        "
    )
}

/// `check` is a line of HAProxy's configuration.
fn check_rolling_restart(check: &str) {
    let address = format!("127.0.0.1:{}", free_port());
    let http_ports = [(); 3].map(|()| free_port().to_string());
    // Half of the timeout is left for the clients to move, which is long enough on a busy machine.
    let args = [
        "--handoff-address",
        &address,
        "--handoff-timeout",
        "10",
        "--reported-role",
        "master",
    ];
    let mut cluster = Cluster::on_loopback(3, &args).with_cores(&[4, 1, 2]);
    let peers = cluster.peers(3);
    let start = |cluster: &mut Cluster, node: usize| {
        cluster.start(
            node,
            &["--cluster-peers", &peers, "--http-port", &http_ports[node]],
        );
    };
    (0..3).for_each(|node| start(&mut cluster, node));
    cluster.await_writable_voters(3);

    let mut config = common_config(&address) + check + "\n";
    for (node, http_port) in http_ports.iter().enumerate() {
        let port = match check.contains("httpchk") {
            true => format!("port {http_port}"),
            false => String::new(),
        };
        writeln!(config, "server n{node} {} {port}", cluster.address(node)).unwrap();
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, config).unwrap();
    // Debian puts it where only root's PATH looks.
    let installed = Path::new("/usr/sbin/haproxy");
    let mut command = timed_command(if installed.exists() {
        installed
    } else {
        Path::new("haproxy")
    });
    command
        .args(["-q", "-db", "-n", "200", "-f"])
        .arg(file.path());
    cluster.set_namespace(0, &mut command);
    let _haproxy = ChildProgram::start(command);
    let frontend = cluster.endpoint(0).with_address(address.parse().unwrap());
    eventually("HAProxy serves; scripts/install installs it", || {
        let reply = frontend
            .open(TEST_TIMEOUT)
            .and_then(|mut one| one.call(&["PING"]));
        reply.is_ok_and(|reply| !reply.is_error(""))
    });

    let scripts = [&Writers::SCRIPTS[..], &[glide::SCRIPT]].concat();
    let mut writers =
        Writers::start_scripts(&cluster, &scripts, "plain", std::slice::from_ref(&address));
    for node in 0..3 {
        cluster.stop(node);
        writers.await_progress();
        start(&mut cluster, node);
        cluster.await_writable_voters(3);
        cluster.await_loaded(node);
    }
    writers.finish();
}

#[test]
fn clients_come_through_a_rolling_restart_behind_haproxy_that_checks_readyz() {
    check_rolling_restart("option httpchk GET /readyz");
}

#[test]
fn clients_come_through_a_rolling_restart_behind_haproxy_that_sends_ping() {
    check_rolling_restart("option redis-check");
}

#[test]
fn clients_come_through_a_rolling_restart_behind_haproxy_that_only_connects() {
    check_rolling_restart("");
}
