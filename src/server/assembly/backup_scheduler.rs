//! The thread that makes scheduled backups, as configured by the settings `backup-dir`, `backup-every` and
//! `backup-keep`.
//!
//! Time is divided into periods of `backup-every`, which start at the same wall-clock times on all nodes, and each
//! period gets one backup. Whether a period has its backup is determined only by listing the backup location, so a
//! restarted node does not repeat a backup, and nodes that share a location make only one. The leader makes the backup;
//! a follower takes over if the leader has not made it in time. A backup that is dated in the future is reported, and
//! otherwise ignored. In a cluster of several Raft groups, each group has its own location
//! (`storage/backup_store/groups.rs`), and whichever group is due first makes all others write their file too, of the
//! same instant (`node/groups/cuts/`).

use std::sync::{Arc, Condvar};
use std::time::{Duration, Instant};

use crate::base::clock;
use crate::base::config::{BackupPlan, Config};
use crate::base::metrics::BackupInfo;
use crate::base::slot_set::SlotSet;
use crate::base::sync::{Mutex, unpoisoned};
use crate::node::{BackupMode, BackupSchedule, ScheduledSnapshot};
use crate::psync::{GROUPS_FORMING_ERROR, PipeReader};
use crate::raft::NOTHING_APPLIED_ERROR;
use crate::rt;
use crate::storage::backup_store::{self, Location, StoredBackup};

use super::backup_retention::Retention;

/// The delay before a failed backup is retried.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// The longest that a follower waits for the leader's backup before making its own.
const TAKEOVER_DELAY_MAX_S: u64 = 3600;

/// How often a follower checks for another node's backup, in seconds.
const FOLLOWER_POLL_INTERVAL_S: u64 = 60;

/// How often in a period a node asks the other groups to write a backup with it. A node whose own writes keep failing
/// then goes on alone, or the others would write a backup every minute.
const JOINT_ATTEMPTS_MAX: u32 = 3;

/// State shared between the backup thread and the Raft core.
#[derive(Default)]
pub(crate) struct BackupScheduler {
    state: Mutex<SchedulerState>,
    state_changed: Condvar,
}

#[derive(Default)]
struct SchedulerState {
    plan: Option<BackupPlan>,
    is_leader: bool,
    /// The hash slots of this node's Raft group.
    slots: SlotSet,
    /// This period still lacks its backup.
    is_due: bool,
    snapshot_request: Option<BackupMode>,
    /// What the Raft core has delivered.
    snapshot: Option<Result<ScheduledSnapshot, String>>,
    info: BackupInfo,
    is_stopped: bool,
}

/// The backup settings and the slots to back up. A change to any field wakes the backup thread.
#[derive(PartialEq, Eq)]
struct BackupJob {
    plan: BackupPlan,
    slots: SlotSet,
    /// Whether this node leads one of several Raft groups. A change must wake the thread, because a newly split-off
    /// group gets its slots before it has a leader.
    leads_one_of_several_groups: bool,
}

/// The start of the current backup period, and the time at which a follower stops waiting for the leader and makes that
/// period's backup itself. Both in Unix seconds.
#[derive(Default)]
struct TakeoverTimer {
    period_start_s: u64,
    takeover_at_s: u64,
}

/// What the backup thread remembers between two checks.
#[derive(Default)]
struct Progress {
    takeover: TakeoverTimer,
    /// The start of a period, and how many attempts in a row have failed in it.
    failures: (u64, u32),
    retention: Retention,
}

impl BackupSchedule for BackupScheduler {
    fn is_due(&self) -> Option<bool> {
        let state = self.state.lock();
        (state.plan.is_some() && !state.is_stopped).then_some(state.is_due)
    }

    fn deliver(&self, snapshot: Result<ScheduledSnapshot, String>) {
        let mut state = self.state.lock();
        if !state.is_stopped {
            (state.snapshot, state.snapshot_request) = (Some(snapshot), None);
            self.state_changed.notify_all();
        }
    }
}

impl BackupScheduler {
    pub fn configure(&self, config: &Config) {
        let plan = config.backup_plan();
        let mut state = self.state.lock();
        if state.plan != plan {
            state.plan = plan;
            self.state_changed.notify_all();
        }
    }

    /// Updates the leadership and the group's slots, and returns the pending snapshot request, if any. Called by the
    /// Raft core.
    pub fn update(&self, is_leader: bool, slots: &SlotSet) -> Option<BackupMode> {
        let mut state = self.state.lock();
        if std::mem::replace(&mut state.is_leader, is_leader) != is_leader {
            self.state_changed.notify_all();
        }
        if state.slots != *slots {
            state.slots = slots.clone();
            self.state_changed.notify_all();
        }
        state.snapshot_request.take()
    }

