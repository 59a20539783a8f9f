//! Tests the transport between two nodes on loopback: calls (non-Raft RPCs), authentication failures and reconnects.

#[path = "checkpoint_tests.rs"]
mod checkpoints;

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::{FutureExt, LocalBoxFuture, join_all};
use openraft::raft::VoteRequest;
use rand::RngExt;

use super::channel::Channel;
use super::connection::Reader;
use super::connection_class::ConnectionClass;
use super::handshake::Hello;
use super::*;
use crate::base::address::NodeAddress;
use crate::catalog::version;
use crate::raft::peers::{Checkpoint, Peer, RaftTransport};
use crate::raft::tests::{MemoryLog, MemoryVotes, TestApplier};
use crate::raft::types::{LeaderId, LogId, Membership, StoredMembership, Vote};
use crate::raft::{Group, GroupOptions, wire};
use crate::rt;
use crate::rt::free_port::free_port;
use crate::rt::net::{self, Stream as Socket, run_test};

/// Records each request and responds with `<sender id>: <request>`. Three requests are special: `refuse` is rejected,
/// `silence` gets no response, and `late` is echoed unchanged after a delay.
#[derive(Default)]
pub(super) struct EchoHandler {
    pub(super) requests: RefCell<Vec<Bytes>>,
}

impl PeerHandler for EchoHandler {
    fn call(&self, from: u64, request: Bytes) -> LocalBoxFuture<'static, Result<Bytes, String>> {
        self.requests.borrow_mut().push(request.clone());
        async move {
            match &request[..] {
                b"refuse" => Err("as asked".to_string()),
                b"silence" => std::future::pending().await,
                b"late" => {
                    rt::sleep(Duration::from_millis(20)).await;
                    Ok(request)
                }
                _ => Ok(Bytes::from(
                    [format!("{from}: ").as_bytes(), &request].concat(),
                )),
            }
        }
        .boxed_local()
    }
}

/// A test node with its own single-member Raft group.
pub(super) struct Node {
    pub(super) transport: Transport,
    pub(super) group: Group,
    pub(super) echo: Rc<EchoHandler>,
    applier: Rc<TestApplier>,
    _folder: tempfile::TempDir,
}

pub(super) fn options(node_id: u64, secret: &[u8], scratch: &Path) -> TransportOptions {
    TransportOptions {
        node_id,
        bind_host: "127.0.0.1".to_string(),
        is_dual_stack: false,
        peer_port: 0,
        is_standalone: false,
        admission: PeerAuthSettings {
            secret: secret.into(),
            ..PeerAuthSettings::default()
        },
        client_access: Default::default(),
        architecture: Architecture::local(),
        tls: Default::default(),
        shared_core_heartbeat_interval: None,
        scratch_dir: scratch.to_path_buf(),
    }
}

async fn listen(node_id: u64, peer_port: u16, secret: &[u8]) -> (Transport, tempfile::TempDir) {
    let folder = tempfile::tempdir().unwrap();
    let options = TransportOptions {
        peer_port,
        ..options(node_id, secret, folder.path())
    };
    (Transport::listen(options).await.unwrap(), folder)
}

impl Node {
    async fn start(node_id: u64, peer_port: u16, secret: &[u8]) -> Node {
        let options = GroupOptions::single(node_id, "127.0.0.1:1");
        Self::with_options(options, peer_port, secret).await
    }

    async fn with_options(options: GroupOptions, peer_port: u16, secret: &[u8]) -> Node {
        let (transport, folder) = listen(options.node_id, peer_port, secret).await;
        Self::with_transport(options, transport, folder).await
    }

    pub(super) async fn with_transport(
        options: GroupOptions,
        transport: Transport,
        folder: tempfile::TempDir,
    ) -> Node {
        let (log, votes, applier) = (MemoryLog::new(), MemoryVotes::new(), TestApplier::new());
        let peers = Rc::new(transport.clone());
        let group = Group::start_with(options, log, votes, applier.clone(), peers).await;
        let (group, echo) = (group.unwrap(), Rc::new(EchoHandler::default()));
        transport.serve(&group, echo.clone());
        Node {
            transport,
            group,
            echo,
            applier,
            _folder: folder,
        }
    }

