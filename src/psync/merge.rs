//! Builds the replication stream for Redis replicas from the commands that the shards propagate. It merges them in Raft
//! log order, inserts `SELECT` and `MULTI`, and marks the positions of checkpoints.
//!
//! A *mutation* is one write command in the Raft log. It may be propagated as several commands.

use std::collections::{HashSet, VecDeque};

use crate::base::merge::{Batch, RoutedIndexes, ShardMerger};
use crate::data::keyspace::PropagationBuffer;
use crate::net::resp::{Args, Decoder, encode_command};

/// The encoded prefix of `HPEXPIREAT`. Redis before 7.4 does not know it, and aborts any `MULTI` that contains it.
pub(super) const HPEXPIREAT_PREFIX: &[u8] = b"*6\r\n$10\r\nHPEXPIREAT\r\n";

/// A database number and a RESP-encoded command.
type PropagatedCommand<'c> = (u8, &'c [u8]);

/// The changes that one shard has applied since it last sent any.
pub struct ShardChanges {
    pub shard: usize,
    /// The shard has applied the log up to this index, and has now sent all changes up to it.
    pub applied_index: u64,
    pub commands: PropagationBuffer,
}

/// A chunk of the replication stream.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct StreamChunk {
    pub bytes: Vec<u8>,
    /// After this chunk, a replica has the state at this log index.
    pub index: u64,
    /// A checkpoint is taken at `index`, so a replica that loads it receives the stream from the end of this chunk on.
    pub ends_at_checkpoint: bool,
}

/// Merges the shards' changes in log order. It buffers only what one shard has applied ahead of another.
pub(super) struct ChangeMerger {
    merge: ShardMerger<PropagationBuffer>,
    /// Everything up to this log index has been emitted.
    emitted_index: u64,
    /// Log indexes of checkpoints that the merge has not reached yet.
    pending_checkpoints: VecDeque<u64>,
    /// The database that the stream has selected.
    db: Option<u8>,
    /// Whether the first checkpoint has been reached. Earlier changes are discarded, because shards may not have
    /// recorded all of them.
    has_started: bool,
}

impl ChangeMerger {
    pub fn new(shards: usize) -> ChangeMerger {
        ChangeMerger {
            merge: ShardMerger::new(shards),
            emitted_index: 0,
            pending_checkpoints: VecDeque::new(),
            db: None,
            has_started: false,
        }
    }

    pub fn routed_indexes(&self) -> RoutedIndexes {
        self.merge.routed_indexes()
    }

    pub fn buffered_bytes(&self) -> usize {
        self.merge.buffered_bytes()
    }

    /// Discards the buffered changes and pending checkpoints, but keeps each shard's progress.
    pub fn reset(&mut self) {
        self.merge.clear();
        self.pending_checkpoints.clear();
        (self.db, self.has_started) = (None, false);
    }

    /// Records that a checkpoint is taken at this log index. No later entry may have been passed to the shards yet.
    /// Returns an empty chunk that marks the checkpoint, if the merge has already reached the index.
    pub fn mark_checkpoint(&mut self, index: u64) -> Option<StreamChunk> {
        if self.emitted_index < index {
            self.pending_checkpoints.push_back(index);
            return None;
        }
        Some(self.checkpoint_chunk(index, Vec::new()))
    }

    /// Builds the chunk that ends at the log index of a checkpoint.
    fn checkpoint_chunk(&mut self, index: u64, bytes: Vec<u8>) -> StreamChunk {
        // A replica that starts here has no database selected.
        (self.db, self.has_started) = (None, true);
        self.emitted_index = index;
        StreamChunk {
            bytes,
            index,
            ends_at_checkpoint: true,
        }
    }

    /// Adds a shard's changes, and returns the stream chunks that are now complete.
    pub fn add(&mut self, changes: ShardChanges) -> Vec<StreamChunk> {
        self.merge
            .add(changes.shard, changes.applied_index, changes.commands);
        let upto = self.merge.min_applied_index().unwrap_or(0);
        let mut chunks = Vec::new();
        while let Some(index) = self
            .pending_checkpoints
            .front()
            .copied()
            .filter(|index| *index <= upto)
        {
            self.pending_checkpoints.pop_front();
            let bytes = self.drain_encoded(index);
            chunks.push(self.checkpoint_chunk(index, bytes));
        }
        if upto > self.emitted_index {
            let bytes = self.drain_encoded(upto);
            self.emitted_index = upto;
            if self.has_started {
                chunks.push(StreamChunk {
                    bytes,
                    index: upto,
                    ends_at_checkpoint: false,
                });
            }
        }
        chunks
    }

