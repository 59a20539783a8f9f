//! Combines the responses of several cores to a scatter-gather request into one reply for the client. The request's
//! `Continuation` selects how they are combined.

use std::collections::HashSet;

use crate::base::clock;
use crate::base::limits::HEALTHY_LAG_ENTRIES_MAX;
use crate::base::metrics::{
    self, CommandStats, CpuInfo, Fields, MemoryInfo, MetricsSnapshot, ServerInfo,
};
use crate::client::{
    Clients, SourceLinkStatus, replica_info_fields, replica_role_reply, source_info_fields,
};
use crate::command::session::RedirectLookup;
use crate::command::{EXEC_ID, built_in_command, by_id, latency, lua, memory};
use crate::features::eventual::ReplicaStats;
use crate::features::pubsub::{ChannelCounts, SubscriptionStats};
use crate::features::tracking::TrackingStats;
use crate::net::resp::{Error, Failure, OwnedArgs, Reply, encode};
use crate::node::cluster::raft_reply::{insert_sync_fields, raft_fields, replication_fields};
use crate::node::cluster::reply::ClusterQuery;
use crate::node::core::engine::Engine;
use crate::node::core::scatter_gather::{
    self, Continuation, CoreReport, CoreRequest, CoreResponse, Gather,
};
use crate::node::health::Report;
use crate::psync::insert_replica_fields;
use crate::rt;

use super::save::SHUTDOWN_FAILED;
use super::{hot_keys, monitor, peer_clients, save, waiting};

/// Iterates over the payloads of those responses that are of the given `CoreResponse` variant.
macro_rules! payloads {
    ($kind:ident in $answers:expr) => {
        $answers.into_iter().filter_map(|answer| match answer {
            CoreResponse::$kind(content) => Some(content),
            _ => None,
        })
    };
}

impl Engine {
    /// Records a core's response. After the last one, runs the continuation and replies to the client.
    pub(in crate::node) fn on_core_response(
        &mut self,
        request_id: u64,
        response: CoreResponse,
        clients: &mut impl Clients,
    ) {
        let Some(mut gather) = self.scatter_gather.on_response(request_id, response) else {
            return;
        };
        if waiting::continue_replica_wait(self, &mut gather, clients)
            || save::finish_shutdown(self, &gather)
            || peer_clients::answer_task(&mut gather)
        {
            return;
        }
        if let Continuation::SubscriptionsForPeer(response) = &gather.continuation {
            return response.respond(&merge_subscriptions(&gather.responses));
        }
        if let Continuation::UsersRefreshed(done) = &gather.continuation {
            return done.close_channel();
        }
        if let Continuation::FormerUsersSettled(change) = gather.continuation {
            // A failure ends the wait too: the change's own client is told that it is unconfirmed.
            return self.admission.former_users.on_settled(change);
        }
        if let Continuation::RevocationStep(token) = gather.continuation {
            return super::revocation::on_step_done(self, token, &gather.responses, clients);
        }
        if let Continuation::AllCoresChanged(core, request_id) = gather.continuation {
            // All cores give the same response.
            let response = gather.responses.swap_remove(0);
            return self.outbox.respond(core, request_id, response);
        }
        monitor::activate(self, &gather, clients);
        let mut reply = None;
        if let Continuation::Eventual(join) = &gather.continuation {
            let responses = payloads!(Eventual in gather.responses.drain(..));
            reply = Some(join.finish(responses));
        }
        let Some(client) = clients.client(gather.client) else {
            return;
        };
        let is_sync = |response: &mut CoreResponse| matches!(response, CoreResponse::Sync(_));
        if let Some(CoreResponse::Sync(started)) = gather.responses.pop_if(is_sync) {
            return client.start_sync(gather.seq, started);
        }
        match &gather.continuation {
            // For these three continuations, the client's request is still in the connection's input buffer, and is
            // dispatched again.
            Continuation::SubscriberCounts => {
                merge_subscriptions(&gather.responses).complete_script_counts(client, request_id)
            }
            Continuation::Subscribe => {
                super::subscribe::on_step_done(self, client, request_id, &gather)
            }
            Continuation::FindClient => {
                let found = payloads!(Client in &gather.responses).find_map(|found| *found);
                client.session.tracking.redirect_lookup =
                    Some(found.map_or(RedirectLookup::NotFound, RedirectLookup::Found));
            }
            Continuation::ConfigSet | Continuation::Paused => {
                let barrier = match gather.continuation {
                    Continuation::Paused => CoreRequest::Drain,
                    _ => CoreRequest::Barrier,
                };
                let barriers = scatter_gather::to_each_core(0..self.layout.cores, barrier);
                let caller = (gather.client, gather.seq);
                self.scatter_gather.scatter(
                    &mut self.outbox.mailbox,
                    caller,
                    Continuation::Done,
                    barriers,
                );
            }
            Continuation::UsersSettled => super::user_lease::on_users_settled(&gather, client),
            Continuation::SentinelAfterElection(query) => {
                super::sentinel::fetch_view(self, &gather, *query)
            }
            Continuation::SetEventualDatabases(settings) => {
                super::admin::set_eventual_databases(self, &gather, settings, client)
            }
            _ => {
                let reply = reply.unwrap_or_else(|| self.build_reply(&gather));
                let protocol = client.session.protocol;
                client.complete(gather.seq, false, &mut |out| encode(&reply, protocol, out));
            }
        }
    }

