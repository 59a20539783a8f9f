//! Moves cuts back until each includes the [causes](crate::catalog::GroupPosition) of all others. No clock takes part.
//!
//! A group's catalog has its latest causes, so only the replay shows whether a cut must move. It rarely must, since
//! `transactions.rs` has already allowed for a few seconds of skew.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::catalog::GroupPosition;
use crate::command::cross_group::causes_of;
use crate::command::mutation;

use super::cut::{Cut, RestorePlan};
use super::entries::EntryReader;

/// What the replay of a group has found at its cut.
pub struct ReplayedCut {
    pub generation: u32,
    pub causes: Vec<GroupPosition>,
}

/// For each group, the first entry with commands that the restore leaves out.
struct Ends(BTreeMap<u16, GroupPosition>);

impl Ends {
    /// A group without an end is retired, or left out of a partial restore.
    fn excludes(&self, cause: &GroupPosition) -> bool {
        self.0.get(&cause.group).is_some_and(|end| cause >= end)
    }

    fn set(&mut self, group: u16, generation: u32, index: u64) {
        let end = GroupPosition {
            group,
            generation,
            index,
        };
        self.0.insert(group, end);
    }
}

/// Returns whether it has moved a cut. `replayed` is by group.
///
/// # Errors
/// A cut would have to move before the start of its range.
pub fn exclude_effects(
    plan: &mut RestorePlan,
    replayed: &BTreeMap<u16, ReplayedCut>,
) -> Result<bool, String> {
    if replayed.values().all(|one| one.causes.is_empty()) {
        return Ok(false);
    }
    let mut ends = Ends(BTreeMap::new());
    for group in &plan.later_groups {
        ends.set(*group, 0, 0);
    }
    for cut in &plan.cuts {
        ends.set(
            cut.group(),
            replayed[&cut.group()].generation,
            cut.next_entry_index()?,
        );
    }
    let mut has_moved = vec![false; plan.cuts.len()];
    loop {
        let mut is_settled = true;
        for (cut, has_moved) in plan.cuts.iter_mut().zip(&mut has_moved) {
            let ReplayedCut { generation, causes } = &replayed[&cut.group()];
            let Some(cause) = causes.iter().find(|cause| ends.excludes(cause)) else {
                continue;
            };
            // After a move, `causes` may be outdated. The next replay checks the base.
            match find_effect(cut, &ends, !*has_moved)? {
                Some(index) => {
                    (cut.index, *has_moved, is_settled) = (index, true, false);
                    ends.set(cut.group(), *generation, index);
                }
                None if *has_moved => {}
                None => {
                    return Err(format!(
                        "the archive of group {} starts after a transaction or move that group {} has logged later than \
                         that, by its own clock: choose a later time",
                        cut.group(),
                        cause.group
                    ));
                }
            }
        }
        if is_settled {
            return Ok(has_moved.contains(&true));
        }
    }
}

/// The first entry between the cut and its base that has an excluded cause. With `passes_bases`, the search goes on
/// before that base.
fn find_effect(cut: &Cut, ends: &Ends, passes_bases: bool) -> Result<Option<u64>, String> {
    let bases = cut.range.bases.iter().map(|(name, _)| name.next_index);
    let mut end = cut.index;
    for start in bases.filter(|start| *start <= cut.index).rev() {
        let found = find_effect_in(cut, start..end, ends)?;
        if found.is_some() || !passes_bases {
            return Ok(found);
        }
        end = start;
    }
    Ok(None)
}

fn find_effect_in(cut: &Cut, indexes: Range<u64>, ends: &Ends) -> Result<Option<u64>, String> {
    let (mut entries, mut spans) = (EntryReader::around(&cut.range, indexes.clone()), Vec::new());
    while let Some(entry) = entries.next_entry()? {
        let is_effect = entry.commands().any(|(header, command)| {
            mutation::parse_args(command, header, &mut spans).is_some_and(|args| {
                GroupPosition::decode_list(causes_of(header.id, args))
                    .any(|one| ends.excludes(&one))
            })
        });
        if is_effect && indexes.contains(&entry.index) {
            return Ok(Some(entry.index));
        }
    }
    Ok(None)
}
