//! The thread that appends the log to the archive.

use std::time::{Duration, Instant};

use crate::base::limits::{ARCHIVE_GAP_INTERVALS, ARCHIVE_POLL_MS, ARCHIVE_TAKEOVER_INTERVALS};
use crate::base::metrics::ArchiveInfo;
use crate::node::order::entry;
use crate::raft::{continues_in_next_record, epoch_of, group_of, starts_payload};
use crate::rt;
use crate::storage::archive::{GroupFolder, Head, Inventory, SegmentBuilder, fingerprint};
use crate::storage::backup_store::Location;
use crate::storage::log::Record;

use super::link::{Link, LogView, Request};
use super::maintenance::Maintenance;

/// How a node's log relates to the archive's end.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Continuity {
    Continues,
    /// The head is missing or corrupt, or has gone back to an earlier timeline.
    NoHead,
    Purged,
    /// The log is shorter or has another entry there. Without a read index, the node may only be behind.
    Differs,
}

const PURGED_REASON: &str = "the log was purged before it was archived";
const DIFFERS_REASON: &str =
    "the log no longer continues the archive, as after a forced recovery or lost writes";

const COPY_ERROR: &str =
    "a copy of this data directory has written the archive; waiting until it stops";

/// The state for one cluster and group.
struct Archiver<'l> {
    link: &'l Link,
    folder: GroupFolder,
    /// As last read or written.
    head: Option<Head>,
    /// How long this node has seen the head unchanged.
    idle_time: Duration,
    /// The highest that this node has ever seen in the folder.
    newest_timeline: u64,
    /// Whether the head has advanced since this node started. Until then, a crash may have rewound the log.
    has_advanced: bool,
    /// On the writer: the records after `head`.
    segment: Option<SegmentBuilder>,
    /// When the last round started, and what the node looked like.
    last_round: Option<(Instant, LogView)>,
    /// The time between two rounds, as a share of `archive-every`. The rest is left for the upload. It varies, so that
    /// two nodes do not keep writing in step.
    interval_share: f64,
    maintenance: Maintenance,
    error: Option<String>,
}

