//! Builds the replication stream from the shards' commands: log order, `SELECT`, `MULTI` and checkpoint boundaries.

use std::collections::{HashSet, VecDeque};

use crate::base::merge::{Batch, Merge};
use crate::data::keyspace::Propagated;
use crate::net::resp::{Args, Decoder, encode_command};

/// The encoded prefix of `HPEXPIREAT`. Redis before 7.4 does not know it, and aborts any `MULTI` that contains it.
pub(super) const FIELD_EXPIRY: &[u8] = b"*6\r\n$10\r\nHPEXPIREAT\r\n";

/// A database and an encoded command.
type Command<'c> = (u8, &'c [u8]);

/// One shard's changes since its last part.
pub struct Part {
    pub shard: usize,
    /// The shard has applied the log up to this index, and has now sent all changes up to it.
    pub upto: u64,
    pub commands: Propagated,
}

/// The next piece of the replication stream.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Piece {
    pub bytes: Vec<u8>,
    /// After this piece, a replica has the state at this log index.
    pub index: u64,
    /// A checkpoint starts at `index`, so a replica that loads it continues after this piece.
    pub is_mark: bool,
}

/// Merges the shards' parts. It buffers only what one shard has applied ahead of another, which the delivery limit
/// bounds.
pub(super) struct PartMerger {
    merge: Merge<Propagated>,
    /// Everything up to this log index has been emitted.
    complete: u64,
    /// Log indexes of checkpoints that the merge has not reached yet.
    marks: VecDeque<u64>,
    /// The database that the stream has selected.
    db: Option<u8>,
    /// False before the first checkpoint, when shards may not have recorded all changes.
    has_started: bool,
}

impl PartMerger {
    pub fn new(shards: usize) -> PartMerger {
        PartMerger {
            merge: Merge::new(shards),
            complete: 0,
            marks: VecDeque::new(),
            db: None,
            has_started: false,
        }
    }

    /// Discards the buffered changes and marks, but keeps each shard's progress.
    pub fn reset(&mut self) {
        self.merge.clear();
        self.marks.clear();
        (self.db, self.has_started) = (None, false);
    }

    /// Records that a checkpoint starts at this log index. No later entry has been delivered yet.
    pub fn mark(&mut self, index: u64) -> Option<Piece> {
        if self.complete < index {
            self.marks.push_back(index);
            return None;
        }
        Some(self.mark_piece(index, Vec::new()))
    }

    /// The piece that ends where a checkpoint begins.
    fn mark_piece(&mut self, index: u64, bytes: Vec<u8>) -> Piece {
        // A replica that starts here has no database selected.
        (self.db, self.has_started) = (None, true);
        self.complete = index;
        Piece {
            bytes,
            index,
            is_mark: true,
        }
    }

    /// Adds a part, and returns the pieces that it completes.
    pub fn add(&mut self, part: Part) -> Vec<Piece> {
        self.merge.add(part.shard, part.upto, part.commands);
        let upto = self.merge.complete().unwrap_or(0);
        let mut pieces = Vec::new();
        while let Some(index) = self.marks.front().copied().filter(|index| *index <= upto) {
            self.marks.pop_front();
            let bytes = self.write(index);
            pieces.push(self.mark_piece(index, bytes));
        }
        if upto > self.complete {
            let bytes = self.write(upto);
            self.complete = upto;
            if self.has_started {
                pieces.push(Piece {
                    bytes,
                    index: upto,
                    is_mark: false,
                });
            }
        }
        pieces
    }

    /// Drains the commands up to a log index, encoded as the replication stream.
    fn write(&mut self, upto: u64) -> Vec<u8> {
        let mut out = Vec::new();
        let mut put = |mutation: &Propagated| match mutation.mutation_at(0) {
            commands if commands.len() < 2 => put_each(commands, &mut self.db, &mut out),
            commands => put_mutation(commands, &mut self.db, &mut out),
        };
        // A mutation that ran in pieces has commands from several shards.
        let mut mutation = Propagated::default();
        self.merge.drain(upto, |version, part, at| {
            if mutation.version_at(0) != Some(version) {
                put(&mutation);
                mutation.clear();
            }
            let commands = part.mutation_at(at);
            let count = commands.len();
            commands.for_each(|(db, command)| mutation.put_encoded(version, db, command));
            at + count
        });
        put(&mutation);
        out
    }
}

/// Appends one mutation's commands as a transaction, with field expiry deferred until after it. If a later command
/// touches such a hash, the transaction is split there, so that the expiry comes first.
fn put_mutation<'c>(
    commands: impl Iterator<Item = Command<'c>>,
    selected: &mut Option<u8>,
    out: &mut Vec<u8>,
) {
    let (mut atomic, mut deferred) = (Vec::new(), Vec::new());
    let mut hashes = HashSet::new();
    for (db, command) in commands {
        if command.starts_with(FIELD_EXPIRY) {
            with_args(command, |args| {
                hashes.extend(args.at(1).map(<[u8]>::to_vec));
            });
            deferred.push((db, command));
            continue;
        }
        let needs = |args: Args<'_>| {
            args.is(0, "swapdb") || args.iter_from(1).any(|word| hashes.contains(word))
        };
        if !deferred.is_empty() && with_args(command, needs) {
            put_transaction(&std::mem::take(&mut atomic), selected, out);
            put_each(deferred.drain(..), selected, out);
            hashes.clear();
        }
        atomic.push((db, command));
    }
    put_transaction(&atomic, selected, out);
    put_each(deferred, selected, out);
}

