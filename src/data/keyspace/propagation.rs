//! The buffer of encoded commands that propagate writes to replicas attached through Redis replication (`PSYNC`).
//!
//! The command runner (`command/runner.rs`) fills it after each command if the shard's keyspace event listener requests
//! [`EventSet::CHANGES_AND_PROPAGATION`](super::EventSet). `command/propagation.rs` defines how each command is
//! propagated. One mutation (a write in the Raft log) may produce several commands. They all carry the mutation's
//! version, which is its log position.

use crate::base::key_version::Version;
use crate::base::merge::Batch;
use crate::net::resp::encode_command;

/// Propagated commands, in one shard's execution order.
#[derive(Debug, Default)]
pub struct PropagationBuffer {
    bytes: Vec<u8>,
    commands: Vec<CommandMeta>,
    /// Commands were dropped, so replicas need a full resync.
    has_overflowed: bool,
}

/// The metadata of one buffered command.
#[derive(Debug, Clone, Copy)]
struct CommandMeta {
    /// The version of the mutation that produced the command.
    version: Version,
    db: u8,
    /// The command's end offset in `bytes`.
    end: usize,
}

impl PropagationBuffer {
    /// A marker, stored as the first argument, for commands that are sent only to `PSYNC` replicas that are quorate
    /// servers. The marker is stripped before sending. These commands carry stream state that Redis 7.0 has no command
    /// for. An `XADD` with this prefix replaces the plain `XADD` that follows it.
    pub const QUORATE_ONLY_PREFIX: &'static [u8] = b"__LOSSLESS";

    pub fn is_empty(&self) -> bool {
        self.commands.is_empty() && !self.has_overflowed
    }

    pub fn has_overflowed(&self) -> bool {
        self.has_overflowed
    }

    /// If the commands of the last mutation exceed `bytes_max`, drops all commands and marks the buffer as overflowed.
    /// O(log commands).
    pub fn enforce_mutation_size_limit(&mut self, bytes_max: u64) {
        if self.bytes.len() as u64 <= bytes_max {
            return;
        }
        let last = self.commands.last().map(|meta| meta.version);
        let earlier = { &self.commands }.partition_point(|meta| Some(meta.version) < last);
        let start = earlier
            .checked_sub(1)
            .map_or(0, |index| self.commands[index].end);
        if (self.bytes.len() - start) as u64 > bytes_max {
            self.clear();
            self.has_overflowed = true;
        }
    }

    /// Encodes and appends a command on database `db`, produced by the mutation with this `version`. O(bytes).
    pub fn put(&mut self, version: u64, db: u8, words: &[&[u8]]) {
        encode_command(words, &mut self.bytes);
        let end = self.bytes.len();
        let version = Version(version);
        self.commands.push(CommandMeta { version, db, end });
    }

    /// Appends a command that is already RESP-encoded.
    pub fn put_encoded(&mut self, version: Version, db: u8, command: &[u8]) {
        self.bytes.extend_from_slice(command);
        let end = self.bytes.len();
        self.commands.push(CommandMeta { version, db, end });
    }

    pub(super) fn command_count(&self) -> usize {
        self.commands.len()
    }

    /// Drops all but the first `count` commands.
    pub(super) fn truncate(&mut self, count: usize) {
        self.commands.truncate(count);
        self.bytes
            .truncate(self.commands.last().map_or(0, |last| last.end));
    }

    pub fn clear(&mut self) {
        self.bytes.clear();
        self.commands.clear();
    }

    /// The buffered command at `index` and the following commands of the same mutation, each with its database number.
    pub fn mutation_commands_at(&self, index: usize) -> impl ExactSizeIterator<Item = (u8, &[u8])> {
        let rest = self.commands.get(index..).unwrap_or_default();
        let version = self.version_at(index);
        let same = rest.iter();
        let count = same
            .take_while(|meta| Some(meta.version) == version)
            .count();
        (index..index + count).map(|number| {
            let meta = self.commands[number];
            let start = match number {
                0 => 0,
                _ => self.commands[number - 1].end,
            };
            (meta.db, &self.bytes[start..meta.end])
        })
    }
}

impl Batch for PropagationBuffer {
    fn version_at(&self, index: usize) -> Option<Version> {
        self.commands.get(index).map(|meta| meta.version)
    }

    fn size_bytes(&self) -> usize {
        self.bytes.len() + size_of_val(&*self.commands)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffered_commands_are_grouped_by_mutation() {
        let mut propagated = PropagationBuffer::default();
        propagated.put(7, 0, &[b"DEL", b"a"]);
        propagated.put(7, 3, &[b"DEL", b"b"]);
        propagated.put(9, 3, &[b"PING"]);
        let commands_at =
            |index: usize| -> Vec<(u8, &[u8])> { propagated.mutation_commands_at(index).collect() };
        assert_eq!(
            commands_at(0),
            [
                (0, &b"*2\r\n$3\r\nDEL\r\n$1\r\na\r\n"[..]),
                (3, b"*2\r\n$3\r\nDEL\r\n$1\r\nb\r\n"),
            ]
        );
        assert_eq!(commands_at(2), [(3, &b"*1\r\n$4\r\nPING\r\n"[..])]);
        assert!(commands_at(3).is_empty());
        assert_eq!(
            [propagated.version_at(1), propagated.version_at(3)],
            [Some(Version(7)), None]
        );
    }
}
