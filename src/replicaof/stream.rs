//! Applies the source's replication stream in batches, and acknowledges offsets.

use std::collections::HashSet;
use std::io;
use std::time::{Duration, Instant};

use crate::catalog::{Dropped, Source, SourcePosition, version};
use crate::clock;
use crate::command::is_db_independent;
use crate::limits::{
    DATABASES, RDB_PART_BYTES, SOURCE_BATCH_COMMANDS_MAX_VERSION_1, TRANSACTION_BYTES_MAX,
};
use crate::resp::encode_command;
use crate::resp::parse_int;
use crate::resp_client::RespClient;

use super::batch::Batch;
use super::reader::{CommandReader, Skipped};
use super::translate::{
    command_at, database, display_name, find, missing_database, with_absolute_expiry,
};
use super::{Cluster, LinkError};

/// How often the source is told how far the cluster is, as Redis' replicas do.
const ACK_INTERVAL: Duration = Duration::from_secs(1);

/// How long a wait for more may take before that is done.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// For how long the source may be silent.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Distinct reasons for dropped writes that one connection logs.
const LOGGED_REASONS_MAX: usize = 1000;

/// Following it, command by command.
pub struct Stream<'c, C> {
    cluster: &'c C,
    source: &'c Source,
    /// How far the cluster is, and how far with the batch.
    position: SourcePosition,
    next: SourcePosition,
    /// The writes that were dropped up to `position`. `None`: unknown.
    dropped: Option<Dropped>,
    batch: Batch,
    committed: Instant,
    in_transaction: bool,
    /// The source wants to know how far the cluster is.
    ack_requested: bool,
    logged_reasons: HashSet<String>,
}

/// A reconnect is likely to help.
fn disconnected(error: io::Error) -> LinkError {
    LinkError {
        text: error.to_string(),
        is_transient: true,
    }
}

impl<'c, C: Cluster> Stream<'c, C> {
    pub fn new(
        cluster: &'c C,
        source: &'c Source,
        position: SourcePosition,
        dropped: Option<Dropped>,
    ) -> Self {
        Stream {
            cluster,
            source,
            next: position.clone(),
            position,
            dropped,
            batch: Batch::default(),
            committed: Instant::now(),
            in_transaction: false,
            ack_requested: false,
            logged_reasons: HashSet::new(),
        }
    }

    /// Takes what comes until the source is not to be followed any more, or needs a full sync.
    ///
    /// # Errors
    /// Why that ends before.
    pub fn replicate(mut self, remote: &mut RespClient) -> Result<(), LinkError> {
        let first_offset = self.position.offset;
        self.run(remote).map_err(|mut error| {
            // Without progress, the same bytes would fail in the same way.
            error.is_transient |= self.position.offset > first_offset;
            error
        })
    }

    fn run(&mut self, remote: &mut RespClient) -> Result<(), LinkError> {
        remote
            .set_timeout(Some(POLL_INTERVAL))
            .map_err(disconnected)?;
        let (mut last_ack, mut last_received) = (Instant::now(), Instant::now());
        let mut reader = CommandReader::default();
        self.acknowledge(remote)?;
        loop {
            self.read_commands(&mut reader, remote)?;
            if !self.in_transaction && self.next != self.position {
                self.commit()?;
            }
            if self.ack_requested || last_ack.elapsed() >= ACK_INTERVAL {
                last_ack = Instant::now();
                self.acknowledge(remote)?;
            }
            let needs_full_sync =
                self.dropped.is_none() && self.cluster.version() >= version::SECOND;
            if needs_full_sync || !self.cluster.should_replicate(self.source) {
                return Ok(());
            }
            match remote.fill() {
                Ok(()) => {
                    last_received = Instant::now();
                    let now_ms = clock::now_ms();
                    self.cluster
                        .report(&mut |report| report.last_io_ms = now_ms);
                }
                Err(error)
                    if error.kind() == io::ErrorKind::TimedOut
                        && last_received.elapsed() <= IDLE_TIMEOUT => {}
                Err(error) => return Err(disconnected(error)),
            }
        }
    }

