//! What cores tell each other. A message carries a batch.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use crate::acl::User;
use crate::catalog::Catalog;
use crate::client::{Commands, Wait};
use crate::error::Unavailable;
use crate::eventual;
use crate::keyspace::Victims;
use crate::metrics::SlowEntry;
use crate::node::cluster::digests::DigestSample;
use crate::node::groups::{Forwarded, Routes};
use crate::node::order::proxy::ProxyReplies;
use crate::node::order::sequencer::Outgoing;
use crate::node::order::submission::Submission;
use crate::node::raft_status::NodeStatus;
use crate::psync;
use crate::pubsub;
use crate::rt::mesh::{Mesh, Outbox};
use crate::shard::{BatchOrigin, Caller, Delivery, Forward, ShardMessage, UnblockReason, WaiterId};
use crate::tracking;

use super::scatter_gather::{CoreRequest, CoreResponse};

/// A message between two cores of a node.
pub enum Message {
    /// Reads for the receiver's shard.
    Reads(Box<Commands>),
    /// Replies for the receiver's connections.
    Replies(Box<Replies>),
    /// A turn's batch, for the Raft core.
    Submit(Box<Submission>),
    /// The next delivery, for the receiver's shard.
    Deliver(Arc<Delivery>),
    /// A batch of the receiver's that was refused.
    Refused(Arc<BatchOrigin>, Unavailable),
    /// The replies to a batch of the receiver's may leave, or it is not known whether every voter
    /// has it.
    Released(Arc<BatchOrigin>, bool),
    /// A batch of the receiver's was answered by another node.
    RepliesFromLeader(Arc<BatchOrigin>, Arc<ProxyReplies>),
    /// To the Raft core: a reply to a client of another node.
    Proxied(Caller, Vec<u8>),
    /// The sender's shard has captured its part of the checkpoint, or could not.
    Captured(Result<(), String>),
    /// To the Raft core: the sender's shard has taken its part of a digest, in so many
    /// microseconds.
    Digested(DigestSample, u64),
    /// From the Raft core: all that the log held before this start has been delivered.
    Replayed,
    /// To the Raft core: the sender's shard has run all of that.
    Recovered,
    /// The first read index since the start has been delivered. To a Raft core without a shard: its catalog is current.
    CaughtUp,
    /// The node serves from now on.
    StartServing,
    /// From the Raft core: how the node stands.
    Status(NodeStatus),
    /// To the Raft core, where it has no shard: the catalog is this from now on.
    Catalog(Arc<Catalog>),
    /// A question, with the number that its answer bears.
    Request(u64, Box<CoreRequest>),
    Response(u64, Box<CoreResponse>),
    /// A command of this connection of the receiver's was slow.
    Slow(u64, Box<SlowEntry>),
    /// What clients of the sender asked, for the receiver's that watch (`MONITOR`): lines.
    MonitorLines(Vec<u8>),
    /// From shard to shard.
    Shard(ShardMessage),
    /// The command of a client of the receiver's waits for a key from now on.
    Blocked(Caller, Wait),
    /// To a shard of the leader: it is to look for keys whose removal frees so many bytes.
    FindVictims(u64),
    /// What it found; to the Raft core.
    Victims(Box<Victims>),
    /// To the Raft core of a follower: `__touch` commands for the leader.
    Touched(Vec<u8>),
    /// To the core whose shard keeps the waiter: its wait ends.
    Unblock(WaiterId, UnblockReason),
    /// The same: its user has changed.
    UserChanged(WaiterId, Arc<User>),
    /// To the Raft core: commands for other groups.
    Forward(Vec<Forward>),
    /// Their replies, for the receiver's connections.
    Forwarded(Vec<Forwarded>),
    /// From the Raft core: where the groups' leaders are.
    Routes(Routes),
    PubSub(pubsub::Message),
    Tracking(Box<tracking::TrackingMessage>),
    Psync(psync::Message),
    Eventual(eventual::Message),
}

/// Encoded replies, one after the other.
#[derive(Default)]
pub struct Replies {
    /// Whom to answer, with the length of the reply in bytes.
    pub callers: Vec<(Caller, u32)>,
    pub bytes: Vec<u8>,
    /// Further replies: bulk strings by reference.
    pub shared: Vec<(Caller, Bytes)>,
    /// Connections that waited, and where in the log that was written which ended it.
    pub written: Vec<(u64, u64)>,
}

impl From<&Outgoing> for Message {
    fn from(outgoing: &Outgoing) -> Message {
        match outgoing {
            Outgoing::Deliver(delivery) => Message::Deliver(delivery.clone()),
            Outgoing::Refuse(local, reason) => Message::Refused(local.clone(), reason.clone()),
            Outgoing::Release(local, is_acked) => Message::Released(local.clone(), *is_acked),
            Outgoing::Replies(local, replies) => {
                Message::RepliesFromLeader(local.clone(), replies.clone())
            }
        }
    }
}

impl From<pubsub::Message> for Message {
    fn from(message: pubsub::Message) -> Message {
        Message::PubSub(message)
    }
}

impl From<tracking::TrackingMessage> for Message {
    fn from(message: tracking::TrackingMessage) -> Message {
        Message::Tracking(message.into())
    }
}

impl From<psync::Message> for Message {
    fn from(message: psync::Message) -> Message {
        Message::Psync(message)
    }
}

impl From<eventual::Message> for Message {
    fn from(message: eventual::Message) -> Message {
        Message::Eventual(message)
    }
}

/// One core's queues: to and from the other cores, and to itself.
pub struct Mailbox {
    pub mesh: Mesh<Message>,
    pub to_self: VecDeque<Message>,
}

impl<M: Into<Message>> Outbox<M> for Mailbox {
    fn send(&mut self, core: usize, message: M) {
        match core == self.mesh.core() {
            true => self.to_self.push_back(message.into()),
            false => self.mesh.send(core, message.into()),
        }
    }
}
