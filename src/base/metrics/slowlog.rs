//! The slow log: commands that took longer than a threshold.

use std::collections::VecDeque;

/// A command that was slow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlowLogEntry {
    pub id: u64,
    /// When the command ran, as a Unix time in seconds.
    pub time_s: u64,
    pub duration_us: u64,
    /// The command name and arguments, shortened by [`SlowLogEntry::truncate_args`].
    pub arguments: Vec<Vec<u8>>,
    pub client_address: String,
    pub client_name: Vec<u8>,
}

impl SlowLogEntry {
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

/// One core's slow log, of limited length.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct SlowLog {
    entries: VecDeque<SlowLogEntry>,
}

impl SlowLog {
    /// Adds an entry, and keeps only the newest `len_max` entries.
    pub fn push(&mut self, entry: SlowLogEntry, len_max: usize) {
        self.entries.push_front(entry);
        self.entries.truncate(len_max);
    }

    /// The entries, newest first.
    pub fn entries(&self) -> impl Iterator<Item = &SlowLogEntry> {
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
    fn the_slow_log_is_bounded_and_truncates_arguments() {
        let mut log = SlowLog::default();
        for duration_us in 0..5 {
            let arguments = SlowLogEntry::truncate_args(40, (32, 128), |_| &[b'x'; 200]);
            let entry = SlowLogEntry {
                id: duration_us,
                time_s: 1,
                duration_us,
                arguments,
                client_address: String::new(),
                client_name: Vec::new(),
            };
            log.push(entry, 3);
        }
        let retained: Vec<(u64, u64)> = log
            .entries()
            .map(|entry| (entry.id, entry.duration_us))
            .collect();
        assert_eq!(retained, [(4, 4), (3, 3), (2, 2)]);
        let arguments = &log.entries().next().unwrap().arguments;
        assert_eq!(arguments.len(), 32);
        assert!(arguments[0].ends_with(b"... (72 more bytes)"));
        assert_eq!(arguments[31], b"... (9 more arguments)");
        assert!(arguments.iter().all(|one| one.capacity() < 200));
    }
}
