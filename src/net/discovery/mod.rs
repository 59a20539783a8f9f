//! Peer discovery: merges candidate addresses from several sources into one list.
//!
//! Polling a source blocks, so it runs on a dedicated thread. The bootstrap code identifies the nodes at these
//! addresses and decides whether to form a cluster with them, so a dead or unrelated address is harmless.
//!
//! Invariants
//! - A source's last successful result stays in use: an error removes no address.
//! - No log line or error holds the credentials of a source.
//! - Each poll ends within seconds, however the remote side behaves.
//!
//! Not done here: contacting the nodes (`node/cluster/bootstrap.rs`).

mod dns;
mod kubernetes;
mod nats;
mod program;
#[cfg(test)]
mod server_tests;

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, MutexGuard, Weak};
use std::time::Duration;

use crate::base::address::NodeAddress;
use crate::base::config::redact;
use crate::base::sync::Mutex;
use crate::rt;

/// The polling intervals before and after the node has joined a cluster.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const JOINED_POLL_INTERVAL: Duration = Duration::from_secs(10);

/// How long a source's server or program may take to respond.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of addresses from one source. A cluster has far fewer nodes.
const ADDRESSES_MAX: usize = 1000;

/// A source of peer addresses. Implement it if no built-in source fits, and pass it to
/// [`Builder::discover`](crate::Builder::discover).
pub trait Discover: Send {
    /// Polls the source once. Runs on the discovery thread, and may block for a few seconds.
    ///
    /// Each address is a host, `host:port` or `host:port@peerport`, where `port` serves clients and `peerport` serves
    /// other nodes. A missing `port` defaults to this node's. A missing `peerport` has the same offset from `port` as
    /// on this node.
    ///
    /// # Errors
    /// Returns a message to log if the poll fails. The addresses of the last successful poll stay in use. A panic
    /// counts as a failed poll.
    fn look(&mut self) -> Result<Vec<String>, String>;
}

impl<F: FnMut() -> Result<Vec<String>, String> + Send> Discover for F {
    fn look(&mut self) -> Result<Vec<String>, String> {
        self()
    }
}

/// The custom sources that the application has registered, each with a random id. A node takes its source out of this
/// list when it starts.
static CUSTOM_SOURCES: Mutex<Vec<(u64, Box<dyn Discover>)>> = Mutex::new(Vec::new());

fn custom_sources() -> MutexGuard<'static, Vec<(u64, Box<dyn Discover>)>> {
    CUSTOM_SOURCES.lock()
}

/// Registers a custom source. Returns the value of the `discover` setting that selects it.
pub fn register(source: Box<dyn Discover>) -> String {
    let number = rand::random();
    custom_sources().push((number, source));
    format!("own:{number}")
}

/// Builds the source for one value of the `discover` setting. `local` is this node's address.
///
/// # Errors
/// If the value is invalid. The message does not quote it, because it may be the tail of a password that was split at
/// an unquoted space.
fn build_source(word: &str, local: &NodeAddress) -> Result<Box<dyn Discover>, String> {
    let invalid = || {
        "expected dns:NAME, kubernetes:LABEL=VALUE, nats://HOST/SUBJECT, tls://HOST/SUBJECT or exec:PROGRAM"
            .to_string()
    };
    let (kind, rest) = word.split_once(':').ok_or_else(invalid)?;
    match kind {
        _ if rest.is_empty() => Err(invalid()),
        "dns" => dns::DnsSource::new(rest).map(|source| Box::new(source) as Box<dyn Discover>),
        "kubernetes" => kubernetes::KubernetesSource::new(rest)
            .map(|source| Box::new(source) as Box<dyn Discover>),
        "nats" | "tls" => {
            nats::NatsSource::new(word, local).map(|source| Box::new(source) as Box<dyn Discover>)
        }
        "exec" => Ok(Box::new(program::ExecSource::new(rest))),
        "own" => {
            let mut registered = custom_sources();
            let index = registered
                .iter()
                .position(|(number, _)| rest.parse() == Ok(*number));
            let index =
                index.ok_or("discovery source already used: start the node from a new Builder")?;
            Ok(registered.remove(index).1)
        }
        _ => Err(invalid()),
    }
}

/// A source, with its name for log lines (credentials redacted).
type NamedSource = (String, Box<dyn Discover>);

/// Builds the sources of the `discover` setting without polling them.
///
/// # Errors
/// If a source is invalid. The message describes the first such source.
pub(crate) fn build_sources(
    words: &[String],
    local: &NodeAddress,
) -> Result<Vec<NamedSource>, String> {
    let sources = words.iter().zip(1..).map(|(word, number)| {
        let invalid = |reason| format!("invalid discover source {number}: {reason}");
        Ok((
            redact(word).into(),
            build_source(word, local).map_err(invalid)?,
        ))
    });
    sources.collect()
}

/// Handle to the discovered addresses. Dropping it stops the polling thread.
pub struct PeerDiscovery(Arc<Mutex<DiscoveryState>>);

#[derive(Default)]
struct DiscoveryState {
    addresses: BTreeSet<NodeAddress>,
    /// The node has joined a cluster.
    has_joined: bool,
}

impl PeerDiscovery {
    /// Starts polling the sources in `words`, the values of the `discover` setting. `local` is this node's address.
    ///
    /// # Errors
    /// A source is invalid, or the thread cannot be spawned.
    pub fn start(words: &[String], local: &NodeAddress) -> Result<PeerDiscovery, String> {
        let sources = build_sources(words, local)?;
        let found = Arc::new(Mutex::new(DiscoveryState::default()));
        let (shared, local) = (Arc::downgrade(&found), local.clone());
        let failed = |error: io::Error| format!("cannot spawn the discovery thread: {error}");
        rt::spawn_thread("discovery", move || poll_sources(sources, &shared, &local))
            .map_err(failed)?;
        Ok(PeerDiscovery(found))
    }

