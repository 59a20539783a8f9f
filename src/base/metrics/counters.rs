//! The counters and other metrics that each core (event-loop thread) keeps for itself.

use std::collections::BTreeMap;

use crate::base::escape;
use crate::base::limits::ERROR_CODES_MAX;

use super::command_log::{CommandLog, CommandLogKind};
use super::commands::CommandMetrics;
use super::error_replies::take_error_replies;
use super::events::LatencyEvents;
use super::iteration::IterationBudget;
use super::request_latency::RequestLatencies;
use super::stages::StageLatencies;
use super::timing::Timing;

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// Event counts since startup or the last `CONFIG RESETSTAT`.
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
        pub struct Counters {
            $($(#[$doc])* pub $name: u64,)*
        }

        impl Counters {
            pub fn merge(&mut self, other: &Counters) {
                $(self.$name += other.$name;)*
            }
        }
    };
}

counters! {
    connections_received,
    /// Connections rejected because of `maxclients` or protected mode.
    connections_rejected,
    /// Clients closed for exceeding `client-output-buffer-limit`.
    output_limit_disconnections,
    /// Clients closed for exceeding `client-query-buffer-limit`.
    query_limit_disconnections,
    /// Clients evicted because of `maxmemory-clients`.
    connections_evicted,
    /// Subscribers that were closed because a message for them was dropped.
    subscribers_disconnected,
    /// Pub/sub messages that this core dropped. A message counts once for each node that it did not reach.
    pubsub_messages_dropped,
    commands_processed,
    input_bytes,
    output_bytes,
    /// Completed socket receives and sends.
    socket_reads,
    socket_writes,
    /// Messages received from other cores. Each message carries a batch of work.
    core_messages_received,
    /// Successful and failed key lookups by reads.
    keyspace_hits,
    keyspace_misses,
    keys_expired,
    /// Expired hash fields.
    fields_expired,
    scripts_evicted,
    /// Keys evicted because of `maxmemory`.
    keys_evicted,
    error_replies,
    /// Failed authentications, and ACL denials of commands, keys and channels.
    auth_failures,
    acl_denied_commands,
    acl_denied_keys,
    acl_denied_channels,
    acl_denied_certificates,
    /// Raft log entries that this node has proposed as leader, and writes that it has submitted to the log.
    entries_proposed,
    commands_proposed,
    /// Linearizable reads that bypassed the Raft core under the leader's lease.
    leased_reads,
    /// Messages sent to other cores, and the number of commands in them.
    core_messages_sent,
    core_commands_sent,
    /// Full resyncs of Redis replicas, and their accepted and denied requests for a partial one.
    full_syncs,
    partial_syncs,
    partial_syncs_denied,
    /// The allocations and keys that defragmentation has moved and left, and the time that it took.
    defrag_hits,
    defrag_misses,
    defrag_key_hits,
    defrag_key_misses,
    defrag_us,
    /// The time for which the usage has exceeded `maxmemory`.
    memory_excess_ms,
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
    pub request_latencies: RequestLatencies,
    pub command_logs: [CommandLog; CommandLogKind::ALL.len()],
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

    /// Counts an executed command. Returns its duration in nanoseconds if it was timed.
    #[inline]
    pub fn record_call(&mut self, id: u16, timing: Timing, has_failed: bool) -> Option<u64> {
        let time = timing.end();
        self.counters.commands_processed += 1;
        self.commands.record_call(id, has_failed, time);
        time.map(|(ns, weight)| {
            self.iteration_budget.charge_measured(ns * weight);
            ns
        })
    }

    pub fn record_untimed_call(&mut self, id: u16, has_failed: bool) {
        self.record_call(id, Timing::NONE, has_failed);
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
        self.request_latencies.merge(&other.request_latencies);
        self.latency_events.merge(&other.latency_events);
    }

    /// Adds the error replies that this thread has counted since the last call.
    pub fn collect_error_replies(&mut self) {
        let (count, codes) = take_error_replies();
        self.counters.error_replies += count;
        self.errors.merge(&codes);
    }

    /// Counts an ACL denial with this `ACL LOG` reason.
    #[cold]
    pub fn count_denial(&mut self, reason: &str) {
        let counters = &mut self.counters;
        *match reason {
            "auth" => &mut counters.auth_failures,
            "command" => &mut counters.acl_denied_commands,
            "tls-cert" => &mut counters.acl_denied_certificates,
            "key" => &mut counters.acl_denied_keys,
            _ => &mut counters.acl_denied_channels,
        } += 1;
    }

    /// Resets the statistics (`CONFIG RESETSTAT`).
    pub fn reset(&mut self) {
        // Keep the command logs and the latency events: as in Redis, each has its own reset command.
        let (command_logs, latency_events) = (
            std::mem::take(&mut self.command_logs),
            std::mem::take(&mut self.latency_events),
        );
        *self = CoreMetrics {
            command_logs,
            latency_events,
            ..CoreMetrics::default()
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::metrics::{Stage, count_error_reply};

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
            count_error_reply("WRONGTYPE Operation ..");
            metrics.collect_error_replies();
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
