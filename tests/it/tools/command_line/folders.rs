//! A backup folder on its way through `verify` and `restore` into a new cluster.

use crate::groups::{
    await_reply, back_up, expect_exit, kill_and_wipe, restore, run_tool, split_off,
};
use crate::kit::{Cluster, program};

#[test]
fn verify_takes_the_folder_that_restore_takes_and_the_restored_node_is_not_asked_to_join() {
    let (mut cluster, folder) = (Cluster::on_loopback(2, &[]), tempfile::tempdir().unwrap());
    let verify = |cluster: &Cluster| {
        run_tool(
            cluster,
            program(),
            &["verify", folder.path().to_str().unwrap()],
        )
    };
    expect_exit(&verify(&cluster), 1, &["no backup found"]);
    cluster.start(0, &[]);
    await_reply(&cluster, 0, "MSET a 1 b 2", "OK");
    split_off(&mut cluster, 1..2, 8192);
    back_up(&cluster, program(), folder.path());
    expect_exit(&verify(&cluster), 0, &["2 x string"]);

    kill_and_wipe(&mut cluster, &[0, 1]);
    restore(&cluster, 1, folder.path(), &[]);
    for node in 0..2 {
        cluster.start(node, &["--cluster-peers", &cluster.peers(2)]);
        cluster.connect(node);
    }
    await_reply(&cluster, 0, "DBSIZE", ":2");
    assert!(!cluster.output(1).contains("empty directory"));

    let group_folder = folder.path().read_dir().unwrap().next().unwrap().unwrap();
    std::fs::remove_dir_all(group_folder.path()).unwrap();
    expect_exit(&verify(&cluster), 3, &["which no backup holds"]);
}
