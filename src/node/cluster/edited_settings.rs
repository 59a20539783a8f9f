//! A member applies, cluster-wide, the users and cluster-wide settings that were *edited* in its configuration since its
//! last start. So a password is replaced by changing the files and restarting, as in Redis.
//!
//! A line that is unchanged overrides nothing. Nor does one that only repeats what the cluster has had already, because
//! another node has applied it, or `CONFIG REWRITE` or `ACL SAVE` wrote it: a restart must not bring back a user who was
//! deleted after that. Each node keeps such a *history*, and one with edits also asks the others for theirs.
//!
//! The meta store has the length of the configured rows (u32), those rows as a `CatalogChange`, and the fingerprints
//! (u64 each) of the rows of the history.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::BufMut;
use futures::future::join_all;
use indexmap::IndexSet;
use xxhash_rust::xxh3::xxh3_64;

use crate::base::limits::USERS_MAX;
use crate::base::payload::Payload;
use crate::catalog::{Catalog, CatalogChange, Row, Table};
use crate::command::{ConfiguredUsers, users};
use crate::data::acl::{DEFAULT_USER_NAME, User, Users};
use crate::rt::{self, net};
use crate::storage::log::meta::MetaStore;

use super::initial_settings::{HISTORY, InitialSettings};
use super::late_settings::find;
use super::membership::Cluster;

const KEY: &str = "configured-rows";

/// Beyond this many fingerprints, the oldest are forgotten.
const HISTORY_MAX: usize = 4 * USERS_MAX;

/// How long a node waits for the other members' histories.
const HISTORY_TIMEOUT: Duration = Duration::from_secs(2);

/// The name of an additional row with the hash of `requirepass`, which the default user's row may not reflect.
const REQUIREPASS: &[u8] = b"requirepass";

/// Only `CONFIG SET` checks that the databases are empty.
const EVENTUAL_DATABASES: &[u8] = b"eventual-databases";

/// The edits, until they are applied.
struct Pending {
    /// The rows of the last start.
    before: Vec<Row>,
    /// The other members' histories, once the catalog has the changes that were made while this node was down.
    history_of_others: Option<IndexSet<u64>>,
}

#[derive(Default)]
struct State {
    pending: Option<Pending>,
    history: IndexSet<u64>,
    /// The users that the history has last been given.
    recorded_users: Option<Arc<Users>>,
}

pub struct EditedSettings {
    own: CatalogChange,
    meta: Rc<MetaStore>,
    state: RefCell<State>,
}

/// Identifies a setting with its value, or a user with its rules.
fn fingerprint(table: Table, name: &[u8], value: &[u8]) -> u64 {
    let value = match table {
        Table::Users => User::rules_in_row(value),
        _ => value,
    };
    xxh3_64(&[&[table as u8], name, b"\0", value].concat())
}

fn fingerprint_of(row: Option<&Row>) -> Option<u64> {
    let row = row?;
    Some(fingerprint(row.table, &row.name, row.value.as_ref()?))
}

/// Splits the stored record into its rows and its history.
fn split(mut stored: &[u8]) -> Option<(&[u8], &[u8])> {
    let length = stored.read_u32()?;
    stored.split_at_checked(length as usize)
}

fn decode_history(mut bytes: &[u8]) -> impl Iterator<Item = u64> {
    std::iter::from_fn(move || bytes.read_u64())
}

impl Cluster {
    pub(super) fn stored_history(&self) -> Vec<u8> {
        let stored = self.meta.get(KEY).unwrap_or_default();
        split(&stored).unwrap_or_default().1.to_vec()
    }

    /// The histories of the other members that answer. A quorum has seen every change.
    async fn fetch_histories(&self) -> IndexSet<u64> {
        let (mut members, none) = (self.rpc.members(), CatalogChange::default());
        members.retain(|(id, _)| *id != self.local.id);
        let calls = members.iter().map(|(_, address)| {
            net::with_timeout(
                HISTORY_TIMEOUT,
                self.call_about_settings(address, HISTORY, &none),
            )
        });
        let responses = Vec::from_iter(
            join_all(calls)
                .await
                .into_iter()
                .flatten()
                .flatten()
                .flatten(),
        );
        responses
            .iter()
            .flat_map(|bytes| decode_history(bytes))
            .collect()
    }
}

impl EditedSettings {
    /// Nothing counts as edited on a node without data, or after a start by a release that has kept no record.
    ///
    /// # Errors
    /// `requirepass` was edited, but has no effect.
    pub fn load(
        initial: &InitialSettings,
        users: &ConfiguredUsers,
        meta: &Rc<MetaStore>,
        is_new: bool,
    ) -> Result<Rc<EditedSettings>, String> {
        let (mut own, mut state) = (initial.own.clone(), State::default());
        let password = (users.password()).map(|hash| Row {
            table: Table::Settings,
            name: REQUIREPASS.into(),
            value: Some(hash.to_string().into_bytes()),
        });
        own.rows.extend(initial.keyspace_events.clone());
        own.rows.extend(password.clone());
        let stored = meta.get(KEY).filter(|_| !is_new).unwrap_or_default();
        if let Some((rows, history)) = split(&stored)
            && let Ok(CatalogChange { rows: before, .. }) = CatalogChange::from_bytes(rows)
        {
            if password.is_some_and(|row| !before.contains(&row)) && users.overrides_password() {
                return Err("requirepass has changed, but the rules of `user default` override it: put the new \
                            password there, or remove that line"
                    .into());
            }
            state.history = decode_history(history).collect();
            state.pending = (before != own.rows).then_some(Pending {
                before,
                history_of_others: None,
            });
        }
        let edited = EditedSettings {
            own,
            meta: meta.clone(),
            state: state.into(),
        };
        edited.store(&edited.state.borrow());
        Ok(Rc::new(edited))
    }

