//! quorate: a Redis-protocol server on Raft. By default, an acknowledged write is on a quorum's disks and a read is
//! never stale.
//!
//! # Embedding
//! [`Node`] runs the engine inside an application, standalone or in a cluster with other embedded nodes and servers.
//! [`Node::execute`] and [`Session::execute`] send commands from any thread or executor. They return a [`Call`]: await
//! it, or block with [`Call::wait`]. With [`Builder::port`], the node also serves Redis clients.
//!
//! ## One node
//! ```
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let folder = tempfile::tempdir()?;
//! # let folder = folder.path();
//! let node = quorate::Node::builder().dir(folder).start()?;
//! node.execute(["SET", "greeting", "hello"]).wait()?;
//! assert_eq!(node.execute(["GET", "greeting"]).wait()?.as_str(), Some("hello"));
//! node.stop().wait()?;
//! # Ok(())
//! # }
//! ```
//! The data persists: a node that starts on the same directory recovers it.
//!
//! ## Three nodes
//! Each node starts with the same peer list. Any node accepts reads and writes.
//!
//! ```
//! use quorate::{Consistency, Durability, Node};
//!
//! # fn free() -> Vec<String> {
//! #     // Below the ephemeral range, so that no outgoing connection takes a port first.
//! #     let is_free = |port: &u16| std::net::TcpListener::bind(("127.0.0.1", *port)).is_ok();
//! #     let from = 30_000 + std::process::id() as u16 % 250 * 10;
//! #     let free: Vec<_> = (from..).filter(is_free).take(6).collect();
//! #     free.chunks(2).map(|each| format!("127.0.0.1:{}@{}", each[0], each[1])).collect()
//! # }
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let folder = tempfile::tempdir()?;
//! # let folder = folder.path();
//! // Three members in one process. In production: `["10.0.0.1:7001", "10.0.0.2:7001", "10.0.0.3:7001"]`.
//! let addresses: Vec<String> = free();
//! let start = |number: usize| {
//!     Node::builder()
//!         .dir(folder.join(number.to_string()))
//!         .address(&addresses[number])
//!         .peers(&addresses)
//!         .secret("a long random secret")
//!         .start()
//! };
//! let nodes = [start(0)?, start(1)?, start(2)?];
//! for node in &nodes {
//!     node.ready().wait()?;
//! }
//!
//! // A durable write through one node is visible to a linearizable read through another.
//! nodes[0].execute(["SET", "greeting", "hello"]).wait()?;
//! let reply = nodes[1].execute(["GET", "greeting"]).at(Consistency::Linearizable).wait()?;
//! assert_eq!(reply.as_str(), Some("hello"));
//!
//! // The cluster survives the loss of any one node, even the leader. An idempotent write can be
//! // retried until it succeeds.
//! nodes[0].stop().wait()?;
//! let write = || nodes[1].execute(["SET", "greeting", "still here"]).with(Durability::High);
//! while let Err(error) = write().wait() {
//!     eprintln!("not yet: {error}");
//! }
//! let reply = nodes[2].execute(["GET", "greeting"]).wait()?;
//! assert_eq!(reply.as_str(), Some("still here"));
//! # for node in &nodes { node.stop(); }
//! # for node in &nodes { node.ended().wait()?; }
//! # Ok(())
//! # }
//! ```
//!
//! ## Consistency and durability levels
//! Reads have a [`Consistency`] level and writes a [`Durability`] level, set per node, session or call. By default, a
//! read is never stale, and a write is on a quorum's disks.
//!
//! ```
//! use quorate::{Consistency, Durability, Node};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let folder = tempfile::tempdir()?;
//! # let folder = folder.path();
//! let node = Node::builder().dir(folder).consistency(Consistency::Leader).start()?;
//! // No fsync: recent increments may be lost if the machines crash.
//! let visits = node.session().with(Durability::Low);
//! visits.execute(["INCR", "visits"]).wait()?;
//! // A local read that does not contact other nodes.
//! let seen = node.execute(["GET", "visits"]).at(Consistency::Stale).wait()?;
//! // Acknowledged only once it is on every voter's disk.
//! node.execute(["RPUSH", "orders", "7"]).with(Durability::All).wait()?;
//! # assert_eq!(seen.as_str(), Some("1"));
//! # node.stop().wait()?;
//! # Ok(())
//! # }
//! ```
//!
//! ## Errors
//! [`Error`] reports whether a call was executed, which determines whether a retry is safe.
//!
//! ```
//! use quorate::{Error, Node, Reply};
//!
//! /// Increments `key` at most once.
//! fn count(node: &Node, key: &str) -> Result<Reply, Error> {
//!     loop {
//!         match node.execute(["INCR", key]).wait() {
//!             // Not executed, for example during an election: retry.
//!             Err(Error::Unavailable(_)) => continue,
//!             // Do not retry a command error, a stopped node, or `Uncertain`, which may have been applied.
//!             result => return result,
//!         }
//!     }
//! }
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let folder = tempfile::tempdir()?;
//! let node = Node::builder().dir(folder.path()).start()?;
//! assert_eq!(count(&node, "a")?, Reply::Int(1));
//! node.execute(["SET", "b", "text"]).wait()?;
//! assert!(matches!(count(&node, "b"), Err(Error::Command(why)) if why.contains("not an integer")));
//! node.stop().wait()?;
//! assert!(matches!(count(&node, "a"), Err(Error::Stopped(_))));
//! # Ok(())
//! # }
//! ```
//!
//! ## Custom commands, maps and events
//! The documentation of each type has an example:
//! 1. [`Command`]: custom commands, applied atomically on every node.
//! 2. [`State`]: custom value types for those commands.
//! 3. [`Map`]: a typed, replicated map.
//! 4. [`Changes`]: a feed of key changes that can be resumed after a restart.
//! 5. [`Watch`]: leadership, membership and connection events, and a timer that fires on the leader.
//! 6. [`Subscription`]: Pub/Sub messages.
//! 7. [`Call::decode`]: replies as Rust types.
//!
//! With the feature `redis`, a [`Session`] implements the `redis` crate's connection traits, so that crate's typed
//! commands, pipelines and scripts work on it. An application can turn off the default features: `tools` builds the
//! program `quorate`, and `s3` lets `backup-dir` and `archive-dir` name a bucket.
//!
//! # Internals
//! Only the items that this page lists are public API. The hidden modules exist for the binary, the tests and the
//! benchmarks; `ARCHITECTURE.md` describes them.

