//! Long scripts: `-BUSY`, `SCRIPT KILL`, `FUNCTION KILL`, and scripts that write late.

use std::time::{Duration, Instant};

use crate::kit::{
    CORE_COUNTS, Cluster, Connection, Server, TEST_TIMEOUT, Value, bulk, command, eventually,
    integer, ok,
};

/// With this work limit, an endless script outlasts any test.
const ARGS: [&str; 4] = [
    "--busy-reply-threshold",
    "20",
    "--script-max-work",
    "1000000000000",
];

const ENDLESS: &str = "while true do redis.call('get', KEYS[1]) end";

/// Lua code that takes more work than a script may spend before its first write without being run twice.
const LONG_LOOP: &str = "for i = 1, 50000000 do end";

fn connect(server: &Server) -> Connection {
    Connection::open(server.port(), TEST_TIMEOUT).unwrap()
}

fn start(connection: &mut Connection, words: &[&str]) {
    connection.send(&command(words)).unwrap();
}

/// Sends a `KILL` command until it gets another reply than `-NOTBUSY`, and returns that. A request that arrives just
/// as the script starts may get its reply only when the script ends, so each attempt has its own connection.
fn kill(connect: impl Fn() -> Connection, line: &str) -> Value {
    let (mut attempts, mut last_attempt, mut outcome) = (Vec::new(), Instant::now(), None);
    eventually("the script runs", || {
        if attempts.is_empty() || last_attempt.elapsed() > Duration::from_millis(500) {
            let mut attempt = connect();
            start(&mut attempt, &Vec::from_iter(line.split(' ')));
            attempts.push(attempt);
            last_attempt = Instant::now();
        }
        let answered = attempts.extract_if(.., |attempt| !attempt.is_quiet());
        let replies: Vec<_> = answered
            .map(|mut attempt| attempt.reply().unwrap())
            .collect();
        outcome = replies.into_iter().find(|reply| !reply.is_error("NOTBUSY"));
        outcome.is_some()
    });
    if outcome == Some(ok()) {
        // No attempt is left to kill the next script.
        attempts
            .iter_mut()
            .for_each(|attempt| drop(attempt.reply()));
    }
    outcome.unwrap()
}

fn expect_killed(connection: &mut Connection) {
    let reply = connection.reply().unwrap();
    assert!(reply.is_error("ERR Script killed"), "{reply:?}");
}

#[test]
fn a_script_that_has_not_written_is_killed_and_does_not_run_again_at_a_restart() {
    for cores in CORE_COUNTS {
        let mut server = Server::with_cores(cores, &ARGS);
        let (mut runner, mut other) = (connect(&server), connect(&server));
        let library =
            format!("#!lua name=l\nredis.register_function('f', function(KEYS) {ENDLESS} end)");
        assert_eq!(
            runner.call(&["FUNCTION", "LOAD", &library]).unwrap(),
            bulk("l")
        );
        for (name, body, killer, wrong_killer) in [
            ("EVAL", ENDLESS, "SCRIPT KILL", "FUNCTION KILL"),
            ("EVAL_RO", ENDLESS, "SCRIPT KILL", "FUNCTION KILL"),
            ("FCALL", "f", "FUNCTION KILL", "SCRIPT KILL"),
        ] {
            start(&mut runner, &[name, body, "1", "k"]);
            assert!(
                kill(|| connect(&server), wrong_killer).is_error("BUSY"),
                "{name}"
            );
            eventually("others are refused", || other.run("PING").is_error("BUSY"));
            assert!(other.run("SET k v").is_error("BUSY"));
            assert!(!connect(&server).run("HELLO 2").is_error(""));
            assert_eq!(other.run(killer), ok());
            expect_killed(&mut runner);
            assert_eq!(other.run("GET k"), Value::Nil);
        }
        assert_eq!(other.run("SET after 1"), ok());
        server.stop(libc::SIGTERM);
        server.launch();
        assert_eq!(connect(&server).run("GET after"), bulk("1"));
    }
}

#[test]
fn a_script_is_killed_from_any_member_and_the_replicas_agree() {
    let cluster = Cluster::start_three_nodes(&ARGS);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    for (runs_on, killed_from) in [
        (leader, leader),
        (leader, follower),
        (follower, follower),
        (follower, leader),
    ] {
        let (mut runner, mut other) = (cluster.connect(runs_on), cluster.connect(killed_from));
        start(&mut runner, &["EVAL", ENDLESS, "1", "k"]);
        assert_eq!(
            kill(
                || cluster.endpoint(killed_from).open(TEST_TIMEOUT).unwrap(),
                "SCRIPT KILL"
            ),
            ok()
        );
        expect_killed(&mut runner);
        eventually("writes are served", || other.run("SET k v") == ok());
    }
    let late = format!("{LONG_LOOP} return redis.call('incr', KEYS[1])");
    for (node, count) in [(leader, 1), (follower, 2)] {
        let mut reply = Value::Nil;
        eventually("the script is accepted", || {
            reply = cluster
                .connect(node)
                .call(&["EVAL", &late, "1", "n"])
                .unwrap();
            !reply.is_error("BUSY")
        });
        assert_eq!(reply, integer(count));
    }
    eventually("the script has ended everywhere", || {
        (0..3).all(|node| cluster.connect(node).run("GET n") == bulk("2"))
    });
    cluster.expect_equal_digests();
}