    pub(super) fn address(&self) -> NodeAddress {
        NodeAddress {
            host: "127.0.0.1".to_string(),
            port: 1,
            peer_port: self.transport.peer_port(),
        }
    }

    fn peer(&self) -> Peer {
        Peer {
            id: self.transport.0.local.node_id,
            address: self.address().to_string().as_str().into(),
        }
    }

    async fn stop(self) -> u16 {
        self.group.stop().await;
        self.transport.stop().await;
        self.transport.peer_port()
    }
}

/// Two nodes, each of which leads a group of its own.
async fn two_nodes(secret: &[u8]) -> (Node, Node) {
    (
        Node::start(1, 0, secret).await,
        Node::start(2, 0, secret).await,
    )
}

/// Starts a leader, and a node that has not joined a group and waits for a leader to contact it.
async fn leader_and_member() -> (Node, Node) {
    let member = GroupOptions::member(2, Vec::new());
    let node2 = Node::with_options(member, free_port(), b"").await;
    (Node::start(1, 0, b"").await, node2)
}

pub(super) async fn stop<const COUNT: usize>(nodes: [Node; COUNT]) {
    for node in nodes {
        node.stop().await;
    }
}

pub(super) async fn wait_until(mut ready: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(10);
    while !ready() {
        assert!(Instant::now() < deadline, "timed out after ten seconds");
        rt::sleep(Duration::from_millis(2)).await;
    }
}

#[test]
fn calls_arrive_in_order_and_responses_match_requests() {
    run_test(async {
        let (node1, node2) = two_nodes(b"s").await;
        let requests: Vec<Bytes> = (0..500)
            .map(|number| match number % 50 {
                7 => Bytes::from_static(b"late"),
                9 => Bytes::from(vec![number as u8; 300_000]),
                _ => Bytes::from(number.to_string()),
            })
            .collect();
        let calls = requests
            .iter()
            .map(|request| node1.transport.call(&node2.address(), request.clone()));
        // Queue all calls before awaiting any response.
        let calls: Vec<_> = calls.collect();
        let responses = join_all(calls).await;
        for (request, response) in requests.iter().zip(responses) {
            let expected = match &request[..] {
                b"late" => b"late".to_vec(),
                _ => [b"1: ", &request[..]].concat(),
            };
            assert!(response.unwrap() == expected);
        }
        assert!(*node2.echo.requests.borrow() == requests);
        let refused = node1
            .transport
            .call(&node2.address(), "refuse".into())
            .await;
        assert_eq!(refused, Err(CallError::Refused("as asked".into())));
        // A node can call itself, and each direction has its own connection.
        let to_self = node1.transport.call(&node1.address(), "me".into()).await;
        assert_eq!(to_self, Ok("1: me".into()));
        let back = node2.transport.call(&node1.address(), "back".into()).await;
        assert_eq!(back, Ok("2: back".into()));
        let counters = node1.transport.counters();
        assert_eq!(
            (
                counters.unauthenticated_connections_dropped,
                counters.protocol_errors
            ),
            (0, 0)
        );
        stop([node1, node2]).await;
    });
}

#[test]
fn calls_fail_while_a_peer_is_down_and_reconnect_after_restart() {
    run_test(async {
        let (node1, node2) = two_nodes(b"").await;
        let address = node2.address();
        assert!(node1.transport.call(&address, "a".into()).await.is_ok());
        // A request that was sent has an unknown outcome; later requests fail with `NotSent`.
        let silent = node1.transport.call(&address, "silence".into());
        wait_until(|| node2.echo.requests.borrow().len() == 2).await;
        let port = node2.stop().await;
        assert!(matches!(silent.await, Err(CallError::NoResponse(_))));
        wait_until(|| {
            let call = node1.transport.call(&address, "b".into());
            matches!(call.now_or_never(), Some(Err(CallError::NotSent(_))))
        })
        .await;
        let node2 = Node::start(2, port, b"").await;
        let started = Instant::now();
        loop {
            assert!(
                started.elapsed() < Duration::from_secs(60),
                "the transport did not reconnect"
            );
            match node1.transport.call(&address, "c".into()).await {
                Ok(response) => break assert_eq!(response, "1: c"),
                Err(CallError::NotSent(_)) => rt::sleep(Duration::from_millis(2)).await,
                Err(error) => panic!("{error}"),
            }
        }
        assert_eq!(*node2.echo.requests.borrow(), ["c"]);
        assert_eq!(node1.transport.counters().reconnects, 1);
        stop([node1, node2]).await;
    });
}

