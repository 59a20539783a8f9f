//! The data of `INFO` in Prometheus' text format. Metric names match `redis_exporter`, so that dashboards and alerts
//! for Redis work unchanged. Other metrics start with `quorate_`, and use etcd's names where it has an equivalent.

use std::fmt::{Display, Write};

use crate::base::disk;
use crate::base::slot::SLOTS;

use super::histogram::Histogram;
use super::snapshot::{Fields, Snapshot};

/// Upper bounds of the histograms' buckets, as powers of two of nanoseconds: 1 us, 4 us, .. 17 s.
const BOUNDS: std::ops::RangeInclusive<u32> = 10..=34;

const GAUGE: &str = "gauge";
const COUNTER: &str = "counter";

/// A metric without labels: its name without the prefix, its type, its help text and its getter.
type ScalarMetric = (
    &'static str,
    &'static str,
    &'static str,
    fn(&Snapshot) -> f64,
);

#[rustfmt::skip]
const REDIS: &[ScalarMetric] = &[
    ("up", GAUGE, "Whether the node is up.", |_| 1.0),
    ("uptime_in_seconds", GAUGE, "Uptime in seconds.", uptime_s),
    ("start_time_seconds", GAUGE, "Start time as a Unix timestamp.", |one| (one.server.started_ms / 1000) as f64),
    ("connected_clients", GAUGE, "Connected clients.", |one| one.clients.connected as f64),
    ("blocked_clients", GAUGE, "Clients blocked on a key, on replication or by CLIENT PAUSE.", |one| one.clients.blocked as f64),
    ("max_clients", GAUGE, "The maxclients limit.", |one| one.clients.clients_max as f64),
    ("connected_slaves", GAUGE, "Other members connected to this leader.", |one| number(&one.replication, "connected_slaves")),
    ("memory_used_bytes", GAUGE, "Allocated memory in bytes.", |one| one.memory.used_bytes.max(one.memory.dataset_bytes) as f64),
    ("memory_used_rss_bytes", GAUGE, "Resident set size in bytes.", |one| one.memory.rss_bytes as f64),
    ("memory_used_peak_bytes", GAUGE, "Peak allocated memory in bytes.", |one| one.memory.used_bytes_peak as f64),
    ("memory_used_dataset_bytes", GAUGE, "Bytes of keys and values.", |one| one.memory.dataset_bytes as f64),
    ("memory_max_bytes", GAUGE, "maxmemory; 0: no limit.", |one| one.memory.limit_bytes as f64),
    ("memory_fragmentation_ratio", GAUGE, "Ratio of resident set size to allocated memory.", fragmentation),
    ("mem_fragmentation_ratio", GAUGE, "Alias of redis_memory_fragmentation_ratio.", fragmentation),
    ("total_system_memory_bytes", GAUGE, "Memory of the machine or container.", |one| one.memory.system_bytes as f64),
    ("connections_received_total", COUNTER, "Accepted connections.", |one| one.counters.connections_received as f64),
    ("rejected_connections_total", COUNTER, "Rejected connections.", |one| one.counters.connections_rejected as f64),
    ("commands_processed_total", COUNTER, "Processed commands.", |one| one.counters.commands_processed as f64),
    ("net_input_bytes_total", COUNTER, "Bytes received from clients.", |one| one.counters.input_bytes as f64),
    ("net_output_bytes_total", COUNTER, "Bytes sent to clients.", |one| one.counters.output_bytes as f64),
    ("keyspace_hits_total", COUNTER, "Successful key lookups.", |one| one.counters.keyspace_hits as f64),
    ("keyspace_misses_total", COUNTER, "Failed key lookups.", |one| one.counters.keyspace_misses as f64),
    ("expired_keys_total", COUNTER, "Expired keys.", |one| one.counters.keys_expired as f64),
    ("evicted_keys_total", COUNTER, "Keys evicted because of maxmemory.", |one| one.counters.keys_evicted as f64),
    ("acl_access_denied_auth_total", COUNTER, "Authentication failures.", |one| one.counters.refused_logins as f64),
    ("cpu_sys_seconds_total", COUNTER, "System CPU time in seconds.", |one| one.cpu.system),
    ("cpu_user_seconds_total", COUNTER, "User CPU time in seconds.", |one| one.cpu.user),
    ("pubsub_channels", GAUGE, "Channels with subscribers.", |one| one.stats.subscribed[0] as f64),
    ("pubsub_patterns", GAUGE, "Patterns with subscribers.", |one| one.stats.subscribed[1] as f64),
    ("pubsub_dropped_messages_total", COUNTER, "Dropped pub/sub messages.", |one| one.counters.messages_dropped as f64),
    ("pubsub_gap_disconnections_total", COUNTER, "Subscribers disconnected because they missed a message.", |one| one.counters.subscribers_disconnected as f64),
    ("rdb_last_save_timestamp_seconds", GAUGE, "Unix time of the last checkpoint.", |one| (one.persistence.checkpoint_last_ms / 1000) as f64),
    ("rdb_last_bgsave_status", GAUGE, "Whether the last checkpoint succeeded.", |one| flag(!one.persistence.checkpoint_last_failed)),
    ("aof_last_write_status", GAUGE, "Whether the log is writable.", |one| flag(one.persistence.log_failure.is_none())),
    ("aof_current_size_bytes", GAUGE, "Bytes of the log on disk.", |one| one.persistence.log_bytes as f64),
    ("cluster_enabled", GAUGE, "Whether followers redirect clients with MOVED.", |one| flag(one.server.redirects)),
    ("cluster_state", GAUGE, "Whether every group has a quorum and accepts writes.", |one| flag(slots_served(one) == SLOTS as f64 && number(&one.cluster, "cluster_forming") == 0.0)),
    ("cluster_slots_assigned", GAUGE, "Assigned slots; always all.", |_| SLOTS as f64),
    ("cluster_slots_ok", GAUGE, "Slots that are served.", slots_served),
    ("cluster_slots_fail", GAUGE, "Slots that are not served.", |one| SLOTS as f64 - slots_served(one)),
    ("cluster_slots_pfail", GAUGE, "Slots in PFAIL state; always 0.", |_| 0.0),
];

