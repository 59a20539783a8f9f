//! `CLIENT PAUSE`, `SHUTDOWN` and the save commands.

use std::time::Duration;

use crate::kit::{
    Server, TestClient, Value, bulk, error, eventually, field, for_each_core_count, integer, ok,
};

/// A timeout for pauses that the test ends with `CLIENT UNPAUSE`.
const LONG_PAUSE_MS: &str = "600000";

fn blocked_client_count(client: &mut TestClient) -> String {
    let info = client.run("INFO clients").text();
    field(&info, "blocked_clients").unwrap().to_string()
}

#[test]
fn client_pause_write_blocks_writes_until_unpause() {
    for_each_core_count(|server| {
        let mut control = server.client();
        control.run("SET k old");
        let mut queued = server.client();
        queued.run("MULTI");
        queued.run("SET k transaction");
        assert_eq!(
            control.run(&format!("CLIENT PAUSE {LONG_PAUSE_MS} WRITE")),
            ok()
        );
        // A shorter pause does not shorten the current one.
        assert_eq!(control.run("CLIENT PAUSE 1 WRITE"), ok());
        let mut writers: Vec<TestClient> = (0..8).map(|_| server.client()).collect();
        for (number, writer) in writers.iter_mut().enumerate() {
            writer.send(format!("GET k\r\nINCR n\r\nSET own:{number} x\r\nPING\r\n"));
            assert_eq!(writer.reply(), bulk("old"));
        }
        queued.send("EXEC\r\n");
        let mut with_durability = server.client();
        with_durability.send("WITH DURABILITY low INCR n\r\n");
        eventually("ten blocked clients", || {
            blocked_client_count(&mut control) == "10"
        });
        assert!(control.run("CLIENT LIST").text().contains(" flags=b "));
        assert_eq!(
            control.run("MGET k n"),
            Value::Array(vec![bulk("old"), Value::Nil])
        );
        // The command of a client that disconnects while paused is dropped.
        let mut disconnecting = server.client();
        disconnecting.send("INCR n\r\n");
        eventually("one more blocked client", || {
            blocked_client_count(&mut control) == "11"
        });
        drop(disconnecting);
        eventually("the disconnected client to be removed", || {
            blocked_client_count(&mut control) == "10"
        });
        assert_eq!(control.run("CLIENT UNPAUSE"), ok());
        assert_eq!(queued.reply(), Value::Array(vec![ok()]));
        with_durability.reply().int();
        for writer in &mut writers {
            writer.reply().int();
            assert_eq!(writer.reply(), ok());
            assert_eq!(writer.reply(), Value::Simple("PONG".into()));
        }
        assert_eq!(control.run("GET n"), bulk("9"));
        assert_eq!(blocked_client_count(&mut control), "0");
    });
}

#[test]
fn client_pause_all_ends_at_its_timeout() {
    for_each_core_count(|server| {
        let mut control = server.client();
        assert_eq!(control.run("CLIENT PAUSE 300"), ok());
        // As in Redis, no command is exempt from the pause: this `PING` is answered only after it ends.
        assert_eq!(server.client().run("PING"), Value::Simple("PONG".into()));
        assert_eq!(blocked_client_count(&mut control), "0");
        let arity =
            "ERR unknown subcommand or wrong number of arguments for 'PAUSE'. Try CLIENT HELP.";
        for (request, text) in [
            (
                "CLIENT PAUSE x",
                "ERR timeout is not an integer or out of range",
            ),
            ("CLIENT PAUSE -1", "ERR timeout is negative"),
            (
                "CLIENT PAUSE 1 FOO",
                "ERR CLIENT PAUSE mode must be WRITE or ALL",
            ),
            ("CLIENT PAUSE 1 ALL x", arity),
        ] {
            assert_eq!(control.run(request), error(text), "{request}");
        }
    });
}

#[test]
fn expired_keys_are_not_removed_while_writes_are_paused() {
    let server = Server::start(&[]);
    let mut client = server.client();
    client.run("SET brief x PX 50");
    client.run(&format!("CLIENT PAUSE {LONG_PAUSE_MS} WRITE"));
    std::thread::sleep(Duration::from_millis(300));
    assert_eq!(client.run("EXISTS brief"), integer(0));
    assert_eq!(client.run("DBSIZE"), integer(1));
    client.run("CLIENT UNPAUSE");
    eventually("the expired key to be removed", || {
        client.run("DBSIZE") == integer(0)
    });
}

#[test]
fn an_invalid_shutdown_does_not_stop_the_server() {
    for_each_core_count(|server| {
        let mut client = server.client();
        let syntax = error("ERR syntax error");
        for request in [
            "SHUTDOWN FOO",
            "SHUTDOWN NOSAVE SAVE",
            "SHUTDOWN ABORT NOW",
            "BGSAVE FOO",
            "BGSAVE SCHEDULE x",
        ] {
            assert_eq!(client.run(request), syntax, "{request}");
        }
        let none = error("ERR No shutdown in progress.");
        assert_eq!(client.run("SHUTDOWN ABORT"), none);
        assert_eq!(client.run("PING"), Value::Simple("PONG".into()));
    });
}

