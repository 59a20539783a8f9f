//! What belongs to the script that runs: where Lua's functions find its server.

use std::cell::Cell;
use std::ptr::NonNull;

use crate::resp::{Protocol, Reply, Span};

use super::interface::{Input, Server};

/// One run. It outlives whatever Lua raises, so that what functions allocate is dropped.
pub struct Run<'r> {
    pub server: &'r mut dyn Server,
    pub input: &'r Input<'r>,
    /// The script's SHA-1, or the function's name.
    pub name: &'r str,
    /// What `redis.setresp` said.
    pub protocol: Protocol,
    /// Of `math.random`.
    pub seed: u64,
    /// Commands that it has called.
    pub calls: u64,
    /// The arguments of the command that is called.
    pub arguments: Vec<u8>,
    pub spans: Vec<Span>,
    /// The reply that is being turned into values.
    pub reply: Reply<'static>,
}

thread_local! {
    /// The run that Lua's functions work for.
    static CURRENT: Cell<Option<NonNull<Run<'static>>>> = const { Cell::new(None) };
}

/// Has `work` done with `run` as the one that Lua's functions find. The engine's lock is held.
pub fn enter<R>(run: &mut Run<'_>, work: impl FnOnce() -> R) -> R {
    struct Leave;
    impl Drop for Leave {
        fn drop(&mut self) {
            CURRENT.set(None);
        }
    }
    let leave = Leave;
    CURRENT.set(Some(NonNull::from(run).cast()));
    let result = work();
    drop(leave);
    result
}

/// The run that there is. `None` while a script is compiled or a library loads.
///
/// A function of Lua takes it for a moment, and gives it up before it calls Lua.
pub fn current<'r>() -> Option<&'r mut Run<'static>> {
    // SAFETY: Lua's functions run within `enter`, on its thread, one at a time.
    unsafe { CURRENT.get().map(|mut run| run.as_mut()) }
}
