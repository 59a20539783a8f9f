//! Limits of Lua scripts and functions.
//!
//! A script's CPU use is counted in deterministic units of *work*, of about one nanosecond each. A *shard* is the
//! partition of the keys that one event-loop thread owns.

/// The count and total size of scripts that `EVAL` caches for `EVALSHA`: more than applications use. Beyond either
/// limit, the oldest scripts are evicted. The count matches Redis 7.4.
pub const EVAL_SCRIPTS_MAX: usize = 500;
pub const EVAL_SCRIPTS_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Total size of the scripts from `SCRIPT LOAD`. They are in every shard's copy of the catalog (the replicated state
/// other than keys) and in every checkpoint.
pub const LOADED_SCRIPTS_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Total size of all function libraries, which are in the catalog too.
pub const LIBRARIES_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Default of `script-max-work`. A unit of work is about a nanosecond of execution in Redis, with a margin: a script
/// that Redis finishes in 10 s stays within this limit. `perf/script-work` measures that.
pub const SCRIPT_WORK_DEFAULT: u64 = 20_000_000_000;

/// Default of `script-max-memory`, including uncollected garbage: decoding 50 MB of JSON takes 1.6 GB at worst. From
/// cluster version 3 on, it is lowered to fit every member's memory.
pub const SCRIPT_MEMORY_BYTES_DEFAULT: usize = 2 * 1024 * 1024 * 1024;

/// Unless `script-max-memory` is set, a script's memory limit is the node's spare memory per shard divided by this. The
/// margin is needed because a script's reply may be twice as large as its heap, the node needs memory too, and scripts
/// on different shards run concurrently.
pub const SCRIPT_SPARE_MEMORY_DIVISOR: u64 = 4;

/// The lower bound of the automatic script memory limit: far above what known applications' scripts need.
pub const SCRIPT_MEMORY_AUTO_BYTES_MIN: u64 = 32 * 1024 * 1024;

/// A node with `maxmemory` may share its host, so the automatic script memory limit is capped at `maxmemory` or this,
/// whichever is larger.
pub const SCRIPT_MEMORY_CAP_BYTES_MIN: u64 = 256 * 1024 * 1024;

/// Largest `script-max-memory`: the allocator's offsets have 32 bits.
pub const SCRIPT_MEMORY_BYTES_MAX: usize = 4095 * 1024 * 1024;

/// The work limit for compiling a script or loading a library: more than the half second that Redis gives
/// `FUNCTION LOAD`.
pub const SCRIPT_COMPILE_WORK_MAX: u64 = 1_000_000_000;

/// The maximum size of a compiled script or a loaded library. This much of a Lua VM's memory is always mapped.
pub const SCRIPT_COMPILED_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The work that a script does between two preemption points: about a millisecond.
pub const SCRIPT_WORK_SLICE: u64 = 1_000_000;

/// How long a script runs before it is preempted so that the Raft tasks can run. It equals the time budget of one
/// event-loop iteration.
pub const SCRIPT_PREEMPT_MS: u64 = 2;

/// The run time after which a script counts as long-running. Request timeouts are suspended while such a script runs.
pub const SCRIPT_LONG_RUNNING_MS: u64 = 100;
/// How long request timeouts stay suspended after a long-running script was last seen running. It is longer than the
/// slowest command that a script can call, and than the interval at which a follower polls the leader.
pub const SCRIPT_TIMEOUT_SUSPENSION_MS: u64 = 2000;

/// How long a request waits on a follower before the follower checks whether the leader is running a long script.
pub const SCRIPT_POLL_LEADER_MS: u64 = 1000;

/// The maximum by which long-running scripts extend the timeout of an in-doubt batch of writes (one that may or may not
/// be in the Raft log). The extension is limited because such a batch blocks its node's later writes.
pub const SCRIPT_IN_DOUBT_GRACE_MS_MAX: u64 = 120_000;

/// Before a script runs, its arguments up to this length are treated as possible channel names, and their subscribers
/// are counted in case the script calls `PUBLISH`. Longer arguments are assumed not to be channel names.
pub const SCRIPT_CHANNEL_NAME_BYTES_MAX: usize = 4096;

/// The size of the listing of all subscriptions in the log entry of a script that uses the count of a computed channel:
/// a few hundred names. With more, a second run of the script costs less than listing them.
pub const SCRIPT_LISTED_SUBSCRIPTIONS_BYTES_MAX: usize = 16 * 1024;

