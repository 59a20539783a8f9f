//! Renders the fields of each `INFO` section.
//!
//! Redis' fields have their true values, or 0 for features that this server lacks. Fields that would be inaccurate are
//! omitted:
//! - details of Redis' build, and statistics of its event loop, allocator and reply buffers;
//! - copy-on-write size and progress of the forked child: this server never forks;
//! - estimates of the expiry cycle, and the LRU clock;
//! - the bytes of traffic between nodes, which this server does not count.

use crate::base::build_info::{COMMIT, VERSION};
use crate::base::compat::REDIS_VERSION;
use crate::base::disk;

use super::histogram::Histogram;
use super::info::InfoWriter;
use super::snapshot::MetricsSnapshot;

/// The frequency of a core's background tasks, reported as `hz`.
const TICKS_PER_SECOND: u32 = 10;

pub(super) fn write_server(snapshot: &MetricsSnapshot, lines: &mut InfoWriter) {
    let server = &snapshot.server;
    let uptime_s = (server.now_us / 1000).saturating_sub(server.started_ms) / 1000;
    lines
        .add("redis_version", REDIS_VERSION)
        .add("redis_mode", server.redis_mode())
        .add("server_name", "quorate")
        .add("quorate_version", VERSION)
        .add("quorate_commit", COMMIT)
        .add("os", &server.os)
        .add("arch_bits", usize::BITS)
        .add("multiplexing_api", server.multiplexing_api)
        .add("io_backend", server.io_backend)
        .add("process_id", server.process_id)
        .add(
            "process_supervised",
            if server.is_supervised {
                "systemd"
            } else {
                "no"
            },
        )
        .add("run_id", &server.run_id)
        .add("tcp_port", server.port)
        .add("server_time_usec", server.now_us)
        .add("uptime_in_seconds", uptime_s)
        .add("uptime_in_days", uptime_s / 86_400)
        .add("hz", TICKS_PER_SECOND)
        .add("executable", &server.executable)
        .add("config_file", &server.config_file)
        .add("io_threads_active", 0)
        .add(
            "listener0",
            format_args!("name=tcp,bind={},port={}", server.bind, server.port),
        )
        .add("cores", server.cores)
        .add_flag("raft_core_dedicated", server.raft_core_dedicated)
        .add("durability", &server.durability)
        .add("consistency", &server.consistency);
}

pub(super) fn write_clients(snapshot: &MetricsSnapshot, lines: &mut InfoWriter) {
    let clients = &snapshot.clients;
    lines
        .add("connected_clients", clients.connected)
        .add("maxclients", clients.clients_max)
        .add("client_recent_max_input_buffer", clients.input_bytes_max)
        .add("client_recent_max_output_buffer", clients.output_bytes_max)
        .add("blocked_clients", clients.blocked)
        .add("pubsub_clients", clients.subscribed)
        .add("watching_clients", clients.watching)
        .add("total_watched_keys", clients.watched_keys)
        .add("tracking_clients", clients.tracking)
        .add("clients_in_timeout_table", clients.blocked_with_timeout)
        .add("total_blocking_keys", clients.blocking_keys)
        .add("total_blocking_keys_on_nokey", clients.group_blocking_keys);
}

