//! Blocking commands that end without data: by timeout, `CLIENT UNBLOCK`, disconnect or shutdown. A waiter is a blocked
//! client.

use std::time::{Duration, Instant};

use crate::kit::{Server, Value, bulk, error, eventually, for_each_core_count, integer, ok};

use super::{await_blocked, blocked_client, clients_stat, pop_reply};

#[test]
fn blocking_commands_return_nil_on_timeout() {
    for_each_core_count(|server| {
        let mut control = server.client();
        for (request, ms) in [
            ("BLPOP a b c d 0.05", 50),
            ("BRPOPLPUSH a b 0.0001", 0),
            ("BLMOVE a b LEFT LEFT 0.002", 2),
            ("BLMPOP 0.01 2 a b LEFT", 10),
            ("BZPOPMAX a 0.003", 3),
            ("BZMPOP 0.01 1 a MIN", 10),
        ] {
            let started = Instant::now();
            assert_eq!(control.run(request), Value::Nil, "{request}");
            assert!(started.elapsed() >= Duration::from_millis(ms), "{request}");
        }
        // The shortest timeout fires first, regardless of arrival order; the other client stays blocked.
        let mut long = blocked_client(&server, &mut control, "BLPOP a 600", 1);
        let mut short = blocked_client(&server, &mut control, "BLPOP a 1", 2);
        assert_eq!(clients_stat(&mut control, "clients_in_timeout_table"), 2);
        assert_eq!(short.reply(), Value::Nil);
        assert_eq!(clients_stat(&mut control, "blocked_clients"), 1);
        control.run("LPUSH a 1");
        assert_eq!(long.reply(), pop_reply(&["a", "1"]));
        assert_eq!(clients_stat(&mut control, "clients_in_timeout_table"), 0);
        // RESP3 has a single null type.
        control.run("HELLO 3");
        control.send("BLPOP a 0.001\r\n");
        assert_eq!(control.try_read_line().as_deref(), Some("_"));
    });
}

#[test]
fn client_unblock_ends_a_blocking_command_with_nil_or_an_error() {
    for_each_core_count(|server| {
        let mut control = server.client();
        let mut client = server.client();
        let id = client.run("CLIENT ID").int();
        for (mode, reply) in [
            ("", Value::Nil),
            (" TIMEOUT", Value::Nil),
            (
                " ERROR",
                error("UNBLOCKED client unblocked via CLIENT UNBLOCK"),
            ),
        ] {
            let unblock = format!("CLIENT UNBLOCK {id}{mode}");
            assert_eq!(
                control.run(&unblock),
                integer(0),
                "the client is not blocked yet"
            );
            client.send("BLPOP a b c 0\r\n");
            await_blocked(&mut control, 1);
            let line = control.run(&format!("CLIENT LIST ID {id}")).text();
            assert!(
                line.contains(" flags=b ") && line.contains(" cmd=blpop "),
                "{line}"
            );
            assert_eq!(control.run(&unblock), integer(1));
            assert_eq!(client.reply(), reply);
            assert_eq!(control.run(&unblock), integer(0));
        }
        assert_eq!(control.run("LPUSH b 1"), integer(1));
        assert_eq!(
            control.run("LLEN b"),
            integer(1),
            "no client popped the element"
        );
    });
}

#[test]
fn a_client_that_closes_before_it_blocks_is_freed_with_the_rest_of_its_pipeline() {
    for_each_core_count(|server| {
        let mut control = server.client();
        control.run("XGROUP CREATE s g $ MKSTREAM");
        for line in [
            "BLPOP q 0",
            "BLMOVE q other LEFT LEFT 0",
            "XREADGROUP GROUP g c BLOCK 0 STREAMS s >",
        ] {
            let mut gone = server.client();
            gone.send(format!("{line}\r\nINCR never\r\n"));
            gone.shutdown_write();
            gone.expect_close();
        }
        await_blocked(&mut control, 0);
        assert_eq!(control.run("EXISTS never"), integer(0));
    });
}

#[test]
fn a_disconnected_or_killed_waiter_is_not_served() {
    for_each_core_count(|server| {
        let mut control = server.client();
        let mut disconnected = blocked_client(&server, &mut control, "BLPOP a q 0", 1);
        let mut killed = server.client();
        let id = killed.run("CLIENT ID").int();
        killed.send("BLPOP q 0\r\nLPUSH never 1\r\n");
        await_blocked(&mut control, 2);
        let mut half_closed = blocked_client(&server, &mut control, "BLPOP q b 0", 3);
        let mut connected = blocked_client(&server, &mut control, "BLPOP q 0", 4);
        // A half-closed connection counts as disconnected.
        half_closed.shutdown_write();
        half_closed.expect_close();
        await_blocked(&mut control, 3);
        disconnected.send("PING\r\n");
        drop(disconnected);
        await_blocked(&mut control, 2);
        assert_eq!(control.run(&format!("CLIENT KILL ID {id}")), integer(1));
        assert_eq!(control.run("RPUSH q 1"), integer(1));
        assert_eq!(connected.reply(), pop_reply(&["q", "1"]));
        killed.expect_close();
        assert_eq!(control.run("EXISTS q never"), integer(0));
        assert_eq!(clients_stat(&mut control, "total_blocking_keys"), 0);
        // A client that half-closes after its request still gets an available element.
        control.run("RPUSH q 2");
        let mut brief = server.client();
        brief.send("BLPOP q 0\r\n");
        brief.shutdown_write();
        assert_eq!(brief.reply(), pop_reply(&["q", "2"]));
        brief.expect_close();
    });
}

