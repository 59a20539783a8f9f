//! `SCRIPT` and `FUNCTION`: the commands that manage scripts and function libraries, which are stored in the catalog
//! (the replicated state other than keys). `command/eval.rs` runs their code.

pub(in crate::command) mod functions;
mod payload;
pub(in crate::command) mod scripts;

#[cfg(test)]
mod tests;

use crate::catalog::{Catalog, Feature};
use crate::command::lua::{self, Limits};

/// The Lua engine version and the script resource limits that are in effect according to `catalog`.
pub(in crate::command) fn effective_script_limits(catalog: &Catalog) -> Limits {
    if !catalog.supports(Feature::ScriptExtensions) {
        return Limits::V1;
    }
    let limits = catalog.script_limits();
    Limits {
        version: match catalog.supports(Feature::LuaEngine3) {
            true => lua::Version::V3,
            false => lua::Version::V2,
        },
        work: limits.work,
        memory_bytes: limits.memory_bytes,
    }
}
