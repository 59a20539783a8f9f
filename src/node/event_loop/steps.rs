//! The housekeeping of an event loop iteration: its start and end, the periodic tick, and the decision to sleep. Client
//! requests and messages between cores are handled elsewhere. The *Raft core* is the core that runs Raft.

use std::sync::Arc;
use std::time::Duration;

use crate::base::clock;
use crate::base::hint::unlikely;
use crate::base::limits::INLINE_SYNC_COOLDOWN_MS;
use crate::base::metrics::Stage;
use crate::client::Clients;
use crate::node::cluster::referral::Referrals;
use crate::node::core::checkpoint::InstallProgress;
use crate::node::core::engine::Engine;
use crate::node::core::message::Message;
use crate::node::groups::cuts::BackupSchedule;
use crate::node::raft_core::BackupMode;
use crate::node::raft_core::RaftCore;
use crate::node::raft_status::RaftRole;
use crate::rt::{Parker, allocator};
use crate::shard::Shard;

use super::reclaim::DEFRAG_SLICE_PER_TICK;

impl Engine {
    /// Reads the clock and resets the iteration's time budget.
    pub fn start_iteration(&mut self) {
        self.now_ms = clock::now_ms();
        self.metrics.iteration_budget.reset();
        if let Some(raft) = &self.raft {
            raft.sequencer.start_iteration();
        }
        self.admission.end_pause_when_due();
        let users = self.knows_users().then_some(&self.users);
        self.outbox.scripts.set_users(users);
        self.admission.has_long_script = self.outbox.scripts.watch.may_refuse();
        let role = self.status.raft.role;
        self.admission.awaits_switch_master = self.sentinel_clients.observe_role(role, self.now_ms);
    }

    /// Whether the node started serving since the last call.
    pub fn take_started_serving(&mut self) -> bool {
        std::mem::take(&mut self.startup.must_notify_frontend)
    }

    /// Whether a `CLIENT PAUSE` is in effect.
    pub fn is_paused(&self) -> bool {
        self.admission.is_paused()
    }

    /// Whether to dispatch the postponed requests again. During a pause, that is so once per tick.
    pub fn take_postponed_retry(&mut self) -> bool {
        !self.is_paused() || std::mem::take(&mut self.admission.is_retry_due)
    }

    /// Starts serving on all cores, once the node's state is recovered.
    pub(super) fn start_serving(&mut self) {
        self.start_serving_on_this_core();
        for core in (0..self.layout.cores).filter(|core| *core != self.core) {
            self.outbox.mailbox.mesh.send(core, Message::StartServing);
        }
    }

    pub(super) fn start_serving_on_this_core(&mut self) {
        self.startup.start_serving();
        self.return_pops_of_previous_process();
    }

    /// Periodic work, about ten times a second.
    #[cold]
    pub fn tick(&mut self) {
        allocator::run_periodic_maintenance();
        self.admission.tick(&self.catalog);
        self.report_catalog_once_caught_up();
        if let Some(raft) = &self.raft {
            self.memory.sample(self.layout.cores);
            allocator::adjust_huge_pages(self.config.allows_huge_pages());
            raft.tick(self.config.checkpoint_log_bytes());
            raft.track_outages(&self.catalog);
            raft.poll_digests(self.outbox.routing.usage.range_prefix_bits_min());
            match self.startup.is_serving {
                true => self.propose_catalog_change(),
                false => self.serve_when_ready(),
            }
        }
        let misses_writes =
            !self.has_quorum() || self.is_quarantined() || self.status.degraded.misses_entries;
        self.outbox
            .tracking
            .invalidate_all_if_isolated(misses_writes, self.now_ms);
        // Report the applied log index to the change feed again, because an earlier report may have been postponed.
        self.release_applied_bytes();
        self.publish_leader_change();
        self.update_referrals();
        self.tick_groups();
        self.outbox
            .psync
            .tick(&self.config, self.now_ms, &mut self.outbox.mailbox);
        self.eventual
            .tick(self.status.degraded.is_removed, &mut self.outbox.mailbox);
        self.deferred.expiry.schedule_scan();
        self.report_reads_to_leader();
        self.tick_pops();
        self.reservations.tick();
        self.metrics.request_latencies.tick();
        self.claim_keyspace(true);
        self.trim_side_structures();
        self.time_memory_excess();
        self.defragment(DEFRAG_SLICE_PER_TICK);
        self.outbox.scripts.set_identity(self.identity());
        self.rates.sample(self.now_ms, &self.metrics.counters);
    }

