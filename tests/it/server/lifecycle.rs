//! Startup, shutdown, and persistence across restarts.

use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use crate::kit::{
    CORE_COUNTS, SERVER_CORES, Server, TestClient, Value, bulk, command, eventually, integer, ok,
    program,
};

fn populate(server: &Server) {
    let mut client = server.client();
    for number in 0..500 {
        client.send(command(&[
            "SET",
            &format!("string:{number}"),
            &"v".repeat(number),
        ]));
        client.send(command(&[
            "RPUSH",
            &format!("list:{}", number % 20),
            &number.to_string(),
        ]));
        client.send(command(&[
            "SADD",
            &format!("set:{}", number % 20),
            &number.to_string(),
        ]));
        client.send(command(&[
            "HSET",
            &format!("hash:{}", number % 20),
            &number.to_string(),
            "x",
        ]));
        let score = (number * 7 % 13).to_string();
        client.send(command(&[
            "ZADD",
            &format!("zset:{}", number % 20),
            &score,
            &number.to_string(),
        ]));
    }
    client.replies(2500);
    client.run("SELECT 5");
    client.run("SET elsewhere 5");
}

fn dataset_digest(server: &Server) -> Value {
    let value = server.client().run("DEBUG DIGEST");
    assert_eq!(value.text().len(), 40, "{value:?}");
    value
}

#[test]
fn data_survives_a_shutdown_by_sigterm_or_sigint() {
    for cores in CORE_COUNTS {
        let mut server = Server::with_cores(cores, &[]);
        populate(&server);
        let before = dataset_digest(&server);
        for signal in [libc::SIGTERM, libc::SIGINT] {
            server.stop(signal);
            server.launch();
            assert_eq!(dataset_digest(&server), before);
        }
        let mut client = server.client();
        assert_eq!(client.run("DBSIZE"), integer(580));
        assert_eq!(
            client.run("LRANGE list:3 0 1"),
            Value::Array(vec![bulk("3"), bulk("23")])
        );
        client.run("SELECT 5");
        assert_eq!(client.run("GET elsewhere"), bulk("5"));
    }
}

#[test]
fn data_survives_the_shutdown_command() {
    for cores in CORE_COUNTS {
        for word in ["SHUTDOWN", "SHUTDOWN NOSAVE", "SHUTDOWN SAVE"] {
            let mut server = Server::with_cores(cores, &[]);
            populate(&server);
            let before = dataset_digest(&server);
            let mut client = server.client();
            client.send(format!("{word}\r\n"));
            client.expect_close();
            server.expect_stop();
            server.launch();
            assert_eq!(dataset_digest(&server), before);
        }
    }
}

fn writer_key(writer: usize) -> String {
    format!("amid:{writer}")
}

#[test]
fn a_shutdown_under_load_keeps_acknowledged_writes() {
    for cores in CORE_COUNTS {
        let mut server = Server::with_cores(cores, &[]);
        let port = server.port();
        let acknowledged: [AtomicU32; 4] = Default::default();
        std::thread::scope(|scope| {
            for (writer, acknowledged) in acknowledged.iter().enumerate() {
                scope.spawn(move || {
                    let mut client = TestClient::connect(port);
                    loop {
                        let next = acknowledged.load(Ordering::SeqCst).to_string();
                        let sent = client.try_send(command(&["SET", &writer_key(writer), &next]));
                        if !sent || client.try_read_line().as_deref() != Some("+OK") {
                            return;
                        }
                        acknowledged.fetch_add(1, Ordering::SeqCst);
                    }
                });
            }
            eventually("every writer has made progress", || {
                let has_started = |count: &AtomicU32| count.load(Ordering::SeqCst) >= 50;
                acknowledged.iter().all(has_started)
            });
            server.stop(libc::SIGTERM);
        });
        server.launch();
        for (writer, count) in acknowledged.into_iter().enumerate() {
            let count = count.into_inner();
            let value = server.client().call(&["GET", &writer_key(writer)]).text();
            let value: u32 = value.parse().unwrap();
            // The last write may have been applied even though its reply was lost.
            assert!(value + 1 == count || value == count, "{value} of {count}");
        }
    }
}

