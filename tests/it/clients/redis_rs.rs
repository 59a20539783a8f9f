//! Tests with the `redis` crate (redis-rs).

use std::collections::{HashMap, HashSet};

use redis::Commands;
use redis::streams::{
    StreamClaimReply, StreamInfoGroupsReply, StreamPendingReply, StreamReadOptions, StreamReadReply,
};

use crate::kit::for_each_core_count;

#[test]
fn redis_rs_runs_common_commands_pipelines_and_scans() {
    for_each_core_count(|server| {
        let mut r = server.redis_rs_connection();
        let _: () = r.set("a", 1).unwrap();
        assert_eq!(r.get::<_, i64>("a").unwrap(), 1);
        assert_eq!(r.get::<_, Option<String>>("missing").unwrap(), None);
        assert_eq!(r.incr::<_, _, i64>("a", 41).unwrap(), 42);
        let _: () = r.hset_multiple("h", &[("f", "1"), ("g", "2")]).unwrap();
        let all: HashMap<String, i64> = r.hgetall("h").unwrap();
        assert_eq!(all, HashMap::from([("f".into(), 1), ("g".into(), 2)]));
        let _: () = r.rpush("l", &[1, 2, 3]).unwrap();
        assert_eq!(r.lrange::<_, Vec<i64>>("l", 0, -1).unwrap(), [1, 2, 3]);
        let _: () = r.sadd("s", &["x", "y"]).unwrap();
        let members: HashSet<String> = r.smembers("s").unwrap();
        assert_eq!(members.len(), 2);
        let _: () = r.zadd("z", "m", 1.5).unwrap();
        assert_eq!(r.zscore::<_, _, f64>("z", "m").unwrap(), 1.5);
        let error = r.incr::<_, _, i64>("l", 1).unwrap_err();
        assert_eq!(error.code(), Some("WRONGTYPE"));

        let mut pipe = redis::pipe();
        for number in 0..5000 {
            pipe.set(format!("p:{}", number % 100), number).ignore();
            pipe.get(format!("p:{}", number % 100));
        }
        let read: Vec<i64> = pipe.query(&mut r).unwrap();
        assert_eq!(read, (0..5000).collect::<Vec<i64>>());

        let mut atomic = redis::pipe();
        atomic.atomic().set("t", 1).ignore().incr("t", 1).get("t");
        assert_eq!(atomic.query::<(i64, i64)>(&mut r).unwrap(), (2, 2));

        let mut seen: HashSet<String> = HashSet::new();
        for key in r.scan_match::<_, String>("p:*").unwrap() {
            seen.insert(key.unwrap());
        }
        assert_eq!(seen.len(), 100);
    });
}

/// A consumer group worker, as in the crate's documentation.
#[test]
fn redis_rs_reads_claims_and_acknowledges_stream_entries() {
    for_each_core_count(|server| {
        let mut r = server.redis_rs_connection();
        let _: () = r.xgroup_create_mkstream("jobs", "workers", "0").unwrap();
        let first: String = r.xadd("jobs", "*", &[("n", "1")]).unwrap();
        let _: String = r.xadd("jobs", "*", &[("n", "2")]).unwrap();
        let options = StreamReadOptions::default()
            .group("workers", "one")
            .count(1)
            .block(100);
        let read: StreamReadReply = r.xread_options(&["jobs"], &[">"], &options).unwrap();
        let entry = &read.keys[0].ids[0];
        assert_eq!((&entry.id, entry.get::<i64>("n")), (&first, Some(1)));
        let pending: StreamPendingReply = r.xpending("jobs", "workers").unwrap();
        assert_eq!(pending.count(), 1);
        let claimed: StreamClaimReply =
            r.xclaim("jobs", "workers", "two", 0, &[&entry.id]).unwrap();
        assert_eq!(claimed.ids[0].id, first);
        assert_eq!(
            r.xack::<_, _, _, i64>("jobs", "workers", &[&first])
                .unwrap(),
            1
        );
        let groups: StreamInfoGroupsReply = r.xinfo_groups("jobs").unwrap();
        assert_eq!(
            (groups.groups[0].pending, groups.groups[0].consumers),
            (0, 2)
        );
    });
}

#[test]
fn redis_rs_watch_transactions_lose_no_concurrent_increments() {
    for_each_core_count(|server| {
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    let mut r = server.redis_rs_connection();
                    for _ in 0..50 {
                        let key = "count";
                        loop {
                            let _: () = redis::cmd("WATCH").arg(key).query(&mut r).unwrap();
                            let value: i64 = r.get::<_, Option<i64>>(key).unwrap().unwrap_or(0);
                            let mut pipe = redis::pipe();
                            pipe.atomic().set(key, value + 1).ignore().get(key);
                            let done: Option<(i64,)> = pipe.query(&mut r).unwrap();
                            if let Some((now,)) = done {
                                assert_eq!(now, value + 1);
                                break;
                            }
                        }
                    }
                });
            }
        });
        assert_eq!(
            server.redis_rs_connection().get::<_, i64>("count").unwrap(),
            200
        );
    });
}
