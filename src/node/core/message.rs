//! The messages between cores. A core is a thread with its own event loop; the *Raft core* is the one that runs Raft.
//!
//! A *batch* is one core's commands from one event loop iteration. A *delivery* is a set of committed writes, and of
//! reads that must run in log order with them, for the shards to execute. A *waiter* is a shard's record of a client
//! that is blocked on a key.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use crate::base::error::Unavailable;
use crate::base::metrics::CommandLogEntry;
use crate::catalog::Catalog;
use crate::client::{DirectCommands, WaitHandle};
use crate::data::acl::User;
use crate::data::keyspace::{VictimSearch, Victims};
use crate::features::eventual;
use crate::features::pubsub;
use crate::features::tracking;
use crate::node::cluster::digests::{DigestSample, Listing};
use crate::node::groups::events::EventKind;
use crate::node::groups::{ForwardedCommandReply, Routes};
use crate::node::order::abandoned::AbandonedRequests;
use crate::node::order::proxy::ProxyReplies;
use crate::node::order::sequencer::Outgoing;
use crate::node::order::submission::Submission;
use crate::node::raft_status::NodeStatus;
use crate::psync;
use crate::rt::mesh::{Mesh, Outbox};
use crate::shard::{
    BatchOrigin, Caller, Delivery, ForwardedCommand, RemoteWait, ShardMessage, UnblockReason,
    WaiterId,
};

use super::scatter_gather::{CoreRequest, CoreResponse};

/// A message between two cores of a node.
pub enum Message {
    /// Reads for the receiver's shard.
    Reads(Box<DirectCommands>),
    /// Replies for the receiver's connections.
    Replies(Box<Replies>),
    /// One iteration's batch, for the Raft core.
    Submit(Box<Submission>),
    /// To the Raft core: a client has given up on its requests.
    Abandoned(AbandonedRequests),
    /// The next delivery, for the receiver's shard.
    Deliver(Arc<Delivery>),
    /// One of the receiver's batches was rejected.
    BatchRejected(Arc<BatchOrigin>, Unavailable),
    /// From the receiver itself: a blocking command could not be submitted.
    WaitRejected(Caller, Unavailable),
    /// The receiver may now send the replies to one of its batches. They were held back because durability `all` waits
    /// for every voter. The flag is false if some voter has not acknowledged the batch.
    ReleaseReplies(Arc<BatchOrigin>, bool),
    /// The replies to one of the receiver's batches, which the leader has executed on behalf of this node.
    RepliesFromLeader(Arc<BatchOrigin>, Arc<ProxyReplies>),
    /// To the Raft core: the reply to a request that another node proxied here for one of its clients.
    ProxiedReply(Caller, Vec<u8>),
    /// To the Raft core: the sender's shard has written its snapshot for the checkpoint, or has failed to.
    ShardSnapshotDone(Result<(), String>),
    /// To the Raft core: a shard's contribution to the data checksum that replicas compare, and the microseconds spent
    /// computing it.
    ShardDigest(DigestSample, u64),
    /// To the Raft core: a shard's digest of each key in a slice.
    ShardListing(Box<Listing>),
    /// From the Raft core: all entries that were in the log at startup have been handed to the shards.
    ReplayDelivered,
    /// To the Raft core: the sender's shard has applied the replayed log.
    ReplayApplied,
    /// This node has caught up after its start. Sent to a core with a shard, it means that the log has been handed to
    /// the shards up to the first read index obtained since startup. Sent to a Raft core without a shard, it means that
    /// this core's copy of the catalog is now current.
    CaughtUp,
    /// From shard 0 to the Raft core: the catalog has every change that was committed before this node started.
    CatalogCaughtUp,
    /// The node starts serving clients.
    StartServing,
    /// From the Raft core: the new node status.
    Status(NodeStatus),
    /// To a Raft core without a shard: the new catalog (the replicated settings, users and scripts), and the log index
    /// that its shard has reached.
    Catalog(Arc<Catalog>, u64),
    /// A scatter-gather request, with the id that its response carries.
    Request(u64, Box<CoreRequest>),
    Response(u64, Box<CoreResponse>),
    /// A slow log entry for one of the receiver's connections.
    CommandLog(Box<CommandLogEntry>),
    /// Lines for the receiver's `MONITOR` clients.
    MonitorLines(Vec<u8>),
    /// A message between two shards, such as a step of a multi-shard command.
    Shard(ShardMessage),
    /// One of the receiver's clients is now blocked on a key.
    Blocked(Caller, WaitHandle),
    /// A retry for one of the receiver's blocked clients has an unknown outcome. Holds the pop id of the next retries.
    PopAbandoned(Caller, u64),
    /// To a shard of the leader: choose keys to evict.
    FindEvictionVictims(VictimSearch),
    /// To the Raft core: the keys chosen for eviction on the given core.
    Victims(usize, Box<Victims>),
    /// To the Raft core of a follower: the keys that local clients have read, encoded as internal `__touch` commands,
    /// for the leader's LRU and LFU eviction.
    AccessReport(Vec<u8>),
    /// To the core whose shard holds the waiter: unblock it.
    Unblock(WaiterId, UnblockReason),
    /// To the core whose shard holds the waiter: its ACL user has changed.
    UserChanged(WaiterId, Arc<User>),
    /// To the Raft core: commands to forward to other Raft groups, and whether they are overdue.
    Forward(Vec<ForwardedCommand>, bool),
    /// Replies from other Raft groups, for the receiver's connections.
    ForwardReplies(Vec<ForwardedCommandReply>),
    /// From the Raft core: the address of each Raft group's leader.
    Routes(Routes),
    Scope(Box<ScopeMessage>),
    PubSub(pubsub::Message),
    Tracking(Box<tracking::TrackingMessage>),
    Psync(psync::Message),
    /// A message about the eventually consistent databases.
    Eventual(eventual::Message),
}

