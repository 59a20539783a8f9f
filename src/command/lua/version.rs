//! Versions of the Lua engine. A script runs under the engine version that belongs to the cluster version at its
//! position in the Raft log.
//!
//! Scripts can observe addresses, table order and the point at which a limit stops them. Any change to the sandbox
//! setup, the allocator, the operation costs or Lua itself therefore needs a new version. An existing version must
//! never change.

use crate::base::compat::{REDIS_VERSION, REDIS_VERSION_NUMBER};
use crate::base::limits::{SCRIPT_COMPILE_WORK_MAX, SCRIPT_SOURCE_BYTES_MAX};

const _: () = assert!(
    REDIS_VERSION_NUMBER == 0x07_04_00,
    "scripts can read the reported Redis version: keep 7.4.0 for V2 and V3, and add a new engine version"
);

/// A version of the engine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum Version {
    /// The limits are not configurable, and the hash of a long string covers only a sample of its bytes.
    V1,
    /// Adds the `server` alias of the `redis` table, and `os.clock`. Costs are calibrated against run times in Redis.
    V2,
    /// Adds `cjson.decode_array_with_array_mt`.
    #[default]
    V3,
}

/// The work units that each operation deducts from a script's budget.
#[derive(Debug, Clone, Copy)]
pub(super) struct Costs {
    /// One instruction of the VM.
    pub instruction: u64,
    /// Copying or comparing `n` bytes costs `n >> shift`. The first shift is for sizes that fit in the CPU cache, the
    /// second for larger ones.
    pub byte_cost_shifts: [u32; 2],
    /// One allocation, including its later garbage collection.
    pub allocation: u64,
    /// Creating a coroutine. It is charged up front, because the coroutine may end before the periodic
    /// instruction-count hook fires in it.
    pub coroutine: u32,
    /// Each range of free pages that the allocator skips because it is too short for the allocation.
    pub skip_free_range: u64,
}

impl Version {
    pub(super) fn costs(self) -> Costs {
        match self {
            Version::V1 => Costs {
                instruction: 1,
                byte_cost_shifts: [4, 4],
                allocation: 8,
                coroutine: 1000,
                skip_free_range: 0,
            },
            Version::V2 | Version::V3 => Costs {
                instruction: 5,
                byte_cost_shifts: [5, 3],
                allocation: 40,
                coroutine: 400,
                skip_free_range: 4,
            },
        }
    }

    /// The work limit for compiling a script or loading a library.
    pub(super) fn compile_work_max(self) -> u64 {
        match self {
            Version::V1 => 200_000_000,
            Version::V2 | Version::V3 => SCRIPT_COMPILE_WORK_MAX,
        }
    }

    pub(super) fn source_bytes_max(self) -> usize {
        match self {
            Version::V1 => 1024 * 1024,
            Version::V2 | Version::V3 => SCRIPT_SOURCE_BYTES_MAX,
        }
    }

    /// `redis.REDIS_VERSION` and `redis.REDIS_VERSION_NUM`.
    pub(super) fn redis_version(self) -> (&'static str, u32) {
        match self {
            Version::V1 => ("7.2.0", 0x07_02_00),
            Version::V2 | Version::V3 => (REDIS_VERSION, REDIS_VERSION_NUMBER),
        }
    }
}
