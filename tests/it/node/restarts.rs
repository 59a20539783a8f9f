//! What a node with several shards has acknowledged must survive its checkpoints, and a restart with any core count.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crate::kit::{Cluster, Server, Value, eventually, integer, ok};

fn expect_same_data_after_restarts(server: &mut Server) {
    let digest = server.client().run("DEBUG DIGEST");
    for cores in [5, 1, 2] {
        server.kill();
        server.launch_with_cores(cores);
        assert_eq!(server.client().run("DEBUG DIGEST"), digest, "{cores} cores");
    }
}

#[test]
fn watch_of_an_absent_key_replays_alike_after_a_cross_shard_deletion_in_its_slot() {
    let mut server = Server::with_cores(4, &[]);
    let mut client = server.client();
    let deletions = [
        "BLPOP urgent % 1",
        "LMPOP 2 urgent % LEFT",
        "SUNIONSTORE % none",
    ];
    for user in 0..90 {
        let inbox = format!("{{{user}}}inbox");
        assert_eq!(client.run(&format!("RPUSH {inbox} job")), integer(1));
        client.run(&deletions[user % deletions.len()].replace('%', &inbox));
        assert_eq!(client.run(&format!("WATCH {{{user}}}order")), ok());
        client.run("MULTI");
        client.run(&format!("SET {{{user}}}order paid"));
        assert_eq!(client.run("EXEC"), Value::Array(vec![ok()]));
    }
    assert_eq!(client.run("DBSIZE"), integer(90));
    expect_same_data_after_restarts(&mut server);
}

#[test]
fn a_key_that_a_nested_command_names_twice_stays_in_the_checkpoint() {
    let mut server = Server::with_cores(5, &[]);
    let mut client = server.client();
    client.run("SETRANGE ballast 1000000 x");
    assert_eq!(client.run("MSET a 1 b 2 c 3 d 4 e 5 x 6"), ok());
    assert_eq!(client.run("SAVE"), ok());
    for lines in [
        "EVAL_RO return(redis.call('MGET',unpack(KEYS))) 8 a b c d e x x b",
        "MULTI; DBSIZE; EXISTS a b b c c d d; EXEC",
        "MULTI; DBSIZE; COPY a b DB 0; COPY a e DB 0; EXEC",
    ] {
        let replies = Vec::from_iter(lines.split("; ").map(|line| client.run(line)));
        assert!(
            matches!(replies.last(), Some(Value::Array(_))),
            "{replies:?}"
        );
        client.run("INCR other");
        assert_eq!(client.run("SAVE"), ok());
    }
    assert!(
        !server.output().contains("verification"),
        "{}",
        server.output()
    );
    expect_same_data_after_restarts(&mut server);
}

/// The files below `path`, each after its size.
fn files(path: &Path) -> Vec<(u64, PathBuf)> {
    match fs::read_dir(path) {
        Ok(entries) => entries
            .flatten()
            .flat_map(|entry| files(&entry.path()))
            .collect(),
        Err(_) => vec![(path.metadata().map_or(0, |file| file.len()), path.into())],
    }
}

fn corrupt_checkpoint(directory: &Path) {
    let tables = files(&directory.join("checkpoint/keyspaces"));
    let (bytes, base) = tables.into_iter().max().unwrap();
    let base = OpenOptions::new().write(true).open(base).unwrap();
    base.write_all_at(b"damage", bytes / 2).unwrap();
}

#[test]
fn a_leader_replaces_a_corrupt_checkpoint_that_a_new_member_needs() {
    let mut cluster = Cluster::on_loopback(2, &[]).with_cores(&[4, 2]);
    cluster.bootstrap(1);
    let mut client = cluster.connect(0);
    client.run("SETRANGE ballast 1000000 x");
    assert_eq!(client.run("SAVE"), ok());
    corrupt_checkpoint(cluster.directory(0));
    cluster.start(1, &["--join", &cluster.address(0)]);
    cluster.await_writable_voters(2);
    cluster.expect_equal_digests();
    assert_eq!(
        cluster.info_field(0, "persistence", "checkpoint_verification_failures"),
        "1"
    );
}

#[test]
fn a_checkpoint_on_a_corrupt_base_is_replaced_by_a_full_one_and_reported() {
    let mut server = Server::with_cores(4, &[]);
    let mut client = server.client();
    client.run("SETRANGE ballast 1000000 x");
    assert_eq!(client.run("SAVE"), ok());
    corrupt_checkpoint(&server.directory().join("data"));
    for _ in 0..2 {
        client.run("INCR counter");
        assert_eq!(client.run("SAVE"), ok());
        assert_eq!(client.info_field("checkpoint_verification_failures"), "1");
    }
    eventually("the report", || {
        server
            .output()
            .contains("writing a full checkpoint instead")
    });
    expect_same_data_after_restarts(&mut server);
}