#[test]
fn blocking_commands_do_not_block_in_a_transaction() {
    for_each_core_count(|server| {
        let mut client = server.client();
        client.run("MULTI");
        for line in [
            "BLPOP a b 0",
            "BLMOVE a b LEFT LEFT 0",
            "BZPOPMIN a 0",
            "RPUSH a x y",
            "BLPOP b a 0",
            "BRPOPLPUSH a b 0",
            "BLMPOP 0 2 a b LEFT",
        ] {
            assert_eq!(client.run(line), Value::Simple("QUEUED".into()));
        }
        let replies = vec![
            Value::Nil,
            Value::Nil,
            Value::Nil,
            integer(2),
            pop_reply(&["a", "x"]),
            bulk("y"),
            Value::Array(vec![bulk("b"), pop_reply(&["y"])]),
        ];
        assert_eq!(client.run("EXEC"), Value::Array(replies));
    });
}

/// During `CLIENT PAUSE` no waiter is served, but timeouts still fire.
#[test]
fn client_pause_keeps_waiters_blocked() {
    for_each_core_count(|server| {
        let mut control = server.client();
        let mut brief = blocked_client(&server, &mut control, "BLPOP q 1", 1);
        let mut waiter = blocked_client(&server, &mut control, "BLPOP q 0", 2);
        assert_eq!(control.run("CLIENT PAUSE 600000 WRITE"), ok());
        let mut pusher = server.client();
        pusher.send("LPUSH q 1\r\n");
        await_blocked(&mut control, 3);
        assert_eq!(brief.reply(), Value::Nil);
        assert_eq!(control.run("LLEN q"), integer(0));
        assert_eq!(control.run("CLIENT UNPAUSE"), ok());
        assert_eq!(waiter.reply(), pop_reply(&["q", "1"]));
        assert_eq!(pusher.reply(), integer(1));
    });
}

#[test]
fn client_reply_off_suppresses_replies_of_blocking_commands() {
    for_each_core_count(|server| {
        let mut control = server.client();
        let mut client = server.client();
        client.send(
            "CLIENT REPLY OFF\r\nBLPOP q 0\r\nBLPOP q 0.001\r\nINCR n\r\nCLIENT REPLY ON\r\n",
        );
        await_blocked(&mut control, 1);
        control.run("LPUSH q 1");
        assert_eq!(client.reply(), ok());
        assert_eq!(control.run("GET n"), bulk("1"));
        assert_eq!(control.run("LLEN q"), integer(0));
    });
}

#[test]
fn shutdown_does_not_wait_for_blocked_clients() {
    for cores in [1, 3] {
        let mut server = Server::with_cores(cores, &["--core-list", ""]);
        let mut control = server.client();
        let mut waiters: Vec<_> = (0..10)
            .map(|n| blocked_client(&server, &mut control, &format!("BLPOP q{n} all 0"), n + 1))
            .collect();
        let started = Instant::now();
        server.stop(libc::SIGTERM);
        assert!(started.elapsed() < Duration::from_secs(30));
        waiters.iter_mut().for_each(|client| client.expect_close());
        // Blocked clients are not recorded in the Raft log, so after a restart nothing consumes the element.
        server.launch();
        let mut control = server.client();
        assert_eq!(control.run("RPUSH all 1"), integer(1));
        assert_eq!(control.run("LLEN all"), integer(1));
    }
}

#[test]
fn commandstats_counts_a_blocked_command_once() {
    for_each_core_count(|server| {
        let mut control = server.client();
        let mut served = blocked_client(&server, &mut control, "BLPOP q 0", 1);
        control.run("LPUSH q 1");
        served.reply();
        served.run("BLPOP q 0.001");
        served.run("BLPOP q 0.001");
        eventually("commandstats to show three BLPOP calls", || {
            let stats = control.run("INFO commandstats").text();
            let line = stats
                .lines()
                .find(|line| line.starts_with("cmdstat_blpop:"));
            line.is_some_and(|line| line.starts_with("cmdstat_blpop:calls=3,"))
        });
    });
}
