//! quorate: a Redis-protocol server in which an acknowledged write is on a quorum's disks and a
//! read is never stale unless asked.
//!
//! # Embedding
//! [`Node`] runs the engine inside an application: alone or as a member of a cluster whose other
//! members are applications like it, or servers. Commands go in by [`Node::execute`] and
//! [`Session::execute`], from any thread and any executor. They return a [`Call`], which is a future;
//! [`Call::wait`] blocks for it. With [`Builder::port`] the node takes Redis clients besides.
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
//! What was written is there again when a node starts on the same directory.
//!
//! ## Three nodes
//! Each starts with the same list. Reads and writes work through every one.
//!
//! ```
//! use quorate::{Consistency, Durability, Node};
//!
//! # fn free() -> Vec<String> {
//! #     // Below the ports of outgoing connections: none of those takes one before its node does.
//! #     let is_free = |port: &u16| std::net::TcpListener::bind(("127.0.0.1", *port)).is_ok();
//! #     let from = 30_000 + std::process::id() as u16 % 250 * 10;
//! #     let free: Vec<_> = (from..).filter(is_free).take(6).collect();
//! #     free.chunks(2).map(|each| format!("127.0.0.1:{}@{}", each[0], each[1])).collect()
//! # }
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let folder = tempfile::tempdir()?;
//! # let folder = folder.path();
//! // Three members, here in one process: `["10.0.0.1:7001", "10.0.0.2:7001", "10.0.0.3:7001"]`, say.
//! let addresses: Vec<String> = free();
//! let start = |number: usize| {
//!     Node::builder()
//!         .dir(folder.join(number.to_string()))
//!         .address(&addresses[number])
//!         .peers(&addresses)
//!         .secret("what strangers do not know")
//!         .start()
//! };
//! let nodes = [start(0)?, start(1)?, start(2)?];
//! for node in &nodes {
//!     node.ready().wait()?;
//! }
//!
//! // Written through one, on the disks of a quorum; seen through another, never stale.
//! nodes[0].execute(["SET", "greeting", "hello"]).wait()?;
//! let reply = nodes[1].execute(["GET", "greeting"]).at(Consistency::Linearizable).wait()?;
//! assert_eq!(reply.as_str(), Some("hello"));
//!
//! // One stops, be it the leader: the others go on. A write that may be done twice is tried until
//! // it is certain to have been done.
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
//! ## Levels
//! A read says how fresh it must be ([`Consistency`]), and a write how safe ([`Durability`]): for a node, a session,
//! or a call. Unless told otherwise, a read is never stale, and a write is on a quorum's disks.
//!
//! ```
//! use quorate::{Consistency, Durability, Node};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let folder = tempfile::tempdir()?;
//! # let folder = folder.path();
//! let node = Node::builder().dir(folder).consistency(Consistency::Leader).start()?;
//! // A count of visits may lose some with the machines; nobody waits for a disk.
//! let visits = node.session().with(Durability::Low);
//! visits.execute(["INCR", "visits"]).wait()?;
//! // What this node knows, at once, whatever the others do.
//! let seen = node.execute(["GET", "visits"]).at(Consistency::Stale).wait()?;
//! // An order is on the disk of every voter before anybody hears of it.
//! node.execute(["RPUSH", "orders", "7"]).with(Durability::All).wait()?;
//! # assert_eq!(seen.as_str(), Some("1"));
//! # node.stop().wait()?;
//! # Ok(())
//! # }
//! ```
//!
//! ## Errors
//! [`Error`] says what has become of a call, which is what decides whether to make it again.
//!
//! ```
//! use quorate::{Error, Node, Reply};
//!
//! /// Adds one, and never two.
//! fn count(node: &Node, key: &str) -> Result<Reply, Error> {
//!     loop {
//!         match node.execute(["INCR", key]).wait() {
//!             // Nothing was done: no leader just now, say.
//!             Err(Error::Unavailable(_)) => continue,
//!             // The command's own error, a node that has stopped, or `Uncertain`: it may have been done.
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
//! ## More than commands
//! Each of these begins with an example:
//! 1. [`Command`]: your own commands, one step on every node.
//! 2. [`State`]: your own types for them to work on.
//! 3. [`Map`]: a map of your own types that all nodes have in common.
//! 4. [`Changes`]: what happens to which key, to go on from after a restart.
//! 5. [`Watch`]: who leads, who is a member, who connects, and a tick on the leader.
//!
//! With the feature `redis`, a [`Session`] is a connection of the `redis` crate, with its typed commands, pipelines
//! and scripts.
//!
//! # Internals
//! Only what this page lists is API. The hidden modules serve the binary, the tests and the benchmarks;
//! `ARCHITECTURE.md` describes them.

#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod address;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod clock;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod compat;
mod disk;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod error;
mod escape;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod glob;
mod http_client;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod layout;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod limits;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod slot;
mod sync;
mod version;

#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod acl;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod config;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod database;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod legacy;
mod merge;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod metrics;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod resp;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod rt;

#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod changes;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod log;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod lua;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod session;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod tls;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod value;

#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod catalog;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod checkpoint;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod discovery;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod keyspace;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod rdb;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod resp_client;

#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod backup_store;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod command;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod raft;

#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod client;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod eventual;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod psync;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod pubsub;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod shard;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod tracking;

#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod node;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod replicaof;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod server;

mod assembly;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod embed;
mod inprocess;

#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod http;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod tools;

#[doc(inline)]
pub use self::{
    acl::Users,
    address::NodeAddress,
    changes::{Change, ChangeSet, Gone},
    config::{Consistency, Durability},
    discovery::Discover,
    embed::{
        Builder, Call, Calls, Changes, Command, Ending, Error, Event, Map, Node, Ready, Replica,
        Reply, Session, State, Watch, map,
    },
    error::Fatal,
    node::{ClusterCounters, ClusterView, DigestView, Indexes, MemberView},
    raft::{PeerConnection, Role},
};
