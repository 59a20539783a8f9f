//! Starting and stopping nodes.

use quorate::Reply;

use super::{block_on, builder, free_address, poll_once, run, start, stop_all};
use crate::kit::free_port;

#[test]
fn a_directory_and_its_ports_can_be_used_again_right_after_a_drop_or_a_stop() {
    let (folder, port, http_port) = (tempfile::tempdir().unwrap(), free_port(), free_port());
    for count in 1..=4 {
        let directory = folder
            .path()
            .join(["data", "data/../data"][count as usize / 3]);
        let node = builder(&directory, 3)
            .port(port)
            .http_port(http_port)
            .start()
            .unwrap();
        assert_eq!(run(&node, "INCR starts"), Reply::Int(count));
        match count {
            2 => drop(node.stop()),
            4 => stop_all([node]),
            _ => drop(node),
        }
    }
}

#[test]
fn a_node_starts_asynchronously_and_not_at_all_if_that_is_dropped() {
    let folder = tempfile::tempdir().unwrap();
    let node = block_on(builder(folder.path(), 1).start_async()).unwrap();
    let second = block_on(builder(folder.path(), 1).start_async());
    assert!(
        second
            .unwrap_err()
            .to_string()
            .contains("is using the directory")
    );
    run(&node, "INCR starts");
    drop(node);
    let mut starting = Box::pin(builder(folder.path(), 1).start_async());
    drop((poll_once(&mut starting), starting));
    let node = start(builder(folder.path(), 1));
    assert_eq!(run(&node, "INCR starts"), Reply::Int(2));
    stop_all([node]);
}

#[test]
fn a_discovery_source_is_polled_again_after_a_panic() {
    let (folder, addresses) = (
        tempfile::tempdir().unwrap(),
        [(); 2].map(|()| free_address()),
    );
    let nodes = [0, 1].map(|at| {
        let (found, mut has_panicked) = (addresses.to_vec(), false);
        let source = move || {
            assert!(
                std::mem::replace(&mut has_panicked, true),
                "deliberate panic for the test"
            );
            Ok(found.clone())
        };
        let builder = builder(&folder.path().join(at.to_string()), 1).address(&addresses[at]);
        builder.expect(2).discover(source).start().unwrap()
    });
    let timeout = std::time::Duration::from_secs(120);
    assert!(
        nodes
            .iter()
            .all(|node| node.ready().timeout(timeout).wait().is_ok())
    );
    stop_all(nodes);
}

#[test]
fn a_subscription_ends_when_the_last_handle_is_dropped() {
    let folder = tempfile::tempdir().unwrap();
    let node = super::start(super::builder(folder.path(), 1));
    let (mut news, ended) = (node.subscribe(["news"]).wait().unwrap(), node.ended());
    drop(node);
    assert!(news.next().is_none());
    ended.wait().unwrap();
}
