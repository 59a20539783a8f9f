//! What a script publishes reaches each subscriber once, and the script learns how many there are.

use crate::kit::{
    Cluster, Connection, Server, Value, bulk, command, eventually, integer, ok, shown,
};

/// Publishes the new value of a counter to its key's channel, and stores the count of subscribers.
const COUNT_UP: &str = "local n = redis.call('incr', 'n')
    redis.call('set', 'heard', redis.call('publish', KEYS[1], n)) return n";

fn subscriber(mut wire: Connection, line: &str) -> Connection {
    assert!(matches!(wire.ask(line), Value::Array(_)), "{line}");
    wire
}

fn next_text(subscriber: &mut Connection) -> String {
    let message = subscriber.reply().expect("a message");
    message.elements().last().unwrap().text()
}

/// Fails if anything but the answer to `PING` comes.
#[track_caller]
fn expect_no_more(subscriber: &mut Connection) {
    assert_eq!(shown(&subscriber.ask("PING")), "[pong ]");
}

fn count_up(wire: &mut Connection) -> Value {
    wire.call(&["EVAL", COUNT_UP, "1", "news"]).unwrap()
}

/// `connect` takes the number of a node.
fn counts_are_exact_for_keys_and_arguments(connect: impl Fn(usize) -> Connection) {
    let mut wire = connect(0);
    let mut seen = |script: &str, rest: &[&str]| {
        let reply = wire.call(&[&["EVAL", script], rest].concat());
        shown(&reply.unwrap())
    };
    let by_key = "return redis.call('publish', KEYS[1], 'm')";
    let computed = "return redis.call('PUBLISH', KEYS[1] .. 's', 'm')";
    let as_redisson = "return redis.call(ARGV[1], ARGV[2], 'm')";
    // Other channels than below: a lagging node may apply these after its clients have subscribed.
    assert_eq!(seen(by_key, &["1", "early"]), ":0");
    assert_eq!(seen(computed, &["1", "early"]), ":0");
    // Some land on other cores.
    let mut plain: Vec<_> = (0..6)
        .map(|at| subscriber(connect(at % 3), "SUBSCRIBE news"))
        .collect();
    let mut pattern = subscriber(connect(1), "PSUBSCRIBE n*");
    let mut shard = subscriber(connect(2), "SSUBSCRIBE news");
    assert_eq!(seen(by_key, &["1", "news"]), ":7");
    assert_eq!(seen(by_key, &["1", "other"]), ":0");
    assert_eq!(seen(as_redisson, &["0", "PUBLISH", "news"]), ":7");
    assert_eq!(seen(as_redisson, &["0", "SPUBLISH", "news"]), ":1");
    let numsub = "return {redis.call('pubsub', 'numsub', unpack(ARGV)), redis.call('pubsub', 'shardnumsub', ARGV[1])}";
    assert_eq!(
        seen(numsub, &["0", "news", "none"]),
        "[[news :6 none :0] [news :1]]"
    );
    // Other channels have 1 if anybody may listen.
    assert_eq!(seen(computed, &["1", "new"]), ":1");
    assert_eq!(seen(computed, &["1", "other"]), ":1");
    assert_eq!(
        seen(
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
    assert_eq!(shown(&wire.call(&read).unwrap()), "[news :6]");
    let library = "#!lua name=l\nredis.register_function('tell', function(keys)
        return redis.call('publish', keys[1], 'm') end)";
    assert_eq!(
        wire.call(&["FUNCTION", "LOAD", library]).unwrap(),
        bulk("l")
    );
    let sha = wire.call(&["SCRIPT", "LOAD", by_key]).unwrap().text();
    let (by_sha, nobody) = (format!("EVALSHA {sha} 1 news"), "FCALL TELL 1 other");
    let lines = [
        &by_sha,
        nobody,
        "MULTI",
        "FCALL tell 1 news",
        nobody,
        "EXEC",
    ];
    let replies = wire.pipeline(&lines).unwrap();
    let replies = [&replies[0], &replies[1], &replies[5]].map(shown);
    assert_eq!(replies, [":7", ":0", "[:7 :0]"]);
    assert_eq!(wire.ask("PUBLISH news end"), integer(7));
    for subscriber in plain.iter_mut().chain([&mut pattern]) {
        let texts = [(); 6].map(|()| next_text(subscriber));
        assert_eq!(texts, ["m", "m", "m", "m", "m", "end"]);
        expect_no_more(subscriber);
    }
    assert_eq!(shown(&shard.reply().unwrap()), "[smessage news m]");
    expect_no_more(&mut shard);
}

#[test]
fn a_script_counts_the_subscribers_of_one_node() {
    for cores in [1, 5] {
        let server = Server::start(cores, &[]);
        let connect = |_| Connection::open(server.port(), crate::kit::PATIENCE).unwrap();
        counts_are_exact_for_keys_and_arguments(connect);
    }
}

#[test]
fn a_script_counts_the_subscribers_of_all_nodes() {
    let mut cluster = Cluster::together(3, 1, &[]).with_cores(&[1, 4, 2]);
    cluster.begin(3);
    let follower = cluster.follower();
    counts_are_exact_for_keys_and_arguments(|at| cluster.connect((follower + at) % 3));
    cluster.expect_equal_digests();
}

#[test]
fn a_message_follows_the_writes_of_its_script_and_keeps_its_place() {
    const ROUNDS: i64 = 100;
    let mut cluster = Cluster::together(3, 1, &[]).with_cores(&[1, 4, 1]);
    cluster.begin(3);
    std::thread::scope(|scope| {
        for node in 0..3 {
            let mut news = subscriber(cluster.connect(node), "SUBSCRIBE news");
            let mut reader = cluster.connect(node);
            assert_eq!(reader.ask("CLIENT CONSISTENCY stale"), ok());
            scope.spawn(move || {
                for round in 1..=ROUNDS {
                    assert_eq!(next_text(&mut news), round.to_string());
                    assert!(reader.ask("GET n").text().parse::<i64>().unwrap() >= round);
                    assert_eq!(next_text(&mut news), "plain");
                }
                expect_no_more(&mut news);
            });
        }
        let mut publishers = [0, 1, 2].map(|node| cluster.connect(node));
        for round in 1..=ROUNDS {
            let publisher = &mut publishers[round as usize % 3];
            assert_eq!(count_up(publisher), integer(round));
            assert_eq!(publisher.ask("PUBLISH news plain"), integer(3));
        }
    });
    assert_eq!(cluster.connect(0).ask("GET heard"), bulk("3"));
    cluster.expect_equal_digests();
}

/// The node that took the scripts is killed; its log, and what it has missed, are replayed when it is back.
#[test]
fn each_committed_message_arrives_once_and_none_from_a_replay() {
    let mut cluster = Cluster::of_three(&["--notify-keyspace-events", "E$"]);
    let (leader, survivor) = (cluster.leader(), cluster.follower());
    let mut news = subscriber(cluster.connect(survivor), "SUBSCRIBE news");
    let mut doomed = cluster.connect(leader);
    doomed
        .send(&command(&["EVAL", COUNT_UP, "1", "news"]).repeat(500))
        .unwrap();
    assert_eq!(doomed.reply().unwrap(), integer(1));
    cluster.kill(leader);
    cluster.leader();
    let mut wire = cluster.connect(survivor);
    let last = count_up(&mut wire).int();
    for number in 1..=last {
        assert_eq!(next_text(&mut news), number.to_string());
    }
    // It cannot be known whether a node that does not answer has subscribers.
    let nobody = [
        "EVAL",
        "return redis.call('publish', KEYS[1], 'm')",
        "1",
        "nobody",
    ];
    assert_eq!(wire.call(&nobody).unwrap(), integer(1));

    cluster.start(leader, &[]);
    let mut late = cluster.await_some("a subscription", |cluster| {
        let mut late = cluster.entrance(leader).open(crate::kit::PATIENCE).ok()?;
        let confirmed = late.call(&["SUBSCRIBE", "news"]).ok()?;
        matches!(confirmed, Value::Array(_)).then_some(late)
    });
    assert_eq!(
        shown(&late.ask("SUBSCRIBE __keyevent@0__:incrby")),
        "[subscribe __keyevent@0__:incrby :2]"
    );
    assert_eq!(count_up(&mut wire), integer(last + 1));
    assert_eq!(next_text(&mut late), "n");
    for subscriber in [&mut news, &mut late] {
        assert_eq!(next_text(subscriber), (last + 1).to_string());
        expect_no_more(subscriber);
    }
    eventually("the count is exact again", || {
        wire.call(&nobody).unwrap() == integer(0)
    });
    cluster.expect_equal_digests();
}

/// Neither a witness nor an eventual database has the script in a log.
#[test]
fn a_witness_and_an_eventual_database_have_messages_too() {
    let mut cluster = Cluster::together(3, 1, &["--eventual-databases", "15"]);
    let peers = cluster.peers(3);
    for (node, witness) in ["no", "no", "yes"].into_iter().enumerate() {
        cluster.start(node, &["--cluster-peers", &peers, "--witness", witness]);
    }
    cluster.wait_for_all(3);
    let mut subscribers = [0, 1, 2].map(|node| subscriber(cluster.connect(node), "SUBSCRIBE news"));
    let mut wire = cluster.connect(1);
    assert_eq!(count_up(&mut wire), integer(1));
    assert_eq!(wire.ask("GET heard"), bulk("3"));
    assert_eq!(wire.ask("PUBLISH news 2"), integer(3));
    assert_eq!(wire.ask("SELECT 15"), ok());
    eventually("the database is loaded", || wire.ask("GET k") == Value::Nil);
    let publish = [
        "EVAL",
        "return redis.call('publish', KEYS[1], 3)",
        "1",
        "news",
    ];
    assert_eq!(
        wire.call(&publish).unwrap(),
        integer(1),
        "it waits for no other node"
    );
    // No census is taken for it, or left over for the next script.
    let queued = "EVAL return(redis.call('publish','nobody','')) 0";
    assert_eq!(
        shown(
            &wire
                .pipeline(&["MULTI", queued, "EXEC", "SELECT 0"])
                .unwrap()[2]
        ),
        "[:1]"
    );
    assert_eq!(wire.call(&publish).unwrap(), integer(3));
    for subscriber in &mut subscribers {
        assert_eq!(
            [(); 4].map(|()| next_text(subscriber)),
            ["1", "2", "3", "3"]
        );
        expect_no_more(subscriber);
    }
}
