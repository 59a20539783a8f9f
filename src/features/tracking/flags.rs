//! Node-wide flags: whether any client has `CLIENT TRACKING` on, and which cores have `BCAST` clients.
//!
//! The flags are in shared memory, because all cores must see them by the time that `CLIENT TRACKING` replies. The
//! client's core sets a flag before it forwards any of that client's reads. So a core that receives such a read sees
//! the flag before it runs any later command.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// The tracking flags that all cores share.
#[derive(Clone)]
pub struct TrackingFlags(Arc<FlagsInner>);

struct FlagsInner {
    /// The number of tracking connections.
    tracking_client_count: AtomicUsize,
    /// For each core, whether any of its clients has registered a `BCAST` prefix.
    has_prefixes: Box<[AtomicBool]>,
}

impl TrackingFlags {
    pub fn new(cores: usize) -> TrackingFlags {
        TrackingFlags(Arc::new(FlagsInner {
            tracking_client_count: AtomicUsize::new(0),
            has_prefixes: (0..cores).map(|_| AtomicBool::new(false)).collect(),
        }))
    }

    /// Whether any connection of the node has tracking on.
    pub fn is_active(&self) -> bool {
        self.0.tracking_client_count.load(Ordering::SeqCst) > 0
    }

    pub fn add_client(&self) {
        self.0.tracking_client_count.fetch_add(1, Ordering::SeqCst);
    }

    pub fn remove_client(&self) {
        self.0.tracking_client_count.fetch_sub(1, Ordering::SeqCst);
    }

    /// Whether any client of `core` has registered a `BCAST` prefix.
    pub fn has_prefixes(&self, core: usize) -> bool {
        self.0.has_prefixes[core].load(Ordering::SeqCst)
    }

    pub fn set_has_prefixes(&self, core: usize, has_prefixes: bool) {
        self.0.has_prefixes[core].store(has_prefixes, Ordering::SeqCst);
    }
}
