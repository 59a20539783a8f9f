//! The changes that a node proposes on its own initiative to the *catalog*: the replicated state other than keys, such
//! as settings, users and the cluster version.
//!
//! The leader initializes the catalog with the cluster-wide settings and users of the bootstrap's nodes. While the
//! cluster version is lower than the leader supports, the leader polls the members for their supported versions, and
//! raises the cluster version once all support a newer one. After initialization, a standalone node applies its
//! configuration at each start, as Redis does; a cluster member only warns about differences, unless they are its
//! [`LateSettings`] or its [`EditedSettings`].

use std::cell::{Cell, RefCell};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use crate::base::config::Config;
use crate::base::error::Fatal;
use crate::base::limits::{VERSION_POLL_MS, VERSION_SAVE_RETRY_MS};
use crate::base::slot::SlotRange;
use crate::base::{clock, disk};
use crate::catalog::{
    Catalog, CatalogChange, Feature, KEYSPACE_EVENTS_SETTING, directory, is_former_default,
    version, version_of_setting,
};
use crate::command::ConfiguredUsers;
use crate::node::cluster::edited_settings::EditedSettings;
use crate::node::cluster::initial_settings::InitialSettings;
use crate::node::cluster::late_settings::{self, LateSettings};
use crate::node::cluster::membership::BootstrapMode;
use crate::node::order::forward::CallPipelining;
use crate::node::raft_status::{Proposer, RaftRole};
use crate::rt;
use crate::storage::log::meta::MetaStore;

use super::RaftCore;
use super::run::OwnRun;

/// The Raft core's state for proposing catalog changes.
pub struct CatalogProposer {
    directory: PathBuf,
    /// The cluster-wide settings in this node's configuration, until they are applied or discarded.
    settings: RefCell<Vec<(String, String)>>,
    /// The users in this node's configuration, until they are applied or discarded.
    users: RefCell<Option<ConfiguredUsers>>,
    /// With `reset-default-user`: the configured users, kept until the default user's permissions are restored.
    pending_default_user_reset: RefCell<Option<ConfiguredUsers>>,
    pub initial_settings: Rc<InitialSettings>,
    late_settings: LateSettings,
    edited_settings: Rc<EditedSettings>,
    /// The catalog has every change that was committed before this node started.
    is_catalog_current: Cell<bool>,
    /// The log says why the catalog is not initialized yet.
    has_logged_waiting: Cell<bool>,
    /// The number of Raft groups that a new cluster starts with.
    initial_groups: u16,
    /// The cluster version, as far as this core knows.
    version: Cell<u16>,
    version_max: Cell<u16>,
    /// The version that [`save_version`] has yet to persist.
    unsaved_version: Rc<Cell<Option<u16>>>,
    /// When the members were last polled for their supported versions.
    versions_polled_ms: Cell<u64>,
    /// The result of the last poll: the newest version that all members support, or version 1 if a member did not
    /// respond.
    common_version: Rc<Cell<Option<u16>>>,
    /// When this node last proposed a catalog change. Cleared when the catalog changes.
    last_proposal_ms: Cell<Option<u64>>,
    pub run: OwnRun,
}

