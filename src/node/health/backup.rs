//! The state of a group's scheduled backups, and whether those of all groups add up to one that a restore would take.

use super::groups::GroupStatus;
use super::problem::{Kind, Problem};
use super::survey::NodeInfo;

/// How long after one group's file those of the others may be missing, although none is being written. A follower takes
/// over within that time.
const INCOMPLETE_S_MAX: u64 = 3600;

/// A group's file that a restore would take from one node's `backup-dir`.
#[derive(Clone, Copy)]
pub struct StoredFile {
    /// When it was made, in Unix seconds.
    pub time_s: u64,
    pub age_s: Option<u64>,
    pub bytes: Option<u64>,
    /// The id of its instant, or 0. `None` from an earlier release, whose file may match any other.
    cut: Option<u64>,
    /// The other groups' files are in the same location.
    is_complete: bool,
}

#[derive(Clone)]
pub struct Backup {
    /// The newest that a restore would take.
    pub last: Option<StoredFile>,
    pub is_failing: bool,
    is_running: bool,
    /// One for each node that has any, since their locations may differ.
    files: Vec<StoredFile>,
    objection: Option<String>,
}

impl StoredFile {
    fn from_node(node: &NodeInfo) -> Option<StoredFile> {
        let time_s = node
            .number("backup_last_time")
            .filter(|time_s| *time_s > 0)?;
        // Use that node's clock, which also dated the backup.
        let now_s = node.number("server_time_usec").map(|us| us / 1_000_000);
        Some(StoredFile {
            time_s,
            age_s: now_s.map(|now_s| now_s.saturating_sub(time_s)),
            bytes: node.number("backup_last_bytes"),
            cut: node.number("backup_last_cut"),
            is_complete: node.is_set("backup_last_complete"),
        })
    }
}

impl Backup {
    /// `None` if no node has `backup-dir`.
    pub(super) fn from_nodes(nodes: &[&NodeInfo]) -> Option<Backup> {
        nodes
            .iter()
            .find_map(|node| node.field("backup_last_time"))?;
        let mut files = Vec::from_iter(nodes.iter().filter_map(|node| StoredFile::from_node(node)));
        files.sort_by_key(|file| file.time_s);
        Some(Backup {
            last: files.last().copied(),
            is_failing: nodes
                .iter()
                .any(|node| node.text("backup_last_status") == "err"),
            is_running: nodes.iter().any(|node| node.is_set("backup_in_progress")),
            files,
            objection: nodes
                .iter()
                .find_map(|node| node.non_empty("backup_restore_trouble")),
        })
    }

    pub(super) fn problem(&self) -> Option<Problem> {
        Some(Problem::new(Kind::BACKUP_UNCLEAR, self.objection.as_ref()?))
    }

    /// Whether there are files, but a restore would take none of them.
    pub fn is_unusable(&self) -> bool {
        self.last.is_none() && (!self.files.is_empty() || self.objection.is_some())
    }
}

/// Keeps as each group's last backup only one for which all other groups have a file, in any location. Returns the
/// problems that span groups.
pub(super) fn match_groups(groups: &mut [GroupStatus]) -> Vec<Problem> {
    let with_slots = || groups.iter().filter(|group| !group.slots.is_empty());
    let cuts_of = |group: &GroupStatus| {
        let files = group.report.backup.iter().flat_map(|backup| &backup.files);
        Vec::from_iter(files.map(|file| file.cut))
    };
    let cuts = Vec::from_iter(with_slots().map(cuts_of));
    let is_used = with_slots().any(|group| group.report.backup.is_some());
    let lacking = with_slots()
        .filter(|group| is_used && group.report.backup.is_none() && group.report.claim.is_some());
    let mut problems = Vec::from_iter(lacking.map(|group| {
        Problem::new(Kind::BACKUP_MISSING, "no node that answered has backup-dir")
            .in_group(group.id)
    }));
    let mut backups = Vec::from_iter(
        groups
            .iter_mut()
            .filter_map(|group| group.report.backup.as_mut()),
    );
    for backup in &mut backups {
        let is_usable = |file: &&StoredFile| {
            let may_match =
                |cut: &Option<u64>| cut.zip(file.cut).is_none_or(|(one, other)| one == other);
            file.is_complete || cuts.iter().all(|cuts| cuts.iter().any(may_match))
        };
        backup.last = backup.files.iter().rfind(is_usable).copied();
    }
    let files = backups.iter().flat_map(|backup| &backup.files);
    if problems.is_empty()
        && backups
            .iter()
            .all(|backup| backup.last.is_none() && !backup.is_running)
        && files.filter_map(|file| file.age_s).min() > Some(INCOMPLETE_S_MAX)
    {
        problems.push(Problem::new(
            Kind::BACKUP_INCOMPLETE,
            "no backup holds all groups at one instant",
        ));
    }
    problems
}
