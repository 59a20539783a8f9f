//! The peer handshake: both nodes prove that they know the cluster's secret before either reads any other message.
//!
//! ```text
//! sender           message    payload
//! connecting node  hello      magic (8 bytes) | version (u16) | connection class (u8) | sender's node id (u64) |
//!                             listener's node id (u64; 0 accepts any node) | nonce (32 bytes) | noise (48 bytes)
//! listening node   challenge  listener's node id (u64) | version (u16) | nonce (32 bytes) | noise (48 bytes)
//!                  (the following messages are encrypted)
//! connecting node  proof      HMAC-SHA256 (32 bytes)
//! listening node   welcome    HMAC-SHA256 (32 bytes); or a refusal frame instead, with the reason as text
//! ```
//!
//! The `noise` fields are the two handshake messages of the Noise protocol ([`noise`]). They are absent with TLS, or
//! without a secret. The *connection class* is the kind of traffic that the connection will carry, such as votes or log
//! entries.
//!
//! Both HMACs cover the whole transcript, each with its own label, so neither can be replayed as the other, for another
//! connection class or to another node. The connecting side proves itself first, so an unauthenticated peer gets no
//! HMAC from a listener.
//!
//! During a secret rotation, a node knows two secrets. It accepts either, and tries both when it connects.
//!
//! The *cluster version* is the level of features and formats that the cluster uses. In `version`, each side sends the
//! highest one that it supports. A node that does not support the other's current cluster version is rejected with an
//! upgrade hint, since it would stop at the first log entry that it cannot decode.
//!
//! The request id field of the proof frame carries the sender's [`Architecture`]; the listener rejects an incompatible
//! one. That of the hello frame carries the sender's incarnation. Earlier releases send 0 in these fields and ignore them.
//!
//! An empty secret authenticates nothing. A node with neither a secret nor certificates therefore rejects every hello
//! from another machine ([`PeerAuthSettings`](super::admission::PeerAuthSettings)). Where it demands a password,
//! the hash of that takes the place of the secret.

use std::io;
use std::rc::Rc;

use bytes::{Buf, BufMut, Bytes};
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

use super::admission::SECRET_HINT;
use super::architecture::Architecture;
use super::channel::Channel;
use super::connection::Reader;
use super::connection_class::ConnectionClass;
use super::frame::{Frame, FrameError, put_frame};
use super::noise::{self, Cipher, Initiator, NOISE_MESSAGE_BYTES};
use crate::catalog::version;

const MAGIC: &[u8; 8] = b"quorate\n";
const NONCE_BYTES: usize = 32;

/// The sizes of a hello and of a challenge, without the Noise message.
const HELLO_BYTES: usize = MAGIC.len() + 2 + 17 + NONCE_BYTES;
const CHALLENGE_BYTES: usize = 8 + 2 + NONCE_BYTES;

/// The maximum payload of a handshake frame. A refusal's text is the longest.
pub(super) const HANDSHAKE_BYTES_MAX: usize = 512;

// The frame kinds of the handshake messages.
const HELLO: u8 = 240;
const CHALLENGE: u8 = 241;
const PROOF: u8 = 242;
const WELCOME: u8 = 243;
const REFUSAL: u8 = 244;

/// The connection class and node ids that a hello declares.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Hello {
    pub class: ConnectionClass,
    pub from: u64,
    pub to: u64,
    /// A random number that tells the sender's process from the earlier and later ones of its node, or
    /// [`PROBE_INCARNATION`].
    pub incarnation: u64,
}

/// Marks a connection that is closed after a probe, so that its end says nothing about the process.
pub(super) const PROBE_INCARNATION: u64 = 1;

/// The versions and CPU architecture that a peer must be compatible with.
#[derive(Debug, Clone, Copy)]
pub(super) struct Compatibility {
    /// The highest cluster version that this node supports.
    pub supported_version: u16,
    /// The cluster's current version, as far as this node knows.
    pub cluster_version: u16,
    pub architecture: Architecture,
}

/// What a listener demands of a peer.
pub(super) struct Requirement {
    /// The peer must know one of these. An empty list rejects every peer.
    pub secrets: Vec<Rc<[u8]>>,
    /// The failure if it does not, and the reason that the peer is given.
    pub error: HandshakeError,
    pub text: String,
}