// The simulator does not use `api`, `server` or `tools`, so its build omits them to save compile time.
#![cfg_attr(feature = "sim", allow(dead_code, unused_imports))]
// Some items of the lower layers serve only the tools or S3.
#![cfg_attr(
    not(all(feature = "s3", feature = "tools")),
    allow(dead_code, unused_imports)
)]

#[cfg(not(feature = "sim"))]
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod api;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod base;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod catalog;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod client;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod command;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod data;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod features;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod net;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod node;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod psync;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod raft;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod rt;
#[cfg(not(feature = "sim"))]
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod server;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod shard;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod storage;
#[cfg(all(feature = "tools", not(feature = "sim")))]
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod tools;

/// Runs the examples of the guide as documentation tests.
#[cfg(doctest)]
#[doc = include_str!("../docs/embedding.md")]
struct EmbeddingGuide;

// Module paths that applications rely on, kept for compatibility. Code in this crate uses the full paths.
#[cfg(not(feature = "sim"))]
#[doc(hidden)]
pub use self::{
    api::{embed, http},
    base::{address, config, error},
    data::acl,
    features::changes,
    net::discovery,
};

#[cfg(not(feature = "sim"))]
#[doc(inline)]
pub use self::{
    acl::Users,
    address::NodeAddress,
    changes::{Change, ChangeSet, Gone},
    config::{Consistency, Durability},
    discovery::Discover,
    embed::{
        Builder, Call, Calls, Changes, Command, Ending, Error, Event, Map, Message, Node, Pending,
        Ready, Replica, Reply, Session, State, Subscription, ToArg, Watch, map,
    },
    error::Fatal,
    node::{ClusterCounters, ClusterView, DigestView, Indexes, MemberView},
    raft::{PeerConnection, Role},
};
