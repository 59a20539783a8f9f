//! The custom commands and types of an embedding application that the members of a Raft group have. From cluster
//! version 5 on, the log may use only those that are *deployed*: that all members have. So an application can be
//! upgraded one node at a time.
//!
//! | row | written by | value |
//! |---|---|---|
//! | `node`, then a node id | that node | its [`Registrations`] |
//! | `members` | the leader | the ids of the members that store data |
//! | `deployed` | each change of the other rows | the [`Registrations`] that all members have |
//!
//! Ids have 8 bytes, little-endian. The table is empty until a member has registered something.
//!
//! A member without a row, such as one that has just joined, counts as having exactly what is deployed already.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Catalog, CatalogChange, Feature, Row, Table};

const NODE_ROW_PREFIX: &[u8] = b"node";
const MEMBERS_ROW: &[u8] = b"members";
const DEPLOYED_ROW: &[u8] = b"deployed";

/// Names of custom commands and types. Encoded as the lines `command NAME` and `type NAME VERSION`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Registrations {
    /// Sorted.
    commands: Vec<String>,
    /// The newest format version of each type.
    types: BTreeMap<String, u32>,
}

impl Registrations {
    pub fn new<'n>(
        commands: impl IntoIterator<Item = &'n str>,
        types: impl IntoIterator<Item = (&'n str, u32)>,
    ) -> Registrations {
        let mut commands = Vec::from_iter(commands.into_iter().map(String::from));
        commands.sort_unstable();
        let types = types
            .into_iter()
            .map(|(name, version)| (name.into(), version));
        Registrations {
            commands,
            types: types.collect(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.commands.is_empty() && self.types.is_empty()
    }

    fn has_command(&self, name: &[u8]) -> bool {
        let found = self
            .commands
            .binary_search_by(|known| known.as_bytes().cmp(name));
        found.is_ok()
    }

    fn intersection(mut self, other: &Registrations) -> Registrations {
        self.commands
            .retain(|name| other.has_command(name.as_bytes()));
        self.types.retain(|name, version| {
            let theirs = other.types.get(name);
            theirs
                .inspect(|theirs| *version = (*version).min(**theirs))
                .is_some()
        });
        self
    }

    fn to_bytes(&self) -> Vec<u8> {
        let commands = self.commands.iter().map(|name| format!("command {name}\n"));
        let types = (self.types.iter()).map(|(name, version)| format!("type {name} {version}\n"));
        String::from_iter(commands.chain(types)).into_bytes()
    }

    fn from_bytes(bytes: &[u8]) -> Option<Registrations> {
        let (mut commands, mut types) = (Vec::new(), Vec::new());
        for line in std::str::from_utf8(bytes).ok()?.lines() {
            match line.split_once(' ')? {
                ("command", name) => commands.push(name),
                ("type", rest) => {
                    let (name, version) = rest.rsplit_once(' ')?;
                    types.push((name, version.parse().ok()?));
                }
                _ => return None,
            }
        }
        Some(Registrations::new(commands, types))
    }
}

fn node_row_name(node: u64) -> Vec<u8> {
    [NODE_ROW_PREFIX, &node.to_le_bytes()].concat()
}

fn node_of_row(name: &[u8]) -> Option<u64> {
    let id = name.strip_prefix(NODE_ROW_PREFIX)?;
    Some(u64::from_le_bytes(id.try_into().ok()?))
}

pub(super) fn is_known_row(name: &[u8], value: &[u8]) -> bool {
    match name {
        MEMBERS_ROW => value.len().is_multiple_of(size_of::<u64>()),
        _ => {
            (name == DEPLOYED_ROW || node_of_row(name).is_some())
                && Registrations::from_bytes(value).is_some()
        }
    }
}

impl Catalog {
    /// Whether the log may use the custom command `name`.
    pub fn is_command_deployed(&self, name: &[u8]) -> bool {
        (self.deployed.as_ref()).is_none_or(|deployed| deployed.has_command(name))
    }

    /// The custom commands that all members are known to have.
    #[inline]
    pub fn deployed_commands(&self) -> &[String] {
        (self.deployed.as_ref()).map_or(&[], |deployed| &deployed.commands)
    }

    /// The newest format version of the custom type `name` that all members can read; `None` if the log may not use the
    /// type.
    pub fn deployed_type_version(&self, name: &str) -> Option<u32> {
        match &self.deployed {
            Some(deployed) => deployed.types.get(name).copied(),
            None => Some(u32::MAX),
        }
    }

    /// Whether the log may use all of `registrations`. Never before the cluster version is known.
    pub fn is_deployed(&self, registrations: &Registrations) -> bool {
        let contains = |deployed: &Arc<Registrations>| {
            registrations.clone().intersection(deployed) == *registrations
        };
        registrations.is_empty()
            || self.is_initialized() && self.deployed.as_ref().is_none_or(contains)
    }

    /// Whether every member has published its registrations, and those of `node` are `current`.
    pub fn has_all_registrations(&self, node: u64, current: &Registrations) -> bool {
        let has_row = |member| self.registrations_of(member).is_some();
        self.registrations_of(node).as_ref() == Some(current)
            && self
                .listed_members()
                .is_some_and(|mut all| all.all(has_row))
    }

    /// Adds the rows to `change` by which `node` publishes its `registrations`, if the catalog lacks them. The leader
    /// also passes the ids of the `members` that store data.
    pub fn publish_registrations(
        &self,
        (node, registrations): (u64, &Registrations),
        members: Option<&[u64]>,
        change: &mut CatalogChange,
    ) {
        let version = change.version().unwrap_or(0).max(self.version());
        let is_unused = registrations.is_empty() && self.rows_of(Table::Application).len() == 0;
        if is_unused || !Feature::DeployedRegistrations.is_in(version) {
            return;
        }
        let mut put = |name: &[u8], value: Vec<u8>| {
            if self.row(Table::Application, name) != Some(&value) {
                change.rows.push(Row::put(Table::Application, name, value));
            }
        };
        put(&node_row_name(node), registrations.to_bytes());
        let Some(members) = members else {
            return;
        };
        let ids = members.iter().flat_map(|id| id.to_le_bytes());
        put(MEMBERS_ROW, ids.collect());
        // Until now all members had to have the same registrations, and their commands may be in flight.
        if self.is_initialized() && !self.supports(Feature::DeployedRegistrations) {
            put(DEPLOYED_ROW, registrations.to_bytes());
        }
        for (name, _) in self.rows_of(Table::Application) {
            if node_of_row(name).is_some_and(|node| !members.contains(&node)) {
                change.rows.push(Row::remove(Table::Application, name));
            }
        }
    }

    fn listed_members(&self) -> Option<impl Iterator<Item = u64>> {
        let (ids, _) = self.row(Table::Application, MEMBERS_ROW)?.as_chunks();
        Some(ids.iter().map(|id| u64::from_le_bytes(*id)))
    }

    fn registrations_of(&self, node: u64) -> Option<Registrations> {
        Registrations::from_bytes(self.row(Table::Application, &node_row_name(node))?)
    }

    pub(super) fn read_deployed(&self) -> Registrations {
        let row = self.row(Table::Application, DEPLOYED_ROW);
        row.and_then(Registrations::from_bytes).unwrap_or_default()
    }

    /// The row `deployed`, as it follows from the others. Applying it again changes nothing.
    pub(super) fn next_deployed_row(&self) -> Option<Row> {
        let of_member = |node| {
            self.registrations_of(node)
                .unwrap_or_else(|| self.read_deployed())
        };
        let all = self.listed_members()?.map(of_member);
        let deployed = all.reduce(|all, one| all.intersection(&one))?;
        Some(Row::put(
            Table::Application,
            DEPLOYED_ROW,
            deployed.to_bytes(),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::version::{FIFTH, FOURTH};

    fn at_version(version: u16) -> Catalog {
        let mut catalog = Catalog::default();
        let change = CatalogChange::default().with_version(version);
        catalog.apply_change(change).unwrap();
        catalog
    }

    /// Node 1 leads `members`.
    fn publish(catalog: &mut Catalog, node: u64, registrations: &Registrations, members: &[u64]) {
        let (mut change, members) = (CatalogChange::default(), (node == 1).then_some(members));
        catalog.publish_registrations((node, registrations), members, &mut change);
        catalog.apply(&change.to_bytes()).unwrap();
        assert_eq!(Catalog::from_bytes(catalog.as_bytes()).unwrap(), *catalog);
    }

    #[test]
    fn only_what_all_members_have_is_deployed() {
        let old = Registrations::new(["take"], [("notes", 1)]);
        let new = Registrations::new(["take", "give"], [("notes", 2), ("cart", 1)]);
        let mut catalog = at_version(FIFTH);
        publish(&mut catalog, 1, &Registrations::default(), &[1, 2]);
        assert_eq!(catalog, at_version(FIFTH));
        publish(&mut catalog, 1, &new, &[1, 2]);
        assert!(!catalog.is_command_deployed(b"take") && !catalog.has_all_registrations(1, &new));
        publish(&mut catalog, 2, &old, &[]);
        assert!(catalog.is_deployed(&old) && catalog.has_all_registrations(1, &new));
        assert!(!catalog.is_command_deployed(b"give"));
        let versions = ["notes", "cart"].map(|name| catalog.deployed_type_version(name));
        assert_eq!(versions, [Some(1), None]);
        // A joining member neither revokes a command nor lets a new one pass.
        publish(&mut catalog, 1, &new, &[1, 2, 3]);
        publish(&mut catalog, 2, &new, &[]);
        assert!(catalog.is_deployed(&old) && !catalog.is_deployed(&new));
        publish(&mut catalog, 3, &Registrations::default(), &[]);
        assert!(!catalog.is_command_deployed(b"take"));
        publish(&mut catalog, 1, &new, &[1, 2]);
        assert!(catalog.is_deployed(&new) && catalog.registrations_of(3).is_none());
    }

    #[test]
    fn commands_stay_usable_while_the_cluster_version_rises() {
        let registrations = Registrations::new(["take"], []);
        let mut catalog = at_version(FOURTH);
        publish(&mut catalog, 1, &registrations, &[1, 2]);
        assert!(catalog == at_version(FOURTH) && catalog.is_command_deployed(b"any"));
        let mut change = CatalogChange::default().with_version(FIFTH);
        catalog.publish_registrations((1, &registrations), Some(&[1, 2]), &mut change);
        catalog.apply_change(change).unwrap();
        assert!(catalog.is_command_deployed(b"take") && !catalog.is_command_deployed(b"any"));
    }
}
