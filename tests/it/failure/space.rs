//! The disk fills up just before a file write that the node is already committed to, and so cannot avoid by rejecting a
//! request.

use std::time::Duration;

use quorate::storage::checkpoint::Store;

use super::{BASE_NODE_ARGS, check_keys, check_restarted, set_key};
use crate::kit::{Node, Volume, eventually, ok};

#[test]
fn the_first_unsynced_write_and_a_clean_shutdown_succeed_on_a_full_disk() {
    let Some(volume) = Volume::mount(64) else {
        return;
    };
    let data = volume.path().join("data");
    let mut node = Node::start(&data, &BASE_NODE_ARGS);
    let mut connection = node.connect();
    assert_eq!(connection.run("CLIENT DURABILITY low"), ok());
    volume.fill();
    assert_eq!(set_key(&mut connection, 0), ok());
    node.stop();
    volume.free();
    check_restarted(&data, 1);
}

#[test]
fn a_checkpoint_import_on_a_full_disk_completes_once_there_is_space() {
    let Some(volume) = Volume::mount(64) else {
        return;
    };
    let source = tempfile::tempdir().unwrap();
    let mut node = Node::start(source.path(), &BASE_NODE_ARGS);
    let mut connection = node.connect();
    (0..100).for_each(|number| assert_eq!(set_key(&mut connection, number), ok()));
    assert_eq!(connection.run("SAVE"), ok());
    node.stop();

    let (from, to) = (
        source.path().join("checkpoint"),
        volume.path().join("checkpoint"),
    );
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build();
    runtime.unwrap().block_on(async {
        let (sender, receiver) = (Store::open(&from).unwrap(), Store::open(&to).unwrap());
        let (meta, frames) = sender.export().unwrap();
        let mut import = receiver.import(meta.origin.clone()).unwrap();
        import.receive_all(frames).await.unwrap();
        volume.fill();
        let mut finish = std::pin::pin!(import.finish());
        let early = tokio::time::timeout(Duration::from_millis(1500), &mut finish).await;
        volume.free();
        let published = match early {
            Ok(published) => published,
            Err(_elapsed) => tokio::time::timeout(crate::kit::TEST_TIMEOUT, finish)
                .await
                .unwrap(),
        };
        assert_eq!(published.unwrap().origin, meta.origin);

        // A failed checkpoint closes the storage engine, which must reopen without waiting for the next checkpoint.
        receiver.wait_idle().await;
        volume.fill();
        let writer = receiver.start(meta.origin).unwrap();
        writer.finish().await.unwrap_err();
        receiver.wait_idle().await;
        volume.free();
        eventually("the checkpoint is readable", || receiver.export().is_some());
    });

    std::fs::remove_dir_all(&from).unwrap();
    std::os::unix::fs::symlink(&to, &from).unwrap();
    check_keys(
        &mut Node::start(source.path(), &BASE_NODE_ARGS).connect(),
        100,
    );
}
