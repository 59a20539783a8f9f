//! Failpoints: crashes, stalls and lowered limits at points in the code, for tests with real processes.

use std::fs::File;
use std::io::Write;
use std::time::Duration;

/// In a debug build, kills the process if the environment variable `QUORATE_KILL_AT` equals `name`.
pub fn failpoint(name: &str) {
    if cfg!(debug_assertions) && std::env::var("QUORATE_KILL_AT").is_ok_and(|at| at == name) {
        // SAFETY: `raise` takes no pointers.
        unsafe { libc::raise(libc::SIGKILL) };
    }
}

/// Stands for a long computation. In a debug build, appends a byte to the file that the environment variable
/// `QUORATE_STALL_FILE` names, and keeps calling `on_progress` while that file is locked.
pub fn stall_point(on_progress: impl Fn()) {
    if cfg!(debug_assertions)
        && let Some(path) = std::env::var_os("QUORATE_STALL_FILE")
        && let Ok(mut file) = File::options().append(true).open(path)
        && file.write_all(b".").is_ok()
    {
        while file.try_lock_shared().is_err() {
            std::thread::sleep(Duration::from_millis(1));
            on_progress();
        }
    }
}

/// Returns `limit`, or in a debug build the value of the environment variable `name` if that is lower.
pub fn lowered_limit(name: &str, limit: usize) -> usize {
    let text = std::env::var(name).ok().filter(|_| cfg!(debug_assertions));
    let lowered = text.and_then(|text| text.parse().ok());
    lowered.map_or(limit, |lowered| limit.min(lowered))
}
