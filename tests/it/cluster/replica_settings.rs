//! The settings for clients that treat a follower as a Redis replica: `readonly-consistency` and `reported-role`.

use crate::kit::{Cluster, Connection, TEST_TIMEOUT, bulk, field, free_port, integer, ok};

fn start(args: &[&str]) -> Cluster {
    let mut cluster = Cluster::on_loopback(3, args).with_cores(&[4, 2, 3]);
    cluster.bootstrap(3);
    (0..3).for_each(|node| cluster.await_loaded(node));
    cluster
}

#[test]
fn readonly_connections_read_at_readonly_consistency_on_their_follower() {
    let mut cluster = start(&["--follower-mode", "redirect", "--no-quorum-timeout", "1000"]);
    let node = cluster.follower();
    let (mut writer, mut reader) = (cluster.connect(cluster.leader()), cluster.connect(node));
    assert!(reader.run("GET n").is_error("MOVED"));
    assert_eq!(reader.run("READONLY"), ok());
    assert_eq!(reader.run("CLIENT CONSISTENCY"), bulk("linearizable"));
    for count in 1..=150 {
        assert_eq!(writer.run("INCR n"), integer(count));
        let seen = match count % 3 {
            0 => reader.run("GET n"),
            1 => reader.run("MGET n a b").elements()[0].clone(),
            _ => reader.pipeline(&["MULTI", "GET n", "EXEC"]).unwrap()[2].elements()[0].clone(),
        };
        assert_eq!(seen, bulk(count.to_string()));
    }
    assert!(reader.run("INCR n").is_error("MOVED"));
    let mut eval = |shebang: &str| {
        let script = format!("{shebang}\nreturn redis.call('get', KEYS[1])");
        reader.call(&["EVAL", &script, "1", "n"]).unwrap()
    };
    assert_eq!(eval("#!lua flags=no-writes"), bulk("150"));
    assert!(eval("#!lua").is_error("MOVED"));
    assert_eq!(reader.run("READWRITE"), ok());
    assert!(reader.run("GET n").is_error("MOVED"));

    assert_eq!(reader.run("READONLY"), ok());
    [1, 2]
        .into_iter()
        .for_each(|step| cluster.kill((node + step) % 3));
    let refused = reader.run("GET n");
    assert!(refused.is_error("CLUSTERDOWN"), "{refused:?}");
    assert_eq!(reader.run("WITH CONSISTENCY stale GET n"), bulk("150"));
    // The change reaches a connection that has sent `READONLY` already.
    assert_eq!(reader.run("CONFIG SET readonly-consistency stale"), ok());
    assert_eq!(reader.run("GET n"), bulk("150"));
}

/// The role in `ROLE`, `INFO` and `HELLO`.
pub(super) fn reported_roles(connection: &mut Connection) -> [String; 3] {
    let info = connection.run("INFO replication").text();
    let hello = connection.run("HELLO 2");
    let mut hello = hello.elements().chunks(2);
    [
        connection.run("ROLE").elements()[0].text(),
        field(&info, "role").unwrap().to_string(),
        hello.find(|pair| pair[0] == bulk("role")).unwrap()[1].text(),
    ]
}

pub(super) const REPLICA: [&str; 3] = ["slave", "slave", "replica"];

#[test]
fn a_follower_reports_as_master_only_while_it_takes_writes() {
    let cluster = start(&[]);
    let node = cluster.follower();
    let mut connection = cluster.connect(node);
    assert_eq!(reported_roles(&mut connection), REPLICA);
    assert_eq!(connection.run("CONFIG SET reported-role master"), ok());
    assert_eq!(reported_roles(&mut connection), ["master"; 3]);
    assert_eq!(connection.run("ROLE").elements()[2].elements(), []);
    assert_eq!(cluster.raft_field(node, "raft_role"), "follower");
    assert_eq!(
        cluster.info_field(node, "replication", "master_link_status"),
        "up"
    );

    assert_eq!(connection.run("CONFIG SET follower-mode redirect"), ok());
    assert_eq!(reported_roles(&mut connection), REPLICA);
    assert_eq!(connection.run("CONFIG SET follower-mode forward"), ok());
    assert_eq!(connection.run("FLUSHALL"), ok());
    let silent_source = cluster.endpoint(node).listen();
    let port = silent_source.local_addr().unwrap().port();
    assert_eq!(connection.run(&format!("REPLICAOF 127.0.0.1 {port}")), ok());
    assert_eq!(reported_roles(&mut connection), REPLICA);
}

#[test]
fn a_node_that_reports_as_master_keeps_the_metrics_of_its_link_to_the_leader() {
    let mut cluster = Cluster::on_loopback(2, &["--reported-role", "master"]);
    let (leader, port) = (cluster.address(0), free_port());
    cluster.start(0, &[]);
    cluster.start(
        1,
        &[
            "--join",
            &leader,
            "--join-as",
            "learner",
            "--http-port",
            &port.to_string(),
        ],
    );
    cluster.await_loaded(1);
    let mut http = cluster
        .endpoint(1)
        .with_address(([127, 0, 0, 1], port).into())
        .open(TEST_TIMEOUT)
        .unwrap();
    http.send(b"GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n")
        .unwrap();
    let page = String::from_utf8(http.read_to_end().unwrap()).unwrap();
    assert!(
        page.contains("role=\"master\"") && page.contains("\nredis_master_link_up{"),
        "{page}"
    );
}
