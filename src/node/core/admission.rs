//! Admission control: the conditions under which this core delays or rejects client requests. `request::admit` checks
//! each request against them.
//!
//! A `CLIENT PAUSE` comes from the catalog. On a single node, and below cluster version 5, it is the node's own. On the
//! leader it also suspends eviction and the removal of expired keys, which reads treat as absent anyway.

use crate::base::clock;
use crate::base::config::{Config, FollowerMode};
use crate::catalog::{Catalog, ClusterPause, version};
use crate::client::ScriptHold;
use crate::rt::memory;

use super::deployment::Deployment;
use super::former_users::FormerUsers;
use super::oom::OomGuard;

/// The state that requests are checked against before admission.
#[derive(Debug)]
pub struct AdmissionState {
    /// A follower redirects clients to the leader instead of forwarding their requests.
    redirects_to_leader: bool,
    /// This node is a witness: it votes, but stores no keys.
    is_witness: bool,
    pause: Option<Pause>,
    /// `None` once it has ended.
    cluster_pause: Option<ClusterPause>,
    /// Requests that were postponed during a pause are due for another attempt, since they may wait for something else.
    pub is_retry_due: bool,
    pub oom: OomGuard,
    /// This node has just lost the leadership, and its Sentinel clients may not know it yet.
    pub awaits_switch_master: bool,
    /// A script is overdue, or one is refused.
    pub has_long_script: bool,
    /// This node has peers, and its lease on the ACL users has ended.
    pub lacks_user_lease: bool,
    pub former_users: FormerUsers,
    /// With its expiry, on the monotonic clock.
    pub script_hold: Option<(ScriptHold, u64)>,
    /// The first split is about to begin, so a connection has one request in flight. On the monotonic clock.
    pub unpipelined_until_ms: Option<u64>,
    /// The cluster version (the feature level that all members support) is too old for some commands.
    is_cluster_version_outdated: bool,
    pub deployment: Deployment,
    /// Set while the cluster replicates from an external Redis server (`REPLICAOF`), and so rejects writes.
    has_source: bool,
    is_restoring: bool,
    /// When a warning about an HTTP request on the RESP port was last logged.
    pub last_http_warning_ms: u64,
}

/// A `CLIENT PAUSE` of this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pause {
    /// The end of the pause, on the monotonic clock.
    pub until_ms: u64,
    /// Pause all commands, not only those that may write.
    pub pauses_all: bool,
}

impl AdmissionState {
    pub fn new(config: &Config) -> AdmissionState {
        let mut state = AdmissionState {
            redirects_to_leader: false,
            is_witness: config.is_witness(),
            pause: None,
            cluster_pause: None,
            is_retry_due: false,
            oom: OomGuard::default(),
            awaits_switch_master: false,
            has_long_script: false,
            lacks_user_lease: false,
            former_users: FormerUsers::default(),
            script_hold: None,
            unpipelined_until_ms: None,
            // Requests can arrive before this core has the catalog (the replicated state other than keys), which holds
            // the cluster version.
            is_cluster_version_outdated: true,
            deployment: Deployment::default(),
            has_source: false,
            is_restoring: false,
            last_http_warning_ms: 0,
        };
        state.configure(config);
        state
    }

    /// Applies `follower-mode` and `maxmemory`.
    pub fn configure(&mut self, config: &Config) {
        self.redirects_to_leader = config.follower_mode() == FollowerMode::Redirect;
        self.oom
            .set_local_limit(config.memory_bytes_max(memory::total_bytes()));
    }

    pub fn on_catalog_change(&mut self, catalog: &Catalog) {
        self.is_cluster_version_outdated =
            catalog.version() < version::supported().max(version::NEWEST);
        self.deployment.on_catalog_change(catalog);
        self.has_source = catalog.has_active_source();
        self.is_restoring = catalog.is_restoring();
        self.cluster_pause = Some(catalog.pause());
        self.end_pause_when_due();
    }

    /// Ends the restrictions that are over. Called about ten times a second.
    pub fn tick(&mut self, catalog: &Catalog) {
        let now_ms = clock::monotonic_ms();
        self.is_retry_due = true;
        self.former_users.expire(now_ms);
        self.script_hold
            .take_if(|(_, until_ms)| *until_ms <= now_ms);
        self.unpipelined_until_ms
            .take_if(|until_ms| catalog.is_partitioned() || *until_ms <= now_ms);
    }

    /// Whether the cluster replicates from an external server (`REPLICAOF`).
    pub fn has_source(&self) -> bool {
        self.has_source
    }

    /// Whether no restriction is in effect, so that every command can skip the admission checks.
    #[inline]
    pub fn is_unrestricted(&self) -> bool {
        let is_restricted = self.is_paused() || self.is_witness || self.has_source;
        !self.redirects_to_leader
            && !is_restricted
            && !self.is_restoring
            && !self.awaits_switch_master
            && !self.has_long_script
            && !self.lacks_user_lease
            && self.former_users.is_empty()
            && self.script_hold.is_none()
            && !self.is_cluster_version_outdated
            && !self.deployment.is_incomplete()
            && !self.oom.leader_reports_full()
    }

    /// Whether a follower redirects clients to the leader.
    pub fn redirects(&self) -> bool {
        self.redirects_to_leader
    }

    /// Whether this node is a witness.
    pub fn is_witness(&self) -> bool {
        self.is_witness
    }

    #[inline]
    pub fn is_paused(&self) -> bool {
        self.pause.is_some() || self.cluster_pause.is_some()
    }

    /// Whether the pause holds the command `name` although it does not write. No restart ends the cluster's pause, so
    /// an operator must be able to log in and end it.
    pub fn pauses_all(&self, name: &str) -> bool {
        let is_exempt = || matches!(name, "auth" | "hello" | "client|unpause");
        self.pause.is_some_and(|pause| pause.pauses_all)
            || self
                .cluster_pause
                .is_some_and(|pause| pause.pauses_all && !is_exempt())
    }

    /// Merges `pause` into the current one. `None` ends the pause.
    pub fn set_pause(&mut self, pause: Option<Pause>) {
        self.pause = pause.map(|pause| pause.merge(self.pause));
    }

    /// The time until a pause ends, if there is one.
    pub fn pause_ms_left(&self) -> Option<u64> {
        let own = (self.pause).map(|pause| pause.until_ms.saturating_sub(clock::monotonic_ms()));
        let of_cluster =
            (self.cluster_pause).map(|pause| pause.end_ms().saturating_sub(clock::now_ms()));
        own.into_iter().chain(of_cluster).min()
    }

    #[inline]
    pub fn end_pause_when_due(&mut self) {
        self.pause
            .take_if(|pause| pause.until_ms <= clock::monotonic_ms());
        self.cluster_pause
            .take_if(|pause| pause.end_ms() <= clock::now_ms());
    }
}

impl Pause {
    /// Combines two pauses: the later end and the stricter mode win.
    fn merge(self, earlier: Option<Pause>) -> Pause {
        earlier.map_or(self, |earlier| Pause {
            until_ms: self.until_ms.max(earlier.until_ms),
            pauses_all: self.pauses_all || earlier.pauses_all,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_pause_never_shortens_or_weakens_the_first() {
        let pause = |until_ms, pauses_all| Pause {
            until_ms,
            pauses_all,
        };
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
