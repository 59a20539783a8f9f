//! Drops single writes from the queued batches: those that their client has abandoned, and those that follow a refused
//! write of their connection.
//!
//! A write is dropped once its batch is certainly not in the log. It is replaced by an error reply, so its caller keeps
//! its place, and is answered like any other.

use std::sync::Arc;

use crate::base::error::Unavailable;
use crate::command::{ERROR_REPLY_ID, mutation};
use crate::node::order::abandoned::AbandonedRequests;
use crate::node::order::entry::RESERVED_HEADER_BYTES;
use crate::node::order::proxy::commands_with_callers;
use crate::shard::connection_order::Connections;
use crate::shard::{BatchOrigin, Caller};

use super::{Batch, BatchData, BatchQueue, BatchState};

impl Batch {
    fn drop_writes(&mut self, is_dropped: impl Fn(&Caller) -> bool, reason: &Unavailable) {
        for (index, caller) in self.origin.callers.iter().enumerate() {
            if !caller.is_read && is_dropped(caller) {
                self.dropped.insert(index, reason.clone());
            }
        }
        self.replace_dropped_writes();
    }

    pub(super) fn replace_dropped_writes(&mut self) {
        if self.state != BatchState::Waiting || self.dropped.is_empty() {
            return;
        }
        let dropped = std::mem::take(&mut self.dropped);
        let mut writes = vec![0; RESERVED_HEADER_BYTES];
        let commands = commands_with_callers(self.commands(), &self.origin);
        for (index, (caller, command)) in commands.enumerate() {
            match dropped.get(&index) {
                Some(reason) => mutation::write_slices(
                    &mut writes,
                    ERROR_REPLY_ID,
                    mutation::NO_SINGLE_SLOT,
                    0,
                    &[reason.to_string().as_bytes()],
                ),
                None if caller.is_read => {}
                None => writes.extend_from_slice(command),
            }
        }
        self.data = BatchData::OwnedBuffer(writes);
        self.origin = Arc::new(self.origin.without_plan());
    }
}

impl BatchQueue {
    pub fn abandon(&mut self, requests: AbandonedRequests) {
        let reason = AbandonedRequests::refusal();
        for batch in &mut self.batches {
            batch.drop_writes(|caller| requests.has_write_of(caller), &reason);
        }
    }

    /// Drops the writes that follow those of the `refused` batches on their connections. The batches are given with their
    /// numbers, in order.
    pub(super) fn drop_writes_behind<'b>(
        &mut self,
        refused: impl Iterator<Item = (u64, &'b BatchOrigin)>,
    ) {
        let (mut refused, mut connections) = (refused.peekable(), Connections::default());
        let reason = Unavailable::behind_refused_write();
        for batch in &mut self.batches {
            while let Some((_, origin)) = refused.next_if(|(number, _)| *number < batch.number) {
                let is_write = |caller: &&Caller| !caller.is_read && caller.is_connection();
                connections.extend(origin.callers.iter().filter(is_write));
            }
            if !connections.is_empty() {
                batch.drop_writes(|caller| connections.contains(caller), &reason);
            }
        }
    }
}
