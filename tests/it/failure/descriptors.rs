//! With a low open-file limit, clients are rejected before the node runs out of file descriptors. A node that does run
//! out waits for free descriptors instead of failing.

use std::io::{BufRead, BufReader, Write};
use std::mem::MaybeUninit;
use std::net::TcpStream;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;

use quorate::catalog::version::NEWEST;
use socket2::SockRef;

use super::kernel::{set_rlimit, start_restricted};
use super::{BASE_NODE_ARGS, check_keys, check_restarted, set_until_refused};
use crate::api::http::{HttpClient, HttpResponse};
use crate::kit::{
    Certificates, Cluster, Connection, Node, TEST_TIMEOUT, TlsConnection, bulk, eventually, field,
    free_port, ok, program,
};

const OPEN_FILES_LIMIT: u64 = 256;

/// The number of connections that a flood opens to one listener: more than `OPEN_FILES_LIMIT`, but fewer than the
/// listen backlog.
const FLOOD_CONNECTIONS: usize = 300;

const MAX_CLIENTS_ERROR: &str = "-ERR max number of clients reached\r\n";

fn connect(port: u16) -> TcpStream {
    let stream = TcpStream::connect(("127.0.0.1", port)).expect("the kernel accepts");
    stream.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    stream
}

/// Opens `FLOOD_CONNECTIONS` idle connections. Returns once the node has begun to accept them.
fn flood(port: u16) -> Vec<TcpStream> {
    quorate::rt::raise_descriptor_limit();
    let idle = (0..FLOOD_CONNECTIONS).map(|_| connect(port)).collect();
    let mut last = connect(port);
    // Every listener closes a connection on EOF, so the close shows that this last connection was accepted.
    let _ = last.shutdown(std::net::Shutdown::Write);
    let _ = std::io::copy(&mut last, &mut std::io::sink());
    idle
}

/// Waits until the connections of a flood that cannot fit under the limit have got the error. Any of them may be
/// among those: each core accepts from a backlog of its own, and a descriptor may become free at any time.
fn expect_excess_rejected(flood: &[impl AsFd]) {
    let is_rejected = |stream: &&_| {
        let mut reply = [MaybeUninit::uninit(); 64];
        let flags = libc::MSG_PEEK | libc::MSG_DONTWAIT;
        let received = SockRef::from(*stream).recv_with_flags(&mut reply, flags);
        // SAFETY: `recv` has initialized that many bytes.
        let text = |length| {
            reply[..length]
                .iter()
                .map(|byte| unsafe { byte.assume_init() })
        };
        received.is_ok_and(|length: usize| text(length).eq(MAX_CLIENTS_ERROR.bytes()))
    };
    eventually("the connections over the limit to be rejected", || {
        flood.iter().filter(is_rejected).count() >= FLOOD_CONNECTIONS - OPEN_FILES_LIMIT as usize
    });
}

fn first_line(stream: impl std::io::Read) -> String {
    let mut line = String::new();
    let _ = BufReader::new(stream).read_line(&mut line);
    line
}

fn maxclients(connection: &mut Connection) -> u64 {
    let reply = connection.run("CONFIG GET maxclients");
    reply.elements()[1].text().parse().unwrap()
}

/// Sets the soft open-file limit of a running process, and returns the previous one.
pub(super) fn set_soft_open_files_limit(process_id: u32, soft: u64) -> u64 {
    let (process, resource) = (process_id as i32, libc::RLIMIT_NOFILE);
    // SAFETY: all zeros is a valid `rlimit`, and the pointers are null or point to locals that outlive the calls.
    unsafe {
        let mut old: libc::rlimit = std::mem::zeroed();
        assert_eq!(
            libc::prlimit(process, resource, std::ptr::null(), &mut old),
            0
        );
        let new = libc::rlimit {
            rlim_cur: soft,
            ..old
        };
        assert_eq!(
            libc::prlimit(process, resource, &new, std::ptr::null_mut()),
            0
        );
        old.rlim_cur
    }
}

/// Writes across several log segments and takes a checkpoint. Returns the number of keys.
fn expect_can_create_files(connection: &mut Connection) -> usize {
    assert_eq!(set_until_refused(connection, 300), (300, None));
    assert_eq!(connection.run("SAVE"), ok());
    300
}

