//! What the source writes, as it sends it to its replicas.

use std::collections::HashSet;
use std::io;
use std::time::{Duration, Instant};

use crate::catalog::{Reached, Source};
use crate::clock;
use crate::limits::{DATABASES, RDB_PART_BYTES, TRANSACTION_BYTES_MAX};
use crate::remote::{Remote, encode};
use crate::resp::{Decoded, Decoder, parse_int};

use super::translate::{absolute, command_at};
use super::{Batch, Cluster};

/// How often the source is told how far the cluster is, as Redis' replicas do.
const ACKNOWLEDGED_EVERY: Duration = Duration::from_secs(1);

/// How long a wait for more may take before that is done.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// For how long the source may be silent.
const SILENT_MAX: Duration = Duration::from_secs(60);

/// Following it, command by command.
pub struct Stream<'c, C> {
    cluster: &'c C,
    source: &'c Source,
    /// How far the cluster is, and how far with the batch.
    reached: Reached,
    next: Reached,
    batch: Batch,
    committed: Instant,
    in_transaction: bool,
    /// The source wants to know how far the cluster is.
    is_asked: bool,
    /// Commands that were left out, which are said once.
    unknown: HashSet<String>,
}

impl<'c, C: Cluster> Stream<'c, C> {
    pub fn new(cluster: &'c C, source: &'c Source, reached: Reached) -> Self {
        Stream {
            cluster,
            source,
            next: reached.clone(),
            reached,
            batch: Batch::new(),
            committed: Instant::now(),
            in_transaction: false,
            is_asked: false,
            unknown: HashSet::new(),
        }
    }

    /// Takes what comes until the source is not to be followed any more.
    ///
    /// # Errors
    /// Why that ends before.
    pub fn follow(mut self, remote: &mut Remote) -> Result<(), String> {
        let failed = |error: io::Error| error.to_string();
        remote.set_patience(Some(LOOK_EVERY)).map_err(failed)?;
        let (mut told, mut heard) = (Instant::now(), Instant::now());
        self.acknowledge(remote)?;
        loop {
            self.take(remote)?;
            if !self.in_transaction && self.next != self.reached {
                self.commit()?;
            }
            if self.is_asked || told.elapsed() >= ACKNOWLEDGED_EVERY {
                told = Instant::now();
                self.acknowledge(remote)?;
            }
            if !self.cluster.still_follows(self.source) {
                return Ok(());
            }
            match remote.fill() {
                Ok(()) => heard = Instant::now(),
                Err(error) if error.kind() == io::ErrorKind::TimedOut => {
                    if heard.elapsed() > SILENT_MAX {
                        return Err("it is silent".into());
                    }
                }
                Err(error) => return Err(failed(error)),
            }
        }
    }

    /// Takes the commands that have come whole, as many as make a batch.
    fn take(&mut self, remote: &mut Remote) -> Result<(), String> {
        let mut decoder = Decoder::default();
        loop {
            let bytes = remote.pending();
            let used = match decoder.decode(bytes) {
                _ if bytes.is_empty() => break,
                Err(error) => return Err(format!("what it sends makes no sense: {}", error.0)),
                Ok(Decoded::Incomplete) => break,
                // An empty line: a sign of life, which counts.
                Ok(Decoded::Inline(used)) => used,
                Ok(Decoded::Request(used)) => {
                    let spans = decoder.spans().iter();
                    let words = spans.map(|span| &bytes[span.start as usize..span.end as usize]);
                    self.take_command(&words.collect::<Vec<_>>())?;
                    used
                }
            };
            self.next.offset += used as u64;
            remote.take(used);
            if self.batch.bytes >= RDB_PART_BYTES && !self.in_transaction {
                self.commit()?;
            }
            if self.batch.bytes > TRANSACTION_BYTES_MAX {
                return Err("it sends a transaction that is too large".into());
            }
        }
        let received = self.next.offset + remote.pending().len() as u64;
        self.cluster.report(&mut |report| {
            (report.offset_received, report.heard_ms) = (received, clock::now_ms());
        });
        Ok(())
    }

    fn take_command(&mut self, words: &[&[u8]]) -> Result<(), String> {
        let Some(name) = words.first() else {
            return Ok(());
        };
        match &name.to_ascii_lowercase()[..] {
            b"ping" => {}
            b"replconf" => self.is_asked = true,
            b"multi" => self.in_transaction = true,
            b"exec" => self.in_transaction = false,
            b"select" => {
                let db = words.get(1).and_then(|db| parse_int(db));
                let db = db.ok_or("it selects no database")?;
                // One above the last is any of those that are not here.
                self.next.db = u8::try_from(db).unwrap_or(u8::MAX);
            }
            // Subscribers of the source have it from there.
            b"publish" | b"spublish" => {}
            _ if usize::from(self.next.db) >= DATABASES => {
                self.leave_out(format!("what is in databases from {DATABASES} on"));
            }
            _ => {
                let translated = absolute(words, clock::now_ms());
                let translated: Option<Vec<&[u8]>> = translated
                    .as_ref()
                    .map(|words| words.iter().map(Vec::as_slice).collect());
                let words = translated.as_deref().unwrap_or(words);
                match command_at(words, self.next.db, || self.cluster.version()) {
                    Ok(bytes) => self.batch.push(bytes),
                    Err(why) => self.leave_out(why),
                }
            }
        }
        Ok(())
    }

    /// A module's command, or one of a later server: without it the rest is still worth having.
    #[cold]
    fn leave_out(&mut self, why: String) {
        self.cluster.report(&mut |report| report.left_out += 1);
        if self.unknown.len() < 1000 && self.unknown.insert(why.clone()) {
            tracing::warn!("left out: {why}");
        }
    }

    fn commit(&mut self) -> Result<(), String> {
        let batch = std::mem::replace(&mut self.batch, Batch::new());
        let is_empty = batch.is_empty();
        // Signs of life alone need no place in the log of their own, but for who waits for an offset.
        if is_empty && self.committed.elapsed() < ACKNOWLEDGED_EVERY {
            return Ok(());
        }
        batch.commit(
            self.cluster,
            self.source,
            &self.reached,
            &self.next,
            !is_empty,
        )?;
        self.committed = Instant::now();
        self.reached = self.next.clone();
        Ok(())
    }

    /// Tells the source up to where a quorum has all.
    fn acknowledge(&mut self, remote: &mut Remote) -> Result<(), String> {
        self.is_asked = false;
        // What came since and holds nothing to write is here as well.
        let offset = match self.batch.is_empty() && !self.in_transaction {
            true => self.next.offset,
            false => self.reached.offset,
        };
        let mut request = Vec::new();
        encode(&["REPLCONF", "ACK", &offset.to_string()], &mut request);
        remote.send(&request).map_err(|error| error.to_string())
    }
}
