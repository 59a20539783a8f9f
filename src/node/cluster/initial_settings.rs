//! The cluster-wide settings, users and `groups` that the nodes of a bootstrap were given. Whichever node leads first
//! writes them to the catalog, so before the bootstrap each node gets those of all. Nodes that contradict each other form
//! no cluster.
//!
//! The `InitialSettings` RPC has one byte for the request's kind, and then a `CatalogChange`:
//!
//! | kind | the receiver | response after the byte 0 |
//! |---|---|---|
//! | 0 | reports the rows of its own configuration, and forgets those of an earlier attempt | a `CatalogChange` |
//! | 1 | adopts and persists the rows | none |
//! | 2 | compares the rows with its catalog | 0 unless it has always been alone; else 1 if it lacks any, or 2 |
//! | 3 | reports its history (`edited_settings.rs`) | fingerprints; an earlier release responds as to kind 2 |

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;

use crate::base::address::NodeAddress;
use crate::base::config::Config;
use crate::base::escape;
use crate::catalog::{
    Catalog, CatalogChange, Feature, KEYSPACE_EVENTS_SETTING, Row, Table, is_former_default,
    version, version_of_setting,
};
use crate::command::{ConfiguredUsers, users};
use crate::raft::response::{parse_error, unsupported};
use crate::raft::{Member, PeerCall};
use crate::storage::log::meta::MetaStore;

use super::membership::Cluster;
use super::{earlier_release, rpc};

/// Key in the meta store: the adopted rows as a `CatalogChange`, or empty.
const ADOPTED_KEY: &str = "initial-settings";

const REPORT: u8 = 0;
const ADOPT: u8 = 1;
const COMPARE: u8 = 2;
pub(super) const HISTORY: u8 = 3;

const HAS_HAD_MEMBERS: u8 = 0;
const ALONE_AND_LACKS_ROWS: u8 = 1;
const ALONE_AND_HAS_ROWS: u8 = 2;

pub struct InitialSettings {
    pub(super) own: CatalogChange,
    /// The line `notify-keyspace-events`. It is no part of a bootstrap, since the cluster inherits it from every node.
    pub(super) keyspace_events: Option<Row>,
    /// Those of all nodes of the bootstrap, if they are more.
    adopted: RefCell<Option<CatalogChange>>,
}

impl InitialSettings {
    pub fn new(config: &Config, users: &ConfiguredUsers) -> InitialSettings {
        let mut own = CatalogChange::from_settings(config.lines_for_all());
        let is_inherited = |row: &mut Row| row.name == KEYSPACE_EVENTS_SETTING.as_bytes();
        let keyspace_events = own.rows.extract_if(.., is_inherited).last();
        // Earlier releases ignored the settings of Bloom filters, so these must not keep a cluster from starting.
        if !Feature::ModuleTypes.is_in(config.cluster_version_max().min(version::supported())) {
            own.rows.retain(|row| !row.name.starts_with(b"bf-"));
        }
        let users = users.change_to_match_settings(&Catalog::default());
        let groups = (config.initial_groups() > 1)
            .then(|| CatalogChange::plan_groups(config.initial_groups()));
        own.rows.extend(
            users
                .into_iter()
                .chain(groups)
                .flat_map(|change| change.rows),
        );
        InitialSettings {
            own,
            keyspace_events,
            adopted: RefCell::default(),
        }
    }

    /// Loads the adopted rows, since a node can be killed between the bootstrap and the first change of the catalog.
    pub fn load_adopted(&self, meta: &MetaStore) {
        let stored = meta.get(ADOPTED_KEY).filter(|rows| !rows.is_empty());
        self.adopted
            .replace(stored.and_then(|rows| CatalogChange::from_bytes(&rows).ok()));
    }

    /// The first change of a new cluster's catalog, without the cluster version.
    pub fn change(&self) -> CatalogChange {
        let mut change = self
            .adopted
            .borrow()
            .clone()
            .unwrap_or_else(|| self.own.clone());
        // A row that has the default value is not written, since an explicit `script-max-memory` is not fitted to the
        // members.
        let defaults = Catalog::default();
        change.rows.retain(|row| {
            match (
                row.table,
                text_of(&row.name),
                row.value.as_deref().map(text_of),
            ) {
                (Table::Settings, name, Some(value)) => !defaults.setting_equals(&name, &value),
                _ => true,
            }
        });
        change.only_if_uninitialized = true;
        change
    }

    /// [`InitialSettings::change`] without the settings that `version` lacks, if they ask for its behaviour anyway.
    pub fn change_at(&self, version: u16) -> CatalogChange {
        let mut change = self.change();
        change.rows.retain(|row| {
            let (name, value) = (text_of(&row.name), row.value.as_deref().map(text_of));
            row.table != Table::Settings
                || version_of_setting(&name) <= version
                || !is_former_default(&name, &value.unwrap_or_default())
        });
        change
    }

