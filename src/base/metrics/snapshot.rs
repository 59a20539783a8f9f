//! The plain data that `INFO` renders. The node fills it in.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::commands::CommandStats;
use super::counters::{Counters, ErrorCounts};
use super::events::LatencyEvents;
use super::histogram::Histogram;
use super::request_latency::RequestLatencies;
use super::stages::StageLatencies;

/// The field names and values of an `INFO` section.
pub type Fields = Vec<(String, String)>;

/// A node's metrics and status at one moment. Timestamps are Unix times.
#[derive(Debug, Clone, Default)]
pub struct MetricsSnapshot {
    pub server: ServerInfo,
    pub clients: ClientsInfo,
    pub memory: MemoryInfo,
    pub persistence: PersistenceInfo,
    pub stats: StatsInfo,
    /// The `replication` section. The node formats the fields of this and the next three sections itself.
    pub replication: Fields,
    pub raft: Fields,
    pub cluster: Fields,
    /// The section on eventually consistent databases.
    pub eventual: Fields,
    /// Most fields of the `node` section.
    pub node: Fields,
    /// Only for Prometheus, since it takes a round trip to every node.
    pub health: Option<HealthInfo>,
    pub cpu: CpuInfo,
    /// The sum of all cores' counters.
    pub counters: Counters,
    pub errors: ErrorCounts,
    /// Statistics by command name. A subcommand is named like `config|get`.
    pub commands: Vec<(&'static str, CommandStats)>,
    pub stage_latencies: StageLatencies,
    pub request_latencies: RequestLatencies,
    /// Heartbeat round-trip times by node id.
    pub round_trips: Vec<(u64, Histogram)>,
    /// Whether writes can be acknowledged.
    pub has_quorum: bool,
    /// Whether the cluster version has JSON documents and Bloom filters.
    pub has_modules: bool,
    pub latency_events: LatencyEvents,
    /// Key statistics for each database. `INFO` omits empty databases.
    pub keyspace: Vec<KeyspaceInfo>,
    /// Why the keys of a partitioned cluster could not be counted, in which case `keyspace` is empty.
    pub keyspace_error: Option<String>,
}

/// The health of the whole cluster.
#[derive(Debug, Clone, Default)]
pub struct HealthInfo {
    pub verdict: &'static str,
    /// The number of problems for each set of labels.
    pub problem_counts: BTreeMap<Vec<(&'static str, String)>, u64>,
}

#[derive(Debug, Clone, Default)]
pub struct ServerInfo {
    /// 40 hexadecimal digits, from the start time and the process id.
    pub run_id: String,
    pub process_id: u32,
    /// The node notifies systemd.
    pub is_supervised: bool,
    pub port: u16,
    /// Addresses listened on, comma-separated.
    pub bind: String,
    /// Followers redirect clients to the leader, so clients must be cluster-aware.
    pub redirects: bool,
    /// The hash slots are divided among several Raft groups.
    pub is_multi_group: bool,
    pub now_us: u64,
    pub started_ms: u64,
    pub executable: String,
    /// The path of the configuration file, or empty if there is none.
    pub config_file: String,
    /// The data directory.
    pub dir: PathBuf,
    /// The system name, release and machine from `uname`.
    pub os: String,
    /// The I/O backend in use, as the `io-backend` setting names it: `uring` or `epoll`.
    pub io_backend: &'static str,
    pub multiplexing_api: &'static str,
    /// The number of event-loop threads, including any that is dedicated to Raft.
    pub cores: usize,
    /// Whether Raft runs on an event-loop thread of its own.
    pub raft_core_dedicated: bool,
    pub durability: String,
    pub consistency: String,
}

impl ServerInfo {
    /// The `redis_mode` field of `INFO`.
    pub fn redis_mode(&self) -> &'static str {
        redis_mode(self.redirects)
    }
}

/// The `redis_mode` of a node, which depends on whether it redirects clients.
pub fn redis_mode(redirects: bool) -> &'static str {
    if redirects { "cluster" } else { "standalone" }
}

