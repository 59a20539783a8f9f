//! Checks that each write unblocks the same clients as in Redis, and that they get the same replies.

use crate::kit::{
    Cluster, Connection, Redis, Server, TEST_TIMEOUT, Value, bulk, eventually, field,
    for_each_core_count, format_reply, ok,
};

/// Creates `s`, the key that clients wait for, and keys of every type that `WRITES` uses as sources.
const SETUP_COMMANDS: &str = "FLUSHALL; XADD s 1 a 1; XGROUP CREATE s g $; SET text x; SADD set 1; ZADD zset 1 a; \
    RPUSH list 1; GEOADD geo 1 1 a; XADD bare 5 a 1; XADD unread 5 a 1; XGROUP CREATE unread g 0; \
    XADD read 5 a 1; XGROUP CREATE read g $; XGROUP CREATE other g $ MKSTREAM";

const BLOCKING_STREAM_READS: &[&str] = &[
    "XREADGROUP GROUP g c BLOCK 0 STREAMS s >",
    "XREADGROUP GROUP g c BLOCK 0 STREAMS other s > >",
    "XREAD BLOCK 0 STREAMS s $",
];

/// Blocking pops, which wait for `s` while it is absent.
const BLOCKING_POPS: &[&str] = &[
    "BLPOP absent s 0",
    "BRPOP s 0",
    "BLMPOP 0 1 s LEFT",
    "BLMOVE s target LEFT LEFT 0",
    "BRPOPLPUSH s text 0",
    "BZPOPMIN s 0",
    "BZPOPMAX absent s 0",
    "BZMPOP 0 1 s MIN",
];

/// The writes to test. Each element is one pipeline, with `; ` between its commands. `@key` stands for the `DUMP`
/// payload of that key.
const WRITES: &[&str] = &[
    "SET s x",
    "SETEX s 1000 x",
    "MSET text x s x set x",
    "GETDEL s",
    "DEL text s",
    "UNLINK s",
    "RENAME s elsewhere",
    "RENAME text s",
    "RENAME list s",
    "RENAME zset s",
    "RENAME bare s",
    "RENAME unread s",
    "RENAME read s",
    "COPY list s REPLACE",
    "COPY unread s REPLACE",
    "RESTORE s 0 @zset REPLACE",
    "RESTORE s 0 @unread REPLACE",
    "RESTORE s 1 @text REPLACE ABSTTL",
    "MOVE s 1",
    "SELECT 1; RPUSH s 1; MOVE s 0; SELECT 0",
    "SUNIONSTORE s set",
    "SINTERSTORE s set absent",
    "ZUNIONSTORE s 1 zset",
    "ZRANGESTORE s zset 0 -1",
    "GEOSEARCHSTORE s geo FROMLONLAT 1 1 BYRADIUS 1 km",
    "SORT list STORE s",
    "BITOP NOT s text",
    "BITOP AND s absent",
    "PEXPIREAT s 1",
    "FLUSHDB",
    "FLUSHALL",
    "SWAPDB 0 1",
    "SELECT 1; ZADD s 1 a; SELECT 0; SWAPDB 0 1",
    "XGROUP DESTROY s g",
    "XGROUP SETID s g 0",
    "XGROUP DELCONSUMER s g c",
    "XTRIM s MAXLEN 0",
    "DEL s; XGROUP CREATE s g $ MKSTREAM",
    "MULTI; SET s x; EXEC",
    "MULTI; SET s x; DEL s; EXEC",
    "MULTI; DEL s; XGROUP CREATE s g $ MKSTREAM; EXEC",
    "MULTI; RPUSH s 1; DEL s; EXEC",
    "EVAL redis.call('set','s','x') 0",
    "EVAL redis.call('sunionstore',KEYS[1],KEYS[2]) 2 s absent",
    "EVAL redis.call('copy','list','s','replace') 0",
];

fn blocked_count(control: &mut Connection) -> String {
    let info = control.run("INFO clients").text();
    field(&info, "blocked_clients").expect("a count").into()
}

fn send_and_await_blocked(waiter: &mut Connection, control: &mut Connection, request: &str) {
    let before = blocked_count(control);
    waiter.send(format!("{request}\r\n").as_bytes()).unwrap();
    // Busy-wait: there are hundreds of cases, and each wait is far shorter than the polling interval of `eventually`.
    let started = std::time::Instant::now();
    while blocked_count(control) == before {
        assert!(started.elapsed() < TEST_TIMEOUT, "{request} does not block");
    }
}

