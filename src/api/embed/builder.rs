//! Configures and starts an embedded node.

use std::fmt;
use std::path::Path;

use crossbeam::channel::bounded;
use futures::channel::oneshot;

use crate::base::address::NodeAddress;
use crate::base::config::{Config, Consistency, Durability};
use crate::base::error::{Fatal, os_error_hint};
use crate::net::discovery::{self, Discover};
use crate::rt;
use crate::server::assembly::Parts;
use crate::server::assembly::placement;
use crate::server::socket::Listening;

use super::directory::BusyDirectory;
use super::node::{Node, start};

/// Starts a service for a node that has just started.
pub(in crate::api) type StartService = Box<dyn FnOnce(Node) -> Result<(), Fatal>>;

/// Binds the HTTP listeners, if the configuration has any.
type BindHttp = fn(&Config) -> Result<Option<StartService>, Fatal>;

/// The configuration of an embedded node. Created by [`Node::builder`].
#[derive(Clone, Default)]
pub struct Builder {
    address: Option<String>,
    /// The names and values of configuration directives. The last value for a name wins.
    settings: Vec<(String, String)>,
    /// The error message for an invalid argument to a builder method. `start` returns it.
    error: Option<String>,
    /// Set by the `http` module, which is built on this one.
    bind_http: Option<BindHttp>,
}

impl Builder {
    /// Sets the data directory. The default is `./quorate-data`. Only one node at a time can use a directory. A node
    /// that finds existing data there restarts as the same cluster member.
    pub fn dir(mut self, dir: impl AsRef<Path>) -> Builder {
        match dir.as_ref().to_str() {
            Some(text) => self.setting("dir", text),
            None => {
                self.error = Some(format!("dir {:?} is not UTF-8", dir.as_ref()));
                self
            }
        }
    }

    /// Sets the node's address in the cluster, `host:port` or `host:port@peerport`. The node listens for peers on that
    /// host at the peer port, by default `port + 10000`. It listens for clients only if [`port`](Builder::port) is set.
    /// Without an address the node is standalone.
    pub fn address(mut self, address: impl Into<String>) -> Builder {
        self.address = Some(address.into());
        self
    }

    /// Opens a port for Redis clients, which see the same data as the application. It binds to the host of
    /// [`address`](Builder::address), or to loopback without one. Use the same port as in the address, because other
    /// nodes redirect clients there.
    ///
    /// `bind`, `maxclients` and related settings apply as in a server, and so does `protected-mode`, which rejects
    /// remote clients by default. `SHUTDOWN` stops the node, not the application.
    pub fn port(self, port: u16) -> Builder {
        self.setting("port", &port.to_string())
    }

    /// Bootstraps a cluster from the nodes at these addresses, including this one. Give every node the same list.
    /// Ignored once the node has data.
    pub fn peers<I>(self, peers: I) -> Builder
    where
        I: IntoIterator<Item: AsRef<str>>,
    {
        self.setting("cluster-peers", &space_separated_addresses(peers))
    }

    /// Sets how many of the [`peers`](Builder::peers) must be reachable to bootstrap the cluster. The default is all of
    /// them.
    pub fn expect(self, count: usize) -> Builder {
        self.setting("expect", &count.to_string())
    }

    /// Joins the existing cluster that the nodes at these addresses belong to. At least one of them must respond.
    /// Ignored once the node has data.
    ///
    /// A lone node with a [`secret`](Builder::secret) takes no other member until its settings name a cluster. Restart
    /// it with `join` and the addresses of all members, its own included.
    pub fn join<I>(self, members: I) -> Builder
    where
        I: IntoIterator<Item: AsRef<str>>,
    {
        self.setting("join", &space_separated_addresses(members))
    }

    /// Bootstraps a cluster with the nodes that `source` finds, once it has found the number set with
    /// [`expect`](Builder::expect). If they already form a cluster, joins it. For the built-in sources, use the
    /// `discover` setting instead. `source` is consumed by the first node that starts from this builder or a clone.
    pub fn discover(self, source: impl Discover + 'static) -> Builder {
        let word = discovery::register(Box::new(source));
        self.setting("discover", &word)
    }

    /// Sets the number of event-loop threads, each of which owns a shard of the keys. The default is 1. With three or
    /// more, the first is dedicated to Raft instead. Threads are pinned to CPUs only if `core-list` is set.
    pub fn cores(self, cores: usize) -> Builder {
        self.setting("cores", &cores.to_string())
    }

    /// Sets the durability level of writes, which a session or a single command can override. The default is `High`.
    pub fn durability(self, level: Durability) -> Builder {
        self.setting("durability", level.name())
    }

    /// Sets the consistency level of reads, which a session or a single command can override. The default is
    /// `Linearizable`.
    pub fn consistency(self, level: Consistency) -> Builder {
        self.setting("consistency", &level.to_string())
    }