#[test]
fn unauthenticated_connections_are_dropped_and_counted() {
    run_test(async {
        let (node1, node2) = (Node::start(1, 0, b"s").await, Node::start(2, 0, b"t").await);
        let refused = node1.transport.call(&node2.address(), "a".into()).await;
        let Err(CallError::NotSent(reason)) = refused else {
            panic!("{refused:?}");
        };
        assert!(reason.contains("secret"), "{reason}");
        assert_eq!(node2.transport.counters().wrong_secret_connections, 1);
        assert_eq!(
            node2
                .transport
                .counters()
                .unauthenticated_connections_dropped,
            1
        );
        assert!(node2.echo.requests.borrow().is_empty());

        // The handshake also fails with an HTTP client, with junk bytes, and with a listener that echoes its input.
        let at = |port| format!("127.0.0.1:{port}").parse().unwrap();
        for noise in [&b"GET / HTTP/1.1\r\n\r\n"[..], &[0; 100], &[255; 3000]] {
            let socket = Socket::connect(at(node2.transport.peer_port()))
                .await
                .unwrap();
            socket.send(noise.to_vec()).await.0.unwrap();
            // Expect EOF, or a connection reset if the node closed the socket with unread input.
            let ended = socket.receive(vec![0; 100]).await.0;
            assert!(matches!(ended, Ok(0) | Err(_)));
        }
        wait_until(|| {
            node2
                .transport
                .counters()
                .unauthenticated_connections_dropped
                == 4
        })
        .await;
        assert_eq!(node2.transport.counters().wrong_secret_connections, 1);

        let mirror = net::Listener::bind(at(0)).unwrap();
        let address = NodeAddress {
            peer_port: mirror.address().unwrap().port(),
            ..node2.address()
        };
        rt::spawn(async move {
            let socket = mirror.accept().await.unwrap();
            while let (Ok(count @ 1..), mut bytes) = socket.receive(vec![0; 1000]).await {
                bytes.truncate(count);
                socket.send(bytes).await.0.unwrap();
            }
        });
        let mirrored = node1.transport.call(&address, "a".into()).await;
        assert!(
            matches!(mirrored, Err(CallError::NotSent(_))),
            "{mirrored:?}"
        );
        stop([node1, node2]).await;
    });
}

#[test]
fn raft_request_with_a_wrong_target_or_sender_id_is_rejected() {
    run_test(async {
        let (node1, node2) = two_nodes(b"").await;
        let peer = |id| Peer { id, ..node2.peer() };
        let request = VoteRequest::new(Vote::new(1, 1), None);
        let result = node1.transport.pre_vote(&peer(7), request.clone()).await;
        assert!(
            result
                .unwrap_err()
                .to_string()
                .contains("the address belongs to node 2")
        );
        let result = node1.transport.pre_vote(&peer(2), request).await;
        assert!(!result.unwrap().vote_granted, "node 2 leads its own group");
        // A node cannot request a vote on behalf of another candidate.
        let request = VoteRequest::new(Vote::new(1, 3), None);
        let result = node1.transport.pre_vote(&peer(2), request).await;
        assert!(result.is_err());
        wait_until(|| node2.transport.counters().protocol_errors == 1).await;
        stop([node1, node2]).await;
    });
}

/// Whichever node connects, its error explains the version mismatch.
#[test]
fn peer_below_the_cluster_version_is_rejected() {
    run_test(async {
        let (node1, node2) = two_nodes(b"").await;
        let supported = version::supported();
        node2.transport.set_cluster_version(supported + 1);
        for (from, to, expected) in [
            (
                &node1,
                &node2,
                version::unsupported_message(supported + 1, supported),
            ),
            (
                &node2,
                &node1,
                format!("the peer supports only up to version {supported},"),
            ),
        ] {
            let refused = from.transport.call(&to.address(), "a".into()).await;
            let Err(CallError::NotSent(reason)) = refused else {
                panic!("{refused:?}");
            };
            assert!(reason.contains(&expected), "{reason}");
        }
        stop([node1, node2]).await;
    });
}

