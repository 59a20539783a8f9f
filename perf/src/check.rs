//! Validates replies.
//!
//! Counting bytes alone would count errors as successes. So each connection's first batch is compared byte by byte if
//! its replies are predictable. Every later batch must start with the right type byte, have exactly the expected size,
//! and end in a line feed. Any other reply ends the run with an error that quotes it.

use crate::workload::Workload;

/// One connection's batch in flight.
#[derive(Default)]
pub struct Batch {
    from: usize,
    to: usize,
    outstanding_units: u64,
    has_received: bool,
    is_first_batch_verified: bool,
    /// The reply bytes received for the connection's first batch, kept until the batch is complete and compared.
    first_batch_bytes: Vec<u8>,
}

impl Batch {
    /// Records that requests `from..to` were sent.
    pub fn start(&mut self, workload: &Workload, from: usize, to: usize) {
        self.from = from;
        self.to = to;
        self.outstanding_units = workload.reply_units(from, to);
        self.has_received = false;
    }

    /// Consumes a received chunk of reply bytes. Returns true when the batch is complete.
    ///
    /// # Errors
    /// The chunk does not match the expected replies.
    pub fn receive(&mut self, workload: &Workload, chunk: &[u8]) -> Result<bool, String> {
        if !self.has_received {
            self.has_received = true;
            if chunk[0] != workload.first_reply_byte(self.from) {
                return Err(unexpected_reply("a reply of another kind", chunk));
            }
        }
        if !self.is_first_batch_verified {
            self.first_batch_bytes.extend_from_slice(chunk);
        }
        let units = workload.count_reply_units(chunk);
        self.outstanding_units = self
            .outstanding_units
            .checked_sub(units)
            .ok_or_else(|| unexpected_reply("more than the replies asked for", chunk))?;
        if self.outstanding_units > 0 {
            return Ok(false);
        }
        if chunk[chunk.len() - 1] != b'\n' {
            return Err(unexpected_reply("replies cut off", chunk));
        }
        if !self.is_first_batch_verified {
            self.verify(workload)?;
        }
        Ok(true)
    }

    /// Requests in this batch.
    pub fn requests(&self) -> usize {
        self.to - self.from
    }

    /// The bytes received so far while the first batch is incomplete; empty afterwards.
    pub fn partial_first_batch(&self) -> &[u8] {
        &self.first_batch_bytes
    }

    /// Whether replies are outstanding.
    pub fn is_pending(&self) -> bool {
        self.outstanding_units > 0
    }

    fn verify(&mut self, workload: &Workload) -> Result<(), String> {
        if let Some(expected) = workload.replies(self.from, self.to)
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
        let mut batch = Batch::default();
        batch.start(&workload, 0, 2);
        assert_eq!(batch.receive(&workload, b"+OK\r\n+O"), Ok(false));
        assert!(batch.is_pending());
        assert_eq!(batch.receive(&workload, b"K\r\n"), Ok(true));
    }

    #[test]
    fn errors_are_not_counted_as_successes() {
        let workload = set_workload();
        let mut batch = Batch::default();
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
            "more bytes than asked for"
        );
        batch.start(&workload, 0, 2);
        assert!(
            batch.receive(&workload, b"+OK\r\n-NO\r\n").is_err(),
            "first batch is compared"
        );
    }
}
