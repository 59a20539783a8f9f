//! The thread that makes scheduled backups: `backup-dir`, `backup-every` and `backup-keep`.
//!
//! Time is divided into periods of `backup-every`, aligned on all nodes, and each period gets one backup. The backup
//! location is the only record of that, so a restarted node does not repeat a backup, and nodes that share a location
//! make one between them. The leader makes it; another node takes over if the leader has not.
//! A backup that is dated in the future is reported, and otherwise ignored.
//! Each group of a partitioned cluster has a location of its own (`backup_store/groups.rs`).

use std::sync::{Arc, Condvar};
use std::time::{Duration, Instant};

use crossbeam::channel::{Sender, bounded};

use crate::backup_store::{self, Copied, Location, Stored};
use crate::clock;
use crate::config::{BackupPlan, Config};
use crate::metrics::BackupInfo;
use crate::psync::{FORMING, Pipe, PipeReader};
use crate::raft::NOTHING_APPLIED;
use crate::slot::SlotRange;
use crate::sync::{Mutex, unpoisoned};

/// After how long a place is tried again that was in trouble.
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// How long a node waits that does not lead, at most, before it makes what the leader may be making.
const LATE_MAX_S: u64 = 3600;

/// How often a node that waits for another's backup looks whether it is there, in seconds.
const POLL_S: u64 = 60;

/// The core that has the log answers with the data.
pub(crate) type SnapshotRequest = Sender<Result<Pipe, String>>;

/// What the thread and the Raft core tell each other.
#[derive(Default)]
pub(crate) struct BackupScheduler {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    plan: Option<BackupPlan>,
    leads: bool,
    /// Of this node's group.
    slots: SlotRange,
    asked: Option<SnapshotRequest>,
    info: BackupInfo,
    has_ended: bool,
}

/// What is backed up, and how. A change ends the thread's pause.
#[derive(PartialEq, Eq)]
struct Job {
    plan: BackupPlan,
    slots: SlotRange,
    /// A group that a split has made elects its leader after it has got its slots.
    leads_group: bool,
}

/// The last period whose backup was left to another node, and when this node makes it after all. Unix seconds.
#[derive(Default)]
struct Deferred {
    period_s: u64,
    until_s: u64,
}

impl BackupScheduler {
    pub fn configure(&self, config: &Config) {
        let plan = config.backup_plan();
        let mut state = self.state.lock();
        if state.plan != plan {
            state.plan = plan;
            self.changed.notify_all();
        }
    }

    /// Raft core: whether this node leads, and its group's slots. Answers who waits for its data.
    pub fn tell(&self, leads: bool, slots: SlotRange) -> Option<SnapshotRequest> {
        let mut state = self.state.lock();
        if std::mem::replace(&mut state.leads, leads) != leads {
            self.changed.notify_all();
        }
        if state.slots != slots {
            // A waiting request is for the location of the old slots.
            (state.slots, state.asked) = (slots, None);
            self.changed.notify_all();
        }
        state.asked.take()
    }

    /// `None`: no backups are made.
    pub fn info(&self) -> Option<BackupInfo> {
        let state = self.state.lock();
        state.plan.as_ref().map(|plan| BackupInfo {
            every_s: plan.every_s,
            ..state.info.clone()
        })
    }

    /// The node has stopped.
    pub fn end(&self) {
        let mut state = self.state.lock();
        (state.has_ended, state.asked) = (true, None);
        self.changed.notify_all();
    }

    /// Begins to make backups, if any are to be made.
    ///
    /// # Errors
    /// The system has no thread.
    pub fn spawn(self: &Arc<Self>) -> std::io::Result<()> {
        if self.state.lock().plan.is_none() {
            return Ok(());
        }
        let backups = self.clone();
        let thread = std::thread::Builder::new().name("backups".into());
        thread.spawn(move || backups.run()).map(drop)
    }

    fn run(&self) {
        let (mut known, mut pause) = (None, Duration::ZERO);
        let mut deferred = Deferred::default();
        while let Some(job) = self.await_time(known.as_ref(), pause) {
            let stepped = self.step(&job, &mut deferred);
            let mut state = self.state.lock();
            state.info.is_running = false;
            pause = match stepped {
                // The group was split: start over.
                Err(_) if state.slots != job.slots => Duration::ZERO,
                Ok(pause) => pause,
                // The node ends: nothing is wrong.
                Err(_) if state.has_ended => return,
                // The cluster is still forming.
                Err(why) if why.contains(NOTHING_APPLIED) || why == FORMING => {
                    Duration::from_secs(1)
                }
                Err(why) => {
                    if state.info.trouble.as_ref() != Some(&why) {
                        tracing::error!("scheduled backup failed: {why}");
                    }
                    state.info.trouble = Some(why);
                    RETRY_AFTER
                }
            };
            known = Some(job);
        }
    }

