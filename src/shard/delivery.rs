//! *Deliveries*: the units of work that shards receive, in log order. Each holds committed writes, and the reads that
//! are ordered among them.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use crate::base::config::Durability;
use crate::base::limits::CORES_MAX;
use crate::command::{
    EXEC_ID, Group, KEY_VERSION_ID, ONCE_ID, Spec, decode_queued_command, transaction_args,
};
use crate::data::keyspace::DigestRequest;
use crate::net::resp::{Args, Failure, Protocol};
use crate::storage::checkpoint::{ChunkSink, SnapshotReader};

use super::plan::{Plan, PlanOptions};
use super::planner::IsConfined;

/// A unit of work for the shards: one committed log entry, or only reads that run between two entries.
pub struct Delivery {
    /// Sequence number of the delivery on this node; part of a [`CommandId`].
    pub id: u64,
    /// The entry's log index, or the previous entry's if this delivery has none.
    pub index: u64,
    /// The leader's timestamp, in Unix ms, which commands use as the current time.
    pub now_ms: u64,
    /// The random seed that the leader chose, so that all replicas generate the same random numbers.
    pub seed: u64,
    /// The entry's bytes.
    pub payload: Bytes,
    /// The entry's batches, and the read-only batches ordered among them.
    pub batches: Vec<DeliveredBatch>,
    /// Requests a copy-on-write snapshot of the keyspace at this log position, written to this checkpoint sink.
    pub snapshot_sink: Option<ChunkSink>,
    /// Requests a digest (checksum) of the keys in a range of scan positions, computed after this delivery
    /// ([`Host::report_digest`]).
    ///
    /// [`Host::report_digest`]: super::Host::report_digest
    pub digest: Option<DigestRequest>,
    /// Requests a snapshot installation: the keyspace is replaced with another node's checkpoint at `index`.
    pub snapshot_to_install: Option<Arc<SnapshotReader>>,
}

/// One batch in a delivery: the commands that one core (event-loop thread) submitted together.
#[derive(Debug)]
pub struct DeliveredBatch {
    /// The commands' byte range in the payload.
    pub commands: Range<usize>,
    /// The batch's node-local information. Set only on the node that proposed the batch.
    pub local: Option<Arc<BatchOrigin>>,
    /// The assignment of the commands to shards, if `local` has no plan, or one that the router has rejected.
    plan: OnceLock<Box<Plan>>,
}

impl DeliveredBatch {
    pub fn new(commands: Range<usize>, local: Option<Arc<BatchOrigin>>) -> DeliveredBatch {
        DeliveredBatch {
            commands,
            local,
            plan: OnceLock::new(),
        }
    }

    #[inline]
    pub(super) fn existing_plan(&self) -> Option<&Plan> {
        let replacement = self.plan.get().map(|plan| &**plan);
        replacement.or_else(|| self.local.as_ref()?.plan.as_deref())
    }

    /// Builds a plan in place of that of the core that submitted the batch. `payload` is the payload of the delivery.
    pub(super) fn build_plan(
        &self,
        payload: &[u8],
        routing: PlanOptions,
        is_confined: IsConfined<'_>,
    ) -> &Plan {
        let (commands, local) = (&payload[self.commands.clone()], self.local.as_deref());
        self.plan
            .get_or_init(|| Box::new(Plan::new(commands, local, routing, is_confined)))
    }
}

/// The information about a batch that is not in the Raft log, and so is known only to the node that proposed the batch:
/// the recipients of the replies, and the reads between the writes.
#[derive(Debug, Default)]
pub struct BatchOrigin {
    /// The core that submitted the batch, and owns its clients' connections.
    pub core: usize,
    /// Sequence number of the batch on that core; 0 if it has no writes.
    pub sequence: u64,
    /// The replies to the batch's writes wait until every voter has the writes on disk.
    pub needs_all_voters: bool,
    /// At least one write must be on disk before it is acknowledged.
    pub sync: bool,
    /// The total size of the writes and reads. The submitting core counts these bytes towards its in-flight limit until
    /// the batch is delivered or rejected.
    pub bytes: usize,
    /// The caller of each write and read, in the order of the batch.
    pub callers: Vec<Caller>,
    /// The reads, in the same encoding as the commands in a log entry.
    pub reads: Vec<u8>,
    /// Which shard runs which command. Set only if the node has several shards.
    pub plan: Option<Box<Plan>>,
    /// Set if the batch's only command is a blocking one that an outage has interrupted.
    pub resumed_wait: Option<ResumedWait>,
    /// When the core submitted the batch, on the monotonic clock.
    pub submitted_ms: u64,
    /// The commands have waited behind others that timed out, so they do not wait for a quorum.
    pub is_overdue: bool,
    pub on_lock: OnLock,
}