    fn build_reply(&self, gather: &Gather) -> Reply<'static> {
        let responses = &gather.responses;
        if let Some(error) = first_error(responses)
            && !matches!(gather.continuation, Continuation::Shutdown { .. })
        {
            return error.into_reply();
        }
        let total = sum_counts(responses);
        let snapshot = || self.merge_reports(responses);
        match &gather.continuation {
            Continuation::Info(sections) => self.info_reply(sections, responses),
            Continuation::MemoryStats => memory::stats(&snapshot()),
            Continuation::MemoryDoctor => memory::doctor(&snapshot()),
            Continuation::LatencyDoctor => {
                Reply::Verbatim(metrics::doctor_report(&snapshot().stage_latencies))
            }
            Continuation::LatencyLatest => latency::latest(&snapshot().latency_events),
            Continuation::LatencyHistory(name) => {
                latency::history(&snapshot().latency_events, name)
            }
            Continuation::LatencyGraph(name) => {
                let now_s = clock::now_ms() / 1000;
                latency::graph(&snapshot().latency_events, name, now_s)
            }
            Continuation::LatencyReset => Reply::count(latency_event_names(responses).len()),
            Continuation::LatencyStages => latency::stages(&snapshot().stage_latencies),
            Continuation::LatencyHistogram(names) => latency_histogram(names, &snapshot().commands),
            Continuation::ClientListLines => {
                let lines = payloads!(Lines in responses);
                Reply::Verbatim(lines.flatten().map(String::as_str).collect())
            }
            Continuation::CommandLogGet(count) => command_log_reply(responses, *count),
            Continuation::HotKeys => hot_keys::report_reply(payloads!(HotKeys in responses)),
            Continuation::Done if matches!(responses[..], [CoreResponse::Unchanged]) => Reply::Null,
            Continuation::CommandLogLen(len_max) => {
                let entries = payloads!(CommandLog in responses).map(Vec::len);
                Reply::count(entries.sum::<usize>().min(*len_max))
            }
            Continuation::ClientKill { old_form: false } | Continuation::ClientUnblock => {
                Reply::count(total)
            }
            Continuation::ClientKill { .. } if total == 0 => {
                Reply::Error(Error::from_static("ERR No such client"))
            }
            Continuation::ShutdownAbort if total == 0 => {
                Reply::Error(Error::from_static("ERR No shutdown in progress."))
            }
            Continuation::ClientKill { .. }
            | Continuation::ShutdownAbort
            | Continuation::Done
            | Continuation::Monitor => Reply::Ok,
            Continuation::Shutdown { .. } => Reply::Error(SHUTDOWN_FAILED),
            Continuation::Acks(wait) => wait.reply(),
            Continuation::Status => match responses.first() {
                Some(CoreResponse::Status(status)) => Reply::Simple(status),
                Some(CoreResponse::Reply(reply)) => reply.clone(),
                _ => Reply::Null,
            },
            Continuation::Cluster(query) => self.cluster_reply(query, responses, false),
            Continuation::ClusterAsOneShard(query) => self.cluster_reply(query, responses, true),
            Continuation::ReplicaRole => self.role_reply(responses).unwrap_or(Reply::Null),
            Continuation::Sentinel(query) => match responses.first() {
                Some(CoreResponse::Cluster(view, _)) => {
                    query.reply(view, self.config.sentinel_master_name())
                }
                _ => Reply::Null,
            },
            Continuation::Subscriptions(query) => merge_subscriptions(responses).to_reply(query),
            Continuation::SlotKeys => match responses.first() {
                Some(CoreResponse::Keys(keys)) => Reply::bulks(keys.clone()),
                _ => Reply::count(total),
            },
            Continuation::LastSave => {
                let saved_ms = snapshot().persistence.checkpoint_last_ms;
                let started_ms = clock::correct_startup_ms(self.startup.started_ms);
                Reply::Int((saved_ms.max(started_ms) / 1000) as i64)
            }
            // The other continuations are completed in `on_core_response`.
            _ => Reply::Null,
        }
    }

    fn cluster_reply(
        &self,
        query: &ClusterQuery,
        responses: &[CoreResponse],
        as_one_shard: bool,
    ) -> Reply<'static> {
        let Some(CoreResponse::Cluster(view, topology)) = responses.first() else {
            return Reply::Null;
        };
        let one_shard = as_one_shard.then(|| topology.as_one_shard());
        query.reply(
            view,
            one_shard.as_ref().unwrap_or(topology),
            &self.status,
            clock::now_ms(),
        )
    }

    fn info_reply(&self, sections: &[String], responses: &[CoreResponse]) -> Reply<'static> {
        let survey = payloads!(Survey in responses)
            .next()
            .map(|survey| &**survey);
        let evaluate = |survey| Report::new(survey, HEALTHY_LAG_ENTRIES_MAX);
        match survey {
            Some(survey) if sections == ["members"] => return Reply::Verbatim(survey.to_text()),
            Some(survey) if sections == ["health"] => {
                return Reply::Verbatim(format!("{}\n", evaluate(survey).to_json()));
            }
            _ => {}
        }
        let mut snapshot = self.merge_reports(responses);
        snapshot.health = survey.map(|survey| evaluate(survey).to_metrics());
        match payloads!(KeyCounts in responses).next() {
            None => {}
            Some(Ok(counts)) => snapshot.keyspace.clone_from(counts),
            Some(Err(error)) if sections == ["keyspace"] => {
                return self.refusal_error(error.clone()).into_reply();
            }
            Some(Err(error)) => {
                snapshot.keyspace.clear();
                snapshot.keyspace_error = Some(error.to_string());
            }
        }
        // Only the role changes: the fields about the leader stay true, and the tools read those.
        if let Some((_, role)) = snapshot.replication.first_mut()
            && self.reports_as_master()
        {
            *role = "master".into();
        }
        Reply::Verbatim(metrics::render_info(sections, &snapshot))
    }

    /// Builds the `ROLE` reply from the report of the core that runs Raft.
    fn role_reply(&self, responses: &[CoreResponse]) -> Option<Reply<'static>> {
        let Some(CoreResponse::Report(report)) = responses.first() else {
            return None;
        };
        let (view, _) = report.raft.as_deref()?;
        Some(match self.catalog.source() {
            Some(source) if source.is_active() && view.is_leader() => {
                replica_role_reply(source, report.source_link.as_ref())
            }
            _ => ClusterQuery::Role {
                is_master: self.reports_as_master(),
            }
            .reply(view, &report.topology, &self.status, clock::now_ms()),
        })
    }

    /// Adds the `REPLICAOF` source to the fields of `INFO replication`, which begin with the role.
    fn add_source_fields(
        &self,
        fields: &mut Fields,
        is_leader: bool,
        report: Option<&SourceLinkStatus>,
    ) {
        let Some(source) = self.catalog.source() else {
            return;
        };
        let now_ms = clock::now_ms();
        if is_leader && source.is_active() {
            fields.splice(..1, replica_info_fields(source, report, now_ms));
        }
        fields.extend(source_info_fields(source, report, now_ms));
    }

    /// Merges the cores' statistics reports into the metrics of the whole node.
    pub(super) fn merge_reports(&self, responses: &[CoreResponse]) -> MetricsSnapshot {
        let mut snapshot = MetricsSnapshot {
            has_modules: self.identity().has_modules,
            ..MetricsSnapshot::default()
        };
        let mut all = metrics::CoreMetrics::default();
        let (mut subscriptions, mut tracked) =
            (SubscriptionStats::default(), TrackingStats::default());
        let mut used_bytes = self.memory.bytes();
        let mut eventual = ReplicaStats::default();
        let mut watched_keys = std::collections::HashSet::new();
        for report in payloads!(Report in responses) {
            all.merge(&report.metrics);
            add_gauges(&mut snapshot, report);
            subscriptions.merge(&report.subscriptions);
            tracked.merge(&report.tracking);
            watched_keys.extend(report.watched_keys.iter().copied());
            eventual.add(report.eventual);
            let fields = report.eventual_sync_info_fields.iter().cloned();
            snapshot.eventual.extend(fields);
            used_bytes = used_bytes.min(report.used_bytes);
            for counts in &report.keyspace {
                counts.add_to(&mut snapshot.keyspace);
            }
            if let Some(raft) = &report.raft {
                let (view, persistence) = &**raft;
                snapshot.replication = replication_fields(view);
                insert_sync_fields(&mut snapshot.replication, report.incoming_checkpoint);
                snapshot.node.clone_from(&report.node_fields);
                insert_replica_fields(&mut snapshot.replication, &report.replicas);
                let source_link = report.source_link.as_ref();
                self.add_source_fields(&mut snapshot.replication, view.is_leader(), source_link);
                snapshot.raft = raft_fields(view, &self.status);
                snapshot.cluster = report.topology.info_fields(view);
                snapshot
                    .cluster
                    .extend(self.outbox.routing.usage.info_fields());
                snapshot.persistence = persistence.clone();
                snapshot.memory.lowest_voter_limit = view.memory_limit;
                snapshot.has_quorum = view.has_quorum;
                snapshot.round_trips.clone_from(&report.round_trips);
            }
        }
        if self.eventual.is_enabled() {
            snapshot.eventual.splice(..0, eventual.info_fields());
        }
        snapshot.clients.clients_max = self.config.clients_max();
        snapshot.clients.watched_keys = watched_keys.len();
        snapshot.clients.subscribed = subscriptions.clients;
        snapshot.clients.tracking = tracked.clients;
        snapshot.stats.tracking_counts = [tracked.keys, tracked.items, tracked.prefixes.len()];
        snapshot.stats.pubsub_counts = subscriptions.name_hashes.map(|names| names.len());
        snapshot.server = self.server_info();
        snapshot.cpu = CpuInfo::of_process();
        fill_process_memory_info(&mut snapshot.memory, self.memory.peak_bytes());
        snapshot.memory.exempt_bytes = self.memory.exempt_bytes();
        snapshot.memory.used_bytes = used_bytes + snapshot.memory.exempt_bytes;
        snapshot.memory.startup_bytes = self.startup.used_bytes;
        self.fill_catalog_memory_info(&mut snapshot);
        snapshot.counters = all.counters;
        // Hide internal commands, except that the internal transaction command is reported as `EXEC`.
        all.commands
            .move_stats(EXEC_ID, built_in_command("exec").id);
        let named = all.commands.iter();
        let named = named.filter_map(|(id, stats)| Some((by_id(id)?.name, stats.clone())));
        snapshot.commands = named.filter(|(name, _)| !name.starts_with("__")).collect();
        snapshot.errors = all.errors;
        snapshot.stage_latencies = all.stage_latencies;
        snapshot.request_latencies = all.request_latencies;
        snapshot.latency_events = all.latency_events;
        snapshot
    }

    fn fill_catalog_memory_info(&self, snapshot: &mut MetricsSnapshot) {
        let memory = &mut snapshot.memory;
        memory.log_bytes = snapshot.persistence.log_cache_bytes;
        memory.limit_bytes = self.config.memory_bytes_max(memory.system_bytes);
        memory.script_limit_bytes = self.catalog.script_limits().memory_bytes;
        memory.policy = self.catalog.eviction().name();
        (memory.scripts, memory.scripts_bytes) = self.catalog.script_stats();
        (
            memory.compiled_scripts_bytes,
            memory.compiled_functions_bytes,
        ) = lua::compiled_bytes();
        let defrag = self
            .active_defrag
            .filter(|_| snapshot.stats.defrag_ms.is_some());
        memory.defrag_percent = defrag.map_or(0, |defrag| defrag.cpu_percent);
        memory.functions = self.catalog.function_count();
        for (_, library) in self.catalog.libraries() {
            memory.libraries += 1;
            memory.functions_bytes += library.code.len();
        }
    }

    fn server_info(&self) -> ServerInfo {
        ServerInfo {
            run_id: format!(
                "{:040x}",
                u128::from(self.startup.started_ms) << 32 | u128::from(std::process::id())
            ),
            process_id: std::process::id(),
            is_supervised: self.config.supervised(),
            port: self.config.client_port(),
            bind: self.config.bind().join(","),
            redirects: self.admission.redirects(),
            is_multi_group: self.catalog.is_partitioned(),
            now_us: clock::now_us(),
            started_ms: clock::correct_startup_ms(self.startup.started_ms),
            executable: std::env::current_exe()
                .map(|path| path.display().to_string())
                .unwrap_or_default(),
            config_file: self
                .config
                .file()
                .map(|path| path.display().to_string())
                .unwrap_or_default(),
            dir: self.config.dir().into(),
            os: std::fs::read_to_string("/proc/sys/kernel/osrelease")
                .map(|release| format!("Linux {} {}", release.trim(), std::env::consts::ARCH))
                .unwrap_or_default(),
            io_backend: self.startup.backend.name(),
            multiplexing_api: self.startup.backend.kernel_api_name(),
            cores: self.layout.cores,
            raft_core_dedicated: self.layout.dedicated,
            durability: self.keyspace_write_durability(None).to_string(),
            consistency: self.default_guarantees.consistency.to_string(),
        }
    }
}

