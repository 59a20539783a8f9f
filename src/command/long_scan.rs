//! Keeps a long `KEYS` or `SCAN` from looking like an outage. Like a long script (`lua/activity.rs`), it lets Raft run on
//! its core, and suspends the timeouts of requests. Unlike one, it causes no `-BUSY`. None of this affects a reply.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::base::clock;
use crate::base::limits::{
    SCAN_CHECK_BYTES, SCRIPT_LONG_RUNNING_MS, SCRIPT_PREEMPT_MS, SCRIPT_TIMEOUT_SUSPENSION_MS,
};
use crate::rt::preempt;

/// What visiting a key costs, in bytes of its name.
const KEY_OVERHEAD_BYTES: usize = 64;

/// The monotonic time at which a long scan was last seen.
static LONG_SCAN_SEEN_MS: AtomicU64 = AtomicU64::new(0);

/// Whether a long scan is running in this process, or has just ended.
pub fn is_long_scan_running() -> bool {
    let last_ms = LONG_SCAN_SEEN_MS.load(Relaxed);
    last_ms != 0 && clock::monotonic_ms() < last_ms + SCRIPT_TIMEOUT_SUSPENSION_MS
}

#[derive(Default)]
pub(super) struct ScanProgress {
    unchecked_bytes: Cell<usize>,
    first_check_ms: Cell<Option<u64>>,
}

impl ScanProgress {
    #[inline]
    pub fn on_key(&self, key: &[u8]) {
        let bytes = self.unchecked_bytes.get() + key.len() + KEY_OVERHEAD_BYTES;
        self.unchecked_bytes.set(bytes);
        if bytes >= SCAN_CHECK_BYTES {
            self.check_elapsed_time();
        }
    }

    #[cold]
    pub fn check_elapsed_time(&self) {
        let now_ms = clock::monotonic_ms();
        let first_ms = self.first_check_ms.get().unwrap_or(now_ms);
        self.first_check_ms.set(Some(first_ms));
        self.unchecked_bytes.set(0);
        if now_ms >= first_ms + SCRIPT_LONG_RUNNING_MS {
            LONG_SCAN_SEEN_MS.store(now_ms, Relaxed);
        }
        if now_ms >= first_ms + SCRIPT_PREEMPT_MS {
            preempt::yield_point();
        }
    }
}
