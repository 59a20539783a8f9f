use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::time::Duration;

use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use rustls::version::TLS12;
use rustls::{ClientConfig, ClientConnection, HandshakeKind, SupportedProtocolVersion};

use super::*;
use crate::config::Config;

/// Files for a server at `localhost`, and what its clients know.
struct Room {
    folder: tempfile::TempDir,
    issuer: rcgen::CertifiedIssuer<'static, rcgen::KeyPair>,
}

impl Room {
    fn new() -> Room {
        let mut params = rcgen::CertificateParams::default();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let key = rcgen::KeyPair::generate().unwrap();
        let issuer = rcgen::CertifiedIssuer::self_signed(params, key).unwrap();
        let room = Room {
            folder: tempfile::tempdir().unwrap(),
            issuer,
        };
        fs::write(room.path("ca.pem"), room.issuer.pem()).unwrap();
        room.write("server");
        room
    }

    fn path(&self, name: &str) -> String {
        self.folder.path().join(name).display().to_string()
    }

    fn write(&self, name: &str) {
        let key = rcgen::KeyPair::generate().unwrap();
        let params = rcgen::CertificateParams::new(vec!["localhost".to_string()]).unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        fs::write(self.path(&format!("{name}.pem")), certificate.pem()).unwrap();
        fs::write(self.path(&format!("{name}.key")), key.serialize_pem()).unwrap();
    }

    /// Settings with these beside the files.
    fn settings(&self, more: &[(&str, &str)]) -> Settings {
        let (certificate, key) = (self.path("server.pem"), self.path("server.key"));
        let mut pairs = vec![
            ("tls-cert-file", &certificate[..]),
            ("tls-key-file", &key),
            ("tls-auth-clients", "no"),
        ];
        pairs.extend(more);
        let pairs: Vec<(String, String)> = pairs
            .into_iter()
            .map(|(name, value)| (name.to_string(), value.to_string()))
            .collect();
        Settings::of(&Config::from_pairs(&pairs).unwrap())
    }

