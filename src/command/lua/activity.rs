//! Wall-clock monitoring of a running script: preempts the script, logs the slow-script warning, and reports
//! long-running scripts so that the node can suspend request timeouts. None of these affects the script's writes.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::base::clock;
use crate::base::limits::{
    SCRIPT_LONG_RUNNING_MS, SCRIPT_PREEMPT_MS, SCRIPT_TIMEOUT_SUSPENSION_MS,
};
use crate::rt::preempt;

/// The monotonic time at which a long-running script was last seen.
static LONG_SCRIPT_SEEN_MS: AtomicU64 = AtomicU64::new(0);

/// The run time after which a script is logged as slow. 0 disables the warning.
static SLOW_SCRIPT_THRESHOLD_MS: AtomicU64 = AtomicU64::new(0);

thread_local! {
    /// When the running script first called [`check_elapsed_time`], or 0 if it has not yet.
    static FIRST_CHECK_MS: Cell<u64> = const { Cell::new(0) };
    /// The monotonic time at which to log the running script as slow.
    static WARN_AT_MS: Cell<u64> = const { Cell::new(0) };
}

/// Sets the run time after which a script is logged as slow (`busy-reply-threshold`). The value is process-wide, so
/// nodes embedded in one process share it.
pub fn set_slow_script_threshold_ms(ms: u64) {
    SLOW_SCRIPT_THRESHOLD_MS.store(ms, Relaxed);
}

/// Whether a long-running script is executing in this process, or has just ended.
pub fn is_long_script_running() -> bool {
    let last_ms = LONG_SCRIPT_SEEN_MS.load(Relaxed);
    last_ms != 0 && clock::monotonic_ms() < last_ms + SCRIPT_TIMEOUT_SUSPENSION_MS
}

pub(super) fn on_script_start() {
    FIRST_CHECK_MS.set(0);
}

/// Warns about, reports or preempts the running script, depending on how long it has run. Called periodically, with the
/// Lua VM's lock held.
pub(super) fn check_elapsed_time() {
    super::run::report_progress();
    let (now_ms, after_ms) = (
        clock::monotonic_ms(),
        SLOW_SCRIPT_THRESHOLD_MS.load(Relaxed),
    );
    let first_ms = FIRST_CHECK_MS.get();
    if first_ms == 0 {
        let after_ms = if after_ms == 0 { u64::MAX } else { after_ms };
        WARN_AT_MS.set(now_ms.saturating_add(after_ms));
        return FIRST_CHECK_MS.set(now_ms);
    }
    if now_ms >= WARN_AT_MS.get() {
        WARN_AT_MS.set(u64::MAX);
        tracing::warn!(
            "slow script: still running after {after_ms} ms; other commands wait or get BUSY until it ends, \
             is killed or exceeds script-max-work"
        );
    }
    if now_ms >= first_ms + SCRIPT_LONG_RUNNING_MS {
        LONG_SCRIPT_SEEN_MS.store(now_ms, Relaxed);
    }
    if now_ms >= first_ms + SCRIPT_PREEMPT_MS {
        preempt::yield_point();
    }
}
