//! What this core answers of itself, where it or another core asks. Not done here: the reply that is
//! made of all answers (`combine`).

use std::time::Duration;

use futures::future::{OptionFuture, join};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::client::Clients;
use crate::config::Logging;
use crate::error::Unavailable;
use crate::keyspace::Database;
use crate::limits::DATABASES;
use crate::metrics::{KeyspaceInfo, PersistenceInfo};
use crate::node::core::engine::{DefaultLevels, Engine};
use crate::node::core::scatter_gather::{Answer, Filter, Question, Report};
use crate::node::core::slot_scan::SlotScan;
use crate::pubsub::Audience;
use crate::resp::Error;
use crate::rt;
use crate::session::{Role, Session};
use crate::shard::Ending;

use super::{save, waiting};

impl Engine {
    /// Raft core: whether the node is catching up after its start, or has no catalog yet.
    pub fn is_loading(&self) -> bool {
        self.raft.as_ref().is_some_and(|raft| {
            raft.condition.is_loading() || !(raft.is_alone() || self.catalog.has_begun())
        })
    }

    /// Answers a question of core `from`.
    pub(in crate::node) fn answer(
        &mut self,
        from: usize,
        number: u64,
        question: Question,
        clients: &mut impl Clients,
    ) {
        let answer = match question {
            Question::Report => Answer::Report(Box::new(self.report(clients))),
            Question::BriefReport => Answer::Report(Box::new(self.brief_report(clients))),
            Question::Clients(filter) => {
                let now_ms = self.now_ms;
                let mut lines = Vec::new();
                clients.each(&mut |view| {
                    if filter.selects(view.session, now_ms) {
                        lines.push(view.line(now_ms));
                    }
                });
                Answer::Lines(lines)
            }
            Question::Kill(filter) => {
                let now_ms = self.now_ms;
                let mut ids = Vec::new();
                clients.each(&mut |view| {
                    if filter.selects(view.session, now_ms) {
                        ids.push(view.id);
                    }
                });
                for id in &ids {
                    clients.kill(*id);
                    // Nothing is popped for it any more once this is answered.
                    if let Some(wait) = clients.client(*id).and_then(|one| one.blocking.leave()) {
                        self.end_wait_of(wait, Ending::Left, clients);
                    }
                }
                Answer::Count(ids.len())
            }
            Question::Configure(pairs, names) => {
                self.configure(&pairs);
                clients.configure(&self.config, &names);
                self.tell_stand();
                Answer::Done(Ok(()))
            }
            Question::Barrier => Answer::Done(Ok(())),
            Question::Pause(pause) => {
                self.barrier.set_pause(pause);
                Answer::Done(Ok(()))
            }
            Question::Unblock(session, fails) => {
                match waiting::end_wait(self, session, fails, (from, number), clients) {
                    Some(ended) => Answer::Count(ended),
                    None => return,
                }
            }
            Question::Seek(session) => Answer::Client(self.out.tracking.seek(session, clients)),
            Question::AbortShutdown => Answer::Count(save::abort_shutdowns(self, clients)),
            Question::ResetCounts => {
                self.metrics.reset();
                self.report_usage();
                self.out.partition.usage.reset();
                if let Some(shard) = &self.shard {
                    shard
                        .keyspace()
                        .databases()
                        .for_each(Database::reset_lookups);
                }
                Answer::Done(Ok(()))
            }
            Question::RemoveExpired(removes) => {
                self.left.removals.are_off = !removes;
                Answer::Done(Ok(()))
            }
            Question::Reload => {
                let shard = self.shard.as_mut();
                Answer::Done(shard.map_or(Ok(()), |shard| shard.keyspace_mut().reload()))
            }
            Question::ChangeReplicationId(id) => {
                if let Some(raft) = &self.raft {
                    raft.replication_id.set(Some(id));
                }
                Answer::Done(Ok(()))
            }
            Question::SlowLog => Answer::Slow(self.metrics.slow.entries().cloned().collect()),
            Question::ResetSlowLog => {
                self.metrics.slow.clear();
                Answer::Done(Ok(()))
            }
            Question::Refusals => {
                Answer::Refusals(self.metrics.refusals.entries().cloned().collect())
            }
            Question::ResetRefusals => {
                self.metrics.refusals.clear();
                Answer::Done(Ok(()))
            }
            Question::ResetLatencies(names) => Answer::Events(self.reset_latencies(&names)),
            Question::Audience(query) => Answer::Audience(self.out.pubsub.audience(&query)),
            Question::Watch(core, watches) => {
                self.out.monitors.follow(core, watches);
                Answer::Done(Ok(()))
            }
            Question::Cluster => match &self.raft {
                Some(raft) => Answer::Cluster(raft.cluster_view().into(), raft.topology().into()),
                None => return,
            },
            Question::Eventual(question) => Answer::Eventual(self.eventual().answer(&question)),
            Question::SlotKeys { db, slot, keys_max } => {
                return self.gathers.scans.push_back(SlotScan {
                    from,
                    number,
                    db,
                    slot,
                    keys_max,
                    fence: self.shard.as_ref().map_or(0, |own| own.fence()),
                    order: 0,
                    keys: Vec::new(),
                    count: 0,
                });
            }
            Question::Copies(..)
            | Question::Members
            | Question::Checkpoint(_)
            | Question::Sync(_)
            | Question::Change(_)
            | Question::PeersAudience(_) => {
                return self.work_for(from, number, question);
            }
        };
        self.out.answer(from, number, answer);
    }

