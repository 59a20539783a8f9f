//! Who may act on a cluster through a witness, who may read its files, and the log of who has changed it.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use crate::groups::{await_reply, expect_exit, run_tool};
use crate::kit::{Cluster, Node, eventually, field, ok, program};

#[test]
fn a_witness_passes_on_only_what_the_clusters_users_may_do() {
    let mut cluster = Cluster::on_loopback(3, &[]);
    cluster.bootstrap(2);
    let (first, second) = (cluster.address(0), cluster.address(1));
    let users = "--user admin on >secret &* +@all --user other on >own &* +@all --user limited on >x &* +@all";
    cluster.start(
        2,
        &Vec::from_iter(
            ["--join", &first, "--witness", "yes"]
                .into_iter()
                .chain(users.split(' ')),
        ),
    );
    let promote = format!("RAFT PROMOTE {second}");
    await_reply(&cluster, 2, &promote, "OK");
    let mut admin = cluster.connect(0);
    for rules in [
        "admin on >secret &* +@all",
        "other on >differs &* +@all",
        "limited on >x +ping",
        "default >secret",
    ] {
        assert_eq!(admin.run(&format!("ACL SETUSER {rules}")), ok());
    }
    await_reply(&cluster, 2, &promote, "-NOPERM");
    let changes = [
        "RAFT REMOVEPEER",
        "RAFTREMOVEPEER",
        "RAFT DEMOTE",
        "RAFT TRANSFER",
        "RAFT ADDPEER",
        "RAFTADDPEER",
    ];
    let changes = changes
        .into_iter()
        .chain(["RAFT SPLIT"])
        .map(|change| format!("{change} {second}"));
    let others = [
        "PUBLISH c m",
        "SPUBLISH c m",
        "SUBSCRIBE c",
        "PSUBSCRIBE *",
        "PUBSUB CHANNELS",
        "SCRIPT KILL",
    ];
    let lines = Vec::from_iter(changes.chain(others.map(String::from)));
    for login in ["PING", "AUTH other own", "AUTH limited x"] {
        let mut connection = cluster.connect(2);
        assert!(!connection.run(login).is_error(""));
        for line in &lines {
            let reply = connection.run(line);
            assert!(reply.is_error("NOPERM"), "{login}, {line}: {reply:?}");
        }
        let replies = connection
            .pipeline(&["MULTI", "PUBLISH c m", "EXEC"])
            .unwrap();
        assert!(replies[2].is_error("EXECABORT"), "{replies:?}");
        assert!(connection.run("INFO raft").text().contains("raft_voters"));
    }
    let mut connection = cluster.connect(2);
    assert_eq!(connection.run("AUTH admin secret"), ok());
    assert_eq!(connection.run(&promote), ok());
    assert_eq!(connection.run("PUBLISH c m").int(), 0);
    assert_eq!(connection.run("SUBSCRIBE c").elements().len(), 3);
    assert_eq!(admin.run("ACL DELUSER admin").int(), 1);
    assert_eq!(connection.read_to_end().unwrap(), b"");
}

#[test]
fn changes_are_logged_with_their_user_and_without_secrets() {
    let mut cluster = Cluster::on_loopback(2, &[]);
    cluster.bootstrap(2);
    let (node, leader) = (cluster.follower(), cluster.address(cluster.leader()));
    let mut connection = cluster.connect(node);
    let address = connection.stream().local_addr().unwrap();
    assert_eq!(connection.run("ACL SETUSER admin on >s3cret +@all"), ok());
    assert_eq!(connection.run("AUTH admin s3cret"), ok());
    let hash = format!("ACL SETUSER bob #{} ~k*", "5".repeat(64));
    let transfer = format!("RAFT TRANSFER {leader}");
    let long = |length| format!("ACL DELUSER {}", "n".repeat(length));
    let many = |count| format!("ACL DELUSER{}", " n".repeat(count));
    for (line, logged) in [
        (&hash[..], "ACL SETUSER bob #(redacted) ~k*"),
        (&long(257), &(long(256) + "...")),
        (&many(66), &(many(64) + " ... (2 more arguments)")),
        ("ACL DELUSER bob", "ACL DELUSER bob"),
        (
            "CONFIG SET masterauth s3cret timeout 5m",
            "CONFIG SET masterauth (redacted) timeout 5m",
        ),
        (
            "CONFIG SET maxmemory-policy allkeys-lru",
            "CONFIG SET maxmemory-policy allkeys-lru",
        ),
        (
            "CONFIG SET requirepass s3cret",
            "CONFIG SET requirepass (redacted)",
        ),
        (&transfer, &transfer),
    ] {
        assert!(!connection.run(line).is_error(""), "{line}");
        let expected = format!("user admin at {address} requests {logged}\n");
        eventually(&expected, || {
            cluster.output(node).matches(&expected).count() == 1
        });
    }
    connection
        .call(&["ACL", "DELUSER", "a\nINFO forged"])
        .unwrap();
    let output = cluster.output(node);
    assert!(
        !output.contains("s3cret") && !output.contains("\nINFO forged"),
        "{output}"
    );
}

/// The files under `path` that hold data, and that any user can read.
fn readable_by_all(path: &Path) -> Vec<String> {
    let Ok(found) = path.metadata() else {
        return Vec::new();
    };
    let is_bookkeeping = ["LOCK", "meta.count", "meta.reserve"]
        .iter()
        .any(|name| path.ends_with(name));
    match std::fs::read_dir(path) {
        _ if found.permissions().mode() & 0o007 == 0 || is_bookkeeping => Vec::new(),
        Ok(items) => items
            .flat_map(|item| readable_by_all(&item.unwrap().path()))
            .collect(),
        Err(_) => vec![path.display().to_string()],
    }
}

#[test]
fn new_data_is_closed_to_other_users() {
    let root = tempfile::tempdir().unwrap();
    let path = |name: &str| root.path().join(name).display().to_string();
    std::fs::create_dir(path("volume")).unwrap();
    for open in [path(""), path("volume")] {
        std::fs::set_permissions(open, PermissionsExt::from_mode(0o755)).unwrap();
    }
    let (archive, backups, restored) = (path("archive"), path("backups"), path("restored"));
    let args = [
        "--archive-dir",
        &archive,
        "--change-feed-size",
        "1mb",
        "--log-segment-size",
        "1mb",
    ];
    let mut cluster_id = String::new();
    for name in ["volume", "new"] {
        let mut node = Node::start(path(name).as_ref(), &args);
        let info = node.connect().run("INFO raft").text();
        cluster_id = field(&info, "raft_cluster_id").unwrap().into();
        node.connect()
            .pipeline(&["SET k v", "ACL SETUSER alice on >p", "SAVE"])
            .unwrap();
        let backup = [
            "backup",
            "--from",
            &format!("127.0.0.1:{}", node.port),
            &backups,
        ];
        assert!(
            std::process::Command::new(program())
                .args(backup)
                .output()
                .unwrap()
                .status
                .success()
        );
        node.stop();
    }
    let restore = run_tool(
        &Cluster::on_loopback(1, &[]),
        program(),
        &[
            "restore",
            &backups,
            "--cluster",
            &cluster_id,
            "--dir",
            &restored,
        ],
    );
    expect_exit(&restore, 0, &[]);
    assert_eq!(readable_by_all(root.path()), [""; 0]);
    for folder in [path("new"), archive, backups, restored] {
        assert_eq!(
            Path::new(&folder).metadata().unwrap().permissions().mode() & 0o007,
            0,
            "{folder}"
        );
    }
}
