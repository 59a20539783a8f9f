//! The steps of the internal command `__move`, and their encoding: the step's name, then its fields in their text forms.

use std::fmt::Display;
use std::str::FromStr;

use crate::base::slot_owners::SlotOwners;
use crate::base::slot_set::SlotSet;
use crate::catalog::{Catalog, CatalogChange, Import};

/// A step that changes only the catalog. `catalog/moves.rs` describes the protocol.
#[rustfmt::skip]
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MoveStep {
    Begin { id: u64, target: u16, slots: SlotSet },
    Restart { id: u64, attempt: u64, reason: String },
    Pause { attempt: u64 },
    Resume { attempt: u64 },
    Decide { ready: Import, paused_version: u64, bytes: u64 },
    Abort { id: u64, reason: String },
    Finish { attempt: u64 },
    Reclaim { attempt: u64 },
    Verified { attempt: u64, is_equal: bool },
    Discard { id: u64 },
    Import { source: u16, attempt: u64, slots: SlotSet },
    Cancel { attempt: u64 },
    Own { attempt: u64, piece_count: u64, epoch: u32 },
    Close,
    Retire { group: u16 },
    Unify,
    PlanSplit { group: u16, boundary: u16 },
}

impl MoveStep {
    /// The arguments of `__move`.
    #[rustfmt::skip]
    pub fn to_words(&self) -> Vec<Vec<u8>> {
        match self {
            MoveStep::Begin { id, target, slots } => words("begin", &[id, target, slots]),
            MoveStep::Restart { id, attempt, reason } => words("restart", &[id, attempt, reason]),
            MoveStep::Pause { attempt } => words("pause", &[attempt]),
            MoveStep::Resume { attempt } => words("resume", &[attempt]),
            MoveStep::Decide { ready, paused_version, bytes } => words("decide", &[ready, paused_version, bytes]),
            MoveStep::Abort { id, reason } => words("abort", &[id, reason]),
            MoveStep::Finish { attempt } => words("finish", &[attempt]),
            MoveStep::Reclaim { attempt } => words("reclaim", &[attempt]),
            MoveStep::Verified { attempt, is_equal } => words("verified", &[attempt, is_equal]),
            MoveStep::Discard { id } => words("discard", &[id]),
            MoveStep::Import { source, attempt, slots } => words("import", &[source, attempt, slots]),
            MoveStep::Cancel { attempt } => words("cancel", &[attempt]),
            MoveStep::Own { attempt, piece_count, epoch } => words("own", &[attempt, piece_count, epoch]),
            MoveStep::Close => words("close", &[]),
            MoveStep::Retire { group } => words("retire", &[group]),
            MoveStep::Unify => words("unify", &[]),
            MoveStep::PlanSplit { group, boundary } => words("plan-split", &[group, boundary]),
        }
    }

    /// Returns `None` for an unknown step, or a missing or invalid field. Further words are ignored.
    #[rustfmt::skip]
    pub fn parse(words: &[&[u8]]) -> Option<MoveStep> {
        let (name, rest) = words.split_first()?;
        let rest = &mut rest.iter().copied();
        Some(match *name {
            b"begin" => MoveStep::Begin { id: next(rest)?, target: next(rest)?, slots: next(rest)? },
            b"restart" => MoveStep::Restart { id: next(rest)?, attempt: next(rest)?, reason: next(rest)? },
            b"pause" => MoveStep::Pause { attempt: next(rest)? },
            b"resume" => MoveStep::Resume { attempt: next(rest)? },
            b"decide" => MoveStep::Decide { ready: next(rest)?, paused_version: next(rest)?, bytes: next(rest)? },
            b"abort" => MoveStep::Abort { id: next(rest)?, reason: next(rest)? },
            b"finish" => MoveStep::Finish { attempt: next(rest)? },
            b"reclaim" => MoveStep::Reclaim { attempt: next(rest)? },
            b"verified" => MoveStep::Verified { attempt: next(rest)?, is_equal: next(rest)? },
            b"discard" => MoveStep::Discard { id: next(rest)? },
            b"import" => MoveStep::Import { source: next(rest)?, attempt: next(rest)?, slots: next(rest)? },
            b"cancel" => MoveStep::Cancel { attempt: next(rest)? },
            b"own" => MoveStep::Own { attempt: next(rest)?, piece_count: next(rest)?, epoch: next(rest)? },
            b"close" => MoveStep::Close,
            b"retire" => MoveStep::Retire { group: next(rest)? },
            b"unify" => MoveStep::Unify,
            b"plan-split" => MoveStep::PlanSplit { group: next(rest)?, boundary: next(rest)? },
            _ => return None,
        })
    }

