//! `CLUSTER`, `RAFT` and `ROLE` on a single node, which is a cluster of one.

use crate::kit::{
    Cluster, Server, Value, bulk, error, eventually, field, for_each_core_count, integer, ok,
};

fn node_id(server: &Server) -> String {
    server.client().run("CLUSTER MYID").text()
}

#[test]
fn a_single_node_reports_all_slots() {
    for_each_core_count(|server| {
        let mut client = server.client();
        let (id, port) = (node_id(&server), i64::from(server.port()));
        assert!(id.len() == 40 && id.chars().all(|digit| digit.is_ascii_hexdigit()));
        let master = vec![
            bulk("127.0.0.1"),
            integer(port),
            bulk(&id),
            Value::Array(vec![]),
        ];
        let range = vec![integer(0), integer(16383), Value::Array(master)];
        let slots = Value::Array(vec![Value::Array(range)]);
        assert_eq!(client.run("CLUSTER SLOTS"), slots);
        let line = client.run("CLUSTER NODES").text();
        let peer_port = port + 10_000;
        let prefix = format!("{id} 127.0.0.1:{port}@{peer_port} myself,master - 0 0 ");
        assert!(line.starts_with(&prefix), "{line}");
        assert!(line.ends_with(" connected 0-16383\n"), "{line}");
        let shards = client.run("CLUSTER SHARDS");
        let shard = shards.elements()[0].elements();
        assert_eq!(shard[0], bulk("slots"));
        assert_eq!(shard[1].elements(), [integer(0), integer(16383)]);
        let node = shard[3].elements()[0].elements();
        assert_eq!(
            node[..4],
            [bulk("id"), bulk(&id), bulk("port"), integer(port)]
        );
        assert_eq!(node[8..10], [bulk("role"), bulk("master")]);
        let info = client.run("CLUSTER INFO").text();
        assert_eq!(field(&info, "cluster_state"), Some("ok"));
        assert_eq!(field(&info, "cluster_slots_ok"), Some("16384"));
        assert_eq!(field(&info, "cluster_known_nodes"), Some("1"));
        // INFO and HELLO report cluster mode only if followers redirect clients.
        for (mode, enabled, redis_mode) in
            [("forward", "0", "standalone"), ("redirect", "1", "cluster")]
        {
            client.run(&format!("CONFIG SET follower-mode {mode}"));
            let info = client.run("INFO").text();
            assert_eq!(field(&info, "cluster_enabled"), Some(enabled));
            assert_eq!(field(&info, "redis_mode"), Some(redis_mode));
            assert!(client.run("HELLO").elements().contains(&bulk(redis_mode)));
        }
        let shard_id = client.run("CLUSTER MYSHARDID").text();
        assert!(
            shard_id.len() == 40 && shard_id != "0".repeat(40),
            "{shard_id}"
        );
        for command in ["ASKING", "READONLY", "READWRITE"] {
            assert_eq!(client.run(command), ok());
        }
        assert!(client.run("CLUSTER HELP").elements().len() > 10);
        assert!(matches!(client.run("CLUSTER NOSUCH"), Value::Error(_)));
    });
}

#[test]
fn countkeysinslot_and_getkeysinslot_find_a_slots_keys() {
    for_each_core_count(|server| {
        let mut client = server.client();
        assert_eq!(client.run("CLUSTER KEYSLOT foo"), integer(12182));
        assert_eq!(client.run("CLUSTER KEYSLOT x{foo}y"), integer(12182));
        // Enough keys that a scan takes several time slices.
        for number in 0..3000 {
            client.send(format!("SET other:{number} x\r\n"));
        }
        client.replies(3000);
        let others = client.run("CLUSTER COUNTKEYSINSLOT 12182").int();
        // The count includes earlier writes of the same pipeline.
        for number in 0..40 {
            client.send(format!("SET {{foo}}:{number} x\r\n"));
        }
        let count = "CLUSTER COUNTKEYSINSLOT 12182\r\n";
        client.send(format!("{count}DEL {{foo}}:0\r\n{count}"));
        let replies = client.replies(43);
        let expected = [integer(others + 40), integer(1), integer(others + 39)];
        assert_eq!(replies[40..], expected);
        let all = client.run("CLUSTER GETKEYSINSLOT 12182 1000");
        let mut names: Vec<String> = all.elements().iter().map(Value::text).collect();
        names.retain(|name| name.starts_with("{foo}"));
        names.sort();
        let mut expected: Vec<String> = (1..40).map(|number| format!("{{foo}}:{number}")).collect();
        expected.sort();
        assert_eq!(names, expected);
        let some = client.run("CLUSTER GETKEYSINSLOT 12182 7");
        assert_eq!(some.elements().len(), 7);
        let none = client.run("CLUSTER GETKEYSINSLOT 12182 0");
        assert_eq!(none, Value::Array(vec![]));
    });
}

