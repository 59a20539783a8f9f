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
const LOOK_EVERY: Duration = Duration::from_secs(1);
const LOOK_SELDOM: Duration = Duration::from_secs(10);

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
static BROUGHT: Mutex<Vec<(u64, Box<dyn Discover>)>> = Mutex::new(Vec::new());

fn brought() -> MutexGuard<'static, Vec<(u64, Box<dyn Discover>)>> {
    // Each change leaves the list whole.
    BROUGHT.lock()
}

/// Keeps a source until a node asks for it by the word that this answers, which the setting `discover` takes.
pub fn bring(source: Box<dyn Discover>) -> String {
    let number = rand::random();
    brought().push((number, source));
    format!("own:{number}")
}

/// The source that a word of the setting `discover` names. `own` is where this node is reached.
///
/// # Errors
/// What is wrong with it. The word is not quoted: it may be a password that an unquoted space split off.
fn source(word: &str, own: &NodeAddress) -> Result<Box<dyn Discover>, String> {
    let wrong = || {
        "expected dns:NAME, kubernetes:LABEL=VALUE, nats://HOST/SUBJECT, tls://HOST/SUBJECT or exec:PROGRAM"
            .to_string()
    };
    let (kind, rest) = word.split_once(':').ok_or_else(wrong)?;
    match kind {
        _ if rest.is_empty() => Err(wrong()),
        "dns" => dns::Names::new(rest).map(|one| Box::new(one) as Box<dyn Discover>),
        "kubernetes" => kubernetes::Slices::new(rest).map(|one| Box::new(one) as Box<dyn Discover>),
        "nats" | "tls" => {
            nats::Subject::new(word, own).map(|one| Box::new(one) as Box<dyn Discover>)
        }
        "exec" => Ok(Box::new(program::Program::new(rest))),
        "own" => {
            let mut brought = brought();
            let place = brought
                .iter()
                .position(|(number, _)| rest.parse() == Ok(*number));
            let place =
                place.ok_or("discovery source already used: start the node from a new Builder")?;
            Ok(brought.remove(place).1)
        }
        _ => Err(wrong()),
    }
}

/// A source, and its name for the log.
type Named = (String, Box<dyn Discover>);

/// The sources of the setting `discover`. None is asked yet.
///
/// # Errors
/// What is wrong with one.
pub(crate) fn sources(words: &[String], own: &NodeAddress) -> Result<Vec<Named>, String> {
    let sources = words.iter().zip(1..).map(|(word, number)| {
        let invalid = |why| format!("invalid discover source {number}: {why}");
        Ok((redact(word).into(), source(word, own).map_err(invalid)?))
    });
    sources.collect()
}

/// The addresses, as they are known. The thread that looks for them ends with it.
pub struct Finder(Arc<Mutex<Found>>);

#[derive(Default)]
struct Found {
    addresses: BTreeSet<NodeAddress>,
    /// The node has its cluster.
    is_calm: bool,
}

impl Finder {
    /// Begins to look where these words say.
    ///
    /// # Errors
    /// What is wrong with one, or there can be no thread.
    pub fn start(words: &[String], own: &NodeAddress) -> Result<Finder, String> {
        let sources = sources(words, own)?;
        let found = Arc::new(Mutex::new(Found::default()));
        let (shared, own) = (Arc::downgrade(&found), own.clone());
        let failed = |error: io::Error| format!("cannot spawn the discovery thread: {error}");
        let thread = std::thread::Builder::new().name("discovery".into());
        thread
            .spawn(move || look(sources, &shared, &own))
            .map_err(failed)?;
        Ok(Finder(found))
    }

    pub fn addresses(&self) -> Vec<NodeAddress> {
        self.0.lock().addresses.iter().cloned().collect()
    }

    /// The node has its cluster: it is enough to look now and then.
    pub fn calm(&self) {
        self.0.lock().is_calm = true;
    }
}

