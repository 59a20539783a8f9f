//! What a script is given, and what it asks for.

use crate::limits::{
    SCRIPT_MEMORY_BYTES_DEFAULT, SCRIPT_REPLY_BYTES_MAX, SCRIPT_REPLY_BYTES_MIN,
    SCRIPT_WORK_DEFAULT,
};
use crate::resp::{Args, Error, Protocol, Reply};

use super::version::Version;

/// What a script asks of the server that runs it. Scripts that it runs itself are refused: a thread
/// runs one at a time.
pub trait Server {
    /// `redis.call` and `redis.pcall`: runs a command; its own error comes as [`Reply::Error`].
    /// `protocol` is what `redis.setresp` said: a command whose reply differs in more than form
    /// answers for it. The form is converted here.
    fn call(&mut self, args: Args<'_>, protocol: Protocol) -> Reply<'static>;

    /// Work that the last call took and its reply does not tell: elements that the command went through,
    /// say. The same on all replicas. A script that calls such a command in a
    /// loop ends by it.
    fn work(&mut self) -> u64 {
        0
    }

    /// `redis.acl_check_cmd`: whether the user may run this command.
    ///
    /// # Errors
    /// Where there is no such command.
    fn may_call(&mut self, args: Args<'_>) -> Result<bool, Error>;

    /// `redis.log`; level 0 to 3: debug, verbose, notice, warning.
    fn log(&mut self, level: u8, text: &[u8]);
}

/// What stops a script, the same on each replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The engine version, which defines what work and memory are used.
    pub version: Version,
    pub work: u64,
    /// Bytes of Lua's memory, garbage included.
    pub memory_bytes: usize,
}

impl Limits {
    /// The limits at cluster version 1, which has no settings for them.
    pub const V1: Limits = Limits {
        version: Version::V1,
        work: 200_000_000,
        memory_bytes: 64 * 1024 * 1024,
    };

    /// Bytes of the script's reply, and of the arguments of one call.
    pub(super) fn reply_bytes(&self) -> usize {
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

/// What one run gets.
#[derive(Debug, Clone, Copy)]
pub struct Input<'i> {
    pub keys: &'i [&'i [u8]],
    pub args: &'i [&'i [u8]],
    /// Of `math.random`.
    pub seed: u64,
    /// What the reply is written in: a few forms exist in RESP3 alone.
    pub protocol: Protocol,
    pub limits: Limits,
}

/// What a script (`#!lua flags=..`) or a function says of itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ScriptFlags {
    /// Whether there is a first line `#!lua`. Without it, a script may do what one could before
    /// there were flags; a function always counts as having it.
    pub has_shebang: bool,
    pub no_writes: bool,
    pub allow_oom: bool,
    pub allow_stale: bool,
    pub no_cluster: bool,
    pub allow_cross_slot_keys: bool,
}

/// What `FUNCTION LOAD` learns of a library.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Library {
    pub name: String,
    /// In the order of their names.
    pub functions: Vec<Function>,
}

/// A function of a library.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Function {
    pub name: String,
    pub description: Option<String>,
    pub flags: ScriptFlags,
}
