//! Describing a node, and starting it.

use std::fmt;
use std::path::Path;

use crossbeam::channel::bounded;

use crate::address::NodeAddress;
use crate::assembly::Parts;
use crate::assembly::placement;
use crate::config::{Config, Consistency, Durability};
use crate::discovery::{self, Discover};
use crate::error::{Fatal, advice};
use crate::server::Listening;

use super::node::{Node, start};

/// What a node is to be. From [`Node::builder`].
#[derive(Clone, Default)]
pub struct Builder {
    address: Option<String>,
    /// Settings by their names in the configuration file; the last one of a name counts.
    settings: Vec<(String, String)>,
    /// What cannot be a setting.
    error: Option<String>,
}

impl Builder {
    /// Where its data lies; `./quorate-data` unless given. One node at a time has a directory. A
    /// node that finds its data there comes back as the member that it was.
    pub fn dir(mut self, dir: impl AsRef<Path>) -> Builder {
        match dir.as_ref().to_str() {
            Some(text) => self.setting("dir", text),
            None => {
                self.error = Some(format!("dir {:?} is not UTF-8", dir.as_ref()));
                self
            }
        }
    }

    /// The name that the cluster knows it by, `host:port` or `host:port@peerport`. It listens for the
    /// other nodes at the peer port of that host, `port + 10000` where none is given, and for clients
    /// where [`port`](Builder::port) says so. Without an address it stays alone.
    pub fn address(mut self, address: impl Into<String>) -> Builder {
        self.address = Some(address.into());
        self
    }

    /// Opens a port for Redis clients, who see the same data as the application: at the host of
    /// [`address`](Builder::address), whose port this should be, since the other nodes send clients
    /// there; without an address at this machine's loopback. The settings `bind`,
    /// `maxclients` and those beside them count as in a server, also that clients of other machines
    /// are refused unless `protected-mode` is `no`. `SHUTDOWN` ends the node and not the application.
    pub fn port(self, port: u16) -> Builder {
        self.setting("port", &port.to_string())
    }

    /// Begins a cluster with these nodes, itself among them, by their addresses: the same list on
    /// each. Not looked at once it has data.
    pub fn peers<I>(self, peers: I) -> Builder
    where
        I: IntoIterator<Item: AsRef<str>>,
    {
        self.setting("cluster-peers", &joined(peers))
    }

    /// How many of the [`peers`](Builder::peers) have to be there for the cluster to begin; all of
    /// them unless given.
    pub fn expect(self, count: usize) -> Builder {
        self.setting("expect", &count.to_string())
    }

    /// Joins the cluster that these nodes belong to, one of which has to answer. Not looked at once
    /// it has data.
    pub fn join<I>(self, members: I) -> Builder
    where
        I: IntoIterator<Item: AsRef<str>>,
    {
        self.setting("join", &joined(members))
    }

    /// Begins a cluster with the nodes that `source` finds, or joins theirs, once
    /// [`expect`](Builder::expect) of them are there. The setting `discover` names sources that need no code.
    /// It counts for the next start of a node so described.
    pub fn discover(self, source: impl Discover + 'static) -> Builder {
        let word = discovery::register(Box::new(source));
        self.setting("discover", &word)
    }

    /// Threads that it runs on, each with a part of the keys; 1 unless given. From three on, the
    /// first is Raft's own. Each is pinned only where the setting `core-list` names CPUs.
    pub fn cores(self, cores: usize) -> Builder {
        self.setting("cores", &cores.to_string())
    }

    /// When writes are answered, unless a session or a call says otherwise; `High` unless given.
    pub fn durability(self, level: Durability) -> Builder {
        self.setting("durability", level.name())
    }

    /// How fresh reads are, unless a session or a call says otherwise; `Linearizable` unless given.
    pub fn consistency(self, level: Consistency) -> Builder {
        self.setting("consistency", &level.to_string())
    }

    /// What the nodes of the cluster have in common and strangers have not. Without it, or TLS, no node
    /// of another machine is taken.
    pub fn secret(self, secret: &str) -> Builder {
        self.setting("cluster-secret", secret)
    }

