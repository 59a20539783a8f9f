//! Tests of embedded nodes: standalone, in a cluster, and during shutdown.

use std::net::TcpListener;
use std::path::Path;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use futures::future::join_all;

use crate::base::address::NodeAddress;
use crate::base::config::{Consistency, Durability};
use crate::base::sync::block_on;
use crate::raft::Role;
use crate::rt::free_port::free_port;
use crate::server::inprocess::{CallOrigin, CallQueue, CallStage, Request};

use super::*;

/// The addresses and data directories of a test cluster.
struct Cluster {
    addresses: Vec<String>,
    folder: tempfile::TempDir,
}

fn free_address() -> String {
    format!("127.0.0.1:{}", free_port())
}

impl Cluster {
    fn new(count: usize) -> Cluster {
        Cluster {
            addresses: (0..count).map(|_| free_address()).collect(),
            folder: tempfile::tempdir().unwrap(),
        }
    }

    fn builder(&self, number: usize) -> Builder {
        Node::builder()
            .dir(self.folder.path().join(number.to_string()))
            .address(&self.addresses[number])
            .peers(&self.addresses)
            .secret("s3")
    }

    fn start(&self) -> Vec<Node> {
        let count = self.addresses.len();
        (0..count)
            .map(|number| self.builder(number).start().unwrap())
            .collect()
    }
}

fn start_standalone(directory: &Path, cores: usize) -> Node {
    let node = Node::builder().dir(directory).cores(cores).start();
    let node = node.unwrap();
    node.ready().wait().unwrap();
    node
}

fn bytes_reply(text: &str) -> Result<Reply, Error> {
    Ok(Reply::Bytes(text.into()))
}

fn poll_once(call: &mut Call) -> Poll<Result<Reply, Error>> {
    std::pin::Pin::new(call).poll(&mut Context::from_waker(Waker::noop()))
}

fn assert_send_and_static<T: Send + 'static>(_: &T) {}

#[test]
fn a_standalone_node_keeps_its_data_across_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    let node = start_standalone(folder.path(), 1);
    assert!(node.is_leader());
    let cluster = node.cluster();
    assert!(cluster.node_id != 0 && cluster.role == Role::Leader);
    let call = node.execute(["SET", "a", "1"]);
    assert_send_and_static(&call);
    assert!(call.wait().unwrap().is_ok());
    let low = node.execute(["INCR", "a"]).with(Durability::Low);
    assert_eq!(low.wait(), Ok(Reply::Int(2)));
    assert_eq!(
        node.execute(["HSET", "h", "f", "v"]).wait(),
        Ok(Reply::Int(1))
    );
    let pair = (Reply::Bytes("f".into()), Reply::Bytes("v".into()));
    assert_eq!(
        node.execute(["HGETALL", "h"]).wait(),
        Ok(Reply::Map(vec![pair]))
    );
    let error = node.execute(["LPUSH", "a", "x"]).wait().unwrap_err();
    assert!(matches!(&error, Error::Command(text) if text.starts_with("WRONGTYPE")));
    let unknown = node.execute(["NONSENSE"]).wait().unwrap_err();
    assert!(matches!(&unknown, Error::Command(text) if text.starts_with("ERR unknown command")));
    assert!(matches!(
        node.execute(["MULTI"]).wait(),
        Err(Error::Command(_))
    ));
    assert_eq!(node.stop().wait(), Ok(()));
    assert_eq!(node.cluster().role, Role::Down);
    assert!(matches!(
        node.execute(["GET", "a"]).wait(),
        Err(Error::Stopped(_))
    ));
    let restarted = start_standalone(folder.path(), 1);
    assert_eq!(restarted.cluster().node_id, cluster.node_id);
    assert_eq!(restarted.execute(["GET", "a"]).wait(), bytes_reply("2"));
}

