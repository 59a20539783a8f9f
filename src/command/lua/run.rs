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
    /// The generator state of `math.random`.
    pub random_state: u64,
    /// The number of commands that the script has called.
    pub call_count: u64,
    /// The concatenated arguments of the current `redis.call`.
    pub arguments: Vec<u8>,
    pub argument_spans: Vec<Span>,
    /// The reply that is being converted to Lua values.
    pub reply: Reply<'static>,
}

thread_local! {
    /// The state of the script that is running on this thread.
    static CURRENT_RUN: Cell<Option<NonNull<ScriptRun<'static>>>> = const { Cell::new(None) };
}

/// Calls `work`, during which [`current`] returns `run`. The Lua VM's lock must be held.
pub fn with_current_run<R>(run: &mut ScriptRun<'_>, work: impl FnOnce() -> R) -> R {
    struct ResetGuard;
    impl Drop for ResetGuard {
        fn drop(&mut self) {
            CURRENT_RUN.set(None);
        }
    }
    let guard = ResetGuard;
    CURRENT_RUN.set(Some(NonNull::from(run).cast()));
    let result = work();
    drop(guard);
    result
}

/// The state of the script that is running on this thread. `None` while a script is compiled or a library loads.
///
/// A callback must release the reference before it runs Lua code.
pub fn current<'r>() -> Option<&'r mut ScriptRun<'static>> {
    // SAFETY: the pointer is set only during `with_current_run`, and Lua callbacks run on that thread, one at a time.
    unsafe { CURRENT_RUN.get().map(|mut run| run.as_mut()) }
}

/// Calls [`Server::on_progress`] of the script that is running on this thread, if any.
pub fn report_progress() {
    if let Some(run) = CURRENT_RUN.get() {
        // SAFETY: as in `current`. A callback may hold a reference to the run, so only its pointer to the server is
        // read. The server is not in use, because commands do not run Lua code.
        unsafe { (**(&raw const (*run.as_ptr()).server).cast::<*mut dyn Server>()).on_progress() };
    }
}
