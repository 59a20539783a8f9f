//! What a core hands the sequencer.

use crate::client::INTERNAL_CLIENT;
use crate::resp::Protocol;
use crate::shard::{BatchOrigin, Caller, Plan, Routing};

use super::entry::HEAD_BYTES;

/// What one core hands the sequencer in one turn.
#[derive(Default)]
pub struct Submission {
    /// Room for the entry's head (`entry::HEAD_BYTES`), then the writes; empty when there are
    /// none.
    pub commands: Vec<u8>,
    pub local: BatchOrigin,
    /// Whether the writes must be on disk before they are acknowledged.
    pub sync: bool,
    /// Reads that stand behind no write of their connection: they run at the present position.
    pub is_immediate: bool,
}

impl Submission {
    /// Routes its commands to the shards, so that the Raft core need not.
    pub fn plan(&mut self, routing: Routing) {
        if routing.layout.shards > 1 {
            let commands = self.commands.get(HEAD_BYTES..).unwrap_or_default();
            self.local.plan = Some(Box::new(Plan::new(commands, Some(&self.local), routing)));
        }
    }

    /// Whether all its writes are the node's own, such as expiry.
    pub fn is_internal(&self) -> bool {
        let mut callers = self.local.callers.iter();
        callers.all(|caller| caller.read || caller.client == INTERNAL_CLIENT)
    }

    /// Bytes that it holds.
    pub fn bytes(&self) -> usize {
        self.commands.len() + self.local.reads.len()
    }
}

/// A write of the node itself, on `core`.
pub fn internal_caller(core: usize) -> Caller {
    Caller {
        client: INTERNAL_CLIENT,
        seq: 0,
        core: core as u8,
        read: false,
        ordered: true,
        protocol: Protocol::Resp2,
    }
}