    /// Any setting of the configuration file, its value as `CONFIG SET` takes it. `peer-port`, `bind`
    /// and `announce-address` follow from [`address`](Builder::address) unless given.
    pub fn setting(mut self, name: &str, value: &str) -> Builder {
        self.settings.push((name.into(), value.into()));
        self
    }

    /// Starts the node, and waits until its cores run: its log is open, and it listens for its
    /// peers. Calls may be made at once; see [`Node::ready`] for when they are answered soon.
    ///
    /// It starts threads of its own and nothing else: no signal handlers, no subscriber for
    /// `tracing`, to which it logs.
    ///
    /// # Errors
    /// [`Fatal`] with what to change: a setting that is wrong, a directory that is in use, damaged
    /// or not writable, a peer port that is taken, an `io-backend` that the kernel refuses. Nothing runs then.
    pub fn start(self) -> Result<Node, Fatal> {
        let config = self.config()?;
        let (layout, cpus) = placement::of_embedded(&config);
        for notice in config.notices() {
            tracing::warn!("{notice}");
        }
        let node = supervise(Parts {
            listening: Listening::of(&config)?,
            config,
            layout,
            cpus,
            service: None,
        })?;
        node.wait_started()?;
        Ok(node)
    }

    fn config(self) -> Result<Config, Fatal> {
        if let Some(error) = self.error {
            return Err(Fatal::Setup(error));
        }
        // No port for clients unless one is given.
        let mut pairs = vec![("port", "0".to_string())];
        match self.address {
            Some(text) => {
                let address: NodeAddress = text.parse().map_err(Fatal::Setup)?;
                pairs.extend([
                    ("peer-port", address.peer_port.to_string()),
                    ("announce-address", address.to_string()),
                    ("bind", address.host),
                ]);
            }
            None => {
                let members = ["cluster-peers", "join", "discover"];
                let needs_address = |(name, _): &(String, String)| members.contains(&&name[..]);
                if self.settings.iter().any(needs_address) {
                    let text = "a member of a cluster needs an address: Builder::address";
                    return Err(Fatal::Setup(text.into()));
                }
            }
        }
        if self.settings.iter().any(|(name, _)| name == "http-port") {
            let text = "http-port is not supported in an embedded node: start http::Server beside the node";
            return Err(Fatal::Setup(text.into()));
        }
        let given = self.settings.iter();
        pairs.extend(given.map(|(name, value)| (name.as_str(), value.clone())));
        let pairs: Vec<(String, String)> = pairs
            .into_iter()
            .map(|(name, value)| (name.to_string(), value))
            .collect();
        Config::from_pairs(&pairs)
    }
}

impl fmt::Debug for Builder {
    /// Without the values: one of them may be a secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&str> = self.settings.iter().map(|(name, _)| &name[..]).collect();
        f.debug_struct("Builder")
            .field("address", &self.address)
            .field("settings", &names)
            .finish()
    }
}

fn joined<I>(addresses: I) -> String
where
    I: IntoIterator<Item: AsRef<str>>,
{
    let mut text = String::new();
    for address in addresses {
        text.push_str(address.as_ref());
        text.push(' ');
    }
    text
}

/// Starts the node on a thread that sees to its end.
fn supervise(parts: Parts) -> Result<Node, Fatal> {
    let (started, outcome) = bounded(1);
    let supervisor = move || match start(parts) {
        Ok((node, running)) => {
            // The builder waits for it.
            drop(started.send(Ok(node)));
            if let Err(reason) = running.wait() {
                tracing::error!("node failed: {reason}");
            }
        }
        Err(error) => drop(started.send(Err(error))),
    };
    std::thread::Builder::new()
        .name("node".into())
        .spawn(supervisor)
        .map_err(|error| Fatal::Setup(format!("cannot start: {error}{}", advice(&error))))?;
    let died = || Fatal::Setup("the node's startup thread panicked".into());
    outcome.recv().map_err(|_| died())?
}
