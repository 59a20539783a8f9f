//! An engine is one Lua VM. It runs each script by restoring a snapshot of the VM's memory in which the script is
//! already compiled, and it builds those snapshots.
//!
//! The process has a pool of engines, which grows to the highest number of concurrent scripts. A thread takes the
//! engine that it used last, or the first free one. A script's result does not depend on which engine runs it (see
//! `arena.rs`).

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, TryLockError};
use std::time::{Duration, Instant};

use crossbeam::utils::CachePadded;

use crate::base::limits::{SCRIPT_COMPILED_BYTES_MAX, SCRIPT_VMS_MAX};
use crate::net::resp::{Error, Protocol, Reply};
use crate::rt::preempt;

use super::arena::{Arena, allocate};
use super::cache::{Cache, CacheKey, Compiled};
use super::errors::{self, ScriptFailure};
use super::ffi::{GLOBALS, Lua, MULTRET, UnprotectedError};
use super::interface::{Input, Library, Server};
use super::readonly::set_readonly;
use super::run::{self, ScriptRun, with_current_run};
use super::version::Version;
use super::{budget, reply, setup};

/// The Lua stack indices of the values that every snapshot holds.
pub mod stack {
    /// The error handler, which adds the source location.
    pub const ERROR_HANDLER: i32 = 1;
    /// A C function that takes the compiled script or a library's function table, and returns the Lua function to call
    /// and its arguments.
    pub const PREPARE_CALL: i32 = 2;
    /// The first of the strings in [`SPECIAL_FIELDS`](super::super::reply::SPECIAL_FIELDS). They are preallocated
    /// because reading a script's result must not allocate.
    pub const FIELD_NAMES: i32 = 3;
    /// The compiled script, or a library's table of functions, followed by the other tables described in `library.rs`.
    pub const SCRIPT: i32 = FIELD_NAMES + super::super::reply::SPECIAL_FIELDS.len() as i32;
}

/// A snapshot of the VM's memory.
pub struct VmSnapshot {
    pub bytes: Box<[u8]>,
    pub lua: Lua,
}

// SAFETY: a `Lua` is an address in the engine's memory region, and is used only under the engine's lock.
unsafe impl Send for VmSnapshot {}

/// Identifies a base snapshot: the empty sandbox into which a script or library is compiled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct BaseSnapshotKey {
    pub version: Version,
    pub is_library: bool,
}

/// A library's engine version, source and load result.
type LoadedLibrary = (Version, Box<[u8]>, Result<Library, Error>);

pub struct Engine {
    arena: Arena,
    /// The base snapshots, each built on first use.
    base_snapshots: Vec<(BaseSnapshotKey, VmSnapshot)>,
    cache: Cache,
    /// The result of the last library load. It is cached because every shard executes the same `FUNCTION LOAD`.
    pub last_loaded_library: Option<LoadedLibrary>,
}

static ENGINES: [CachePadded<Mutex<Option<Engine>>>; SCRIPT_VMS_MAX] =
    [const { CachePadded::new(Mutex::new(None)) }; _];

/// The number of usable engines. It is lowered when an engine's memory region cannot be mapped.
static USABLE_ENGINE_COUNT: AtomicUsize = AtomicUsize::new(SCRIPT_VMS_MAX);

thread_local! {
    static IS_SCRIPT_RUNNING: Cell<bool> = const { Cell::new(false) };
    static LAST_ENGINE_INDEX: Cell<usize> = const { Cell::new(0) };
}

/// Runs `work` with an engine from the pool. Waits if all engines are in use.
///
/// # Errors
/// This thread is already running a script, or Lua's memory cannot be mapped.
pub fn with_engine<R>(work: impl FnOnce(&mut Engine) -> Result<R, Error>) -> Result<R, Error> {
    /// Resets the thread's state on drop, even if a command panics.
    struct RunningGuard;
    impl Drop for RunningGuard {
        fn drop(&mut self) {
            budget::stop_metering();
            IS_SCRIPT_RUNNING.set(false);
        }
    }
    if IS_SCRIPT_RUNNING.get() {
        return Err(Error::from_static("ERR a script cannot run scripts"));
    }
    let mut engine = acquire_engine()?;
    IS_SCRIPT_RUNNING.set(true);
    let running = RunningGuard;
    let engine = engine
        .as_mut()
        .expect("`acquire_engine` creates the engine");
    let result = catch_unwind(AssertUnwindSafe(|| work(engine)));
    engine.arena.trim();
    drop(running);
    match result {
        Ok(result) => result,
        // An error outside a protected call, on which stock Lua would exit the process.
        Err(panic) if panic.is::<UnprotectedError>() => {
            Err(Error::from_static("ERR the script was stopped"))
        }
        Err(panic) => resume_unwind(panic),
    }
}

