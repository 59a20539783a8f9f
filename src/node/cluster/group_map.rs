//! A node's routing map of all groups of a partitioned cluster. Each Raft group has a *home range* of slots, whose
//! start is its id. A table of owners overrides that for the slots that have moved (`base/slot_owners.rs`).
//! A *split* creates a new group from the upper part of a group's range. A *report* is
//! a group's state, spread by gossip. A group's *epoch* is a generation number: a group that is created again under the
//! same id, or recovered by force, gets a higher one (`raft/lineage.rs`).
//!
//! An outdated map costs an extra hop, never a wrong reply. Of two reports about a group, the higher epoch wins, and
//! then the newer report. A group's home range extends to the next group's first slot.
//!
//! A split is *undecided* while it may still be aborted, and *final* once it has completed. A new group is gossiped and
//! persisted only once its split is final, so an encoded map never lists a group that does not exist.
//!
//! An encoded map is the format version (u8, 1), followed by the groups. Integers are little-endian. Each group is:
//!
//! | type | field |
//! |---|---|
//! | u16, u16 | first slot, and the exclusive end of the slot range |
//! | u64 | the group's epoch and Raft term, packed into one number by `encode_term` (called with group id 0) |
//! | u64 | the leader's node id, or 0 if it is unknown |
//! | u64, u64 | number of keys, and size of the data in bytes |
//! | u64 | revision of the group's copy of the settings, users and scripts that all groups have in common |
//! | u64 | ms since the group was last known to have a leader, or 2^64-1 if it never was |
//! | u16 | number of members, which follow |
//!
//! Once slots have moved, the format version is 2. The table of owners then precedes the groups, and each group ends
//! with its outgoing move, or an empty text. Both are texts after their length (u32).
//!
//! Each member is:
//!
//! | type | field |
//! |---|---|
//! | u64 | node id |
//! | u8 | bit flags: 1 if it is a voter, 2 if it is a witness (stores no keys), 4 if it is reachable |
//! | u64 | the last log index that the member is known to have (Raft's match index), or 0 if unknown |
//! | u16, bytes | length of the address, and the address |
//! | u16, bytes | length of the zone, and the zone |

use std::collections::BTreeMap;

use bytes::BufMut;

use crate::base::clock;
use crate::base::limits::{GROUP_DOWN_AFTER_MS, SPLIT_WAIT_MS};
use crate::base::payload::Payload;
use crate::base::slot::SlotRange;
use crate::base::slot_owners::SlotOwners;
use crate::base::slot_set::SlotSet;
use crate::catalog::{SplitAttempt, SplitDecision};
use crate::raft::{EPOCH_MAX, Member, SplitStep, display_term, encode_term, epoch_of};

use super::topology::GroupView;
use super::view::{MemberView, address_of};

const FORMAT_VERSION: u8 = 1;
const FORMAT_VERSION_WITH_MOVES: u8 = 2;

/// The groups by their ids. Empty in a cluster of one group.
#[derive(Default)]
pub struct GroupMap {
    /// Each group's latest report and its arrival time, on the monotonic clock.
    groups: BTreeMap<u16, (GroupView, u64)>,
    version: u64,
    /// The id of the group that the last split added, and the monotonic time at which it was added.
    newest_group: Option<(u16, u64)>,
    owners: SlotOwners,
    /// The slots that are routed to each group, as of `version`.
    routed_slots: BTreeMap<u16, SlotSet>,
    local_pause: Option<LocalPause>,
}

/// What this node's own log says of the slots that its group has paused, which is newer than any report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalPause {
    pub group: u16,
    pub slots: SlotSet,
    /// See [`Catalog::pause_count`](crate::catalog::Catalog::pause_count).
    pub count: u64,
}

impl GroupMap {
    pub fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// A counter that increases whenever the route of a slot may have changed.
    pub fn version(&self) -> u64 {
        self.version
    }

    fn on_routes_changed(&mut self) {
        self.version += 1;
        let slots = |id| (id, self.owners.slots_of(self.home_range_around(id)));
        self.routed_slots = self.ids().map(slots).collect();
    }

