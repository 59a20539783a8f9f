//! The state of the *Raft core*, the one CPU core of a node that runs Raft: the Raft group and its log, the sequencer,
//! the cluster membership, and checkpoints. The *sequencer* batches commands into proposals, and hands committed writes
//! and ordered reads (*deliveries*) to the shards.
//!
//! ```text
//! group --Applier--> state machine -> sequencer -> deliveries to the shards
//!                      |----> checkpoints, local and received
//! ```
//!
//! Invariants
//! - One checkpoint is written at a time. The log is purged only up to a complete checkpoint.
//! - A received checkpoint has no effect until all of it is on the local disk.
//!
//! Not done here: consensus (`crate::raft`), RPCs between nodes (`cluster`), the event loop (`event_loop`).

#[cfg(test)]
mod apply_tests;
mod backlog;
mod backups;
mod catalog;
mod degraded;
#[cfg(not(feature = "sim"))]
mod discard;
mod disk_space;
mod growth;
mod install;
#[cfg(test)]
mod lagging_tests;
#[cfg(not(feature = "sim"))]
mod lowered_version;
mod memory;
mod migration;
mod outages;
mod peer_access;
mod quarantine;
mod recover;
mod recover_group;
mod redis_data;
mod registrations;
mod reports;
mod run;
#[cfg(not(feature = "sim"))]
mod salvage;
mod saves;
mod script_cache;
mod script_memory;
mod stall_detector;
mod start;
mod state_machine;
mod step_down;
mod timed_log;
mod view;

pub use backups::BackupMode;
pub use catalog::catalog_of_witness;
#[cfg(not(feature = "sim"))]
pub use discard::discard_if_never_written;
#[cfg(not(feature = "sim"))]
pub use lowered_version::restore_checkpoint_version;
#[cfg(feature = "sim")]
pub use recover::recover_with_storage;
#[cfg(not(feature = "sim"))]
pub use recover::{recover, start_cluster_from_checkpoint};
pub use redis_data::check_new_node_has_no_redis_data;
#[cfg(not(feature = "sim"))]
pub use redis_data::check_unused_node_has_no_redis_data;
#[cfg(not(feature = "sim"))]
pub use salvage::repair_checkpoint;
pub use saves::SaveKind;
pub use start::{KEY_HASH_SEED, configured_backend, release_store, start_raft, stop_raft};
#[cfg(feature = "sim")]
pub use start::{PersistentState, start_raft_with_storage};
pub use state_machine::StateMachine;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;

use crate::base::clock;
use crate::base::config::Config;
use crate::base::error::Unavailable;
use crate::base::limits::{
    ALL_VOTERS_TIMEOUT_MS, LOG_CACHE_SHARE, STANDALONE_LOG_CACHE_SHARE, WITNESS_LOG_BYTES,
};
use crate::base::metrics::PersistenceInfo;
use crate::command::lua;
use crate::features::pubsub::Relay;
use crate::node::archive::ArchiveSource;
use crate::node::cluster::cluster_id::ClusterId;
use crate::node::cluster::digests::DigestChecker;
use crate::node::cluster::membership::Cluster;
use crate::node::cluster::referral::Listeners;
use crate::node::groups::Groups;
use crate::node::health::SurveyCollector;
use crate::node::order::sequencer::Sequencer;
use crate::node::order::timeouts::NoQuorumTimeout;
use crate::raft::{Group, Member, group_of};
use crate::rt;
use crate::storage::log::{Log, Position};

use super::cluster::acks::{AckRequirement, AckTarget, AckWaiters};
use super::raft_status::{Degradation, NodeStatus, Proposer, RaftRole, RaftStatus};

use catalog::CatalogProposer;
use degraded::NodeHealth;
use disk_space::DiskSpace;
use memory::MemoryLimits;
use peer_access::peer_auth_settings;
use quarantine::Quarantine;
use reports::OperatorWarnings;
use script_memory::ScriptMemory;
use step_down::StepDown;
use timed_log::StageTimers;

/// How often writes at durability `medium` are synced.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);

