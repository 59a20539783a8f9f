//! Publishes this process's custom commands and types in the catalog (`catalog/application.rs`).

use crate::catalog::{Catalog, CatalogChange};
use crate::command::custom;

use super::RaftCore;

impl RaftCore {
    /// Adds this node's registrations to `change`, and on the leader the members, if the catalog has others.
    pub fn report_registrations(&self, catalog: &Catalog, change: &mut CatalogChange) {
        let state = self.group.state();
        let members = self.sequencer.raft_status().is_active_leader().then(|| {
            let all = state.members.iter().map(|peer| &peer.member);
            let others = all.filter(|one| !one.is_witness).map(|one| one.id);
            let mut ids = Vec::from_iter(others.chain([state.node_id]));
            ids.sort_unstable();
            ids.dedup();
            ids
        });
        let local = (state.node_id, &custom::registrations());
        catalog.publish_registrations(local, members.as_deref(), change);
    }

    /// Whether the catalog has this node's registrations, or they cannot be published now because the disk is full.
    pub(super) fn has_reported_registrations(&self, catalog: &Catalog) -> bool {
        let mut change = CatalogChange::default();
        self.report_registrations(catalog, &mut change);
        change.rows.is_empty() || self.log.disk_full_reason().is_some()
    }
}
