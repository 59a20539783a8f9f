//! Pub/sub, keyspace notifications and `MONITOR` on one node: delivery, ordering and slow subscribers.

use std::time::Duration;

use crate::kit::{
    Server, TestClient, bulk, command, eventually, field, for_each_core_count, format_reply,
    integer, ok,
};

/// Sends `lines` as one pipeline, and checks the replies and messages against `expected`.
fn expect_exchange(client: &mut TestClient, lines: &[&str], expected: &[&str]) {
    client.send(lines.join("\r\n") + "\r\n");
    for line in expected {
        assert_eq!(format_reply(&client.reply()), *line, "{lines:?}");
    }
}

/// Opens a connection that is subscribed to `channels`.
fn subscribe(server: &Server, channels: &str) -> TestClient {
    let mut client = server.client();
    client.send(format!("SUBSCRIBE {channels}\r\n"));
    client.replies(channels.split(' ').count() as i64);
    client
}

fn formatted_message(channel: &str, text: &str) -> String {
    format!("[message {channel} {text}]")
}

#[test]
fn a_resp2_subscriber_may_run_only_pubsub_commands() {
    const ONLY_PUBSUB_ALLOWED: &str = "only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in \
                           this context";
    for_each_core_count(|server| {
        let mut client = server.client();
        let refused = |name: &str| format!("-ERR Can't execute '{name}': {ONLY_PUBSUB_ALLOWED}");
        expect_exchange(
            &mut client,
            &[
                "SUBSCRIBE a b a",
                "GET x",
                "PING",
                "PING hi",
                "CONFIG GET x",
            ],
            &[
                "[subscribe a :1]",
                "[subscribe b :2]",
                "[subscribe a :2]",
                &refused("get"),
                "[pong ]",
                "[pong hi]",
                &refused("config|get"),
            ],
        );
        expect_exchange(
            &mut client,
            &["HELLO 3", "nosuch", "UNSUBSCRIBE", "GET x", "UNSUBSCRIBE q"],
            &[
                &refused("hello"),
                "-ERR unknown command 'nosuch', with args beginning with: ",
                "[unsubscribe a :1]",
                "[unsubscribe b :0]",
                "nil",
                "[unsubscribe q :0]",
            ],
        );
        // Sharded Pub/Sub channels are counted separately from patterns. `RESET` ends all subscriptions.
        expect_exchange(
            &mut client,
            &["PSUBSCRIBE a*", "SSUBSCRIBE s", "RESET", "GET x", "QUIT"],
            &[
                "[psubscribe a* :1]",
                "[ssubscribe s :1]",
                "RESET",
                "nil",
                "OK",
            ],
        );
        client.expect_close();
        eventually("the pattern subscription ends", || {
            server.client().run("PUBSUB NUMPAT") == integer(0)
        });
    });
}

#[test]
fn resp3_pushes_are_interleaved_with_replies() {
    for_each_core_count(|server| {
        let mut client = server.client();
        client.run("HELLO 3");
        // Not pipelined, because with several cores the subscription count in the reply is computed asynchronously.
        expect_exchange(&mut client, &["SUBSCRIBE a"], &[">[subscribe a :1]"]);
        expect_exchange(
            &mut client,
            &["PSUBSCRIBE a* ?"],
            &[">[psubscribe a* :2]", ">[psubscribe ? :3]"],
        );
        client.send("PUBLISH a m\r\nGET x\r\n");
        let mut all: Vec<String> = client.replies(5).iter().map(format_reply).collect();
        all.sort();
        let expected = [
            ":3",
            ">[message a m]",
            ">[pmessage ? a m]",
            ">[pmessage a* a m]",
            "nil",
        ];
        assert_eq!(all, expected);
        expect_exchange(&mut client, &["UNSUBSCRIBE z"], &[">[unsubscribe z :3]"]);
    });
}

