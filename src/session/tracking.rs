//! What a connection has asked for with `CLIENT TRACKING`: to be told which keys change, so that it can keep
//! what it has read.

/// Which keys a connection is told of.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum TrackingMode {
    #[default]
    Off,
    /// Those that it has read.
    Reads,
    /// Those that it has read behind `CLIENT CACHING YES` (`OPTIN`).
    OptIn,
    /// Those that it has read, but for what stands behind `CLIENT CACHING NO` (`OPTOUT`).
    OptOut,
    /// Those that begin as it has said, read or not (`BCAST`).
    Broadcast,
}

/// Who is told in a connection's stead (`REDIRECT`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Redirect {
    /// Its `CLIENT ID`.
    pub session: u64,
    /// The core that it is on, and what that knows it by.
    pub core: usize,
    pub client: u64,
}

/// A connection that another one names: all cores are asked for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RedirectLookup {
    /// Not every core has answered.
    Pending,
    NotFound,
    Found(Redirect),
}

/// What a connection has asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Tracking {
    mode: TrackingMode,
    /// The next command, or transaction, is an exception (`CLIENT CACHING`).
    has_override: bool,
    /// What is read now is remembered for it.
    tracks_reads: bool,
    /// It is not told of what it changes itself (`NOLOOP`).
    pub no_loop: bool,
    pub redirect: Option<Redirect>,
    /// What became of the search for the one that its next `CLIENT TRACKING` names.
    pub redirect_lookup: Option<RedirectLookup>,
    /// A message could not be redirected: nobody was there.
    pub is_broken: bool,
    /// What its prefixes take, about.
    pub bytes: usize,
}

impl Tracking {
    pub fn new(mode: TrackingMode, no_loop: bool, redirect: Option<Redirect>) -> Tracking {
        let mut tracking = Tracking {
            mode,
            no_loop,
            redirect,
            ..Tracking::default()
        };
        tracking.set_override(false);
        tracking
    }

    pub fn mode(&self) -> TrackingMode {
        self.mode
    }

    pub fn is_on(&self) -> bool {
        self.mode != TrackingMode::Off
    }

    /// The `CLIENT ID` of who is told in the connection's stead; 0 where that is itself, -1 where it does not
    /// track.
    pub fn redirected_to(&self) -> i64 {
        match self.redirect {
            _ if !self.is_on() => -1,
            redirect => redirect.map_or(0, |redirect| redirect.session as i64),
        }
    }

    /// Whether what the connection reads now is to be remembered for it.
    #[inline]
    pub fn tracks_reads(&self) -> bool {
        self.tracks_reads
    }

    /// Whether the next command is an exception.
    #[inline]
    pub fn has_override(&self) -> bool {
        self.has_override
    }

    /// The next command is an exception, or is none.
    pub fn set_override(&mut self, has_override: bool) {
        self.has_override = has_override;
        self.tracks_reads = match self.mode {
            TrackingMode::Off | TrackingMode::Broadcast => false,
            TrackingMode::Reads => true,
            TrackingMode::OptIn => has_override,
            TrackingMode::OptOut => !has_override,
        };
    }
}
