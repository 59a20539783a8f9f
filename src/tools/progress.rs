//! Progress output: one line that is redrawn on a terminal, and a periodic line elsewhere.

use std::io::{IsTerminal, stderr};
use std::time::{Duration, Instant};

use super::output::{self, errln};

/// How often it is told, to a terminal and to a file.
const TOLD_EVERY: Duration = Duration::from_millis(200);
const NOTED_EVERY: Duration = Duration::from_secs(10);

/// Characters of the bar.
const BAR: usize = 30;

pub struct Progress {
    what: &'static str,
    /// Bytes in all; 0: nobody knows.
    whole: u64,
    begun: Instant,
    told: Instant,
    is_seen: bool,
}

impl Progress {
    pub fn begin(what: &'static str, whole: u64) -> Progress {
        Progress {
            what,
            whole,
            begun: Instant::now(),
            told: Instant::now(),
            is_seen: stderr().is_terminal(),
        }
    }

    /// So many keys, and bytes, are done.
    #[inline]
    pub fn tell(&mut self, keys: u64, bytes: u64) {
        // Asking the clock for each key would cost more than many of them do.
        if keys.is_multiple_of(1024) {
            self.tell_now_and_then(keys, bytes);
        }
    }

    /// As [`Progress::tell`], for a caller that works in batches.
    pub fn tell_now_and_then(&mut self, keys: u64, bytes: u64) {
        let every = if self.is_seen {
            TOLD_EVERY
        } else {
            NOTED_EVERY
        };
        if self.told.elapsed() >= every {
            self.told = Instant::now();
            let line = self.line(keys, bytes);
            match self.is_seen {
                true => output::err(format_args!("\r{line}\x1b[K")),
                false => errln!("{line}"),
            }
        }
    }

    fn line(&self, keys: u64, bytes: u64) -> String {
        let seconds = self.begun.elapsed().as_secs_f64().max(0.001);
        let rate = format!("{keys} keys, {:.0} per second", keys as f64 / seconds);
        let megabytes = bytes / 1_000_000;
        match self.whole {
            0 => format!("{}: {megabytes} MB, {rate}", self.what),
            whole => {
                let share = bytes.min(whole) as f64 / whole as f64;
                let full = (share * BAR as f64) as usize;
                let bar = format!("{}{}", "#".repeat(full), ".".repeat(BAR - full));
                format!("{}: [{bar}] {:.0} %, {rate}", self.what, share * 100.0)
            }
        }
    }

    /// It is done.
    pub fn end(self, keys: u64, bytes: u64) {
        let line = self.line(keys, bytes);
        let start = if self.is_seen { "\r" } else { "" };
        let end = if self.is_seen { "\x1b[K" } else { "" };
        errln!("{start}{line}{end}");
    }
}
