//! The size beyond which no value may grow, whatever memory is free.
//!
//! A few bytes in the log can ask every replica for hundreds of megabytes. The memory in use differs between replicas,
//! so only the limits that the nodes have published in the catalog can decide.

use crate::catalog::Catalog;
use crate::command::context::Context;

/// The catalog is `None` for a command of the `REPLICAOF` source, which `maxmemory` does not refuse.
#[derive(Clone, Copy)]
pub struct MemoryLimit<'c>(Option<&'c Catalog>);

impl<'c> MemoryLimit<'c> {
    #[inline]
    pub fn of(context: &Context<'c>) -> MemoryLimit<'c> {
        MemoryLimit((!context.is_from_source()).then_some(context.catalog))
    }

    /// The lowest `maxmemory` of any node. O(nodes).
    pub fn bytes(self) -> usize {
        let limits = self.0.into_iter().flat_map(Catalog::memory_limits);
        limits.fold(usize::MAX, |lowest, (_, bytes)| lowest.min(bytes as usize))
    }
}
