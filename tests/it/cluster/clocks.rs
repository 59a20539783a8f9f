//! A follower with a wrong wall clock decides expiry by the leader's clock, and reports the skew.

use std::process::Command;

use crate::kit::{
    Cluster, Value, build_clock_shift_library, bulk, eventually, integer, ok, program,
};

#[test]
fn a_follower_with_a_skewed_clock_expires_keys_by_the_leaders_clock() {
    let folder = tempfile::tempdir().unwrap();
    // Use a long election timeout, because a follower that loses its leader resets its measured clock skew.
    let args = ["--cluster-election-ms", "2000"];
    let mut cluster = Cluster::on_loopback(3, &args).with_cores(&[1, 1, 3]);
    cluster.start(0, &[]);
    let leader = cluster.address(0);
    assert_eq!(cluster.connect(0).run("DEBUG SET-ACTIVE-EXPIRE 0"), ok());
    for (node, seconds) in [(1, -3600), (2, 3600)] {
        let library = build_clock_shift_library(folder.path(), seconds);
        // The nodes join as learners, so that the leader cannot change.
        let args = ["--join", &leader, "--join-as", "learner"];
        cluster.start_with_env_var(node, &args, Some(("LD_PRELOAD", library.to_str().unwrap())));
        eventually("the idle follower to report its clock skew", || {
            let skew_ms = cluster.raft_field(node, "raft_clock_skew_ms").parse();
            skew_ms.is_ok_and(|skew_ms: i64| skew_ms.abs_diff(seconds * 1000) < 1000)
                && cluster.output(node).contains("clock skew detected")
        });
        let mut follower = cluster.connect(node);
        for key in ["a", "b", "c"] {
            assert_eq!(follower.run(&format!("SET {key} v EX 600")), ok());
        }
        assert_eq!(follower.run("SET brief v PX 1"), ok());
        eventually("the key to expire", || {
            cluster.try_run(0, "GET brief") == Some(Value::Nil)
        });
        for level in ["linearizable", "bounded 60000", "stale"] {
            assert_eq!(follower.run(&format!("CLIENT CONSISTENCY {level}")), ok());
            for key in ["a", "b", "c"] {
                assert_eq!(follower.run(&format!("GET {key}")), bulk("v"), "{level}");
            }
            assert!(
                (500..=601).contains(&follower.run("TTL a").int()),
                "{level}"
            );
            assert_eq!(follower.run("EXISTS a b c brief"), integer(3), "{level}");
            assert_eq!(follower.run("KEYS *").elements().len(), 3, "{level}");
        }
    }
    let mut status = Command::new(program());
    cluster.set_namespace(0, status.args(["status", &leader]));
    let status = status.output().unwrap();
    let text = String::from_utf8_lossy(&status.stdout);
    assert!(
        text.contains(" s ahead of the leader") && text.contains(" s behind the leader"),
        "{text}"
    );
    assert_eq!(status.status.code(), Some(3));
}
