//! Receives signals on a thread instead of in a handler.

/// Signals that only [`BlockedSignals::wait`] receives.
pub struct BlockedSignals(libc::sigset_t);

impl BlockedSignals {
    /// Blocks `signals` in this thread, and in the threads that it spawns from now on.
    pub fn block(signals: impl IntoIterator<Item = i32>) -> BlockedSignals {
        // SAFETY: `sigemptyset` initializes the set before it is used; only this thread's mask changes.
        unsafe {
            let mut set: libc::sigset_t = std::mem::zeroed();
            libc::sigemptyset(&mut set);
            for signal in signals {
                libc::sigaddset(&mut set, signal);
            }
            libc::pthread_sigmask(libc::SIG_BLOCK, &set, std::ptr::null_mut());
            BlockedSignals(set)
        }
    }

    /// Blocks until a signal arrives, and returns its number.
    pub fn wait(&self) -> i32 {
        let mut signal = 0;
        // SAFETY: the set is initialized; the signal's number is written to a local.
        unsafe { libc::sigwait(&self.0, &mut signal) };
        signal
    }
}

/// Runs `cleanup` when SIGINT, SIGTERM or SIGHUP arrives, and then lets that signal end the process. A signal that is
/// ignored, as under `nohup`, stays so. Call it before any thread is spawned.
///
/// # Errors
/// The thread cannot be spawned.
pub fn before_termination(cleanup: fn()) -> std::io::Result<()> {
    // SAFETY: without a new action, sigaction(2) only fills `current`, for which all zeroes are valid.
    let is_default = |signal: &i32| unsafe {
        let mut current: libc::sigaction = std::mem::zeroed();
        libc::sigaction(*signal, std::ptr::null(), &mut current) == 0
            && current.sa_sigaction == libc::SIG_DFL
    };
    let blocked = BlockedSignals::block(
        [libc::SIGINT, libc::SIGTERM, libc::SIGHUP]
            .into_iter()
            .filter(is_default),
    );
    let handle = move || {
        let signal = blocked.wait();
        cleanup();
        // SAFETY: the set is initialized, and only this thread's mask changes.
        unsafe {
            libc::pthread_sigmask(libc::SIG_UNBLOCK, &blocked.0, std::ptr::null_mut());
            libc::raise(signal);
        }
    };
    super::spawn_thread("signals", handle).map(drop)
}
