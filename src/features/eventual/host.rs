//! The interface between the eventually consistent databases and the core (thread) that they run on, and the messages
//! that cores exchange about these databases. Each core has a *replica*: its local copy of the keys in its slots.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use futures::channel::oneshot;

use crate::base::metrics::Timing;
use crate::client::{DirectCommands, Request};
use crate::command::session::Session;
use crate::command::{Combine, Listener, Rng, Spec, combine_replies};
use crate::data::keyspace::Change;
use crate::net::resp::{Args, CommandCost, Reply};
use crate::rt::mesh::Outbox;
use crate::shard::Caller;

use super::merging::SyncRequest;
use super::order::Ticket;
use super::sync::{CoreChanges, SyncStatus};

/// The services that a core provides to its replica: metrics, keyspace notifications, client-side caching invalidation,
/// and scatter-gather requests to other cores.
pub trait Host: Listener + Outbox<Message> {
    /// Sets the client to which subsequent key changes are attributed.
    fn set_caller(&mut self, caller: &Caller);

    /// Reports key changes that no local command made: those from expiry, eviction or merging a peer's records.
    fn notify_changes(&mut self, changes: &[Change]);

    /// Records a command in the command statistics. Returns its duration in nanoseconds, if it was timed.
    fn record_command(
        &mut self,
        spec: &Spec,
        args: Args<'_>,
        caller: &Caller,
        timing: Timing,
        error: Option<&str>,
    ) -> Option<u64>;

    /// Reports a command's cost to the command logs and `HOTKEYS`. The client is connected to this core.
    fn record_cost(&mut self, request: Request<'_>, cost: CommandCost, session: &Session);

    /// Like [`Host::record_cost`], for a client that is connected to another core.
    fn record_remote_cost(
        &mut self,
        spec: &Spec,
        args: Args<'_>,
        cost: CommandCost,
        caller: &Caller,
    );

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
    Commands(Box<DirectCommands>),
    /// Sent to the core that runs Raft: changed keys to push to the other nodes.
    ChangedKeys(Box<CoreChanges>),
    /// Sent by the core that runs Raft: the status of the synchronization between nodes.
    SyncStatus(SyncStatus),
}

/// A request to one core's replica.
#[derive(Debug, Clone)]
pub enum ReplicaRequest {
    /// Asks for the reply to the receiving core's part of a multi-shard command (`order.rs`).
    Command(Ticket),
    /// A request from the task that synchronizes this node with other nodes.
    PeerSync(SyncRequest),
}

/// The response to a [`ReplicaRequest`].
#[derive(Debug)]
pub enum ReplicaResponse {
    /// The index of the responding core, and its reply to its part.
    Command(usize, Reply<'static>),
    /// The encoded key summaries or records for the synchronization task.
    PeerSync(Vec<u8>),
}

/// Passes the responses of all cores to the task that synchronizes this node with other nodes.
type SyncResponseSender = oneshot::Sender<Vec<Vec<u8>>>;

/// How the responses of several cores are combined.
#[derive(Debug, Clone)]
pub enum ResponseJoin {
    /// Combine the replies by the given rule, such as summing them.
    Combined(Combine),
    /// For `MGET`: put the values back in the order of the requested keys. Holds the core that owns each key.
    ByKey(Vec<usize>),
    /// Reply nothing.
    Silent,
    /// Pass the responses on to the synchronization task.
    PeerSync(Rc<RefCell<Option<SyncResponseSender>>>),
}

impl ResponseJoin {
    /// Combines the responses into the client's reply. For `PeerSync`, it passes them to the synchronization task
    /// instead, and returns a null reply.
    pub fn finish(&self, responses: impl Iterator<Item = ReplicaResponse>) -> Reply<'static> {
        let (mut replies, mut for_peer) = (Vec::new(), Vec::new());
        for response in responses {
            match response {
                ReplicaResponse::Command(core, reply) => replies.push((core, reply)),
                ReplicaResponse::PeerSync(bytes) => for_peer.push(bytes),
            }
        }
        match self {
            ResponseJoin::Combined(combine) => {
                let replies = replies.into_iter().map(|(_, reply)| reply);
                combine_replies(*combine, replies.collect(), &mut Rng::new(rand::random()))
            }
            ResponseJoin::ByKey(cores) => {
                let mut values_by_core = BTreeMap::new();
                for (core, reply) in replies {
                    match reply {
                        Reply::Array(values) => values_by_core.insert(core, values.into_iter()),
                        error => return error,
                    };
                }
                let next = |core: &usize| values_by_core.get_mut(core).and_then(Iterator::next);
                let values = cores.iter().map(next);
                Reply::Array(values.map(|value| value.unwrap_or(Reply::Null)).collect())
            }
            ResponseJoin::Silent => Reply::Raw(Vec::new().into()),
            ResponseJoin::PeerSync(sender) => {
                if let Some(sender) = sender.take() {
                    // The other node may have timed out.
                    let _ = sender.send(for_peer);
                }
                Reply::Null
            }
        }
    }
}