/// Pipelined commands have the same effects as when sent one by one.
#[test]
fn pipelined_subscribes_and_publishes_apply_in_order() {
    for_each_core_count(|server| {
        let mut client = server.client();
        client.run("HELLO 3");
        let lines = [
            "SET x 1",
            "PUBLISH a 0",
            "SUBSCRIBE a",
            "PUBLISH a 1",
            "UNSUBSCRIBE a",
            "PUBLISH a 2",
            "GET x",
            "SUBSCRIBE b",
            "PUBSUB NUMSUB b b",
            "RESET",
            "PUBLISH b 3",
        ];
        client.send(lines.join("\r\n") + "\r\n");
        let all: Vec<String> = client.replies(12).iter().map(format_reply).collect();
        let (messages, replies): (Vec<&String>, Vec<&String>) =
            all.iter().partition(|line| line.starts_with('>'));
        let expected = ["OK", ":0", ":1", ":0", "1", "[b :1 b :1]", "RESET", ":0"];
        assert_eq!(replies, expected);
        let expected = [
            ">[subscribe a :1]",
            ">[message a 1]",
            ">[unsubscribe a :0]",
            ">[subscribe b :1]",
        ];
        assert_eq!(messages, expected);
    });
}

#[test]
fn a_transaction_publishes_only_on_exec() {
    for_each_core_count(|server| {
        let mut other = subscribe(&server, "a");
        let mut client = server.client();
        expect_exchange(
            &mut client,
            &["MULTI", "PUBLISH a no", "DISCARD"],
            &["OK", "QUEUED", "OK"],
        );
        let lines = [
            "MULTI",
            "SUBSCRIBE a",
            "SET k v",
            "PUBLISH a x",
            "GET k",
            "EXEC",
        ];
        let replies = ["OK", "QUEUED", "QUEUED", "QUEUED", "QUEUED"];
        expect_exchange(&mut client, &lines, &replies);
        // The client's own message comes after the whole `EXEC` reply, not inside it.
        assert_eq!(format_reply(&client.reply()), "[[subscribe a :1] OK :2 v]");
        assert_eq!(format_reply(&client.reply()), formatted_message("a", "x"));
        assert_eq!(format_reply(&other.reply()), formatted_message("a", "x"));
    });
}

/// With subscribers on all cores and several pipelining publishers, each subscriber gets each publisher's messages in
/// order, once per matching subscription.
#[test]
fn subscribers_receive_messages_in_publisher_order() {
    const PUBLISHERS: usize = 3;
    const MESSAGES: usize = 1000;
    for_each_core_count(|server| {
        let mut subscribers: Vec<TestClient> = (0..8).map(|_| subscribe(&server, "a b")).collect();
        for subscriber in &mut subscribers[..4] {
            subscriber.run("PSUBSCRIBE a*");
        }
        std::thread::scope(|scope| {
            for publisher in 0..PUBLISHERS {
                let mut client = server.client();
                scope.spawn(move || {
                    let mut requests = Vec::new();
                    for number in 0..MESSAGES {
                        let text = format!("{publisher}:{number}");
                        requests.extend(command(&["PUBLISH", "a", &text]));
                    }
                    client.send(requests);
                    for reply in client.replies(MESSAGES as i64) {
                        assert_eq!(reply, integer(12));
                    }
                });
            }
            for (index, subscriber) in subscribers.iter_mut().enumerate() {
                let subscriptions = if index < 4 { 2 } else { 1 };
                scope.spawn(move || {
                    let mut next = [[0; 2]; PUBLISHERS];
                    for _ in 0..subscriptions * PUBLISHERS * MESSAGES {
                        let message = subscriber.reply();
                        let parts = message.elements();
                        let text = parts.last().unwrap().text();
                        let (publisher, number) = text.split_once(':').unwrap();
                        let expected =
                            &mut next[publisher.parse::<usize>().unwrap()][parts.len() - 3];
                        assert_eq!(number.parse(), Ok(*expected), "{message:?}");
                        *expected += 1;
                    }
                });
            }
        });
    });
}

/// A subscriber can read the publisher's earlier write, even if the two commands were pipelined.
#[test]
fn a_message_is_delivered_only_after_the_publishers_earlier_writes_are_visible() {
    for_each_core_count(|server| {
        let (mut subscriber, mut reader, mut writer) =
            (subscribe(&server, "a"), server.client(), server.client());
        for number in 0..200 {
            writer.send(format!("SET key:{number} new\r\nPUBLISH a {number}\r\n"));
            assert_eq!(
                format_reply(&subscriber.reply()),
                formatted_message("a", &number.to_string())
            );
            assert_eq!(reader.run(&format!("GET key:{number}")), bulk("new"));
            assert_eq!(writer.replies(2), [ok(), integer(1)]);
        }
    });
}

