//! Keeps the Lua VMs' caches of compiled scripts and libraries within their share of `maxmemory`, and free of those
//! that the catalog no longer has.

use std::cell::Cell;

use crate::base::clock;
use crate::base::limits::{
    COMPILED_SCRIPT_IDLE_MS, COMPILED_SCRIPTS_SHARE, COMPILED_SCRIPTS_SPARE_DIVISOR,
    MEMORY_SHORT_DIVISOR,
};
use crate::catalog::Catalog;
use crate::command::lua;

/// The Raft core's state for trimming the caches.
#[derive(Debug, Default)]
pub struct ScriptCacheTrimmer {
    /// The catalog may have lost a script or library that is still compiled.
    may_have_removed_code: Cell<bool>,
    /// When idle scripts were last dropped, on the monotonic clock.
    last_trim_ms: Cell<u64>,
}

impl ScriptCacheTrimmer {
    pub fn on_catalog_change(&self) {
        self.may_have_removed_code.set(true);
    }

    /// Called about ten times a second, with the effective `maxmemory` and the usage that counts towards it.
    pub fn tick(&self, catalog: &Catalog, limit_bytes: u64, used_bytes: u64) {
        let bytes_max = COMPILED_SCRIPTS_SHARE.of(limit_bytes);
        let free_bytes = limit_bytes.saturating_sub(used_bytes);
        let spare_bytes = (lua::total_compiled_bytes() as u64 + free_bytes / 2)
            .min(limit_bytes / COMPILED_SCRIPTS_SPARE_DIVISOR);
        let ceiling = (spare_bytes as usize).clamp(bytes_max, COMPILED_SCRIPTS_SHARE.bytes_max);
        lua::set_compiled_bytes_max(ceiling);
        if self.may_have_removed_code.get() {
            let is_done = lua::retain_compiled(|compiled| match compiled.is_library {
                true => catalog.library(compiled.name).is_some(),
                false => catalog.script(compiled.name).is_some(),
            });
            self.may_have_removed_code.set(!is_done);
        }
        let bytes = lua::total_compiled_bytes();
        let is_memory_short =
            limit_bytes > 0 && used_bytes > limit_bytes - limit_bytes / MEMORY_SHORT_DIVISOR;
        // A VM evicts only from its own cache, so another VM's idle scripts must not take the whole share.
        let is_share_short = bytes > ceiling - ceiling / 4;
        let now_ms = clock::monotonic_ms();
        if (is_share_short || is_memory_short && bytes > 0)
            && now_ms >= self.last_trim_ms.get() + COMPILED_SCRIPT_IDLE_MS
        {
            self.last_trim_ms.set(now_ms);
            lua::drop_idle_compiled();
        }
    }
}