    /// The cluster version that [`InitialSettings::change`] needs, and the setting that needs it.
    pub fn required_version(&self) -> (u16, String) {
        let of_row = |row: &Row| match row.table {
            Table::Settings => (version_of_setting(&text_of(&row.name)), subject_of(row)),
            Table::Partition => (version::SECOND, subject_of(row)),
            _ => (version::FIRST, String::new()),
        };
        let change = self.change_at(version::FIRST);
        change
            .rows
            .iter()
            .map(of_row)
            .max()
            .unwrap_or((version::FIRST, String::new()))
    }
}

fn text_of(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

pub(super) fn subject_of(row: &Row) -> String {
    match row.table {
        Table::Users => format!("the user {}", escape::field(&text_of(&row.name))),
        Table::Partition => "groups".into(),
        _ => text_of(&row.name),
    }
}

/// The rows of all `nodes`, each of which is given with its address.
///
/// # Errors
/// Two nodes have different values for a row.
fn merge(nodes: &[(&str, CatalogChange)]) -> Result<CatalogChange, String> {
    let mut merged: Vec<(&str, &Row)> = Vec::new();
    for (address, change) in nodes {
        for row in &change.rows {
            match merged
                .iter()
                .find(|(_, known)| (known.table, &known.name) == (row.table, &row.name))
            {
                None => merged.push((address, row)),
                Some((_, known)) if *known == row => {}
                Some((other, _)) => {
                    return Err(format!(
                        "{other} and {address} differ in {}, which is cluster-wide: make them equal, and restart \
                         the node that you have changed",
                        subject_of(row)
                    ));
                }
            }
        }
    }
    Ok(CatalogChange {
        only_if_uninitialized: false,
        rows: merged.into_iter().map(|(_, row)| row.clone()).collect(),
    })
}

/// Whether `change` would alter the settings, users or groups of `catalog`.
fn would_alter(catalog: &Catalog, change: CatalogChange) -> bool {
    let describe = |catalog: &Catalog| {
        let users = Vec::from_iter(
            users(catalog)
                .iter()
                .map(|user| (user.name().to_vec(), user.rules())),
        );
        (
            Vec::from_iter(catalog.settings()),
            users,
            catalog.planned_group_count(),
        )
    };
    let mut changed = catalog.clone();
    changed.apply_change(change).is_err() || describe(&changed) != describe(catalog)
}

fn lacks_settings_error(peer: &NodeAddress) -> String {
    format!(
        "{peer} runs alone, without the new nodes' cluster-wide settings, users or groups: restart it with them, or \
         accept its own with join"
    )
}

impl Cluster {
    /// The result is `None` if the peer runs an earlier release.
    pub(super) async fn call_about_settings(
        &self,
        peer: &NodeAddress,
        kind: u8,
        change: &CatalogChange,
    ) -> Result<Option<Vec<u8>>, String> {
        let request = [
            &[PeerCall::InitialSettings as u8, kind],
            &change.to_bytes()[..],
        ]
        .concat();
        let response = self.rpc.transport.call(peer, request.into()).await;
        let response = response.map_err(|error| error.to_string())?;
        match parse_error(&response).filter(|_| response != unsupported()) {
            Some(reason) => Err(format!("{peer}: {reason}")),
            None => Ok(rpc::parse_ok(&response).map(<[u8]>::to_vec)),
        }
    }

    /// The configured rows of each data node among this one and `others`, with its address. A witness has only its own.
    async fn collect_initial_settings<'m>(
        &'m self,
        others: &'m [Member],
    ) -> Result<Vec<(&'m str, CatalogChange)>, String> {
        let own = (&self.local.address[..], self.initial_settings.own.clone());
        let mut nodes = Vec::from_iter((!self.local.is_witness).then_some(own));
        for other in others
            .iter()
            .filter(|other| other.id != self.local.id && !other.is_witness)
        {
            let (address, none) = (other.address.parse()?, CatalogChange::default());
            if let Some(rows) = self.call_about_settings(&address, REPORT, &none).await? {
                nodes.push((&other.address, CatalogChange::from_bytes(&rows)?));
            }
        }
        Ok(nodes)
    }

    /// Gives each data node among `voters` the settings of all. Call it on a data node.
    ///
    /// # Errors
    /// The nodes contradict each other, or one does not answer.
    pub(super) async fn share_initial_settings(&self, voters: &[Member]) -> Result<(), String> {
        let nodes = self.collect_initial_settings(voters).await?;
        let merged = merge(&nodes)?;
        let has_groups = merged.rows.iter().any(|row| row.table == Table::Partition);
        if has_groups && voters.iter().any(|voter| voter.is_witness) {
            return Err(
                "a witness cannot be combined with groups: add it to its group with join".into(),
            );
        }
        for (address, _) in nodes
            .iter()
            .skip(1)
            .filter(|(_, own)| own.rows.len() < merged.rows.len())
        {
            self.call_about_settings(&address.parse()?, ADOPT, &merged)
                .await?;
        }
        let has_more = merged.rows.len() > self.initial_settings.own.rows.len();
        self.adopt_settings(has_more.then_some(merged)).await
    }

    async fn adopt_settings(&self, change: Option<CatalogChange>) -> Result<(), String> {
        let rows = change.as_ref().map_or(Vec::new(), CatalogChange::to_bytes);
        if self.meta.get(ADOPTED_KEY).unwrap_or_default() != rows {
            let stored = self.meta.put(ADOPTED_KEY, rows).await;
            stored.map_err(|error| format!("cannot persist the bootstrap's settings: {error}"))?;
        }
        self.initial_settings.adopted.replace(change);
        Ok(())
    }

    /// Those of `peers` that are marked as members, if this node may join them although it was to bootstrap with them.
    pub(super) async fn members_to_join(
        &self,
        peers: &[(Member, bool)],
        expected: usize,
    ) -> Option<Vec<NodeAddress>> {
        let members = self.joinable_peers(peers, expected).await;
        members
            .map_err(|reason| self.last_join_error.replace(Some(reason)))
            .ok()
    }

    /// Joining a node that has always been alone forms a cluster, so it has the conditions of a bootstrap: the expected
    /// nodes answer, no other has a cluster of its own, and the settings of all apply. While a rollout changes one
    /// node after another, the first ones would otherwise join different nodes, and drop their settings.
    async fn joinable_peers(
        &self,
        peers: &[(Member, bool)],
        expected: usize,
    ) -> Result<Vec<NodeAddress>, String> {
        let (mut in_cluster, mut alone, mut empty) = (Vec::new(), Vec::new(), Vec::new());
        for (peer, is_member) in peers {
            let address: NodeAddress = peer.address.parse()?;
            if !is_member {
                empty.push(peer.clone());
                continue;
            }
            match self
                .call_about_settings(&address, COMPARE, &CatalogChange::default())
                .await?
                .as_deref()
            {
                None => {
                    self.check_earlier_node(&address, peers).await?;
                    in_cluster.push(address);
                }
                Some([HAS_HAD_MEMBERS]) => in_cluster.push(address),
                Some(_) => alone.push(address),
            }
        }
        match &alone[..] {
            _ if !in_cluster.is_empty() => Ok(in_cluster),
            [first, second, ..] => Err(format!(
                "{first} and {second} each run alone: restart them with this node's cluster settings"
            )),
            [peer] if peers.len() + 1 >= expected => {
                let merged = merge(&self.collect_initial_settings(&empty).await?)?;
                match self
                    .call_about_settings(peer, COMPARE, &merged)
                    .await?
                    .as_deref()
                {
                    Some([ALONE_AND_LACKS_ROWS]) => Err(lacks_settings_error(peer)),
                    _ => Ok(alone),
                }
            }
            _ => Err(format!(
                "only {} of {expected} nodes answer",
                peers.len() + 1
            )),
        }
    }

    /// Refuses a node of an earlier release that runs alone, and lacks settings of the new ones among `peers`.
    async fn check_earlier_node(
        &self,
        address: &NodeAddress,
        peers: &[(Member, bool)],
    ) -> Result<(), String> {
        let empty = peers.iter().filter(|(_, is_member)| !is_member);
        let empty = Vec::from_iter(empty.map(|(peer, _)| peer.clone()));
        if empty.len() + 1 < peers.len() {
            return Ok(());
        }
        let hello = self.identify(address).await;
        let hello = hello.ok_or_else(|| format!("{address} does not answer"))?;
        let node = earlier_release::query(&self.rpc.transport, address, hello.cluster_id).await?;
        let Some(node) = node.filter(|node| node.is_alone) else {
            return Ok(());
        };
        let mut catalog = Catalog::default();
        let rows = node.rows(|table| matches!(table, Table::Settings | Table::Users));
        catalog.apply_change(rows.with_version(version::NEWEST))?;
        match would_alter(
            &catalog,
            merge(&self.collect_initial_settings(&empty).await?)?,
        ) {
            true => Err(lacks_settings_error(address)),
            false => Ok(()),
        }
    }

    pub async fn handle_initial_settings(self: Rc<Self>, request: Bytes) -> Bytes {
        let Some((kind, Ok(mut change))) = request
            .split_first()
            .map(|(kind, rows)| (*kind, CatalogChange::from_bytes(rows)))
        else {
            return rpc::error("truncated request");
        };
        let own = &self.initial_settings.own;
        let result = match kind {
            REPORT => self.adopt_settings(None).await.map(|()| own.to_bytes()),
            ADOPT => self.adopt_settings(Some(change)).await.map(|()| Vec::new()),
            HISTORY => Ok(self.stored_history()),
            _ if !self.standalone.has_always_been_alone() => Ok(vec![HAS_HAD_MEMBERS]),
            _ => {
                // This node has applied its own rows at its start. They may have been changed since, and its
                // `requirepass` has kept the default user's permissions.
                change.rows.retain(|row| !own.rows.contains(row));
                Ok(match &*self.catalog.borrow() {
                    Some(catalog) if !would_alter(catalog, change) => vec![ALONE_AND_HAS_ROWS],
                    _ => vec![ALONE_AND_LACKS_ROWS],
                })
            }
        };
        match result {
            Ok(result) => [&rpc::ok()[..], &result].concat().into(),
            Err(reason) => rpc::error(&reason),
        }
    }
}