    pub fn owners(&self) -> &SlotOwners {
        &self.owners
    }

    /// Merges a table of owners, and forgets the groups that it retires.
    pub fn merge_owners(&mut self, owners: &SlotOwners) {
        if *owners == self.owners {
            return;
        }
        let merged = self.owners.merged(owners);
        if merged != self.owners {
            self.groups.retain(|id, _| !merged.is_retired(*id));
            self.owners = merged;
            self.on_routes_changed();
        }
    }

    pub fn set_local_pause(&mut self, pause: LocalPause) {
        let is_news = self.local_pause.is_some() || pause.count > 0 || !pause.slots.is_empty();
        if is_news && self.local_pause.as_ref() != Some(&pause) {
            self.local_pause = Some(pause);
            self.on_routes_changed();
        }
    }

    /// The pauses that this node has applied in the log of `group`. `None` if a split has taken it out of that group.
    pub fn local_pause_count(&self, group: u16) -> Option<u64> {
        match &self.local_pause {
            Some(pause) => (pause.group == group).then_some(pause.count),
            None => Some(0),
        }
    }

    /// The group that `slot` is routed to.
    #[inline]
    pub fn owner_of(&self, slot: u16) -> u16 {
        let claim = self.owners.claim(slot);
        claim.map_or_else(|| self.home_range_around(slot).start, |claim| claim.owner)
    }

    /// Whether group `id` is handing `slot` over, and does not serve it meanwhile.
    #[inline]
    pub fn is_paused(&self, id: u16, slot: u16) -> bool {
        match &self.local_pause {
            Some(pause) if pause.group == id => pause.slots.contains(slot),
            _ => self
                .groups
                .get(&id)
                .and_then(|(group, _)| paused_slots(group))
                .is_some_and(|slots| slots.contains(slot)),
        }
    }

    /// The slots that are routed to group `id`.
    pub fn routed_slots(&self, id: u16) -> SlotSet {
        let unknown = || match self.groups.is_empty() {
            true => SlotSet::all(),
            false => self.owners.slots_of(SlotRange {
                start: id,
                end: if id == 0 {
                    self.home_range_around(0).end
                } else {
                    id
                },
            }),
        };
        self.routed_slots.get(&id).cloned().unwrap_or_else(unknown)
    }

    /// Adds the group that is being split and the group that the split creates, unless the map already has them.
    pub fn record_split(&mut self, split: &SplitStep) {
        self.merge(GroupView {
            epoch: split.parent_epoch,
            ..placeholder_report(split.parent_group, &split.staying_members)
        });
        if !self.groups.contains_key(&split.group) {
            self.newest_group = Some((split.group, clock::monotonic_ms()));
        }
        self.merge(GroupView {
            epoch: split.epoch.unwrap_or(split.parent_epoch),
            is_undecided: split.epoch.is_some(),
            ..placeholder_report(split.group, &split.leaving_members)
        });
    }

    /// The group that a split added so recently that it may still be in its first election.
    pub fn newly_split_group(&self) -> Option<u16> {
        let (group, since_ms) = self.newest_group?;
        (clock::monotonic_ms() < since_ms + SPLIT_WAIT_MS).then_some(group)
    }

    /// Resolves the groups whose split was undecided: keeps a group if its split completed, and removes it if the split
    /// was aborted.
    pub fn resolve_undecided_splits(
        &mut self,
        decision: impl Fn(SplitAttempt) -> Option<SplitDecision>,
    ) {
        let before = self.groups.len();
        self.groups.retain(|id, (group, _)| {
            let handover = SplitAttempt {
                group: *id,
                epoch: group.epoch,
            };
            let decision = group.is_undecided.then(|| decision(handover)).flatten();
            group.is_undecided &= decision.is_none();
            decision != Some(SplitDecision::Aborted)
        });
        if before != self.groups.len() {
            self.on_routes_changed();
        }
    }

    /// Empties the map if only group 0 is left in it, as after the first split was aborted.
    pub fn clear_if_single_group(&mut self) {
        if self.ids().eq([0]) {
            self.groups.clear();
            self.on_routes_changed();
        }
    }

