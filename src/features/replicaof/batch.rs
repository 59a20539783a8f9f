//! A batch of commands from the *source* (the Redis server that `REPLICAOF` replicates), written to the Raft log as one
//! entry. It also counts the source's *dropped writes*: those that this cluster cannot apply.

use crate::catalog::{DroppedWrites, Source, SourcePosition};
use crate::command::encode_dropped_writes;

use super::Cluster;

/// The number of arguments of the batch's log entry that precede the commands: the replication session id, and the
/// replication positions before and after the batch.
const HEADER_ARGUMENT_COUNT: usize = 3;

pub struct Batch {
    arguments: Vec<Vec<u8>>,
    pub bytes: usize,
    dropped_writes: DroppedWrites,
}

impl Default for Batch {
    fn default() -> Batch {
        Batch {
            arguments: vec![Vec::new(); HEADER_ARGUMENT_COUNT],
            bytes: 0,
            dropped_writes: DroppedWrites::default(),
        }
    }
}

impl Batch {
    pub fn push(&mut self, command: Vec<u8>) {
        self.bytes += command.len();
        self.arguments.push(command);
    }

    /// Counts a write of the source as dropped, because it cannot be written to the Raft log.
    pub fn count_dropped_write(&mut self, reason: &str) {
        // Pass 0 as the replication offset; the real one is determined when the batch is applied.
        self.dropped_writes.add(reason, 1, 0);
    }

    pub fn command_count(&self) -> usize {
        self.arguments.len() - HEADER_ARGUMENT_COUNT
    }

    pub fn is_empty(&self) -> bool {
        self.bytes == 0 && self.dropped_writes.reasons().is_empty()
    }

    /// Commits the batch through Raft, which advances the replication position from `from` to `to`. Returns the counts
    /// of all writes that were dropped up to `to`, if they are known.
    ///
    /// # Errors
    /// The batch was not applied, or its outcome is unknown.
    pub fn commit(
        mut self,
        cluster: &impl Cluster,
        source: &Source,
        from: &SourcePosition,
        to: &SourcePosition,
        is_durable: bool,
    ) -> Result<Option<DroppedWrites>, String> {
        self.arguments[0] = source.session_id.to_string().into_bytes();
        self.arguments[1] = from.to_string().into_bytes();
        self.arguments[2] = to.to_string().into_bytes();
        for (reason, count) in self.dropped_writes.reasons() {
            self.arguments.push(encode_dropped_writes(reason, *count));
        }
        let applied = cluster.commit_source_batch(&self.arguments, is_durable)?;
        if let Some(first) = applied.first_error {
            let failed = applied.failed_count;
            tracing::warn!("{failed} replicated commands failed; first error: {first}");
        }
        Ok(applied.dropped_writes)
    }
}