/// The metrics prefixed with `quorate_raft_`, named after etcd's `etcd_server_` metrics.
#[rustfmt::skip]
const RAFT: &[ScalarMetric] = &[
    ("has_leader", GAUGE, "Whether a leader is known and reachable.", |one| flag(!text(&one.raft, "raft_leader_address").is_empty())),
    ("has_quorum", GAUGE, "Whether this node knows a leader that can commit writes.", |one| flag(one.has_quorum)),
    ("is_leader", GAUGE, "Whether this node is the leader.", |one| flag(text(&one.raft, "raft_role") == "leader")),
    ("leader_changes_seen_total", COUNTER, "Leader changes seen by this node.", |one| number(&one.raft, "raft_leader_changes")),
    ("proposals_committed_total", COUNTER, "Committed log entries.", |one| number(&one.raft, "raft_committed_index")),
    ("proposals_applied_total", COUNTER, "Log entries applied on this node.", |one| number(&one.raft, "raft_applied_index")),
    ("proposals_pending", GAUGE, "Log entries not yet committed.", |one| (number(&one.raft, "raft_last_index") - number(&one.raft, "raft_committed_index")).max(0.0)),
    ("proposals_failed_total", COUNTER, "Proposals that were rejected or whose outcome is unknown.", |one| number(&one.raft, "raft_proposals_failed")),
    ("term", GAUGE, "Current Raft term.", |one| number(&one.raft, "raft_term")),
    ("digest_alarm", GAUGE, "Whether replica divergence was detected.", |one| number(&one.raft, "raft_digest_alarm")),
    ("clock_skew_seconds", GAUGE, "How far this node's clock is ahead of the leader's.", |one| number(&one.raft, "raft_clock_skew_ms") / 1000.0),
    ("snapshots_sent_total", COUNTER, "Checkpoints sent to other members.", |one| number(&one.raft, "raft_snapshots_sent")),
];

fn flag(value: bool) -> f64 {
    f64::from(u8::from(value))
}

fn uptime_s(snapshot: &Snapshot) -> f64 {
    let now_ms = snapshot.server.now_us / 1000;
    (now_ms.saturating_sub(snapshot.server.started_ms) / 1000) as f64
}

fn fragmentation(snapshot: &Snapshot) -> f64 {
    let memory = &snapshot.memory;
    let used = memory.used_bytes.max(memory.dataset_bytes).max(1);
    memory.rss_bytes as f64 / used as f64
}

