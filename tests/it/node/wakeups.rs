//! A request involves only the cores that have its keys and its client. Each message to another core may wake it.

use std::time::Duration;

use crate::kit::{Cluster, Connection, Server, TEST_TIMEOUT, Value, eventually, field, ok};

const CORES: usize = 24;
const REQUESTS: i64 = 20;
const ROUNDS: i64 = 5;

/// The messages between cores so far, including those of the `INFO` that counts them.
fn total(client: &mut Connection) -> i64 {
    let info = client.run("INFO stats").text();
    let count = field(&info, "total_core_messages").unwrap();
    count.parse().unwrap()
}

/// Waits for the end of the digest sweep that follows a write. A new node's first sweep starts with tiny slices, and so
/// sends messages to all cores ten times a second, for longer than all rounds take. Later sweeps have one slice.
fn await_idle_cores(client: &mut Connection) {
    eventually("a second without messages between cores", || {
        let (first, second) = (total(client), total(client));
        let sent_by_info = second - first;
        std::thread::sleep(Duration::from_secs(1));
        total(client) - second == sent_by_info
    });
}

/// The mean number of messages between cores for the commands of `request`, in which `#` stands for its number.
/// It is that of the best round, because status changes and digests add messages to all cores at any time.
fn messages_per_request(client: &mut Connection, request: &[&str], pause_ms: u64) -> i64 {
    let run = |client: &mut Connection, number: i64| {
        let lines = request
            .iter()
            .map(|line| line.replace('#', &number.to_string()));
        let replies = client.pipeline(&Vec::from_iter(lines)).unwrap();
        let has_failed = replies.iter().any(|reply| matches!(reply, Value::Error(_)));
        assert!(!has_failed, "{request:?}: {replies:?}");
        std::thread::sleep(Duration::from_millis(pause_ms));
    };
    let rounds = (0..ROUNDS).map(|round| {
        let before = total(client);
        (0..REQUESTS).for_each(|number| run(client, round * REQUESTS + number));
        (total(client) - before) / REQUESTS
    });
    rounds.min().unwrap()
}

#[test]
fn confined_scripts_and_writes_for_the_change_feed_involve_few_cores() {
    const ONE_KEY: &str = "EVAL return(redis.call('incr',KEYS[1])) 1 k#";
    let server = Server::with_cores(CORES, &["--change-feed-size", "8mb"]);
    let client = &mut Connection::open(server.port(), TEST_TIMEOUT).unwrap();
    let library = "#!lua name=l\nredis.register_function('f', function(keys) \
        return redis.call('incr', keys[1] .. ':n') end)";
    assert!(
        !client
            .call(&["FUNCTION", "LOAD", library])
            .unwrap()
            .is_error("")
    );
    assert_eq!(client.run("SET k 1"), ok());
    await_idle_cores(client);
    for request in [
        &["SET k# 1"][..],
        &[ONE_KEY],
        &["EVAL_RO return(redis.call('get',KEYS[1])) 1 k#"],
        &["EVAL return(redis.call('msetnx',KEYS[1],1,KEYS[2],2)) 2 a# b#"],
        &["MULTI", ONE_KEY, "INCR n#", "EXEC"],
    ] {
        let messages = messages_per_request(client, request, 0);
        assert!(messages < CORES as i64 / 2, "{request:?}: {messages}");
    }
    assert_eq!(client.run("CONFIG SET script-undeclared-keys slot"), ok());
    let messages = messages_per_request(client, &["FCALL f 1 {k#}"], 0);
    assert!(messages < CORES as i64 / 2, "{messages}");
}

#[test]
fn a_linearizable_read_involves_few_cores() {
    let mut cluster = Cluster::on_loopback(3, &[]).with_cores(&[CORES / 2; 3]);
    cluster.bootstrap(3);
    for node in [cluster.leader(), cluster.follower()] {
        let client = &mut cluster.connect(node);
        await_idle_cores(client);
        let messages = messages_per_request(client, &["GET k#"], 11);
        assert!(messages < CORES as i64 / 3, "{messages}");
    }
}
