//! A message that a script publishes reaches each subscriber once, and the script gets the subscriber count.

use crate::kit::{
    Cluster, Connection, Server, Value, bulk, command, eventually, format_reply, integer, ok,
};

/// Increments a counter, publishes its new value on the channel `KEYS[1]`, and stores the subscriber count in `heard`.
const INCR_AND_PUBLISH: &str = "local n = redis.call('incr', 'n')
    redis.call('set', 'heard', redis.call('publish', KEYS[1], n)) return n";

fn subscribe(mut connection: Connection, line: &str) -> Connection {
    assert!(matches!(connection.run(line), Value::Array(_)), "{line}");
    connection
}

fn next_payload(subscriber: &mut Connection) -> String {
    let message = subscriber.reply().expect("a message");
    message.elements().last().unwrap().text()
}

/// Asserts that no message arrives before the reply to `PING`.
#[track_caller]
fn expect_no_more_messages(subscriber: &mut Connection) {
    assert_eq!(format_reply(&subscriber.run("PING")), "[pong ]");
}

fn incr_and_publish(connection: &mut Connection) -> Value {
    connection
        .call(&["EVAL", INCR_AND_PUBLISH, "1", "news"])
        .unwrap()
}

/// Checks that scripts get exact subscriber counts for channels passed as keys or arguments. `connect` opens a
/// connection to the node with the given number.
fn check_subscriber_counts(connect: impl Fn(usize) -> Connection) {
    let mut connection = connect(0);
    let mut eval = |script: &str, rest: &[&str]| {
        let reply = connection.call(&[&["EVAL", script], rest].concat());
        format_reply(&reply.unwrap())
    };
    let by_key = "return redis.call('publish', KEYS[1], 'm')";
    let computed = "return redis.call('PUBLISH', KEYS[1] .. 's', 'm')";
    let as_redisson = "return redis.call(ARGV[1], ARGV[2], 'm')";
    assert_eq!(eval(by_key, &["1", "news"]), ":0");
    assert_eq!(eval(computed, &["1", "new"]), ":0");
    // Use several subscribers per node, so that some are served by other cores than the client that runs the script.
    let mut plain: Vec<_> = (0..6)
        .map(|index| subscribe(connect(index % 3), "SUBSCRIBE news"))
        .collect();
    let mut pattern = subscribe(connect(1), "PSUBSCRIBE n*");
    let mut shard = subscribe(connect(2), "SSUBSCRIBE news");
    assert_eq!(eval(by_key, &["1", "news"]), ":7");
    assert_eq!(eval(by_key, &["1", "other"]), ":0");
    assert_eq!(eval(as_redisson, &["0", "PUBLISH", "news"]), ":7");
    assert_eq!(eval(as_redisson, &["0", "SPUBLISH", "news"]), ":1");
    let numsub = "return {redis.call('pubsub', 'numsub', unpack(ARGV)), redis.call('pubsub', 'shardnumsub', ARGV[1])}";
    assert_eq!(
        eval(numsub, &["0", "news", "none"]),
        "[[news :6 none :0] [news :1]]"
    );
    assert_eq!(eval(computed, &["1", "new"]), ":7");
    assert_eq!(eval(computed, &["1", "other"]), ":0");
    // If the script computes the command's name, nothing is counted for it.
    assert_eq!(
        eval(
            "return redis.call('pub' .. 'lish', KEYS[1], 'm')",
            &["1", "other"]
        ),
        ":1"
    );

    let read = [
        "EVAL_RO",
        "return redis.call('pubsub', 'numsub', KEYS[1])",
        "1",
        "news",
    ];
    assert_eq!(format_reply(&connection.call(&read).unwrap()), "[news :6]");
    let library = "#!lua name=l\nredis.register_function('tell', function(keys)
        return redis.call('publish', keys[1], 'm') end)";
    assert_eq!(
        connection.call(&["FUNCTION", "LOAD", library]).unwrap(),
        bulk("l")
    );
    let sha = connection.call(&["SCRIPT", "LOAD", by_key]).unwrap().text();
    let (by_sha, unsubscribed) = (format!("EVALSHA {sha} 1 news"), "FCALL TELL 1 other");
    let lines = [
        &by_sha,
        unsubscribed,
        "MULTI",
        "FCALL tell 1 news",
        unsubscribed,
        "EXEC",
    ];
    let replies = connection.pipeline(&lines).unwrap();
    let replies = [&replies[0], &replies[1], &replies[5]].map(format_reply);
    assert_eq!(replies, [":7", ":0", "[:7 :0]"]);
    assert_eq!(connection.run("PUBLISH news end"), integer(7));
    for subscriber in plain.iter_mut().chain([&mut pattern]) {
        let texts = [(); 6].map(|()| next_payload(subscriber));
        assert_eq!(texts, ["m", "m", "m", "m", "m", "end"]);
        expect_no_more_messages(subscriber);
    }
    assert_eq!(format_reply(&shard.reply().unwrap()), "[smessage news m]");
    expect_no_more_messages(&mut shard);
}

