//! The state of the running script, through which Lua callbacks reach the server.

use std::cell::Cell;
use std::ptr::NonNull;

use crate::net::resp::{Protocol, Reply, Span};

use super::interface::{Input, Server};

/// The state of one script execution. A Lua error skips destructors but never unwinds past this struct, so buffers that
/// callbacks store here do not leak.
pub struct ScriptRun<'r> {
    pub server: &'r mut dyn Server,
    pub input: &'r Input<'r>,
    /// The script's SHA-1, or the function's name.
    pub name: &'r str,
    /// Set by `redis.setresp`.
    pub protocol: Protocol,
    /// The state of `math.random`.
    pub seed: u64,
    pub call_count: u64,
    /// The arguments of the current call.
    pub arguments: Vec<u8>,
    pub spans: Vec<Span>,
    /// The reply that is being converted to Lua values.
    pub reply: Reply<'static>,
}

thread_local! {
    /// This thread's current run.
    static CURRENT: Cell<Option<NonNull<ScriptRun<'static>>>> = const { Cell::new(None) };
}

/// Runs `work` with `run` as the current run. The engine's lock must be held.
pub fn enter<R>(run: &mut ScriptRun<'_>, work: impl FnOnce() -> R) -> R {
    struct ResetGuard;
    impl Drop for ResetGuard {
        fn drop(&mut self) {
            CURRENT.set(None);
        }
    }
    let guard = ResetGuard;
    CURRENT.set(Some(NonNull::from(run).cast()));
    let result = work();
    drop(guard);
    result
}

/// The current run. `None` while a script is compiled or a library loads.
///
/// A callback must release the reference before it runs Lua code.
pub fn current<'r>() -> Option<&'r mut ScriptRun<'static>> {
    // SAFETY: Lua's functions run within `enter`, on its thread, one at a time.
    unsafe { CURRENT.get().map(|mut run| run.as_mut()) }
}
