//! Backups of a cluster whose slots are divided among several Raft groups: one file per group, in a subfolder named
//! after the group's slots.
//!
//! ```text
//! FOLDER/quorate-DATE.rdb                     all slots: from before the first split
//! FOLDER/slots-0-8191/quorate-DATE.rdb
//! FOLDER/slots-8192-16383/quorate-DATE.rdb
//! ```
//! A split or a move changes the folder names, so both groups make a backup immediately. Backups from before
//! the split are retained until both groups have enough newer ones.

use std::cmp::Reverse;
use std::path::{Path, PathBuf};

use crate::base::clock;
use crate::base::limits::BACKUP_CLOCK_SKEW_S_MAX;
use crate::base::slot_set::SlotSet;
use crate::data::rdb::{FileReader, Item};

use super::file::PARTIAL_SUFFIX;
use super::{Location, backup_file_name, is_backup_name};

/// The RDB auxiliary field that lists the slots of a group's snapshot. It is the first field, and is absent if the
/// snapshot has all slots.
pub const SLOTS_FIELD: &str = "quorate-slots";

/// The RDB auxiliary field that marks an export as incomplete. It appears once for each range of slots that was left
/// out.
pub const MISSING_SLOTS_FIELD: &str = "quorate-missing-slots";

/// The RDB auxiliary field that says which instant of the cluster a group's snapshot holds. Files with the same value
/// are consistent. It follows [`SLOTS_FIELD`]. It is absent below cluster version 4, and under `keyspace-scope group`,
/// where no transaction spans groups.
pub const CUT_FIELD: &str = "quorate-cut";

const FOLDER_PREFIX: &str = "slots-";

/// Parses slots in their `Display` form: `0-8191`, `7` for a single slot, or several of those between commas.
///
/// # Errors
/// The text is empty or invalid.
pub fn parse_slots(text: &[u8]) -> Result<SlotSet, String> {
    let slots = str::from_utf8(text)
        .ok()
        .and_then(|text| text.parse::<SlotSet>().ok());
    let slots = slots.filter(|slots| !slots.is_empty());
    slots.ok_or_else(|| format!("invalid slot range '{}'", text.escape_ascii()))
}

/// The slots that are in none of the sets.
///
/// # Errors
/// If two of the sets overlap, returns the slots that they share.
pub fn missing_slots<'s>(sets: impl IntoIterator<Item = &'s SlotSet>) -> Result<SlotSet, SlotSet> {
    sets.into_iter().try_fold(SlotSet::all(), |missing, slots| {
        match slots.is_subset(&missing) {
            true => Ok(missing.difference(slots)),
            false => Err(slots.difference(&missing)),
        }
    })
}

/// The value of a group's [`CUT_FIELD`], if its file has one.
pub fn read_cut_id(path: &Path) -> Option<Vec<u8>> {
    let mut reader = FileReader::new(super::open(path).ok()?).ok()?;
    while let Item::Aux(name, value) = reader.next_item().ok()? {
        if name == CUT_FIELD.as_bytes() {
            return Some(value.to_vec());
        }
    }
    None
}

/// A file in the backup folder of the group that owns, or used to own, `slots`.
struct BackupFile {
    name: String,
    slots: SlotSet,
}

impl BackupFile {
    /// A chronological sort key. Of two backups from the same second, the one with fewer slots counts as later, since
    /// it was made after a split.
    fn sort_key(&self) -> (&str, Reverse<usize>) {
        (&self.name, Reverse(self.slots.count()))
    }

    /// Whether each slot of this backup is in at least `count` later backups.
    fn is_superseded(&self, backups: &[BackupFile], count: usize) -> bool {
        let later = backups.iter();
        let later = later.filter(|backup| backup.sort_key() > self.sort_key());
        let later = Vec::from_iter(later.map(|backup| &backup.slots));
        self.slots.iter().all(|slot| {
            later
                .iter()
                .filter(|slots| slots.contains(slot))
                .take(count)
                .count()
                == count
        })
    }
}

/// The backups that a restore takes from a location.
pub struct RestorePlan {
    /// The backup files, each with the slots to restore from it, in slot order.
    pub files: Vec<(PathBuf, SlotSet)>,
    /// Backups skipped because they are dated in the future.
    pub future_dated: Vec<PathBuf>,
}

