//! `--cluster-recover` in a *partitioned* cluster, whose slots are divided among several Raft groups: reconciles the
//! recovered group with the others.
//!
//! The log of the surviving node may lack splits (which move slots to a new group) and changes of the *shared catalog*
//! (the settings, users and scripts common to all groups), and a backup may lack even more. So the recovery queries the
//! other groups. It then appends a log entry that gives up the slots that those groups own, and adopts their copy of
//! the shared catalog.
//!
//! A group's id is its first slot. Its *epoch* increases with each attempted split and each forced recovery. The
//! recovered group continues in a new epoch, which permanently fences any of its old nodes that return.

use std::collections::BTreeSet;
use std::fmt;
use std::iter::once;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::base::address::NodeAddress;
use crate::base::clock;
use crate::base::config::{Config, RecoveryOptions};
use crate::base::limits::{RECOVERY_EPOCH_OFFSET_COUNT, RECOVERY_EPOCH_STEP};
use crate::base::slot::SlotRange;
use crate::base::slot_set::SlotSet;
use crate::catalog::{CatalogChange, Feature, SplitAttempt, version};
use crate::command::group_split::RELEASE_SLOTS_ID;
use crate::command::handover::{
    ADOPT_CATALOG_ID, BECOME_GROUP_ID, BUMP_REVISION_ID, CEDE_SLOTS_ID, RECORD_RECOVERY_ID,
    TAKE_SLOT_OWNERSHIP_ID,
};
use crate::command::moves::ADOPT_OWNERS_ID;
use crate::command::{CATALOG_CHANGE_ID, mutation};
use crate::node::cluster::cluster_id;
use crate::node::cluster::view::MemberView;
use crate::node::groups::load_stored_map;
use crate::node::groups::survey::ClusterSurvey;
use crate::node::order::entry;
use crate::raft::{
    EPOCH_MAX, Member, RecoveryPlan, SplitTarget, SurvivorState, Transport, epoch_of, group_of,
};
use crate::storage::log::meta::MetaStore;

/// The state of the group that is being recovered, and the other groups' responses to its queries.
pub struct GroupRecovery {
    pub survey: ClusterSurvey,
    group: u16,
    /// The epoch of the last entry in the surviving node's log.
    epoch: u32,
    /// The data directory holds an unpartitioned cluster's data, such as a restored backup, which `--as-group` turns
    /// into the data of this group.
    is_restored: bool,
    /// The cluster version stored in the data directory.
    version: u16,
    /// The newest cluster version that this node agrees to.
    version_max: u16,
    learners: Vec<(Member, Option<SplitTarget>)>,
    shared_catalog: Option<Bytes>,
    /// See [`GroupRecovery::epoch_offset_for`].
    epoch_offset: u32,
    /// The groups that the operator has listed in `--assume-down`.
    assumed_down: BTreeSet<u16>,
}

impl GroupRecovery {
    /// Loads the group's state from the disk.
    ///
    /// # Errors
    /// If `--as-group` does not match the directory's group.
    pub fn load(
        meta: &MetaStore,
        survivor: &SurvivorState,
        recovery: &RecoveryOptions,
        version: u16,
    ) -> Result<GroupRecovery, String> {
        let term = survivor.last_position.map_or(0, |end| end.term);
        let (local, map) = (group_of(term), load_stored_map(meta));
        let is_restored = recovery.as_group.is_some() && local == 0 && map.ids().all(|id| id == 0);
        let group = recovery.as_group.unwrap_or(local);
        if group != local && !is_restored {
            return Err(format!(
                "this directory has the data of group {local}, not of group {group}"
            ));
        }
        Ok(GroupRecovery {
            survey: ClusterSurvey::new(
                map,
                cluster_id::read_stored_id(meta).filter(|_| !is_restored),
            ),
            group,
            epoch: epoch_of(term),
            is_restored,
            version,
            version_max: version::supported(),
            learners: survivor.learners(),
            shared_catalog: None,
            epoch_offset: 0,
            assumed_down: recovery.assumed_down_groups.iter().copied().collect(),
        })
    }

    pub async fn survey_groups(
        &mut self,
        transport: &Transport,
        config: &Config,
        local: &NodeAddress,
        survivor: &SurvivorState,
    ) {
        self.version_max = self.version_max.min(config.cluster_version_max());
        #[cfg(feature = "sim")]
        if crate::rt::sim::has_bug(crate::rt::sim::Bug::RecoverWithoutQueryingOtherGroups) {
            return;
        }
        let former = survivor
            .addresses
            .iter()
            .filter_map(|address| address.parse().ok());
        let contacts = former.chain(config.join()).chain(config.cluster_peers());
        self.survey
            .run(transport, local, self.group, contacts.collect())
            .await;
        self.shared_catalog = self.survey.fetch_shared_catalog(transport).await;
        self.epoch_offset = self.epoch_offset_for(local);
    }