#[test]
fn a_second_node_on_the_same_directory_fails_to_start() {
    let folder = tempfile::tempdir().unwrap();
    let node = start_standalone(folder.path(), 1);
    let second = Node::builder().dir(folder.path()).start();
    let error = second.unwrap_err().to_string();
    assert!(error.contains("is using the directory"), "{error}");
    let member = Node::builder().peers(["a:1"]).start();
    assert!(member.unwrap_err().to_string().contains("address"));
    let ended = node.ended();
    drop(node);
    assert_eq!(ended.wait(), Ok(()));
}

#[test]
fn start_fails_if_the_peer_port_is_taken() {
    let cluster = Cluster::new(1);
    let address: NodeAddress = cluster.addresses[0].parse().unwrap();
    let _taken = TcpListener::bind(address.peer()).unwrap();
    let error = cluster.builder(0).start().unwrap_err().to_string();
    assert!(error.contains("cannot listen for peers"), "{error}");
}

#[test]
fn a_session_runs_commands_in_order_and_keeps_its_own_database_and_consistency_level() {
    let folder = tempfile::tempdir().unwrap();
    for cores in [1, 3] {
        let node = start_standalone(&folder.path().join(cores.to_string()), cores);
        let session = node.session();
        let calls = (0..2000).map(|number: usize| match number % 4 {
            // Writes, reads after them, multi-shard reads, and commands that need no shard.
            0 => session.execute(["SET", "k", &number.to_string()]),
            1 => session.execute(["GET", "k"]),
            2 => session.execute(["MGET", "k", "other", "third"]),
            _ => session.execute(["ECHO", &number.to_string()]),
        });
        let replies = block_on(join_all(calls));
        for (number, reply) in replies.into_iter().enumerate() {
            let last = |back: usize| Reply::Bytes((number - back).to_string().into());
            let expected = match number % 4 {
                0 => Reply::Status("OK".into()),
                1 => last(1),
                2 => Reply::Array(vec![last(2), Reply::Nil, Reply::Nil]),
                _ => last(0),
            };
            assert_eq!(reply, Ok(expected), "{number}");
        }
        let other = node.session();
        assert!(other.execute(["SELECT", "1"]).wait().unwrap().is_ok());
        assert_eq!(other.execute(["GET", "k"]).wait(), Ok(Reply::Nil));
        let call_level = session
            .execute(["CLIENT", "CONSISTENCY"])
            .at(Consistency::Stale);
        assert_eq!(call_level.wait(), bytes_reply("stale"));
        let level = session.execute(["CLIENT", "CONSISTENCY"]).wait();
        assert_eq!(level, bytes_reply("linearizable"));
    }
}

#[test]
fn a_session_transaction_commits_unless_a_watched_key_changed() {
    let folder = tempfile::tempdir().unwrap();
    let node = start_standalone(folder.path(), 3);
    let session = node.session().with(Durability::Low);
    let run = |words: &str| session.execute(words.split(' ')).wait();
    assert!(run("WATCH a").unwrap().is_ok());
    assert!(run("MULTI").unwrap().is_ok());
    assert_eq!(run("INCR a").unwrap(), Reply::Status("QUEUED".into()));
    assert!(run("LPUSH b x").is_ok());
    let replies = Reply::Array(vec![Reply::Int(1), Reply::Int(1)]);
    assert_eq!(run("EXEC"), Ok(replies));
    assert!(run("WATCH a").unwrap().is_ok());
    assert_eq!(node.execute(["INCR", "a"]).wait(), Ok(Reply::Int(2)));
    assert!(run("MULTI").unwrap().is_ok());
    assert!(run("INCR a").is_ok());
    assert_eq!(run("EXEC"), Ok(Reply::Nil));
    assert!(run("MULTI").unwrap().is_ok());
    assert!(run("LPUSH a x").is_ok());
    let replies = run("EXEC").unwrap();
    assert!(matches!(&replies.items()[0], Reply::Error(text) if text.starts_with("WRONGTYPE")));
}

