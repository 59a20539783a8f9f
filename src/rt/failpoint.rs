//! Failpoints: crash injection at named points in the code, for tests with real processes.

/// In a debug build, kills the process if the environment variable `QUORATE_KILL_AT` equals `name`.
pub fn failpoint(name: &str) {
    if cfg!(debug_assertions) && std::env::var("QUORATE_KILL_AT").is_ok_and(|at| at == name) {
        // SAFETY: `raise` takes no pointers.
        unsafe { libc::raise(libc::SIGKILL) };
    }
}
