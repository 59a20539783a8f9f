//! Tests of `quorate cert`, and of the messages about wrong TLS settings.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use super::status::await_verdict;
use super::{ToolOutput, quorate_command, run_to_completion};
use crate::groups::await_reply;
use crate::kit::{Cluster, Server, eventually, free_port};

fn run_in(directory: &Path, line: &str) -> ToolOutput {
    run_to_completion(&mut quorate_command(directory, line))
}

/// The settings for the certificate `name` in the default folder under `directory`.
fn tls_settings(directory: &Path, name: &str) -> String {
    let tls = directory.join("tls");
    let tls = tls.display();
    format!(
        "--tls-ca-cert-file {tls}/ca.pem --tls-cert-file {tls}/{name}.pem --tls-key-file {tls}/{name}.key"
    )
}

#[test]
fn cert_keeps_keys_private_and_overwrites_nothing_unasked() {
    let directory = tempfile::tempdir().unwrap();
    let (run, file) = (
        |line| run_in(directory.path(), line),
        |name| directory.path().join(name),
    );
    for (line, part) in [
        ("cert", "<HOST>"),
        ("cert a 10.0.0.1:6379", "without a port"),
        ("cert a,", "expected an IP address"),
        ("cert a a", "distinct"),
        ("cert ca", "other than 'ca'"),
        ("cert --client ../a", "file name"),
        ("cert a --days 0", "--days"),
    ] {
        run(line).expect(1, part);
    }
    assert!(!file("tls").exists());
    run("cert a,*.example,[::1] --client é").expect(0, "a new CA");
    for key in ["tls/ca.key", "tls/a.key", "tls/é.key"] {
        assert_eq!(
            file(key).metadata().unwrap().permissions().mode() & 0o777,
            0o600
        );
    }
    let read = || {
        ["tls/ca.pem", "tls/ca.key", "tls/a.key", "tls/a.pem"]
            .map(|name| fs::read(file(name)).unwrap())
    };
    let before = read();
    run("cert b a").expect(1, "--renew");
    assert!(read() == before && !file("tls/b.key").exists());
    run("cert a --renew").expect(0, "valid until");
    assert!(read()[..3] == before[..3] && read()[3] != before[3]);

    run("cert a --dir other").expect(0, "a new CA");
    fs::rename(file("other/ca.key"), file("tls/ca.key")).unwrap();
    run("cert b --dir other").expect(1, "cannot sign without its key");
    run("cert b").expect(1, "not a CA that this tool has created");
    assert!(!file("tls/b.pem").exists());
}

#[test]
fn tools_name_the_tls_option_that_is_missing() {
    let (directory, port) = (tempfile::tempdir().unwrap(), free_port());
    let run = |line: &str| run_in(directory.path(), line);
    run("cert 127.0.0.1").expect(0, "a new CA");
    run("cert --client admin").expect(0, "tls/admin.pem");
    run("cert a --dir other").expect(0, "a new CA");
    let settings = format!(
        "--tls-port {port} {}",
        tls_settings(directory.path(), "127.0.0.1")
    );
    let server = Server::start(&Vec::from_iter(settings.split(' ')));
    let complete = "--tls --cacert tls/ca.pem --cert tls/admin.pem --key tls/admin.key";
    run(&format!("status 127.0.0.1:{port} --timeout 30 {complete}")).expect(0, "healthy");
    for (tool, status) in [
        ("status --timeout 30", 2),
        ("member transfer --server", 1),
        ("backup folder --from", 1),
    ] {
        for (options, part) in [
            ("", "use --tls"),
            ("--tls --cacert other/ca.pem", "with --cacert"),
            ("--tls --cacert tls/ca.pem", "a client certificate"),
        ] {
            run(&format!("{tool} 127.0.0.1:{port} {options}")).expect(status, part);
        }
    }
    run(&format!(
        "status 127.0.0.1:{} --timeout 0.5 {complete}",
        server.port()
    ))
    .expect(2, "may not use TLS");
}

#[test]
fn a_certificate_without_the_nodes_address_is_named_as_the_cause() {
    let directory = tempfile::tempdir().unwrap();
    run_in(directory.path(), "cert 127.0.0.1 elsewhere").expect(0, "a new CA");
    let [right, wrong] = ["127.0.0.1", "elsewhere"]
        .map(|name| format!("--tls-cluster yes {}", tls_settings(directory.path(), name)));
    let warning = "elsewhere.pem is not valid for 127.0.0.1";
    assert!(
        run_in(directory.path(), &format!("check-config {wrong}"))
            .stderr
            .contains(warning)
    );

    let mut cluster = Cluster::on_loopback(3, &Vec::from_iter(right.split(' ')));
    cluster.bootstrap(3);
    cluster.stop(2);
    // With a shorter log, the node cannot win an election.
    await_reply(&cluster, 0, "SET key value", "OK");
    cluster.start(2, &Vec::from_iter(wrong.split(' ')));
    let report = await_verdict(&cluster, 0, "degraded", &[("handshake_failed", Some(2))]);
    let cause = "certificate not valid for name";
    assert!(
        report["problems"][0].to_string().contains(cause),
        "{report}"
    );
    eventually("both sides log the cause", || {
        cluster.output(0).contains(cause) && cluster.output(2).contains(warning)
    });
}
