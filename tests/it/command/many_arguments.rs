//! Huge requests: those with more than 1,048,576 arguments. They need cluster version 2 (the cluster version is the
//! feature level that all nodes share).

use quorate::{Node, Reply};

use crate::kit::{Cluster, Redis, Server, TEST_TIMEOUT, bulk, command, eventually, integer, ok};

const ARG_COUNT: usize = 1024 * 1024 + 1;

/// Builds a request of `prefix` followed by [`ARG_COUNT`] copies of `repeated`.
fn huge_request<'w>(prefix: &[&'w str], repeated: &'w str) -> Vec<&'w str> {
    [prefix, &vec![repeated; ARG_COUNT]].concat()
}

#[test]
fn huge_requests_are_bounded_by_the_query_buffer() {
    let server = Server::start(&[]);
    let (mut client, exists) = (server.client(), huge_request(&["EXISTS"], "k"));
    assert_eq!(client.run("SET k v"), ok());
    assert_eq!(client.call(&exists), integer(ARG_COUNT as i64));
    assert_eq!(client.run("CONFIG SET client-query-buffer-limit 1mb"), ok());
    client.try_send(command(&exists));
    assert!(client.try_reply().is_none_or(|reply| reply.is_error("ERR")));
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
    let mut server = Server::with_cores(5, &["--http-port", &port.to_string()]);
    let mut client = server.client();
    let keys: Vec<String> = (0..ARG_COUNT).map(|number| number.to_string()).collect();
    let pairs = keys[..ARG_COUNT / 2 + 1].iter().flat_map(|key| [key, "v"]);
    let mset: Vec<&str> = ["MSET"].into_iter().chain(pairs).collect();
    assert_eq!(client.call(&mset), ok());
    let mget: Vec<&str> = ["MGET"]
        .into_iter()
        .chain(keys.iter().map(String::as_str))
        .collect();
    let values = client.call(&mget);
    assert_eq!(
        (values.elements().len(), &values.elements()[7]),
        (ARG_COUNT, &bulk("v"))
    );
    assert_eq!(client.run("MULTI"), ok());
    client.call(&huge_request(&["RPUSH", "queued"], "x"));
    assert_eq!(client.run("EXEC").elements(), [integer(ARG_COUNT as i64)]);
    let body = serde_json::to_string(&huge_request(&["RPUSH", "posted"], "x")).unwrap();
    let response = crate::api::http::HttpClient::on_port(port).post_command("", &body);
    assert_eq!(response.json()["result"], ARG_COUNT);
    server.kill();
    server.launch_with_cores(3);
    let mut client = server.client();
    assert_eq!(client.run("DBSIZE"), integer(ARG_COUNT as i64 / 2 + 3));
    for list in ["queued", "posted"] {
        assert_eq!(client.call(&["LLEN", list]), integer(ARG_COUNT as i64));
    }
}

#[test]
fn an_embedded_node_accepts_huge_requests() {
    let directory = tempfile::tempdir().unwrap();
    let node = Node::builder().dir(directory.path()).start().unwrap();
    node.ready().wait().unwrap();
    let added = node.execute(huge_request(&["SADD", "s"], "1")).wait();
    assert_eq!(added.unwrap(), Reply::Int(1));
}

#[test]
fn a_follower_accepts_huge_requests_once_the_cluster_version_is_2() {
    let mut cluster = Cluster::on_loopback(2, &["--cluster-election-ms", "2000"]);
    let peers = cluster.peers(2);
    let args = ["--cluster-peers", &peers, "--expect", "2"];
    cluster.start(0, &args);
    cluster.start_with_env_var(1, &args, Some(("QUORATE_SPEAKS", "1")));
    cluster.await_writable_voters(2);
    let add = huge_request(&["SADD", "s"], "1");
    let refused = cluster.connect(0).call(&add).unwrap();
    assert!(
        refused.is_error("ERR a request takes at most 1048576 arguments"),
        "{refused:?}"
    );
    cluster.stop(1);
    cluster.start(1, &[]);
    eventually("cluster version 2", || {
        (0..2).all(|node| cluster.raft_number(node, "raft_cluster_version") >= 2)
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
fn huge_requests_replicated_from_a_redis_primary_need_cluster_version_2() {
    let mut cluster = Cluster::on_loopback(1, &[]);
    let peers = cluster.peers(1);
    let args = ["--cluster-peers", &peers, "--expect", "1"];
    cluster.start_with_env_var(0, &args, Some(("QUORATE_SPEAKS", "1")));
    let directory = tempfile::tempdir().unwrap();
    let in_namespace = |command: &mut std::process::Command| cluster.set_namespace(0, command);
    let (redis, endpoint) =
        Redis::start_in_namespace(&cluster.endpoint(0), directory.path(), in_namespace);
    let replicaof = format!("REPLICAOF 127.0.0.1 {}", redis.port());
    eventually("REPLICAOF is accepted", || {
        cluster.try_run(0, &replicaof) == Some(ok())
    });
    eventually("the node to follow the Redis primary", || {
        cluster.info_field(0, "replication", "quorate_source_phase") == "following"
    });
    let mut source = endpoint.open(TEST_TIMEOUT).unwrap();
    let pushed = source.call(&huge_request(&["RPUSH", "list"], "x")).unwrap();
    eventually("the node to log that it rejected the huge request", || {
        cluster.output(0).contains("at most 1048576 arguments")
    });
    assert_eq!(cluster.connect(0).run("EXISTS list"), integer(0));
    cluster.stop(0);
    cluster.start(0, &[]);
    eventually("the full sync at version 2 copies the list", || {
        cluster.try_run(0, "LLEN list").as_ref() == Some(&pushed)
    });
}
