//! Makes the scripts of a transaction over several groups run in all groups or in none.
//!
//! Each group has its own memory limit and script cache, and its copy of the users and functions may lag. So a group
//! checks its part's scripts before the decision, and refuses the transaction if one could not run. A participant stores
//! the rows that it has checked in its lock, and runs the part with them.

use std::collections::{BTreeMap, BTreeSet};

use xxhash_rust::xxh3::Xxh3;

use crate::catalog::{Catalog, CatalogChange, Row, Table};
use crate::net::resp::{Args, Error};

use super::eval::{NO_FUNCTION, NO_SCRIPT, has_shebang_flag};
use super::families::script::functions::decode_flags;
use super::families::script::scripts::Sha;
use super::mutation;
use super::transaction::decode_queued_command;

/// What the scripts of a part need from a catalog.
#[derive(Default)]
pub(super) struct PartScripts<'c> {
    /// Their users, libraries and cached bodies. The default user may have no row.
    rows: BTreeMap<(Table, Vec<u8>), Option<&'c [u8]>>,
    /// The bodies that the part's own `EVAL` commands have cached so far.
    sent_bodies: BTreeSet<Vec<u8>>,
    missing: Option<Error>,
    needs_memory: bool,
}

impl<'c> PartScripts<'c> {
    /// `commands` are encoded.
    pub fn new<'p>(catalog: &'c Catalog, commands: impl Iterator<Item = &'p [u8]>) -> Self {
        let (mut scripts, mut spans) = (PartScripts::default(), Vec::new());
        for command in commands {
            let header = mutation::parse_header(command);
            if let Some(user) = header.and_then(|header| mutation::user(command, header)) {
                scripts.add_row(catalog, Table::Users, user);
            }
            if header.is_some_and(|header| super::may_run_scripts(header.id))
                && let Some((spec, _, args)) = decode_queued_command(command, &mut spans)
            {
                match scripts.add_call(catalog, spec.name, args) {
                    Ok(needs_memory) => scripts.needs_memory |= needs_memory && spec.writes(),
                    Err(error) => scripts.missing = Some(error),
                }
            }
        }
        scripts
    }

    fn add_row(&mut self, catalog: &'c Catalog, table: Table, name: &[u8]) {
        self.rows
            .insert((table, name.to_vec()), catalog.row(table, name));
    }

    /// Returns whether the script lacks the flags that let it run while memory is full.
    fn add_call(
        &mut self,
        catalog: &'c Catalog,
        name: &str,
        args: Args<'_>,
    ) -> Result<bool, Error> {
        let body = match name {
            "eval" | "eval_ro" => {
                let sha = (name == "eval").then(|| Sha::from_body(args.get(1)));
                self.sent_bodies
                    .extend(sha.map(|sha| sha.as_bytes().to_vec()));
                args.get(1)
            }
            "evalsha" | "evalsha_ro" => {
                let sha = Sha::parse(args.get(1)).ok_or(NO_SCRIPT)?;
                match catalog.script(sha.as_bytes()) {
                    Some(script) => {
                        self.add_row(catalog, Table::Scripts, sha.as_bytes());
                        script.body
                    }
                    // That `EVAL` has accounted for the script's memory.
                    None if self.sent_bodies.contains(sha.as_bytes()) => return Ok(false),
                    None => return Err(NO_SCRIPT),
                }
            }
            "fcall" | "fcall_ro" => {
                let (function, library) = catalog.function(args.get(1)).ok_or(NO_FUNCTION)?;
                self.add_row(catalog, Table::Libraries, library);
                let functions = catalog.library(library).ok_or(NO_FUNCTION)?.functions;
                let found = functions.iter().find(|one| one.name == function);
                let flags = decode_flags(found.ok_or(NO_FUNCTION)?.flags);
                return Ok(!flags.no_writes && !flags.allow_oom);
            }
            _ => return Ok(false),
        };
        Ok(!has_shebang_flag(body, b"no-writes") && !has_shebang_flag(body, b"allow-oom"))
    }

    /// A hash of the users and libraries. A cached body needs none, since its name is its hash.
    pub fn fingerprint(&self) -> u64 {
        let mut hash = Xxh3::new();
        for ((table, name), value) in &self.rows {
            if *table != Table::Scripts {
                hash.update(name);
                hash.update(value.unwrap_or_default());
            }
        }
        hash.digest()
    }

    /// # Errors
    /// The reply to `EXEC`, if a script is missing, or may need memory that the group lacks.
    pub fn check(&self, is_memory_full: bool) -> Result<(), Error> {
        let full = (is_memory_full && self.needs_memory).then_some(Error::OUT_OF_MEMORY);
        let error = self.missing.clone().or(full);
        error.map_or(Ok(()), |error| Err(error.discarding_transaction()))
    }

    /// See [`Lock::script_rows`](crate::catalog::Lock::script_rows).
    pub fn into_encoded_rows(self) -> Vec<u8> {
        if self.rows.is_empty() {
            return Vec::new();
        }
        let row = |((table, name), value): (_, Option<&[u8]>)| Row {
            table,
            name,
            value: value.map(<[u8]>::to_vec),
        };
        let change = CatalogChange {
            only_if_uninitialized: false,
            rows: self.rows.into_iter().map(row).collect(),
        };
        change.to_bytes()
    }
}
