//! A stopping node pushes `MOVING` to the clients that have asked for it, and serves them until they leave.
//! `clients/handoff.rs` has the tests with real libraries.
//!
//! The nodes here have the longest `handoff-timeout`, so a handoff that does not end early fails its test by a timeout.

use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use crate::api::http::HttpClient;
use crate::kit::{
    Certificates, Cluster, Connection, Server, TEST_TIMEOUT, TlsConnection, Value, bulk, command,
    eventually, free_port, integer, ok,
};

const LONGEST_HANDOFF: [&str; 2] = ["--handoff-timeout", "60"];

const NOTIFICATIONS_ON: &str = "CLIENT MAINT_NOTIFICATIONS ON moving-endpoint-type internal-ip";

/// Connects with RESP3, enables notifications, and then runs `lines`.
fn connect_with_notifications(cluster: &Cluster, node: usize, lines: &[&str]) -> Connection {
    let mut connection = cluster.endpoint(node).open(TEST_TIMEOUT).unwrap();
    for line in ["HELLO 3", NOTIFICATIONS_ON].iter().chain(lines) {
        let reply = connection.run(line);
        assert!(!reply.is_error(""), "{line}: {reply:?}");
    }
    connection
}

/// Reads a `MOVING` push, and returns its address.
fn read_moving(connection: &mut Connection) -> Value {
    match connection.reply().unwrap() {
        Value::Push(fields) if fields.len() == 4 && fields[0] == bulk("MOVING") => {
            assert!(fields[1].int() > 0 && fields[2].int() > 0, "{fields:?}");
            fields[3].clone()
        }
        other => panic!("not MOVING: {other:?}"),
    }
}

fn expect_close_without_push(connection: &mut Connection) {
    let rest = connection.read_to_end().unwrap();
    assert_eq!(String::from_utf8_lossy(&rest), "");
}

fn start_loaded_cluster(args: &[&str]) -> Cluster {
    let cluster = Cluster::start_three_nodes(&[&LONGEST_HANDOFF, args].concat());
    (0..3).for_each(|node| cluster.await_loaded(node));
    cluster
}

#[test]
fn a_stopping_leader_serves_until_its_notified_clients_have_left() {
    let mut cluster = start_loaded_cluster(&[]);
    let (node, http_port) = (cluster.leader(), free_port());
    cluster.stop(node);
    cluster.start(node, &["--http-port", &http_port.to_string()]);
    let transfer = format!("RAFT TRANSFER {}", cluster.address(node));
    eventually("the node leads", || {
        cluster.try_run(cluster.leader(), &transfer);
        cluster.leader() == node
    });
    let http = HttpClient::in_namespace_of(&cluster.endpoint(node), http_port);
    eventually("the node is ready", || {
        http.request("GET /readyz").status == 200
    });
    let connect = |lines: &[&str]| connect_with_notifications(&cluster, node, lines);
    let mut plain = connect(&[]);
    let mut without_address = connect(&["CLIENT MAINT_NOTIFICATIONS ON moving-endpoint-type none"]);
    let mut in_transaction = connect(&["WATCH k", "MULTI"]);
    let mut blocked = connect(&[]);
    blocked.send(&command(&["BLPOP", "q", "0"])).unwrap();
    // These have not asked, or their library would silently lose their state.
    let mut unnotified = [
        "CLIENT MAINT_NOTIFICATIONS OFF",
        "RESET",
        "HELLO 2",
        "SUBSCRIBE news",
        "SELECT 1",
        "CLIENT DURABILITY all",
        "CLIENT TRACKING ON OPTIN",
    ]
    .map(|line| connect(&[line]));

    cluster.signal(node, libc::SIGTERM);
    let others = [1, 2].map(|step| bulk(cluster.address((node + step) % 3)));
    assert!(others.contains(&read_moving(&mut plain)));
    assert_ne!(cluster.leader(), node);
    assert_eq!(read_moving(&mut without_address), Value::Nil);
    assert!(others.contains(&read_moving(&mut blocked)));
    assert_eq!(http.request("GET /readyz").status, 503);
    assert_eq!(http.request("GET /healthz").status, 200);
    let mut late = cluster.endpoint(node).open(TEST_TIMEOUT).unwrap();
    assert!(late.run("PING").is_error("SHUTDOWN"));
    assert_eq!(late.run("EXISTS q"), integer(0));
    assert_eq!(plain.run("PING").text(), "PONG");
    assert_eq!(plain.run("RPUSH q x"), integer(1));
    assert_eq!(blocked.reply().unwrap().elements()[1], bulk("x"));
    assert_eq!(in_transaction.run("INCR k").text(), "QUEUED");
    // The push may overtake the reply to `EXEC`.
    let both = [in_transaction.run("EXEC"), in_transaction.reply().unwrap()];
    assert!(both.contains(&Value::Array(vec![integer(1)])), "{both:?}");
    assert!(both.iter().any(|one| one.elements()[0] == bulk("MOVING")));
    assert!(others.contains(&read_moving(&mut connect(&[]))));

    drop((plain, without_address, in_transaction, blocked));
    cluster.await_stop(node);
    for connection in &mut unnotified {
        // A tracking client's cache may be flushed during the transfer.
        let rest = connection.read_to_end().unwrap();
        assert!(!String::from_utf8_lossy(&rest).contains("MOVING"));
    }
}