    /// The offset that the node at `address` adds to the new epoch. Two nodes that are both recovered before either one
    /// starts cannot know of each other, and with equal epochs neither would fence the other. Former members of the
    /// group always get distinct offsets.
    fn epoch_offset_for(&self, address: &NodeAddress) -> u32 {
        let members: BTreeSet<&NodeAddress> = self.data_nodes().map(|one| &one.address).collect();
        let hash = xxh3_64(address.to_string().as_bytes());
        let hashed =
            RECOVERY_EPOCH_OFFSET_COUNT + (hash % u64::from(RECOVERY_EPOCH_OFFSET_COUNT)) as u32;
        let rank = members.iter().position(|one| *one == address);
        rank.map_or(hashed, |rank| rank as u32)
    }

    fn other_groups(&self) -> impl Iterator<Item = SplitAttempt> {
        self.survey
            .map
            .groups_with_final_split()
            .filter(|one| one.group != self.group)
    }

    /// The new group of a split that is still in progress at the end of the log; `None` if there is no such split, or
    /// its new group is known to exist.
    fn undecided_split(&self) -> Option<SplitTarget> {
        let to = self.learners.iter().find_map(|(_, to)| *to)?;
        self.survey.map.epoch(to.group).is_none().then_some(to)
    }

    fn is_partitioned(&self) -> bool {
        self.group > 0 || self.other_groups().next().is_some() || self.undecided_split().is_some()
    }

    /// The learners that do not respond. A split that this node has missed may have made them a new group.
    fn unreachable_learners(&self) -> Vec<&str> {
        let addresses = self.learners.iter().map(|(one, _)| &one.address[..]);
        addresses
            .filter(|address| !self.survey.has_responded(address))
            .collect()
    }

    /// The cluster id to keep; `None` if the node starts a new cluster. The id is also kept if other groups may exist,
    /// so that this group gives up their slots once it learns of them.
    pub fn cluster_id(&self) -> Option<u64> {
        let may_have_split = self.supports_version_3()
            && (!self.unreachable_learners().is_empty()
                || self.unknown_assumed_down_groups().next().is_some());
        self.survey
            .cluster_id
            .filter(|_| self.is_partitioned() || may_have_split)
    }

    /// The other groups that have not responded.
    fn unresponsive_groups(&self) -> BTreeSet<u16> {
        let ids = self.other_groups().map(|one| one.group);
        let mut down: BTreeSet<u16> = ids.filter(|id| self.survey.leader(*id).is_none()).collect();
        let leaving = self.learners.iter().filter(|(_, to)| to.is_some());
        let responsive = leaving
            .clone()
            .filter(|(one, _)| self.survey.has_responded(&one.address));
        if responsive.count() <= leaving.count() / 2 {
            down.extend(self.undecided_split().map(|to| to.group));
        }
        down
    }

    /// The groups in `--assume-down` whose ids (first slots) lie within this group's slots. No responding node knows
    /// them.
    fn unknown_assumed_down_groups(&self) -> impl Iterator<Item = u16> {
        let inside = self.group + 1..self.home_range().end;
        self.assumed_down.range(inside).copied()
    }

    /// Whether the group can continue at cluster version 3: it is at that version already, or all groups have responded
    /// and support it.
    fn supports_version_3(&self) -> bool {
        let is_supported = self
            .survey
            .common_version()
            .is_some_and(|version| Feature::Epochs.is_in(version))
            && Feature::Epochs.is_in(self.version_max);
        Feature::Epochs.is_in(self.version)
            || is_supported && self.is_partitioned() && self.unresponsive_groups().is_empty()
    }

    /// The group's members other than witnesses, according to the group map.
    fn data_nodes(&self) -> impl Iterator<Item = &MemberView> {
        let members = self.survey.map.members();
        members.filter_map(|(id, one)| (id == self.group && !one.is_witness).then_some(one))
    }

    /// Whether the group has continued in a later epoch than that of the surviving node's log.
    fn is_superseded(&self) -> bool {
        !self.is_restored && self.survey.map.epoch(self.group) > Some(self.epoch)
    }

