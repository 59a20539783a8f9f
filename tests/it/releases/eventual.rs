//! Nodes of two releases share an eventual database.

use super::release_binary;
use crate::kit::{Cluster, Value, bulk, eventually, integer, ok, program};

fn await_everywhere(cluster: &Cluster, line: &str, expected: &Value) {
    for node in 0..3 {
        let mut connection = cluster.connect(node);
        assert_eq!(connection.run("SELECT 14"), ok());
        eventually(line, || connection.run(line) == *expected);
    }
}

#[test]
#[ignore = "long: builds release a270b5b"]
fn an_upgrade_from_a270b5b_keeps_an_eventual_database_and_its_counters() {
    let mut cluster = Cluster::on_loopback(3, &["--eventual-databases", "14"]);
    cluster.set_program(release_binary("a270b5b"));
    cluster.bootstrap(3);
    await_everywhere(&cluster, "DBSIZE", &integer(0));
    cluster.set_program(program().into());
    for round in 0..4 {
        for node in 0..3 {
            let mut lines = vec!["SELECT 14".to_string(), format!("SET key{round}:{node} v")];
            lines.extend(vec!["INCR hits".to_string(); 20]);
            cluster.connect(node).pipeline(&lines).unwrap();
        }
        let hits = bulk((60 * (round + 1)).to_string());
        await_everywhere(&cluster, "GET hits", &hits);
        await_everywhere(&cluster, "DBSIZE", &integer(3 * round as i64 + 4));
        cluster.stop(round % 3);
        cluster.start(round % 3, &[]);
        await_everywhere(&cluster, "GET hits", &hits);
        if round == 2 {
            eventually("the cluster version rises", || {
                (0..3).all(|node| cluster.raft_number(node, "raft_cluster_version") > 4)
            });
        }
    }
    await_everywhere(&cluster, "DBSIZE", &integer(13));
    assert!((0..3).all(|node| !cluster.output(node).contains("malformed record")));
}