    /// What the step changes in `catalog`; `None` if it is repeated or late. `version` is the key version of its entry.
    #[rustfmt::skip]
    pub fn change(self, catalog: &Catalog, version: u64) -> Option<CatalogChange> {
        match self {
            MoveStep::Begin { id, target, slots } => catalog.change_to_begin_move(id, target, slots),
            MoveStep::Restart { id, attempt, reason } => catalog.change_to_restart_move(id, attempt, &reason),
            MoveStep::Pause { attempt } => catalog.change_to_pause_move(attempt, version),
            MoveStep::Resume { attempt } => catalog.change_to_resume_move(attempt),
            MoveStep::Decide { ready, paused_version, bytes } => {
                catalog.change_to_decide_move(&ready, paused_version, bytes)
            }
            MoveStep::Abort { id, reason } => catalog.change_to_abort_move(id, &reason),
            MoveStep::Finish { attempt } => catalog.change_to_finish_move(attempt),
            MoveStep::Reclaim { attempt } => catalog.change_to_reclaim_slots(attempt),
            MoveStep::Verified { attempt, is_equal } => catalog.change_to_record_verification(attempt, is_equal),
            MoveStep::Discard { id } => catalog.change_to_discard_diverged_copy(id),
            MoveStep::Import { source, attempt, slots } => {
                catalog.change_to_begin_import(source, attempt, slots, version)
            }
            MoveStep::Cancel { attempt } => catalog.change_to_cancel_import(attempt),
            MoveStep::Own { attempt, piece_count, epoch } => catalog.change_to_own_import(attempt, piece_count, epoch),
            MoveStep::Close => catalog.change_to_close_group(),
            MoveStep::Retire { group } => catalog.change_to_adopt_owners(&SlotOwners::with_retired_group(group)),
            MoveStep::Unify => catalog.change_to_unify(),
            MoveStep::PlanSplit { group, boundary } => catalog.change_to_plan_split(group, boundary),
        }
    }
}

/// A name and its fields as arguments.
pub fn words(name: &str, fields: &[&dyn Display]) -> Vec<Vec<u8>> {
    let fields = fields.iter().map(|field| field.to_string().into_bytes());
    [name.into()].into_iter().chain(fields).collect()
}

/// Parses the next field.
pub fn next<'w, T: FromStr>(words: &mut impl Iterator<Item = &'w [u8]>) -> Option<T> {
    str::from_utf8(words.next()?).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// These texts are in released logs.
    #[test]
    fn every_step_keeps_its_encoding() {
        for text in [
            "begin|1|2|3-9",
            "restart|1|2|a reason",
            "pause|1",
            "resume|1",
            "decide|0 7 3-9 4 5 true 6|2|3",
            "abort|1|a reason",
            "finish|1",
            "reclaim|1",
            "verified|1|true",
            "discard|1",
            "import|1|2|3-9",
            "cancel|1",
            "own|1|2|3",
            "close",
            "retire|1",
            "unify",
            "plan-split|1|2",
        ] {
            let words = Vec::from_iter(text.split('|').map(str::as_bytes));
            assert_eq!(MoveStep::parse(&words).expect(text).to_words(), words);
            assert_eq!(MoveStep::parse(&words[..words.len() - 1]), None, "{text}");
        }
    }
}
