//! Stores bases and prunes the archive. That has a thread of its own, so that the log is archived meanwhile.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::base::config::ArchivePlan;
use crate::base::error::Fatal;
use crate::base::limits::{
    ARCHIVE_BASE_INTERVAL_MS, ARCHIVE_BASE_RETRY_INTERVALS, ARCHIVE_MAINTENANCE_INTERVAL_MS,
};
use crate::storage::archive::{BaseName, GroupFolder, Head, Inventory, ObjectHeader};

use super::link::{BaseSource, Link, Request, STOPPED_ERROR};

/// What a job has found out so far.
#[derive(Default)]
struct Findings {
    /// The time of the newest base in the job's timeline.
    base_ms: AtomicU64,
    newest_timeline: AtomicU64,
}

/// The running job, or the outcome of the last one.
#[derive(Default)]
pub struct Maintenance {
    thread: Option<JoinHandle<Result<(), String>>>,
    timeline: u64,
    is_first_base: bool,

    findings: Arc<Findings>,
    ended_at: Option<Instant>,
    error: Option<String>,
}

fn base_interval_ms(plan: &ArchivePlan) -> u64 {
    match plan.keep_ms {
        0 => ARCHIVE_BASE_INTERVAL_MS,
        keep_ms => keep_ms.min(ARCHIVE_BASE_INTERVAL_MS),
    }
}

impl Maintenance {
    pub fn error(&self) -> Option<&String> {
        self.error.as_ref()
    }

    pub fn base_ms(&self, timeline: u64) -> Option<u64> {
        Some(self.findings.base_ms.load(Ordering::Relaxed))
            .filter(|ms| *ms > 0 && timeline == self.timeline)
    }

    pub fn newest_timeline(&self) -> u64 {
        self.findings.newest_timeline.load(Ordering::Relaxed)
    }

    /// Returns whether a job has just ended.
    pub fn collect(&mut self) -> bool {
        let Some(thread) = self.thread.take_if(|thread| thread.is_finished()) else {
            return false;
        };
        self.error = thread
            .join()
            .unwrap_or_else(|_| Err("the thread for bases panicked".into()))
            .err();
        self.ended_at = Some(Instant::now());
        true
    }

    /// Forgets the last job, since another node is the writer.
    pub fn stand_by(&mut self) {
        if self.thread.is_none() {
            *self = Maintenance::default();
        }
    }

    pub fn wait_for_first_base(&mut self) {
        if let Some(thread) = self.thread.take_if(|_| self.is_first_base) {
            drop(thread.join());
        }
    }

    pub fn start_if_due(&mut self, link: &Link, folder: &GroupFolder, head: &Head) {
        let plan = link.plan();
        let pause = match self.error {
            Some(_) => Duration::from_millis(plan.interval_ms) * ARCHIVE_BASE_RETRY_INTERVALS,
            None if self.timeline != head.timeline => Duration::ZERO,
            None => Duration::from_millis(
                (base_interval_ms(&plan) / 4).min(ARCHIVE_MAINTENANCE_INTERVAL_MS),
            ),
        };
        if self.thread.is_none() && self.ended_at.is_none_or(|ended| ended.elapsed() >= pause) {
            self.start(link, folder, head, None);
        }
    }

    /// Starts a job, which only stores `first_base` if that is given. A running job goes on unobserved.
    pub fn start(
        &mut self,
        link: &Link,
        folder: &GroupFolder,
        head: &Head,
        first_base: Option<BaseSource>,
    ) {
        (self.timeline, self.is_first_base, self.findings) =
            (head.timeline, first_base.is_some(), Arc::default());
        let job = Job {
            link: link.clone(),
            folder: folder.clone(),
            head: head.clone(),
            findings: self.findings.clone(),
        };
        let run = move || match first_base {
            Some(base) => job.store_base(base),
            None => job.run(),
        };
        match std::thread::Builder::new()
            .name("archive-base".into())
            .spawn(run)
        {
            Ok(thread) => self.thread = Some(thread),
            Err(error) => self.error = Some(format!("cannot spawn the thread for bases: {error}")),
        }
    }
}

struct Job {
    link: Link,
    folder: GroupFolder,
    head: Head,
    findings: Arc<Findings>,
}

impl Job {
    fn run(&self) -> Result<(), String> {
        let (plan, head) = (self.link.plan(), &self.head);
        let mut inventory = Inventory::list(&self.folder)?;
        if inventory.newest_timeline() > head.timeline {
            // The head is outdated, and retention would mistake its timeline for an old one.
            self.findings
                .newest_timeline
                .store(inventory.newest_timeline(), Ordering::Relaxed);
            return Ok(());
        }
        inventory.heads.insert(head.timeline, head.clone());
        // Prune first, in case the location is full. A policy that denies it must not stop the bases.
        let pruned = inventory.prune(head.complete_ms, plan.keep_ms);
        let mut ranges = inventory.ranges().into_iter();
        let current = ranges
            .rfind(|range| range.timeline == head.timeline && range.indexes.end >= head.next_index);
        let newest_ms = current.and_then(|range| Some(range.bases.last()?.0.time_ms));
        match newest_ms.filter(|ms| ms.abs_diff(head.complete_ms) < base_interval_ms(&plan)) {
            Some(ms) => self.findings.base_ms.store(ms, Ordering::Relaxed),
            None => self.store_base(self.link.base(Request::NewBase, self.folder.group)?)?,
        }
        pruned
    }

    fn store_base(&self, source: BaseSource) -> Result<(), String> {
        let name = BaseName {
            timeline: self.head.timeline,
            next_index: source.next_index(),
            time_ms: source.time_ms,
        };
        let header = ObjectHeader {
            settings: self.link.settings.clone(),
            previous_term: source.last_term(),
            previous_fingerprint: None,
            membership: source
                .checkpoint
                .as_ref()
                .map_or(Vec::new(), |one| one.origin().membership.clone()),
        };
        self.folder.write_base(name, &header, |sink| {
            let Some(checkpoint) = source.checkpoint else {
                return Ok(());
            };

            let read = checkpoint.read(|chunk| match self.link.requests.is_closed() {
                true => Err(Fatal::Setup(STOPPED_ERROR.into())),
                false => sink(&chunk).map_err(|error| Fatal::Setup(error.to_string())),
            });
            read.map_err(io::Error::other)
        })?;
        tracing::info!("archived the base {name}");
        self.findings.base_ms.store(name.time_ms, Ordering::Relaxed);
        Ok(())
    }
}