pub(super) fn write_memory(snapshot: &MetricsSnapshot, lines: &mut InfoWriter) {
    let memory = &snapshot.memory;
    // Without allocator statistics, fall back to the dataset size.
    let used = memory.used_bytes.max(memory.dataset_bytes);
    let overhead = used - memory.dataset_bytes;
    let peak = memory.used_bytes_peak.max(used);
    let fraction = |part: u64, whole: u64| part as f64 / whole.max(1) as f64;
    let percent = |part, whole| format!("{:.2}%", 100.0 * fraction(part, whole));
    let startup = memory.startup_bytes.min(overhead);
    lines
        .add_bytes("used_memory", used)
        .add_bytes("used_memory_rss", memory.rss_bytes)
        .add_bytes("used_memory_peak", peak)
        .add("used_memory_peak_perc", percent(used, peak))
        .add("used_memory_overhead", overhead)
        .add("used_memory_startup", startup)
        .add("used_memory_dataset", memory.dataset_bytes)
        .add(
            "used_memory_dataset_perc",
            percent(memory.dataset_bytes, used - startup),
        )
        // Redis fills the three allocator fields in the same way when its allocator has no statistics.
        .add("allocator_allocated", used)
        .add("allocator_active", memory.rss_bytes)
        .add("allocator_resident", memory.rss_bytes)
        .add_bytes("total_system_memory", memory.system_bytes)
        .add_bytes("maxmemory", memory.limit_bytes)
        .add("maxmemory_policy", memory.policy)
        .add("maxmemory_smallest", memory.lowest_voter_limit.0)
        .add("maxmemory_smallest_node", memory.lowest_voter_limit.1)
        .add("script_max_memory", memory.script_limit_bytes)
        .add(
            "mem_fragmentation_ratio",
            format!("{:.2}", fraction(memory.rss_bytes, used)),
        )
        .add(
            "mem_fragmentation_bytes",
            memory.rss_bytes as i64 - used as i64,
        )
        .add("mem_log_entries", memory.log_bytes)
        // The in-memory log cache serves as the replication backlog.
        .add("mem_replication_backlog", memory.log_bytes)
        .add("mem_total_replication_buffers", memory.log_bytes)
        .add("mem_clients_normal", memory.clients_bytes)
        .add("mem_allocator", "mimalloc")
        .add("used_memory_functions", memory.functions_bytes)
        .add(
            "used_memory_scripts",
            memory.functions_bytes + memory.scripts_bytes,
        )
        .add("used_memory_scripts_eval", memory.scripts_bytes)
        .add("number_of_cached_scripts", memory.scripts)
        .add("number_of_functions", memory.functions)
        .add("number_of_libraries", memory.libraries)
        .add("mem_not_counted_for_evict", memory.exempt_bytes)
        .add("mem_deleted_keys", memory.deleted_key_bytes)
        .add("mem_clients_slaves", memory.replicas_bytes)
        .add("active_defrag_running", memory.defrag_percent)
        .add("used_memory_lua", memory.compiled_scripts_bytes)
        .add("used_memory_vm_eval", memory.compiled_scripts_bytes)
        .add("used_memory_vm_functions", memory.compiled_functions_bytes)
        .add(
            "used_memory_vm_total",
            memory.compiled_scripts_bytes + memory.compiled_functions_bytes,
        )
        .add_zeros(&["mem_overhead_db_hashtable_rehashing"]);
}

