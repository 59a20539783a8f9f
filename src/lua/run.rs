//! What belongs to the script that runs: where Lua's functions find its server.

use std::cell::UnsafeCell;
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

/// Holds the run that Lua's functions work for.
struct Current(UnsafeCell<Option<NonNull<Run<'static>>>>);

// SAFETY: it is touched under the engine's lock.
unsafe impl Sync for Current {}

static CURRENT: Current = Current(UnsafeCell::new(None));

/// Has `work` done with `run` as the one that Lua's functions find. The engine's lock is held.
pub fn enter<R>(run: &mut Run<'_>, work: impl FnOnce() -> R) -> R {
    struct Leave;
    impl Drop for Leave {
        fn drop(&mut self) {
            // SAFETY: the lock is held.
            unsafe { *CURRENT.0.get() = None };
        }
    }
    let leave = Leave;
    // SAFETY: the lock is held, and `leave` ends this before `run` does.
    unsafe { *CURRENT.0.get() = Some(NonNull::from(run).cast()) };
    let result = work();
    drop(leave);
    result
}

/// The run that there is. `None` while a script is compiled or a library loads.
///
/// A function of Lua takes it for a moment, and gives it up before it calls Lua.
pub fn current<'r>() -> Option<&'r mut Run<'static>> {
    // SAFETY: Lua's functions run within `enter`, under the engine's lock, one at a time.
    unsafe { (*CURRENT.0.get()).map(|mut run| run.as_mut()) }
}