#[test]
fn a_script_counts_the_subscribers_on_a_single_node() {
    for cores in [1, 5] {
        let server = Server::with_cores(cores, &[]);
        let connect = |_| Connection::open(server.port(), crate::kit::TEST_TIMEOUT).unwrap();
        check_subscriber_counts(connect);
    }
}

#[test]
fn a_script_counts_the_subscribers_of_all_nodes() {
    let mut cluster = Cluster::on_loopback(3, &[]).with_cores(&[1, 4, 2]);
    cluster.bootstrap(3);
    let follower = cluster.follower();
    check_subscriber_counts(|index| cluster.connect((follower + index) % 3));
    cluster.expect_equal_digests();
}

/// The subscriptions are too many for a log entry, so a script's first run finds out what to count.
#[test]
fn a_script_counts_a_computed_channel_among_thousands() {
    const SEND: &str =
        "local n = redis.call('publish', 'user:' .. ARGV[1], redis.call('incr', 'sent'))
        if n == 0 then redis.call('rpush', 'inbox', ARGV[1]) end return n";
    let mut cluster = Cluster::on_loopback(3, &[]).with_cores(&[1, 4, 2]);
    cluster.bootstrap(3);
    let mut subscriber = cluster.connect(cluster.leader());
    let channels = Vec::from_iter((0..3000).map(|user| format!("SUBSCRIBE user:{user}")));
    subscriber.pipeline(&channels).unwrap();
    let _second = subscribe(cluster.connect(1), "PSUBSCRIBE user:7*");
    let mut client = cluster.connect(cluster.follower());
    let sha = client.call(&["SCRIPT", "LOAD", SEND]).unwrap().text();
    let users = ["ada", "7", "8", "bob", "7x"];
    let replies = client.pipeline(&users.map(|user| format!("EVALSHA {sha} 0 {user}")));
    assert_eq!(replies.unwrap(), [0, 2, 1, 0, 1].map(integer));
    assert_eq!(format_reply(&client.run("LRANGE inbox 0 -1")), "[ada bob]");
    assert_eq!([(); 2].map(|()| next_payload(&mut subscriber)), ["2", "3"]);
    expect_no_more_messages(&mut subscriber);
    cluster.expect_equal_digests();
}

