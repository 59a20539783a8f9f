//! The wall-clock side of a running script: preemption, the slow-script warning, and the busy flag that tells the node
//! why requests are late. None of it affects the script's result.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::base::clock;
use crate::base::limits::{SCRIPT_BUSY_MS, SCRIPT_LONG_MS, SCRIPT_PREEMPT_MS};
use crate::rt::preempt;

/// When a long script was last seen running, on the steady clock.
static LAST_LONG_MS: AtomicU64 = AtomicU64::new(0);

/// After how many ms a script is logged, 0 for never.
static WARN_AFTER_MS: AtomicU64 = AtomicU64::new(0);

thread_local! {
    /// The time of the running script's first [`tick`], or 0 before it; and when to log it as slow.
    static FIRST_MS: Cell<u64> = const { Cell::new(0) };
    static WARN_AT_MS: Cell<u64> = const { Cell::new(0) };
}

/// Sets `busy-reply-threshold`. All nodes in the process share it.
pub fn warn_after_ms(ms: u64) {
    WARN_AFTER_MS.store(ms, Relaxed);
}

/// Whether a long script runs in this process, or has just ended.
pub fn is_busy() -> bool {
    let last_ms = LAST_LONG_MS.load(Relaxed);
    last_ms != 0 && clock::monotonic_ms() < last_ms + SCRIPT_BUSY_MS
}

pub(super) fn on_script_start() {
    FIRST_MS.set(0);
}

/// Called periodically while a script runs, with the engine's lock held.
pub(super) fn tick() {
    let (now_ms, after_ms) = (clock::monotonic_ms(), WARN_AFTER_MS.load(Relaxed));
    let first_ms = FIRST_MS.get();
    if first_ms == 0 {
        let after_ms = if after_ms == 0 { u64::MAX } else { after_ms };
        WARN_AT_MS.set(now_ms.saturating_add(after_ms));
        return FIRST_MS.set(now_ms);
    }
    if now_ms >= WARN_AT_MS.get() {
        WARN_AT_MS.set(u64::MAX);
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