/// Why a handshake failed.
#[derive(Debug)]
pub(super) enum HandshakeError {
    /// The connection broke, or could not be established.
    Io(io::Error),
    /// The peer violated the protocol.
    Protocol(FrameError),
    /// The other side does not know the secret.
    WrongSecret,
    /// The peer is on another machine, and there is neither a secret nor certificates to authenticate it.
    NoCredentials,
    /// There is no secret, and the peer has a client's certificate.
    ClientCertificate,
    /// There is no secret, clients need credentials, and the peer is neither a member nor knows a password.
    NoPassword,
    /// The peer's highest supported version is below the cluster's.
    PeerVersionTooOld {
        supported_version: u16,
        cluster_version: u16,
    },
    /// The nodes have different CPU architectures, so a replicated Lua script could compute different results on them.
    ArchitectureMismatch {
        connecting: Architecture,
        listening: Architecture,
    },
    /// The peer rejected this node, for the given reason.
    Rejected(String),
    /// The listener is not the node that the connecting side wanted to reach.
    WrongNodeId(u64),
}

impl std::fmt::Display for HandshakeError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            HandshakeError::Io(error) => write!(f, "{error}"),
            HandshakeError::Protocol(violation) => write!(f, "{violation}"),
            HandshakeError::WrongSecret => {
                f.write_str("authentication failed: wrong cluster-secret")
            }
            HandshakeError::NoCredentials => {
                write!(f, "remote peer cannot be authenticated: {SECRET_HINT}")
            }
            HandshakeError::ClientCertificate => f.write_str(
                "a node's certificate must name a host and allow server authentication; this is a client's",
            ),
            HandshakeError::NoPassword => write!(
                f,
                "the cluster's clients need credentials, and so does a new node: give it the cluster's password as \
                 requirepass, add it with quorate member add, or {SECRET_HINT}"
            ),
            HandshakeError::PeerVersionTooOld {
                supported_version,
                cluster_version,
            } => write!(
                f,
                "the peer supports only up to version {supported_version}, but the cluster is at {cluster_version}: \
                 start it with this node's build, or a later one"
            ),
            HandshakeError::ArchitectureMismatch {
                connecting,
                listening,
            } => write!(
                f,
                "a node on {connecting} cannot connect to one on {listening}: Lua scripts are \
                 deterministic only within one CPU architecture, so all nodes but witnesses need the same"
            ),
            HandshakeError::Rejected(reason) => write!(f, "refused: {reason}"),
            HandshakeError::WrongNodeId(id) => write!(f, "the address belongs to node {id}"),
        }
    }
}

impl HandshakeError {
    /// Whether the connection was closed or reset, without a refusal or a TLS alert.
    pub(super) fn is_disconnect(&self) -> bool {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
        let HandshakeError::Io(error) = self else {
            return false;
        };
        matches!(error.kind(), UnexpectedEof | ConnectionReset | BrokenPipe)
    }

    /// Whether retrying with another secret may succeed.
    pub(super) fn may_be_wrong_secret(&self) -> bool {
        matches!(
            self,
            HandshakeError::WrongSecret | HandshakeError::Rejected(_)
        )
    }
}

/// Runs the connecting side of the handshake. Returns the listener's node id.
///
/// # Errors
/// If the listener rejects this node, or does not know the secret.
pub(super) async fn initiate(
    channel: &Channel,
    reader: &mut Reader,
    secret: &[u8],
    hello_fields: Hello,
    versions: Compatibility,
) -> Result<u64, HandshakeError> {
    let mut transcript = encode_hello(hello_fields, versions.supported_version, &random_nonce());
    let noise_init = match secret.is_empty() || channel.is_tls() {
        true => None,
        false => {
            let (noise_init, message) =
                Initiator::new(secret, &transcript).map_err(HandshakeError::Io)?;
            transcript.extend_from_slice(&message);
            Some(noise_init)
        }
    };
    send_frame(channel, HELLO, hello_fields.incarnation, &transcript).await?;
    let challenge = expect_payload(reader, CHALLENGE).await?;
    let (fields, noise_response) = split_noise_message(CHALLENGE, &challenge, CHALLENGE_BYTES)?;
    transcript.extend_from_slice(&challenge);
    if let Some(noise_init) = noise_init {
        let cipher = noise_init
            .finish(noise_response)
            .ok_or(HandshakeError::WrongSecret)?;
        enable_encryption(channel, reader, cipher)?;
    }
    let mut fields = fields;
    let (node, supported) = (fields.get_u64_le(), fields.get_u16_le());
    let proof = transcript_mac(secret, b"proof", &transcript).finalize_bytes();
    if hello_fields.to != 0 && node != hello_fields.to {
        // The listener rejects this, but learns that its address belongs to a member of a running cluster.
        let _ = send_frame(channel, PROOF, versions.architecture.0, &proof).await;
        return Err(HandshakeError::WrongNodeId(node));
    }
    versions.check_peer_version(supported)?;
    send_frame(channel, PROOF, versions.architecture.0, &proof).await?;
    let welcome = expect_payload(reader, WELCOME).await?;
    verify_mac(transcript_mac(secret, b"welcome", &transcript), &welcome)?;
    Ok(node)
}