pub(super) fn write_persistence(snapshot: &MetricsSnapshot, lines: &mut InfoWriter) {
    let persistence = &snapshot.persistence;
    let now_ms = snapshot.server.now_us / 1000;
    let seconds = |ms: Option<u64>| ms.map_or(-1, |ms| (ms / 1000) as i64);
    let running = persistence
        .checkpoint_started_ms
        .map(|started_ms| now_ms.saturating_sub(started_ms));
    let ok = |failed: bool| if failed { "err" } else { "ok" };
    let duration_s = seconds(persistence.checkpoint_last_duration_ms);
    let running_s = seconds(running);
    lines
        .add_flag("loading", persistence.loading)
        .add("async_loading", 0)
        .add(
            "rdb_changes_since_last_save",
            persistence.entries_since_checkpoint,
        )
        .add_flag(
            "rdb_bgsave_in_progress",
            persistence.checkpoint_started_ms.is_some(),
        )
        .add("rdb_last_save_time", persistence.checkpoint_last_ms / 1000)
        .add(
            "rdb_last_bgsave_status",
            ok(persistence.checkpoint_last_failed),
        )
        .add("rdb_last_bgsave_time_sec", duration_s)
        .add("rdb_current_bgsave_time_sec", running_s)
        .add("rdb_saves", persistence.checkpoint_count)
        .add_flag("aof_enabled", true)
        .add_flag("aof_rewrite_in_progress", persistence.is_aof_rewrite)
        .add_flag("aof_rewrite_scheduled", persistence.checkpoint_scheduled)
        // A checkpoint is reported both as an RDB save and as an AOF rewrite.
        .add("aof_last_rewrite_time_sec", duration_s)
        .add("aof_current_rewrite_time_sec", running_s)
        .add(
            "aof_last_bgrewrite_status",
            ok(persistence.checkpoint_last_failed),
        )
        .add("aof_rewrites", persistence.checkpoint_count)
        .add(
            "aof_last_write_status",
            ok(persistence.log_failure.is_some()),
        )
        .add("aof_current_size", persistence.log_bytes)
        .add(
            "checkpoint_verification_failures",
            persistence.checkpoint_verification_failures,
        )
        .add("log_backend", persistence.log_backend)
        .add(
            "log_failure",
            persistence.log_failure.as_deref().unwrap_or_default(),
        )
        .add_zeros(&[
            "current_cow_size",
            "rdb_last_cow_size",
            "aof_last_cow_size",
            "module_fork_in_progress",
            "module_fork_last_cow_size",
        ]);
    if let Some(backup) = &persistence.backup {
        lines
            .add_flag("backup_in_progress", backup.is_running)
            .add("backup_last_time", backup.stored.last_s)
            .add("backup_last_bytes", backup.stored.last_bytes)
            .add("backup_last_cut", backup.stored.last_cut.unwrap_or(0))
            .add_flag("backup_last_complete", backup.stored.is_complete)
            .add(
                "backup_restore_trouble",
                backup.stored.objection.as_deref().unwrap_or_default(),
            )
            .add("backup_future_files", backup.stored.future_dated_files)
            .add("backup_last_status", ok(backup.error.is_some()))
            .add(
                "backup_trouble",
                backup.error.as_deref().unwrap_or_default(),
            );
    }
    write_archive(snapshot, lines);
}

fn write_archive(snapshot: &MetricsSnapshot, lines: &mut InfoWriter) {
    let Some(archive) = &snapshot.persistence.archive else {
        return;
    };
    lines
        .add_flag("archive_writer", archive.is_writer)
        .add("archive_lag_seconds", archive.lag_s(&snapshot.server))
        .add(
            "archive_interval_seconds",
            archive.interval_ms.div_ceil(1000),
        )
        .add("archive_last_index", archive.last_index)
        .add("archive_last_time", archive.complete_ms / 1000)
        .add("archive_last_base_time", archive.base_ms / 1000)
        .add("archive_gaps", archive.gap_count)
        .add("archive_last_gap_time", archive.last_gap_ms / 1000)
        .add(
            "archive_last_status",
            if archive.error.is_some() { "err" } else { "ok" },
        )
        .add(
            "archive_error",
            archive.error.as_deref().unwrap_or_default(),
        );
}

