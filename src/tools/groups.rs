//! Finds the Raft groups of a *partitioned* cluster, one whose slots are divided among several groups. Any other
//! cluster or server is treated as one group with all slots.

use crate::base::slot::SlotRange;
use crate::base::slot_set::SlotSet;
use crate::net::resp_client::{Endpoint, Info};
use crate::storage::backup_store::{MISSING_SLOTS_FIELD, missing_slots};

use super::link::Link;
use super::outcome::Omissions;

/// The end of the error message when a group's slots are not the expected ones.
const SLOTS_CHANGED_HINT: &str =
    "the cluster was split meanwhile, slots have moved, or its nodes do not agree yet; try again";

/// A Raft group's slots, and the node of that group that the tool connects to.
#[derive(Clone)]
pub struct Group {
    pub slots: SlotSet,
    pub endpoint: Endpoint,
}

impl Group {
    pub fn with_all_slots(endpoint: &Endpoint) -> Group {
        Group {
            slots: SlotSet::all(),
            endpoint: endpoint.clone(),
        }
    }

    /// Asks a node of a partitioned cluster for all groups, in slot order. Each endpoint is that of the group's leader.
    ///
    /// # Errors
    /// If `CLUSTER SLOTS` fails, or the node does not know a group for every slot.
    pub fn list(link: &mut Link) -> Result<Vec<Group>, String> {
        let (groups, missing) = Group::list_with_missing_slots(link)?;
        match missing.first() {
            None => Ok(groups),
            Some(slots) => Err(unknown_owner_error(&link.endpoint, slots)),
        }
    }

    /// Like [`Group::list`], but also returns the slots for which the node knows no group, instead of failing.
    ///
    /// # Errors
    /// If `CLUSTER SLOTS` fails, or the node reports two groups for a slot.
    pub fn list_with_missing_slots(link: &mut Link) -> Result<(Vec<Group>, Vec<SlotSet>), String> {
        let seed = link.endpoint.clone();
        let mut groups: Vec<Group> = Vec::new();
        for (first, last, host, port) in link.slot_ranges(&seed)? {
            let slots = SlotSet::from(SlotRange {
                start: first as u16,
                end: last as u16 + 1,
            });
            match groups
                .iter_mut()
                .find(|group| (&group.endpoint.host, group.endpoint.port) == (&host, port))
            {
                Some(group) => group.slots = group.slots.union(&slots),
                None => groups.push(Group {
                    slots,
                    endpoint: Endpoint {
                        host,
                        port,
                        ..seed.clone()
                    },
                }),
            }
        }
        let missing = missing_slots(groups.iter().map(|group| &group.slots))
            .map_err(|twice| unknown_owner_error(&seed, &twice))?;
        Ok((groups, missing.ranges().map(SlotSet::from).collect()))
    }

    /// The groups to which an import writes.
    ///
    /// # Errors
    /// If the cluster is still forming, or may be partitioned but its groups cannot be listed.
    pub fn list_for_import(link: &mut Link) -> Result<Vec<Group>, String> {
        let info = Info::from_reply(&link.call(&["INFO", "cluster"])?);
        if info.field("cluster_forming") == Some("1") {
            let reason = "the cluster is still forming its groups; try again";
            return Err(format!("{}: {reason}", link.endpoint));
        }
        if is_partitioned(&info) {
            return Group::list(link);
        }
        if info.is_cluster().is_none()
            && link.is_cluster_node(None)?
            && Group::list(link)?.len() > 1
        {
            let reason = "the user needs +info to import into a partitioned cluster";
            return Err(format!("{}: {reason}", link.endpoint));
        }
        Ok(vec![Group::with_all_slots(&link.endpoint)])
    }

    /// Compares this group's slots with `found`, the slots that the group's node reports for itself. That report is
    /// never stale, unlike the slot map from which the group was listed.
    ///
    /// # Errors
    /// If the slot ranges differ.
    pub fn check_slots(&self, found: &SlotSet) -> Result<(), String> {
        match *found == self.slots {
            true => Ok(()),
            false => Err(format!(
                "{} has slots {found}, not {}: {SLOTS_CHANGED_HINT}",
                self.endpoint, self.slots
            )),
        }
    }

    /// Prefixes an error with this group's slots, if the cluster has several groups.
    pub fn add_context(&self, reason: String) -> String {
        match self.slots.is_all() {
            true => reason,
            false => format!("the group of slots {}: {reason}", self.slots),
        }
    }
}

/// The error for slots that a node's slot map assigns to no group, or to two.
pub fn unknown_owner_error(node: &Endpoint, slots: &SlotSet) -> String {
    format!("{node} does not know which group serves slots {slots}: {SLOTS_CHANGED_HINT}")
}

/// If this RDB auxiliary field lists slots that a partial export lacks, records them as an omission.
pub fn record_missing_slots(name: &[u8], value: &[u8], omissions: &mut Omissions) {
    if name == MISSING_SLOTS_FIELD.as_bytes() {
        let reason = "range of slots that this partial export lacks";
        omissions.add(reason, || format!("slots {}", value.escape_ascii()));
    }
}

/// The slots of a quorate node's own group, from its `INFO cluster`.
pub fn own_group_slots(info: &Info) -> Option<SlotSet> {
    info.field("cluster_group_slots")?.parse().ok()
}

pub fn is_partitioned(info: &Info) -> bool {
    own_group_slots(info).is_some_and(|slots| !slots.is_all())
}