    /// On the Raft core: announces a new leader on the `+switch-master` channel, as Redis Sentinel does. It does so one
    /// tick late, because some clients then drop their connections to the old leader, which must have replied by then.
    fn publish_leader_change(&mut self) {
        let change = self.raft.as_ref().and_then(RaftCore::take_leader_change);
        let unpublished = &mut self.sentinel_clients.unpublished_switch;
        let Some([before, now]) = std::mem::replace(unpublished, change) else {
            return;
        };
        let name = crate::base::escape::field(self.config.sentinel_master_name());
        let message = format!(
            "{name} {} {} {} {}",
            before.host, before.port, now.host, now.port
        );
        self.outbox
            .pubsub
            .publish_local(b"+switch-master", message.as_bytes());
    }

    fn referrals(&self) -> Option<&Referrals> {
        Some(&self.raft.as_ref()?.cluster.as_ref()?.referrals)
    }

    /// On the Raft core: updates the state by which this node answers `SENTINEL` and takes other nodes' clients.
    fn update_referrals(&self) {
        let Some(referrals) = self.referrals() else {
            return;
        };
        if self.has_quorum() || referrals.last_leader_ms.get().is_none() {
            referrals.last_leader_ms.set(Some(clock::monotonic_ms()));
        }
        let has_data = !self.is_loading() && !self.admission.is_witness() && !self.is_quarantined();
        let is_up = self.startup.is_serving && self.status.raft.role != RaftRole::Down;
        referrals.is_serving.set(has_data && is_up);
    }

    /// Continues a `CLUSTER GETKEYSINSLOT` or `COUNTKEYSINSLOT`. Returns whether such a scan was in progress.
    pub(super) fn poll_slot_scan(&mut self) -> bool {
        let now_ms = self.now_ms;
        self.scatter_gather
            .scan_slot(self.shard.as_ref(), now_ms, &mut self.outbox)
    }

    /// Whether this iteration's replies have to wait, because they may reveal a change of ACL users that is not on disk
    /// yet.
    #[inline]
    pub fn holds_replies(&mut self) -> bool {
        self.user_source.holds_replies()
    }

    /// Called after the replies were submitted to their sockets.
    pub fn on_replies_flushed(&mut self) {
        self.metrics.request_latencies.on_replies_flushed();
        if let Some(applied) = self.metrics.iteration_budget.take_first_applied_at() {
            self.metrics
                .stage_latencies
                .record_since(Stage::Reply, applied);
        }
    }

    pub fn on_log_write_done(&mut self) {
        if let Some(raft) = &self.raft {
            raft.sequencer.on_log_write_done();
        }
    }

    /// Sends the iteration's output to the other cores and to the log. Returns whether this core proposed an entry.
    pub fn end_iteration(&mut self) -> bool {
        self.publish_memory_usage();
        self.submit_batch();
        self.submit_forwards();
        self.outbox.pubsub.send_to_peers(&mut self.outbox.mailbox);
        if let Some(shard) = &mut self.shard {
            self.outbox
                .psync
                .send_changes(shard, &mut self.outbox.mailbox);
        }
        if self.raft.is_some() {
            let limit_bytes = self.memory_limit_bytes();
            self.deferred.waste_monitor.poll(limit_bytes, self.layout);
        }
        self.resume_victim_search();
        self.poll_eviction();
        let proposed = self.raft.as_ref().is_some_and(RaftCore::flush_proposals);
        self.broadcast_status();
        // A restart is often followed at once by the next node's, which must find this node ready.
        if unlikely(self.referrals().is_some_and(|one| !one.is_serving.get())) {
            self.update_referrals();
        }
        if unlikely(self.eventual.is_enabled()) {
            self.eventual.flush(&mut self.outbox.mailbox);
        }
        self.claim_keyspace(false);
        self.outbox.flush(&mut self.metrics.counters);
        self.defragment_after_commands();
        proposed
    }

    /// Whether this core may write and fsync the log synchronously, blocking its event loop. It may if it runs Raft for
    /// a standalone node, and all of its recent requests had to wait for the log anyway.
    pub fn may_sync_inline(&self) -> bool {
        let recent =
            self.now_ms.abs_diff(self.last_log_independent_work_ms) < INLINE_SYNC_COOLDOWN_MS;
        self.raft.is_some() && self.status.raft.role == RaftRole::Standalone && !recent
    }

    /// Whether this core has proposed a log entry that has neither committed nor failed yet.
    pub fn is_proposing(&self) -> bool {
        let raft = self.raft.as_ref();
        raft.is_some_and(|raft| raft.sequencer.is_proposing())
    }

    /// On the Raft core, prepares for shutdown by giving up leadership. Returns whether that is finished.
    pub fn prepare_shutdown(&self, parker: &Parker) -> bool {
        self.raft
            .as_ref()
            .is_none_or(|raft| raft.prepare_shutdown(parker))
    }