    /// Stores a report, unless a newer one is known. A report without a leader is stored only if its group, or that
    /// group's epoch, is new to the map, or if it shows that the group's split is final.
    pub fn merge(&mut self, report: GroupView) {
        let id = report.id();
        if self.owners.is_retired(id) {
            return;
        }
        let rank = |group: &GroupView| (!group.is_undecided, group.epoch);
        let known = self.report(id);
        let has_new_pause = known.as_ref().and_then(paused_slots) != paused_slots(&report);
        let is_new = known
            .as_ref()
            .is_none_or(|known| rank(known) < rank(&report));
        let is_newer = |known: GroupView| {
            let age_ms = report.age_ms.filter(|_| report.leader_id.is_some());
            rank(&known) == rank(&report)
                && age_ms.is_some_and(|age_ms| known.age_ms.is_none_or(|known| age_ms <= known))
        };
        if is_new || known.is_some_and(is_newer) {
            self.groups.insert(id, (report, clock::monotonic_ms()));
            if is_new || has_new_pause {
                self.on_routes_changed();
            }
        }
    }

    /// The groups whose splits are final, in the order of their ids.
    pub fn groups_with_final_split(&self) -> impl Iterator<Item = SplitAttempt> {
        let groups = self
            .groups
            .iter()
            .filter(|(_, (group, _))| !group.is_undecided);
        groups.map(|(id, (group, _))| SplitAttempt {
            group: *id,
            epoch: group.epoch,
        })
    }

    /// The epoch of group `id`; `None` if the group is unknown or its split is undecided.
    pub fn epoch(&self, id: u16) -> Option<u32> {
        let (group, _) = self.groups.get(&id)?;
        (!group.is_undecided).then_some(group.epoch)
    }

    pub fn highest_catalog_revision(&self) -> u64 {
        let revisions = self.groups.values().map(|(group, _)| group.revision);
        revisions.max().unwrap_or(0)
    }

    pub fn highest_epoch(&self) -> u32 {
        let epochs = self.groups.values().map(|(group, _)| group.epoch);
        epochs.max().unwrap_or(0)
    }

    /// Clears the leader of group `id` if it is `leader`, which has stepped down or is unreachable.
    pub fn invalidate_leader(&mut self, id: u16, leader: u64) {
        if let Some((group, _)) = self.groups.get_mut(&id) {
            group.leader_id.take_if(|known| *known == leader);
        }
    }

    /// The home range that contains `slot`.
    pub fn home_range_around(&self, slot: u16) -> SlotRange {
        let start = self.groups.range(..=slot).next_back();
        let end = self.groups.range(slot + 1..).next();
        SlotRange {
            start: start.map_or(0, |(id, _)| *id),
            end: end.map_or(SlotRange::ALL.end, |(id, _)| *id),
        }
    }

    /// The leader of a group, if its report is recent.
    pub fn leader(&self, id: u16) -> Option<&MemberView> {
        let (group, since_ms) = self.groups.get(&id)?;
        let age_ms = group.age_ms? + clock::monotonic_ms().saturating_sub(*since_ms);
        group.leader().filter(|_| age_ms < GROUP_DOWN_AFTER_MS)
    }

    /// The term of a group's latest report, and the highest log index in it.
    pub fn term_and_index(&self, id: u16) -> Option<(u64, u64)> {
        let (group, _) = self.groups.get(&id)?;
        let indexes = group
            .members
            .iter()
            .filter_map(|member| member.matched_index);
        Some((
            encode_term(id, group.epoch, group.term),
            indexes.max().unwrap_or(0),
        ))
    }

    /// Whether a group was ever reported with a leader. If so, the first entry in which its log differs from that of
    /// the group it split from is committed.
    pub fn has_had_leader(&self, id: u16) -> bool {
        let known = self.groups.get(&id);
        known.is_some_and(|(group, _)| group.age_ms.is_some())
    }

