//! One reply of all cores' answers.

use std::collections::HashSet;

use crate::client::{Clients, FollowReport, replica_fields, replica_role, source_fields};
use crate::clock;
use crate::command::{EXEC, by_id, by_name, latency, memory, user_show};
use crate::eventual::Held;
use crate::metrics::{
    self, CommandStats, CpuInfo, Fields, KeyspaceInfo, MemoryInfo, ServerInfo, Snapshot,
};
use crate::node::cluster::raft_reply::{raft_fields, replication_fields};
use crate::node::cluster::reply::ClusterQuery;
use crate::node::core::engine::Engine;
use crate::node::core::scatter_gather::{self, Answer, Gather, Purpose, Question};
use crate::psync::put_replicas;
use crate::pubsub::{Audience, Listened};
use crate::resp::{Error, OwnedArgs, Reply, encode};
use crate::rt;
use crate::session::Sought;
use crate::tracking::Tracked;

use super::save::SHUTDOWN_FAILED;
use super::{monitor, save, waiting};

/// The contents of the answers of one kind.
macro_rules! each {
    ($kind:ident in $answers:expr) => {
        $answers.into_iter().filter_map(|answer| match answer {
            Answer::$kind(content) => Some(content),
            _ => None,
        })
    };
}

impl Engine {
    /// Takes an answer to a question of this core; with the last one, the client gets its reply.
    pub(in crate::node) fn answered(
        &mut self,
        number: u64,
        answer: Answer,
        clients: &mut impl Clients,
    ) {
        let Some(mut gather) = self.gathers.answered(number, answer) else {
            return;
        };
        if waiting::waits_on(self, &mut gather, clients) || save::shuts_down(self, &gather) {
            return;
        }
        if let Purpose::AudienceForPeer(answer) = &gather.purpose {
            return answer.give(&audience(&gather.answers));
        }
        monitor::begin_watch(self, &gather, clients);
        let mut reply = None;
        if let Purpose::Eventual(join) = &gather.purpose {
            let answers = each!(Eventual in gather.answers.drain(..));
            reply = Some(join.finish(answers));
        }
        let Some(client) = clients.client(gather.client) else {
            return;
        };
        let is_sync = |answer: &mut Answer| matches!(answer, Answer::Sync(_));
        if let Some(Answer::Sync(started)) = gather.answers.pop_if(is_sync) {
            return client.begin_sync(gather.seq, started);
        }
        match &gather.purpose {
            // These two requests are still in the connection's input, and are dispatched again.
            Purpose::Census => audience(&gather.answers).complete_census(client, number),
            Purpose::Seek => {
                let found = each!(Client in &gather.answers).find_map(|found| *found);
                client.session.tracking.sought =
                    Some(found.map_or(Sought::NotThere, Sought::Found));
            }
            Purpose::Configured => {
                let barriers = scatter_gather::each(0..self.layout.cores, Question::Barrier);
                let caller = (gather.client, gather.seq);
                self.gathers
                    .scatter(&mut self.out.mail, caller, Purpose::Done, barriers);
            }
            Purpose::Declare(settings) => super::admin::declare(self, &gather, settings, client),
            _ => {
                let reply = reply.unwrap_or_else(|| self.reply_of(&gather));
                let protocol = client.session.protocol;
                client.complete(gather.seq, false, &mut |out| encode(&reply, protocol, out));
            }
        }
    }

