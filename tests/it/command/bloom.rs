//! Bloom filters on running nodes: replication, checkpoints, memory, permissions and events.

use crate::kit::{Cluster, Server, TestClient, Value, eventually, format_reply};

/// Adds the items `first..first + count` to the filter `key`.
fn madd_line(key: &str, first: usize, count: usize) -> String {
    let items = Vec::from_iter((first..first + count).map(|item| item.to_string()));
    format!("BF.MADD {key} {}", items.join(" "))
}

#[test]
fn filters_are_equal_on_all_replicas_after_checkpoints_and_restarts() {
    let mut cluster = Cluster::on_loopback(3, &[]).with_cores(&[1, 4, 2]);
    cluster.bootstrap(3);
    let follower = cluster.follower();
    let mut client = cluster.connect(follower);
    for line in [
        "CONFIG SET bf-initial-size 10 bf-error-rate 0.001",
        "BF.RESERVE large 0.01 2000000",
        "MULTI",
        "BF.ADD small first",
        "COPY small copy",
        "EXEC",
        "EVAL return(redis.call('BF.ADD',KEYS[1],math.random(99))) 1 copy",
    ] {
        assert!(!client.run(line).is_error(""), "{line}");
    }
    for round in 0..40 {
        if round % 10 == 5 {
            client.run("BGSAVE");
        }
        client
            .pipeline(&["large", "small"].map(|key| madd_line(key, 50 * round, 50)))
            .unwrap();
    }
    assert_eq!(format_reply(&client.run("BF.INFO small FILTERS")), "[:8]");
    let dumps = client.pipeline(&["DUMP large", "DUMP small"]).unwrap();
    client.run("SAVE");
    cluster.kill(follower);
    cluster.start(follower, &[]);
    cluster.await_loaded(follower);
    cluster.expect_equal_digests();
    assert!(
        cluster
            .connect(follower)
            .pipeline(&["DUMP large", "DUMP small"])
            .unwrap()
            == dumps
    );
}

#[test]
fn filters_count_towards_maxmemory_and_are_evicted() {
    let server = Server::with_cores(
        2,
        &["--maxmemory", "64mb", "--maxmemory-policy", "allkeys-lru"],
    );
    let mut client = server.client();
    eventually("the node has published its limit", || {
        client.run("DEL k");
        client
            .run("BF.RESERVE k 0.01 60000000")
            .is_error("OOM the filter would be larger")
    });
    client.run("BF.RESERVE first 0.01 10000000");
    assert!((13_700_000..17_000_000).contains(&client.run("MEMORY USAGE first").int()));
    let mut number = 0;
    eventually("a filter is evicted", || {
        number += 1;
        client.run(&format!("BF.RESERVE {number} 0.01 10000000"));
        client.info_field("evicted_keys") != "0"
    });
}

#[test]
fn acl_rules_name_the_commands_and_their_category() {
    let server = Server::start(&[]);
    server.client().expect(&[
        ("ACL SETUSER none on nopass ~* +@all -@bloom", "OK"),
        (
            "ACL SETUSER some on nopass ~seen* +@bloom -bf.reserve",
            "OK",
        ),
        ("AUTH some x", "OK"),
        ("BF.ADD seen a", ":1"),
    ]);
    for (user, line) in [
        ("none", "BF.CARD seen"),
        ("some", "BF.RESERVE seen2 0.1 1"),
        ("some", "BF.ADD other a"),
    ] {
        let mut client = server.client();
        client.run(&format!("AUTH {user} x"));
        assert!(client.run(line).is_error("NOPERM"), "{line}");
    }
    let mut client = server.client();
    assert_eq!(client.run("ACL CAT bloom").elements().len(), 11);
    assert_eq!(
        client
            .run("COMMAND LIST FILTERBY MODULE bf")
            .elements()
            .len(),
        11
    );
    assert!(
        client
            .run("INFO modules")
            .text()
            .contains("module:name=bf,ver=80800,")
    );
}

#[test]
fn only_a_new_item_notifies_invalidates_and_aborts_a_watch() {
    let server = Server::with_cores(4, &["--notify-keyspace-events", "Kd"]);
    let [mut client, mut listener, mut watcher, mut tracker] = [(); 4].map(|()| server.client());
    let next_message = |listener: &mut TestClient| format_reply(&listener.reply().elements()[2]);
    listener.run("SUBSCRIBE __keyspace@0__:k");
    let id = tracker.run("CLIENT ID").int();
    tracker.run("SUBSCRIBE __redis__:invalidate");
    client.expect(&[("BF.RESERVE k 0.01 10", "OK"), ("BF.ADD k a", ":1")]);
    watcher.run(&format!("CLIENT TRACKING on REDIRECT {id}"));
    watcher.expect(&[("WATCH k", "OK"), ("BF.EXISTS k b", ":0")]);
    client.expect(&[("BF.MADD k a a", "[:0 :0]")]);
    watcher.expect(&[("MULTI", "OK"), ("EXEC", "[]"), ("WATCH k", "OK")]);
    client.expect(&[("BF.INSERT k ITEMS a b", "[:0 :1]")]);
    watcher.run("MULTI");
    assert_eq!(watcher.run("EXEC"), Value::Nil);
    assert_eq!(
        [(); 3].map(|()| next_message(&mut listener)),
        ["bf.reserve", "bf.add", "bf.insert"]
    );
    assert_eq!(next_message(&mut tracker), "[k]");
}

#[test]
fn filters_wait_for_cluster_version_4() {
    let args = [
        "--cluster-version-max",
        "3",
        "--bf-initial-size",
        "5",
        "--bf-error-rate",
        "7",
    ];
    let server = Server::start(&args);
    let mut client = server.client();
    for line in ["BF.ADD k a", "CONFIG SET bf-initial-size 7"] {
        let reply = format_reply(&client.run(line));
        assert!(reply.contains("cluster version 4"), "{line}: {reply}");
    }
    assert!(
        client
            .run("EVAL return(redis.call('BF.ADD','k','a')) 0")
            .is_error("ERR")
    );
    client.expect(&[("DBSIZE", ":0"), ("MODULE LIST", "[]")]);
    assert!(!client.run("INFO modules").text().contains("name=bf"));
}

#[test]
fn the_layers_that_a_command_adds_count_against_the_work_limit_of_a_script() {
    let server = Server::start(&[]);
    let mut client = server.client();
    client.run("CONFIG SET script-max-work 10000000");
    let script = "local t = {} for i = 1, 300 do t[i] = i end for i = 1, 20 do \
        redis.call('BF.INSERT', 'k', 'CAPACITY', 1, 'EXPANSION', 1, 'ITEMS', unpack(t)) redis.call('DEL', 'k') end";
    let reply = format_reply(&client.call(&["EVAL", script, "0"]));
    assert!(reply.contains("script-max-work"), "{reply}");
}

#[test]
fn config_rewrite_keeps_the_settings_of_filters_below_cluster_version_4() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "cluster-version-max 3\nbf-initial-size 5\n").unwrap();
    let server = Server::start_with_config(file.path(), 1);
    server.client().expect(&[("CONFIG REWRITE", "OK")]);
    let text = std::fs::read_to_string(&file).unwrap();
    assert!(text.contains("bf-initial-size 5\n"), "{text}");
}
