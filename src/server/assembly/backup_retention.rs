//! Applies `backup-keep` to a group's scheduled backups.
//!
//! The newest complete backup of a partitioned cluster is never removed, so a group prunes again once the others have
//! written their files. Of several files for the same slots in one period, which a group writes because others were due,
//! the last stays.

use crate::base::config::BackupPlan;
use crate::base::slot_set::SlotSet;
use crate::storage::backup_store::{Backups, backup_file_name};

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
}

impl Retention {
    /// `all_slots` is empty unless other groups take part in the backup.
    pub fn on_written(
        &mut self,
        backups: &mut Backups,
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
        });
        match self.prune_if_complete(backups, plan.keep)? {
            true => backups.prune(&slots, kept, &name),
            false => Ok(()),
        }
    }

    /// Returns whether the last backup is still incomplete, so that this must be called again.
    pub fn prune_if_complete(
        &mut self,
        backups: &mut Backups,
        keep: usize,
    ) -> Result<bool, String> {
        let Some(last) = self
            .last
            .as_mut()
            .filter(|last| keep > 0 && last.awaited.is_some())
        else {
            return Ok(false);
        };
        // A folder that a move has just created looks unshared, but the last complete backup is then still an older one.
        let spared = backups.spared_name(&last.slots);
        let mut others = last
            .awaited
            .iter()
            .flatten()
            .filter(|slots| **slots != last.slots);
        if spared.is_some_and(|spared| *spared < *last.name)
            || others.any(|slots| backups.awaits_file(slots, &last.name))
        {
            return Ok(true);
        }
        last.awaited = None;
        for name in std::mem::take(&mut last.replaced) {
            backups.remove_backup(&last.slots, &name)?;
        }
        backups.prune(&last.slots, keep, &last.name).map(|()| false)
    }
}
