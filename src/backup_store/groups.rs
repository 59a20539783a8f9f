//! Backups of a partitioned cluster: a file for each group, in a subfolder named after its slots.
//!
//! ```text
//! FOLDER/quorate-DATE.rdb                     all slots: from before the first split
//! FOLDER/slots-0-8191/quorate-DATE.rdb
//! FOLDER/slots-8192-16383/quorate-DATE.rdb
//! ```
//! A split changes the names, so both sides make a backup at once, and neither prunes those from before it.

use std::cmp::Reverse;
use std::path::PathBuf;

use crate::limits::BACKUP_CLOCK_SKEW_S_MAX;
use crate::slot::SlotRange;

use super::{Location, name};

/// The auxiliary field with the slots of a group's snapshot. It is the first; a snapshot of all slots has none.
pub const SLOTS_FIELD: &str = "quorate-slots";

const FOLDER_PREFIX: &str = "slots-";

/// The inverse of a [`SlotRange`]'s `Display`.
///
/// # Errors
/// It is no range of slots.
pub fn parse_slots(text: &[u8]) -> Result<SlotRange, String> {
    let parse = || {
        let text = str::from_utf8(text).ok()?;
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        let (start, last): (u16, u16) = (first.parse().ok()?, last.parse().ok()?);
        (start <= last && last < SlotRange::ALL.end).then(|| SlotRange {
            start,
            end: last + 1,
        })
    };
    parse().ok_or_else(|| format!("invalid slot range '{}'", text.escape_ascii()))
}

/// The slots that are in none of the ranges.
///
/// # Errors
/// Some slots that are in two of them.
pub fn missing_slots(ranges: &[SlotRange]) -> Result<Vec<SlotRange>, SlotRange> {
    let mut ranges = ranges.to_vec();
    ranges.sort_by_key(|range| range.start);
    let (mut missing, mut start) = (Vec::new(), 0);
    for range in ranges {
        if range.start < start {
            let end = start.min(range.end);
            return Err(SlotRange { end, ..range });
        }
        let end = range.start;
        missing.push(SlotRange { start, end });
        start = range.end;
    }
    let end = SlotRange::ALL.end;
    missing.push(SlotRange { start, end });
    missing.retain(|range| range.count() > 0);
    Ok(missing)
}

/// The backups that a restore takes from a location.
pub struct Newest {
    /// One for each group, in slot order.
    pub paths: Vec<PathBuf>,
    /// Those that were skipped because they are dated in the future.
    pub future: Vec<PathBuf>,
}

impl Location {
    /// Where the backups of the group with these slots are.
    pub fn of_group(&self, slots: SlotRange) -> Location {
        let name = format!("{FOLDER_PREFIX}{slots}");
        match self {
            Location::Folder(folder) if slots == SlotRange::ALL => Location::Folder(folder.clone()),
            Location::Folder(folder) => Location::Folder(folder.join(name)),
            Location::Bucket(bucket, folder) if slots == SlotRange::ALL => {
                Location::Bucket(bucket.clone(), folder.clone())
            }
            Location::Bucket(bucket, folder) => {
                Location::Bucket(bucket.clone(), format!("{folder}/{name}"))
            }
        }
    }

    /// The newest backup of each group. One that shares slots with a newer one is from before a split, and is left
    /// out, so slots may be missing. Those dated after `now_s` are skipped, unless their slots have no other.
    ///
    /// # Errors
    /// The location cannot be listed.
    pub fn newest_of_each_group(&self, now_s: u64) -> Result<Newest, String> {
        let names = self.list()?.into_keys();
        let groups =
            names.filter_map(|name| parse_slots(name.strip_prefix(FOLDER_PREFIX)?.as_bytes()).ok());
        let mut all = Vec::new();
        for slots in groups.chain([SlotRange::ALL]) {
            let names = self.of_group(slots).backups()?;
            all.extend(names.into_iter().map(|name| (name, slots)));
        }
        let latest = name(now_s + BACKUP_CLOCK_SKEW_S_MAX);
        // Within one second, the smaller range is the later one.
        all.sort_by_key(|(name, slots)| (*name > latest, Reverse(name.clone()), slots.count()));
        let (mut chosen, mut future): (Vec<(String, SlotRange)>, _) = (Vec::new(), Vec::new());
        for (name, slots) in all {
            if !chosen.iter().any(|(_, newer)| newer.overlaps(slots)) {
                chosen.push((name, slots));
            } else if name > latest {
                future.push((name, slots));
            }
        }
        chosen.sort_by_key(|(_, slots)| slots.start);
        let path = |(name, slots): &(String, SlotRange)| self.of_group(*slots).path(name);
        Ok(Newest {
            paths: chosen.iter().map(path).collect(),
            future: future.iter().map(path).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(text: &str) -> SlotRange {
        parse_slots(text.as_bytes()).unwrap()
    }

    #[test]
    fn gaps_and_overlaps_are_found() {
        let missing = |texts: [&str; 2]| missing_slots(&texts.map(range));
        assert_eq!(missing(["8-16383", "0-7"]), Ok(Vec::new()));
        let gaps = ["0", "8", "16383"].map(range);
        assert_eq!(missing(["1-7", "9-16382"]), Ok(gaps.into()));
        assert_eq!(missing(["0-16383", "5-9"]), Err(range("5-9")));
        for text in ["", "5-4", "0-16384", "0-65535", "1-2-3"] {
            parse_slots(text.as_bytes()).unwrap_err();
        }
    }

    #[test]
    fn a_backup_from_before_a_split_yields_to_a_newer_one() {
        let folder = tempfile::tempdir().unwrap();
        let location = Location::Folder(folder.path().into());
        let add = |slots: &str, begun_s| {
            let path = location.of_group(range(slots)).path(&name(begun_s));
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(&path, "").unwrap();
            path
        };
        let newest = || location.newest_of_each_group(30).unwrap().paths;
        let future = vec![add("0-99", 1_000_000)];
        assert_eq!(newest(), future);
        let whole = vec![add("0-16383", 10)];
        assert_eq!(newest(), whole);
        let mut groups = vec![future[0].clone(), add("100-16383", 10)];
        assert_eq!(newest(), groups);
        groups[0] = add("0-99", 20);
        assert_eq!(newest(), groups);
        // The cluster was restored as one group.
        let whole = vec![add("0-16383", 30)];
        assert_eq!(newest(), whole);
        assert_eq!(location.newest_of_each_group(30).unwrap().future, future);
    }
}