    /// The status for `INFO`. `None` if backups are off.
    pub fn info(&self) -> Option<BackupInfo> {
        let state = self.state.lock();
        state.plan.as_ref().map(|plan| BackupInfo {
            interval_s: plan.interval_s,
            ..state.info.clone()
        })
    }

    /// Stops the backup thread. Called when the node has stopped.
    pub fn stop(&self) {
        let mut state = self.state.lock();
        (state.is_stopped, state.snapshot_request, state.snapshot) = (true, None, None);
        self.state_changed.notify_all();
    }

    /// Starts the thread, if backups are configured.
    ///
    /// # Errors
    /// The thread cannot be spawned.
    pub fn spawn(self: &Arc<Self>) -> std::io::Result<()> {
        if self.state.lock().plan.is_none() {
            return Ok(());
        }
        let backups = self.clone();
        rt::spawn_thread("backups", move || backups.run()).map(drop)
    }

    fn run(&self) {
        let (mut last_job, mut pause) = (None, Duration::ZERO);
        let mut progress = Progress::default();
        while let Some(job) = self.wait_for_job(last_job.as_ref(), pause) {
            let result = self.back_up_if_due(&job, &mut progress);
            let mut state = self.state.lock();
            state.info.is_running = false;
            pause = match result {
                // The Raft group was split, so its slots have changed: start over at once.
                Err(_) if state.slots != job.slots => {
                    progress.failures.1 = 0;
                    Duration::ZERO
                }
                Ok(pause) => pause,
                // The node is stopping, so this is not a failure.
                Err(_) if state.is_stopped => return,
                // Another node has started the same backup in the same second.
                Err(error) if error.contains(backup_store::FILE_LOCKED_ERROR) => {
                    RETRY_DELAY.min(Duration::from_secs(job.plan.interval_s))
                }
                // The cluster is still forming.
                Err(error)
                    if error.contains(NOTHING_APPLIED_ERROR) || error == GROUPS_FORMING_ERROR =>
                {
                    progress.failures.1 = 0;
                    Duration::from_secs(1)
                }
                Err(error) => {
                    if state.info.error.as_ref() != Some(&error) {
                        tracing::error!("scheduled backup failed: {error}");
                    }
                    state.info.error = Some(error);
                    RETRY_DELAY
                }
            };
            last_job = Some(job);
        }
    }

    /// Waits until `pause` has elapsed or the job differs from `last_job`, and returns the current job. `None` if the
    /// node is stopping or backups are off.
    fn wait_for_job(&self, last_job: Option<&BackupJob>, pause: Duration) -> Option<BackupJob> {
        let started = Instant::now();
        let mut state = self.state.lock();
        loop {
            let remaining = pause.saturating_sub(started.elapsed());
            let plan = state.plan.clone().filter(|_| !state.is_stopped)?;
            let job = BackupJob {
                plan,
                slots: state.slots.clone(),
                leads_one_of_several_groups: state.is_leader && !state.slots.is_all(),
            };
            if last_job.is_some_and(|last_job| last_job.slots != job.slots) {
                (state.info.last_ms, state.info.last_bytes) = (0, 0);
            }
            if remaining.is_zero()
                || state.snapshot.is_some()
                || last_job.is_some_and(|last_job| *last_job != job)
            {
                return Some(job);
            }
            state = unpoisoned(self.state_changed.wait_timeout(state, remaining)).0;
        }
    }

    /// Makes a backup if one is due. Returns the time until the next check.
    fn back_up_if_due(&self, job: &BackupJob, progress: &mut Progress) -> Result<Duration, String> {
        let BackupJob { plan, slots, .. } = job;
        let delivered = self.state.lock().snapshot.take();
        let root = Location::parse(&plan.destination)?;
        if let Some(snapshot) = delivered {
            return self.write_backup(&root, plan, snapshot?, &mut progress.retention);
        }
        if slots.is_empty() {
            return Ok(RETRY_DELAY);
        }
        let location = root.for_group(slots);
        let now_s = clock::now_ms() / 1000;
        let start_s = now_s - now_s % plan.interval_s;
        let next = Duration::from_secs(start_s + plan.interval_s - now_s);
        let stored = location.list_dated_backups()?;
        let newest = self.update_status(&stored, now_s, start_s + plan.interval_s);
        let is_done = newest.is_some_and(|newest| {
            newest.started_s >= start_s && !root.has_newer_backup_elsewhere(slots, newest.started_s)
        });
        self.state.lock().is_due = !is_done;
        if is_done {
            progress.failures.1 = 0;
            let recheck = progress.retention.prune_if_complete(&root, plan.keep)?;
            self.state.lock().info.error = None;
            return Ok(recheck.map_or(next, |recheck| recheck.min(next)));
        }
        let takeover = &mut progress.takeover;
        if takeover.period_start_s != start_s {
            let delay_s = (plan.interval_s / 4).min(TAKEOVER_DELAY_MAX_S);
            // Jitter, so that the followers do not all take over at once.
            let wait_s = delay_s / 2 + rand::random::<u64>() % (delay_s / 2 + 1);
            (takeover.period_start_s, takeover.takeover_at_s) = (start_s, now_s + wait_s);
        }
        if !self.state.lock().is_leader && now_s < takeover.takeover_at_s {
            return Ok(Duration::from_secs(
                FOLLOWER_POLL_INTERVAL_S.min(takeover.takeover_at_s - now_s),
            ));
        }
        root.await_later_second(slots);
        let (period_start_s, failure_count) = progress.failures;
        let failure_count = if period_start_s == start_s {
            failure_count
        } else {
            0
        };
        progress.failures = (start_s, failure_count + 1);
        let mode = match failure_count < JOINT_ATTEMPTS_MAX {
            true => BackupMode::WithOtherGroups,
            false => BackupMode::Alone,
        };
        let pause = self.write_backup(
            &root,
            plan,
            self.request_snapshot(mode)?,
            &mut progress.retention,
        )?;
        progress.failures.1 = 0;
        Ok(pause)
    }

