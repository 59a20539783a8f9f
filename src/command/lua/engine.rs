//! A Lua VM: builds the memory images that scripts start from, and runs them.
//!
//! The process has a pool of them, which grows to the number of scripts that have run at once. A thread takes the one
//! that it had last, or the first free one. Results do not depend on which it gets (`arena.rs`).

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, TryLockError};
use std::time::{Duration, Instant};

use crossbeam::utils::CachePadded;

use crate::base::limits::{SCRIPT_ENGINES_MAX, SCRIPT_IMAGE_BYTES_MAX};
use crate::net::resp::{Error, Protocol, Reply};
use crate::rt::preempt;

use super::arena::{Arena, allocate};
use super::cache::{Cache, Key};
use super::errors::{self, Failure};
use super::ffi::{GLOBALS, Lua, MULTIPLE, Unprotected};
use super::interface::{Input, Library, Server};
use super::run::{self, Run, enter};
use super::version::Version;
use super::{budget, reply, setup};

/// Fixed stack indices in every image.
pub mod stack {
    /// The error handler, which adds the source location.
    pub const HANDLER: i32 = 1;
    /// The function that turns the script or library and the run's input into a callable and its arguments.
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

/// Names the image that a script or a library is compiled onto.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Base {
    pub version: Version,
    pub is_library: bool,
}

/// A library's engine version, source and load result.
type Loaded = (Version, Box<[u8]>, Result<Library, Error>);

pub struct Engine {
    arena: Arena,
    /// Made on first use.
    bases: Vec<(Base, Image)>,
    cache: Cache,
    /// The library that was loaded last, with the result: every shard loads the same one.
    pub last_loaded: Option<Loaded>,
}

static ENGINES: [CachePadded<Mutex<Option<Engine>>>; SCRIPT_ENGINES_MAX] =
    [const { CachePadded::new(Mutex::new(None)) }; _];

/// The number of usable engines: higher ones cannot be mapped.
static USABLE: AtomicUsize = AtomicUsize::new(SCRIPT_ENGINES_MAX);

thread_local! {
    static IS_RUNNING: Cell<bool> = const { Cell::new(false) };
    static LAST_USED: Cell<usize> = const { Cell::new(0) };
}

/// Runs `work` with an engine. Waits if all are in use.
///
/// # Errors
/// This thread is already running a script, or Lua's memory cannot be mapped.
pub fn with<R>(work: impl FnOnce(&mut Engine) -> Result<R, Error>) -> Result<R, Error> {
    /// Resets the thread's state on drop, even if a command panics.
    struct Running;
    impl Drop for Running {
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
    let running = Running;
    let engine = engine.as_mut().expect("`lock` creates the engine");
    let result = catch_unwind(AssertUnwindSafe(|| work(engine)));
    engine.arena.trim();
    drop(running);
    match result {
        Ok(result) => result,
        // An error outside a protected call, on which stock Lua would exit the process.
        Err(panic) if panic.is::<Unprotected>() => Err(Error::fixed("ERR the script was stopped")),
        Err(panic) => resume_unwind(panic),
    }
}

/// Locks a free engine, creating it on first use.
///
/// # Errors
/// Not even the first engine can be mapped.
fn lock() -> Result<MutexGuard<'static, Option<Engine>>, Error> {
    /// How long to spin before assuming that all engines run long scripts.
    const SPIN: Duration = Duration::from_millis(1);
    let mut since = None;
    loop {
        for number in std::iter::once(LAST_USED.get()).chain(0..USABLE.load(Relaxed)) {
            let mut engine = match ENGINES[number].try_lock() {
                Ok(engine) => engine,
                // Whatever a panic left behind is overwritten by the next image.
                Err(TryLockError::Poisoned(poisoned)) => poisoned.into_inner(),
                Err(TryLockError::WouldBlock) => continue,
            };
            if engine.is_none() {
                match Engine::new(number) {
                    Ok(new) => *engine = Some(new),
                    Err(error) if number == 0 => return Err(error),
                    Err(_) => {
                        USABLE.fetch_min(number, Relaxed);
                        break;
                    }
                }
            }
            LAST_USED.set(number);
            return Ok(engine);
        }
        if since.get_or_insert_with(Instant::now).elapsed() < SPIN {
            std::thread::yield_now();
        } else {
            preempt::point();
            std::thread::sleep(SPIN);
        }
    }
}

