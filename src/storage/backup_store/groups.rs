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

use crate::base::clock;
use crate::base::slot_set::SlotSet;

use super::{Location, backup_file_name};

/// The RDB auxiliary field that lists the slots of a group's snapshot. It is the first field, and is absent if the
/// snapshot has all slots.
pub const SLOTS_FIELD: &str = "quorate-slots";

/// The RDB auxiliary field that marks an export as incomplete. It appears once for each range of slots that was left
/// out.
pub const MISSING_SLOTS_FIELD: &str = "quorate-missing-slots";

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

/// An item in the backup folder of the group that owns, or used to own, `slots`.
pub(super) struct ListedFile {
    pub name: String,
    pub slots: SlotSet,
    pub bytes: u64,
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
        let files = self.list_files_of_all_groups().unwrap_or_default();
        if files
            .iter()
            .any(|file| file.name == name && file.slots != *slots && file.slots.overlaps(slots))
        {
            std::thread::sleep(std::time::Duration::from_millis(1000 - now_ms % 1000));
        }
    }

    /// Lists the folders of all current and former groups.
    pub(super) fn list_files_of_all_groups(&self) -> Result<Vec<ListedFile>, String> {
        let top = self.list()?;
        let parse = |name: &String| parse_slots(name.strip_prefix(FOLDER_PREFIX)?.as_bytes()).ok();
        let mut folders = Vec::new();
        for slots in top.keys().filter_map(parse).filter(|slots| !slots.is_all()) {
            folders.push((self.for_group(&slots).list()?, slots));
        }
        folders.push((top, SlotSet::all()));
        let files = folders.into_iter().flat_map(|(listing, slots)| {
            listing.into_iter().map(move |(name, bytes)| ListedFile {
                name,
                slots: slots.clone(),
                bytes,
            })
        });
        Ok(files.collect())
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
}
