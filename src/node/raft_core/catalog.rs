//! What a node has to say to the catalog, where it leads.
//!
//! The leader begins the catalog, and raises the cluster's version once every member speaks a higher
//! one: while that may be, it asks them. What its own file says of settings that all nodes share goes
//! with the beginning. From then on such lines count at the start of a node that is alone, as in
//! Redis; in a cluster a node only says where they differ. The same holds for users.

use std::cell::{Cell, RefCell};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use crate::catalog::{Catalog, Change, directory, version, version_of_setting};
use crate::clock;
use crate::command::Asked;
use crate::config::Config;
use crate::disk;
use crate::error::Fatal;
use crate::limits::{VERSION_SAVE_RETRY_MS, VERSIONS_ASKED_MS};
use crate::node::raft_status::{Authority, Proposer};
use crate::rt;
use crate::slot::SlotRange;

use super::Raft;

/// The Raft core's part of the catalog.
pub struct CatalogKeeper {
    directory: PathBuf,
    /// What the node's file says of settings that all nodes share, until it has had its say.
    lines: RefCell<Vec<(String, String)>>,
    /// What they say of users, likewise.
    users: RefCell<Option<Asked>>,
    /// The same, until the default user has been given back its rights, where that is asked for.
    reset: RefCell<Option<Asked>>,
    /// The number of groups that a new cluster begins with.
    groups: u16,
    /// What the cluster speaks, as far as this core knows.
    version: Cell<u16>,
    /// The same, while [`save_version`] runs.
    unsaved: Rc<Cell<Option<u16>>>,
    /// When the other members were last asked what they speak.
    asked_ms: Cell<u64>,
    /// The lowest version that all members speak, as they have just said; the first version if one did
    /// not answer.
    told: Rc<Cell<Option<u16>>>,
    /// When this node's last change was proposed, until the catalog is another.
    proposed_ms: Cell<Option<u64>>,
}

impl CatalogKeeper {
    /// # Errors
    /// What the settings say of users is wrong.
    pub fn new(config: &Config) -> Result<CatalogKeeper, Fatal> {
        let users = Asked::read(config).map_err(Fatal::Setup)?;
        Ok(CatalogKeeper {
            directory: config.dir().to_path_buf(),
            lines: RefCell::new(config.lines_for_all().to_vec()),
            reset: RefCell::new(config.resets_default_user().then(|| users.clone())),
            users: RefCell::new(Some(users)),
            groups: config.initial_groups(),
            version: Cell::new(version::FIRST),
            unsaved: Rc::default(),
            asked_ms: Cell::new(0),
            told: Rc::default(),
            proposed_ms: Cell::new(None),
        })
    }

    /// The cluster's version.
    pub fn version(&self) -> u16 {
        self.version.get()
    }

    /// Lines that the catalog contradicts.
    fn differing(&self, catalog: &Catalog) -> Vec<(String, String)> {
        let is_so = |(name, text): &(String, String)| catalog.has_setting(name, text);
        let lines = self.lines.borrow();
        lines.iter().filter(|line| !is_so(line)).cloned().collect()
    }

    /// What the settings ask for of users, and the catalog has not got.
    fn users_asked(&self, catalog: &Catalog) -> Option<Change> {
        let users = self.users.borrow();
        users.as_ref().and_then(|users| users.difference(catalog))
    }

    /// What gives the default user back its rights, once.
    fn default_user_reset(&self, catalog: &Catalog) -> Option<Change> {
        let mut asked = self.reset.borrow_mut();
        let change = asked.as_ref()?.reset(catalog);
        match change {
            Some(_) => tracing::warn!(
                "reset-default-user: restoring all permissions of the default user, cluster-wide"
            ),
            None => *asked = None,
        }
        change
    }

    /// Whether the settings have not had their say.
    fn has_say(&self) -> bool {
        !self.lines.borrow().is_empty() || self.users.borrow().is_some()
    }