    fn reply_of(&self, gather: &Gather) -> Reply<'static> {
        let answers = &gather.answers;
        if let Some(error) = failure(answers)
            && !matches!(gather.purpose, Purpose::Shutdown { .. })
        {
            return Reply::Error(error);
        }
        let counted = counted(answers);
        match &gather.purpose {
            Purpose::Info(sections) => {
                Reply::Verbatim(metrics::info(sections, &self.snapshot(answers)))
            }
            Purpose::MemoryStats => memory::stats(&self.snapshot(answers)),
            Purpose::MemoryDoctor => memory::doctor(&self.snapshot(answers)),
            Purpose::LatencyDoctor => {
                Reply::Verbatim(metrics::doctor(&self.snapshot(answers).stages))
            }
            Purpose::LatencyLatest => latency::latest(&self.snapshot(answers).events),
            Purpose::LatencyHistory(name) => latency::history(&self.snapshot(answers).events, name),
            Purpose::LatencyGraph(name) => {
                let now_s = clock::now_ms() / 1000;
                latency::graph(&self.snapshot(answers).events, name, now_s)
            }
            Purpose::LatencyReset => Reply::count(events_of(answers).len()),
            Purpose::LatencyStages => latency::stages(&self.snapshot(answers).stages),
            Purpose::LatencyHistogram(names) => {
                latency_histogram(names, &self.snapshot(answers).commands)
            }
            Purpose::ClientLines => {
                let lines = each!(Lines in answers);
                Reply::Verbatim(lines.flatten().map(String::as_str).collect())
            }
            Purpose::SlowEntries(count) => {
                slow_entries(answers, self.config.slowlog_len_max().min(*count))
            }
            Purpose::Refusals(count) => {
                let refusals = each!(Refusals in answers).flatten();
                user_show::refusals(refusals.cloned(), *count, clock::now_ms())
            }
            Purpose::SlowCount => {
                let entries = each!(Slow in answers).map(Vec::len);
                Reply::count(self.config.slowlog_len_max().min(entries.sum()))
            }
            Purpose::Killed { old_form: false } | Purpose::Unblocked => Reply::count(counted),
            Purpose::Killed { .. } if counted == 0 => {
                Reply::Error(Error::fixed("ERR No such client"))
            }
            Purpose::Aborted if counted == 0 => {
                Reply::Error(Error::fixed("ERR No shutdown in progress."))
            }
            Purpose::Killed { .. } | Purpose::Aborted | Purpose::Done | Purpose::Watch => Reply::Ok,
            Purpose::Shutdown { .. } => Reply::Error(SHUTDOWN_FAILED),
            Purpose::Copies(awaited) => awaited.reply(),
            Purpose::Status => match answers.first() {
                Some(Answer::Status(status)) => Reply::Simple(status),
                _ => Reply::Null,
            },
            Purpose::Cluster(query) => match answers.first() {
                Some(Answer::Cluster(view, topology)) => {
                    query.answer(view, topology, &self.stand, clock::now_ms())
                }
                _ => Reply::Null,
            },
            Purpose::ReplicaRole => self.role(answers).unwrap_or(Reply::Null),
            Purpose::Sentinel(query) => match answers.first() {
                Some(Answer::Cluster(view, _)) => {
                    query.answer(view, self.config.sentinel_master_name())
                }
                _ => Reply::Null,
            },
            Purpose::Audience(query) => audience(answers).answer(query),
            Purpose::SlotKeys => match answers.first() {
                Some(Answer::Keys(keys)) => Reply::bulks(keys.clone()),
                _ => Reply::count(counted),
            },
            Purpose::LastSave => {
                let saved_ms = self.snapshot(answers).persistence.checkpoint_last_ms;
                Reply::Int((saved_ms.max(self.startup.began_ms) / 1000) as i64)
            }
            // What has an end of its own does not come here.
            _ => Reply::Null,
        }
    }

    /// `ROLE`, from the Raft core's report.
    fn role(&self, answers: &[Answer]) -> Option<Reply<'static>> {
        let Some(Answer::Report(report)) = answers.first() else {
            return None;
        };
        let (view, _) = report.raft.as_deref()?;
        Some(match self.catalog.source() {
            Some(source) if source.is_followed() && view.is_leader() => {
                replica_role(source, report.following.as_ref())
            }
            _ => ClusterQuery::Role.answer(view, &report.topology, &self.stand, clock::now_ms()),
        })
    }

    /// Adds the source to the fields of `INFO replication`, which begin with the role.
    fn put_source(&self, fields: &mut Fields, is_leader: bool, report: Option<&FollowReport>) {
        let Some(source) = self.catalog.source() else {
            return;
        };
        let now_ms = clock::now_ms();
        if is_leader && source.is_followed() {
            fields.splice(..1, replica_fields(source, report, now_ms));
        }
        fields.extend(source_fields(source, report, now_ms));
    }

    /// Puts the cores' reports together.
    fn snapshot(&self, answers: &[Answer]) -> Snapshot {
        let mut snapshot = Snapshot::default();
        let (mut all, mut commands_per_second) = (metrics::CoreMetrics::default(), 0.0);
        let (mut listened, mut tracked) = (Listened::default(), Tracked::default());
        let mut used_bytes = self.memory.bytes();
        let mut held = Held::default();
        let mut watched_keys = std::collections::HashSet::new();
        for report in each!(Report in answers) {
            all.merge(&report.metrics);
            commands_per_second += report.commands_per_second;
            listened.merge(&report.listening);
            tracked.merge(&report.tracked);
            snapshot.clients.connected += report.clients;
            snapshot.clients.blocked += report.blocked;
            snapshot.clients.keys_awaited += report.keys_awaited;
            snapshot.clients.timeouts += report.timeouts;
            snapshot.clients.watching += report.watching;
            watched_keys.extend(report.watched_keys.iter().copied());
            let clients = &mut snapshot.clients;
            clients.input_bytes_max = clients.input_bytes_max.max(report.input_bytes_max);
            clients.output_bytes_max = clients.output_bytes_max.max(report.output_bytes_max);
            held.add(report.eventual);
            let fields = report.eventual_fields.iter().cloned();
            snapshot.eventual.extend(fields);
            snapshot.memory.dataset_bytes += report.dataset_bytes;
            used_bytes = used_bytes.min(report.used_bytes);
            snapshot.memory.clients_bytes += report.clients_bytes;
            add_keyspace(&mut snapshot.keyspace, &report.keyspace);
            if let Some(raft) = &report.raft {
                let (view, persistence) = &**raft;
                snapshot.replication = replication_fields(view);
                put_replicas(&mut snapshot.replication, &report.replicas);
                let following = report.following.as_ref();
                self.put_source(&mut snapshot.replication, view.is_leader(), following);
                snapshot.raft = raft_fields(view, &self.stand);
                snapshot.cluster = report.topology.fields(view);
                snapshot.cluster.extend(self.out.partition.usage.fields());
                snapshot.persistence = persistence.clone();
                snapshot.memory.limit_counting = view.memory_limit;
                snapshot.has_quorum = view.has_quorum;
                snapshot.trips.clone_from(&report.trips);
            }
        }
        if self.eventual.is_on() {
            snapshot.eventual.splice(..0, held.fields());
        }
        snapshot.clients.clients_max = self.config.clients_max();
        snapshot.clients.watched_keys = watched_keys.len();
        snapshot.clients.listening = listened.clients;
        snapshot.clients.tracking = tracked.clients;
        snapshot.stats.tracked = [tracked.keys, tracked.items, tracked.prefixes.len()];
        snapshot.stats.listened = listened.names.map(|names| names.len());
        snapshot.stats.commands_per_second = commands_per_second;
        snapshot.server = self.server_info();
        snapshot.cpu = cpu();
        fill_memory(&mut snapshot.memory, self.memory.peak_bytes());
        snapshot.memory.used_bytes = used_bytes;
        snapshot.memory.startup_bytes = self.startup.used_bytes;
        let memory = &mut snapshot.memory;
        memory.log_bytes = snapshot.persistence.log_recent_bytes;
        memory.limit_bytes = self.config.memory_bytes_max(memory.system_bytes);
        memory.script_limit_bytes = self.catalog.script_limits().memory_bytes;
        memory.policy = self.catalog.eviction().name();
        (memory.scripts, memory.scripts_bytes) = self.catalog.scripts();
        memory.functions = self.catalog.function_count();
        for (_, library) in self.catalog.libraries() {
            memory.libraries += 1;
            memory.functions_bytes += library.code.len();
        }
        snapshot.counters = all.counters;
        // What clients cannot send tells them nothing, but for what carries out their EXEC.
        if let Some(exec) = by_name(b"exec") {
            all.commands.rename(EXEC, exec.id);
        }
        let named = all.commands.iter();
        let named = named.filter_map(|(id, stats)| Some((by_id(id)?.name, stats.clone())));
        snapshot.commands = named.filter(|(name, _)| !name.starts_with("__")).collect();
        snapshot.errors = all.errors;
        snapshot.stages = all.stages;
        snapshot.events = all.events;
        snapshot
    }

    fn server_info(&self) -> ServerInfo {
        ServerInfo {
            run_id: format!(
                "{:040x}",
                u128::from(self.startup.began_ms) << 32 | u128::from(std::process::id())
            ),
            process_id: std::process::id(),
            port: self.config.client_port(),
            bind: self.config.bind().join(","),
            redirects: self.barrier.redirects(),
            is_partitioned: self.catalog.is_partitioned(),
            now_us: clock::now_us(),
            started_ms: self.startup.began_ms,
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
            multiplexing_api: self.startup.backend.api(),
            cores: self.layout.cores,
            raft_core_dedicated: self.layout.dedicated,
            durability: self.durability(None).to_string(),
            consistency: self.levels.consistency.to_string(),
        }
    }
}