    /// The users other than the default one that the last start's configuration had, if this one differs.
    pub fn former_users(&self) -> Vec<Vec<u8>> {
        let state = self.state.borrow();
        let rows = state.pending.iter().flat_map(|pending| &pending.before);
        rows.filter(|row| row.table == Table::Users && row.name != DEFAULT_USER_NAME)
            .map(|row| row.name.clone())
            .collect()
    }

    pub fn is_pending(&self) -> bool {
        self.state.borrow().pending.is_some()
    }

    pub fn on_catalog_caught_up(self: &Rc<Self>, cluster: Option<&Rc<Cluster>>) {
        if let Some(cluster) = cluster.filter(|_| self.is_pending()) {
            let (edited, cluster) = (self.clone(), cluster.clone());
            rt::spawn(async move {
                let histories = cluster.fetch_histories().await;
                if let Some(pending) = &mut edited.state.borrow_mut().pending {
                    pending.history_of_others = Some(histories);
                }
            });
        }
    }

    /// Whether it is too early to apply or discard the configuration.
    pub fn awaits_catalog(&self) -> bool {
        matches!(&self.state.borrow().pending, Some(pending) if pending.history_of_others.is_none())
    }

    /// The edited part of `change`, which would make `catalog` match this node's configuration.
    pub fn select(&self, mut change: CatalogChange, catalog: &Catalog) -> Option<CatalogChange> {
        let state = self.state.borrow();
        let pending = state.pending.as_ref()?;
        let histories = [&state.history, pending.history_of_others.as_ref()?];
        change.rows.retain(|row| {
            let before = fingerprint_of(find(&pending.before, row));
            let current = catalog.row(row.table, &row.name);
            let current = current.map(|value| fingerprint(row.table, &row.name, value));
            let is_known = fingerprint_of(Some(row))
                .is_some_and(|new| histories.iter().any(|one| one.contains(&new)));
            fingerprint_of(find(&self.own.rows, row)) != before
                && (!is_known || before.is_some() && before == current)
                && (row.table, &row.name[..]) != (Table::Settings, EVENTUAL_DATABASES)
        });
        (!change.rows.is_empty()).then_some(change)
    }

    /// Records that the configuration is applied or discarded.
    pub fn finish(&self, catalog: &Catalog) {
        let mut state = self.state.borrow_mut();
        if let Some(Pending { before, .. }) = state.pending.take() {
            // A line that an edit has removed may be put back. Those that are in effect are recorded again.
            let before = before
                .iter()
                .filter(|row| find(&self.own.rows, row) != Some(row));
            let removed =
                IndexSet::<u64>::from_iter(before.filter_map(|row| fingerprint_of(Some(row))));
            state.history.retain(|known| !removed.contains(known));
            state.recorded_users = None;
        }
        if state.recorded_users.is_none() {
            state.record(catalog);
            self.store(&state);
        }
    }

    /// Not for the states that a node passes while it replays its log.
    pub fn on_catalog_change(&self, catalog: &Catalog) {
        let mut state = self.state.borrow_mut();
        if state.record(catalog) {
            self.store(&state);
        }
    }

    fn store(&self, state: &State) {
        let mut applied = self.own.clone();
        if let Some(pending) = &state.pending {
            applied.rows.clone_from(&pending.before);
        }
        let (rows, mut bytes) = (applied.to_bytes(), Vec::new());
        bytes.put_u32_le(rows.len() as u32);
        bytes.put_slice(&rows);
        state.history.iter().for_each(|one| bytes.put_u64_le(*one));
        if self.meta.get(KEY).as_ref() == Some(&bytes) {
            return;
        }
        let stored = self.meta.put(KEY, bytes);
        rt::spawn(async move {
            if let Err(error) = stored.await {
                tracing::warn!("cannot persist this node's configured users and settings: {error}");
            }
        });
    }
}

impl State {
    /// Adds the rows of `catalog` to the history. Returns whether any was new.
    fn record(&mut self, catalog: &Catalog) -> bool {
        let previous = self.recorded_users.replace(users(catalog).clone());
        let has_new_users = previous.is_none_or(|known| !Arc::ptr_eq(&known, users(catalog)));
        let (tables, known) = ([Table::Settings, Table::Users], self.history.len());
        for table in &tables[..1 + usize::from(has_new_users)] {
            let rows = catalog.rows_of(*table);
            self.history
                .extend(rows.map(|(name, value)| fingerprint(*table, name, value)));
        }
        let has_grown = self.history.len() > known;
        let excess = self.history.len().saturating_sub(HISTORY_MAX);
        self.history.drain(..excess);
        has_grown
    }
}
