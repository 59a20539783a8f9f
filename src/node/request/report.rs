//! A core's responses to scatter-gather requests. `combine` builds the client's reply from them. The *Raft core* is the
//! one core that runs Raft.

use std::time::Duration;

use futures::future::{OptionFuture, join};

use crate::base::clock;
use crate::base::config::{Logging, Name};
use crate::base::limits::UNBLOCK_WAIT_MS_MAX;
use crate::catalog::KEYSPACE_EVENTS_SETTING;
use crate::client::{BusyClients, Clients, INTERNAL_CLIENT};
use crate::data::keyspace::Database;
use crate::features::pubsub::ChannelCounts;
use crate::node::core::engine::{DefaultGuarantees, Engine, PendingUnblock};
use crate::node::core::scatter_gather::{
    Awaited, Continuation, CoreRequest, CoreResponse, to_each_core,
};
use crate::node::core::slot_scan::SlotScan;
use crate::rt;
use crate::shard::UnblockReason;

use super::cluster::{clear_alarm, spawn_cluster_change, spawn_diff, spawn_move_command};
use super::core_waits::{all_busy_clients, start_wait, stop_pipelining};
use super::health::spawn_survey;
use super::peer_clients::spawn_cluster_request;
use super::user_lease::spawn_settlement;
use super::waiting::run_unblock;
use super::{revocation, save, scope, script, sentinel};

impl Engine {
    /// On the Raft core: whether the node is catching up after its start, or has not applied the cluster's initial
    /// settings and users yet.
    pub fn is_loading(&self) -> bool {
        self.raft.as_ref().is_some_and(|raft| {
            raft.health.is_loading() || !(raft.is_standalone() || self.catalog.is_initialized())
        })
    }

    pub fn is_quarantined(&self) -> bool {
        self.status.degraded.is_quarantined
    }

    pub fn is_removed_member(&self) -> bool {
        self.status.degraded.is_removed
    }

    /// Logs in the clients whose certificate names a user, but which have sent nothing yet, so that filters find them.
    fn log_in_certified_clients(&self, clients: &mut impl Clients) {
        let mut ids = Vec::new();
        clients.for_each(&mut |view| {
            let login = &view.session.login;
            let is_certified =
                login.user().is_none() && login.certified_user(&self.users).is_some();
            if is_certified && self.knows_users() {
                ids.push(view.id);
            }
        });
        for id in ids {
            if let Some(client) = clients.client(id) {
                client.session.login.start(&self.users, self.now_ms);
            }
        }
    }