#[derive(Debug, Clone, Default)]
pub struct ClientsInfo {
    pub connected: usize,
    pub clients_max: usize,
    pub blocked: usize,
    /// The number of keys that clients are blocked on.
    pub blocking_keys: usize,
    /// Those of them on which an `XREADGROUP` waits, which their deletion unblocks.
    pub group_blocking_keys: usize,
    pub blocked_with_timeout: usize,
    /// The number of clients with watched keys (`WATCH`).
    pub watching: usize,
    /// The number of distinct watched keys.
    pub watched_keys: usize,
    /// Clients with pub/sub subscriptions.
    pub subscribed: usize,
    /// Clients with `CLIENT TRACKING` enabled.
    pub tracking: usize,
    /// The largest input and output buffers among connected clients.
    pub input_bytes_max: u64,
    pub output_bytes_max: u64,
}

#[derive(Debug, Clone, Default)]
pub struct MemoryInfo {
    /// Bytes of keys, values and tables, from the keyspace's own accounting and not the allocator's.
    pub dataset_bytes: u64,
    /// Bytes that the allocator has handed out; 0 when it is not known.
    pub used_bytes: u64,
    pub used_bytes_peak: u64,
    /// The part of `used_bytes` that does not count towards `maxmemory`.
    pub exempt_bytes: u64,
    /// The part of `exempt_bytes` that lists the deleted keys for `WATCH`.
    pub deleted_key_bytes: u64,
    /// Resident set of the process.
    pub rss_bytes: u64,
    pub system_bytes: u64,
    /// Memory in use at startup.
    pub startup_bytes: u64,
    /// The memory of the clients' connections, and of the replicas'.
    pub clients_bytes: u64,
    pub replicas_bytes: u64,
    /// The parts of `dataset_bytes` that the expiry index takes, and the lists of keys for the next checkpoint.
    pub expiry_index_bytes: u64,
    pub dirty_key_bytes: u64,
    /// The `CLIENT TRACKING` table.
    pub tracking_bytes: u64,
    /// The writes that this node has accepted and not yet applied.
    pub writes_in_flight_bytes: u64,
    /// The published messages that other cores and nodes have not acknowledged.
    pub pubsub_in_flight_bytes: u64,
    /// The changes that the change feed has yet to write.
    pub change_feed_queued_bytes: u64,
    /// The share of a core's time that defragmentation takes; 0 unless it is running.
    pub defrag_percent: u32,
    /// Bytes of log entries kept in memory for followers.
    pub log_bytes: u64,
    /// This node's `maxmemory`, or 0 if it has no limit.
    pub limit_bytes: u64,
    /// The lowest `maxmemory` among the voters, and that node's id.
    pub lowest_voter_limit: (u64, u64),
    /// The `maxmemory-policy` setting.
    pub policy: &'static str,
    /// The memory limit that currently applies to each Lua script.
    pub script_limit_bytes: usize,
    /// The number and total size of cached scripts.
    pub scripts: usize,
    pub scripts_bytes: usize,
    /// The numbers of libraries and functions, and the total size of their code.
    pub libraries: usize,
    pub functions: usize,
    pub functions_bytes: usize,
    /// The Lua heaps of the compiled scripts and of the loaded libraries.
    pub compiled_scripts_bytes: usize,
    pub compiled_functions_bytes: usize,
}

#[derive(Debug, Clone, Default)]
pub struct PersistenceInfo {
    /// Whether the dataset is still being loaded.
    pub loading: bool,
    /// Log entries written since the last checkpoint.
    pub entries_since_checkpoint: u64,
    /// The start time of the running checkpoint, if any.
    pub checkpoint_started_ms: Option<u64>,
    /// The running checkpoint was requested by `BGREWRITEAOF`.
    pub is_aof_rewrite: bool,
    /// Another checkpoint is scheduled after the running one.
    pub checkpoint_scheduled: bool,
    /// When the last checkpoint completed; 0 if there is none.
    pub checkpoint_last_ms: u64,
    pub checkpoint_last_duration_ms: Option<u64>,
    pub checkpoint_last_failed: bool,
    pub checkpoint_verification_failures: u64,
    /// Checkpoints completed since startup.
    pub checkpoint_count: u64,
    /// Bytes of the log on disk.
    pub log_bytes: u64,
    /// Bytes of the log's tail that are cached in memory.
    pub log_cache_bytes: u64,
    /// The storage backend of the Raft log: `segment` or `fjall`.
    pub log_backend: &'static str,
    /// The reason why the log cannot be written; `None` if it is writable.
    pub log_failure: Option<String>,
    /// Log writes are pending, but none has completed for several seconds.
    pub is_disk_stalled: bool,
    /// Present if scheduled backups are configured.
    pub backup: Option<BackupInfo>,
    /// Present with `archive-dir`.
    pub archive: Option<ArchiveInfo>,
}