impl CatalogProposer {
    /// # Errors
    /// If the configured users are invalid, or the node could not apply a setting of its bootstrap.
    pub fn new(
        config: &Config,
        meta: &Rc<MetaStore>,
        is_new: bool,
    ) -> Result<CatalogProposer, Fatal> {
        let users = ConfiguredUsers::read(config).map_err(Fatal::Setup)?;
        let initial_settings = Rc::new(InitialSettings::new(config, &users));
        let edited_settings =
            EditedSettings::load(&initial_settings, &users, meta, is_new).map_err(Fatal::Setup)?;
        let users = users.after(edited_settings.former_users());
        let (required, setting) = initial_settings.required_version();
        // Any other new node may be about to join a running cluster.
        let has_cluster_settings = BootstrapMode::from_config(config) != BootstrapMode::Standalone;
        let late_settings = match has_cluster_settings {
            true => LateSettings::load(&initial_settings, meta).map_err(Fatal::Setup)?,
            false => LateSettings::default(),
        };
        if has_cluster_settings || !is_new {
            initial_settings.load_adopted(meta);
        } else if required > config.cluster_version_max() {
            return Err(Fatal::Setup(format!(
                "{setting} needs cluster version {required}: raise cluster-version-max"
            )));
        }
        Ok(CatalogProposer {
            initial_settings,
            late_settings,
            edited_settings,
            is_catalog_current: Cell::new(false),
            has_logged_waiting: Cell::new(false),
            directory: config.dir().to_path_buf(),
            settings: RefCell::new(config.lines_for_all().to_vec()),
            pending_default_user_reset: RefCell::new(
                config.resets_default_user().then(|| users.clone()),
            ),
            users: RefCell::new(Some(users)),
            initial_groups: config.initial_groups(),
            version: Cell::new(version::FIRST),
            version_max: Cell::new(version::FIRST),
            unsaved_version: Rc::default(),
            versions_polled_ms: Cell::new(0),
            common_version: Rc::default(),
            last_proposal_ms: Cell::new(None),
            run: OwnRun::default(),
        })
    }

    /// The cluster version: the feature level that all nodes support.
    pub fn version(&self) -> u16 {
        self.version.get()
    }

    pub fn configure(&self, config: &Config) {
        self.version_max
            .set(config.cluster_version_max().min(version::supported()));
    }

    /// The newest cluster version that this node supports, and that `cluster-version-max` allows.
    pub fn version_max(&self) -> u16 {
        self.version_max.get()
    }

    /// The configured settings that differ from the catalog's.
    fn differing_settings(&self, catalog: &Catalog) -> Vec<(String, String)> {
        let matches_catalog = |(name, text): &(String, String)| catalog.setting_equals(name, text);
        let settings = self.settings.borrow();
        settings
            .iter()
            .filter(|line| !matches_catalog(line))
            .cloned()
            .collect()
    }

    /// The change that would apply the configured users, if they differ from the catalog's.
    fn change_for_configured_users(&self, catalog: &Catalog) -> Option<CatalogChange> {
        let users = self.users.borrow();
        users
            .as_ref()
            .and_then(|users| users.change_to_match_settings(catalog))
    }

    /// The change that restores the default user's permissions; `None` if no reset was requested or it has taken
    /// effect.
    fn default_user_reset(&self, catalog: &Catalog) -> Option<CatalogChange> {
        let mut pending = self.pending_default_user_reset.borrow_mut();
        let change = pending.as_ref()?.change_to_reset_default_user(catalog);
        match change {
            Some(_) => tracing::warn!(
                "reset-default-user: restoring all permissions of the default user, cluster-wide"
            ),
            None => *pending = None,
        }
        change
    }

    /// The configured lines that a bootstrap has not logged because they had the default value of that time.
    fn unlogged_former_defaults(&self, catalog: &Catalog) -> Vec<(String, String)> {
        let is_unlogged = |(name, value): &&(String, String)| {
            is_former_default(name, value)
                && catalog.follows_changing_default(name)
                && version_of_setting(name) <= catalog.version()
                && catalog.group_id() == 0
        };
        Vec::from_iter(self.settings.borrow().iter().filter(is_unlogged).cloned())
    }

    /// Whether it is too early to discard the configuration.
    fn awaits_catalog(&self, catalog: &Catalog) -> bool {
        self.late_settings.awaits_catalog()
            || self.edited_settings.awaits_catalog()
            || !self.unlogged_former_defaults(catalog).is_empty()
    }

