//! Validates the server's replies to pipelined batches of requests, without parsing them.
//!
//! Merely counting the received bytes would count error replies as successes. So each connection's first batch is
//! compared byte by byte if its replies are predictable. Every later batch must start with the right type byte, have
//! exactly the expected size, and end in a line feed. Any other reply ends the run with an error that quotes it.

use crate::workload::Workload;

/// Tracks and validates the replies to the batch of requests that one connection has in flight.
#[derive(Default)]
pub struct InFlightBatch {
    /// The batch consists of the workload's requests `first_request..end_request`.
    first_request: usize,
    end_request: usize,
    /// The size of the replies still expected, in bytes or lines depending on the workload.
    outstanding_reply_size: u64,
    has_received_first_chunk: bool,
    is_first_batch_verified: bool,
    /// The reply bytes received for the connection's first batch, kept until the batch is complete and compared.
    first_batch_bytes: Vec<u8>,
}

impl InFlightBatch {
    /// Records that requests `from..to` were sent.
    pub fn start(&mut self, workload: &Workload, from: usize, to: usize) {
        self.first_request = from;
        self.end_request = to;
        self.outstanding_reply_size = workload.expected_reply_size(from, to);
        self.has_received_first_chunk = false;
    }

    /// Consumes a received chunk of reply bytes. Returns true when the batch is complete.
    ///
    /// # Errors
    /// The chunk does not match the expected replies.
    pub fn receive(&mut self, workload: &Workload, chunk: &[u8]) -> Result<bool, String> {
        if !self.has_received_first_chunk {
            self.has_received_first_chunk = true;
            if chunk[0] != workload.first_reply_byte(self.first_request) {
                return Err(unexpected_reply("a reply of another kind", chunk));
            }
        }
        if !self.is_first_batch_verified {
            self.first_batch_bytes.extend_from_slice(chunk);
        }
        let units = workload.chunk_size_in_reply_units(chunk);
        self.outstanding_reply_size = self
            .outstanding_reply_size
            .checked_sub(units)
            .ok_or_else(|| unexpected_reply("more than the replies asked for", chunk))?;
        if self.outstanding_reply_size > 0 {
            return Ok(false);
        }
        if chunk[chunk.len() - 1] != b'\n' {
            return Err(unexpected_reply("replies cut off", chunk));
        }
        if !self.is_first_batch_verified {
            self.verify_first_batch(workload)?;
        }
        Ok(true)
    }

    /// The number of requests in this batch.
    pub fn request_count(&self) -> usize {
        self.end_request - self.first_request
    }

    /// The reply bytes received so far for the connection's first batch. Empty once that batch is complete.
    pub fn partial_first_batch_replies(&self) -> &[u8] {
        &self.first_batch_bytes
    }

    /// Whether replies are outstanding.
    pub fn is_pending(&self) -> bool {
        self.outstanding_reply_size > 0
    }

    fn verify_first_batch(&mut self, workload: &Workload) -> Result<(), String> {
        if let Some(expected) = workload.replies(self.first_request, self.end_request)
            && expected != self.first_batch_bytes
        {
            let at = expected
                .iter()
                .zip(&self.first_batch_bytes)
                .take_while(|(one, two)| one == two)
                .count();
            return Err(unexpected_reply(
                "other replies than expected",
                &self.first_batch_bytes[at..],
            ));
        }
        self.is_first_batch_verified = true;
        self.first_batch_bytes = Vec::new();
        Ok(())
    }
}

/// An error message that quotes up to 120 bytes of an unexpected reply.
pub fn unexpected_reply(what: &str, bytes: &[u8]) -> String {
    let excerpt = &bytes[..bytes.len().min(120)];
    format!("the server sent {what}: {}", excerpt.escape_ascii())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Command;
    use crate::workload::WorkloadSpec;

    fn set_workload() -> Workload {
        let spec = WorkloadSpec {
            command: Command::Set,
            keys: 10,
            value_bytes: 8,
            requests: 8,
            seed: 3,
        };
        Workload::random(&spec)
    }

    #[test]
    fn a_batch_is_complete_when_all_reply_bytes_have_arrived() {
        let workload = set_workload();
        let mut batch = InFlightBatch::default();
        batch.start(&workload, 0, 2);
        assert_eq!(batch.receive(&workload, b"+OK\r\n+O"), Ok(false));
        assert!(batch.is_pending());
        assert_eq!(batch.receive(&workload, b"K\r\n"), Ok(true));
    }

    #[test]
    fn error_replies_are_not_counted_as_successes() {
        let workload = set_workload();
        let mut batch = InFlightBatch::default();
        batch.start(&workload, 0, 2);
        assert!(
            batch
                .receive(&workload, b"-ERR no\r\n")
                .unwrap_err()
                .contains("-ERR no")
        );
        batch.start(&workload, 0, 2);
        assert!(
            batch.receive(&workload, b"+OK\r\n-ERR\r\n").is_err(),
            "excess reply bytes are rejected"
        );
        batch.start(&workload, 0, 2);
        assert!(
            batch.receive(&workload, b"+OK\r\n-NO\r\n").is_err(),
            "the replies to the first batch are compared byte by byte"
        );
    }
}