/// The value of a section's field; empty if it is missing.
fn text<'f>(fields: &'f Fields, name: &str) -> &'f str {
    let found = fields.iter().find(|(other, _)| other == name);
    found.map_or("", |(_, value)| value)
}

fn number(fields: &Fields, name: &str) -> f64 {
    text(fields, name).parse().unwrap_or(0.0)
}

/// The fields of a line like `a=1,b=2`.
fn pairs(line: &str) -> Fields {
    let pairs = line.split(',').filter_map(|pair| pair.split_once('='));
    Fields::from_iter(pairs.map(|(name, value)| (name.into(), value.into())))
}

/// The `cluster_groupN` lines.
fn group_lines(cluster: &Fields) -> impl Iterator<Item = Fields> {
    let is_group = |name: &str| {
        let number = name.strip_prefix("cluster_group");
        number.is_some_and(|number| number.parse::<u16>().is_ok())
    };
    let lines = cluster.iter().filter(move |(name, _)| is_group(name));
    lines.map(|(_, line)| pairs(line))
}

fn slots_of(group: &Fields) -> f64 {
    let (first, last) = text(group, "slots").split_once('-').unwrap_or_default();
    match (first.parse::<f64>(), last.parse::<f64>()) {
        (Ok(first), Ok(last)) => last - first + 1.0,
        _ => 0.0,
    }
}

fn has_leader(group: &Fields) -> f64 {
    flag(text(group, "state") == "ok")
}

fn slots_served(snapshot: &Snapshot) -> f64 {
    if !snapshot.server.is_partitioned {
        return flag(snapshot.has_quorum) * SLOTS as f64;
    }
    let served = |sum: f64, group: Fields| sum + has_leader(&group) * slots_of(&group);
    group_lines(&snapshot.cluster).fold(0.0, served)
}

/// Renders all metrics in Prometheus' text format.
pub fn exposition(snapshot: &Snapshot) -> String {
    let mut page = Page(String::new());
    for (prefix, values) in [("redis_", REDIS), ("quorate_raft_", RAFT)] {
        for (name, kind, help, value) in values {
            let name = format!("{prefix}{name}");
            page.family(&name, kind, help);
            page.value(&name, &[], value(snapshot));
        }
    }
    instance(&mut page, snapshot);
    source(&mut page, &snapshot.replication);
    members(&mut page, &snapshot.raft);
    groups(&mut page, &snapshot.cluster);
    disk(&mut page, snapshot);
    backups(&mut page, snapshot);
    by_command(&mut page, snapshot);
    by_database(&mut page, snapshot);
    durations(&mut page, snapshot);
    page.0
}

fn instance(page: &mut Page, snapshot: &Snapshot) {
    let (server, replication) = (&snapshot.server, &snapshot.replication);
    page.family(
        "redis_instance_info",
        GAUGE,
        "Role, version and other properties of this node.",
    );
    let labels = [
        ("role", text(replication, "role")),
        ("redis_version", crate::base::compat::REDIS_VERSION),
        ("redis_build_id", ""),
        ("redis_mode", server.mode()),
        ("os", &server.os),
        ("maxmemory_policy", snapshot.memory.policy),
        ("tcp_port", &server.port.to_string()),
        ("run_id", &server.run_id),
        ("process_id", &server.process_id.to_string()),
        ("master_replid", text(replication, "master_replid")),
        ("quorate_version", env!("CARGO_PKG_VERSION")),
    ];
    page.value("redis_instance_info", &labels, 1);
    if text(replication, "role") == "slave" {
        let leader = [
            ("master_host", text(replication, "master_host")),
            ("master_port", text(replication, "master_port")),
        ];
        let (last_io, link) = ("redis_master_last_io_seconds_ago", "redis_master_link_up");
        page.family(
            last_io,
            GAUGE,
            "Seconds since the last contact with the leader, or with the leader's source.",
        );
        page.value(
            last_io,
            &leader,
            number(replication, "master_last_io_seconds_ago"),
        );
        page.family(
            link,
            GAUGE,
            "Whether the link to the leader, or from the leader to its source, is up.",
        );
        page.value(
            link,
            &leader,
            flag(text(replication, "master_link_status") == "up"),
        );
        for (field, help) in [
            (
                "master_sync_in_progress",
                "Whether a full sync from the source is being loaded.",
            ),
            (
                "slave_repl_offset",
                "The applied offset of the source, or log index of the leader.",
            ),
        ] {
            let name = format!("redis_{field}");
            page.family(&name, GAUGE, help);
            page.value(&name, &leader, number(replication, field));
        }
    }
}

