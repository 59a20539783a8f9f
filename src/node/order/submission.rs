//! The unit in which a core submits commands to the sequencer.

use crate::client::INTERNAL_CLIENT;
use crate::net::resp::Protocol;
use crate::shard::{BatchOrigin, Caller, Plan, PlanOptions};

use super::entry::RESERVED_HEADER_BYTES;

/// One core's commands from one iteration.
#[derive(Default)]
pub struct Submission {
    /// Space for the entry's header (`entry::RESERVED_HEADER_BYTES`), then the writes. Empty if there are none.
    pub commands: Vec<u8>,
    pub local: BatchOrigin,
    /// Whether the writes must be on disk before they are acknowledged.
    pub sync: bool,
    /// The submission has only reads that follow no write of their connection. They run at the current log position.
    pub is_immediate: bool,
}

impl Submission {
    /// Routes the commands to the shards, so that the Raft core need not.
    pub fn plan(&mut self, routing: PlanOptions) {
        if routing.layout.shards > 1 {
            let commands = self
                .commands
                .get(RESERVED_HEADER_BYTES..)
                .unwrap_or_default();
            self.local.plan = Some(Box::new(Plan::new(commands, Some(&self.local), routing)));
        }
    }

    /// Whether all writes are internal, such as expiry.
    pub fn is_internal(&self) -> bool {
        let mut callers = self.local.callers.iter();
        callers.all(|caller| caller.is_read || caller.client == INTERNAL_CLIENT)
    }

    /// The size of the writes and reads.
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
        is_ordered: true,
        protocol: Protocol::Resp2,
    }
}
