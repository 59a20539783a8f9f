//! The first write after memory is freed, or after `maxmemory` is raised, is not refused with `OOM`.

use crate::kit::{
    Cluster, Connection, TEST_TIMEOUT, Value, eventually, field, for_each_core_count, integer, ok,
};

/// Writes 24 MB of data, as 6,000 keys or as one hash: enough elements to be freed on a background thread.
fn write_test_data(connection: &mut Connection, is_hash: bool) {
    let value = "v".repeat(4000);
    let command = if is_hash { "HSET big" } else { "SET" };
    for batch in 0..12 {
        let lines = (0..500).map(|number| format!("{command} {batch}:{number} {value}"));
        let replies = connection.pipeline(&lines.collect::<Vec<_>>()).unwrap();
        assert!(!replies.iter().any(|reply| matches!(reply, Value::Error(_))));
    }
}

/// Sets `maxmemory` below the size of the data, and waits until writes are refused.
fn set_maxmemory_below_usage(connection: &mut Connection) {
    let info = connection.run("INFO memory").text();
    let data: u64 = field(&info, "used_memory_dataset")
        .unwrap()
        .parse()
        .unwrap();
    assert!(data > 20_000_000);
    let limit = data - 2_000_000;
    assert_eq!(
        connection.run(&format!("CONFIG SET maxmemory {limit}")),
        ok()
    );
    eventually("memory is full", || {
        connection.run("SET a 1").is_error("OOM")
    });
}

/// Exceeds `maxmemory`, then sends one pipeline of the command `release`, which frees memory, followed by the commands
/// `write`. Asserts that the last reply is `expected`.
fn expect_write_after_free(
    connection: &mut Connection,
    release: &str,
    write: &[&str],
    expected: Value,
) {
    write_test_data(connection, release.ends_with("big"));
    set_maxmemory_below_usage(connection);
    // Deleting one key does not free enough memory to get below `maxmemory`.
    let replies = connection.pipeline(&["DEL 0:0", "SET a 1"]).unwrap();
    assert!(replies[1].is_error("OOM"), "{replies:?}");
    let replies = connection.pipeline(&[&[release], write].concat()).unwrap();
    assert_eq!(
        replies.last(),
        Some(&expected),
        "after {release}: {replies:?}"
    );
    assert_eq!(connection.run("CONFIG SET maxmemory 0"), ok());
    assert_eq!(connection.run("SET a 1"), ok());
    assert_eq!(connection.run("FLUSHALL"), ok());
}

#[test]
fn freed_memory_is_usable_immediately_on_a_single_node() {
    for_each_core_count(|server| {
        let connection = &mut Connection::open(server.port(), TEST_TIMEOUT).unwrap();
        expect_write_after_free(connection, "FLUSHALL SYNC", &["SET a 1"], ok());
        let script = "EVAL return(redis.call('incr','n')) 0";
        expect_write_after_free(connection, "FLUSHDB", &[script], integer(1));
        let replies = Value::Array(vec![ok()]);
        expect_write_after_free(
            connection,
            "DEL big",
            &["MULTI", "SET a 1", "EXEC"],
            replies,
        );
    });
}

#[test]
fn freed_memory_is_usable_immediately_through_a_follower() {
    let cluster =
        Cluster::start_three_nodes(&["--cluster-election-ms", "2000", "--durability", "low"]);
    let connection = &mut cluster.connect(cluster.follower());
    expect_write_after_free(connection, "FLUSHALL", &["SET a 1"], ok());
    expect_write_after_free(connection, "DEL big", &["SET a 1"], ok());

    let set_all = |limit: &str| {
        for node in 0..3 {
            let reply = cluster
                .connect(node)
                .call(&["CONFIG", "SET", "maxmemory", limit]);
            assert_eq!(reply.unwrap(), ok());
        }
    };
    set_all("1");
    eventually("memory is full", || {
        connection.run("SET a 1").is_error("OOM")
    });
    set_all("1gb");
    assert_eq!(connection.run("SET a 1"), ok());
}

/// The reply is larger than the socket's buffers and is not read, so the pop stays unconfirmed.
#[test]
fn an_unconfirmed_pop_does_not_count_towards_maxmemory() {
    const ELEMENT_BYTES: u64 = 32 << 20;
    // On a busy machine, copying the element can starve the leader past the default election timeout.
    let args = ["--pop-redelivery", "yes", "--cluster-election-ms", "3000"];
    let cluster = Cluster::start_three_nodes(&args);
    let leader = cluster.leader();
    let memory = |name| -> u64 { cluster.info_field(leader, "memory", name).parse().unwrap() };
    let (mut producer, mut consumer) = (cluster.connect(leader), cluster.connect(leader));
    let element = "x".repeat(ELEMENT_BYTES as usize);
    let pushed = producer.call(&["RPUSH", "queue", &element]);
    assert_eq!(pushed.unwrap(), integer(1));
    consumer.send(b"LPOP queue\r\n").unwrap();
    eventually("the pop to run", || {
        memory("mem_not_counted_for_evict") >= ELEMENT_BYTES
    });
    let limit = memory("used_memory") - ELEMENT_BYTES / 2;
    assert_eq!(producer.run(&format!("CONFIG SET maxmemory {limit}")), ok());
    for _ in 0..10 {
        assert_eq!(producer.run("SET a 1"), ok());
    }
    assert!(consumer.reply().unwrap().text() == element);
    eventually("the pop to be confirmed", || {
        memory("mem_not_counted_for_evict") == memory("mem_deleted_keys")
    });
}
