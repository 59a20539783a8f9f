//! The catalog: replicated state other than keys.
//!
//! It holds the cluster version, cluster-wide settings, scripts, function libraries, ACL users, the Raft group's slots
//! and the Redis server named in `REPLICAOF` (the *source*). Every shard has a copy, which commands read without
//! coordination. A command in the Raft log changes it at the same log position on every shard of every node.
//! Checkpoints include the catalog, so a node loads it together with the keys. So do the digests that replicas compare
//! to detect divergence.
//!
//! Invariants
//! - Only a [`CatalogChange`] modifies the catalog, either stored in the Raft log itself or computed by a command in
//!   that log, such as `SCRIPT LOAD`. Equal logs give equal catalogs.
//! - The catalog is plain data: applying a change only writes rows.
//! - An unknown format, table, setting or version is rejected with advice for the operator. The node then stops, since
//!   it would otherwise diverge.
//! - The cluster version never decreases.
//!
//! # Adding a command or changing a format
//! The cluster version ([`Catalog::version`]) is the level of features and formats that all members support. During a
//! rolling upgrade, nodes of two adjacent versions run together, and any node can be downgraded until the version
//! rises. It rises at one log position, once every member supports a higher version. New behaviour may take effect only
//! from that position on:
//! 1. Raise [`NEWEST`](version::NEWEST), once for each release that needs it.
//! 2. Set `Spec::version` on a new command. Below that version it is rejected and never logged.
//! 3. A command in the log must have the same effect and reply in the old and the new build, so a changed handler
//!    checks `context.version_at_least(version)`.
//! 4. The formats of the log, checkpoints and peer messages stay unchanged until the version rises. Each format has its
//!    own version byte. A build reads both formats, and writes the new one only after the cluster version has risen.
//! 5. A new kind of row in the catalog is a new [`Table`]; a new cluster-wide setting is an entry in `settings.rs`.
//!
//! # Data from every release stays readable
//! - A directory or `DUMP` payload of any release opens in every later one, without an intermediate upgrade.
//! - Code that reads a released format is never removed. When a format is no longer written, its reader moves to
//!   [`crate::base::legacy`].
//! - Replaying a log entry gives its original result, even if that was a bug or an error. So a handler keeps its old
//!   branch (rule 3), and a new option of an existing command needs a version check too.
//! - A migration is automatic and survives `kill -9` at any point.
//! - No released command, setting, HTTP route or embedding API is removed.
//! - Each release adds its fixtures to `tests/releases/`. They are never edited.
//!
//! The `node` module decides when to propose a catalog change.

mod application;
mod causes;
mod change;
mod clients;
mod code_index;
pub mod directory;
mod dropped_writes;
mod emptied;
mod feature;
mod handover;
mod history;
mod libraries;
mod lowered_version;
mod memory;
mod move_records;
mod moves;
mod owned_slots;
mod restored;
pub mod saved_users;
mod scripts;
mod settings;
mod shared;
mod source;
pub mod standalone;
mod transactions;
mod users;
pub mod version;
mod watch;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock, OnceLock};

use rpds::RedBlackTreeMapSync;

use crate::base::config::{Durability, Eviction, KeyspaceEvents};
use crate::base::history::History;
use crate::base::slot_set::SlotSet;
use crate::data::acl::Users;
use crate::data::value::{BloomParameters, Digest, EncodingLimits};

pub use application::Registrations;
pub use causes::GroupPosition;
pub use change::{CatalogChange, Row};
pub use clients::{ClusterPause, PauseStep};
pub use dropped_writes::DroppedWrites;
pub use feature::Feature;
pub use handover::{SplitAttempt, SplitDecision};
pub use libraries::{Function, Library};
pub use move_records::{Import, Move, MovePhase};
pub use owned_slots::ServedSlots;
pub use restored::{RESTORE_USER, UNFINISHED_RESTORE};
pub use scripts::Script;
pub use settings::{
    KEYSPACE_EVENTS_SETTING, MoveLimits, ScriptLimits, UndeclaredKeys, belongs_in_backup,
    is_former_default, version_of_setting,
};
pub use source::{Source, SourcePhase, SourcePosition};
pub use transactions::{Attempt, AttemptId, Decision, Lock};

