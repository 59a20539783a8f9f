//! The catalog on each core: taken over from the core's shard as soon as that has another.

use std::sync::Arc;

use crate::catalog::Catalog;
use crate::command::{CATALOG, mutation};
use crate::node::core::engine::Engine;
use crate::node::core::message::Message;
use crate::node::order::submission::nobodys;

impl Engine {
    /// Takes over what the log has made of the catalog. Once a turn.
    #[inline]
    pub(super) fn follow_catalog(&mut self) {
        if let Some(shard) = &self.shard
            && !Arc::ptr_eq(shard.catalog(), &self.catalog)
        {
            let (is_first, catalog) = (shard.id() == 0, shard.catalog().clone());
            if is_first && self.layout.dedicated {
                let message = Message::Catalog(catalog.clone());
                self.out.send(self.layout.raft_core, message);
            }
            self.take_catalog(catalog);
        }
    }

    /// The catalog is this from now on.
    #[cold]
    pub(super) fn take_catalog(&mut self, catalog: Arc<Catalog>) {
        self.config.follow(catalog.settings());
        self.barrier.follow(&catalog);
        self.publishing.forget();
        if let Some(raft) = &self.raft {
            raft.follow_catalog(&catalog);
        }
        self.catalog = catalog;
        self.follow_eventual();
        if let Some(shard) = &mut self.shard {
            shard.record_accesses();
        }
    }

    /// Raft core: opens the node once all that its log held has run and its settings hold.
    pub(super) fn open_when_settled(&mut self) {
        let Some(raft) = &self.raft else { return };
        if raft.shards_recovering.get() > 0 {
            return;
        }
        if !raft.is_settled(&self.catalog) {
            return self.write_catalog();
        }
        // Alone, a node knows its users by itself: every core hears of that before anybody asks. Where this core
        // has not heard of it either, the next tick looks again.
        let is_alone = raft.is_alone();
        self.tell_stand();
        if is_alone && self.stand.has_peers() {
            return;
        }
        match is_alone {
            true => tracing::info!("ready to accept connections"),
            false => tracing::info!("clients are answered as soon as the cluster is there"),
        }
        self.open_everywhere();
    }

    /// Raft core: proposes what this node has to write into the catalog.
    pub(super) fn write_catalog(&mut self) {
        // A witness has its catalog for itself, and no say in that of the others.
        let raft = self.raft.as_ref().filter(|raft| !raft.group.is_witness());
        let change = raft.and_then(|raft| {
            let change = raft.catalog_change(&self.catalog);
            change.or_else(|| raft.memory_change(&self.catalog))
        });
        let Some(change) = change else {
            return;
        };
        let change = change.to_bytes();
        self.writes.push(nobodys(self.core), true, |commands| {
            mutation::write_slices(commands, CATALOG, mutation::MANY, 0, &[&change]);
        });
    }
}