/// Looks until nobody has the list any more.
fn look(mut sources: Vec<Named>, shared: &Weak<Mutex<Found>>, own: &NodeAddress) {
    let mut said: Vec<Result<BTreeSet<NodeAddress>, String>> =
        vec![Ok(BTreeSet::new()); sources.len()];
    let mut known: Vec<BTreeSet<NodeAddress>> = vec![BTreeSet::new(); sources.len()];
    while shared.strong_count() > 0 {
        for (at, (name, source)) in sources.iter_mut().enumerate() {
            let now = source.look().and_then(|words| addresses(&words, own));
            if let Ok(addresses) = &now {
                known[at].clone_from(addresses);
            }
            if now != said[at] {
                match &now {
                    Ok(addresses) => tracing::info!("discovery: {name} found {}", shown(addresses)),
                    Err(why) => tracing::warn!("discovery failed: {name}: {why}"),
                }
                said[at] = now;
            }
        }
        let Some(found) = shared.upgrade() else {
            return;
        };
        let mut found = found.lock();
        found.addresses = known.iter().flatten().cloned().collect();
        let pause = if found.is_calm {
            LOOK_SELDOM
        } else {
            LOOK_EVERY
        };
        drop(found);
        std::thread::sleep(pause);
    }
}

fn shown(addresses: &BTreeSet<NodeAddress>) -> String {
    let shown: Vec<String> = addresses.iter().map(NodeAddress::client).collect();
    if shown.is_empty() {
        "nobody".into()
    } else {
        shown.join(", ")
    }
}

/// Addresses as [`Discover::look`] may write them.
fn addresses(words: &[String], own: &NodeAddress) -> Result<BTreeSet<NodeAddress>, String> {
    if words.len() > ADDRESSES_MAX {
        return Err(format!("too many addresses: {}", words.len()));
    }
    let distance = own.peer_port.wrapping_sub(own.port);
    let read = |(word, number): (&String, usize)| {
        let bracketed = word.strip_prefix('[').and_then(|one| one.strip_suffix(']'));
        let word = bracketed.unwrap_or(word);
        let is_host = word.parse::<IpAddr>().is_ok() || !word.contains(':');
        if is_host && !word.is_empty() && !word.contains(char::is_whitespace) {
            return Ok(NodeAddress {
                host: word.trim_end_matches('.').to_string(),
                ..own.clone()
            });
        }
        // Not quoted: a program may print anything.
        let invalid = |_| format!("address {number} is not host, host:port or host:port@peerport");
        let address: NodeAddress = word.parse().map_err(invalid)?;
        match word.contains('@') {
            true => Ok(address),
            false => Ok(NodeAddress {
                peer_port: address.port.wrapping_add(distance),
                ..address
            }),
        }
    };
    words.iter().zip(1..).map(read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn own() -> NodeAddress {
        "me:7000@7100".parse().unwrap()
    }

    #[test]
    fn what_is_missing_is_as_this_nodes_own() {
        let words = ["a", "10.0.0.1", "fd00::1", "[fd00::2]", "b:8000", "c:1@2"].map(String::from);
        let found = addresses(&words, &own()).unwrap();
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
        for wrong in ["", "a b", "a:b", "a:1:2:x"] {
            assert!(addresses(&[wrong.into()], &own()).is_err(), "{wrong}");
        }
    }

    #[test]
    fn an_error_takes_no_address_away() {
        struct Moody(u32);
        impl Discover for Moody {
            fn look(&mut self) -> Result<Vec<String>, String> {
                self.0 += 1;
                match self.0 {
                    1 => Ok(vec!["a".into()]),
                    _ => Err("not now".into()),
                }
            }
        }
        let word = bring(Box::new(Moody(0)));
        let finder = Finder::start(std::slice::from_ref(&word), &own()).unwrap();
        assert!(Finder::start(&[word], &own()).is_err());
        let begun = std::time::Instant::now();
        while finder.addresses().is_empty() {
            assert!(begun.elapsed() < Duration::from_secs(60));
            std::thread::yield_now();
        }
        std::thread::sleep(LOOK_EVERY + Duration::from_millis(500));
        assert_eq!(finder.addresses().len(), 1);
        for wrong in [
            "dns:",
            "x:y",
            "here",
            "own:7",
            "nats://host",
            "kubernetes:a b",
        ] {
            assert!(Finder::start(&[wrong.into()], &own()).is_err(), "{wrong}");
        }
    }
}
