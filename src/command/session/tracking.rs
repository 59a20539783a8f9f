//! A connection's `CLIENT TRACKING` settings for client-side caching.

use std::num::NonZeroU64;

/// The keys for which a connection gets invalidations.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum TrackingMode {
    #[default]
    Off,
    /// Keys that the connection has read.
    Reads,
    /// Keys read right after `CLIENT CACHING YES`.
    OptIn,
    /// All keys read, except right after `CLIENT CACHING NO`.
    OptOut,
    /// All keys with a registered prefix, whether read or not (`BCAST`).
    Broadcast,
}

/// The connection that receives another connection's invalidations (`REDIRECT`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Redirect {
    /// The target's `CLIENT ID`.
    pub session_id: u64,
    /// The core that serves the target, and the target's key in that core's table of clients.
    pub core: usize,
    pub client: u64,
    /// If another node serves the target: the route that carries invalidations there.
    pub route: Option<NonZeroU64>,
}

/// The state of the search for a `REDIRECT` target across all cores and nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RedirectLookup {
    /// Some cores have not responded yet.
    Pending,
    NotFound,
    Found(Redirect),
}

/// A connection's tracking options and state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Tracking {
    mode: TrackingMode,
    /// `CLIENT CACHING` overrides the mode for the next command or transaction.
    has_caching_override: bool,
    /// Whether the current command's reads are tracked.
    tracks_reads: bool,
    /// `NOLOOP`: the connection's own writes send it no invalidation.
    pub no_loop: bool,
    pub redirect: Option<Redirect>,
    /// The lookup of the `REDIRECT` target of a pending `CLIENT TRACKING`.
    pub redirect_lookup: Option<RedirectLookup>,
    /// An invalidation could not be redirected because the target had disconnected.
    pub is_redirect_broken: bool,
    /// Approximate memory used by the `BCAST` prefixes.
    pub prefix_bytes: usize,
}

impl Tracking {
    pub fn new(mode: TrackingMode, no_loop: bool, redirect: Option<Redirect>) -> Tracking {
        let mut tracking = Tracking {
            mode,
            no_loop,
            redirect,
            ..Tracking::default()
        };
        tracking.update_caching_override(false);
        tracking
    }

    pub fn mode(&self) -> TrackingMode {
        self.mode
    }

    pub fn is_on(&self) -> bool {
        self.mode != TrackingMode::Off
    }

    /// The redirect target's `CLIENT ID`; 0 without a redirect, -1 if tracking is off.
    pub fn redirect_client_id(&self) -> i64 {
        match self.redirect {
            _ if !self.is_on() => -1,
            redirect => redirect.map_or(0, |redirect| redirect.session_id as i64),
        }
    }

    /// Whether the current command's reads are tracked.
    #[inline]
    pub fn tracks_reads(&self) -> bool {
        self.tracks_reads
    }

    /// Whether `CLIENT CACHING` applies to the next command.
    #[inline]
    pub fn has_caching_override(&self) -> bool {
        self.has_caching_override
    }

    /// Sets or clears the `CLIENT CACHING` override for the next command.
    pub fn update_caching_override(&mut self, has_caching_override: bool) {
        self.has_caching_override = has_caching_override;
        self.tracks_reads = match self.mode {
            TrackingMode::Off | TrackingMode::Broadcast => false,
            TrackingMode::Reads => true,
            TrackingMode::OptIn => has_caching_override,
            TrackingMode::OptOut => !has_caching_override,
        };
    }
}
