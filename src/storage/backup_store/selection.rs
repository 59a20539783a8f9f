//! Chooses the backups that a restore takes. `quorate restore`, `quorate verify` and a node's status all ask here.
//!
//! Dates order the backups, because only they span groups. Log positions check that order, and overrule a date that lies
//! in the future.

use std::cmp::Ordering;
use std::fmt;

use crate::base::slot_set::SlotSet;

use super::groups::missing_slots;
use super::inventory::{BackupFile, Backups};

/// Which files a restore may combine.
#[derive(Debug, Clone, Copy)]
pub enum Coverage<'s> {
    /// Entire files. If they record an instant, those of the newest complete backup.
    OneInstant,
    /// Entire files, each the newest of its slots.
    NewestFiles,
    /// Each of these slots from the newest file that holds it.
    Slots(&'s SlotSet),
}

/// Why a file is not restored, although its date is later than that of one that is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Skip {
    LacksGroup,
    /// It is dated in the future, but from no later log position than other backups.
    Superseded,
    /// It is dated in the future, and no log position orders it. It may hold the newest data.
    Unordered,
}

/// The backups that a restore takes. They may lack some slots.
pub struct RestorePlan<'b> {
    /// Each with the slots to restore from it, in slot order.
    pub files: Vec<(&'b BackupFile, SlotSet)>,
    pub skipped: Vec<(&'b BackupFile, Skip)>,
}

/// The newest backup by date is not the newest by log position.
#[derive(Debug)]
pub struct OrderConflict<'b> {
    by_date: &'b BackupFile,
    by_position: &'b BackupFile,
}

impl fmt::Display for OrderConflict<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} has the latest date, but {} is from a later log position, as after a wrong clock, a backup of a node \
             that lagged, or a data directory that was rolled back",
            self.by_date.path.display(),
            self.by_position.path.display()
        )
    }
}

impl RestorePlan<'_> {
    /// Whether the files hold all slots, and are not from different instants.
    pub fn is_complete(&self) -> bool {
        let cut_of = |(file, _): &(&BackupFile, SlotSet)| file.cut();
        let mut cuts = self.files.iter().map(cut_of);
        missing_slots(self.files.iter().map(|(_, slots)| slots)) == Ok(SlotSet::empty())
            && cuts
                .next()
                .is_some_and(|first| cuts.all(|cut| cut == first))
    }
}

impl Backups {
    /// Selects the newest backups.
    ///
    /// # Errors
    /// Dates and log positions disagree on which is the newest.
    pub fn plan_restore(
        &self,
        coverage: Coverage<'_>,
        now_s: u64,
    ) -> Result<RestorePlan<'_>, OrderConflict<'_>> {
        let wanted = match coverage {
            Coverage::Slots(slots) => slots.clone(),
            Coverage::OneInstant | Coverage::NewestFiles => SlotSet::all(),
        };
        let (ordered, mut skipped) = self.order(now_s);
        let unordered = skipped.iter().filter(|(_, why)| *why == Skip::Unordered);
        let (mut files, mut missing) = (Vec::new(), wanted.clone());
        for file in (ordered.iter().rev().copied()).chain(unordered.rev().map(|(file, _)| *file)) {
            let new = file.slots.intersection(&missing);
            match coverage {
                Coverage::Slots(_) => files.extend(new.ranges().map(|range| (file, range.into()))),
                _ if new == file.slots => files.push((file, new.clone())),
                // It shares slots with a newer file, so it is from before a split or a move.
                _ => continue,
            }
            missing = missing.difference(&new);
        }
        files.sort_by_key(|(_, slots)| slots.first());
        for (file, _) in &files {
            check_order(file, &ordered)?;
        }
        skipped.retain(|(file, _)| {
            file.slots.overlaps(&wanted) && files.iter().all(|(taken, _)| taken != file)
        });
        if matches!(coverage, Coverage::OneInstant)
            && files.iter().any(|(file, _)| file.cut().is_some())
            && let Some(complete) = newest_complete(&ordered)
        {
            let partial = files.iter().filter(|(file, _)| !complete.contains(file));
            skipped.extend(partial.map(|(file, _)| (*file, Skip::LacksGroup)));
            files = Vec::from_iter(complete.iter().map(|file| (*file, file.slots.clone())));
        }
        Ok(RestorePlan { files, skipped })
    }

    /// The name of the newest backup that holds all groups at one instant.
    pub(super) fn newest_complete_name(&self, now_s: u64) -> Option<&str> {
        let past = self
            .files
            .iter()
            .filter(|file| !file.is_future_dated(now_s));
        Some(&newest_complete(&Vec::from_iter(past))?.first()?.name)
    }

    /// The files that their dates can order, oldest first, and the others.
    fn order(&self, now_s: u64) -> (Vec<&BackupFile>, Vec<(&BackupFile, Skip)>) {
        let future_start = self
            .files
            .partition_point(|file| !file.is_future_dated(now_s));
        let (past, future) = self.files.split_at(future_start);
        let (mut ordered, mut skipped) = (Vec::from_iter(past), Vec::new());
        // The files of one backup are kept or skipped together.
        for backup in future.chunk_by(|one, next| one.name == next.name) {
            let is_reached = |file: &BackupFile, by: fn(Ordering) -> bool| {
                past.iter()
                    .any(|other| other.compare_position(file).is_some_and(by))
            };
            // Otherwise it records no position, or its slots have been another group's since its own last backup.
            let follows_past = |file: &BackupFile| {
                let newest = past.iter().rfind(|other| other.slots.overlaps(&file.slots));
                newest.map_or(file.origin().is_some(), |newest| {
                    newest.compare_position(file).is_some()
                })
            };
            if backup.iter().any(|file| is_reached(file, Ordering::is_gt))
                || backup.iter().all(|file| is_reached(file, Ordering::is_eq))
            {
                skipped.extend(backup.iter().map(|file| (file, Skip::Superseded)));
            } else if backup.iter().all(follows_past) {
                ordered.extend(backup);
            } else {
                skipped.extend(backup.iter().map(|file| (file, Skip::Unordered)));
            }
        }
        (ordered, skipped)
    }
}

fn check_order<'b>(
    chosen: &'b BackupFile,
    all: &[&'b BackupFile],
) -> Result<(), OrderConflict<'b>> {
    let ahead = all.iter().filter(|file| {
        file.date_key() < chosen.date_key()
            && file.compare_position(chosen) == Some(Ordering::Greater)
    });
    match ahead.max_by_key(|file| file.origin().map(|origin| origin.position())) {
        None => Ok(()),
        Some(by_position) => Err(OrderConflict {
            by_date: chosen,
            by_position,
        }),
    }
}

/// The files of the newest backup that has all slots under one name, in slot order. `None` also if they record no
/// instant, and so may be mixed with others. `files` is sorted by date.
fn newest_complete<'b>(files: &[&'b BackupFile]) -> Option<Vec<&'b BackupFile>> {
    let mut backups = files.chunk_by(|one, next| one.name == next.name);
    let mut newest = backups
        .rfind(|files| missing_slots(files.iter().map(|file| &file.slots)) == Ok(SlotSet::empty()))?
        .to_vec();
    newest.sort_by_key(|file| file.slots.first());
    newest
        .iter()
        .all(|file| file.cut().is_some())
        .then_some(newest)
}
