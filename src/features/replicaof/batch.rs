//! A batch of commands from the replication source, logged as one entry, with a count of the source's writes that could
//! not be applied ("dropped").

use crate::catalog::{DroppedWrites, Source, SourcePosition};
use crate::command::encode_dropped_writes;

use super::Cluster;

/// The arguments before the commands: the session number, and the positions before and after the batch.
const HEADER_ARGUMENTS: usize = 3;

pub struct Batch {
    arguments: Vec<Vec<u8>>,
    pub bytes: usize,
    dropped: DroppedWrites,
}

impl Default for Batch {
    fn default() -> Batch {
        Batch {
            arguments: vec![Vec::new(); HEADER_ARGUMENTS],
            bytes: 0,
            dropped: DroppedWrites::default(),
        }
    }
}

impl Batch {
    pub fn push(&mut self, command: Vec<u8>) {
        self.bytes += command.len();
        self.arguments.push(command);
    }

    /// Counts a write that cannot be logged.
    pub fn drop_write(&mut self, reason: &str) {
        // Pass 0 as the replication offset; the real one is determined when the batch is applied.
        self.dropped.add(reason, 1, 0);
    }

    pub fn command_count(&self) -> usize {
        self.arguments.len() - HEADER_ARGUMENTS
    }

    pub fn is_empty(&self) -> bool {
        self.bytes == 0 && self.dropped.reasons().is_empty()
    }

    /// Logs the batch, which advances the replication position from `from` to `to`. Returns all writes that were
    /// dropped up to `to`, if they are known.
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
        for (reason, count) in self.dropped.reasons() {
            self.arguments.push(encode_dropped_writes(reason, *count));
        }
        let applied = cluster.log_batch(&self.arguments, is_durable)?;
        if let Some(first) = applied.first_error {
            let failed = applied.failed_count;
            tracing::warn!("{failed} replicated commands failed; first error: {first}");
        }
        Ok(applied.dropped_writes)
    }
}