/// The memory of the compiled scripts and of the loaded libraries, in the engines that are not in use.
pub fn compiled_bytes() -> (usize, usize) {
    let engines = ENGINES.iter().filter_map(|engine| engine.try_lock().ok());
    let sizes =
        engines.filter_map(|engine| Some(engine.as_ref()?.cache.script_and_library_bytes()));
    sizes.fold((0, 0), |sum, sizes| (sum.0 + sizes.0, sum.1 + sizes.1))
}

/// Calls `visit` with the cache of each engine that is not in use. Returns whether none was in use.
fn for_each_free_cache(visit: impl Fn(&mut Cache)) -> bool {
    let mut has_visited_all = true;
    for engine in &ENGINES {
        let mut engine = match engine.try_lock() {
            Ok(engine) => engine,
            Err(TryLockError::Poisoned(poisoned)) => poisoned.into_inner(),
            Err(TryLockError::WouldBlock) => {
                has_visited_all = false;
                continue;
            }
        };
        engine.iter_mut().for_each(|one| visit(&mut one.cache));
    }
    has_visited_all
}

/// Drops the compiled scripts and libraries for which `keep` returns false. Returns false if an engine was in use, and
/// so has been skipped.
pub fn retain_compiled(keep: impl Fn(Compiled<'_>) -> bool) -> bool {
    for_each_free_cache(|cache| cache.retain(&keep))
}

/// Drops the compiled scripts and libraries that have not run since the last call.
pub fn drop_idle_compiled() {
    for_each_free_cache(|cache| {
        cache.retain(|compiled| !compiled.is_idle);
        cache.start_idle_period();
    });
}

/// Locks a free engine, creating it on first use.
///
/// # Errors
/// The memory region of the first engine cannot be mapped.
fn acquire_engine() -> Result<MutexGuard<'static, Option<Engine>>, Error> {
    /// How long to spin before assuming that all engines are running long scripts, and sleeping between attempts.
    const SPIN_TIMEOUT: Duration = Duration::from_millis(1);
    let mut spin_start = None;
    loop {
        for index in
            std::iter::once(LAST_ENGINE_INDEX.get()).chain(0..USABLE_ENGINE_COUNT.load(Relaxed))
        {
            let mut engine = match ENGINES[index].try_lock() {
                Ok(engine) => engine,
                // Poisoning is harmless: restoring the next snapshot overwrites any VM state that a panic left behind.
                Err(TryLockError::Poisoned(poisoned)) => poisoned.into_inner(),
                Err(TryLockError::WouldBlock) => continue,
            };
            if engine.is_none() {
                match Engine::new(index) {
                    Ok(new) => *engine = Some(new),
                    Err(error) if index == 0 => return Err(error),
                    Err(_) => {
                        USABLE_ENGINE_COUNT.fetch_min(index, Relaxed);
                        break;
                    }
                }
            }
            LAST_ENGINE_INDEX.set(index);
            return Ok(engine);
        }
        if spin_start.get_or_insert_with(Instant::now).elapsed() < SPIN_TIMEOUT {
            std::thread::yield_now();
        } else {
            preempt::yield_point();
            std::thread::sleep(SPIN_TIMEOUT);
        }
    }
}

impl Engine {
    fn new(index: usize) -> Result<Engine, Error> {
        Ok(Engine {
            arena: Arena::map(index)?,
            base_snapshots: Vec::new(),
            cache: Cache::default(),
            last_loaded_library: None,
        })
    }

    /// Restores a base snapshot into the arena, building it on first use.
    fn restore_base_snapshot(&mut self, base: BaseSnapshotKey) -> Result<Lua, Error> {
        let known = self
            .base_snapshots
            .iter()
            .position(|(known, _)| *known == base);
        if known.is_none() {
            self.arena.clear();
            budget::start_metering(u64::MAX, base.version);
            // SAFETY: `allocate` is the arena's allocator, and the region is never unmapped.
            let lua = unsafe { Lua::new(allocate, self.arena.base_pointer()) };
            let lua = lua.ok_or(Error::from_static("ERR Lua cannot be set up"))?;
            setup::build_sandbox(lua, base.is_library)?;
            self.base_snapshots
                .push((base, take_snapshot(lua, &mut self.arena)?));
        }
        let (_, snapshot) = &self.base_snapshots[known.unwrap_or(self.base_snapshots.len() - 1)];
        self.arena
            .restore(&snapshot.bytes, SCRIPT_COMPILED_BYTES_MAX);
        Ok(snapshot.lua)
    }