#[test]
fn idle_and_stalled_clients_do_not_delay_a_shutdown() {
    for cores in CORE_COUNTS {
        let mut server = Server::with_cores(cores, &[]);
        let mut idle: Vec<_> = (0..20).map(|_| server.client()).collect();
        for (number, client) in idle.iter_mut().enumerate() {
            if number % 2 == 0 {
                client.run("PING");
            } else {
                client.send(b"*3\r\n$3\r\nSET\r\n$1\r\n");
            }
        }
        let started = std::time::Instant::now();
        server.stop(libc::SIGTERM);
        assert!(
            started.elapsed() < Duration::from_secs(10),
            "{:?}",
            started.elapsed()
        );
        for client in &mut idle {
            client.expect_close();
        }
    }
}

#[test]
fn data_survives_a_restart_from_a_checkpoint() {
    for cores in CORE_COUNTS {
        let mut server = Server::with_cores(
            cores,
            &["--checkpoint-log-size", "1mb", "--log-segment-size", "1mb"],
        );
        populate(&server);
        let mut client = server.client();
        for round in 0..3 {
            for number in 0..200 {
                let value = vec![b'a' + round; 10_000];
                client.send(command(&[
                    &b"SET"[..],
                    format!("big:{number}").as_bytes(),
                    &value,
                ]));
            }
            client.replies(200);
        }
        eventually("no other checkpoint is in progress", || {
            client.run("SAVE") == ok()
        });
        client.run("SET after checkpoint");
        let before = dataset_digest(&server);
        server.stop(libc::SIGTERM);
        server.launch();
        assert_eq!(dataset_digest(&server), before);
        assert_eq!(server.client().run("GET after"), bulk("checkpoint"));
    }
}

#[test]
fn data_survives_a_restart_with_both_log_backends() {
    for backend in ["segment", "fjall"] {
        for durability in ["low", "medium", "high", "all"] {
            let mut server =
                Server::with_cores(2, &["--log-backend", backend, "--durability", durability]);
            populate(&server);
            let before = dataset_digest(&server);
            server.stop(libc::SIGTERM);
            server.launch();
            assert_eq!(dataset_digest(&server), before, "{backend} {durability}");
        }
    }
}

#[test]
fn data_survives_restarts_with_different_core_counts() {
    let mut server = Server::start(&[]);
    populate(&server);
    let before = dataset_digest(&server);
    for cores in [4, 3, 8, 1] {
        server.stop(libc::SIGTERM);
        server.launch_with_cores(cores);
        assert_eq!(dataset_digest(&server), before, "{cores} cores");
        let mut client = server.client();
        assert_eq!(client.run("DBSIZE"), integer(580));
        assert!(client.run("INCR restarts").int() > 0);
        client.run("DEL restarts");
    }
}

#[test]
fn the_command_line_prints_help_version_and_errors() {
    let run = |args: &[&str]| Command::new(program()).args(args).output().unwrap();
    let help = run(&["--help"]);
    assert!(help.status.success());
    assert!(String::from_utf8_lossy(&help.stdout).contains("--durability"));
    let version = run(&["--version"]);
    assert!(version.status.success());
    assert!(String::from_utf8_lossy(&version.stdout).contains(env!("CARGO_PKG_VERSION")));
    let wrong = run(&["--durabilty", "low"]);
    assert!(!wrong.status.success());
    assert!(String::from_utf8_lossy(&wrong.stderr).contains("durability"));
    let value = run(&["--durability", "tall"]);
    assert!(!value.status.success());
}

#[test]
fn a_configuration_file_is_read() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("quorate.conf");
    std::fs::write(
        &path,
        "# a comment\nmaxclients 77\ntimeout 0\nappendfsync no\n",
    )
    .unwrap();
    // The file is the first argument, as in Redis.
    let server = Server::start_with_config(&path, SERVER_CORES);
    let mut client = server.client();
    assert_eq!(
        client.run("CONFIG GET maxclients"),
        Value::Array(vec![bulk("maxclients"), bulk("77")])
    );
    eventually("the server serves", || {
        client.run("PING") == Value::Simple("PONG".into())
    });
}