pub fn run(link: &Link) {
    rt::unpin();
    rt::defer_to_cores();
    let (mut location, mut archiver) = (None, None::<Archiver<'_>>);
    loop {
        let is_stopping = link.is_stopping();
        let Ok(view) = link.call(Request::View) else {
            return;
        };
        match location.get_or_insert_with(|| Location::parse(&link.plan().destination)) {
            Err(reason) => publish_error(link, Some(reason)),
            Ok(location) if view.cluster_id != 0 && view.next_index > 0 => {
                archiver.take_if(|archiver| !archiver.is_for(&view));
                let new = || {
                    Archiver::new(
                        link,
                        GroupFolder::new(location, view.cluster_id, view.group),
                    )
                };
                archiver.get_or_insert_with(new).poll(view, is_stopping);
            }
            Ok(_) => {}
        }
        if is_stopping {
            return;
        }
        let until_round = archiver
            .as_ref()
            .map_or(Duration::MAX, Archiver::time_until_round);
        std::thread::park_timeout(until_round.clamp(
            Duration::from_millis(1),
            Duration::from_millis(ARCHIVE_POLL_MS),
        ));
    }
}

/// Whether the timeline is older than a forced recovery of the group. Even if the log continues it, the recovered
/// node's data need not be what a replay gives: it may have been salvaged, or have diverged.
fn is_before_recovery(head: &Head, view: &LogView) -> bool {
    let is_own_term = head.next_index > 0 && group_of(head.last_term) == view.group;
    let epoch = head.epoch.or(is_own_term.then(|| epoch_of(head.last_term)));
    epoch.is_some_and(|epoch| epoch < epoch_of(view.term))
}

fn publish_error(link: &Link, error: Option<&String>) {
    let before = std::mem::replace(&mut link.shared.lock().info.error, error.cloned());
    match (before, error) {
        (None, Some(error)) => tracing::error!("archiving failed: {error}"),
        (Some(_), None) => tracing::info!("archiving works again"),
        _ => {}
    }
}

impl Archiver<'_> {
    fn new(link: &Link, folder: GroupFolder) -> Archiver<'_> {
        Archiver {
            link,
            folder,
            head: None,
            idle_time: Duration::ZERO,
            newest_timeline: 0,
            has_advanced: false,
            segment: None,
            last_round: None,
            interval_share: 0.0,
            maintenance: Maintenance::default(),
            error: None,
        }
    }

    fn is_for(&self, view: &LogView) -> bool {
        (self.folder.cluster_id, self.folder.group) == (view.cluster_id, view.group)
    }

    fn interval(&self) -> Duration {
        Duration::from_millis(self.link.plan().interval_ms)
    }

    fn time_until_round(&self) -> Duration {
        let interval = self.interval().mul_f64(self.interval_share);
        self.last_round
            .as_ref()
            .map_or(Duration::ZERO, |(started, _)| {
                interval.saturating_sub(started.elapsed())
            })
    }

    fn poll(&mut self, view: LogView, is_stopping: bool) {
        // The next round repeats a failed read, and reports it.
        self.segment = self
            .segment
            .take()
            .and_then(|segment| self.extend(segment, &view).ok());
        // A checkpoint brings the purge of the log closer.
        let has_changed = self.last_round.as_ref().is_none_or(|(_, last)| {
            (last.is_leader, last.checkpoint_index, &last.slots)
                != (view.is_leader, view.checkpoint_index, &view.slots)
        });
        let is_full = self.segment.as_ref().is_some_and(SegmentBuilder::is_full);
        if self.maintenance.collect()
            || is_stopping
            || has_changed
            || is_full
            || self.time_until_round().is_zero()
        {
            // A request that hung shows nothing about the other nodes.
            self.idle_time += self
                .last_round
                .as_ref()
                .map_or(Duration::ZERO, |(started, _)| {
                    started.elapsed().min(self.interval())
                });
            (self.last_round, self.interval_share) = (
                Some((Instant::now(), view.clone())),
                rand::random_range(0.75..0.8),
            );
            self.error = self.run_round(view, is_stopping).err();
            self.publish();
        }
        if is_stopping {
            self.maintenance.wait_for_first_base();
        }
    }

    fn publish(&self) {
        publish_error(self.link, self.error.as_ref().or(self.maintenance.error()));
        let (head, mut shared) = (
            self.head.clone().unwrap_or_default(),
            self.link.shared.lock(),
        );
        shared.group = Some(self.folder.group);
        shared.info = ArchiveInfo {
            is_writer: self.segment.is_some(),
            last_index: head.next_index.saturating_sub(1),
            // Entries without a base cannot be restored.
            complete_ms: if head.base_ms > 0 {
                head.complete_ms
            } else {
                shared.info.complete_ms
            },
            base_ms: head.base_ms,
            gap_count: head.timeline.saturating_sub(1),
            last_gap_ms: if head.timeline > 1 {
                head.started_ms
            } else {
                0
            },
            ..shared.info.clone()
        };
    }

    fn run_round(&mut self, mut view: LogView, is_stopping: bool) -> Result<(), String> {
        let (mut segment, idle_time) = (self.segment.take(), std::mem::take(&mut self.idle_time));
        let stored = self.folder.read_head()?;
        if stored == self.head {
            self.idle_time = idle_time;
        } else {
            self.has_advanced |= self.head.is_some();
            (self.head, segment) = (stored, None);
        }
        let head = self.head.clone().unwrap_or_default();
        self.newest_timeline = self
            .newest_timeline
            .max(head.timeline)
            .max(self.maintenance.newest_timeline());
        segment.take_if(|_| head.timeline < self.newest_timeline);
        if self.idle_time < self.interval() * ARCHIVE_TAKEOVER_INTERVALS {
            if head.writer == view.node_id && head.writer_directory != self.link.directory_id {
                return Err(COPY_ERROR.into());
            }
            if head.writer != view.node_id && !view.is_leader {
                self.maintenance.stand_by();
                return Ok(());
            }
        }
        let past_head = match self.has_advanced || segment.is_some() {
            true => None,
            false => Inventory::list(&self.folder)?.last_record_past(&head),
        };
        if !is_stopping || !view.has_peers {
            view = self.link.call(Request::ConfirmedView)?;
        }
        if !self.is_for(&view) || segment.is_none() && !self.resume(&view, past_head)? {
            return Ok(());
        }
        self.append(segment, &view)?;
        if let Some(head) = self
            .head
            .as_ref()
            .filter(|_| view.confirmed_ms.is_some() && !is_stopping)
        {
            self.maintenance.start_if_due(self.link, &self.folder, head);
        }
        Ok(())
    }

    /// `past_head` is the last record of a segment whose writer did not get to write the head.
    fn continuity(&self, view: &LogView, past_head: Option<Record>) -> Result<Continuity, String> {
        let Some(head) = self
            .head
            .as_ref()
            .filter(|head| head.timeline == self.newest_timeline)
        else {
            return Ok(Continuity::NoHead);
        };
        if let Some(archived) = past_head
            && let index = archived.position.index
            && (index >= view.next_index
                || self
                    .link
                    .records(index..index + 1)?
                    .iter()
                    .any(|own| fingerprint(own) != fingerprint(&archived)))
        {
            return Ok(Continuity::Differs);
        }
        let is_same = match (head.next_index.checked_sub(1), view.last_purged) {
            _ if head.next_index > view.next_index || is_before_recovery(head, view) => false,
            (None, None) => true,
            (None, Some(_)) => return Ok(Continuity::Purged),
            (Some(last), Some(purged)) if purged.index == last => purged.term == head.last_term,
            // A forced recovery, perhaps from a restored directory.
            (_, Some(purged))
                if purged.index >= head.next_index
                    && group_of(head.last_term) == view.group
                    && epoch_of(view.term) != epoch_of(head.last_term) =>
            {
                false
            }
            (Some(last), _) => match self.link.records(last..last + 1)?.first() {
                Some(record) => {
                    record.position.term == head.last_term
                        && head
                            .last_fingerprint
                            .is_none_or(|last| last == fingerprint(record))
                }
                None => return Ok(Continuity::Purged),
            },
        };
        Ok(if is_same {
            Continuity::Continues
        } else {
            Continuity::Differs
        })
    }

    /// Returns whether this node may append to the head, after starting a timeline if necessary.
    fn resume(&mut self, view: &LogView, past_head: Option<Record>) -> Result<bool, String> {
        let continuity = self.continuity(view, past_head)?;
        let idle_intervals_min = match continuity {
            Continuity::Continues => return Ok(true),
            _ if view.confirmed_ms.is_none() => return Ok(false),
            _ if !view.is_leader => ARCHIVE_GAP_INTERVALS + ARCHIVE_TAKEOVER_INTERVALS,
            Continuity::Purged if view.has_peers => ARCHIVE_GAP_INTERVALS,
            // A copy of a data directory must not take the archive from the cluster that is still writing it.
            Continuity::Differs => ARCHIVE_TAKEOVER_INTERVALS,
            Continuity::NoHead | Continuity::Purged => 0,
        };
        match continuity {
            _ if self.idle_time >= self.interval() * idle_intervals_min => {
                self.start_timeline(continuity, view)
            }
            Continuity::Differs => Err(DIFFERS_REASON.into()),
            _ => Ok(false),
        }
    }

    /// Returns false if another node has written the head meanwhile.
    fn start_timeline(&mut self, continuity: Continuity, view: &LogView) -> Result<bool, String> {
        let listed = Inventory::list(&self.folder)?.newest_timeline();
        let timeline = listed.max(self.newest_timeline) + 1;
        if self.folder.read_head()? != self.head {
            return Ok(false);
        }
        let reason = match continuity {
            Continuity::Differs => DIFFERS_REASON,
            Continuity::Purged => PURGED_REASON,
            _ => "its head was missing, corrupt or outdated",
        };
        if let Some(head) = self.head.clone() {
            self.folder.write_head(&Head {
                gap_reason: reason.into(),
                ..head
            })?;
        }

        // An older checkpoint would give the new history times that belong to the previous one.
        let request = if continuity == Continuity::Differs {
            Request::NewBase
        } else {
            Request::ExistingBase
        };
        let base = self.link.base(request, view.group)?;
        let head = Head {
            timeline,
            next_index: base.next_index(),
            last_term: base.last_term(),
            started_ms: base.time_ms,
            epoch: Some(epoch_of(view.term)),
            writer: view.node_id,
            writer_directory: self.link.directory_id,
            slots: view.slots.clone(),
            ..Head::default()
        };
        self.folder.write_head(&head)?;
        if timeline > 1 {
            tracing::warn!(
                "the archive has a gap, and resumes at entry {}: {reason}",
                head.next_index
            );
        }
        self.maintenance
            .start(self.link, &self.folder, &head, Some(base));
        (self.head, self.newest_timeline) = (Some(head), timeline);
        Ok(true)
    }

    fn new_segment(&self) -> SegmentBuilder {
        SegmentBuilder::new(
            self.head.clone().expect("a head to append to"),
            self.link.settings.clone(),
        )
    }

    /// Stores the entries of `view`, of which `segment` may have the first.
    fn append(&mut self, segment: Option<SegmentBuilder>, view: &LogView) -> Result<(), String> {
        let started = Instant::now();
        self.segment = segment;
        loop {
            let segment = self.segment.take().unwrap_or_else(|| self.new_segment());
            let mut segment = self.extend(segment, view)?;
            segment.store(&self.folder)?;
            let head = &mut segment.head;
            let is_last = head.next_index >= view.next_index;
            if is_last {
                head.complete_ms = view.confirmed_ms.unwrap_or(head.complete_ms);
                head.slots.clone_from(&view.slots);
            }
            head.base_ms = self
                .maintenance
                .base_ms(head.timeline)
                .unwrap_or(head.base_ms);
            if self.head.as_ref() != Some(head) {
                // Another node may have started a timeline during a long upload.
                if started.elapsed() > self.interval()
                    && self
                        .folder
                        .read_head()?
                        .is_some_and(|stored| stored.timeline > head.timeline)
                {
                    return Ok(());
                }
                (head.writer, head.writer_directory) = (view.node_id, self.link.directory_id);
                self.folder.write_head(head)?;
                (self.head, self.idle_time) = (Some(head.clone()), Duration::ZERO);
                (self.error, self.has_advanced) = (None, true);
            }
            self.segment = Some(segment);
            if is_last {
                return Ok(());
            }
            self.publish();
        }
    }

    /// Adds the entries of `view` to `segment`, until it is full.
    fn extend(
        &self,
        mut segment: SegmentBuilder,
        view: &LogView,
    ) -> Result<SegmentBuilder, String> {
        if is_before_recovery(&segment.head, view) {
            return Err(DIFFERS_REASON.into());
        }
        let mut is_within_entry = false;
        while segment.head.next_index < view.next_index && (is_within_entry || !segment.is_full()) {
            let records = self
                .link
                .records(segment.head.next_index..view.next_index)?;
            is_within_entry = continues_in_next_record(records.last().ok_or(PURGED_REASON)?);
            for record in &records {
                // A group's log starts with entries of the group from which it was split.
                let is_stamped =
                    starts_payload(record) && group_of(record.position.term) == view.group;
                segment.push(
                    record,
                    is_stamped.then(|| entry::time_and_seed(&record.payload).0),
                );
            }
        }
        Ok(segment)
    }
}