pub(super) fn write_stats(snapshot: &MetricsSnapshot, lines: &mut InfoWriter) {
    let counters = &snapshot.counters;
    let stats = &snapshot.stats;
    let kilobytes = |bytes: f64| format!("{:.2}", bytes / 1024.0);
    lines
        .add("total_connections_received", counters.connections_received)
        .add("total_commands_processed", counters.commands_processed)
        .add(
            "instantaneous_ops_per_sec",
            stats.commands_per_second.round() as u64,
        )
        .add("total_net_input_bytes", counters.input_bytes)
        .add("total_net_output_bytes", counters.output_bytes)
        .add(
            "instantaneous_input_kbps",
            kilobytes(stats.input_bytes_per_second),
        )
        .add(
            "instantaneous_output_kbps",
            kilobytes(stats.output_bytes_per_second),
        )
        .add("rejected_connections", counters.connections_rejected)
        .add(
            "client_output_buffer_limit_disconnections",
            counters.output_limit_disconnections,
        )
        .add(
            "client_query_buffer_limit_disconnections",
            counters.query_limit_disconnections,
        )
        .add("evicted_clients", counters.connections_evicted)
        .add("evicted_scripts", counters.scripts_evicted)
        .add("expired_subkeys", counters.fields_expired)
        .add("expired_keys", counters.keys_expired)
        .add("evicted_keys", counters.keys_evicted)
        .add("keyspace_hits", counters.keyspace_hits)
        .add("keyspace_misses", counters.keyspace_misses)
        .add("total_error_replies", counters.error_replies)
        .add("total_reads_processed", counters.socket_reads)
        .add("total_writes_processed", counters.socket_writes)
        .add("total_core_messages", counters.core_messages_received)
        .add("pubsub_channels", stats.pubsub_counts[0])
        .add("pubsub_patterns", stats.pubsub_counts[1])
        .add("pubsubshard_channels", stats.pubsub_counts[2])
        .add("pubsub_dropped_messages", counters.pubsub_messages_dropped)
        .add(
            "pubsub_gap_disconnections",
            counters.subscribers_disconnected,
        )
        .add("tracking_total_keys", stats.tracking_counts[0])
        .add("tracking_total_items", stats.tracking_counts[1])
        .add("tracking_total_prefixes", stats.tracking_counts[2])
        .add("acl_access_denied_auth", counters.auth_failures)
        .add("acl_access_denied_cmd", counters.acl_denied_commands)
        .add("acl_access_denied_key", counters.acl_denied_keys)
        .add("acl_access_denied_channel", counters.acl_denied_channels)
        .add(
            "acl_access_denied_tls_cert",
            counters.acl_denied_certificates,
        )
        .add("entries_proposed", counters.entries_proposed)
        .add("commands_proposed", counters.commands_proposed)
        .add("leased_reads", counters.leased_reads)
        .add("core_messages_sent", counters.core_messages_sent)
        .add("core_commands_sent", counters.core_commands_sent);
    write_background_stats(snapshot, lines);
}

/// The rest of `INFO stats`.
fn write_background_stats(snapshot: &MetricsSnapshot, lines: &mut InfoWriter) {
    let (counters, stats) = (&snapshot.counters, &snapshot.stats);
    lines
        .add("sync_full", counters.full_syncs)
        .add("sync_partial_ok", counters.partial_syncs)
        .add("sync_partial_err", counters.partial_syncs_denied)
        .add("total_eviction_exceeded_time", counters.memory_excess_ms)
        .add("current_eviction_exceeded_time", stats.memory_excess_ms)
        .add("active_defrag_hits", counters.defrag_hits)
        .add("active_defrag_misses", counters.defrag_misses)
        .add("active_defrag_key_hits", counters.defrag_key_hits)
        .add("active_defrag_key_misses", counters.defrag_key_misses)
        .add("total_active_defrag_time", counters.defrag_us / 1000)
        .add("current_active_defrag_time", stats.defrag_ms.unwrap_or(0))
        .add_zeros(&[
            "latest_fork_usec",
            "total_forks",
            "migrate_cached_sockets",
            "slave_expires_tracked_keys",
            "unexpected_error_replies",
            "io_threaded_reads_processed",
            "io_threaded_writes_processed",
        ]);
}

pub(super) fn write_replication(snapshot: &MetricsSnapshot, lines: &mut InfoWriter) {
    for (name, value) in &snapshot.replication {
        lines.add(name, value);
    }
}

pub(super) fn write_raft(snapshot: &MetricsSnapshot, lines: &mut InfoWriter) {
    for (name, value) in &snapshot.raft {
        lines.add(name, value);
    }
    for (stage, histogram) in snapshot.stage_latencies.iter() {
        let name = format!("write_{}_usec", stage.name());
        lines.add(&name, format_percentiles(histogram));
    }
}