use code_index::CodeIndex;
use move_records::Moves;
use owned_slots::OwnedSlots;
use settings::Settings;

/// A table of name-value rows. The discriminants are stored in the log and in checkpoints, so they are never changed or
/// reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Table {
    /// One row, `version`: the cluster version in decimal.
    Cluster = 1,
    /// Cluster-wide settings, in the format of `CONFIG GET`.
    Settings = 2,
    /// Bodies of scripts, see `scripts.rs`.
    Scripts = 3,
    /// Libraries of functions, see `libraries.rs`.
    Libraries = 4,
    /// The nodes' memory limits, see `memory.rs`.
    Memory = 5,
    /// ACL users, see `users.rs`.
    Users = 6,
    /// The hash slots that this Raft group serves, see `owned_slots.rs`. From cluster version 2 on.
    Partition = 7,
    /// Slot moves between Raft groups, see `move_records.rs`. From cluster version 3 on.
    Moves = 8,
    /// The locks of transactions over several groups, see `transactions.rs`. From cluster version 3 on.
    Locks = 9,
    /// The outcomes of such transactions, from cluster version 3 on, and the rows of `causes.rs`.
    Decisions = 10,
    /// The members' custom commands and types, see `application.rs`. From cluster version 5 on.
    Application = 11,
    /// The `REPLICAOF` source, see `source.rs`.
    Source = 46,
}

/// The name of the row that holds the cluster version.
const VERSION_ROW: &[u8] = b"version";

const SCRIPT_MEMORY_SETTING: &str = "script-max-memory";

/// Values by name. A copy shares its nodes with the original, so a change copies only the paths to its own rows.
type TableRows = RedBlackTreeMapSync<Arc<[u8]>, Arc<[u8]>>;
type Rows = BTreeMap<Table, TableRows>;

/// The state of the catalog at one position of the log.
#[derive(Debug, Clone)]
pub struct Catalog {
    rows: Rows,
    version: u16,
    settings: Settings,
    /// The configured script limits. From cluster version 3 on, unless `script-max-memory` is set, the memory limit is
    /// capped at the lowest script memory limit of any node.
    script_limits: ScriptLimits,
    /// See [`Catalog::script_data_bytes_max`].
    script_data_bytes_max: Option<u64>,
    code: CodeIndex,
    /// The custom commands and types that the log may use; `None` below cluster version 5, which allows all.
    deployed: Option<Arc<Registrations>>,
    source: Option<Source>,
    partition: OwnedSlots,
    moves: Arc<Moves>,
    locked_slots: Option<SlotSet>,
    /// The size of the parts that the locks store.
    locked_bytes: usize,
    /// See [`Catalog::differs_only_in_transactions`].
    identity: Arc<()>,
    /// See [`Catalog::generation`].
    generation: u32,
    restored_ms: u64,
    is_restoring: bool,
    pause: ClusterPause,
    /// See [`Catalog::incomplete_keys_error`].
    incomplete_keys_error: Option<&'static str>,
    history: Arc<History>,
    /// The parsed users, built lazily. Unchanged users are reused from `previous_users`.
    users: OnceLock<Arc<Users>>,
    previous_users: Option<Arc<Users>>,
    /// All rows as one change, and its digest, computed lazily.
    encoded: OnceLock<Vec<u8>>,
    digest: OnceLock<Digest>,
}

