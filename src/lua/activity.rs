//! What goes by real time while a script runs: preemption, the warning of a slow script, and the word to
//! the node that requests are late because of a script. None of it changes what the script computes.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::clock;
use crate::limits::{SCRIPT_BUSY_MS, SCRIPT_LONG_MS, SCRIPT_PREEMPT_MS};
use crate::rt::preempt;

/// On the steady clock: the running script's first checkpoint, 0 before it; and the last one of any long script.
static FIRST_MS: AtomicU64 = AtomicU64::new(0);
static LAST_LONG_MS: AtomicU64 = AtomicU64::new(0);

/// After how many ms a script is logged, 0 for never; and when the running one will be.
static WARN_AFTER_MS: AtomicU64 = AtomicU64::new(0);
static WARN_AT_MS: AtomicU64 = AtomicU64::new(0);

/// Follows `busy-reply-threshold`. Nodes of one process share it.
pub fn warn_after_ms(ms: u64) {
    WARN_AFTER_MS.store(ms, Relaxed);
}

/// Whether a long script runs in this process, or has just ended.
pub fn is_busy() -> bool {
    let last_ms = LAST_LONG_MS.load(Relaxed);
    last_ms != 0 && clock::steady_ms() < last_ms + SCRIPT_BUSY_MS
}

pub(super) fn script_begins() {
    FIRST_MS.store(0, Relaxed);
}

/// The script has done some more work. The engine's lock is held.
pub(super) fn checkpoint() {
    let (now_ms, after_ms) = (clock::steady_ms(), WARN_AFTER_MS.load(Relaxed));
    let first_ms = FIRST_MS.load(Relaxed);
    if first_ms == 0 {
        let after_ms = if after_ms == 0 { u64::MAX } else { after_ms };
        WARN_AT_MS.store(now_ms.saturating_add(after_ms), Relaxed);
        return FIRST_MS.store(now_ms, Relaxed);
    }
    if now_ms >= WARN_AT_MS.load(Relaxed) {
        WARN_AT_MS.store(u64::MAX, Relaxed);
        tracing::warn!(
            "slow script: still running after {after_ms} ms; other commands wait until it ends or \
             exceeds script-max-work"
        );
    }
    if now_ms >= first_ms + SCRIPT_LONG_MS {
        LAST_LONG_MS.store(now_ms, Relaxed);
    }
    if now_ms >= first_ms + SCRIPT_PREEMPT_MS {
        preempt::point();
    }
}
