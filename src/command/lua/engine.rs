//! A Lua VM. It builds the memory snapshots (*images*) that scripts start from, and runs the scripts.
//!
//! The process has a pool of engines, which grows to the highest number of concurrent scripts. A thread takes the
//! engine that it used last, or the first free one. Results do not depend on the engine (see `arena.rs`).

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
use super::cache::{Cache, CacheKey};
use super::errors::{self, Failure};
use super::ffi::{GLOBALS, Lua, MULTRET, UnprotectedError};
use super::interface::{Input, Library, Server};
use super::run::{self, ScriptRun, enter};
use super::version::Version;
use super::{budget, reply, setup};

/// Fixed stack indices in every image.
pub mod stack {
    /// The error handler, which adds the source location.
    pub const HANDLER: i32 = 1;
    /// The function that prepares a run. Given the script or library, it returns the function to call and its
    /// arguments.
    pub const PREPARE: i32 = 2;
    /// The strings of [`FIELDS`](super::super::reply::FIELDS), preallocated because reading a result must not allocate.
    pub const FIELDS: i32 = 3;
    /// The compiled script, or a library's function table followed by its other tables.
    pub const SCRIPT: i32 = FIELDS + super::super::reply::FIELDS.len() as i32;
}

/// A snapshot of the VM's memory.
pub struct Image {
    pub bytes: Box<[u8]>,
    pub lua: Lua,
}

// SAFETY: a `Lua` is an address in the region, used under the engine's lock.
unsafe impl Send for Image {}

/// Identifies a base image: the sandbox into which a script or library is compiled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct BaseImageKey {
    pub version: Version,
    pub is_library: bool,
}

/// A library's engine version, source and load result.
type LoadedLibrary = (Version, Box<[u8]>, Result<Library, Error>);

pub struct Engine {
    arena: Arena,
    /// The base images, each built on first use.
    base_images: Vec<(BaseImageKey, Image)>,
    cache: Cache,
    /// Caches the last library load, because every shard loads the same library.
    pub last_loaded: Option<LoadedLibrary>,
}

static ENGINES: [CachePadded<Mutex<Option<Engine>>>; SCRIPT_VMS_MAX] =
    [const { CachePadded::new(Mutex::new(None)) }; _];

/// The number of usable engines. It is lowered when an engine's memory region cannot be mapped.
static USABLE_ENGINES: AtomicUsize = AtomicUsize::new(SCRIPT_VMS_MAX);

thread_local! {
    static IS_RUNNING: Cell<bool> = const { Cell::new(false) };
    static LAST_ENGINE_INDEX: Cell<usize> = const { Cell::new(0) };
}

/// Runs `work` with an engine. Waits if all are in use.
///
/// # Errors
/// This thread is already running a script, or Lua's memory cannot be mapped.
pub fn with<R>(work: impl FnOnce(&mut Engine) -> Result<R, Error>) -> Result<R, Error> {
    /// Resets the thread's state on drop, even if a command panics.
    struct RunningGuard;
    impl Drop for RunningGuard {
        fn drop(&mut self) {
            budget::close();
            IS_RUNNING.set(false);
        }
    }
    if IS_RUNNING.get() {
        return Err(Error::fixed("ERR a script cannot run scripts"));
    }
    let mut engine = lock()?;
    IS_RUNNING.set(true);
    let running = RunningGuard;
    let engine = engine.as_mut().expect("`lock` creates the engine");
    let result = catch_unwind(AssertUnwindSafe(|| work(engine)));
    engine.arena.trim();
    drop(running);
    match result {
        Ok(result) => result,
        // An error outside a protected call, on which stock Lua would exit the process.
        Err(panic) if panic.is::<UnprotectedError>() => {
            Err(Error::fixed("ERR the script was stopped"))
        }
        Err(panic) => resume_unwind(panic),
    }
}