    /// Waits so long, or until the job is another one. `None`: the node ends.
    fn await_time(&self, known: Option<&Job>, pause: Duration) -> Option<Job> {
        let begun = Instant::now();
        let mut state = self.state.lock();
        loop {
            let left = pause.saturating_sub(begun.elapsed());
            let plan = state.plan.clone().filter(|_| !state.has_ended)?;
            let job = Job {
                plan,
                slots: state.slots,
                leads_group: state.leads && state.slots != SlotRange::ALL,
            };
            if known.is_some_and(|known| known.slots != job.slots) {
                (state.info.last_ms, state.info.last_bytes) = (0, 0);
            }
            if left.is_zero() || known.is_some_and(|known| *known != job) {
                return Some(job);
            }
            state = unpoisoned(self.changed.wait_timeout(state, left)).0;
        }
    }

    /// Makes a backup if one is due. Answers after how long to look again.
    fn step(&self, job: &Job, deferred: &mut Deferred) -> Result<Duration, String> {
        let Job { plan, slots, .. } = job;
        let root = Location::at(&plan.place)?;
        let location = root.of_group(*slots);
        let now_s = clock::now_ms() / 1000;
        let begun_s = now_s - now_s % plan.every_s;
        let next = Duration::from_secs(begun_s + plan.every_s - now_s);
        let stored = location.dated()?;
        let newest = self.observe(&stored, now_s, begun_s + plan.every_s);
        if newest.is_some_and(|newest| newest.begun_s >= begun_s) {
            self.state.lock().info.trouble = None;
            return Ok(next);
        }
        if deferred.period_s != begun_s {
            let late_s = (plan.every_s / 4).min(LATE_MAX_S);
            // Not all others at once.
            let wait_s = late_s / 2 + rand::random::<u64>() % (late_s / 2 + 1);
            (deferred.period_s, deferred.until_s) = (begun_s, now_s + wait_s);
        }
        if !self.state.lock().leads && now_s < deferred.until_s {
            return Ok(Duration::from_secs(POLL_S.min(deferred.until_s - now_s)));
        }
        let name = backup_store::name(now_s);
        let copied = self.copy(&location, &name, *slots)?;
        tracing::info!("backup {}: {copied}", location.path(&name).display());
        let mut state = self.state.lock();
        state.info.last_ms = clock::now_ms();
        (state.info.last_bytes, state.info.trouble) = (copied.bytes, None);
        drop(state);
        if plan.keep > 0 {
            root.prune(*slots, plan.keep, &name)?;
        }
        Ok(Duration::ZERO)
    }

    /// Records what the location holds, also from before a restart or from other nodes. Returns the newest backup
    /// that is dated before the end of this period, and not in the future.
    fn observe<'s>(&self, stored: &'s [Stored], now_s: u64, end_s: u64) -> Option<&'s Stored> {
        let (future, past): (Vec<_>, Vec<_>) = stored.iter().partition(|one| one.is_future(now_s));
        let info = &mut self.state.lock().info;
        let reported = std::mem::replace(&mut info.future_files, future.len() as u64);
        if let Some(latest) = future.last().filter(|_| info.future_files > reported) {
            tracing::warn!(
                "backup {} is dated in the future, so the schedule and backup-keep ignore it: check the \
                 clocks, then rename or delete it",
                backup_store::name(latest.begun_s)
            );
        }
        if info.last_ms / 1000 > now_s {
            // The clock was set back.
            (info.last_ms, info.last_bytes) = (0, 0);
        }
        let newest = past.into_iter().rfind(|one| one.begun_s < end_s)?;
        if newest.begun_s * 1000 > info.last_ms {
            (info.last_ms, info.last_bytes) = (newest.begun_s * 1000, newest.bytes);
        }
        Some(newest)
    }

    fn copy(&self, location: &Location, name: &str, slots: SlotRange) -> Result<Copied, String> {
        let (asked, given) = bounded(1);
        let mut state = self.state.lock();
        if state.has_ended || state.slots != slots {
            return Err("the node has stopped, or its group was split".into());
        }
        (state.info.is_running, state.asked) = (true, Some(asked));
        drop(state);
        let given = given.recv().map_err(|_| "the node has stopped")?;
        location.write(name, PipeReader::from(given?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_of_a_fast_clock_is_not_the_newest_after_the_clock_is_set_back() {
        let scheduler = BackupScheduler::default();
        let stored = [1000, 1100, 9000].map(|begun_s| Stored { begun_s, bytes: 1 });
        for (now_s, end_s, newest_s, future_files) in [
            (9000, 9060, 9000, 0),
            // A small skew is not reported, and covers no earlier period either.
            (1050, 1060, 1000, 1),
            (1050, 86_400, 1100, 1),
        ] {
            let newest = scheduler.observe(&stored, now_s, end_s).unwrap();
            let info = &scheduler.state.lock().info;
            assert_eq!((newest.begun_s, info.last_ms), (newest_s, newest_s * 1000));
            assert_eq!(info.future_files, future_files);
        }
    }
}
