//! The embedding API as an application uses it on a bad day, and its conveniences.

mod batches;
mod cancellation;
mod conveniences;
mod deployment;
mod lifecycle;
mod maps;
mod registration;
mod states;

use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use quorate::{Builder, Durability, Node, Reply};

use super::embedded::register_custom_commands;
use crate::kit::free_port;

pub use states::register;

fn builder(directory: &Path, cores: usize) -> Builder {
    register_custom_commands();
    let builder = Node::builder().dir(directory).cores(cores);
    builder.durability(Durability::Low).setting("spin-us", "0")
}

fn start(builder: Builder) -> Node {
    let node = builder.start().unwrap();
    node.ready().wait().unwrap();
    node
}

fn free_address() -> String {
    format!("127.0.0.1:{}@{}", free_port(), free_port())
}

/// Two members with different numbers of shards, the leader first.
fn start_pair(folder: &Path, configure: impl Fn(Builder) -> Builder) -> [Node; 2] {
    let addresses = [(); 2].map(|()| free_address());
    let mut nodes = [0, 1].map(|at| {
        let builder = builder(&folder.join(at.to_string()), 1 + 2 * at);
        let builder = builder.address(&addresses[at]).peers(&addresses);
        configure(builder).start().unwrap()
    });
    nodes.iter().for_each(|node| node.ready().wait().unwrap());
    nodes.sort_by_key(|node| !node.is_leader());
    nodes
}

fn stop_all(nodes: impl IntoIterator<Item = Node>) {
    for ending in Vec::from_iter(nodes.into_iter().map(|node| node.stop())) {
        ending.wait().unwrap();
    }
}

#[track_caller]
fn run(node: &Node, line: &str) -> Reply {
    node.execute(line.split(' ')).wait().unwrap()
}

fn poll_once<F: Future + Unpin>(future: &mut F) -> Poll<F::Output> {
    Pin::new(future).poll(&mut Context::from_waker(Waker::noop()))
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    runtime.unwrap().block_on(future)
}