#[test]
fn maxclients_is_capped_by_the_fd_limit_at_startup_and_in_config_set() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = start_restricted(program(), directory.path(), &BASE_NODE_ARGS, |command| {
        set_rlimit(command, libc::RLIMIT_NOFILE, OPEN_FILES_LIMIT);
    });
    let mut first = node.connect();
    let lowered = maxclients(&mut first);
    assert!(
        (OPEN_FILES_LIMIT / 2..OPEN_FILES_LIMIT).contains(&lowered),
        "{lowered}"
    );
    let warning = format!("maxclients is lowered from 10000 to {lowered}");
    assert!(node.output().contains(&warning), "{}", node.output());
    let refused = first.run(&format!("CONFIG SET timeout 9 maxclients {}", lowered + 1));
    let advice = format!("try with {lowered}");
    assert!(refused.text().ends_with(&advice), "{refused:?}");
    assert_eq!(first.run("CONFIG GET timeout").elements()[1], bulk("0"));
    assert_eq!(first.run("CONFIG SET maxclients 5"), ok());
    assert_eq!(first.run(&format!("CONFIG SET maxclients {lowered}")), ok());

    let idle = flood(node.port);
    expect_excess_rejected(&idle);
    let clients = first.run("INFO clients").text();
    let connected: u64 = field(&clients, "connected_clients")
        .unwrap()
        .parse()
        .unwrap();
    // A connection made during startup may have closed since.
    assert!((lowered - 1..=lowered).contains(&connected), "{connected}");
    let written = expect_can_create_files(&mut first);
    drop(idle);
    check_keys(&mut node.connect(), written);
    node.kill();
    check_restarted(directory.path(), written);
}

/// A node with every kind of listener.
struct NodeWithListeners {
    node: Node,
    socket_path: String,
    tls_port: u16,
    http_port: u16,
    peer_port: u16,
    certificates: Certificates,
    _directory: tempfile::TempDir,
}

impl NodeWithListeners {
    fn start(backend: &str, open_files: Option<u64>) -> NodeWithListeners {
        let (directory, certificates) = (tempfile::tempdir().unwrap(), Certificates::new());
        let socket_path = directory.path().join("socket").display().to_string();
        let (tls_port, http_port, peer_port) = (free_port(), free_port(), free_port());
        let tls_args = certificates.server_args(tls_port);
        let ports = [http_port, peer_port].map(|port| port.to_string());
        let mut args: Vec<&str> = tls_args.iter().map(String::as_str).collect();
        args.extend(BASE_NODE_ARGS);
        args.extend(["--io-backend", backend, "--unixsocket", &socket_path]);
        args.extend(["--http-port", &ports[0], "--peer-port", &ports[1]]);
        let data = directory.path().join("data");
        let node = start_restricted(program(), &data, &args, |command| {
            if let Some(open_files) = open_files {
                set_rlimit(command, libc::RLIMIT_NOFILE, open_files);
            }
        });
        NodeWithListeners {
            node,
            socket_path,
            tls_port,
            http_port,
            peer_port,
            certificates,
            _directory: directory,
        }
    }

    /// Floods each listener with idle connections.
    fn flood(&self) -> (Vec<Vec<TcpStream>>, Vec<UnixStream>) {
        let ports = [
            self.tls_port,
            self.http_port,
            self.node.port,
            self.peer_port,
        ];
        let idle = ports.map(flood).into();
        let connect = |_| UnixStream::connect(&self.socket_path).unwrap();
        let local: Vec<_> = (0..FLOOD_CONNECTIONS).map(connect).collect();
        expect_excess_rejected(&local);
        (idle, local)
    }

    fn expect_no_descriptor_shortage(&self) {
        let output = self.node.output();
        assert!(!output.contains("Too many open files"), "{output}");
    }