    /// Updates the status for `INFO` from the stored backups, including those from before a restart or from other
    /// nodes. Returns the newest backup that is dated before `end_s`, the end of this period, and not in the future.
    fn update_status<'s>(
        &self,
        stored: &'s [StoredBackup],
        now_s: u64,
        end_s: u64,
    ) -> Option<&'s StoredBackup> {
        let (future, past): (Vec<_>, Vec<_>) = stored
            .iter()
            .partition(|backup| backup.is_future_dated(now_s));
        let info = &mut self.state.lock().info;
        let reported = std::mem::replace(&mut info.future_dated_files, future.len() as u64);
        if let Some(latest) = future.last().filter(|_| info.future_dated_files > reported) {
            tracing::warn!(
                "backup {} is dated in the future, so the schedule and backup-keep ignore it: check the \
                 clocks, then rename or delete it",
                backup_store::backup_file_name(latest.started_s)
            );
        }
        if info.last_ms / 1000 > now_s {
            // The clock was set back.
            (info.last_ms, info.last_bytes) = (0, 0);
        }
        let newest = past.into_iter().rfind(|backup| backup.started_s < end_s)?;
        if newest.started_s * 1000 > info.last_ms {
            (info.last_ms, info.last_bytes) = (newest.started_s * 1000, newest.bytes);
        }
        Some(newest)
    }

    fn request_snapshot(&self, mode: BackupMode) -> Result<ScheduledSnapshot, String> {
        let mut state = self.state.lock();
        state.info.is_running = true;
        state.snapshot_request = state.snapshot.is_none().then_some(mode);
        while state.snapshot.is_none() && !state.is_stopped {
            state = unpoisoned(self.state_changed.wait(state));
        }
        state
            .snapshot
            .take()
            .unwrap_or(Err("the node has stopped".into()))
    }

    /// Returns the time until the next check.
    fn write_backup(
        &self,
        root: &Location,
        plan: &BackupPlan,
        snapshot: ScheduledSnapshot,
        retention: &mut Retention,
    ) -> Result<Duration, String> {
        let ScheduledSnapshot {
            rdb,
            started_s,
            slots,
            all_slots,
        } = snapshot;
        if slots.is_empty() {
            return Ok(RETRY_DELAY);
        }
        self.state.lock().info.is_running = true;
        let (location, name) = (
            root.for_group(&slots),
            backup_store::backup_file_name(started_s),
        );
        let copied = location.write(&name, PipeReader::from(rdb))?;
        tracing::info!("backup {}: {copied}", location.path(&name).display());
        let mut state = self.state.lock();
        state.info.last_ms = clock::now_ms();
        (state.info.last_bytes, state.info.error) = (copied.bytes, None);
        drop(state);
        retention.on_written(root, plan, started_s, slots, all_slots)?;
        Ok(Duration::ZERO)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_future_dated_backup_is_ignored_after_the_clock_is_set_back() {
        let scheduler = BackupScheduler::default();
        let stored = [1000, 1100, 9000].map(|start_s| StoredBackup {
            started_s: start_s,
            bytes: 1,
        });
        for (now_s, end_s, newest_s, future_dated_files) in [
            (9000, 9060, 9000, 0),
            // The backup at 1100 is ahead of the clock by less than the allowed skew, so it is not reported as
            // future-dated. Nor does it count for the period that ends at 1060.
            (1050, 1060, 1000, 1),
            (1050, 86_400, 1100, 1),
        ] {
            let newest = scheduler.update_status(&stored, now_s, end_s).unwrap();
            let info = &scheduler.state.lock().info;
            assert_eq!(
                (newest.started_s, info.last_ms),
                (newest_s, newest_s * 1000)
            );
            assert_eq!(info.future_dated_files, future_dated_files);
        }
    }
}
