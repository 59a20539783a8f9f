//! What happens to connected clients when `REPLICAOF` turns a master into a replica or back. Each scenario also runs
//! against Redis, as a reference.

use crate::kit::{Redis, Server, TestClient, Value, command, eventually, format_reply, ok};

use super::cutover::await_master_link_status;

const READONLY_ERROR: &str = "READONLY You can't write against a read only replica.";

/// Runs `scenario` with Redis as the server under test, then with quorate. Its arguments are the port of a Redis master
/// to replicate from, and the port of the server under test.
fn on_redis_and_quorate(scenario: impl Fn(u16, u16)) {
    let redis = [(); 2].map(|()| Redis::start());
    scenario(redis[0].port(), redis[1].port());
    for cores in [1, 4] {
        let (source, server) = (Redis::start(), Server::with_cores(cores, &[]));
        scenario(source.port(), server.port());
    }
}

fn make_replica(control: &mut TestClient, source: u16) {
    assert_eq!(control.run(&format!("REPLICAOF 127.0.0.1 {source}")), ok());
    eventually("the server is a replica", || {
        control.info_field("role") == "slave"
    });
    await_master_link_status(control, "up");
}

fn role_in_hello_reply(client: &mut TestClient) -> String {
    client.run("HELLO").elements()[11].text()
}

#[test]
fn becoming_a_replica_disconnects_blocked_clients_and_aborts_write_transactions() {
    on_redis_and_quorate(|source, port| {
        let mut control = TestClient::connect(port);
        let requests = ["BLPOP a b c 0", "XREAD BLOCK 0 STREAMS s $", "WAIT 5 0"];
        let blocked = requests.map(|request| {
            let mut client = TestClient::connect(port);
            client.send(format!("{request}\r\n"));
            client
        });
        let mut pipelined = TestClient::connect(port);
        pipelined.send("BLPOP a 0\r\nPING\r\n");
        eventually("all four clients are blocked", || {
            control.info_field("blocked_clients") == "4"
        });
        let [mut writer, mut reader] = [(); 2].map(|()| TestClient::connect(port));
        writer.expect(&[("MULTI", "OK"), ("SET a 1", "QUEUED")]);
        reader.expect(&[
            ("MULTI", "OK"),
            ("EVAL return(1) 0", "QUEUED"),
            ("GET a", "QUEUED"),
        ]);
        make_replica(&mut control, source);

        for mut client in blocked.into_iter().chain([pipelined]) {
            assert!(client.reply().is_error("UNBLOCKED force unblock"));
            client.expect_close();
        }
        writer.expect(&[(
            "EXEC",
            &format!("-EXECABORT Transaction discarded because of: {READONLY_ERROR}"),
        )]);
        reader.expect(&[("EXEC", "[:1 nil]")]);
        for (script, is_refused) in [
            ("return 1", false),
            ("return redis.call('SET', 'a', 1)", true),
            ("#!lua\nreturn 1", true),
            ("#!lua flags=no-writes\nreturn 1", false),
        ] {
            let reply = control.call(&["EVAL", script, "0"]);
            assert_eq!(
                reply.is_error("READONLY"),
                is_refused,
                "{script}: {reply:?}"
            );
        }

        // A promotion to master neither unblocks clients nor aborts transactions.
        reader.send("XREAD BLOCK 0 STREAMS s $\r\n");
        eventually("the reader is blocked", || {
            control.info_field("blocked_clients") == "1"
        });
        writer.expect(&[("MULTI", "OK")]);
        control.expect(&[("REPLICAOF NO ONE", "OK")]);
        eventually("the server is a master", || accepts_writes(port));
        writer.expect(&[("XADD s 1 a 1", "QUEUED"), ("EXEC", "[1-0]")]);
        assert_eq!(format_reply(&reader.reply()), "[[s [[1-0 [a 1]]]]]");
        assert_eq!(control.info_field("role"), "master");
        assert_eq!(control.run("ROLE").elements()[0].text(), "master");
        assert_eq!(role_in_hello_reply(&mut control), "master");
    });
}

fn accepts_writes(port: u16) -> bool {
    TestClient::connect(port).run("SET probe 1") == ok()
}

#[test]
fn a_replica_notifies_subscribers_tracking_clients_and_watchers_of_replicated_changes() {
    on_redis_and_quorate(|source, port| {
        let [mut control, mut subscriber, mut tracker, mut watcher] =
            [(); 4].map(|()| TestClient::connect(port));
        let mut source_client = TestClient::connect(source);
        subscriber.run("SUBSCRIBE channel");
        subscriber.run("SSUBSCRIBE shard");
        tracker.run("HELLO 3");
        tracker.expect(&[("CLIENT TRACKING on", "OK"), ("GET k", "nil")]);
        watcher.expect(&[("WATCH k", "OK")]);
        make_replica(&mut control, source);
        assert_eq!(format_reply(&tracker.reply()), ">[invalidate nil]");
        let role = control.run("ROLE");
        let expected = format!("[slave 127.0.0.1 :{source} connected]");
        assert_eq!(
            format_reply(&Value::Array(role.elements()[..4].to_vec())),
            expected
        );
        assert_eq!(control.info_field("master_port"), source.to_string());
        assert_eq!(role_in_hello_reply(&mut control), "replica");

        for line in [
            "PUBLISH channel 1",
            "MULTI",
            "SET k v",
            "SPUBLISH shard 2",
            "EXEC",
        ] {
            source_client.run(line);
        }
        source_client.send(command(&[
            "EVAL",
            "redis.call('PUBLISH', 'channel', 3)",
            "0",
        ]));
        let messages: Vec<String> = subscriber.replies(3).iter().map(format_reply).collect();
        assert_eq!(
            messages,
            [
                "[message channel 1]",
                "[smessage shard 2]",
                "[message channel 3]"
            ]
        );
        watcher.expect(&[("MULTI", "OK"), ("GET k", "QUEUED"), ("EXEC", "nil")]);
    });
}