#[test]
fn slot_counts_add_up_to_the_number_of_keys() {
    for_each_core_count(|server| {
        let mut client = server.client();
        for number in 0..100 {
            client.send(format!("SET key:{number} x\r\n"));
        }
        client.replies(100);
        // Each of these commands scans the keys, so many scans run concurrently.
        for slot in 0..16384 {
            client.send(format!("CLUSTER COUNTKEYSINSLOT {slot}\r\n"));
        }
        let counted: i64 = client.replies(16384).iter().map(Value::int).sum();
        assert_eq!(counted, 100);
        // Only keys of the selected database are counted, and expired keys are not.
        assert_eq!(client.run("SELECT 1"), ok());
        assert_eq!(client.run("CLUSTER COUNTKEYSINSLOT 12182"), integer(0));
        assert_eq!(client.run("SET foo x PX 1"), ok());
        std::thread::sleep(std::time::Duration::from_millis(20));
        assert_eq!(client.run("CLUSTER COUNTKEYSINSLOT 12182"), integer(0));
        let invalid = error("ERR Invalid slot");
        assert_eq!(client.run("CLUSTER COUNTKEYSINSLOT 16384"), invalid);
        let not_integer = error("ERR value is not an integer or out of range");
        assert_eq!(client.run("CLUSTER COUNTKEYSINSLOT x"), not_integer);
        let invalid = error("ERR Invalid slot or number of keys");
        assert_eq!(client.run("CLUSTER GETKEYSINSLOT 0 -1"), invalid);
        assert_eq!(client.run("CLUSTER GETKEYSINSLOT -1 1"), invalid);
    });
}

#[test]
fn a_single_node_reports_itself_as_leader() {
    for_each_core_count(|server| {
        let mut client = server.client();
        let address = format!("127.0.0.1:{}", server.port());
        assert_eq!(client.run("SET a 1"), ok());
        // The reply to a write may arrive before all shards have reported their applied index.
        eventually("the applied index to reach the last index", || {
            let info = client.run("INFO raft").text();
            field(&info, "raft_applied_index") == field(&info, "raft_last_index")
        });
        let role = client.run("ROLE");
        let [kind, Value::Int(offset), followers] = role.elements() else {
            panic!("{role:?}");
        };
        assert_eq!((kind, followers), (&bulk("master"), &Value::Array(vec![])));
        assert!(*offset >= 1, "{role:?}");
        for (long, flat) in [
            ("RAFT LEADER", "RAFTLEADER"),
            ("RAFT STATE", "RAFTSTATE"),
            ("RAFT PEERS", "RAFTPEERS"),
            ("RAFT STATS", "RAFTSTATS"),
        ] {
            // Retry: an internal log entry may come between the two commands.
            eventually(long, || client.run(long) == client.run(flat));
        }
        assert_eq!(client.run("RAFT LEADER"), bulk(&address));
        assert_eq!(client.run("RAFT STATE"), bulk("leader"));
        let peers = client.run("RAFT PEERS");
        let myself = peers.elements()[0].elements();
        assert_eq!(peers.elements().len(), 1);
        assert_eq!(
            myself[2..6],
            [
                bulk("address"),
                bulk(&address),
                bulk("role"),
                bulk("leader")
            ]
        );
        let id = format!("{:040x}", myself[1].int());
        assert_eq!(id, node_id(&server));
        let digest = client.run("RAFT DIGEST");
        assert_eq!(digest.elements()[..2], [bulk("state"), bulk("unknown")]);
        assert!(client.run("RAFT HELP").elements().len() > 20);
        let info = client.run("INFO raft").text();
        assert_eq!(field(&info, "raft_role"), Some("leader"));
        assert_eq!(field(&info, "raft_leader_address"), Some(&*address));
        assert_eq!(field(&info, "raft_has_quorum"), Some("1"));
        assert_eq!(field(&info, "raft_elections"), Some("1"));
        assert_eq!(field(&info, "raft_checkpoint_index"), Some("0"));
        // The server may have appended internal log entries since the `ROLE` command.
        let has_grown = |value: Option<&str>| value.unwrap().parse::<i64>().unwrap() >= *offset;
        assert!(has_grown(field(&info, "raft_applied_index")), "{info}");
        let replication = client.run("INFO replication").text();
        assert_eq!(field(&replication, "role"), Some("master"));
        assert_eq!(field(&replication, "connected_slaves"), Some("0"));
        let repl_offset = field(&replication, "master_repl_offset");
        assert!(has_grown(repl_offset), "{replication}");
        assert_eq!(field(&replication, "master_replid").map(str::len), Some(40));
        assert_eq!(client.run("RAFTSNAPSHOT"), ok());
        let info = client.run("INFO raft").text();
        assert!(has_grown(field(&info, "raft_checkpoint_index")), "{info}");
        assert_eq!(client.run("SET a 2"), ok());
        assert_eq!(client.run("RAFT SNAPSHOT"), ok());
    });
}