fn run_pipeline(control: &mut Connection, lines: &str) {
    control
        .pipeline(&lines.split("; ").collect::<Vec<_>>())
        .unwrap();
}

/// Blocks a client with `request`, runs `write`, and returns the blocked client's reply; nil if it stays blocked.
fn reply_after_write(
    [control, waiter]: &mut [Connection; 2],
    request: &str,
    write: &str,
) -> String {
    run_pipeline(control, SETUP_COMMANDS);
    if BLOCKING_POPS.contains(&request) {
        control.run("DEL s");
    }
    let id = waiter.run("CLIENT ID").int();
    send_and_await_blocked(waiter, control, request);
    if write.contains('@') {
        let words = write.split(' ').map(|word| match word.strip_prefix('@') {
            Some(key) => control.run(&format!("DUMP {key}")).bytes().to_vec(),
            None => word.as_bytes().to_vec(),
        });
        let words: Vec<Vec<u8>> = words.collect();
        assert_eq!(control.call(&words).unwrap(), ok());
    } else {
        run_pipeline(control, write);
    }
    // A write gets its reply only after the clients that it unblocks have been served.
    control.run(&format!("CLIENT UNBLOCK {id}"));
    format_reply(&waiter.reply().unwrap())
}

fn compare_with_redis(connect: impl Fn() -> Connection) {
    let directory = tempfile::tempdir().unwrap();
    let redis = Redis::start_pinned("redis-8", directory.path(), &[]);
    let Some(redis) = redis else { return };
    let (mut ours, mut theirs) = ([connect(), connect()], [redis.connect(), redis.connect()]);
    let (mut differing, mut unblocked) = (Vec::new(), 0);
    for request in BLOCKING_STREAM_READS.iter().chain(BLOCKING_POPS) {
        for write in WRITES {
            let [ours, theirs] =
                [&mut ours, &mut theirs].map(|clients| reply_after_write(clients, request, write));
            unblocked += usize::from(theirs != format_reply(&Value::Nil));
            if ours != theirs {
                differing.push(format!(
                    "{request} | {write}\n  ours   {ours}\n  redis  {theirs}"
                ));
            }
        }
    }
    assert!(differing.is_empty(), "{}", differing.join("\n"));
    assert!(unblocked > 2 * WRITES.len());
}

fn connect(server: &Server) -> Connection {
    Connection::open(server.port(), TEST_TIMEOUT).unwrap()
}

#[test]
fn writes_unblock_the_same_clients_as_in_redis() {
    for_each_core_count(|server| compare_with_redis(|| connect(&server)));
}

#[test]
fn writes_through_a_follower_unblock_the_same_clients_as_in_redis() {
    let mut cluster = Cluster::on_loopback(3, &["--durability", "low"]).with_cores(&[3]);
    cluster.bootstrap(3);
    let follower = cluster.follower();
    compare_with_redis(|| cluster.connect(follower));

    let (mut waiter, mut control) = (cluster.connect(follower), cluster.connect(follower));
    run_pipeline(&mut control, SETUP_COMMANDS);
    send_and_await_blocked(&mut waiter, &mut control, BLOCKING_STREAM_READS[0]);
    cluster.connect(cluster.leader()).run("SET s x");
    assert!(waiter.reply().unwrap().is_error("WRONGTYPE"));
    run_pipeline(
        &mut control,
        "DEL s; XADD s IDMPAUTO p * a 1; XGROUP CREATE s g 0; XADD s 9999999999999 a 1",
    );
    assert_eq!(
        control
            .run("XNACK s g FATAL IDS 1 9999999999999 FORCE")
            .int(),
        1
    );
    cluster.expect_equal_digests();
}

/// Redis serves a blocked client between any two commands. In quorate, the unblocked command is ordered in the Raft log
/// after the rest of the pipeline that unblocked it.
#[test]
fn the_rest_of_a_pipeline_runs_before_a_client_that_an_error_unblocks() {
    let server = Server::start(&[]);
    let mut clients = [connect(&server), connect(&server)];
    let reply = reply_after_write(&mut clients, BLOCKING_STREAM_READS[0], "SET s x; DEL s");
    assert!(reply.contains("NOGROUP"), "{reply}");
}

