//! Progress output: on a terminal, one line that is redrawn; otherwise, a new line at intervals.

use std::io::{IsTerminal, stderr};
use std::time::{Duration, Instant};

use super::output::{self, errln};

/// How often progress is printed if standard error is a terminal, and if it is not.
const REDRAW_INTERVAL: Duration = Duration::from_millis(200);
const LOG_INTERVAL: Duration = Duration::from_secs(10);

const BAR_WIDTH: usize = 30;

pub struct Progress {
    label: &'static str,
    unit: &'static str,
    /// 0 if unknown.
    total_bytes: u64,
    started: Instant,
    printed_at: Instant,
    is_terminal: bool,
}

impl Progress {
    pub fn start(label: &'static str, total_bytes: u64) -> Progress {
        Progress {
            label,
            unit: "keys",
            total_bytes,
            started: Instant::now(),
            printed_at: Instant::now(),
            is_terminal: stderr().is_terminal(),
        }
    }

    /// Counts something other than keys.
    pub fn counting(self, unit: &'static str) -> Progress {
        Progress { unit, ..self }
    }

    /// Reports the keys and bytes processed so far.
    #[inline]
    pub fn update(&mut self, keys: u64, bytes: u64) {
        // Check the time only every 1024 keys: reading the clock costs more than processing a typical key.
        if keys.is_multiple_of(1024) {
            self.update_batch(keys, bytes);
        }
    }

    /// Like [`Progress::update`], but checks the time on every call, for a caller that works in batches.
    pub fn update_batch(&mut self, keys: u64, bytes: u64) {
        let interval = if self.is_terminal {
            REDRAW_INTERVAL
        } else {
            LOG_INTERVAL
        };
        if self.printed_at.elapsed() >= interval {
            self.printed_at = Instant::now();
            let line = self.format_line(keys, bytes);
            match self.is_terminal {
                true => output::write_stderr(format_args!("\r{line}\x1b[K")),
                false => errln!("{line}"),
            }
        }
    }

    fn format_line(&self, keys: u64, bytes: u64) -> String {
        let seconds = self.started.elapsed().as_secs_f64().max(0.001);
        let rate = format!(
            "{keys} {}, {:.0} per second",
            self.unit,
            keys as f64 / seconds
        );
        let megabytes = bytes / 1_000_000;
        match self.total_bytes {
            0 => format!("{}: {megabytes} MB, {rate}", self.label),
            total_bytes => {
                let fraction = bytes.min(total_bytes) as f64 / total_bytes as f64;
                let full = (fraction * BAR_WIDTH as f64) as usize;
                let bar = format!("{}{}", "#".repeat(full), ".".repeat(BAR_WIDTH - full));
                format!("{}: [{bar}] {:.0} %, {rate}", self.label, fraction * 100.0)
            }
        }
    }

    /// Prints the final line.
    pub fn finish(self, keys: u64, bytes: u64) {
        let line = self.format_line(keys, bytes);
        let start = if self.is_terminal { "\r" } else { "" };
        let end = if self.is_terminal { "\x1b[K" } else { "" };
        errln!("{start}{line}{end}");
    }
}