#[test]
fn shutdown_saves_only_on_request() {
    for (words, saved) in [("SAVE NOW", true), ("NOSAVE FORCE", false), ("", false)] {
        let mut server = Server::with_cores(2, &["--core-list", ""]);
        let mut client = server.client();
        client.run("SET k v");
        client.send(format!("SHUTDOWN {words}\r\n"));
        client.expect_close();
        server.expect_stop();
        server.launch();
        let mut client = server.client();
        assert_eq!(client.run("GET k"), bulk("v"));
        let info = client.run("INFO raft").text();
        let has_checkpoint = field(&info, "raft_checkpoint_index") != Some("0");
        assert_eq!(has_checkpoint, saved, "SHUTDOWN {words}: {info}");
    }
}

#[test]
fn back_to_back_save_commands_each_write_a_checkpoint() {
    for_each_core_count(|server| {
        let mut client = server.client();
        client.run("DEBUG SLEEP 0");
        client.run("SET k v");
        let rewriting = Value::Simple("Background append only file rewriting started".into());
        assert_eq!(client.run("BGREWRITEAOF"), rewriting);
        // `SAVE` succeeds whether or not the rewrite has finished.
        assert_eq!(client.run("SAVE"), ok());
        let started = client.run("BGSAVE SCHEDULE");
        assert!(matches!(started, Value::Simple(_)), "{started:?}");
        eventually("all three checkpoints to complete", || {
            let info = client.run("INFO persistence").text();
            field(&info, "rdb_saves") == Some("3")
        });
    });
}

#[test]
fn a_read_only_script_in_a_transaction_runs_during_a_write_pause() {
    for_each_core_count(|server| {
        let mut client = server.client();
        server
            .client()
            .expect(&[("CLIENT PAUSE 600000 WRITE", "OK")]);
        client.run("MULTI");
        client.call(&["EVAL", "#!lua flags=no-writes\nreturn 12", "0"]);
        client.expect(&[("EXEC", "[:12]")]);
    });
}

#[test]
fn a_cancelled_bgsave_is_no_failure_and_the_next_checkpoint_is_complete() {
    for_each_core_count(|mut server| {
        let mut client = server.client();
        let nothing = "-ERR Background saving is currently not in progress or scheduled";
        client.expect(&[
            ("BGSAVE CANCEL", nothing),
            ("SET old 1", "OK"),
            ("SAVE", "OK"),
        ]);
        client.call(&[
            "EVAL",
            "for i = 1, 200000 do redis.call('set', i, i) end",
            "0",
        ]);
        let mut rounds = 0;
        // A checkpoint may be too quick for its cancellation.
        eventually("a checkpoint is cancelled", || {
            rounds += 1;
            client.run("INCR rounds");
            let saves = client.info_field("rdb_saves");
            client.send("BGSAVE\r\nBGSAVE CANCEL\r\n");
            let is_cancelled = client.replies(2)[1].text() == "Background saving cancelled";
            eventually("it has ended", || {
                client.info_field("rdb_bgsave_in_progress") == "0"
            });
            assert!(!is_cancelled || client.info_field("rdb_saves") == saves);
            is_cancelled
        });
        assert_eq!(client.info_field("rdb_last_bgsave_status"), "ok");
        client.expect(&[("DEL old", ":1"), ("SAVE", "OK")]);
        server.stop(libc::SIGTERM);
        server.launch();
        server
            .client()
            .expect(&[("DBSIZE", ":200001"), ("GET rounds", &rounds.to_string())]);
    });
}

#[test]
fn client_pause_write_holds_pfcount_but_not_the_script_cache() {
    for_each_core_count(|server| {
        let (mut control, mut counter) = (server.client(), server.client());
        assert_eq!(
            control.run(&format!("CLIENT PAUSE {LONG_PAUSE_MS} WRITE")),
            ok()
        );
        counter.send("PFCOUNT visitors\r\n");
        eventually("a blocked client", || {
            blocked_client_count(&mut control) == "1"
        });
        let sha = control
            .call(&["SCRIPT", "LOAD", "#!lua flags=no-writes\nreturn 2"])
            .text();
        let evalsha = format!("EVALSHA {sha} 0");
        assert_eq!(control.run(&evalsha), integer(2));
        control.expect(&[
            ("MULTI", "OK"),
            ("SCRIPT FLUSH", "QUEUED"),
            ("EXEC", "[OK]"),
        ]);
        assert_eq!(control.run("CLIENT UNPAUSE"), ok());
        assert_eq!(counter.reply(), integer(0));
        assert!(control.run(&evalsha).is_error("NOSCRIPT"));
    });
}
