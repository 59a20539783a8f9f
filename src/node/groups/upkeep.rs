//! What a leader does after a split. Each step follows from the log and the membership, so the next leader continues.
//!
//! 1. Once the new group has had a leader, the old one removes its nodes. Until then it keeps the log for them.
//! 2. Each side drops the other's keys.
//! 3. A bootstrap with several groups splits off the next one.

use std::cmp::Reverse;
use std::rc::Rc;

use crate::raft::{ChangeError, MemberState};
use crate::rt;

use super::Groups;

impl Groups {
    /// About ten times a second, in a partitioned cluster.
    pub(super) fn keep_up(self: &Rc<Self>) {
        let catalog = self.catalog();
        if !self.leads() || catalog.slots().start != self.group().id() {
            return;
        }
        self.mirror_when_behind();
        let is_confirmed = |id: u16| self.cluster.map.borrow().has_led(id);
        let is_due = match catalog.has_unowned_keys() {
            true => catalog.released_to().is_none_or(is_confirmed),
            false => catalog.planned_groups() > 1,
        };
        if is_due && let Some(upkeep) = self.upkeep.raise() {
            let groups = self.clone();
            rt::spawn(async move {
                let step = match catalog.has_unowned_keys() {
                    true => groups.finish_split(catalog.slots().end).await,
                    false => groups.form_next_group().await,
                };
                if let Err(why) = step {
                    tracing::debug!("partitioning will be continued: {why}");
                }
                drop(upkeep);
            });
        }
    }

    /// Steps 1 and 2 for the split that has left this group's slots ending at `end`.
    async fn finish_split(&self, end: u16) -> Result<(), ChangeError> {
        for one in self.group().state().members {
            if one.leaves_for == Some(end) {
                self.group().remove(one.member.id).await?;
            }
        }
        self.drop_unowned(end).await
    }

    /// Step 3.
    async fn form_next_group(self: &Rc<Self>) -> Result<(), ChangeError> {
        let (catalog, state) = (self.catalog(), self.group().state());
        let planned = catalog.planned_groups();
        let members: Vec<&MemberState> = state
            .members
            .iter()
            .filter(|one| !one.member.is_witness)
            .collect();
        if members
            .iter()
            .any(|one| one.leaves_for.is_some() || !one.is_reachable)
        {
            return Err(ChangeError::Late(
                "a node is unreachable, or is leaving".into(),
            ));
        }
        let ids = choose(&members, state.node_id, members.len() / planned);
        if ids.is_empty() {
            return Err(ChangeError::Late(format!(
                "too few nodes for {planned} groups"
            )));
        }
        for id in &ids {
            self.group().demote(*id).await?;
        }
        let slot = usize::from(catalog.slots().end) * (planned - 1) / planned;
        self.split_off(ids, Some(slot as u16), true).await
    }
}

/// Chooses `count` members for a new group, in as many zones as possible, from the zones that have the most. Learners
/// come first: an earlier attempt has chosen them.
fn choose(members: &[&MemberState], leader: u64, count: usize) -> Vec<u64> {
    let in_zone = |of: &MemberState, among: &[&MemberState]| {
        among
            .iter()
            .filter(|one| one.member.zone == of.member.zone)
            .count()
    };
    let (mut left, mut chosen) = (members.to_vec(), Vec::new());
    while chosen.len() < count {
        let candidates = left
            .iter()
            .enumerate()
            .filter(|(_, one)| one.member.id != leader);
        let rank = |(_, one): &(usize, &&MemberState)| {
            (
                one.is_voter,
                in_zone(one, &chosen),
                Reverse(in_zone(one, &left)),
            )
        };
        let Some((at, _)) = candidates.min_by_key(rank) else {
            break;
        };
        chosen.push(left.remove(at));
    }
    chosen.iter().map(|one| one.member.id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::Member;

    #[test]
    fn every_group_of_a_bootstrap_is_spread_over_the_zones() {
        for (zones, expected) in [
            ("aaabbbccc", ["abc"; 3]),
            ("aaaaabbbb", ["aab", "aab", "abb"]),
            ("aaaaaabbb", ["aab"; 3]),
        ] {
            let member = |(id, zone): (u64, char)| MemberState {
                member: Member {
                    zone: zone.into(),
                    ..Member::new(id, "")
                },
                is_voter: true,
                leaves_for: None,
                matched_index: None,
                last_contact_ms: None,
                is_reachable: true,
            };
            let all: Vec<MemberState> = (0..).zip(zones.chars()).map(member).collect();
            let mut left: Vec<&MemberState> = all.iter().collect();
            let mut groups = Vec::new();
            for _ in 0..2 {
                let ids = choose(&left, 0, 3);
                groups.push(
                    left.extract_if(.., |one| ids.contains(&one.member.id))
                        .collect(),
                );
            }
            groups.push(left);
            let zones_of = |group: Vec<&MemberState>| {
                group
                    .iter()
                    .map(|one| &one.member.zone[..])
                    .collect::<String>()
            };
            assert_eq!(
                groups.into_iter().map(zones_of).collect::<Vec<_>>(),
                expected,
                "{zones}"
            );
        }
    }
}
