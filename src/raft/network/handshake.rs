//! How two nodes find out that both know the cluster's secret, before anything else is read.
//!
//! ```text
//! connecting                                     listening
//! hello      8 letters | speaks u16 | lane u8 | from u64 | to u64 (0: whoever) | nonce 32 | greeting 48
//!                                                challenge  node u64 | speaks u16 | nonce 32 | greeting 48
//!                       from here on, all is encrypted
//! proof      HMAC-SHA256 32
//!                                                welcome    HMAC-SHA256 32
//!                                                or refusal text
//! ```
//!
//! The greetings are the two messages of [`noise`]. There are none where certificates encrypt, nor without a
//! secret.
//!
//! Both codes cover everything said before, each with a word of its own in front, so that neither
//! can be used for the other, for another lane or for another node. The one that connects goes
//! first: a stranger gets no code out of a listening node.
//!
//! While a secret is being changed, a node knows two. It takes either from others, and tries both where it
//! connects.
//!
//! Each says the newest version of a cluster that it speaks. Who does not speak that of the other's
//! cluster is refused, and told what to do: it would stop at the first entry that it does not know.
//!
//! The request id of the proof's frame is the sender's [`Architecture`]; the listener refuses another one than its
//! own. Earlier releases send 0 there and do not read it.
//!
//! Without a secret everybody knows it. A node that has none, and no certificates either, therefore
//! refuses each hello from another machine ([`Admission`](super::admission::Admission)).

use std::io;
use std::rc::Rc;

use bytes::{Buf, BufMut, Bytes};
use hmac::{Hmac, Mac};
use sha2::Sha256;

use super::admission::ADVICE;
use super::architecture::Architecture;
use super::channel::Channel;
use super::connection::Reader;
use super::frame::{Frame, Garbage, put_frame};
use super::lane::Lane;
use super::noise::{self, Cipher, GREETING_BYTES, Greeting};
use crate::catalog::version;

const LETTERS: &[u8; 8] = b"quorate\n";
const NONCE_BYTES: usize = 32;

/// Bytes of a hello, and of a challenge.
const HELLO_BYTES: usize = LETTERS.len() + 2 + 17 + NONCE_BYTES;
const CHALLENGE_BYTES: usize = 8 + 2 + NONCE_BYTES;

/// Payload bytes of a handshake's frame, at most: a refusal's text is the longest.
pub(super) const HANDSHAKE_BYTES_MAX: usize = 512;

const HELLO: u8 = 240;
const CHALLENGE: u8 = 241;
const PROOF: u8 = 242;
const WELCOME: u8 = 243;
const REFUSAL: u8 = 244;

/// What a connection is for, and between whom.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Introduction {
    pub lane: Lane,
    pub from: u64,
    pub to: u64,
}

/// What a peer has to be compatible with.
#[derive(Debug, Clone, Copy)]
pub(super) struct Versions {
    /// The newest that this node speaks.
    pub spoken: u16,
    /// That of its own cluster, as far as it knows.
    pub cluster: u16,
    /// This node's.
    pub architecture: Architecture,
}

/// Why there is no connection.
#[derive(Debug)]
pub(super) enum Refused {
    /// It broke off, or never came about.
    Broken(io::Error),
    /// What came is none of our protocol.
    Garbage(Garbage),
    /// The other side does not know the secret.
    Secret,
    /// It is on another machine, and there is nothing by which to know it.
    Unknown,
    /// The other side speaks this version at most, and the cluster a later one.
    TooOld { spoken: u16, cluster: u16 },
    /// The two nodes would compute different results in scripts.
    Architecture {
        connecting: Architecture,
        listening: Architecture,
    },
    /// The other side says why it will not.
    Told(String),
    /// Another node lives there.
    Other(u64),
}

impl std::fmt::Display for Refused {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Refused::Broken(error) => write!(f, "{error}"),
            Refused::Garbage(garbage) => write!(f, "{garbage}"),
            Refused::Secret => f.write_str("authentication failed: wrong cluster-secret"),
            Refused::Unknown => write!(f, "remote peer cannot be authenticated: {ADVICE}"),
            Refused::TooOld { spoken, cluster } => write!(
                f,
                "the peer supports only up to version {spoken}, but the cluster is at {cluster}: start it with \
                 this node's build, or a later one"
            ),
            Refused::Architecture {
                connecting,
                listening,
            } => write!(
                f,
                "a node on {connecting} cannot connect to one on {listening}: Lua scripts are \
                 deterministic only within one CPU architecture, so all nodes but witnesses need the same"
            ),
            Refused::Told(why) => write!(f, "refused: {why}"),
            Refused::Other(id) => write!(f, "the address belongs to node {id}"),
        }
    }
}

impl Refused {
    /// Whether another secret may do.
    pub(super) fn is_about_secret(&self) -> bool {
        matches!(self, Refused::Secret | Refused::Told(_))
    }
}