/// The same for a script that cannot run again: a million names of 24 bytes, which the nodes' cores collect in a few
/// seconds. With more, a call that needs the listing is refused.
pub const SCRIPT_FULL_LISTING_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The total length of the channels that a script's first run can have counted for its second. It bounds a reply between
/// nodes and the second log entry, and holds tens of thousands of names.
pub const SCRIPT_RECOUNTED_BYTES_MAX: usize = 1024 * 1024;

/// Up to this length, a script saves a string for its undo by copying it, which is cheaper than recording each change.
pub const UNDO_COPIED_STRING_BYTES_MAX: usize = 1024;

/// Once a script's recorded changes take this much memory, a value whose changes outweigh it is copied instead. Below
/// that, the memory is worth less than the time.
pub const UNDO_EDIT_BYTES_SOFT: usize = 16 * 1024 * 1024;

/// The items that each buffer of the undo log retains between scripts, so that a typical script allocates none.
pub const UNDO_IDLE_ITEMS_MAX: usize = 256;

/// From this many held events of one script on, equal ones are stored once. Only a long loop is worth the lookups.
pub const HELD_EVENTS_UNSHARED_MAX: usize = 1024;

/// Lua memory that is retained between scripts. The few scripts that need more allocate it again.
pub const SCRIPT_IDLE_VM_BYTES_MAX: usize = 1024 * 1024;

/// The maximum size of a script's source. The largest scripts of known applications have 40 KB, but generated scripts
/// may embed data.
pub const SCRIPT_SOURCE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Size of one Lua VM's cache of compiled scripts. Recompiling an evicted script takes about 0.1 ms.
pub const SCRIPT_CACHE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Bounds of the size limit on a script's reply and on the arguments of one command that it calls. A limit is needed
/// because a script can repeat a large value many times. It is twice `script-max-memory`, within these bounds.
pub const SCRIPT_REPLY_BYTES_MIN: usize = 128 * 1024 * 1024;
pub const SCRIPT_REPLY_BYTES_MAX: usize = 1024 * 1024 * 1024;

/// The assumed memory overhead per key and per collection element, for estimating how much data a script has added.
pub const SCRIPT_KEY_OVERHEAD_BYTES: u64 = 64;
pub const SCRIPT_ELEMENT_OVERHEAD_BYTES: u64 = 32;

/// Until a script has written this many bytes, the growth of the dataset is only estimated from its commands'
/// arguments. After that, the growth from each write is measured, which costs two key lookups. Few scripts write that
/// much.
pub const SCRIPT_ESTIMATED_WRITE_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// Maximum nesting of a script's reply. A Lua table can contain itself.
pub const SCRIPT_REPLY_DEPTH_MAX: usize = 128;

/// The maximum size of a script that is statically analysed to find the keys that it accesses. A core runs that
/// analysis once per script.
pub const SCRIPT_ANALYSED_BYTES_MAX: usize = 64 * 1024;

/// The number of key analysis results that a shard caches: several times the number of scripts in an application.
pub const SCRIPT_ANALYSES_CACHED_MAX: usize = 4096;

/// Maximum number of Lua VMs in a process, and so of concurrent scripts. Each VM reserves 4 GiB of address space.
pub const SCRIPT_VMS_MAX: usize = 64;

/// The work within which a provisional script may have its first effect: about 0.1 s, far more than the scripts of
/// known applications do in all. Old log entries replay by this figure, so it must not change.
pub const SCRIPT_PROVISIONAL_WORK: u64 = 100_000_000;

/// The largest request that is logged as a provisional script, of which its client's core keeps a copy.
pub const SCRIPT_PROVISIONAL_BYTES_MAX: usize = 1024 * 1024;

/// After a provisional script has held back another request, its client's scripts are not provisional for this long. So
/// a pipelining client loses at most one round trip in this time.
pub const SCRIPT_PIPELINING_MS: u64 = 1000;

/// How long a script without effect may run on a node that is stopping: half of what commands in flight get to finish.
pub const SCRIPT_SHUTDOWN_RUN_MS_MAX: u64 = 1000;

/// How often a core serves its clients from within an overdue script.
pub const SCRIPT_BUSY_POLL_MS: u64 = 5;

/// How long a script that has exceeded the work limit is refused with the same arguments, so that a client's retries do
/// not stall the node again. That applies only if it has run for at least [`SCRIPT_REFUSAL_RUN_MS_MIN`].
pub const SCRIPT_REFUSAL_MS: u64 = 60_000;
pub const SCRIPT_REFUSAL_RUN_MS_MIN: u64 = 1000;

/// How long `SCRIPT KILL` waits for another member's answer.
pub const SCRIPT_KILL_TIMEOUT_MS: u64 = 1000;