impl Default for Catalog {
    /// The catalog of a cluster before bootstrap.
    fn default() -> Self {
        Catalog {
            rows: Rows::new(),
            version: version::FIRST,
            settings: Settings::default(),
            script_limits: ScriptLimits::default(),
            script_data_bytes_max: None,
            code: CodeIndex::default(),
            deployed: None,
            source: None,
            partition: OwnedSlots::default(),
            moves: Arc::default(),
            locked_slots: None,
            locked_bytes: 0,
            identity: Arc::default(),
            generation: 0,
            restored_ms: 0,
            is_restoring: false,
            pause: ClusterPause::default(),
            incomplete_keys_error: None,
            history: Arc::default(),
            users: OnceLock::new(),
            previous_users: None,
            encoded: OnceLock::new(),
            digest: OnceLock::new(),
        }
    }
}

impl PartialEq for Catalog {
    fn eq(&self, other: &Self) -> bool {
        self.rows == other.rows && self.version == other.version
    }
}

impl Catalog {
    /// Decodes a catalog from its checkpoint encoding.
    ///
    /// # Errors
    /// As [`Catalog::apply`].
    pub fn from_bytes(bytes: &[u8]) -> Result<Catalog, String> {
        let (mut catalog, change) = (Catalog::default(), CatalogChange::from_bytes(bytes)?);
        // Of two version rows, the first has the version in effect: see `lowered_version.rs`.
        let in_effect = change.version().unwrap_or(version::FIRST);
        catalog.apply_change(change)?;
        version::check(in_effect)?;
        catalog.version = catalog.version.max(in_effect);
        Ok(catalog)
    }

    /// An empty catalog at a cluster version.
    #[cfg(test)]
    pub fn at_version(version: u16) -> Catalog {
        Catalog {
            version,
            settings: Settings::at_version(version),
            ..Catalog::default()
        }
    }

    /// Applies an encoded change from the log. Its cost does not depend on how many scripts and libraries exist.
    ///
    /// # Errors
    /// This build does not understand the change. The message tells the operator what to do, and the catalog is
    /// unchanged.
    pub fn apply(&mut self, change: &[u8]) -> Result<(), String> {
        self.apply_change(CatalogChange::from_bytes(change)?)
    }

    /// Like [`Catalog::apply`], for a decoded change.
    ///
    /// # Errors
    /// As [`Catalog::apply`].
    pub fn apply_change(&mut self, mut change: CatalogChange) -> Result<(), String> {
        if change.only_if_uninitialized && self.is_initialized() {
            return Ok(());
        }
        if !change.rows.is_empty()
            && change
                .rows
                .iter()
                .all(|row| row.table.is_for_transactions())
        {
            return self.apply_transaction_rows(change.rows);
        }
        // A forced recovery names the version in the directory's file, which can lag behind the log.
        if self.supports(Feature::MonotonicVersionRow)
            && change.version().is_some_and(|named| named < self.version)
        {
            change = change.with_version(self.version);
        }
        self.bump_revision(&mut change);
        self.record_restore_time(&mut change);
        let changes_moves = change.rows.iter().any(|row| row.table == Table::Moves);
        let changes_users = change.rows.iter().any(|row| row.table == Table::Users);
        let changes_application = change
            .rows
            .iter()
            .any(|row| row.table == Table::Application);
        let mut next = Catalog {
            rows: self.rows.clone(),
            code: self.code.clone(),
            locked_slots: self.locked_slots.clone(),
            locked_bytes: self.locked_bytes,
            previous_users: self.users.get().or(self.previous_users.as_ref()).cloned(),
            ..Catalog::default()
        };
        if !changes_users {
            next.users = self.users.clone();
        }
        for row in change.rows {
            next.apply_row(row)?;
        }
        if changes_application && let Some(row) = next.next_deployed_row() {
            next.apply_row(row)?;
        }
        next.moves = match changes_moves {
            true => Arc::new(next.read_moves()?),
            false => self.moves.clone(),
        };
        next.parse_rows()?;
        next.version = next.version.max(self.version);
        *self = next;
        Ok(())
    }