/// Presents this node on a new connection. Answers which node listens there.
///
/// # Errors
/// Where it is not let in, or the other side does not know the secret.
pub(super) async fn present(
    channel: &Channel,
    reader: &mut Reader,
    secret: &[u8],
    introduction: Introduction,
    versions: Versions,
) -> Result<u64, Refused> {
    let mut said = hello(introduction, versions.spoken, &nonce());
    let greeting = match secret.is_empty() || channel.has_certificates() {
        true => None,
        false => {
            let (greeting, message) = Greeting::new(secret, &said).map_err(Refused::Broken)?;
            said.extend_from_slice(&message);
            Some(greeting)
        }
    };
    send(channel, HELLO, &said).await?;
    let challenge = expect(reader, CHALLENGE).await?;
    let (fields, answer) = split(CHALLENGE, &challenge, CHALLENGE_BYTES)?;
    said.extend_from_slice(&challenge);
    if let Some(greeting) = greeting {
        let cipher = greeting.answered(answer).ok_or(Refused::Secret)?;
        encrypt(channel, reader, cipher)?;
    }
    let mut fields = fields;
    let (node, spoken) = (fields.get_u64_le(), fields.get_u16_le());
    if introduction.to != 0 && node != introduction.to {
        return Err(Refused::Other(node));
    }
    versions.check(spoken)?;
    let proof = code(secret, b"proof", &said).finalize_bytes();
    send_frame(channel, PROOF, versions.architecture.0, &proof).await?;
    let welcome = expect(reader, WELCOME).await?;
    check(code(secret, b"welcome", &said), &welcome)?;
    Ok(node)
}

/// Lets the other side of a new connection in, or not: it has to know one of `secrets`. Without any, not even
/// an empty one, nobody is let in.
///
/// # Errors
/// Where it is not let in.
pub(super) async fn receive(
    channel: &Channel,
    reader: &mut Reader,
    secrets: &[Rc<[u8]>],
    node: u64,
    versions: Versions,
) -> Result<Introduction, Refused> {
    let hello = expect(reader, HELLO).await?;
    let (fields, greeting) = split(HELLO, &hello, HELLO_BYTES)?;
    let (introduction, spoken) =
        introduction(fields).ok_or(Refused::Garbage(Garbage::Content(HELLO)))?;
    if secrets.is_empty() {
        let text = format!("node {node} has no cluster-secret: {ADVICE}");
        return refuse(channel, &text, Refused::Unknown).await;
    }
    let another = format!("cluster-secret mismatch: {ADVICE}");
    let Some((secrets, sealed)) = known(channel, secrets, fields, greeting) else {
        return refuse(channel, &another, Refused::Secret).await;
    };
    let mut challenge = Vec::with_capacity(CHALLENGE_BYTES + GREETING_BYTES);
    challenge.put_u64_le(node);
    challenge.put_u16_le(versions.spoken);
    challenge.put_slice(&nonce());
    let cipher = sealed.map(|(cipher, answer)| {
        challenge.put_slice(&answer);
        cipher
    });
    send(channel, CHALLENGE, &challenge).await?;
    if let Some(cipher) = cipher {
        encrypt(channel, reader, cipher)?;
    }
    let Frame {
        id, payload: proof, ..
    } = expect_frame(reader, PROOF).await?;
    let said = [&hello[..], &challenge].concat();
    let proves = |secret: &&Rc<[u8]>| check(code(secret, b"proof", &said), &proof).is_ok();
    let Some(secret) = secrets.iter().find(proves) else {
        return refuse(channel, &another, Refused::Secret).await;
    };
    if introduction.to != 0 && introduction.to != node {
        let text = format!("this is node {node}, not {}", introduction.to);
        return refuse(channel, &text, Refused::Other(introduction.to)).await;
    }
    if let Err(refused) = versions.check(spoken) {
        let text = version::too_low(versions.cluster, spoken);
        return refuse(channel, &text, refused).await;
    }
    let (connecting, listening) = (Architecture(id), versions.architecture);
    if !connecting.is_compatible(listening) {
        let refused = Refused::Architecture {
            connecting,
            listening,
        };
        return refuse(channel, &refused.to_string(), refused).await;
    }
    let welcome = code(secret, b"welcome", &said).finalize_bytes();
    send(channel, WELCOME, &welcome).await?;
    Ok(introduction)
}

/// Keys of a connection, and the greeting that the other side needs for them.
type Sealed = Option<(Cipher, Vec<u8>)>;

/// Which of `secrets` the other side may know, and the keys where they encrypt. `None`: none of them.
fn known<'s>(
    channel: &Channel,
    secrets: &'s [Rc<[u8]>],
    fields: &[u8],
    greeting: &[u8],
) -> Option<(&'s [Rc<[u8]>], Sealed)> {
    let encrypts = |secret: &Rc<[u8]>| !secret.is_empty() && !channel.has_certificates();
    if greeting.is_empty() {
        return (!secrets.iter().any(encrypts)).then_some((secrets, None));
    }
    secrets.iter().enumerate().find_map(|(at, secret)| {
        let sealed = encrypts(secret).then(|| noise::answer(secret, fields, greeting));
        Some((&secrets[at..=at], Some(sealed??)))
    })
}

