//! Whether any client of the node tracks, and which cores have `BCAST` clients.
//!
//! It is shared memory, not a message, since it must hold by the time that `CLIENT TRACKING` is confirmed. A core that
//! runs a command after such a client's read has got that read from the client's core, and so sees the flag.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// The tracking flags that all cores share.
#[derive(Clone)]
pub struct Trackers(Arc<Shared>);

struct Shared {
    /// The number of tracking connections.
    count: AtomicUsize,
    /// For each core, whether it has a `BCAST` prefix.
    has_prefixes: Box<[AtomicBool]>,
}

impl Trackers {
    pub fn new(cores: usize) -> Trackers {
        Trackers(Arc::new(Shared {
            count: AtomicUsize::new(0),
            has_prefixes: (0..cores).map(|_| AtomicBool::new(false)).collect(),
        }))
    }

    /// Whether any connection of the node tracks.
    pub fn is_active(&self) -> bool {
        self.0.count.load(Ordering::SeqCst) > 0
    }

    pub fn add_client(&self) {
        self.0.count.fetch_add(1, Ordering::SeqCst);
    }

    pub fn remove_client(&self) {
        self.0.count.fetch_sub(1, Ordering::SeqCst);
    }

    /// Whether `core` has a `BCAST` prefix.
    pub fn has_prefixes(&self, core: usize) -> bool {
        self.0.has_prefixes[core].load(Ordering::SeqCst)
    }

    pub fn set_has_prefixes(&self, core: usize, has_prefixes: bool) {
        self.0.has_prefixes[core].store(has_prefixes, Ordering::SeqCst);
    }
}
