//! Bounds of scripts and functions.

/// The count and total size of scripts that `EVAL` caches for `EVALSHA`: more than applications use. Beyond either, the
/// oldest are evicted. The count matches Redis 7.4.
pub const EVAL_SCRIPTS_MAX: usize = 500;
pub const EVAL_SCRIPTS_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Total size of the scripts from `SCRIPT LOAD`. They are in every shard's catalog and in every checkpoint.
pub const SCRIPTS_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Total size of all function libraries, which are in the catalog too.
pub const LIBRARIES_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Default of `script-max-work`. A unit is about a nanosecond of Redis' time, with a margin: what Redis finishes
/// in 10 s finishes here. `perf/script-work` measures that.
pub const SCRIPT_WORK_DEFAULT: u64 = 20_000_000_000;

/// Default of `script-max-memory`, garbage included: 50 MB of JSON decode to 1.6 GB at worst. From cluster version 3
/// on, it is lowered to fit every member's memory.
pub const SCRIPT_MEMORY_BYTES_DEFAULT: usize = 2 * 1024 * 1024 * 1024;

/// Unless `script-max-memory` is set, a script gets the node's spare memory per shard divided by this. Its reply may
/// take twice its heap, the node needs memory too, and scripts on different shards run concurrently.
pub const SCRIPT_SPARE_MEMORY_DIVISOR: u64 = 4;

/// The lower bound of that automatic limit: far above what known applications' scripts need.
pub const SCRIPT_MEMORY_FITTED_BYTES_MIN: u64 = 32 * 1024 * 1024;

/// A node with `maxmemory` may share its host, so the automatic limit is capped at `maxmemory` or this, whichever is
/// larger.
pub const SCRIPT_MEMORY_CAP_BYTES_MIN: u64 = 256 * 1024 * 1024;

/// Largest `script-max-memory`: the allocator's offsets have 32 bits.
pub const SCRIPT_MEMORY_BYTES_MAX: usize = 4095 * 1024 * 1024;

/// Work of compiling a script or loading a library: more than the half second that Redis gives `FUNCTION LOAD`.
pub const SCRIPT_COMPILE_WORK_MAX: u64 = 1_000_000_000;

/// Bytes of a compiled script or a loaded library, and of the Lua memory that is always mapped.
pub const SCRIPT_COMPILED_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Work between two preemption points of a script: about a millisecond.
pub const SCRIPT_WORK_SLICE: u64 = 1_000_000;

/// How long a script runs before it is preempted for Raft: one iteration's budget.
pub const SCRIPT_PREEMPT_MS: u64 = 2;

/// The run time after which a script suspends request timeouts, and how long they stay suspended after it was last seen
/// running. The latter exceeds the longest command that a script can call, and a follower's polling interval.
pub const SCRIPT_LONG_MS: u64 = 100;
pub const SCRIPT_BUSY_MS: u64 = 2000;

/// How long a request waits on a follower before the follower checks whether the leader is running a long script.
pub const SCRIPT_POLL_LEADER_MS: u64 = 1000;

/// The most that scripts extend the timeout of an in-doubt batch, which blocks its node's writes.
pub const SCRIPT_IN_DOUBT_GRACE_MS_MAX: u64 = 120_000;

/// Bytes of the longest argument whose subscribers are counted before a script runs. Longer ones are payloads.
pub const SCRIPT_CHANNEL_BYTES_MAX: usize = 4096;

/// Lua memory that is retained between scripts. The few scripts that need more allocate it again.
pub const SCRIPT_IDLE_BYTES_MAX: usize = 1024 * 1024;

/// Bytes of a script's text: the largest of known applications have 40 KB; generated ones carry data.
pub const SCRIPT_SOURCE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Size of the cache of compiled scripts, which take about 50 KB or more each. Recompiling an evicted script takes
/// about 0.1 ms.
pub const SCRIPT_CACHE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Bounds of the size limit on a script's reply and on the arguments of one command that it calls. A limit is needed
/// because a script can repeat a large value many times. It is twice `script-max-memory`, within these bounds.
pub const SCRIPT_REPLY_BYTES_MIN: usize = 128 * 1024 * 1024;
pub const SCRIPT_REPLY_BYTES_MAX: usize = 1024 * 1024 * 1024;

/// The overhead charged per key and per element for the data that a script adds.
pub const SCRIPT_KEY_BYTES: u64 = 64;
pub const SCRIPT_ELEMENT_BYTES: u64 = 32;

/// Bytes that a script may write before the growth of each further write is measured, which costs two lookups. Few
/// scripts write that much.
pub const SCRIPT_UNMEASURED_BYTES: u64 = 4 * 1024 * 1024;

/// Maximum nesting of a script's reply. A Lua table can contain itself.
pub const SCRIPT_REPLY_DEPTH_MAX: usize = 128;

/// Bytes of the longest script that is analysed for the keys that it touches, which every shard does once.
pub const SCRIPT_ANALYSED_BYTES_MAX: usize = 64 * 1024;

/// Results of that analysis that a shard keeps: several times the scripts of an application.
pub const SCRIPT_ANALYSES_CACHED_MAX: usize = 4096;

/// Maximum number of Lua VMs in a process, and so of concurrent scripts. Each VM reserves 4 GiB of address space.
pub const SCRIPT_VMS_MAX: usize = 64;
