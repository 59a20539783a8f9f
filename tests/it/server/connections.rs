//! Client connections: limits, timeouts, cleanup and the CLIENT command.

use std::time::{Duration, Instant};

use crate::kit::for_each_core_count;
use crate::kit::{Server, TestClient, Value, bulk, command, error, eventually, field, integer, ok};

fn pong() -> Value {
    Value::Simple("PONG".into())
}

/// The number of file descriptors that the server has open.
fn descriptor_count(server: &Server) -> usize {
    std::fs::read_dir(format!("/proc/{}/fd", server.pid()))
        .unwrap()
        .count()
}

fn connected_client_count(client: &mut TestClient) -> u64 {
    let info = client.run("INFO clients").text();
    let count = field(&info, "connected_clients");
    count.expect("connected_clients").parse().unwrap()
}

#[test]
fn closed_connections_leak_no_descriptors() {
    for_each_core_count(|server| {
        let mut client = server.client();
        client.run("PING");
        let before = descriptor_count(&server);
        for round in 0..20 {
            let mut clients: Vec<TestClient> = (0..100).map(|_| server.client()).collect();
            for (number, client) in clients.iter_mut().enumerate() {
                match (round + number) % 5 {
                    0 => drop(client.run("PING")),
                    // This client will disconnect in the middle of a request.
                    1 => client.send(b"*3\r\n$3\r\nSET\r\n$1\r\nk"),
                    // This client will disconnect with unread replies.
                    2 => client.send(command(&["INFO"])),
                    3 => client.send(command(&["SET", "k", "v"])),
                    _ => {}
                }
            }
        }
        eventually("the clients' descriptors are closed", || {
            descriptor_count(&server) <= before
        });
        eventually("closed clients are no longer counted", || {
            connected_client_count(&mut client) == 1
        });
        let listed = client.run("CLIENT LIST").text();
        assert_eq!(listed.lines().count(), 1, "{listed}");
    });
}

#[test]
fn a_thousand_concurrent_clients_are_served() {
    for_each_core_count(|server| {
        let mut clients: Vec<TestClient> = (0..1000).map(|_| server.client()).collect();
        for (number, client) in clients.iter_mut().enumerate() {
            client.send(command(&[
                "SET",
                &format!("many:{number}"),
                &number.to_string(),
            ]));
        }
        for client in &mut clients {
            assert_eq!(client.reply(), ok());
        }
        assert_eq!(connected_client_count(&mut clients[0]), 1000);
        for (number, client) in clients.iter_mut().enumerate() {
            let read = client.run(&format!("GET many:{}", 999 - number));
            assert_eq!(read, bulk((999 - number).to_string()));
        }
    });
}

#[test]
fn connections_above_maxclients_are_rejected() {
    for_each_core_count(|server| {
        let mut clients: Vec<TestClient> = (0..10).map(|_| server.client()).collect();
        for client in &mut clients {
            assert_eq!(client.run("PING"), pong());
        }
        assert_eq!(clients[0].run("CONFIG SET maxclients 10"), ok());
        for _ in 0..5 {
            let mut refused = server.client();
            assert_eq!(refused.reply(), error("ERR max number of clients reached"));
            refused.expect_close();
        }
        assert_eq!(clients[9].run("PING"), pong());
        clients.truncate(8);
        eventually("a new client is accepted", || {
            let mut client = server.client();
            client.try_send(b"PING\r\n") && client.try_read_line().as_deref() == Some("+PONG")
        });
    });
}

