//! Finds the groups of a partitioned cluster. A cluster of one group, or any other server, is one group with all slots.

use crate::backup_store::{missing_slots, parse_slots};
use crate::resp_client::{Endpoint, Info};
use crate::slot::SlotRange;

use super::link::Link;

/// How a message ends when a group has other slots than the tool was told.
pub const CHANGED: &str =
    "the cluster was split meanwhile, or its nodes do not agree yet; try again";

/// A group, and the node that a tool talks to.
#[derive(Clone)]
pub struct Group {
    pub slots: SlotRange,
    pub endpoint: Endpoint,
}

impl Group {
    pub fn whole(endpoint: &Endpoint) -> Group {
        Group {
            slots: SlotRange::ALL,
            endpoint: endpoint.clone(),
        }
    }

    /// The groups with their leaders, in slot order, according to a node of a partitioned cluster.
    ///
    /// # Errors
    /// It refuses, or does not know a group for every slot.
    pub fn list(link: &mut Link) -> Result<Vec<Group>, String> {
        let seed = link.endpoint.clone();
        let ranges = link.slot_ranges(&seed)?.into_iter();
        let groups = ranges.map(|(first, last, host, port)| Group {
            slots: SlotRange {
                start: first as u16,
                end: last as u16 + 1,
            },
            endpoint: Endpoint {
                host,
                port,
                ..seed.clone()
            },
        });
        let groups: Vec<Group> = groups.collect();
        let ranges: Vec<SlotRange> = groups.iter().map(|group| group.slots).collect();
        match missing_slots(&ranges).as_deref() {
            Ok([]) => Ok(groups),
            Ok([slots, ..]) | Err(slots) => Err(format!(
                "{seed} does not know which group serves slots {slots}: {CHANGED}"
            )),
        }
    }

    /// The groups to which an import writes.
    ///
    /// # Errors
    /// The server may be partitioned, and its groups cannot be listed.
    pub fn of_target(link: &mut Link) -> Result<Vec<Group>, String> {
        let info = Info::of(&link.call(&["INFO", "cluster"])?);
        if info.field("cluster_forming") == Some("1") {
            let why = "the cluster is still forming its groups; try again";
            return Err(format!("{}: {why}", link.endpoint));
        }
        if is_partitioned(&info) {
            return Group::list(link);
        }
        if info.is_cluster().is_none()
            && link.is_cluster_node(None)?
            && Group::list(link)?.len() > 1
        {
            let why = "the user needs +info to import into a partitioned cluster";
            return Err(format!("{}: {why}", link.endpoint));
        }
        Ok(vec![Group::whole(&link.endpoint)])
    }

    /// Checks what the node says of its own slots, which unlike its map of the others is never outdated.
    ///
    /// # Errors
    /// They are not this group's.
    pub fn check_slots(&self, found: SlotRange) -> Result<(), String> {
        match found == self.slots {
            true => Ok(()),
            false => Err(format!(
                "{} has slots {found}, not {}: {CHANGED}",
                self.endpoint, self.slots
            )),
        }
    }

    /// Adds to an error which group it is about, if there are several.
    pub fn explain(&self, why: String) -> String {
        match self.slots == SlotRange::ALL {
            true => why,
            false => format!("the group of slots {}: {why}", self.slots),
        }
    }
}

/// The slots of a quorate node's own group, from its `INFO cluster`.
pub fn own_slots(info: &Info) -> Option<SlotRange> {
    parse_slots(info.field("cluster_group_slots")?.as_bytes()).ok()
}

pub fn is_partitioned(info: &Info) -> bool {
    own_slots(info).is_some_and(|slots| slots != SlotRange::ALL)
}