    /// Sets the shared secret that authenticates the cluster's nodes. Without a secret or TLS, peers on other machines
    /// are rejected.
    pub fn secret(self, secret: &str) -> Builder {
        self.setting("cluster-secret", secret)
    }

    /// Sets any configuration directive, with its value in `CONFIG SET` syntax. By default, `peer-port`, `bind` and
    /// `announce-address` are derived from [`address`](Builder::address).
    pub fn setting(mut self, name: &str, value: &str) -> Builder {
        self.settings.push((name.into(), value.into()));
        self
    }

    pub(in crate::api) fn with_http(mut self, bind: BindHttp) -> Builder {
        self.bind_http = Some(bind);
        self
    }

    /// Starts the node, and waits until its event-loop threads are running, its Raft log is open and it listens for
    /// peers. Commands can be sent immediately, but may wait until the node is [ready](Node::ready).
    ///
    /// If a node of this process is stopping in the same directory, this first waits for its end.
    ///
    /// The node only spawns threads and installs no signal handlers. It logs to `tracing`, but installs no subscriber.
    ///
    /// # Errors
    /// Returns [`Fatal`] if a setting is invalid, the directory is in use, corrupt or not writable, the peer port is
    /// taken, or the kernel does not support or allow the configured `io-backend`. Nothing is left running.
    pub fn start(self) -> Result<Node, Fatal> {
        self.start_then(|result| result)
    }

    /// Like [`Builder::start`], without blocking the thread. It works on any executor.
    ///
    /// # Errors
    /// The same as for [`Builder::start`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the node stops as soon as it has started.
    pub async fn start_async(self) -> Result<Node, Fatal> {
        let (sender, outcome) = oneshot::channel();
        let start = move || self.start_then(|result| drop(sender.send(result)));
        rt::spawn_thread("node-start", start).map_err(spawn_error)?;
        outcome.await.map_err(|_| startup_panic_error())?
    }

    /// Starts the node and passes it to `deliver`. If that drops it, no other node starts in its directory in between.
    fn start_then<R>(self, deliver: impl FnOnce(Result<Node, Fatal>) -> R) -> R {
        let bind_http = self.bind_http;
        match self.into_config() {
            Ok(config) => {
                let _busy = BusyDirectory::for_start(config.dir());
                deliver(Builder::start_configured(config, bind_http))
            }
            Err(error) => deliver(Err(error)),
        }
    }

    fn start_configured(config: Config, bind_http: Option<BindHttp>) -> Result<Node, Fatal> {
        let start_http = bind_http.map_or(Ok(None), |bind| bind(&config))?;
        let (layout, cpus) = placement::of_embedded(&config);
        for notice in config.notices() {
            tracing::warn!("{notice}");
        }
        let node = start_supervised(Parts {
            listening: Listening::of(&config)?,
            config,
            layout,
            cpus,
            service: None,
        })?;
        node.wait_started()?;
        if let Some(Err(error)) = start_http.map(|start| start(node.without_ownership())) {
            // The first error is the one to report.
            let _ = node.stop().wait();
            return Err(error);
        }
        Ok(node)
    }

    fn into_config(self) -> Result<Config, Fatal> {
        if let Some(error) = self.error {
            return Err(Fatal::Setup(error));
        }
        // Port 0 disables the client listener, unless a later setting overrides it.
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
        if self.bind_http.is_none() && self.settings.iter().any(|(name, _)| name == "http-port") {
            let text = "an embedded node gets its http-port from Builder::http_port";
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
    /// Omits the values of the settings, which may be secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&str> = self.settings.iter().map(|(name, _)| &name[..]).collect();
        f.debug_struct("Builder")
            .field("address", &self.address)
            .field("settings", &names)
            .finish()
    }
}

fn space_separated_addresses<I>(addresses: I) -> String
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

/// Starts the node on a supervisor thread, which waits for the node to exit, and logs the error if it has failed.
fn start_supervised(parts: Parts) -> Result<Node, Fatal> {
    let (started, outcome) = bounded(1);
    let supervisor = move || match start(parts) {
        Ok((node, running)) => {
            // The send cannot fail: the builder is waiting.
            drop(started.send(Ok(node)));
            if let Err(reason) = running.wait() {
                tracing::error!("node failed: {reason}");
            }
        }
        Err(error) => drop(started.send(Err(error))),
    };
    rt::spawn_thread("node", supervisor).map_err(spawn_error)?;
    outcome.recv().map_err(|_| startup_panic_error())?
}

fn spawn_error(error: std::io::Error) -> Fatal {
    Fatal::Setup(format!("cannot start: {error}{}", os_error_hint(&error)))
}

fn startup_panic_error() -> Fatal {
    Fatal::Setup("the node's startup thread panicked".into())
}