    /// Called once no core has clients. Returns whether the reachable nodes have all messages that were published here.
    pub fn finish_relaying(&self) -> bool {
        let Some(relay) = self.raft.as_ref().and_then(RaftCore::relay) else {
            return true;
        };
        if self.outbox.mailbox.mesh.has_messages() {
            return false;
        }
        relay.on_last_message();
        !relay.is_delivering()
    }

    /// Whether work is pending that no wakeup will signal.
    pub fn has_work(&self) -> bool {
        self.outbox.mailbox.mesh.has_messages()
            || !self.outbox.mailbox.to_self.is_empty()
            || !self.deferred.reads.is_empty()
            || !self.overtaken_clients.borrow().is_empty()
            || self.deferred.defrag.is_urgent
            || !self.outbox.routing.forwards.is_empty()
            || self.eventual.has_commands()
            || self.raft.is_some() && self.outbox.mailbox.mesh.has_lagging_receiver()
            || !self.scatter_gather.task_responses.is_empty()
            || self.outbox.has_messages()
            || self.raft.as_ref().is_some_and(RaftCore::has_work)
            || self.shard.as_ref().is_some_and(Shard::is_interrupted)
    }

    /// How long the core may sleep before its next deadline, up to `limit`.
    pub fn sleep_duration(&self, limit: Duration) -> Duration {
        let raft = self.raft.as_ref();
        let sequencer_delay = raft.and_then(|raft| raft.sequencer.next_delay());
        let pause = self.admission.pause_ms_left().map(Duration::from_millis);
        // Poll every millisecond while waiting for memory to be freed, for another core to save the ACL users, or
        // for writes to drain, because these events need not wake this core.
        let polls = self.admission.oom.last_wait_ms == self.now_ms
            || self.user_source.is_holding_replies()
            || !self.scatter_gather.waits.is_empty();
        let poll = polls.then_some(Duration::from_millis(1));
        let earliest = sequencer_delay
            .into_iter()
            .chain(pause)
            .chain(poll)
            .chain(
                self.eventual
                    .ms_until_next_push()
                    .map(Duration::from_millis),
            )
            .chain(self.next_waiter_timeout())
            .chain(
                self.shard
                    .as_ref()
                    .and_then(|shard| self.deferred.checkpoint.next_write_delay(shard)),
            )
            .chain(self.shard.as_ref().and_then(Shard::next_key_drop_delay))
            .min();
        earliest.map_or(limit, |earliest| earliest.min(limit))
    }

    /// On the core that runs Raft: lets `schedule` take part in other groups' backups, and takes the snapshot that it
    /// has requested, if any.
    pub fn serve_backups(
        &self,
        schedule: &Arc<impl BackupSchedule + 'static>,
        request: Option<BackupMode>,
    ) {
        if let Some(groups) = self.groups() {
            groups.cuts.recorder.attach_schedule(schedule);
        }
        if let Some((raft, mode)) = self.raft.as_ref().zip(request) {
            raft.back_up(mode, &self.catalog, schedule.clone());
        }
    }

    /// Starts or ends the dispatch of overdue requests. They share no batch with those before and after them.
    #[cold]
    pub fn set_dispatching_overdue(&mut self, is_overdue: bool) {
        self.submit_batch();
        self.submit_forwards();
        self.overdue.is_dispatching = is_overdue;
    }

    /// Writes a time slice of the shard's snapshot, if a checkpoint is running. Returns whether it did any work.
    pub fn snapshot_step(&mut self, clients: &mut impl Clients, parker: &Parker) -> bool {
        let Some(shard) = self
            .shard
            .as_mut()
            .filter(|shard| unlikely(shard.is_writing_snapshot()))
        else {
            return false;
        };
        let host = &mut self.outbox.shard_host(&mut self.metrics, clients);
        let slice = self.config.checkpoint_slice();
        let did_work = self
            .deferred
            .checkpoint
            .write_step(shard, host, slice, parker);
        if did_work {
            self.release_applied_bytes();
            self.poll_catalog();
        }
        did_work
    }

    /// Installs a chunk of the leader's checkpoint, if one is arriving. Returns whether it did any work.
    pub fn install_checkpoint_step(&mut self, clients: &mut impl Clients, parker: &Parker) -> bool {
        let now_ms = self.now_ms;
        let Some(shard) = self
            .shard
            .as_mut()
            .filter(|shard| unlikely(shard.is_installing_snapshot()))
        else {
            return false;
        };
        let host = &mut self.outbox.shard_host(&mut self.metrics, clients);
        let progress = self
            .deferred
            .checkpoint
            .install_step(shard, host, now_ms, parker);
        if progress == InstallProgress::Finished {
            self.release_applied_bytes();
            // The checkpoint may have changed the group's slots. Adopt its catalog before the next request is routed.
            self.poll_catalog();
        }
        progress != InstallProgress::Waiting
    }
}