impl Location {
    /// The backup location of the group with these slots.
    pub fn for_group(&self, slots: &SlotSet) -> Location {
        match slots.is_all() {
            true => self.clone(),
            false => self.subfolder(&format!("{FOLDER_PREFIX}{slots}")),
        }
    }

    /// Waits for the next second if another folder has a backup of some of `slots` from this one. Names then tell which
    /// backup is from after a move.
    pub fn await_later_second(&self, slots: &SlotSet) {
        let now_ms = clock::now_ms();
        let name = backup_file_name(now_ms / 1000);
        // Ignore listing errors: a bucket policy may allow writing but not listing.
        let files = self.list_files_for_slots(slots).unwrap_or_default();
        if files
            .iter()
            .any(|file| file.name == name && file.slots != *slots)
        {
            std::thread::sleep(std::time::Duration::from_millis(1000 - now_ms % 1000));
        }
    }

    /// Whether some of `slots` have a backup in another folder that is from after `started_s` and not from the future.
    /// They have then moved away and back since.
    pub fn has_newer_backup_elsewhere(&self, slots: &SlotSet, started_s: u64) -> bool {
        let [since, now] = [started_s, clock::now_ms() / 1000].map(backup_file_name);
        let files = self.list_files_for_slots(slots).unwrap_or_default();
        let is_newer = |name: &String| name.len() == since.len() && *name > since && *name <= now;
        files
            .iter()
            .any(|file| file.slots != *slots && is_newer(&file.name))
    }

    /// Lists the files of all current and former groups whose slots overlap `wanted`.
    fn list_files_for_slots(&self, wanted: &SlotSet) -> Result<Vec<BackupFile>, String> {
        let top: Vec<String> = self.list()?.into_keys().collect();
        let parse = |name: &String| parse_slots(name.strip_prefix(FOLDER_PREFIX)?.as_bytes()).ok();
        let mut files = Vec::new();
        for slots in top.iter().filter_map(parse) {
            if slots.overlaps(wanted) && !slots.is_all() {
                let names = self.for_group(&slots).list()?.into_keys();
                files.extend(names.map(|name| BackupFile {
                    name,
                    slots: slots.clone(),
                }));
            }
        }
        files.extend(top.into_iter().map(|name| BackupFile {
            name,
            slots: SlotSet::all(),
        }));
        Ok(files)
    }

    /// Selects the newest backups for a restore. Backups dated after `now_s` by more than the allowed clock skew are
    /// skipped, unless no other backup has their slots.
    ///
    /// Each of the `wanted` slots comes from the newest backup that holds it. Without `wanted`, only entire files are
    /// used: a file that shares slots with a newer one predates a split, and is skipped. In both cases the result may
    /// not cover all slots.
    ///
    /// # Errors
    /// The location cannot be listed.
    pub fn plan_restore(
        &self,
        wanted: Option<&SlotSet>,
        now_s: u64,
    ) -> Result<RestorePlan, String> {
        let mut missing = wanted.cloned().unwrap_or_default();
        let mut all = self.list_files_for_slots(&missing)?;
        all.retain(|backup| is_backup_name(&backup.name));
        let latest = backup_file_name(now_s + BACKUP_CLOCK_SKEW_S_MAX);
        all.sort_by(|backup, other| other.sort_key().cmp(&backup.sort_key()));
        all.sort_by_key(|backup| backup.name > latest);
        let (mut files, mut future_dated) = (Vec::new(), Vec::new());
        for BackupFile { name, slots } in all {
            let (new, path) = (
                slots.intersection(&missing),
                self.for_group(&slots).path(&name),
            );
            if !new.is_empty() && (wanted.is_some() || new == slots) {
                files.extend(match wanted {
                    Some(_) => {
                        Vec::from_iter(new.ranges().map(|range| (path.clone(), range.into())))
                    }
                    None => vec![(path, slots)],
                });
                missing = missing.difference(&new);
            } else if name > latest {
                future_dated.push(path);
            }
        }
        files.sort_by_key(|(_, slots)| slots.first());
        Ok(RestorePlan {
            files,
            future_dated,
        })
    }

