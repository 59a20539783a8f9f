//! Releases up to 0.3.0 created and deleted a fjall keyspace for each checkpoint, and left files behind each time. Such
//! a directory shrinks when a node starts on it.

use std::os::unix::process::ExitStatusExt;
use std::path::Path;

use super::{BASE_NODE_ARGS, check_keys, check_restarted, set_key};
use crate::kit::{Node, Volume, allocated_bytes, ok, program};

const KEYS: usize = 100;
const SHRUNK_BYTES_MAX: u64 = 384 * 1024;

/// Writes a checkpoint of [`KEYS`] keys, and then uses its database as a hundred checkpoints of those releases did.
fn write_grown_directory(directory: &Path) {
    let mut node = Node::start(directory, &BASE_NODE_ARGS);
    let mut connection = node.connect();
    (0..KEYS).for_each(|number| assert_eq!(set_key(&mut connection, number), ok()));
    assert_eq!(connection.run("SAVE"), ok());
    node.stop();
    let path = directory.join("checkpoint");
    let database = fjall::Database::builder(&path).open().unwrap();
    let keyspace = |name: &str| database.keyspace(name, Default::default).unwrap();
    let manifest = keyspace("manifest");
    for generation in 100..200 {
        (0..64).for_each(|_| manifest.insert("outrun", []).unwrap());
        let layer = keyspace(&format!("image-{generation}"));
        database.delete_keyspace(layer).unwrap();
    }
    assert!(allocated_bytes(&path) > 10 * SHRUNK_BYTES_MAX);
}

/// Starts a node, which must have shrunk the directory, kept the keys, and be able to write keys and checkpoints.
fn check_shrinks(directory: &Path) {
    let mut node = Node::start(directory, &BASE_NODE_ARGS);
    let mut connection = node.connect();
    check_keys(&mut connection, KEYS);
    let bytes = allocated_bytes(&directory.join("checkpoint"));
    assert!(bytes < SHRUNK_BYTES_MAX, "{bytes} bytes");
    for number in KEYS..KEYS + 3 {
        assert_eq!(set_key(&mut connection, number), ok());
        assert_eq!(connection.run("SAVE"), ok());
    }
    node.kill();
    check_restarted(directory, KEYS + 3);
}

#[test]
fn a_grown_directory_shrinks_after_a_kill_at_any_step() {
    for step in [
        "journals-flushed",
        "journals-emptied",
        "keyspace-list-compacted",
    ] {
        let directory = tempfile::tempdir().unwrap();
        write_grown_directory(directory.path());
        let mut node =
            Node::start_with_command_hook(program(), directory.path(), &BASE_NODE_ARGS, |node| {
                node.env("QUORATE_KILL_AT", step);
            });
        let exit = node.wait_for_exit();
        assert_eq!(exit.status.signal(), Some(libc::SIGKILL), "{}", exit.output);
        check_shrinks(directory.path());
    }
}

#[test]
fn a_grown_directory_shrinks_on_a_full_disk() {
    let Some(volume) = Volume::mount(64) else {
        return;
    };
    let directory = volume.path().join("data");
    write_grown_directory(&directory);
    volume.fill();
    check_shrinks(&directory);
}
