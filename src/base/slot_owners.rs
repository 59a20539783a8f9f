//! The owners of the slots that have moved between Raft groups, and the groups that are retired.
//!
//! A slot that has never moved belongs to the group whose *home range* contains it. Splits divide home ranges, and a
//! group's id is the start of its own. A move overrides that with a *claim*: an owner and a *slot epoch*, which every
//! move raises. Tables merge by the highest epoch, so they converge in any order.
//!
//! The text form has one word per claim, `FIRST-LAST:OWNER:EPOCH`, then one per retired group, its id.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use super::slot::SlotRange;
use super::slot_set::SlotSet;

/// The owner of a moved slot. Of two claims, the greater wins; equal epochs occur only after a forced recovery.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Claim {
    pub epoch: u32,
    pub owner: u16,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SlotOwners {
    /// Sorted and disjoint. Adjacent ranges have different claims.
    claims: Vec<(SlotRange, Claim)>,
    retired_groups: BTreeSet<u16>,
}

impl SlotOwners {
    /// A table with one claim on all of `slots`.
    pub fn with_claim(slots: &SlotSet, claim: Claim) -> SlotOwners {
        SlotOwners {
            claims: slots.ranges().map(|range| (range, claim)).collect(),
            ..SlotOwners::default()
        }
    }

    /// A table that only retires `group`.
    pub fn with_retired_group(group: u16) -> SlotOwners {
        SlotOwners {
            retired_groups: [group].into(),
            ..SlotOwners::default()
        }
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.claims.is_empty() && self.retired_groups.is_empty()
    }

    pub fn is_retired(&self, group: u16) -> bool {
        self.retired_groups.contains(&group)
    }

    pub fn retired_groups(&self) -> impl Iterator<Item = u16> {
        self.retired_groups.iter().copied()
    }

    /// `None` if the slot has never moved. O(log claims).
    #[inline]
    pub fn claim(&self, slot: u16) -> Option<Claim> {
        let index = self.claims.partition_point(|(range, _)| range.end <= slot);
        let (range, claim) = self.claims.get(index)?;
        range.contains(slot).then_some(*claim)
    }

    /// The slots whose claim satisfies `is_wanted`.
    pub fn slots_where(&self, is_wanted: impl Fn(Claim) -> bool) -> SlotSet {
        let claims = self.claims.iter().filter(|(_, claim)| is_wanted(*claim));
        claims.map(|(range, _)| *range).collect()
    }

    /// The slots of the group whose home range is `home`.
    pub fn slots_of(&self, home: SlotRange) -> SlotSet {
        let unmoved = SlotSet::from(home).difference(&self.slots_where(|_| true));
        unmoved.union(&self.slots_where(|claim| claim.owner == home.start))
    }

    /// An epoch above that of each of `slots`.
    pub fn next_epoch(&self, slots: &SlotSet) -> u32 {
        let overlaps = |range: SlotRange| (range.start..range.end).any(|slot| slots.contains(slot));
        let claims = self.claims.iter().filter(|(range, _)| overlaps(*range));
        claims.map(|(_, claim)| claim.epoch).max().unwrap_or(0) + 1
    }

    /// The greater claim on each slot, and the retired groups of both.
    pub fn merged(&self, other: &SlotOwners) -> SlotOwners {
        let ranges = self.claims.iter().chain(&other.claims);
        let mut bounds: Vec<u16> = ranges
            .flat_map(|(range, _)| [range.start, range.end])
            .collect();
        bounds.sort_unstable();
        bounds.dedup();
        let mut claims: Vec<(SlotRange, Claim)> = Vec::new();
        for pair in bounds.windows(2) {
            let (start, end) = (pair[0], pair[1]);
            let Some(claim) = self.claim(start).max(other.claim(start)) else {
                continue;
            };
            match claims.last_mut() {
                Some((last, known)) if last.end == start && *known == claim => last.end = end,
                _ => claims.push((SlotRange { start, end }, claim)),
            }
        }
        SlotOwners {
            claims,
            retired_groups: &self.retired_groups | &other.retired_groups,
        }
    }
}

impl fmt::Display for SlotOwners {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let claims = self.claims.iter();
        let claims =
            claims.map(|(range, Claim { epoch, owner })| format!("{range}:{owner}:{epoch}"));
        let words = claims.chain(self.retired_groups.iter().map(u16::to_string));
        f.write_str(&words.collect::<Vec<_>>().join(" "))
    }
}

impl FromStr for SlotOwners {
    type Err = ();

    fn from_str(text: &str) -> Result<SlotOwners, ()> {
        let mut owners = SlotOwners::default();
        for word in text.split_whitespace() {
            let Some((slots, claim)) = word.split_once(':') else {
                owners.retired_groups.insert(word.parse().map_err(drop)?);
                continue;
            };
            let (owner, epoch) = claim.split_once(':').ok_or(())?;
            let claim = Claim {
                epoch: epoch.parse().map_err(drop)?,
                owner: owner.parse().map_err(drop)?,
            };
            for range in slots.parse::<SlotSet>().map_err(drop)?.ranges() {
                if owners
                    .claims
                    .last()
                    .is_some_and(|(last, _)| last.end > range.start)
                {
                    return Err(());
                }
                owners.claims.push((range, claim));
            }
        }
        Ok(owners)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_merge_by_the_highest_epoch_in_either_order() {
        let parse = |text: &str| text.parse::<SlotOwners>().unwrap();
        let (a, b) = (
            parse("0-99:500:1 200-299:500:3 900"),
            parse("50-249:0:2 300:500:3"),
        );
        let merged = a.merged(&b);
        assert_eq!(
            merged.to_string(),
            "0-49:500:1 50-199:0:2 200-300:500:3 900"
        );
        assert_eq!(
            (b.merged(&a), merged.merged(&a)),
            (merged.clone(), merged.clone())
        );
        let slots_of = |start, end| merged.slots_of(SlotRange { start, end }).to_string();
        assert_eq!(slots_of(0, 500), "50-199,301-499");
        assert_eq!(slots_of(500, 900), "0-49,200-300,500-899");
        assert_eq!(merged.next_epoch(&"40-60,400".parse().unwrap()), 3);
        assert!("5-9:0:1 7:0:1".parse::<SlotOwners>().is_err());
    }
}