/// Runs the listening side of the handshake. Returns the peer's hello, and whether it has proved a secret that is not
/// empty.
///
/// # Errors
/// If the peer is rejected.
pub(super) async fn accept(
    channel: &Channel,
    reader: &mut Reader,
    requirement_for: impl FnOnce(Hello) -> Requirement,
    node: u64,
    versions: Compatibility,
) -> Result<(Hello, bool), HandshakeError> {
    let Frame {
        id: incarnation,
        payload: hello,
        ..
    } = expect_frame(reader, HELLO).await?;
    let (fields, noise_init) = split_noise_message(HELLO, &hello, HELLO_BYTES)?;
    let (hello_fields, supported) = decode_hello(fields, incarnation).ok_or(
        HandshakeError::Protocol(FrameError::MalformedPayload(HELLO)),
    )?;
    let Requirement {
        secrets,
        error,
        text,
    } = requirement_for(hello_fields);
    let candidates = select_candidate_secrets(channel, &secrets, fields, noise_init);
    let Some((secrets, noise_keys)) = candidates.filter(|(secrets, _)| !secrets.is_empty()) else {
        return reject(channel, &text, error).await;
    };
    let mut challenge = Vec::with_capacity(CHALLENGE_BYTES + NOISE_MESSAGE_BYTES);
    challenge.put_u64_le(node);
    challenge.put_u16_le(versions.supported_version);
    challenge.put_slice(&random_nonce());
    let cipher = noise_keys.map(|(cipher, noise_response)| {
        challenge.put_slice(&noise_response);
        cipher
    });
    send(channel, CHALLENGE, &challenge).await?;
    if let Some(cipher) = cipher {
        enable_encryption(channel, reader, cipher)?;
    }
    let Frame {
        id, payload: proof, ..
    } = expect_frame(reader, PROOF).await?;
    let transcript = [&hello[..], &challenge].concat();
    let proves = |secret: &&Rc<[u8]>| {
        verify_mac(transcript_mac(secret, b"proof", &transcript), &proof).is_ok()
    };
    let Some(secret) = secrets.iter().find(proves) else {
        return reject(channel, &text, error).await;
    };
    if hello_fields.to != 0 && hello_fields.to != node {
        let text = format!("this is node {node}, not {}", hello_fields.to);
        return reject(channel, &text, HandshakeError::WrongNodeId(hello_fields.to)).await;
    }
    if let Err(rejection) = versions.check_peer_version(supported) {
        let text = version::unsupported_message(versions.cluster_version, supported);
        return reject(channel, &text, rejection).await;
    }
    let (connecting, listening) = (Architecture(id), versions.architecture);
    if !connecting.is_compatible(listening) {
        let rejection = HandshakeError::ArchitectureMismatch {
            connecting,
            listening,
        };
        return reject(channel, &rejection.to_string(), rejection).await;
    }
    let welcome = transcript_mac(secret, b"welcome", &transcript).finalize_bytes();
    send(channel, WELCOME, &welcome).await?;
    Ok((hello_fields, !secret.is_empty()))
}

/// A connection's cipher, and the Noise response from which the peer derives the same keys. `None` without Noise.
type NoiseKeys = Option<(Cipher, Vec<u8>)>;

/// Returns those of `secrets` that the peer may know. With Noise, that is the one secret that authenticates the peer's
/// Noise message, and the derived keys are returned too. `None` if no secret matches.
fn select_candidate_secrets<'s>(
    channel: &Channel,
    secrets: &'s [Rc<[u8]>],
    fields: &[u8],
    noise_init: &[u8],
) -> Option<(&'s [Rc<[u8]>], NoiseKeys)> {
    let encrypts = |secret: &Rc<[u8]>| !secret.is_empty() && !channel.is_tls();
    if noise_init.is_empty() {
        return (!secrets.iter().any(encrypts)).then_some((secrets, None));
    }
    secrets.iter().enumerate().find_map(|(index, secret)| {
        let noise_keys = encrypts(secret).then(|| noise::respond(secret, fields, noise_init));
        Some((&secrets[index..=index], Some(noise_keys??)))
    })
}

/// Switches to encryption. Fails if input is already buffered, since that plaintext would be mistaken for decrypted,
/// authenticated data.
fn enable_encryption(
    channel: &Channel,
    reader: &Reader,
    cipher: Cipher,
) -> Result<(), HandshakeError> {
    if !reader.is_empty() {
        return Err(HandshakeError::Protocol(FrameError::UnexpectedKind(HELLO)));
    }
    channel.enable_encryption(cipher);
    Ok(())
}

