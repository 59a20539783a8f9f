//! Requests with more than 1,048,576 arguments.

use quorate::{Node, Reply};

use crate::kit::{Cluster, Redis, Server, TEST_TIMEOUT, bulk, command, eventually, integer, ok};

const COUNT: usize = 1024 * 1024 + 1;

/// `head`, then [`COUNT`] times `tail`.
fn request<'w>(head: &[&'w str], tail: &'w str) -> Vec<&'w str> {
    [head, &vec![tail; COUNT]].concat()
}

#[test]
fn huge_requests_are_bounded_by_the_query_buffer() {
    let server = Server::start(1, &[]);
    let (mut wire, exists) = (server.client(), request(&["EXISTS"], "k"));
    assert_eq!(wire.run("SET k v"), ok());
    assert_eq!(wire.call(&exists), integer(COUNT as i64));
    assert_eq!(wire.run("CONFIG SET client-query-buffer-limit 1mb"), ok());
    wire.try_send(command(&exists));
    assert!(wire.try_reply().is_none_or(|reply| reply.is_error("ERR")));
    let stats = server.client().run("INFO stats").text();
    assert!(
        stats.contains("client_query_buffer_limit_disconnections:1"),
        "{stats}"
    );
}

#[test]
#[ignore = "takes a minute"]
fn huge_requests_work_across_shards_in_multi_over_http_and_after_a_restart() {
    let port = crate::kit::free_port();
    let mut server = Server::start(5, &["--http-port", &port.to_string()]);
    let mut wire = server.client();
    let keys: Vec<String> = (0..COUNT).map(|number| number.to_string()).collect();
    let pairs = keys[..COUNT / 2 + 1].iter().flat_map(|key| [key, "v"]);
    let mset: Vec<&str> = ["MSET"].into_iter().chain(pairs).collect();
    assert_eq!(wire.call(&mset), ok());
    let mget: Vec<&str> = ["MGET"]
        .into_iter()
        .chain(keys.iter().map(String::as_str))
        .collect();
    let values = wire.call(&mget);
    assert_eq!(
        (values.elements().len(), &values.elements()[7]),
        (COUNT, &bulk("v"))
    );
    assert_eq!(wire.run("MULTI"), ok());
    wire.call(&request(&["RPUSH", "queued"], "x"));
    assert_eq!(wire.run("EXEC").elements(), [integer(COUNT as i64)]);
    let body = serde_json::to_string(&request(&["RPUSH", "posted"], "x")).unwrap();
    let response = crate::api::http::Client::at(port).command("", &body);
    assert_eq!(response.json()["result"], COUNT);
    server.kill();
    server.launch_with_cores(3);
    let mut wire = server.client();
    assert_eq!(wire.run("DBSIZE"), integer(COUNT as i64 / 2 + 3));
    for list in ["queued", "posted"] {
        assert_eq!(wire.call(&["LLEN", list]), integer(COUNT as i64));
    }
}

#[test]
fn an_embedded_node_accepts_huge_requests() {
    let directory = tempfile::tempdir().unwrap();
    let node = Node::builder().dir(directory.path()).start().unwrap();
    node.ready().wait().unwrap();
    let added = node.execute(request(&["SADD", "s"], "1")).wait();
    assert_eq!(added.unwrap(), Reply::Int(1));
}

#[test]
fn a_follower_accepts_huge_requests_from_cluster_version_2() {
    let mut cluster = Cluster::on_loopback(2, 1, &["--cluster-election-ms", "2000"]);
    let peers = cluster.peers(2);
    let args = ["--cluster-peers", &peers, "--expect", "2"];
    cluster.start(0, &args);
    cluster.start_with(1, &args, Some(("QUORATE_SPEAKS", "1")));
    cluster.wait_for_all(2);
    let add = request(&["SADD", "s"], "1");
    let refused = cluster.connect(0).call(&add).unwrap();
    assert!(
        refused.is_error("ERR a request takes at most 1048576 arguments"),
        "{refused:?}"
    );
    cluster.stop(1);
    cluster.start(1, &[]);
    eventually("version 2", || {
        (0..2).all(|node| cluster.number(node, "raft_cluster_version") >= 2)
    });
    let mut follower = cluster.connect(cluster.follower());
    eventually("the write is acknowledged", || {
        let reply = follower.call(&add).unwrap();
        assert!(!reply.is_error("ERR"), "{reply:?}");
        matches!(reply, crate::kit::Value::Int(_))
    });
    assert_eq!(cluster.connect(cluster.leader()).run("SCARD s"), integer(1));
}

#[test]
#[ignore = "takes a minute"]
fn huge_requests_from_a_redis_source_need_cluster_version_2() {
    let mut cluster = Cluster::on_loopback(1, 1, &[]);
    let peers = cluster.peers(1);
    let args = ["--cluster-peers", &peers, "--expect", "1"];
    cluster.start_with(0, &args, Some(("QUORATE_SPEAKS", "1")));
    let directory = tempfile::tempdir().unwrap();
    let in_namespace = |command: &mut std::process::Command| cluster.set_namespace(0, command);
    let (redis, endpoint) =
        Redis::start_in_namespace(&cluster.endpoint(0), directory.path(), in_namespace);
    let replicaof = format!("REPLICAOF 127.0.0.1 {}", redis.port());
    eventually("REPLICAOF is accepted", || {
        cluster.try_run(0, &replicaof) == Some(ok())
    });
    eventually("it follows", || {
        cluster.info(0, "replication", "quorate_source_phase") == "following"
    });
    let mut source = endpoint.open(TEST_TIMEOUT).unwrap();
    let pushed = source.call(&request(&["RPUSH", "list"], "x")).unwrap();
    eventually("the command is dropped", || {
        cluster.output(0).contains("at most 1048576 arguments")
    });
    assert_eq!(cluster.connect(0).run("EXISTS list"), integer(0));
    cluster.stop(0);
    cluster.start(0, &[]);
    eventually("the full sync at version 2 brings it", || {
        cluster.try_run(0, "LLEN list").as_ref() == Some(&pushed)
    });
}