/// Encrypts all that follows. Nothing of it may be there yet: it would be taken for said in secret.
fn encrypt(channel: &Channel, reader: &Reader, cipher: Cipher) -> Result<(), Refused> {
    if !reader.is_empty() {
        return Err(Refused::Garbage(Garbage::Kind(HELLO)));
    }
    channel.encrypt(cipher);
    Ok(())
}

/// Tells the other side why it is not let in.
async fn refuse<T>(channel: &Channel, text: &str, refused: Refused) -> Result<T, Refused> {
    send(channel, REFUSAL, text.as_bytes()).await?;
    Err(refused)
}

impl Versions {
    /// Refuses a node that does not speak the cluster's version.
    fn check(self, spoken: u16) -> Result<(), Refused> {
        let cluster = self.cluster;
        match spoken < cluster {
            true => Err(Refused::TooOld { spoken, cluster }),
            false => Ok(()),
        }
    }
}

fn hello(introduction: Introduction, spoken: u16, nonce: &[u8]) -> Vec<u8> {
    let mut hello = Vec::with_capacity(HELLO_BYTES + GREETING_BYTES);
    hello.put_slice(LETTERS);
    hello.put_u16_le(spoken);
    hello.put_u8(introduction.lane.number());
    hello.put_u64_le(introduction.from);
    hello.put_u64_le(introduction.to);
    hello.put_slice(nonce);
    hello
}

/// What a hello says, with the newest version that its sender speaks.
fn introduction(mut fields: &[u8]) -> Option<(Introduction, u16)> {
    fields = fields.strip_prefix(LETTERS)?;
    let spoken = fields.get_u16_le();
    let lane = Lane::of(fields.get_u8())?;
    let (from, to) = (fields.get_u64_le(), fields.get_u64_le());
    let introduction = Introduction { lane, from, to };
    (from != 0).then_some((introduction, spoken))
}

fn nonce() -> [u8; NONCE_BYTES] {
    rand::random()
}

struct Code(Option<Hmac<Sha256>>);

fn code(secret: &[u8], word: &[u8], said: &[u8]) -> Code {
    // A key of any length will do: `new_from_slice` fails for none.
    let mut code = Hmac::<Sha256>::new_from_slice(secret).ok();
    if let Some(code) = &mut code {
        code.update(word);
        code.update(said);
    }
    Code(code)
}

impl Code {
    fn finalize_bytes(self) -> Vec<u8> {
        let code = self.0.map(|code| code.finalize().into_bytes().to_vec());
        code.unwrap_or_default()
    }
}

/// Compares in constant time.
fn check(expected: Code, found: &[u8]) -> Result<(), Refused> {
    let verified = expected.0.map(|code| code.verify_slice(found));
    match verified {
        Some(Ok(())) => Ok(()),
        _ => Err(Refused::Secret),
    }
}

async fn send(channel: &Channel, kind: u8, payload: &[u8]) -> Result<(), Refused> {
    send_frame(channel, kind, 0, payload).await
}

async fn send_frame(channel: &Channel, kind: u8, id: u64, payload: &[u8]) -> Result<(), Refused> {
    let mut bytes = Vec::with_capacity(256);
    put_frame(&mut bytes, kind, id, |out| out.extend_from_slice(payload));
    channel.send(bytes).await.0.map_err(Refused::Broken)
}

/// The payload of the next frame, which has to be of this kind.
async fn expect(reader: &mut Reader, kind: u8) -> Result<Bytes, Refused> {
    Ok(expect_frame(reader, kind).await?.payload)
}

async fn expect_frame(reader: &mut Reader, kind: u8) -> Result<Frame, Refused> {
    let frame = reader.next().await.map_err(|error| error.into_refused())?;
    if frame.kind == REFUSAL && kind != HELLO && kind != PROOF {
        let text = String::from_utf8_lossy(&frame.payload).into_owned();
        return Err(Refused::Told(text));
    }
    match frame.kind == kind {
        true => Ok(frame),
        false => Err(Refused::Garbage(Garbage::Kind(frame.kind))),
    }
}

/// The fields of a payload, and the greeting behind them, if there is one.
fn split(kind: u8, payload: &[u8], length: usize) -> Result<(&[u8], &[u8]), Refused> {
    match payload.split_at_checked(length) {
        Some((fields, greeting)) if [0, GREETING_BYTES].contains(&greeting.len()) => {
            Ok((fields, greeting))
        }
        _ => Err(Refused::Garbage(Garbage::Content(kind))),
    }
}
