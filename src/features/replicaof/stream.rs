//! Applies the replication stream of the *source* (the Redis server that `REPLICAOF` replicates) in batches, and
//! acknowledges replication offsets. A *dropped write* is a write of the source that this cluster cannot apply.

use std::collections::HashSet;
use std::io;
use std::time::{Duration, Instant};

use crate::base::clock;
use crate::base::limits::{
    DATABASES, RDB_PART_BYTES, SOURCE_BATCH_BYTES_MAX, SOURCE_BATCH_COMMANDS_MAX_VERSION_1,
};
use crate::catalog::{DroppedWrites, Feature, Source, SourcePosition};
use crate::command::is_db_independent;
use crate::net::resp::{encode_command, parse_int};
use crate::net::resp_client::RespClient;
use crate::rt;

use super::batch::Batch;
use super::reader::{CommandReader, SkipReason};
use super::translate::{
    clamp_db_index, display_name, encode_mutation_for_version, find_command,
    missing_database_reason, with_absolute_expiry,
};
use super::{Cluster, LinkError};

/// How often the replication offset is acknowledged. A Redis replica uses the same interval.
const ACK_INTERVAL: Duration = Duration::from_secs(1);

/// The read timeout, so that acknowledgements are sent while the source is idle.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The maximum number of distinct reasons for dropped writes that one connection warns about.
const WARNED_DROP_REASONS_MAX: usize = 1000;

/// The state of applying one connection's command stream.
pub struct StreamApplier<'c, C> {
    cluster: &'c C,
    source: &'c Source,
    /// The replication position after the last committed batch.
    committed_position: SourcePosition,
    /// The replication position after the batch that is being built.
    next_position: SourcePosition,
    /// The writes that were dropped up to `committed_position`. `None` if unknown.
    dropped_writes: Option<DroppedWrites>,
    batch: Batch,
    batch_bytes_max: usize,
    last_commit_at: Instant,
    in_transaction: bool,
    /// The source has sent `REPLCONF GETACK`.
    ack_requested: bool,
    warned_drop_reasons: HashSet<String>,
}

/// Wraps an I/O error as transient, because a reconnect is likely to help.
fn transient_error(error: io::Error) -> LinkError {
    LinkError {
        message: error.to_string(),
        is_transient: true,
    }
}

impl<'c, C: Cluster> StreamApplier<'c, C> {
    pub fn new(
        cluster: &'c C,
        source: &'c Source,
        committed_position: SourcePosition,
        dropped_writes: Option<DroppedWrites>,
    ) -> Self {
        StreamApplier {
            cluster,
            source,
            next_position: committed_position.clone(),
            in_transaction: committed_position.is_in_transaction,
            committed_position,
            dropped_writes,
            batch: Batch::default(),
            batch_bytes_max: rt::lowered_limit(
                "QUORATE_SOURCE_BATCH_BYTES",
                SOURCE_BATCH_BYTES_MAX,
            ),
            last_commit_at: Instant::now(),
            ack_requested: false,
            warned_drop_reasons: HashSet::new(),
        }
    }

    /// Applies the stream until the configured source or the Raft leader changes, or a full sync is needed.
    ///
    /// # Errors
    /// The connection failed, or a batch could not be committed.
    pub fn replicate(mut self, remote: &mut RespClient) -> Result<(), LinkError> {
        let first_offset = self.committed_position.offset;
        self.run(remote).map_err(|mut error| {
            // Skip the backoff if the offset advanced. If it did not, a retry would fail on the same bytes.
            error.is_transient |= self.committed_position.offset > first_offset;
            error
        })
    }

    fn run(&mut self, remote: &mut RespClient) -> Result<(), LinkError> {
        remote
            .set_timeout(Some(POLL_INTERVAL))
            .map_err(transient_error)?;
        let (mut last_ack, mut last_received) = (Instant::now(), Instant::now());
        let mut reader = CommandReader::default();
        self.acknowledge(remote)?;
        loop {
            self.read_commands(&mut reader, remote)?;
            if !self.in_transaction && self.next_position != self.committed_position {
                self.commit()?;
            }
            if self.ack_requested || last_ack.elapsed() >= ACK_INTERVAL {
                last_ack = Instant::now();
                self.acknowledge(remote)?;
            }
            let needs_full_sync = self.dropped_writes.is_none()
                && Feature::SourceFidelity.is_in(self.cluster.version());
            if needs_full_sync || !self.cluster.should_replicate(self.source) {
                return Ok(());
            }
            match remote.fill() {
                Ok(()) => {
                    last_received = Instant::now();
                    let now_ms = clock::now_ms();
                    self.cluster
                        .update_link_status(&mut |status| status.last_io_ms = now_ms);
                }
                Err(error)
                    if error.kind() == io::ErrorKind::TimedOut
                        && last_received.elapsed() <= IDLE_TIMEOUT => {}
                Err(error) => return Err(transient_error(error)),
            }
        }
    }