#[test]
fn idle_clients_are_closed_after_the_timeout() {
    for_each_core_count(|server| {
        let mut client = server.client();
        let mut silent = server.client();
        let mut midway = server.client();
        silent.run("PING");
        midway.send(b"*2\r\n$3\r\n");
        assert_eq!(client.run("CONFIG SET timeout 1"), ok());
        let started = Instant::now();
        let mut sent_at = started;
        while started.elapsed() < Duration::from_millis(2500) {
            let before = std::mem::replace(&mut sent_at, Instant::now());
            let answered =
                client.try_send(b"PING\r\n") && client.try_read_line().as_deref() == Some("+PONG");
            if !answered {
                // The machine stalled for longer than the timeout, so this client was idle too.
                let idle = before.elapsed();
                assert!(idle >= Duration::from_secs(1), "closed after {idle:?}");
                client = server.client();
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        silent.expect_close();
        midway.expect_close();
        assert!(started.elapsed() < Duration::from_secs(10));
    });
}

#[test]
fn a_client_that_never_reads_is_closed_at_its_output_buffer_limit() {
    for_each_core_count(|server| {
        let mut client = server.client();
        assert_eq!(
            client.run("CONFIG SET client-output-buffer-limit normal_is_missing"),
            {
                let again = client.run("CONFIG SET client-output-buffer-limit normal_is_missing");
                assert!(matches!(again, Value::Error(_)));
                again
            }
        );
        let limit = "normal 2097152 0 0";
        assert_eq!(
            client.call(&["CONFIG", "SET", "client-output-buffer-limit", limit]),
            ok()
        );
        let value = vec![b'v'; 1 << 20];
        client.call(&[&b"SET"[..], b"large", &value]);
        let mut non_reader = server.client();
        for _ in 0..64 {
            if !non_reader.try_send(command(&["GET", "large"])) {
                break;
            }
        }
        eventually("the non-reading client is closed", || {
            connected_client_count(&mut client) == 1
        });
        assert!(non_reader.read_to_end().len() < 64 << 20);
        assert!(server.output().contains("client-output-buffer-limit"));
        assert_eq!(client.run("PING"), pong());
    });
}

#[test]
fn a_client_that_never_reads_has_bounded_buffers() {
    let server = Server::start(&[]);
    let mut client = server.client();
    let value = vec![b'v'; 1 << 20];
    client.call(&[&b"SET"[..], b"large", &value]);
    let mut non_reader = server.client();
    for _ in 0..2000 {
        non_reader.send(command(&["GET", "large"]));
    }
    for _ in 0..20 {
        std::thread::sleep(Duration::from_millis(20));
        let rss = client.rss_bytes();
        assert!(rss < 300 << 20, "{rss}");
    }
}

#[test]
fn client_list_shows_ids_names_and_session_state() {
    for_each_core_count(|server| {
        let mut first = server.client();
        let mut second = server.client();
        let ids = [first.run("CLIENT ID").int(), second.run("CLIENT ID").int()];
        assert!(ids[0] != ids[1] && ids[0] > 0 && ids[1] > 0);
        assert_eq!(first.run("CLIENT GETNAME"), Value::Nil);
        assert_eq!(first.run("CLIENT SETNAME one"), ok());
        assert_eq!(first.run("CLIENT SETINFO LIB-NAME mine"), ok());
        assert_eq!(first.run("CLIENT SETINFO LIB-VER 1.2"), ok());
        second.run("SELECT 3");
        second.run("MULTI");
        second.run("PING");
        let list = first.run("CLIENT LIST").text();
        assert_eq!(list.lines().count(), 2);
        let line = list
            .lines()
            .find(|line| line.contains(" name=one "))
            .expect("the first client is listed");
        assert!(line.contains("lib-name=mine lib-ver=1.2"), "{line}");
        assert!(line.contains("cmd=client|list"), "{line}");
        let other = list
            .lines()
            .find(|line| line.starts_with(&format!("id={} ", ids[1])))
            .expect("the second client is listed");
        assert!(
            other.contains(" db=3 ") && other.contains(" multi=1 "),
            "{other}"
        );
        assert!(
            first
                .run("CLIENT INFO")
                .text()
                .starts_with(&format!("id={} ", ids[0]))
        );
        let by_id = first
            .call(&["CLIENT", "LIST", "ID", &ids[1].to_string()])
            .text();
        assert_eq!(by_id.lines().count(), 1);
        assert!(matches!(
            first.call(&["CLIENT", "SETNAME", "a b"]),
            Value::Error(_)
        ));
        assert_eq!(second.run("RESET"), Value::Simple("RESET".into()));
        assert_eq!(second.run("EXEC"), error("ERR EXEC without MULTI"));
    });
}

#[test]
fn client_kill_works_by_id_address_and_type() {
    for_each_core_count(|server| {
        let mut killer = server.client();
        let mut victims: Vec<TestClient> = (0..4).map(|_| server.client()).collect();
        let ids: Vec<i64> = victims
            .iter_mut()
            .map(|client| client.run("CLIENT ID").int())
            .collect();
        assert_eq!(
            killer.call(&["CLIENT", "KILL", "ID", &ids[0].to_string()]),
            integer(1)
        );
        victims[0].expect_close();
        assert_eq!(
            killer.call(&["CLIENT", "KILL", "ID", &ids[0].to_string()]),
            integer(0)
        );
        let line = killer
            .call(&["CLIENT", "LIST", "ID", &ids[1].to_string()])
            .text();
        let address = line
            .split(' ')
            .find_map(|field| field.strip_prefix("addr="))
            .unwrap();
        assert_eq!(killer.call(&["CLIENT", "KILL", address]), ok());
        victims[1].expect_close();
        assert_eq!(
            killer.call(&["CLIENT", "KILL", "127.0.0.1:1"]),
            error("ERR No such client")
        );
        assert_eq!(killer.run("CLIENT KILL TYPE normal"), integer(2));
        victims[2].expect_close();
        victims[3].expect_close();
        assert_eq!(killer.run("PING"), pong());
        let own_id = killer.run("CLIENT ID").int().to_string();
        assert_eq!(
            killer.call(&["CLIENT", "KILL", "ID", &own_id, "SKIPME", "yes"]),
            integer(0)
        );
        assert_eq!(
            killer.call(&["CLIENT", "KILL", "ID", &own_id, "SKIPME", "no"]),
            integer(1)
        );
        killer.expect_close();
        eventually("closed clients are no longer counted", || {
            connected_client_count(&mut server.client()) == 1
        });
    });
}

#[test]
fn client_reply_skip_and_off_suppress_replies() {
    for_each_core_count(|server| {
        let mut client = server.client();
        client.send(command(&["CLIENT", "REPLY", "SKIP"]));
        client.send(command(&["SET", "a", "1"]));
        client.send(command(&["GET", "a"]));
        assert_eq!(client.reply(), bulk("1"));
        client.send(command(&["CLIENT", "REPLY", "OFF"]));
        for number in 0..100 {
            client.send(command(&["SET", &format!("off:{number}"), "x"]));
            client.send(command(&["GET", &format!("off:{number}")]));
        }
        client.send(command(&["NOSUCH"]));
        assert!(client.is_silent_for(Duration::from_millis(200)));
        client.send(command(&["CLIENT", "REPLY", "ON"]));
        assert_eq!(client.reply(), ok());
        assert_eq!(client.run("DBSIZE"), integer(101));
    });
}
