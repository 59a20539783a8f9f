//! The counters and other metrics that each core (event-loop thread) keeps for itself.

use std::collections::BTreeMap;

use crate::base::escape;
use crate::base::limits::ERROR_CODES_MAX;

use super::acl_log::{AclLog, AclLogEntry};
use super::commands::CommandMetrics;
use super::events::LatencyEvents;
use super::iteration::IterationBudget;
use super::slowlog::SlowLog;
use super::stages::StageLatencies;
use super::timing::Timing;

/// Event counts since startup or the last `CONFIG RESETSTAT`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counters {
    pub connections_received: u64,
    /// Connections rejected because of `maxclients` or protected mode.
    pub connections_rejected: u64,
    /// Clients closed for exceeding `client-output-buffer-limit`.
    pub output_limit_disconnections: u64,
    /// Clients closed for exceeding `client-query-buffer-limit`.
    pub query_limit_disconnections: u64,
    /// Clients evicted because of `maxmemory-clients`.
    pub connections_evicted: u64,
    /// Subscribers that were closed because a message for them was dropped.
    pub subscribers_disconnected: u64,
    /// Pub/sub messages that this core dropped. A message counts once for each node that it did not reach.
    pub pubsub_messages_dropped: u64,
    pub commands_processed: u64,
    pub input_bytes: u64,
    pub output_bytes: u64,
    /// Completed socket receives and sends.
    pub socket_reads: u64,
    pub socket_writes: u64,
    /// Messages received from other cores. Each message carries a batch of work.
    pub core_messages_received: u64,
    /// Successful and failed key lookups by reads.
    pub keyspace_hits: u64,
    pub keyspace_misses: u64,
    pub keys_expired: u64,
    /// Expired hash fields.
    pub fields_expired: u64,
    pub scripts_evicted: u64,
    /// Keys evicted because of `maxmemory`.
    pub keys_evicted: u64,
    pub error_replies: u64,
    /// Failed authentications, and ACL denials of commands, keys and channels.
    pub auth_failures: u64,
    pub acl_denied_commands: u64,
    pub acl_denied_keys: u64,
    pub acl_denied_channels: u64,
    /// Raft log entries proposed, and the number of commands in them.
    pub entries_proposed: u64,
    pub commands_proposed: u64,
    /// Messages sent to other cores, and the number of commands in them.
    pub core_messages_sent: u64,
    pub core_commands_sent: u64,
}

impl Counters {
    /// Adds another core's counters.
    pub fn merge(&mut self, other: &Counters) {
        // Destructured exhaustively, so that a new field cannot be missed.
        let Counters {
            connections_received,
            connections_rejected,
            output_limit_disconnections,
            query_limit_disconnections,
            connections_evicted,
            subscribers_disconnected,
            pubsub_messages_dropped,
            commands_processed,
            input_bytes,
            output_bytes,
            socket_reads,
            socket_writes,
            core_messages_received,
            keyspace_hits,
            keyspace_misses,
            keys_expired,
            fields_expired,
            scripts_evicted,
            keys_evicted,
            error_replies,
            auth_failures,
            acl_denied_commands,
            acl_denied_keys,
            acl_denied_channels,
            entries_proposed,
            commands_proposed,
            core_messages_sent,
            core_commands_sent,
        } = other;
        self.connections_received += connections_received;
        self.connections_rejected += connections_rejected;
        self.output_limit_disconnections += output_limit_disconnections;
        self.query_limit_disconnections += query_limit_disconnections;
        self.connections_evicted += connections_evicted;
        self.subscribers_disconnected += subscribers_disconnected;
        self.pubsub_messages_dropped += pubsub_messages_dropped;
        self.commands_processed += commands_processed;
        self.input_bytes += input_bytes;
        self.output_bytes += output_bytes;
        self.socket_reads += socket_reads;
        self.socket_writes += socket_writes;
        self.core_messages_received += core_messages_received;
        self.keyspace_hits += keyspace_hits;
        self.keyspace_misses += keyspace_misses;
        self.keys_expired += keys_expired;
        self.fields_expired += fields_expired;
        self.scripts_evicted += scripts_evicted;
        self.keys_evicted += keys_evicted;
        self.error_replies += error_replies;
        self.auth_failures += auth_failures;
        self.acl_denied_commands += acl_denied_commands;
        self.acl_denied_keys += acl_denied_keys;
        self.acl_denied_channels += acl_denied_channels;
        self.entries_proposed += entries_proposed;
        self.commands_proposed += commands_proposed;
        self.core_messages_sent += core_messages_sent;
        self.core_commands_sent += core_commands_sent;
    }
}

/// Counts of error replies by error code (`ERR`, `WRONGTYPE` ..).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ErrorCounts(BTreeMap<String, u64>);

/// The first word of an error reply counts as its error code only if it ends within this many bytes, as in Redis.
const ERROR_CODE_BYTES_MAX: usize = 32;

impl ErrorCounts {
    /// Counts an error reply under its error code (its first word), or under `ERR` if it has none. `text` is the reply
    /// without the leading `-`. The code is sanitized, because a script can choose it and it becomes part of an `INFO`
    /// field name.
    pub fn record(&mut self, text: &str) {
        // A line break ends the code too, because the client sees it as a space.
        let end = text
            .bytes()
            .take(ERROR_CODE_BYTES_MAX)
            .position(|byte| b" \r\n".contains(&byte));
        let code = end.filter(|end| *end > 0).map_or("ERR", |end| &text[..end]);
        let is_special = |c: char| matches!(c, '#' | ':') || escape::is_control(c);
        match code.contains(is_special) {
            true => self.add(&code.replace(is_special, "_"), 1),
            false => self.add(code, 1),
        }
    }