#[test]
fn a_script_that_writes_late_writes_once_and_before_the_rest_of_its_pipeline() {
    for cores in CORE_COUNTS {
        let mut server = Server::with_cores(cores, &[]);
        let mut client = connect(&server);
        let late = format!("{LONG_LOOP} return redis.call('rpush', KEYS[1], 'script')");
        let requests = [
            command(&["EVAL", &late, "1", "l"]),
            command(&["RPUSH", "l", "next"]),
        ];
        client.send(&requests.concat()).unwrap();
        assert_eq!(
            [client.reply().unwrap(), client.reply().unwrap()],
            [integer(1), integer(2)]
        );
        server.stop(libc::SIGTERM);
        server.launch();
        server
            .client()
            .expect(&[("LRANGE l 0 -1", "[script next]")]);
    }
}

#[test]
fn a_script_that_has_written_ends_only_at_the_work_limit_and_is_then_refused() {
    let server = Server::start(&["--busy-reply-threshold", "20"]);
    let (mut runner, mut other) = (connect(&server), connect(&server));
    let script = "redis.call('incr', KEYS[1]) while true do end";
    let (mut work, mut was_unkillable) = (1_000_000_000_u64, false);
    // Only a script that has run for a second is refused, and the work that takes depends on the machine.
    eventually("the script is refused", || {
        assert_eq!(
            runner.run(&format!("CONFIG SET script-max-work {work}")),
            ok()
        );
        work *= 2;
        for _ in 0..2 {
            start(&mut runner, &["EVAL", script, "1", "n"]);
            while runner.is_quiet() {
                std::thread::sleep(Duration::from_millis(50));
                let reply = other.run("SCRIPT KILL");
                was_unkillable |= reply.is_error("UNKILLABLE");
                assert!(
                    reply.is_error("UNKILLABLE") || reply.is_error("NOTBUSY"),
                    "{reply:?}"
                );
            }
            let error = runner.reply().unwrap().text();
            assert!(error.contains("script-max-work"), "{error}");
            if error.contains("is refused") {
                return was_unkillable;
            }
        }
        false
    });
    assert_eq!(other.run("GET n"), Value::Nil);
}

#[test]
fn an_endless_script_without_effect_does_not_keep_a_node_from_stopping() {
    let library = format!(
        "#!lua name=l\nredis.register_function{{function_name='f', flags={{'no-writes'}}, \
         callback=function(KEYS) {ENDLESS} end}}"
    );
    let eventual = ["--eventual-databases", "14"];
    for (cores, db, name, body, stop) in [
        (1, 0, "EVAL_RO", ENDLESS, Ok(libc::SIGTERM)),
        (4, 0, "FCALL_RO", "f", Ok(libc::SIGINT)),
        (1, 14, "EVAL_RO", ENDLESS, Ok(libc::SIGTERM)),
        (4, 14, "EVAL", ENDLESS, Ok(libc::SIGTERM)),
        (1, 0, "EVAL", ENDLESS, Err("SHUTDOWN")),
        (4, 0, "EVAL_RO", ENDLESS, Err("SHUTDOWN SAVE")),
    ] {
        let mut server = Server::with_cores(cores, &[&ARGS[..], &eventual].concat());
        let mut runner = connect(&server);
        assert_eq!(runner.run("SET k v"), ok());
        runner.call(&["FUNCTION", "LOAD", &library]).unwrap();
        assert_eq!(runner.run(&format!("SELECT {db}")), ok());
        // The second script must not hold up the shutdown either.
        let scripts = command(&[name, body, "1", "k"]).repeat(1 + usize::from(stop.is_ok()));
        runner.send(&scripts).unwrap();
        eventually("the script runs", || {
            server.output().contains("slow script")
        });
        let mut operator = connect(&server);
        match stop {
            Ok(signal) => server.stop(signal),
            Err(line) => {
                start(&mut operator, &Vec::from_iter(line.split(' ')));
                server.expect_stop();
            }
        }
        expect_killed(&mut runner);
        server.launch();
        assert_eq!(connect(&server).run("GET k"), bulk("v"));
    }
}