    /// The change that applies this node's [`LateSettings`] or [`EditedSettings`], if the catalog lacks any.
    fn late_change(&self, catalog: &Catalog) -> Option<CatalogChange> {
        let unlogged = self.unlogged_former_defaults(catalog);
        if !unlogged.is_empty() {
            let is_current = self.is_catalog_current.get();
            return is_current.then(|| CatalogChange::from_settings(&unlogged));
        }
        let is_late = self.late_settings.is_pending();
        if !(is_late || self.edited_settings.is_pending()) || catalog.group_id() != 0 {
            return None;
        }
        let mut settings = self.differing_settings(catalog);
        settings.retain(|(name, _)| version_of_setting(name) <= catalog.version());
        let mut change = CatalogChange::from_settings(&settings);
        let users = self.change_for_configured_users(catalog);
        change.rows.extend(users.unwrap_or_default().rows);
        match is_late {
            true => self.late_settings.select(change, catalog),
            false => self.edited_settings.select(change, catalog),
        }
    }

    /// Whether the configuration has yet to be applied or discarded.
    fn has_pending_config(&self) -> bool {
        !self.settings.borrow().is_empty() || self.users.borrow().is_some()
    }

    /// The change that this node should propose as the leader. `supported` is the newest cluster version that all
    /// members support, if known.
    fn leader_proposal(
        &self,
        catalog: &Catalog,
        is_standalone: bool,
        supported: Option<u16>,
    ) -> Option<CatalogChange> {
        let version = supported.filter(|supported| *supported > catalog.version());
        let version = version.map(|supported| catalog.next_version(supported));
        if !catalog.is_initialized() {
            return self.initial_change(version.unwrap_or(catalog.version()));
        }
        let (mut settings, users) = match is_standalone && !catalog.is_partitioned() {
            true => (
                self.differing_settings(catalog),
                self.change_for_configured_users(catalog),
            ),
            false => (Vec::new(), None),
        };
        settings
            .retain(|(name, _)| version_of_setting(name) <= version.unwrap_or(catalog.version()));
        let mut change = CatalogChange::from_settings(&settings);
        change
            .rows
            .extend(users.into_iter().flat_map(|users| users.rows));
        match version {
            Some(version) => Some(change.with_version(version)),
            None => (!change.rows.is_empty()).then_some(change),
        }
    }

    /// The change that initializes the catalog at `version`; `None` if a setting needs a newer one.
    fn initial_change(&self, version: u16) -> Option<CatalogChange> {
        let (required, setting) = self.initial_settings.required_version();
        if required <= version {
            return Some(
                self.initial_settings
                    .change_at(version)
                    .with_version(version),
            );
        }
        if !self.has_logged_waiting.replace(true) {
            tracing::warn!(
                "{setting} needs cluster version {required}, so the cluster starts once every member answers and \
                 supports that"
            );
        }
        None
    }

    /// Discards the configured settings and users, and warns about those that differ from the catalog.
    fn discard_config(&self, catalog: &Catalog) {
        self.late_settings.finish();
        self.edited_settings.finish(catalog);
        for (name, text) in self.differing_settings(catalog) {
            if name == KEYSPACE_EVENTS_SETTING && !catalog.is_keyspace_events_set() {
                continue;
            }
            tracing::warn!(
                "ignoring \"{name} {text}\" in this node's configuration: the cluster-wide value wins; use \
                 CONFIG SET"
            );
        }
        self.settings.borrow_mut().clear();
        if self.change_for_configured_users(catalog).is_some() {
            tracing::warn!(
                "ignoring the users in this node's configuration: the cluster-wide users win; use ACL SETUSER, \
                 ACL LOAD or CONFIG SET requirepass"
            );
        }
        let is_first_call = self.users.take().is_some();
        let has_groups = catalog.is_partitioned() || catalog.planned_group_count() > 1;
        if is_first_call && self.initial_groups > 1 && !has_groups {
            tracing::warn!(
                "ignoring \"groups {}\" in this node's configuration: the cluster was initialized with one group; use \
                 RAFT SPLIT",
                self.initial_groups
            );
        }
    }
}

/// Builds the local catalog of a witness, a voter that stores no data. A witness receives no log entry payloads, so its
/// users come from its own configuration.
///
/// # Errors
/// If the configured users are invalid.
pub fn catalog_of_witness(config: &Config) -> Result<Catalog, Fatal> {
    let users = ConfiguredUsers::read(config).map_err(Fatal::Setup)?;
    let mut catalog = Catalog::default();
    let change = CatalogChange {
        only_if_uninitialized: true,
        ..users.change_to_match_settings(&catalog).unwrap_or_default()
    };
    let change = change.with_version(catalog.version());
    catalog.apply_change(change).map_err(Fatal::Setup)?;
    Ok(catalog)
}

