//! Limits for the automatic number of cores and their CPUs (`server/assembly/placement.rs`).

/// Maximum number of shards that a node starts by default. Every write passes through the one Raft core, whose work
/// for an entry grows with the shards that get a part of it. In the model of `perf/cores` it keeps up with 15 shards
/// of pipelined writes. Reads mostly bypass it, so twice as many still pay off. This is an estimate from that model.
pub const AUTO_SHARDS_MAX: usize = 32;

/// By default a node starts at most one shard per this much of its memory limit. Under load, a core's buffers and the
/// allocator's free lists take a few MB, which should stay below a tenth of the limit.
pub const AUTO_SHARD_MEMORY_BYTES_MIN: u64 = 64 << 20;

/// By default one CPU in this many, rounded up, gets no core. It is left to interrupts, the kernel's workers and the
/// background threads, which would otherwise preempt a core and so delay every client of its shard.
pub const CPUS_PER_SPARE_CPU: usize = 8;

/// The number of physical cores from which the Raft core's SMT siblings stay idle by default. With fewer, that would
/// take a third or more of the machine.
pub const IDLE_SIBLINGS_PHYSICAL_CORES_MIN: usize = 4;

/// A CPU with less than this share of the fastest one's capacity is an efficiency core. Cores of one design differ by a
/// few percent in their highest frequency.
pub const FAST_CPU_CAPACITY_PERCENT_MIN: u64 = 80;

const _: () = assert!(AUTO_SHARDS_MAX < super::CORES_MAX);