/// Adds a core's current values, other than its counters, to those of the node.
fn add_gauges(snapshot: &mut MetricsSnapshot, report: &CoreReport) {
    let MetricsSnapshot {
        clients,
        memory,
        stats,
        ..
    } = snapshot;
    clients.connected += report.client_count;
    clients.blocked += report.blocked_clients;
    clients.blocking_keys += report.blocking_keys;
    clients.group_blocking_keys += report.group_blocking_keys;
    clients.blocked_with_timeout += report.clients_with_timeout;
    clients.watching += report.watching_clients;
    clients.input_bytes_max = clients.input_bytes_max.max(report.input_bytes_max);
    clients.output_bytes_max = clients.output_bytes_max.max(report.output_bytes_max);
    memory.dataset_bytes += report.dataset_bytes;
    memory.expiry_index_bytes += report.expiry_index_bytes;
    memory.dirty_key_bytes += report.dirty_key_bytes;
    memory.deleted_key_bytes += report.deleted_key_bytes;
    memory.writes_in_flight_bytes += report.writes_in_flight_bytes;
    memory.pubsub_in_flight_bytes += report.pubsub_in_flight_bytes;
    // All shards report the same queue.
    memory.change_feed_queued_bytes = memory
        .change_feed_queued_bytes
        .max(report.change_feed_queued_bytes);
    memory.tracking_bytes += report.tracking.bytes as u64;
    memory.clients_bytes += report.clients_bytes;
    memory.replicas_bytes += report.replicas_bytes;
    let [commands, input_bytes, output_bytes] = report.rates;
    stats.commands_per_second += commands;
    stats.input_bytes_per_second += input_bytes;
    stats.output_bytes_per_second += output_bytes;
    stats.defrag_ms = stats.defrag_ms.max(report.defrag_ms);
    stats.memory_excess_ms += report.memory_excess_ms;
}