    /// Whether some slots belong to a group that is not in the map.
    pub fn has_unmapped_slots(&self) -> bool {
        let slots_of = |(id, (group, _)): (&u16, &(GroupView, u64))| {
            let end = group.home_range.end.min(self.home_range_around(*id).end);
            self.owners.slots_of(SlotRange { start: *id, end })
        };
        let mapped = self
            .groups
            .iter()
            .map(slots_of)
            .reduce(|all, slots| all.union(&slots));
        !mapped.is_some_and(|mapped| mapped.is_all())
    }

    /// Whether group `id` may still consider itself the owner of slots that belong to the next group in slot order: its
    /// last report includes those slots, or it has not sent a report yet.
    pub fn may_claim_next_groups_slots(&self, id: u16) -> bool {
        let known = self.groups.get(&id);
        known.is_some_and(|(group, _)| group.home_range.end > self.home_range_around(id).end)
    }

    /// The members of all groups, each with the id of its group.
    pub fn members(&self) -> impl Iterator<Item = (u16, &MemberView)> {
        let groups = self.groups.iter();
        groups.flat_map(|(id, (group, _))| group.members.iter().map(|member| (*id, member)))
    }

    pub fn ids(&self) -> impl Iterator<Item = u16> {
        self.groups.keys().copied()
    }

    /// The latest report of a group, with the time since its arrival added to its age.
    pub fn report(&self, id: u16) -> Option<GroupView> {
        let (group, since_ms) = self.groups.get(&id)?;
        let mut group = group.clone();
        let held_ms = clock::monotonic_ms().saturating_sub(*since_ms);
        group.age_ms = group.age_ms.map(|age_ms| age_ms + held_ms);
        group.home_range.end = group.home_range.end.min(self.home_range_around(id).end);
        group.slots = self.owners.slots_of(group.home_range);
        if group
            .age_ms
            .is_some_and(|age_ms| age_ms >= GROUP_DOWN_AFTER_MS)
        {
            group.leader_id = None;
        }
        Some(group)
    }

    pub fn reports(&self) -> Vec<GroupView> {
        self.ids().filter_map(|id| self.report(id)).collect()
    }

    /// Encodes the map without its volatile fields, to persist it across restarts.
    pub fn encode_for_storage(&self) -> Vec<u8> {
        let seed = |(id, (group, _)): (&u16, &(GroupView, u64))| GroupView {
            members: group.members.iter().map(without_volatile_fields).collect(),
            epoch: group.epoch,
            is_undecided: group.is_undecided,
            ..placeholder_report(*id, &[])
        };
        encode(
            &self.groups.iter().map(seed).collect::<Vec<_>>(),
            &self.owners,
        )
    }

    /// Merges encoded reports. Returns false if `bytes` is malformed.
    pub fn merge_encoded(&mut self, bytes: &[u8]) -> bool {
        let Some((reports, owners)) = decode(bytes) else {
            return false;
        };
        self.merge_owners(&owners);
        reports.into_iter().for_each(|report| self.merge(report));
        true
    }
}

fn paused_slots(group: &GroupView) -> Option<&SlotSet> {
    let record = &group.outgoing.as_ref()?.record;
    record.phase.is_paused().then_some(&record.slots)
}

/// Builds a placeholder report for a group of which only the members are known.
fn placeholder_report(id: u16, members: &[Member]) -> GroupView {
    let member = |member: &Member| MemberView {
        id: member.id,
        address: address_of(member),
        zone: member.zone.clone(),
        voter: true,
        is_witness: member.is_witness,
        reachable: true,
        last_contact_ms: None,
        matched_index: None,
    };
    GroupView {
        home_range: SlotRange {
            start: id,
            ..SlotRange::ALL
        },
        members: members.iter().map(member).collect(),
        ..GroupView::default()
    }
}

fn without_volatile_fields(member: &MemberView) -> MemberView {
    MemberView {
        reachable: true,
        matched_index: None,
        ..member.clone()
    }
}

fn put_text(text: &str, out: &mut Vec<u8>) {
    out.put_u32_le(text.len() as u32);
    out.put_slice(text.as_bytes());
}

fn read_text<'b>(rest: &mut &'b [u8]) -> Option<&'b str> {
    str::from_utf8(rest.read_field()?).ok()
}