    fn add(&mut self, code: &str, count: u64) {
        if let Some(counted) = self.0.get_mut(code) {
            *counted += count;
        } else if self.0.len() < ERROR_CODES_MAX {
            self.0.insert(code.to_string(), count);
        }
    }

    /// Error codes and their counts, sorted by code.
    pub fn iter(&self) -> impl Iterator<Item = (&str, u64)> {
        self.0.iter().map(|(code, count)| (code.as_str(), *count))
    }

    pub fn merge(&mut self, other: &ErrorCounts) {
        for (code, count) in other.iter() {
            self.add(code, count);
        }
    }
}

/// All metrics of one core. The core owns them, and other cores get copies.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct CoreMetrics {
    pub counters: Counters,
    pub commands: CommandMetrics,
    pub errors: ErrorCounts,
    pub stage_latencies: StageLatencies,
    pub slow_log: SlowLog,
    pub acl_log: AclLog,
    pub iteration_budget: IterationBudget,
    pub latency_events: LatencyEvents,
    /// Counts the commands that are known to be fast, so that [`Timing`] can time only every n-th of them.
    short_command_count: u32,
}

impl CoreMetrics {
    /// Starts timing a command. If it is known to be fast (`short`), it is timed only when it is picked as a sample.
    #[inline]
    pub fn start_timing(&mut self, short: bool) -> Timing {
        Timing::start(short, &mut self.short_command_count)
    }

    /// Counts an executed command, and its error if it failed. Returns its duration in microseconds if it was timed.
    #[inline]
    pub fn record_call(&mut self, id: u16, timing: Timing, error: Option<&str>) -> Option<u64> {
        let time = timing.end();
        self.counters.commands_processed += 1;
        self.commands.record_call(id, error.is_some(), time);
        if let Some(error) = error {
            self.record_error_reply(error);
        }
        time.map(|(ns, weight)| {
            self.iteration_budget.charge_measured(ns * weight);
            ns / 1000
        })
    }

    /// Counts a multi-shard command that took `ns` in total.
    #[inline]
    pub fn record_multi_shard_call(&mut self, id: u16, ns: u64) {
        self.counters.commands_processed += 1;
        self.commands.record_call(id, false, Some((ns, 1)));
    }

    /// Adds another core's metrics. O(commands x histogram buckets), so not for a hot path.
    pub fn merge(&mut self, other: &CoreMetrics) {
        self.counters.merge(&other.counters);
        self.commands.merge(&other.commands);
        self.errors.merge(&other.errors);
        self.stage_latencies.merge(&other.stage_latencies);
        self.latency_events.merge(&other.latency_events);
    }

    /// Counts an error reply.
    #[cold]
    pub fn record_error_reply(&mut self, text: &str) {
        self.counters.error_replies += 1;
        self.errors.record(text);
    }

    /// Counts an ACL denial and adds it to the ACL log, which keeps `len_max` entries. `core_and_count` is this core's
    /// index and the number of cores.
    #[cold]
    pub fn record_denial(
        &mut self,
        entry: AclLogEntry,
        core_and_count: (usize, usize),
        len_max: usize,
    ) {
        let counters = &mut self.counters;
        *match entry.reason {
            "auth" => &mut counters.auth_failures,
            "command" => &mut counters.acl_denied_commands,
            "key" => &mut counters.acl_denied_keys,
            _ => &mut counters.acl_denied_channels,
        } += 1;
        self.acl_log
            .push(entry, core_and_count.0, core_and_count.1, len_max);
    }

    /// Resets the statistics (`CONFIG RESETSTAT`).
    pub fn reset(&mut self) {
        // Keep the slow log, the latency events and the ACL log: as in Redis, each has its own reset command.
        let (slow_log, latency_events, acl_log) = (
            std::mem::take(&mut self.slow_log),
            std::mem::take(&mut self.latency_events),
            std::mem::take(&mut self.acl_log),
        );
        *self = CoreMetrics {
            slow_log,
            latency_events,
            acl_log,
            ..CoreMetrics::default()
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::metrics::Stage;

    #[test]
    fn merge_sums_the_metrics_of_all_cores() {
        let mut sum = CoreMetrics::default();
        for core in 1..=3u64 {
            let mut metrics = CoreMetrics::default();
            metrics.counters.commands_processed = core;
            metrics.counters.core_commands_sent = 10 * core;
            metrics
                .commands
                .record_call(1, false, Some((100 * core, 1)));
            metrics.record_error_reply("WRONGTYPE Operation ..");
            metrics.stage_latencies.record(Stage::Sync, core);
            sum.merge(&metrics);
        }
        assert_eq!(sum.counters.commands_processed, 6);
        assert_eq!(
            (sum.counters.core_commands_sent, sum.counters.error_replies),
            (60, 3)
        );
        assert_eq!(sum.commands.iter().next().unwrap().1.total_ns, 600);
        assert_eq!(sum.errors.iter().collect::<Vec<_>>(), [("WRONGTYPE", 3)]);
        assert_eq!(sum.stage_latencies.histogram(Stage::Sync).count(), 3);
        sum.reset();
        assert_eq!(sum, CoreMetrics::default());
    }

    #[test]
    fn the_number_of_distinct_error_codes_is_bounded() {
        let mut errors = ErrorCounts::default();
        for made_up in 0..1000 {
            errors.record(&format!("CODE{made_up} text"));
        }
        assert_eq!(errors.iter().count(), ERROR_CODES_MAX);
        errors.record("CODE0 again");
        assert_eq!(errors.iter().next(), Some(("CODE0", 2)));
    }
}