#[test]
fn a_script_that_cannot_run_twice_counts_a_computed_channel_among_thousands() {
    const SEND: &str = "return(redis.call('publish','user:'..ARGV[1],'m'))";
    let mut cluster = Cluster::on_loopback(3, &[]).with_cores(&[1, 4, 2]);
    cluster.bootstrap(3);
    let channels = Vec::from_iter((0..3000).map(|user| format!("SUBSCRIBE user:{user}")));
    let _subscribers = [0, 1, 2].map(|node| {
        let mut subscriber = cluster.connect(node);
        subscriber.pipeline(&channels).unwrap();
        subscriber
    });
    let _pattern = subscribe(cluster.connect(1), "PSUBSCRIBE user:7*");
    let mut client = cluster.connect(cluster.follower());
    let mut last_reply =
        |lines: &[&str]| format_reply(client.pipeline(lines).unwrap().last().unwrap());
    let [known, unknown] = ["7", "ada"].map(|user| format!("EVAL {SEND} 0 {user}"));
    assert_eq!(last_reply(&["MULTI", &known, &unknown, "EXEC"]), "[:4 :0]");
    assert_eq!(
        last_reply(&[&format!("WITH ONCE first 60000 {known}")]),
        ":4"
    );
    let read = "EVAL_RO return(redis.call('pubsub','numsub','user:'..8,'user:'..'x')) 0";
    assert_eq!(last_reply(&[read]), "[user:8 :3 user:x :0]");
    // The first run guesses 1 for `user:7`, so only the second names `user:40`.
    let chained =
        "EVAL return(redis.call('publish','user:'..10*redis.call('publish','user:'..7,'m'),'m')) 0";
    assert_eq!(last_reply(&[chained]), ":3");
    let store = "redis.call('set','heard',redis.call('publish','user:'..7,'m'))";
    let silent = [&["CLIENT", "REPLY", "SKIP"][..], &["EVAL", store, "0"]];
    client.send(&silent.map(command).concat()).unwrap();
    assert_eq!(client.run("GET heard"), bulk("4"));
    cluster.expect_equal_digests();
}

#[test]
fn a_count_that_needs_too_long_a_listing_is_refused_without_effect() {
    let server = Server::with_cores(1, &["--client-output-buffer-limit", "pubsub 0 0 0"]);
    let connect = || Connection::open(server.port(), crate::kit::TEST_TIMEOUT).unwrap();
    let (mut subscriber, mut client) = (connect(), connect());
    for number in 0..33 {
        let name = format!("{number}{}", "x".repeat(1 << 20));
        subscriber.call(&["SUBSCRIBE", &name]).unwrap();
    }
    let send = "EVAL redis.call('incr','n');return(redis.call('publish','user:'..7,'m')) 0";
    let replies = client
        .pipeline(&["MULTI", send, "EXEC", "GET n", send])
        .unwrap();
    assert!(format_reply(&replies[2]).contains("too many subscriptions"));
    assert_eq!(replies[3..], [Value::Nil, integer(0)]);
}

#[test]
fn a_script_message_arrives_after_its_writes_and_in_publish_order() {
    const ROUNDS: i64 = 100;
    let mut cluster = Cluster::on_loopback(3, &[]).with_cores(&[1, 4, 1]);
    cluster.bootstrap(3);
    std::thread::scope(|scope| {
        for node in 0..3 {
            let mut news = subscribe(cluster.connect(node), "SUBSCRIBE news");
            let mut reader = cluster.connect(node);
            assert_eq!(reader.run("CLIENT CONSISTENCY stale"), ok());
            scope.spawn(move || {
                for round in 1..=ROUNDS {
                    assert_eq!(next_payload(&mut news), round.to_string());
                    assert!(reader.run("GET n").text().parse::<i64>().unwrap() >= round);
                    assert_eq!(next_payload(&mut news), "plain");
                }
                expect_no_more_messages(&mut news);
            });
        }
        let mut publishers = [0, 1, 2].map(|node| cluster.connect(node));
        for round in 1..=ROUNDS {
            let publisher = &mut publishers[round as usize % 3];
            assert_eq!(incr_and_publish(publisher), integer(round));
            assert_eq!(publisher.run("PUBLISH news plain"), integer(3));
        }
    });
    assert_eq!(cluster.connect(0).run("GET heard"), bulk("3"));
    cluster.expect_equal_digests();
}