/// Appends commands, wrapped in `MULTI`/`EXEC` if there are several.
fn put_transaction(commands: &[Command<'_>], selected: &mut Option<u8>, out: &mut Vec<u8>) {
    if commands.len() < 2 {
        return put_each(commands.iter().copied(), selected, out);
    }
    let before = *selected;
    put(&[b"MULTI"], out);
    put_each(commands.iter().copied(), selected, out);
    put(&[b"EXEC"], out);
    // An old server aborts a transaction with an unknown command, including any `SELECT` in it.
    *selected = selected.filter(|db| Some(*db) == before);
}

/// Appends commands, with a `SELECT` wherever the database changes.
fn put_each<'c>(
    commands: impl IntoIterator<Item = Command<'c>>,
    selected: &mut Option<u8>,
    out: &mut Vec<u8>,
) {
    for (db, command) in commands {
        if *selected != Some(db) {
            put(&[b"SELECT", db.to_string().as_bytes()], out);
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

/// Appends a command.
pub(super) fn put(words: &[&[u8]], out: &mut Vec<u8>) {
    encode_command(words, out);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(shard: usize, upto: u64, commands: &[(u64, u8, &str)]) -> Part {
        let mut propagated = Propagated::default();
        for (version, db, word) in commands {
            propagated.put(*version, *db, &[word.as_bytes()]);
        }
        Part {
            shard,
            upto,
            commands: propagated,
        }
    }

    /// Renders each piece's words and index, in parentheses if a checkpoint starts after it.
    fn render(pieces: Vec<Piece>) -> Vec<String> {
        let pieces = pieces.into_iter().map(|piece| {
            let text = String::from_utf8(piece.bytes).unwrap();
            let words = text.lines().filter(|line| !line.starts_with(['*', '$']));
            let words = words.collect::<Vec<_>>().join(" ");
            match piece.is_mark {
                true => format!("({words}) {}", piece.index),
                false => format!("{words} {}", piece.index),
            }
        });
        pieces.collect()
    }

    const fn at(index: u64, position: u64) -> u64 {
        crate::base::key_version::Version::new(index, position).0
    }

    /// One mutation as it appears in a stream that has database 0 selected.
    fn streamed(lines: &[&str]) -> String {
        let mut propagated = Propagated::default();
        for line in lines {
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            propagated.put(at(1, 0), 0, &words);
        }
        let mut bytes = Vec::new();
        put_mutation(propagated.mutation_at(0), &mut Some(0), &mut bytes);
        let text = String::from_utf8(bytes).unwrap();
        let words = text.lines().filter(|line| !line.starts_with(['*', '$']));
        words.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn field_expiry_is_sent_after_the_transaction() {
        let expiry = "HPEXPIREAT h 9 FIELDS 1 f";
        assert_eq!(
            streamed(&["HSET h f v", expiry, "SET a b"]),
            format!("MULTI HSET h f v SET a b EXEC {expiry}")
        );
        assert_eq!(
            streamed(&["HSET h f v", expiry]),
            format!("HSET h f v {expiry}")
        );
        // Each of these must come after the expiry: it clears it, renames the hash, or moves it.
        for next in ["HSET h f w", "RENAME h i", "swapdb 0 1"] {
            assert_eq!(
                streamed(&["SET a b", "HSET h f v", expiry, next, "SET a c"]),
                format!("MULTI SET a b HSET h f v EXEC {expiry} MULTI {next} SET a c EXEC")
            );
        }
    }

    #[test]
    fn the_pieces_of_a_mutation_are_one_transaction() {
        let mut merger = PartMerger::new(2);
        merger.mark(0);
        let first = part(0, 1, &[(at(1, 0), 0, "a"), (at(1, 1), 0, "c")]);
        assert!(merger.add(first).is_empty());
        let joined = merger.add(part(1, 1, &[(at(1, 0), 0, "b")]));
        assert_eq!(render(joined), ["MULTI SELECT 0 a b EXEC SELECT 0 c 1"]);
    }

    #[test]
    fn parts_are_merged_in_log_order() {
        let mut merger = PartMerger::new(2);
        // Changes before the first checkpoint may be incomplete, so they are dropped.
        assert!(merger.add(part(0, 4, &[(at(4, 0), 0, "early")])).is_empty());
        assert!(merger.mark(5).is_none());
        assert!(merger.add(part(1, 5, &[])).is_empty());
        let started = merger.add(part(0, 7, &[(at(6, 1), 0, "b"), (at(7, 0), 2, "d")]));
        assert_eq!(render(started), ["() 5"]);
        let more = part(
            1,
            6,
            &[(at(6, 0), 0, "a"), (at(6, 2), 1, "c"), (at(6, 2), 1, "C")],
        );
        assert_eq!(
            render(merger.add(more)),
            ["SELECT 0 a b MULTI SELECT 1 c C EXEC 6"]
        );
        // A checkpoint at an index that was already emitted forces a new `SELECT`.
        assert_eq!(render(Vec::from_iter(merger.mark(6))), ["() 6"]);
        assert_eq!(render(merger.add(part(1, 9, &[]))), ["SELECT 2 d 7"]);
        assert!(merger.mark(9).is_none());
        let last = part(0, 10, &[(at(8, 0), 2, "e"), (at(10, 0), 2, "f")]);
        assert_eq!(render(merger.add(last)), ["(e) 9"]);
        assert_eq!(render(merger.add(part(1, 10, &[]))), ["SELECT 2 f 10"]);
        merger.reset();
        assert!(merger.add(part(0, 11, &[])).is_empty());
    }
}