    /// The files of the newest backup that has all slots under one name and is not dated in the future, in slot order.
    /// `None` also if they lack a [`CUT_FIELD`], and so may be mixed with others.
    ///
    /// # Errors
    /// The location cannot be listed.
    pub fn newest_complete_backup(
        &self,
        now_s: u64,
    ) -> Result<Option<Vec<(PathBuf, SlotSet)>>, String> {
        let (mut all, latest) = (
            self.list_files_for_slots(&SlotSet::all())?,
            backup_file_name(now_s + BACKUP_CLOCK_SKEW_S_MAX),
        );
        all.retain(|backup| is_backup_name(&backup.name) && backup.name <= latest);
        all.sort_by_key(|backup| (backup.name.clone(), backup.slots.first()));
        let is_complete = |files: &&[BackupFile]| {
            missing_slots(files.iter().map(|file| &file.slots)) == Ok(SlotSet::empty())
        };
        let locate = |file: &BackupFile| {
            (
                self.for_group(&file.slots).path(&file.name),
                file.slots.clone(),
            )
        };
        let newest = all
            .chunk_by(|one, other| one.name == other.name)
            .rfind(is_complete);
        let files = newest.map(|files| Vec::from_iter(files.iter().map(locate)));
        Ok(files.filter(|files| files.iter().all(|(path, _)| read_cut_id(path).is_some())))
    }

    /// The name of the backup that retention must spare, because newer ones lack a group.
    pub fn spared_name(&self, slots: &SlotSet) -> Option<String> {
        if slots.is_all() {
            return None;
        }
        // A bucket policy may forbid reading.
        let files = self.newest_complete_backup(clock::now_ms() / 1000).ok()??;
        Some(files.first()?.0.file_name()?.to_str()?.into())
    }

    /// Whether the group of `slots` writes to this location, but has yet to finish its file `name`.
    ///
    /// # Errors
    /// The location cannot be listed.
    pub fn awaits_file(&self, slots: &SlotSet, name: &str) -> Result<bool, String> {
        let files = self.for_group(slots).list()?;
        Ok(!files.is_empty() && !files.contains_key(name))
    }

    /// Removes a group's file, unless it is part of the newest complete backup.
    ///
    /// # Errors
    /// The file exists, and cannot be removed.
    pub fn remove_backup(&self, slots: &SlotSet, name: &str) -> Result<(), String> {
        match self.spared_name(slots).as_deref() == Some(name) {
            true => Ok(()),
            false => self.for_group(slots).remove(name),
        }
    }