/// Metrics of the `REPLICAOF` source. Only the leader knows the state of the link.
fn source(page: &mut Page, replication: &Fields) {
    let mut gauge = |name: &str, help: &str, value: f64| {
        let name = format!("quorate_source_{name}");
        page.family(&name, GAUGE, help);
        page.value(&name, &[], value);
    };
    let has_source = !["", "left"].contains(&text(replication, "quorate_source_phase"));
    gauge(
        "configured",
        "Whether the cluster replicates from a source (REPLICAOF).",
        flag(has_source),
    );
    if has_source {
        let help = "Writes of the source that were dropped since its last full sync; -1: unknown.";
        gauge(
            "dropped_writes",
            help,
            number(replication, "quorate_source_left_out"),
        );
    }
    let link = text(replication, "quorate_source_link");
    if !link.is_empty() {
        gauge(
            "link_up",
            "Whether the source is connected and synced.",
            flag(link == "up"),
        );
        let help = "Bytes received from the source and not applied yet.";
        gauge(
            "lag_bytes",
            help,
            number(replication, "quorate_source_lag_bytes"),
        );
    }
}

/// The progress of the other members, which only the leader knows.
fn members(page: &mut Page, raft: &Fields) {
    let is_leader = text(raft, "raft_role") == "leader";
    let lines = raft
        .iter()
        .filter(|(name, _)| name.starts_with("raft_member"));
    let others: Vec<Fields> = lines
        .map(|(_, line)| pairs(line))
        .filter(|member| is_leader && text(member, "id") != text(raft, "raft_node_id"))
        .collect();
    let mut gauge = |name: &str, help: &str, value: &dyn Fn(&Fields) -> f64| {
        let name = format!("quorate_raft_member_{name}");
        page.family(&name, GAUGE, help);
        for member in &others {
            let labels = [
                ("id", text(member, "id")),
                ("member", text(member, "address")),
            ];
            page.value(&name, &labels, value(member));
        }
    };
    let matched = |member: &Fields| number(member, "matched_index").max(0.0);
    let lag = |member: &Fields| (number(raft, "raft_last_index") - matched(member)).max(0.0);
    let reachable = |member: &Fields| number(member, "reachable");
    gauge(
        "reachable",
        "Whether the leader reaches a member.",
        &reachable,
    );
    gauge(
        "matched_index",
        "The last log index that a member has.",
        &matched,
    );
    gauge(
        "lag_entries",
        "Log entries of the leader that a member lacks.",
        &lag,
    );
}

/// Every node reports the last known state of all groups.
fn groups(page: &mut Page, cluster: &Fields) {
    #[rustfmt::skip]
    let plain = [
        ("groups", GAUGE, "Raft groups that share the slots.", "cluster_groups"),
        ("own_group", GAUGE, "The id of this node's group, which is its first slot.", "cluster_group"),
        ("crossslot_calls_total", COUNTER, "Commands over several slots, which a partitioned cluster refuses.", "cluster_crossslot_calls"),
    ];
    for (name, kind, help, field) in plain {
        let name = format!("quorate_cluster_{name}");
        page.family(&name, kind, help);
        page.value(&name, &[], number(cluster, field));
    }
    type Value = fn(&Fields) -> f64;
    #[rustfmt::skip]
    let gauges: [(&str, &str, Value); 5] = [
        ("slots", "Slots of a group.", slots_of),
        ("has_leader", "Whether a group has a leader with a quorum.", has_leader),
        ("members", "Members of a group.", |group| number(group, "members")),
        ("keys", "Keys of a group, in all databases.", |group| number(group, "keys")),
        ("bytes", "Bytes of a group's keys and values.", |group| number(group, "bytes")),
    ];
    let groups: Vec<Fields> = group_lines(cluster).collect();
    for (name, help, value) in gauges {
        let name = format!("quorate_group_{name}");
        page.family(&name, GAUGE, help);
        for group in &groups {
            page.value(&name, &[("group", text(group, "id"))], value(group));
        }
    }
}

