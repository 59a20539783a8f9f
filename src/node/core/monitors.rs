//! `MONITOR`: formats clients' requests for the monitoring connections.
//!
//! Each core formats a line, as Redis does, for every request of its own clients. Once per event loop iteration it
//! sends the lines to the cores that have monitors. Without monitors, the cost is one flag test.

use std::fmt::Write;

use crate::base::slot::ShardSet;
use crate::command::secret;
use crate::net::resp::Args;

/// One core's `MONITOR` state.
#[derive(Debug)]
pub struct Monitors {
    /// At least one core has a `MONITOR` client.
    pub is_active: bool,
    cores_with_monitors: ShardSet,
    /// For each core, the lines not yet sent to it.
    lines: Vec<Vec<u8>>,
    /// This core's monitoring connections.
    pub local_clients: Vec<u64>,
}

impl Monitors {
    pub fn new(cores: usize) -> Monitors {
        Monitors {
            is_active: false,
            cores_with_monitors: ShardSet::default(),
            lines: vec![Vec::new(); cores],
            local_clients: Vec::new(),
        }
    }

    /// Records whether `core` has monitors.
    pub fn set_core_has_monitors(&mut self, core: usize, has_monitors: bool) {
        match has_monitors {
            true => self.cores_with_monitors.insert(core),
            false => self.cores_with_monitors.remove(core),
        }
        self.lines[core] = Vec::new();
        self.is_active = !self.cores_with_monitors.is_empty();
    }

    pub fn cores_with_monitors(&self) -> ShardSet {
        self.cores_with_monitors
    }

    /// Queues the line for a request. `now_us` is Unix time, `address` the client's.
    pub fn record(&mut self, now_us: u64, db: u8, address: &str, name: &[u8], args: Args<'_>) {
        let mut line = format!(
            "+{}.{:06} [{db} {address}]",
            now_us / 1_000_000,
            now_us % 1_000_000
        );
        append_quoted(name, &mut line);
        for index in 1..args.len() {
            append_quoted(secret::redacted_arg(name, args, index), &mut line);
        }
        line.push_str("\r\n");
        for core in self.cores_with_monitors.iter() {
            self.lines[core].extend_from_slice(line.as_bytes());
        }
    }

    /// For each core, the current length in bytes of the lines queued for it.
    pub fn end_offsets(&self) -> Vec<usize> {
        self.lines.iter().map(Vec::len).collect()
    }

    /// Moves the line that was recorded last, which starts at the offsets `from`, back to the earlier offsets `to`.
    /// Both hold one offset per core, from `end_offsets`.
    pub fn move_last_line(&mut self, from: &[usize], to: &[usize]) {
        for ((lines, from), to) in self.lines.iter_mut().zip(from).zip(to) {
            lines[*to..].rotate_left(from - to);
        }
    }

    pub fn has_lines(&self, core: usize) -> bool {
        !self.lines[core].is_empty()
    }

    /// Takes the pending lines for `core`, if any.
    pub fn take(&mut self, core: usize) -> Option<Vec<u8>> {
        let lines = &mut self.lines[core];
        (!lines.is_empty()).then(|| std::mem::take(lines))
    }
}

/// Appends a space and `text` in quotes, with binary bytes escaped as in Redis.
fn append_quoted(text: &[u8], line: &mut String) {
    line.push_str(" \"");
    for byte in text {
        match byte {
            b'\\' | b'"' => line.extend(['\\', char::from(*byte)]),
            b'\n' => line.push_str("\\n"),
            b'\r' => line.push_str("\\r"),
            b'\t' => line.push_str("\\t"),
            0x07 => line.push_str("\\a"),
            0x08 => line.push_str("\\b"),
            b' '..=b'~' => line.push(char::from(*byte)),
            // Writing to a string cannot fail.
            _ => drop(write!(line, "\\x{byte:02x}")),
        }
    }
    line.push('"');
}
