//! Tells the router the catalog (replicated state other than keys) at the position that it is routing, although the
//! shards have not applied the log that far.
//!
//! Only commands that all shards get can change the catalog. So the catalog that shard 0 has applied is current, unless
//! such a command has been routed since. Nothing waits for that: while the catalog is unknown, all shards get the
//! scripts.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::base::sync::Mutex;
use crate::catalog::Catalog;
use crate::command::ScriptUse;

/// Beyond this, the pending changes count as one. In a restore, shard 0 does not report, so they would never go.
const CHANGES_MAX: usize = 4096;

/// The id of the last delivery that shard 0 has finished, and its catalog then.
type Report = (u64, Arc<Catalog>);

#[derive(Clone, Default)]
pub(super) struct AppliedCatalog(Arc<Mutex<Option<Report>>>);

impl AppliedCatalog {
    #[inline]
    pub(super) fn report(&self, delivery_id: u64, catalog: &Arc<Catalog>) {
        let previous = self.0.lock().replace((delivery_id, catalog.clone()));
        // Freeing a catalog can take long, so it happens outside the lock.
        drop(previous);
    }
}

pub(super) struct CatalogTracker {
    pub applied: AppliedCatalog,
    /// The catalog when `changes` was last empty.
    catalog: Option<Arc<Catalog>>,
    /// The routed commands that may change the catalog, by delivery id: a script, or `None` for any other.
    changes: VecDeque<(u64, Option<ScriptUse>)>,
}

impl CatalogTracker {
    pub fn new(applied: AppliedCatalog) -> CatalogTracker {
        CatalogTracker {
            applied,
            catalog: None,
            changes: VecDeque::from([(0, None)]),
        }
    }

    /// Records that a delivery may change the catalog in any way.
    pub fn add_change(&mut self, delivery_id: u64) {
        self.catalog = None;
        self.changes.clear();
        self.changes.push_back((delivery_id, None));
    }

    /// Records that a delivery gives `script` to all shards, which may cache it.
    pub fn add_script(&mut self, delivery_id: u64, script: &ScriptUse) {
        if self.changes.len() >= CHANGES_MAX {
            self.add_change(delivery_id);
        } else if self
            .current()
            .is_none_or(|catalog| script.may_change(catalog))
        {
            self.changes.push_back((delivery_id, Some(*script)));
        }
    }

    /// The catalog after all that has been routed, if it is known.
    #[inline]
    pub fn current(&mut self) -> Option<&Arc<Catalog>> {
        if !self.changes.is_empty() {
            self.catch_up();
        }
        self.catalog.as_ref().filter(|_| self.changes.is_empty())
    }

    /// A script that is already cached changes nothing. Without that rule, a steady stream of scripts would keep the
    /// catalog unknown.
    fn catch_up(&mut self) {
        let Some((applied_id, catalog)) = self.applied.0.lock().clone() else {
            return;
        };
        while let Some((id, script)) = self.changes.front()
            && (*id <= applied_id || script.is_some_and(|script| !script.may_change(&catalog)))
        {
            self.changes.pop_front();
        }
        self.catalog = self.changes.is_empty().then_some(catalog);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{ScriptReach, by_name};
    use crate::net::resp::OwnedArgs;

    #[test]
    fn the_catalog_stays_unknown_until_the_last_of_very_many_new_scripts_is_applied() {
        let reach = ScriptReach {
            is_on_one_shard: true,
            may_reach_subscribers: false,
        };
        let (words, mut scripts) = (OwnedArgs::new(["EVAL", "return 1", "0"]), Vec::new());
        let command = (by_name(b"eval").unwrap(), words.args());
        assert!(ScriptUse::find_all(command, reach, &mut scripts));
        let mut tracker = CatalogTracker::new(AppliedCatalog::default());
        let last_id = 3 * CHANGES_MAX as u64;
        for id in 1..=last_id {
            tracker.add_script(id, &scripts[0]);
            assert!(tracker.changes.len() <= CHANGES_MAX);
        }
        let catalog = Arc::new(Catalog::default());
        tracker.applied.report(last_id - 1, &catalog);
        assert!(tracker.current().is_none());
        tracker.applied.report(last_id, &catalog);
        assert!(tracker.current().is_some());
    }
}
