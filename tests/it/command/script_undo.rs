//! A script that the server stops has no effect that anyone could see. `src/command/golden/undo.rs` covers the types.

use crate::kit::{
    Cluster, Connection, Redis, Server, TEST_TIMEOUT, TestClient, Value, bulk, eventually,
    for_each_core_count, format_reply, integer, ok,
};

const LIMITS: &str = "CONFIG SET script-max-work 30000000 script-max-memory 4mb";

/// Ways to be stopped, each with a part of its error.
const STOPS: [(&str, &str); 4] = [
    ("while true do end", "script-max-work"),
    ("local s = ('x'):rep(1e7)", "script-max-memory"),
    (
        "local s, t = ('x'):rep(1e6), {} for i = 1, 200 do t[i] = s end return t",
        "reply has more than",
    ),
    ("redis.call('info')", "not allowed from script"),
];

const FILL: &str = "for i = 1, 3000 do
      redis.call('rpush', 'list', i .. ('x'):rep(20)) redis.call('hset', 'hash', i, i)
      redis.call('zadd', 'zset', i, i) redis.call('xadd', 'stream', i, 'a', 'b')
    end for i = 1, 20 do redis.call('set', 'k' .. i, i, 'ex', 1000) end";

const CHANGE: &str = "redis.call('lmove', 'list', 'awaited', 'left', 'left') redis.call('hdel', 'hash', 7)
    redis.call('zpopmin', 'zset') redis.call('rename', 'zset', 'renamed') redis.call('xtrim', 'stream', 'maxlen', 5)
    for i = 1, 10 do redis.call('del', 'k' .. i) redis.call('persist', 'k' .. i + 10) end
    redis.call('set', 'absent', 1) redis.call('del', 'absent') redis.call('publish', 'news', 'undone') ";

fn eval(client: &mut TestClient, script: &str) -> Value {
    client.call(&["EVAL", script, "0"])
}

fn filled(server: &Server) -> TestClient {
    let mut client = server.client();
    assert_eq!(eval(&mut client, FILL), Value::Nil);
    assert_eq!(client.run(LIMITS), ok());
    client
}

#[test]
fn no_client_notices_a_stopped_script() {
    for_each_core_count(|server| {
        let mut client = filled(&server);
        let [mut watcher, mut waiter, mut subscriber, mut tracker] =
            [(); 4].map(|()| server.client());
        assert_eq!(client.run("CONFIG SET notify-keyspace-events EA"), ok());
        assert_eq!(watcher.run("WATCH list hash zset k1 k11 absent"), ok());
        waiter.send("BLPOP awaited 0\r\n");
        eventually("the client blocks", || {
            client.info_field("blocked_clients") == "1"
        });
        subscriber.run("PSUBSCRIBE *");
        tracker.run("HELLO 3");
        tracker.expect(&[("CLIENT TRACKING ON", "OK"), ("GET k1", "1")]);
        let digest = client.run("DEBUG DIGEST");
        let mut stop_each_way = |flush: &str| {
            for (stop, reason) in STOPS {
                let reply = eval(&mut client, &format!("{CHANGE}{flush}{stop}"));
                assert!(reply.text().contains(reason), "{reply:?}");
                assert_eq!(client.run("DEBUG DIGEST"), digest, "{flush}{stop}");
            }
        };
        stop_each_way("");
        assert_eq!(format_reply(&tracker.run("PING")), "PONG");
        stop_each_way("redis.call('swapdb', 0, 1) redis.call('flushall') ");
        watcher.expect(&[
            ("MULTI", "OK"),
            ("HLEN hash", "QUEUED"),
            ("EXEC", "[:3000]"),
        ]);
        let push = "redis.call('rpush', 'awaited', 'real') redis.call('publish', 'news', 'real')";
        assert_eq!(eval(&mut client, push), Value::Nil);
        assert_eq!(format_reply(&waiter.reply()), "[awaited real]");
        assert_eq!(
            [(); 2].map(|()| format_reply(&subscriber.reply())),
            [
                "[pmessage * __keyevent@0__:rpush awaited]",
                "[pmessage * news real]"
            ]
        );
    });
}