    /// What is to be written, where this node leads and all members speak `spoken`, as far as that
    /// is known.
    fn change(&self, catalog: &Catalog, is_alone: bool, spoken: Option<u16>) -> Option<Change> {
        let begins = !catalog.has_begun();
        let (mut lines, users) = match begins || is_alone && !catalog.is_partitioned() {
            true => (self.differing(catalog), self.users_asked(catalog)),
            false => (Vec::new(), None),
        };
        let version = spoken.filter(|spoken| *spoken > catalog.version());
        lines.retain(|(name, _)| version_of_setting(name) <= version.unwrap_or(catalog.version()));
        let mut change = Change {
            begins,
            ..Change::of_settings(&lines)
        };
        change
            .rows
            .extend(users.into_iter().flat_map(|users| users.rows));
        if begins && self.groups > 1 && !is_alone {
            // Only a cluster that begins at this version can begin partitioned.
            version.filter(|version| *version >= version::SECOND)?;
            change.rows.extend(Change::planning(self.groups).rows);
        }
        match version {
            Some(version) => Some(change.with_version(version)),
            None if begins => Some(change.with_version(catalog.version())),
            None => (!change.rows.is_empty()).then_some(change),
        }
    }

    /// From now on the file has no say. Where the catalog differs, that is told.
    fn forget_lines(&self, catalog: &Catalog) {
        for (name, text) in self.differing(catalog) {
            tracing::warn!(
                "ignoring \"{name} {text}\" in this node's configuration: the cluster-wide value wins; use \
                 CONFIG SET"
            );
        }
        self.lines.borrow_mut().clear();
        if self.users_asked(catalog).is_some() {
            tracing::warn!(
                "ignoring the users in this node's configuration: the cluster-wide users win; use ACL SETUSER, \
                 ACL LOAD or CONFIG SET requirepass"
            );
        }
        self.users.take();
    }
}

/// The catalog of a witness. It has none of the cluster's, whose entries it does not get: who may log in there is
/// what its own settings say.
///
/// # Errors
/// What they say of users is wrong.
pub fn catalog_of_witness(config: &Config) -> Result<Catalog, Fatal> {
    let users = Asked::read(config).map_err(Fatal::Setup)?;
    let mut catalog = Catalog::default();
    let change = Change {
        begins: true,
        ..users.difference(&catalog).unwrap_or_default()
    };
    let change = change.with_version(catalog.version());
    catalog.make(change).map_err(Fatal::Setup)?;
    Ok(catalog)
}

/// Whether so much time has passed since a moment that it is due again.
fn is_due(since_ms: u64) -> bool {
    clock::steady_ms().saturating_sub(since_ms) >= VERSIONS_ASKED_MS
}

/// Writes the newest version to the data directory, and waits for descriptors and disk space.
async fn save_version(directory: PathBuf, unsaved: Rc<Cell<Option<u16>>>) {
    let mut has_failed = false;
    while let Some(version) = unsaved.get() {
        let path = directory.clone();
        if let Err(error) = rt::file::blocking(move || directory::raise(&path, version)).await {
            if !std::mem::replace(&mut has_failed, true) {
                tracing::error!("cannot persist the cluster version: {error}");
            }
            if disk::is_shortage(&error) {
                rt::sleep(Duration::from_millis(VERSION_SAVE_RETRY_MS)).await;
                continue;
            }
        }
        unsaved.set(unsaved.get().filter(|newest| *newest != version));
    }
}

impl Raft {
    /// The catalog is this from now on.
    pub fn follow_catalog(&self, catalog: &Arc<Catalog>) {
        if let Some(groups) = &self.groups {
            groups.follow_catalog(catalog.clone());
        }
        self.follow_memory(catalog);
        self.sequencer.set_min_durability(catalog.min_durability());
        self.sequencer
            .set_evicts(catalog.eviction().policy.is_some() && !catalog.follows());
        let (feed_writer, version) = (&self.catalog, catalog.version());
        feed_writer.proposed_ms.set(None);
        if feed_writer.version.replace(version) == version {
            return;
        }
        tracing::info!("cluster version is {version}");
        if version >= crate::catalog::version::SECOND {
            self.state_machine.store.allow_packs();
        }
        if let Some(cluster) = &self.cluster {
            cluster.rpc.transport.set_cluster_version(version);
        }
        // A simulated disk has no such file.
        if !cfg!(feature = "sim") && feed_writer.unsaved.replace(Some(version)).is_none() {
            let directory = feed_writer.directory.clone();
            rt::spawn(save_version(directory, feed_writer.unsaved.clone()));
        }
    }