pub fn encode(groups: &[GroupView], owners: &SlotOwners) -> Vec<u8> {
    let has_moves = !owners.is_empty() || groups.iter().any(|group| group.outgoing.is_some());
    let mut out = vec![if has_moves {
        FORMAT_VERSION_WITH_MOVES
    } else {
        FORMAT_VERSION
    }];
    if has_moves {
        put_text(&owners.to_string(), &mut out);
    }
    for group in groups.iter().filter(|group| !group.is_undecided) {
        out.put_u16_le(group.id());
        out.put_u16_le(group.home_range.end);
        let (leader, age_ms) = (
            group.leader_id.unwrap_or(0),
            group.age_ms.unwrap_or(u64::MAX),
        );
        for number in [
            encode_term(0, group.epoch, group.term),
            leader,
            group.key_count,
            group.bytes,
            group.revision,
            age_ms,
        ] {
            out.put_u64_le(number);
        }
        out.put_u16_le(group.members.len() as u16);
        for member in &group.members {
            out.put_u64_le(member.id);
            let [voter, witness, reachable] =
                [member.voter, member.is_witness, member.reachable].map(u8::from);
            out.put_u8(voter | witness << 1 | reachable << 2);
            out.put_u64_le(member.matched_index.unwrap_or(0));
            for text in [&member.address.to_string(), &member.zone] {
                out.put_u16_le(text.len() as u16);
                out.put_slice(text.as_bytes());
            }
        }
        if has_moves {
            put_text(
                &group
                    .outgoing
                    .as_ref()
                    .map(ToString::to_string)
                    .unwrap_or_default(),
                &mut out,
            );
        }
    }
    out
}

fn decode(mut rest: &[u8]) -> Option<(Vec<GroupView>, SlotOwners)> {
    let has_moves = match rest.read_u8()? {
        FORMAT_VERSION => false,
        FORMAT_VERSION_WITH_MOVES => true,
        _ => return None,
    };
    let owners = if has_moves { read_text(&mut rest)? } else { "" };
    let mut groups = Vec::new();
    while !rest.is_empty() {
        let home_range = SlotRange {
            start: rest.read_u16().filter(|id| SlotRange::ALL.contains(*id))?,
            end: rest.read_u16()?,
        };
        let mut read_u64 = || rest.read_u64();
        let term = read_u64().filter(|term| epoch_of(*term) <= EPOCH_MAX)?;
        let mut group = GroupView {
            home_range,
            epoch: epoch_of(term),
            is_undecided: false,
            term: display_term(term),
            leader_id: Some(read_u64()?).filter(|id| *id != 0),
            key_count: read_u64()?,
            bytes: read_u64()?,
            revision: read_u64()?,
            age_ms: Some(read_u64()?).filter(|age_ms| *age_ms < u64::MAX / 2),
            ..GroupView::default()
        };
        for _ in 0..rest.read_u16()? {
            group.members.push(decode_member(&mut rest)?);
        }
        if has_moves
            && let text = read_text(&mut rest)?
            && !text.is_empty()
        {
            group.outgoing = Some(text.parse().ok()?);
        }
        groups.push(group);
    }
    Some((groups, owners.parse().ok()?))
}

fn decode_member(rest: &mut &[u8]) -> Option<MemberView> {
    let (id, flags) = (rest.read_u64()?, rest.read_u8()?);
    let matched_index = Some(rest.read_u64()?).filter(|index| *index > 0);
    let mut read_str = || {
        let length = rest.read_u16()?.into();
        str::from_utf8(rest.split_off(..length)?).ok()
    };
    Some(MemberView {
        id,
        address: read_str()?.parse().ok()?,
        zone: read_str()?.to_string(),
        voter: flags & 1 != 0,
        is_witness: flags & 2 != 0,
        reachable: flags & 4 != 0,
        last_contact_ms: None,
        matched_index,
    })
}

#[cfg(test)]
pub(in crate::node) mod tests {
    use super::*;

