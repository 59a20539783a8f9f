//! The unit in which a core submits commands to the sequencer, which puts them in Raft log order.

use crate::base::clock;
use crate::client::INTERNAL_CLIENT;
use crate::command::mutation;
use crate::net::resp::Protocol;
use crate::shard::{
    BatchOrigin, Caller, CallerPath, IsConfined, OnLock, POP_TRACKER_CLIENT, Plan, PlanOptions,
};

use super::entry::RESERVED_HEADER_BYTES;

/// The commands that one core has collected during one event loop iteration.
#[derive(Default)]
pub struct Submission {
    /// Space for the log entry's header (`entry::RESERVED_HEADER_BYTES`), then the encoded writes. Empty if there are
    /// no writes.
    pub commands: Vec<u8>,
    /// The data that is not replicated: the reads, the recipients of the replies, and the durability of the writes.
    pub local: BatchOrigin,
    /// The submission has only reads that need not wait for an earlier write of their connection. They run at the
    /// current log position, unless an entry in flight could renew one of their keys (`renewals.rs`).
    pub is_immediate: bool,
    /// No later read of the core overtakes the batch, because it caches a script that such a read may run.
    pub is_barrier: bool,
    /// If set, the batch is rejected rather than sent unless this node is the leader in this term.
    pub required_term: Option<u64>,
}

impl Submission {
    /// For a read that its client's core had sent directly to a shard. It counts towards no core's bytes in flight.
    pub fn of_direct_read(caller: Caller, command: &[u8]) -> Submission {
        Submission {
            local: BatchOrigin {
                core: caller.origin(),
                callers: vec![Caller {
                    path: CallerPath::Late,
                    ..caller
                }],
                reads: command.to_vec(),
                submitted_ms: clock::monotonic_ms(),
                on_lock: OnLock::Run,
                ..BatchOrigin::default()
            },
            is_immediate: caller.path != CallerPath::Leased,
            ..Submission::default()
        }
    }

    /// Computes which shard runs each command, to take that work off the core that runs Raft.
    pub fn plan(&mut self, routing: PlanOptions, is_confined: IsConfined<'_>) {
        if routing.layout.shards > 1 {
            let commands = self
                .commands
                .get(RESERVED_HEADER_BYTES..)
                .unwrap_or_default();
            let plan = Plan::new(commands, Some(&self.local), routing, is_confined);
            self.local.plan = Some(Box::new(plan));
        }
    }

    /// Moves the reads of the callers that `is_moved` selects to a submission of their own.
    pub fn split_off_reads(&mut self, is_moved: impl Fn(&Caller) -> bool) -> Submission {
        let mut moved = Submission::default();
        let reads = std::mem::take(&mut self.local.reads);
        let mut rest = &reads[..];
        for caller in std::mem::take(&mut self.local.callers) {
            let length = match caller.is_read {
                true => mutation::parse_header(rest).map_or(rest.len(), |header| header.length),
                false => 0,
            };
            let target = match caller.is_read && is_moved(&caller) {
                true => &mut moved.local,
                false => &mut self.local,
            };
            target.callers.push(caller);
            target.reads.extend_from_slice(&rest[..length]);
            rest = &rest[length..];
        }
        moved
    }

    /// Whether all writes come from the server itself, such as the deletion of expired keys, rather than from clients.
    pub fn is_internal(&self) -> bool {
        let mut callers = self.local.callers.iter();
        callers.all(|caller| {
            caller.is_read || matches!(caller.client, INTERNAL_CLIENT | POP_TRACKER_CLIENT)
        })
    }

    /// The total size of the encoded writes and reads.
    pub fn bytes(&self) -> usize {
        self.commands.len() + self.local.reads.len()
    }
}

/// The placeholder reply address of an internal write on `core`, which gets no reply.
pub fn internal_caller(core: usize) -> Caller {
    Caller {
        client: INTERNAL_CLIENT,
        seq: 0,
        core: core as u8,
        is_read: false,
        path: CallerPath::Ordered,
        protocol: Protocol::Resp2,
    }
}
