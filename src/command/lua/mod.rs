//! Deterministic Lua 5.1 scripting: a script's result depends only on its inputs.
//!
//! Invariants
//! - Given the same input and the same replies from the [`Server`], a script calls the same commands and returns the
//!   same reply. This holds on every machine of the same architecture, whichever scripts ran before.
//! - Every script terminates: its CPU use is counted in deterministic work units, and it is stopped at the work limit.
//! - No script can crash the process, exceed its memory limit, or leave state for a later script.
//!
//! This module neither executes Redis commands nor stores scripts and libraries.

mod activity;
mod arena;
mod base;
mod bits;
mod budget;
mod buffer;
mod bytecode;
mod cache;
mod call_sites;
mod engine;
mod errors;
mod ffi;
mod interface;
mod json;
mod library;
mod msgpack;
mod number;
mod packing;
mod pattern;
mod random;
mod readonly;
mod redis;
mod reply;
mod run;
mod setup;
mod shebang;
mod strings;
#[cfg(test)]
mod tests;
mod version;

use crate::net::resp::{Error, Reply};

pub use activity::{is_long_script_running, set_slow_script_threshold_ms};
pub use arena::mapped_bytes;
pub use budget::{exhaust as stop_script, work_spent};
use cache::CacheKey;
pub use cache::{set_compiled_bytes_max, total_compiled_bytes};
pub use call_sites::CallSite;
use engine::{BaseSnapshotKey, stack};
pub use engine::{compiled_bytes, drop_idle_compiled, retain_compiled};
pub use errors::{is_work_limit_error, without_effect};
use ffi::Lua;
pub use interface::{Function, Input, Library, Limits, ScriptFlags, Server};
pub use version::Version;

fn base_snapshot_key(version: Version, is_library: bool) -> BaseSnapshotKey {
    BaseSnapshotKey {
        version,
        is_library,
    }
}

/// Checks a script's shebang and syntax.
///
/// # Errors
/// An invalid shebang or a syntax error, with the same message as in Redis, such as
/// `ERR Error compiling script (new function): user_script:1: ..`.
pub fn check_script(source: &[u8], version: Version) -> Result<ScriptFlags, Error> {
    let (flags, body) = shebang::parse_script(source)?;
    engine::with_engine(|engine| {
        engine.build_snapshot(base_snapshot_key(version, false), |lua| compile(lua, body))
    })?;
    Ok(flags)
}

/// Every command that a script can call. `None` if static analysis cannot determine them, or the script does not
/// compile.
pub fn find_call_sites(source: &[u8], version: Version) -> Option<Vec<CallSite>> {
    let (_, body) = shebang::parse_script(source).ok()?;
    let dump = |lua| compile(lua, body).map(|()| lua.dump());
    let (_, dump) = engine::with_engine(|engine| {
        engine.build_snapshot(base_snapshot_key(version, false), dump)
    })
    .ok()?;
    call_sites::analyze(&bytecode::parse(&dump)?)
}

/// Runs the body of an `EVAL`. `sha` is its SHA-1 in hex, which is the cache key and the script's name in errors.
pub fn run(sha: &str, source: &[u8], input: &Input<'_>, server: &mut dyn Server) -> Reply<'static> {
    let key = CacheKey {
        base: base_snapshot_key(input.limits.version, false),
        name: sha.as_bytes(),
        source: &[],
    };
    let push_code = |lua| compile(lua, shebang::parse_script(source)?.1);
    let reply = engine::with_engine(|engine| engine.run(key, sha, input, server, push_code));
    reply.unwrap_or_else(|error| stopped(error, server))
}

/// Loads a function library: `#!lua name=mylib`, followed by code that calls `redis.register_function`.
///
/// # Errors
/// The library is invalid. The error messages match Redis.
pub fn load_library(source: &[u8], version: Version) -> Result<Library, Error> {
    engine::with_engine(|engine| {
        if let Some((known_version, known, loaded)) = &engine.last_loaded_library
            && (*known_version, &**known) == (version, source)
        {
            return loaded.clone();
        }
        let built = engine.build_snapshot(base_snapshot_key(version, true), |lua| {
            parse_and_load_library(lua, source)
        });
        let loaded = built.map(|(_, library)| library);
        let is_cached = source.len() <= version.source_bytes_max();
        engine.last_loaded_library = is_cached.then(|| (version, source.into(), loaded.clone()));
        loaded
    })
}

/// Calls a function of a library, whose `source` [`load_library`] has accepted.
pub fn call_function(
    library: &str,
    source: &[u8],
    function: &[u8],
    input: &Input<'_>,
    server: &mut dyn Server,
) -> Reply<'static> {
    let key = CacheKey {
        base: base_snapshot_key(input.limits.version, true),
        name: library.as_bytes(),
        source,
    };
    let name = errors::lossy_string(function);
    let push_code = |lua| parse_and_load_library(lua, source).map(drop);
    let reply = engine::with_engine(|engine| engine.run(key, &name, input, server, push_code));
    reply.unwrap_or_else(|error| stopped(error, server))
}

/// The reply of a script that the engine has stopped.
fn stopped(error: Error, server: &mut dyn Server) -> Reply<'static> {
    server.on_limit(&error);
    Reply::Error(error)
}

/// Compiles a script and pushes the resulting function onto the Lua stack.
fn compile(lua: Lua, body: &[u8]) -> Result<(), Error> {
    check_source_length(body)?;
    if lua.load(body, c"@user_script") {
        return Ok(());
    }
    let text = errors::lossy_string(lua.bytes(-1).unwrap_or_default());
    Err(Error::new(format!(
        "ERR Error compiling script (new function): {text}"
    )))
}

fn parse_and_load_library(lua: Lua, source: &[u8]) -> Result<Library, Error> {
    check_source_length(source)?;
    let (name, body) = shebang::parse_library(source)?;
    library::load(lua, stack::SCRIPT, name, body)
}

fn check_source_length(source: &[u8]) -> Result<(), Error> {
    let bytes_max = budget::version().source_bytes_max();
    match source.len() <= bytes_max {
        true => Ok(()),
        false => Err(Error::new(format!(
            "ERR a script may have {bytes_max} bytes, this one has {}",
            source.len()
        ))),
    }
}
