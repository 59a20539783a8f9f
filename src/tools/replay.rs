//! Replays the commands of an AOF in this process, so that only the resulting state is sent to the target.
//!
//! Nothing expires during the replay, as when Redis loads an AOF: a later command may renew or remove the expiry.

use std::sync::Arc;

use crate::base::clock;
use crate::base::limits::DATABASES;
use crate::catalog::{Catalog, CatalogChange, version};
use crate::command::{
    Context, Dataset, Flags, Group, Renames, Rng, Route, Spec, Visibility, replay_error, resolve,
    run, runs_script,
};
use crate::data::keyspace::{ChangeSink, Keyspace};
use crate::data::rdb::{Entry, RdbDialect, read_value};
use crate::features::replicaof::{emit_append_commands, with_absolute_expiry};
use crate::net::resp::{Args, OwnedArgs, parse_int};

use super::loader::{Loader, corrupt_value_error};
use super::outcome::format_key;

/// Commands that may carry a relative TTL, which [`with_absolute_expiry`] rewrites to an absolute time.
const RELATIVE_TTL_COMMANDS: [&str; 9] = [
    "set", "expire", "pexpire", "setex", "psetex", "getex", "msetex", "increx", "restore",
];

/// The state of a replay: an in-memory keyspace, the catalog (function libraries and settings), and the database that
/// the AOF has selected.
pub struct Replay {
    keyspace: Keyspace,
    catalog: Arc<Catalog>,
    change_sink: ChangeSink,
    db: u64,
    now_ms: u64,
    key_version: u64,
}

impl Replay {
    /// # Errors
    /// If the catalog rejects the cluster version.
    pub fn new() -> Result<Replay, String> {
        let mut catalog = Catalog::default();
        catalog
            .apply_change(CatalogChange::from_settings(&[]).with_version(version::supported()))?;
        Ok(Replay {
            keyspace: Keyspace::new(rand::random()),
            catalog: Arc::new(catalog),
            change_sink: ChangeSink::default(),
            db: 0,
            now_ms: clock::now_ms(),
            key_version: 0,
        })
    }

    /// Selects database 0, in which each file of a multi-part AOF begins.
    pub fn start_file(&mut self) {
        self.db = 0;
    }

    /// Loads a key of the snapshot that precedes the commands.
    ///
    /// # Errors
    /// If the value is corrupt.
    pub fn load_entry(&mut self, entry: &Entry<'_>, dialect: RdbDialect) -> Result<(), String> {
        let value = read_value(entry.content, dialect, self.catalog.encodings());
        let value = value.ok_or_else(|| corrupt_value_error(entry.db, entry.key))?;
        if entry.is_continuation {
            return emit_append_commands(entry.key, &value, &mut |words| {
                self.run_argv(entry.db, words)
            });
        }
        self.with_context(entry.db, 0, |context| {
            context.set(entry.key, value, entry.expires_at_ms);
        });
        Ok(())
    }

    /// Loads a function library of the snapshot.
    pub fn load_library(&mut self, code: &[u8], loader: &mut Loader) {
        if let Err(error) = self.run_argv(0, &[&b"FUNCTION"[..], b"LOAD", b"REPLACE", code]) {
            let reason = format!("function library that does not load: {error}");
            loader.omissions().add(&reason, String::new);
        }
    }

    /// Replays a command. A failure is reported as omitted data, because Redis writes only successful commands to an
    /// AOF.
    pub fn apply_command(&mut self, args: Args<'_>, loader: &mut Loader) {
        let is = |name| args.is(0, name);
        if is("select") {
            let db = args.try_get(1).and_then(parse_int);
            self.db = db.map_or(u64::MAX, |db| db as u64);
            return;
        }
        if is_ignored_command(args) {
            return;
        }
        let is_global = ["flushall", "swapdb", "function", "script"]
            .into_iter()
            .any(is);
        let Err(reason) = self.run(if is_global { 0 } else { self.db }, args) else {
            return;
        };
        if is_global || is("move") || is("copy") || loader.filter.matches_database(self.db) {
            let key = args.try_get(1).unwrap_or_default();
            loader.omissions().add(&reason, || format_key(self.db, key));
        }
    }