#[test]
fn eviction_and_expiry_unblock_a_consumer() {
    for_each_core_count(|server| {
        let (mut waiter, mut control) = (connect(&server), connect(&server));
        // A write removes the expired key lazily, unless active expiry removes it first.
        for write in ["XTRIM s MAXLEN 0", "HSET s f v", "INCR s", "PING"] {
            run_pipeline(&mut control, SETUP_COMMANDS);
            send_and_await_blocked(&mut waiter, &mut control, BLOCKING_STREAM_READS[0]);
            control.run("PEXPIRE s 2");
            while control.run("EXISTS s").int() == 1 {}
            control.run(write);
            let reply = waiter.reply().unwrap();
            assert!(
                reply.is_error("NOGROUP") || reply.is_error("WRONGTYPE"),
                "{write}: {reply:?}"
            );
        }
        run_pipeline(&mut control, SETUP_COMMANDS);
        send_and_await_blocked(&mut waiter, &mut control, BLOCKING_STREAM_READS[0]);
        control.run("CONFIG SET maxmemory-policy allkeys-random maxmemory 1");
        eventually("the stream is evicted", || {
            control.run("SET text x");
            control.run("EXISTS s").int() == 0
        });
        assert!(waiter.reply().unwrap().is_error("NOGROUP"));
    });
}

#[test]
fn a_claiming_consumer_gets_entries_that_become_idle_while_it_is_blocked() {
    for_each_core_count(|server| {
        let [mut control, mut plain, mut claiming] = [(); 3].map(|()| connect(&server));
        let claimed =
            |reply: Value| reply.elements()[0].elements()[1].elements()[0].elements()[0].clone();
        run_pipeline(&mut control, SETUP_COMMANDS);
        // No entry is pending when the claiming consumer blocks, and the new entry goes to a consumer that blocked
        // earlier.
        send_and_await_blocked(&mut plain, &mut control, BLOCKING_STREAM_READS[0]);
        send_and_await_blocked(
            &mut claiming,
            &mut control,
            "XREADGROUP GROUP g d BLOCK 0 CLAIM 100 STREAMS other s > >",
        );
        control.run("XADD s 2 a 1");
        assert_eq!(claimed(plain.reply().unwrap()), bulk("2-0"));
        assert_eq!(claimed(claiming.reply().unwrap()), bulk("2-0"));

        // An entry released by XNACK goes only to the claiming consumer, whatever its minimum idle time.
        send_and_await_blocked(&mut plain, &mut control, BLOCKING_STREAM_READS[0]);
        let request =
            "XREADGROUP GROUP g e BLOCK 9000000000000000000 CLAIM 1000000000 STREAMS other s > >";
        send_and_await_blocked(&mut claiming, &mut control, request);
        assert_eq!(control.run("XNACK s g FAIL IDS 1 2").int(), 1);
        assert_eq!(claimed(claiming.reply().unwrap()), bulk("2-0"));
        assert_eq!(blocked_count(&mut control), "1");

        let request = "XREADGROUP GROUP g e BLOCK 0 CLAIM 9223372036854775807 STREAMS s >";
        send_and_await_blocked(&mut claiming, &mut control, request);
        control.run("XADD s 3 a 1");
        assert_eq!(claimed(plain.reply().unwrap()), bulk("3-0"));
        control.run("XADD s 4 a 1");
        assert_eq!(claimed(claiming.reply().unwrap()), bulk("4-0"));
    });
}

#[test]
fn replicaof_unblocks_all_clients_and_replicated_writes_serve_later_readers() {
    let redis = Redis::start();
    for_each_core_count(|server| {
        let [mut control, mut popper, mut reader] = [(); 3].map(|()| connect(&server));
        send_and_await_blocked(&mut popper, &mut control, BLOCKING_POPS[0]);
        send_and_await_blocked(&mut reader, &mut control, BLOCKING_STREAM_READS[2]);
        assert_eq!(
            control.run(&format!("REPLICAOF 127.0.0.1 {}", redis.port())),
            ok()
        );
        for waiter in [&mut popper, &mut reader] {
            let reply = waiter.reply().unwrap();
            assert!(reply.is_error("UNBLOCKED force unblock"), "{reply:?}");
            assert_eq!(waiter.read_to_end().unwrap(), b"");
        }
        let mut reader = connect(&server);
        eventually("the node to follow the Redis primary", || {
            let info = control.run("INFO replication").text();
            field(&info, "quorate_source_phase") == Some("following")
        });
        send_and_await_blocked(&mut reader, &mut control, BLOCKING_STREAM_READS[2]);
        let mut source = redis.connect();
        // Redis replicates an approximate trim as an exact one, but keeps its `LIMIT` argument.
        let id = source.run("XADD s MAXLEN ~ 10 LIMIT 10 * a 1").text();
        assert_eq!(
            format_reply(&reader.reply().unwrap()),
            format!("[[s [[{id} [a 1]]]]]")
        );
        source.run("FLUSHALL");
    });
}