    /// Takes the commands that have come whole, as many as make a batch.
    fn read_commands(
        &mut self,
        reader: &mut CommandReader,
        remote: &mut RespClient,
    ) -> Result<(), String> {
        loop {
            let used = reader.feed(remote.pending());
            remote.consume(used.map_err(|error| format!("protocol error in the stream: {error}"))?);
            if !reader.is_complete() {
                break;
            }
            let words = reader.arguments();
            match reader.skipped() {
                None => self.handle_command(&words)?,
                Some(Skipped::Inline) => self.drop_write("inline command".into()),
                Some(Skipped::TooLarge) => {
                    self.drop_write(format!("'{}' is too large", display_name(&words)));
                }
            }
            self.next.offset += reader.wire_bytes();
            reader.reset();
            if self.batch.bytes >= RDB_PART_BYTES && !self.in_transaction {
                self.commit()?;
            }
        }
        let received = self.next.offset + reader.wire_bytes() + remote.pending().len() as u64;
        self.cluster
            .report(&mut |report| report.offset_received = received);
        Ok(())
    }

    fn handle_command(&mut self, words: &[&[u8]]) -> Result<(), String> {
        let Some(name) = words.first() else {
            return Ok(());
        };
        let is = |at: usize, name: &[u8]| {
            words
                .get(at)
                .is_some_and(|word| word.eq_ignore_ascii_case(name))
        };
        let has_database = usize::from(self.next.db) < DATABASES;
        match &name.to_ascii_lowercase()[..] {
            b"ping" => {}
            b"replconf" => self.ack_requested = true,
            b"multi" => self.in_transaction = true,
            b"exec" => self.in_transaction = false,
            b"select" => {
                let db = words.get(1).and_then(|db| parse_int(db));
                self.next.db = database(db.ok_or("invalid SELECT in the stream")?);
            }
            // Valkey replicates the state of slot migrations, which is no data.
            b"cluster" if is(1, b"setslot") => {}
            _ if has_database => self.log(words, self.next.db)?,
            b"flushdb" => {}
            // `FLUSHALL`, `FUNCTION LOAD`, `PUBLISH` and the like do the same in every database.
            _ if find(words).is_some_and(|spec| spec.publishes() || is_db_independent(spec)) => {
                self.log(words, 0)?;
            }
            _ => self.drop_write(missing_database(self.next.db)),
        }
        Ok(())
    }

    fn log(&mut self, words: &[&[u8]], db: u8) -> Result<(), String> {
        let translated = with_absolute_expiry(words, clock::now_ms());
        let translated: Option<Vec<&[u8]>> = translated
            .as_ref()
            .map(|words| words.iter().map(Vec::as_slice).collect());
        let words = translated.as_deref().unwrap_or(words);
        let command = match command_at(words, db, || self.cluster.version()) {
            Ok(command) => command,
            Err(reason) => {
                self.drop_write(reason);
                return Ok(());
            }
        };
        // A transaction that does not fit into one step is applied in several: whole, but not atomically.
        let is_full = self.batch.bytes + command.len() > TRANSACTION_BYTES_MAX
            || (self.batch.commands() >= SOURCE_BATCH_COMMANDS_MAX_VERSION_1
                && self.cluster.version() < version::SECOND);
        if is_full && !self.batch.is_empty() {
            self.commit()?;
        }
        self.batch.push(command);
        Ok(())
    }

    /// A module's command, or one of a later server: without it the rest is still worth having.
    #[cold]
    fn drop_write(&mut self, reason: String) {
        self.batch.drop_write(&reason);
        if self.logged_reasons.len() < LOGGED_REASONS_MAX && !self.logged_reasons.contains(&reason)
        {
            tracing::warn!("dropped a write of the source: {reason}");
            self.logged_reasons.insert(reason);
        }
    }

    fn commit(&mut self) -> Result<(), String> {
        let batch = std::mem::take(&mut self.batch);
        let is_empty = batch.is_empty();
        // Signs of life alone need no place in the log of their own, but for who waits for an offset.
        if is_empty && self.committed.elapsed() < ACK_INTERVAL {
            return Ok(());
        }
        let (from, to) = (&self.position, &self.next);
        self.dropped = batch.commit(self.cluster, self.source, from, to, !is_empty)?;
        self.committed = Instant::now();
        self.position = self.next.clone();
        Ok(())
    }

    /// Tells the source up to where a quorum has all. Repeating an old offset keeps the link alive.
    fn acknowledge(&mut self, remote: &mut RespClient) -> Result<(), LinkError> {
        self.ack_requested = false;
        let offset = match self.dropped.as_ref().map(Dropped::complete_offset) {
            None => 0,
            Some(Some(offset)) => offset,
            // What came since and holds nothing to write is here as well.
            Some(None) if self.batch.is_empty() && !self.in_transaction => self.next.offset,
            Some(None) => self.position.offset,
        };
        let mut request = Vec::new();
        encode_command(&["REPLCONF", "ACK", &offset.to_string()], &mut request);
        remote.send(&request).map_err(disconnected)
    }
}