/// A subscriber that does not read is disconnected at its output buffer limit; the publisher and other subscribers
/// continue.
#[test]
fn a_slow_subscriber_blocks_no_other_client() {
    for_each_core_count(|server| {
        let mut control = server.client();
        let limit = [
            "CONFIG",
            "SET",
            "client-output-buffer-limit",
            "pubsub 1mb 0 0",
        ];
        assert_eq!(control.call(&limit), ok());
        let (_slow, mut quick) = (subscribe(&server, "a"), subscribe(&server, "a"));
        let text = "x".repeat(100_000);
        let mut receivers = 2;
        // Publishes more than the output buffer limit and the kernel's socket buffers can hold together.
        for sent in 0..2000 {
            let reply = control.call(&["PUBLISH", "a", &text]).int();
            assert!(
                reply == receivers || reply == 1,
                "message {sent}: {reply} receivers, previously {receivers}"
            );
            receivers = reply;
            assert_eq!(format_reply(&quick.reply()), formatted_message("a", &text));
            if receivers == 1 {
                break;
            }
        }
        assert_eq!(receivers, 1, "the slow subscriber is still connected");
        let stats = control.run("INFO stats").text();
        let closed = field(&stats, "client_output_buffer_limit_disconnections");
        assert_eq!(closed, Some("1"));
        // A message larger than the limit disconnects every recipient.
        let large = "x".repeat(2 << 20);
        control.call(&["PUBLISH", "a", &large]);
        assert!(quick.read_to_end().is_empty());
    });
}

#[test]
fn pubsub_info_and_client_list_report_subscriptions() {
    for_each_core_count(|server| {
        let (mut first, second) = (subscribe(&server, "a b"), subscribe(&server, "a"));
        first.run("PSUBSCRIBE a*");
        first.run("SSUBSCRIBE s");
        let mut client = server.client();
        for (line, expected) in [
            ("PUBSUB CHANNELS", "[a b]"),
            ("PUBSUB CHANNELS [b-c]", "[b]"),
            ("PUBSUB NUMSUB a b c", "[a :2 b :1 c :0]"),
            ("PUBSUB NUMPAT", ":1"),
            ("PUBSUB SHARDCHANNELS", "[s]"),
            ("PUBSUB SHARDNUMSUB s a", "[s :1 a :0]"),
        ] {
            assert_eq!(format_reply(&client.run(line)), expected, "{line}");
        }
        let info = client.run("INFO").text();
        for (name, value) in [
            ("pubsub_clients", "2"),
            ("pubsub_channels", "2"),
            ("pubsub_patterns", "1"),
            ("pubsubshard_channels", "1"),
        ] {
            assert_eq!(field(&info, name), Some(value), "{name}");
        }
        let listed = client.run("CLIENT LIST TYPE pubsub").text();
        assert_eq!(listed.lines().count(), 2);
        assert!(
            listed.contains(" flags=P db=0 sub=2 psub=1 ssub=1 "),
            "{listed}"
        );
        assert!(
            !client
                .run("CLIENT LIST TYPE normal")
                .text()
                .contains("sub=2")
        );
        // Subscriptions end when the client disconnects or is killed.
        drop(second);
        eventually("the closed client is unsubscribed", || {
            format_reply(&client.run("PUBSUB NUMSUB a")) == "[a :1]"
        });
        assert_eq!(client.run("CLIENT KILL TYPE pubsub"), integer(1));
        first.expect_close();
        eventually("the killed client is unsubscribed", || {
            format_reply(&client.run("PUBSUB CHANNELS")) == "[]"
        });
        assert_eq!(client.run("PUBLISH a x"), integer(0));
    });
}