    /// Forgets these events of the latency monitor; without names all of them, and what was measured of
    /// commands and stages. Answers which events there were.
    fn reset_latencies(&mut self, names: &[Vec<u8>]) -> Vec<&'static str> {
        let is_meant = |event: &str| {
            let mut names = names.iter();
            names.len() == 0 || names.any(|name| name == event.as_bytes())
        };
        let mut forgotten = self.metrics.events.forget(is_meant);
        if let Some(raft) = &self.raft {
            forgotten.extend(raft.clockwork.events.borrow_mut().forget(is_meant));
        }
        if names.is_empty() {
            self.metrics.commands.reset_latencies();
            self.metrics.stages.reset();
            if let Some(raft) = &self.raft {
                raft.clockwork.stages.borrow_mut().reset();
            }
        }
        forgotten
    }

    /// Changes this core's copy of the settings. They were checked where they came from.
    fn configure(&mut self, pairs: &[(String, String)]) {
        let pairs: Vec<(&str, &str)> = pairs
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str()))
            .collect();
        if let Err(error) = self.config.set(&pairs) {
            tracing::error!("core {}: cannot apply setting: {error}", self.core);
        }
        self.levels = DefaultLevels::of(&self.config);
        self.barrier.configure(&self.config);
        if let Some(raft) = &self.raft {
            raft.configure(&self.config);
        }
        self.out.configure(&self.config);
        Logging::follow(self.config.log_level());
        self.report_usage();
    }

    /// Adds this core's figures to the node's.
    pub(in crate::node) fn report_usage(&mut self) {
        self.out.partition.report_uses();
        let (out, shard) = (&self.out, self.shard.as_ref());
        let feed = out.change_buffer.as_ref();
        let ongoing = [
            (
                "blocked-clients",
                shard.is_some_and(|shard| shard.waits().0 > 0),
            ),
            ("client-tracking", out.tracking.has_trackers()),
            (
                "keyspace-notifications",
                out.pubsub.has_notified_subscribers(),
            ),
            ("change-feed", feed.is_some_and(|feed| feed.has_consumers())),
        ];
        let ongoing = ongoing
            .into_iter()
            .filter_map(|(name, is)| is.then_some(name));
        let usage = &out.partition.usage;
        usage.set_ongoing(self.core, ongoing.collect(), !self.barrier.redirects());
        if let Some(shard) = self.shard.as_ref().filter(|shard| !shard.is_lent()) {
            let databases = || shard.keyspace().databases();
            let keys = databases().map(|db| db.len() as u64).sum();
            let bytes = databases().map(|db| self.memory.database_bytes(db)).sum();
            self.out.partition.usage.set_size(self.core, keys, bytes);
        }
    }

    fn brief_report(&mut self, clients: &mut impl Clients) -> Report {
        let commands = std::mem::take(&mut self.metrics.commands);
        let report = self.report(clients);
        self.metrics.commands = commands;
        report
    }

    fn report(&mut self, clients: &mut impl Clients) -> Report {
        self.publish_memory();
        self.report_usage();
        let mut report = Report {
            used_bytes: self.memory.bytes(),
            metrics: self.metrics.clone(),
            commands_per_second: self.rate.per_second(),
            ..Report::default()
        };
        clients.count(&mut report.metrics.counters);
        let (following, backup) = clients.threads();
        report.following = following;
        if let Some(raft) = &self.raft {
            report.metrics.stages.merge(&raft.clockwork.stages.borrow());
            report.metrics.events.merge(&raft.clockwork.events.borrow());
        }
        clients.each(&mut |view| {
            report.clients += 1;
            let watched = view.session.watched.iter();
            report.watching += usize::from(watched.len() > 0);
            let hashes = watched.map(|one| xxh3_64_with_seed(&one.key, one.db.into()));
            report.watched_keys.extend(hashes);
            report.blocked += usize::from(view.is_blocked);
            report.clients_bytes += (view.input_bytes + view.output_bytes) as u64;
            report.input_bytes_max = report.input_bytes_max.max(view.input_bytes as u64);
            report.output_bytes_max = report.output_bytes_max.max(view.output_bytes as u64);
        });
        if let Some(shard) = &self.shard {
            (report.keys_awaited, report.timeouts) = shard.waits();
            for database in 0..DATABASES {
                let keyspace = self.eventual.keyspace_of(database);
                let db = keyspace.unwrap_or(shard.keyspace()).db(database);
                report.keyspace.push(KeyspaceInfo {
                    database,
                    keys: db.len() as u64,
                    expires: db.volatile() as u64,
                    ttl_ms_mean: 0,
                    volatile_hashes: db.volatile_hashes() as u64,
                });
                report.dataset_bytes += self.memory.database_bytes(db);
                let (hits, misses) = db.lookups();
                report.metrics.counters.keyspace_hits += hits;
                report.metrics.counters.keyspace_misses += misses;
                report.metrics.counters.fields_expired += db.expired_fields();
                report.metrics.counters.scripts_evicted += db.evicted_scripts.get();
            }
        }
        report.eventual = self.eventual.held();
        report.eventual_fields = self.eventual.sync_fields();
        report.listening = self.out.pubsub.listened();
        report.tracked = self.out.tracking.tracked();
        if let Some(raft) = &self.raft {
            let written_index = raft.sequencer.written_index();
            report.topology = raft.topology();
            report.replicas = self.out.psync.views(written_index, self.now_ms);
        }
        report.trips = { self.raft.as_ref() }.map_or(Vec::new(), |raft| raft.round_trips());
        report.raft = self.raft.as_ref().map(|raft| {
            let persistence = PersistenceInfo {
                backup,
                ..raft.persistence()
            };
            Box::new((raft.cluster_view(), persistence))
        });
        report
    }

    /// Raft core: spawns a task for a question of core `from` that takes a while. It answers through
    /// [`Worked`](crate::node::core::scatter_gather::Worked).
    fn work_for(&self, from: usize, number: u64, question: Question) {
        let Some(raft) = &self.raft else {
            return;
        };
        let (worked, parker) = (self.gathers.worked.clone(), raft.sequencer.parker.clone());
        let answer = move |answer| {
            worked.push(from, number, answer);
            parker.notify();
        };
        match question {
            Question::Copies(awaited, written, round_ms) => {
                let (copies, groups) = (raft.copies.clone(), raft.groups.clone());
                let patience = Duration::from_millis(round_ms);
                rt::spawn(async move {
                    let elsewhere = groups
                        .as_ref()
                        .map(|groups| groups.acks(awaited, &written, patience));
                    let (own, elsewhere) = join(
                        copies.awaited(awaited, patience),
                        OptionFuture::from(elsewhere),
                    )
                    .await;
                    answer(match own {
                        Ok(others) => Answer::Copies(others.min(elsewhere.unwrap_or(others))),
                        Err(error) => Answer::Done(Err(error.to_string())),
                    });
                });
            }
            Question::Members => {
                let (mut view, topology) = (Box::new(raft.cluster_view()), raft.topology());
                let cluster = raft.cluster.clone();
                rt::spawn(async move {
                    if let Some(cluster) = cluster {
                        cluster.rpc.complete(&mut view).await;
                    }
                    answer(Answer::Cluster(view, topology.into()));
                });
            }
            Question::Change(asked) => {
                let cluster = raft.cluster.clone();
                rt::spawn(async move {
                    let made = match cluster {
                        Some(cluster) => cluster.change(&asked.to_string()).await,
                        None => Err(Error::fixed(
                            "ERR this node has no peer port: set peer-port",
                        )),
                    };
                    answer(match made {
                        Ok(()) => Answer::Done(Ok(())),
                        Err(error) => Answer::Refused(error),
                    });
                });
            }
            Question::PeersAudience(query) => {
                let relay = raft.relay().cloned();
                rt::spawn(async move {
                    answer(Answer::Audience(match relay {
                        Some(relay) => relay.audience(query).await,
                        None => Audience::default(),
                    }));
                });
            }
            Question::Sync(request) => {
                let started = self
                    .out
                    .psync
                    .start(request, raft, &self.catalog, self.now_ms);
                answer(started.map_or_else(Answer::Refused, Answer::Sync));
            }
            Question::Checkpoint(asked) => raft.save(asked, move |said| {
                answer(match said {
                    Ok(None) => Answer::Done(Ok(())),
                    Ok(Some(status)) => Answer::Status(status),
                    Err(why) => Answer::Done(Err(why)),
                });
            }),
            _ => {}
        }
    }
}

impl Filter {
    fn selects(&self, session: &Session, now_ms: u64) -> bool {
        let is = |wanted: &Option<String>, found: &str| {
            wanted.as_deref().is_none_or(|wanted| wanted == found)
        };
        let name = session.login.name();
        (self.ids.is_empty() || self.ids.contains(&session.id))
            && is(&self.address, &session.address)
            && is(&self.local_address, &session.local_address)
            && is(
                &self.user,
                &String::from_utf8_lossy(name.unwrap_or_default()),
            )
            && is(&self.kind, kind_of(session))
            && self.except != Some(session.id)
            && self
                .age_s_min
                .is_none_or(|age| now_ms.saturating_sub(session.connected_at_ms) / 1000 >= age)
    }
}

/// What `CLIENT LIST TYPE` calls a connection.
fn kind_of(session: &Session) -> &'static str {
    match session.role {
        Role::Listener => "pubsub",
        Role::Replica => "replica",
        Role::Requests | Role::Monitor => "normal",
    }
}

impl From<Unavailable> for Error {
    fn from(why: Unavailable) -> Error {
        Error::new(why.to_string())
    }
}