#[test]
fn random_frames_from_a_peer_do_not_stop_a_node() {
    run_test(async {
        let (node1, node2) = two_nodes(b"").await;
        let at = format!("127.0.0.1:{}", node2.transport.peer_port());
        let mut rng = rand::rng();
        for round in 0..400u64 {
            let class = [
                ConnectionClass::Votes,
                ConnectionClass::Entries,
                ConnectionClass::CheckpointTransfer,
                ConnectionClass::NodeRpc,
            ][round as usize % 4];
            let socket = Socket::connect(at.parse().unwrap()).await.unwrap();
            let channel = Channel::inbound(socket.clone(), None).unwrap();
            let mut reader = Reader::new(channel.clone(), Rc::default());
            let hello = Hello {
                class,
                from: 1,
                to: 2,
                incarnation: 0,
            };
            let versions = node1.transport.0.local.compatibility.get();
            let accepted = handshake::initiate(&channel, &mut reader, b"", hello, versions).await;
            assert_eq!(accepted.unwrap(), 2);
            reader.raise_limits(class, class.response_buffer_bytes());
            let mut bytes = Vec::new();
            let kind = rng.random_range(0..12);
            // Half of the payloads start with a valid vote.
            let mut payload: Vec<u8> = (0..rng.random_range(0..200))
                .map(|_| rng.random())
                .collect();
            if round % 2 == 0 && payload.len() > 20 {
                payload[..20].fill(0);
                (payload[0], payload[8], payload[16]) = (3, 1, 1);
            }
            frame::put_frame(&mut bytes, kind, round, |out| {
                out.extend_from_slice(&payload)
            });
            if round % 8 == 7 {
                bytes[5] ^= 1;
            }
            socket.send(bytes).await.0.unwrap();
            // Wait for a response or a disconnect.
            let _ = net::with_timeout(Duration::from_millis(50), reader.next()).await;
        }
        assert!(node2.transport.counters().protocol_errors > 100);
        assert_eq!(
            node2
                .transport
                .counters()
                .unauthenticated_connections_dropped,
            0
        );
        let call = node1.transport.call(&node2.address(), "still there".into());
        assert_eq!(call.await, Ok("1: still there".into()));
        assert_eq!(node2.group.failure(), None);
        stop([node1, node2]).await;
    });
}

#[test]
fn calls_fail_before_the_receiver_serves_and_after_the_sender_stops() {
    run_test(async {
        let node1 = Node::start(1, 0, b"").await;
        let (not_serving, _folder) = listen(2, 0, b"").await;
        let address = NodeAddress {
            peer_port: not_serving.peer_port(),
            ..node1.address()
        };
        let call = || node1.transport.call(&address, "a".into());
        assert!(matches!(call().await, Err(CallError::Refused(_))));
        let transport = node1.transport.clone();
        node1.stop().await;
        let late = transport.call(&address, "a".into()).await;
        assert!(matches!(late, Err(CallError::NotSent(_))));
        not_serving.stop().await;
    });
}

#[test]
fn send_queue_to_a_peer_is_bounded() {
    run_test(async {
        let node1 = Node::start(1, 0, b"").await;
        // This peer listens, but never reads.
        let unresponsive = net::Listener::bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = NodeAddress {
            peer_port: unresponsive.address().unwrap().port(),
            ..node1.address()
        };
        let megabyte = Bytes::from(vec![0; 1 << 20]);
        let mut calls = Vec::new();
        let refused = loop {
            let mut call = node1.transport.call(&address, megabyte.clone());
            match (&mut call).now_or_never() {
                None => calls.push(call),
                Some(response) => break response,
            }
        };
        let Err(CallError::NotSent(reason)) = refused else {
            panic!("{refused:?}");
        };
        assert!(reason.contains("send queue full"), "{reason}");
        assert!((60..70).contains(&calls.len()));
        for call in calls {
            assert!(matches!(call.await, Err(CallError::NotSent(_))));
        }
        node1.stop().await;
    });
}