    /// Builds a report of a group that serves `slots` and has one member, node `leader`, as its leader.
    pub fn group_led_by(slots: std::ops::Range<u16>, leader: u64, age_ms: u64) -> GroupView {
        let mut group = placeholder_report(
            slots.start,
            &[Member::new(leader, format!("10.0.1.{leader}:7000"))],
        );
        (group.home_range.end, group.leader_id, group.age_ms) =
            (slots.end, Some(leader), Some(age_ms));
        group
    }

    #[test]
    fn map_keeps_the_newer_report_and_ignores_the_leader_of_a_stale_one() {
        let mut map = GroupMap::default();
        let leader = |map: &GroupMap| map.leader(0).map(|leader| leader.id);
        map.merge(group_led_by(0..100, 1, GROUP_DOWN_AFTER_MS));
        assert!(map.has_had_leader(0) && leader(&map).is_none());
        map.merge(group_led_by(0..100, 2, 100));
        map.merge(group_led_by(0..100, 3, 2000));
        assert_eq!(leader(&map), Some(2));
        map.invalidate_leader(0, 3);
        assert_eq!(leader(&map), Some(2));
        map.invalidate_leader(0, 2);
        assert_eq!(leader(&map), None);
    }

    #[test]
    fn report_with_higher_epoch_wins_over_a_newer_report_even_after_restart() {
        let mut map = GroupMap::default();
        map.merge(GroupView {
            epoch: 100,
            ..group_led_by(0..100, 1, 2000)
        });
        let mut restarted = GroupMap::default();
        assert!(restarted.merge_encoded(&map.encode_for_storage()));
        for map in [&mut map, &mut restarted] {
            map.merge(group_led_by(0..100, 2, 0));
            assert_eq!(
                map.members()
                    .map(|(_, report)| report.id)
                    .collect::<Vec<_>>(),
                [1]
            );
        }
    }

    #[test]
    fn group_of_an_undecided_split_is_used_for_routing_but_not_gossiped() {
        for (decision, ids) in [
            (SplitDecision::Committed, vec![0, 100]),
            (SplitDecision::Aborted, vec![0]),
        ] {
            let mut map = GroupMap::default();
            map.merge(group_led_by(0..100, 1, 0));
            map.merge(GroupView {
                is_undecided: true,
                ..placeholder_report(100, &[])
            });
            let gossiped = |map: &GroupMap| {
                let reports = decode(&encode(&map.reports(), map.owners())).unwrap().0;
                reports.iter().map(|report| report.id()).collect::<Vec<_>>()
            };
            map.resolve_undecided_splits(|_| None);
            assert_eq!(
                (map.home_range_around(200).start, gossiped(&map)),
                (100, vec![0])
            );
            map.resolve_undecided_splits(|_| Some(decision));
            assert_eq!((map.ids().collect(), gossiped(&map)), (ids.clone(), ids));
        }
    }

    #[test]
    fn slot_routes_to_the_nearest_preceding_known_group() {
        let mut map = GroupMap::default();
        map.merge(group_led_by(0..100, 1, 0));
        map.merge(group_led_by(9000..16384, 2, 0));
        assert!(map.has_unmapped_slots());
        assert_eq!(map.home_range_around(5000).to_string(), "0-8999");
        map.merge(group_led_by(100..16384, 3, 0));
        assert!(!map.has_unmapped_slots());
        assert_eq!(
            [0, 100, 9000].map(|id| map.may_claim_next_groups_slots(id)),
            [false, true, false]
        );
        let routes = [99, 100, 16383].map(|slot| map.home_range_around(slot).to_string());
        assert_eq!(routes, ["0-99", "100-8999", "9000-16383"]);
    }

    #[test]
    fn reports_round_trip_and_truncated_ones_are_rejected() {
        let groups = [
            group_led_by(0..100, 1, 7),
            placeholder_report(100, &[Member::new(2, "[::1]:1@9")]),
        ];
        let owners = SlotOwners::default();
        let bytes = encode(&groups, &owners);
        assert_eq!(decode(&bytes).unwrap().0, groups);
        let first = encode(&groups[..1], &owners).len();
        for end in (2..bytes.len()).filter(|end| *end != first) {
            assert_eq!(decode(&bytes[..end]), None, "{end}");
        }
    }
}
