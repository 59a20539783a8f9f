//! Estimates what a script or a custom command will allocate from what it has allocated on this node, because its
//! request does not show that.
//!
//! Scripts share a fixed number of estimates by hash, so a lookup takes no lock, and an application that generates its
//! scripts needs no more memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use crate::base::limits::{
    SCRIPT_GROWTH_BYTES_MIN, SCRIPT_GROWTH_DECAY_DIVISOR, SCRIPT_GROWTH_SLOTS,
};
use crate::command::ScriptId;

const NEVER_RUN: usize = usize::MAX;

/// One node's estimates. Clones share them.
#[derive(Clone)]
pub struct ScriptGrowth(Arc<[AtomicUsize; SCRIPT_GROWTH_SLOTS]>);

impl Default for ScriptGrowth {
    fn default() -> ScriptGrowth {
        ScriptGrowth(Arc::new(
            [const { AtomicUsize::new(NEVER_RUN) }; SCRIPT_GROWTH_SLOTS],
        ))
    }
}

impl ScriptGrowth {
    fn slot(&self, script: ScriptId) -> &AtomicUsize {
        &self.0[script.hash() as usize % SCRIPT_GROWTH_SLOTS]
    }

    /// `None` if the script has not run yet.
    #[inline]
    pub fn estimate_bytes(&self, script: ScriptId) -> Option<usize> {
        Some(self.slot(script).load(Relaxed)).filter(|bytes| *bytes != NEVER_RUN)
    }

    /// Records a run. The estimate rises at once, and falls a little with each run that adds less.
    #[inline]
    pub fn record(&self, script: ScriptId, added_bytes: usize) {
        let before = self.estimate_bytes(script);
        let decayed = before.map_or(0, |bytes| bytes - bytes / SCRIPT_GROWTH_DECAY_DIVISOR);
        let bytes = match decayed.max(added_bytes) {
            ..SCRIPT_GROWTH_BYTES_MIN => 0,
            bytes => bytes,
        };
        // The cores share the cache line, so an unchanged value is not written.
        if before != Some(bytes) {
            self.slot(script).store(bytes, Relaxed);
        }
    }

    /// Counts a script as small if it has no estimate after its first reply, as when the leader has run it for a node
    /// that lags.
    pub fn settle(&self, script: ScriptId) {
        let _ = self
            .slot(script)
            .compare_exchange(NEVER_RUN, 0, Relaxed, Relaxed);
    }
}
