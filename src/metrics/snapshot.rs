//! What `INFO` shows, as plain data. The node fills it.

use std::path::PathBuf;

use super::commands::CommandStats;
use super::counters::{Counters, ErrorCounts};
use super::events::LatencyEvents;
use super::histogram::Histogram;
use super::stages::Stages;

/// Names and values of a section.
pub type Fields = Vec<(String, String)>;

/// A node at one moment. Times are Unix times, `_ms` in milliseconds.
#[derive(Debug, Clone, Default)]
pub struct Snapshot {
    pub server: ServerInfo,
    pub clients: ClientsInfo,
    pub memory: MemoryInfo,
    pub persistence: PersistenceInfo,
    pub stats: StatsInfo,
    /// What the section shows, made by the node.
    pub replication: Fields,
    pub raft: Fields,
    pub cluster: Fields,
    pub eventual: Fields,
    pub cpu: CpuInfo,
    /// All cores' counters together.
    pub counters: Counters,
    pub errors: ErrorCounts,
    /// By name, `config|get` for subcommands.
    pub commands: Vec<(&'static str, CommandStats)>,
    pub stages: Stages,
    /// How long heartbeats to other nodes took, there and back, by the nodes' ids.
    pub round_trips: Vec<(u64, Histogram)>,
    /// Whether writes can be acknowledged.
    pub has_quorum: bool,
    pub events: LatencyEvents,
    /// Databases by number; empty ones are not shown.
    pub keyspace: Vec<KeyspaceInfo>,
}

#[derive(Debug, Clone, Default)]
pub struct ServerInfo {
    /// 40 hexadecimal digits, drawn at the start.
    pub run_id: String,
    pub process_id: u32,
    pub port: u16,
    /// Addresses listened on, comma-separated.
    pub bind: String,
    /// Followers send clients to the leader: these have to know what a cluster is.
    pub redirects: bool,
    pub is_partitioned: bool,
    pub now_us: u64,
    pub started_ms: u64,
    pub executable: String,
    /// Empty when there is none.
    pub config_file: String,
    /// The data directory.
    pub dir: PathBuf,
    /// As `uname`: system, release, machine.
    pub os: String,
    /// The I/O backend in use: as `io-backend` names it, and as the kernel does.
    pub io_backend: &'static str,
    pub multiplexing_api: &'static str,
    /// Executors with a shard each, and whether the Raft tasks have one of their own.
    pub cores: usize,
    pub raft_core_dedicated: bool,
    pub durability: String,
    pub consistency: String,
}

impl ServerInfo {
    /// `redis_mode`
    pub fn mode(&self) -> &'static str {
        mode(self.redirects)
    }
}

/// As which of Redis' kinds a node is to be taken that sends its clients elsewhere, or does not.
pub fn mode(redirects: bool) -> &'static str {
    if redirects { "cluster" } else { "standalone" }
}

#[derive(Debug, Clone, Default)]
pub struct ClientsInfo {
    pub connected: usize,
    pub clients_max: usize,
    pub blocked: usize,
    /// Keys that clients wait for, and clients that wait with a timeout.
    pub blocking_keys: usize,
    pub timeouts: usize,
    /// Clients that `WATCH`, and the distinct keys that they watch.
    pub watching: usize,
    pub watched_keys: usize,
    /// Those that listen to channels.
    pub subscribed: usize,
    /// Those that are told which keys change.
    pub tracking: usize,
    /// Largest input and output buffer of the clients that are there, in bytes.
    pub input_bytes_max: u64,
    pub output_bytes_max: u64,
}

#[derive(Debug, Clone, Default)]
pub struct MemoryInfo {
    /// Bytes of keys, values and tables, as counted.
    pub dataset_bytes: u64,
    /// Bytes that the allocator has handed out; 0 when it is not known.
    pub used_bytes: u64,
    pub used_bytes_peak: u64,
    /// Resident set of the process.
    pub rss_bytes: u64,
    pub system_bytes: u64,
    /// What was used when the node began.
    pub startup_bytes: u64,
    /// Bytes of requests and replies that connections hold.
    pub clients_bytes: u64,
    /// Bytes of log entries kept in memory for followers.
    pub log_bytes: u64,
    /// `maxmemory` of this node; 0: it has none.
    pub limit_bytes: u64,
    /// The smallest of all voters', and whose it is.
    pub effective_limit: (u64, u64),
    pub policy: &'static str,
    /// The limit of a script's memory that is in force.
    pub script_limit_bytes: usize,
    /// Scripts that EVALSHA finds, and the bytes of their bodies.
    pub scripts: usize,
    pub scripts_bytes: usize,
    /// Libraries of functions, their functions, and the bytes of their code.
    pub libraries: usize,
    pub functions: usize,
    pub functions_bytes: usize,
}

#[derive(Debug, Clone, Default)]
pub struct PersistenceInfo {
    /// Whether the data is still being read.
    pub loading: bool,
    /// Log entries since the last checkpoint's.
    pub entries_since_checkpoint: u64,
    /// Since when a checkpoint is being written.
    pub checkpoint_started_ms: Option<u64>,
    /// It was asked for by `BGREWRITEAOF`.
    pub rewriting: bool,
    /// Another one follows it.
    pub checkpoint_scheduled: bool,
    /// When the last one was complete; 0: none yet.
    pub checkpoint_last_ms: u64,
    pub checkpoint_last_duration_ms: Option<u64>,
    pub checkpoint_last_failed: bool,
    /// Complete ones since the start.
    pub checkpoints: u64,
    /// Bytes of the log on disk.
    pub log_bytes: u64,
    /// Bytes of its end that are kept in memory.
    pub log_recent_bytes: u64,
    /// `segment` or `fjall`.
    pub log_backend: &'static str,
    /// Why the log cannot be written, when it cannot.
    pub log_failure: Option<String>,
    /// No pending write of the log has completed for some seconds.
    pub is_disk_stalled: bool,
    /// Where backups are made on a schedule.
    pub backup: Option<BackupInfo>,
}

/// Backups that a node makes on a schedule.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BackupInfo {
    /// One is being written.
    pub is_running: bool,
    /// When the newest one in `backup-dir` was made, by any node, Unix ms; 0: none is known.
    pub last_ms: u64,
    pub last_bytes: u64,
    /// Backups in `backup-dir` that are dated in the future.
    pub future_files: u64,
    /// `backup-every`.
    pub interval_s: u64,
    /// What is in the way of the next one, or of removing older ones.
    pub error: Option<String>,
}

/// Rates over the last second or two.
#[derive(Debug, Clone, Default)]
pub struct StatsInfo {
    pub commands_per_second: f64,
    pub input_bytes_per_second: f64,
    pub output_bytes_per_second: f64,
    /// Channels, patterns and shard channels that are listened to.
    pub subscribed: [usize; 3],
    /// Keys that clients which track have read, how many have read them, and prefixes that are followed.
    pub tracked: [usize; 3],
}

/// Processor time in seconds.
#[derive(Debug, Clone, Default)]
pub struct CpuInfo {
    pub system: f64,
    pub user: f64,
}

#[derive(Debug, Clone, Copy, Default)]
pub struct KeyspaceInfo {
    pub database: usize,
    pub keys: u64,
    pub expires: u64,
    /// Average time to live of those that expire; 0 when it is not known.
    pub ttl_ms_mean: u64,
    /// Hashes with at least one field that expires.
    pub volatile_hashes: u64,
}