fn disk(page: &mut Page, snapshot: &Snapshot) {
    let mut gauge = |name: &str, help: &str, value: u64| {
        let name = format!("quorate_disk_{name}");
        page.family(&name, GAUGE, help);
        page.value(&name, &[], value);
    };
    let persistence = &snapshot.persistence;
    let is_writable = persistence.log_failure.is_none();
    gauge(
        "writable",
        "0 while the disk is full, or after an I/O error of the log.",
        is_writable.into(),
    );
    gauge(
        "stalled",
        "Whether writes to the log have stalled.",
        persistence.is_disk_stalled.into(),
    );
    // Not part of the snapshot, so that a plain `INFO` avoids the system call.
    if let Ok(disk::Capacity { available, total }) = disk::capacity(&snapshot.server.dir) {
        gauge(
            "available_bytes",
            "Free space for the data directory.",
            available,
        );
        gauge(
            "size_bytes",
            "Size of the data directory's file system.",
            total,
        );
    }
}

/// Only with `backup-dir`. Without any backup the timestamp is 0 and the age counts from then, so an alert fires.
fn backups(page: &mut Page, snapshot: &Snapshot) {
    let Some(backup) = &snapshot.persistence.backup else {
        return;
    };
    let age_ms = (snapshot.server.now_us / 1000).saturating_sub(backup.last_ms);
    #[rustfmt::skip]
    let gauges = [
        ("last_timestamp_seconds", "Unix time of the newest backup in backup-dir; 0: none.", backup.last_ms / 1000),
        ("last_age_seconds", "Age of the newest backup in seconds.", age_ms / 1000),
        ("interval_seconds", "The backup-every setting.", backup.interval_s),
        ("last_size_bytes", "Size of the newest backup in bytes.", backup.last_bytes),
        ("last_status", "0 while this node fails to write or list backups, else 1.", backup.error.is_none().into()),
        ("future_files", "Backups in backup-dir that are dated in the future.", backup.future_files),
        ("in_progress", "Whether this node is writing a backup.", backup.is_running.into()),
    ];
    for (name, help, value) in gauges {
        let name = format!("quorate_backup_{name}");
        page.family(&name, GAUGE, help);
        page.value(&name, &[], value);
    }
}

fn by_command(page: &mut Page, snapshot: &Snapshot) {
    type Count = fn(&crate::base::metrics::CommandStats) -> f64;
    let counts: [(&str, &str, Count); 4] = [
        ("redis_commands_total", "Calls per command.", |one| {
            one.calls as f64
        }),
        (
            "redis_commands_duration_seconds_total",
            "Total execution time per command in seconds.",
            |one| one.ns as f64 / 1e9,
        ),
        (
            "redis_commands_rejected_calls_total",
            "Calls rejected before execution.",
            |one| one.rejected as f64,
        ),
        (
            "redis_commands_failed_calls_total",
            "Calls that failed during execution.",
            |one| one.failed as f64,
        ),
    ];
    for (name, help, count) in counts {
        page.family(name, COUNTER, help);
        for (command, stats) in &snapshot.commands {
            page.value(name, &[("cmd", command)], count(stats));
        }
    }
    page.family(
        "redis_errors_total",
        COUNTER,
        "Error replies by error code.",
    );
    for (code, count) in snapshot.errors.iter() {
        page.value("redis_errors_total", &[("err", code)], count);
    }
}

fn by_database(page: &mut Page, snapshot: &Snapshot) {
    type Count = fn(&crate::base::metrics::KeyspaceInfo) -> u64;
    let counts: [(&str, &str, Count); 2] = [
        ("redis_db_keys", "Keys per database.", |one| one.keys),
        ("redis_db_keys_expiring", "Keys with an expiry.", |one| {
            one.expires
        }),
    ];
    for (name, help, count) in counts {
        page.family(name, GAUGE, help);
        for database in &snapshot.keyspace {
            let label = format!("db{}", database.database);
            page.value(name, &[("db", &label)], count(database));
        }
    }
}

