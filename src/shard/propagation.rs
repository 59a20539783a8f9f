//! Propagates this shard's changes to Redis replicas.

use crate::keyspace::Propagated;

use super::worker::Shard;

impl Shard {
    /// Takes what was written down since the last call, while the host asks for that.
    pub fn take_propagated(&mut self) -> Propagated {
        std::mem::take(&mut self.sink.passed)
    }
}