#[test]
fn dropped_call_futures_are_freed_and_do_not_block_other_commands_or_shutdown() {
    let folder = tempfile::tempdir().unwrap();
    let node = start_standalone(folder.path(), 1);
    let session = node.session();
    // Without replicas this `WAIT` never completes, but the event loop must still free it once its future is dropped.
    let mut endless = session.execute(["WAIT", "1", "0"]);
    assert!(poll_once(&mut endless).is_pending());
    let mut queued = session.execute(["SET", "never", "1"]);
    assert!(poll_once(&mut queued).is_pending());
    node.execute(["PING"]).wait().unwrap();
    drop((endless, session));
    let session = node.session();
    let mut endless = session.execute(["WAIT", "1", "0"]);
    assert!(poll_once(&mut endless).is_pending());
    let mut standalone = node.execute(["WAIT", "1", "0"]);
    assert!(poll_once(&mut standalone).is_pending());
    // Commands are dequeued in order: once this one completes, the event loop has dequeued the earlier ones.
    node.execute(["PING"]).wait().unwrap();
    let dropped = [&queued, &endless, &standalone].map(|call| match &call.stage {
        CallStage::Sent(_, pending) => Arc::downgrade(pending),
        _ => panic!("{call:?} was not sent"),
    });
    drop((endless, session, standalone));
    let session = node.session();
    for number in 0..3000 {
        let mut call = session.execute(["INCR", "n"]);
        if number % 3 == 0 {
            let _ = poll_once(&mut call);
        }
        drop(call);
        drop(node.execute(["INCR", "n"]));
    }
    let count = session.execute(["GET", "n"]).wait().unwrap();
    assert!(count.as_int().is_none_or(|count| count <= 1000));
    drop(queued);
    // A `WAIT` that the event loop still held would delay the shutdown below.
    eventually("the node frees the dropped calls", || {
        dropped.iter().all(|call| call.strong_count() == 0)
    });
    assert_eq!(node.stop().wait(), Ok(()));
}

