//! Builds the replies of `MEMORY STATS` and `MEMORY DOCTOR` from a metrics snapshot, without side effects.

use crate::base::metrics::MetricsSnapshot;
use crate::net::resp::Reply;

/// `MEMORY DOCTOR` gives no diagnosis below this memory usage, because the ratios that it checks would be meaningless.
/// Redis has the same threshold.
const DOCTOR_USED_BYTES_MIN: u64 = 5 * 1024 * 1024;

/// `MEMORY STATS`: Redis' fields, plus the sizes of quorate's own caches, queues and indexes. Fields that do not apply
/// are 0. The `allocator*` fields report process-wide numbers, as in a Redis built without jemalloc.
pub fn stats(snapshot: &MetricsSnapshot) -> Reply<'static> {
    let memory = &snapshot.memory;
    let keys: u64 = snapshot.keyspace.iter().map(|database| database.keys).sum();
    let used = memory.used_bytes.max(memory.dataset_bytes);
    let peak = memory.used_bytes_peak.max(used);
    let overhead = used - memory.dataset_bytes;
    let startup = memory.startup_bytes.min(overhead);
    let (resident, dataset) = (memory.rss_bytes, memory.dataset_bytes);
    let int = |value: u64| Reply::Int(value as i64);
    let excess = |baseline: u64| Reply::Int(resident as i64 - baseline as i64);
    let ratio = |part: u64, total: u64| Reply::Double(part as f64 / total.max(1) as f64);
    let percent = |part: u64, total: u64| Reply::Double(100.0 * part as f64 / total.max(1) as f64);
    let fields = [
        ("peak.allocated", int(peak)),
        ("total.allocated", int(used)),
        ("startup.allocated", int(startup)),
        ("replication.backlog", int(memory.log_bytes)),
        ("clients.slaves", int(memory.replicas_bytes)),
        ("clients.normal", int(memory.clients_bytes)),
        ("cluster.links", int(0)),
        ("aof.buffer", int(0)),
        ("lua.caches", Reply::count(memory.scripts_bytes)),
        ("functions.caches", Reply::count(memory.functions_bytes)),
        ("overhead.total", int(overhead)),
        ("log.entries", int(memory.log_bytes)),
        ("writes.in-flight", int(memory.writes_in_flight_bytes)),
        ("pubsub.in-flight", int(memory.pubsub_in_flight_bytes)),
        ("change-feed.queue", int(memory.change_feed_queued_bytes)),
        ("lua.compiled", Reply::count(memory.compiled_scripts_bytes)),
        (
            "functions.compiled",
            Reply::count(memory.compiled_functions_bytes),
        ),
        ("tracking.table", int(memory.tracking_bytes)),
        ("expiry.index", int(memory.expiry_index_bytes)),
        ("checkpoint.dirty-keys", int(memory.dirty_key_bytes)),
        ("keys.count", int(keys)),
        (
            "keys.bytes-per-key",
            int(dataset.checked_div(keys).unwrap_or(0)),
        ),
        ("dataset.bytes", int(dataset)),
        ("dataset.percentage", percent(dataset, used - startup)),
        ("peak.percentage", percent(used, peak)),
        ("allocator.allocated", int(used)),
        ("allocator.active", int(resident)),
        ("allocator.resident", int(resident)),
        ("allocator-fragmentation.ratio", ratio(resident, used)),
        ("allocator-fragmentation.bytes", excess(used)),
        ("allocator-rss.ratio", ratio(resident, resident)),
        ("allocator-rss.bytes", int(0)),
        ("rss-overhead.ratio", ratio(resident, resident)),
        ("rss-overhead.bytes", int(0)),
        ("fragmentation", ratio(resident, used)),
        ("fragmentation.bytes", excess(used)),
    ];
    let pairs = fields.into_iter();
    Reply::Map(
        pairs
            .flat_map(|(name, value)| [Reply::bulk(name.as_bytes()), value])
            .collect(),
    )
}

/// `MEMORY DOCTOR`: describes anomalies in memory usage in plain text.
pub fn doctor(snapshot: &MetricsSnapshot) -> Reply<'static> {
    let memory = &snapshot.memory;
    let used = memory.used_bytes.max(memory.dataset_bytes);
    if used < DOCTOR_USED_BYTES_MIN {
        return Reply::Verbatim("Too little memory is in use for a diagnosis.\n".into());
    }
    let mut text = String::new();
    if memory.used_bytes_peak > used / 2 * 3 {
        text.push_str("Peak: peak memory was more than 1.5 times the current usage.\n");
    }
    if memory.rss_bytes > used / 2 * 3 {
        text.push_str("Resident: RSS is more than 1.5 times the used memory (fragmentation).\n");
    }
    if memory.log_bytes > memory.dataset_bytes {
        text.push_str("Log: entries cached for followers use more memory than the dataset.\n");
    }
    if memory.system_bytes != 0 && memory.rss_bytes > memory.system_bytes / 10 * 9 {
        text.push_str("System: more than 90 % of the machine's memory is in use.\n");
    }
    if text.is_empty() {
        text.push_str("No memory issues detected.\n");
    }
    Reply::Verbatim(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn diagnosis(used: u64, peak: u64, rss: u64) -> String {
        let mut snapshot = MetricsSnapshot::default();
        snapshot.memory.used_bytes = used;
        snapshot.memory.used_bytes_peak = peak;
        snapshot.memory.rss_bytes = rss;
        match doctor(&snapshot) {
            Reply::Verbatim(text) => text,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn memory_doctor_reports_a_high_peak_and_fragmentation() {
        let mb = 1 << 20;
        assert!(diagnosis(mb, mb, mb).starts_with("Too little"));
        assert_eq!(
            diagnosis(10 * mb, 10 * mb, 12 * mb),
            "No memory issues detected.\n"
        );
        assert!(diagnosis(10 * mb, 20 * mb, 12 * mb).starts_with("Peak"));
        assert!(diagnosis(10 * mb, 10 * mb, 20 * mb).starts_with("Resident"));
    }

    #[test]
    fn memory_stats_replies_with_a_map_of_all_fields() {
        let Reply::Map(fields) = stats(&MetricsSnapshot::default()) else {
            panic!("not a map")
        };
        assert_eq!(fields.len(), 2 * 36);
        assert_eq!(fields[0], Reply::bulk(b"peak.allocated"));
    }
}
