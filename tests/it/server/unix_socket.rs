//! The Unix socket: permissions, cleanup and invalid paths.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};

use crate::kit::{CORE_COUNTS, Server, TEST_TIMEOUT, free_port, ok, run_to_exit};

struct UnixClient(BufReader<UnixStream>);

impl UnixClient {
    fn connect(path: &str) -> UnixClient {
        let stream = UnixStream::connect(path).expect("the server accepts");
        stream
            .set_read_timeout(Some(TEST_TIMEOUT))
            .expect("a timeout");
        UnixClient(BufReader::new(stream))
    }

    /// Sends an inline command and returns the first line of the reply.
    fn query(&mut self, request: &str) -> String {
        let sent = self
            .0
            .get_mut()
            .write_all(format!("{request}\r\n").as_bytes());
        sent.expect("the server reads");
        let mut line = String::new();
        self.0.read_line(&mut line).expect("a reply");
        line.trim_end().to_string()
    }
}

#[test]
fn clients_connect_over_the_unix_socket() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("quorate.sock").display().to_string();
    // A stale socket file from an earlier server is replaced.
    drop(UnixListener::bind(&path).expect("a socket"));
    for cores in CORE_COUNTS {
        let mut server =
            Server::with_cores(cores, &["--unixsocket", &path, "--unixsocketperm", "700"]);
        let found = fs::metadata(&path).expect("the socket is there");
        assert_eq!(found.permissions().mode() & 0o777, 0o700);
        let mut all: Vec<UnixClient> = (0..8).map(|_| UnixClient::connect(&path)).collect();
        for (number, local) in all.iter_mut().enumerate() {
            assert_eq!(local.query(&format!("SET a:{number} x")), "+OK");
            assert_eq!(local.query("CLIENT NO-EVICT on"), "+OK");
        }
        let mut tcp_client = server.client();
        let listed = tcp_client.run("CLIENT LIST").text();
        let is_local = |line: &&str| {
            line.contains(&format!(" addr={path}:0 laddr={path}:0 ")) && line.contains(" flags=Ue ")
        };
        assert_eq!(listed.lines().filter(is_local).count(), 8, "{listed}");
        // Uses `redis-cli`, with a reply that is too large for one read.
        let long = "x".repeat(300_000);
        assert_eq!(tcp_client.call(&["SET", "long", &long]), ok());
        let words = ["-s", &path, "GET", "long"].map(String::from);
        let output = crate::clients::run_program("redis-cli".as_ref(), &words, None);
        assert_eq!(output.trim_end().len(), long.len());
        server.stop(libc::SIGTERM);
        assert!(
            !fs::exists(&path).expect("a folder"),
            "the socket file was not removed"
        );
    }
}

#[test]
fn the_unix_socket_works_without_a_tcp_port() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("only.sock").display().to_string();
    let data = folder.path().join("data");
    let mut node = crate::kit::Node::start_with_config(None, 0, &data, &["--unixsocket", &path]);
    // The file exists from `bind` on, but connections are refused until `listen`.
    crate::kit::eventually("the socket accepts connections", || {
        UnixStream::connect(&path).is_ok()
    });
    crate::kit::eventually("the server replies to PING", || {
        UnixClient::connect(&path).query("PING") == "+PONG"
    });
    node.signal(libc::SIGTERM);
    node.expect_stop();
}

#[test]
fn an_unusable_socket_path_fails_startup() {
    let folder = tempfile::tempdir().expect("a folder");
    let (busy, file) = (folder.path().join("busy"), folder.path().join("file"));
    let _listener = UnixListener::bind(&busy).expect("a socket");
    fs::write(&file, "precious").expect("a file");
    let long = folder.path().join("x".repeat(200));
    for (path, reason) in [
        (&busy, "in use"),
        (&file, "in use"),
        (&long, "too long"),
        (&folder.path().join("no/such/folder"), "No such file"),
    ] {
        let path = path.display().to_string();
        let data = folder.path().join("data");
        let exit = run_to_exit(&data, free_port(), &["--unixsocket", &path]);
        let output = exit.output.to_lowercase();
        assert!(
            !exit.status.success() && output.contains(&reason.to_lowercase()),
            "{output}"
        );
    }
    assert_eq!(fs::read_to_string(&file).expect("the file"), "precious");
}
