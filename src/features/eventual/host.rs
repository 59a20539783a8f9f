//! The interface from eventual databases to the core that they run on, and their messages between cores.

use std::cell::RefCell;
use std::rc::Rc;

use futures::channel::oneshot;

use crate::base::metrics::Timing;
use crate::client::{Commands, Request};
use crate::command::session::Session;
use crate::command::{Combine, Listener, Rng, Spec, combine_replies};
use crate::data::keyspace::Change;
use crate::net::resp::{Args, Reply};
use crate::rt::mesh::Outbox;
use crate::shard::Caller;

use super::merging::SyncRequest;
use super::stamp::Stamp;
use super::sync::SyncStatus;

/// The core's services: metrics, notifications, tracking and scatter-gather.
pub trait Host: Listener + Outbox<Message> {
    /// Attributes the following changes to `caller`.
    fn set_caller(&mut self, caller: &Caller);

    /// Reports changes that no command on this node has made.
    fn notify(&mut self, changes: &[Change]);

    /// Counts a command. Returns its duration in microseconds, if it was timed.
    fn record_command(
        &mut self,
        spec: &Spec,
        args: Args<'_>,
        caller: &Caller,
        timing: Timing,
        error: Option<&str>,
    ) -> Option<u64>;

    /// Adds a command of a client of this core to the slow log, if it took long enough.
    fn log_slow(&mut self, request: Request<'_>, us: Option<u64>, session: &Session);

    /// Like [`Host::log_slow`], for a client of another core.
    fn log_slow_remote(&mut self, spec: &Spec, args: Args<'_>, us: Option<u64>, caller: &Caller);

    /// Sends `requests` to their cores and lets `join` combine their responses with this core's (`local`). `to` is the
    /// client id and reply sequence number that the combined reply is for.
    fn scatter(
        &mut self,
        to: (u64, u32),
        join: ResponseJoin,
        local: Option<ReplicaResponse>,
        requests: Vec<(usize, ReplicaRequest)>,
    );

    /// The node's memory use, given the size of this core's eventual databases.
    fn used_bytes(&self, eventual_bytes: impl FnOnce() -> usize) -> u64;
}

/// A message between two cores about the eventual databases.
pub enum Message {
    /// Commands to run on the receiving core's replica.
    Commands(Box<Commands>),
    /// To the Raft core: changes for the other nodes.
    Changed(Box<CoreChanges>),
    /// From the Raft core: the state of the sync between nodes.
    Status(SyncStatus),
}

/// The encoded records of a core's changed keys, and its tombstone and memory status.
pub struct CoreChanges {
    pub(super) records: Vec<u8>,
    /// Tombstones up to this stamp are purged.
    pub(super) purged_up_to: Stamp,
    pub(super) tombstones: usize,
    pub(super) is_memory_full: bool,
}

/// A request to one core's replica.
#[derive(Debug, Clone)]
pub enum ReplicaRequest {
    /// This core's subrequest of a command, in the log's command encoding (`command::mutation`).
    Command(Vec<u8>, Caller),
    /// A request on behalf of the sync with another node.
    Peer(SyncRequest),
}

/// The response to a [`ReplicaRequest`].
#[derive(Debug)]
pub enum ReplicaResponse {
    /// The responding core and its reply.
    Command(usize, Reply<'static>),
    Peer(Vec<u8>),
}

/// Delivers every core's response to the sync task.
type PeerSender = oneshot::Sender<Vec<Vec<u8>>>;

/// How the responses of several cores are combined.
#[derive(Debug, Clone)]
pub enum ResponseJoin {
    Combined(Combine),
    /// `MGET`: the core of each key, in key order.
    ByKey(Vec<usize>),
    Peer(Rc<RefCell<Option<PeerSender>>>),
}

impl ResponseJoin {
    /// Combines the responses into the client's reply. For `Peer`, it passes them to the sync task instead, and returns
    /// null.
    pub fn finish(&self, responses: impl Iterator<Item = ReplicaResponse>) -> Reply<'static> {
        let (mut parts, mut for_peer) = (Vec::new(), Vec::new());
        for response in responses {
            match response {
                ReplicaResponse::Command(core, reply) => parts.push((core, reply)),
                ReplicaResponse::Peer(bytes) => for_peer.push(bytes),
            }
        }
        match self {
            ResponseJoin::Combined(combine) => {
                let parts = parts.into_iter().map(|(_, reply)| reply);
                combine_replies(*combine, parts.collect(), &mut Rng::new(rand::random()))
            }
            ResponseJoin::ByKey(cores) => {
                let next = |core: &usize| match parts
                    .iter_mut()
                    .find(|(responder, _)| responder == core)
                {
                    Some((_, Reply::Array(values))) if !values.is_empty() => values.remove(0),
                    _ => Reply::Null,
                };
                Reply::Array(cores.iter().map(next).collect())
            }
            ResponseJoin::Peer(sender) => {
                if let Some(sender) = sender.take() {
                    // The other node may have timed out.
                    let _ = sender.send(for_peer);
                }
                Reply::Null
            }
        }
    }
}
