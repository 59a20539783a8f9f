//! Tests that the keyspaces of layers are reused, and never while they are read.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use futures::StreamExt;

use crate::base::limits::CHECKPOINT_LAYERS_MAX;
use crate::base::sync::block_on;

use super::layer_pool::KEYSPACES_MAX;
use super::layer_tests::{ALL_DATABASES_MASK, write_next_checkpoint};
use super::tests::{
    Model, crash_copy, file_stats, generate_model, load, start_checkpoint, write_checkpoint,
    write_model,
};
use super::*;

/// fjall's list of keyspaces, and the manifest.
const FIXED_KEYSPACES: usize = 2;

fn short_keys(seed: u64, count: u64) -> Model {
    let entries = generate_model(seed, count).into_iter();
    entries.take(count as usize).collect()
}

fn receive(store: &Store, (meta, export): (CheckpointMeta, Export)) {
    block_on(store.wait_idle());
    let mut import = store.import(meta.origin).unwrap();
    block_on(import.receive_all(export)).unwrap();
    block_on(import.finish()).unwrap();
}

fn file_bytes(dir: &Path) -> u64 {
    let files = file_stats(&dir.join("keyspaces"));
    files.iter().map(|(_, bytes, _)| bytes).sum()
}

/// fjall gives each new keyspace a higher id.
fn keyspace_ids(dir: &Path) -> BTreeSet<u64> {
    let folders = std::fs::read_dir(dir.join("keyspaces")).unwrap();
    let names = folders.map(|folder| folder.unwrap().file_name().into_string().unwrap());
    names.map(|name| name.parse().unwrap()).collect()
}

#[test]
fn aborted_failed_and_received_checkpoints_and_restarts_create_no_more_keyspaces() {
    let (dir, leader_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (own, received) = (short_keys(1, 20), short_keys(2, 20));
    let leader = Store::open(leader_dir.path()).unwrap();
    write_checkpoint(&leader, 1, &received, 2);
    let mut ids = BTreeSet::new();
    for _ in 0..4 {
        let store = Store::open(dir.path()).unwrap();
        write_checkpoint(&store, 2, &own, 2);
        let aborted = start_checkpoint(&store, 3);
        write_model(&aborted, &received, None, 2);
        drop(aborted);
        let malformed = start_checkpoint(&store, 4);
        malformed.sink().try_put(vec![0]).unwrap();
        block_on(malformed.finish()).unwrap_err();
        assert!(load(&store, 2).unwrap().unwrap().1 == own);
        receive(&store, leader.export().unwrap());
        assert!(load(&store, 3).unwrap().unwrap().1 == received);
        ids.extend(keyspace_ids(dir.path()));
    }
    assert_eq!(ids.len(), FIXED_KEYSPACES + 2);
}

#[test]
fn the_pool_holds_one_keyspace_more_than_the_longest_checkpoint() {
    let (dir, model) = (tempfile::tempdir().unwrap(), short_keys(1, 3000));
    let store = Store::open(dir.path()).unwrap();
    let mut generation = 0;
    for index in 1..=2 * CHECKPOINT_LAYERS_MAX as u64 + 4 {
        let meta = write_next_checkpoint(&store, index, (&model, &model), ALL_DATABASES_MASK, 1);
        assert!(meta.generation > generation);
        generation = meta.generation;
        assert!(meta.layers.iter().all(|layer| layer.number <= generation));
    }
    assert!(load(&store, 2).unwrap().unwrap().1 == model);
    let longest = 1 + CHECKPOINT_LAYERS_MAX;
    assert_eq!(
        keyspace_ids(dir.path()).len(),
        FIXED_KEYSPACES + longest + 1
    );
}

#[test]
fn a_stalled_reader_keeps_only_its_own_checkpoint_and_only_until_it_ends() {
    let (dir, follower_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (first, second) = (generate_model(1, 2000), generate_model(2, 2000));
    let store = Store::open(dir.path()).unwrap();
    write_checkpoint(&store, 1, &first, 2);
    let checkpoint_bytes = file_bytes(dir.path());
    let unread = store.export().unwrap();
    let (_, mut stalled) = store.export().unwrap();
    block_on(stalled.next()).unwrap().unwrap();
    (2..8).for_each(|index| drop(write_checkpoint(&store, index, &second, 2)));
    let await_checkpoints = |count: u64| {
        let started = Instant::now();
        while file_bytes(dir.path()) > count * checkpoint_bytes + checkpoint_bytes / 2 {
            assert!(started.elapsed().as_secs() < 60, "more than {count}");
            std::thread::sleep(Duration::from_millis(20));
        }
    };
    await_checkpoints(2);
    let follower = Store::open(follower_dir.path()).unwrap();
    receive(&follower, unread);
    assert!(load(&follower, 2).unwrap().unwrap().1 == first);
    drop(stalled);
    await_checkpoints(1);
    assert!(load(&store, 2).unwrap().unwrap().1 == second);
}

#[test]
fn any_number_of_readers_leaves_no_more_keyspaces_than_an_earlier_release_can_delete() {
    let (dir, follower_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let store = Store::open(dir.path()).unwrap();
    let readers = Vec::from_iter((1..KEYSPACES_MAX as u64 + 6).map(|index| {
        write_checkpoint(&store, index, &short_keys(index, 20), 2);
        (short_keys(index, 20), store.export().unwrap())
    }));
    block_on(store.wait_idle());
    let crashed = tempfile::tempdir().unwrap();
    let copy = (0..1000)
        .find_map(|attempt| crash_copy(dir.path(), &crashed.path().join(attempt.to_string())));
    let database = fjall::Database::builder(copy.unwrap()).open().unwrap();
    // The manifest is listed too.
    assert_eq!(database.list_keyspace_names().len(), KEYSPACES_MAX + 1);

    let follower = Store::open(follower_dir.path()).unwrap();
    for (model, export) in readers {
        receive(&follower, export);
        assert!(load(&follower, 2).unwrap().unwrap().1 == model);
    }
    let started = Instant::now();
    while keyspace_ids(dir.path()).len() > FIXED_KEYSPACES + KEYSPACES_MAX {
        assert!(started.elapsed().as_secs() < 60);
        std::thread::sleep(Duration::from_millis(20));
    }
    drop(store);
    let store = Store::open(dir.path()).unwrap();
    assert!(load(&store, 2).unwrap().unwrap().1 == short_keys(KEYSPACES_MAX as u64 + 5, 20));
}