    /// Builds the snapshot of a script or library, starting from a base snapshot. `push_code` pushes the script or
    /// library onto the Lua stack.
    ///
    /// # Errors
    /// `push_code` fails, or exceeds the work or memory limit.
    pub fn build_snapshot<R>(
        &mut self,
        base: BaseSnapshotKey,
        push_code: impl FnOnce(Lua) -> Result<R, Error>,
    ) -> Result<(VmSnapshot, R), Error> {
        let lua = self.restore_base_snapshot(base)?;
        budget::start_metering(base.version.compile_work_max(), base.version);
        lua.set_hook(budget::instruction_hook, budget::INSTRUCTIONS_PER_HOOK);
        let added = push_code(lua);
        let is_spent = budget::is_exhausted();
        budget::stop_metering();
        match added {
            _ if self.arena.is_out_of_memory() => Err(errors::MEMORY_LIMIT_EXCEEDED),
            Err(_) if is_spent && !base.is_library => Err(errors::WORK_LIMIT_EXCEEDED),
            Err(error) => Err(error),
            Ok(added) => Ok((take_snapshot(lua, &mut self.arena)?, added)),
        }
    }

    /// Runs the script or function for `key`, building its snapshot with `push_code` if it is not cached. `name` is the
    /// script's SHA-1 or the function's name, and appears in errors.
    ///
    /// # Errors
    /// The script exceeds a limit, or its snapshot cannot be built. Its own error is a reply.
    pub fn run(
        &mut self,
        key: CacheKey<'_>,
        name: &str,
        input: &Input<'_>,
        server: &mut dyn Server,
        push_code: impl FnOnce(Lua) -> Result<(), Error>,
    ) -> Result<Reply<'static>, Error> {
        let snapshot = match self.cache.get(key) {
            Some(snapshot) => snapshot,
            None => {
                let (snapshot, ()) = self.build_snapshot(key.base, push_code)?;
                self.cache.put(key, snapshot)
            }
        };
        let lua = snapshot.lua;
        self.arena
            .restore(&snapshot.bytes, input.limits.memory_bytes);
        budget::start_metering(input.limits.work, input.limits.version);
        lua.set_hook(budget::instruction_hook, budget::INSTRUCTIONS_PER_HOOK);
        let mut run = ScriptRun {
            server,
            input,
            name,
            protocol: Protocol::Resp2,
            random_state: input.seed,
            call_count: 0,
            arguments: Vec::with_capacity(256),
            argument_spans: Vec::with_capacity(16),
            reply: Reply::Null,
        };
        let failed = with_current_run(&mut run, || {
            let top = lua.top();
            lua.push_value(stack::PREPARE_CALL);
            lua.push_value(stack::SCRIPT);
            match lua.pcall(1, MULTRET, 0) {
                0 => lua.pcall(lua.top() - top - 1, 1, stack::ERROR_HANDLER) != 0,
                _ => true,
            }
        });
        let protocol = run.protocol;
        let is_spent = budget::is_exhausted();
        budget::stop_metering();
        if self.arena.is_out_of_memory() {
            Err(errors::memory_limit_error(&input.limits))
        } else if is_spent {
            Err(errors::work_limit_error(&input.limits))
        } else if failed {
            Ok(Reply::Error(
                ScriptFailure::from_stack(lua, lua.top()).into_error(name),
            ))
        } else {
            reply::lua_to_reply(lua, lua.top(), protocol, input)
        }
    }
}

/// Collects garbage, then copies the VM's memory into a snapshot.
fn take_snapshot(lua: Lua, arena: &mut Arena) -> Result<VmSnapshot, Error> {
    match lua.run_protected(Lua::collect_garbage) {
        true => Ok(VmSnapshot {
            bytes: arena.snapshot(),
            lua,
        }),
        false => Err(errors::MEMORY_LIMIT_EXCEEDED),
    }
}

/// Prepares the call of an `EVAL` script: sets the globals `KEYS` and `ARGV`. The script itself takes no arguments.
pub extern "C-unwind" fn prepare_script_call(lua: Lua) -> i32 {
    let Some(run) = run::current() else { return 0 };
    let input = run.input;
    set_readonly(lua, GLOBALS, false);
    for (name, values) in [(c"KEYS", input.keys), (c"ARGV", input.args)] {
        reply::push_array(lua, values.iter(), false, |lua, value| {
            lua.push_bytes(value)
        });
        lua.set_field(GLOBALS, name);
    }
    set_readonly(lua, GLOBALS, true);
    1
}

/// Prepares the call of the library function that `FCALL` names: passes the keys and the arguments as two tables.
pub extern "C-unwind" fn prepare_function_call(lua: Lua) -> i32 {
    let Some(run) = run::current() else { return 0 };
    let (input, name) = (run.input, run.name);
    lua.push_bytes(name.as_bytes());
    lua.raw_get(1);
    for values in [input.keys, input.args] {
        reply::push_array(lua, values.iter(), false, |lua, value| {
            lua.push_bytes(value)
        });
    }
    3
}
