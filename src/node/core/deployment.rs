//! Whether all members have this process's custom commands and types, as far as this core knows
//! (`catalog/application.rs`).

use crate::catalog::Catalog;
use crate::command::custom;
use crate::data::value::CustomType;

#[derive(Debug, Default)]
pub struct Deployment {
    /// The log may not use all of them.
    is_incomplete: bool,
    /// All members have published what they have, so waiting changes nothing.
    is_settled: bool,
    /// An application can register types while its node runs.
    type_count: usize,
    /// Since when requests have waited for the members, on the monotonic clock.
    pub waiting_since_ms: Option<u64>,
}

impl Deployment {
    pub fn on_catalog_change(&mut self, catalog: &Catalog) {
        self.type_count = CustomType::count();
        self.is_incomplete = !catalog.is_deployed(&custom::registrations());
        self.is_settled = false;
        self.waiting_since_ms.take_if(|_| !self.is_incomplete);
    }

    #[inline]
    pub fn is_incomplete(&self) -> bool {
        self.is_incomplete
    }

    /// Whether something is not deployed, and may be as soon as all members have published their registrations.
    pub fn is_pending(&mut self, catalog: &Catalog, node_id: u64) -> bool {
        if self.type_count != CustomType::count() || !catalog.is_initialized() {
            self.on_catalog_change(catalog);
        }
        if self.is_incomplete && !self.is_settled {
            self.is_settled = catalog.has_all_registrations(node_id, &custom::registrations());
            self.waiting_since_ms.take_if(|_| self.is_settled);
        }
        self.is_incomplete && !self.is_settled
    }
}