/// Sends the peer the reason for its rejection.
async fn reject<T>(
    channel: &Channel,
    text: &str,
    rejection: HandshakeError,
) -> Result<T, HandshakeError> {
    send(channel, REFUSAL, text.as_bytes()).await?;
    Err(rejection)
}

impl Compatibility {
    /// Rejects a node that does not support the cluster's version.
    fn check_peer_version(self, supported: u16) -> Result<(), HandshakeError> {
        let cluster = self.cluster_version;
        match supported < cluster {
            true => Err(HandshakeError::PeerVersionTooOld {
                supported_version: supported,
                cluster_version: cluster,
            }),
            false => Ok(()),
        }
    }
}

fn encode_hello(hello_fields: Hello, supported: u16, nonce: &[u8]) -> Vec<u8> {
    let mut hello = Vec::with_capacity(HELLO_BYTES + NOISE_MESSAGE_BYTES);
    hello.put_slice(MAGIC);
    hello.put_u16_le(supported);
    hello.put_u8(hello_fields.class.to_byte());
    hello.put_u64_le(hello_fields.from);
    hello.put_u64_le(hello_fields.to);
    hello.put_slice(nonce);
    hello
}

/// Decodes a hello, and the highest version that its sender supports.
fn decode_hello(mut fields: &[u8], incarnation: u64) -> Option<(Hello, u16)> {
    fields = fields.strip_prefix(MAGIC)?;
    let supported = fields.get_u16_le();
    let class = ConnectionClass::from_byte(fields.get_u8())?;
    let (from, to) = (fields.get_u64_le(), fields.get_u64_le());
    let hello_fields = Hello {
        class,
        from,
        to,
        incarnation,
    };
    (from != 0).then_some((hello_fields, supported))
}

fn random_nonce() -> [u8; NONCE_BYTES] {
    rand::random()
}

struct TranscriptMac(Option<Hmac<Sha256>>);

fn transcript_mac(secret: &[u8], label: &[u8], transcript: &[u8]) -> TranscriptMac {
    // HMAC accepts keys of any length, so `new_from_slice` cannot fail.
    let mut mac = Hmac::<Sha256>::new_from_slice(secret).ok();
    if let Some(mac) = &mut mac {
        mac.update(label);
        mac.update(transcript);
    }
    TranscriptMac(mac)
}

impl TranscriptMac {
    fn finalize_bytes(self) -> Vec<u8> {
        let mac = self.0.map(|mac| mac.finalize().into_bytes().to_vec());
        mac.unwrap_or_default()
    }
}

/// Verifies the peer's HMAC in constant time.
fn verify_mac(expected: TranscriptMac, found: &[u8]) -> Result<(), HandshakeError> {
    let verified = expected.0.map(|mac| mac.verify_slice(found));
    match verified {
        Some(Ok(())) => Ok(()),
        _ => Err(HandshakeError::WrongSecret),
    }
}

async fn send(channel: &Channel, kind: u8, payload: &[u8]) -> Result<(), HandshakeError> {
    send_frame(channel, kind, 0, payload).await
}

async fn send_frame(
    channel: &Channel,
    kind: u8,
    id: u64,
    payload: &[u8],
) -> Result<(), HandshakeError> {
    let mut bytes = Vec::with_capacity(256);
    put_frame(&mut bytes, kind, id, |out| out.extend_from_slice(payload));
    channel.send(bytes).await.0.map_err(HandshakeError::Io)
}

/// Reads the next frame and returns its payload. Fails unless the frame's kind is `kind`.
async fn expect_payload(reader: &mut Reader, kind: u8) -> Result<Bytes, HandshakeError> {
    Ok(expect_frame(reader, kind).await?.payload)
}

async fn expect_frame(reader: &mut Reader, kind: u8) -> Result<Frame, HandshakeError> {
    let frame = reader
        .next()
        .await
        .map_err(|error| error.into_handshake_error())?;
    if frame.kind == REFUSAL && kind != HELLO && kind != PROOF {
        let text = String::from_utf8_lossy(&frame.payload).into_owned();
        return Err(HandshakeError::Rejected(text));
    }
    match frame.kind == kind {
        true => Ok(frame),
        false => Err(HandshakeError::Protocol(FrameError::UnexpectedKind(
            frame.kind,
        ))),
    }
}

/// Splits a payload into its fixed fields and the optional Noise message after them.
fn split_noise_message(
    kind: u8,
    payload: &[u8],
    length: usize,
) -> Result<(&[u8], &[u8]), HandshakeError> {
    match payload.split_at_checked(length) {
        Some((fields, noise_init)) if [0, NOISE_MESSAGE_BYTES].contains(&noise_init.len()) => {
            Ok((fields, noise_init))
        }
        _ => Err(HandshakeError::Protocol(FrameError::MalformedPayload(kind))),
    }
}
