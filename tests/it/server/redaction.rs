//! No secret appears in the server's log output (even at the most verbose log level), in the reply to a status command,
//! or in an error message.
//!
//! `src/base/config/redact_tests.rs` checks the same for every line of a configuration file, without starting a
//! process.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::process::Command;

use quorate::base::config::is_secret;

use crate::api::http::HttpClient;
use crate::kit::{Node, eventually, format_reply, free_port, ok, program, run_to_exit};

/// A substring of every secret in these tests.
const SECRET_MARKER: &str = "s3cret";

const S3_ERROR: &str = "<Error><Code>ExpiredToken</Code><Message>The token has expired.</Message>\
                        <Token-0>s3cret-session</Token-0></Error>";

/// Starts a mock S3 endpoint that rejects one request, and echoes the session token in its error as AWS does. Returns
/// its port.
fn start_failing_s3_mock() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let mut lines = BufReader::new(&stream).lines();
        lines.find(|line| line.as_ref().unwrap().is_empty());
        let length = S3_ERROR.len();
        let head = format!("HTTP/1.1 400 Bad Request\r\nContent-Length: {length}\r\n\r\n");
        stream.write_all((head + S3_ERROR).as_bytes()).unwrap();
    });
    port
}

fn expect_no_secret(text: &str) {
    let leaks = Vec::from_iter(text.lines().filter(|line| line.contains(SECRET_MARKER)));
    assert!(leaks.is_empty(), "{leaks:#?}");
}

#[test]
fn a_running_node_reveals_no_secret_in_its_log_replies_or_http_responses() {
    let folder = tempfile::tempdir().unwrap();
    let (closed, http) = (free_port(), free_port());
    let settings = format!(
        "loglevel debug\ncores 1\nslowlog-log-slower-than 0\nslowlog-max-len 1000\nhttp-port {http}\n\
         requirepass s3cret\nuser alice on >s3cret-alice\ncluster-secret s3cret-1\ncluster-secret-old s3cret-2\n\
         masterauth s3cret-3\ntls-key-file-pass s3cret-4\nbackup-dir s3://bucket/folder\nexpect 1\n\
         discover nats://me:s3cret%40@127.0.0.1:{closed}/a nats://s3cret@127.0.0.1:{closed}/b \
         tls://127.0.0.1:{closed}/c?key-pass=s3cret \"exec:/nowhere --token s3cret\"\n"
    );
    let file = folder.path().join("quorate.conf");
    std::fs::write(&file, settings).unwrap();
    let endpoint = format!("http://me:s3cret@127.0.0.1:{}", start_failing_s3_mock());
    let args = ["--include", file.to_str().unwrap()];
    let mut node =
        Node::start_with_command_hook(program(), &folder.path().join("data"), &args, |command| {
            command.env_clear().envs([
                ("AWS_ENDPOINT_URL", endpoint.as_str()),
                ("AWS_ACCESS_KEY_ID", "id"),
                ("AWS_SECRET_ACCESS_KEY", "s3cret-key"),
                ("AWS_SESSION_TOKEN", "s3cret-session"),
            ]);
        });
    let mut connection = node.connect();
    eventually("the node takes writes", || {
        connection.run("AUTH s3cret") == ok() && connection.run("FLUSHALL") == ok()
    });
    let mut output = format_reply(&connection.run("AUTH alice s3cret-wrong"));
    let settings = connection.run("CONFIG GET *");
    output += &format_reply(&settings);
    let names = settings
        .elements()
        .iter()
        .step_by(2)
        .map(|name| name.text());
    let names = Vec::from_iter(names.filter(|name| is_secret(name.as_bytes())));
    assert!(names.contains(&"discover".into()) && names.contains(&"masterauth".into()));
    for name in names {
        output +=
            &format_reply(&connection.run(&format!("CONFIG SET {name} x://me:s3cret@host/a")));
    }
    assert_eq!(connection.run("CONFIG SET requirepass s3cret"), ok());
    assert_eq!(connection.run("ACL SETUSER bob on >s3cret-bob"), ok());
    assert_eq!(
        connection.run(&format!("REPLICAOF 127.0.0.1 {closed}")),
        ok()
    );
    for line in [
        format!("discovery failed: nats://(redacted)@127.0.0.1:{closed}/b"),
        "discovery failed: exec:/nowhere (redacted)".into(),
        "The token has expired.".into(),
        format!("replication from 127.0.0.1:{closed} failed"),
    ] {
        eventually(&line, || node.output().contains(&line));
    }
    // Pass a URL as the host of `REPLICAOF`. Disable the slow log first, because it records arguments verbatim.
    assert_eq!(
        connection.run("CONFIG SET slowlog-log-slower-than -1"),
        ok()
    );
    assert_eq!(
        connection.run("REPLICAOF redis://:s3cret@127.0.0.1 1"),
        ok()
    );
    eventually("the URL is rejected", || {
        node.output().contains("not a URL")
    });
    for line in [
        "ROLE",
        "INFO everything",
        "CONFIG GET *",
        "SLOWLOG GET -1",
        "ACL LOG",
        "ACL LIST",
        "CLIENT LIST",
        "RAFT PEERS",
    ] {
        let reply = connection.run(line);
        assert!(!reply.is_error(""), "{line}: {reply:?}");
        output += &format!("\n{}", format_reply(&reply));
    }
    let client = HttpClient::on_port(http).with_header("Authorization", "Bearer s3cret");
    for path in ["/metrics", "/healthz", "/readyz", "/"] {
        let response = client.request(&format!("GET {path}"));
        assert_eq!(response.status, 200, "{path}");
        output += &response.text();
    }
    expect_no_secret(&output);
    expect_no_secret(&node.stop());
}

#[test]
fn the_error_for_an_invalid_discovery_source_does_not_reveal_its_credentials() {
    for source in [
        "nats://me:s3cret@127.0.0.1",
        "nats://me:s3cret s3cret@127.0.0.1/a",
        "natss://s3cret@127.0.0.1/a",
        "dns:me:s3cret@s3cret",
        "kubernetes://s3cret@127.0.0.1",
    ] {
        let folder = tempfile::tempdir().unwrap();
        let args = ["--cores", "1", "--expect", "1", "--discover", source];
        let exit = run_to_exit(folder.path(), free_port(), &args);
        assert!(
            exit.output.contains("invalid discover source 1: "),
            "{}",
            exit.output
        );
        expect_no_secret(&exit.output);
    }
}

#[test]
fn tool_errors_do_not_reveal_url_credentials() {
    let folder = tempfile::tempdir().unwrap();
    let address = format!("127.0.0.1:{}", free_port());
    for (server, location) in [
        (format!("redis://me:s3cret@{address}"), "."),
        (
            format!("redis://me:s3cret@{address}/0?password=s3cret"),
            ".",
        ),
        (format!("redis+tls://:s3cret@{address}/0"), "."),
        (format!("me:s3cret@{address}"), "."),
        (address.clone(), "s3://id:s3cret@bucket/folder"),
    ] {
        let mut command = Command::new(program());
        command.args(["backup", "--from", &server, location]);
        let output = command.current_dir(folder.path()).output().unwrap();
        assert_eq!(output.status.code(), Some(1), "{server}");
        expect_no_secret(&String::from_utf8_lossy(
            &[output.stdout, output.stderr].concat(),
        ));
    }
}