/// What becomes of a batch's commands on slots that a transaction over several groups has locked.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum OnLock {
    /// They are retried only if no later request of their connection can have overtaken them.
    #[default]
    RetryIfLast,
    /// They are retried: their connections add nothing to a later batch meanwhile.
    Retry,
    /// They are reads that may be stale, or that began before the lock, so they run.
    Run,
}

/// The terms on which a client keeps waiting after its blocking command failed for lack of a quorum. The command is
/// submitted as a read, which needs no quorum and only registers the waiter.
#[derive(Debug, Clone)]
pub struct ResumedWait {
    /// When the client sent the command, on the monotonic clock.
    pub started_ms: u64,
    /// The durability level that the client asked for, if any.
    pub durability: Option<Durability>,
    /// The reply if the wait times out before the command has run. A null would claim that there is no data.
    pub error: Failure,
}

impl BatchOrigin {
    /// The durability level of the batch's writes.
    pub fn durability(&self) -> Durability {
        match (self.needs_all_voters, self.sync) {
            (true, _) => Durability::All,
            (false, true) => Durability::High,
            (false, false) => Durability::Low,
        }
    }

    /// Returns a copy for a batch whose commands have changed. The router plans it anew.
    pub fn without_plan(&self) -> BatchOrigin {
        BatchOrigin {
            callers: self.callers.clone(),
            reads: self.reads.clone(),
            plan: None,
            resumed_wait: self.resumed_wait.clone(),
            ..*self
        }
    }

    /// Returns a copy that has only the batch's reads and their callers.
    pub fn without_writes(&self) -> BatchOrigin {
        BatchOrigin {
            core: self.core,
            sequence: self.sequence,
            needs_all_voters: false,
            sync: false,
            bytes: self.reads.len(),
            callers: self
                .callers
                .iter()
                .filter(|caller| caller.is_read)
                .copied()
                .collect(),
            reads: self.reads.clone(),
            plan: None,
            resumed_wait: None,
            submitted_ms: self.submitted_ms,
            is_overdue: self.is_overdue,
            on_lock: self.on_lock,
        }
    }
}

/// Identifies a command on this node: the delivery id, and the command's ordinal in the delivery.
pub type CommandId = (u64, u32);

/// Identifies a blocked client by the command that first blocked it.
pub type WaiterId = CommandId;

/// The recipient of one command's reply.
#[derive(Debug, Clone, Copy)]
pub struct Caller {
    /// The client's id on the core that holds its connection.
    pub client: u64,
    /// The sequence number of the reply on its connection.
    pub seq: u32,
    /// The core that owns the connection, and the `CLIENT TRACKING` flag, encoded by
    /// [`Caller::pack_core_and_tracking`].
    pub core: u8,
    /// True for a read, from [`BatchOrigin::reads`]; false for a write, from the payload.
    pub is_read: bool,
    pub path: CallerPath,
    pub protocol: Protocol,
}

/// How a command reaches its shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallerPath {
    /// In log order.
    Ordered,
    /// In log order. A read of another node, which sends it again if it gets `DEFERRED_REPLY`.
    Deferrable,
    /// A read that was sent directly to the shard, and needs no read index.
    Direct,
    /// As `Direct`, but linearizable under the leader's lease. It needs a read index if the shard cannot answer it.
    Leased,
    /// Replaces `Direct` or `Leased` if the read may see a later state than the reads that its connection sent after it.
    Late,
}

/// The placeholder that a batch from another node has instead of the number of its originating core.
pub const REMOTE_ORIGIN_CORE: usize = usize::MAX;

/// The client id for the node's own writes, such as expiry. Their replies are discarded.
pub const INTERNAL_CLIENT: u64 = u64::MAX;