/// Who is listened to on all cores, and on the nodes that answered.
fn audience(answers: &[Answer]) -> Audience {
    let mut all = Audience::default();
    each!(Audience in answers).for_each(|audience| all.merge(audience));
    all
}

/// Commands whose latencies `LATENCY HISTOGRAM` asks for, as arguments again.
fn latency_histogram(
    names: &[Vec<u8>],
    commands: &[(&'static str, CommandStats)],
) -> Reply<'static> {
    let mut words = OwnedArgs::new(["", ""]);
    names.iter().for_each(|name| words.push(name));
    latency::histogram(words.args(), commands)
}

/// What the cores counted, together.
fn counted(answers: &[Answer]) -> usize {
    let counts = each!(Count in answers);
    counts.sum()
}

/// Events of the latency monitor that any core had.
fn events_of(answers: &[Answer]) -> HashSet<&'static str> {
    let events = each!(Events in answers).flatten();
    events.copied().collect()
}

/// The newest entries of all cores' slow logs, as `SLOWLOG GET` shows them.
fn slow_entries(answers: &[Answer], count: usize) -> Reply<'static> {
    let mut entries: Vec<_> = each!(Slow in answers).flatten().collect();
    entries.sort_by_key(|entry| std::cmp::Reverse(entry.id));
    Reply::Array(
        entries
            .into_iter()
            .take(count)
            .map(|entry| {
                Reply::Array(vec![
                    Reply::Int(entry.id as i64),
                    Reply::Int(entry.time_s as i64),
                    Reply::Int(entry.us as i64),
                    Reply::bulks(entry.arguments.clone()),
                    Reply::bulk_owned(entry.address.clone()),
                    Reply::bulk_owned(entry.name.clone()),
                ])
            })
            .collect(),
    )
}