#[test]
fn clients_are_not_sent_to_a_node_that_is_stopping_and_a_second_signal_ends_the_handoff() {
    let mut cluster = start_loaded_cluster(&[]);
    let leader = cluster.leader();
    let [first, second] = [1, 2].map(|step| (leader + step) % 3);
    let mut clients =
        [first, second, leader].map(|node| connect_with_notifications(&cluster, node, &[]));
    cluster.signal(first, libc::SIGINT);
    read_moving(&mut clients[0]);
    let mut operator = connect_with_notifications(&cluster, second, &[]);
    operator.send(&command(&["SHUTDOWN"])).unwrap();
    assert_eq!(read_moving(&mut clients[1]), bulk(cluster.address(leader)));

    // No node is left to take the leader's client.
    cluster.stop(leader);
    expect_close_without_push(&mut clients[2]);
    cluster.stop(first);
    assert_eq!(cluster.try_run(second, "SHUTDOWN NOW"), None);
    cluster.await_stop(second);
    expect_close_without_push(&mut operator);
}

#[test]
fn a_client_that_does_not_move_gets_a_reply_to_every_write_that_has_run() {
    let mut cluster = start_loaded_cluster(&["--handoff-timeout", "1"]);
    let (leader, node) = (cluster.leader(), cluster.follower());
    let mut connection = connect_with_notifications(&cluster, node, &[]);
    let writer = connection.stream().try_clone().unwrap();
    let mut writer = Connection::from_stream(writer, TEST_TIMEOUT).unwrap();
    let writing = std::thread::spawn(move || {
        while writer.send(&command(&["INCR", "n"])).is_ok() {
            std::thread::sleep(Duration::from_millis(1));
        }
    });
    cluster.signal(node, libc::SIGTERM);
    let (mut acknowledged, mut pushes) = (0, 0);
    let end = loop {
        match connection.reply() {
            Ok(Value::Push(_)) => pushes += 1,
            Ok(reply) => acknowledged = reply.int(),
            Err(error) => break error.kind(),
        }
    };
    assert_eq!((end, pushes), (std::io::ErrorKind::UnexpectedEof, 1));
    // This fails if the node has exited meanwhile, which stops the writer too.
    let _ = connection.stream().shutdown(Shutdown::Both);
    writing.join().unwrap();
    cluster.await_stop(node);
    let counter = cluster.connect(leader).run("GET n");
    assert_eq!(counter, bulk(acknowledged.to_string()));
}

#[test]
fn cluster_clients_of_a_redirecting_node_are_not_moved() {
    let mut cluster = start_loaded_cluster(&["--follower-mode", "redirect"]);
    let node = cluster.leader();
    let mut connection = connect_with_notifications(&cluster, node, &[]);
    cluster.stop(node);
    expect_close_without_push(&mut connection);
}

#[test]
fn a_standalone_node_accepts_the_command_and_stops_without_a_handoff() {
    let mut server = Server::with_cores(2, &LONGEST_HANDOFF);
    let mut client = server.client();
    assert!(
        client
            .run(NOTIFICATIONS_ON)
            .is_error("ERR maintenance notifications need RESP3")
    );
    client.run("HELLO 3");
    for wrong in [
        "maybe",
        "ON x",
        "ON moving-endpoint-type x",
        "OFF moving-endpoint-type none",
    ] {
        let reply = client.run(&format!("CLIENT MAINT_NOTIFICATIONS {wrong}"));
        assert!(reply.is_error("ERR syntax error"), "{wrong}: {reply:?}");
    }
    for wrong in ["host", "host:0", "[::1]:6379", ":6379"] {
        let reply = client.run(&format!("CONFIG SET handoff-address {wrong}"));
        assert!(reply.is_error("ERR"), "{wrong}: {reply:?}");
    }
    assert_eq!(client.run(NOTIFICATIONS_ON), ok());
    server.stop(libc::SIGTERM);
    assert_eq!(client.read_to_end(), b"");
}

/// The test's certificate is valid for `localhost`. The ports close first, so that no balancer sends a client back.
#[test]
fn a_tls_client_is_sent_to_the_tls_port_of_a_host_that_the_certificate_names() {
    let certificates = Certificates::new();
    for (host, is_named) in [("localhost", true), ("balancer", false)] {
        let tls_port = free_port();
        let args = certificates.server_args(tls_port);
        let args = args
            .iter()
            .map(String::as_str)
            .chain(["--handoff-timeout", "6"]);
        let mut server = Server::with_cores(4, &Vec::from_iter(args));
        let (mut plain, address) = (server.client(), format!("{host}:{}", server.port()));
        assert_eq!(
            plain.run(&format!("CONFIG SET handoff-address {address}")),
            ok()
        );
        plain.run("HELLO 3");
        assert_eq!(plain.run(NOTIFICATIONS_ON), ok());
        let mut tls = TlsConnection::connect(&certificates.client_config(), tls_port);
        tls.run(&format!("HELLO 3\r\n{NOTIFICATIONS_ON}"));
        while tls.read_line().unwrap() != "+OK" {}

        assert!(server.client().try_send(command(&["SHUTDOWN"])));
        assert_eq!(plain.reply().elements()[3], bulk(address));
        for port in [server.port(), tls_port] {
            let refusal = TcpStream::connect(("127.0.0.1", port)).unwrap_err();
            assert_eq!(refusal.kind(), std::io::ErrorKind::ConnectionRefused);
        }
        assert_eq!(plain.run("INCR n"), integer(1));
        drop(plain);
        let push = Vec::from_iter(std::iter::from_fn(|| tls.read_line()).take(7));
        let expected = is_named.then(|| format!("{host}:{tls_port}"));
        assert_eq!(push.last(), expected.as_ref());
        drop(tls);
        server.expect_stop();
    }
}