/// Whether `VERSION_POLL_MS` has passed since `since_ms`.
fn has_poll_interval_passed(since_ms: u64) -> bool {
    clock::monotonic_ms().saturating_sub(since_ms) >= VERSION_POLL_MS
}

/// Writes the newest cluster version to the data directory. Retries while file descriptors or disk space are exhausted.
async fn save_version(directory: PathBuf, unsaved: Rc<Cell<Option<u16>>>) {
    let mut has_failed = false;
    while let Some(version) = unsaved.get() {
        let path = directory.clone();
        if let Err(error) =
            rt::file::blocking(move || directory::raise_version(&path, version)).await
        {
            if !std::mem::replace(&mut has_failed, true) {
                tracing::error!("cannot persist the cluster version: {error}");
            }
            if disk::is_resource_exhausted(&error) {
                rt::sleep(Duration::from_millis(VERSION_SAVE_RETRY_MS)).await;
                continue;
            }
        }
        unsaved.set(unsaved.get().filter(|newest| *newest != version));
    }
}

impl RaftCore {
    /// Called once the catalog has every change that was committed before this node started.
    pub fn on_catalog_caught_up(&self) {
        let proposer = &self.catalog_proposer;
        proposer.is_catalog_current.set(true);
        proposer.late_settings.on_catalog_caught_up();
        proposer
            .edited_settings
            .on_catalog_caught_up(self.cluster.as_ref());
    }

    pub fn on_catalog_change(&self, catalog: &Arc<Catalog>) {
        if let Some(groups) = &self.groups {
            groups.on_catalog_change(catalog.clone());
        }
        if let Some(archive) = &self.archive {
            archive.on_catalog_change(catalog);
        }
        self.apply_catalog_memory(catalog);
        self.sequencer.set_min_durability(catalog.min_durability());
        self.sequencer.set_eviction_allowed(
            catalog.eviction().policy.is_some() && !catalog.has_active_source(),
        );
        let (proposer, version) = (&self.catalog_proposer, catalog.version());
        proposer.last_proposal_ms.set(None);
        if self.health.has_caught_up() {
            proposer.edited_settings.on_catalog_change(catalog);
        }
        if proposer.version.replace(version) == version {
            return;
        }
        tracing::info!("cluster version is {version}");
        if Feature::PackedCheckpointRows.is_in(version) {
            self.state_machine.store.allow_packed_rows();
        }
        if let Some(cluster) = &self.cluster {
            cluster.rpc.transport.set_cluster_version(version);
            cluster.rpc.update_lease();
            if Feature::SyncNotices.is_in(version) {
                self.sequencer.allow_sync_notices();
            }
            if Feature::CallPipelining.is_in(version) {
                self.sequencer
                    .set_call_pipelining(CallPipelining::IfDistant);
            }
        }
        // A simulated disk has no version file.
        if !cfg!(feature = "sim") && proposer.unsaved_version.replace(Some(version)).is_none() {
            let directory = proposer.directory.clone();
            rt::spawn(save_version(directory, proposer.unsaved_version.clone()));
        }
    }

    /// Whether this node is the only member of its Raft group, and its leader.
    pub fn is_standalone(&self) -> bool {
        Proposer::raft_status(&self.group).role == RaftRole::Standalone
    }

