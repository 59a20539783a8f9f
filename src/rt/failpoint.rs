//! Crashes at exact steps, for tests with real processes.

/// Kills a debug build at the step that `QUORATE_KILL_AT` names.
pub fn failpoint(step: &str) {
    if cfg!(debug_assertions) && std::env::var("QUORATE_KILL_AT").is_ok_and(|at| at == step) {
        // SAFETY: `raise` takes no pointers.
        unsafe { libc::raise(libc::SIGKILL) };
    }
}