    pub fn addresses(&self) -> Vec<NodeAddress> {
        self.0.lock().addresses.iter().cloned().collect()
    }

    /// Lowers the polling rate once the node has joined a cluster.
    pub fn use_joined_poll_interval(&self) {
        self.0.lock().has_joined = true;
    }
}

/// Polls the sources until the [`PeerDiscovery`] is dropped.
fn poll_sources(
    mut sources: Vec<NamedSource>,
    shared: &Weak<Mutex<DiscoveryState>>,
    local: &NodeAddress,
) {
    let mut last_results: Vec<Result<BTreeSet<NodeAddress>, String>> =
        vec![Ok(BTreeSet::new()); sources.len()];
    let mut known: Vec<BTreeSet<NodeAddress>> = vec![BTreeSet::new(); sources.len()];
    while shared.strong_count() > 0 {
        for (index, (name, source)) in sources.iter_mut().enumerate() {
            let result = catch_unwind(AssertUnwindSafe(|| source.look()))
                .unwrap_or_else(|_| Err("the source panicked".into()))
                .and_then(|words| parse_addresses(&words, local));
            if let Ok(addresses) = &result {
                known[index].clone_from(addresses);
            }
            if result != last_results[index] {
                match &result {
                    Ok(addresses) => {
                        tracing::info!("discovery: {name} found {}", format_addresses(addresses))
                    }
                    Err(reason) => tracing::warn!("discovery failed: {name}: {reason}"),
                }
                last_results[index] = result;
            }
        }
        let Some(found) = shared.upgrade() else {
            return;
        };
        let mut found = found.lock();
        found.addresses = known.iter().flatten().cloned().collect();
        let pause = if found.has_joined {
            JOINED_POLL_INTERVAL
        } else {
            POLL_INTERVAL
        };
        drop(found);
        std::thread::sleep(pause);
    }
}

fn format_addresses(addresses: &BTreeSet<NodeAddress>) -> String {
    let texts: Vec<String> = addresses.iter().map(NodeAddress::client).collect();
    if texts.is_empty() {
        "no addresses".into()
    } else {
        texts.join(", ")
    }
}

/// Parses the addresses that [`Discover::look`] returned.
fn parse_addresses(words: &[String], local: &NodeAddress) -> Result<BTreeSet<NodeAddress>, String> {
    if words.len() > ADDRESSES_MAX {
        return Err(format!("too many addresses: {}", words.len()));
    }
    let port_offset = local.peer_port.wrapping_sub(local.port);
    let read = |(word, number): (&String, usize)| {
        let bracketed = word
            .strip_prefix('[')
            .and_then(|source| source.strip_suffix(']'));
        let word = bracketed.unwrap_or(word);
        let is_host = word.parse::<IpAddr>().is_ok() || !word.contains(':');
        if is_host && !word.is_empty() && !word.contains(char::is_whitespace) {
            return Ok(NodeAddress {
                host: word.trim_end_matches('.').to_string(),
                ..local.clone()
            });
        }
        // The error omits the address, because an `exec:` program may print anything.
        let invalid = |_| format!("address {number} is not host, host:port or host:port@peerport");
        let address: NodeAddress = word.parse().map_err(invalid)?;
        match word.contains('@') {
            true => Ok(address),
            false => Ok(NodeAddress {
                peer_port: address.port.wrapping_add(port_offset),
                ..address
            }),
        }
    };
    words.iter().zip(1..).map(read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn local_address() -> NodeAddress {
        "me:7000@7100".parse().unwrap()
    }

    #[test]
    fn missing_ports_default_to_the_local_ones() {
        let words = ["a", "10.0.0.1", "fd00::1", "[fd00::2]", "b:8000", "c:1@2"].map(String::from);
        let found = parse_addresses(&words, &local_address()).unwrap();
        let expected = [
            "a:7000@7100",
            "10.0.0.1:7000@7100",
            "[fd00::1]:7000@7100",
            "[fd00::2]:7000@7100",
            "b:8000@8100",
            "c:1@2",
        ];
        assert_eq!(
            found,
            expected.iter().map(|text| text.parse().unwrap()).collect()
        );
        for invalid in ["", "a b", "a:b", "a:1:2:x"] {
            assert!(
                parse_addresses(&[invalid.into()], &local_address()).is_err(),
                "{invalid}"
            );
        }
    }

    #[test]
    fn a_failed_poll_keeps_the_previous_addresses() {
        struct FailingSource(u32);
        impl Discover for FailingSource {
            fn look(&mut self) -> Result<Vec<String>, String> {
                self.0 += 1;
                match self.0 {
                    1 => Ok(vec!["a".into()]),
                    _ => Err("not now".into()),
                }
            }
        }
        let word = register(Box::new(FailingSource(0)));
        let finder = PeerDiscovery::start(std::slice::from_ref(&word), &local_address()).unwrap();
        assert!(PeerDiscovery::start(&[word], &local_address()).is_err());
        let started = std::time::Instant::now();
        while finder.addresses().is_empty() {
            assert!(started.elapsed() < Duration::from_secs(60));
            std::thread::yield_now();
        }
        std::thread::sleep(POLL_INTERVAL + Duration::from_millis(500));
        assert_eq!(finder.addresses().len(), 1);
        for invalid in [
            "dns:",
            "x:y",
            "here",
            "own:7",
            "nats://host",
            "kubernetes:a b",
        ] {
            assert!(
                PeerDiscovery::start(&[invalid.into()], &local_address()).is_err(),
                "{invalid}"
            );
        }
    }
}