pub(super) fn write_node(snapshot: &MetricsSnapshot, lines: &mut InfoWriter) {
    if let Ok(disk::Capacity {
        available,
        total: total @ 1..,
    }) = disk::capacity(&snapshot.server.dir)
    {
        lines
            .add("node_disk_available_bytes", available)
            .add("node_disk_size_bytes", total);
    }
    lines.add_flag("node_disk_stalled", snapshot.persistence.is_disk_stalled);
    for (name, value) in &snapshot.node {
        lines.add(name, value);
    }
    for (kind, histogram) in snapshot.request_latencies.by_kind() {
        let buckets = histogram.cumulative_counts().into_iter();
        let buckets =
            Vec::from_iter(buckets.map(|(bound_ns, count)| format!("{}={count}", bound_ns / 1000)));
        lines
            .add(
                &format!("request_latency_usec_{kind}"),
                format_percentiles(histogram),
            )
            .add(&format!("request_histogram_usec_{kind}"), buckets.join(","));
    }
}

/// The section on eventually consistent databases.
pub(super) fn write_eventual(snapshot: &MetricsSnapshot, lines: &mut InfoWriter) {
    for (name, value) in &snapshot.eventual {
        lines.add(name, value);
    }
}

pub(super) fn write_cpu(snapshot: &MetricsSnapshot, lines: &mut InfoWriter) {
    lines
        .add("used_cpu_sys", format!("{:.6}", snapshot.cpu.system_s))
        .add("used_cpu_user", format!("{:.6}", snapshot.cpu.user_s))
        .add_zeros(&["used_cpu_sys_children", "used_cpu_user_children"]);
}

pub(super) fn write_commandstats(snapshot: &MetricsSnapshot, lines: &mut InfoWriter) {
    for (name, stats) in &snapshot.commands {
        let mean = stats.total_ns as f64 / 1000.0 / stats.calls.max(1) as f64;
        lines.add(
            &format!("cmdstat_{name}"),
            format_args!(
                "calls={},usec={},usec_per_call={mean:.2},rejected_calls={},failed_calls={}",
                stats.calls,
                stats.total_ns / 1000,
                stats.rejected_calls,
                stats.failed_calls
            ),
        );
    }
}

pub(super) fn write_errorstats(snapshot: &MetricsSnapshot, lines: &mut InfoWriter) {
    for (code, count) in snapshot.errors.iter() {
        lines.add(&format!("errorstat_{code}"), format_args!("count={count}"));
    }
}

pub(super) fn write_latencystats(snapshot: &MetricsSnapshot, lines: &mut InfoWriter) {
    for (name, stats) in &snapshot.commands {
        if let Some(latency) = &stats.latency {
            lines.add(
                &format!("latency_percentiles_usec_{name}"),
                format_percentiles(latency),
            );
        }
    }
}

/// Formats percentiles in microseconds, as in Redis' `INFO latencystats`.
fn format_percentiles(histogram: &Histogram) -> String {
    let us = |fraction: f64| histogram.quantile_ns(fraction) as f64 / 1000.0;
    let (p50, p99, p999) = (us(0.5), us(0.99), us(0.999));
    format!("p50={p50:.3},p99={p99:.3},p99.9={p999:.3}")
}

pub(super) fn write_cluster(snapshot: &MetricsSnapshot, lines: &mut InfoWriter) {
    let server = &snapshot.server;
    lines.add_flag("cluster_enabled", server.redirects || server.is_multi_group);
    for (name, value) in &snapshot.cluster {
        lines.add(name, value);
    }
}

pub(super) fn write_keyspace(snapshot: &MetricsSnapshot, lines: &mut InfoWriter) {
    if let Some(reason) = &snapshot.keyspace_error {
        // Clients take a value with a comma for a list.
        lines.add("keyspace_error", reason.replace(',', ";"));
    }
    for database in snapshot
        .keyspace
        .iter()
        .filter(|database| database.keys > 0)
    {
        lines.add(
            &format!("db{}", database.database),
            format_args!(
                "keys={},expires={},avg_ttl={},subexpiry={}",
                database.keys,
                database.expires,
                database.ttl_ms_sum / u128::from(database.expires.max(1)),
                database.volatile_hashes
            ),
        );
    }
}