/// The state that only the Raft core has.
pub struct RaftCore {
    pub sequencer: Rc<Sequencer>,
    pub group: Group,
    pub log: Rc<dyn Log>,
    pub state_machine: Rc<StateMachine>,
    /// `None` if the node has no peer port.
    pub cluster: Option<Rc<Cluster>>,
    /// `Some` whenever `cluster` is.
    pub groups: Option<Rc<Groups>>,
    pub cluster_id: Rc<ClusterId>,
    /// `None` without `archive-dir`.
    pub archive: Option<Rc<ArchiveSource>>,
    pub digests: Rc<DigestChecker>,
    quarantine: Quarantine,
    pub catalog_proposer: CatalogProposer,
    pub memory_limits: MemoryLimits,
    script_memory: ScriptMemory,
    pub operator_warnings: OperatorWarnings,
    pub acks: Rc<AckWaiters>,
    /// Set once, when the node may start serving: after the log replay on a standalone node, and immediately on a
    /// cluster member.
    pub is_replay_done: Rc<Cell<bool>>,
    pub log_backend: &'static str,
    pub timers: Rc<StageTimers>,
    /// The number of shards that are still applying the replayed log.
    pub shards_recovering: Cell<usize>,
    /// Overrides the cluster id as the replication id in `INFO`.
    pub replication_id: Cell<Option<u64>>,
    pub step_down: StepDown,
    pub surveys: SurveyCollector,
    pub health: NodeHealth,
    disk_space: DiskSpace,
    /// The last leader that was known, with its address.
    pub last_leader: RefCell<Option<Member>>,
    /// The number of observed leader changes.
    pub leader_changes: Cell<u64>,
}

impl Proposer for Group {
    fn raft_status(&self) -> RaftStatus {
        let current = Group::status(self);
        let role = match current.leader {
            _ if current.is_single_node => RaftRole::Standalone,
            _ if current.has_failed => RaftRole::Down,
            _ if current.is_leader => RaftRole::Leader {
                has_quorum: current.has_quorum && clock::is_time_known(),
            },
            // Send nothing to an unreachable leader, so that waiting batches get a definite error rather than
            // `-UNCERTAIN`.
            Some(leader) if current.has_quorum => RaftRole::Follower { leader },
            _ => RaftRole::Leaderless,
        };
        RaftStatus {
            term: current.term,
            role,
        }
    }

    fn last_index(&self) -> u64 {
        Group::last_index(self)
    }

    fn propose(&self, term: u64, tag: u64, payload: Bytes, sync: bool) -> Result<(), Unavailable> {
        self.propose_in_term(term, tag, payload, sync)
    }

    fn request_sync_notice(&self, round_trip: Duration) {
        Group::request_sync_notice(self, round_trip);
    }
}

impl RaftCore {
    /// Applies the settings that can change at runtime.
    pub fn configure(&self, config: &Config) {
        self.apply_maxmemory(config);
        self.catalog_proposer.configure(config);
        if let Some(archive) = &self.archive {
            archive.configure(config);
        }
        self.sequencer
            .set_no_quorum_timeout(NoQuorumTimeout(config.no_quorum_timeout_ms()));
        lua::set_slow_script_threshold_ms(config.slow_script_ms());
        let slow_ms_min = config.latency_ms_min().unwrap_or(0);
        self.timers.latency_threshold_ms.set(slow_ms_min);
        if let Some(cluster) = &self.cluster {
            let bytes_per_second = config.checkpoint_send_bytes_per_second();
            let transport = &cluster.rpc.transport;
            transport.set_checkpoint_bytes_per_second(bytes_per_second);
            transport.set_admission(peer_auth_settings(config));
            cluster.rpc.reads_by_lease.set(config.reads_by_lease());
            cluster.rpc.update_lease();
            cluster
                .rpc
                .version_max
                .set(self.catalog_proposer.version_max());
            *cluster.referrals.listeners.borrow_mut() = Listeners::from_config(config);
        }
    }