    fn run_argv<W: AsRef<[u8]>>(&mut self, db: u64, words: &[W]) -> Result<(), String> {
        self.run(db, OwnedArgs::new(words).args())
    }

    fn run(&mut self, db: u64, args: Args<'_>) -> Result<(), String> {
        let spec = resolve_aof_command(db, args)?;
        let has_options = spec.name != "set" || args.len() > 3;
        if has_options && RELATIVE_TTL_COMMANDS.contains(&spec.name) {
            let words: Vec<&[u8]> = args.iter_from(0).collect();
            if let Some(words) = with_absolute_expiry(&words, self.now_ms) {
                return self.run_argv(db, &words);
            }
        }
        let now_ms = if needs_clock(spec, args) {
            self.now_ms
        } else {
            0
        };
        let mut outcome = Ok(());
        self.with_context(db, now_ms, |context| {
            run(spec, context, args, &mut (), |(), reply| {
                if let Some(error) = replay_error(spec, reply) {
                    outcome = Err(format!("{} that fails: {}", spec.name, error.0));
                }
            });
        });
        outcome
    }

    fn with_context(&mut self, db: u64, now_ms: u64, action: impl FnOnce(&mut Context<'_>)) {
        self.key_version += 1;
        let mut changed_catalog = None;
        action(&mut Context {
            dataset: Dataset::new(&mut self.keyspace, &mut [], (0, 1), Visibility::Local),
            catalog: &self.catalog,
            changed_catalog: &mut changed_catalog,
            user: None,
            sink: &mut self.change_sink,
            db: db as usize,
            now_ms,
            expiry_cutoff_ms: 0,
            version: self.key_version,
            rng: &mut Rng::new(self.key_version),
            resp3: false,
            is_memory_full: false,
            is_legacy: false,
            is_origin: false,
            is_no_touch: false,
            is_map_write: false,
            script_mode: Default::default(),
            in_script: false,
            may_caller_write: false,
            renames: Renames::local(),
            is_reply_stored: false,
            reply_bytes_max: None,
            subscriber_counts: None,
        });
        if let Some(changed_catalog) = changed_catalog {
            self.catalog = changed_catalog;
        }
    }

    /// Sends the resulting state to the target.
    ///
    /// # Errors
    /// If the loader fails.
    pub fn finish(self, loader: &mut Loader) -> Result<(), String> {
        for (_, library) in self.catalog.libraries() {
            loader.load_library(library.code)?;
        }
        for (db, database) in (0..).zip(self.keyspace.databases()) {
            for entry in database.table().iter() {
                loader.load_value(db, entry.key(), entry.expires_at_ms(), entry.value())?;
            }
        }
        Ok(())
    }
}

/// Whether the command is one that changes no data but occurs in a saved replication stream.
pub fn is_ignored_command(args: Args<'_>) -> bool {
    let names = ["ping", "echo", "replconf", "publish", "spublish"];
    names.iter().any(|name| args.is(0, name))
}

/// Looks up an AOF command in the command table.
///
/// # Errors
/// If the command cannot be replayed.
pub fn resolve_aof_command(db: u64, args: Args<'_>) -> Result<&'static Spec, String> {
    if db >= DATABASES as u64 {
        return Err(format!("command for database {db}; there are {DATABASES}"));
    }
    let acts_on_data = |spec: &&Spec| {
        spec.route != Route::Session
            && !spec.flags.has(Flags::ADMIN)
            && !spec.name.starts_with("__")
    };
    resolve(args).ok().filter(acts_on_data).ok_or_else(|| {
        let name = args.get(0);
        let name = String::from_utf8_lossy(&name[..name.len().min(64)]);
        format!("unsupported command '{}'", name.escape_debug())
    })
}

/// Whether a command needs the current time. All other commands run with the clock at 0, so that no key or field counts
/// as expired.
fn needs_clock(spec: &Spec, args: Args<'_>) -> bool {
    match spec.name {
        "hexpire" | "hpexpire" => true,
        "hsetex" | "hgetex" => (2..args.len())
            .take_while(|index| !args.is(*index, "fields"))
            .any(|index| args.is(index, "ex") || args.is(index, "px")),
        _ => spec.group == Group::Stream || runs_script(spec),
    }
}