/// The node that accepted the scripts is killed. On restart it replays its log and the entries that it missed.
#[test]
fn each_committed_script_message_arrives_once_and_log_replay_publishes_none() {
    let mut cluster = Cluster::start_three_nodes(&["--notify-keyspace-events", "E$"]);
    let (leader, survivor) = (cluster.leader(), cluster.follower());
    let mut news = subscribe(cluster.connect(survivor), "SUBSCRIBE news");
    let mut doomed = cluster.connect(leader);
    doomed
        .send(&command(&["EVAL", INCR_AND_PUBLISH, "1", "news"]).repeat(500))
        .unwrap();
    assert_eq!(doomed.reply().unwrap(), integer(1));
    cluster.kill(leader);
    cluster.leader();
    let mut connection = cluster.connect(survivor);
    let last = incr_and_publish(&mut connection).int();
    for number in 1..=last {
        assert_eq!(next_payload(&mut news), number.to_string());
    }
    // The killed node is left out of the count.
    let unsubscribed = [
        "EVAL",
        "return redis.call('publish', KEYS[1], 'm')",
        "1",
        "nobody",
    ];
    assert_eq!(connection.call(&unsubscribed).unwrap(), integer(0));

    cluster.start(leader, &[]);
    let mut late = cluster.poll_until_some("a subscription", |cluster| {
        let mut late = cluster
            .endpoint(leader)
            .open(crate::kit::TEST_TIMEOUT)
            .ok()?;
        let confirmed = late.call(&["SUBSCRIBE", "news"]).ok()?;
        matches!(confirmed, Value::Array(_)).then_some(late)
    });
    assert_eq!(
        format_reply(&late.run("SUBSCRIBE __keyevent@0__:incrby")),
        "[subscribe __keyevent@0__:incrby :2]"
    );
    assert_eq!(incr_and_publish(&mut connection), integer(last + 1));
    assert_eq!(next_payload(&mut late), "n");
    for subscriber in [&mut news, &mut late] {
        assert_eq!(next_payload(subscriber), (last + 1).to_string());
        expect_no_more_messages(subscriber);
    }
    assert_eq!(connection.call(&unsubscribed).unwrap(), integer(0));
    cluster.expect_equal_digests();
}

/// A witness (a voter without data) stores no log payloads, and writes to an eventually consistent database bypass the
/// Raft log. So in both cases, the subscriber's node does not get the script from the log.
#[test]
fn script_messages_reach_a_witness_and_work_in_an_eventually_consistent_database() {
    let mut cluster = Cluster::on_loopback(3, &["--eventual-databases", "15"]);
    let peers = cluster.peers(3);
    for (node, witness) in ["no", "no", "yes"].into_iter().enumerate() {
        cluster.start(node, &["--cluster-peers", &peers, "--witness", witness]);
    }
    cluster.await_writable_voters(3);
    let mut subscribers = [0, 1, 2].map(|node| subscribe(cluster.connect(node), "SUBSCRIBE news"));
    let mut connection = cluster.connect(1);
    assert_eq!(incr_and_publish(&mut connection), integer(1));
    assert_eq!(connection.run("GET heard"), bulk("3"));
    assert_eq!(connection.run("PUBLISH news 2"), integer(3));
    assert_eq!(connection.run("SELECT 15"), ok());
    eventually("the database is loaded", || {
        connection.run("GET k") == Value::Nil
    });
    let publish = [
        "EVAL",
        "return redis.call('publish', KEYS[1], 3)",
        "1",
        "news",
    ];
    assert_eq!(
        connection.call(&publish).unwrap(),
        integer(1),
        "the script does not wait for other nodes' counts"
    );
    // A script in an eventually consistent database does not query other nodes for subscriber counts. Check that it
    // leaves no stale counts behind for the next script, which runs in database 0.
    let queued = "EVAL return(redis.call('publish','nobody','')) 0";
    assert_eq!(
        format_reply(
            &connection
                .pipeline(&["MULTI", queued, "EXEC", "SELECT 0"])
                .unwrap()[2]
        ),
        "[:1]"
    );
    assert_eq!(connection.call(&publish).unwrap(), integer(3));
    for subscriber in &mut subscribers {
        assert_eq!(
            [(); 4].map(|()| next_payload(subscriber)),
            ["1", "2", "3", "3"]
        );
        expect_no_more_messages(subscriber);
    }
}