    /// Proposes the waiting command batches, or sends them to the leader. Returns whether it proposed any.
    pub fn flush_proposals(&self) -> bool {
        let proposed = self.sequencer.propose(&self.group, clock::monotonic_ms());
        if proposed {
            self.group.apply_committed();
        }
        for (Position { index, term, .. }, local) in
            self.sequencer.take_batches_awaiting_all_voters()
        {
            let (acks, sequencer) = (self.acks.clone(), self.sequencer.clone());
            rt::spawn(async move {
                let required = AckRequirement::AllVoters;
                let timeout = Duration::from_millis(ALL_VOTERS_TIMEOUT_MS);
                let outcome = acks.wait(AckTarget { index, required }, timeout).await;
                // After a split of the Raft group, acknowledgements from the new group's voters do not confirm an entry
                // of the old group.
                sequencer.release_replies(
                    local,
                    outcome.is_satisfied && outcome.group == group_of(term),
                );
            });
        }
        if let Some(cluster) = &self.cluster {
            cluster.rpc.send_pending();
        }
        if let Some(groups) = &self.groups {
            groups.send_pending_calls();
        }
        proposed
    }

    /// Periodic work, about ten times a second. A checkpoint starts once the log has grown by `log_bytes_max`.
    pub fn tick(&self, log_bytes_max: u64) {
        if let Some(archive) = &self.archive {
            archive.tick(self);
        }
        self.checkpoint_when_due(match self.group.is_witness() {
            true => log_bytes_max.min(WITNESS_LOG_BYTES),
            false => log_bytes_max,
        });
        self.update_quarantine();
        self.check_fitness_to_lead();
        let are_votes_withheld =
            { self.cluster.as_ref() }.is_some_and(|one| one.are_votes_withheld());
        self.health.are_votes_withheld.set(are_votes_withheld);
        let outage_cause = match &self.cluster {
            _ if are_votes_withheld => Some(Unavailable::VotesWithheld),
            Some(cluster) if cluster.rpc.group_time.is_disputed() => {
                Some(Unavailable::ClocksDisagree)
            }
            _ => None,
        };
        self.sequencer
            .check_timeouts(self.degraded_reason(), outage_cause);
        self.log.set_cache_limit(self.log_cache_limit_bytes());
        self.acks.check_voters(self.sequencer.raft_status());
        self.log_cluster_events();
        if let Some(cluster) = &self.cluster {
            cluster.rpc.relay.tick();
            cluster.rpc.poll_leader_busy();
            cluster.rpc.poll_leader_clock();
            cluster.rpc.poll_voter_clocks();
        }
    }

    /// Evicts the log entries that can be read from disk.
    pub fn release_log_cache(&self) {
        self.log.set_cache_limit(0);
        self.log.set_cache_limit(self.log_cache_limit_bytes());
    }

    /// How many bytes of the log's tail are cached in memory.
    fn log_cache_limit_bytes(&self) -> usize {
        let is_standalone = self.sequencer.raft_status().role == RaftRole::Standalone;
        let share = match is_standalone {
            true => STANDALONE_LOG_CACHE_SHARE,
            false => LOG_CACHE_SHARE,
        };
        share.of(self.memory_limits.limit().0)
    }

    /// The pub/sub relay to other nodes, if this node has a peer port.
    pub fn relay(&self) -> Option<&Rc<Relay>> {
        self.cluster.as_ref().map(|cluster| &cluster.rpc.relay)
    }

    /// By how many ms the system clock is ahead of the group's time.
    fn clock_skew_ms(&self) -> i64 {
        { self.cluster.as_ref() }.map_or(0, |cluster| cluster.rpc.group_time.skew_ms())
    }

    /// Records that a shard has applied the replayed log. Returns whether it was the last one.
    pub fn on_shard_recovered(&self) -> bool {
        self.shards_recovering.update(|shards| shards - 1);
        self.shards_recovering.get() == 0
    }

    /// Whether the leader no longer has this node as a member.
    pub(super) fn is_removed(&self) -> bool {
        (self.cluster.as_ref()).is_some_and(|cluster| cluster.is_removed.get())
    }