impl Engine {
    fn new(number: usize) -> Result<Engine, Error> {
        Ok(Engine {
            arena: Arena::map(number)?,
            bases: Vec::new(),
            cache: Cache::default(),
            last_loaded: None,
        })
    }

    /// Puts a base image into the arena.
    fn restore(&mut self, base: Base) -> Result<Lua, Error> {
        let known = self.bases.iter().position(|(known, _)| *known == base);
        if known.is_none() {
            self.arena.clear();
            budget::open(u64::MAX, base.version);
            // SAFETY: the arena's allocator, in a region that stays.
            let lua = unsafe { Lua::new(allocate, self.arena.start()) };
            let lua = lua.ok_or(Error::fixed("ERR Lua cannot be set up"))?;
            setup::prepare(lua, base.is_library)?;
            self.bases.push((base, finish(lua, &mut self.arena)?));
        }
        let (_, image) = &self.bases[known.unwrap_or(self.bases.len() - 1)];
        self.arena.restore(&image.bytes, SCRIPT_IMAGE_BYTES_MAX);
        Ok(image.lua)
    }

    /// Builds an image from a base. `add` pushes the script or library onto its stack.
    ///
    /// # Errors
    /// `add` fails, or exceeds the work or memory limit.
    pub fn build_image<R>(
        &mut self,
        base: Base,
        add: impl FnOnce(Lua) -> Result<R, Error>,
    ) -> Result<(Image, R), Error> {
        let lua = self.restore(base)?;
        budget::open(base.version.compile_work_max(), base.version);
        lua.set_hook(budget::hook, budget::HOOK_INSTRUCTIONS);
        let added = add(lua);
        let is_spent = budget::is_spent();
        budget::close();
        match added {
            _ if self.arena.is_full() => Err(errors::MEMORY),
            Err(_) if is_spent && !base.is_library => Err(errors::WORK),
            Err(error) => Err(error),
            Ok(added) => Ok((finish(lua, &mut self.arena)?, added)),
        }
    }

    /// Runs the script or function for `key`, building its image with `add` if it is not cached. `name` appears in
    /// errors.
    ///
    /// # Errors
    /// The script fails, or its image cannot be built.
    pub fn run(
        &mut self,
        key: Key<'_>,
        name: &str,
        input: &Input<'_>,
        server: &mut dyn Server,
        add: impl FnOnce(Lua) -> Result<(), Error>,
    ) -> Result<Reply<'static>, Error> {
        let image = match self.cache.get(key) {
            Some(image) => image,
            None => {
                let (image, ()) = self.build_image(key.base, add)?;
                self.cache.put(key, image)
            }
        };
        let lua = image.lua;
        self.arena.restore(&image.bytes, input.limits.memory_bytes);
        budget::open(input.limits.work, input.limits.version);
        lua.set_hook(budget::hook, budget::HOOK_INSTRUCTIONS);
        let mut run = Run {
            server,
            input,
            name,
            protocol: Protocol::Resp2,
            seed: input.seed,
            calls: 0,
            arguments: Vec::with_capacity(256),
            spans: Vec::with_capacity(16),
            reply: Reply::Null,
        };
        let failed = enter(&mut run, || {
            let top = lua.top();
            lua.push_value(stack::PREPARE);
            lua.push_value(stack::SCRIPT);
            match lua.pcall(1, MULTIPLE, 0) {
                0 => lua.pcall(lua.top() - top - 1, 1, stack::HANDLER) != 0,
                _ => true,
            }
        });
        let protocol = run.protocol;
        let is_spent = budget::is_spent();
        budget::close();
        if self.arena.is_full() {
            Err(errors::out_of_memory(&input.limits))
        } else if is_spent {
            Err(errors::out_of_work(&input.limits))
        } else if failed {
            Err(Failure::read(lua, lua.top()).reply(name))
        } else {
            Ok(reply::read(lua, lua.top(), protocol, input))
        }
    }
}

/// Collects garbage and takes an image.
fn finish(lua: Lua, arena: &mut Arena) -> Result<Image, Error> {
    match lua.protect(Lua::collect) {
        true => Ok(Image {
            bytes: arena.copy(),
            lua,
        }),
        false => Err(errors::MEMORY),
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

/// Prepares the call of the run's function: passes the keys and the arguments as two tables.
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