#[test]
fn invalid_membership_changes_are_rejected() {
    for_each_core_count(|server| {
        let mut client = server.client();
        let no_address = "invalid node address 'here': expected host:port or host:port@peerport";
        let no_member = "invalid member 'x': expected a node id or host:port";
        for (command, message) in [
            ("RAFT ADDPEER here", no_address),
            ("RAFTADDPEER here LEARNER", no_address),
            ("RAFT ADDPEER a:1 VOTER", "syntax error"),
            ("RAFT ADDPEER a:1 LEARNER x", "syntax error"),
            ("RAFT REMOVEPEER x", no_member),
            ("RAFTREMOVEPEER x", no_member),
            ("RAFT PROMOTE x", no_member),
            ("RAFT TRANSFER 1 2", "syntax error"),
            ("RAFT REMOVEPEER 9", "9 is not a member of this cluster"),
            ("RAFT PROMOTE b:1", "b:1 is not a member of this cluster"),
        ] {
            assert_eq!(
                client.run(command),
                error(&format!("ERR {message}")),
                "{command}"
            );
        }
        for command in ["RAFT ADDPEER", "RAFTREMOVEPEER", "RAFT DEMOTE"] {
            let Value::Error(message) = client.run(command) else {
                panic!("{command} was accepted");
            };
            assert!(
                message.starts_with("ERR wrong number of arguments"),
                "{message}"
            );
        }
        // The only voter cannot be demoted or removed, and cannot transfer its leadership. It keeps serving.
        let myself = format!("127.0.0.1:{}", server.port());
        for command in ["RAFT DEMOTE", "RAFT REMOVEPEER"] {
            let refused = client.run(&format!("{command} {myself}"));
            assert!(matches!(refused, Value::Error(_)), "{command}: {refused:?}");
        }
        assert!(matches!(client.run("RAFT TRANSFER"), Value::Error(_)));
        assert_eq!(client.run(&format!("RAFT PROMOTE {myself}")), ok());
        assert_eq!(client.run(&format!("RAFT TRANSFER {myself}")), ok());
        assert_eq!(client.run("RAFT STATE"), bulk("leader"));
        assert_eq!(client.run("SET a 1"), ok());
        assert_eq!(client.run("MULTI"), ok());
        let refused = error("ERR Command not allowed inside a transaction");
        assert_eq!(client.run("RAFT ADDPEER a:1"), refused);
    });
}

#[test]
fn the_first_request_to_a_new_cluster_of_one_finds_the_newest_cluster_version() {
    let mut cluster = Cluster::on_loopback(1, &[]);
    cluster.start(0, &["--cluster-peers", &cluster.peers(1), "--expect", "1"]);
    let mut connection = cluster.connect(0);
    let replies = connection
        .pipeline(&["DBSIZE", "CONFIG SET min-durability high"])
        .unwrap();
    assert_eq!(replies[1], ok());
}
