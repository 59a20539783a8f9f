//! The simulator's replacement for the meta store, which holds the Raft vote and other node metadata. Rows are kept in
//! memory, and writes have a simulated disk latency.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use crate::base::error::Fatal;
use crate::rt::sim;

type Rows = BTreeMap<String, Vec<u8>>;

/// The simulated disk of a node's meta store. It survives restarts of the node.
#[derive(Default)]
pub struct MetaDisk {
    rows: RefCell<Rows>,
    /// The rows that survive a crash.
    durable_rows: RefCell<Rows>,
    /// Fault injection: votes are acknowledged without fsync. Each vote becomes durable only when the next one is
    /// written, so a crash restores the previous vote. The very first vote is durable at once, because startup would
    /// detect a missing vote.
    pub skips_vote_sync: Cell<bool>,
}

impl MetaDisk {
    /// Simulates a machine crash.
    pub fn crash(&self) {
        if self.skips_vote_sync.get() {
            *self.rows.borrow_mut() = self.durable_rows.borrow().clone();
        }
    }

    /// The value of `key` that would survive a crash.
    pub fn durable_value(&self, key: &str) -> Option<Vec<u8>> {
        self.durable_rows.borrow().get(key).cloned()
    }

    /// Erases the disk.
    pub fn wipe(&self) {
        self.rows.take();
        self.durable_rows.take();
    }

    fn persist(&self, key: String, value: Vec<u8>) {
        let before = self.rows.borrow_mut().insert(key.clone(), value.clone());
        let synced = match before {
            Some(before) if self.skips_vote_sync.get() && key == "vote" => before,
            _ => value,
        };
        self.durable_rows.borrow_mut().insert(key, synced);
    }
}

/// The simulated counterpart of the on-disk meta store.
pub struct MetaStore(Rc<MetaDisk>);

impl MetaStore {
    /// Returns an empty store, for callers outside a simulation.
    ///
    /// # Errors
    /// Never fails.
    pub fn open(_directory: &Path) -> Result<MetaStore, Fatal> {
        Ok(MetaStore::with_disk(Rc::default()))
    }

    /// Opens a store on the given simulated disk.
    pub fn with_disk(disk: Rc<MetaDisk>) -> MetaStore {
        MetaStore(disk)
    }

    /// The value last written under `key`.
    pub fn get(&self, key: &str) -> Option<Vec<u8>> {
        self.0.rows.borrow().get(key).cloned()
    }

    /// Durably stores `value` under `key`. A crash can occur before the write, or between the write and its
    /// acknowledgement.
    ///
    /// # Errors
    /// Never fails.
    pub fn put(&self, key: &str, value: Vec<u8>) -> impl Future<Output = io::Result<()>> + use<> {
        let (disk, key) = (self.0.clone(), key.to_owned());
        async move {
            let half = Duration::from_micros(20 + sim::below(1500));
            sim::Sleep::new(half).await;
            sim::storage::Device::Votes.wait_until_healthy().await;
            disk.persist(key, value);
            sim::Sleep::new(half).await;
            Ok(())
        }
    }
}
