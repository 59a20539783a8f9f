//! TLS between nodes: which peers are accepted, and the errors for unusable files.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;

use super::lane::Lane;
use super::link::{Link, Target};
use super::repeater::HeartbeatConnection;
use super::tests::{Node, options, stop, until};
use super::*;
use crate::raft::GroupOptions;
use crate::raft::types::Vote;
use crate::rt::net::run_test;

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
            key_password: None,
            key: write("key.pem", key.serialize_pem()),
            authorities: write("authorities.pem", self.issuer.pem()),
        }
    }
}

async fn listen_secured(node_id: u64, certificates: Option<PeerCertificates>) -> Node {
    let folder = tempfile::tempdir().unwrap();
    let transport = Transport::listen(TransportOptions {
        certificates,
        ..options(node_id, b"s", folder.path())
    });
    Node::over(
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
        let one = listen_secured(1, certificates()).await;
        let two = listen_secured(2, certificates()).await;
        // Send in both directions at once, more than the TLS and socket buffers hold.
        let large = Bytes::from(vec![7; 3_000_000]);
        let calls = (0..4).flat_map(|_| {
            let there = one.transport.call(&two.address(), large.clone());
            [there, two.transport.call(&one.address(), large.clone())]
        });
        let calls: Vec<_> = calls.collect();
        for (response, from) in join_all(calls)
            .await
            .into_iter()
            .zip(["1: ", "2: "].repeat(4))
        {
            assert!(response.unwrap() == [from.as_bytes(), &large].concat());
        }
        assert_eq!(one.transport.counters().unauthenticated_dropped, 0);

        // Plaintext, another CA's certificate, and a listener's certificate for another host are all rejected.
        let plaintext = listen_secured(3, None).await;
        let other = listen_secured(4, Some(TestCa::new().certificates("127.0.0.1"))).await;
        let wrong_host = listen_secured(5, Some(authority.certificates("127.0.0.2"))).await;
        for untrusted in [&plaintext, &other] {
            let call = untrusted.transport.call(&two.address(), "a".into()).await;
            assert!(matches!(call, Err(CallError::NotSent(_))), "{call:?}");
        }
        until(|| two.transport.counters().unauthenticated_dropped == 2).await;
        for untrusted in [&plaintext, &other, &wrong_host] {
            let call = one.transport.call(&untrusted.address(), "a".into()).await;
            assert!(matches!(call, Err(CallError::NotSent(_))), "{call:?}");
            assert!(untrusted.echo.requests.borrow().is_empty());
        }
        let known = wrong_host.transport.call(&two.address(), "a".into()).await;
        assert_eq!(known, Ok("5: a".into()));
        stop([one, two, plaintext, other, wrong_host]).await;
    });
}

/// Uses a connection as the heartbeat thread does: a deposed leader learns of the higher vote.
#[test]
fn detached_connection_works_with_and_without_tls() {
    run_test(async {
        let authority = TestCa::new();
        for is_secured in [false, true] {
            let certificates = || is_secured.then(|| authority.certificates("127.0.0.1"));
            let one = listen_secured(1, certificates()).await;
            let two = listen_secured(2, certificates()).await;
            until(|| two.group.is_leader()).await;
            let target = Target {
                id: 2,
                address: two.address(),
                lane: Lane::Votes,
            };
            let link = Link::new(one.transport.0.local.clone(), target);
            let (channel, reader) = link.connect().await.unwrap();
            drop(reader);
            let mut connection =
                HeartbeatConnection::new(channel.detach().unwrap(), Arc::default());
            let term = two.group.leadership().term;
            connection
                .send_heartbeat(Vote::new_committed(0, 1))
                .unwrap();
            until(|| connection.poll_responses().unwrap()).await;
            assert_eq!(two.group.leadership().term, term);
            assert!(two.group.is_leader());
            stop([one, two]).await;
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
        missing.authorities = "/nowhere/ca.pem".into();
        let mut empty = good;
        empty.authorities = empty.key.clone();
        for (files, part) in [
            (bad, "certificate.pem"),
            (missing, "/nowhere/ca.pem"),
            (empty, "key.pem"),
        ] {
            let options = TransportOptions {
                certificates: Some(files),
                ..options(1, b"", authority.folder.path())
            };
            let error = Transport::listen(options).await.err().unwrap().to_string();
            assert!(error.contains(part), "{error}");
        }
    });
}