    /// Drains the commands up to a log index, encoded as the replication stream.
    fn drain_encoded(&mut self, upto: u64) -> Vec<u8> {
        let mut out = Vec::new();
        let mut put = |mutation: &PropagationBuffer| match mutation.mutation_commands_at(0) {
            commands if commands.len() < 2 => {
                put_commands_with_select(commands, &mut self.db, &mut out)
            }
            commands => put_mutation(commands, &mut self.db, &mut out),
        };
        // A mutation that ran on several shards, such as `MSET`, has commands from each of them.
        let mut mutation = PropagationBuffer::default();
        self.merge.drain(upto, |version, changes, position| {
            if mutation.version_at(0) != Some(version) {
                put(&mutation);
                mutation.clear();
            }
            let commands = changes.mutation_commands_at(position);
            let count = commands.len();
            commands.for_each(|(db, command)| mutation.put_encoded(version, db, command));
            position + count
        });
        put(&mutation);
        out
    }
}

/// Appends one mutation's commands as a transaction, with `HPEXPIREAT` commands deferred until after it. If a later
/// command touches a hash with a deferred expiry, the transaction ends before that command and a new one begins, so
/// that the expiry comes first.
fn put_mutation<'c>(
    commands: impl Iterator<Item = PropagatedCommand<'c>>,
    selected: &mut Option<u8>,
    out: &mut Vec<u8>,
) {
    let (mut atomic, mut deferred) = (Vec::new(), Vec::new());
    let mut hashes = HashSet::new();
    for (db, command) in commands {
        if command.starts_with(HPEXPIREAT_PREFIX) {
            with_args(command, |args| {
                hashes.extend(args.try_get(1).map(<[u8]>::to_vec));
            });
            deferred.push((db, command));
            continue;
        }
        let needs = |args: Args<'_>| {
            args.is(0, "swapdb") || args.iter_from(1).any(|word| hashes.contains(word))
        };
        if !deferred.is_empty() && with_args(command, needs) {
            put_transaction(&std::mem::take(&mut atomic), selected, out);
            put_commands_with_select(deferred.drain(..), selected, out);
            hashes.clear();
        }
        atomic.push((db, command));
    }
    put_transaction(&atomic, selected, out);
    put_commands_with_select(deferred, selected, out);
}

/// Appends commands, wrapped in `MULTI`/`EXEC` if there are several.
fn put_transaction(
    commands: &[PropagatedCommand<'_>],
    selected: &mut Option<u8>,
    out: &mut Vec<u8>,
) {
    if commands.len() < 2 {
        return put_commands_with_select(commands.iter().copied(), selected, out);
    }
    let before = *selected;
    put_command(&[b"MULTI"], out);
    put_commands_with_select(commands.iter().copied(), selected, out);
    put_command(&[b"EXEC"], out);
    // An older replica discards a whole transaction that has an unknown command, including any `SELECT` in it. So if
    // the transaction changed the database, select it again before the next command.
    *selected = selected.filter(|db| Some(*db) == before);
}

/// Appends commands, with a `SELECT` wherever the database changes.
fn put_commands_with_select<'c>(
    commands: impl IntoIterator<Item = PropagatedCommand<'c>>,
    selected: &mut Option<u8>,
    out: &mut Vec<u8>,
) {
    for (db, command) in commands {
        if *selected != Some(db) {
            put_command(&[b"SELECT", db.to_string().as_bytes()], out);
            *selected = Some(db);
        }
        out.extend_from_slice(command);
    }
}