    /// These rows change with clients' requests, so nothing else is parsed again.
    fn apply_transaction_rows(&mut self, rows: Vec<Row>) -> Result<(), String> {
        (self.encoded, self.digest) = Default::default();
        let mut next = self.clone();
        rows.into_iter().try_for_each(|row| next.apply_row(row))?;
        *self = next;
        Ok(())
    }

    /// Whether only locks and decisions have changed between the two catalogs. O(1), and may give false negatives.
    pub fn differs_only_in_transactions(&self, other: &Catalog) -> bool {
        Arc::ptr_eq(&self.identity, &other.identity)
    }

    fn apply_row(&mut self, row: Row) -> Result<(), String> {
        self.index_transaction_row(&row)
            .ok_or_else(|| unknown_row_error(&row.name))?;
        let (rows, name) = (self.rows.entry(row.table).or_default(), Arc::from(row.name));
        if let Some(old) = rows.get(&name) {
            self.code.remove(row.table, &name, old);
        }
        match row.value {
            Some(value) => {
                let indexed = self.code.add(row.table, &name, &value);
                indexed.ok_or_else(|| unknown_row_error(&name))?;
                rows.insert_mut(name, value.into());
            }
            None => _ = rows.remove_mut(&name),
        }
        Ok(())
    }

    /// Whether a leader has written the initial rows. From then on, cluster-wide settings come from the catalog, not
    /// from config files.
    pub fn is_initialized(&self) -> bool {
        self.row(Table::Cluster, VERSION_ROW).is_some()
    }

    /// The cluster version, which every member supports.
    #[inline]
    pub fn version(&self) -> u16 {
        self.version
    }

    /// The size limits of compact value encodings, such as `hash-max-listpack-entries`.
    #[inline]
    pub fn encodings(&self) -> &EncodingLimits {
        &self.settings.encodings
    }

    /// The settings `bf-error-rate`, `bf-initial-size` and `bf-expansion-factor`.
    #[inline]
    pub fn bloom_defaults(&self) -> BloomParameters {
        self.settings.bloom
    }

    /// The eviction settings.
    #[inline]
    pub fn eviction(&self) -> &Eviction {
        &self.settings.eviction
    }

    /// Bitmask of the eventually consistent databases, whose writes bypass the Raft log: bit n for database n.
    #[inline]
    pub fn eventually_consistent_db_mask(&self) -> u16 {
        self.settings.eventually_consistent_db_mask
    }

    /// Whether database `db` is eventually consistent.
    #[inline]
    pub fn is_eventually_consistent(&self, db: usize) -> bool {
        self.settings.eventually_consistent_db_mask >> db & 1 != 0
    }

    /// The `min-durability` setting: the lowest durability level that a client's write may have.
    #[inline]
    pub fn min_durability(&self) -> Durability {
        self.settings.min_durability.0
    }

    /// The `pop-redelivery` setting, from cluster version 3 on.
    #[inline]
    pub fn redelivers_pops(&self) -> bool {
        self.settings.redelivers_pops && Feature::ConfirmedPops.is_in(self.version)
    }

    /// Whether `keyspace-scope` is `cluster`, which needs cluster version 3.
    #[inline]
    pub fn is_cluster_scope(&self) -> bool {
        self.settings.is_cluster_scope && Feature::ClusterScope.is_in(self.version)
    }

    /// Whether a node keeps the scope `group` although that of the cluster may be `cluster`. The clients of a node that
    /// `redirects` are cluster clients, which visit each group themselves, so only an explicit setting changes its scope.
    #[inline]
    pub fn exempts_from_cluster_scope(&self, redirects: bool) -> bool {
        redirects && !self.settings.is_scope_set
    }

    /// [`Catalog::is_cluster_scope`] for the clients of a node.
    #[inline]
    pub fn is_cluster_scope_on_node(&self, redirects: bool) -> bool {
        self.is_cluster_scope() && !self.exempts_from_cluster_scope(redirects)
    }