/// Merges the subscriptions of all cores and of the nodes that responded.
fn merge_subscriptions(responses: &[CoreResponse]) -> ChannelCounts {
    let mut all = ChannelCounts::default();
    payloads!(Subscriptions in responses).for_each(|part| all.merge(part));
    all
}

/// Builds the reply to `LATENCY HISTOGRAM` for the commands `names`.
fn latency_histogram(
    names: &[Vec<u8>],
    commands: &[(&'static str, CommandStats)],
) -> Reply<'static> {
    let mut words = OwnedArgs::new(["", ""]);
    names.iter().for_each(|name| words.push(name));
    latency::histogram(words.args(), commands)
}

fn sum_counts(responses: &[CoreResponse]) -> usize {
    let counts = payloads!(Count in responses);
    counts.sum()
}

/// The names of the latency monitor events in any core's response.
fn latency_event_names(responses: &[CoreResponse]) -> HashSet<&'static str> {
    let events = payloads!(LatencyEvents in responses).flatten();
    events.copied().collect()
}

/// The newest entries of a command log on all cores, as `SLOWLOG GET` shows them.
fn command_log_reply(responses: &[CoreResponse], count: usize) -> Reply<'static> {
    let mut entries: Vec<_> = payloads!(CommandLog in responses).flatten().collect();
    entries.sort_by_key(|entry| std::cmp::Reverse(entry.id));
    Reply::Array(
        entries
            .into_iter()
            .take(count)
            .map(|entry| {
                Reply::Array(vec![
                    Reply::Int(entry.id as i64),
                    Reply::Int(entry.time_s as i64),
                    Reply::Int(entry.value as i64),
                    Reply::bulks(entry.arguments.clone()),
                    Reply::bulk_owned(entry.client_address.clone()),
                    Reply::bulk_owned(entry.client_name.clone()),
                ])
            })
            .collect(),
    )
}

fn fill_process_memory_info(memory: &mut MemoryInfo, peak_bytes: u64) {
    memory.rss_bytes = rt::memory::resident_bytes();
    memory.used_bytes_peak = peak_bytes;
    memory.system_bytes = rt::memory::total_bytes();
}

/// The first error among the responses.
fn first_error(responses: &[CoreResponse]) -> Option<Failure> {
    responses.iter().find_map(|response| match response {
        CoreResponse::Done(Err(reason)) => Some(Error::new(format!("ERR {reason}")).into()),
        CoreResponse::Refused(error) => Some(error.clone()),
        _ => None,
    })
}
