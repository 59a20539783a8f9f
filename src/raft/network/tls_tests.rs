//! TLS between nodes: which peers are accepted, and the errors for unusable certificate and key files.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;

use super::connection_class::ConnectionClass;
use super::dial::{Dialer, LinkTarget};
use super::repeater::HeartbeatConnection;
use super::tests::{Node, options, stop, wait_until};
use super::*;
use crate::base::config::Config;
use crate::net::tls::Credentials;
use crate::raft::GroupOptions;
use crate::raft::types::Vote;
use crate::rt::net::run_test;

#[derive(Clone)]
struct PeerCertificates {
    certificate: PathBuf,
    key: PathBuf,
    ca_certificates: PathBuf,
}

impl PeerCertificates {
    fn load(&self) -> Result<Arc<Credentials>, String> {
        let pairs = [
            ("tls-cluster", "yes".into()),
            ("tls-cert-file", self.certificate.display().to_string()),
            ("tls-key-file", self.key.display().to_string()),
            (
                "tls-ca-cert-file",
                self.ca_certificates.display().to_string(),
            ),
        ];
        let pairs = pairs.map(|(name, value)| (name.to_string(), value));
        Credentials::load(&Config::from_pairs(&pairs).unwrap())
    }
}

/// A test CA that issues node certificates.
struct TestCa {
    issuer: rcgen::CertifiedIssuer<'static, rcgen::KeyPair>,
    folder: tempfile::TempDir,
}

impl TestCa {
    fn new() -> Self {
        let mut params = rcgen::CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let key = rcgen::KeyPair::generate().unwrap();
        let issuer = rcgen::CertifiedIssuer::self_signed(params, key).unwrap();
        let folder = tempfile::tempdir().unwrap();
        TestCa { issuer, folder }
    }

    fn certificates(&self, host: &str) -> PeerCertificates {
        let key = rcgen::KeyPair::generate().unwrap();
        let params = rcgen::CertificateParams::new(vec![host.to_string()]).unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        let write = |name: &str, text: String| {
            let path = self.folder.path().join(format!("{host}-{name}"));
            std::fs::write(&path, text).unwrap();
            path
        };
        PeerCertificates {
            certificate: write("certificate.pem", certificate.pem()),
            key: write("key.pem", key.serialize_pem()),
            ca_certificates: write("authorities.pem", self.issuer.pem()),
        }
    }
}

async fn start_node(node_id: u64, certificates: Option<PeerCertificates>) -> Node {
    let folder = tempfile::tempdir().unwrap();
    let transport = Transport::listen(TransportOptions {
        tls: certificates.map_or_else(Arc::default, |files| files.load().unwrap()),
        ..options(node_id, b"s", folder.path())
    });
    Node::with_transport(
        GroupOptions::single(node_id, "127.0.0.1:1"),
        transport.await.unwrap(),
        folder,
    )
    .await
}

#[test]
fn tls_accepts_only_peers_with_trusted_certificates() {
    run_test(async {
        let authority = TestCa::new();
        let certificates = || Some(authority.certificates("127.0.0.1"));
        let node1 = start_node(1, certificates()).await;
        let node2 = start_node(2, certificates()).await;
        // Send in both directions at once, more than the TLS and socket buffers hold.
        let large = Bytes::from(vec![7; 3_000_000]);
        let calls = (0..4).flat_map(|_| {
            let there = node1.transport.call(&node2.address(), large.clone());
            [there, node2.transport.call(&node1.address(), large.clone())]
        });
        let calls: Vec<_> = calls.collect();
        for (response, from) in join_all(calls)
            .await
            .into_iter()
            .zip(["1: ", "2: "].repeat(4))
        {
            assert!(response.unwrap() == [from.as_bytes(), &large].concat());
        }
        assert_eq!(
            node1
                .transport
                .counters()
                .unauthenticated_connections_dropped,
            0
        );

        // Plaintext, another CA's certificate, and a listener's certificate for another host are all rejected.
        let plaintext = start_node(3, None).await;
        let other = start_node(4, Some(TestCa::new().certificates("127.0.0.1"))).await;
        let wrong_host = start_node(5, Some(authority.certificates("127.0.0.2"))).await;
        for untrusted in [&plaintext, &other] {
            let call = untrusted.transport.call(&node2.address(), "a".into()).await;
            assert!(matches!(call, Err(CallError::NotSent(_))), "{call:?}");
        }
        wait_until(|| {
            node2
                .transport
                .counters()
                .unauthenticated_connections_dropped
                == 2
        })
        .await;
        for untrusted in [&plaintext, &other, &wrong_host] {
            let call = node1.transport.call(&untrusted.address(), "a".into()).await;
            assert!(matches!(call, Err(CallError::NotSent(_))), "{call:?}");
            assert!(untrusted.echo.requests.borrow().is_empty());
        }
        let known = wrong_host
            .transport
            .call(&node2.address(), "a".into())
            .await;
        assert_eq!(known, Ok("5: a".into()));
        stop([node1, node2, plaintext, other, wrong_host]).await;
    });
}

/// Detaches a connection from the event loop, as is done for the heartbeat thread. A heartbeat with a stale term must
/// get a response that reports the higher term.
#[test]
fn detached_connection_works_with_and_without_tls() {
    run_test(async {
        let authority = TestCa::new();
        for uses_tls in [false, true] {
            let certificates = || uses_tls.then(|| authority.certificates("127.0.0.1"));
            let node1 = start_node(1, certificates()).await;
            let node2 = start_node(2, certificates()).await;
            wait_until(|| node2.group.is_leader()).await;
            let target = LinkTarget {
                id: 2,
                address: node2.address(),
                class: ConnectionClass::Votes,
            };
            let dialer = Dialer::new(node1.transport.0.local.clone(), target);
            let (channel, reader) = dialer.connect(None).await.unwrap();
            drop(reader);
            let mut connection =
                HeartbeatConnection::new(channel.detach().unwrap(), Arc::default());
            let term = node2.group.leadership().term;
            connection
                .send_heartbeat(Vote::new_committed(0, 1))
                .unwrap();
            wait_until(|| connection.poll_responses().unwrap()).await;
            assert_eq!(node2.group.leadership().term, term);
            assert!(node2.group.is_leader());
            stop([node1, node2]).await;
        }
    });
}

#[test]
fn certificate_errors_name_the_file() {
    run_test(async {
        let authority = TestCa::new();
        let good = authority.certificates("127.0.0.1");
        let mut bad = good.clone();
        bad.key = authority.certificates("127.0.0.2").key;
        let mut missing = good.clone();
        missing.ca_certificates = "/nowhere/ca.pem".into();
        let mut empty = good;
        empty.ca_certificates = empty.key.clone();
        for (files, part) in [
            (bad, "certificate.pem"),
            (missing, "/nowhere/ca.pem"),
            (empty, "key.pem"),
        ] {
            let error = files.load().err().unwrap();
            assert!(error.contains(part), "{error}");
        }
    });
}