    /// The reason to reject the recovery, if any. `restored` is the slots whose keys the directory holds.
    pub fn rejection_reason(
        &self,
        recovery: &RecoveryOptions,
        restored: &SlotSet,
    ) -> Option<String> {
        let (survey, group, slots) = (&self.survey, self.group, self.slots());
        if survey.map.owners().is_retired(group) {
            return Some(format!("Group {group} has been retired."));
        }
        if let Some(leader) = survey.leader(group) {
            return Some(format!(
                "Group {group} is running, led by {}.",
                leader.address.client()
            ));
        }
        if self.next_epoch() > EPOCH_MAX {
            return Some(
                "The cluster has used up its epochs: restore a backup into a new one.".into(),
            );
        }
        let running = self.data_nodes().find(|one| survey.is_running(one));
        if let Some(one) = running.filter(|_| recovery.as_group.is_some() || self.is_superseded()) {
            return Some(format!(
                "{} still runs with the current data of group {group}: recover the group there, or stop it.",
                one.address.client()
            ));
        }
        recovery.as_group?;
        if self.other_groups().next().is_none() {
            Some("No node of a partitioned cluster answers: name one with --join.".into())
        } else if survey.map.epoch(group).is_none() {
            Some(format!("The cluster has no group {group}."))
        } else if !slots.is_subset(restored) {
            Some(format!(
                "This directory was restored with slots {restored}, but group {group} has slots {slots}: restore \
                 again with --slots {slots}."
            ))
        } else if !self.supports_version_3()
            || survey
                .common_version()
                .is_some_and(|common| !Feature::Epochs.is_in(common))
        {
            Some(
                "--as-group needs cluster version 3: upgrade the nodes of the other groups first."
                    .into(),
            )
        } else {
            None
        }
    }

    /// The message to show if `--assume-down` does not list every unresponsive group.
    pub fn assume_down_error(&self) -> Option<String> {
        let down = self.unresponsive_groups();
        let ids: Vec<String> = down.iter().map(u16::to_string).collect();
        (!down.is_subset(&self.assumed_down)).then(|| {
            format!(
                "A group that does not answer may know of a split that this node has missed, and two groups would then \
                 serve the same slots. Bring those groups back, or add --assume-down {}.",
                ids.join(",")
            )
        })
    }

    fn next_epoch(&self) -> u32 {
        let marked = self
            .learners
            .iter()
            .filter_map(|(_, to)| to.as_ref()?.epoch);
        let highest = marked.fold(self.epoch.max(self.survey.map.highest_epoch()), u32::max);
        match self.supports_version_3() {
            true => (highest / RECOVERY_EPOCH_STEP + 1) * RECOVERY_EPOCH_STEP + self.epoch_offset,
            false => self.epoch,
        }
    }

    fn next_group_in_slot_order(&self) -> Option<SplitAttempt> {
        self.other_groups().find(|one| one.group > self.group)
    }

    /// The slots that the group will have.
    pub fn slots(&self) -> SlotSet {
        self.survey.map.owners().slots_of(self.home_range())
    }

    fn home_range(&self) -> SlotRange {
        SlotRange {
            start: self.group,
            end: self
                .next_group_in_slot_order()
                .map_or(SlotRange::ALL.end, |next| next.group),
        }
    }

    /// The group's id, epoch and first log entry after the recovery. `written_ms` is the time of the log's last entry.
    pub fn recovery_plan(&self, written_ms: Option<u64>) -> RecoveryPlan {
        let commands = self.encode_recovery_commands();

        RecoveryPlan {
            group: self.group,
            epoch: self.next_epoch(),
            // The recovery commands use neither the entry's timestamp nor its random seed.
            payload: (!commands.is_empty()).then(|| {
                entry::of_internal_commands(&commands, written_ms.unwrap_or_else(clock::now_ms))
            }),
        }
    }

