//! Whether any client of the node tracks, and which cores have `BCAST` clients.
//!
//! It is shared memory, not a message, since it must hold by the time that `CLIENT TRACKING` is confirmed. A core that
//! runs a command after such a client's read has got that read from the client's core, and so sees the flag.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// Those of all cores.
#[derive(Clone)]
pub struct Trackers(Arc<Shared>);

struct Shared {
    /// Connections that track.
    count: AtomicUsize,
    /// By core, whether a connection there follows a prefix.
    has_prefixes: Box<[AtomicBool]>,
}

impl Trackers {
    /// Nobody tracks.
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

    /// One more connection tracks.
    pub fn add_client(&self) {
        self.0.count.fetch_add(1, Ordering::SeqCst);
    }

    /// One less does.
    pub fn remove_client(&self) {
        self.0.count.fetch_sub(1, Ordering::SeqCst);
    }

    /// Whether somebody on `core` follows a prefix.
    pub fn has_prefixes(&self, core: usize) -> bool {
        self.0.has_prefixes[core].load(Ordering::SeqCst)
    }

    /// Somebody on `core` follows a prefix from now on, or nobody does.
    pub fn set_has_prefixes(&self, core: usize, has_prefixes: bool) {
        self.0.has_prefixes[core].store(has_prefixes, Ordering::SeqCst);
    }
}