/// The archive of this node's group, as the node last saw it. Times are Unix ms, and 0 if there is none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ArchiveInfo {
    pub is_writer: bool,
    pub last_index: u64,
    /// The last time that can be restored.
    pub complete_ms: u64,
    /// The last time at which an idle group was seen to have no later entry.
    pub idle_ms: u64,
    pub base_ms: u64,
    pub gap_count: u64,
    pub last_gap_ms: u64,
    pub interval_ms: u64,
    pub error: Option<String>,
}

impl ArchiveInfo {
    /// Counts from the node's start while it knows of nothing restorable.
    pub(super) fn lag_s(&self, server: &ServerInfo) -> u64 {
        let since_ms = if self.complete_ms > 0 {
            self.complete_ms.max(self.idle_ms)
        } else {
            server.started_ms
        };
        (server.now_us / 1000).saturating_sub(since_ms) / 1000
    }
}

/// What a restore would make of a node's `backup-dir`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoredBackups {
    /// The Unix time of the backup that it would take for this group's slots, from any node; 0 if there is none.
    pub last_s: u64,
    pub last_bytes: u64,
    /// The id of that backup's instant, which the other groups' files must share.
    pub last_cut: Option<u64>,
    /// Whether the location also has those files.
    pub is_complete: bool,
    /// Why it would refuse, ask, or end with status 3.
    pub objection: Option<String>,
    /// The number of this group's backups whose date is in the future.
    pub future_dated_files: u64,
}

/// Backups that a node makes on a schedule.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BackupInfo {
    /// A backup is being written.
    pub is_running: bool,
    pub stored: StoredBackups,
    /// The time between scheduled backups (the `backup-every` setting).
    pub interval_s: u64,
    /// The error that prevents writing a backup or pruning old ones.
    pub error: Option<String>,
}

/// The values of `INFO stats` that are not counters: recent rates, and pub/sub and tracking counts.
#[derive(Debug, Clone, Default)]
pub struct StatsInfo {
    pub commands_per_second: f64,
    pub input_bytes_per_second: f64,
    pub output_bytes_per_second: f64,
    /// For how long the running defragmentation pass has lasted, and the usage has exceeded `maxmemory`.
    pub defrag_ms: Option<u64>,
    pub memory_excess_ms: u64,
    /// The numbers of channels, patterns and shard channels with subscribers.
    pub pubsub_counts: [usize; 3],
    /// For `CLIENT TRACKING`: the numbers of tracked keys, of (key, client) pairs, and of tracked prefixes.
    pub tracking_counts: [usize; 3],
}

/// CPU time in seconds.
#[derive(Debug, Clone, Copy, Default)]
pub struct CpuInfo {
    pub system_s: f64,
    pub user_s: f64,
}

#[derive(Debug, Clone, Copy, Default)]
pub struct KeyspaceInfo {
    pub database: usize,
    pub keys: u64,
    /// The number of keys with an expiry.
    pub expires: u64,
    /// The sum of their TTLs.
    pub ttl_ms_sum: u128,
    /// Hashes with at least one field that expires.
    pub volatile_hashes: u64,
}

impl KeyspaceInfo {
    /// Adds these counts to `sums`, which is indexed by database.
    pub fn add_to(&self, sums: &mut Vec<KeyspaceInfo>) {
        if sums.len() <= self.database {
            sums.resize(self.database + 1, KeyspaceInfo::default());
        }
        let sum = &mut sums[self.database];
        sum.database = self.database;
        sum.keys += self.keys;
        sum.expires += self.expires;
        sum.ttl_ms_sum += self.ttl_ms_sum;
        sum.volatile_hashes += self.volatile_hashes;
    }
}

impl CpuInfo {
    /// User and system time of the process, in seconds.
    pub fn of_process() -> CpuInfo {
        // SAFETY: all zeros is a valid `rusage`, and `getrusage` writes only to that struct.
        let usage = unsafe {
            let mut usage: libc::rusage = std::mem::zeroed();
            libc::getrusage(libc::RUSAGE_SELF, &mut usage);
            usage
        };
        let seconds = |time: libc::timeval| time.tv_sec as f64 + time.tv_usec as f64 / 1e6;
        CpuInfo {
            system_s: seconds(usage.ru_stime),
            user_s: seconds(usage.ru_utime),
        }
    }
}