#[test]
fn only_the_stopped_script_of_a_transaction_is_undone_and_an_own_error_undoes_nothing() {
    for_each_core_count(|server| {
        let mut client = filled(&server);
        client.expect(&[
            ("MULTI", "OK"),
            ("HSET hash 7 before", "QUEUED"),
            ("DEL k1", "QUEUED"),
        ]);
        eval(&mut client, &format!("{CHANGE} while true do end"));
        client.expect(&[("HGET hash 7", "QUEUED"), ("EXISTS k1 k2", "QUEUED")]);
        let replies = client.run("EXEC");
        let replies = replies.elements();
        assert!(
            replies[2].text().ends_with("It has had no effect"),
            "{replies:?}"
        );
        assert_eq!(replies[3..], [bulk("before"), integer(1)]);
        for (count, end) in (1..).zip([
            "error('mine')",
            "redis.call('incr', 'list')",
            "redis.pcall('info') return redis.error_reply('ERR mine')",
        ]) {
            let reply = eval(&mut client, &format!("redis.call('incr', 'kept') {end}"));
            assert!(matches!(reply, Value::Error(_)), "{reply:?}");
            assert_eq!(client.run("GET kept"), bulk(count.to_string()));
        }
    });
}

/// The second checkpoint would be incremental, and must not list the script's deleted keys as removed.
#[test]
fn a_checkpoint_and_a_replay_after_an_undo_have_the_old_keys() {
    let mut server = Server::with_cores(4, &[]);
    let mut client = filled(&server);
    let digest = client.run("DEBUG DIGEST");
    for _ in 0..2 {
        assert_eq!(client.run("SAVE"), ok());
        assert!(eval(&mut client, &format!("{CHANGE} while true do end")).is_error("ERR"));
    }
    server.kill();
    server.launch_with_cores(1);
    assert_eq!(server.client().run("DEBUG DIGEST"), digest);
}

/// Deletes `k1`, has a script stopped that has deleted `k2` and `hash`, and sets `end`.
fn stop_inside_transaction(client: &mut Connection) {
    assert_eq!(client.run(LIMITS), ok());
    let stopped = "EVAL redis.call('del','k2','hash')while(1)do(tostring)(1)end 0";
    let replies = client
        .pipeline(&["MULTI", "DEL k1", stopped, "SET end 1", "EXEC"])
        .unwrap();
    assert!(
        replies[4].elements()[1].text().contains("script-max-work"),
        "{replies:?}"
    );
    assert_eq!(client.run("EXISTS k1 k2 hash"), integer(2));
}

#[test]
fn replicas_with_any_number_of_shards_undo_a_stopped_script() {
    let mut cluster = Cluster::on_loopback(3, &[]).with_cores(&[1, 4, 2]);
    cluster.bootstrap(3);
    let mut client = cluster.connect(cluster.follower());
    assert_eq!(client.call(&["EVAL", FILL, "0"]).unwrap(), Value::Nil);
    stop_inside_transaction(&mut client);
    cluster.expect_equal_digests();
}

#[test]
fn a_redis_replica_never_gets_the_writes_of_a_stopped_script() {
    let (server, redis) = (Server::with_cores(4, &[]), Redis::start());
    let mut client = Connection::open(server.port(), TEST_TIMEOUT).unwrap();
    assert_eq!(client.run("MSET k1 1 k2 2 hash 3"), ok());
    let mut replica = redis.connect();
    assert_eq!(
        replica.run(&format!("REPLICAOF 127.0.0.1 {}", server.port())),
        ok()
    );
    eventually("the replica has synchronized", || {
        replica.run("DBSIZE") == integer(3)
    });
    stop_inside_transaction(&mut client);
    eventually("the replica has caught up", || {
        replica.run("GET end") == bulk("1")
    });
    assert_eq!(replica.run("EXISTS k1 k2 hash"), integer(2));
}
