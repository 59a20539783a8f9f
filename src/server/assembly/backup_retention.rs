//! Applies `backup-keep` to a group's scheduled backups.
//!
//! The newest complete backup of a partitioned cluster is never removed, so a group prunes again once the others have
//! written their files. Of several files for the same slots in one period, which a group writes because others were due,
//! the last stays.

use std::time::{Duration, Instant};

use crate::base::config::BackupPlan;
use crate::base::slot_set::SlotSet;
use crate::storage::backup_store::{Location, backup_file_name};

/// The bounds of the time between two looks at the other groups' files.
const RECHECK_DELAY_MIN: Duration = Duration::from_millis(100);
const RECHECK_DELAY_MAX: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(super) struct Retention {
    last: Option<WrittenBackup>,
}

struct WrittenBackup {
    name: String,
    period: u64,
    slots: SlotSet,
    /// The slots of each group's file; `None` once all are written and the older ones are pruned.
    awaited: Option<Vec<SlotSet>>,
    /// This node's earlier files of the period.
    replaced: Vec<String>,
    written_at: Instant,
}

impl Retention {
    /// `all_slots` is empty unless other groups take part in the backup.
    pub fn on_written(
        &mut self,
        root: &Location,
        plan: &BackupPlan,
        started_s: u64,
        slots: SlotSet,
        all_slots: Vec<SlotSet>,
    ) -> Result<(), String> {
        let (name, period) = (backup_file_name(started_s), started_s / plan.interval_s);
        let earlier = self
            .last
            .take()
            .filter(|last| (last.period, &last.slots) == (period, &slots));
        let mut replaced =
            earlier.map_or(Vec::new(), |last| [last.replaced, vec![last.name]].concat());
        replaced.retain(|earlier| *earlier < name);
        let kept = plan.keep + replaced.len();
        self.last = Some(WrittenBackup {
            name: name.clone(),
            period,
            slots: slots.clone(),
            awaited: Some(all_slots),
            replaced,
            written_at: Instant::now(),
        });
        match self.prune_if_complete(root, plan.keep)? {
            Some(_) => root.prune(&slots, kept, &name),
            None => Ok(()),
        }
    }

    /// Returns when to call this again, if the last backup is still incomplete.
    pub fn prune_if_complete(
        &mut self,
        root: &Location,
        keep: usize,
    ) -> Result<Option<Duration>, String> {
        let Some(last) = self
            .last
            .as_mut()
            .filter(|last| keep > 0 && last.awaited.is_some())
        else {
            return Ok(None);
        };
        // A folder that a move has just created looks unshared, but the last complete backup is then still an older one.
        let mut is_incomplete = root
            .spared_name(&last.slots)
            .is_some_and(|spared| spared < last.name);
        for slots in last
            .awaited
            .iter()
            .flatten()
            .filter(|slots| **slots != last.slots)
        {
            is_incomplete |= root.awaits_file(slots, &last.name)?;
        }
        if is_incomplete {
            return Ok(Some(
                (last.written_at.elapsed() / 2).clamp(RECHECK_DELAY_MIN, RECHECK_DELAY_MAX),
            ));
        }
        last.awaited = None;
        for name in std::mem::take(&mut last.replaced) {
            root.remove_backup(&last.slots, &name)?;
        }
        root.prune(&last.slots, keep, &last.name).map(|()| None)
    }
}
