//! A node's metrics, and their rendering in `INFO`.
//!
//! Invariants
//! - Each core owns its [`CoreMetrics`]: plain numbers, without atomics or locks. A reader requests copies by message
//!   and [merges](CoreMetrics::merge) them.
//! - Memory is bounded: one histogram per command that was called, and a limited number of error codes.
//! - `INFO` reports only accurate values, and omits Redis fields that do not apply.
//!
//! This module does not read `/proc` or the Raft state: `node/` does, and fills in the [`MetricsSnapshot`]. The replies
//! of `LATENCY` are built in `command/families/latency.rs`.

mod acl_log;
mod command_log;
mod commands;
mod counters;
mod doctor;
mod error_replies;
mod events;
mod exposition;
mod histogram;
mod hot_keys;
mod info;
mod iteration;
mod rate;
mod request_latency;
mod sections;
mod snapshot;
mod stages;
mod timing;

pub use acl_log::{AclLog, AclLogEntry};
pub use command_log::{CommandLogEntry, CommandLogKind};
pub use commands::{CommandMetrics, CommandStats};
pub use counters::{CoreMetrics, Counters, ErrorCounts};
pub use doctor::doctor_report;
pub use error_replies::{count_error_reply, count_if_error, error_reply_total};
pub use events::{COMMAND_EVENT, FAST_COMMAND_EVENT, LOG_WRITE_EVENT, LatencyEvent, LatencyEvents};
pub use exposition::render_prometheus;
pub use histogram::Histogram;
pub use hot_keys::{HeavyKeys, heaviest_keys};
pub use info::{format_human_bytes, has_keyspace_section, needs_command_stats, render_info};
pub use iteration::IterationBudget;
pub use rate::{Rate, Rates};
pub use request_latency::{RequestLatencies, RequestSample};
pub use snapshot::{
    ArchiveInfo, BackupInfo, ClientsInfo, CpuInfo, Fields, HealthInfo, KeyspaceInfo, MemoryInfo,
    MetricsSnapshot, PersistenceInfo, ServerInfo, StatsInfo, StoredBackups, redis_mode,
};
pub use stages::{Stage, StageLatencies};
pub use timing::{Timing, short_request_bytes_max};