/// User and system time of the process, in seconds.
fn cpu() -> CpuInfo {
    // SAFETY: getrusage fills a plain structure that is zero before.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_SELF, &mut usage);
        usage
    };
    let seconds = |time: libc::timeval| time.tv_sec as f64 + time.tv_usec as f64 / 1e6;
    CpuInfo {
        system: seconds(usage.ru_stime),
        user: seconds(usage.ru_utime),
    }
}

/// Adds one shard's databases to the sums, which are indexed by database.
fn add_keyspace(sums: &mut Vec<KeyspaceInfo>, shard: &[KeyspaceInfo]) {
    for info in shard {
        if sums.len() <= info.database {
            sums.resize(info.database + 1, KeyspaceInfo::default());
        }
        let sum = &mut sums[info.database];
        sum.database = info.database;
        sum.keys += info.keys;
        sum.expires += info.expires;
        sum.volatile_hashes += info.volatile_hashes;
    }
}

fn fill_memory(memory: &mut MemoryInfo, peak_bytes: u64) {
    memory.rss_bytes = rt::memory::resident_bytes();
    memory.used_bytes_peak = peak_bytes;
    memory.system_bytes = rt::memory::there_is();
}

/// The first error that a core answered.
fn failure(answers: &[Answer]) -> Option<Error> {
    answers.iter().find_map(|answer| match answer {
        Answer::Done(Err(why)) => Some(Error::new(format!("ERR {why}"))),
        Answer::Refused(error) => Some(error.clone()),
        _ => None,
    })
}
