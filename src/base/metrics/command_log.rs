//! The command logs: commands whose duration, request or reply exceeded a threshold.

use std::collections::VecDeque;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommandLogKind {
    /// The log that `SLOWLOG` shows.
    Slow,
    LargeRequest,
    LargeReply,
}

impl CommandLogKind {
    pub const ALL: [CommandLogKind; 3] = [Self::Slow, Self::LargeRequest, Self::LargeReply];

    /// The name in `COMMANDLOG`.
    pub fn name(self) -> &'static str {
        ["slow", "large-request", "large-reply"][self as usize]
    }
}

/// A command that was slow or large.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommandLogEntry {
    pub kind: CommandLogKind,
    pub id: u64,
    /// When the command ran, as a Unix time in seconds.
    pub time_s: u64,
    /// Microseconds or bytes, depending on the log.
    pub value: u64,
    /// The command name and arguments, shortened by [`CommandLogEntry::truncate_args`].
    pub arguments: Vec<Vec<u8>>,
    pub client_address: String,
    pub client_name: Vec<u8>,
}

impl CommandLogEntry {
    /// Copies a command's `count` arguments, which `argument_at` returns by index. As in Redis, too many or too long
    /// arguments are truncated. Only the retained bytes are copied.
    pub fn truncate_args<'w>(
        count: usize,
        (arguments_max, bytes_max): (usize, usize),
        argument_at: impl Fn(usize) -> &'w [u8],
    ) -> Vec<Vec<u8>> {
        let retained = match count > arguments_max {
            true => arguments_max - 1,
            false => count,
        };
        let truncate = |index| {
            let argument = argument_at(index);
            let Some((head, more)) = argument.split_at_checked(bytes_max) else {
                return argument.to_vec();
            };
            match more.len() {
                0 => head.to_vec(),
                more => [head, format!("... ({more} more bytes)").as_bytes()].concat(),
            }
        };
        let more = count - retained;
        let marker = (more > 0).then(|| format!("... ({more} more arguments)").into_bytes());
        (0..retained).map(truncate).chain(marker).collect()
    }
}

/// One core's part of a command log, of limited length.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct CommandLog {
    entries: VecDeque<CommandLogEntry>,
}

impl CommandLog {
    /// Adds an entry, and keeps only the newest `len_max` entries.
    pub fn push(&mut self, entry: CommandLogEntry, len_max: usize) {
        self.entries.push_front(entry);
        self.entries.truncate(len_max);
    }

    /// The entries, newest first.
    pub fn entries(&self) -> impl Iterator<Item = &CommandLogEntry> {
        self.entries.iter()
    }

    pub fn clear(&mut self) {
        self.entries.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_is_bounded_and_truncates_arguments() {
        let mut log = CommandLog::default();
        for value in 0..5 {
            let arguments = CommandLogEntry::truncate_args(40, (32, 128), |_| &[b'x'; 200]);
            let entry = CommandLogEntry {
                kind: CommandLogKind::Slow,
                id: value,
                time_s: 1,
                value,
                arguments,
                client_address: String::new(),
                client_name: Vec::new(),
            };
            log.push(entry, 3);
        }
        let retained: Vec<(u64, u64)> =
            log.entries().map(|entry| (entry.id, entry.value)).collect();
        assert_eq!(retained, [(4, 4), (3, 3), (2, 2)]);
        let arguments = &log.entries().next().unwrap().arguments;
        assert_eq!(arguments.len(), 32);
        assert!(arguments[0].ends_with(b"... (72 more bytes)"));
        assert_eq!(arguments[31], b"... (9 more arguments)");
        assert!(arguments.iter().all(|one| one.capacity() < 200));
    }
}