/// The client id for the writes with which a core confirms and returns pops. Unlike those of the other internal
/// writes, their replies are read.
pub const POP_TRACKER_CLIENT: u64 = 1 << 61;

/// Set in the client ids of the parts of a command that a task sends to several Raft groups.
pub const PART_CLIENT_BIT: u64 = 1 << 60;

/// Set in the client ids of the commands that another node has sent in a call.
pub const PROXIED_CLIENT_BIT: u64 = 1 << 59;

/// Set in client ids that hold a [`WaiterId`] instead of a connection's id.
const WAITER_BIT: u64 = 1 << 62;

/// Set in the client ids of [shadow](Caller::is_shadow) callers.
pub const SHADOW_CLIENT_BITS: u64 = 3 << 62;

/// Set in the `core` field if the connection has `CLIENT TRACKING` on.
const TRACKING_BIT: u8 = 1 << 7;

const _: () = assert!(CORES_MAX <= TRACKING_BIT as usize);

impl Caller {
    /// Encodes the `core` field from a connection's core and whether its reads are tracked (`CLIENT TRACKING`).
    #[inline]
    pub fn pack_core_and_tracking(core: usize, tracks: bool) -> u8 {
        core as u8 | u8::from(tracks) << 7
    }

    #[inline]
    pub fn is_ordered(&self) -> bool {
        matches!(self.path, CallerPath::Ordered | CallerPath::Deferrable)
    }

    /// Whether the keys that the command reads are tracked for the connection.
    #[inline]
    pub fn is_tracked(&self) -> bool {
        self.core & TRACKING_BIT != 0
    }

    /// Whether a command needs `keyspace-scope cluster` to run in another Raft group: it blocks, or it reads keys under
    /// `CLIENT TRACKING`. Both need that group's key events.
    pub fn cannot_be_forwarded(&self, spec: &Spec, args: Args<'_>) -> bool {
        spec.blocks(args) || self.is_tracked() && may_read_keys(spec, args)
    }

    /// The caller for a retry of this client's blocked command, which `core` proposes as a read or a write.
    pub fn for_waiter(self, waiter: WaiterId, core: usize, is_read: bool) -> Caller {
        Caller {
            is_read,
            client: waiter.0 | WAITER_BIT,
            seq: waiter.1,
            core: core as u8,
            ..self
        }
    }

    /// The blocked client's id, if the command is the retry of a blocked command.
    #[inline]
    pub fn waiter(&self) -> Option<WaiterId> {
        (self.client >> 62 == 1).then_some((self.client & !WAITER_BIT, self.seq))
    }

    /// Whether another node answers the client, and the reply is only a copy in case that node fails. The command then
    /// has none of the effects that occur only on the client's node.
    #[inline]
    pub fn is_shadow(&self) -> bool {
        self.client & SHADOW_CLIENT_BITS == SHADOW_CLIENT_BITS && self.client != INTERNAL_CLIENT
    }

    /// Whether the command came in a call of another node. `seq` is then its position in that call.
    pub fn is_proxied(&self) -> bool {
        self.client & PROXIED_CLIENT_BIT != 0 && self.client != INTERNAL_CLIENT
    }

    /// Whether the command is a request of one of this node's connections or in-process calls.
    pub fn is_connection(&self) -> bool {
        self.client & (WAITER_BIT | POP_TRACKER_CLIENT | PART_CLIENT_BIT | PROXIED_CLIENT_BIT) == 0
    }

    /// The core that owns the client's connection.
    pub fn origin(&self) -> usize {
        (self.core & !TRACKING_BIT) as usize
    }
}

/// Whether a command may read keys that `CLIENT TRACKING` would track.
fn may_read_keys(spec: &Spec, args: Args<'_>) -> bool {
    if let Some(transaction) = transaction_args(spec, args).filter(|_| spec.id == ONCE_ID) {
        let mut spans = Vec::new();
        return transaction.iter_from(2).any(|queued| {
            decode_queued_command(queued, &mut spans)
                .is_some_and(|(spec, _, args)| may_read_keys(spec, args))
        });
    }
    !spec.writes() && spec.id != KEY_VERSION_ID
        || spec.id == EXEC_ID
        || spec.has_keys() && spec.group == Group::Scripting
}