    /// Brings `status` up to date, and returns whether it changed.
    pub fn refresh_status(&self, status: &mut NodeStatus) -> bool {
        let raft_status = self.sequencer.raft_status();
        let voters_missing = self.acks.has_unreachable_voter();
        let is_memory_full = match raft_status.is_active_leader() {
            true => self.sequencer.is_memory_full(),
            false => self.memory_limits.is_full.get(),
        };
        let degradation = Degradation {
            voters_missing,
            is_memory_full,
            memory_limit_bytes: self.memory_limits.limit().0,
            other_data_members: self.memory_limits.other_data_members.get(),
            clock_skew_ms: self.clock_skew_ms(),
            is_quarantined: self.is_quarantined(),
            withholds_vote: self.group.withholds_vote(),
            are_votes_withheld: self.health.are_votes_withheld.get(),
            misses_entries: self.misses_entries(),
            is_removed: self.is_removed(),
        };
        // It reaches the other cores with the first role.
        status.node_id = self.group.node_id();
        status.update(raft_status, degradation, |leader| {
            let address = self.group.address_of(leader)?;
            Some(address.client().into())
        })
    }

    /// Whether this core's event loop has work to do or messages to send.
    pub fn has_work(&self) -> bool {
        let has_mail = || {
            let rpc = self.cluster.as_ref().map(|cluster| &cluster.rpc);
            rpc.is_some_and(|rpc| rpc.relay.has_work() || rpc.eventual.has_requests())
                || self.groups.as_ref().is_some_and(|groups| groups.has_work())
        };
        let has_caught_up = self.health.is_caught_up_at(self.sequencer.position().index);
        self.sequencer.has_work() || self.is_replay_done.get() || has_caught_up || has_mail()
    }

    /// Starts a checkpoint when the log has grown past `log_bytes_max`, or the disk is getting full. Called about ten
    /// times a second.
    fn checkpoint_when_due(&self, log_bytes_max: u64) {
        let now_ms = clock::monotonic_ms();
        let poll_turn = |phase| {
            let cluster = self.cluster.as_ref();
            cluster.is_none_or(|cluster| cluster.rpc.poll_checkpoint_turn(phase))
        };
        let (machine, log_bytes) = (&self.state_machine, self.log.disk_bytes());
        let has_grown =
            machine.should_start_checkpoint(log_bytes, log_bytes_max, now_ms, poll_turn);
        let needs_space = self.manage_disk_space(now_ms);
        if !has_grown && !needs_space {
            return;
        }
        let group = self.group.clone();
        rt::spawn(async move {
            // The outcome is already logged, and a failed checkpoint becomes due again.
            let _ = group.checkpoint().await;
        });
    }

    /// Syncs the log once a second, as durability `medium` guarantees.
    pub fn spawn_periodic_sync(&self) {
        let log = Rc::downgrade(&self.log);
        rt::spawn(async move {
            loop {
                rt::sleep(SYNC_INTERVAL).await;
                let Some(log) = log.upgrade() else {
                    return;
                };
                let has_unsynced = log
                    .last()
                    .is_some_and(|last| last.index > log.synced_index());
                if has_unsynced && let Err(error) = log.sync().await {
                    tracing::error!("log fsync failed: {error}");
                    return;
                }
                log.on_sync_tick();
            }
        });
    }

    pub fn persistence_info(&self) -> PersistenceInfo {
        let status = self.state_machine.status.borrow().clone();
        PersistenceInfo {
            loading: self.health.is_loading(),
            entries_since_checkpoint: self
                .sequencer
                .last_command_index()
                .saturating_sub(status.last_index),
            checkpoint_started_ms: status.started_ms,
            is_aof_rewrite: self.state_machine.saves.is_aof_rewrite_running(),
            checkpoint_scheduled: self.state_machine.saves.is_scheduled(),
            checkpoint_last_ms: status.last_completed_ms,
            checkpoint_last_duration_ms: status.last_duration_ms,
            checkpoint_last_failed: status.last_failed,
            checkpoint_count: status.completed_count,
            checkpoint_verification_failures: status.verification_failures,
            log_bytes: self.log.disk_bytes(),
            log_cache_bytes: self.log.cached_bytes() as u64,
            log_backend: self.log_backend,
            log_failure: self.group.failure().or_else(|| self.log.disk_full_reason()),
            is_disk_stalled: self.group.is_disk_stalled(),
            backup: None,
            archive: self.archive.as_ref().map(|archive| archive.info()),
        }
    }
}
