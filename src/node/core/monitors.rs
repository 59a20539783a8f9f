//! `MONITOR`: what clients ask, shown to those who watch.
//!
//! Each core writes a line for what it takes from its own clients, in Redis' format, and hands the lines
//! of a turn to the cores that have somebody who watches. While nobody does, that costs the test of a flag.

use std::fmt::Write;

use crate::command::secret;
use crate::resp::Args;

/// One core's part.
#[derive(Debug)]
pub struct Monitors {
    /// Somebody watches, on some core.
    pub is_active: bool,
    /// By core: whether somebody watches there, and the lines that it was not sent yet.
    cores: Vec<(bool, Vec<u8>)>,
    /// Connections of this core that watch.
    pub local: Vec<u64>,
}

impl Monitors {
    pub fn new(cores: usize) -> Monitors {
        Monitors {
            is_active: false,
            cores: vec![(false, Vec::new()); cores],
            local: Vec::new(),
        }
    }

    /// Somebody on `core` watches from now on, or nobody any more.
    pub fn set_monitored(&mut self, core: usize, has_monitors: bool) {
        self.cores[core] = (has_monitors, Vec::new());
        self.is_active = self.cores.iter().any(|(has_monitors, _)| *has_monitors);
    }

    /// Shows a request. `now_us` is Unix time, `address` the client's.
    pub fn record(&mut self, now_us: u64, db: u8, address: &str, name: &[u8], args: Args<'_>) {
        let mut line = format!(
            "+{}.{:06} [{db} {address}]",
            now_us / 1_000_000,
            now_us % 1_000_000
        );
        quote(name, &mut line);
        for at in 1..args.len() {
            quote(secret::redacted_arg(name, args, at), &mut line);
        }
        line.push_str("\r\n");
        for (has_monitors, lines) in &mut self.cores {
            if *has_monitors {
                lines.extend_from_slice(line.as_bytes());
            }
        }
    }

    /// Where the lines for each core end now.
    pub fn end_offsets(&self) -> Vec<usize> {
        self.cores.iter().map(|(_, lines)| lines.len()).collect()
    }

    /// Moves what was shown since the ends were `from` to where they were earlier, `to`.
    pub fn move_last_line(&mut self, from: &[usize], to: &[usize]) {
        for (((_, lines), from), to) in self.cores.iter_mut().zip(from).zip(to) {
            lines[*to..].rotate_left(from - to);
        }
    }

    pub fn has_lines(&self, core: usize) -> bool {
        !self.cores[core].1.is_empty()
    }

    /// The lines for `core`, where there are any.
    pub fn take(&mut self, core: usize) -> Option<Vec<u8>> {
        let lines = &mut self.cores[core].1;
        (!lines.is_empty()).then(|| std::mem::take(lines))
    }
}

/// Appends a blank and `text` in quotes, as Redis writes what may be no text.
fn quote(text: &[u8], line: &mut String) {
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
