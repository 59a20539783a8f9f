//! `SCRIPT` and `FUNCTION`: the commands that manage scripts and libraries in the catalog. `eval.rs` runs the code.

pub(in crate::command) mod functions;
mod payload;
pub(in crate::command) mod scripts;

#[cfg(test)]
mod tests;

use crate::catalog::{Catalog, version};
use crate::command::lua::{self, Limits};

/// The Lua engine version and the script limits that apply at the catalog's log position.
pub(in crate::command) fn limits(catalog: &Catalog) -> Limits {
    if catalog.version() < version::SECOND {
        return Limits::V1;
    }
    let limits = catalog.script_limits();
    Limits {
        version: lua::Version::V2,
        work: limits.work,
        memory_bytes: limits.memory_bytes,
    }
}
