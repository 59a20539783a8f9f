//! What a core hands the sequencer.

use crate::client::NOBODY;
use crate::resp::Protocol;
use crate::shard::{Caller, Local};

/// What one core hands the sequencer in one turn.
#[derive(Default)]
pub struct Submission {
    /// Room for the entry's head (`entry::HEAD_BYTES`), then the writes; empty when there are
    /// none.
    pub commands: Vec<u8>,
    pub local: Local,
    /// Whether the writes must be on disk before they are acknowledged.
    pub sync: bool,
    /// Reads that stand behind no write of their connection: they run at the present position.
    pub at_once: bool,
}

impl Submission {
    /// Bytes that it holds.
    pub fn bytes(&self) -> usize {
        self.commands.len() + self.local.reads.len()
    }
}

/// A write of the node itself, on `core`.
pub fn nobodys(core: usize) -> Caller {
    Caller {
        client: NOBODY,
        seq: 0,
        core: core as u8,
        read: false,
        ordered: true,
        protocol: Protocol::Resp2,
    }
}
