//! Function libraries (`FUNCTION LOAD`), as stored in the replicated catalog. Each library is one row, whose name is
//! the library's name and whose value is:
//!
//! | bytes | meaning |
//! |---|---|
//! | 4 | number of functions |
//! | varies | for each function: its name, 1 if it has a description (else 0), that description, and a flags byte |
//! | rest | the library's source code |
//!
//! Names and descriptions are length-prefixed (4 bytes, little-endian).

use std::sync::Arc;

use crate::catalog::Feature;
use crate::data::value::ByteReader;

use super::{Catalog, CatalogChange, Row, Table};

/// A function library, borrowed from its catalog row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Library<'c> {
    pub functions: Vec<Function<'c>>,
    pub code: &'c [u8],
}

/// A function of a library.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Function<'c> {
    pub name: &'c [u8],
    pub description: Option<&'c [u8]>,
    /// The function's flags, such as `no-writes`, as a bitmask.
    pub flags: u8,
}

impl<'c> Library<'c> {
    pub(super) fn decode(value: &'c [u8]) -> Option<Library<'c>> {
        let mut reader = ByteReader::new(value);
        let mut functions = Vec::new();
        for _ in 0..reader.u32().ok()? {
            functions.push(Function {
                name: reader.field().ok()?,
                description: match reader.byte().ok()? {
                    0 => None,
                    _ => Some(reader.field().ok()?),
                },
                flags: reader.byte().ok()?,
            });
        }
        Some(Library {
            functions,
            code: reader.rest(),
        })
    }

    fn encode(&self) -> Vec<u8> {
        let mut value = (self.functions.len() as u32).to_le_bytes().to_vec();
        let put = |field: &[u8], value: &mut Vec<u8>| {
            value.extend_from_slice(&(field.len() as u32).to_le_bytes());
            value.extend_from_slice(field);
        };
        for function in &self.functions {
            put(function.name, &mut value);
            value.push(function.description.is_some().into());
            if let Some(description) = function.description {
                put(description, &mut value);
            }
            value.push(function.flags);
        }
        value.extend_from_slice(self.code);
        value
    }
}

impl Catalog {
    /// The library with this name. Takes time linear in its number of functions.
    pub fn library(&self, name: &[u8]) -> Option<Library<'_>> {
        self.row(Table::Libraries, name).and_then(Library::decode)
    }

    /// The name of the library that has this function. O(log n).
    pub fn library_name_for_function(&self, function: &[u8]) -> Option<&[u8]> {
        self.code
            .function_libraries
            .get(function)
            .map(|library| &**library)
    }

    /// The function that `FCALL name` calls: its registered name and its library's name. From cluster version 2 on,
    /// case is ignored, as in Redis, but an exact match wins. O(log n).
    pub fn function(&self, name: &[u8]) -> Option<(&[u8], &[u8])> {
        let found = self.code.function_libraries.get_key_value(name);
        let found = found.map(|(name, library)| (&**name, &**library));
        found.or_else(|| self.functions_ignoring_case(name).next())
    }

    /// The functions that match `name` case-insensitively, with their libraries. Empty before cluster version 2.
    pub fn functions_ignoring_case(&self, name: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
        let ignores_case = Feature::FunctionNamesIgnoreCase.is_in(self.version);
        let first: (Arc<[u8]>, Arc<[u8]>) = (name.to_ascii_lowercase().into(), Arc::default());
        let from_first = self.code.lower_case_names.range(first..);
        from_first
            .take_while(move |(lower_case, _)| {
                ignores_case && lower_case.eq_ignore_ascii_case(name)
            })
            .filter_map(|(_, known)| Some((&**known, self.library_name_for_function(known)?)))
    }

    /// Every library with its name, sorted by name.
    pub fn libraries(&self) -> impl Iterator<Item = (&[u8], Library<'_>)> {
        let rows = self.rows_of(Table::Libraries);
        rows.filter_map(|(name, value)| Some((name, Library::decode(value)?)))
    }

    /// The total number of functions in all libraries.
    pub fn function_count(&self) -> usize {
        self.code.function_libraries.size()
    }

    /// The total size of the libraries' source code.
    pub fn library_code_bytes(&self) -> usize {
        self.code.library_code_bytes
    }
}

impl CatalogChange {
    /// Adds or replaces a library.
    pub fn put_library(&mut self, name: &[u8], library: &Library<'_>) {
        let row = Row::put(Table::Libraries, name, library.encode());
        self.rows.push(row);
    }

    /// Removes a library.
    pub fn remove_library(&mut self, name: &[u8]) {
        self.rows.push(Row::remove(Table::Libraries, name));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_function_is_found_until_its_library_is_removed() {
        let function = |name, description| Function {
            name,
            description,
            flags: 1,
        };
        let library = Library {
            functions: vec![function(b"f", None), function(b"g", Some(b"what g does"))],
            code: b"#!lua name=l",
        };
        let mut catalog = Catalog::default();
        let mut change = CatalogChange::default();
        change.put_library(b"l", &library);
        catalog.apply_change(change).unwrap();
        let mut again = Catalog::from_bytes(catalog.as_bytes()).unwrap();
        for catalog in [&catalog, &again] {
            assert_eq!(catalog.library_name_for_function(b"g"), Some(&b"l"[..]));
            assert_eq!(catalog.library(b"l"), Some(library.clone()));
            assert_eq!(catalog.function_count(), 2);
        }
        let mut change = CatalogChange::default();
        change.remove_library(b"l");
        again.apply_change(change).unwrap();
        assert_eq!(
            (
                again.library_name_for_function(b"g"),
                again.function_count()
            ),
            (None, 0)
        );
    }
}
