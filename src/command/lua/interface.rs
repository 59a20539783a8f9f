//! The interface between the Lua engine and the server: inputs, limits and callbacks.

use crate::base::limits::{
    SCRIPT_MEMORY_BYTES_DEFAULT, SCRIPT_REPLY_BYTES_MAX, SCRIPT_REPLY_BYTES_MIN,
    SCRIPT_WORK_DEFAULT,
};
use crate::net::resp::{Args, Error, Protocol, Reply};

use super::version::Version;

/// The callbacks through which a script reaches the server. They cannot run other scripts, because a thread runs only
/// one script at a time.
pub trait Server {
    /// `redis.call` and `redis.pcall`: runs a command, and returns its failure as [`Reply::Error`]. `protocol` is set
    /// by `redis.setresp` and matters to commands whose reply structure depends on it. The engine itself converts RESP3
    /// types for a RESP2 script.
    fn call(&mut self, args: Args<'_>, protocol: Protocol) -> Reply<'static>;

    /// The extra work units to charge for the last command, for work that the size of its reply does not reflect, such
    /// as scanning elements. The result must be equal on all replicas. Charging this work stops a script that calls an
    /// expensive command in a loop.
    fn last_call_work(&mut self) -> u64 {
        0
    }

    /// Called about once per millisecond of work, between two calls. May [stop](super::stop_script) the script.
    fn on_progress(&mut self) {}

    /// Called with an error that is due to one of the engine's limits, and is not the script's own.
    fn on_limit(&mut self, _error: &Error) {}

    /// `redis.acl_check_cmd`: whether the user may run this command.
    ///
    /// # Errors
    /// The command does not exist.
    fn may_call(&mut self, args: Args<'_>) -> Result<bool, Error>;

    /// `redis.log`. `level` is 0 (debug), 1 (verbose), 2 (notice) or 3 (warning).
    fn log(&mut self, level: u8, text: &[u8]);
}

/// A script's resource limits, which are equal on all replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The engine version, which defines how work and memory are counted.
    pub version: Version,
    /// The CPU limit, in deterministic work units rather than time.
    pub work: u64,
    /// The limit on Lua's heap size, including uncollected garbage.
    pub memory_bytes: usize,
}

impl Limits {
    /// The fixed limits that apply while the cluster runs at version 1, where they are not configurable.
    pub const V1: Limits = Limits {
        version: Version::V1,
        work: 200_000_000,
        memory_bytes: 64 * 1024 * 1024,
    };

    /// The size limit for the script's reply, and for the arguments of one `redis.call`.
    pub(super) fn reply_bytes_max(&self) -> usize {
        let bytes = self.memory_bytes.saturating_mul(2);
        bytes.clamp(SCRIPT_REPLY_BYTES_MIN, SCRIPT_REPLY_BYTES_MAX)
    }
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            version: Version::default(),
            work: SCRIPT_WORK_DEFAULT,
            memory_bytes: SCRIPT_MEMORY_BYTES_DEFAULT,
        }
    }
}

/// The input of one script run.
#[derive(Debug, Clone, Copy)]
pub struct Input<'i> {
    pub keys: &'i [&'i [u8]],
    pub args: &'i [&'i [u8]],
    /// The seed of `math.random`.
    pub seed: u64,
    /// The client's protocol, in which the script's reply is encoded. Some reply types exist only in RESP3.
    pub protocol: Protocol,
    pub limits: Limits,
}

/// The flags that a script (`#!lua flags=..`) or a function declares.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ScriptFlags {
    /// Whether the first line is `#!lua`. A script without that line behaves as scripts did before Redis 7 introduced
    /// flags. Always true for a function.
    pub has_shebang: bool,
    pub no_writes: bool,
    pub allow_oom: bool,
    pub allow_stale: bool,
    pub no_cluster: bool,
    pub allow_cross_slot_keys: bool,
}

/// A library's metadata, collected by `FUNCTION LOAD`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Library {
    pub name: String,
    /// Sorted by name.
    pub functions: Vec<Function>,
}

/// A function of a library.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Function {
    pub name: String,
    pub description: Option<String>,
    pub flags: ScriptFlags,
}
