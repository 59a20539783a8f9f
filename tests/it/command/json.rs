//! JSON documents on running nodes: replication, checkpoints, shards, scripts, memory, permissions and events.

use crate::kit::{Cluster, Server, TestClient, Value, eventually, format_reply};

/// A document of about 50 bytes for each of `count` members and elements.
fn large_document(count: usize) -> String {
    let members =
        Vec::from_iter((0..count).map(|n| format!(r#""m{n}":{{"n":{n},"s":"some-text"}}"#)));
    let elements = Vec::from_iter((0..count).map(|n| format!("[{n},{n}.5]")));
    format!(
        r#"{{"object":{{{}}},"list":[{}]}}"#,
        members.join(","),
        elements.join(",")
    )
}

#[test]
fn documents_are_equal_on_all_replicas_after_checkpoints_and_restarts() {
    let mut cluster = Cluster::on_loopback(3, &[]).with_cores(&[1, 4, 2]);
    cluster.bootstrap(3);
    let follower = cluster.follower();
    let mut client = cluster.connect(follower);
    let mut run_all = |lines: &[String]| {
        for (reply, line) in client.pipeline(lines).unwrap().iter().zip(lines) {
            assert!(!reply.is_error(""), "{line:.80}: {reply:?}");
        }
    };
    run_all(&[
        format!("JSON.MSET large $ {} small $ []", large_document(20_000)),
        "COPY large copy".into(),
    ]);
    for n in 0..200 {
        let script = "return(redis.call('JSON.ARRAPPEND',KEYS[1],'$',math.random(99)))";
        run_all(&[
            format!("JSON.DEL large $.object.m{}", 97 * n),
            format!("JSON.MSET large $.object.new{n} {n} copy $.list[{n}] null"),
            format!("JSON.ARRINSERT large $.list {} true", 89 * n),
            format!("EVAL {script} 1 small"),
        ]);
        if n % 50 == 10 {
            run_all(&["SAVE".into()]);
        }
    }
    let reads = [
        "JSON.MGET large copy small .",
        "JSON.GET large $.object.m98",
    ];
    let before = cluster.connect(follower).pipeline(&reads).unwrap();
    assert_eq!(before[1].text(), r#"[{"n":98,"s":"some-text"}]"#);
    cluster.kill(follower);
    cluster.start(follower, &[]);
    cluster.await_loaded(follower);
    cluster.expect_equal_digests();
    assert!(cluster.connect(follower).pipeline(&reads).unwrap() == before);
}

#[test]
fn commands_on_keys_of_several_shards_reply_as_on_one() {
    let keys = Vec::from_iter((0..20).map(|n| format!("k{n}")));
    let triples = Vec::from_iter(keys.iter().map(|key| format!(r#"{key} $ {{"v":"{key}"}}"#)));
    let (keys, triples) = (keys.join(" "), triples.join(" "));
    let lines = [
        "SET string 1".to_string(),
        format!("JSON.MSET {triples} string $ 1"),
        format!("EXISTS {keys}"),
        format!("JSON.MSET {triples}"),
        format!("JSON.MGET {keys} string missing k0 $.v"),
        format!("JSON.MGET {keys} $["),
        format!("JSON.MGET {keys} $[?@=~'(']"),
        "MULTI".into(),
        format!("JSON.MGET {keys} v"),
        "JSON.STRAPPEND k7 v \"!\"".into(),
        format!("JSON.MGET {keys} v"),
        "EXEC".into(),
    ];
    let [one, several] = [1, 5].map(|cores| {
        let server = Server::with_cores(cores, &[]);
        let mut client = server.client();
        lines.clone().map(|line| format_reply(&client.run(&line)))
    });
    assert_eq!(one, several);
    assert_eq!(one[2..4], [":0", "OK"]);
    assert!(one[4].ends_with(r#"["k19"] nil nil ["k0"]]"#), "{}", one[4]);
}

#[test]
fn the_steps_of_a_path_count_against_the_work_limit_of_a_script() {
    let server = Server::start(&[]);
    let mut client = server.client();
    client.run("CONFIG SET script-max-work 10000000");
    client.run(&format!("JSON.SET k $ {}", large_document(2000)));
    let script = "for i = 1, 200 do redis.call('JSON.GET', KEYS[1], ARGV[1]) end return 1";
    let mut run = |path| format_reply(&client.call(&["EVAL", script, "1", "k", path]));
    assert_eq!(run("$.missing"), ":1");
    assert!(run("$..missing").contains("script-max-work"));
    client.run(&format!("JSON.SET k $ \"{}\"", "x".repeat(1_000_000)));
    let script = "for i = 1, 200 do redis.call('JSON.STRAPPEND', KEYS[1], '\"x\"') end";
    assert!(format_reply(&client.call(&["EVAL", script, "1", "k"])).contains("script-max-work"));
}

#[test]
fn documents_count_towards_maxmemory_and_are_evicted() {
    let server = Server::with_cores(
        2,
        &["--maxmemory", "32mb", "--maxmemory-policy", "allkeys-lru"],
    );
    let (mut client, document) = (server.client(), large_document(20_000));
    client.run(&format!("JSON.SET first $ {document}"));
    let bytes = client.run("MEMORY USAGE first").int() as usize;
    assert!(
        (document.len() / 2..2 * document.len()).contains(&bytes),
        "{bytes}"
    );
    let spread = format!("JSON.SET first $.list[*] [{}]", vec!["1"; 2000].join(","));
    eventually("the node has published its limit", || {
        client.run(&format!("JSON.SET first $ {document}"));
        client
            .run(&spread)
            .is_error("OOM the document would be larger")
    });
    let mut number = 0;
    eventually("a document is evicted", || {
        number += 1;
        client.run(&format!("JSON.SET {number} $ {document}"));
        client.info_field("evicted_keys") != "0"
    });
}

#[test]
fn acl_rules_name_the_commands_their_category_and_their_keys() {
    let server = Server::start(&[]);
    server.client().expect(&[
        ("ACL SETUSER none on nopass ~* +@all -@json", "OK"),
        (
            "ACL SETUSER some on nopass ~own* %R~shown +@json -json.del",
            "OK",
        ),
        ("AUTH some x", "OK"),
        ("JSON.MSET own $ 1 own2 $ 2", "OK"),
        ("JSON.MGET own shown .", "[1 nil]"),
    ]);
    for (user, line) in [
        ("none", "JSON.GET own"),
        ("none", "JSON.DEBUG MEMORY own"),
        ("some", "JSON.DEL own"),
        ("some", "JSON.MSET own $ 1 shown $ 1"),
        ("some", "JSON.MGET own other $"),
        ("some", "JSON.DEBUG MEMORY other"),
    ] {
        let mut client = server.client();
        client.run(&format!("AUTH {user} x"));
        assert!(client.run(line).is_error("NOPERM"), "{line}");
    }
}

#[test]
fn only_a_change_notifies_invalidates_and_aborts_a_watch() {
    let server = Server::with_cores(4, &["--notify-keyspace-events", "Kd"]);
    let [mut client, mut listener, mut watcher, mut tracker] = [(); 4].map(|()| server.client());
    let next_message = |listener: &mut TestClient| format_reply(&listener.reply().elements()[2]);
    listener.run("SUBSCRIBE __keyspace@0__:k");
    let id = tracker.run("CLIENT ID").int();
    tracker.run("SUBSCRIBE __redis__:invalidate");
    client.expect(&[("JSON.SET k $ [1]", "OK")]);
    watcher.run(&format!("CLIENT TRACKING on REDIRECT {id}"));
    watcher.expect(&[("WATCH k", "OK"), ("JSON.ARRLEN k", ":1")]);
    client.expect(&[
        ("JSON.SET k $ 2 NX", "nil"),
        ("JSON.DEL k $[5]", ":0"),
        ("JSON.TOGGLE k $[0]", "[nil]"),
    ]);
    watcher.expect(&[("MULTI", "OK"), ("EXEC", "[]"), ("WATCH k", "OK")]);
    client.expect(&[("JSON.NUMINCRBY k [0] 1", "2"), ("JSON.FORGET k", ":1")]);
    watcher.run("MULTI");
    assert_eq!(watcher.run("EXEC"), Value::Nil);
    assert_eq!(
        [(); 3].map(|()| next_message(&mut listener)),
        ["json.set", "json.numincrby", "json.del"]
    );
    assert_eq!(next_message(&mut tracker), "[k]");
}

#[test]
fn documents_wait_for_cluster_version_4() {
    let server = Server::start(&["--cluster-version-max", "3"]);
    let mut client = server.client();
    assert!(format_reply(&client.run("JSON.SET k $ 1")).contains("cluster version 4"));
    let script = "EVAL return(redis.call('JSON.SET','k','$',1)) 0";
    assert!(client.run(script).is_error("ERR"));
    assert_eq!(client.run("DBSIZE").int(), 0);
}