    /// The `ordered-pipelines` setting.
    #[inline]
    pub fn orders_pipelines(&self) -> bool {
        self.settings.orders_pipelines
    }

    pub fn move_limits(&self) -> MoveLimits {
        self.settings.moves
    }

    /// The policy for keys that a script does not declare.
    pub fn undeclared_keys(&self) -> UndeclaredKeys {
        match self.settings.undeclared_keys {
            UndeclaredKeys::All if self.is_partitioned() => UndeclaredKeys::Slot,
            undeclared => undeclared,
        }
    }

    /// The limits on a script's computation (`script-max-work`) and memory, from cluster version 2 on.
    pub fn script_limits(&self) -> ScriptLimits {
        self.script_limits
    }

    /// The limit, in bytes, on how much a script may grow the dataset, and on the reply to one `redis.call`. `None` if
    /// `script-max-memory` is set, or below cluster version 3.
    pub fn script_data_bytes_max(&self) -> Option<u64> {
        self.script_data_bytes_max
    }

    /// Whether the cluster-wide setting `name` has the value `text`. An unset setting never matches if an explicit
    /// value behaves differently from an equal default.
    pub fn setting_equals(&self, name: &str, text: &str) -> bool {
        let mut settings = self.settings();
        settings.any(|(known, value)| known == name && value == text)
            && (name != SCRIPT_MEMORY_SETTING || self.is_script_memory_set())
            && !self.follows_changing_default(name)
    }

    /// Whether the setting `name` is unset, and its default depends on the cluster version.
    pub fn follows_changing_default(&self, name: &str) -> bool {
        let mut changing = settings::FORMER_DEFAULTS.iter();
        changing.any(|(known, _)| *known == name)
            && self.row(Table::Settings, name.as_bytes()).is_none()
    }

    fn is_script_memory_set(&self) -> bool {
        self.row(Table::Settings, SCRIPT_MEMORY_SETTING.as_bytes())
            .is_some()
    }

    /// The name and value of each cluster-wide setting, in the format of `CONFIG GET`.
    pub fn settings(&self) -> impl Iterator<Item = (&'static str, String)> {
        settings::format_all(&self.settings)
    }

    /// [`Catalog::settings`] of a cluster that has set none, at the latest cluster version.
    pub fn latest_default_settings() -> impl Iterator<Item = (&'static str, String)> {
        Vec::from_iter(settings::format_all(&Settings::at_version(u16::MAX))).into_iter()
    }

    /// The catalog's contribution to replica digests. O(bytes of the catalog) on the first call.
    pub fn digest(&self) -> Digest {
        *self
            .digest
            .get_or_init(|| Digest::of_catalog(self.as_bytes()))
    }

    /// All rows, encoded as one change. O(bytes of the catalog) on the first call.
    pub fn as_bytes(&self) -> &[u8] {
        self.encoded
            .get_or_init(|| self.encode_rows_after(CatalogChange::default()))
    }

    fn encode_rows_after(&self, mut change: CatalogChange) -> Vec<u8> {
        let rows = self.rows_of_tables(|_| true);
        let rows = rows.map(|(table, name, value)| Row::put(table, name, value.to_vec()));
        change.rows.extend(rows);
        change.to_bytes()
    }

    /// The value of a row.
    pub fn row(&self, table: Table, name: &[u8]) -> Option<&[u8]> {
        self.rows.get(&table)?.get(name).map(|value| &**value)
    }

    /// The rows of a table, in the order of their names.
    pub fn rows_of(&self, table: Table) -> impl ExactSizeIterator<Item = (&[u8], &[u8])> {
        static NONE: LazyLock<TableRows> = LazyLock::new(TableRows::default);
        let rows = self.rows.get(&table).unwrap_or(&NONE).iter();
        rows.map(|(name, value)| (&**name, &**value))
    }

