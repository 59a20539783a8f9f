//! What the log hands to the shards.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use crate::checkpoint::{ChunkSink, SnapshotReader};
use crate::command::{EXEC, Group, Spec, VERSION};
use crate::keyspace::OrderSlice;
use crate::limits::CORES_MAX;
use crate::resp::{Args, Protocol};

use super::plan::{Plan, Routing};

/// One committed entry, or a position between two entries at which reads run.
pub struct Delivery {
    /// Counts deliveries on this node; part of a loan's name.
    pub id: u64,
    /// Index in the log; of the entry before, where there is no entry.
    pub index: u64,
    /// The leader's time stamp.
    pub now_ms: u64,
    /// The leader's seed for randomness.
    pub seed: u64,
    /// The entry's bytes.
    pub payload: Bytes,
    /// One for each core that contributed.
    pub parts: Vec<Part>,
    /// The keyspace as it is here is to be captured for a checkpoint, and brought to this.
    pub capture: Option<ChunkSink>,
    /// The digest of this part of the keyspace as it is behind this is to be told ([`Host::digested`]).
    ///
    /// [`Host::digested`]: super::Host::digested
    pub digest: Option<OrderSlice>,
    /// The keyspace becomes what this holds: the state at `index`, from another node.
    pub replace: Option<Arc<SnapshotReader>>,
}

/// The commands of one core in an entry.
#[derive(Debug)]
pub struct Part {
    /// Where they stand in the payload.
    pub commands: Range<usize>,
    /// What the node that proposed them knows besides.
    pub local: Option<Arc<BatchOrigin>>,
    /// Unless `local` has it.
    plan: OnceLock<Box<Plan>>,
}

impl Part {
    pub fn new(commands: Range<usize>, local: Option<Arc<BatchOrigin>>) -> Part {
        Part {
            commands,
            local,
            plan: OnceLock::new(),
        }
    }

    /// Its plan, made on first use unless its core has made it. `payload` is the entry's.
    #[inline]
    pub(super) fn plan(&self, payload: &[u8], routing: Routing) -> &Plan {
        let local = self.local.as_deref();
        let make = || Box::new(Plan::new(&payload[self.commands.clone()], local, routing));
        match local.and_then(|local| local.plan.as_deref()) {
            Some(plan) => plan,
            None => self.plan.get_or_init(make),
        }
    }
}

/// What the node that proposed a batch keeps of it: whom to answer, and the reads in between.
#[derive(Debug, Default)]
pub struct BatchOrigin {
    /// Core that holds the connections.
    pub origin: usize,
    /// Counts the batches of that core.
    pub number: u64,
    /// The replies to its writes wait until every voter has them on disk.
    pub all: bool,
    /// One of its writes is to be on disk before it is acknowledged.
    pub sync: bool,
    /// Bytes of its writes and reads: what its core counts as under way until this is delivered or
    /// refused.
    pub bytes: usize,
    /// Writes and reads in the order of the batch.
    pub callers: Vec<Caller>,
    /// The reads as mutations, not part of the log.
    pub reads: Vec<u8>,
    /// Which shard runs what, if the node has several.
    pub plan: Option<Box<Plan>>,
}

impl BatchOrigin {
    /// The reads alone.
    pub fn only_reads(&self) -> BatchOrigin {
        BatchOrigin {
            origin: self.origin,
            number: self.number,
            all: false,
            sync: false,
            bytes: self.reads.len(),
            callers: self
                .callers
                .iter()
                .filter(|caller| caller.read)
                .copied()
                .collect(),
            reads: self.reads.clone(),
            plan: None,
        }
    }
}

/// Names a command on this node: the delivery, and the command's place in it.
pub type CommandId = (u64, u32);

/// Names a client that waits for a key, by the command that it came with.
pub type WaiterId = CommandId;

/// One command of a batch: whom to answer.
#[derive(Debug, Clone, Copy)]
pub struct Caller {
    /// Connection on the origin core.
    pub client: u64,
    /// Place among the connection's outstanding replies.
    pub seq: u32,
    /// Core that holds the connection, as [`Caller::core`] writes it.
    pub core: u8,
    /// A read, from [`BatchOrigin::reads`]; else a write, from the payload.
    pub read: bool,
    /// Part of a batch, in the order of the log; else a read that was sent to the shard directly.
    pub ordered: bool,
    pub protocol: Protocol,
}

/// The client id of what the node writes itself, such as expiry. Its replies are discarded.
pub const INTERNAL_CLIENT: u64 = u64::MAX;

/// What numbers that stand for a waiter have, and those of connections have not.
const WAITER_BIT: u64 = 1 << 62;

/// What the core has where the connection tracks.
const TRACKING_BIT: u8 = 1 << 7;

const _: () = assert!(CORES_MAX <= TRACKING_BIT as usize);

impl Caller {
    /// The core that holds a connection, and whether what that reads is to be remembered for it
    /// (`CLIENT TRACKING`).
    #[inline]
    pub fn core(core: usize, tracks: bool) -> u8 {
        core as u8 | u8::from(tracks) << 7
    }

    /// Whether what the command reads is to be remembered for the connection.
    #[inline]
    pub fn is_tracked(&self) -> bool {
        self.core & TRACKING_BIT != 0
    }

    /// Whether a command cannot be forwarded to another group: it blocks, or what it reads is tracked. Both need state
    /// on a node that applies that group's log.
    pub fn needs_own_group(&self, spec: &Spec, args: Args<'_>) -> bool {
        let may_read = !spec.writes() && spec.id != VERSION
            || spec.id == EXEC
            || spec.has_keys() && spec.group == Group::Scripting;
        spec.blocks(args) || self.is_tracked() && may_read
    }

    /// For the command that runs again for a waiter, whose client this is: a read, or a write. `core`
    /// proposes it.
    pub fn for_waiter(self, waiter: WaiterId, core: usize, read: bool) -> Caller {
        Caller {
            read,
            client: waiter.0 | WAITER_BIT,
            seq: waiter.1,
            core: core as u8,
            ..self
        }
    }

    /// The waiter for which a command runs, if it does for one.
    #[inline]
    pub fn waiter(&self) -> Option<WaiterId> {
        (self.client >> 62 == 1).then_some((self.client & !WAITER_BIT, self.seq))
    }

    /// Core that holds the connection.
    pub fn origin(&self) -> usize {
        (self.core & !TRACKING_BIT) as usize
    }
}