    /// Handles a scatter-gather request from core `origin_core`.
    pub(in crate::node) fn handle_core_request(
        &mut self,
        origin_core: usize,
        request_id: u64,
        request: CoreRequest,
        clients: &mut impl Clients,
    ) {
        if matches!(
            request,
            CoreRequest::ListClients(_) | CoreRequest::KillClients(_)
        ) {
            self.log_in_certified_clients(clients);
        }
        let requester = (origin_core, request_id);
        let response = match request {
            CoreRequest::Report => CoreResponse::Report(Box::new(self.build_report(clients))),
            CoreRequest::ReportWithoutCommandStats => {
                CoreResponse::Report(Box::new(self.build_brief_report(clients)))
            }
            CoreRequest::ListClients(filter) => {
                let now_ms = self.now_ms;
                let mut lines = Vec::new();
                clients.for_each(&mut |view| {
                    if filter.matches(&view, now_ms) {
                        lines.push(view.client_list_line(now_ms));
                    }
                });
                CoreResponse::Lines(lines)
            }
            CoreRequest::KillClients(filter) => {
                let now_ms = self.now_ms;
                let mut ids = Vec::new();
                clients.for_each(&mut |view| {
                    if filter.matches(&view, now_ms) {
                        ids.push(view.id);
                    }
                });
                let mut busy = BusyClients::default();
                for id in &ids {
                    if let Some(client) = clients.client(*id) {
                        busy.add(*id, client);
                    }
                    clients.kill(*id);
                    // If the client is in a blocking command such as `BLPOP`, cancel that now, so that no element is
                    // popped for it after `CLIENT KILL` has replied.
                    if let Some(wait) = clients.client(*id).and_then(|one| one.blocking.cancel()) {
                        self.unblock_waiter(wait, UnblockReason::Disconnected, clients);
                    }
                }
                let count = ids.len();
                return start_wait(self, requester, Awaited::KilledClients { count, busy });
            }
            CoreRequest::Configure(pairs, names) => {
                self.configure(&pairs, &names);
                clients.configure(&self.config, &names);
                self.broadcast_status();
                CoreResponse::Done(Ok(()))
            }
            CoreRequest::ChangeAllCores(change) => {
                let requests = to_each_core(0..self.layout.cores, *change);
                let continuation = Continuation::AllCoresChanged(origin_core, request_id);
                let mailbox = &mut self.outbox.mailbox;
                self.scatter_gather
                    .scatter(mailbox, (INTERNAL_CLIENT, 0), continuation, requests);
                return;
            }
            CoreRequest::PurgeMemory => {
                self.purge_memory();
                CoreResponse::Done(Ok(()))
            }
            CoreRequest::Barrier => CoreResponse::Done(Ok(())),
            CoreRequest::RefreshUsers => return start_wait(self, requester, Awaited::Users),
            CoreRequest::AdoptCatalog => return start_wait(self, requester, Awaited::Catalog),
            CoreRequest::Drain => {
                return start_wait(self, requester, Awaited::Writes(all_busy_clients(clients)));
            }
            CoreRequest::StopPipelining => return stop_pipelining(self, requester, clients),
            CoreRequest::LockRevocations(token) => {
                return start_wait(self, requester, Awaited::RevocationLock(token));
            }
            CoreRequest::HoldScripts(hold) => {
                return revocation::hold_scripts(self, requester, hold, clients);
            }
            CoreRequest::UnlockRevocations(token) => {
                revocation::unlock(self, token);
                CoreResponse::Done(Ok(()))
            }
            CoreRequest::Invalidate(batch) => {
                CoreResponse::Undelivered(self.outbox.tracking.deliver_from_peer(&batch, clients))
            }
            CoreRequest::Pause(pause) => {
                self.admission.set_pause(pause);
                CoreResponse::Done(Ok(()))
            }
            CoreRequest::Unblock(session, with_error) => {
                let unblock = PendingUnblock {
                    session,
                    with_error,
                    requester,
                    until_ms: clock::monotonic_ms() + UNBLOCK_WAIT_MS_MAX,
                };
                return run_unblock(self, unblock, clients);
            }
            CoreRequest::FindClient(session) => {
                CoreResponse::Client(self.outbox.tracking.find_client(session, clients))
            }
            CoreRequest::AbortShutdown => CoreResponse::Count(save::abort_shutdowns(self, clients)),
            CoreRequest::ResetStats => {
                self.collect_counters(clients);
                self.metrics.reset();
                self.publish_split_statistics();
                self.outbox.routing.usage.reset();
                if let Some(shard) = &self.shard {
                    shard.keyspace().databases().for_each(Database::reset_stats);
                }
                CoreResponse::Done(Ok(()))
            }
            CoreRequest::SetActiveExpire(is_enabled) => {
                self.deferred.expiry.is_disabled = !is_enabled;
                CoreResponse::Done(Ok(()))
            }
            CoreRequest::Reload => {
                let shard = self.shard.as_mut();
                CoreResponse::Done(shard.map_or(Ok(()), |shard| shard.keyspace_mut().reload()))
            }
            #[cfg(debug_assertions)]
            CoreRequest::Spoil(db, key) => {
                use crate::base::slot::{shard_of, slot_of};
                let owner = shard_of(slot_of(&key), self.layout.shards);
                if let Some(shard) = self.shard.as_mut().filter(|shard| shard.id() == owner) {
                    let mut context = shard.context(db, 0, false);
                    context.write_handle().set_string(&key, b"spoilt");
                    // The next write would report the change as its own.
                    context.sink.take();
                }
                CoreResponse::Done(Ok(()))
            }
            CoreRequest::ChangeReplicationId(id) => {
                if let Some(raft) = &self.raft {
                    raft.replication_id.set(Some(id));
                }
                CoreResponse::Done(Ok(()))
            }
            CoreRequest::CommandLog(kind) => CoreResponse::CommandLog(
                self.metrics.command_logs[kind as usize]
                    .entries()
                    .cloned()
                    .collect(),
            ),
            CoreRequest::ResetCommandLog(kind) => {
                self.metrics.command_logs[kind as usize].clear();
                CoreResponse::Done(Ok(()))
            }
            CoreRequest::HotKeys => CoreResponse::HotKeys(self.outbox.costs.hot_keys_report()),
            CoreRequest::ChangeHotKeys(change, at) => {
                match self.outbox.costs.change_hot_keys(change, at) {
                    Ok(true) => CoreResponse::Done(Ok(())),
                    Ok(false) => CoreResponse::Unchanged,
                    Err(error) => CoreResponse::refused(error),
                }
            }
            CoreRequest::ResetLatencies(names) => {
                CoreResponse::LatencyEvents(self.reset_latencies(&names))
            }
            CoreRequest::Subscriptions(query) => {
                CoreResponse::Subscriptions(self.outbox.pubsub.channel_counts(&query))
            }
            CoreRequest::Monitor(core, has_monitors) => {
                self.outbox
                    .monitors
                    .set_core_has_monitors(core, has_monitors);
                CoreResponse::Done(Ok(()))
            }
            CoreRequest::Cluster => match &self.raft {
                Some(raft) => {
                    CoreResponse::Cluster(raft.cluster_view().into(), raft.topology().into())
                }
                None => return,
            },
            CoreRequest::Eventual(request) => {
                CoreResponse::Eventual(self.eventual().serve(&request))
            }
            CoreRequest::SlotKeys { db, slot, keys_max } => {
                return self.scatter_gather.scans.push_back(SlotScan {
                    origin_core,
                    request_id,
                    db,
                    slot,
                    keys_max,
                    fence: self.shard.as_ref().map_or(0, |local| local.fence()),
                    cursor: 0,
                    keys: Vec::new(),
                    count: 0,
                });
            }
            CoreRequest::Acks(..)
            | CoreRequest::AllNodes(_)
            | CoreRequest::SettleUsers
            | CoreRequest::Members
            | CoreRequest::Survey
            | CoreRequest::AwaitLeader
            | CoreRequest::SubscribeRound
            | CoreRequest::KillPeerScripts { .. }
            | CoreRequest::Checkpoint(_)
            | CoreRequest::CancelCheckpoint
            | CoreRequest::Sync(_)
            | CoreRequest::ChangeCluster(_)
            | CoreRequest::Move(_)
            | CoreRequest::Diff(..)
            | CoreRequest::ClearAlarm
            | CoreRequest::CountKeys { .. }
            | CoreRequest::PeerSubscriptions(_) => {
                return self.spawn_request_task(origin_core, request_id, request, clients);
            }
        };
        self.outbox.respond(origin_core, request_id, response);
    }