    fn encode_recovery_commands(&self) -> Vec<u8> {
        let mut commands = Vec::new();
        let mut push = |id: u16, arguments: &[&[u8]]| {
            mutation::write_slices(&mut commands, id, mutation::NO_SINGLE_SLOT, 0, arguments);
        };
        let digits = |number: u64| number.to_string().into_bytes();
        let (next, revision) = (
            self.next_group_in_slot_order(),
            self.survey.map.highest_catalog_revision(),
        );
        let shares_catalog = self.group == 0 && self.is_partitioned();
        if !self.supports_version_3() {
            if let Some(next) = next {
                push(RELEASE_SLOTS_ID, &[&digits(next.group.into())]);
            }
            if shares_catalog {
                push(
                    CATALOG_CHANGE_ID,
                    &[&CatalogChange::jump_revision_past(revision).to_bytes()],
                );
            }
            return commands;
        }
        push(
            CATALOG_CHANGE_ID,
            &[&CatalogChange::default()
                .with_version(self.version.max(version::THIRD))
                .to_bytes()],
        );
        if self.is_restored {
            push(BECOME_GROUP_ID, &[&digits(self.group.into())]);
        }
        let owners = self.survey.map.owners();
        if !owners.is_empty() {
            push(ADOPT_OWNERS_ID, &[owners.to_string().as_bytes()]);
        }
        if let Some(next) = next {
            push(
                CEDE_SLOTS_ID,
                &[&digits(next.group.into()), &digits(next.epoch.into())],
            );
        }
        // The log may end before this group took ownership of its slots after a split. If the other groups list this
        // group, it did take ownership. Otherwise it requests the slots from the group that it was split from, as after
        // any split.
        if self.survey.map.epoch(self.group).is_some() {
            push(TAKE_SLOT_OWNERSHIP_ID, &[&digits(self.group.into())]);
        }
        if let Some(copy) = &self.shared_catalog {
            push(ADOPT_CATALOG_ID, &[copy]);
        }
        if shares_catalog {
            push(BUMP_REVISION_ID, &[&digits(revision)]);
        }
        // The recovery generation, a number that each forced recovery raises, is derived from the epoch. The other
        // groups remember the epoch even if this group has lost its log.
        let generation = self.next_epoch() / RECOVERY_EPOCH_STEP;
        let missing = self
            .unknown_assumed_down_groups()
            .map(|group| digits(group.into()));
        let arguments: Vec<Vec<u8>> = once(digits(generation.into())).chain(missing).collect();
        push(
            RECORD_RECOVERY_ID,
            &Vec::from_iter(arguments.iter().map(Vec::as_slice)),
        );
        commands
    }
}

/// Formats the report for the operator. Each line is preceded by a newline.
impl fmt::Display for GroupRecovery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_partitioned() {
            write!(
                f,
                "\nIt will be group {}, with slots {}.",
                self.group,
                self.slots()
            )?;
        }
        let moved = self
            .survey
            .map
            .owners()
            .slots_where(|claim| claim.epoch > 0)
            .intersection(&self.slots());
        if !moved.is_empty() && !self.is_restored {
            write!(
                f,
                "\nSlots {moved} came to it by moves. If this node missed part of a move, keys from before it are lost too."
            )?;
        }
        if self.is_superseded() {
            let nodes: Vec<String> = self.data_nodes().map(|one| one.address.client()).collect();
            write!(
                f,
                "\nThe group has continued without this node, on {}. All that was written there will be lost.",
                nodes.join(", ")
            )?;
        }
        for SplitAttempt { group, .. } in self.other_groups() {
            write!(
                f,
                "\nGroup {group} has slots {}, ",
                self.survey.map.routed_slots(group)
            )?;
            match self.survey.leader(group) {
                Some(leader) => write!(f, "and is led by {}.", leader.address.client())?,
                None => f.write_str("and its leader is unreachable.")?,
            }
        }
        if let Some(SplitTarget { group, .. }) = self.undecided_split() {
            write!(
                f,
                "\nIts log ends in a split, which may yet give the slots from {group} on to group {group}."
            )?;
        } else if let unreachable @ [_, ..] = &self.unreachable_learners()[..] {
            write!(
                f,
                "\nThese learners do not answer: {}. If a split has made them a group, bring them back first.",
                unreachable.join(", ")
            )?;
        }
        for group in self.unknown_assumed_down_groups() {
            let outcome = match self.supports_version_3() && self.cluster_id().is_some() {
                true => "If it returns as their owner, what was written to them here is lost.",
                false => "It must not return.",
            };
            write!(
                f,
                "\nNo reachable node can confirm group {group}, so this node will serve its slots. {outcome}"
            )?;
        }
        if self.other_groups().next().is_some() {
            let source = if self.shared_catalog.is_some() && self.supports_version_3() {
                "the newest of any group"
            } else {
                "this node's"
            };
            let until = if self.group == 0 {
                "in all groups"
            } else {
                "until group 0 has newer ones"
            };
            write!(
                f,
                "\nUsers, functions and settings will be {source}, {until}."
            )?;
        }
        if !self.supports_version_3() {
            f.write_str(
                "\nBelow cluster version 3 clients are not told of the recovery: reset change feed consumers and \
                 drop ETags.",
            )?;
        }
        Ok(())
    }
}