    /// Consumes all complete commands in the input, and commits each full batch.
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
            match reader.skip_reason() {
                None => self.handle_command(&words)?,
                Some(SkipReason::Inline) => self.count_dropped_write("inline command".into()),
                Some(SkipReason::TooLarge) => {
                    self.count_dropped_write(format!("'{}' is too large", display_name(&words)));
                }
            }
            self.next_position.offset += reader.wire_bytes();
            reader.reset();
            if self.batch.bytes >= RDB_PART_BYTES && !self.in_transaction {
                self.commit()?;
            }
        }
        let received =
            self.next_position.offset + reader.wire_bytes() + remote.pending().len() as u64;
        self.cluster
            .update_link_status(&mut |status| status.offset_received = received);
        Ok(())
    }

    fn handle_command(&mut self, words: &[&[u8]]) -> Result<(), String> {
        let Some(name) = words.first() else {
            return Ok(());
        };
        let is = |index: usize, name: &[u8]| {
            words
                .get(index)
                .is_some_and(|word| word.eq_ignore_ascii_case(name))
        };
        let has_database = usize::from(self.next_position.db) < DATABASES;
        match &name.to_ascii_lowercase()[..] {
            b"ping" => {}
            b"replconf" => self.ack_requested = true,
            b"multi" => self.in_transaction = true,
            b"exec" => self.in_transaction = false,
            b"select" => {
                let db = words.get(1).and_then(|db| parse_int(db));
                self.next_position.db = clamp_db_index(db.ok_or("invalid SELECT in the stream")?);
            }
            // Valkey replicates the state of slot migrations, which is not data.
            b"cluster" if is(1, b"setslot") => {}
            _ if has_database => self.add_to_batch(words, self.next_position.db)?,
            b"flushdb" => {}
            // `FLUSHALL`, `FUNCTION LOAD`, `PUBLISH` and the like do the same in every database.
            _ if find_command(words)
                .is_some_and(|spec| spec.is_publish_command() || is_db_independent(spec)) =>
            {
                self.add_to_batch(words, 0)?;
            }
            _ => self.count_dropped_write(missing_database_reason(self.next_position.db)),
        }
        Ok(())
    }

    fn add_to_batch(&mut self, words: &[&[u8]], db: u8) -> Result<(), String> {
        let translated = with_absolute_expiry(words, clock::now_ms());
        let translated: Option<Vec<&[u8]>> = translated
            .as_ref()
            .map(|words| words.iter().map(Vec::as_slice).collect());
        let words = translated.as_deref().unwrap_or(words);
        let command = match encode_mutation_for_version(words, db, || self.cluster.version()) {
            Ok(command) => command,
            Err(reason) => {
                self.count_dropped_write(reason);
                return Ok(());
            }
        };
        let is_full = self.batch.bytes + command.len() > self.batch_bytes_max
            || (self.batch.command_count() >= SOURCE_BATCH_COMMANDS_MAX_VERSION_1
                && !Feature::SourceFidelity.is_in(self.cluster.version()));
        if is_full && !self.batch.is_empty() {
            self.commit()?;
        }
        self.batch.push(command);
        Ok(())
    }

    /// Skips and counts an unsupported write, such as a module's command, so that replication can continue.
    #[cold]
    fn count_dropped_write(&mut self, reason: String) {
        self.batch.count_dropped_write(&reason);
        if self.warned_drop_reasons.len() < WARNED_DROP_REASONS_MAX
            && !self.warned_drop_reasons.contains(&reason)
        {
            tracing::warn!("dropped a write of the source: {reason}");
            self.warned_drop_reasons.insert(reason);
        }
    }

    fn commit(&mut self) -> Result<(), String> {
        let batch = std::mem::take(&mut self.batch);
        let is_empty = batch.is_empty();
        // A batch without writes (only pings) merely advances the committed offset, so commit at most one such batch
        // per `ACK_INTERVAL`.
        if is_empty && self.last_commit_at.elapsed() < ACK_INTERVAL {
            return Ok(());
        }
        self.next_position.is_in_transaction =
            self.in_transaction && Feature::GuardedSourceTransactions.is_in(self.cluster.version());
        let (from, to) = (&self.committed_position, &self.next_position);
        self.dropped_writes = batch.commit(self.cluster, self.source, from, to, !is_empty)?;
        self.last_commit_at = Instant::now();
        self.committed_position = self.next_position.clone();
        Ok(())
    }

    /// Acknowledges the offset up to which a quorum has every write. Repeating an old offset keeps the link alive.
    fn acknowledge(&mut self, remote: &mut RespClient) -> Result<(), LinkError> {
        self.ack_requested = false;
        let offset = match self
            .dropped_writes
            .as_ref()
            .map(DroppedWrites::offset_before_first_drop)
        {
            None => 0,
            Some(Some(offset)) => offset,
            // The bytes since the last commit contain no write, so they can be acknowledged too.
            Some(None) if self.batch.is_empty() && !self.in_transaction => {
                self.next_position.offset
            }
            Some(None) => self.committed_position.offset,
        };
        let mut request = Vec::new();
        encode_command(&["REPLCONF", "ACK", &offset.to_string()], &mut request);
        remote.send(&request).map_err(transient_error)
    }
}