    /// Applies retention after the group that owns `slots` has written the backup `created`. That group keeps its
    /// newest `count` backups. An older backup of a former group with overlapping slots is removed once each slot in it
    /// is covered by `count` later backups. Other groups' backups are kept, and so is the newest complete one.
    ///
    /// # Errors
    /// The location cannot be listed, or a backup cannot be removed.
    pub fn prune(&self, slots: &SlotSet, count: usize, created: &str) -> Result<(), String> {
        let spared = self.spared_name(slots);
        self.for_group(slots)
            .retain_newest(count, created, spared.as_deref())?;
        let mut former = self.list_files_for_slots(slots)?;
        former.retain(|backup| {
            let name = backup
                .name
                .strip_suffix(PARTIAL_SUFFIX)
                .unwrap_or(&backup.name);
            backup.slots != *slots
                && is_backup_name(name)
                && name <= created
                && Some(name) != spared.as_deref()
        });
        let Some(affected) = former
            .iter()
            .map(|backup| backup.slots.clone())
            .reduce(|all, slots| all.union(&slots))
        else {
            return Ok(());
        };
        let (mut backups, latest) = (
            self.list_files_for_slots(&affected)?,
            backup_file_name(clock::now_ms() / 1000),
        );
        backups.retain(|backup| is_backup_name(&backup.name) && backup.name <= latest);
        former.retain(|backup| backup.is_superseded(&backups, count));
        for BackupFile { name, slots } in former {
            let location = self.for_group(&slots);
            location.remove(&name)?;
            if let Location::Folder(folder) = location
                && !slots.is_all()
            {
                // Fails unless the folder is now empty.
                let _ = std::fs::remove_dir(folder);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slot_range(text: &str) -> SlotSet {
        parse_slots(text.as_bytes()).unwrap()
    }

    #[test]
    fn missing_slots_reports_gaps_and_overlaps() {
        let missing = |texts: [&str; 2]| missing_slots(&texts.map(slot_range));
        assert_eq!(missing(["8-16383", "0-7"]), Ok(SlotSet::empty()));
        let gaps = slot_range("0,8,16383");
        assert_eq!(missing(["1-7", "9-16382"]), Ok(gaps));
        assert_eq!(missing(["0-16383", "5-9"]), Err(slot_range("5-9")));
        for text in ["", "5-4", "0-16384", "0-65535", "1-2-3"] {
            parse_slots(text.as_bytes()).unwrap_err();
        }
    }

    fn create_empty_backup(location: &Location, slots: &str, started_s: u64) -> PathBuf {
        let path = location
            .for_group(&slot_range(slots))
            .path(&backup_file_name(started_s));
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, "").unwrap();
        path
    }

    #[test]
    fn restore_skips_a_pre_split_backup_if_a_newer_one_overlaps() {
        let folder = tempfile::tempdir().unwrap();
        let location = Location::Folder(folder.path().into());
        let add = |slots, started_s| create_empty_backup(&location, slots, started_s);
        let newest = || {
            let parts = location.plan_restore(None, 30).unwrap().files;
            Vec::from_iter(parts.into_iter().map(|(path, _)| path))
        };
        let future = vec![add("0-99", 1_000_000)];
        assert_eq!(newest(), future);
        let whole = vec![add("0-16383", 10)];
        assert_eq!(newest(), whole);
        let mut groups = vec![future[0].clone(), add("100-16383", 10)];
        assert_eq!(newest(), groups);
        groups[0] = add("0-99", 20);
        assert_eq!(newest(), groups);
        // A newer backup of all slots, as made after the cluster was restored as a single group, supersedes both.
        let whole = vec![add("0-16383", 30)];
        assert_eq!(newest(), whole);
        assert_eq!(
            location.plan_restore(None, 30).unwrap().future_dated,
            future
        );
    }

    #[test]
    fn restore_takes_each_requested_slot_from_its_newest_backup() {
        let folder = tempfile::tempdir().unwrap();
        let location = Location::Folder(folder.path().into());
        let files = [
            ("0-16383", 10),
            ("0-99", 20),
            ("200-299", 20),
            ("100-199", 9999),
        ];
        let [whole, _, middle, future] =
            files.map(|(slots, at_s)| create_empty_backup(&location, slots, at_s));
        let newest = location
            .plan_restore(Some(&slot_range("100-399")), 30)
            .unwrap();
        let parts = [
            (&whole, "100-199"),
            (&middle, "200-299"),
            (&whole, "300-399"),
        ];
        assert_eq!(
            newest.files,
            parts.map(|(path, slots)| (path.clone(), slot_range(slots)))
        );
        assert_eq!(newest.future_dated, [future]);
    }

    #[test]
    fn a_backup_from_before_a_split_is_pruned_once_all_its_slots_have_enough_newer_ones() {
        let folder = tempfile::tempdir().unwrap();
        let location = Location::Folder(folder.path().into());
        let old = [("0-16383", 1), ("0-16383", 2), ("100-16383", 3)];
        let old = old.map(|(slots, started_s)| create_empty_backup(&location, slots, started_s));
        let future = create_empty_backup(&location, "200-16383", 99_000_000_000);
        for (slots, started_s, expected) in [
            ("0-99", 4, [false, true, true]),
            ("0-99", 5, [false, true, true]),
            ("100-199", 6, [false, true, true]),
            ("100-199", 7, [false, true, true]),
            ("200-16383", 8, [false, false, true]),
            ("200-16383", 9, [false, false, false]),
        ] {
            create_empty_backup(&location, slots, started_s);
            location
                .prune(&slot_range(slots), 2, &backup_file_name(started_s))
                .unwrap();
            assert_eq!(
                old.each_ref().map(|path| path.exists()),
                expected,
                "{started_s}"
            );
        }
        assert!(future.exists() && !old[2].parent().unwrap().exists());
        // Pruning one group does not affect another.
        location
            .prune(&slot_range("0-99"), 1, &backup_file_name(5))
            .unwrap();
        let count = |slots| {
            location
                .for_group(&slot_range(slots))
                .list_backups()
                .unwrap()
                .len()
        };
        assert_eq!(["0-99", "100-199"].map(count), [1, 2]);
    }
}
