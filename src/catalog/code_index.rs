//! Indexes over the catalog's scripts and libraries. They follow each changed row, and share their nodes with earlier
//! versions of the catalog, so that a change costs O(log n) however much code is loaded.

use std::sync::Arc;

use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};

use super::{Library, Script, Table};

type Name = Arc<[u8]>;

#[derive(Debug, Clone, Default)]
pub(super) struct CodeIndex {
    /// The library of each function.
    pub function_libraries: RedBlackTreeMapSync<Name, Name>,
    /// Each function's name in lower case, and as it is.
    pub lower_case_names: RedBlackTreeSetSync<(Name, Name)>,
    pub library_code_bytes: usize,
    /// The SHA-1s of the scripts that `EVAL` has cached.
    pub cached_scripts: RedBlackTreeSetSync<Name>,
    /// The sequence numbers and SHA-1s of the scripts from `SCRIPT LOAD`, and the size of their bodies.
    pub loaded_scripts: RedBlackTreeSetSync<(u64, Name)>,
    pub loaded_script_bytes: usize,
}

fn with_lower_case(function: &[u8]) -> (Name, Name) {
    (function.to_ascii_lowercase().into(), function.into())
}

impl CodeIndex {
    /// Indexes a new row. `None` if it is malformed.
    pub fn add(&mut self, table: Table, name: &Name, value: &[u8]) -> Option<()> {
        match table {
            Table::Libraries => {
                let library = Library::decode(value)?;
                self.library_code_bytes += library.code.len();
                for function in library.functions {
                    self.function_libraries
                        .insert_mut(function.name.into(), name.clone());
                    self.lower_case_names
                        .insert_mut(with_lower_case(function.name));
                }
            }
            Table::Scripts => match Script::decode(value)? {
                script if script.is_from_script_load => {
                    self.loaded_script_bytes += script.body.len();
                    self.loaded_scripts
                        .insert_mut((script.sequence_number, name.clone()));
                }
                _ => self.cached_scripts.insert_mut(name.clone()),
            },
            _ => {}
        }
        Some(())
    }

    /// Forgets a row that [`CodeIndex::add`] has accepted.
    pub fn remove(&mut self, table: Table, name: &Name, value: &[u8]) {
        if table == Table::Libraries
            && let Some(library) = Library::decode(value)
        {
            self.library_code_bytes -= library.code.len();
            for function in library.functions {
                // An earlier row of the same change may have given the function to another library.
                if self.function_libraries.get(function.name) == Some(name) {
                    self.function_libraries.remove_mut(function.name);
                    self.lower_case_names
                        .remove_mut(&with_lower_case(function.name));
                }
            }
        } else if table == Table::Scripts
            && let Some(script) = Script::decode(value)
        {
            self.cached_scripts.remove_mut(name);
            if self
                .loaded_scripts
                .remove_mut(&(script.sequence_number, name.clone()))
            {
                self.loaded_script_bytes -= script.body.len();
            }
        }
    }
}
