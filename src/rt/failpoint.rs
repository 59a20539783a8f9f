//! Failpoints: crash injection at named steps, for tests with real processes.

/// In a debug build, kills the process if the environment variable `QUORATE_KILL_AT` equals `step`.
pub fn failpoint(step: &str) {
    if cfg!(debug_assertions) && std::env::var("QUORATE_KILL_AT").is_ok_and(|at| at == step) {
        // SAFETY: `raise` takes no pointers.
        unsafe { libc::raise(libc::SIGKILL) };
    }
}