    /// Whether a node that has replayed its log may serve clients. A standalone node first raises the cluster version
    /// to the newest that it supports, and applies its configured cluster-wide settings.
    pub fn is_ready_to_serve(&self, catalog: &Catalog) -> bool {
        // In a cluster of several Raft groups, even a group's only member must not apply its configuration to the
        // catalog that all groups share.
        if !self.is_standalone() || catalog.is_partitioned() {
            return true;
        }
        let proposer = &self.catalog_proposer;
        let is_too_new =
            |(name, _): &(String, String)| version_of_setting(name) > catalog.version();
        let is_ready = catalog.version() >= proposer.version_max()
            && proposer.differing_settings(catalog).iter().all(is_too_new)
            && proposer.change_for_configured_users(catalog).is_none()
            && self.has_reported_script_memory(catalog)
            && self.has_reported_registrations(catalog);
        if is_ready {
            // From now on, clients' changes take precedence over the configuration.
            proposer.discard_config(catalog);
            proposer.pending_default_user_reset.take();
        }
        is_ready
    }

    /// The catalog change to propose now, if any. Called about ten times a second.
    pub fn next_catalog_change(&self, catalog: &Catalog) -> Option<CatalogChange> {
        let proposer = &self.catalog_proposer;
        let raft_status = Proposer::raft_status(&self.group);
        // Do not repeat a proposal until it may have been lost.
        let is_in_flight = proposer
            .last_proposal_ms
            .get()
            .is_some_and(|at| !has_poll_interval_passed(at));
        let awaits_catalog = proposer.awaits_catalog(catalog);
        if !raft_status.is_active_leader() {
            proposer.common_version.take();
            let is_caught_up = catalog.is_initialized() && self.has_caught_up();
            if !is_caught_up {
                return None;
            }
            let late = proposer.late_change(catalog);
            if late.is_none() && proposer.has_pending_config() && !awaits_catalog {
                proposer.discard_config(catalog);
            }
            if is_in_flight {
                return None;
            }
            let late = late.inspect(late_settings::log_proposal);
            let change = late.or_else(|| proposer.default_user_reset(catalog));
            if change.is_some() {
                proposer.last_proposal_ms.set(Some(clock::monotonic_ms()));
            }
            return change;
        }
        if is_in_flight {
            return None;
        }
        let is_standalone = raft_status.role == RaftRole::Standalone;
        let mut common_version = proposer.common_version.take();
        let current = catalog.version();
        let is_partitioned = catalog.home_range() != SlotRange::ALL
            || !self.state_machine.group_map.borrow().is_empty();
        let has_others = !is_standalone || is_partitioned;
        if current < version::supported()
            && (!has_others || has_poll_interval_passed(proposer.versions_polled_ms.get()))
        {
            proposer.versions_polled_ms.set(clock::monotonic_ms());
            match &self.cluster {
                Some(cluster) if has_others => {
                    let (cluster, common_version) =
                        (cluster.clone(), proposer.common_version.clone());
                    rt::spawn(async move {
                        let supported = cluster.common_version(current, is_partitioned).await;
                        common_version.set(Some(supported.unwrap_or(version::FIRST)));
                    });
                }
                _ => common_version = Some(proposer.version_max()),
            }
        }
        // Clients are admitted once the catalog is initialized, so a new cluster must already start at the newest
        // version that all members support. Wait for the poll's result.
        if common_version.is_none()
            && !catalog.is_initialized()
            && catalog.version() < version::supported()
        {
            return None;
        }
        let change = proposer.leader_proposal(catalog, is_standalone, common_version);
        let change = change.or_else(|| {
            proposer
                .late_change(catalog)
                .inspect(late_settings::log_proposal)
        });
        let change = change.or_else(|| proposer.default_user_reset(catalog));
        match change {
            Some(_) => proposer.last_proposal_ms.set(Some(clock::monotonic_ms())),
            None if catalog.is_initialized() && !awaits_catalog => proposer.discard_config(catalog),
            None => {}
        }
        change
    }

    /// See [`OwnRun::id_to_propose`].
    pub fn next_run_id(&self, catalog: &Catalog) -> Option<u64> {
        let status = Proposer::raft_status(&self.group);
        self.catalog_proposer.run.id_to_propose(catalog, status)
    }

    /// Whether a follower has applied every entry in its log.
    fn has_caught_up(&self) -> bool {
        let state = self.group.state();
        state.leader.is_some() && state.applied_index == state.last_index
    }
}