#[test]
fn keyspace_notifications_are_published() {
    for_each_core_count(|server| {
        let mut client = server.client();
        let mut subscriber = server.client();
        subscriber.run("PSUBSCRIBE __key*__:*");
        let mut expect = |client: &mut TestClient, line: &str, events: &[&str]| {
            client.run(line);
            // Sort the events, because those of keys on different cores can arrive in any order.
            let mut received: Vec<String> = subscriber
                .replies(events.len() as i64)
                .iter()
                .map(|message| {
                    let parts = message.elements();
                    let channel = parts[2].text();
                    format!(
                        "{} {}",
                        channel.trim_start_matches("__key"),
                        parts[3].text()
                    )
                })
                .collect();
            received.sort();
            assert_eq!(received, events, "{line}");
        };
        client.run("SET quiet 1");
        client.run("CONFIG SET notify-keyspace-events KEA");
        let both = ["event@0__:set a", "space@0__:a set"];
        expect(&mut client, "SET a 1", &both);
        client.run("CONFIG SET notify-keyspace-events E$xgm");
        client.run("LPUSH l 1");
        expect(
            &mut client,
            "MSET a 1 b 2 c 3",
            &["event@0__:set a", "event@0__:set b", "event@0__:set c"],
        );
        expect(&mut client, "GET nosuch", &["event@0__:keymiss nosuch"]);
        expect(
            &mut client,
            "MGET a no1 no2",
            &["event@0__:keymiss no1", "event@0__:keymiss no2"],
        );
        expect(
            &mut client,
            "RENAME a d",
            &["event@0__:rename_from a", "event@0__:rename_to d"],
        );
        let expiring = [
            "event@0__:expire d",
            "event@0__:expired d",
            "event@0__:set d",
        ];
        expect(&mut client, "SET d 1 PX 10", &expiring);
        client.run("SELECT 3");
        expect(&mut client, "SETNX z 1", &["event@3__:set z"]);
        client.run("CONFIG SET notify-keyspace-events KE");
        client.run("DEL z");
        assert!(subscriber.is_silent_for(Duration::from_millis(50)));
        let setting = client.run("CONFIG GET notify-keyspace-events");
        assert_eq!(setting.elements()[1], bulk("KE"));
    });
}

#[test]
fn monitor_shows_other_clients_commands() {
    for_each_core_count(|server| {
        let mut monitor = server.client();
        assert_eq!(monitor.run("MONITOR"), ok());
        let mut client = server.client();
        for line in [
            "SET a \"x\\n\\\"\"",
            "SELECT 2",
            "MULTI",
            "GET a",
            "EXEC",
            "CONFIG GET port",
            "AUTH default secret",
            "nosuch",
        ] {
            client.send(format!("{line}\r\n"));
            client.reply();
        }
        let expected = [
            "[0 ADDR] \"SET\" \"a\" \"x\\n\\\"\"",
            "[2 ADDR] \"SELECT\" \"2\"",
            "[2 ADDR] \"MULTI\"",
            "[2 ADDR] \"GET\" \"a\"",
            "[2 ADDR] \"EXEC\"",
            "[2 ADDR] \"AUTH\" \"(redacted)\" \"(redacted)\"",
        ];
        for expected in expected {
            let line = monitor.reply().text();
            let (time, rest) = line.split_once(' ').unwrap();
            assert!(
                time.split_once('.').is_some_and(|(_, us)| us.len() == 6),
                "{time}"
            );
            let (before, after) = rest.split_once("127.0.0.1:").unwrap();
            let after = after.trim_start_matches(|c: char| c.is_ascii_digit());
            assert_eq!(format!("{before}ADDR{after}"), expected);
        }
        let listed = client.run("CLIENT LIST").text();
        assert!(listed.contains(" flags=O "), "{listed}");
        // A monitor cannot access keys, and receives nothing after `RESET`.
        assert_eq!(
            format_reply(&monitor.run("GET a")),
            "-ERR Replica can't interact with the keyspace"
        );
        let reset = reset_monitor(&mut monitor);
        assert_eq!(reset, "RESET");
        client.run("PING");
        assert!(monitor.is_silent_for(Duration::from_millis(50)));
    });
}

/// Sends `RESET` and returns its reply, skipping monitor lines still in flight.
fn reset_monitor(monitor: &mut TestClient) -> String {
    monitor.send("RESET\r\n");
    loop {
        let text = monitor.reply().text();
        if !text.contains('[') {
            return text;
        }
    }
}

#[test]
fn the_subscribers_of_all_cores_get_concurrent_messages_in_one_order() {
    const CLIENTS: usize = 8;
    const MESSAGES: usize = 200;
    for_each_core_count(|server| {
        let subscribers = [(); CLIENTS].map(|()| subscribe(&server, "a b"));
        let mut publishers = [(); CLIENTS].map(|()| server.client());
        for number in 0..MESSAGES {
            for (index, publisher) in publishers.iter_mut().enumerate() {
                let channel = ["a", "b"][index % 2];
                publisher.send(format!("PUBLISH {channel} {index}:{number}\r\n"));
            }
        }
        let orders = subscribers.map(|mut subscriber| {
            Vec::from_iter((0..CLIENTS * MESSAGES).map(|_| format_reply(&subscriber.reply())))
        });
        assert!(orders.iter().all(|order| *order == orders[0]));
    });
}