    fn health_probe_succeeds(&self) -> bool {
        let mut stream = connect(self.http_port);
        let _ = stream.write_all(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n");
        first_line(stream).contains("200")
    }
}

#[test]
fn floods_on_all_listeners_leave_descriptors_for_files_and_health_probes() {
    for backend in ["auto", "epoll"] {
        let mut listeners = NodeWithListeners::start(backend, Some(OPEN_FILES_LIMIT));
        let mut first = listeners.node.connect();
        let idle = listeners.flood();
        expect_can_create_files(&mut first);
        assert!(listeners.health_probe_succeeds(), "{backend}");
        listeners.expect_no_descriptor_shortage();
        drop(idle);
        let client = listeners.certificates.client_config();
        eventually("a TLS client is served", || {
            TlsConnection::connect(&client, listeners.tls_port)
                .run("PING")
                .as_deref()
                == Some("+PONG")
        });
    }
}

#[test]
fn http_subscribers_and_clients_leave_descriptors_for_health_probes() {
    let listeners = NodeWithListeners::start("auto", Some(OPEN_FILES_LIMIT));
    eventually("the node is ready", || {
        let Ok(mut stream) = TcpStream::connect(("127.0.0.1", listeners.http_port)) else {
            return false;
        };
        let _ = stream.write_all(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\n\r\n");
        first_line(stream).contains("200")
    });
    let subscribe = |_| {
        let mut stream = connect(listeners.http_port);
        let request = b"GET /v1/subscribe?channel=c HTTP/1.1\r\nHost: localhost\r\n\r\n";
        stream.write_all(request).unwrap();
        assert_eq!(first_line(&stream), "HTTP/1.1 200 OK\r\n");
        stream
    };
    let _subscribers: Vec<_> = (0..OPEN_FILES_LIMIT / 8).map(subscribe).collect();
    let _idle = [listeners.tls_port, listeners.node.port].map(flood);
    assert!(listeners.health_probe_succeeds());
}

#[test]
fn waiting_http_requests_leave_connections_for_others_and_for_health_probes() {
    const LONG_REQUESTS_MAX: u64 = OPEN_FILES_LIMIT / 8;
    let long_requests = [
        ("GET /v1/subscribe?channel=c", ""),
        ("GET /v1/changes", ""),
        ("POST /v1/command", r#"["BLPOP","queue",0]"#),
        (
            "POST /v1/command",
            r#"[["PING"],["WITH","DURABILITY","low","BLPOP","queue",0]]"#,
        ),
    ];
    let (directory, port) = (tempfile::tempdir().unwrap(), free_port());
    let args = [
        "--http-port",
        &port.to_string(),
        "--change-feed-size",
        "1mb",
    ];
    let args = [&BASE_NODE_ARGS[..], &args].concat();
    let mut node = start_restricted(program(), directory.path(), &args, |command| {
        set_rlimit(command, libc::RLIMIT_NOFILE, OPEN_FILES_LIMIT);
    });
    let mut admin = node.connect();
    let client = HttpClient::on_port(port).with_header("Content-Type", "application/json");
    let send = |index: u64| {
        let (line, body) = long_requests[index as usize % long_requests.len()];
        let mut stream = client.send(line, body.as_bytes());
        if body.is_empty() {
            assert_eq!(HttpResponse::read_headers(&mut stream).unwrap().status, 200);
        }
        stream
    };
    let long = Vec::from_iter((0..LONG_REQUESTS_MAX).map(send));
    eventually("the commands block", || {
        let info = admin.run("INFO clients").text();
        crate::kit::field(&info, "blocked_clients") == Some(&(long.len() / 2).to_string())
    });
    for (line, body) in long_requests {
        let refused = client.request_with_body(line, body.as_bytes());
        assert_eq!((refused.status, refused.header("retry-after")), (503, "1"));
    }
    assert_eq!(client.request("PUT /v1/keys/k").status, 201);
    assert_eq!(client.request("GET /metrics").status, 200);

    assert_eq!(admin.run("CLIENT PAUSE 600000 WRITE"), ok());
    let mut paused = Vec::new();
    eventually("paused writes take the remaining permits", || {
        paused.push(client.send("PUT /v1/keys/k", b""));
        client.request("GET /v1/keys/k").status == 503
    });
    assert_eq!(client.request("GET /healthz").status, 200);
    assert_eq!(client.probe("/readyz").status, 200);
    drop((long, paused));
    eventually("the permits return", || {
        let mut stream = client.send("GET /v1/changes", b"");
        HttpResponse::read_headers(&mut stream).is_some_and(|head| head.status == 200)
    });
}

#[test]
fn saving_the_cluster_version_is_retried_until_a_descriptor_is_free() {
    let mut cluster = Cluster::on_loopback(3, &[]);
    let peers = cluster.peers(3);
    let args = ["--cluster-peers", &peers];
    cluster.start(0, &args);
    cluster.start(1, &args);
    cluster.start_with_env_var(2, &args, Some(("QUORATE_SPEAKS", "2")));
    cluster.await_writable_voters(3);
    let old = cluster.raft_field(2, "raft_node_id");
    cluster.stop(2);
    let leader = cluster.leader();
    let (follower, mut admin) = (1 - leader, cluster.connect(leader));
    let path = cluster.directory(follower).join("version");
    let is_saved = |version: &str| std::fs::read_to_string(&path).unwrap().trim() == version;
    eventually("version 2 is saved", || is_saved("2"));
    // Writes once, so that the files needed by the next write are already open.
    assert_eq!(admin.run("SET k v"), ok());
    let soft = set_soft_open_files_limit(cluster.process_id(follower), 3);
    let remove = format!("RAFT REMOVEPEER {old}");
    eventually("the old-version node to be removed", || {
        admin.run(&remove) == ok()
    });
    eventually("saving the cluster version to fail", || {
        cluster.output(follower).contains("cannot persist")
    });
    set_soft_open_files_limit(cluster.process_id(follower), soft);
    eventually("the newest version is saved", || {
        is_saved(&NEWEST.to_string())
    });
}

/// The highest descriptor numbers are reserved for files and peer connections. Lowering the limit after startup mimics
/// a process with descriptors that the node does not know about, so that `maxclients` is too high.
#[test]
fn listeners_leave_reserved_descriptors_free_after_the_limit_is_lowered() {
    let mut listeners = NodeWithListeners::start("auto", None);
    let mut first = listeners.node.connect();
    set_soft_open_files_limit(listeners.node.process_id(), OPEN_FILES_LIMIT);
    assert!(maxclients(&mut first) > OPEN_FILES_LIMIT);
    let clients = flood(listeners.node.port);
    expect_excess_rejected(&clients);
    let idle = listeners.flood();
    expect_can_create_files(&mut first);
    listeners.expect_no_descriptor_shortage();
    drop((clients, idle));
    eventually("the health probe to succeed", || {
        listeners.health_probe_succeeds()
    });
}

#[test]
fn peer_and_client_connections_wait_while_a_node_is_out_of_descriptors() {
    // Each core has a pending accept; see below.
    let mut cluster = Cluster::on_loopback(3, &[]).with_cores(&[1]);
    cluster.bootstrap(3);
    let (leader, restarted) = (cluster.leader(), cluster.follower());
    let others = [leader, 3 - leader - restarted];
    let mut client = cluster.connect(leader);
    assert_eq!(client.run("SET before 1"), ok());
    let limits = others.map(|node| set_soft_open_files_limit(cluster.process_id(node), 3));
    cluster.kill(restarted);
    cluster.start(restarted, &[]);
    let mut waiting = Vec::new();
    for node in others {
        // io_uring's pending accept was submitted under the old limit, so the first connection is accepted and then
        // rejected instead of waiting. So open and drop one connection first.
        let open = || cluster.endpoint(node).open(TEST_TIMEOUT).unwrap();
        drop(open());
        waiting.push(open());
        for text in ["cannot accept a peer connection", "connections wait"] {
            eventually(text, || cluster.output(node).contains(text));
        }
    }
    for (node, soft) in others.into_iter().zip(limits) {
        assert!(cluster.is_running(node), "{}", cluster.output(node));
        set_soft_open_files_limit(cluster.process_id(node), soft);
    }
    for connection in &mut waiting {
        assert_eq!(connection.run("PING").text(), "PONG");
    }
    eventually("a write to succeed again", || {
        client.run("SET after 2") == ok()
    });
    cluster.await_writable_voters(3);
    cluster.expect_equal_digests();
}