fn durations(page: &mut Page, snapshot: &Snapshot) {
    let (sync, stages) = (
        "quorate_raft_log_fsync_duration_seconds",
        "quorate_write_stage_duration_seconds",
    );
    page.family(
        sync,
        "histogram",
        "Time until log entries reach the requested durability (fsync latency).",
    );
    page.histogram(sync, &[], snapshot.stages.histogram(super::Stage::Sync));
    page.family(stages, "histogram", "Latency of each stage of a write.");
    for (stage, histogram) in snapshot.stages.iter() {
        page.histogram(stages, &[("stage", stage.name())], histogram);
    }
    let round_trips = "quorate_raft_peer_round_trip_time_seconds";
    page.family(
        round_trips,
        "histogram",
        "Round-trip time of heartbeats to a peer.",
    );
    for (node, histogram) in &snapshot.round_trips {
        page.histogram(round_trips, &[("to", &node.to_string())], histogram);
    }
    let commands = "quorate_command_duration_seconds";
    page.family(commands, "histogram", "Command latency.");
    for (command, stats) in &snapshot.commands {
        if let Some(histogram) = &stats.latency {
            page.histogram(commands, &[("cmd", command)], histogram);
        }
    }
}

type Labels<'l> = &'l [(&'l str, &'l str)];

/// The output buffer. Writing to a string cannot fail.
struct Page(String);

impl Page {
    fn family(&mut self, name: &str, kind: &str, help: &str) {
        let _ = writeln!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}");
    }

    fn value(&mut self, name: &str, labels: Labels<'_>, value: impl Display) {
        self.0.push_str(name);
        for (at, (label, text)) in labels.iter().enumerate() {
            let text = text
                .replace('\\', "\\\\")
                .replace('"', "\\\"")
                .replace('\n', "\\n");
            let separator = if at == 0 { '{' } else { ',' };
            let _ = write!(self.0, "{separator}{label}=\"{text}\"");
        }
        let end = if labels.is_empty() { "" } else { "}" };
        let _ = writeln!(self.0, "{end} {value}");
    }

    fn histogram(&mut self, name: &str, labels: Labels<'_>, histogram: &Histogram) {
        let (steps, bucket) = (histogram.cumulative(), format!("{name}_bucket"));
        for power in BOUNDS.step_by(2) {
            let bound_ns = 1u64 << power;
            let below = steps.iter().take_while(|(step_ns, _)| *step_ns <= bound_ns);
            let count = below.last().map_or(0, |(_, count)| *count);
            let bound = (bound_ns as f64 / 1e9).to_string();
            self.value(&bucket, &[labels, &[("le", &bound)]].concat(), count);
        }
        self.value(
            &bucket,
            &[labels, &[("le", "+Inf")]].concat(),
            histogram.count(),
        );
        self.value(
            &format!("{name}_sum"),
            labels,
            histogram.sum_ns() as f64 / 1e9,
        );
        self.value(&format!("{name}_count"), labels, histogram.count());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn histograms_have_fixed_buckets_and_escaped_labels() {
        let mut histogram = Histogram::default();
        for ns in [500, 3_000, 3_000_000_000] {
            histogram.record(ns);
        }
        let mut page = Page(String::new());
        page.histogram("a", &[("b", "x\"\\\n")], &histogram);
        let lines: Vec<&str> = page.0.lines().collect();
        assert_eq!(lines.len(), 16);
        assert_eq!(lines[0], r#"a_bucket{b="x\"\\\n",le="0.000001024"} 1"#);
        assert_eq!(lines[1], r#"a_bucket{b="x\"\\\n",le="0.000004096"} 2"#);
        assert_eq!(lines[13], r#"a_bucket{b="x\"\\\n",le="+Inf"} 3"#);
        assert_eq!(lines[14], r#"a_sum{b="x\"\\\n"} 3.0000035"#);
        assert_eq!(lines[15], r#"a_count{b="x\"\\\n"} 3"#);
    }

    #[test]
    fn metric_families_are_unique() {
        let text = exposition(&Snapshot::default());
        let names: Vec<&str> = text
            .lines()
            .filter_map(|line| line.strip_prefix("# HELP "))
            .collect();
        let names: Vec<&str> = names
            .iter()
            .filter_map(|line| line.split(' ').next())
            .collect();
        let different: std::collections::BTreeSet<&&str> = names.iter().collect();
        assert_eq!(different.len(), names.len());
        assert!(text.contains("\nredis_up 1\n") && text.contains("\nquorate_raft_has_leader 0\n"));
    }
}
