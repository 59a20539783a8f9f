//! Collects a core's statistics, for `INFO` and related commands.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::base::limits::DATABASES;
use crate::client::Clients;
use crate::command::session::Role;
use crate::node::core::engine::Engine;
use crate::node::core::scatter_gather::CoreReport;

use super::health::add_raft_state;

impl Engine {
    /// Moves the counts that other parts of the core keep into its metrics.
    pub(in crate::node) fn collect_counters(&mut self, clients: &mut impl Clients) {
        self.metrics.collect_error_replies();
        let counters = &mut self.metrics.counters;
        counters.merge(&clients.take_counters());
        counters.merge(&self.outbox.psync.take_counters());
        counters.core_messages_sent += self.outbox.mailbox.mesh.take_sent_count();
        if let Some(raft) = &self.raft {
            counters.entries_proposed += raft.sequencer.take_proposed_count();
        }
        if let Some(shard) = &mut self.shard {
            let stats = std::mem::take(&mut shard.compaction().stats);
            counters.defrag_hits += stats.hits;
            counters.defrag_misses += stats.misses;
            counters.defrag_key_hits += stats.key_hits;
            counters.defrag_key_misses += stats.key_misses;
            counters.defrag_us += stats.time.as_micros() as u64;
        }
    }

    /// Publishes to the node's totals the statistics that `RAFT SPLIT` relies on: this core's use of the commands and
    /// features that a split would affect, and the size of its data.
    pub(in crate::node) fn publish_split_statistics(&mut self) {
        self.outbox.routing.report_split_impact_counts();
        let (out, shard) = (&self.outbox, self.shard.as_ref());
        let feed = out.change_buffer.as_ref();
        let ongoing = [
            (
                "blocked-clients",
                shard.is_some_and(|shard| shard.blocking_key_and_timeout_counts().0 > 0),
            ),
            ("client-tracking", out.tracking.has_tracking_clients()),
            (
                "keyspace-notifications",
                out.pubsub.has_notification_subscribers(),
            ),
            ("change-feed", feed.is_some_and(|feed| feed.has_consumers())),
        ];
        let ongoing = ongoing
            .into_iter()
            .filter_map(|(name, is)| is.then_some(name));
        let usage = &out.routing.usage;
        usage.set_features_in_use(self.core, ongoing.collect(), !self.admission.redirects());
        if let Some(shard) = self
            .shard
            .as_ref()
            .filter(|shard| !shard.is_keyspace_lent())
        {
            let databases = || shard.keyspace().databases();
            let keys = databases().map(|db| db.len() as u64).sum();
            let bytes = databases().map(|db| self.memory.database_bytes(db)).sum();
            let prefix_bits_min = shard.keyspace().range_prefix_bits_min();
            usage.set_shard_size(self.core, keys, bytes, prefix_bits_min);
            let volatile_bytes = databases().filter(|db| db.volatile_keys() > 0).map(|db| {
                self.memory.database_bytes(db) / db.len() as u64 * db.volatile_keys() as u64
            });
            usage.set_volatile_bytes(self.core, volatile_bytes.sum());
        }
    }

    /// Like `build_report`, but without the per-command statistics.
    pub(super) fn build_brief_report(&mut self, clients: &mut impl Clients) -> CoreReport {
        let commands = std::mem::take(&mut self.metrics.commands);
        let report = self.build_report(clients);
        self.metrics.commands = commands;
        report
    }

    pub(super) fn build_report(&mut self, clients: &mut impl Clients) -> CoreReport {
        self.publish_memory_usage();
        self.publish_split_statistics();
        self.collect_counters(clients);
        let mut report = CoreReport {
            used_bytes: self.memory.bytes(),
            metrics: self.metrics.clone(),
            rates: self.rates.per_second(),
            defrag_ms: self
                .deferred
                .defrag
                .since_ms
                .map(|since_ms| self.now_ms.saturating_sub(since_ms)),
            memory_excess_ms: self
                .deferred
                .over_limit_ms
                .map_or(0, |(since_ms, last_ms)| last_ms - since_ms),
            ..CoreReport::default()
        };

        if let Some(raft) = &self.raft {
            report
                .metrics
                .stage_latencies
                .merge(&raft.timers.stages.borrow());
            report
                .metrics
                .latency_events
                .merge(&raft.timers.events.borrow());
        }
        clients.for_each(&mut |view| {
            report.client_count += 1;
            let watched = view.session.watched_keys.keys();
            report.watching_clients += usize::from(watched.len() > 0);
            let hashes = watched.map(|(db, key)| xxh3_64_with_seed(key, (*db).into()));
            report.watched_keys.extend(hashes);
            report.blocked_clients += usize::from(view.is_blocked);
            *match view.session.role {
                Role::Replica => &mut report.replicas_bytes,
                _ => &mut report.clients_bytes,
            } += view.memory_bytes as u64;
            report.input_bytes_max = report.input_bytes_max.max(view.input_bytes as u64);
            report.output_bytes_max = report.output_bytes_max.max(view.output_bytes as u64);
        });
        let local_waits = self
            .shard
            .as_ref()
            .map(|shard| shard.blocking_key_and_timeout_counts());
        for (keys, timed) in local_waits.into_iter().chain(
            self.groups()
                .map(|groups| groups.waits.remote_wait_counts()),
        ) {
            report.blocking_keys += keys;
            report.clients_with_timeout += timed;
        }
        if let Some(shard) = &self.shard {
            report.group_blocking_keys = shard.group_blocking_key_count();
            for database in 0..DATABASES {
                let keyspace = self.eventual.keyspace_of(database);
                let db = keyspace.unwrap_or(shard.keyspace()).db(database);
                report.keyspace.push(db.key_counts(database, self.now_ms));
                report.dataset_bytes += self.memory.database_bytes(db);
                report.expiry_index_bytes += db.expiry_bytes() as u64;
                report.dirty_key_bytes += db.dirty_key_bytes() as u64;
                report.deleted_key_bytes += db.deleted_key_bytes() as u64;
                let (hits, misses) = db.hits_and_misses();
                report.metrics.counters.keyspace_hits += hits;
                report.metrics.counters.keyspace_misses += misses;
                report.metrics.counters.fields_expired += db.expired_fields();
                report.metrics.counters.scripts_evicted += db.evicted_scripts.get();
            }
        }
        report.writes_in_flight_bytes = self.writes.in_flight_bytes() as u64;
        report.pubsub_in_flight_bytes =
            (self.outbox.pubsub.in_flight_bytes() + self.outbox.events.backlog_bytes()) as u64;
        let change_buffer = self.outbox.change_buffer.as_ref();
        report.change_feed_queued_bytes = change_buffer.map_or(0, |one| one.queued_bytes() as u64);
        report.eventual = self.eventual.stats();
        report.eventual_sync_info_fields = self.eventual.sync_info_fields();
        report.subscriptions = self.outbox.pubsub.stats();
        report.tracking = self.outbox.tracking.stats();
        if let Some(raft) = &self.raft {
            let last_command_index = raft.sequencer.last_command_index();
            add_raft_state(self, &mut report, raft, clients);
            report.round_trips = raft.round_trips();
            report.replicas = self.outbox.psync.views(last_command_index, self.now_ms);
        }
        report
    }
}
