//! Where other nodes may be: one list of addresses, from whatever knows them.
//!
//! A thread looks again and again, since each of its sources blocks. Who the nodes at these addresses are, and
//! whether a cluster begins with them, is found out elsewhere: an address that leads nowhere, or to somebody
//! else, does no harm.
//!
//! Invariants
//! - What a source said last counts until it says something else: an error takes no address away.
//! - No log line or error holds the credentials of a source.
//! - Each source ends within some seconds, whatever is at its other end.
//!
//! Not done here: asking the nodes (`node/cluster/bootstrap.rs`).

mod dns;
mod kubernetes;
mod nats;
mod program;
#[cfg(test)]
mod server_tests;

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, MutexGuard, Weak};
use std::time::Duration;

use crate::address::NodeAddress;
use crate::config::redact;
use crate::sync::Mutex;

/// How often is looked while a node has no cluster, and from then on.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const JOINED_POLL_INTERVAL: Duration = Duration::from_secs(10);

/// How long the other end of a source may take to say something.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Addresses that one source may name: a cluster has far fewer nodes.
const ADDRESSES_MAX: usize = 1000;

/// Something that knows where nodes may be. For what none of the built-in ones can ask:
/// [`Builder::discover`](crate::Builder::discover).
pub trait Discover: Send {
    /// Looks once. It may block for some seconds, on a thread of its own.
    ///
    /// Each address is a host, `host:port` or `host:port@peerport`. Where a port is missing it is as far as this
    /// node's own.
    ///
    /// # Errors
    /// Why nothing can be said, for the log. What was said before still counts.
    fn look(&mut self) -> Result<Vec<String>, String>;
}

impl<F: FnMut() -> Result<Vec<String>, String> + Send> Discover for F {
    fn look(&mut self) -> Result<Vec<String>, String> {
        self()
    }
}

/// Those that an application has brought along, until its node starts.
static CUSTOM_SOURCES: Mutex<Vec<(u64, Box<dyn Discover>)>> = Mutex::new(Vec::new());

fn custom_sources() -> MutexGuard<'static, Vec<(u64, Box<dyn Discover>)>> {
    // Each change leaves the list whole.
    CUSTOM_SOURCES.lock()
}

/// Keeps a source until a node asks for it by the word that this answers, which the setting `discover` takes.
pub fn register(source: Box<dyn Discover>) -> String {
    let number = rand::random();
    custom_sources().push((number, source));
    format!("own:{number}")
}

/// The source that a word of the setting `discover` names. `local` is where this node is reached.
///
/// # Errors
/// What is wrong with it. The word is not quoted: it may be a password that an unquoted space split off.
fn source(word: &str, local: &NodeAddress) -> Result<Box<dyn Discover>, String> {
    let invalid = || {
        "expected dns:NAME, kubernetes:LABEL=VALUE, nats://HOST/SUBJECT, tls://HOST/SUBJECT or exec:PROGRAM"
            .to_string()
    };
    let (kind, rest) = word.split_once(':').ok_or_else(invalid)?;
    match kind {
        _ if rest.is_empty() => Err(invalid()),
        "dns" => dns::DnsSource::new(rest).map(|one| Box::new(one) as Box<dyn Discover>),
        "kubernetes" => {
            kubernetes::KubernetesSource::new(rest).map(|one| Box::new(one) as Box<dyn Discover>)
        }
        "nats" | "tls" => {
            nats::NatsSource::new(word, local).map(|one| Box::new(one) as Box<dyn Discover>)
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

/// A source, and its name for the log.
type NamedSource = (String, Box<dyn Discover>);

/// The sources of the setting `discover`. None is asked yet.
///
/// # Errors
/// What is wrong with one.
pub(crate) fn sources(words: &[String], local: &NodeAddress) -> Result<Vec<NamedSource>, String> {
    let sources = words.iter().zip(1..).map(|(word, number)| {
        let invalid = |reason| format!("invalid discover source {number}: {reason}");
        Ok((redact(word).into(), source(word, local).map_err(invalid)?))
    });
    sources.collect()
}

/// The addresses, as they are known. The thread that looks for them ends with it.
pub struct PeerDiscovery(Arc<Mutex<DiscoveryState>>);

#[derive(Default)]
struct DiscoveryState {
    addresses: BTreeSet<NodeAddress>,
    /// The node has its cluster.
    has_joined: bool,
}

impl PeerDiscovery {
    /// Begins to look where these words say.
    ///
    /// # Errors
    /// What is wrong with one, or there can be no thread.
    pub fn start(words: &[String], local: &NodeAddress) -> Result<PeerDiscovery, String> {
        let sources = sources(words, local)?;
        let found = Arc::new(Mutex::new(DiscoveryState::default()));
        let (shared, local) = (Arc::downgrade(&found), local.clone());
        let failed = |error: io::Error| format!("cannot spawn the discovery thread: {error}");
        let thread = std::thread::Builder::new().name("discovery".into());
        thread
            .spawn(move || poll_sources(sources, &shared, &local))
            .map_err(failed)?;
        Ok(PeerDiscovery(found))
    }

    pub fn addresses(&self) -> Vec<NodeAddress> {
        self.0.lock().addresses.iter().cloned().collect()
    }

    /// The node has its cluster: it is enough to look now and then.
    pub fn slow_down(&self) {
        self.0.lock().has_joined = true;
    }
}

/// Looks until nobody has the list any more.
fn poll_sources(
    mut sources: Vec<NamedSource>,
    shared: &Weak<Mutex<DiscoveryState>>,
    local: &NodeAddress,
) {
    let mut last_results: Vec<Result<BTreeSet<NodeAddress>, String>> =
        vec![Ok(BTreeSet::new()); sources.len()];
    let mut known: Vec<BTreeSet<NodeAddress>> = vec![BTreeSet::new(); sources.len()];
    while shared.strong_count() > 0 {
        for (at, (name, source)) in sources.iter_mut().enumerate() {
            let result = source
                .look()
                .and_then(|words| parse_addresses(&words, local));
            if let Ok(addresses) = &result {
                known[at].clone_from(addresses);
            }
            if result != last_results[at] {
                match &result {
                    Ok(addresses) => {
                        tracing::info!("discovery: {name} found {}", format_addresses(addresses))
                    }
                    Err(reason) => tracing::warn!("discovery failed: {name}: {reason}"),
                }
                last_results[at] = result;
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
        "nobody".into()
    } else {
        texts.join(", ")
    }
}

/// Addresses as [`Discover::look`] may write them.
fn parse_addresses(words: &[String], local: &NodeAddress) -> Result<BTreeSet<NodeAddress>, String> {
    if words.len() > ADDRESSES_MAX {
        return Err(format!("too many addresses: {}", words.len()));
    }
    let port_offset = local.peer_port.wrapping_sub(local.port);
    let read = |(word, number): (&String, usize)| {
        let bracketed = word.strip_prefix('[').and_then(|one| one.strip_suffix(']'));
        let word = bracketed.unwrap_or(word);
        let is_host = word.parse::<IpAddr>().is_ok() || !word.contains(':');
        if is_host && !word.is_empty() && !word.contains(char::is_whitespace) {
            return Ok(NodeAddress {
                host: word.trim_end_matches('.').to_string(),
                ..local.clone()
            });
        }
        // Not quoted: a program may print anything.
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