    /// Whether this node is the only member, and leads.
    pub fn is_alone(&self) -> bool {
        Proposer::standing(&self.group).authority == Authority::Alone
    }

    /// Whether a node that has run its log may serve: one that is alone does so at its newest
    /// version, with the settings that its file has for all nodes.
    pub fn is_settled(&self, catalog: &Catalog) -> bool {
        // The only node of a group has no say over what all groups share.
        if !self.is_alone() || catalog.is_partitioned() {
            return true;
        }
        let feed_writer = &self.catalog;
        let is_too_new =
            |(name, _): &(String, String)| version_of_setting(name) > catalog.version();
        let is_settled = catalog.version() >= version::spoken()
            && feed_writer.differing(catalog).iter().all(is_too_new)
            && feed_writer.users_asked(catalog).is_none()
            && self.has_reported_script_memory(catalog);
        if is_settled {
            // What a client sets from now on is newer.
            feed_writer.forget_lines(catalog);
            feed_writer.reset.take();
        }
        is_settled
    }

    /// What this node has to write into the catalog now. About ten times a second.
    pub fn catalog_change(&self, catalog: &Catalog) -> Option<Change> {
        let feed_writer = &self.catalog;
        let standing = Proposer::standing(&self.group);
        // One that is on its way is not proposed again before it may be lost.
        let is_under_way = feed_writer.proposed_ms.get().is_some_and(|at| !is_due(at));
        if !standing.leads() {
            feed_writer.told.take();
            let knows_all = catalog.has_begun() && self.has_caught_up();
            if knows_all && feed_writer.has_say() {
                feed_writer.forget_lines(catalog);
            }
            let may_ask = knows_all && !is_under_way;
            let reset = may_ask
                .then(|| feed_writer.default_user_reset(catalog))
                .flatten();
            if reset.is_some() {
                feed_writer.proposed_ms.set(Some(clock::steady_ms()));
            }
            return reset;
        }
        if is_under_way {
            return None;
        }
        let is_alone = standing.authority == Authority::Alone;
        let mut told = feed_writer.told.take();
        let current = catalog.version();
        let is_partitioned =
            catalog.slots() != SlotRange::ALL || !self.state_machine.map.borrow().is_empty();
        let has_others = !is_alone || is_partitioned;
        if current < version::spoken() && (!has_others || is_due(feed_writer.asked_ms.get())) {
            feed_writer.asked_ms.set(clock::steady_ms());
            match &self.cluster {
                Some(cluster) if has_others => {
                    let (cluster, told) = (cluster.clone(), feed_writer.told.clone());
                    rt::spawn(async move {
                        let spoken = cluster.spoken_by_all(current, is_partitioned).await;
                        told.set(Some(spoken.unwrap_or(version::FIRST)));
                    });
                }
                _ => told = Some(version::spoken()),
            }
        }
        // Clients are admitted once the catalog has begun, so a new cluster begins at its members' version.
        if told.is_none() && !catalog.has_begun() && catalog.version() < version::spoken() {
            return None;
        }
        let change = feed_writer.change(catalog, is_alone, told);
        let change = change.or_else(|| feed_writer.default_user_reset(catalog));
        match change {
            Some(_) => feed_writer.proposed_ms.set(Some(clock::steady_ms())),
            None if catalog.has_begun() => feed_writer.forget_lines(catalog),
            None => {}
        }
        change
    }

    /// Whether a follower has applied all that its log holds.
    fn has_caught_up(&self) -> bool {
        let state = self.group.state();
        state.leader.is_some() && state.applied_index == state.last_index
    }
}