/// Calls `inspect` with the arguments of a command that this node encoded.
fn with_args<R>(command: &[u8], inspect: impl FnOnce(Args<'_>) -> R) -> R {
    let mut decoder = Decoder::default();
    let decoded = decoder.decode(command);
    debug_assert!(decoded.is_ok(), "{decoded:?}");
    inspect(Args::new(command, decoder.spans()))
}

/// Appends a RESP-encoded command.
pub(super) fn put_command(words: &[&[u8]], out: &mut Vec<u8>) {
    encode_command(words, out);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shard_changes(
        shard: usize,
        applied_index: u64,
        commands: &[(u64, u8, &str)],
    ) -> ShardChanges {
        let mut propagated = PropagationBuffer::default();
        for (version, db, word) in commands {
            propagated.put(*version, *db, &[word.as_bytes()]);
        }
        ShardChanges {
            shard,
            applied_index,
            commands: propagated,
        }
    }

    /// Renders each chunk as the text of its commands, then its log index. The text is in parentheses if the chunk ends
    /// at a checkpoint.
    fn render(chunks: Vec<StreamChunk>) -> Vec<String> {
        let chunks = chunks.into_iter().map(|chunk| {
            let text = String::from_utf8(chunk.bytes).unwrap();
            let words = text.lines().filter(|line| !line.starts_with(['*', '$']));
            let words = words.collect::<Vec<_>>().join(" ");
            match chunk.ends_at_checkpoint {
                true => format!("({words}) {}", chunk.index),
                false => format!("{words} {}", chunk.index),
            }
        });
        chunks.collect()
    }

    const fn version_at(index: u64, position: u64) -> u64 {
        crate::base::key_version::Version::new(index, position).0
    }

    /// One mutation as it appears in a stream that has database 0 selected.
    fn render_mutation(lines: &[&str]) -> String {
        let mut propagated = PropagationBuffer::default();
        for line in lines {
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            propagated.put(version_at(1, 0), 0, &words);
        }
        let mut bytes = Vec::new();
        put_mutation(propagated.mutation_commands_at(0), &mut Some(0), &mut bytes);
        let text = String::from_utf8(bytes).unwrap();
        let words = text.lines().filter(|line| !line.starts_with(['*', '$']));
        words.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn field_expiry_is_sent_after_the_transaction() {
        let expiry = "HPEXPIREAT h 9 FIELDS 1 f";
        assert_eq!(
            render_mutation(&["HSET h f v", expiry, "SET a b"]),
            format!("MULTI HSET h f v SET a b EXEC {expiry}")
        );
        assert_eq!(
            render_mutation(&["HSET h f v", expiry]),
            format!("HSET h f v {expiry}")
        );
        // `HPEXPIREAT` must not be deferred past these commands, which clear the field's TTL, rename the hash, or move
        // it to another database.
        for next in ["HSET h f w", "RENAME h i", "swapdb 0 1"] {
            assert_eq!(
                render_mutation(&["SET a b", "HSET h f v", expiry, next, "SET a c"]),
                format!("MULTI SET a b HSET h f v EXEC {expiry} MULTI {next} SET a c EXEC")
            );
        }
    }

    #[test]
    fn a_multi_shard_command_is_streamed_as_one_transaction() {
        let mut merger = ChangeMerger::new(2);
        merger.mark_checkpoint(0);
        let first = shard_changes(
            0,
            1,
            &[(version_at(1, 0), 0, "a"), (version_at(1, 1), 0, "c")],
        );
        assert!(merger.add(first).is_empty());
        let joined = merger.add(shard_changes(1, 1, &[(version_at(1, 0), 0, "b")]));
        assert_eq!(render(joined), ["MULTI SELECT 0 a b EXEC SELECT 0 c 1"]);
    }

    #[test]
    fn shard_changes_are_merged_in_log_order() {
        let mut merger = ChangeMerger::new(2);
        // Changes before the first checkpoint may be incomplete, so they are dropped.
        assert!(
            merger
                .add(shard_changes(0, 4, &[(version_at(4, 0), 0, "early")]))
                .is_empty()
        );
        assert!(merger.mark_checkpoint(5).is_none());
        assert!(merger.add(shard_changes(1, 5, &[])).is_empty());
        let started = merger.add(shard_changes(
            0,
            7,
            &[(version_at(6, 1), 0, "b"), (version_at(7, 0), 2, "d")],
        ));
        assert_eq!(render(started), ["() 5"]);
        let more = shard_changes(
            1,
            6,
            &[
                (version_at(6, 0), 0, "a"),
                (version_at(6, 2), 1, "c"),
                (version_at(6, 2), 1, "C"),
            ],
        );
        assert_eq!(
            render(merger.add(more)),
            ["SELECT 0 a b MULTI SELECT 1 c C EXEC 6"]
        );
        // A checkpoint at an index that was already emitted forces a new `SELECT`.
        assert_eq!(render(Vec::from_iter(merger.mark_checkpoint(6))), ["() 6"]);
        assert_eq!(
            render(merger.add(shard_changes(1, 9, &[]))),
            ["SELECT 2 d 7"]
        );
        assert!(merger.mark_checkpoint(9).is_none());
        let last = shard_changes(
            0,
            10,
            &[(version_at(8, 0), 2, "e"), (version_at(10, 0), 2, "f")],
        );
        assert_eq!(render(merger.add(last)), ["(e) 9"]);
        assert_eq!(
            render(merger.add(shard_changes(1, 10, &[]))),
            ["SELECT 2 f 10"]
        );
        merger.reset();
        assert!(merger.add(shard_changes(0, 11, &[])).is_empty());
    }
}