fn eventually(what: &str, mut done: impl FnMut() -> bool) {
    let started = Instant::now();
    while !done() {
        assert!(
            started.elapsed() < Duration::from_secs(60),
            "timeout: {what}"
        );
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn element_pushed_right_after_a_blocked_pop_is_dropped_stays_in_its_list() {
    let directory = tempfile::tempdir().unwrap();
    let node = start_standalone(directory.path(), 1);
    let mut pop = node.execute(["BLPOP", "q", "0"]);
    assert!(poll_once(&mut pop).is_pending());
    eventually("the pop has blocked", || {
        let info = block_on(node.execute(["INFO", "clients"]));
        matches!(info, Ok(Reply::Bytes(text)) if String::from_utf8_lossy(&text).contains("total_blocking_keys:1"))
    });
    drop(pop);
    block_on(node.execute(["RPUSH", "q", "job"])).unwrap();
    eventually("the element is in the list", || {
        block_on(node.execute(["LINDEX", "q", "0"])) == bytes_reply("job")
    });
}

#[test]
fn dropping_call_futures_removes_their_commands_from_the_queue() {
    let folder = tempfile::tempdir().unwrap();
    let node = start_standalone(folder.path(), 1);
    let queue = Arc::new(CallQueue::default());
    let mut calls: Vec<Call> = (0..1000)
        .map(|_| {
            let request = Request::new(["INCR", "n"]).unwrap();
            Call::new(CallOrigin::Standalone(queue.clone()), request)
        })
        .collect();
    calls
        .iter_mut()
        .for_each(|call| assert!(poll_once(call).is_pending()));
    assert_eq!(queue.queued_count(), 1000);
    drop(calls.split_off(10));
    assert!(queue.queued_count() < 200, "{}", queue.queued_count());
    queue.close();
    for call in &mut calls {
        assert!(matches!(
            poll_once(call),
            Poll::Ready(Err(Error::Stopped(_)))
        ));
    }
    assert_eq!(node.execute(["GET", "n"]).wait(), Ok(Reply::Nil));
}

#[test]
fn concurrent_commands_from_several_threads_are_all_applied() {
    const THREADS: usize = 4;
    const COMMANDS_PER_THREAD: usize = 5000;
    let folder = tempfile::tempdir().unwrap();
    let node = start_standalone(folder.path(), 3);
    let threads: Vec<_> = (0..THREADS)
        .map(|thread| {
            let node = node.clone();
            std::thread::spawn(move || {
                let key = |number: usize| format!("{thread}:{}", number % 100);
                let calls =
                    (0..COMMANDS_PER_THREAD).map(|number| node.execute(["INCR", &key(number)]));
                let done = block_on(join_all(calls));
                assert!(done.iter().all(Result::is_ok));
                let calls = (0..100).map(|number| node.execute(["GET", &key(number)]));
                for reply in block_on(join_all(calls)) {
                    assert_eq!(
                        reply.unwrap().as_int(),
                        Some(COMMANDS_PER_THREAD as i64 / 100)
                    );
                }
            })
        })
        .collect();
    threads
        .into_iter()
        .for_each(|thread| thread.join().unwrap());
    assert_eq!(
        node.execute(["DBSIZE"]).wait(),
        Ok(Reply::Int(THREADS as i64 * 100))
    );
}

#[test]
fn stopping_a_node_resolves_every_pending_call_and_keeps_acknowledged_writes() {
    let folder = tempfile::tempdir().unwrap();
    let node = start_standalone(folder.path(), 3);
    let acknowledged = Arc::new(AtomicUsize::new(0));
    let threads: Vec<_> = (0..3)
        .map(|_| {
            let (node, acknowledged) = (node.clone(), acknowledged.clone());
            std::thread::spawn(move || {
                let mut uncertain = 0;
                loop {
                    let calls = (0..200).map(|_| node.execute(["INCR", "n"]));
                    let mut stopped = false;
                    for reply in block_on(join_all(calls)) {
                        match reply {
                            Ok(_) => _ = acknowledged.fetch_add(1, Ordering::Relaxed),
                            Err(Error::Stopped(_)) => stopped = true,
                            Err(Error::Uncertain(_)) => uncertain += 1,
                            Err(other) => panic!("{other:?}"),
                        }
                    }
                    if stopped {
                        return uncertain;
                    }
                }
            })
        })
        .collect();
    while acknowledged.load(Ordering::Relaxed) < 1000 {
        std::thread::yield_now();
    }
    assert_eq!(node.stop().wait(), Ok(()));
    let uncertain: usize = threads
        .into_iter()
        .map(|thread| thread.join().unwrap())
        .sum();
    drop(node);
    let node = start_standalone(folder.path(), 3);
    let count = node.execute(["GET", "n"]).wait().unwrap().as_int().unwrap() as usize;
    let acknowledged = acknowledged.load(Ordering::Relaxed);
    assert!((acknowledged..=acknowledged + uncertain).contains(&count));
}

#[test]
fn a_node_without_a_quorum_serves_only_stale_reads() {
    let cluster = Cluster::new(3);
    let node = cluster.builder(0).start().unwrap();
    assert!(!node.is_leader());
    let (write, read, stale) = block_on(async {
        futures::join!(
            node.execute(["SET", "a", "1"]),
            node.execute(["GET", "a"]),
            node.execute(["GET", "a"]).at(Consistency::Stale),
        )
    });
    for outcome in [write, read] {
        let error = outcome.unwrap_err();
        assert!(error.text().starts_with("CLUSTERDOWN"), "{error}");
        assert!(error.is_safe_to_retry());
    }
    assert_eq!(stale, Ok(Reply::Nil));
    let mut ready = pin!(node.ready());
    let mut context = Context::from_waker(Waker::noop());
    assert!(ready.as_mut().poll(&mut context).is_pending());
    assert_eq!(node.stop().wait(), Ok(()));
    assert!(matches!(block_on(ready), Err(Error::Stopped(_))));
}

#[test]
fn three_embedded_nodes_replicate_and_fail_over() {
    let cluster = Cluster::new(3);
    let nodes = cluster.start();
    nodes.iter().for_each(|node| node.ready().wait().unwrap());
    for (number, node) in nodes.iter().enumerate() {
        let text = number.to_string();
        assert!(node.execute(["SET", "a", &text]).wait().unwrap().is_ok());
        for other in &nodes {
            assert_eq!(other.execute(["GET", "a"]).wait(), bytes_reply(&text));
        }
    }
    let all = nodes[1].execute(["INCR", "n"]).with(Durability::All);
    assert_eq!(all.wait(), Ok(Reply::Int(1)));
    let session = nodes[2].session().with(Durability::Low);
    assert_eq!(session.execute(["INCR", "n"]).wait(), Ok(Reply::Int(2)));
    let acks = session.execute(["WAIT", "2", "10000"]).wait();
    assert_eq!(acks, Ok(Reply::Int(2)));
    drop(session);
    let leader = nodes.iter().position(Node::is_leader).unwrap();
    let mut nodes = nodes;
    let stopped = nodes.remove(leader);
    let view = stopped.cluster();
    assert_eq!(view.members.len(), 3);
    assert_eq!(view.leader_id, Some(view.node_id));
    assert_eq!(stopped.stop().wait(), Ok(()));
    // A write either waits for the next leader, or fails with a retryable error.
    let written = loop {
        match nodes[0].execute(["SET", "b", "1"]).wait() {
            Err(Error::Unavailable(_)) => {}
            other => break other,
        }
    };
    assert!(
        matches!(written, Ok(_) | Err(Error::Uncertain(_))),
        "{written:?}"
    );
    assert!(nodes[0].execute(["SET", "b", "2"]).wait().unwrap().is_ok());
    assert_eq!(nodes[1].execute(["GET", "b"]).wait(), bytes_reply("2"));
    // The stopped node restarts as the same member.
    let restarted = cluster.builder(leader).start().unwrap();
    restarted.ready().wait().unwrap();
    assert_eq!(restarted.cluster().node_id, view.node_id);
    assert_eq!(restarted.execute(["GET", "b"]).wait(), bytes_reply("2"));
}

#[test]
fn a_node_joins_an_existing_cluster_and_reads_its_data() {
    let cluster = Cluster::new(2);
    let build = |number: usize| {
        Node::builder()
            .dir(cluster.folder.path().join(number.to_string()))
            .address(&cluster.addresses[number])
    };
    let first = build(0).start().unwrap();
    assert!(first.execute(["SET", "a", "1"]).wait().unwrap().is_ok());
    let second = build(1).join([&cluster.addresses[0]]).start().unwrap();
    second.ready().wait().unwrap();
    assert_eq!(second.execute(["GET", "a"]).wait(), bytes_reply("1"));
}

#[test]
fn nodes_bootstrap_with_a_custom_discovery_source() {
    let cluster = Cluster::new(2);
    let start = |number: usize| {
        let addresses = cluster.addresses.clone();
        let builder = Node::builder()
            .dir(cluster.folder.path().join(number.to_string()))
            .address(&cluster.addresses[number])
            .discover(move || Ok(addresses.clone()))
            .expect(2)
            .secret("s3");
        builder.start().unwrap()
    };
    let nodes = [start(0), start(1)];
    for node in &nodes {
        node.ready().wait().unwrap();
    }
    assert!(nodes[0].execute(["SET", "a", "1"]).wait().unwrap().is_ok());
    assert_eq!(nodes[1].execute(["GET", "a"]).wait(), bytes_reply("1"));
}

#[test]
fn watch_reports_voters_ticks_and_leader_changes() {
    let cluster = Cluster::new(3);
    let nodes = cluster.start();
    nodes[0].ready().wait().unwrap();
    let mut watches: Vec<Watch> = nodes.iter().map(Node::watch).collect();
    for watch in &mut watches {
        let is_voter = |event: &Event| matches!(event, Event::Votes(_, true));
        assert_eq!(watch.filter(is_voter).take(3).count(), 3);
    }
    let leader = nodes.iter().position(Node::is_leader).unwrap();
    let mut ticks = nodes[leader].watch().every(Duration::from_millis(1));
    assert!(ticks.any(|event| event == Event::Tick));
    // After the leader stops, the other nodes' watches report the new leader.
    nodes[leader].stop().wait().unwrap();
    assert_eq!(ticks.last(), None);
    let other = watches.iter_mut().enumerate().find(|(at, _)| *at != leader);
    let new_leader = other.unwrap().1.find(|event| match event {
        Event::Leads => true,
        Event::Follows(Some(address)) => !address.starts_with(&cluster.addresses[leader]),
        _ => false,
    });
    assert!(new_leader.is_some());
}

#[test]
fn ready_waits_for_eventually_consistent_databases() {
    let cluster = Cluster::new(2);
    let start = |number| {
        let builder = cluster.builder(number).setting("eventual-databases", "0");
        builder.start().unwrap()
    };
    let (first, second) = (start(0), start(1));
    first.ready().wait().unwrap();
    first.execute(["SET", "k", "v"]).wait().unwrap();
    second.stop().wait().unwrap();
    let second = start(1);
    second.ready().wait().unwrap();
    assert_eq!(
        second.execute(["GET", "k"]).wait().unwrap().as_str(),
        Some("v")
    );
    for node in [first, second] {
        node.stop().wait().unwrap();
    }
}

/// Without a checkpoint, the restarted node learns only from the log that database 0 is eventually consistent.
#[test]
fn an_early_write_to_an_eventually_consistent_database_after_restart_is_readable_or_fails_with_loading()
 {
    let cluster = Cluster::new(2);
    let start = |number| {
        let builder = cluster.builder(number).setting("eventual-databases", "0");
        builder.cores(2).start().unwrap()
    };
    let nodes = [start(0), start(1)];
    nodes.iter().for_each(|node| node.ready().wait().unwrap());
    nodes.iter().for_each(|node| node.stop().wait().unwrap());

    let first = start(0);
    let mut context = Context::from_waker(Waker::noop());
    let (mut ready, mut set) = (first.ready(), first.execute(["SET", "k", "v"]));
    assert!(Pin::new(&mut ready).poll(&mut context).is_pending());
    assert!(Pin::new(&mut set).poll(&mut context).is_pending());
    let second = start(1);
    ready.wait().unwrap();
    let read = || first.execute(["GET", "k"]).wait().unwrap();
    read();
    match set.wait() {
        Ok(_) => assert_eq!(read().as_str(), Some("v")),
        Err(error) => assert!(error.text().starts_with("LOADING"), "{error}"),
    }
    for node in [first, second] {
        node.stop().wait().unwrap();
    }
}

/// Waits until `count` clients are blocked.
fn await_blocked_clients(node: &Node, count: usize) {
    eventually("the clients are blocked", || {
        let info = node.execute(["INFO", "clients"]).wait().unwrap();
        info.as_str()
            .unwrap()
            .contains(&format!("\nblocked_clients:{count}\r"))
    });
}

#[test]
fn a_session_goes_on_after_its_blocked_call_is_dropped_and_loses_no_element() {
    for cores in [1, 3] {
        let folder = tempfile::tempdir().unwrap();
        let node = start_standalone(folder.path(), cores);
        let session = node.session();
        for line in [
            "BLPOP q 0",
            "BLMOVE q other LEFT LEFT 0",
            "BZPOPMIN z 0",
            "XREAD BLOCK 0 STREAMS s $",
            "WAIT 1 0",
        ] {
            for pushes_first in [false, true] {
                let mut blocked = session.execute(line.split(' '));
                assert!(poll_once(&mut blocked).is_pending());
                await_blocked_clients(&node, 1);
                drop(blocked);
                // `BLMOVE` has no reply that could be lost: its element is in one of the lists.
                let is_pushed = pushes_first && !line.starts_with("BLMOVE");
                if is_pushed {
                    node.execute(["RPUSH", "q", "job"]).wait().unwrap();
                }
                assert_eq!(
                    session.execute(["ECHO", "next"]).wait(),
                    bytes_reply("next"),
                    "{line}"
                );
                if !is_pushed {
                    node.execute(["RPUSH", "q", "job"]).wait().unwrap();
                }
                let popped = session.execute(["BLPOP", "q", "30"]).wait().unwrap();
                assert_eq!(
                    format!("{popped:?}"),
                    r#"Array([Bytes("q"), Bytes("job")])"#,
                    "{line}"
                );
            }
        }
    }
}

#[test]
fn ready_with_a_timeout_says_what_the_node_waits_for() {
    let cluster = Cluster::new(2);
    let await_reason = |node: &Node, expected: &str| {
        eventually(expected, || {
            let result = node.ready().timeout(Duration::from_millis(50)).wait();
            result.is_err_and(|error| error.is_safe_to_retry() && error.text().contains(expected))
        });
    };
    let first = cluster.builder(0).start().unwrap();
    await_reason(&first, "has not bootstrapped or joined");
    let second = cluster.builder(1).start().unwrap();
    first
        .ready()
        .timeout(Duration::from_secs(60))
        .wait()
        .unwrap();
    second.stop().wait().unwrap();
    await_reason(&first, &cluster.addresses[1]);
    first.stop().wait().unwrap();
}

#[test]
fn the_http_port_serves_probes_and_the_console_until_the_last_handle_is_dropped() {
    use std::io::{Read, Write};

    let (folder, port) = (tempfile::tempdir().unwrap(), free_port());
    let get = |path: &str| {
        let mut stream = std::net::TcpStream::connect(("127.0.0.1", port)).unwrap();
        write!(
            stream,
            "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"
        )
        .unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        response
    };
    for _restart in 0..2 {
        let node = Node::builder()
            .dir(folder.path())
            .http_port(port)
            .start()
            .unwrap();
        eventually("the node is ready", || {
            get("/readyz").starts_with("HTTP/1.1 200")
        });
        assert!(get("/").contains("text/html"));
        let ended = node.ended();
        drop(node);
        ended.wait().unwrap();
    }
    let _taken = TcpListener::bind(("127.0.0.1", port)).unwrap();
    let error = Node::builder()
        .dir(folder.path())
        .http_port(port)
        .start()
        .unwrap_err();
    assert!(
        error.to_string().contains("cannot listen for HTTP"),
        "{error}"
    );
}

#[test]
fn an_error_that_a_script_returns_is_never_safe_to_retry() {
    let folder = tempfile::tempdir().unwrap();
    let node = start_standalone(folder.path(), 4);
    let no_replicas = crate::base::error::Unavailable::NoReplicas.to_string();
    for (name, script) in [
        (
            "EVAL",
            "redis.call('INCR', KEYS[1]) return redis.error_reply(ARGV[1])",
        ),
        ("EVAL_RO", "return redis.error_reply(ARGV[1])"),
    ] {
        let run = |text| {
            node.execute([name, script, "1", "runs", text])
                .wait()
                .unwrap_err()
        };
        for text in [
            "BUSY b",
            "LOADING l",
            "NOREPLICAS n",
            "SHUTDOWN s",
            "UNCERTAIN u",
        ] {
            assert_eq!(run(text), Error::Command(text.into()));
            assert!(!Error::Command(text.into()).is_safe_to_retry());
        }
        assert!(!run(&no_replicas).is_safe_to_retry());
    }
    assert_eq!(node.execute(["INCR", "runs"]).wait(), Ok(Reply::Int(7)));
    node.stop().wait().unwrap();
}