/// Locks a free engine, creating it on first use.
///
/// # Errors
/// Not even the first engine can be mapped.
fn lock() -> Result<MutexGuard<'static, Option<Engine>>, Error> {
    /// How long to spin before assuming that all engines run long scripts.
    const SPIN_TIMEOUT: Duration = Duration::from_millis(1);
    let mut spin_start = None;
    loop {
        for index in std::iter::once(LAST_ENGINE_INDEX.get()).chain(0..USABLE_ENGINES.load(Relaxed))
        {
            let mut engine = match ENGINES[index].try_lock() {
                Ok(engine) => engine,
                // Poisoning is harmless: restoring the next image overwrites any VM state that a panic left behind.
                Err(TryLockError::Poisoned(poisoned)) => poisoned.into_inner(),
                Err(TryLockError::WouldBlock) => continue,
            };
            if engine.is_none() {
                match Engine::new(index) {
                    Ok(new) => *engine = Some(new),
                    Err(error) if index == 0 => return Err(error),
                    Err(_) => {
                        USABLE_ENGINES.fetch_min(index, Relaxed);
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
            base_images: Vec::new(),
            cache: Cache::default(),
            last_loaded: None,
        })
    }

    /// Restores a base image into the arena, building it on first use.
    fn restore(&mut self, base: BaseImageKey) -> Result<Lua, Error> {
        let known = self
            .base_images
            .iter()
            .position(|(known, _)| *known == base);
        if known.is_none() {
            self.arena.clear();
            budget::open(u64::MAX, base.version);
            // SAFETY: `allocate` is the arena's allocator, and the region is never unmapped.
            let lua = unsafe { Lua::new(allocate, self.arena.start()) };
            let lua = lua.ok_or(Error::fixed("ERR Lua cannot be set up"))?;
            setup::prepare(lua, base.is_library)?;
            self.base_images
                .push((base, take_image(lua, &mut self.arena)?));
        }
        let (_, image) = &self.base_images[known.unwrap_or(self.base_images.len() - 1)];
        self.arena.restore(&image.bytes, SCRIPT_COMPILED_BYTES_MAX);
        Ok(image.lua)
    }

    /// Builds an image from a base image. `push_code` pushes the script or library onto the Lua stack.
    ///
    /// # Errors
    /// `push_code` fails, or exceeds the work or memory limit.
    pub fn build_image<R>(
        &mut self,
        base: BaseImageKey,
        push_code: impl FnOnce(Lua) -> Result<R, Error>,
    ) -> Result<(Image, R), Error> {
        let lua = self.restore(base)?;
        budget::open(base.version.compile_work_max(), base.version);
        lua.set_hook(budget::hook, budget::HOOK_INSTRUCTIONS);
        let added = push_code(lua);
        let is_spent = budget::is_exhausted();
        budget::close();
        match added {
            _ if self.arena.is_full() => Err(errors::MEMORY_LIMIT_EXCEEDED),
            Err(_) if is_spent && !base.is_library => Err(errors::WORK_LIMIT_EXCEEDED),
            Err(error) => Err(error),
            Ok(added) => Ok((take_image(lua, &mut self.arena)?, added)),
        }
    }

    /// Runs the script or function for `key`, building its image with `push_code` if it is not cached. `name` appears
    /// in errors.
    ///
    /// # Errors
    /// The script fails, or its image cannot be built.
    pub fn run(
        &mut self,
        key: CacheKey<'_>,
        name: &str,
        input: &Input<'_>,
        server: &mut dyn Server,
        push_code: impl FnOnce(Lua) -> Result<(), Error>,
    ) -> Result<Reply<'static>, Error> {
        let image = match self.cache.get(key) {
            Some(image) => image,
            None => {
                let (image, ()) = self.build_image(key.base, push_code)?;
                self.cache.put(key, image)
            }
        };
        let lua = image.lua;
        self.arena.restore(&image.bytes, input.limits.memory_bytes);
        budget::open(input.limits.work, input.limits.version);
        lua.set_hook(budget::hook, budget::HOOK_INSTRUCTIONS);
        let mut run = ScriptRun {
            server,
            input,
            name,
            protocol: Protocol::Resp2,
            seed: input.seed,
            call_count: 0,
            arguments: Vec::with_capacity(256),
            spans: Vec::with_capacity(16),
            reply: Reply::Null,
        };
        let failed = enter(&mut run, || {
            let top = lua.top();
            lua.push_value(stack::PREPARE);
            lua.push_value(stack::SCRIPT);
            match lua.pcall(1, MULTRET, 0) {
                0 => lua.pcall(lua.top() - top - 1, 1, stack::HANDLER) != 0,
                _ => true,
            }
        });
        let protocol = run.protocol;
        let is_spent = budget::is_exhausted();
        budget::close();
        if self.arena.is_full() {
            Err(errors::out_of_memory(&input.limits))
        } else if is_spent {
            Err(errors::out_of_work(&input.limits))
        } else if failed {
            Err(Failure::read(lua, lua.top()).into_error(name))
        } else {
            Ok(reply::lua_to_reply(lua, lua.top(), protocol, input))
        }
    }
}

/// Collects garbage, then copies the VM's memory into an image.
fn take_image(lua: Lua, arena: &mut Arena) -> Result<Image, Error> {
    match lua.protect(Lua::collect_garbage) {
        true => Ok(Image {
            bytes: arena.snapshot(),
            lua,
        }),
        false => Err(errors::MEMORY_LIMIT_EXCEEDED),
    }
}

/// Prepares a script's call: sets the globals `KEYS` and `ARGV`, and passes no arguments.
pub extern "C-unwind" fn push_script(lua: Lua) -> i32 {
    let Some(run) = run::current() else { return 0 };
    let input = run.input;
    setup::set_locked(lua, GLOBALS, false);
    for (name, values) in [(c"KEYS", input.keys), (c"ARGV", input.args)] {
        reply::push_items(lua, values.iter(), false, |lua, value| {
            lua.push_bytes(value)
        });
        lua.set_field(GLOBALS, name);
    }
    setup::set_locked(lua, GLOBALS, true);
    1
}

/// Prepares the call of the library function that `FCALL` names: passes the keys and the arguments as two tables.
pub extern "C-unwind" fn push_function(lua: Lua) -> i32 {
    let Some(run) = run::current() else { return 0 };
    let (input, name) = (run.input, run.name);
    lua.push_bytes(name.as_bytes());
    lua.raw_get(1);
    for values in [input.keys, input.args] {
        reply::push_items(lua, values.iter(), false, |lua, value| {
            lua.push_bytes(value)
        });
    }
    3
}