    /// Clears the named events of the latency monitor. Without names, clears all events and the latency histograms of
    /// commands and write stages. Returns the cleared events.
    fn reset_latencies(&mut self, names: &[Vec<u8>]) -> Vec<&'static str> {
        let is_selected = |event: &str| {
            let mut names = names.iter();
            names.len() == 0 || names.any(|name| name == event.as_bytes())
        };
        let mut cleared = self.metrics.latency_events.remove_if(is_selected);
        if let Some(raft) = &self.raft {
            cleared.extend(raft.timers.events.borrow_mut().remove_if(is_selected));
        }
        if names.is_empty() {
            self.metrics.commands.reset_latencies();
            self.metrics.stage_latencies.reset();
            self.metrics.request_latencies = Default::default();
            if let Some(raft) = &self.raft {
                raft.timers.stages.borrow_mut().reset();
            }
        }
        cleared
    }

    /// Applies settings to this core's copy of the configuration. The requesting core has validated them.
    fn configure(&mut self, pairs: &[(String, String)], local: &[Name]) {
        let pairs: Vec<(&str, &str)> = pairs
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str()))
            .collect();
        match self.config.set(&pairs) {
            // Below cluster version 5, this cluster-wide setting is the node's.
            Ok(changes) if local.contains(&Name::NotifyKeyspaceEvents) => {
                let own = changes.cluster_wide.into_iter();
                let own = own.filter(|(name, _)| name == KEYSPACE_EVENTS_SETTING);
                self.config
                    .follow(own.map(|(_, value)| (KEYSPACE_EVENTS_SETTING, value)));
            }
            Ok(_) => {}
            Err(error) => tracing::error!("core {}: cannot apply setting: {error}", self.core),
        }
        self.default_guarantees = DefaultGuarantees::from_config(&self.config);
        self.active_defrag = self.config.active_defrag();
        let was_cluster_scope = scope::is_cluster_scope(self);
        self.admission.configure(&self.config);
        scope::follow_change(self, was_cluster_scope);
        if let Some(raft) = &self.raft {
            raft.configure(&self.config);
        }
        self.outbox.configure(&self.config);
        if let Some(groups) = self.groups() {
            groups
                .event_listener
                .set_notification_classes(self.config.keyspace_events());
        }
        Logging::set_global_level(self.config.log_level());
        self.publish_split_statistics();
    }

    /// On the Raft core: spawns a task for a slow request from core `from`. The task responds through
    /// [`TaskResponses`](crate::node::core::scatter_gather::TaskResponses).
    fn spawn_request_task(
        &self,
        from: usize,
        request_id: u64,
        request: CoreRequest,
        clients: &impl Clients,
    ) {
        let Some(raft) = &self.raft else {
            return;
        };
        let (responses, parker) = (
            self.scatter_gather.task_responses.clone(),
            raft.sequencer.parker().clone(),
        );
        let respond = move |response| {
            responses.push(from, request_id, response);
            parker.notify();
        };
        match request {
            CoreRequest::Acks(wait, written, round_ms) => {
                let (acks, groups) = (raft.acks.clone(), raft.groups.clone());
                let timeout = Duration::from_millis(round_ms);
                rt::spawn(async move {
                    let remote = groups
                        .as_ref()
                        .map(|groups| groups.forwarding.wait_for_acks(wait, &written, timeout));
                    let (local, remote) = join(
                        acks.wait_for_replicas(wait, timeout),
                        OptionFuture::from(remote),
                    )
                    .await;
                    respond(match local {
                        Ok(others) => CoreResponse::Acks(others.min(remote.unwrap_or(others))),
                        Err(error) => CoreResponse::Done(Err(error.to_string())),
                    });
                });
            }
            CoreRequest::Members => {
                let (mut view, topology) = (Box::new(raft.cluster_view()), raft.topology());
                let cluster = raft.cluster.clone();
                rt::spawn(async move {
                    if let Some(cluster) = cluster {
                        cluster.rpc.fetch_member_reachability(&mut view).await;
                    }
                    respond(CoreResponse::Cluster(view, topology.into()));
                });
            }
            CoreRequest::AllNodes(request) => spawn_cluster_request(raft, request, respond),
            CoreRequest::SettleUsers => spawn_settlement(raft, respond),
            CoreRequest::Survey => spawn_survey(self, raft, clients, respond),
            CoreRequest::SubscribeRound => super::subscribe::start_round(raft, respond),
            CoreRequest::AwaitLeader => sentinel::await_leader(raft, respond),
            CoreRequest::ChangeCluster(change) => spawn_cluster_change(raft, &change, respond),
            CoreRequest::Move(command) => spawn_move_command(raft, command, respond),
            CoreRequest::Diff(keys_max, protocol) => spawn_diff(raft, keys_max, protocol, respond),
            CoreRequest::ClearAlarm => clear_alarm(raft, respond),
            CoreRequest::CountKeys { may_wait } => {
                super::scope::spawn_key_count(raft, may_wait, respond)
            }
            CoreRequest::KillPeerScripts { is_function } => {
                script::kill_on_peers(raft, is_function, respond)
            }
            CoreRequest::PeerSubscriptions(query) => {
                let relay = raft.relay().cloned();
                rt::spawn(async move {
                    respond(CoreResponse::Subscriptions(match relay {
                        Some(relay) => relay.channel_counts(query).await,
                        None => ChannelCounts::default(),
                    }));
                });
            }
            CoreRequest::Sync(request) => {
                let psync = &self.outbox.psync;
                let started = psync.start_sync(request, raft, &self.catalog, self.now_ms);
                respond(started.map_or_else(CoreResponse::refused, CoreResponse::Sync));
            }
            CoreRequest::CancelCheckpoint => respond(match raft.cancel_save() {
                Ok(status) => CoreResponse::Status(status),
                Err(reason) => CoreResponse::Done(Err(reason.into())),
            }),
            CoreRequest::Checkpoint(requested) => raft.save(requested, move |outcome| {
                respond(match outcome {
                    Ok(None) => CoreResponse::Done(Ok(())),
                    Ok(Some(status)) => CoreResponse::Status(status),
                    Err(reason) => CoreResponse::Done(Err(reason)),
                });
            }),
            _ => {}
        }
    }
}