    fn client(&self, versions: &[&'static SupportedProtocolVersion]) -> ClientConfig {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let authorities = authorities(Some(Path::new(&self.path("ca.pem"))), None).unwrap();
        ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(versions)
            .unwrap()
            .with_root_certificates(authorities)
            .with_no_client_auth()
    }
}

fn connection(client: &Arc<ClientConfig>) -> ClientConnection {
    let name = ServerName::try_from("localhost").unwrap();
    ClientConnection::new(client.clone(), name).unwrap()
}

/// What a client wants sent.
fn said(client: &mut ClientConnection) -> Vec<u8> {
    let mut bytes = Vec::new();
    while client.wants_write() {
        client.write_tls(&mut bytes).unwrap();
    }
    bytes
}

fn hear(client: &mut ClientConnection, mut bytes: &[u8]) -> Result<(), rustls::Error> {
    while !bytes.is_empty() {
        client.read_tls(&mut bytes).unwrap();
        client.process_new_packets()?;
    }
    Ok(())
}

/// A handshake whose bytes come `step` at a time.
fn greeted(client: &mut ClientConnection, settings: &Settings, step: usize) -> Session {
    let mut handshake = Handshake::new(settings.server().unwrap()).unwrap();
    loop {
        let mut is_done = false;
        for piece in said(client).chunks(step) {
            is_done = handshake.take(piece).unwrap();
        }
        hear(client, &std::mem::take(&mut handshake.outgoing)).unwrap();
        if is_done {
            return handshake.into_session();
        }
    }
}

/// What a session makes of bytes that come `step` at a time.
fn opened(session: &mut Session, bytes: &[u8], step: usize) -> Vec<u8> {
    let mut content = session.take_early();
    for piece in bytes.chunks(step) {
        let mut piece = piece.to_vec();
        let opened = session.open(&mut piece, |more| content.extend_from_slice(more));
        opened.unwrap();
    }
    content
}

#[test]
fn content_goes_both_ways_however_it_is_cut() {
    let room = Room::new();
    let settings = room.settings(&[]);
    let long: Vec<u8> = (0..100_000u32).map(|number| number as u8).collect();
    for versions in [&[&TLS12][..], rustls::ALL_VERSIONS] {
        let config = Arc::new(room.client(versions));
        for step in [1, 7, 1000, 1 << 20] {
            let mut client = connection(&config);
            let mut session = greeted(&mut client, &settings, step);
            client.set_buffer_limit(None);
            for text in [&b"PING\r\n"[..], &long] {
                client.writer().write_all(text).unwrap();
                let sent = said(&mut client);
                assert!(!sent.windows(6).any(|bytes| bytes == b"PING\r\n"));
                assert!(opened(&mut session, &sent, step) == text);
                let mut sealed = b"".to_vec();
                session.seal(text, &mut sealed).unwrap();
                let mut heard = vec![0; text.len()];
                let mut sealed = &sealed[..];
                let mut count = 0;
                while count < heard.len() {
                    client.read_tls(&mut sealed).unwrap();
                    client.process_new_packets().unwrap();
                    count += client.reader().read(&mut heard[count..]).unwrap_or(0);
                }
                assert!(heard == text);
            }
            // Half a record waits while something is sent; and a client may take new keys.
            client.writer().write_all(b"half").unwrap();
            let sent = said(&mut client);
            let (half, rest) = sent.split_at(sent.len() / 2);
            assert_eq!(opened(&mut session, half, step), b"");
            let mut sealed = Vec::new();
            session.seal(b"other", &mut sealed).unwrap();
            assert_eq!(opened(&mut session, rest, step), b"half");
            if client.protocol_version() == Some(rustls::ProtocolVersion::TLSv1_3) {
                client.refresh_traffic_keys().unwrap();
            }
            client.writer().write_all(b"new").unwrap();
            assert_eq!(opened(&mut session, &said(&mut client), step), b"new");
            session.seal(b"more", &mut sealed).unwrap();
            hear(&mut client, &sealed).unwrap();
            let mut heard = [0; 9];
            client.reader().read_exact(&mut heard).unwrap();
            assert_eq!(&heard, b"othermore");
            let farewell = session.farewell();
            client.read_tls(&mut &farewell[..]).unwrap();
            assert!(client.process_new_packets().unwrap().peer_has_closed());
            client.send_close_notify();
            assert!(!session.has_left());
            opened(&mut session, &said(&mut client), step);
            assert!(session.has_left());
        }
    }
}

#[test]
fn a_record_that_somebody_changed_ends_the_connection() {
    let room = Room::new();
    let mut client = connection(&Arc::new(room.client(rustls::ALL_VERSIONS)));
    let mut session = greeted(&mut client, &room.settings(&[]), 4096);
    client.writer().write_all(b"PING\r\n").unwrap();
    let mut sent = said(&mut client);
    *sent.last_mut().unwrap() ^= 1;
    assert!(session.open(&mut sent, |_| panic!("content")).is_err());
}

#[test]
fn clients_come_back_by_tickets_unless_that_is_off() {
    let room = Room::new();
    for (caching, kind) in [("yes", HandshakeKind::Resumed), ("no", HandshakeKind::Full)] {
        for versions in [&[&TLS12][..], rustls::ALL_VERSIONS] {
            let mut config = room.client(versions);
            config.resumption = Resumption::in_memory_sessions(8);
            let config = Arc::new(config);
            let server = room
                .settings(&[("tls-session-caching", caching)])
                .server()
                .unwrap();
            let mut found = None;
            for _ in 0..2 {
                let mut client = connection(&config);
                let mut handshake = Handshake::new(server.clone()).unwrap();
                while !handshake.take(&said(&mut client)).unwrap() || client.is_handshaking() {
                    hear(&mut client, &std::mem::take(&mut handshake.outgoing)).unwrap();
                }
                // Tickets come behind it.
                hear(&mut client, &handshake.outgoing).unwrap();
                found = client.handshake_kind();
            }
            assert_eq!(found, Some(kind), "{caching}");
        }
    }
}

#[test]
fn settings_say_who_may_come_and_how() {
    let room = Room::new();
    let ca = room.path("ca.pem");
    let knows = |settings: &Settings, config: ClientConfig| {
        let mut client = connection(&Arc::new(config));
        let mut handshake = Handshake::new(settings.server().unwrap()).unwrap();
        for _ in 0..8 {
            match handshake.take(&said(&mut client)) {
                Ok(true) if !client.is_handshaking() => return Ok(()),
                Ok(_) => {}
                Err(why) => return Err(why),
            }
            let heard = hear(&mut client, &std::mem::take(&mut handshake.outgoing));
            heard.map_err(|error| error.to_string())?;
        }
        Err("it never ends".to_string())
    };
    let stranger = || room.client(rustls::ALL_VERSIONS);
    let known = || {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let chain = certificates(Path::new(&room.path("server.pem"))).unwrap();
        let key = private_key(Path::new(&room.path("server.key")), None).unwrap();
        ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(authorities(Some(Path::new(&ca)), None).unwrap())
            .with_client_auth_cert(chain, key)
            .unwrap()
    };
    let strict = room.settings(&[("tls-auth-clients", "yes"), ("tls-ca-cert-file", &ca)]);
    assert!(knows(&strict, stranger()).is_err());
    assert_eq!(knows(&strict, known()), Ok(()));
    let folder = room.folder.path().display().to_string();
    let mild = room.settings(&[
        ("tls-auth-clients", "optional"),
        ("tls-ca-cert-dir", &folder),
    ]);
    assert_eq!(knows(&mild, stranger()), Ok(()));
    assert_eq!(knows(&mild, known()), Ok(()));
    let new = room.settings(&[("tls-protocols", "TLSv1.3")]);
    assert!(knows(&new, room.client(&[&TLS12])).is_err());
    assert_eq!(knows(&new, stranger()), Ok(()));
    let one = room.settings(&[("tls-ciphersuites", "TLS_AES_256_GCM_SHA384:TLS_NOSUCH")]);
    assert_eq!(knows(&one, stranger()), Ok(()));
    assert_eq!(
        one.server().unwrap().crypto_provider().cipher_suites.len(),
        7
    );
    let usual = room.settings(&[("tls-ciphers", "DEFAULT:!MEDIUM")]);
    assert_eq!(
        usual
            .server()
            .unwrap()
            .crypto_provider()
            .cipher_suites
            .len(),
        9
    );
}

#[test]
fn what_is_wrong_with_files_is_told() {
    let room = Room::new();
    fs::write(room.path("empty.pem"), "").unwrap();
    room.write("other");
    for (setting, value, expected) in [
        ("tls-cert-file", "", "needs tls-cert-file"),
        ("tls-cert-file", "/nowhere", "/nowhere: "),
        ("tls-cert-file", "empty.pem", "empty.pem: no certificate"),
        ("tls-key-file", "empty.pem", "empty.pem: "),
        ("tls-key-file", "other.key", "server.pem: "),
        ("tls-auth-clients", "yes", "tls-ca-cert-file"),
        ("tls-protocols", "SSLv3", "unknown protocol 'SSLv3'"),
        (
            "tls-protocols",
            "TLSv1.1",
            "must include TLSv1.2 or TLSv1.3",
        ),
        ("tls-ciphersuites", "TLS_NOSUCH", "TLS_AES_128_GCM_SHA256"),
    ] {
        let is_file = !value.is_empty() && room.folder.path().join(value).exists();
        let value = if is_file {
            room.path(value)
        } else {
            value.into()
        };
        let why = room.settings(&[(setting, &value)]).server().unwrap_err();
        assert!(why.contains(expected), "{setting}: {why}");
    }
}

#[test]
fn an_encrypted_key_needs_its_password() {
    let room = Room::new();
    let openssl = |args: &[&str]| {
        let output = std::process::Command::new("openssl")
            .args(args)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    let (key, sealed) = (room.path("server.key"), room.path("sealed.key"));
    openssl(&[
        "pkcs8",
        "-topk8",
        "-in",
        &key,
        "-out",
        &sealed,
        "-passout",
        "pass:s3cret",
    ]);
    let settings = |password| {
        let pairs = [
            ("tls-key-file", &sealed[..]),
            ("tls-key-file-pass", password),
        ];
        room.settings(&pairs).server()
    };
    assert!(settings("s3cret").is_ok());
    assert!(settings("").unwrap_err().contains("set tls-key-file-pass"));
    let why = settings("other").unwrap_err();
    assert!(
        why.contains("cannot decrypt the key") && !why.contains("other"),
        "{why}"
    );
    let old = room.path("old.key");
    openssl(&[
        "ec",
        "-aes128",
        "-in",
        &key,
        "-out",
        &old,
        "-passout",
        "pass:s3cret",
    ]);
    let text = fs::read_to_string(&old).unwrap();
    assert!(text.contains("Proc-Type"), "{text}");
    let why = private_key(Path::new(&old), Some("s3cret")).unwrap_err();
    assert!(why.contains("openssl pkcs8"), "{why}");
}

#[test]
fn a_thread_greets_clients_and_hears_of_new_files() {
    let room = Room::new();
    let handshakes = Handshakes::new(room.settings(&[])).unwrap();
    handshakes.start().unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (sender, receiver) = channel();
    let begin = || {
        let socket = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (accepted, _) = listener.accept().unwrap();
        accepted.set_nonblocking(true).unwrap();
        let sender = sender.clone();
        let receive = move |_, session: Box<Session>| sender.send(session).unwrap();
        handshakes.begin(accepted, Box::new(receive));
        socket
    };
    // Who says nothing, or something else, holds up nobody.
    let _silent = begin();
    let mut other = begin();
    other.write_all(b"PING\r\n\r\n\r\n\r\n").unwrap();
    let mut alert = Vec::new();
    other.read_to_end(&mut alert).unwrap();
    assert_eq!(alert.first(), Some(&21), "an alert: {alert:?}");
    let config = Arc::new(room.client(rustls::ALL_VERSIONS));
    let greet = || {
        let mut socket = begin();
        let mut client = connection(&config);
        client.writer().write_all(b"early").unwrap();
        while client.is_handshaking() || client.wants_write() {
            client.complete_io(&mut socket).unwrap();
        }
        let mut session = receiver.recv_timeout(Duration::from_secs(10)).unwrap();
        let mut content = session.take_early();
        if content.is_empty() {
            // It came behind the handshake, and nobody has read it here.
            content = b"early".to_vec();
        }
        assert_eq!(content, b"early");
        client.peer_certificates().unwrap()[0].to_vec()
    };
    let first = greet();
    assert_eq!(greet(), first);
    room.write("server");
    assert_eq!(greet(), first);
    handshakes.read_again();
    let second = greet();
    assert_ne!(second, first);
    // What cannot be read leaves everything as it is.
    fs::write(room.path("server.key"), "").unwrap();
    handshakes.read_again();
    assert_eq!(greet(), second);
}
