//! `MONITOR` and `SLOWLOG` show every command as the client typed it, and also the commands that scripts call.

use crate::kit::{Server, TestClient, Value, bulk, for_each_core_count, format_reply, ok};

/// The next monitor line, without its timestamp and with `client` instead of the address.
fn next_monitor_line(monitor: &mut TestClient) -> String {
    let line = monitor.reply().text();
    let (source, command) = line.split_once("] ").unwrap();
    let (db, source) = source.split_once('[').unwrap().1.split_once(' ').unwrap();
    let source = if source == "lua" { source } else { "client" };
    format!("{db} {source} {}", command.replace('"', ""))
}

#[test]
fn monitor_shows_a_script_and_then_its_calls() {
    const SCRIPT_BODY: &str = "redis.call('Get',KEYS[1]) redis.call('select',3) redis.call('ping')";
    for cores in [1, 5] {
        let server = Server::with_cores(cores, &["--eventual-databases", "15"]);
        let (mut client, mut monitor) = (server.client(), server.client());
        let sha = client.call(&["SCRIPT", "LOAD", SCRIPT_BODY]).text();
        let library = format!(
            "#!lua name=l\nredis.register_function{{function_name='f', flags={{'no-writes'}}, \
             callback=function(KEYS) {SCRIPT_BODY} end}}"
        );
        assert_eq!(client.call(&["FUNCTION", "LOAD", &library]), bulk("l"));
        assert_eq!(monitor.run("MONITOR"), ok());
        for (name, script) in [
            ("EVAL", SCRIPT_BODY),
            ("eval_ro", SCRIPT_BODY),
            ("EvalSha", &sha),
            ("EVALSHA_RO", &sha),
            ("FCALL", "f"),
            ("FCALL_RO", "F"),
        ] {
            assert_eq!(client.call(&[name, script, "1", "k"]), Value::Nil);
            let first = format!("0 client {name} {script} 1 k");
            for line in [&first[..], "0 lua Get k", "3 lua select 3", "3 lua ping"] {
                assert_eq!(next_monitor_line(&mut monitor), line);
            }
        }
        assert_eq!(client.run("SELECT 15"), ok());
        assert_eq!(next_monitor_line(&mut monitor), "15 client SELECT 15");
        for key in ["a", "b", "c", "d"] {
            let script = "redis.call('incr',KEYS[1])";
            assert_eq!(client.call(&["EVAL", script, "1", key]), Value::Nil);
            assert_eq!(
                next_monitor_line(&mut monitor),
                format!("15 client EVAL {script} 1 {key}")
            );
            assert_eq!(
                next_monitor_line(&mut monitor),
                format!("15 lua incr {key}")
            );
        }
    }
}

/// Unlike in Redis, the commands that a script calls appear when its log entry is applied, and so after the commands
/// that were queued or pipelined with the script.
#[test]
fn monitor_shows_the_calls_of_a_queued_script_after_exec() {
    for_each_core_count(|server| {
        let (mut client, mut monitor) = (server.client(), server.client());
        assert_eq!(monitor.run("MONITOR"), ok());
        for line in ["MULTI", "EVAL redis.call('incr','n') 0", "EXEC"] {
            client.run(line);
        }
        let lines = [(); 4].map(|()| next_monitor_line(&mut monitor));
        assert_eq!(lines[1], "0 client EVAL redis.call('incr','n') 0");
        assert_eq!(lines[2..], ["0 client EXEC", "0 lua incr n"]);
    });
}

#[test]
fn slowlog_at_threshold_0_has_every_command_as_typed() {
    #[rustfmt::skip]
    const REQUESTS: &[&str] = &[
        "SET a 1", "set b 2", "SeT c 3", "GET a", "gEt b", "Get c", "MGET a b c", "MSet a 1 b 2", "DBSIZE",
        "dbsize", "PING", "INCR a", "LPUSH a wrong", "BLPOP list 0.01", "Object Encoding a", "PUBLISH c m",
        "WATCH a", "UNWATCH", "MULTI", "DISCARD", "FLUSHDB", "SELECT 15", "SET a 1", "Set b 2", "GET c",
        "MGET a b c", "DBSIZE", "SELECT 0",
    ];
    for cores in [1, 5] {
        let settings = [
            "--eventual-databases",
            "15",
            "--slowlog-log-slower-than",
            "0",
        ];
        let server = Server::with_cores(cores, &settings);
        let mut client = server.client();
        assert_eq!(client.run("CLIENT SETNAME me"), ok());
        assert_eq!(client.run("SLOWLOG RESET"), ok());
        let mut expected: Vec<String> = vec!["[SLOWLOG RESET]".into()];
        for line in REQUESTS {
            client.run(line);
            expected.push(format!("[{line}]"));
        }
        // As in Redis, `EXEC` has no slow log entry. A script's entry follows those of the commands that it calls.
        let script = "EVAL redis.call('Incr','n');redis.call('ping') 0";
        for line in ["MULTI", "hSetNX h f v", script, "EXEC"] {
            client.run(line);
        }
        let queued = ["MULTI", "hSetNX h f v", "Incr n", "ping", script];
        expected.extend(queued.map(|line| format!("[{line}]")));
        let entries = client.run("SLOWLOG GET 100");
        let entries: Vec<&[Value]> = entries
            .elements()
            .iter()
            .rev()
            .map(Value::elements)
            .collect();
        let found: Vec<String> = entries
            .iter()
            .map(|entry| format_reply(&entry[3]))
            .collect();
        assert_eq!(found, expected, "{cores} cores");
        for entry in entries {
            assert!(entry[4].text().starts_with("127.0.0.1:"), "{entry:?}");
            assert_eq!(entry[5], bulk("me"));
        }
    }
}

#[test]
fn the_slowlog_is_ordered_and_bounded_across_cores() {
    for_each_core_count(|server| {
        let mut clients = [(); 8].map(|()| server.client());
        let settings = "CONFIG SET slowlog-log-slower-than 0 slowlog-max-len 20";
        assert_eq!(clients[0].run(settings), ok());
        for number in 0..100 {
            // Spread the commands unevenly over the connections.
            clients[number * number % 7].run(&format!("ECHO {number}"));
        }
        let entries = clients[7].run("SLOWLOG GET -1");
        let found: Vec<String> = entries
            .elements()
            .iter()
            .map(|entry| format_reply(&entry.elements()[3]))
            .collect();
        let expected: Vec<String> = (80..100)
            .rev()
            .map(|number| format!("[ECHO {number}]"))
            .collect();
        assert_eq!(found, expected);
        assert_eq!(clients[7].run("SLOWLOG LEN").int(), 20);
    });
}
