//! What may keep this core from taking a request here and now. Who is let in: `request::admit`.
//!
//! A pause (CLIENT PAUSE) is this node's: other nodes go on. The leader's also holds back the removal
//! of keys that are due, which reads take for absent all the same.

use crate::catalog::{Catalog, Phase, version};
use crate::clock;
use crate::config::{Config, FollowerMode};
use crate::rt::memory;

use super::oom::OomGuard;

/// What requests are looked at for before they are taken.
#[derive(Debug)]
pub struct AdmissionState {
    /// A follower answers where the leader is, instead of asking it.
    redirects: bool,
    /// This node has no data for anybody.
    is_witness: bool,
    pause: Option<Pause>,
    pub oom: OomGuard,
    /// There are commands that the cluster does not speak yet.
    awaits_upgrade: bool,
    /// Another server is followed: nothing is written here.
    source_phase: Option<Phase>,
    /// When it was last said that somebody speaks HTTP.
    pub http_logged_ms: u64,
}

/// What is held back on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pause {
    /// When it ends, on the steady clock.
    pub until_ms: u64,
    /// Every command, not only what may write.
    pub all: bool,
}

impl AdmissionState {
    /// As the settings say, without a pause.
    pub fn new(config: &Config) -> AdmissionState {
        let mut state = AdmissionState {
            redirects: false,
            is_witness: config.is_witness(),
            pause: None,
            oom: OomGuard::default(),
            // Requests can arrive before the first catalog.
            awaits_upgrade: true,
            source_phase: None,
            http_logged_ms: 0,
        };
        state.configure(config);
        state
    }

    /// Follows `follower-mode` and `maxmemory`.
    pub fn configure(&mut self, config: &Config) {
        self.redirects = config.follower_mode() == FollowerMode::Redirect;
        self.oom
            .set_local_limit(config.memory_bytes_max(memory::total_bytes()));
    }

    /// The catalog is this.
    pub fn on_catalog_change(&mut self, catalog: &Catalog) {
        self.awaits_upgrade = catalog.version() < version::supported().max(version::NEWEST);
        let source = catalog.source().filter(|source| source.is_active());
        self.source_phase = source.map(|source| source.position.phase);
    }

    /// How far another server's data is here, where one is followed.
    pub fn source_phase(&self) -> Option<Phase> {
        self.source_phase
    }

    /// Whether any command is let in without a look.
    #[inline]
    pub fn is_open(&self) -> bool {
        let is_restricted = self.pause.is_some() || self.is_witness || self.source_phase.is_some();
        !self.redirects && !is_restricted && !self.awaits_upgrade && !self.oom.is_flagged()
    }

    /// Whether a follower answers where the leader is.
    pub fn redirects(&self) -> bool {
        self.redirects
    }

    /// Whether this node is a witness.
    pub fn is_witness(&self) -> bool {
        self.is_witness
    }

    /// What is held back now.
    pub fn pause(&self) -> Option<Pause> {
        self.pause
    }

    /// This core's part of a pause, which only adds to one that there is; or the end of both.
    pub fn set_pause(&mut self, pause: Option<Pause>) {
        self.pause = pause.map(|pause| pause.merge(self.pause));
    }

    /// How long the pause goes on, if there is one.
    pub fn pause_ms_left(&self) -> Option<u64> {
        let until_ms = self.pause?.until_ms;
        Some(until_ms.saturating_sub(clock::monotonic_ms()))
    }

    /// Ends a pause whose time has come.
    #[inline]
    pub fn end_pause_when_due(&mut self) {
        if self.pause.is_some() && self.pause_ms_left() == Some(0) {
            self.pause = None;
        }
    }
}

impl Pause {
    /// Both pauses as one: it never ends before the earlier would, nor lets more through.
    fn merge(self, earlier: Option<Pause>) -> Pause {
        earlier.map_or(self, |earlier| Pause {
            until_ms: self.until_ms.max(earlier.until_ms),
            all: self.all || earlier.all,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_pause_never_shortens_or_weakens_the_first() {
        let pause = |until_ms, all| Pause { until_ms, all };
        for (first, second, both) in [
            (pause(9, true), pause(5, false), pause(9, true)),
            (pause(5, false), pause(9, false), pause(9, false)),
            (pause(9, false), pause(5, true), pause(9, true)),
        ] {
            assert_eq!(second.merge(Some(first)), both);
            assert_eq!(second.merge(None), second);
        }
    }
}