/// A message about remote waits or event streams, under `keyspace-scope cluster`.
pub enum ScopeMessage {
    /// To the Raft core, like the next five.
    StartWait(RemoteWait),
    EndWait(WaiterId, UnblockReason),
    UserChanged(WaiterId, Arc<User>),
    /// The sender has clients that need the other groups' events of this kind.
    Listen(EventKind),
    /// Events of the sender's shard.
    Events(EventKind, Bytes),
    /// The sender's shard has installed a checkpoint.
    EntriesSkipped,
    /// To the core of a client whose blocking command a shard cannot run.
    HandedBack(RemoteWait),
    /// From the Raft core: whether the streams of this kind are open.
    Listening(EventKind, bool),
    /// To the Raft core: invalidations for clients of other nodes, each with its route.
    Redirected(Vec<(u64, tracking::PeerInvalidation)>),
    /// Notifications of another group may be missing, or would be repeated.
    NotificationGap,
}

impl From<ScopeMessage> for Message {
    fn from(message: ScopeMessage) -> Message {
        Message::Scope(message.into())
    }
}

/// A batch of RESP-encoded replies, concatenated in `bytes`.
#[derive(Default)]
pub struct Replies {
    /// The recipient and the length in bytes of each reply.
    pub callers: Vec<(Caller, u32)>,
    pub bytes: Vec<u8>,
    /// Further replies: large bulk strings that are not copied.
    pub zero_copy: Vec<(Caller, Bytes)>,
    /// The id of each connection whose blocking command has completed, with the log index of the write that unblocked
    /// it.
    pub write_indexes: Vec<(u64, u64)>,
}

impl From<&Outgoing> for Message {
    fn from(outgoing: &Outgoing) -> Message {
        match outgoing {
            Outgoing::Deliver(delivery) => Message::Deliver(delivery.clone()),
            Outgoing::FailBatch(local, reason) => {
                Message::BatchRejected(local.clone(), reason.clone())
            }
            Outgoing::ReleaseReplies(local, is_acked) => {
                Message::ReleaseReplies(local.clone(), *is_acked)
            }
            Outgoing::RepliesFromLeader(local, replies) => {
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

    fn send_through_inbox(&mut self, core: usize, message: M) {
        match core == self.mesh.core() {
            true => self.mesh.send_to_self(message.into()),
            false => self.mesh.send(core, message.into()),
        }
    }
}
