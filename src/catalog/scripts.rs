//! The replicated Lua script cache. Each script is one catalog row, whose name is its SHA1 and whose value is:
//!
//! | bytes | meaning |
//! |---|---|
//! | 1 | 1 if added by `SCRIPT LOAD`, 0 if cached by `EVAL` |
//! | 8 | sequence number, increasing in insertion order |
//! | rest | the script's body |
//!
//! Scripts added by `SCRIPT LOAD` stay until `SCRIPT FLUSH`. Scripts cached by `EVAL` are evicted oldest first, since a
//! client that embeds arguments in its scripts creates a new script with each `EVAL`.

use crate::base::limits::{EVAL_SCRIPTS_BYTES_MAX, EVAL_SCRIPTS_MAX, LOADED_SCRIPTS_BYTES_MAX};

use super::{Catalog, CatalogChange, Row, Table};

const HEADER_BYTES: usize = 9;

/// A cached script, borrowed from its catalog row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Script<'c> {
    /// Added by `SCRIPT LOAD`, so never evicted.
    pub is_from_script_load: bool,
    pub(super) sequence_number: u64,
    pub body: &'c [u8],
}

impl<'c> Script<'c> {
    pub(super) fn decode(value: &'c [u8]) -> Option<Script<'c>> {
        let (header, body) = value.split_first_chunk::<HEADER_BYTES>()?;
        let (is_from_script_load @ 0..=1, number) = (header[0], &header[1..]) else {
            return None;
        };
        Some(Script {
            is_from_script_load: is_from_script_load == 1,
            sequence_number: u64::from_le_bytes(number.try_into().ok()?),
            body,
        })
    }

    fn encode(&self) -> Vec<u8> {
        let mut value = vec![self.is_from_script_load.into()];
        value.extend_from_slice(&self.sequence_number.to_le_bytes());
        value.extend_from_slice(self.body);
        value
    }
}

impl Catalog {
    /// The script with this SHA1, in lowercase hex. O(log n).
    pub fn script(&self, sha: &[u8]) -> Option<Script<'_>> {
        self.row(Table::Scripts, sha).and_then(Script::decode)
    }

    /// The bodies of the scripts that `EVAL` has cached, which other groups may lack.
    pub fn cached_scripts(&self) -> impl Iterator<Item = &[u8]> {
        let scripts = self
            .rows_of(Table::Scripts)
            .filter_map(|(_, value)| Script::decode(value));
        scripts
            .filter(|script| !script.is_from_script_load)
            .map(|script| script.body)
    }

    /// The number of scripts and their total stored size, including row headers. O(n).
    pub fn script_stats(&self) -> (usize, usize) {
        let rows = self.rows_of(Table::Scripts);
        let count = rows.len();
        (count, rows.map(|(_, value)| value.len()).sum())
    }

    /// The catalog change that stores a script, for `SCRIPT LOAD` if `is_from_script_load` and otherwise for `EVAL`.
    /// `None` if it is already stored or exceeds the size limit. Linear in the scripts that `EVAL` has cached.
    pub fn change_to_store_script(
        &self,
        sha: &[u8],
        body: &[u8],
        is_from_script_load: bool,
    ) -> Option<CatalogChange> {
        let known = self.script(sha);
        if known.is_some_and(|known| known.is_from_script_load || !is_from_script_load) {
            return None;
        }
        let cached = self.code.cached_scripts.iter();
        let mut cached: Vec<_> = cached
            .filter_map(|sha| Some((&**sha, self.script(sha)?)))
            .collect();
        let last_loaded = self.code.loaded_scripts.last().map(|(number, _)| *number);
        let numbers = cached
            .iter()
            .map(|(_, script)| script.sequence_number)
            .chain(last_loaded);
        let script = Script {
            is_from_script_load,
            sequence_number: numbers.max().unwrap_or(0) + 1,
            body,
        };
        let mut change = CatalogChange::default();
        if is_from_script_load {
            if self.code.loaded_script_bytes + body.len() > LOADED_SCRIPTS_BYTES_MAX {
                return None;
            }
        } else {
            if body.len() > EVAL_SCRIPTS_BYTES_MAX {
                return None;
            }
            cached.sort_unstable_by_key(|(_, script)| script.sequence_number);
            let mut count = cached.len() + 1;
            let mut bytes = cached
                .iter()
                .map(|(_, script)| script.body.len())
                .sum::<usize>();
            bytes += body.len();
            for (sha, oldest) in cached {
                if count <= EVAL_SCRIPTS_MAX && bytes <= EVAL_SCRIPTS_BYTES_MAX {
                    break;
                }
                (count, bytes) = (count - 1, bytes - oldest.body.len());
                change.rows.push(Row::remove(Table::Scripts, sha));
            }
        }
        let row = Row::put(Table::Scripts, sha, script.encode());
        change.rows.push(row);
        Some(change)
    }

    /// The catalog change that removes all scripts.
    pub fn change_to_flush_scripts(&self) -> CatalogChange {
        let rows = self.rows_of(Table::Scripts);
        CatalogChange {
            only_if_uninitialized: false,
            rows: rows
                .map(|(sha, _)| Row::remove(Table::Scripts, sha))
                .chain(self.script_flush_row())
                .collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store(catalog: &mut Catalog, sha: &str, body: &str, is_from_script_load: bool) -> bool {
        let change =
            catalog.change_to_store_script(sha.as_bytes(), body.as_bytes(), is_from_script_load);
        change.is_some_and(|change| catalog.apply_change(change).is_ok())
    }

    #[test]
    fn eval_scripts_are_evicted_at_the_limit_and_loaded_scripts_stay() {
        let mut catalog = Catalog::default();
        assert!(store(&mut catalog, "loaded", "return 1", true));
        assert!(store(&mut catalog, "both", "return 2", false));
        assert!(!store(&mut catalog, "both", "return 2", false));
        assert!(store(&mut catalog, "both", "return 2", true));
        for number in 0..EVAL_SCRIPTS_MAX + 10 {
            assert!(store(
                &mut catalog,
                &format!("s{number}"),
                "return 3",
                false
            ));
        }
        assert_eq!(catalog.script_stats().0, EVAL_SCRIPTS_MAX + 2);
        let exists = |sha: &str| catalog.script(sha.as_bytes()).is_some();
        assert!(exists("loaded") && exists("both") && exists("s10"));
        assert!(!exists("s9"));
        let mut large = catalog.clone();
        let body = "x".repeat(EVAL_SCRIPTS_BYTES_MAX);
        assert!(store(&mut large, "large", &body, false));
        assert_eq!(large.script_stats().0, 3);
        assert!(!store(&mut large, "larger", &format!("{body}x"), false));
        let flushed = catalog.change_to_flush_scripts();
        catalog.apply_change(flushed).unwrap();
        assert_eq!(catalog.script_stats(), (0, 0));
    }
}
