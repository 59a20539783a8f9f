//! A connection that writes until the node dies, and records what was acknowledged. It sends pipelines of steps; a step
//! is one command or one transaction.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use super::commands::{CommandGenerator, Step};
use super::model::{Bytes, Model, TimeWindow};
use crate::kit::{Connection, Value, encode};

/// One test client. Its state persists across restarts of the node.
pub struct Writer {
    pub name: String,
    pub database: usize,
    /// The expected state of this client's keys after all acknowledged steps.
    pub model: Model,
    pub generator: CommandGenerator,
    /// Steps sent without a reply before the node died. Any prefix of them may have taken effect.
    pub in_flight: Vec<Step>,
    /// When the in-flight steps were sent.
    pub sent_ms: u64,
    /// The number of steps acknowledged, summed over all restarts of the node.
    pub acknowledged_steps: u64,
}

pub fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |time| time.as_millis() as u64)
}

impl Step {
    fn encode(&self, out: &mut Vec<u8>) {
        if !self.is_transaction {
            let with = self.durability.map(|level| ["WITH", "DURABILITY", level]);
            let with = with.iter().flatten().map(|word| word.as_bytes().to_vec());
            let args: Vec<Bytes> = with.chain(self.commands[0].iter().cloned()).collect();
            return encode(&args, out);
        }
        encode(&["MULTI"], out);
        self.commands
            .iter()
            .for_each(|command| encode(command, out));
        encode(&["EXEC"], out);
    }

    /// Reads the step's replies, one for each command.
    fn read_replies(&self, connection: &mut Connection) -> io::Result<Vec<Value>> {
        if !self.is_transaction {
            return Ok(vec![connection.reply()?]);
        }
        for _ in 0..=self.commands.len() {
            connection.reply()?;
        }
        match connection.reply()? {
            Value::Array(replies) => Ok(replies),
            other => Ok(vec![other; self.commands.len()]),
        }
    }
}

/// Whether this is an error from a stopping node, which leaves the outcome unknown.
fn is_shutdown_error(reply: &Value) -> bool {
    matches!(reply, Value::Error(text)
        if text.starts_with("SHUTDOWN") || text.starts_with("UNCERTAIN"))
}

impl Writer {
    /// Writes until the connection breaks, which must not be before `stopping` is set.
    ///
    /// # Errors
    /// If a reply differs from the model, or the connection breaks too early.
    pub fn run(&mut self, mut connection: Connection, stopping: &AtomicBool) -> Result<(), String> {
        let name = self.name.clone();
        let broken = |error: io::Error| format!("{name}: {error}");
        let select = connection.call(&["SELECT", &self.database.to_string()]);
        match select {
            Ok(_) => {}
            Err(_) if stopping.load(Ordering::SeqCst) => return Ok(()),
            Err(error) => return Err(broken(error)),
        }
        loop {
            self.sent_ms = now_ms();
            self.in_flight = self.generator.next_pipeline(self.sent_ms);
            self.in_flight.reverse();
            let mut request = Vec::new();
            let steps = self.in_flight.iter().rev();
            steps.for_each(|step| step.encode(&mut request));
            if let Err(error) = self.send_pipeline(&mut connection, &request)? {
                self.in_flight.reverse();
                if stopping.load(Ordering::SeqCst) {
                    return Ok(());
                }
                return Err(broken(error));
            }
        }
    }

    /// Sends one pipeline and checks its replies. Steps without a reply stay in `in_flight`, in reverse order.
    fn send_pipeline(
        &mut self,
        connection: &mut Connection,
        request: &[u8],
    ) -> Result<io::Result<()>, String> {
        let sent = connection.send(request);
        while let Some(step) = self.in_flight.last() {
            let replies = match step.read_replies(connection) {
                Ok(replies) => replies,
                Err(error) => return Ok(Err(error)),
            };
            if replies.iter().any(is_shutdown_error) {
                return Ok(Err(io::ErrorKind::Interrupted.into()));
            }
            let window = TimeWindow {
                from_ms: self.sent_ms,
                to_ms: now_ms(),
            };
            for (index, command) in step.commands.iter().enumerate() {
                let nothing = Value::Nil;
                let reply = replies.get(index).unwrap_or(&nothing);
                let mut outcome = self.model.apply_and_check_reply(command, reply, window);
                if replies.len() != step.commands.len() {
                    outcome = Err(format!("{} replies", replies.len()));
                }
                outcome.map_err(|reason| self.describe_mismatch(step, command, &reason))?;
            }
            self.in_flight.pop();
            self.acknowledged_steps += 1;
        }
        Ok(sent)
    }

    fn describe_mismatch(&self, step: &Step, command: &[Bytes], reason: &str) -> String {
        let words: Vec<String> = command.iter().map(|word| format_bytes(word)).collect();
        format!(
            "{}, step {} ({} commands): {}: {reason}",
            self.name,
            self.acknowledged_steps,
            step.commands.len(),
            words.join(" ")
        )
    }
}

/// Formats bytes for a message, truncating long values.
pub fn format_bytes(bytes: &[u8]) -> String {
    let start = bytes[..bytes.len().min(40)].escape_ascii();
    match bytes.len() {
        0..=40 => format!("\"{start}\""),
        length => format!("\"{start}..\" ({length} bytes)"),
    }
}