    pub fn rows_of_tables(
        &self,
        is_wanted: fn(Table) -> bool,
    ) -> impl Iterator<Item = (Table, &[u8], &[u8])> {
        let tables = self.rows.keys().filter(move |table| is_wanted(**table));
        tables.flat_map(|&table| {
            let rows = self.rows_of(table);
            rows.map(move |(name, value)| (table, name, value))
        })
    }

    /// Validates the rows and rebuilds the parsed fields from them.
    fn parse_rows(&mut self) -> Result<(), String> {
        let (mut version, mut settings) = (self.version, self.settings);
        let is_small = |table: Table| {
            !matches!(table, Table::Scripts | Table::Libraries | Table::Users)
                && !table.is_for_transactions()
        };
        for (table, name, value) in self.rows_of_tables(is_small) {
            let text = || std::str::from_utf8(value).unwrap_or_default();
            let known = match table {
                Table::Cluster if name == VERSION_ROW => {
                    version = text().parse().unwrap_or(u16::MAX);
                    version::check(version)?;
                    // This table precedes that of the settings.
                    settings = Settings::at_version(version);
                    true
                }
                Table::Cluster => false,
                Table::Settings => settings::parse_into(name, text(), &mut settings),
                Table::Memory => memory::is_known_row(name, value),
                Table::Application => application::is_known_row(name, value),
                // `apply_row` has validated the code. ACL rules unknown to this build grant no permissions.
                Table::Scripts | Table::Libraries | Table::Users => true,
                // `read_moves` and `apply_row` have validated these rows.
                Table::Moves | Table::Locks | Table::Decisions => true,
                Table::Partition => owned_slots::is_known_row(name),
                Table::Source => source::is_known_row(name),
            };
            if !known {
                return Err(unknown_row_error(name));
            }
        }
        self.source = self.read_source().map_err(|()| {
            let what = "the catalog has a REPLICAOF source record that this build cannot read";
            format!("{what}: {}", version::ADVICE)
        })?;
        self.partition = self.read_partition()?;
        self.generation = self.partition_row_value(handover::GENERATION_ROW) as u32;
        self.restored_ms = self.partition_row_value(restored::RESTORED_ROW);
        self.is_restoring = self.partition_row_value(restored::RESTORING_ROW) > 0;
        self.pause = ClusterPause::read(self);
        let inherited = self.partition_row_value(clients::INHERITED_EVENTS_ROW);
        settings.inherited_events = KeyspaceEvents::from_bits(inherited as u32);
        self.history = Arc::new(self.read_history());
        if self.is_partitioned() {
            // A cluster partitioned into several Raft groups supports neither `REPLICAOF` nor eventually consistent
            // databases. Ignore them if they were logged just before the group was split.
            (self.source, settings.eventually_consistent_db_mask) = (None, 0);
        }
        self.incomplete_keys_error = self.find_incomplete_keys_error();
        (self.version, self.settings) = (version, settings);
        let is_restricted = Feature::DeployedRegistrations.is_in(version);
        self.deployed = is_restricted.then(|| Arc::new(self.read_deployed()));
        (self.script_limits, self.script_data_bytes_max) = (settings.scripts, None);
        if Feature::SharedScriptMemoryLimit.is_in(version) && !self.is_script_memory_set() {
            let members = self.script_memory_limits().map(|(_, bytes)| bytes as usize);
            self.script_limits.memory_bytes =
                members.fold(settings.scripts.memory_bytes, usize::min);
            self.script_data_bytes_max = Some(2 * self.script_limits.memory_bytes as u64);
        }
        Ok(())
    }
}

fn unknown_row_error(name: &[u8]) -> String {
    let name = name.escape_ascii();
    format!(
        "the catalog holds '{name}', which this build does not know: {}",
        version::ADVICE
    )
}
